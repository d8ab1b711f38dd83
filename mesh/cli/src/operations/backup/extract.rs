//! `restore --from DIR --to FOLDER`: the content of a backup as plain files.
//!
//! ```text
//! keys/                          root.key, operator.key, operator.credential
//! services/NAME/files/           the service file or compose files, with their secrets
//! services/NAME/revisions.json   everything that was ordered
//! services/NAME/state/           the state folder; state.N for further shards
//! services/NAME/parts/           the archives of imports and the blobs of images, by their digests
//! ```

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Component, Path, PathBuf};

use hedgerow::orders::Progress;
use hedgerow_backup::{Content, Repository, Service};
use hedgerow_replication::restore::RestoreOptions;
use hedgerow_sys::beneath::Folder;
use rustix::process::geteuid;

use super::contents::{self, Description, Keys, SavedState};
use super::plan::Plan;
use crate::base::exit::{Exit, Failure, Outcome};

/// Everything is written here first.
const UNFINISHED: &str = ".unfinished";

/// Fails unless the folder is new or empty.
pub(crate) fn check_target(to: &Path) -> Outcome {
    let mut names = fs::read_dir(to).into_iter().flatten().flatten().map(|it| it.file_name());
    match names.all(|name| name == UNFINISHED || name == "lost+found") {
        true => Ok(()),
        false => {
            let message = format!("{} holds files. Give an empty or a new folder", to.display());
            Err(Failure::new(Exit::Failed, "not-empty", message))
        }
    }
}

pub(crate) fn write(
    repository: &Repository,
    plan: &Plan,
    to: &Path,
    progress: &dyn Fn(Progress<'_>),
) -> Outcome {
    let (draft, is_new) = (to.join(UNFINISHED), !to.exists());
    // A state may have read-only folders, which `remove_dir_all` cannot empty.
    let remove_draft = || Folder::open(to).and_then(|it| it.remove_tree(UNFINISHED));
    if draft.exists() {
        // It is from an interrupted run, and none of its files may become a part of the result.
        remove_draft().map_err(fault(&draft))?;
    }
    let written = write_all(repository, plan, &draft, progress);
    progress(Progress::Ended);
    let moved = written.and_then(|()| {
        let mut names = ["services", "keys"].into_iter().filter(|name| draft.join(name).exists());
        names.try_for_each(|name| fs::rename(draft.join(name), to.join(name)).map_err(fault(to)))
    });
    let _ = remove_draft();
    if is_new && moved.is_err() {
        let _ = fs::remove_dir(to);
    }
    // One call makes the names in all new folders durable.
    let sync = || Ok(rustix::fs::syncfs(File::open(to)?)?);
    moved.and_then(|()| if to.exists() { sync().map_err(fault(to)) } else { Ok(()) })
}

fn write_all(
    repository: &Repository,
    plan: &Plan,
    draft: &Path,
    progress: &dyn Fn(Progress<'_>),
) -> Outcome {
    for chosen in &plan.services {
        progress(Progress::Began(&format!("writing {}", chosen.name)));
        service(
            repository,
            &chosen.copy,
            &draft.join("services").join(inside(chosen.name.as_ref())),
        )?;
    }
    if let Some(item) = &plan.keys {
        for (name, bytes) in contents::json::<Keys>(repository, item)? {
            file(&draft.join("keys").join(inside(name.as_ref())), &bytes[..])?;
        }
    }
    Ok(())
}

fn service(repository: &Repository, service: &Service, folder: &Path) -> Outcome {
    let description = Description::read(repository, service)?;
    let json =
        serde_json::to_vec_pretty(&description).map_err(|it| Failure::failed(it.to_string()))?;
    file(&folder.join("revisions.json"), &json[..])?;
    for written in &description.present.written.files {
        file(&folder.join("files").join(inside(&written.path)), written.text.as_bytes())?;
    }
    for (part, item) in contents::parts(service) {
        let name = inside(part.digest.replace(':', "-").as_ref());
        file(
            &folder.join("parts").join(name),
            Content::new(repository.pack_set(&item.shelf)?, item)?,
        )?;
    }
    for (ordinal, item) in contents::states(service) {
        let mut state = SavedState::open(repository, service, item)?;
        let options = RestoreOptions { ignore_owners: !geteuid().is_root() };
        let target = folder.join(contents::instance("state", ordinal));
        hedgerow_volume::parts::restore(&mut state, &target, options)
            .map_err(|it| Failure::failed(it.to_string()))?;
    }
    Ok(())
}

/// Only the user may read these files and enter their folders.
fn file(path: &Path, mut content: impl io::Read) -> Outcome {
    let mut write = || {
        DirBuilder::new().recursive(true).mode(0o700).create(path.parent().unwrap_or(path))?;
        let mut file =
            File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
        io::copy(&mut content, &mut file)?;
        file.sync_all()
    };
    write().map_err(fault(path))
}

/// A path that stays below its folder: `../.env` becomes `__/.env`.
fn inside(path: &Path) -> PathBuf {
    let parts = path.components().filter_map(|part| match part {
        Component::Normal(name) => Some(name),
        Component::ParentDir => Some("__".as_ref()),
        _ => None,
    });
    parts.collect()
}

fn fault(path: &Path) -> impl FnOnce(io::Error) -> Failure {
    move |error| {
        Failure::failed(format!("cannot write {}: {error}. Nothing was restored", path.display()))
    }
}
