//! The folder of a volume, and two private folders on the same file system.
//!
//! After a power cut, everything before the last [`Fs::sync`] is there. Of later changes of names, a prefix is there.
//! Later sectors, sizes and metadata are there or not, each on its own, and a sector that was being overwritten may hold
//! anything. [`OsFs`] is the real folder; [`MemFs`] guarantees only this contract.

mod mem;
mod noted;
mod os;

use std::{fmt, io};

use hedgerow_replication::manifest::{Meta, Xattr};
pub use hedgerow_sys::write_behind::WriteBehind;

pub use self::mem::{Counts, MemFs};
pub(crate) use self::noted::NOTED_MAX;
pub use self::os::OsFs;

/// A file system. No operation follows a symbolic link, and the mode of an entry never stops its owner.
pub trait Fs: Send + Sync + fmt::Debug {
    /// `None` if nothing is there.
    fn status(&self, at: &Spot) -> io::Result<Option<Status>>;
    /// The extended attributes that belong to a state, ascending by name.
    fn xattrs(&self, at: &Spot) -> io::Result<Vec<Xattr>>;
    /// The text of a symbolic link.
    fn link_text(&self, at: &Spot) -> io::Result<Vec<u8>>;
    /// The names in a folder, in no order. The `lost+found` of the root is left out.
    fn list(&self, at: &Spot) -> io::Result<Names>;
    /// Opens a plain file to read it.
    fn open(&self, at: &Spot) -> io::Result<Box<dyn File>>;
    /// Opens a plain file to read and write it.
    fn edit(&self, at: &Spot) -> io::Result<Box<dyn File>>;
    /// Creates an entry under a free name.
    fn create(&self, at: &Spot, new: New<'_>) -> io::Result<()>;
    /// Moves an entry to a free name.
    fn rename(&self, from: &Spot, to: &Spot) -> io::Result<()>;
    /// Moves a file from a trusted path on the same mount to `to`.
    fn adopt(&self, _from: &std::path::Path, _to: &Spot) -> io::Result<()> {
        Err(io::ErrorKind::NotFound.into())
    }
    /// Gives a further, free name to anything but a folder.
    fn link(&self, from: &Spot, to: &Spot) -> io::Result<()>;
    /// Removes an entry with all that is in it. It is not an error if nothing is there.
    fn remove(&self, at: &Spot) -> io::Result<()>;
    /// Sets exactly this metadata. Call it last: a write changes the time, and clears setuid and capabilities.
    fn set_meta(&self, at: &Spot, meta: &Meta) -> io::Result<()>;
    /// Makes all changes durable. After a failure, write the data again: a second sync proves nothing.
    fn sync(&self) -> io::Result<()>;
    /// As [`Fs::sync`], but only for the changes that were made through this value, or noted. If they are few, it does
    /// not wait for other data on the disk. The first call syncs all.
    fn sync_noted(&self) -> io::Result<()> {
        self.sync()
    }
    /// Notes that somebody else has changed this inode, which was last seen at this place.
    fn note(&self, _at: &Spot, _inode: u64) {}
    /// Notes that somebody else may have changed anything.
    fn note_all(&self) {}
    /// The change time that an entry would get now.
    fn now_ns(&self) -> io::Result<i64>;
    /// Whether a write over allocated bytes is known to take no new space.
    #[doc(hidden)]
    fn overwrites_in_place(&self) -> bool {
        false
    }
    /// The space that is left.
    fn free_bytes(&self) -> io::Result<u64>;
}

/// An open plain file.
pub trait File: Send {
    /// Its status, whatever has happened to its name.
    fn status(&self) -> io::Result<Status>;
    /// Whether [`Fs::xattrs`] would find any. This is much cheaper.
    fn has_xattrs(&self) -> io::Result<bool>;
    /// Fills `into`, and returns the count of bytes. It is less only at the end of the file.
    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<usize>;
    /// The first byte from `offset` on that may not be in a hole.
    fn next_data(&self, offset: u64) -> io::Result<Option<u64>>;
    /// Removes a range from the page cache, so that the next read shows what the disk has.
    fn evict(&self, _offset: u64, _len: u64) {}
    /// Writes all of `bytes`.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Writes all of `parts`, one behind the other.
    #[doc(hidden)]
    fn write_parts_at(&self, mut offset: u64, parts: &[&[u8]]) -> io::Result<()> {
        for part in parts {
            self.write_at(offset, part)?;
            offset += part.len() as u64;
        }
        Ok(())
    }
    /// See [`WriteBehind::after_append`]. An error counts as a failed sync.
    fn after_append(&self, _offset: u64, _len: u64) -> io::Result<()> {
        Ok(())
    }
    /// Cuts the file, or extends it by a hole.
    fn set_len(&self, size: u64) -> io::Result<()>;
    /// Makes a hole of a range inside the file.
    fn punch(&self, offset: u64, len: u64) -> io::Result<()>;
}

/// The names in a folder.
pub type Names = Box<dyn Iterator<Item = io::Result<Vec<u8>>>>;

/// Where an entry is.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Spot {
    area: Area,
    path: Vec<u8>,
}

