//! Applies layers, one over the other, to one folder.

use std::collections::HashSet;
use std::collections::hash_map::RandomState;
use std::ffi::OsStr;
use std::fs::File;
use std::hash::BuildHasher;
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use hedgerow_sys::beneath::Folder;
use rustix::fs::{AtFlags, FileType, Gid, Mode, OFlags, Timespec, Timestamps, Uid, XattrFlags};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use tar::EntryType;

use crate::ImageError;
use crate::entries::{Entries, Entry};
use crate::free_space::FreeSpace;
use crate::tree::{self, Removal, Tree};

/// The maximum number of files, folders and links of one image.
pub const ENTRIES_MAX: u64 = 2_000_000;
/// The maximum number of bytes that the files of one image have together.
pub const UNPACKED_BYTES_MAX: u64 = 64 * 1024 * 1024 * 1024;
/// What the layers may have for each entry beyond the content of files: headers and skipped entries.
const OVERHEAD_BYTES: u64 = 2048;
/// The maximum number of folders with pending modification times, and the maximum total size of their paths.
const TIMES_MAX: usize = 10_000;
const TIMES_BYTES_MAX: usize = 2 << 20;

/// A name with this prefix removes a name of the layers below.
const WHITEOUT: &[u8] = b".wh.";
/// This name removes all that the layers below have in its folder.
const OPAQUE: &[u8] = b".wh..wh..opq";
/// Other names with this prefix are AUFS metadata.
const AUFS_METADATA: &[u8] = b".wh..wh.";

/// The folder into which an image is unpacked.
pub(crate) struct Unpacker {
    folder: PathBuf,
    tree: Tree,
    /// The folder itself, if `tree` is an overlay that writes into it.
    upper: Option<Tree>,
    free_space: FreeSpace,
    /// Only root can change owners and create devices.
    is_privileged: bool,
    whiteouts: bool,
    totals: Totals,
    entries_max: u64,
    bytes_max: u64,
}

/// How much of the limits of an image its layers have used so far.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Totals {
    entries: u64,
    bytes: u64,
    /// The size of the layers, uncompressed.
    archive_bytes: u64,
}

/// The state of the layer that is being applied.
#[derive(Default)]
struct Layer {
    /// A hash of the folder's inode and the name, for each entry of this layer. Whiteouts do not remove these entries.
    names: HashSet<u64>,
    hasher: RandomState,
    /// The modification times of folders. The times are set later, because each new entry changes the time of its
    /// folder.
    times: Vec<(PathBuf, (i64, u32))>,
    times_bytes: usize,
}

impl Layer {
    fn hash(&self, folder: u64, name: &OsStr) -> u64 {
        self.hasher.hash_one((folder, name))
    }
}

impl Unpacker {
    pub(crate) fn new(folder: &Path, free_space: FreeSpace) -> Result<Unpacker, ImageError> {
        let tree = Tree::open(folder).map_err(ImageError::disk("open", folder))?;
        let is_privileged = rustix::process::geteuid().is_root();
        Ok(Unpacker {
            folder: folder.to_owned(),
            tree,
            upper: None,
            free_space,
            is_privileged,
            whiteouts: true,
            totals: Totals::default(),
            entries_max: ENTRIES_MAX,
            bytes_max: UNPACKED_BYTES_MAX,
        })
    }

    /// Replaces the limits of an image.
    pub(crate) fn with_limits(self, (entries_max, bytes_max): (u64, u64)) -> Unpacker {
        Unpacker { entries_max, bytes_max, ..self }
    }

    /// Applies layers to `merged`, an overlay whose upper folder is the folder of this unpacker.
    pub(crate) fn through(self, merged: Folder) -> Unpacker {
        Unpacker { upper: Some(self.tree), tree: Tree::of(merged), ..self }
    }

    /// Continues an image whose lower layers another unpacker has applied.
    pub(crate) fn after(self, totals: Totals) -> Unpacker {
        Unpacker { totals, ..self }
    }

