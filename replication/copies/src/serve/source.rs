//! The source of a delta: the store, or states in place for a receiver that knows only manifests.

use std::cell::RefCell;
use std::collections::BTreeMap;

use hedgerow_core::state::table::CheckpointId;
use hedgerow_replication::chunk::ChunkSource;
use hedgerow_replication::delta::{Encoder, Index};
use hedgerow_replication::store::StoreError;
use hedgerow_replication::{ChunkId, SealedManifest};
use hedgerow_volume::volume::Slot;

use super::{PackError, states_of};
use crate::layout::STATES;
use crate::messages::Want;
use crate::worker::StoreWorker;

/// The slots of the chunks of each state in place that a delta reads.
#[derive(Default)]
pub(super) struct Source(Vec<(CheckpointId, BTreeMap<ChunkId, Slot>)>);

struct Chunks<'a> {
    source: &'a Source,
    worker: RefCell<&'a mut StoreWorker>,
}

impl Source {
    /// Begins the delta from the newest state that both boards have.
    pub(super) fn open(
        worker: &mut StoreWorker,
        want: &Want,
    ) -> Result<(Self, Encoder), PackError> {
        let mut source = Self::default();
        let (new, old) = if worker.storage.in_place().kept_root(want.id)?.is_some() {
            let new = source.add(worker, want.id)?;
            let stored = worker.storage.stored_states()?;
            let common = want.held.iter().rfind(|it| it.id != want.id && stored.contains(&it.id));
            let old = common.and_then(|held| {
                source.add(worker, held.id).ok().filter(|it| it.hash().0 == held.hash)
            });
            (new, old)
        } else {
            states_of(worker.storage.manifests.store()?, want)?
        };
        Ok((source, Encoder::new(&new, old.as_ref())))
    }

    /// Calls `read` with the index of moved content and the chunks.
    pub(super) fn read<T>(
        &self,
        worker: &mut StoreWorker,
        read: impl FnOnce(&mut Index, &dyn ChunkSource) -> T,
    ) -> Result<T, PackError> {
        if self.0.is_empty() {
            let (store, index) = worker.storage.manifests.store_and_index()?;
            return Ok(read(index, &store.chunks(STATES)));
        }
        let mut index = std::mem::take(&mut worker.storage.manifests.index);
        let result = read(&mut index, &Chunks { source: self, worker: RefCell::new(&mut *worker) });
        worker.storage.manifests.index = index;
        Ok(result)
    }

    fn add(
        &mut self,
        worker: &mut StoreWorker,
        id: CheckpointId,
    ) -> Result<SealedManifest, PackError> {
        let (manifest, slots) =
            worker.storage.state(id)?.to_manifest()?.ok_or(PackError::NeedsInPlace)?;
        self.0.push((id, slots));
        Ok(manifest)
    }
}

impl ChunkSource for Chunks<'_> {
    /// After an error the state is checked, so it is discarded only if it is damaged.
    fn read_chunk(&self, id: &ChunkId) -> Result<Vec<u8>, StoreError> {
        let mut worker = self.worker.borrow_mut();
        let found = self.source.0.iter().find_map(|(state, slots)| {
            let (slot, root) =
                (*slots.get(id)?, worker.storage.in_place().kept_root(*state).ok()??);
            worker.storage.in_place().read_slots(&root, &[slot]).ok()?.pop()
        });
        found.ok_or(StoreError::ChunkMissing { id: *id })
    }
}
