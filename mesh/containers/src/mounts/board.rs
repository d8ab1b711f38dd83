//! The paths of the board that containers mount.
//!
//! A path with mount propagation must stay connected to the board, while the supervisor makes all its other mounts
//! private. So the mounts at such a path are cloned before that step. The mounts come from the shim, whose namespace
//! receives the board's mounts. Mounts propagate back to the board only through the clones that the shim keeps for that
//! purpose ([`SHARED`]).

use std::collections::BTreeSet;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use hedgerow_core::service::containers::{Propagation, Source};
use hedgerow_shim::view::{SHARED, attach, copy_mounts};
use hedgerow_sys::beneath::{Folder, Pinned, Refused, Resolution};

use super::staging_dir;
use crate::error::SetupError;
use crate::plan::{FOLDER, Plan};

/// The folder of the cloned mounts, in the staging folder. No container name begins with a dot.
const COPIES: &str = ".board";

/// Clones of the mounts at the paths of [`connected`], in the same order. None: the path is not a folder.
pub(super) struct Connected(Vec<Option<OwnedFd>>);

impl Connected {
    /// Call this in a new mount namespace, before the namespace is made private.
    pub(super) fn take(service: &Path, plan: &Plan) -> Self {
        let shared = shared(plan);
        let writable = writable(plan);
        let copy = |path: &PathBuf| {
            // `pin` reports the error for a path that escapes.
            let real = resolve(&writable, path).ok()?;
            let number = shared.iter().position(|it| it == path);
            let kept = number.map(|it| service.join(FOLDER).join(SHARED).join(it.to_string()));
            let from = kept.and_then(|kept| Folder::open(kept).ok());
            let from = from.or_else(|| Folder::open_real(real).ok())?;
            if let Some(direction) = missing_connection(&from, number.is_some()) {
                eprintln!(
                    "hedgerow: later mounts at {} do not pass {direction}: the path must be on a shared mount (`mount --make-rshared \
                     /`), and for `rshared` apart from the data folder",
                    path.display()
                );
            }
            copy_mounts(&from).ok()
        };
        Self(connected(plan, |_| true).iter().map(copy).collect())
    }

    pub(super) fn put(self, service: &Path) -> io::Result<()> {
        let copies = Folder::open(staging_dir(service))?.make_folders(COPIES, 0o700)?;
        for (number, copy) in self.0.iter().enumerate() {
            if let Some(copy) = copy {
                attach(copy, &copies.make_folders(number.to_string(), 0o700)?)?;
            }
        }
        Ok(())
    }
}

/// Opens a handle to a path of the board. `is_connected`: later mounts propagate through the path.
pub(super) fn pin(
    service: &Path,
    plan: &Plan,
    path: &str,
    is_connected: bool,
) -> Result<Pinned, SetupError> {
    let (top, rest) = split(plan, Path::new(path));
    let number = connected(plan, |_| true).iter().position(|it| is_connected && it == top);
    let copy = number.map(|number| staging_dir(service).join(COPIES).join(number.to_string()));
    let pinned = match copy.and_then(|copy| Folder::open_root(copy).ok()) {
        Some(copy) => copy.pin(rest),
        None => {
            // Neither branch follows a symlink that appears in the path after `resolve`.
            let real = resolve(&writable(plan), top)?;
            match top == Path::new(path) {
                true => Folder::open("/")
                    .and_then(|all| all.pin(real.strip_prefix("/").unwrap_or(&real))),
                false => Folder::open_real(&real).and_then(|top| top.into_root().pin(rest)),
            }
        }
    };
    pinned.map_err(|source| match top == Path::new(path) {
        true => SetupError::NoPath { path: path.to_owned(), source },
        false => SetupError::LeavesPath { path: path.to_owned(), top: top.to_owned(), source },
    })
}

/// The folders from which mounts propagate back to the board.
pub(crate) fn shared(plan: &Plan) -> Vec<PathBuf> {
    connected(plan, Propagation::is_shared)
}

/// The trusted prefixes of the paths whose propagation matches `is_wanted`.
fn connected(plan: &Plan, is_wanted: fn(Propagation) -> bool) -> Vec<PathBuf> {
    let mut all = BTreeSet::new();
    for planned in &plan.containers {
        for mount in &planned.container.mounts {
            if let Source::Board(path) = &mount.source
                && plan.propagation(planned, mount).is_some_and(is_wanted)
            {
                all.insert(split(plan, Path::new(path)).0.to_owned());
            }
        }
    }
    all.into_iter().collect()
}

