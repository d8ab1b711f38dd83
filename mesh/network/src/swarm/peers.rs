//! The state of each peer, shared by the swarm handle, the behaviour in `gate` and the connection handlers.
//!
//! A frame could go from the handle to the swarm task, the behaviour and the connection task. That path has four queues, and
//! libp2p stops polling every behaviour while the command queue of one connection is full. So the handle puts frames into the
//! peer's bounded queue here, and wakes the connection that writes them. This also makes [`Peer::admit`] take effect before a
//! frame that is sent after it.
//!
//! A peer exists here exactly as long as it has a connection. One connection, the *primary*, writes our frames: the
//! newest one since admission, or the one that `paths` chooses. A frame stays in its queue until the primary's
//! substream has accepted all of it, so a broken substream loses no waiting frame.
//!
//! Locks are held for a few instructions, never across an await, and never two at once.

mod usage;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;

use hedgerow_core::base::id::NodeId;
use hedgerow_sys::frame::{PREFIX_BYTES, append};
use libp2p::swarm::ConnectionId;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::{Instant, timeout};

pub(super) use self::usage::Share;
use super::bulk::{BulkError, BulkStream};
use super::limits::{RateLimiter, Traffic};
use super::paths::{NetworkState, Plan};
use super::protocol::StreamKind;
use super::throttle::RelayLimit;
use super::{
    BLOBS_INBOUND_MAX, BULK_INBOUND_MAX, BULK_OPEN_TIMEOUT, BULK_REQUESTS_MAX, CONTROL_QUEUE_BYTES,
    CONTROL_QUEUE_FRAMES, FRAME_BYTES_MAX, HELLO_BYTES_MAX, HELLO_FRAMES_MAX, LOGS_INBOUND_MAX,
    QUERIES_INBOUND_MAX, REMOTE_INBOUND_MAX, TOPIC_QUEUE_FRAMES, TUNNELS_INBOUND_MAX,
};

/// Frames are gathered into one write of about this many bytes.
pub(super) const WRITE_BYTES: usize = 16 * 1024;

/// Where the answer to one `open_bulk` goes.
pub(super) type BulkRequest = oneshot::Sender<Result<BulkStream, BulkError>>;

/// One of the two outbound frame streams.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Lane {
    /// `/hedgerow/hello/1`: open from the first moment.
    Hello,
    /// `/hedgerow/control/1`: shut until the peer is admitted.
    Control,
}

/// What a connection handler must know before it does anything.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct PeerStatus {
    /// The peer may use control and bulk streams.
    pub(super) admitted: bool,
    /// `disconnect` was called: write what is queued, then close.
    pub(super) leaving: bool,
    /// None for a member, and for an unadmitted peer that may become a member.
    pub(super) client: Option<Claim>,
}

/// The state of a peer that claims to be a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Claim {
    Unproven,
    Proven,
}

impl PeerStatus {
    /// Whether the limits for unadmitted peers apply.
    pub(super) fn is_untrusted(self) -> bool {
        !self.admitted && self.client != Some(Claim::Proven)
    }
}

/// The shared state of the swarm, with all connected peers.
#[derive(Default)]
pub(super) struct Hub {
    peers: Mutex<BTreeMap<NodeId, Arc<Peer>>>,
    rate_limiter: Mutex<RateLimiter>,
    listening: Mutex<Vec<String>>,
    dropped: Arc<Notify>,
    pub(super) plan: watch::Sender<Arc<Plan>>,
    pub(super) seen: watch::Sender<Arc<NetworkState>>,
    /// The members to which somebody needs a link, since the last tick.
    pub(super) wanted: watch::Sender<BTreeSet<NodeId>>,
    pub(super) relay_limit: RelayLimit,
}

/// One connected peer.
pub(super) struct Peer {
    /// The peer's identity, proven by the handshake.
    pub(super) id: NodeId,
    state: Mutex<State>,
    plan: watch::Receiver<Arc<Plan>>,
    relay_limit: RelayLimit,
    dropped: Arc<Notify>,
}

#[derive(Default)]
struct State {
    admitted: bool,
    leaving: bool,
    client: Option<Claim>,
    /// The boot to which all connections lead that are not held.
    boot: Option<u128>,
    primary: Option<ConnectionId>,
    links: BTreeMap<ConnectionId, Link>,
    hello: VecDeque<Vec<u8>>,
    control: VecDeque<Vec<u8>>,
    control_bytes: usize,
    topics: VecDeque<Vec<u8>>,
    topic_bytes: usize,
    dropped_frames: u64,
    bulk_requests: VecDeque<(StreamKind, BulkRequest)>,
    inbound: BTreeMap<StreamKind, usize>,
    sent_at: Option<Instant>,
}

