//! The chunks that a service has changed in some period, by inode.
//!
//! Their file is a BLAKE3 hash, and then big-endian words: `(inode ctime tail count index*)*`. It is never synced,
//! because its loss only costs a longer scan.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read};
use std::ops::Range;
use std::path::Path;

use super::{WEIGHT_MAX, marks};
use crate::fs::Status;
use crate::state::CHUNK;

#[derive(Clone, Default)]
pub(super) struct Changes {
    files: BTreeMap<u64, Changed>,
    /// At least the count of chunks in all files.
    chunks: usize,
}

#[derive(Clone)]
pub(super) struct Changed {
    /// The status before the first change. It is not saved.
    pub(super) first: Status,
    /// The times after the last change.
    pub(super) mtime_ns: i64,
    pub(super) ctime_ns: i64,
    indexes: BTreeSet<u64>,
    /// All chunks from this index on have changed, too.
    tail: u64,
    /// Whether `ctime_ns` is only the time of a [mark](marks).
    is_marked: bool,
}

impl Changed {
    fn new(first: Status, mtime_ns: i64, ctime_ns: i64) -> Self {
        Self {
            first,
            mtime_ns,
            ctime_ns,
            indexes: BTreeSet::new(),
            tail: u64::MAX,
            is_marked: false,
        }
    }

    /// Whether the last of these changes has left this change time.
    pub(super) fn ends_at(&self, ctime_ns: i64) -> bool {
        if self.is_marked {
            marks::covers(self.ctime_ns, ctime_ns)
        } else {
            self.ctime_ns == ctime_ns
        }
    }

    pub(super) fn is_whole(&self) -> bool {
        self.tail == 0
    }

    /// The first changed chunks from `from` on.
    pub(super) fn next(&self, from: u64) -> Range<u64> {
        match self.indexes.range(from..).next() {
            Some(&index) if index < self.tail => index..index + 1,
            _ => self.tail.max(from)..u64::MAX,
        }
    }
}

impl Changes {
    pub(super) fn get(&self, inode: u64) -> Option<&Changed> {
        self.files.get(&inode)
    }

    pub(super) fn weight(&self) -> usize {
        self.chunks + self.files.len() * FILE_WEIGHT
    }

    pub(super) fn add(&mut self, first: Status, bytes: Range<u64>) {
        let Status { inode, mtime_ns, ctime_ns, .. } = first;
        let file = self.files.entry(inode).or_insert(Changed::new(first, mtime_ns, ctime_ns));
        // Growth also changes a short last chunk.
        let indexes = bytes.start.min(file.first.size) / CHUNK..bytes.end.div_ceil(CHUNK);
        if bytes.is_empty() {
            return;
        }
        if bytes.end >= file.first.size || indexes.end - indexes.start > RUN_MAX {
            file.tail = file.tail.min(indexes.start);
        } else {
            self.chunks += indexes.filter(|index| file.indexes.insert(*index)).count();
        }
    }

    /// Adds a file that may have changed in the `hot` bytes, and in all from `guarded_bytes` on.
    pub(super) fn add_marked(
        &mut self,
        inode: u64,
        mark_ns: i64,
        hot: impl Iterator<Item = Range<u64>>,
        guarded_bytes: u64,
    ) {
        let chunks = hot.flat_map(|bytes| bytes.start / CHUNK..bytes.end / CHUNK);
        let indexes: BTreeSet<u64> = chunks.take(WEIGHT_MAX).collect();
        self.chunks += indexes.len();
        let file = Changed::new(Status::default(), 0, mark_ns);
        self.files.insert(
            inode,
            Changed { indexes, tail: guarded_bytes / CHUNK, is_marked: true, ..file },
        );
    }

    pub(super) fn set_times(&mut self, inode: u64, mtime_ns: i64, ctime_ns: i64) {
        self.files.entry(inode).and_modify(|it| (it.mtime_ns, it.ctime_ns) = (mtime_ns, ctime_ns));
    }

    pub(super) fn remove(&mut self, inode: u64) {
        self.files.remove(&inode);
    }

    pub(super) fn retain(&mut self, stays: impl Fn(u64, &Changed) -> bool) {
        self.files.retain(|inode, file| stays(*inode, file));
    }

    /// Adds the changes of the following period.
    pub(super) fn append(&mut self, later: Self) {
        self.chunks += later.chunks;
        for (inode, mut file) in later.files {
            if let Some(mut earlier) = self.files.remove(&inode) {
                (file.first, file.tail) = (earlier.first, file.tail.min(earlier.tail));
                file.indexes.append(&mut earlier.indexes);
            }
            self.files.insert(inode, file);
        }
    }

    pub(super) fn save(&self, path: &Path) -> io::Result<()> {
        let words = self.files.iter().flat_map(|(inode, it)| {
            let head = [*inode, it.ctime_ns.cast_unsigned(), it.tail, it.indexes.len() as u64];
            head.into_iter().chain(it.indexes.iter().copied())
        });
        let bytes: Vec<u8> = words.flat_map(u64::to_be_bytes).collect();
        fs::write(path, [blake3::hash(&bytes).as_bytes(), &bytes[..]].concat())
    }

    pub(super) fn load(path: &Path) -> Option<Self> {
        let (mut all, mut bytes) = (Self::default(), Vec::new());
        File::open(path).ok()?.take(16 * WEIGHT_MAX as u64).read_to_end(&mut bytes).ok()?;
        let (_, body) = bytes
            .split_first_chunk()
            .filter(|(hash, body)| blake3::hash(body).as_bytes() == *hash)?;
        let mut words = body.as_chunks().0.iter().map(|it| u64::from_be_bytes(*it));
        while let Some(inode) = words.next() {
            let (ctime_ns, tail, count) =
                (words.next()?.cast_signed(), words.next()?, words.next()?);
            let indexes = words.by_ref().take(count as usize).collect();
            all.files.insert(
                inode,
                Changed { indexes, tail, ..Changed::new(Status::default(), 0, ctime_ns) },
            );
        }
        Some(all)
    }
}

/// A file takes as much memory as this many chunks.
const FILE_WEIGHT: usize = 12;
/// After a change of more chunks at once, the rest of the file counts as changed.
const RUN_MAX: u64 = 4096;
