//! The receiving side of a transfer: requests a state, receives it piece by piece, and makes it durable.
//!
//! Frames that have arrived are kept if the stream breaks, and not asked for again. A stream is used for
//! one transfer after another. Few streams to a peer are open at a time, and other transfers wait for their
//! turn.

mod frames;
mod in_place;
mod legacy;

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hedgerow_core::base::bounded::List;
use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::Transferred;
use hedgerow_core::interface::lineage::COPY_TAKES_THE_SPACE;
use hedgerow_core::service::order::Instance;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_network::swarm::{BulkError, Swarm};
use hedgerow_replication::Durable;
use hedgerow_replication::delta::DeltaError;
use hedgerow_replication::transfer::TransferError;
use hedgerow_sys::clock;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, timeout_at};

use super::messages::{
    HELD_MAX, HeldState, Incoming, Outgoing, RefusalCode, Request, Response, SILENCE_TIMEOUT,
    VERSION, VERSION_OF_DELTAS, VERSION_OF_SEGMENTS, Want, WireError, halves, link,
};
use super::serve::IDLE_MAX;
use crate::error::{FolderError, StorageError};
use crate::layout::STATES;
use crate::locked;
use crate::queue::{Queue, StoreWorkers};
use crate::state::{ckpt, to_checkpoint_id};
use crate::worker::StoreWorker;

/// Streams to one peer. The peer accepts no more.
const STREAMS_MAX: usize = 2;
/// Maximum attempts to get an answer. A stream may have been closed, or the peer may still hold an old one.
const ATTEMPTS: u32 = 4;
/// The pause before the second attempt on a new stream; it doubles.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// How long the first answer on a used stream may take: the peer may have died unnoticed.
const REUSED_WAIT: Duration = Duration::from_millis(1500);
/// How often a peer may say that it is still packing.
const WAITS_MAX: u32 = 1200;
/// The sender gets flow-control credit when this many bytes are consumed, and the last credit is [`CREDIT_INTERVAL`] old.
const CREDIT_STEP_BYTES: u64 = 16 << 10;
/// Each credit costs both boards a packet and some wakeups. This delay is far below the one that shrinks the window.
const CREDIT_INTERVAL: Duration = Duration::from_millis(2);
/// The buffer of [`Channel::take`] grows by this much at a time.
const READ_BYTES: usize = 1 << 20;

/// A state to fetch.
#[derive(Clone, Debug)]
pub(crate) struct Job {
    pub(crate) instance: Instance,
    pub(crate) id: CheckpointId,
    pub(crate) from: NodeId,
}

/// Fetches states.
#[derive(Debug)]
pub(crate) struct Fetcher {
    store_workers: StoreWorkers,
    by_peer: Mutex<BTreeMap<NodeId, Arc<PeerStreams>>>,
}

/// The streams to one peer.
struct PeerStreams {
    permits: Semaphore,
    idle: Mutex<Vec<Channel>>,
    /// Notified when the peer has connected again.
    reconnected: Notify,
}

impl std::fmt::Debug for PeerStreams {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PeerStreams(..)")
    }
}

impl Fetcher {
    pub(crate) fn new(store_workers: StoreWorkers) -> Self {
        Self { store_workers, by_peer: Mutex::default() }
    }

    /// Fetches a state. The state is durable when this returns `Ok`. Dropping the future loses no frame
    /// that has arrived.
    pub(crate) async fn fetch(&self, swarm: &Swarm, job: Job) -> Result<Transferred, FetchError> {
        let streams = self.streams_to(job.from);
        loop {
            tokio::select! {
                fetched = self.transfer(swarm, &streams, &job) => return fetched,
                // The stream may lead to an earlier process of the peer.
                () = streams.reconnected.notified() => {}
            }
        }
    }

