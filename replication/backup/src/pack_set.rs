//! Reads the blobs of one pack set. Its index is in memory: 32 bytes for each blob.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::PathBuf;

use data_encoding::HEXLOWER;

use crate::error::if_intact;
use crate::key::BlobId;
use crate::pack::{DATA, Pack, PackReader, Row, base_name};
use crate::prefetch::Prefetch;
use crate::store::{NAMES_MAX, READS_AT_ONCE, in_parallel};
use crate::{Error, Item, Repository, Result, list};

/// The maximum number of blobs that a backup leaves in one pack set: 3 TiB in chunks of 16 KiB. That is the largest
/// volume, and half as much again for its older versions. Release 0.4.0 reads 2 TiB, and refuses a larger pack set.
pub(crate) const PACK_SET_BLOBS_MAX: usize = 3 << 26;
/// The maximum number of packs that a backup leaves in one pack set. A folder with more than [`NAMES_MAX`] files cannot
/// be listed, not even by a prune, so some names stay free for retired packs and concurrent runs.
pub(crate) const PACK_SET_PACKS_MAX: usize = NAMES_MAX / 8 * 7;
/// The maximum number of entries in an index. Concurrent runs and an interrupted prune may leave copies of each blob.
const ENTRIES_MAX: usize = 4 * PACK_SET_BLOBS_MAX;
/// How many packs keep their last read. The chunks of a state that has changed often are spread over many packs.
const OPEN_PACKS_MAX: usize = 16;
/// The blobs of this many pages are announced together: about 256 MiB.
const PAGES_AT_ONCE: usize = 64;

/// The blobs of one pack set.
#[derive(Debug)]
pub struct PackSet {
    pub(crate) repository: Repository,
    pub(crate) folder: String,
    pub(crate) packs: Vec<Pack>,
    /// The packs whose index is damaged.
    pub(crate) unreadable: Vec<Pack>,
    /// Sorted by blob id. If a blob has several copies, [`Self::load`] puts those in retired packs last.
    pub(crate) entries: Vec<Entry>,
    open: Vec<(u32, PackReader)>,
    /// One blob can be a list and a page, so the depth is a part of the key.
    list_health: BTreeMap<(BlobId, u8), Health>,
    unread: Unread,
    expected_bytes: usize,
    prefetch: Prefetch,
}

/// The packs whose indexes are read only if a blob is not found.
#[derive(Debug, Default)]
struct Unread {
    /// Oldest first.
    packs: Vec<Pack>,
    expected: BTreeSet<String>,
    /// How many packs were taken without a hint.
    guessed: usize,
}

impl Unread {
    /// The expected packs. Else ever more of the newest ones, because a prune moves blobs into new packs.
    fn next_batch(&mut self) -> Vec<Pack> {
        let is_expected = |it: &mut Pack| self.expected.contains(base_name(&it.name));
        let mut batch = Vec::from_iter(self.packs.extract_if(.., is_expected));
        if batch.is_empty() {
            batch = self.packs.split_off(self.packs.len().saturating_sub(self.guessed + 1));
            self.guessed += batch.len();
        }
        batch
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Entry {
    pub(crate) row: Row,
    pub(crate) pack: u32,
    /// Set by `mark_needed`: an item needs this blob.
    pub(crate) is_needed: bool,
    pub(crate) is_damaged: bool,
}

impl Entry {
    fn order(&self) -> (u128, u32) {
        (u128::from_be_bytes(self.row.id), self.pack)
    }
}

/// Whether all blobs of an item are available.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Health {
    Complete,
    Incomplete,
    /// A blob list cannot be read, so the blobs of the item are unknown.
    Unknown,
}

/// The content of an item.
#[derive(Debug)]
pub struct Content<S> {
    pack_set: S,
    pages: std::vec::IntoIter<BlobId>,
    pieces: std::vec::IntoIter<BlobId>,
    piece: io::Cursor<Vec<u8>>,
}

impl Repository {
    /// Reads the index of a pack set.
    pub fn pack_set(&self, name: &str) -> Result<PackSet> {
        PackSet::load(self, &self.key().pack_set_folder(name), |_| true)
    }

