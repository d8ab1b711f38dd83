//! The files of a [fork](super). The kernel has checked permissions and names before each call.
//!
//! **A chunk that the rows list is unchanged.** Any other one is in the sparse file with the number of its entry, or is a
//! hole. So the first write to a chunk copies 16 KiB, whatever the size of the file.

#![warn(clippy::disallowed_methods)]

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt as _;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use hedgerow_replication::log::Stamp;
use hedgerow_sys::beneath::{Access, Folder};
use hedgerow_volume::Error;
use hedgerow_volume::state::{CHUNK, Editor, Kind, Link, Node, Number, ROOT, View as _};
use hedgerow_volume::volume::Slot;
use rustix::fs::FileType;
use rustix::io::Errno;

/// The hidden folder for entries without a name. A program may still have them open.
const REMOVED: &[u8] = b".hedgerow-removed";
/// The most sockets, pipes and devices.
const SPECIALS_MAX: usize = 1 << 16;
/// What a change takes on the disk beyond its content, roughly.
const CHANGE_BYTES: u64 = 1024;
const SETGID: u32 = 0o2000;

pub(super) type Result<T> = std::result::Result<T, Refusal>;

/// The answer to a call that fails.
#[derive(Debug, PartialEq)]
pub(super) struct Refusal(pub(super) Errno);

/// The state from which a fork begins, and its disk.
pub(super) trait Base: Send {
    /// A verified chunk.
    fn read(&mut self, slot: Slot) -> std::result::Result<Vec<u8>, Errno>;

    /// Fails if the disk needs its remaining space for the real copies.
    fn take_space(&mut self, bytes: u64) -> std::result::Result<(), Errno>;
}

pub(super) struct Files {
    rows: Editor,
    changed: Folder,
    base: Box<dyn Base>,
    removed: Number,
    /// A state has no such entries, so the rows list them as whiteouts.
    specials: BTreeMap<Number, FileType>,
}

impl Files {
    /// `changed` is an empty folder.
    pub(super) fn new(
        mut rows: Editor,
        changed: Folder,
        base: Box<dyn Base>,
    ) -> hedgerow_volume::Result<Self> {
        let removed = match rows.child(ROOT, REMOVED)? {
            Some(number) => number,
            None => rows.create(&Link::new(ROOT, REMOVED), Kind::Folder, Stamp::default())?,
        };
        Ok(Self { rows, changed, base, removed, specials: BTreeMap::new() })
    }

    pub(super) fn rows(&self) -> &Editor {
        &self.rows
    }

    /// The folder on the disk.
    pub(super) fn disk(&self) -> &Folder {
        &self.changed
    }

    pub(super) fn node(&self, number: Number) -> Result<Node> {
        Ok(self.rows.node(number)?.ok_or(Errno::NOENT)?)
    }

    pub(super) fn file_type(&self, number: Number, node: &Node) -> FileType {
        match node.kind {
            Kind::File => FileType::RegularFile,
            Kind::Folder => FileType::Directory,
            Kind::Symlink(_) => FileType::Symlink,
            _ => self.specials.get(&number).copied().unwrap_or(FileType::CharacterDevice),
        }
    }

    /// The count of names.
    pub(super) fn names(&self, number: Number) -> Result<u32> {
        let mut links = self.rows.links(number);
        links.try_fold(u32::from(number == ROOT), |count, link| {
            Ok(count + u32::from(link?.parent != self.removed))
        })
    }

    pub(super) fn find(&self, at: &Link) -> Result<Number> {
        let found = self.rows.child(at.parent, &at.name)?;
        Ok(found.filter(|it| *it != self.removed).ok_or(Errno::NOENT)?)
    }

    /// The entry of a folder that follows the name `after`.
    pub(super) fn next(&self, folder: Number, after: &[u8]) -> Result<Option<(Vec<u8>, Number)>> {
        match self.rows.next_child(folder, after)? {
            Some((name, number)) if number == self.removed => self.next(folder, &name),
            next => Ok(next),
        }
    }

    pub(super) fn create(&mut self, at: &Link, kind: Kind, mut stamp: Stamp) -> Result<Number> {
        let parent = self.touch(at.parent)?;
        if parent.mode & SETGID != 0 {
            stamp.gid = parent.gid;
            stamp.mode |= if kind == Kind::Folder { SETGID } else { 0 };
        }
        Ok(self.rows.create(at, kind, Stamp { mtime_ns: parent.mtime_ns, ..stamp })?)
    }