/// A path of the board with its current symlinks resolved.
pub(crate) fn real_path(path: &str) -> PathBuf {
    Resolution::of(Path::new(path))
        .map_or_else(|_| PathBuf::from(path), |resolution| resolution.real)
}

/// The real paths of the board that the service can write to.
fn writable(plan: &Plan) -> Vec<PathBuf> {
    let mounts = plan.containers.iter().flat_map(|planned| &planned.container.mounts);
    let paths = mounts.filter_map(|mount| match &mount.source {
        Source::Board(path) if !mount.read_only => Some(real_path(path)),
        Source::Board(_) | Source::Volume(_) | Source::Tmpfs(_) => None,
    });
    paths.collect()
}

/// The real path of a prefix that [`split`] trusts. The prefix can be in a `writable` folder under another name, and a
/// symlink in such a folder must not lead out of that folder. Every folder is checked, because a container can redirect
/// a folder that is inside another folder.
fn resolve(writable: &[PathBuf], top: &Path) -> Result<PathBuf, SetupError> {
    let path = || top.to_string_lossy().into_owned();
    let resolution =
        Resolution::of(top).map_err(|source| SetupError::NoPath { path: path(), source })?;
    for folder in writable {
        let has_link = resolution.links.iter().any(|link| link.path.starts_with(folder));
        if has_link && !resolution.real.starts_with(folder) {
            let source = io::Error::from(Refused::Outside);
            return Err(SetupError::LeavesPath { path: path(), top: folder.clone(), source });
        }
    }
    Ok(resolution.real)
}

/// Splits a path into a trusted prefix, and a rest that a container of the service can change through another mount.
fn split<'a>(plan: &Plan, path: &'a Path) -> (&'a Path, &'a Path) {
    let is_writable = |folder: &&Path| {
        let mut mounts = plan.containers.iter().flat_map(|planned| &planned.container.mounts);
        mounts.any(|mount| {
            !mount.read_only
                && matches!(&mount.source, Source::Board(it) if Path::new(it) == *folder)
        })
    };
    let top = path.ancestors().filter(is_writable).last().unwrap_or(path);
    (top, path.strip_prefix(top).expect("it is an ancestor"))
}

/// The direction in which mounts cannot propagate through this folder, for users. None if they can, or if the kernel does not tell.
#[expect(clippy::disallowed_methods, reason = "files of the kernel about this process")]
fn missing_connection(folder: &Folder, is_shared: bool) -> Option<&'static str> {
    let fdinfo = Path::new("/proc/self/fdinfo").join(folder.proc_path().file_name()?);
    let fdinfo = std::fs::read_to_string(fdinfo).ok()?;
    let id = fdinfo.lines().find_map(|line| line.strip_prefix("mnt_id:"))?.trim();
    let mount =
        hedgerow_sys::mounts::Mount::all().ok()?.into_iter().find(|it| id.parse() == Ok(it.id))?;
    match (mount.is_shared, mount.is_slave) {
        (false, false) => Some("between the board and the containers"),
        (false, true) if is_shared => Some("from the containers to the board"),
        _ => None,
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the folders of the test")]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_link_cannot_leave_a_writable_folder_that_has_another_name() {
        let temporary = hedgerow_testkit::temp_dir();
        let board = fs::canonicalize(temporary.path()).unwrap();
        fs::create_dir_all(board.join("usb/own")).unwrap();
        symlink("usb", board.join("media")).unwrap();
        symlink("own", board.join("usb/inside")).unwrap();
        symlink("..", board.join("usb/conf")).unwrap();
        let writable = ["media", "usb/conf"].map(|it| real_path(board.join(it).to_str().unwrap()));
        let leads_to = |path: &str| resolve(&writable, &board.join(path));
        assert_eq!(leads_to("media").unwrap(), board.join("usb"));
        assert_eq!(leads_to("usb/inside").unwrap(), board.join("usb/own"));
        assert!(matches!(leads_to("usb/conf"), Err(SetupError::LeavesPath { .. })));
    }
}
