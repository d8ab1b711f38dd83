//! The sending side of a transfer: one task for each bulk stream that a peer opens.
//!
//! The task checks who asks, packs the wanted state on the store's thread, and sends it as fast as the window
//! allows ([`hedgerow_network::pace`]). After a refusal the stream stays usable. A peer that breaks a rule loses the
//! stream.

mod frames;
mod in_place;
pub(crate) mod legacy;
mod links;
mod source;

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use hedgerow_core::base::bounded::Text;
use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::Input;
use hedgerow_core::service::order::Instance;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_network::pace::Pace;
use hedgerow_network::swarm::BulkStream;
use hedgerow_replication::delta::{DeltaError, Index};
use hedgerow_replication::transfer::TransferError;
use hedgerow_replication::{ManifestHash, SealedManifest, Store};
use hedgerow_sys::clock;
use tokio::sync::{AcquireError, Notify, Semaphore, SemaphorePermit, mpsc};
use tokio::time::timeout;

use self::links::Links;
use super::compression::Compression;
use super::messages::{
    Incoming, Outgoing, Request, Response, SILENCE_TIMEOUT, VERSION, VERSION_OF_DELTAS,
    VERSION_OF_SEGMENTS, Want, WireError, halves,
};
use crate::error::StorageError;
use crate::layout::STATES;
use crate::queue::{Queue, StoreWorkers};
use crate::state::ckpt;
use crate::worker::StoreWorker;

/// Transfers that are packed or sent at the same time; others wait.
pub(crate) const SERVED_MAX: usize = 8;
/// The same for followers.
const FOLLOWERS_SERVED_MAX: usize = 2;
/// How long a stream may wait for the next request.
pub(crate) const IDLE_MAX: Duration = Duration::from_secs(60);
/// The interval of keep-alive messages while a transfer is packed.
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(500);
/// How often the node learns that a transfer is at work.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The limits of the bytes that are written at once. A heartbeat may always have to wait for the first.
const PIECE_BYTES_MIN: u64 = 16 << 10;
const PIECE_BYTES_MAX: u64 = 256 << 10;

/// Why a request is refused. The peer gets the text.
#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    #[error("this board speaks version {VERSION} of the bulk protocol")]
    Version,
    #[error("this board gives no snapshots of that instance to you now")]
    NotAllowed,
    #[error("there are no snapshots of that instance here")]
    NoStates,
    #[error(transparent)]
    Closed(#[from] AcquireError),
    #[error(transparent)]
    Pack(#[from] PackError),
}

/// Why a state cannot be sent.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PackError {
    /// The store cannot be used, or does not have the state.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The state cannot be packed.
    #[error(transparent)]
    Transfer(#[from] TransferError),
    /// The delta cannot be made.
    #[error(transparent)]
    Delta(#[from] DeltaError),
    /// zstd has no memory.
    #[error("cannot compress: {0}")]
    Compress(io::Error),
    /// The receiver knows only manifests, and cannot get this state as one.
    #[error(
        "for this much data, the receiving board needs a current Hedgerow, a file system such as ext4, and memory pages of at most 16 KiB"
    )]
    NeedsInPlace,
}

impl PackError {
    /// Whether the state is missing or damaged.
    fn is_loss(&self) -> bool {
        match self {
            Self::Storage(error) => error.is_loss(),
            Self::Transfer(TransferError::Store(error)) => error.is_loss(),
            Self::Delta(DeltaError::Store(error)) => error.is_loss(),
            Self::Transfer(_) | Self::Delta(_) | Self::Compress(_) | Self::NeedsInPlace => false,
        }
    }
}

/// The boards that get the states and the log of an instance.
#[derive(Clone, Debug, Default)]
pub(crate) struct Receivers {
    pub(crate) all: Vec<NodeId>,
    /// The one among them for which nothing waits.
    pub(crate) follower: Option<NodeId>,
}

