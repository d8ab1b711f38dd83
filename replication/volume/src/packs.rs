//! Chunks outside their files, found by hash: the redo of a fold, and the undo of kept states.
//!
//! A file `pack-NUMBER` holds chunks without headers. The tree of *places* maps a hash to pack, offset and length, each a
//! big-endian `u32`. The highest bit of the length says that the chunk is a zstd frame. Bytes without a committed place are
//! garbage, so a pack needs no recovery.

mod codec;

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::Arc;

use hedgerow_replication::ChunkId;
use hedgerow_replication::vfs::{Vfs, VfsFile};
use rustix::io::Errno;

use self::codec::Codec;
use crate::state::CHUNK;
use crate::tree::{Editor, Keys, Root, Trees};
use crate::{Error, Result};

pub(crate) struct Packs {
    vfs: Arc<dyn Vfs>,
    places: Editor,
    /// The length of each pack.
    sizes: BTreeMap<u32, u64>,
    tail: Option<Tail>,
    sync_failed: bool,
    codec: Codec,
    /// Whether new chunks are compressed.
    pub(crate) compresses: bool,
}

/// A chunk as a pack has it.
struct Stored {
    bytes: Vec<u8>,
    is_compressed: bool,
}

/// The pack that takes new chunks.
struct Tail {
    pack: u32,
    file: Box<dyn VfsFile>,
    end: u32,
    synced_end: u32,
}

impl Packs {
    pub(crate) fn open(vfs: Arc<dyn Vfs>, places: Editor) -> Result<Self> {
        let files = vfs.list("")?.into_iter();
        let sizes = files.filter_map(|it| Some((number(&it.name)?, it.len_bytes))).collect();
        let codec = Codec::default();
        Ok(Self { vfs, places, sizes, tail: None, sync_failed: false, codec, compresses: false })
    }

    pub(crate) fn file_bytes(&self) -> u64 {
        self.sizes.values().sum()
    }

    /// Removes the packs, and the index beside them, from the page cache.
    pub(crate) fn evict_folder(&self) {
        let files = self.vfs.list("").unwrap_or_default();
        files.iter().filter_map(|it| self.vfs.open(&it.name).ok()).for_each(|it| it.evict());
    }

    /// A damaged chunk counts as missing, so the next `put` replaces it.
    pub(crate) fn get(&self, id: &ChunkId) -> Result<Option<Vec<u8>>> {
        let Some(place) = self.places.get(&id.0)? else { return Ok(None) };
        let bytes = match self.read(decode(&place)?)? {
            Some(Stored { bytes, is_compressed: true }) => self.codec.decompress(&bytes)?,
            stored => stored.map(|stored| stored.bytes),
        };
        Ok(bytes.filter(|bytes| ChunkId::of(bytes) == *id))
    }

    /// Unlike `get`, this does not notice damage.
    pub(crate) fn has(&self, id: &ChunkId) -> Result<bool> {
        Ok(self.places.get(&id.0)?.is_some())
    }

    /// The space that a chunk takes, or 0 if it is not here.
    pub(crate) fn stored_bytes(&self, id: &ChunkId) -> Result<u64> {
        let Some(place) = self.places.get(&id.0)? else { return Ok(0) };
        Ok((decode(&place)?[2] & !COMPRESSED).into())
    }

    pub(crate) fn put(&mut self, id: &ChunkId, bytes: &[u8]) -> Result<()> {
        if self.get(id)?.is_some() {
            return Ok(());
        }
        let compressed = if self.compresses { self.codec.compress(bytes)? } else { None };
        self.append(&id.0, compressed.as_deref().unwrap_or(bytes), compressed.is_some())
    }

    /// Makes all chunks durable, and returns the places to commit.
    pub(crate) fn sync(&mut self) -> Result<Root> {
        if self.sync_failed {
            return Err(io::Error::other("a pack could not be synced: check the disk").into());
        }
        if let Some(tail) = self.tail.as_mut().filter(|tail| tail.end > tail.synced_end) {
            self.sync_failed = true;
            tail.file.sync_data()?;
            if tail.synced_end == 0 {
                self.vfs.sync_folder("")?;
            }
            self.sync_failed = false;
            // A later write must not tear a sector with committed bytes.
            tail.end = tail.end.next_multiple_of(SECTOR_BYTES);
            tail.synced_end = tail.end;
        }
        self.places.root()
    }

    /// Forgets all chunks but these.
    pub(crate) fn retain(
        &mut self,
        trees: &Trees,
        needed: impl Iterator<Item = Result<ChunkId>>,
    ) -> Result<()> {
        let mut places = trees.edit(&Root::default());
        for id in needed {
            let id = id?;
            if let Some(place) = self.places.get(&id.0)? {
                places.put(&id.0, &place)?;
            }
        }
        self.places = places;
        self.close_tail()
    }

    /// Removes the packs that no place refers to. Commit the places of moved chunks first.
    pub(crate) fn remove_unused(&mut self) -> Result<()> {
        self.close_tail()?;
        for (pack, _) in self.used_bytes()?.into_iter().filter(|(_, used)| *used == 0) {
            crate::guard::found(self.vfs.remove(&name(pack)))?;
            self.sizes.remove(&pack);
        }
        Ok(())
    }

