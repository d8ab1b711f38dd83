//! Reads the blobs of one pack set. Its index is in memory: 32 bytes for each blob.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::PathBuf;

use crate::error::if_intact;
use crate::key::BlobId;
use crate::pack::{DATA, Pack, PackReader, Row, base_name};
use crate::{Error, Item, Repository, Result, list};

/// The maximum number of blobs that a backup leaves in one pack set: 512 GiB in chunks of 16 KiB. Older releases
/// read no more.
pub(crate) const PACK_SET_BLOBS_MAX: usize = 1 << 25;
/// How many packs keep their last read. The chunks of a state that has changed often are spread over many packs.
const OPEN_PACKS_MAX: usize = 16;
/// Each index on another computer costs a round trip.
const INDEXES_AT_ONCE: usize = 16;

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
    list_health: BTreeMap<BlobId, Health>,
    unread: Unread,
    expected_bytes: usize,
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
        }
    }

    /// Reads the indexes of these packs. The caller sorts the entries.
    fn add(&mut self, listed: &[Pack]) -> Result<()> {
        let Self { repository, packs, unreadable, entries, .. } = self;
        let indexes = listed.chunks(INDEXES_AT_ONCE).flat_map(|it| read_indexes(repository, it));
        for (found, index) in listed.iter().cloned().zip(indexes) {
            let rows = match index {
                Err(Error::Missing(_)) => continue,
                rows => if_intact(rows)?,
            };
            let Some(rows) = rows else {
                unreadable.push(found);
                continue;
            };
            // Concurrent runs and an interrupted prune may leave two copies of each blob.
            if entries.len() + rows.len() > 4 * PACK_SET_BLOBS_MAX {
                return Err(Error::TooLarge("one instance has more than 134 million chunks"));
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
            for page in list::names(&self.read(list)?) {
                for id in list::names(&self.read(page)?) {
                    progress(self.read(id)?.len() as u64);
                }
            }
        }
        Ok(())
    }

    /// Reads the first copy of a blob that is intact.
    pub(crate) fn read(&mut self, id: BlobId) -> Result<Vec<u8>> {
        let mut failure = Error::Missing(self.path());
        loop {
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
        // One blob can be a list and a page, so the depth is a part of the key.
        let mut key = id;
        key[0] ^= depth;
        if let Some(health) = self.list_health.get(&key) {
            return Ok(*health);
        }
        let Some(blob) = if_intact(self.read(id))? else { return Ok(Health::Unknown) };
        let mut health = Health::Complete;
        for name in list::names(&blob) {
            health = health.max(self.mark_list(name, depth - 1)?);
        }
        self.list_health.insert(key, health);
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

fn read_indexes(repository: &Repository, packs: &[Pack]) -> Vec<Result<Vec<Row>>> {
    std::thread::scope(|scope| {
        let threads =
            Vec::from_iter(packs.iter().map(|it| scope.spawn(|| it.open(repository).index())));
        threads.into_iter().map(|it| it.join().expect("a read does not panic")).collect()
    })
}

impl<S: std::borrow::BorrowMut<PackSet>> Content<S> {
    /// Begins to read an item of this pack set.
    pub fn new(mut pack_set: S, item: &Item) -> Result<Self> {
        let pages = list::names(&pack_set.borrow_mut().read(item.content)?).into_iter();
        Ok(Self { pack_set, pages, pieces: Vec::new().into_iter(), piece: io::Cursor::default() })
    }

    fn next_piece(&mut self) -> Result<Option<Vec<u8>>> {
        loop {
            if let Some(id) = self.pieces.next() {
                return self.pack_set.borrow_mut().read(id).map(Some);
            }
            let Some(page) = self.pages.next() else { return Ok(None) };
            self.pieces = list::names(&self.pack_set.borrow_mut().read(page)?).into_iter();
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