/// The state that all these tasks share.
#[derive(Debug)]
pub(crate) struct Server {
    store_workers: StoreWorkers,
    /// The boards that may fetch each instance.
    served: Mutex<BTreeMap<Instance, Receivers>>,
    /// For each instance, one state with a given id, and the boards that may fetch it in any case.
    offered: Mutex<BTreeMap<Instance, (CheckpointId, Vec<NodeId>)>>,
    /// The last transfer of each instance to each of those boards.
    transfers: Mutex<BTreeMap<(Instance, NodeId), Transfer>>,
    slots: Semaphore,
    /// Slow transfers to followers must not take the slots of the standbys.
    follower_slots: Semaphore,
    links: Links,
    inputs: mpsc::Sender<Input>,
    pub(crate) compression: Compression,
}

#[derive(Debug, Default)]
struct Transfer {
    number: u64,
    /// The task that sends holds the strong reference.
    in_progress: Weak<()>,
}

impl Server {
    pub(crate) fn new(store_workers: StoreWorkers, inputs: mpsc::Sender<Input>) -> Self {
        let slots = Semaphore::new(SERVED_MAX);
        Self {
            store_workers,
            served: Mutex::default(),
            offered: Mutex::default(),
            transfers: Mutex::default(),
            slots,
            follower_slots: Semaphore::new(FOLLOWERS_SERVED_MAX),
            links: Links::default(),
            inputs,
            compression: Compression::new(),
        }
    }

    /// From now on, exactly these boards may fetch that instance.
    pub(crate) fn allow(&self, instance: Instance, to: Receivers) {
        self.compression.set_feeds(&instance, &to.all);
        self.transfers().retain(|(of, peer), _| *of != instance || to.all.contains(peer));
        if to.all.is_empty()
            && let Some(queue) = self.store_workers.known(&instance)
        {
            queue.put(|worker| worker.storage.manifests.index = Index::default());
        }
        let mut served = self.served.lock().unwrap_or_else(PoisonError::into_inner);
        match to.all.is_empty() {
            true => drop(served.remove(&instance)),
            false => drop(served.insert(instance, to)),
        }
    }

    /// The number of the transfer of an instance to a peer, while one is in progress.
    pub(crate) fn transfer(&self, instance: &Instance, peer: NodeId) -> Option<u64> {
        let all = self.transfers();
        let last = all.get(&(instance.clone(), peer))?;
        (last.in_progress.strong_count() > 0).then_some(last.number)
    }

    /// The transfer is in progress until the result is dropped.
    fn begin_transfer(&self, instance: &Instance, peer: NodeId) -> Arc<()> {
        let (mut all, in_progress) = (self.transfers(), Arc::new(()));
        let last = all.entry((instance.clone(), peer)).or_default();
        *last = Transfer { number: last.number + 1, in_progress: Arc::downgrade(&in_progress) };
        in_progress
    }

    fn transfers(&self) -> MutexGuard<'_, BTreeMap<(Instance, NodeId), Transfer>> {
        self.transfers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn offer(&self, instance: Instance, id: CheckpointId, to: Vec<NodeId>) {
        self.offered.lock().unwrap_or_else(PoisonError::into_inner).insert(instance, (id, to));
    }

    fn may_fetch(&self, Want { instance, id, .. }: &Want, peer: &NodeId) -> bool {
        let offered = self.offered.lock().unwrap_or_else(PoisonError::into_inner);
        let served = self.served.lock().unwrap_or_else(PoisonError::into_inner);
        served.get(instance).is_some_and(|to| to.all.contains(peer))
            || offered.get(instance).is_some_and(|(state, to)| state == id && to.contains(peer))
    }

    fn slots_for(&self, instance: &Instance, peer: NodeId) -> &Semaphore {
        let served = self.served.lock().unwrap_or_else(PoisonError::into_inner);
        let is_follower = served.get(instance).is_some_and(|to| to.follower == Some(peer));
        if is_follower { &self.follower_slots } else { &self.slots }
    }

