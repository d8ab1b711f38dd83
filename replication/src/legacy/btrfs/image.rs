//! A btrfs in a file, for folders on disks with another file system.
//!
//! If the disk is full, a write to a hole of the image file gives the service an I/O error instead of "no space left".
//! So the part that btrfs writes to is preallocated ("reserved"). [`Image::follow_disk`] adds a hole as large as the
//! free space of the disk, and reserves each part that btrfs starts to use.
//!
//! A process may be killed at any step. The next process recovers:
//!
//! | leftover | recovery |
//! |---|---|
//! | `FILE.new-PROCESS`, perhaps half-made | [`Image::open`] makes it again |
//! | a device with the file, mounted or not | [`Image::open`] uses it |
//! | a file that is longer than its btrfs | [`Image::open`] lets btrfs grow, if all of the file is reserved |
//! | a file without a mount | [`Image::remove`] deletes it |
//! | a mount whose file was deleted | [`Image::open`] and [`Image::remove`] unmount it |

#![warn(clippy::disallowed_methods)]

use std::fs::{File, Metadata};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::Duration;

use hedgerow_sys::beneath::{Access, Folder};
use rustix::fs::{FallocateFlags, FlockOperation, StatVfs, fallocate, flock, fstatvfs};
use rustix::io::Errno;
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use rustix::process::geteuid;

use super::loops::{Loop, lost_its_file, mounted_on};
use super::{BtrfsError, io_err, ioctl, mkfs, owned_by, resolve_parent};
use crate::place::open_parent;

/// The suffix of an image that is being created. The process id follows.
const UNFINISHED: &str = ".new-";
const MIB: u64 = 1 << 20;
/// The space before and between the block groups: superblocks, and gaps that `mkfs.btrfs` leaves.
const HEAD_BYTES: u64 = 32 << 20;
/// The smallest image, in bytes.
pub const IMAGE_BYTES_MIN: u64 = 64 << 20;
/// The kernel resizes a btrfs to this size at least.
const GROWN_BYTES_MIN: u64 = 256 << 20;
/// An image leaves a reserve free on its disk: the disk size divided by this number, at most [`RESERVE_BYTES_MAX`].
const RESERVE_SHARE: u64 = 20;
/// The maximum number of bytes that an image leaves free. Other programs, and the states in packs, need space, too.
const RESERVE_BYTES_MAX: u64 = 1 << 30;
/// An image is resized only if the difference exceeds the reserve divided by this number.
const STEP_SHARE: u64 = 4;
/// How often a busy unmount is retried. A child process that another thread starts briefly has all open files of this
/// process.
const BUSY_ATTEMPTS: u32 = 50;
const BUSY_PAUSE: Duration = Duration::from_millis(10);

/// A mounted image.
///
/// The image stays mounted after a drop, and after the process exits.
#[derive(Clone, Debug)]
pub struct Image {
    file: PathBuf,
    folder: PathBuf,
}

/// The file and the mount of an image, locked for a resize.
struct Locked {
    content: File,
    folder: File,
}

/// The space in an image, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Capacity {
    /// The size of the image.
    pub total: u64,
    /// What can still be written.
    pub free: u64,
}