#[derive(Default)]
struct Link {
    waker: Option<Waker>,
    /// The connection carries nothing, because it may lead to another boot.
    is_held: bool,
    came_after_admission: bool,
    hellos_sent: usize,
    is_relayed: bool,
    /// The address of the peer, unless the connection is relayed.
    ip: Option<IpAddr>,
    read_at: Option<Instant>,
    /// Reference counters: each bulk stream holds a clone of one of these two.
    transfers: Arc<()>,
    sessions: Arc<()>,
}

/// What is left of a peer after one of its connections closed.
pub(super) struct Detached {
    /// The connection was the one that wrote our frames.
    pub(super) was_primary: bool,
    /// Connections that are still open.
    pub(super) remaining: Vec<ConnectionId>,
}

impl Hub {
    /// The peer, if it is connected.
    pub(super) fn peer(&self, id: &NodeId) -> Option<Arc<Peer>> {
        lock(&self.peers).get(id).cloned()
    }

    /// The rates and the bans of members.
    pub(super) fn rate_limiter(&self) -> MutexGuard<'_, RateLimiter> {
        lock(&self.rate_limiter)
    }

    /// All connected peers.
    pub(super) fn peers(&self) -> Vec<Arc<Peer>> {
        lock(&self.peers).values().cloned().collect()
    }

    /// Adds a connection, and with the first one its peer. A further connection is held until [`Peer::release`].
    pub(super) fn attach(&self, id: NodeId, connection: ConnectionId) -> Arc<Peer> {
        let peer = lock(&self.peers)
            .entry(id)
            .or_insert_with(|| {
                Arc::new(Peer {
                    id,
                    state: Mutex::default(),
                    plan: self.plan.subscribe(),
                    relay_limit: self.relay_limit.clone(),
                    dropped: self.dropped.clone(),
                })
            })
            .clone();
        let mut state = peer.lock();
        let (is_held, came_after_admission) = (!state.links.is_empty(), state.admitted);
        state.links.insert(connection, Link { is_held, came_after_admission, ..Link::default() });
        if !is_held {
            state.primary = Some(connection);
        }
        drop(state);
        peer
    }

    /// Removes a connection, and with the last one its peer and all that was queued for it.
    pub(super) fn detach(&self, peer: &Peer, connection: ConnectionId) -> Detached {
        let (detached, waker) = peer.detach(connection);
        if detached.remaining.is_empty() {
            lock(&self.peers).remove(&peer.id);
        }
        wake(waker);
        detached
    }

    /// Opens a bulk stream to an admitted peer, within 10 s.
    pub(super) async fn open(
        &self,
        peer: NodeId,
        kind: StreamKind,
    ) -> Result<BulkStream, BulkError> {
        let (request, answer) = oneshot::channel();
        self.peer(&peer).ok_or(BulkError::NotConnected)?.request_bulk(kind, request)?;
        match timeout(BULK_OPEN_TIMEOUT, answer).await {
            Ok(Ok(opened)) => opened,
            Ok(Err(_request_dropped)) => Err(BulkError::Closed),
            Err(_elapsed) => Err(BulkError::Timeout),
        }
    }

    /// Resolves after frames were dropped somewhere.
    pub(super) async fn dropped(&self) {
        self.dropped.notified().await;
    }

    /// The addresses we listen on now.
    pub(super) fn listening(&self) -> Vec<String> {
        lock(&self.listening).clone()
    }

    /// Changes the addresses we listen on.
    pub(super) fn set_listening(&self, change: impl FnOnce(&mut Vec<String>)) {
        change(&mut lock(&self.listening));
    }
}

impl Peer {
    /// Whether this is the boot of the peer. The first one that is claimed is.
    pub(super) fn claim_boot(&self, boot: u128) -> bool {
        *self.lock().boot.get_or_insert(boot) == boot
    }

    /// Whether the connection must carry nothing for this peer.
    pub(super) fn is_held(&self, connection: ConnectionId) -> bool {
        self.lock().links.get(&connection).is_none_or(|link| link.is_held)
    }