    /// Answers one request after another until the peer closes the stream. `ip` is its address, unless it is relayed.
    pub(crate) async fn serve(
        &self,
        peer: NodeId,
        ip: Option<IpAddr>,
        stream: BulkStream,
    ) -> Result<(), WireError> {
        let (mut incoming, mut outgoing) = halves(stream);
        let mut pace = Pace::new();
        loop {
            let want = match incoming.receive(IDLE_MAX).await {
                Ok(Some(Request::Want(want))) => want,
                Ok(Some(_)) => {
                    return Err(WireError::Garbled("an answer to nothing".to_owned()));
                }
                Ok(None) | Err(WireError::Silent) => {
                    outgoing.close().await;
                    return Ok(());
                }
                Err(error) => return Err(error),
            };
            let is_stalled = AtomicBool::new(false);
            let answer = async {
                match while_waiting(&mut outgoing, self.admit(peer, &want, &is_stalled)).await? {
                    Ok(sending) => sending.run(&mut incoming, &mut outgoing, &mut pace, ip).await,
                    Err(why) => refuse(&mut outgoing, &why).await,
                }
            };
            self.while_reporting(peer, &is_stalled, answer).await?;
        }
    }

    /// Waits for a transfer, and reports it to the node meanwhile. A transfer fails if the peer consumes nothing for
    /// [`SILENCE_TIMEOUT`]. So one that lasts makes progress, or waits for this board, unless the peer
    /// says that it `is_stalled`.
    async fn while_reporting(
        &self,
        peer: NodeId,
        is_stalled: &AtomicBool,
        transfer: impl Future<Output = Result<(), WireError>>,
    ) -> Result<(), WireError> {
        tokio::pin!(transfer);
        loop {
            if let Ok(ended) = timeout(REPORT_INTERVAL, &mut transfer).await {
                return ended;
            }
            if !is_stalled.load(Ordering::Relaxed) {
                // If the queue is full, the next report follows soon.
                let _ = self.inputs.try_send(Input::Sending(peer));
            }
        }
    }

    /// Checks a request, and waits for a free transfer slot.
    async fn admit<'a>(
        &'a self,
        peer: NodeId,
        want: &'a Want,
        is_stalled: &'a AtomicBool,
    ) -> Result<Sending<'a>, Refusal> {
        if want.version < VERSION_OF_SEGMENTS {
            return Err(Refusal::Version);
        }
        if !self.may_fetch(want, &peer) {
            return Err(Refusal::NotAllowed);
        }
        let _slot = self.slots_for(&want.instance, peer).acquire().await?;
        let Some(queue) = self.store_workers.known(&want.instance) else {
            return Err(Refusal::NoStates);
        };
        Ok(Sending { server: self, peer, want, queue, is_stalled, _slot })
    }
}

/// A state that is being sent.
struct Sending<'a> {
    server: &'a Server,
    peer: NodeId,
    want: &'a Want,
    queue: Queue,
    /// Whether the receiver waits for its disk.
    is_stalled: &'a AtomicBool,
    _slot: SemaphorePermit<'a>,
}

impl Sending<'_> {
    /// Sends the state in the newest version that both boards know.
    async fn run(
        &self,
        incoming: &mut Incoming,
        outgoing: &mut Outgoing,
        pace: &mut Pace,
        ip: Option<IpAddr>,
    ) -> Result<(), WireError> {
        let _in_progress = self.server.begin_transfer(&self.want.instance, self.peer);
        pace.begin();
        let began = clock::now_ns();
        let id = self.want.id;
        let pin = self.pack(move |worker| {
            Ok(worker
                .storage
                .in_place()
                .kept_root(id)?
                .map(|_| worker.storage.catalog.pins.add(id)))
        });
        let pin = while_waiting(outgoing, pin).await?;
        match (self.want.version, &pin) {
            (_, Err(why)) => return refuse(outgoing, why).await,
            (VERSION_OF_SEGMENTS, Ok(None)) => self.segments(incoming, outgoing, pace).await?,
            (VERSION_OF_SEGMENTS, _) => {
                return refuse(outgoing, &PackError::NeedsInPlace.into()).await;
            }
            (VERSION_OF_DELTAS, _) | (_, Ok(None)) => self.frames(incoming, outgoing, pace).await?,
            _ => self.in_place(incoming, outgoing, pace, ip).await?,
        }
        let (bytes, window, us) = (pace.sent(), pace.window(), (clock::now_ns() - began) / 1000);
        tracing::debug!(
            instance = %self.want.instance, seq = self.want.id.seq, to = %self.peer.short(),
            bytes, window, us, "sent a snapshot"
        );
        Ok(())
    }

    /// Runs `work` on the store's thread. If the wanted state cannot be read, the store forgets it.
    async fn pack<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut StoreWorker) -> Result<T, PackError> + Send + 'static,
    ) -> Result<T, Refusal> {
        let id = self.want.id;
        let packed = self.queue.run(move |worker| {
            let packed = work(worker);
            if packed.as_ref().is_err_and(PackError::is_loss) {
                worker.storage.discard_damaged(id)?;
            }
            packed
        });
        Ok(packed.await.map_err(PackError::from)??)
    }
}

