//! Checks against the image whether a container can start, before any running container is stopped.

use std::path::{Path, PathBuf};

use hedgerow_sys::beneath::Folder;
use hedgerow_sys::overlay;

use super::bundle;
use super::error::{InContainer, SetupError};
use super::plan::Planned;
use super::user::User;

/// Why a container cannot start.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct NotStartable(InContainer<SetupError>);

/// Checks the user and the program of a container. `has_layer`: the container has a persistent writable layer, which
/// may contain the program.
///
/// # Errors
/// The start would fail for sure.
pub fn startable(planned: &Planned, has_layer: bool) -> Result<(), NotStartable> {
    let name = planned.container.name.clone();
    check(planned, has_layer).map_err(|source| NotStartable(InContainer { name, source }))
}

fn check(planned: &Planned, has_layer: bool) -> Result<(), SetupError> {
    let container = &planned.container;
    let user = container.user.as_ref().or(planned.image.user.as_ref());
    let image = overlay::open(&planned.root)?.into_root();
    let user = User::find(&image.proc_path(), user.map_or("", String::as_str), &container.groups)?;
    let program = planned.argv().into_iter().next().ok_or(SetupError::NoProgram)?;
    let environment = bundle::environment(planned, &user);
    let path = environment.iter().find_map(|pair| pair.strip_prefix("PATH=")).unwrap_or_default();
    let folders = if program.contains('/') { vec![""] } else { path.split(':').collect() };
    let working = container.working_dir.as_ref().or(planned.image.working_dir.as_ref());
    let working = Path::new("/").join(working.map_or("", String::as_str));

    let mounted = planned.mounts().into_iter();
    let mounted: Vec<PathBuf> = mounted.filter_map(|it| real(&image, it.target.as_ref())).collect();
    let may_be_program = |folder: &str| {
        let candidate = working.join(folder).join(&program);
        let is_mounted = |real: PathBuf| mounted.iter().any(|target| real.starts_with(target));
        let can_run = |it: &hedgerow_sys::beneath::Status| it.is_file() && it.mode & 0o111 != 0;
        real(&image, &candidate).is_none_or(is_mounted)
            || image.pin(&candidate).is_ok_and(|it| can_run(it.status()))
    };
    match has_layer || folders.into_iter().any(may_be_program) {
        true => Ok(()),
        false => Err(SetupError::ProgramMissing(hedgerow_sys::text::without_arguments(&program))),
    }
}

/// The path on this board for a path in the image, with symlinks resolved. None: a symlink is dangling, so only a mount
/// can provide its target.
fn real(image: &Folder, path: &Path) -> Option<PathBuf> {
    for ancestor in path.ancestors() {
        match image.pin(ancestor) {
            Ok(pinned) => {
                let resolved = std::fs::read_link(pinned.proc_path()).ok()?;
                return Some(resolved.join(path.strip_prefix(ancestor).ok()?));
            }
            Err(_) if image.has(ancestor) => return None,
            Err(_) => {}
        }
    }
    None
}
