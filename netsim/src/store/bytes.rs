//! The production store of one instance on one board, on a disk of its own.
//!
//! [`delta`] copies states between boards of the present release. This file has the format of older boards.

mod delta;

use std::collections::BTreeSet;
use std::sync::Arc;

use hedgerow_core::base::id::Epoch;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_replication::delta::{DeltaReceiver, Index};
use hedgerow_replication::manifest::{Manifest, ManifestBuilder, Meta};
use hedgerow_replication::store::StoreError;
use hedgerow_replication::transfer::TransferError;
use hedgerow_replication::vfs::{Loss, MemVfs, Vfs};
use hedgerow_replication::{
    Ancestor, CkptId, Layer, ManifestHash, Receiver, Store, StoreConfig, Transfer,
};

pub(crate) use self::delta::{Frame, Sending};
use super::{InstanceStore, Packed, Syncs, content};
use crate::seed::{Purpose, Stream};
use crate::service::{Found, Point};

/// The name of the only instance in each store.
const INSTANCE: &str = "states";
/// Page size of simulated boards.
const PAGE_BYTES: u32 = 4096;
/// The level of zstd: the fastest one, because the size does not matter here.
const LEVEL: i32 = 1;
/// The most changes of the disk that are needed to make a state durable.
const STEPS_MAX: u64 = 12;
/// Bits that flip in each file.
const FLIPS: u64 = 4;

/// A production store on a simulated disk.
#[derive(Debug)]
pub(crate) struct Bytes {
    disk: MemVfs,
    store: Option<Store>,
    /// The complete states, as far as the agent knows.
    listed: BTreeSet<CheckpointId>,
    /// A capture that waits for the disk.
    capturing: Option<(CheckpointId, Point)>,
    /// A state that is arriving, or waits for the disk.
    receiving: Option<Receiving>,
    /// Finds moved content for the deltas of the current process.
    index: Index,
    /// Random numbers for the compression effort and the length of frames.
    rng: Stream,
    /// See [`Bytes::failed_deltas`].
    failed_deltas: u32,
    /// The last capture of the current process.
    previous: Option<ManifestHash>,
    /// A delta did not match its base state, so full states are fetched until one is stored.
    without_ancestor: bool,
    /// A sync has failed. The store writes nothing until it is opened again.
    stopped: bool,
    /// Bits of the store have flipped.
    corrupted: bool,
}

/// The receiver of a state, in either format.
#[derive(Debug)]
enum Receiving {
    Frames(DeltaReceiver),
    Segments(Receiver),
}

impl Bytes {
    /// An empty store. `seed` decides the effects of crashes.
    pub(super) fn new(seed: u64, full: bool) -> Self {
        let store = Self {
            disk: MemVfs::new(seed),
            store: None,
            listed: BTreeSet::new(),
            capturing: None,
            receiving: None,
            index: Index::default(),
            rng: Stream::new(seed, Purpose::Platter, 0, 1),
            failed_deltas: 0,
            previous: None,
            without_ancestor: false,
            stopped: false,
            corrupted: false,
        };
        store.set_full(full);
        store
    }

    /// Captures a state: chunks, manifest, sync. Known chunks are not written again.
    fn write(&mut self, id: CheckpointId, point: Point) -> Result<(), TransferError> {
        let previous = self.previous;
        let store = self.store()?;
        let mut draft = store.begin(INSTANCE)?;
        let mut builder = ManifestBuilder::new(ckpt(id), Layer::Instance, PAGE_BYTES);
        if let Some(previous) = previous {
            builder = builder.ancestor(previous);
        }
        for (path, bytes) in content::files(point) {
            builder.file(path, Meta::default(), &bytes, &mut draft)?;
        }
        let state = builder.seal()?;
        let durable = draft.commit(&state)?;
        self.previous = Some(durable.hash());
        Ok(())
    }

    /// Reads from a stored state, and changes nothing.
    fn inspect<T>(
        &self,
        id: CheckpointId,
        read: impl FnOnce(&Manifest, &Store) -> T,
    ) -> Result<T, StoreError> {
        let store = match &self.store {
            Some(store) => store,
            // Opening a store changes file names, so a reader opens a copy.
            None => &Store::open(Arc::new(self.disk.copied()), StoreConfig::default())?,
        };
        let state = store.manifest(INSTANCE, ckpt(id))?;
        Ok(read(&state, store))
    }

