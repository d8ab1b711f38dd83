//! The stores of one board.
//!
//! As in the real driver (its `StoreWorker`), there is one store for each instance. A store opens at its first use and
//! when the agent starts, and closes with the agent. When the agent ends during a write, a random part of the write is
//! done. `World` decides how long a transfer takes.
//!
//! There are two kinds of store, and all stores of a run are of one kind. `bytes` is the production store on
//! a simulated disk. Its states are about a thousand real bytes each, so deltas, deduplication, compression,
//! verification and garbage collection all run. `names` only remembers which states exist. It costs nothing,
//! so most random runs use it.

mod bytes;
mod content;
mod names;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use hedgerow_core::service::order::Instance;
use hedgerow_core::state::holdings::Held;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_replication::transfer::TransferError;
use hedgerow_replication::vfs::Loss;
use hedgerow_replication::{ManifestHash, Transfer};
use serde::{Deserialize, Serialize};

pub(crate) use self::bytes::{Bytes, Frame, Sending, checkpoint_id, ckpt};
use self::names::Names;
use crate::seed::{Purpose, Stream};
use crate::service::{Found, Point};

/// The name of `Stores` in earlier releases.
#[doc(hidden)]
pub use self::Stores as Shelves;

/// The kind of store that the boards of a run have.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum States {
    /// The production store.
    #[default]
    Bytes,
    /// Only the names of states.
    Names,
}

/// The stores of one board, one for each instance.
#[derive(Debug)]
pub struct Stores {
    states: States,
    stores: BTreeMap<Instance, Box<dyn InstanceStore>>,
    /// The disk has no space.
    full: bool,
    /// The syncs that fail at present.
    failing: Option<Syncs>,
    /// Random numbers for the effects of crashes and for flipped bits.
    rng: Stream,
}

/// Syncs of a store that fail.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Syncs {
    /// All syncs.
    All,
    /// Only syncs of folders, which make names durable.
    Names,
}

/// A state in transit that is not sent frame by frame: in the format of older boards, or as a name.
#[derive(Debug)]
pub enum Packed {
    /// Its bytes.
    Bytes(Transfer),
    /// The name of the state and its content.
    Names(CheckpointId, Point),
}

/// A state in the image of a card.
#[derive(Clone, Debug)]
pub(crate) struct ImagedState {
    pub(crate) instance: Instance,
    pub(crate) id: CheckpointId,
    pub(crate) point: Point,
    /// The hash of a state covers its ancestor, which the store may have removed.
    ancestor: Option<ManifestHash>,
}

/// The store of one instance. Its errors and the order of its steps are those of the production store.
trait InstanceStore: Debug {
    /// The complete states, as far as the agent knows.
    fn listed(&self) -> &BTreeSet<CheckpointId>;
    fn read(&self, id: CheckpointId) -> Found;
    /// Whether a state is intact: the content of the disk can really be read.
    fn is_sound(&self, id: CheckpointId) -> bool;
    fn begin_capture(&mut self, id: CheckpointId, point: Point);
    fn capture(&mut self, id: CheckpointId, point: Point) -> Result<(), TransferError>;
    /// Forgets all states except these. There is at least one.
    fn keep(&mut self, states: &[CheckpointId]) -> Result<(), TransferError>;
    fn forget(&mut self) -> Result<(), TransferError>;
    fn wants(&mut self) -> Vec<ManifestHash>;
    fn pack(&mut self, id: CheckpointId, theirs: &[ManifestHash]) -> Result<Packed, TransferError>;
    fn condemn(&mut self, id: CheckpointId) -> Result<Vec<CheckpointId>, TransferError>;
    fn receive(&mut self, packed: &Packed, count: usize) -> Result<(), TransferError>;
    fn finish(&mut self) -> Result<(), TransferError>;
    fn open(&mut self) -> Result<(), TransferError>;
    /// The agent ends during its write. The kernel still runs.
    fn crash_during_write(&mut self, rng: &mut Stream);
    /// The board loses power.
    fn lose_power(&mut self, _loss: Loss) {}
    fn ancestor(&self, _id: CheckpointId) -> Option<ManifestHash> {
        None
    }
    /// Sets the ancestor that the next capture names.
    fn set_next_ancestor(&mut self, _ancestor: Option<ManifestHash>) {}
    fn set_full(&self, _full: bool) {}
    fn fail_syncs(&self, _which: Option<Syncs>) {}
    fn rot(&mut self, _draws: &mut Stream) {}
    fn has_stopped(&self) -> bool {
        false
    }
    fn is_damaged(&self) -> bool {
        false
    }
    fn production(&mut self) -> Option<&mut Bytes> {
        None
    }
}

