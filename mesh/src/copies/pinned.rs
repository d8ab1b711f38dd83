//! Pins a state, so that its store keeps it while it is read (rule `lent-states-stay`).

use std::sync::{Arc, Weak};

use hedgerow_core::state::table::CheckpointId;
use hedgerow_replication::SealedManifest;
use hedgerow_replication::chunk::ChunkSource;
use hedgerow_replication::manifest::{Entry, Kind, Manifest};
use hedgerow_replication::path::RelPath;
use hedgerow_replication::store::StoreError;

use super::store_worker::{Queue, STATES, StoreWorker, StoreWorkerError, ckpt, to_checkpoint_id};

/// Keeps a state in its store until it is dropped.
#[derive(Debug)]
pub(crate) struct Pin(#[expect(dead_code, reason = "the store watches it")] Arc<()>);

/// The states of one store that have a [`Pin`], or had one.
#[derive(Debug, Default)]
pub(super) struct Pins(Vec<(CheckpointId, Weak<()>)>);

/// A pinned state that can be read.
#[derive(Debug)]
pub(crate) struct PinnedState {
    pub(crate) manifest: SealedManifest,
    /// When the state was stored here, unix seconds.
    pub(crate) at: Option<u64>,
    queue: Queue,
    _pin: Pin,
}

impl Pins {
    pub(super) fn add(&mut self, id: CheckpointId) -> Pin {
        let pin = Arc::new(());
        self.0.retain(|(_, pin)| pin.strong_count() > 0);
        self.0.push((id, Arc::downgrade(&pin)));
        Pin(pin)
    }

    pub(super) fn states(&self) -> impl Iterator<Item = CheckpointId> {
        self.0.iter().filter(|(_, pin)| pin.strong_count() > 0).map(|(id, _)| *id)
    }
}

impl StoreWorker {
    /// Pins the wanted state, or by default the state with the highest id. None: the state is not here. `queue` is the
    /// queue of this store.
    pub(crate) fn pin_state(
        &mut self,
        wanted: Option<CheckpointId>,
        queue: Queue,
    ) -> Result<Option<PinnedState>, StoreWorkerError> {
        let is_wanted = |id: &CheckpointId| wanted.is_none_or(|wanted| wanted == *id);
        let undo = wanted.and_then(|id| self.catalog().find(id).copied());
        let stored = self.stored_states()?.into_iter().rfind(is_wanted);
        let Some(id) = stored.or(undo.map(|it| it.id)) else { return Ok(None) };
        let at = self.dates().into_iter().find(|(of, _)| *of == id).map(|(_, at)| at);
        let at = at.or(undo.map(|it| it.at));
        let manifest = self.read(id, |store| store.manifest(STATES, ckpt(id)))?;
        Ok(Some(PinnedState { manifest, at, queue, _pin: self.pins.add(id) }))
    }

    /// Reads a part of a state. If that is damaged, the store forgets the state (rule `rot-is-told`).
    fn read<T>(
        &mut self,
        id: CheckpointId,
        read: impl FnOnce(&hedgerow_replication::Store) -> Result<T, StoreError>,
    ) -> Result<T, StoreWorkerError> {
        let read = read(self.store()?);
        if read.as_ref().is_err_and(StoreError::is_loss) {
            self.discard_damaged(id)?;
        }
        Ok(read?)
    }
}

impl PinnedState {
    /// Reads chunks, as one job of the store.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&dyn ChunkSource) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreWorkerError> {
        let id = to_checkpoint_id(self.manifest.ckpt);
        self.queue.run(move |worker| worker.read(id, |store| read(&store.chunks(STATES)))).await?
    }
}

/// One folder of a state as a state of its own. None: there is no such folder.
pub(crate) fn volume_of(state: &SealedManifest, volume: &str) -> Option<SealedManifest> {
    let top = state.entry(&RelPath::new(volume).ok()?).filter(|it| it.kind == Kind::Folder)?;
    let start = format!("{volume}/");
    let inside =
        |path: &RelPath| RelPath::new(path.as_bytes().strip_prefix(start.as_bytes())?).ok();
    let entries = state.entries.iter().filter_map(|entry| {
        let path = inside(&entry.path)?;
        let Kind::HardLink(first) = &entry.kind else {
            return Some(Entry { path, ..entry.clone() });
        };
        Some(match inside(first) {
            Some(first) => Entry { path, meta: entry.meta.clone(), kind: Kind::HardLink(first) },
            None => Entry { path, ..state.entry(first)?.clone() },
        })
    });
    let mut part = Manifest::clone(state);
    (part.root, part.entries) = (top.meta.clone(), entries.collect());
    part.seal().ok()
}
