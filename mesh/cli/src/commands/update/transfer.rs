//! `update push`, `export` and `import`: transfer a repository to a first board.
//!
//! An exported file is a tar archive with `metadata/NAME` and `content/ID`. The board verifies all of it.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use hedgerow::net::updates::{FOLDER, Request};
use hedgerow::net::{Home, KeyFile};
use hedgerow_replication::vfs::OsVfs;
use hedgerow_tuf::{Files, Trusted};
use hedgerow_updates::federation::Canary;
use hedgerow_updates::{
    Id, METADATA_BYTES_MAX, Release, Statement, Status, read_content, read_metadata,
};
use tempfile::TempPath;

use super::repository::Location;
use super::store::fault;
use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::output::Done;
use crate::operations::rollout::ask;

const FIRST_ROOT: &str = "1.root.json";
const ENTRIES_MAX: usize = 8192;

/// For each content: its file, and where it begins there.
type Contents = BTreeMap<Id, (PathBuf, u64)>;

/// Returns the rollouts that the board knew before, and its status after the import. The import is the last request,
/// since a new program may restart the board at once.
pub(super) async fn push(
    context: &Context,
    location: &Location,
) -> Outcome<(Vec<Release>, Status)> {
    let (files, contents) = read_repository(location)?;
    let root = root_in(&files);
    let before = ask(context, &Request::Status).await?;
    let is_first = before.metadata.root == 0;
    if is_first {
        context.orders().announce(Statement::Anchor(root.clone())).await?;
        context.note("From now on, the boards of this mesh trust only this repository.");
    }
    // New boards take the root only from a present operator, and the first one may be revoked by now.
    let is_anchor =
        fs::read_to_string(context.home.join(FOLDER).join("root.json")).is_ok_and(|it| it == root);
    if !is_first && is_anchor && Home::open(&context.home)?.key_path(KeyFile::Operator).exists() {
        // The releases are valid by their own signatures, so a failure here is only a warning.
        if let Err(failure) = context.orders().announce(Statement::Anchor(root)).await {
            context.note(&format!("New boards may not learn of this repository: {failure}"));
        }
    }
    let status = send_to_board(context, files, contents).await?;
    Ok((before.releases.into_iter().map(|it| it.release).collect(), status))
}

/// The root by which boards come to trust a repository.
pub(super) fn first_root(location: &Location) -> Outcome<String> {
    Ok(root_in(&read_repository(location)?.0))
}

/// The newest releases that have canary clusters.
pub(super) fn with_canaries(location: &Location) -> Outcome<Vec<(Release, Vec<Canary>)>> {
    let trusted = Trusted::restore(&location.files()?, [&[], &[]]);
    let trusted = trusted.map_err(|error| Failure::failed(error.to_string()))?;
    let read = trusted.targets().into_iter().filter_map(|(path, it)| {
        Some((Release::of_target(path, it.length, &it.custom).ok()?, Canary::all_in(&it.custom)))
    });
    let mut listed: Vec<_> = read.collect();
    let all: Vec<Release> = listed.iter().map(|(release, _)| release.clone()).collect();
    listed.retain(|(it, _)| !it.is_revoked_in(&all) && !it.is_removed_in(&all));
    let is_newest = |it: &Release| {
        !listed.iter().any(|(other, _)| {
            (&other.channel, &other.name, &other.arch) == (&it.channel, &it.name, &it.arch)
                && other.version > it.version
        })
    };
    Ok(listed
        .iter()
        .filter(|(it, canaries)| !canaries.is_empty() && is_newest(it))
        .cloned()
        .collect())
}

fn root_in(files: &Files) -> String {
    String::from_utf8_lossy(files.get(FIRST_ROOT).map_or(&[], |it| it)).into_owned()
}

pub(super) async fn import(context: &Context, file: &Path) -> Outcome<Status> {
    let (files, contents) = read_archive(file).map_err(fault("import", file))?;
    send_to_board(context, files, contents).await
}

