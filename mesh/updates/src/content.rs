//! Stores the bytes of releases (contents) on this board. A content has the index `content/ID.index` and the file
//! `content/ID.part`, which is renamed to `content/ID` when it is complete.
//!
//! A chunk is checked before it is written, and whenever it is read. So a download needs no journal: after a restart, the
//! hashes say which chunks are there.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read, Write};
use std::sync::Arc;

use hedgerow_replication::vfs::{Vfs, VfsFile};
use hedgerow_sys::write_behind::WriteBehind;

use crate::bits::Bits;
use crate::index::{Chunk, split_chunks};
use crate::{Id, Index, disk};

const FOLDER: &str = "content";
/// A content is synced after so many bytes, because the fsyncs of services wait behind each sync. Chunks arrive in any order, so
/// they are no appends.
const UNSYNCED_BYTES_MAX: usize = 1 << 20;

#[derive(Debug)]
pub(crate) struct Store {
    disk: Arc<dyn Vfs>,
    items: BTreeMap<Id, Item>,
}

#[derive(Debug)]
pub(crate) struct Item {
    pub(crate) index: Index,
    pub(crate) have: Bits,
    /// The positions in the index of each missing chunk. A content may have the same chunk many times.
    missing: BTreeMap<Id, Vec<usize>>,
    file: Box<dyn VfsFile>,
    unsynced_bytes: usize,
}

impl Store {
    pub(crate) fn open(disk: Arc<dyn Vfs>) -> io::Result<Self> {
        disk.create_folder(FOLDER)?;
        let mut store = Self { disk, items: BTreeMap::new() };
        for entry in store.disk.list(FOLDER)? {
            if let Some(content) = entry.name.strip_suffix(".index").and_then(Id::parse)
                && let Ok(index) = read_index(&*store.disk, content)
            {
                store.load(content, index)?;
            }
        }
        Ok(store)
    }

    pub(crate) fn get(&self, content: Id) -> Option<&Item> {
        self.items.get(&content)
    }

    pub(crate) fn is_complete(&self, content: Id) -> bool {
        self.get(content).is_some_and(|item| item.missing.is_empty())
    }

    pub(crate) fn complete_file(&self, content: Id) -> Option<String> {
        self.is_complete(content).then(|| path(content, ""))
    }

    /// Adds a new content, and copies the chunks that other contents already have.
    pub(crate) fn begin(&mut self, content: Id, index: Index) -> io::Result<()> {
        disk::replace(&*self.disk, &path(content, ".index"), &index.encode())?;
        self.disk.sync_folder("")?;
        self.load(content, index)?;
        let others: Vec<Id> = self.items.keys().copied().filter(|it| *it != content).collect();
        for other in others {
            for chunk in self.items[&other].index.chunks.clone() {
                if self.items[&content].missing.contains_key(&chunk.id)
                    && let Ok(bytes) = read_chunk(&*self.items[&other].file, &chunk)
                {
                    self.put(content, chunk.id, &bytes)?;
                }
            }
        }
        Ok(())
    }

    /// Stores the missing chunks that `source` contains.
    pub(crate) fn add_from(&mut self, content: Id, source: impl Read) -> io::Result<()> {
        split_chunks(source)
            .try_for_each(|bytes| bytes.and_then(|it| self.put(content, Id::of(&it), &it)))
    }

    /// Stores a chunk if it is missing. `id` is the hash of `bytes`.
    pub(crate) fn put(&mut self, content: Id, id: Id, bytes: &[u8]) -> io::Result<()> {
        let Some(item) = self.items.get_mut(&content) else { return Ok(()) };
        let Some(positions) = item.missing.get(&id) else { return Ok(()) };
        for position in positions {
            item.file.write_at(item.index.chunks[*position].offset, bytes)?;
            item.unsynced_bytes += bytes.len();
            if item.unsynced_bytes >= UNSYNCED_BYTES_MAX {
                item.unsynced_bytes = 0;
                item.file.sync_data()?;
            }
        }
        if item.missing.len() == 1 {
            finalize(&*self.disk, content, &mut *item.file)?;
        }
        positions.iter().for_each(|position| item.have.add(*position));
        item.missing.remove(&id);
        Ok(())
    }