    /// Lets a held connection carry frames and streams.
    pub(super) fn release(&self, connection: ConnectionId) {
        let mut state = self.lock();
        let Some(link) = state.links.get_mut(&connection) else { return };
        link.is_held = false;
        // A peer that restarted connects again while its former connection still looks alive, and frames on the former
        // one are lost. Before admission, the connection that sent our hello stays the primary.
        if link.came_after_admission || state.primary.is_none() {
            state.primary = Some(connection);
        }
        self.wake_all(state);
    }

    /// Admits the peer on all its present and future connections, as long as one is open. A client stays a client.
    pub(super) fn admit(&self) {
        let mut state = self.lock();
        state.admitted = state.client.is_none();
        self.wake_all(state);
    }

    /// Records that an unadmitted peer claims to be a client. False if the peer is a member, or has made this claim
    /// before.
    pub(super) fn claim_client(&self) -> bool {
        let mut state = self.lock();
        let is_first = !state.admitted && state.client.is_none();
        if is_first {
            state.client = Some(Claim::Unproven);
        }
        is_first
    }

    /// Lifts the limits for unadmitted peers. False if the peer is not a client.
    pub(super) fn admit_client(&self) -> bool {
        let mut state = self.lock();
        state.client = state.client.map(|_| Claim::Proven);
        let is_client = state.client.is_some();
        self.wake_all(state);
        is_client
    }

    /// From now on no frame is accepted. The queued frames are written, and then all connections close.
    pub(super) fn leave(&self) {
        let mut state = self.lock();
        state.leaving = true;
        self.wake_all(state);
    }

    /// Called by a handler each time it is polled. `waker` is woken when something changes.
    pub(super) fn register_waker(&self, connection: ConnectionId, waker: &Waker) -> PeerStatus {
        let mut state = self.lock();
        if let Some(link) = state.links.get_mut(&connection) {
            match &mut link.waker {
                Some(known) => known.clone_from(waker),
                none => *none = Some(waker.clone()),
            }
        }
        state.peer_status()
    }

    /// Whether this peer is admitted or leaving.
    pub(super) fn peer_status(&self) -> PeerStatus {
        self.lock().peer_status()
    }

    /// Queues a frame, and flushes the queue.
    pub(super) fn push(&self, lane: Lane, frame: Vec<u8>) -> bool {
        let accepted = self.queue(lane, frame);
        self.flush();
        accepted
    }

    /// Queues a frame. False if it was not accepted; a control frame then counts as dropped.
    pub(super) fn queue(&self, lane: Lane, frame: Vec<u8>) -> bool {
        let mut state = self.lock();
        let accepted = match lane {
            Lane::Hello => state.push_hello(frame),
            Lane::Control => state.push_control(frame),
        };
        if !accepted && lane == Lane::Control {
            state.dropped_frames += 1;
            self.dropped.notify_one();
        }
        accepted
    }

    /// Wakes the connection that writes the queued frames.
    pub(super) fn flush(&self) {
        let waker = self.lock().primary_waker();
        wake(waker);
    }

    /// True if this connection has something to write on `lane`.
    pub(super) fn has_frames(&self, lane: Lane, connection: ConnectionId) -> bool {
        let mut state = self.lock();
        let has_topics = lane == Lane::Control && !state.topics.is_empty();
        state.primary == Some(connection) && (has_topics || !state.queue(lane).is_empty())
    }

    /// Takes the oldest topic message, if this connection is to write it.
    pub(super) fn next_topic(&self, connection: ConnectionId) -> Option<Vec<u8>> {
        let mut state = self.lock();
        if state.primary != Some(connection) {
            return None;
        }
        state.topics.pop_front().inspect(|frame| state.topic_bytes -= cost(frame))
    }

    /// Whether the peer's version is too old to acknowledge topic messages.
    pub(super) fn is_old(&self) -> bool {
        self.plan.borrow().contacts.get(&self.id).is_some_and(|it| it.is_old)
    }

    /// Appends waiting frames in wire form to `bytes`, and leaves them in the queue. Returns their number, which is 0
    /// if another connection is the primary.
    pub(super) fn peek(&self, lane: Lane, connection: ConnectionId, bytes: &mut Vec<u8>) -> usize {
        let mut state = self.lock();
        if state.primary != Some(connection) {
            return 0;
        }
        let mut count = 0;
        // Hello frames count for the connection that writes them, because the primary may change while they wait.
        let limit = if lane == Lane::Hello { state.hellos_left() } else { usize::MAX };
        for frame in state.queue(lane).iter().take(limit) {
            if count > 0 && bytes.len() + frame.len() > WRITE_BYTES {
                break;
            }
            append(bytes, frame);
            count += 1;
        }
        count
    }

