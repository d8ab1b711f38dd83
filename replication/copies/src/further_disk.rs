//! Makes and finds the data folder on a further disk. [`hedgerow_sys::places`] has the layout.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use data_encoding::HEXLOWER;
use hedgerow_sys::beneath::Folder;
use hedgerow_sys::files::sync_folder;
use hedgerow_sys::layout::{COPIES, SERVICES};
use hedgerow_sys::places::{DISK_PREFIX, mount_point_of};
use hedgerow_sys::random_seed;
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

use crate::disk::has_suitable_file_system;
use crate::locked;

/// Why the data of an instance cannot be on its disk. The texts are for users.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    #[error(
        "no disk is mounted at {}: check the path, mount the disk, or move the service to a board that has it",
        .0.display()
    )]
    NotMounted(PathBuf),
    #[error(
        "its disk is missing at {}, or another one is there: mount it. If it is gone for good, remove the link {}",
        mount_point_of(.0).unwrap_or_default().display(),
        .0.display()
    )]
    Missing(PathBuf),
    #[error("the disk at {} needs ext4, XFS, btrfs, F2FS or ZFS", .0.display())]
    FileSystem(PathBuf),
    #[error("its data needs {needed_mb} MB in {}, and {free_mb} MB are free", path.display())]
    NoSpace { path: PathBuf, needed_mb: u64, free_mb: u64 },
    #[error(
        "release 0.4.0 may return to this board, and would not find data on a further disk: wait for the end of the update, \
         or install the package of this release and restart the agent"
    )]
    OlderRelease,
    #[error("its data cannot move to another disk while {0}")]
    Blocked(String),
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
}

/// Identifies one mount of a file system. A disk that is plugged in again gets another one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct MountId((u32, u32), u64);

impl MountId {
    /// None: the folder is not there.
    pub(crate) fn of(folder: &Path) -> Option<Self> {
        // The dot lets an automounter mount the disk.
        let found = statx(CWD, folder.join("."), AtFlags::empty(), StatxFlags::MNT_ID).ok()?;
        Some(Self((found.stx_dev_major, found.stx_dev_minor), found.stx_mnt_id))
    }
}

/// The data folder for the disk that is mounted at `disk`, or else `home`. This does not touch any disk.
pub(crate) fn data_folder_for(home: &Path, disk: Option<&str>) -> PathBuf {
    let name = |disk: &str| format!("{DISK_PREFIX}{:.8}", blake3::hash(disk.as_bytes()).to_hex());
    disk.map_or_else(|| home.to_owned(), |disk| home.join(name(disk)))
}

/// Whether an operator has removed the link to this data folder, because its disk is gone.
pub(crate) fn is_given_up(data_folder: &Path) -> bool {
    fs::symlink_metadata(data_folder).is_err_and(|it| it.kind() == io::ErrorKind::NotFound)
}

/// Returns the data folder for a disk. The first call on a board makes it. Blocks.
pub(crate) fn prepare(home: &Path, disk: Option<&str>) -> Result<PathBuf, DiskError> {
    static MAKING: Mutex<()> = Mutex::new(());

    let link = data_folder_for(home, disk);
    if let Some(disk) = disk.map(Path::new).filter(|_| is_given_up(&link)) {
        check_mount(disk)?;
        let _making = locked(&MAKING);
        if is_given_up(&link) {
            make(disk, &link).map_err(|source| DiskError::Io { path: disk.to_owned(), source })?;
        }
    }
    MountId::of(&link).map(|_| link.clone()).ok_or(DiskError::Missing(link))
}

fn check_mount(disk: &Path) -> Result<(), DiskError> {
    let mount = MountId::of(disk);
    if mount.is_none() || mount == MountId::of(&disk.join("..")) {
        return Err(DiskError::NotMounted(disk.to_owned()));
    }

    match Folder::open(disk).and_then(|top| has_suitable_file_system(&top)) {
        Ok(true) => Ok(()),
        Ok(false) => Err(DiskError::FileSystem(disk.to_owned())),
        Err(source) => Err(DiskError::Io { path: disk.to_owned(), source }),
    }
}

/// The folder gets a random name. So no other disk at that path, and no folder of another board, is mistaken for it.
fn make(disk: &Path, link: &Path) -> io::Result<()> {
    let folder = disk.join(format!("hedgerow-{}", HEXLOWER.encode(&random_seed()[..4])));
    for path in [folder.clone(), folder.join(SERVICES), folder.join(COPIES)] {
        DirBuilder::new().mode(0o700).create(&path)?;
        sync_folder(&path)?;
    }
    symlink(&folder, link)?;
    sync_folder(link)
}