impl Image {
    /// Mounts the image `file` on `folder`. Makes both if they are not there; a new image has at least `bytes`.
    /// If the image is mounted there, it is used as it is.
    ///
    /// Neither may be a link, or belong to another user: a service may be able to change the folder above them.
    ///
    /// Only one process may do this for an image at a time.
    ///
    /// # Errors
    /// The disk has no space, or no way to reserve it; the board cannot mount; or something else is mounted on
    /// `folder`.
    pub fn open(file: &Path, folder: &Path, bytes: u64) -> Result<Self, BtrfsError> {
        if open_read_write(file).is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
            // A user may have deleted the file while it is still mounted.
            Self::close(file, folder)?;
            make(file, bytes.max(IMAGE_BYTES_MIN))?;
        }
        let image = Self { file: resolve_parent(file)?, folder: resolve_parent(folder)? };
        let below_root = image.folder.strip_prefix("/").unwrap_or(folder);
        let mount_point = Folder::open("/")
            .and_then(|root| root.make_folders(below_root, 0o755))
            .map_err(io_err("create", folder))?;
        let content = open_read_write(&image.file).map_err(io_err("open", &image.file))?;
        let mounted =
            mounted_on(&image.folder).map_err(io_err("find the mount of", &image.folder))?;
        let device = Loop::of(&content).map_err(io_err("make a loop device of", &image.file))?;
        match mounted {
            Some(other) if other != device.path => {
                let device = other.display().to_string();
                return Err(BtrfsError::OtherMount { path: image.folder, device });
            }
            Some(_) => {}
            None => mount(
                &device.path,
                mount_point.proc_path(),
                "btrfs",
                MountFlags::NOATIME,
                c"nodiscard",
            )
            .map_err(|error| io_err("mount", &image.file)(error.into()))?,
        }
        let found = content.metadata().map_err(io_err("look at", &image.file))?;
        if image.capacity()?.total < found.len() && reserved(&found) >= found.len() {
            image.resize(&image.lock()?, found.len())?;
        }
        Ok(image)
    }

    /// The folder on which the image is mounted.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// The space in the image.
    ///
    /// # Errors
    /// The image is not mounted any more.
    pub fn capacity(&self) -> Result<Capacity, BtrfsError> {
        let found = space(&self.folder)?;
        let [total, free] = [found.f_blocks, found.f_bavail].map(|blocks| blocks * found.f_frsize);
        Ok(Capacity { total, free })
    }

    /// The name of [`Self::capacity`] in earlier releases.
    #[doc(hidden)]
    pub fn room(&self) -> Result<Capacity, BtrfsError> {
        self.capacity()
    }

    /// Grows the image if less than a third of it is free, or less than `spare` bytes. One call takes at most half of
    /// the available space of the underlying disk. Call this periodically.
    ///
    /// # Errors
    /// The underlying disk is full. The image remains usable.
    pub fn ensure_free_space(&self, spare: u64) -> Result<(), BtrfsError> {
        let Capacity { total, free } = self.capacity()?;
        let growth_max = spare_bytes(&self.file)?.0 / 2;
        let wanted = spare.min(growth_max).max(total / 3);
        if free >= wanted {
            return Ok(());
        }
        let more = wanted.max(total / 2);
        self.grow(total + if growth_max > IMAGE_BYTES_MIN { more.min(growth_max) } else { more })
    }

    /// The name of [`Self::ensure_free_space`] in earlier releases.
    #[doc(hidden)]
    pub fn keep_room(&self, spare: u64) -> Result<(), BtrfsError> {
        self.ensure_free_space(spare)
    }

    /// Makes the image `bytes` long, if it is shorter, but never smaller than 256 MiB.
    ///
    /// # Errors
    /// As for [`Image::ensure_free_space`].
    pub fn grow(&self, bytes: u64) -> Result<(), BtrfsError> {
        let locked = self.lock()?;
        let before = self.capacity()?.total;
        if bytes <= before {
            return Ok(());
        }
        let bytes = round_up_mib(bytes.max(GROWN_BYTES_MIN));
        reserve(&locked.content, &self.file, before, bytes)?;
        self.resize(&locked, bytes)
    }

    /// Makes the image as large as its disk allows, and smaller again when others fill the disk. Call this several times
    /// a second while a program writes to the image: btrfs must not write to a hole for long.
    ///
    /// # Errors
    /// The underlying disk is full, or the image is not mounted any more.
    pub fn follow_disk(&self) -> Result<(), BtrfsError> {
        let locked = self.lock()?;
        let inspect = || locked.content.metadata().map_err(io_err("look at", &self.file));
        let total = self.capacity()?.total;
        if total < GROWN_BYTES_MIN {
            // The kernel cannot shrink the image below this size later, so reserve all of it.
            reserve(&locked.content, &self.file, total, GROWN_BYTES_MIN)?;
        }
        // btrfs puts a new block group at the first free offset, so all block groups are at the start of the file.
        let used =
            ioctl::in_block_groups(&locked.folder).map_err(io_err("look at", &self.folder))?;
        let used = round_up_mib(used + HEAD_BYTES).min(total).max(GROWN_BYTES_MIN);
        let allocated = match reserved(&inspect()?) < used {
            // btrfs has already allocated these bytes for the service, so they may come from the disk's reserve.
            true => fallocate(&locked.content, FallocateFlags::empty(), 0, used),
            false => Ok(()),
        };
        let (spare, margin) = spare_bytes(&self.file)?;
        let bytes = ((reserved(&inspect()?) + spare) & !(MIB - 1)).max(used);
        let is_last_step = spare == 0 && bytes < total;
        if bytes.abs_diff(total) > margin / STEP_SHARE || is_last_step {
            self.resize(&locked, bytes)?;
        }
        allocated.map_err(|error| io_err("reserve space for", &self.file)(error.into()))
    }

    /// Waits until no other thread changes the size.
    fn lock(&self) -> Result<Locked, BtrfsError> {
        let content = open_read_write(&self.file).map_err(io_err("open", &self.file))?;
        flock(&content, FlockOperation::LockExclusive)
            .map_err(|error| io_err("lock", &self.file)(error.into()))?;
        let folder = open_folder(&self.folder).map_err(io_err("open", &self.folder))?;
        let disk =
            |file: &File| file.metadata().map(|it| it.dev()).map_err(io_err("look at", &self.file));
        // If the image is not mounted, the call would resize the underlying disk.
        if disk(&folder)? == disk(&content)? {
            return Err(io_err("find the mount of", &self.file)(io::ErrorKind::NotFound.into()));
        }
        Ok(Locked { content, folder })
    }

    /// The file never gets shorter, so no crash can cut off what btrfs uses.
    fn resize(&self, Locked { content, folder }: &Locked, bytes: u64) -> Result<(), BtrfsError> {
        if content.metadata().map_err(io_err("look at", &self.file))?.len() < bytes {
            content.set_len(bytes).map_err(io_err("resize", &self.file))?;
        }
        // A btrfs that is larger than its file cannot be mounted after a power cut.
        content.sync_all().map_err(io_err("sync", &self.file))?;
        let device = Loop::of(content).map_err(io_err("make a loop device of", &self.file))?;
        ioctl::resized_loop(&device.device).map_err(io_err("resize the device of", &self.file))?;
        ioctl::resize(folder, bytes).map_err(io_err("resize", &self.file))
    }

    /// Unmounts the image `file` from `folder`, and deletes both. Does nothing if they are not there.
    ///
    /// # Errors
    /// A process uses the image. Call this again when that has ended.
    pub fn remove(file: &Path, folder: &Path) -> Result<(), BtrfsError> {
        Self::close(file, folder)?;
        remove_unfinished(file)?;
        ignore_missing(open_parent(file).and_then(|(parent, name)| parent.remove_file(name)))
            .map_err(io_err("remove", file))?;
        ignore_missing(open_parent(folder).and_then(|(parent, name)| parent.remove_folder(name)))
            .map_err(io_err("remove", folder))
    }

    /// Unmounts the image `file` from `folder`. Does nothing if it is not mounted there.
    ///
    /// The kernel then frees the loop device. A container that was started meanwhile may have the image among its
    /// own mounts: then the device, and the space of an image that was deleted, are free when that container ends.
    ///
    /// # Errors
    /// A process uses the image.
    pub fn close(file: &Path, folder: &Path) -> Result<(), BtrfsError> {
        let Ok(folder) = resolve_parent(folder) else { return Ok(()) };
        let mounted = || mounted_on(&folder).map_err(io_err("find the mount of", &folder));
        let device = match open_own(file, Access::Read) {
            // `open` refuses such a file too, so the file was never mounted.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => None,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                mounted()?.filter(|device| lost_its_file(device, file))
            }
            content => {
                let content = content.map_err(io_err("open", file))?;
                let device = Loop::find(&content).map_err(io_err("find the device of", file))?;
                device.map(|device| device.path)
            }
        };
        let mut attempts = 0;
        while device.is_some() && mounted()? == device {
            match unmount(&folder, UnmountFlags::NOFOLLOW) {
                Err(Errno::BUSY) if attempts < BUSY_ATTEMPTS => {
                    attempts += 1;
                    sleep(BUSY_PAUSE);
                }
                Err(Errno::BUSY) => return Err(BtrfsError::InUse { path: file.to_owned() }),
                other => other.map_err(|error| io_err("unmount", &folder)(error.into()))?,
            }
        }
        Ok(())
    }
}