    /// As [`Self::pack_set`], but reads the indexes of packs only until a blob is found. See [`PackSet::hint`].
    pub fn lazy_pack_set(&self, name: &str) -> Result<PackSet> {
        let mut pack_set = PackSet::empty(self, &self.key().pack_set_folder(name));
        pack_set.unread.packs = Pack::list(self, &pack_set.folder)?;
        pack_set.unread.packs.sort_by_key(|it| it.modified);
        Ok(pack_set)
    }

    /// The name of [`Self::pack_set`] in earlier releases.
    #[doc(hidden)]
    pub fn shelf(&self, name: &str) -> Result<PackSet> {
        self.pack_set(name)
    }
}

impl PackSet {
    pub(crate) fn load(
        repository: &Repository,
        folder: &str,
        wanted: fn(&Pack) -> bool,
    ) -> Result<Self> {
        let mut listed = Pack::list(repository, folder)?;
        listed.sort_by_key(|pack| pack.is_retired);
        listed.retain(wanted);
        let mut pack_set = Self::empty(repository, folder);
        pack_set.add(&listed)?;
        pack_set.entries.sort_unstable_by_key(Entry::order);
        Ok(pack_set)
    }

    fn empty(repository: &Repository, folder: &str) -> Self {
        Self {
            repository: repository.clone(),
            folder: folder.to_owned(),
            packs: Vec::new(),
            unreadable: Vec::new(),
            entries: Vec::new(),
            open: Vec::new(),
            list_health: BTreeMap::new(),
            unread: Unread::default(),
            expected_bytes: usize::MAX,
            prefetch: Prefetch::default(),
        }
    }

    /// Reads the indexes of these packs. The caller sorts the entries.
    fn add(&mut self, listed: &[Pack]) -> Result<()> {
        let Self { repository, packs, unreadable, entries, .. } = self;
        let read = |pack: &Pack| pack.index(repository);
        let indexes = listed.chunks(READS_AT_ONCE).flat_map(|packs| in_parallel(packs, read));
        for (found, index) in listed.iter().cloned().zip(indexes) {
            let rows = match index {
                Err(Error::Missing(_)) => continue,
                rows => if_intact(rows)?,
            };
            let Some(rows) = rows else {
                unreadable.push(found);
                continue;
            };
            if entries.len() + rows.len() > ENTRIES_MAX {
                return Err(Error::TooLarge("one instance has more than 805 million chunks"));
            }
            entries
                .try_reserve(rows.len())
                .or_else(|_| entries.try_reserve_exact(rows.len()))
                .map_err(|_| {
                    Error::TooLarge("its index does not fit in memory. Use a larger computer")
                })?;
            let pack = u32::try_from(packs.len()).expect("a folder has fewer files");
            let entry = |row| Entry { row, pack, is_needed: false, is_damaged: false };
            entries.extend(rows.into_iter().map(entry));
            packs.push(found);
        }
        Ok(())
    }

    /// Says that about so many bytes are read next, and [which packs](crate::PackSetWriter::take_used_packs) probably
    /// have them. A wrong hint costs only time and traffic.
    pub fn hint(&mut self, packs: &[String], bytes: u64) {
        self.unread.expected = packs.iter().cloned().collect();
        self.expected_bytes = bytes.try_into().unwrap_or(usize::MAX);
    }

    /// Says that the chunks with these BLAKE3 hashes are read next, in this order. A server then gets far fewer requests.
    /// The caller may skip chunks, or read others. The announcement ends with the next one, or when an item is read.
    pub fn announce(&mut self, hashes: impl Iterator<Item = [u8; 32]>) {
        let repository = self.repository.clone();
        self.announce_blobs(hashes.map(|hash| repository.key().blob_id(&hash)));
    }

    fn announce_blobs(&mut self, ids: impl Iterator<Item = BlobId>) {
        // On a disk, a read is cheap, and the gaps between blobs are not.
        if !self.repository.target().is_folder() {
            self.prefetch = Prefetch::new(ids.collect());
        }
    }

    /// The chunk whose content has this BLAKE3 hash.
    pub fn chunk(&mut self, hash: &[u8; 32]) -> Result<Vec<u8>> {
        self.read(self.repository.key().blob_id(hash))
    }

    /// Reads the content of an item into memory. Fails if it is longer than `bytes_max`.
    pub fn content(&mut self, item: &Item, bytes_max: usize) -> Result<Vec<u8>> {
        let (mut content, mut all) = (Content::new(self, item)?, Vec::new());
        while let Some(piece) = content.next_piece()? {
            if all.len() + piece.len() > bytes_max {
                return Err(Error::TooLarge("an item is longer than its kind allows"));
            }
            all.extend_from_slice(&piece);
        }
        Ok(all)
    }