    /// The bytes of a chunk. A damaged chunk counts as missing from then on.
    pub(crate) fn read(&mut self, content: Id, chunk: usize) -> io::Result<Option<Vec<u8>>> {
        let Some(item) = self.get(content).filter(|it| it.have.has(chunk)) else { return Ok(None) };
        match read_chunk(&*item.file, &item.index.chunks[chunk]) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(_) => self.check(content).map(|()| None),
        }
    }

    /// Reads a content again, to find the chunks that the disk has damaged.
    pub(crate) fn check(&mut self, content: Id) -> io::Result<()> {
        let Some(item) = self.items.remove(&content) else { return Ok(()) };
        if self.disk.open(&path(content, "")).is_ok() {
            self.disk.rename(&path(content, ""), &path(content, ".part"))?;
        }
        read_index(&*self.disk, content).map_or(Ok(()), |_| self.load(content, item.index))
    }

    /// Removes all contents except `contents`.
    pub(crate) fn keep_only(&mut self, contents: &BTreeSet<Id>) -> io::Result<()> {
        while let Some(&content) = self.items.keys().find(|it| !contents.contains(it)) {
            for suffix in ["", ".part", ".index"] {
                disk::remove(&*self.disk, &path(content, suffix))?;
            }
            self.items.remove(&content);
        }
        Ok(())
    }

    fn load(&mut self, content: Id, index: Index) -> io::Result<()> {
        let (complete, part) = (self.disk.open(&path(content, "")), path(content, ".part"));
        let is_final = complete.is_ok();
        let mut file =
            complete.or_else(|_| self.disk.open(&part)).or_else(|_| self.disk.create(&part))?;
        let (mut have, mut missing) = (Bits::default(), BTreeMap::<_, Vec<_>>::new());
        let written = file.len_bytes()?;
        for (position, chunk) in index.chunks.iter().enumerate() {
            match is_final || chunk.offset < written && read_chunk(&*file, chunk).is_ok() {
                true => have.add(position),
                false => missing.entry(chunk.id).or_default().push(position),
            }
        }
        if missing.is_empty() && !is_final {
            finalize(&*self.disk, content, &mut *file)?;
        }
        self.items.insert(content, Item { index, have, missing, file, unsynced_bytes: 0 });
        Ok(())
    }
}

impl Item {
    pub(crate) fn percent(&self) -> usize {
        100 - (100 * self.missing.len()).div_ceil(self.index.chunks.len().max(1))
    }
}

/// Writes a content from the disk of an updater to `to`. Each chunk is checked first.
///
/// # Errors
/// The content is missing or damaged, or a write to `to` fails.
pub fn read_content(disk: &dyn Vfs, content: Id, to: &mut dyn Write) -> io::Result<()> {
    each_chunk(disk, content, |_, bytes| to.write_all(bytes))
}

/// As [`read_content`], into an empty file. A later sync of that file has little left to write.
pub(crate) fn copy_content(disk: &dyn Vfs, content: Id, mut to: &File) -> io::Result<()> {
    let write_behind = WriteBehind::default();
    each_chunk(disk, content, |offset, bytes| {
        to.write_all(bytes)?;
        write_behind.after_append(to, offset..offset + bytes.len() as u64)
    })
}

fn each_chunk(
    disk: &dyn Vfs,
    content: Id,
    mut visit: impl FnMut(u64, &[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let (index, file) = (read_index(disk, content)?, disk.open(&path(content, ""))?);
    index.chunks.iter().try_for_each(|chunk| visit(chunk.offset, &read_chunk(&*file, chunk)?))
}

fn read_index(disk: &dyn Vfs, content: Id) -> io::Result<Index> {
    let bytes = disk::read(disk, &path(content, ".index"))?.ok_or(io::ErrorKind::NotFound)?;
    Index::decode(content, &bytes).ok_or_else(damaged)
}

fn read_chunk(file: &dyn VfsFile, chunk: &Chunk) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; chunk.len as usize];
    file.read_at(chunk.offset, &mut bytes)?;
    (Id::of(&bytes) == chunk.id).then_some(bytes).ok_or_else(damaged)
}

fn finalize(disk: &dyn Vfs, content: Id, file: &mut dyn VfsFile) -> io::Result<()> {
    file.sync()?;
    // A power cut may undo the rename. The next start then checks the chunks and repeats the rename.
    disk.rename(&path(content, ".part"), &path(content, ""))
}

fn path(content: Id, suffix: &str) -> String {
    format!("{FOLDER}/{content}{suffix}")
}

fn damaged() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the stored release is damaged")
}

#[cfg(test)]
mod tests {
    use hedgerow_replication::vfs::{Loss, MemVfs};

    use super::*;

    #[test]
    fn a_download_reaches_the_disk_while_it_arrives() {
        let mut bytes = vec![0; 10 * UNSYNCED_BYTES_MAX];
        blake3::Hasher::new().finalize_xof().fill(&mut bytes);
        let (disk, index) = (Arc::new(MemVfs::new(1)), Index::of(&bytes[..]).unwrap());
        let (content, mut store) = (index.id(), Store::open(disk.clone()).unwrap());
        store.begin(content, index).unwrap();
        disk.sync_folder(FOLDER).unwrap();
        store.add_from(content, &bytes[..9 * UNSYNCED_BYTES_MAX]).unwrap();

        disk.crash(Loss::Whole);
        let percent = Store::open(disk).unwrap().get(content).unwrap().percent();
        assert!(percent >= 75, "{percent}");
    }
}