/// Makes an image under another name first, so that `file` is complete if it exists.
fn make(file: &Path, bytes: u64) -> Result<(), BtrfsError> {
    remove_unfinished(file)?;
    // The `mkfs.btrfs` of a process that was killed may still run: it must not write to this file.
    let (folder, file_name) = open_parent(file).map_err(io_err("open the folder of", file))?;
    let mut draft = file_name.to_owned();
    draft.push(format!("{UNFINISHED}{}", std::process::id()));
    let new = file.with_file_name(&draft);
    let content = folder.create(&draft, 0o600).map_err(io_err("create", &new))?;
    let made = reserve(&content, file, 0, round_up_mib(bytes))
        .and_then(|()| format(&new))
        .and_then(|()| content.sync_all().map_err(io_err("sync", &new)))
        .and_then(|()| folder.rename(&draft, &folder, file_name).map_err(io_err("rename", &new)));
    if made.is_err() {
        // Give the space back: even a cleanup of the disk may need free space.
        _ = folder.remove_file(&draft);
    }
    made?;
    folder.sync().map_err(io_err("sync", parent_of(file)))
}

/// Metadata and data share their blocks: small images then use all their space, and a snapshot of a small change
/// writes a quarter of the bytes that it writes with the usual settings.
fn format(file: &Path) -> Result<(), BtrfsError> {
    let program = mkfs().unwrap_or_else(|| super::MKFS.into());
    let mut command = Command::new(&program);
    command.args(["--quiet", "--mixed", "--nodiscard", "--"]).arg(file).stdin(Stdio::null());
    let done = command.output().map_err(io_err("start", &program))?;
    if done.status.success() {
        return Ok(());
    }
    let message = String::from_utf8_lossy(&done.stderr);
    let message =
        message.lines().rfind(|line| !line.trim().is_empty()).unwrap_or("nothing").to_owned();
    Err(BtrfsError::Mkfs { path: file.to_owned(), said: message })
}