    /// Moves the chunks out of packs that are mostly garbage, as far as `free_bytes` allows.
    pub(crate) fn compact(&mut self, mut free_bytes: u64) -> Result<()> {
        let mut sparse = self.used_bytes()?;
        sparse.retain(|pack, used| {
            let moves = *used * 2 < self.sizes[pack] && *used <= free_bytes;
            free_bytes -= if moves { *used } else { 0 };
            moves
        });
        for row in self.places.range(Keys::all()) {
            let (hash, place) = row?;
            let place = decode(&place)?;
            if sparse.contains_key(&place[0])
                && let Some(Stored { bytes, is_compressed }) = self.read(place)?
            {
                self.append(&hash, &bytes, is_compressed)?;
            }
        }
        Ok(())
    }

    /// Stores each compressed chunk again without compression. A damaged one stays missing.
    pub(crate) fn decompress(&mut self) -> Result<()> {
        for row in self.places.range(Keys::all()) {
            let (hash, place) = row?;
            if let Some(Stored { bytes, is_compressed: true }) = self.read(decode(&place)?)?
                && let Some(bytes) = self.codec.decompress(&bytes)?
            {
                self.append(&hash, &bytes, false)?;
            }
        }
        Ok(())
    }

    fn used_bytes(&self) -> Result<BTreeMap<u32, u64>> {
        let mut used: BTreeMap<_, _> = self.sizes.keys().map(|pack| (*pack, 0)).collect();
        for row in self.places.range(Keys::all()) {
            let [pack, _, len] = decode(&row?.1)?;
            used.entry(pack).and_modify(|used| *used += u64::from(len & !COMPRESSED));
        }
        Ok(used)
    }

    fn read(&self, [pack, offset, len]: [u32; 3]) -> Result<Option<Stored>> {
        let mut bytes = vec![0; CHUNK.min((len & !COMPRESSED).into()) as usize];
        match self.vfs.open(&name(pack)).and_then(|file| file.read_at(offset.into(), &mut bytes)) {
            Ok(()) => Ok(Some(Stored { bytes, is_compressed: len & COMPRESSED != 0 })),
            Err(error) if is_loss(&error) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    fn append(&mut self, hash: &[u8], bytes: &[u8], is_compressed: bool) -> Result<()> {
        if self.tail.as_ref().is_some_and(|tail| tail.end >= PACK_BYTES) {
            self.close_tail()?;
        }
        let tail = match &mut self.tail {
            Some(tail) => tail,
            none => {
                let pack = self.sizes.last_key_value().map_or(0, |(last, _)| last + 1);
                let file = self.vfs.create(&name(pack))?;
                self.sizes.insert(pack, 0);
                none.insert(Tail { pack, file, end: 0, synced_end: 0 })
            }
        };
        let flag = if is_compressed { COMPRESSED } else { 0 };
        let place = [tail.pack, tail.end, bytes.len() as u32 | flag];
        tail.file.write_at(tail.end.into(), bytes)?;
        tail.end += bytes.len() as u32;
        self.sizes.insert(tail.pack, tail.end.into());
        self.places.put(hash, place.map(u32::to_be_bytes).as_flattened())
    }

    fn close_tail(&mut self) -> Result<()> {
        self.sync()?;
        self.tail = None;
        Ok(())
    }
}

/// Whether a read has failed because the bytes are gone. A bad sector counts like a wrong hash.
pub(crate) fn is_loss(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof)
        || Errno::from_io_error(error) == Some(Errno::IO)
}

pub(crate) fn number(name: &str) -> Option<u32> {
    name.strip_prefix(PREFIX)?.parse().ok()
}

fn name(pack: u32) -> String {
    format!("{PREFIX}{pack}")
}

fn decode(place: &[u8]) -> Result<[u32; 3]> {
    match place.as_chunks() {
        (&[pack, offset, len], []) => Ok([pack, offset, len].map(u32::from_be_bytes)),
        _ => Err(Error::damaged("the place of a chunk cannot be read")),
    }
}

const PREFIX: &str = "pack-";
const COMPRESSED: u32 = 1 << 31;
const PACK_BYTES: u32 = if cfg!(test) { 128 << 10 } else { 32 << 20 };
const SECTOR_BYTES: u32 = 4096;

#[cfg(test)]
mod tests {
    use hedgerow_replication::vfs::MemVfs;
    use hedgerow_testkit::random_bytes;

    use super::*;

    #[test]
    fn compressed_chunks_outlast_a_compaction_and_a_damaged_one_counts_as_missing() {
        let vfs = MemVfs::new(0);
        let trees = Trees::open(Arc::new(vfs.clone())).unwrap();
        let mut packs = Packs::open(Arc::new(vfs.clone()), trees.edit(&Root::default())).unwrap();
        packs.compresses = true;

        let (text, noise) = (b"text".repeat(4096), random_bytes(1, CHUNK as usize));
        let ids = [&text, &noise].map(|bytes| ChunkId::of(bytes));
        packs.put(&ids[0], &text).unwrap();
        let text_bytes = packs.file_bytes();
        packs.put(&ids[1], &noise).unwrap();
        assert!(text_bytes < 100 && packs.file_bytes() == text_bytes + CHUNK);
        assert_eq!(packs.get(&ids[1]).unwrap(), Some(noise));

        packs.retain(&trees, [Ok(ids[0])].into_iter()).unwrap();
        packs.compact(u64::MAX).unwrap();
        packs.remove_unused().unwrap();
        assert_eq!((packs.file_bytes(), packs.get(&ids[0]).unwrap()), (text_bytes, Some(text)));

        vfs.flip_bit("pack-1", 0, 0);
        assert_eq!(packs.get(&ids[0]).unwrap(), None);
    }
}
