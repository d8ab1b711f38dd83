//! Safe access to paths that a service, an image or a peer can change. All such paths must be opened through this
//! module.
//!
//! Whoever may write into a folder can replace any entry by a symlink ("link" here), a pipe or a device, even between
//! two of our system calls. So checking a path before using it is not safe. A [`Folder`] holds a descriptor of the
//! folder, the kernel resolves each path below it (`openat2`), and checks apply to the resulting descriptor, not to the
//! name.
//!
//! | opened with | a link in a path | `..` and `/` at the start |
//! |---|---|---|
//! | [`Folder::open`] | is [refused](Refused::Link) | are [refused](Refused::Outside) |
//! | [`Folder::open_root`] | leads where it would for a program with this root | stay inside |
//!
//! Mount points are crossed: only the board's operator and Hedgerow make them. An empty path is the folder itself.
//!
//! A module that touches such paths begins with `#![warn(clippy::disallowed_methods)]`. `.clippy.toml` then forbids the
//! functions that take a whole path.

#![warn(clippy::disallowed_methods)]

mod pinned;
mod remove;
mod resolution;
mod resolve;
mod status;

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Component, Path, PathBuf};

use rustix::fs::{AtFlags, Dir, Gid, Mode, OFlags, RenameFlags, Uid};
use rustix::io::Errno;

pub use self::pinned::{Access, Pinned};
pub use self::resolution::{Link, Resolution};
use self::resolve::{Links, resolve};
pub use self::status::{Kind, Status};

/// A folder that no path leads out of. It stays the same folder when somebody renames it.
///
/// Its descriptor (`O_PATH`) serves as the folder of `*at` calls with a single name.
#[derive(Debug)]
pub struct Folder {
    fd: OwnedFd,
    links: Links,
}

impl Folder {
    /// Opens a folder in which no link is followed. `trusted` itself may have links, so no service may be able to change
    /// any part of it.
    pub fn open(trusted: impl AsRef<Path>) -> io::Result<Folder> {
        let trusted = or_current_dir(trusted.as_ref());
        #[expect(clippy::disallowed_methods, reason = "the caller trusts this path")]
        let fd = rustix::fs::open(trusted, FOLDER | OFlags::CLOEXEC, Mode::empty())?;
        Ok(Folder { fd, links: Links::Refused })
    }

    /// Opens a folder by an absolute path that had no links, such as [`Resolution::real`]. No part of it needs to be trusted.
    pub fn open_real(real: impl AsRef<Path>) -> io::Result<Folder> {
        let below = real.as_ref().strip_prefix("/").map_err(|_| Refused::Outside)?;
        Folder::open("/")?.folder(below)
    }

    /// Opens the root of an image or of a container. `trusted` is as for [`Folder::open`].
    pub fn open_root(trusted: impl AsRef<Path>) -> io::Result<Folder> {
        Folder::open(trusted).map(Folder::into_root)
    }

    /// The same folder, in which links lead where they would for a program with this root.
    #[must_use]
    pub fn into_root(self) -> Folder {
        Folder { fd: self.fd, links: Links::InRoot }
    }

    /// Another handle to this folder.
    pub fn try_clone(&self) -> io::Result<Folder> {
        Ok(Folder { fd: self.fd.try_clone()?, links: self.links })
    }

    /// A path that leads to this exact folder while the handle lives, for `mount` and the like. Only this process can use it.
    pub fn proc_path(&self) -> PathBuf {
        pinned::proc_path(self.fd.as_fd())
    }

    /// Opens a folder below this one. No link is followed in the result, also if this is a root.
    pub fn folder(&self, path: impl AsRef<Path>) -> io::Result<Folder> {
        let fd = resolve(self.fd.as_fd(), path.as_ref(), self.links, FOLDER)?;
        Ok(Folder { fd, links: Links::Refused })
    }

    /// Gets an `O_PATH` descriptor for whatever is at `path`, without opening it for I/O. The result is never a link.
    pub fn pin(&self, path: impl AsRef<Path>) -> io::Result<Pinned> {
        Pinned::new(resolve(self.fd.as_fd(), path.as_ref(), self.links, OFlags::PATH)?)
    }

    /// Whether `path` resolves without crossing a mount point. False if the kernel cannot tell.
    pub fn stays_on_mount(&self, path: impl AsRef<Path>) -> bool {
        resolve::stays_on_mount(self.fd.as_fd(), path.as_ref())
    }

