//! A folder, the state that it holds (the *head*), and older states that are kept.
//!
//! **Each chunk of a kept state is in the packs, or at its own offset in the file of its number.** That file is in the
//! folder if the head has a file with this number, and otherwise in limbo. Every read verifies the hash.
//!
//! Others may change the folder only between a fold or an abort and the next [`Volume::settle`]. Kept states survive
//! that under a [guard](crate::guard), or after [`Volume::secure`].

mod collect;
mod foreign;
mod hot;
mod ingest;
mod offline;
mod read;
mod record;
mod rescan;
mod reserve;
mod scrub;
mod secure;
pub(crate) mod verifier;

use std::collections::BTreeMap;
use std::sync::Arc;

use hedgerow_replication::vfs::Vfs;
use hedgerow_replication::{ChunkId, CkptId};

pub use self::collect::Space;
pub use self::ingest::HotList;
#[doc(hidden)]
pub use self::offline::Held;
pub use self::offline::Offline;
pub use self::read::Reader;
pub(crate) use self::record::{Phase, Record};
pub use self::rescan::Rescanned;
use self::reserve::Reserve;
pub use self::scrub::{CheckedSlice, Replaced, ScrubCursor, Verdict};
pub use self::verifier::Verifier;
use crate::fold::{Attempt, Stage};
use crate::fs::{Area, Fs, Spot};
use crate::packs::Packs;
use crate::state::{CHUNK, Kind, Node, Number, View};
use crate::tree::{Root, Trees};
use crate::{Error, Result};

/// An open volume. Only one may use a folder at a time.
pub struct Volume {
    pub(crate) fs: Arc<dyn Fs>,
    pub(crate) trees: Trees,
    pub(crate) packs: Packs,
    pub(crate) stage: Stage,
    /// The last commit.
    pub(crate) record: Record,
    /// Whether the next commit must sync `fs` first.
    pub(crate) unsynced: bool,
    pub(crate) commit_failed: bool,
    /// The size of the packs after the last collection.
    collected_bytes: u64,
    /// An estimate of what has become needless in the packs since then.
    garbage_bytes: u64,
    reserve: Reserve,
    now_unix_s: u64,
}

/// The position of a chunk in a state.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
#[non_exhaustive]
pub struct Slot {
    /// The file.
    pub number: Number,
    /// The offset in it, in chunks.
    pub index: u64,
}

/// A chunk of a state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Chunk {
    /// Its position.
    pub slot: Slot,
    /// Its hash.
    pub id: ChunkId,
    /// Its length in bytes.
    pub len: usize,
}

impl Volume {
    /// Opens the index and the packs in `vfs`, and finishes an interrupted fold. A saved stage stays, with its appends.
    ///
    /// A new volume has no head until the first [`Volume::rescan`]. After [`Error::Damaged`], empty `vfs` and rescan.
    pub fn open(vfs: Arc<dyn Vfs>, fs: Arc<dyn Fs>) -> Result<Self> {
        let mut volume = Self::load(Trees::open(vfs.clone())?, vfs, fs)?;
        // This frees space without a commit.
        volume.packs.remove_unused()?;
        volume.finish_fold(Attempt::Repeated)?;
        volume.sweep_limbo()?;
        Ok(volume)
    }

    /// Opens the last commit without a write, and refuses all changes. Reads fail during a fold, and may fail if
    /// another process changes the volume.
    pub fn open_to_read(vfs: Arc<dyn Vfs>, fs: Arc<dyn Fs>) -> Result<Self> {
        Ok(Self { commit_failed: true, ..Self::load(Trees::open_to_read(vfs.clone())?, vfs, fs)? })
    }

    fn load(trees: Trees, vfs: Arc<dyn Vfs>, fs: Arc<dyn Fs>) -> Result<Self> {
        let record = Record::decode(&trees.committed())?;
        Ok(Self {
            reserve: Reserve::new(vfs.clone()),
            packs: Packs::open(vfs, trees.edit(&record.places))?,
            stage: Stage::new(trees.edit(&record.staged)),
            fs,
            trees,
            record,
            // An earlier process may have died before its sync.
            unsynced: true,
            commit_failed: false,
            collected_bytes: 0,
            garbage_bytes: 0,
            now_unix_s: 0,
        })
    }

    /// Continues with another view of the same folder.
    pub fn set_fs(&mut self, fs: Arc<dyn Fs>) {
        (self.fs, self.unsynced) = (fs, true);
    }

    /// Sets the time for the states that are kept from now on.
    pub fn set_time(&mut self, unix_s: u64) {
        self.now_unix_s = unix_s;
    }

    /// Whether chunks that go into the packs from now on are compressed. For release 0.4.0, such a chunk is missing.
    #[doc(hidden)]
    pub fn set_compression(&mut self, is_on: bool) {
        self.packs.compresses = is_on;
    }

