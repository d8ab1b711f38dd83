//! Loop devices, which make a file look like a disk, and lookups in the mount table.

use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use hedgerow_sys::mounts::Mount;
use rustix::io::Errno;

use super::{ioctl, open_read_write};

/// The maximum number of attempts to get a free device. Another process may take one first.
const ATTEMPTS: u32 = 16;

/// An open loop device. Its backing file stays attached while the device is open.
pub(super) struct Loop {
    pub(super) path: PathBuf,
    pub(super) device: File,
}

pub(super) fn control() -> io::Result<File> {
    open_read_write(Path::new("/dev/loop-control"))
}

impl Loop {
    /// Finds the device with the backing file `content`, or attaches the file to a free device. A file must never have
    /// two devices, because both would write to it.
    pub(super) fn of(content: &File) -> io::Result<Self> {
        if let Some(found) = Self::find(content)? {
            // The file may have grown just before a crash.
            ioctl::resized_loop(&found.device)?;
            return Ok(found);
        }
        let control = control()?;
        for _ in 0..ATTEMPTS {
            let path = PathBuf::from(format!("/dev/loop{}", ioctl::free_loop(&control)?));
            let device = open_read_write(&path)?;
            match ioctl::attach_loop(&device, content) {
                Err(error) if error.raw_os_error() == Some(Errno::BUSY.raw_os_error()) => {}
                other => return other.map(|()| Self { path, device }),
            }
        }
        Err(Errno::BUSY.into())
    }

    /// The device with the backing file `content`.
    pub(super) fn find(content: &File) -> io::Result<Option<Self>> {
        let content = content.metadata()?;
        for entry in fs::read_dir("/sys/block")? {
            let entry = entry?;
            // Only a device with a file has this folder.
            if !entry.path().join("loop").is_dir() {
                continue;
            }
            let path = Path::new("/dev").join(entry.file_name());
            let Ok(device) = File::open(&path) else { continue };
            if ioctl::loop_backing_file(&device)
                .is_ok_and(|file| file == (content.dev(), content.ino()))
            {
                return Ok(Some(Self { path, device }));
            }
        }
        Ok(None)
    }
}

/// Whether `file` was deleted while it was the backing file of this loop device.
pub(super) fn lost_its_file(device: &Path, file: &Path) -> bool {
    let Some(device_name) = device.file_name() else { return false };
    let backing = fs::read(Path::new("/sys/block").join(device_name).join("loop/backing_file"));
    let (Some(parent), Some(name)) = (file.parent(), file.file_name()) else { return false };
    let Ok(parent) = fs::canonicalize(parent) else { return false };
    let deleted = [parent.join(name).as_os_str().as_bytes(), b" (deleted)"].concat();
    backing.is_ok_and(|backing| backing.trim_ascii_end() == deleted)
}

/// The topmost device that is mounted on `folder`, an absolute path without links.
pub(super) fn mounted_on(folder: &Path) -> io::Result<Option<PathBuf>> {
    Ok(Mount::all()?.into_iter().rfind(|it| it.point == folder).map(|it| it.source))
}
