//! Snapshots: a folder is copied at one instant, and the copy tells what has changed since the last one.
//!
//! For [`capture`](crate::capture()), a service is paused while its files are read. On btrfs it is paused
//! for a snapshot only, a few milliseconds for any size. The snapshot is read while the service keeps running, and
//! [`changes`] names the files, and the parts of files, that differ from the snapshot before.
//!
//! ```text
//!  disk with btrfs ─────────────────────────────┐
//!  other disk ── Image: a file, loop-mounted ───┴─▶ subvolume ──snapshot──▶ 1 ──▶ 2
//!                                                                           └changes┘
//! ```
//!
//! | part | what it does |
//! |---|---|
//! | [`support`] | says whether a board can do this, and if not, why |
//! | [`Image`] | a btrfs of its own for a folder on another file system |
//! | [`subvolume`] | creates, copies, lists and deletes such folders |
//! | [`changes`] | compares two snapshots, without reading files |
//! | [`Snapshots`] | the folder and the states of one service, on the active and on the standby |
//!
//! All of this needs root. Linux keeps mounts when a process ends: nothing here is undone on drop, and an
//! [`Image`] that was mounted by a process that was killed is found again.
//!
//! Not here: where the folder of a service lies, and which states are kept. The caller decides that.

mod changes;
mod image;
mod ioctl;
mod loops;
mod snapshots;
mod stream;
pub mod subvolume;

use std::env;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};

use hedgerow_sys::beneath::{Resolution, Status};
use rustix::thread::{CapabilitySet, capabilities};
use thiserror::Error;

pub use self::changes::{Changes, changes};
pub use self::image::{Capacity, IMAGE_BYTES_MIN, Image};
pub use self::snapshots::{SnapshotError, Snapshots};

/// What `statfs` says of btrfs.
const BTRFS_MAGIC: u64 = 0x9123_683E;
/// Makes a btrfs. Part of the package btrfs-progs.
const MKFS: &str = "mkfs.btrfs";
/// Where system programs are, also if a user's `PATH` does not say so.
const SYSTEM_PATH: [&str; 2] = ["/usr/sbin", "/sbin"];

/// How a folder can get snapshots.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Support {
    /// The folder is on btrfs: make a [`subvolume`] in it.
    Native,
    /// Make an [`Image`] in the folder.
    Image,
}

/// Why there can be no snapshots in a folder.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum Unsupported {
    /// The process may not mount.
    #[error("this process may not mount: it needs to be root, with the capability CAP_SYS_ADMIN")]
    NoPrivilege,
    /// The kernel has no btrfs.
    #[error("this kernel has no btrfs")]
    NoBtrfs,
    /// The program that makes a btrfs is missing.
    #[error("the program mkfs.btrfs is missing: install the package btrfs-progs")]
    NoMkfs,
    /// There are no loop devices.
    #[error("there are no loop devices here: {0}")]
    NoLoopDevices(io::Error),
    /// The folder cannot be inspected.
    #[error(transparent)]
    Btrfs(#[from] BtrfsError),
}

/// Why something could not be done with btrfs.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum BtrfsError {
    /// A system call failed.
    #[error("could not {doing} {path}: {source}", path = path.display())]
    Io {
        /// The operation that failed, as a verb for the message.
        doing: &'static str,
        /// Which file.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// `mkfs.btrfs` failed.
    #[error("could not make the image {path}: mkfs.btrfs says: {said}", path = path.display())]
    Mkfs {
        /// Which image.
        path: PathBuf,
        /// The end of the program's error output.
        said: String,
    },
    /// The disk below the image has no space.
    #[error(
        "the image {path} needs {needed_bytes} bytes more, and its disk has {free_bytes} to spare: \
         free some space", path = path.display()
    )]
    DiskFull {
        /// Which image.
        path: PathBuf,
        /// What the image needs.
        needed_bytes: u64,
        /// What it may have.
        free_bytes: u64,
    },
    /// Something else is mounted where the image belongs.
    #[error("{device} is mounted on {path}: unmount it", path = path.display())]
    OtherMount {
        /// Where.
        path: PathBuf,
        /// What.
        device: String,
    },
    /// A process has a file of the image open, or works in it.
    #[error("the image {path} is in use: stop the programs that use its files", path = path.display())]
    InUse {
        /// Which image.
        path: PathBuf,
    },
    /// The kernel's list of changes is malformed.
    #[error("the kernel's list of changes cannot be read: {0}")]
    Stream(&'static str),
}

/// Says how `folder` can get snapshots. Only an attempt proves the result: a container may forbid more.
///
/// # Errors
/// The reason, for users.
pub fn support(folder: &Path) -> Result<Support, Unsupported> {
    let may_mount =
        capabilities(None).is_ok_and(|own| own.effective.contains(CapabilitySet::SYS_ADMIN));
    if !may_mount {
        return Err(Unsupported::NoPrivilege);
    }
    if is_btrfs(folder)? {
        return Ok(Support::Native);
    }
    if !kernel_has_btrfs() {
        return Err(Unsupported::NoBtrfs);
    }
    mkfs().ok_or(Unsupported::NoMkfs)?;
    loops::control().map_err(Unsupported::NoLoopDevices)?;
    Ok(Support::Image)
}

fn is_btrfs(path: &Path) -> Result<bool, BtrfsError> {
    let found = rustix::fs::statfs(path).map_err(|error| name("look at", path)(error.into()))?;
    // The type of this field differs between processors, and may be signed.
    Ok(found.f_type as u64 & 0xFFFF_FFFF == BTRFS_MAGIC)
}

/// Whether btrfs is in the kernel, or in a module that the kernel loads when it is needed.
fn kernel_has_btrfs() -> bool {
    let loaded = fs::read_to_string("/proc/filesystems")
        .is_ok_and(|all| all.lines().any(|line| line.trim() == "btrfs"));
    loaded || {
        let kernel = rustix::system::uname();
        let modules = Path::new("/lib/modules").join(&*kernel.release().to_string_lossy());
        fs::read_to_string(modules.join("modules.dep"))
            .is_ok_and(|all| all.lines().any(|line| line.contains("/btrfs.ko")))
    }
}

fn mkfs() -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&path)
        .chain(SYSTEM_PATH.map(PathBuf::from))
        .map(|folder| folder.join(MKFS))
        .find(|program| program.is_file())
}

/// `path` with no links before its last name.
fn real_above(path: &Path) -> Result<PathBuf, BtrfsError> {
    let whole = std::path::absolute(path).map_err(name("look at", path))?;
    let above = Resolution::of(whole.parent().unwrap_or(&whole)).map_err(name("look at", path))?;
    Ok(above.real.join(whole.file_name().unwrap_or_default()))
}

/// Refuses what a service may have made.
fn owned_by(found: &Status, owner: u32) -> io::Result<()> {
    if found.uid == owner {
        return Ok(());
    }
    let why =
        format!("it belongs to user {}: remove it, or give it back to user {owner}", found.uid);
    Err(io::Error::new(io::ErrorKind::InvalidInput, why))
}

fn open_read_write(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).open(path)
}

fn name(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> BtrfsError {
    move |source| BtrfsError::Io { doing, path: path.to_owned(), source }
}

// Released name.
#[doc(hidden)]
pub use self::Capacity as Room;