    /// One attempt. It puts the stream back among the idle ones if that can carry another transfer.
    async fn transfer(
        &self,
        swarm: &Swarm,
        streams: &PeerStreams,
        job: &Job,
    ) -> Result<Transferred, FetchError> {
        let queue = self.store_workers.of(&job.instance)?;
        let asked = queue
            .run(|worker| (held(worker), worker.site.accepts_in_place(), worker.site.has_volume()));
        let (held, accepts_in_place, has_volume) = asked.await?;
        let held = held?;
        if held.iter().any(|state| state.id == job.id) {
            return Ok(Transferred::default());
        }

        let may_be_in_place = accepts_in_place || job.id.is_given();
        let want = Want {
            version: if may_be_in_place { VERSION } else { VERSION_OF_DELTAS },
            instance: job.instance.clone(),
            id: job.id,
            held: List::capped(held.into_iter().rev().take(HELD_MAX).rev()),
            accepts_deltas: has_volume,
        };
        let Ok(_permit) = streams.permits.acquire().await else {
            return Err(BulkError::Closed.into());
        };
        let (mut channel, start) = ask(swarm, job.from, streams, &want).await?;

        let fetched = match start {
            Response::Refused(why) => Err(FetchError::Refused(why.to_string())),
            Response::Delta { head, all } => {
                Ok(frames::receive(&queue, job, &mut channel, &head, all).await?)
            }
            Response::Begin { header_bytes, all } => {
                Ok(legacy::receive(&queue, job, &mut channel, header_bytes as usize, all).await?)
            }
            Response::Root { hash, base, has_deltas } => {
                let offer = in_place::Offer { hash, base, has_deltas };
                let (fetched, is_reusable) =
                    Box::pin(in_place::receive(&queue, job, &mut channel, offer)).await?;
                if !is_reusable {
                    return Ok(fetched);
                }
                Ok(fetched)
            }
            Response::Wait
            | Response::Frame { .. }
            | Response::WantsLink(_)
            | Response::Linked(_) => {
                return Err(WireError::Garbled("a frame without a head".to_owned()).into());
            }
        };

        channel.used_ns = clock::now_ns();
        locked(&streams.idle).push(channel);
        fetched
    }

    /// The peer has connected again. Older streams may lead to an earlier process of it, and their answers would be waited
    /// for ([`REUSED_WAIT`], [`SILENCE_TIMEOUT`]). Transfers that are in progress ask again, but only for the missing rest.
    pub(crate) fn on_reconnect(&self, peer: &NodeId) {
        let by_peer = locked(&self.by_peer);
        if let Some(streams) = by_peer.get(peer) {
            locked(&streams.idle).clear();
            streams.reconnected.notify_waiters();
        }
    }

    /// The streams to a peer. This also drops stale streams, and forgets the peers that have none in use or idle.
    fn streams_to(&self, peer: NodeId) -> Arc<PeerStreams> {
        let mut by_peer = locked(&self.by_peer);
        let new = || {
            let permits = Semaphore::new(STREAMS_MAX);
            Arc::new(PeerStreams { permits, idle: Mutex::default(), reconnected: Notify::new() })
        };
        let streams = by_peer.entry(peer).or_insert_with(new).clone();

        by_peer.retain(|_, streams| {
            let mut idle = locked(&streams.idle);
            idle.retain(Channel::is_fresh);
            !idle.is_empty() || Arc::strong_count(streams) > 1
        });
        streams
    }
}

/// The complete states here, oldest first. Manifests are left out if none may be used as an ancestor.
fn held(worker: &mut StoreWorker) -> Result<Vec<HeldState>, StorageError> {
    let without = worker.storage.manifests.without_ancestor;
    let states = worker.storage.manifests.store()?.states(STATES);
    let states = states
        .iter()
        .map(|state| HeldState { id: to_checkpoint_id(state.ckpt), hash: state.hash.0 });
    let mut states: Vec<_> = states.filter(|_| !without).collect();

    for id in worker.storage.all_states()? {
        let root = worker.storage.in_place().kept_root(id)?;
        states.extend(root.map(|root| HeldState { id, hash: root.hash() }));
    }

    if worker.site.has_volume() {
        states.sort_by_key(|state| (!state.id.is_given(), state.id));
    }
    Ok(states)
}

