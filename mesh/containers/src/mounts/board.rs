//! The paths of the board that containers mount.
//!
//! A path with a propagation must stay connected to the board, while all other mounts of the supervisor are private. So its
//! mounts are copied before that step. They come from the shim, whose namespace follows the board. Mounts also pass back to the
//! board only through the copies that the shim keeps for that ([`SHARED`]).

use std::collections::BTreeSet;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use hedgerow_core::service::containers::{Propagation, Source};
use hedgerow_shim::view::{SHARED, attach, copy_mounts};
use hedgerow_sys::beneath::{Folder, Pinned};

use super::places;
use crate::error::SetupError;
use crate::plan::{FOLDER, Plan};

/// The folder of the copies, among the places. No container has a name that begins with a dot.
const COPIES: &str = ".board";

/// Copies of the mounts at the paths of [`connected`], in the same order. None: the path is no folder.
pub(super) struct Connected(Vec<Option<OwnedFd>>);

impl Connected {
    /// Call it in a new mount namespace, before that is made private.
    pub(super) fn take(service: &Path, plan: &Plan) -> Self {
        let shared = shared(plan);
        let copy = |path: &PathBuf| {
            let number = shared.iter().position(|it| it == path);
            let kept = number.map(|it| service.join(FOLDER).join(SHARED).join(it.to_string()));
            let from = kept.and_then(|kept| Folder::open(kept).ok());
            let from = from.or_else(|| Folder::open(path).ok())?;
            if let Some(how) = missing_connection(&from, number.is_some()) {
                eprintln!(
                    "hedgerow: later mounts at {} do not pass {how}: the path must be on a shared mount (`mount --make-rshared \
                     /`), and for `rshared` apart from the data folder",
                    path.display()
                );
            }
            copy_mounts(&from).ok()
        };
        Self(connected(plan, |_| true).iter().map(copy).collect())
    }

    pub(super) fn put(self, service: &Path) -> io::Result<()> {
        let copies = Folder::open(places(service))?.make_folders(COPIES, 0o700)?;
        for (number, copy) in self.0.iter().enumerate() {
            if let Some(copy) = copy {
                attach(copy, &copies.make_folders(number.to_string(), 0o700)?)?;
            }
        }
        Ok(())
    }
}

/// Holds a path of the board. `is_connected`: later mounts pass through it.
pub(super) fn pin(
    service: &Path,
    plan: &Plan,
    path: &str,
    is_connected: bool,
) -> Result<Pinned, SetupError> {
    let (top, rest) = split(plan, Path::new(path));
    let number = connected(plan, |_| true).iter().position(|it| is_connected && it == top);
    let copy = number.map(|number| places(service).join(COPIES).join(number.to_string()));
    let pinned = match copy.and_then(|copy| Folder::open_root(copy).ok()) {
        Some(copy) => copy.pin(rest),
        None if top == Path::new(path) => Folder::open_root("/").and_then(|all| all.pin(path)),
        None => Folder::open_root(top).and_then(|top| top.pin(rest)),
    };
    pinned.map_err(|source| match top == Path::new(path) {
        true => SetupError::NoPath { path: path.to_owned(), source },
        false => SetupError::LeavesPath { path: path.to_owned(), top: top.to_owned(), source },
    })
}

/// The folders from which mounts pass back to the board.
pub(crate) fn shared(plan: &Plan) -> Vec<PathBuf> {
    connected(plan, Propagation::is_shared)
}

/// The trusted parts of the paths with such a propagation.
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

/// Splits a path into a trusted part, and a rest that a container of the service can change through another mount.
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

/// The way in which mounts cannot pass through this folder, for users. None if they can, or if the kernel does not tell.
#[expect(clippy::disallowed_methods, reason = "files of the kernel about this process")]
fn missing_connection(folder: &Folder, is_shared: bool) -> Option<&'static str> {
    let about = Path::new("/proc/self/fdinfo").join(folder.proc_path().file_name()?);
    let about = std::fs::read_to_string(about).ok()?;
    let id = about.lines().find_map(|line| line.strip_prefix("mnt_id:"))?.trim();
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").ok()?;
    let line = mounts.lines().find(|line| line.split(' ').next() == Some(id))?;
    match (line.contains(" shared:"), line.contains(" master:")) {
        (false, false) => Some("between the board and the containers"),
        (false, true) if is_shared => Some("from the containers to the board"),
        _ => None,
    }
}