    /// Reads and verifies every blob of an item. `progress` gets the size of each.
    pub fn verify(&mut self, item: &Item, progress: &mut dyn FnMut(u64)) -> Result<()> {
        for list in item.lists() {
            for pages in self.read_list(list)?.chunks(PAGES_AT_ONCE) {
                for id in self.announce_pages(pages)? {
                    progress(self.read(id)?.len() as u64);
                }
            }
        }
        Ok(())
    }

    /// Reads pages, and announces and returns the blobs that they name.
    fn announce_pages(&mut self, pages: &[BlobId]) -> Result<Vec<BlobId>> {
        self.announce_lists(pages.iter().copied());
        let mut ids = Vec::new();
        for page in pages {
            ids.extend(self.read_list(*page)?);
        }
        self.announce_blobs(ids.iter().copied());
        Ok(ids)
    }

    /// Announces the lists or pages that the cache lacks.
    fn announce_lists(&mut self, ids: impl Iterator<Item = BlobId>) {
        let cache = &self.repository.target().cache;
        let is_cached =
            |id| self.place_in_cache(id).is_some_and(|(file, piece)| cache.has((&file, &piece)));
        let lacking = Vec::from_iter(ids.filter(|id| !is_cached(*id)));
        self.announce_blobs(lacking.into_iter());
    }

    /// The names in a list or a page. They are keyed hashes, so the cache may have them in plain form.
    fn read_list(&mut self, id: BlobId) -> Result<Vec<BlobId>> {
        let Some((file, piece)) = self.place_in_cache(id) else {
            return Ok(list::names(&self.read(id)?));
        };
        let repository = self.repository.clone();
        let verify =
            |blob: Vec<u8>| (repository.blob_id_of(&blob) == id).then(|| list::names(&blob));
        let names =
            repository.target().cache.read_through((&file, &piece), || self.read(id), verify);
        names?.ok_or_else(|| Error::Damaged(repository.path().join(file)))
    }

    /// A blob is cached as a piece of its pack, so it is forgotten with that pack.
    fn place_in_cache(&self, id: BlobId) -> Option<(String, String)> {
        Some((self.packs[self.reusable(id)? as usize].file(), HEXLOWER.encode(&id)))
    }

    /// Reads the first copy of a blob that is intact.
    pub(crate) fn read(&mut self, id: BlobId) -> Result<Vec<u8>> {
        let mut failure = Error::Missing(self.path());
        loop {
            if let Some(content) = self.read_announced(id)? {
                return Ok(content);
            }
            for at in self.copies(id) {
                match self.read_entry(at) {
                    Err(error @ (Error::Damaged(_) | Error::Missing(_))) => failure = error,
                    read => return read,
                }
            }
            let batch = self.unread.next_batch();
            if batch.is_empty() {
                return Err(failure);
            }
            let added = self.add(&batch);
            // This sort makes use of the entries that are in order already.
            self.entries.sort_by_key(Entry::order);
            added.inspect_err(|_| self.unread.packs.extend(batch))?;
        }
    }

    fn read_announced(&mut self, id: BlobId) -> Result<Option<Vec<u8>>> {
        let mut prefetch = std::mem::take(&mut self.prefetch);
        let locate = |id| {
            let entry = self.entries[self.copies(id)].iter().find(|it| !it.is_damaged)?;
            Some((entry.pack, entry.row))
        };
        let read = prefetch.read((&self.repository, &self.packs), id, locate);
        self.prefetch = prefetch;
        read
    }

    /// Retires the pack if it is damaged.
    pub(crate) fn read_entry(&mut self, at: usize) -> Result<Vec<u8>> {
        let Entry { row, pack, .. } = self.entries[at];
        let index = self.open.iter().position(|(open, _)| *open == pack);
        let mut reader = match index {
            Some(index) => self.open.remove(index).1,
            None => self.packs[pack as usize].open(&self.repository),
        };
        reader.expected_bytes = self.expected_bytes;
        let read = reader.blob(&self.repository, row);
        if self.expected_bytes < usize::MAX {
            self.expected_bytes =
                self.expected_bytes.saturating_sub(read.as_ref().map_or(0, Vec::len));
        }
        if let Err(Error::Damaged(_)) = read {
            self.entries[at].is_damaged = true;
            // An error is harmless: no backup can reuse a pack on a disk that is not writable.
            let _ = self.packs[pack as usize].retire(&self.repository);
            return Err(Error::Damaged(
                self.repository.path().join(self.packs[pack as usize].file()),
            ));
        }
        self.open.truncate(OPEN_PACKS_MAX - 1);
        self.open.insert(0, (pack, reader));
        read
    }

