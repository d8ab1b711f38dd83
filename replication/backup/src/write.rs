//! Writes a backup: first its marker, then its packs, and last the file that names its items.

use std::collections::{BTreeMap, BTreeSet};

use fastcdc::v2020::FastCDC;

use crate::error::if_intact;
use crate::inventory::Inventory;
use crate::key::{BlobId, KeyFiles, random_name};
use crate::list::ListWriter;
use crate::marker::Marker;
use crate::pack::{PackWriter, base_name};
use crate::pack_set::{Entry, Health, PACK_SET_BLOBS_MAX, PACK_SET_PACKS_MAX};
use crate::repository::BACKUPS;
use crate::{Backup, Error, Item, Listing, PackSet, Repository, Result};

/// Chunking is content-defined, so a manifest with a new entry shares its other pieces with the old one.
const PIECE_BYTES_MIN: usize = 4 << 10;
const PIECE_BYTES: usize = 16 << 10;
const PIECE_BYTES_MAX: usize = 64 << 10;
/// Every computer may try an index of this size. Equal chunks share one entry, so the real index can be far smaller.
const INDEX_BYTES_ALWAYS_TRIED: u128 = 1 << 30;

/// A backup that is being written. If the draft is dropped, the next backup reuses its packs.
#[derive(Debug)]
pub struct Draft {
    repository: Repository,
    marker: Marker,
    earlier: Listing,
}

/// Adds items to one pack set. They are durable after [`PackSetWriter::finish`].
#[derive(Debug)]
pub struct PackSetWriter<'a> {
    pack_set: PackSet,
    name: String,
    packs: PackWriter<'a>,
    /// The pack of each new blob. The numbers continue those of `pack_set`.
    added: BTreeMap<BlobId, u32>,
    used_packs: BTreeSet<u32>,
    /// A write has failed, so blobs that count as added are lost.
    is_broken: bool,
}

/// Writes the content of one item.
#[derive(Debug)]
pub struct ContentWriter<'a, 'b> {
    pack_set: &'b mut PackSetWriter<'a>,
    buffer: Vec<u8>,
    pieces: ListWriter,
    bytes: u64,
}

impl Repository {
    /// Begins a backup, and removes the unfinished files of dead processes.
    pub fn begin(&self) -> Result<Draft> {
        let marker = Marker::set(self)?;
        marker.is_only_user()?;
        self.target().ensure_reserve(&marker)?;
        if self.keys_need_repair {
            KeyFiles::read(self.target())?.repair(self.target())?;
        }
        let mut inventory = Inventory::read(self)?;
        if inventory.files.is_empty() {
            inventory.write(self, &marker)?;
        }
        Ok(Draft { repository: self.clone(), earlier: self.list_with(&inventory)?, marker })
    }
}

impl Draft {
    /// The backups that existed when this backup began.
    pub fn earlier(&self) -> &Listing {
        &self.earlier
    }

    /// Reads the index of a pack set, without its retired and unreadable packs.
    pub fn pack_set(&self, name: &str) -> Result<PackSetWriter<'_>> {
        let folder = self.repository.key().pack_set_folder(name);
        Ok(PackSetWriter {
            pack_set: PackSet::load(&self.repository, &folder, |pack| !pack.is_retired)?,
            name: name.to_owned(),
            packs: PackWriter::new(&self.repository, &self.marker, &folder),
            added: BTreeMap::new(),
            used_packs: BTreeSet::new(),
            is_broken: false,
        })
    }

    /// The name of [`Self::pack_set`] in earlier releases.
    #[doc(hidden)]
    pub fn shelf(&self, name: &str) -> Result<PackSetWriter<'_>> {
        self.pack_set(name)
    }

    /// Gives the backup its id and number, and makes it visible. Returns the bytes that this has written.
    pub fn commit(self, backup: &mut Backup) -> Result<u64> {
        let Self { repository, marker, earlier } = self;
        let inventory = Inventory::read(&repository)?;
        let listing = repository.list_with(&inventory)?;
        let highest = listing.backups.last().map_or(0, |it| it.number);
        backup.number = highest.max(inventory.number) + 1;
        backup.id = random_name();
        marker.confirm()?;
        let file = format!("{BACKUPS}/{}", backup.id);
        let bytes = repository.write_document(&marker, &file, backup)?;
        // A prune removes stale markers before it lists the backups. So a prune either sees this backup, or has removed
        // the marker.
        marker.confirm()?;
        let update_inventory = || {
            let mut inventory = Inventory::read(&repository)?;
            let present = repository.backup_ids()?;
            let known = earlier.backups.iter().filter(|it| present.contains(&it.id));
            known.chain([&*backup]).for_each(|it| inventory.add(it));
            inventory.write(&repository, &marker)
        };
        // The backup is complete without the inventory.
        Ok(bytes + update_inventory().unwrap_or(0))
    }
}