/// One of the three roots.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Area {
    /// The folder that the service sees.
    Live,
    /// Plain files without a name in the head: staged, moving or removed ones.
    Limbo,
    /// Other entries, only during a fold.
    Transit,
}

impl Area {
    /// The folder itself.
    pub fn root(self) -> Spot {
        Spot { area: self, path: Vec::new() }
    }

    /// The entry that is named by a file number.
    pub fn numbered(self, number: u64) -> Spot {
        Spot { area: self, path: number.to_string().into_bytes() }
    }
}

impl Spot {
    /// A path in the service's folder, with `/` between names. The empty path is the folder itself.
    pub fn live(path: impl Into<Vec<u8>>) -> Self {
        Self { area: Area::Live, path: path.into() }
    }

    /// An entry of this folder.
    #[must_use]
    pub fn join(&self, name: &[u8]) -> Self {
        let slash: &[u8] = if self.path.is_empty() { b"" } else { b"/" };
        Self { area: self.area, path: [&self.path, slash, name].concat() }
    }

    /// The path below its root.
    pub fn path(&self) -> &[u8] {
        &self.path
    }
}

impl fmt::Display for Spot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let root = [".", "limbo/files", "limbo/transit"][self.area as usize];
        write!(f, "{root}/{}", String::from_utf8_lossy(&self.path))
    }
}

/// What to create.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum New<'a> {
    /// An empty plain file.
    File,
    /// An empty folder.
    Folder,
    /// A symbolic link with this text.
    Symlink(&'a [u8]),
    /// The character device 0:0.
    Whiteout,
}

/// The type of an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub enum Type {
    /// A plain file.
    #[default]
    File,
    /// A folder.
    Folder,
    /// A symbolic link.
    Symlink,
    /// The character device 0:0.
    Whiteout,
    /// A pipe, a socket or another device. No state has one.
    Other,
}

/// The result of `lstat`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Status {
    /// The type.
    pub kind: Type,
    /// The permissions, at most `0o7777`.
    pub mode: u32,
    /// The owner.
    pub uid: u32,
    /// The group.
    pub gid: u32,
    /// The length in bytes.
    pub size: u64,
    /// The space that it takes.
    pub disk_bytes: u64,
    /// The inode number. A new entry may get that of a removed one.
    pub inode: u64,
    /// The count of hard links.
    pub links: u64,
    /// The last change of the content.
    pub mtime_ns: i64,
    /// The last change of any kind.
    pub ctime_ns: i64,
}

impl Status {
    /// The metadata of an entry with this status and these attributes.
    pub fn meta(&self, xattrs: Vec<Xattr>) -> Meta {
        Meta { mode: self.mode, uid: self.uid, gid: self.gid, mtime_ns: self.mtime_ns, xattrs }
    }
}