impl Packed {
    /// The number of its segments.
    pub fn count(&self) -> usize {
        match self {
            Self::Bytes(transfer) => transfer.segments.len(),
            Self::Names(..) => 1,
        }
    }
}

impl Stores {
    /// Empty stores.
    pub fn new(states: States, seed: u64, board: u64) -> Self {
        let rng = Stream::new(seed, Purpose::Platter, board, 0);
        Self { states, stores: BTreeMap::new(), full: false, failing: None, rng }
    }

    /// Opens every store for an agent that starts, and returns the complete states. A store that cannot be
    /// opened is moved aside and replaced by an empty one. The second value is true if this happened.
    pub fn open(&mut self) -> (Held, bool) {
        let mut was_replaced = false;
        for store in self.stores.values_mut() {
            store.fail_syncs(self.failing);
            if store.open().is_err() {
                was_replaced = true;
                *store = fresh(self.states, &mut self.rng, self.full);
                store.fail_syncs(self.failing);
                // If this fails too, the store is opened when it is next used.
                let _ = store.open();
            }
        }
        (self.held(), was_replaced)
    }

    /// Whether a store has parts that cannot be read.
    pub fn is_damaged(&self) -> bool {
        self.stores.values().any(|store| store.is_damaged())
    }

    /// Whether a store has stopped, and writes nothing until it is opened again.
    pub fn has_stopped(&self) -> bool {
        self.stores.values().any(|store| store.has_stopped())
    }

    /// Whether some syncs fail at present.
    pub fn syncs_fail(&self) -> bool {
        self.failing.is_some()
    }

    /// The agent has ended. A random part of its last write was done.
    pub fn close(&mut self) {
        for store in self.stores.values_mut() {
            store.crash_during_write(&mut self.rng);
        }
    }

    /// The board has lost power after the agent ended. Some unsynced data is lost.
    pub fn cut_power(&mut self) {
        for store in self.stores.values_mut() {
            store.lose_power(self.rng.pick(&[Loss::Whole, Loss::TornPrefix, Loss::Sectors]));
        }
    }

    /// Fills the disk, or frees space again.
    pub fn set_full(&mut self, full: bool) {
        self.full = full;
        self.stores.values().for_each(|store| store.set_full(full));
    }

    /// Makes these syncs fail from now on, or none.
    pub fn fail_syncs(&mut self, which: Option<Syncs>) {
        self.failing = which;
        self.stores.values().for_each(|store| store.fail_syncs(which));
    }

    /// Flips bits in every file of every store. Returns the states that cannot be read any more.
    pub fn rot(&mut self) -> Vec<(Instance, CheckpointId)> {
        let mut lost = Vec::new();
        for (instance, store) in &mut self.stores {
            store.rot(&mut self.rng);
            let damaged = store.listed().iter().filter(|id| !store.is_sound(**id));
            lost.extend(damaged.map(|id| (instance.clone(), *id)));
        }
        lost
    }

    /// Every complete state, as far as the agent knows.
    pub fn held(&self) -> Held {
        let some = self.stores.iter().filter(|(_, store)| !store.listed().is_empty());
        some.map(|(instance, store)| (instance.clone(), store.listed().clone())).collect()
    }

    /// Every state that can be read.
    pub(crate) fn image(&self) -> Vec<ImagedState> {
        let mut states = Vec::new();
        for (instance, store) in &self.stores {
            for &id in store.listed() {
                if let Found::State(point) = store.read(id) {
                    let (instance, ancestor) = (instance.clone(), store.ancestor(id));
                    states.push(ImagedState { instance, id, point, ancestor });
                }
            }
        }
        states
    }

    /// Stores a state of an image with its original hash.
    pub(crate) fn put_back(&mut self, state: &ImagedState) -> Result<(), TransferError> {
        let store = self.store(&state.instance);
        store.set_next_ancestor(state.ancestor);
        store.capture(state.id, state.point)
    }

    /// The states of an instance, oldest first.
    pub fn ids(&self, instance: &Instance) -> impl DoubleEndedIterator<Item = CheckpointId> {
        let store = self.stores.get(instance).into_iter();
        store.flat_map(|store| store.listed().iter().copied())
    }

    /// Whether the store has a state of this instance.
    pub fn has_any(&self, instance: &Instance) -> bool {
        self.ids(instance).next().is_some()
    }

    /// Whether there is no state at all.
    pub fn is_empty(&self) -> bool {
        self.stores.values().all(|store| store.listed().is_empty())
    }

    /// Reads a state.
    pub fn read(&self, instance: &Instance, id: CheckpointId) -> Found {
        match self.stores.get(instance) {
            Some(store) => store.read(id),
            None => Found::Nothing("there is no store of it".to_owned()),
        }
    }

    /// Whether a state is intact, so that it can be read.
    pub fn is_sound(&self, instance: &Instance, id: CheckpointId) -> bool {
        self.stores.get(instance).is_some_and(|store| store.is_sound(id))
    }

