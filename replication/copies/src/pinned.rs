//! Gives a reader a state of either kind, part by part. Its store keeps it meanwhile.

use hedgerow_core::state::table::CheckpointId;
use hedgerow_replication::chunk::ChunkSource as _;
use hedgerow_replication::manifest::{Entry, Kind, Manifest};
use hedgerow_replication::path::RelPath;
use hedgerow_replication::store::StoreError;
use hedgerow_replication::{ChunkId, SealedManifest};
use hedgerow_sys::tasks::spawn_blocking;
use hedgerow_volume::parts::{Part, Parts, Slots};
use hedgerow_volume::volume::Slot;

use super::state::State;
use crate::error::StorageError;
use crate::in_place::states::for_each_batch;
use crate::kept::pins::Pin;
use crate::layout::STATES;
use crate::progress::Phase;
use crate::queue::Queue;
use crate::state::ckpt;
use crate::storage::Storage;

/// A pinned state that can be read.
#[derive(Debug)]
pub struct PinnedState {
    state: State,
    /// When the state was stored here, unix seconds.
    pub at: Option<u64>,
    queue: Queue,
    _pin: Pin,
}

/// Makes one message of chunks.
type Encode = fn(&[Vec<u8>]) -> Result<Vec<u8>, StoreError>;

/// One part of a pinned state.
pub struct Offer {
    pub part: Part,
    /// Where its chunks are in a volume.
    slots: Slots,
    rest: Option<Parts>,
}

/// Why a pinned state is not offered.
pub enum NotOffered {
    /// The state lacks the folder that is asked for.
    NoVolume,
    /// The reader takes only one part, and the state needs more.
    TooLarge,
}

impl Storage {
    /// Pins the wanted state, or by default the state with the highest id. None: the state is not here. `queue` is the
    /// queue of this store.
    pub fn pin_state(
        &mut self,
        wanted: Option<CheckpointId>,
        queue: Queue,
    ) -> Result<Option<PinnedState>, StorageError> {
        let is_wanted = |id: &CheckpointId| wanted.is_none_or(|wanted| wanted == *id);
        let undo = wanted.and_then(|id| self.catalog.undo_list().find(id).copied());
        let stored = self.stored_states()?.into_iter().rfind(is_wanted);
        let Some(id) = stored.or(undo.map(|it| it.id)) else { return Ok(None) };
        let at = self.dates().into_iter().find(|(of, _)| *of == id).map(|(_, at)| at);
        let at = at.or(undo.map(|it| it.at));
        let state = self.read(id, |storage| storage.state(id))?;
        Ok(Some(PinnedState { state, at, queue, _pin: self.catalog.pins.add(id) }))
    }

    /// Reads a part of a state. If that is damaged, the store forgets the state (rule `rot-is-told`).
    fn read<T>(
        &mut self,
        id: CheckpointId,
        read: impl FnOnce(&mut Self) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        let read = read(self);
        if read.as_ref().is_err_and(StorageError::is_loss) {
            self.discard_damaged(id)?;
        }
        read
    }
}

impl PinnedState {
    /// The first part of the state, or of its folder `volume`. Without `in_parts`, that must be the only part.
    pub async fn first_part(
        &self,
        volume: Option<String>,
        in_parts: bool,
    ) -> Result<Result<Offer, NotOffered>, StorageError> {
        let state = self.state.clone();
        self.list(move || first_part(&state, volume.as_deref(), in_parts)).await
    }

    /// The part after `last`. None: a manifest has the whole state.
    pub async fn next_part(&self, last: Offer) -> Result<Option<Offer>, StorageError> {
        let Offer { part, slots, rest } = last;
        // Only one part is in memory at a time.
        drop((part, slots));
        self.list(|| rest.map(next_part).transpose()).await
    }

    /// Reads chunks of a part, and gives them to `encode` on the store's thread.
    pub async fn read_chunks(
        &self,
        offer: &Offer,
        ids: Vec<ChunkId>,
        encode: Encode,
    ) -> Result<Vec<u8>, StorageError> {
        let state = self.state.clone();
        let slots: Vec<_> = ids.iter().filter_map(|id| offer.slots.get(id).copied()).collect();

        let read = move |storage: &mut Storage| {
            let chunks = match state {
                State::InPlace { root, .. } => storage.in_place().read_to_send(&root, &slots)?,
                State::Listed(_) => {
                    let store = storage.manifests.store()?.chunks(STATES);
                    ids.iter().map(|id| store.read_chunk(id)).collect::<Result<_, _>>()?
                }
            };
            Ok(encode(&chunks)?)
        };
        self.read(read).await
    }

    /// Reads the index beside the store's thread, so that no capture waits for it.
    async fn list<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> hedgerow_volume::Result<T> + Send + 'static,
    ) -> Result<T, StorageError> {
        match spawn_blocking(work).await.map_err(|_| self.queue.stuck())? {
            Ok(listed) => Ok(listed),
            Err(error) => self.read(|_| Err(error.into())).await,
        }
    }

    /// Reads, as one job of the store.
    async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&mut Storage) -> Result<T, StorageError> + Send + 'static,
    ) -> Result<T, StorageError> {
        let id = self.state.id();
        self.queue.run(move |worker| worker.storage.read(id, read)).await?
    }
}

fn first_part(
    state: &State,
    volume: Option<&str>,
    in_parts: bool,
) -> hedgerow_volume::Result<Result<Offer, NotOffered>> {
    let whole = match (state, volume) {
        (State::Listed(manifest), None) => Ok((manifest.clone(), Slots::new())),
        (State::Listed(manifest), Some(volume)) => {
            volume_of(manifest, volume).zip(Some(Slots::new())).ok_or(NotOffered::NoVolume)
        }
        (State::InPlace { id, root }, _) => {
            match Parts::new(root, ckpt(*id), volume.unwrap_or_default().as_bytes()) {
                Err(hedgerow_volume::Error::Invalid(_)) => Err(NotOffered::NoVolume),
                parts if in_parts => return next_part(parts?).map(Ok),
                parts => parts?.into_manifest()?.ok_or(NotOffered::TooLarge),
            }
        }
    };
    Ok(whole.map(|(manifest, slots)| Offer { part: Part::whole(manifest), slots, rest: None }))
}

fn next_part(mut parts: Parts) -> hedgerow_volume::Result<Offer> {
    let (part, slots) = parts.next_part()?;
    Ok(Offer { part, slots, rest: Some(parts) })
}

/// One folder of a state as a state of its own. None: there is no such folder.
fn volume_of(state: &SealedManifest, volume: &str) -> Option<SealedManifest> {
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

impl Queue {
    /// Reads all of a state in place. Captures run between its jobs. False: there is no such state. Blocks.
    pub fn read_given(&self, id: CheckpointId) -> Result<bool, StorageError> {
        let (root, _pin, _meter) = self.wait(move |worker| {
            (
                worker.storage.in_place().kept_root(id),
                worker.storage.catalog.pins.add(id),
                worker.site.meter(Phase::Read),
            )
        })?;
        let Some(root) = root? else { return Ok(false) };
        let read = |slots: Vec<Slot>| {
            let root = root.clone();
            self.wait(move |worker| worker.storage.in_place().read_slots(&root, &slots).map(drop))?
        };
        for_each_batch(&root, read).map(|()| true)
    }
}