    /// Opens a plain file to read it. It never waits, and never opens a pipe or a device.
    pub fn file(&self, path: impl AsRef<Path>) -> io::Result<File> {
        self.pin(path)?.open(Access::Read)
    }

    /// Reads a plain file. One with more than `bytes_max` is [refused](Refused::TooLarge).
    pub fn read(&self, path: impl AsRef<Path>, bytes_max: u64) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.file(path)?.take(bytes_max.saturating_add(1)).read_to_end(&mut bytes)?;
        if bytes.len() as u64 > bytes_max {
            return Err(Refused::TooLarge.into());
        }
        Ok(bytes)
    }

    /// As [`Folder::read`], for UTF-8.
    pub fn read_to_string(&self, path: impl AsRef<Path>, bytes_max: u64) -> io::Result<String> {
        String::from_utf8(self.read(path, bytes_max)?)
            .map_err(|error| io::Error::new(ErrorKind::InvalidData, error))
    }

    /// Creates a file, open to read and write. It fails if anything has this name. The umask applies to `mode`.
    pub fn create(&self, path: impl AsRef<Path>, mode: u32) -> io::Result<File> {
        // With `EXCL`, the kernel follows no link and opens nothing that exists.
        let new = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        self.at(path.as_ref(), |folder, name| {
            #[expect(clippy::disallowed_methods, reason = "a single name")]
            rustix::fs::openat(folder, name, new, Mode::from_raw_mode(mode)).map(File::from)
        })
    }

    /// Atomically replaces whatever has this name, except a folder, by a new file. After a crash, either the old file
    /// or the complete new file exists. The umask applies to `mode`.
    pub fn replace(&self, path: impl AsRef<Path>, bytes: &[u8], mode: u32) -> io::Result<()> {
        let (parent, name) = split(path.as_ref())?;
        let folder = self.folder(parent)?;
        let mut new = name.to_owned();
        new.push(".hedgerow-tmp");
        // A crash may have left the temporary file.
        folder.remove_tree(&new)?;
        let written = folder.create(&new, mode).and_then(|mut file| {
            file.write_all(bytes)?;
            file.sync_all()?;
            folder.rename(&new, &folder, name)
        });
        if written.is_err() {
            // On a full disk, the half-written file should not stay.
            let _ = folder.remove_file(&new);
        }
        written?;
        folder.sync()
    }

    /// Creates one folder. It fails if anything has this name. The umask applies to `mode`.
    pub fn create_folder(&self, path: impl AsRef<Path>, mode: u32) -> io::Result<()> {
        self.at(path.as_ref(), |folder, name| {
            rustix::fs::mkdirat(folder, name, Mode::from_raw_mode(mode))
        })
    }

    /// Opens a folder, and creates what is missing of its path. New folders get exactly `mode`, whatever the umask is.
    pub fn make_folders(&self, path: impl AsRef<Path>, mode: u32) -> io::Result<Folder> {
        self.make(path.as_ref(), mode, &mut { STEPS_MAX })
    }

    fn make(&self, path: &Path, mode: u32, steps: &mut u32) -> io::Result<Folder> {
        let missing = match self.folder(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => error,
            result => return result,
        };
        *steps = steps.checked_sub(1).ok_or(Errno::LOOP)?;
        let Ok((parent, name)) = split(path) else { return Err(missing) };
        let above = self.make(parent, mode, steps)?;
        match above.create_folder(name, mode) {
            Ok(()) => {
                let new = above.folder(name)?;
                // Some file systems have no modes.
                if new.status("")?.mode & 0o777 != mode & 0o777 {
                    let _ = new.set_mode("", mode);
                }
                Ok(new)
            }
            Err(error) if error.kind() == ErrorKind::AlreadyExists => match above.read_link(name) {
                // In a root, a link may lead to a folder that does not exist yet.
                Ok(target) if self.links == Links::InRoot => {
                    self.make(&parent.join(target), mode, steps)
                }
                _ => self.folder(path),
            },
            Err(error) => Err(error),
        }
    }

    /// Creates a link. `target` is only text here.
    pub fn symlink(&self, target: impl AsRef<Path>, path: impl AsRef<Path>) -> io::Result<()> {
        self.at(path.as_ref(), |folder, name| rustix::fs::symlinkat(target.as_ref(), folder, name))
    }

    /// The target of the link at `path`.
    pub fn read_link(&self, path: impl AsRef<Path>) -> io::Result<PathBuf> {
        let text =
            self.at(path.as_ref(), |folder, name| rustix::fs::readlinkat(folder, name, []))?;
        Ok(OsString::from_vec(text.into_bytes()).into())
    }

    /// The metadata of `path`. A link there is described, not followed.
    pub fn status(&self, path: impl AsRef<Path>) -> io::Result<Status> {
        let path = path.as_ref();
        if path.file_name().is_none() {
            return match path.as_os_str().is_empty() {
                true => Status::of(&self.fd),
                false => Status::of(self.folder(path)?),
            };
        }
        self.at(path, Status::at)
    }

    /// Whether anything is at `path`, also a link that leads nowhere.
    pub fn has(&self, path: impl AsRef<Path>) -> bool {
        self.status(path).is_ok()
    }

    /// The names in this folder, in no order, without `.` and `..`.
    pub fn list(&self) -> io::Result<Names> {
        Ok(Names(Dir::new(self.open_itself()?)?))
    }

    /// This folder as an open file, for locks and `ioctl`.
    pub fn open_itself(&self) -> io::Result<File> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        #[expect(clippy::disallowed_methods, reason = "the folder itself")]
        Ok(rustix::fs::openat(&self.fd, c".", flags, Mode::empty())?.into())
    }

    /// Makes the names in this folder durable.
    pub fn sync(&self) -> io::Result<()> {
        self.open_itself()?.sync_all()
    }

    /// Moves `from` to `to` in the folder `into`. A link is moved or replaced, not followed.
    pub fn rename(
        &self,
        from: impl AsRef<Path>,
        into: &Folder,
        to: impl AsRef<Path>,
    ) -> io::Result<()> {
        self.at_both(from.as_ref(), into, to.as_ref(), |a, from, b, to| {
            rustix::fs::renameat(a, from, b, to)
        })
    }

    /// Atomically swaps `one` with `other` in the folder `with`. Some file systems do not support that.
    pub fn exchange(
        &self,
        one: impl AsRef<Path>,
        with: &Folder,
        other: impl AsRef<Path>,
    ) -> io::Result<()> {
        self.at_both(one.as_ref(), with, other.as_ref(), |a, one, b, other| {
            rustix::fs::renameat_with(a, one, b, other, RenameFlags::EXCHANGE)
        })
    }

    /// Gives the file `from` the further name `to` in the folder `into`. A link at `from` is not followed.
    pub fn hard_link(
        &self,
        from: impl AsRef<Path>,
        into: &Folder,
        to: impl AsRef<Path>,
    ) -> io::Result<()> {
        self.at_both(from.as_ref(), into, to.as_ref(), |a, from, b, to| {
            rustix::fs::linkat(a, from, b, to, AtFlags::empty())
        })
    }

    /// Removes anything but a folder.
    pub fn remove_file(&self, path: impl AsRef<Path>) -> io::Result<()> {
        self.at(path.as_ref(), |folder, name| rustix::fs::unlinkat(folder, name, AtFlags::empty()))
    }

    /// Removes an empty folder.
    pub fn remove_folder(&self, path: impl AsRef<Path>) -> io::Result<()> {
        self.at(path.as_ref(), |folder, name| {
            rustix::fs::unlinkat(folder, name, AtFlags::REMOVEDIR)
        })
    }

    /// Removes whatever is at `path`, with all that is in it, however deep. It is not an error if nothing is there.
    ///
    /// It enters no mount point, and fails with `ResourceBusy` at one.
    pub fn remove_tree(&self, path: impl AsRef<Path>) -> io::Result<()> {
        let (parent, name) = split(path.as_ref())?;
        match self.folder(parent) {
            Ok(parent) => remove::tree(&parent, name),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Changes the owner of `path`; `None` leaves a number as it is. A link there is changed, not followed.
    pub fn set_owner(
        &self,
        path: impl AsRef<Path>,
        uid: Option<u32>,
        gid: Option<u32>,
    ) -> io::Result<()> {
        let path = path.as_ref();
        if path.file_name().is_none() {
            return self.pin(path)?.set_owner(uid, gid);
        }
        let (uid, gid) = owner(uid, gid);
        self.at(path, |folder, name| {
            #[expect(clippy::disallowed_methods, reason = "a single name, which is not followed")]
            rustix::fs::chownat(folder, name, uid, gid, AtFlags::SYMLINK_NOFOLLOW)
        })
    }

    /// Changes the mode of `path`.
    pub fn set_mode(&self, path: impl AsRef<Path>, mode: u32) -> io::Result<()> {
        self.pin(path)?.set_mode(mode)
    }

    /// Calls `act` with the folder that holds `path`, and with the last name of `path`. `act` must not follow a link there.
    /// A single name costs no further system call.
    pub fn at<T>(
        &self,
        path: &Path,
        act: impl FnOnce(BorrowedFd<'_>, &OsStr) -> rustix::io::Result<T>,
    ) -> io::Result<T> {
        let (parent, name) = split(path)?;
        if parent.as_os_str().is_empty() {
            return Ok(act(self.fd.as_fd(), name)?);
        }
        Ok(act(self.folder(parent)?.fd.as_fd(), name)?)
    }

    fn at_both(
        &self,
        from: &Path,
        into: &Folder,
        to: &Path,
        act: impl FnOnce(BorrowedFd<'_>, &OsStr, BorrowedFd<'_>, &OsStr) -> rustix::io::Result<()>,
    ) -> io::Result<()> {
        self.at(from, |a, from| Ok(into.at(to, |b, to| act(a, from, b, to))))?
    }
}

impl AsFd for Folder {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

impl From<Folder> for OwnedFd {
    fn from(folder: Folder) -> OwnedFd {
        folder.fd
    }
}

/// The names in a folder.
#[derive(Debug)]
pub struct Names(Dir);

impl Iterator for Names {
    type Item = io::Result<OsString>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let entry = match self.0.read()? {
                Ok(entry) => entry,
                Err(error) => return Some(Err(error.into())),
            };
            let name = entry.file_name().to_bytes();
            if name != b"." && name != b".." {
                return Some(Ok(OsStr::from_bytes(name).to_owned()));
            }
        }
    }
}

/// Why a path was refused. This error is wrapped in an [`io::Error`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Refused {
    /// A part of the path is a link.
    #[error("it is a link, or lies behind one, and Hedgerow follows no link there")]
    Link,
    /// The path has `..`, or begins with `/`.
    #[error("the path leads out of its folder")]
    Outside,
    /// A folder, a pipe, a socket or a device is in the place of a file.
    #[error("it is not a plain file")]
    NotPlain,
    /// The file is longer than its limit.
    #[error("the file is too large")]
    TooLarge,
}

