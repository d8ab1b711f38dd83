//! Verifies the packs of an instance slice by slice, in the order of the disk, and changes nothing.
//!
//! A slice follows the record heads of one pack, so its cost does not grow with the store. Only if a head disagrees with the
//! index is the whole index searched. The last slice of a pack also reads its footer and its manifest.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::pack::{FIRST_OFFSET, Footer, RECORD_HEAD_BYTES};
use super::pack_set::Pack;
use super::{Disk, DiskFile, PackSet, Store, StoreError};
use crate::hash::ChunkId;

/// Where a slice begins. The default is the beginning. It stays valid when the store changes, or is opened again.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct SliceStart {
    serial: u64,
    /// The [`identity`] of the pack to which `offset` belongs.
    pack: u64,
    /// Of the bytes of the next chunk.
    offset: u64,
    /// The last pack of this pass, which would otherwise never end in a busy store. Opening a store renumbers that pack.
    #[serde(skip)]
    last: Option<u64>,
}

/// What [`Store::check_slice`] has found.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Slice {
    /// The bytes of the intact chunks.
    pub read_bytes: u64,
    /// About how many bytes follow.
    pub left_bytes: u64,
    /// The chunks that cannot be read, or do not match their hashes.
    pub damaged: Vec<ChunkId>,
    /// Whether the manifest of a complete state is damaged.
    pub has_bad_manifest: bool,
    /// Whether the footer is damaged. The whole pack would be lost when the store is next opened.
    pub has_bad_footer: bool,
    /// None: this was the last slice.
    pub next: Option<SliceStart>,
    pub(super) serial: u64,
    pub(super) chunks: u64,
}

/// The chunks that begin in a range of a pack, and the offset of the next one.
type Listing = (Vec<ChunkId>, Option<u64>);

impl Store {
    /// Reads about `bytes_max` from the disk, past the page cache. The states stay listed, so that the caller can try
    /// [`Store::repair`] before [`Store::remove_damage`].
    #[doc(hidden)]
    pub fn check_slice(
        &self,
        instance: &str,
        from: SliceStart,
        bytes_max: u64,
    ) -> Result<Slice, StoreError> {
        let Some(set) = self.pack_sets.get(instance) else { return Ok(Slice::default()) };
        let last = from.last.or(set.packs.keys().next_back().copied());
        let mut packs = set.packs.range(from.serial..).take_while(|(it, _)| Some(**it) <= last);
        let Some((&serial, pack)) = packs.next() else { return Ok(Slice::default()) };
        let left_bytes: u64 = packs.map(|(_, it)| it.len_bytes).sum();
        let mut slice = Slice { serial, left_bytes, ..Slice::default() };

        let start = if from.pack == identity(serial, pack) { from.offset } else { 0 };
        let range = start..start.max(FIRST_OFFSET).saturating_add(bytes_max.max(1));
        let file = unless_lost(self.disk.open(&set.pack_path(serial)))?;
        let walked = file.inspect(DiskFile::evict).and_then(|it| set.walk(&it, serial, &range));
        let (ids, next) = walked.unwrap_or_else(|| set.search(serial, &range));
        let mut open = BTreeMap::new();
        for id in ids {
            slice.chunks += 1;
            match unless_lost(set.read_chunk(&self.disk, &mut open, &id))? {
                Some(bytes) => slice.read_bytes += bytes.len() as u64,
                None => slice.damaged.push(id),
            }
        }

        if let Some(offset) = next {
            slice.left_bytes += pack.len_bytes.saturating_sub(offset);
            slice.next = Some(SliceStart { serial, pack: identity(serial, pack), offset, last });
            return Ok(slice);
        }
        slice.has_bad_footer = unless_lost(set.footer(&self.disk, serial))?.is_none();
        slice.has_bad_manifest =
            pack.complete && unless_lost(set.read_manifest(&self.disk, serial))?.is_none();
        if left_bytes > 0 {
            slice.next = Some(SliceStart { serial: serial + 1, last, ..SliceStart::default() });
        }
        Ok(slice)
    }
}

impl PackSet {
    /// Lists chunks by their record heads. None: a head is damaged, or the index does not have its chunk here.
    fn walk(&self, file: &DiskFile, serial: u64, range: &Range<u64>) -> Option<Listing> {
        let end = FIRST_OFFSET + self.packs.get(&serial)?.chunk_records_bytes;
        let (mut ids, mut offset) = (Vec::new(), range.start.max(FIRST_OFFSET));
        while offset < end.min(range.end) {
            let head = file.read_at(offset - RECORD_HEAD_BYTES, size_of::<ChunkId>()).ok()?;
            let id = ChunkId(head.try_into().ok()?);
            let at = self
                .index
                .get(&id)
                .filter(|at| (at.serial, at.place.offset) == (serial, offset))?;
            ids.push(id);
            offset += at.len_bytes() + RECORD_HEAD_BYTES;
        }
        Some((ids, (offset < end).then_some(offset)))
    }

    /// Lists chunks by the index.
    pub(super) fn search(&self, serial: u64, range: &Range<u64>) -> Listing {
        let here = self.index.iter().filter(|(_, at)| at.serial == serial);
        let here = here.map(|(id, at)| (at.place.offset, *id));
        let mut found: Vec<_> = here.clone().filter(|(offset, _)| range.contains(offset)).collect();
        found.sort_unstable();
        let next = here.map(|(offset, _)| offset).filter(|offset| *offset >= range.end).min();
        (found.into_iter().map(|(_, id)| id).collect(), next)
    }

    fn footer(&self, disk: &Disk, serial: u64) -> Result<Footer, StoreError> {
        Footer::read(&disk.open(&self.pack_path(serial))?)
    }
}

/// Recognizes the pack of a state also after it was renumbered.
fn identity(serial: u64, pack: &Pack) -> u64 {
    let hash = pack.state.and_then(|state| state.hash.0.first_chunk::<8>().copied());
    hash.map_or(serial, u64::from_le_bytes) ^ pack.len_bytes.rotate_left(32)
}

/// None for damage. Other errors, such as too many open files, say nothing about the data.
pub(super) fn unless_lost<T>(read: Result<T, StoreError>) -> Result<Option<T>, StoreError> {
    match read {
        Err(error) if error.is_loss() => Ok(None),
        other => other.map(Some),
    }
}