    /// The store. Opens it if necessary.
    fn store(&mut self) -> Result<&mut Store, StoreError> {
        self.store_and_index().map(|(store, _)| store)
    }

    fn store_and_index(&mut self) -> Result<(&mut Store, &mut Index), StoreError> {
        let store = match self.store.take() {
            Some(store) => store,
            None => Store::open(Arc::new(self.disk.clone()), StoreConfig::default())?,
        };
        Ok((self.store.insert(store), &mut self.index))
    }

    fn track<T>(&mut self, done: Result<T, impl Into<TransferError>>) -> Result<T, TransferError> {
        let done = done.map_err(Into::into);
        self.refresh_status(match &done {
            Err(TransferError::Store(error)) => Some(error),
            _ => None,
        });
        done
    }

    /// Records what the store holds after an action, and whether it has stopped.
    fn refresh_status(&mut self, error: Option<&StoreError>) {
        if let Some(store) = &self.store {
            let states = store.states(INSTANCE);
            self.listed = states.iter().map(|state| checkpoint_id(state.ckpt)).collect();
        }
        if let Some(error) = error {
            let failed = matches!(error, StoreError::Io { doing: "sync", .. });
            self.stopped |= failed || matches!(error, StoreError::Stopped);
        }
    }
}

impl InstanceStore for Bytes {
    fn production(&mut self) -> Option<&mut Bytes> {
        Some(self)
    }

    fn set_full(&self, full: bool) {
        self.disk.set_capacity_bytes(if full { 0 } else { u64::MAX });
    }

    /// Makes the next such sync fail, or none.
    fn fail_syncs(&self, which: Option<Syncs>) {
        match which {
            None => self.disk.fail_sync_at_step(u64::MAX),
            Some(Syncs::All) => self.disk.fail_sync_at_step(self.disk.steps()),
            Some(Syncs::Names) => self.disk.fail_folder_sync_at_step(self.disk.steps()),
        }
    }

    fn has_stopped(&self) -> bool {
        self.stopped
    }

    fn is_damaged(&self) -> bool {
        self.store.as_ref().is_some_and(|store| !store.report().damaged.is_empty())
    }

    fn listed(&self) -> &BTreeSet<CheckpointId> {
        &self.listed
    }

    /// Opens the store, and lists the complete states.
    fn open(&mut self) -> Result<(), TransferError> {
        (self.store, self.stopped) = (None, false);
        self.listed.clear();
        let opened = self.store().map(drop);
        self.track(opened)
    }

    /// The agent ends during its write. The kernel still runs.
    fn crash_during_write(&mut self, rng: &mut Stream) {
        let last = self.disk.steps() + rng.below(STEPS_MAX);
        self.disk.crash_before_step(last);
        if let Some((id, point)) = self.capturing.take() {
            let _ = self.write(id, point);
        }
        match (self.receiving.take(), &mut self.store) {
            (Some(Receiving::Frames(receiver)), Some(store)) => _ = receiver.finish(store),
            (Some(Receiving::Segments(mut receiver)), Some(store)) => _ = receiver.finish(store),
            _ => {}
        }
        (self.store, self.previous, self.without_ancestor) = (None, None, false);
        (self.stopped, self.failed_deltas) = (false, 0);
        self.drop_index();
        self.disk.crash(Loss::Nothing);
    }

    /// The board loses power.
    fn lose_power(&mut self, loss: Loss) {
        self.disk.crash(loss);
    }

    /// Flips some bits in each file.
    fn rot(&mut self, rng: &mut Stream) {
        for found in self.disk.list(INSTANCE).unwrap_or_default() {
            for _ in 0..FLIPS {
                let (byte, bit) = (rng.below(found.len_bytes.max(1)), rng.below(8) as u8);
                self.disk.flip_bit(&format!("{INSTANCE}/{}", found.name), byte, bit);
                (self.corrupted, self.failed_deltas) = (true, 0);
            }
        }
    }

    fn read(&self, id: CheckpointId) -> Found {
        self.inspect(id, |state, store| content::read(state, &store.chunks(INSTANCE)))
            .unwrap_or_else(|error| Found::Nothing(error.to_string()))
    }

    fn ancestor(&self, id: CheckpointId) -> Option<ManifestHash> {
        self.inspect(id, |state, _| state.ancestor).ok().flatten()
    }

    fn set_next_ancestor(&mut self, ancestor: Option<ManifestHash>) {
        self.previous = ancestor;
    }