    pub(crate) fn totals(&self) -> Totals {
        self.totals
    }

    /// For an archive that is not a layer: whiteout names are ordinary files.
    pub(crate) fn without_whiteouts(self) -> Unpacker {
        Unpacker { whiteouts: false, ..self }
    }

    /// The bytes of all files that were written.
    pub(crate) fn bytes(&self) -> u64 {
        self.totals.bytes
    }

    /// Applies an uncompressed tar, whose digest the caller checks. `what` names the tar in errors.
    pub(crate) fn layer(&mut self, what: &str, archive: impl Read) -> Result<(), ImageError> {
        let overhead = self.entries_max.saturating_mul(OVERHEAD_BYTES);
        let left =
            self.bytes_max.saturating_add(overhead).saturating_sub(self.totals.archive_bytes);
        let mut archive = archive.take(left);
        let applied = self.apply(what, &mut archive);
        self.totals.archive_bytes += left - archive.limit();
        if archive.limit() == 0 {
            Err(too_large(format!("{} bytes", self.bytes_max)))
        } else {
            applied
        }
    }

    fn apply(&mut self, what: &str, archive: impl Read) -> Result<(), ImageError> {
        let mut entries = Entries::new(archive).with_open_end();
        let mut layer = Layer::default();
        while let Some(entry) = entries.next().map_err(ImageError::damaged(what))? {
            self.totals.entries += 1;
            if self.totals.entries > self.entries_max {
                return Err(too_large(format!("{} files", self.entries_max)));
            }
            if self.totals.bytes.saturating_add(entry.size) > self.bytes_max {
                return Err(too_large(format!("{} bytes", self.bytes_max)));
            }
            self.entry(what, &mut layer, &entry, &mut entries)?;
        }
        self.set_times(&mut layer)?;
        io::copy(&mut entries.into_inner(), &mut io::sink()).map_err(ImageError::damaged(what))?;
        Ok(())
    }

    fn entry(
        &mut self,
        what: &str,
        layer: &mut Layer,
        entry: &Entry,
        content: &mut impl Read,
    ) -> Result<(), ImageError> {
        let (parent, name) = tree::split(&entry.name);
        let path = parent.join(&name);
        if let Some(hidden) = name.as_bytes().strip_prefix(WHITEOUT).filter(|_| self.whiteouts) {
            return self.whiteout(layer, &parent, &name, hidden).map_err(self.failed(&path));
        }
        let kind = match entry.kind {
            EntryType::Regular | EntryType::Continuous => FileType::RegularFile,
            EntryType::Directory => FileType::Directory,
            EntryType::Symlink => FileType::Symlink,
            EntryType::Char => FileType::CharacterDevice,
            EntryType::Block => FileType::BlockDevice,
            EntryType::Fifo => FileType::Fifo,
            // A hard link to a file that already has its owner and mode.
            EntryType::Link => FileType::Unknown,
            _ => return Ok(()),
        };
        if name == "." && kind != FileType::Directory {
            return Err(ImageError::Damaged {
                what: what.into(),
                cause: "its root is not a folder".into(),
            });
        }
        if entry.kind == EntryType::Link {
            self.count_copy_up(entry)?;
        }
        let folder = self.tree.make_folder(&parent).map_err(self.failed(&path))?;
        let file = self.create(kind, entry, &folder, &name).map_err(self.failed(&path))?;
        let Some(file) = file else { return Ok(()) };
        if self.whiteouts {
            let inode = rustix::fs::fstat(&folder).map_err(self.failed(&path))?.st_ino;
            layer.names.insert(layer.hash(inode, &name));
        }
        if let Created::File(file) = file {
            // This finds nothing if the path has a link of a lower layer. The file is then written at full speed.
            let on_disk = self.upper.as_ref().and_then(|upper| upper.file(&path).ok());
            let on_disk = on_disk.as_ref().unwrap_or(&file);
            self.totals.bytes += self.free_space.copy_through(what, content, &file, on_disk)?;
        }
        if kind != FileType::Unknown {
            self.set_metadata(kind, entry, folder.as_fd(), &name).map_err(self.failed(&path))?;
        }
        if kind == FileType::Directory {
            layer.times_bytes += path.as_os_str().len();
            layer.times.push((path, entry.time));
            // Archives have the content of a folder directly after it, so most of these folders are complete.
            if layer.times.len() == TIMES_MAX || layer.times_bytes > TIMES_BYTES_MAX {
                self.set_times(layer)?;
            }
        }
        Ok(())
    }

