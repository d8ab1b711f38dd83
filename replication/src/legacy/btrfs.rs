//! Snapshots with btrfs: atomic copies of a folder, and the list of changes between two such copies.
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
//! All of this needs root. Nothing here is undone on drop, and Linux keeps mounts when a process exits. The next
//! process reuses an [`Image`] that is still mounted.
//!
//! The caller decides where the folder of a service is, and which states are kept.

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

/// The file system type of btrfs in `statfs`.
const BTRFS_MAGIC: u64 = 0x9123_683E;
/// Makes a btrfs. Part of the package btrfs-progs.
const MKFS: &str = "mkfs.btrfs";
/// The folders of system programs, which a user's `PATH` may lack.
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
        /// The last line of the program's error output.
        said: String,
    },
    /// The disk that stores the image is full.
    #[error(
        "the image {path} needs {needed_bytes} bytes more, and its disk has {free_bytes} to spare: \
         free some space", path = path.display()
    )]
    DiskFull {
        /// Which image.
        path: PathBuf,
        /// The additional space that the image needs.
        needed_bytes: u64,
        /// The space that is available for the image.
        free_bytes: u64,
    },
    /// Something else is mounted where the image belongs.
    #[error("{device} is mounted on {path}: unmount it", path = path.display())]
    OtherMount {
        /// The mount point.
        path: PathBuf,
        /// The device that is mounted there.
        device: String,
    },
    /// A process has an open file or its working directory in the image.
    #[error("the image {path} is in use: stop the programs that use its files", path = path.display())]
    InUse {
        /// Which image.
        path: PathBuf,
    },
    /// The kernel's list of changes is malformed.
    #[error("the kernel's list of changes cannot be read: {0}")]
    Stream(&'static str),
}

/// Finds out how `folder` can get snapshots. An attempt may still fail, because a container may have more restrictions.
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
    let found = rustix::fs::statfs(path).map_err(|error| io_err("look at", path)(error.into()))?;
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

/// Resolves all symlinks in the parent of `path`, but not the last component.
fn resolve_parent(path: &Path) -> Result<PathBuf, BtrfsError> {
    let absolute = std::path::absolute(path).map_err(io_err("look at", path))?;
    let parent =
        Resolution::of(absolute.parent().unwrap_or(&absolute)).map_err(io_err("look at", path))?;
    Ok(parent.real.join(absolute.file_name().unwrap_or_default()))
}

/// Fails if the entry belongs to another user, because a service may have created it.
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

fn io_err(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> BtrfsError {
    move |source| BtrfsError::Io { doing, path: path.to_owned(), source }
}

// An alias for compatibility with earlier releases.
#[doc(hidden)]
pub use self::Capacity as Room;