    pub(super) fn create_special(
        &mut self,
        at: &Link,
        of: FileType,
        stamp: Stamp,
    ) -> Result<Number> {
        if self.specials.len() >= SPECIALS_MAX {
            return Err(Errno::NOSPC.into());
        }
        let number = self.create(at, Kind::Whiteout, stamp)?;
        self.specials.insert(number, of);
        Ok(number)
    }

    /// Returns the entry behind the new name. Only a plain file stays one entry, as after a takeover.
    pub(super) fn link(&mut self, number: Number, at: &Link) -> Result<Number> {
        if self.specials.contains_key(&number) {
            return Err(Errno::PERM.into());
        }
        self.touch(at.parent)?;
        Ok(self.rows.link(number, at)?)
    }

    pub(super) fn remove(&mut self, at: &Link) -> Result<()> {
        let number = self.find(at)?;
        if self.rows.next_child(number, b"")?.is_some() {
            return Err(Errno::NOTEMPTY.into());
        }
        self.touch(at.parent)?;
        Ok(match self.names(number)? {
            1 => self.rows.rename(at, &Link::new(self.removed, number.to_string().as_bytes())),
            _ => self.rows.remove(at),
        }?)
    }

    pub(super) fn rename(&mut self, from: &Link, to: &Link, exchanges: bool) -> Result<()> {
        self.touch(from.parent)?;
        self.touch(to.parent)?;
        if exchanges {
            return Ok(self.rows.exchange(from, to)?);
        }
        if self.rows.child(to.parent, &to.name)?.is_some() && self.find(to)? != self.find(from)? {
            self.remove(to)?;
        }
        Ok(self.rows.rename(from, to)?)
    }

    pub(super) fn set_stamp(&mut self, number: Number, stamp: Stamp) -> Result<()> {
        self.base.take_space(CHANGE_BYTES)?;
        Ok(self.rows.set_stamp(number, stamp)?)
    }

    pub(super) fn set_xattr(
        &mut self,
        number: Number,
        name: &[u8],
        value: Option<&[u8]>,
    ) -> Result<()> {
        self.base.take_space(CHANGE_BYTES + value.map_or(0, |it| it.len() as u64))?;
        match self.rows.set_xattr(number, name, value) {
            Err(Error::Invalid(_)) => Err(Errno::NOTSUP.into()),
            set => Ok(set?),
        }
    }

    /// At most `length` bytes. The kernel limits that.
    pub(super) fn read(&mut self, number: Number, offset: u64, length: u32) -> Result<Vec<u8>> {
        let end = self.node(number)?.size.min(offset.saturating_add(length.into()));
        let mut bytes = vec![0; end.saturating_sub(offset) as usize];
        if let Some(file) = self.open(number)? {
            let stored = file.metadata()?.len().min(end).saturating_sub(offset);
            file.read_exact_at(&mut bytes[..stored as usize], offset)?;
        }
        let indexes = offset / CHUNK..if offset < end { end.div_ceil(CHUNK) } else { 0 };
        for chunk in self.rows.chunks(number, indexes) {
            let index = chunk?.0;
            let (chunk, start) = (self.base.read(Slot::new(number, index))?, index * CHUNK);
            let (from, to) = (offset.max(start), end.min(start + CHUNK));
            let part =
                chunk.get((from - start) as usize..(to - start) as usize).ok_or(Errno::IO)?;
            bytes[(from - offset) as usize..(to - offset) as usize].copy_from_slice(part);
        }
        Ok(bytes)
    }

    pub(super) fn write(&mut self, number: Number, offset: u64, bytes: &[u8]) -> Result<()> {
        let end = offset.checked_add(bytes.len() as u64).ok_or(Errno::FBIG)?;
        self.base.take_space(bytes.len() as u64)?;
        if end > self.node(number)?.size {
            self.resize(number, end)?;
        }
        for edge in [offset, end].into_iter().filter(|it| !it.is_multiple_of(CHUNK)) {
            self.copy_chunk(number, edge / CHUNK)?;
        }
        self.open_or_create(number)?.write_all_at(bytes, offset)?;
        self.rows.punch(number, offset / CHUNK..end.div_ceil(CHUNK))?;
        self.touch(number).map(drop)
    }

    pub(super) fn resize(&mut self, number: Number, size: u64) -> Result<()> {
        let kept = self.node(number)?.size.min(size);
        if !kept.is_multiple_of(CHUNK) {
            self.copy_chunk(number, kept / CHUNK)?;
        }
        if let Some(file) = self.open(number)? {
            file.set_len(size)?;
        }
        self.rows.resize(number, size)?;
        self.touch(number).map(drop)
    }