    /// Removes the first `count` frames from the queue, since they are written.
    pub(super) fn written(&self, lane: Lane, connection: ConnectionId, count: usize) {
        let mut state = self.lock();
        if let (Lane::Hello, Some(link)) = (lane, state.links.get_mut(&connection)) {
            link.hellos_sent += count;
        }
        if state.primary != Some(connection) {
            return;
        }
        let count = count.min(state.queue(lane).len());
        let bytes: usize = state.queue(lane).drain(..count).map(|frame| cost(&frame)).sum();
        if lane == Lane::Control {
            state.control_bytes -= bytes;
        }
    }

    /// Frames dropped since the last call.
    pub(super) fn take_dropped(&self) -> u64 {
        std::mem::take(&mut self.lock().dropped_frames)
    }

    /// Asks the primary connection for a bulk substream.
    pub(super) fn request_bulk(
        &self,
        kind: StreamKind,
        request: BulkRequest,
    ) -> Result<(), BulkError> {
        let mut state = self.lock();
        if !state.admitted || state.leaving {
            return Err(BulkError::NotAdmitted);
        }
        if state.links.is_empty() {
            return Err(BulkError::Closed);
        }
        state.bulk_requests.retain(|(_, earlier)| !earlier.is_closed());
        if state.bulk_requests.len() >= BULK_REQUESTS_MAX {
            return Err(BulkError::Busy);
        }
        state.bulk_requests.push_back((kind, request));
        let waker = state.primary_waker();
        drop(state);
        wake(waker);
        Ok(())
    }

    /// The next request for a bulk substream, if this connection is to open it.
    pub(super) fn next_bulk(&self, connection: ConnectionId) -> Option<(StreamKind, BulkRequest)> {
        let mut state = self.lock();
        if state.primary != Some(connection) {
            return None;
        }
        std::iter::from_fn(|| state.bulk_requests.pop_front())
            .find(|(_, request)| !request.is_closed())
    }

    /// Counts one more inbound bulk substream, unless the peer has its maximum.
    pub(super) fn enter_bulk(self: &Arc<Self>, kind: StreamKind) -> Option<BulkSlot> {
        let mut state = self.lock();
        let (inbound, limit) = state.inbound(kind);
        if *inbound >= limit {
            return None;
        }
        *inbound += 1;
        Some(BulkSlot(self.clone(), kind))
    }

    /// Queues a control frame that no honest node would send.
    #[cfg(test)]
    pub(super) fn push_unchecked(&self, frame: Vec<u8>) {
        let mut state = self.lock();
        state.control_bytes += cost(&frame);
        state.control.push_back(frame);
        self.wake_all(state);
    }

    /// Queues hello frames as if they were left over from other connections.
    #[cfg(test)]
    pub(super) fn inherit_hellos(&self, count: usize) {
        let mut state = self.lock();
        state.hello.extend(vec![vec![1]; count]);
        self.wake_all(state);
    }

    /// Control frames that no substream has accepted yet.
    #[cfg(test)]
    pub(super) fn unwritten(&self) -> usize {
        self.lock().control.len()
    }

    fn detach(&self, connection: ConnectionId) -> (Detached, Option<Waker>) {
        let mut state = self.lock();
        state.links.remove(&connection);
        let was_primary = state.primary == Some(connection);
        if was_primary {
            // The newest connection again. The oldest may lead to an earlier process of the peer: frames
            // written to it are lost until it times out.
            state.primary = state.links.iter().rfind(|(_, link)| !link.is_held).map(|(id, _)| *id);
        }
        if state.links.is_empty() {
            // Callers that wait for a bulk stream are notified now, even if an older stream keeps `self` alive.
            let inbound = std::mem::take(&mut state.inbound);
            *state = State { admitted: state.admitted, inbound, ..State::default() };
        }
        let remaining = state.links.keys().copied().collect();
        (Detached { was_primary, remaining }, state.primary_waker())
    }