    /// Whether a state is intact: the content of the disk can be read.
    fn is_sound(&self, id: CheckpointId) -> bool {
        let is_intact = !self.corrupted && self.listed.contains(&id);
        is_intact || matches!(self.read(id), Found::State(_))
    }

    fn begin_capture(&mut self, id: CheckpointId, point: Point) {
        self.capturing = Some((id, point));
    }

    fn capture(&mut self, id: CheckpointId, point: Point) -> Result<(), TransferError> {
        self.capturing = None;
        let written = self.write(id, point);
        self.track(written)
    }

    fn keep(&mut self, states: &[CheckpointId]) -> Result<(), TransferError> {
        let pinned: Vec<CkptId> = states.iter().map(|id| ckpt(*id)).collect();
        let kept = self.store().and_then(|store| store.gc(INSTANCE, &pinned).map(drop));
        self.track(kept)
    }

    fn forget(&mut self) -> Result<(), TransferError> {
        let forgotten = self.store().and_then(|store| store.forget(INSTANCE));
        self.track(forgotten)
    }

    fn wants(&mut self) -> Vec<ManifestHash> {
        let without = self.without_ancestor;
        let states = self.store().map(|store| store.states(INSTANCE)).unwrap_or_default();
        if without { Vec::new() } else { states.iter().map(|state| state.hash).collect() }
    }

    fn pack(&mut self, id: CheckpointId, theirs: &[ManifestHash]) -> Result<Packed, TransferError> {
        let store = self.store()?;
        let (state, old) =
            store.state_and_ancestor(INSTANCE, ckpt(id), |hash| theirs.contains(hash))?;
        let chunks = store.chunks(INSTANCE);
        let ancestor = old.as_ref().map(|manifest| Ancestor { manifest, chunks: &chunks });
        let packed = match Transfer::encode(&state, &chunks, ancestor, LEVEL) {
            // The ancestor is damaged on this board, but the wanted state may be intact.
            Err(TransferError::Store(_)) if ancestor.is_some() => {
                Transfer::encode(&state, &chunks, None, LEVEL)
            }
            other => other,
        };
        Ok(Packed::Bytes(packed?))
    }

    fn condemn(&mut self, id: CheckpointId) -> Result<Vec<CheckpointId>, TransferError> {
        self.previous = None;
        let lost = self.store().and_then(|store| store.condemn(INSTANCE, ckpt(id)));
        Ok(self.track(lost)?.into_iter().map(checkpoint_id).collect())
    }

    fn receive(&mut self, packed: &Packed, count: usize) -> Result<(), TransferError> {
        self.receiving = None;
        let Packed::Bytes(packed) = packed else {
            return Err(TransferError::Header { why: "it is of another kind of store" });
        };
        let header = packed.header.bytes();
        let opened = Receiver::open(self.store()?, INSTANCE, header);
        self.without_ancestor |= matches!(opened, Err(TransferError::AncestorMissing { .. }));
        let received = opened.and_then(|mut receiver| {
            let missing: Vec<u32> = receiver.missing().collect();
            for index in missing.into_iter().take(count) {
                receiver.accept(index, &packed.segments[index as usize])?;
            }
            self.receiving = Some(Receiving::Segments(receiver));
            Ok(())
        });
        self.track(received)
    }

    fn finish(&mut self) -> Result<(), TransferError> {
        let Some(Receiving::Segments(mut receiver)) = self.receiving.take() else {
            return Err(TransferError::Unfinished { missing: 0 });
        };
        let store = self.store()?;
        let finished = receiver.finish(store).map(drop);
        match finished {
            Ok(()) => (self.without_ancestor, self.failed_deltas) = (false, 0),
            // A segment that this disk has damaged is fetched again.
            Err(TransferError::CorruptSegment { .. }) => {}
            // The next attempt cannot use the received data, and should not use the same ancestor.
            Err(_) => {
                let _ = receiver.abandon(store);
                self.without_ancestor = true;
            }
        }
        self.track(finished)
    }
}

/// The name of a state in the store.
pub(crate) fn ckpt(id: CheckpointId) -> CkptId {
    CkptId { epoch: id.epoch.0, seq: id.seq }
}

/// The name of a state in the node.
pub(crate) fn checkpoint_id(ckpt: CkptId) -> CheckpointId {
    CheckpointId { epoch: Epoch(ckpt.epoch), seq: ckpt.seq }
}