    /// Makes a chunk changeable.
    fn copy_chunk(&mut self, number: Number, index: u64) -> Result<()> {
        if self.rows.chunk(number, index)?.is_some() {
            self.base.take_space(CHUNK)?;
            let bytes = self.base.read(Slot::new(number, index))?;
            self.open_or_create(number)?.write_all_at(&bytes, index * CHUNK)?;
            self.rows.set_chunk(number, index, None)?;
        }
        Ok(())
    }

    /// Sets the time to now, and returns the new stamp.
    fn touch(&mut self, number: Number) -> Result<Stamp> {
        let stamp = Stamp { mtime_ns: nanoseconds(SystemTime::now()), ..self.node(number)?.stamp };
        self.set_stamp(number, stamp).map(|()| stamp)
    }

    fn open(&self, number: Number) -> io::Result<Option<File>> {
        match self.changed.pin(number.to_string()) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            pinned => pinned?.open(Access::ReadWrite).map(Some),
        }
    }

    fn open_or_create(&self, number: Number) -> io::Result<File> {
        self.open(number)?.map_or_else(|| self.changed.create(number.to_string(), 0o600), Ok)
    }
}

/// A time as a state has it.
pub(super) fn nanoseconds(time: SystemTime) -> i64 {
    let clamped = |it: Duration| i64::try_from(it.as_nanos()).unwrap_or(i64::MAX);
    time.duration_since(UNIX_EPOCH).map_or_else(|before| -clamped(before.duration()), clamped)
}

impl From<Errno> for Refusal {
    fn from(error: Errno) -> Self {
        Self(error)
    }
}

impl From<io::Error> for Refusal {
    fn from(error: io::Error) -> Self {
        Self(Errno::from_io_error(&error).unwrap_or(Errno::IO))
    }
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        match error {
            Error::Invalid(_) => Self(Errno::INVAL),
            error => io::Error::from(error).into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use hedgerow_replication::ChunkId;
    use hedgerow_replication::vfs::OsVfs;
    use hedgerow_testkit::{random_bytes, temp_dir};
    use hedgerow_volume::state::empty;
    use hedgerow_volume::tree::Trees;

    use super::*;

    struct OneFile(Vec<u8>);

    impl Base for OneFile {
        fn read(&mut self, slot: Slot) -> std::result::Result<Vec<u8>, Errno> {
            Ok(self.0.chunks(CHUNK as usize).nth(slot.index as usize).unwrap().to_vec())
        }

        fn take_space(&mut self, _: u64) -> std::result::Result<(), Errno> {
            Ok(())
        }
    }

    #[test]
    fn a_file_reads_like_a_plain_one_after_random_changes_and_after_its_removal() {
        for seed in 0..40 {
            let (index, changed) = (temp_dir(), temp_dir());
            let trees = Trees::open(Arc::new(OsVfs::new(index.path()).unwrap())).unwrap();
            let mut rows = Editor::new(&trees, &empty(&trees).unwrap()).unwrap();
            let (at, mut plain) = (Link::new(ROOT, b"file"), random_bytes(seed, 150_000));
            let number = rows.create(&at, Kind::File, Stamp::default()).unwrap();
            rows.resize(number, plain.len() as u64).unwrap();
            for (index, chunk) in (0..).zip(plain.chunks(CHUNK as usize)) {
                rows.set_chunk(number, index, Some(ChunkId::of(chunk))).unwrap();
            }
            let (changed, base) = (Folder::open(changed.path()).unwrap(), OneFile(plain.clone()));
            let mut files = Files::new(rows, changed, Box::new(base)).unwrap();
            files.remove(&at).unwrap();
            assert_eq!((files.names(number), files.next(ROOT, b"")), (Ok(0), Ok(None)));

            // Every fourth position is the edge of a chunk.
            for draw in random_bytes(seed + 100, 24).chunks(3) {
                let [offset, length] =
                    [draw[0] % 48, draw[1] % 9 + 1].map(|it| usize::from(it) * 4096);
                if draw[2] % 4 == 0 {
                    files.resize(number, offset as u64).unwrap();
                    plain.resize(offset, 0);
                } else {
                    let bytes = random_bytes(draw[2].into(), length);
                    files.write(number, offset as u64, &bytes).unwrap();
                    plain.resize(plain.len().max(offset + length), 0);
                    plain[offset..offset + length].copy_from_slice(&bytes);
                }
                for from in [0, length + 1, 1 << 20] {
                    let read = files.read(number, from as u64, u32::MAX).unwrap();
                    assert!(read == plain.get(from..).unwrap_or_default(), "seed {seed}");
                }
            }
        }
    }
}