/// The wanted state, and the newest other state that both boards have.
pub(crate) fn states_of(
    store: &Store,
    want: &Want,
) -> Result<(SealedManifest, Option<SealedManifest>), StorageError> {
    let theirs = |hash: &ManifestHash| want.held.iter().any(|held| held.hash == hash.0);
    Ok(store.state_and_ancestor(STATES, ckpt(want.id), theirs)?)
}

async fn refuse(outgoing: &mut Outgoing, why: &Refusal) -> Result<(), WireError> {
    outgoing.send(&Response::Refused(Text::capped(&why.to_string()))).await
}

/// Receives credit until the peer has consumed these bytes.
pub async fn credited(
    incoming: &mut Incoming,
    pace: &Mutex<&mut Pace>,
    credit: &Notify,
    Range { start: mut consumed, end }: Range<u64>,
) -> Result<(), WireError> {
    while consumed < end {
        consumed = match incoming.receive(SILENCE_TIMEOUT).await? {
            // A message without progress is an error: otherwise it could keep this task busy forever.
            Some(Request::Consumed(total)) if total > consumed => total,
            Some(_) => return Err(WireError::Garbled("not a credit".to_owned())),
            None => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
        };
        on_credit(pace, credit, consumed)?;
    }
    Ok(())
}

fn on_credit(pace: &Mutex<&mut Pace>, credit: &Notify, consumed: u64) -> Result<(), WireError> {
    let known = locked(pace).on_consumed(consumed, clock::now_ns());
    known.map_err(|_| WireError::Garbled("credit for what was never sent".to_owned()))?;
    credit.notify_one();
    Ok(())
}

/// Sends bytes piece by piece, each as soon as the window allows.
pub async fn paced(
    outgoing: &mut Outgoing,
    pace: &Mutex<&mut Pace>,
    credit: &Notify,
    mut bytes: &[u8],
) -> Result<(), WireError> {
    while !bytes.is_empty() {
        let Some(length) = next_piece(&mut locked(pace), bytes.len()) else {
            credit.notified().await;
            continue;
        };
        let piece;
        (piece, bytes) = bytes.split_at(length);
        outgoing.raw(piece).await?;
    }
    Ok(())
}

/// Counts the next piece of `left` bytes as sent, and returns its length. None: the window is full.
///
/// Each piece wakes the tasks of the connection on both boards, so it is as long as the window allows.
fn next_piece(pace: &mut Pace, left: usize) -> Option<usize> {
    let wanted = PIECE_BYTES_MAX.min(left as u64);
    let length = wanted.min(pace.available());
    (length >= wanted.min(PIECE_BYTES_MIN)).then(|| {
        // A credit can be for a part of a piece, and must still give a measurement of the delay.
        let now_ns = clock::now_ns();
        for start in (0..length).step_by(PIECE_BYTES_MIN as usize) {
            pace.on_sent(PIECE_BYTES_MIN.min(length - start), now_ns);
        }
        length as usize
    })
}

fn locked<'a, 'p>(pace: &'a Mutex<&'p mut Pace>) -> MutexGuard<'a, &'p mut Pace> {
    pace.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Waits for `work`, and sends keep-alive messages to the peer meanwhile.
async fn while_waiting<T>(
    outgoing: &mut Outgoing,
    work: impl Future<Output = T>,
) -> Result<T, WireError> {
    tokio::pin!(work);
    loop {
        match timeout(KEEPALIVE_INTERVAL, &mut work).await {
            Ok(done) => return Ok(done),
            Err(_elapsed) => outgoing.send(&Response::Wait).await?,
        }
    }
}