impl Refused {
    /// The reason, if `error` is a refusal of this module.
    pub fn of(error: &io::Error) -> Option<Refused> {
        error.get_ref()?.downcast_ref().copied()
    }
}

impl From<Refused> for io::Error {
    fn from(refused: Refused) -> io::Error {
        let kind = match refused {
            Refused::TooLarge => ErrorKind::FileTooLarge,
            Refused::Link | Refused::Outside | Refused::NotPlain => ErrorKind::InvalidInput,
        };
        io::Error::new(kind, refused)
    }
}

/// The folder of `path`, and its last name. The name has no `/` at its end, with which the kernel would follow a link.
fn split(path: &Path) -> io::Result<(&Path, &OsStr)> {
    let mut parts = path.components();
    match parts.next_back() {
        Some(Component::Normal(name)) => Ok((parts.as_path(), name)),
        _ => Err(Refused::Outside.into()),
    }
}

fn or_current_dir(path: &Path) -> &Path {
    if path.as_os_str().is_empty() { Path::new(".") } else { path }
}

/// To the kernel, the highest number means "no change".
fn owner(uid: Option<u32>, gid: Option<u32>) -> (Option<Uid>, Option<Gid>) {
    let real = |id: &u32| *id != u32::MAX;
    (uid.filter(real).map(Uid::from_raw), gid.filter(real).map(Gid::from_raw))
}

const FOLDER: OFlags = OFlags::PATH.union(OFlags::DIRECTORY);
/// The maximum number of missing folders and links that one [`Folder::make_folders`] goes through.
const STEPS_MAX: u32 = 200;

// An alias for compatibility with earlier releases.
#[doc(hidden)]
pub use self::Resolution as Way;
