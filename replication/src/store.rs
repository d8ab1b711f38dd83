//! The store: complete states on disk, which survive crashes and failed syncs.
//!
//! Each instance has a folder. A checkpoint adds one pack (`pack.rs`): its new chunks and its manifest. The
//! index of chunks is in memory, and is built from the packs' footers when the store is opened. There is no
//! database and no file that changes in place. So a crash leaves the old set of packs, or the old set and one
//! more. Opening removes leftovers, and needs no repair step.
//!
//! ```text
//! <instance>/<serial>.pack          chunks and, mostly, a manifest; never changed
//! <instance>/<serial>.tmp           a pack being written; removed at open
//! <instance>/<transfer>.head .part  a transfer that can be resumed, see crate::receive
//! ```
//!
//! **The durable states** are exactly those that [`Store::states`] lists: the manifest is intact, and each of its
//! chunks is in the index with the right length. The token [`Durable`] guarantees this for one state, and an
//! acknowledgement needs that token. The key is (instance, [`CkptId`]). The caller decides *which* states belong to the
//! current history of an instance.
//!
//! The caller also pins the states that [`Store::gc`] must keep besides the newest two. There is no deduplication
//! between instances, and no locking. Only one process may open a store, except to read it ([`Store::open_to_read`]).

mod check;
mod disk;
mod draft;
mod error;
mod gc;
mod incoming;
mod pack;
mod pack_set;
mod scrub;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

#[doc(hidden)]
pub use self::check::{Slice, SliceStart};
pub(crate) use self::disk::{Disk, DiskFile};
pub use self::draft::Draft;
pub use self::error::StoreError;
pub use self::gc::GcReport;
use self::incoming::Incoming;
pub(crate) use self::pack_set::PackSet;
pub use self::scrub::{Rotten, ScrubCursor, ScrubReport};
use crate::chunk::ChunkSource;
use crate::hash::{ChunkId, ManifestHash, TransferId};
use crate::manifest::{CkptId, SealedManifest};
use crate::transfer::TransferHeader;
use crate::vfs::{ReadOnlyVfs, Vfs};

/// The file of an unfinished delta or transfer is synced after this many bytes. A crash loses at most that much.
pub(crate) const PART_SYNC_BYTES: u64 = 4 << 20;

/// How the store behaves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StoreConfig {
    /// The limit for packs and unfinished transfers of all instances, in bytes. Garbage collection may exceed
    /// it for a moment while it rewrites packs. Default: no limit.
    pub quota_bytes: u64,
    /// How many of the newest complete states of an instance survive [`Store::gc`], besides those that the
    /// caller pins. Default and minimum 2: the newest, and the one that it replaces.
    pub states_kept: u32,
}

impl Default for StoreConfig {
    fn default() -> Self {
        Self { quota_bytes: u64::MAX, states_kept: 2 }
    }
}

/// A complete, verified state in the store.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct State {
    /// The id of the checkpoint.
    pub ckpt: CkptId,
    /// The hash of the manifest.
    pub hash: ManifestHash,
}

/// A token that guarantees that a state is on the disk, complete and synced. Only this crate makes it, and only after the last
/// sync. Every acknowledgement needs it.
#[derive(Clone, PartialEq, Eq, Debug)]
#[must_use = "this is what an acknowledgement is made from"]
pub struct Durable {
    instance: String,
    state: State,
}

impl Durable {
    /// The instance that the state belongs to.
    pub fn instance(&self) -> &str {
        &self.instance
    }

    /// The id of the checkpoint.
    pub fn ckpt(&self) -> CkptId {
        self.state.ckpt
    }

    /// The hash of the manifest.
    pub fn hash(&self) -> ManifestHash {
        self.state.hash
    }
}

/// What [`Store::open`] found besides complete states.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct OpenReport {
    /// Unfinished files from a crash. They were removed, and need no action.
    pub leftovers: Vec<String>,
    /// Packs whose index is not readable, because of bit rot or a faulty disk. Their chunks are not used.
    /// Fetch the states again, and check the disk.
    pub damaged: Vec<String>,
    /// Files the store did not write. Left alone.
    pub foreign: Vec<String>,
}

/// The states of all instances on this board. See the module documentation.
#[derive(Debug)]
pub struct Store {
    disk: Disk,
    config: StoreConfig,
    pack_sets: BTreeMap<String, PackSet>,
    report: OpenReport,
    /// The disk is nearly full.
    saves_space: bool,
}