impl<'a> PackSetWriter<'a> {
    /// Refuses data with more chunks than a pack set holds, or than this computer can index. Call it first, so that no
    /// long transfer fails at its end.
    pub fn check_capacity(chunks: u64) -> Result<()> {
        check_index(chunks, index_bytes_max())
    }

    /// Whether the chunk with this BLAKE3 hash is stored already.
    pub fn has_chunk(&self, hash: &[u8; 32]) -> bool {
        self.pack_of(self.pack_set.repository.key().blob_id(hash)).is_some()
    }

    /// Stores a chunk, unless it is there.
    pub fn put_chunk(&mut self, content: &[u8]) -> Result<()> {
        self.put(content).map(drop)
    }

    /// Whether this backup can reuse an item of an earlier backup.
    pub fn has_item(&mut self, item: &Item) -> Result<bool> {
        let is_complete = if_intact(self.pack_set.mark_needed(item))? == Some(Health::Complete);
        // `mark_needed` may just have retired a damaged pack. It still counts the readable blobs of that pack, which
        // must not be reused.
        Ok(item.shelf == self.name
            && is_complete
            && self.pack_set.packs.iter().all(|it| !it.is_retired))
    }

    /// Begins the content of an item.
    pub fn content(&mut self) -> ContentWriter<'a, '_> {
        ContentWriter {
            pack_set: self,
            buffer: Vec::new(),
            pieces: ListWriter::default(),
            bytes: 0,
        }
    }

    /// Stores an item whose content is in memory.
    pub fn item(&mut self, name: &str, content: &[u8]) -> Result<Item> {
        let mut writer = self.content();
        writer.write(content)?;
        writer.finish(name)
    }

    /// Makes chunks a part of an item: their BLAKE3 hashes and sizes. Fails if one has not been put.
    pub fn attach(
        &mut self,
        item: &mut Item,
        chunks: impl Iterator<Item = ([u8; 32], u32)>,
    ) -> Result<()> {
        let mut list = ListWriter::default();
        for (hash, bytes) in chunks {
            let id = self.pack_set.repository.key().blob_id(&hash);
            let pack = self.pack_of(id).ok_or_else(|| Error::Missing(self.pack_set.path()))?;
            self.used_packs.insert(pack);
            list.push(id, |page| self.put(page))?;
            item.chunk_bytes += u64::from(bytes);
        }
        item.chunks = Some(list.finish(|page| self.put(page))?);
        Ok(())
    }

    /// The packs with all that was stored or attached since the last call, for [`PackSet::hint`].
    pub fn take_used_packs(&mut self) -> Vec<String> {
        let (used, old) = (std::mem::take(&mut self.used_packs), &self.pack_set.packs);
        let names = used.into_iter().filter_map(|at| match old.get(at as usize) {
            Some(pack) => Some(&pack.name),
            None => self.packs.name(at as usize - old.len()),
        });
        names.map(|it| base_name(it).to_owned()).collect()
    }

    /// Makes everything durable. Returns the bytes that were written.
    pub fn finish(mut self) -> Result<u64> {
        if self.is_broken {
            return Err(Error::Missing(self.pack_set.path()));
        }
        self.packs.flush()?;
        // A process that was killed may not have synced the names of its packs.
        if self.packs.written.is_empty() && !self.pack_set.packs.is_empty() {
            self.pack_set.repository.target().sync(&self.pack_set.name())?;
        }
        Ok(self.packs.bytes)
    }

    fn pack_of(&self, id: BlobId) -> Option<u32> {
        self.pack_set.reusable(id).or_else(|| self.added.get(&id).copied())
    }

    fn put(&mut self, content: &[u8]) -> Result<BlobId> {
        let id = self.pack_set.repository.blob_id_of(content);
        if self.pack_of(id).is_none() {
            let pack = self.pack_set.packs.len() + self.packs.written.len();
            check_counts(self.pack_set.entries.len() + self.added.len(), pack)?;
            self.packs.put(id, content).inspect_err(|_| self.is_broken = true)?;
            self.added.insert(id, u32::try_from(pack).expect("a folder has fewer files"));
        }
        self.used_packs.extend(self.pack_of(id));
        Ok(id)
    }
}

