//! File metadata from `stat`. The standard library offers it only for full paths and for open files.

use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};

use rustix::fs::{AtFlags, FileType, Stat};

/// The file type.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Kind {
    /// A plain file.
    File,
    /// A folder.
    Folder,
    /// A symbolic link.
    Link,
    /// A pipe, a socket or a device.
    Special,
}

/// The metadata of a file, a folder or a link.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Status {
    /// The file type.
    pub kind: Kind,
    /// Whether it is the character device 0, with which an overlay hides a name.
    pub whiteout: bool,
    /// The permissions, with the bits for set-user-id, set-group-id and sticky.
    pub mode: u32,
    /// The owner.
    pub uid: u32,
    /// The group.
    pub gid: u32,
    /// The length in bytes.
    pub len: u64,
    /// The space on the disk, in units of 512 bytes.
    pub blocks: u64,
    /// The file system.
    pub device: u64,
    /// The inode number.
    pub inode: u64,
    /// The number of hard links.
    pub names: u64,
    /// The last change of the content: seconds since 1970, and nanoseconds.
    pub modified: (i64, u32),
    /// The last change of any kind, in the same units. No program can set it.
    pub changed: (i64, u32),
}

impl Status {
    /// The metadata of an open descriptor.
    pub fn of(fd: impl AsFd) -> io::Result<Status> {
        Ok(Status::new(&rustix::fs::fstat(fd)?))
    }

    pub(super) fn at(folder: BorrowedFd<'_>, name: &OsStr) -> rustix::io::Result<Status> {
        #[expect(clippy::disallowed_methods, reason = "a single name, which is not followed")]
        Ok(Status::new(&rustix::fs::statat(folder, name, AtFlags::SYMLINK_NOFOLLOW)?))
    }

    #[allow(clippy::unnecessary_cast, reason = "the types differ between processors")]
    fn new(stat: &Stat) -> Status {
        let file_type = FileType::from_raw_mode(stat.st_mode);
        let kind = match file_type {
            FileType::RegularFile => Kind::File,
            FileType::Directory => Kind::Folder,
            FileType::Symlink => Kind::Link,
            _ => Kind::Special,
        };
        Status {
            kind,
            whiteout: file_type == FileType::CharacterDevice && stat.st_rdev == 0,
            mode: stat.st_mode & 0o7777,
            uid: stat.st_uid,
            gid: stat.st_gid,
            len: stat.st_size as u64,
            blocks: stat.st_blocks as u64,
            device: stat.st_dev as u64,
            inode: stat.st_ino as u64,
            names: stat.st_nlink as u64,
            modified: (stat.st_mtime as i64, stat.st_mtime_nsec as u32),
            changed: (stat.st_ctime as i64, stat.st_ctime_nsec as u32),
        }
    }

    /// Whether it is a plain file.
    pub fn is_file(&self) -> bool {
        self.kind == Kind::File
    }

    /// Whether it is a folder.
    pub fn is_folder(&self) -> bool {
        self.kind == Kind::Folder
    }

    /// Whether it is a symbolic link.
    pub fn is_link(&self) -> bool {
        self.kind == Kind::Link
    }

    /// Whether both describe the same file or folder.
    pub fn is_same(&self, other: &Status) -> bool {
        (self.device, self.inode) == (other.device, other.inode)
    }
}