impl Store {
    /// Opens the store on `vfs`, also after a crash at any point. Removes leftovers, makes sure that all needed folder
    /// entries are durable, and builds the index. An earlier process may have exited because a sync failed, so an entry
    /// that may not be durable is created again; see `pack_set.rs`.
    ///
    /// Reads every pack's footer and every manifest; costs about 70 bytes of memory a chunk. A
    /// damaged pack is reported, not an error.
    pub fn open(vfs: Arc<dyn Vfs>, config: StoreConfig) -> Result<Self, StoreError> {
        let disk = Disk::new(vfs);
        let mut report = OpenReport::default();
        let mut pack_sets = BTreeMap::new();
        let mut names = Vec::new();
        for found in disk.list("")? {
            if !found.folder || pack_set::check_name(&found.name).is_err() {
                report.foreign.push(found.name);
            } else if disk.list(&found.name)?.is_empty() {
                // A folder gets files only after it is durable. So an empty folder may not be durable.
                disk.remove_folder(&found.name)?;
            } else {
                names.push(found.name);
            }
        }
        disk.sync_folder("")?;
        for name in names {
            let pack_set = PackSet::load(&disk, &name, &mut report)?;
            pack_sets.insert(name, pack_set);
        }
        Ok(Self { disk, config, pack_sets, report, saves_space: false })
    }

    /// Opens the store in a folder of the real file system only to read it. It shows the states of this moment.
    /// Another process may use the store meanwhile, and nothing on the disk changes.
    pub fn open_to_read(folder: &Path) -> Result<Self, StoreError> {
        let failed =
            |source| StoreError::Io { doing: "read", path: folder.display().to_string(), source };
        let packs = ReadOnlyVfs::of(folder).map_err(failed)?;
        Self::open(Arc::new(packs), StoreConfig::default())
    }

    /// While the disk is nearly full, [`Store::gc`] leaves fewer dead bytes, at the cost of more rewriting.
    pub fn save_space(&mut self, saves: bool) {
        self.saves_space = saves;
    }

    /// The name of [`Self::save_space`] in earlier releases.
    #[doc(hidden)]
    pub fn save_room(&mut self, saves: bool) {
        self.save_space(saves)
    }

    /// Whether a sync has failed. The store can still be read, but must be opened again for the next write.
    pub fn is_stopped(&self) -> bool {
        self.disk.check().is_err()
    }

    /// What [`Store::open`] found.
    pub fn report(&self) -> &OpenReport {
        &self.report
    }

    /// The instances that have a folder, in order.
    pub fn instances(&self) -> impl Iterator<Item = &str> {
        self.pack_sets.keys().map(String::as_str)
    }

    /// The complete states of an instance, oldest first; empty for an unknown one.
    pub fn states(&self, instance: &str) -> Vec<State> {
        let pack_set = self.pack_sets.get(instance);
        pack_set.map(|pack_set| pack_set.states().keys().copied().collect()).unwrap_or_default()
    }

    /// A token that guarantees that a state is durable, for acknowledging it again after a restart.
    pub fn durable(&self, instance: &str, ckpt: CkptId) -> Option<Durable> {
        let state = self.states(instance).into_iter().find(|state| state.ckpt == ckpt)?;
        Some(Durable { instance: instance.to_owned(), state })
    }

    /// When a complete state was stored, from the modification time of its pack. `None` if there is no such state, or
    /// if the disk has no such time.
    pub fn arrived(&self, instance: &str, ckpt: CkptId) -> Option<SystemTime> {
        let pack_set = self.pack_sets.get(instance)?;
        let (_, serial) = pack_set.states().into_iter().find(|(state, _)| state.ckpt == ckpt)?;
        // The pack with its manifest is never written again.
        self.disk.open(&pack_set.pack_path(serial)).ok()?.modified()
    }

    /// Reads and verifies a stored manifest.
    pub fn manifest(&self, instance: &str, ckpt: CkptId) -> Result<SealedManifest, StoreError> {
        let pack_set = self.pack_set(instance, ckpt)?;
        let states = pack_set.states();
        let found = states.iter().find(|(state, _)| state.ckpt == ckpt);
        let (_, serial) = found.ok_or_else(|| unknown(instance, ckpt))?;
        pack_set.read_manifest(&self.disk, *serial)
    }

    /// The two states of a delta: the state `ckpt`, and the newest other state that the receiver has too. An
    /// ancestor whose manifest cannot be read counts as missing.
    #[doc(hidden)]
    pub fn state_and_ancestor(
        &self,
        instance: &str,
        ckpt: CkptId,
        receiver_has: impl Fn(&ManifestHash) -> bool,
    ) -> Result<(SealedManifest, Option<SealedManifest>), StoreError> {
        let new = self.manifest(instance, ckpt)?;
        let is_common = |state: &State| state.hash != new.hash() && receiver_has(&state.hash);
        let common = self.states(instance).into_iter().rfind(is_common);
        Ok((new, common.and_then(|state| self.manifest(instance, state.ckpt).ok())))
    }

    /// The chunks of an instance, for deltas and restores. It keeps the packs that it reads open, so make one
    /// per job.
    pub fn chunks<'a>(&'a self, instance: &'a str) -> StoreChunks<'a> {
        StoreChunks { store: self, instance, open: RefCell::default() }
    }