    /// A state was read from its service, and waits for the disk.
    pub fn begin_capture(&mut self, instance: &Instance, id: CheckpointId, point: Point) {
        self.store(instance).begin_capture(id, point);
    }

    /// Makes a captured state durable.
    ///
    /// # Errors
    /// A disk operation fails, or the store has stopped. Then the capture does not count.
    pub fn capture(
        &mut self,
        instance: &Instance,
        id: CheckpointId,
        point: Point,
    ) -> Result<(), TransferError> {
        self.store(instance).capture(id, point)
    }

    /// Forgets all states except these and those that the store always keeps.
    ///
    /// # Errors
    /// A disk operation fails. Old states stay.
    pub fn keep(
        &mut self,
        instance: &Instance,
        states: &[CheckpointId],
    ) -> Result<(), TransferError> {
        if !self.stores.contains_key(instance) {
            return Ok(());
        }
        let store = self.store(instance);
        if !states.is_empty() {
            return store.keep(states);
        }
        store.forget()?;
        self.stores.remove(instance);
        Ok(())
    }

    /// The hashes of the states that this board already has. A fetch sends them, so that the peer can choose a base.
    pub fn wants(&mut self, instance: &Instance) -> Vec<ManifestHash> {
        self.store(instance).wants()
    }

    /// The production store of an instance, which sends and receives deltas. `None` for stores of names.
    pub(crate) fn production(&mut self, instance: &Instance) -> Option<&mut Bytes> {
        self.store(instance).production()
    }

    /// No board may fetch this instance, so its index of moved content is freed.
    pub(crate) fn stop_serving(&mut self, instance: &Instance) {
        if let Some(store) = self.stores.get_mut(instance).and_then(|store| store.production()) {
            store.drop_index();
        }
    }

    /// Packs a state in the format of older boards, as the difference to the newest state that both sides have.
    ///
    /// # Errors
    /// The state is not here, or is damaged.
    pub fn pack(
        &mut self,
        instance: &Instance,
        id: CheckpointId,
        theirs: &[ManifestHash],
    ) -> Result<Packed, TransferError> {
        self.store(instance).pack(id, theirs)
    }

    /// Removes a state that cannot be read. Returns the states that no longer exist.
    ///
    /// # Errors
    /// A disk operation fails.
    pub fn condemn(
        &mut self,
        instance: &Instance,
        id: CheckpointId,
    ) -> Result<Vec<CheckpointId>, TransferError> {
        self.store(instance).condemn(id)
    }

    /// Stores the first `count` segments of a packed state, as far as they are missing.
    ///
    /// # Errors
    /// A disk operation fails, or the transfer does not fit the states here.
    pub fn receive(
        &mut self,
        instance: &Instance,
        packed: &Packed,
        count: usize,
    ) -> Result<(), TransferError> {
        self.store(instance).receive(packed, count)
    }

    /// Verifies a received state and makes it durable. The board may confirm it only after this has
    /// succeeded.
    ///
    /// # Errors
    /// A disk operation fails, or the received data is wrong.
    pub fn finish(&mut self, instance: &Instance) -> Result<(), TransferError> {
        self.store(instance).finish()
    }

    /// The store of an instance. It is made at its first use.
    fn store(&mut self, instance: &Instance) -> &mut dyn InstanceStore {
        let Self { states, stores, full, failing, rng } = self;
        let new = || fresh(*states, rng, *full);
        let store = stores.entry(instance.clone()).or_insert_with(new);
        store.fail_syncs(*failing);
        &mut **store
    }
}

/// An empty store.
fn fresh(states: States, rng: &mut Stream, full: bool) -> Box<dyn InstanceStore> {
    match states {
        States::Bytes => Box::new(Bytes::new(rng.bits(), full)),
        States::Names => Box::new(Names::default()),
    }
}

#[cfg(test)]
mod tests {
    use hedgerow_core::base::id::Epoch;

    use super::*;

    #[test]
    fn an_image_keeps_the_hashes_of_its_states() {
        let instance = crate::service::instance("kv");
        let [mut original, mut copy] = [0, 1].map(|board| Stores::new(States::Bytes, 1, board));
        for seq in 1..=4 {
            let id = CheckpointId { epoch: Epoch(1), seq };
            original.capture(&instance, id, Point { run: 0, writes: seq }).unwrap();
            // The first capture after a restart has no ancestor.
            if seq % 2 == 0 {
                original.close();
            }
        }
        for state in original.image() {
            copy.put_back(&state).unwrap();
        }
        assert_eq!(copy.wants(&instance).len(), 4);
        assert_eq!(copy.wants(&instance), original.wants(&instance));
    }
}