/// Makes `content` `bytes` long, with space on the disk for all of them, unless the disk gets too full.
fn reserve(content: &File, file: &Path, before: u64, bytes: u64) -> Result<(), BtrfsError> {
    let (free_bytes, _) = spare_bytes(file)?;
    let needed_bytes = bytes - before;
    if needed_bytes > free_bytes {
        return Err(BtrfsError::DiskFull { path: file.to_owned(), needed_bytes, free_bytes });
    }
    fallocate(content, FallocateFlags::empty(), before, needed_bytes)
        .map_err(|error| io_err("reserve space for", file)(error.into()))
}

/// Returns the bytes of the underlying disk that are available for the image, and the reserve for other programs.
fn spare_bytes(file: &Path) -> Result<(u64, u64), BtrfsError> {
    let disk = space(parent_of(file))?;
    let margin = (disk.f_blocks * disk.f_frsize / RESERVE_SHARE).min(RESERVE_BYTES_MAX);
    Ok(((disk.f_bavail * disk.f_frsize).saturating_sub(margin), margin))
}

/// The allocated bytes of a file.
fn reserved(file: &Metadata) -> u64 {
    file.blocks() * 512
}

/// Rounds up, because the size of a device must be a multiple of the block size.
fn round_up_mib(bytes: u64) -> u64 {
    bytes.next_multiple_of(MIB)
}

fn space(path: &Path) -> Result<StatVfs, BtrfsError> {
    let found = Folder::open(path).and_then(|folder| Ok(fstatvfs(folder)?));
    found.map_err(io_err("find the free space of", path))
}

/// Removes images that were being made when their process was killed.
fn remove_unfinished(file: &Path) -> Result<(), BtrfsError> {
    let parent = parent_of(file);
    let start = [file.file_name().unwrap_or_default().as_bytes(), UNFINISHED.as_bytes()].concat();
    let folder = Folder::open(parent).map_err(io_err("list", parent))?;
    for entry in folder.list().map_err(io_err("list", parent))? {
        let entry = entry.map_err(io_err("list", parent))?;
        if entry.as_bytes().starts_with(&start) {
            folder.remove_tree(&entry).map_err(io_err("remove", &parent.join(&entry)))?;
        }
    }
    Ok(())
}

fn open_read_write(file: &Path) -> io::Result<File> {
    open_own(file, Access::ReadWrite)
}

/// Root must not mount a file system that a service has made.
fn open_own(file: &Path, access: Access) -> io::Result<File> {
    let (parent, name) = open_parent(file)?;
    let file = parent.pin(name)?;
    owned_by(file.status(), geteuid().as_raw())?;
    file.open(access)
}

fn open_folder(real: &Path) -> io::Result<File> {
    Folder::open_real(real)?.open_itself()
}

fn parent_of(file: &Path) -> &Path {
    file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Treats a missing file as removed.
fn ignore_missing(removed: io::Result<()>) -> io::Result<()> {
    match removed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}