/// Asks on an idle stream, or on a new one, until there is an answer.
async fn ask(
    swarm: &Swarm,
    peer: NodeId,
    streams: &PeerStreams,
    want: &Want,
) -> Result<(Channel, Response), FetchError> {
    let mut attempt = 1;
    loop {
        let idle = locked(&streams.idle).pop();
        let reused = idle.is_some();
        let mut channel = match idle {
            Some(channel) => channel,
            None => Channel::new(halves(swarm.open_bulk(peer).await?)),
        };

        let first_wait = if reused { REUSED_WAIT } else { SILENCE_TIMEOUT };
        match channel.ask(want, first_wait).await {
            Ok(start) => return Ok((channel, start)),
            Err(WireError::Io(_) | WireError::Silent) if reused => {
                // The other idle streams lead to the same process of the peer.
                locked(&streams.idle).clear();
            }
            Err(WireError::Io(_)) if attempt < ATTEMPTS => {
                tokio::time::sleep(RETRY_DELAY * (1 << attempt)).await;
                attempt += 1;
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// Lets `finish` make a state durable on the store's thread, unless the fetch is dropped first. Returns the state's size.
async fn store_state(
    queue: &Queue,
    finish: impl FnOnce(&mut StoreWorker) -> Result<Durable, FetchError> + Send + 'static,
) -> Result<u64, FetchError> {
    let cancel_guard = CancelOnDrop::default();
    let is_cancelled = cancel_guard.0.clone();

    let stored = queue.run(move |worker| {
        if is_cancelled.load(Ordering::Acquire) {
            return Err(BulkError::Closed.into());
        }
        let finished = finish(worker);
        worker.storage.check_free_space();
        on_stored(worker, to_checkpoint_id(finished?.ckpt()))
    });
    stored.await?
}

/// A fetched state is durable. Returns its size.
fn on_stored(worker: &mut StoreWorker, id: CheckpointId) -> Result<u64, FetchError> {
    worker.storage.manifests.without_ancestor = false;
    let state = worker.storage.state(id)?;

    // An undo state says nothing about the present data.
    if !id.is_given() || worker.storage.in_place().kept_root(id)?.is_none() {
        worker.storage.check_for_loss(id, state.size()?);
    }

    worker.storage.catalog.bare_bases.remove(&ckpt(id));
    worker.storage.maintain_history();

    // The files of the new state may need more space than those of the last one.
    worker.storage.check_free_space();
    Ok(state.bytes())
}

/// Cancels a waiting job when it is dropped.
#[derive(Default)]
struct CancelOnDrop(Arc<AtomicBool>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Release);
    }
}

/// One stream, during a transfer or between two.
pub struct Channel {
    pub incoming: Incoming,
    pub outgoing: Outgoing,
    /// When the stream was last used, on the lease clock.
    used_ns: u64,
    consumed: u64,
    credited: u64,
    credited_at: Instant,
    /// How many bytes of chunks one request asks for. It follows the speed of the link.
    frame_bytes: usize,
    /// The protocol version on this stream. The peer has refused newer ones.
    version: u16,
}

impl Channel {
    pub fn new((incoming, outgoing): (Incoming, Outgoing)) -> Self {
        Self {
            incoming,
            outgoing,
            used_ns: clock::now_ns(),
            consumed: 0,
            credited: 0,
            credited_at: Instant::now(),
            frame_bytes: in_place::FRAME_BYTES_MIN,
            version: VERSION,
        }
    }

    /// Whether the other side still waits for a request on this stream.
    fn is_fresh(&self) -> bool {
        let idle = Duration::from_nanos(clock::now_ns().saturating_sub(self.used_ns));
        idle < IDLE_MAX * 3 / 4
    }

    /// Asks for a state, in the newest version that the peer knows.
    async fn ask(&mut self, want: &Want, first_wait: Duration) -> Result<Response, WireError> {
        loop {
            (self.consumed, self.credited, self.incoming.bytes) = (0, 0, 0);
            let want = Want { version: self.version.min(want.version), ..want.clone() };
            self.outgoing.send(&Request::Want(Box::new(want))).await?;

            let mut answer = self.answer(first_wait).await?;
            if let Response::WantsLink(ip) = answer {
                link::answer(&mut self.incoming, &mut self.outgoing, ip).await?;
                answer = self.answer(SILENCE_TIMEOUT).await?;
            }

            match answer.refusal() {
                Some(RefusalCode::OnlySegments) if self.version == VERSION => {
                    self.version = VERSION_OF_SEGMENTS;
                }
                _ => return Ok(answer),
            }
        }
    }

    /// The next message that is not `Wait`.
    async fn answer(&mut self, first_wait: Duration) -> Result<Response, WireError> {
        for wait_count in 0..WAITS_MAX {
            let wait = if wait_count == 0 { first_wait } else { SILENCE_TIMEOUT };
            match self.incoming.receive(wait).await? {
                Some(Response::Wait) => {}
                Some(answer) => return Ok(answer),
                None => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
            }
        }
        Err(WireError::Silent)
    }

    /// Receives the next frame.
    async fn frame(&mut self, bytes_max: usize) -> Result<Vec<u8>, FetchError> {
        match self.answer(SILENCE_TIMEOUT).await? {
            Response::Frame { bytes } if bytes as usize <= bytes_max => {
                let frame = self.take(bytes as usize).await?;
                self.credit().await?;
                Ok(frame)
            }
            Response::Refused(why) => Err(FetchError::Refused(why.to_string())),
            _ => Err(WireError::Garbled("no frame, or a frame that is too long".to_owned()).into()),
        }
    }

    /// Receives this many bytes of the transfer. The buffer grows by what arrives, not by what was announced.
    pub async fn take(&mut self, bytes: usize) -> Result<Vec<u8>, WireError> {
        let (mut taken, mut filled) = (Vec::new(), 0);
        while filled < bytes {
            if filled == taken.len() {
                taken.resize(bytes.min(filled + READ_BYTES), 0);
            }
            let count = self.read_and_credit(&mut taken[filled..]).await?;
            filled += count;
            self.consumed += count as u64;
        }

        if self.consumed - self.credited >= CREDIT_STEP_BYTES {
            self.credit().await?;
        }
        Ok(taken)
    }

    /// Reads some bytes, and sends the credit that becomes due meanwhile: the sender may wait for it.
    async fn read_and_credit(&mut self, into: &mut [u8]) -> Result<usize, WireError> {
        if self.consumed - self.credited >= CREDIT_STEP_BYTES {
            let due = self.credited_at + CREDIT_INTERVAL;
            if Instant::now() < due
                && let Ok(read) = timeout_at(due, self.incoming.read_some(into)).await
            {
                return read;
            }
            self.credit().await?;
        }
        self.incoming.read_some(into).await
    }

    /// Tells the sender how many bytes were consumed.
    pub async fn credit(&mut self) -> Result<(), WireError> {
        if self.credited < self.consumed {
            (self.credited, self.credited_at) = (self.consumed, Instant::now());
            self.outgoing.send(&Request::Consumed(self.consumed)).await?;
        }
        Ok(())
    }
}

/// Why a state did not arrive.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub(crate) enum FetchError {
    /// There is no stream to that board.
    #[error("no bulk stream: {0}")]
    Open(#[from] BulkError),
    /// The stream broke.
    #[error(transparent)]
    Wire(#[from] WireError),
    /// The other board refused.
    #[error("refused: {0}")]
    Refused(String),
    /// The other board sent another state.
    #[error("it sent the snapshot {0:?} instead")]
    OtherState(CheckpointId),
    /// The received data is wrong, or could not be made durable.
    #[error(transparent)]
    Transfer(#[from] TransferError),
    /// The same for a delta.
    #[error(transparent)]
    Delta(#[from] DeltaError),
    /// The store cannot be used.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The state folder of an earlier run cannot take the state.
    #[error(transparent)]
    Folder(#[from] FolderError),
    /// The disk is too small for the new files.
    #[error("disk full: the copy needs {0} are free; free some space")]
    DoesNotFit(String),
    /// The state would fit if this board were free to drop its copy.
    #[error("{COPY_TAKES_THE_SPACE}")]
    CopyTakesTheSpace,
    /// Another job of the store has changed the volume.
    #[error("the data on this board has changed during the copy; it is tried again")]
    Interrupted,
    /// The volume was damaged, and can take a state again.
    #[error("{0}; what is missing is copied again")]
    Repaired(String),
}

impl From<hedgerow_volume::Error> for FetchError {
    fn from(error: hedgerow_volume::Error) -> Self {
        Self::Storage(error.into())
    }
}

impl FetchError {
    /// The reason for operators. The store's advice for a full disk is meant for programs that call it.
    pub(crate) fn why(&self) -> String {
        use hedgerow_replication::store::StoreError::DiskFull;
        match self {
            Self::Storage(StorageError::Store(DiskFull { .. }))
            | Self::Storage(StorageError::Volume(hedgerow_volume::Error::Full(_)))
            | Self::Transfer(TransferError::Store(DiskFull { .. }))
            | Self::Delta(DeltaError::Store(DiskFull { .. })) => {
                "disk full: free some space".to_owned()
            }
            _ => self.to_string(),
        }
    }

    /// Whether this board's own disk is the reason.
    pub(crate) fn is_own_disk(&self) -> bool {
        use hedgerow_replication::store::StoreError as E;
        use hedgerow_volume::Error as V;
        match self {
            Self::Storage(StorageError::Io { .. } | StorageError::Stuck(_))
            | Self::Storage(StorageError::Volume(V::Full(_) | V::Io(_) | V::Damaged(_)))
            | Self::Folder(_)
            | Self::DoesNotFit(_)
            | Self::CopyTakesTheSpace => true,
            Self::Storage(StorageError::Store(error))
            | Self::Transfer(TransferError::Store(error))
            | Self::Delta(DeltaError::Store(error)) => {
                matches!(error, E::Io { .. } | E::DiskFull { .. } | E::Stopped | E::Quota { .. })
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_asks_only_for_space() {
        let full = hedgerow_replication::store::StoreError::DiskFull { path: String::new() };
        assert_eq!(FetchError::Storage(full.into()).why(), "disk full: free some space");
    }
}