    /// An overlay copies a file of a lower layer before it makes a hard link to it. That copy counts like a new file.
    fn count_copy_up(&mut self, link: &Entry) -> Result<(), ImageError> {
        let (parent, name) = tree::split(&link.link);
        let target = parent.join(name);
        if self.upper.as_ref().is_none_or(|upper| upper.size(&target).is_some()) {
            return Ok(());
        }
        let bytes = self.tree.size(&target).unwrap_or(0);
        self.totals.bytes += bytes;
        if self.totals.bytes > self.bytes_max {
            return Err(too_large(format!("{} bytes", self.bytes_max)));
        }
        self.free_space.measure(bytes)
    }

    fn set_times(&self, layer: &mut Layer) -> Result<(), ImageError> {
        layer.times_bytes = 0;
        for (path, time) in layer.times.drain(..) {
            // A later entry can have replaced the folder.
            if let Ok(folder) = self.tree.folder(&path) {
                rustix::fs::futimens(&folder, &timestamps(time)).map_err(self.failed(&path))?;
            }
        }
        Ok(())
    }

    /// For `map_err`: the entry `path` cannot be unpacked.
    fn failed(&self, path: &Path) -> impl FnOnce(Errno) -> ImageError {
        move |error| match error {
            Errno::NOSPC | Errno::DQUOT => ImageError::disk("write into", &self.folder)(error),
            _ => ImageError::disk("unpack from the image", path)(error),
        }
    }

    fn whiteout(
        &self,
        layer: &Layer,
        parent: &Path,
        name: &OsStr,
        hidden: &[u8],
    ) -> rustix::io::Result<()> {
        let folder = match self.tree.folder(parent) {
            Ok(folder) => folder,
            Err(Errno::NOENT | Errno::NOTDIR) => return Ok(()),
            Err(error) => return Err(error),
        };
        let keep = |folder: u64, name: &OsStr| layer.names.contains(&layer.hash(folder, name));
        match hidden {
            _ if name.as_bytes() == OPAQUE => Removal::except(&keep).all(folder),
            _ if name.as_bytes().starts_with(AUFS_METADATA) => Ok(()),
            b"" | b"." | b".." => Err(Errno::INVAL),
            _ => Removal::except(&keep).name(folder.as_fd(), OsStr::from_bytes(hidden)),
        }
    }