    fn wake_all(&self, state: MutexGuard<'_, State>) {
        let wakers: Vec<Waker> =
            state.links.values().filter_map(|link| link.waker.clone()).collect();
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

impl State {
    fn peer_status(&self) -> PeerStatus {
        PeerStatus { admitted: self.admitted, leaving: self.leaving, client: self.client }
    }

    /// The number of hello frames that the primary connection may still write.
    fn hellos_left(&self) -> usize {
        let link = self.primary.and_then(|primary| self.links.get(&primary));
        link.map_or(0, |link| HELLO_FRAMES_MAX - link.hellos_sent)
    }

    fn push_hello(&mut self, frame: Vec<u8>) -> bool {
        if self.leaving || frame.len() > HELLO_BYTES_MAX || self.hello.len() >= self.hellos_left() {
            return false;
        }
        self.hello.push_back(frame);
        true
    }

    fn push_control(&mut self, frame: Vec<u8>) -> bool {
        let (queue, bytes, limit) = match Traffic::of(&frame) {
            Traffic::Topic => (&mut self.topics, &mut self.topic_bytes, TOPIC_QUEUE_FRAMES),
            _ => (&mut self.control, &mut self.control_bytes, CONTROL_QUEUE_FRAMES),
        };
        // A flood for older boards must leave capacity for the window of the subscribers.
        let shares = 1 + usize::from(Traffic::is_batch(&frame));
        if !self.admitted
            || self.leaving
            || frame.len() > FRAME_BYTES_MAX
            || queue.len() >= limit * shares
            || *bytes + cost(&frame) > CONTROL_QUEUE_BYTES * shares
        {
            return false;
        }
        *bytes += cost(&frame);
        queue.push_back(frame);
        self.sent_at = Some(Instant::now());
        true
    }

    fn queue(&mut self, lane: Lane) -> &mut VecDeque<Vec<u8>> {
        match lane {
            Lane::Hello => &mut self.hello,
            Lane::Control => &mut self.control,
        }
    }

    /// The inbound bulk substreams of this kind, and their maximum.
    fn inbound(&mut self, kind: StreamKind) -> (&mut usize, usize) {
        let limit = match kind {
            StreamKind::States | StreamKind::Updates => BULK_INBOUND_MAX,
            StreamKind::Remote => REMOTE_INBOUND_MAX,
            StreamKind::Parts => BLOBS_INBOUND_MAX,
            StreamKind::Log => LOGS_INBOUND_MAX,
            StreamKind::Paths => QUERIES_INBOUND_MAX,
            StreamKind::Tunnel => TUNNELS_INBOUND_MAX,
        };
        (self.inbound.entry(kind).or_default(), limit)
    }

    fn primary_waker(&self) -> Option<Waker> {
        self.links.get(&self.primary?)?.waker.clone()
    }
}

/// One inbound bulk substream of a peer; dropping it frees its slot.
pub(super) struct BulkSlot(Arc<Peer>, StreamKind);

impl Drop for BulkSlot {
    fn drop(&mut self) {
        *self.0.lock().inbound(self.1).0 -= 1;
    }
}

fn cost(frame: &[u8]) -> usize {
    PREFIX_BYTES + frame.len()
}

fn wake(waker: Option<Waker>) {
    if let Some(waker) = waker {
        waker.wake();
    }
}

/// A panic leaves nothing here half-changed, so the value behind a poisoned lock is still good.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_that_is_full_of_topics_has_capacity_for_a_heartbeat() {
        let peer = Hub::default()
            .attach(hedgerow_core::base::id::PublicKey([7; 32]), ConnectionId::new_unchecked(1));
        peer.admit();
        let (publication, heartbeat) = ([32, 0], [52, 0]);
        while peer.push(Lane::Control, publication.to_vec()) {}
        assert!(peer.push(Lane::Control, heartbeat.to_vec()));
    }

    #[test]
    fn when_the_primary_closes_the_newest_other_connection_takes_over() {
        let (hub, id) = (Hub::default(), hedgerow_core::base::id::PublicKey([7; 32]));
        let [old_process, second, third] = [1, 2, 3].map(ConnectionId::new_unchecked);
        let peer = hub.attach(id, old_process);
        peer.admit();
        hub.attach(id, second);
        hub.attach(id, third);
        assert!(peer.push(Lane::Control, vec![1]));
        assert!(peer.has_frames(Lane::Control, old_process), "the others may lead to a clone");
        peer.release(second);
        peer.release(third);
        assert!(peer.has_frames(Lane::Control, third), "the newest one carries");
        hub.detach(&peer, third);
        assert!(peer.has_frames(Lane::Control, second));
        assert!(!peer.has_frames(Lane::Control, old_process));
    }
}