    /// The entries of a blob.
    pub(crate) fn copies(&self, id: BlobId) -> Range<usize> {
        let number = u128::from_be_bytes(id);
        let first = self.entries.partition_point(|it| u128::from_be_bytes(it.row.id) < number);
        first..first + self.entries[first..].iter().take_while(|it| it.row.id == id).count()
    }

    /// A pack that has the blob and is not retired.
    pub(crate) fn reusable(&self, id: BlobId) -> Option<u32> {
        let is_intact = |it: &&Entry| !it.is_damaged && !self.packs[it.pack as usize].is_retired;
        self.entries[self.copies(id)].iter().find(is_intact).map(|it| it.pack)
    }

    /// Marks the blobs that an item needs. Reads only the lists of the item, and the blobs that only retired packs
    /// have.
    pub(crate) fn mark_needed(&mut self, item: &Item) -> Result<Health> {
        item.lists()
            .try_fold(Health::Complete, |worst, list| Ok(worst.max(self.mark_list(list, 2)?)))
    }

    /// [`Self::mark_needed`] for each item. Returns the worst result.
    pub(crate) fn mark_all_needed(&mut self, items: &[&Item]) -> Result<Health> {
        items
            .iter()
            .try_fold(Health::Complete, |worst, item| Ok(worst.max(self.mark_needed(item)?)))
    }

    fn mark_list(&mut self, id: BlobId, depth: u8) -> Result<Health> {
        self.copies(id).for_each(|at| self.entries[at].is_needed = true);
        if depth == 0 {
            let exists = self.reusable(id).is_some() || if_intact(self.read(id))?.is_some();
            return Ok(if exists { Health::Complete } else { Health::Incomplete });
        }
        if let Some(health) = self.list_health.get(&(id, depth)) {
            return Ok(*health);
        }
        let Some(names) = if_intact(self.read_list(id))? else { return Ok(Health::Unknown) };
        if depth == 2 {
            let is_new = |page: &BlobId| !self.list_health.contains_key(&(*page, 1));
            self.announce_lists(Vec::from_iter(names.iter().copied().filter(is_new)).into_iter());
        }
        let mut health = Health::Complete;
        for name in names {
            health = health.max(self.mark_list(name, depth - 1)?);
        }
        self.list_health.insert((id, depth), health);
        Ok(health)
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.repository.path().join(self.name())
    }

    /// Its path in the repository.
    pub(crate) fn name(&self) -> String {
        format!("{DATA}/{}", self.folder)
    }
}

impl<S: std::borrow::BorrowMut<PackSet>> Content<S> {
    /// Begins to read an item of this pack set.
    pub fn new(mut pack_set: S, item: &Item) -> Result<Self> {
        let pages = pack_set.borrow_mut().read_list(item.content)?.into_iter();
        Ok(Self { pack_set, pages, pieces: Vec::new().into_iter(), piece: io::Cursor::default() })
    }

    fn next_piece(&mut self) -> Result<Option<Vec<u8>>> {
        loop {
            if let Some(id) = self.pieces.next() {
                return self.pack_set.borrow_mut().read(id).map(Some);
            }
            let pages = Vec::from_iter(self.pages.by_ref().take(PAGES_AT_ONCE));
            if pages.is_empty() {
                return Ok(None);
            }
            self.pieces = self.pack_set.borrow_mut().announce_pages(&pages)?.into_iter();
        }
    }
}

impl<S: std::borrow::BorrowMut<PackSet>> io::Read for Content<S> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.piece.position() >= self.piece.get_ref().len() as u64 {
            let Some(piece) = self.next_piece().map_err(io::Error::other)? else { return Ok(0) };
            self.piece = io::Cursor::new(piece);
        }
        self.piece.read(buffer)
    }
}