    /// Decompresses the packs in `vfs`, so that release 0.4.0 can read all states. The volume must be closed. An interruption
    /// loses nothing.
    #[doc(hidden)]
    pub fn decompress(vfs: Arc<dyn Vfs>) -> Result<()> {
        let trees = Trees::open(vfs.clone())?;
        let mut record = Record::decode(&trees.committed())?;
        let open_packs = || Packs::open(vfs.clone(), trees.edit(&record.places));

        // An interrupted attempt may have left packs.
        let mut packs = open_packs()?;
        packs.remove_unused()?;
        let places = packs.decompress().and_then(|()| packs.sync()).inspect_err(|_| {
            // The new packs may have filled the disk.
            let _ = open_packs().and_then(|mut committed| committed.remove_unused());
        });
        record.places = places?;
        trees.commit(record.encode())?;
        packs.remove_unused()
    }

    /// When a state was first kept, in Unix seconds. `None` also if no time was set.
    pub fn kept_at(&self, id: CkptId) -> Option<u64> {
        self.record.times.get(&id).copied().filter(|time| *time > 0)
    }

    /// The index. Every state for this volume must be made in it.
    pub fn trees(&self) -> &Trees {
        &self.trees
    }

    /// The state that the folder holds.
    pub fn head(&self) -> &Root {
        &self.record.head
    }

    /// What the caller has stored with the head.
    pub fn label(&self) -> &[u8] {
        &self.record.label
    }

    /// The states that stay readable.
    pub fn kept(&self) -> &BTreeMap<CkptId, Root> {
        &self.record.kept
    }

    /// Keeps the head. A head that is not kept is given up by the next fold, which then writes no undo for it.
    pub fn keep(&mut self, id: CkptId) -> Result<()> {
        self.keep_as(id, &self.head().clone())
    }

    /// Whether a commit or the last part of a fold has failed. All changes are then refused until the next `open`.
    pub fn must_reopen(&self) -> bool {
        self.commit_failed || self.record.phase != Phase::Rest
    }

    fn check_open(&self) -> Result<()> {
        match self.must_reopen() {
            true => Err(Error::invalid("a write to the volume has failed: open it again")),
            false => Ok(()),
        }
    }

    pub(crate) fn check_head(&self) -> Result<()> {
        match self.head().is_empty() {
            true => Err(Error::invalid("the volume has no snapshot yet: scan its folder first")),
            false => self.check_open(),
        }
    }

    /// The only commit point. All bytes become durable before the rows that describe them.
    pub(crate) fn commit(&mut self, mut record: Record) -> Result<()> {
        self.commit_failed = true;
        if std::mem::take(&mut self.unsynced) {
            self.fs.sync_noted()?;
        }
        if record.phase != Phase::Rest {
            // A fold shows that no service has the folder.
            record.live = Default::default();
        }
        let time = |id| self.record.times.get(id).copied().unwrap_or(self.now_unix_s);
        record.times = record.kept.keys().map(|id| (*id, time(id))).collect();
        if !record.kept.is_empty() {
            self.reserve.fill(&*self.fs);
        }
        record.places = self.packs.sync()?;
        record.staged = self.stage.flush()?;
        self.trees.commit(record.clone().encode())?;
        (self.record, self.commit_failed) = (record, false);
        Ok(())
    }

    /// The greatest size of this file in a kept state. `None` if no kept state has it.
    pub(crate) fn kept_size(&self, number: Number) -> Result<Option<u64>> {
        self.kept()
            .values()
            .try_fold(None, |most, state| Ok(most.max(file(state, number)?.map(|node| node.size))))
    }
}

impl std::fmt::Debug for Volume {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Volume").field("head", self.head()).finish_non_exhaustive()
    }
}

impl Slot {
    /// Chunk `index` of the file `number`.
    pub fn new(number: Number, index: u64) -> Self {
        Self { number, index }
    }

    pub(crate) fn offset(self) -> u64 {
        self.index * CHUNK
    }

    pub(crate) fn key(self) -> [u8; 16] {
        (u128::from(self.number) << 64 | u128::from(self.index)).to_be_bytes()
    }

    /// The slot at the end of a key.
    pub(crate) fn from_key(key: &[u8]) -> Result<Self> {
        let key = key.last_chunk().ok_or_else(|| Error::damaged("a key is too short"))?;
        let both = u128::from_be_bytes(*key);
        Ok(Self::new((both >> 64) as u64, both as u64))
    }
}

impl Chunk {
    pub(crate) fn new(number: Number, node: &Node, index: u64, id: ChunkId) -> Self {
        Self { slot: Slot::new(number, index), id, len: node.chunk_len(index) }
    }
}

/// The node of this number, if it is a plain file.
pub(crate) fn file(state: &Root, number: Number) -> Result<Option<Node>> {
    Ok(state.node(number)?.filter(|node| node.kind == Kind::File))
}

/// Where an entry is while the folder holds `state`.
pub(crate) fn spot(state: &Root, number: Number) -> Result<Spot> {
    let path = state.path(number)?;
    path.map(Spot::live).ok_or_else(|| Error::damaged(format!("entry {number} has no name")))
}

/// Where the plain file of this number is while the folder holds `state`.
pub(crate) fn file_spot(state: &Root, number: Number) -> Result<Spot> {
    match file(state, number)? {
        Some(_) => spot(state, number),
        None => Ok(Area::Limbo.numbered(number)),
    }
}

/// The most states that can be kept. Each costs a fold one look-up per overwritten chunk.
pub const KEPT_MAX: usize = 1024;
/// The longest label.
pub const LABEL_BYTES_MAX: usize = 4096;
