//! `show --to`: writes the files of a revision, so that they can be edited and run on this computer.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Component, Path, PathBuf};

use hedgerow::orders::{ComposeFiles, FileKind, Revision};
use hedgerow_core::words::shell::quoted;
use serde::Serialize;

use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::text;
use crate::operations::revisions::{for_shell, variable_lines};

/// The folder for files that were outside the project when the service was ordered.
const OUTSIDE: &str = "outside";
/// The file with the variables of the shell that a service file uses.
const VARIABLES: &str = "variables.sh";

#[derive(Serialize)]
struct Wrote {
    folder: PathBuf,
    /// The command that runs the service from that folder.
    command: String,
    warnings: Vec<String>,
}

/// Writes the files into a new folder in `parent`. A project without a name is named like its folder.
///
/// # Errors
/// The revision has no files, the folder exists, or it cannot be written.
pub(super) async fn write(context: &Context, revision: &Revision, parent: &Path) -> Outcome {
    let (service, written) = (&revision.service, &revision.written);
    if written.files.is_empty() {
        let message = format!(
            "revision {} of {service} has no files: it came from `run --image`, an application or an older release. `{}` \
             prints what it runs",
            revision.number,
            context.command(&format!("show {service} --secrets"))
        );
        return Err(Failure::new(Exit::NotFound, "no-files", message));
    }
    let folder = parent.join(service);
    let made =
        fs::create_dir_all(parent).and_then(|()| DirBuilder::new().mode(0o700).create(&folder));
    made.map_err(|error| write_failure(&folder, &error))?;
    let mut warnings = Vec::new();
    let result = write_files(context, revision, &folder, &mut warnings).await;
    let result = result.and_then(|()| Ok(context.orders().note_copy(service, &folder)?));
    result.inspect_err(|_| drop(fs::remove_dir_all(&folder)))?;
    let wrote = Wrote { command: command(context, revision, &folder), folder, warnings };
    context.show(&wrote, |it| {
        let warnings = it.warnings.iter().map(|warning| text::wrap(warning, 2));
        let end = format!(
            "The files of revision {} are in {}, with their secrets. To run them:\n  cd {}\n  {}",
            revision.number,
            it.folder.display(),
            quoted(&it.folder),
            it.command
        );
        warnings.chain(other_volumes(context, revision)).chain([end]).collect::<Vec<_>>().join("\n")
    })
}

/// A note about the volumes that are no mounted file or folder, if there are any.
fn other_volumes(context: &Context, revision: &Revision) -> Option<String> {
    let all = revision.spec.containers()?.containers;
    let mounts = all.iter().flat_map(|it| &it.mounts).filter(|it| !it.read_only);
    let mut names = BTreeSet::from_iter(mounts.filter_map(|it| it.source.volume()));
    names.retain(|it| !revision.written.imports.contains_key(*it));
    let names = Vec::from_iter(names).join(", ");
    let export = context.command(&format!("export {} FILE.tar", revision.service));
    let note = format!("These volumes are not included: {names}. `{export}` fetches them.");
    (!names.is_empty()).then(|| text::wrap(&note, 2))
}

async fn write_files(
    context: &Context,
    revision: &Revision,
    folder: &Path,
    warnings: &mut Vec<String>,
) -> Outcome {
    let written = &revision.written;
    let mut place = |path: &Path| {
        let inside = inside(path);
        if inside != path && inside.starts_with(OUTSIDE) {
            warnings.push(format!(
                "{} is in {}: change the line that names it.",
                path.display(),
                inside.display()
            ));
        }
        folder.join(inside)
    };
    let mut done = Vec::new();
    for file in &written.files {
        let path = place(&file.path);
        // Two secrets may come from one file.
        if !done.contains(&path) {
            append(&path, &file.text)?;
            done.push(path);
        }
    }
    let is_compose = written.files[0].kind == FileKind::Compose;
    if is_compose && !written.variables.is_empty() {
        append(&folder.join(".env"), &variable_lines(revision))?;
    }
    for (name, value) in written.variables.iter().filter(|_| !is_compose) {
        let line = format!("export {}\n", quoted(format!("{name}={value}").as_ref()));
        append(&folder.join(VARIABLES), &line)?;
    }
    let mut imports: Vec<(&String, PathBuf)> =
        written.imports.iter().map(|(volume, path)| (volume, place(path))).collect();
    // The service may have put a link in the place of a deeper path.
    imports.sort_by_key(|(_, path)| std::cmp::Reverse(path.components().count()));
    for (volume, path) in imports {
        warnings.extend(context.orders().write_import(revision, volume, (folder, &path)).await?);
    }
    Ok(())
}

/// The path of a file, relative to the new folder.
fn inside(path: &Path) -> PathBuf {
    let names = path.components().filter(|part| matches!(part, Component::Normal(_)));
    let is_inside =
        path.components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir));
    Path::new(if is_inside { "" } else { OUTSIDE }).components().chain(names).collect()
}

fn append(path: &Path, text: &str) -> Outcome {
    let write = || {
        fs::create_dir_all(path.parent().unwrap_or(path))?;
        // The folder is closed to other users. A container may run as any user, and may get this file.
        OpenOptions::new()
            .create(true)
            .append(true)
            .mode(0o644)
            .open(path)?
            .write_all(text.as_bytes())
    };
    write().map_err(|error| write_failure(path, &error))
}

fn command(context: &Context, revision: &Revision, folder: &Path) -> String {
    let written = &revision.written;
    let main_files =
        written.files.iter().filter(|it| matches!(it.kind, FileKind::Compose | FileKind::Service));
    let main_files: Vec<PathBuf> = main_files.map(|it| inside(&it.path)).collect();
    let found = ComposeFiles::at(folder, &|_| None);
    let is_found = found
        .is_ok_and(|it| it.paths().iter().cloned().eq(main_files.iter().map(|it| folder.join(it))));
    let is_compose = written.files[0].kind == FileKind::Compose;
    let mut words = vec!["run".to_owned()];
    for path in main_files.iter().filter(|_| !is_found) {
        words.extend(is_compose.then(|| "-f".to_owned()));
        words.push(path.display().to_string());
    }
    words.extend(written.options.iter().cloned());
    let run = context.command(&for_shell(&words));
    if is_compose || written.variables.is_empty() {
        run
    } else {
        format!(". ./{VARIABLES} && {run}")
    }
}

fn write_failure(path: &Path, error: &io::Error) -> Failure {
    let message = match error.kind() {
        io::ErrorKind::AlreadyExists => {
            format!("{} exists: name another folder, or move that one away", path.display())
        }
        _ => format!("cannot write {}: {error}", path.display()),
    };
    Failure::new(Exit::Failed, "cannot-write", message)
}