impl ContentWriter<'_, '_> {
    /// Appends bytes.
    pub fn write(&mut self, bytes: &[u8]) -> Result<()> {
        for part in bytes.chunks(PIECE_BYTES_MAX) {
            self.buffer.extend_from_slice(part);
            self.bytes += part.len() as u64;
            self.store_pieces(PIECE_BYTES_MAX)?;
        }
        Ok(())
    }

    /// Ends the content.
    pub fn finish(mut self, name: &str) -> Result<Item> {
        self.store_pieces(1)?;
        let content = self.pieces.finish(|page| self.pack_set.put(page))?;
        let (name, pack_set) = (name.to_owned(), self.pack_set.name.clone());
        Ok(Item { name, shelf: pack_set, bytes: self.bytes, chunk_bytes: 0, content, chunks: None })
    }

    /// Stores pieces while at least `bytes_min` bytes are buffered.
    fn store_pieces(&mut self, bytes_min: usize) -> Result<()> {
        while self.buffer.len() >= bytes_min {
            let first =
                FastCDC::new(&self.buffer, PIECE_BYTES_MIN, PIECE_BYTES, PIECE_BYTES_MAX).next();
            let length = first.map_or(self.buffer.len(), |piece| piece.length);
            let id = self.pack_set.put(&self.buffer[..length])?;
            self.pieces.push(id, |page| self.pack_set.put(page))?;
            self.buffer.drain(..length);
        }
        Ok(())
    }
}

/// Refuses a further blob in a pack set that has so many blobs and packs.
fn check_counts(blobs: usize, packs: usize) -> Result<()> {
    if blobs >= PACK_SET_BLOBS_MAX || packs >= PACK_SET_PACKS_MAX {
        return Err(Error::TooLarge(
            "the backups of one instance have 201 million chunks or 229,376 packs. Keep fewer backups",
        ));
    }
    Ok(())
}

/// Refuses so many chunks before the kernel kills the command, which would cost the other services their backup, too.
fn check_index(chunks: u64, index_bytes_max: u128) -> Result<()> {
    if chunks >= PACK_SET_BLOBS_MAX as u64 {
        return Err(Error::TooLarge("one instance has more than 3 TiB of data"));
    }

    let index_bytes = u128::from(chunks) * size_of::<Entry>() as u128;
    if index_bytes > index_bytes_max.max(INDEX_BYTES_ALWAYS_TRIED) {
        return Err(Error::TooLarge(
            "its index needs 2 GiB of memory for each TiB of data. Use a 64-bit computer with more memory or swap, or save it with `export`",
        ));
    }
    Ok(())
}

/// Three quarters of the memory and swap of this computer, and no more than one allocation can have.
fn index_bytes_max() -> u128 {
    let system = rustix::system::sysinfo();
    let units = u128::from(system.totalram) + u128::from(system.totalswap);
    (units * u128::from(system.mem_unit) / 4 * 3).min(isize::MAX as u128)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::NAMES_MAX;

    const CHUNKS_PER_GIB: usize = 1 << 16;
    const PACKS_PER_GIB: usize = 64;

    fn fits(data_gib: usize, index_mib_max: u128) -> bool {
        check_index((data_gib * CHUNKS_PER_GIB) as u64, index_mib_max << 20).is_ok()
    }

    #[test]
    fn a_pack_set_takes_the_largest_volume_and_refuses_4_tib_at_once() {
        assert_eq!([2048, 4096].map(|gib| fits(gib, 1 << 20)), [true, false]);
        check_counts(3000 * CHUNKS_PER_GIB, 3000 * PACKS_PER_GIB).unwrap();
    }

    #[test]
    fn data_above_512_gib_needs_2_gib_of_memory_for_each_tib() {
        assert_eq!([512, 513].map(|gib| fits(gib, 384)), [true, false]);
        assert_eq!([4096, 4095].map(|mib| fits(2048, mib)), [true, false]);
        assert!(index_bytes_max() > 64 << 20, "the memory of this computer is counted in bytes");
    }

    #[test]
    fn a_pack_set_is_full_while_its_folder_can_still_be_listed() {
        check_counts(0, NAMES_MAX - 1000).unwrap_err();
        check_counts(3072 * CHUNKS_PER_GIB, 0).unwrap_err();
    }
}