/// Without a `location`, it exports the releases of this board.
pub(super) fn export(context: &Context, location: Option<&Location>, file: &Path) -> Outcome {
    if file.exists() {
        return Err(Failure::new(
            Exit::Failed,
            "file-exists",
            format!("{} exists: choose another name", file.display()),
        ));
    }
    let draft = file.with_extension(format!("{}.part", std::process::id()));
    let draft = TempPath::try_from_path(draft).map_err(fault("write", file))?;
    let mut archive = tar::Builder::new(File::create_new(&draft).map_err(fault("write", file))?);
    let mut append = |name: String, write: &dyn Fn(&mut dyn Write) -> io::Result<()>| {
        let mut header = tar::Header::new_gnu();
        header.set_mode(0o644);
        let entry = archive.append_writer(&mut header, name);
        entry
            .and_then(|mut entry| write(&mut entry).and_then(|()| entry.finish()))
            .map_err(fault("export to", file))
    };
    let files = if let Some(location) = location {
        let (files, contents) = read_repository(location)?;
        for (id, (path, _)) in contents {
            append(format!("content/{id}"), &|to| io::copy(&mut File::open(&path)?, to).map(drop))?;
        }
        files
    } else if context.is_client() {
        let message = "a client keeps no releases: export a repository, or run this on a board";
        return Err(Failure::new(Exit::Usage, "not-for-clients", message));
    } else {
        let folder = context.home.join(FOLDER);
        let disk =
            Arc::new(folder.canonicalize().and_then(OsVfs::new).map_err(fault("read", &folder))?);
        let (files, releases) =
            read_metadata(disk.clone()).map_err(|error| Failure::failed(error.to_string()))?;
        // A board has only the contents that it needed or passed on.
        for id in releases
            .iter()
            .map(|it| it.content)
            .filter(|id| read_content(&*disk, *id, &mut io::sink()).is_ok())
        {
            append(format!("content/{id}"), &|to| read_content(&*disk, id, to))?;
        }
        files
    };
    files.iter().try_for_each(|(name, bytes)| {
        append(format!("metadata/{name}"), &|to| to.write_all(bytes))
    })?;
    archive
        .into_inner()
        .and_then(|it| it.sync_all())
        .and_then(|()| draft.persist(file).map_err(io::Error::from))
        .map_err(fault("write", file))?;
    let done = Done { done: "exported".to_owned(), object: file.display().to_string() };
    context.show(&done, |_| {
        "Exported. `hedgerow update import FILE` gives it to any board.".to_owned()
    })
}

async fn send_to_board(context: &Context, files: Files, contents: Contents) -> Outcome<Status> {
    let files = files
        .into_iter()
        .map(|(name, bytes)| (name, String::from_utf8_lossy(&bytes).into_owned()))
        .collect();
    ask(context, &Request::Import { files, contents }).await
}

fn read_repository(location: &Location) -> Outcome<(Files, Contents)> {
    let (files, mut contents) = (location.files()?, Contents::new());
    let trusted =
        Trusted::restore(&files, [&[], &[]]).map_err(|error| Failure::failed(error.to_string()))?;
    for (path, target) in trusted.targets() {
        if let Ok(Release { content, safe: None, .. }) =
            Release::of_target(path, target.length, &target.custom)
        {
            let file = location.content(path, target);
            contents.insert(content, (file.canonicalize().map_err(fault("read", &file))?, 0));
        }
    }
    Ok((files, contents))
}

fn read_archive(file: &Path) -> io::Result<(Files, Contents)> {
    let file = file.canonicalize()?;
    let damaged =
        || io::Error::other("it is damaged, or `hedgerow update export` did not write it");
    let (mut files, mut contents, mut bytes_left) =
        (Files::new(), Contents::new(), METADATA_BYTES_MAX as u64);
    for entry in tar::Archive::new(File::open(&file)?).entries_with_seek()?.take(ENTRIES_MAX) {
        let mut entry = entry.map_err(|_| damaged())?;
        let name = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        if let Some(id) = name.strip_prefix("content/").and_then(Id::parse) {
            contents.insert(id, (file.clone(), entry.raw_file_position()));
        } else if let Some(name) = name.strip_prefix("metadata/") {
            bytes_left = bytes_left.checked_sub(entry.size()).ok_or_else(damaged)?;
            entry.read_to_end(files.entry(name.to_owned()).or_default())?;
        }
    }
    files.contains_key("timestamp.json").then_some((files, contents)).ok_or_else(damaged)
}
