//! A folder, the state that it holds (the *head*), and older states that are kept.
//!
//! **Each chunk of a kept state is in the packs, or at its own offset in the file of its number.** That file is in the
//! folder if the head has a file with this number, and otherwise in limbo. Every read verifies the hash.
//!
//! Nobody else may change the folder, except between a fold or an abort and the next [`Volume::rescan`].

mod collect;
mod read;
mod record;
mod rescan;

use std::collections::BTreeMap;
use std::sync::Arc;

use hedgerow_replication::vfs::Vfs;
use hedgerow_replication::{ChunkId, CkptId};

pub use self::collect::Space;
pub use self::read::Reader;
pub(crate) use self::record::{Phase, Record};
pub use self::rescan::Rescanned;
use crate::fold::Stage;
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
    commit_failed: bool,
    /// The size of the packs after the last collection.
    collected_bytes: u64,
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
        let trees = Trees::open(vfs.clone())?;
        let record = Record::decode(&trees.committed())?;
        let mut volume = Self {
            packs: Packs::open(vfs, trees.edit(&record.places))?,
            stage: Stage::new(trees.edit(&record.staged)),
            fs,
            trees,
            record,
            // An earlier process may have died before its sync.
            unsynced: true,
            commit_failed: false,
            collected_bytes: 0,
        };
        // This frees space without a commit.
        volume.packs.remove_unused()?;
        volume.finish_fold()?;
        volume.sweep_limbo()?;
        Ok(volume)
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
        self.check_head()?;
        let mut record = self.record.clone();
        if record.kept.insert(id, record.head.clone()).is_some_and(|other| other != record.head) {
            return Err(Error::invalid(format!("another state is kept as {id}: drop it first")));
        }
        if record.kept.len() > KEPT_MAX {
            return Err(Error::invalid(format!("{KEPT_MAX} states are kept: drop one first")));
        }
        self.commit(record)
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
            true => Err(Error::invalid("the volume has no state yet: scan its folder first")),
            false => self.check_open(),
        }
    }

    /// The only commit point. All bytes become durable before the rows that describe them.
    pub(crate) fn commit(&mut self, mut record: Record) -> Result<()> {
        self.commit_failed = true;
        if std::mem::take(&mut self.unsynced) {
            self.fs.sync()?;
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