    /// Creates an entry, and replaces an existing entry with that name. None: this process may not create a device.
    fn create(
        &self,
        kind: FileType,
        entry: &Entry,
        folder: &OwnedFd,
        name: &OsStr,
    ) -> rustix::io::Result<Option<Created>> {
        let attempt = || match kind {
            FileType::RegularFile => {
                let new = OFlags::WRONLY
                    | OFlags::CREATE
                    | OFlags::EXCL
                    | OFlags::NOFOLLOW
                    | OFlags::CLOEXEC;
                let file = rustix::fs::openat(folder, name, new, Mode::from_raw_mode(0o600))?;
                Ok(Created::File(file.into()))
            }
            FileType::Directory => {
                match rustix::fs::mkdirat(folder, name, Mode::from_raw_mode(0o700)) {
                    Err(Errno::EXIST) if is_folder(folder, name)? => {}
                    result => result?,
                }
                Ok(Created::Other)
            }
            FileType::Symlink => {
                rustix::fs::symlinkat(OsStr::from_bytes(&entry.link), folder, name)?;
                Ok(Created::Other)
            }
            FileType::Unknown => {
                let (parent, target) = tree::split(&entry.link);
                let parent = self.tree.folder(&parent)?;
                rustix::fs::linkat(parent, &target, folder, name, AtFlags::empty())?;
                Ok(Created::Other)
            }
            _ => {
                let device = rustix::fs::makedev(entry.device.0, entry.device.1);
                rustix::fs::mknodat(folder, name, kind, Mode::from_raw_mode(0o600), device)?;
                Ok(Created::Other)
            }
        };
        let created = match attempt() {
            Err(Errno::EXIST) => {
                Removal::except(&|_, _| false).name(folder.as_fd(), name)?;
                attempt()
            }
            result => result,
        };
        match created {
            Err(Errno::PERM)
                if matches!(kind, FileType::CharacterDevice | FileType::BlockDevice) =>
            {
                tracing::warn!(device = %name.display(), "left out a device of the image: only root can create it");
                Ok(None)
            }
            created => created.map(Some),
        }
    }

    /// Sets owner, attributes, mode and time, in this order, because `chown` clears setuid bits and capabilities.
    fn set_metadata(
        &self,
        kind: FileType,
        entry: &Entry,
        folder: BorrowedFd<'_>,
        name: &OsStr,
    ) -> rustix::io::Result<()> {
        if self.is_privileged {
            let (owner, group) = (Uid::from_raw(entry.owner), Gid::from_raw(entry.group));
            rustix::fs::chownat(folder, name, Some(owner), Some(group), AtFlags::SYMLINK_NOFOLLOW)?;
        }
        if !entry.xattrs.is_empty() && matches!(kind, FileType::RegularFile | FileType::Directory) {
            attributes(entry, folder, name)?;
        }
        if kind != FileType::Symlink {
            // Other users than root need these rights to write into the folder, and to remove it.
            let own = if kind == FileType::Directory && !self.is_privileged { 0o700 } else { 0 };
            rustix::fs::chmodat(
                folder,
                name,
                Mode::from_raw_mode(entry.mode & 0o7777 | own),
                AtFlags::empty(),
            )?;
        }
        rustix::fs::utimensat(folder, name, &timestamps(entry.time), AtFlags::SYMLINK_NOFOLLOW)
    }
}

enum Created {
    /// A new file, whose content is not written yet.
    File(File),
    Other,
}

fn is_folder(folder: &OwnedFd, name: &OsStr) -> rustix::io::Result<bool> {
    let stat = rustix::fs::statat(folder, name, AtFlags::SYMLINK_NOFOLLOW)?;
    Ok(FileType::from_raw_mode(stat.st_mode) == FileType::Directory)
}

fn attributes(entry: &Entry, folder: BorrowedFd<'_>, name: &OsStr) -> rustix::io::Result<()> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let file = rustix::fs::openat(folder, name, flags, Mode::empty())?;
    for (key, value) in &entry.xattrs {
        // The root becomes a layer of an overlay, where these attributes would show other files than the image has.
        if key.starts_with(b"trusted.overlay.") || key.starts_with(b"user.overlay.") {
            continue;
        }
        match rustix::fs::fsetxattr(&file, OsStr::from_bytes(key), value, XattrFlags::empty()) {
            Err(Errno::NOTSUP | Errno::PERM) => {
                let key = String::from_utf8_lossy(key);
                tracing::warn!(file = %name.display(), %key, "this disk or user cannot keep an attribute of the image");
            }
            result => result?,
        }
    }
    Ok(())
}

pub(crate) fn timestamps((seconds, nanoseconds): (i64, u32)) -> Timestamps {
    let time = Timespec { tv_sec: seconds, tv_nsec: nanoseconds.into() };
    Timestamps { last_access: time, last_modification: time }
}

fn too_large(limit: String) -> ImageError {
    ImageError::TooLarge { what: "the unpacked image".into(), limit }
}