    /// Begins a state: first the chunks, then [`Draft::commit`]. Creates the instance's folder if necessary.
    pub fn begin(&mut self, instance: &str) -> Result<Draft<'_>, StoreError> {
        self.ensure_pack_set(instance)?;
        Draft::new(self, instance, 0)
    }

    /// Bytes of all packs, and the bytes that unfinished transfers may still write.
    pub fn used_bytes(&self) -> u64 {
        self.pack_sets.values().map(PackSet::used_bytes).sum()
    }

    pub(crate) fn disk(&self) -> &Disk {
        &self.disk
    }

    pub(crate) fn find_pack_set(&self, instance: &str) -> Option<&PackSet> {
        self.pack_sets.get(instance)
    }

    /// The folder of an instance. It is created and synced if necessary.
    pub(crate) fn ensure_pack_set(&mut self, instance: &str) -> Result<&mut PackSet, StoreError> {
        pack_set::check_name(instance)?;
        if !self.pack_sets.contains_key(instance) {
            self.disk.create_folder(instance)?;
            self.disk.sync_folder("")?;
        }
        Ok(self.pack_sets.entry(instance.to_owned()).or_insert_with(|| PackSet::new(instance)))
    }

    /// Refuses a write that would exceed the quota.
    pub(crate) fn check_quota(&self, needed_bytes: u64) -> Result<(), StoreError> {
        let (used_bytes, quota_bytes) = (self.used_bytes(), self.config.quota_bytes);
        if used_bytes.saturating_add(needed_bytes) > quota_bytes {
            return Err(StoreError::Quota { needed_bytes, used_bytes, quota_bytes });
        }
        Ok(())
    }

    /// Fails if a different state is stored under this checkpoint id.
    pub(crate) fn check_conflict(
        &self,
        instance: &str,
        ckpt: CkptId,
        offered: ManifestHash,
    ) -> Result<(), StoreError> {
        let stored = self.pack_sets.get(instance).and_then(|pack_set| pack_set.hash_of(ckpt));
        match stored.filter(|stored| *stored != offered) {
            None => Ok(()),
            Some(stored) => {
                let instance = instance.to_owned();
                Err(StoreError::StateConflict { instance, ckpt, stored, offered })
            }
        }
    }

    /// The headers of an instance's unfinished transfers, for resuming after a restart: open a
    /// [`crate::receive::Receiver`] with one and ask it what is missing.
    pub fn unfinished(&self, instance: &str) -> Result<Vec<TransferHeader>, StoreError> {
        let Some(pack_set) = self.pack_sets.get(instance) else { return Ok(Vec::new()) };
        let mut all = Vec::new();
        for id in pack_set.incoming.keys() {
            all.extend(TransferHeader::open(incoming::read_head(
                &self.disk,
                &pack_set.head_path(*id),
            )?));
        }
        Ok(all)
    }

    /// Counts a transfer's bytes against the quota, and protects its ancestor from garbage collection.
    pub(crate) fn add_transfer(&mut self, instance: &str, id: TransferId, incoming: Incoming) {
        if let Some(pack_set) = self.pack_sets.get_mut(instance) {
            pack_set.incoming.insert(id, incoming);
        }
    }

    /// Removes the files of an instance's transfers. A leftover file does no harm, so nothing is synced.
    pub(crate) fn drop_transfers(&mut self, instance: &str) -> Result<(), StoreError> {
        let Some(pack_set) = self.pack_sets.get_mut(instance) else { return Ok(()) };
        for id in std::mem::take(&mut pack_set.incoming).into_keys() {
            self.disk.remove(&pack_set.part_path(id))?;
            self.disk.remove(&pack_set.head_path(id))?;
        }
        Ok(())
    }

    fn pack_set(&self, instance: &str, ckpt: CkptId) -> Result<&PackSet, StoreError> {
        self.pack_sets.get(instance).ok_or_else(|| unknown(instance, ckpt))
    }
}

fn unknown(instance: &str, ckpt: CkptId) -> StoreError {
    StoreError::UnknownState { instance: instance.to_owned(), ckpt }
}

/// Reads chunks of one instance, each verified. See [`Store::chunks`].
#[derive(Debug)]
pub struct StoreChunks<'a> {
    store: &'a Store,
    instance: &'a str,
    open: RefCell<BTreeMap<u64, DiskFile>>,
}

impl ChunkSource for StoreChunks<'_> {
    fn read_chunk(&self, id: &ChunkId) -> Result<Vec<u8>, StoreError> {
        let missing = StoreError::ChunkMissing { id: *id };
        let pack_set = self.store.pack_sets.get(self.instance).ok_or(missing)?;
        pack_set.read_chunk(&self.store.disk, &mut self.open.borrow_mut(), id)
    }
}
