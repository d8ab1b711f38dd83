//! Offers a state to a reader, and pins it, so that its store keeps it meanwhile (rule `lent-states-stay`).

use std::sync::{Arc, Weak};

use hedgerow_core::state::table::CheckpointId;
use hedgerow_replication::manifest::{Entry, Kind, Manifest};
use hedgerow_replication::path::RelPath;
use hedgerow_replication::{ChunkId, SealedManifest};
use hedgerow_volume::parts::{Part, Parts, Slots};

use super::state::State;
use super::store_worker::{Queue, STATES, StoreWorker, StoreWorkerError, ckpt};
use crate::remote::pipe::{self, NO_VOLUME, Pipe, TOO_LARGE, error, failed};
use crate::remote::states::chunks::{blocking, compress, offer_part, pack};
use crate::remote::states::{Head, Which};

/// Keeps a state in its store until it is dropped.
#[derive(Debug)]
pub(crate) struct Pin(#[expect(dead_code, reason = "the store watches it")] Arc<()>);

/// The states of one store that have a [`Pin`], or had one.
#[derive(Debug, Default)]
pub(super) struct Pins(Vec<(CheckpointId, Weak<()>)>);

/// A pinned state that can be read.
#[derive(Debug)]
pub(crate) struct PinnedState {
    state: State,
    /// When the state was stored here, unix seconds.
    at: Option<u64>,
    queue: Queue,
    _pin: Pin,
}

/// A part, where its chunks are in a volume, and the further parts.
type Offer = (Part, Slots, Option<Parts>);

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
        let state = self.read(id, |worker| worker.state(id))?;
        Ok(Some(PinnedState { state, at, queue, _pin: self.pins.add(id) }))
    }

    /// Reads a part of a state. If that is damaged, the store forgets the state (rule `rot-is-told`).
    fn read<T>(
        &mut self,
        id: CheckpointId,
        read: impl FnOnce(&mut Self) -> Result<T, StoreWorkerError>,
    ) -> Result<T, StoreWorkerError> {
        let read = read(self);
        if read.as_ref().is_err_and(StoreWorkerError::is_loss) {
            self.discard_damaged(id)?;
        }
        read
    }
}

impl PinnedState {
    /// Answers a task that asks for this state of `service`, until the other side has enough.
    pub(crate) async fn offer(
        &self,
        pipe: Pipe<'_>,
        service: &str,
        which: Which,
        doubt: Option<String>,
    ) -> pipe::Result<()> {
        let (state, service) = (self.state.clone(), service.to_owned());
        let first = self.list(move || first_part(&state, &service, &which));
        let mut next = pipe.keep_alive(first).await???;
        pipe.send_json(&Head { at: self.at, doubt }).await?;
        loop {
            let (part, slots, rest) = next;
            let wants_more = offer_part(pipe, &part, |ids| self.chunks(ids, &slots)).await?;
            let Some(rest) = rest.filter(|_| wants_more) else { return Ok(()) };
            drop((part, slots));
            next = pipe.keep_alive(self.list(|| next_part(rest))).await??;
        }
    }

    /// Reads the index beside the store's thread, so that no capture waits for it.
    async fn list<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> hedgerow_volume::Result<T> + Send + 'static,
    ) -> pipe::Result<T> {
        match blocking(work).await? {
            Ok(listed) => Ok(listed),
            Err(error) => self.read(|_| Err(error.into())).await,
        }
    }

    /// The answer to one request for chunks of a part.
    async fn chunks(&self, ids: Vec<ChunkId>, slots: &Slots) -> pipe::Result<Vec<u8>> {
        let State::InPlace { root, .. } = self.state.clone() else {
            return self.read(move |worker| Ok(pack(&worker.store()?.chunks(STATES), &ids)?)).await;
        };
        let slots: Vec<_> = ids.iter().filter_map(|id| slots.get(id).copied()).collect();
        self.read(move |worker| Ok(compress(&worker.read_to_send(&root, &slots)?)?)).await
    }

    /// Reads, as one job of the store.
    async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&mut StoreWorker) -> Result<T, StoreWorkerError> + Send + 'static,
    ) -> pipe::Result<T> {
        let id = self.state.id();
        self.queue.run(move |worker| worker.read(id, read)).await.map_err(failed)?.map_err(failed)
    }
}

/// The inner error says that the state does not have what is asked for.
fn first_part(
    state: &State,
    service: &str,
    which: &Which,
) -> hedgerow_volume::Result<pipe::Result<Offer>> {
    let volume = which.volume.as_deref().unwrap_or_default();
    let missing = error(NO_VOLUME, format!("{service} has no volume {volume}"));
    let whole = match state {
        State::Listed(manifest) if which.volume.is_none() => Ok((manifest.clone(), Slots::new())),
        State::Listed(manifest) => {
            volume_of(manifest, volume).zip(Some(Slots::new())).ok_or(missing)
        }
        State::InPlace { id, root } => match Parts::new(root, ckpt(*id), volume.as_bytes()) {
            Err(hedgerow_volume::Error::Invalid(_)) => Err(missing),
            parts if which.in_parts => return next_part(parts?).map(Ok),
            parts => parts?.into_manifest()?.ok_or_else(|| {
                let advice = "use `export` or `backup` of the release that runs on the boards";
                error(
                    TOO_LARGE,
                    format!("the state of {service} is too large for this program: {advice}"),
                )
            }),
        },
    };
    Ok(whole.map(|(manifest, slots)| (Part::whole(manifest), slots, None)))
}

fn next_part(mut parts: Parts) -> hedgerow_volume::Result<Offer> {
    let (part, slots) = parts.next_part()?;
    Ok((part, slots, Some(parts)))
}

impl State {
    /// The state as one manifest, which is equal on all boards, and where a volume has its chunks. None: it is too large.
    pub(crate) fn to_manifest(&self) -> Result<Option<(SealedManifest, Slots)>, StoreWorkerError> {
        match self {
            Self::Listed(manifest) => Ok(Some((manifest.clone(), Slots::new()))),
            Self::InPlace { id, root } => Ok(Parts::new(root, ckpt(*id), b"")?.into_manifest()?),
        }
    }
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
