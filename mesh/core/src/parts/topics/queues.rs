//! The batches that wait for each peer, with flow control.
//!
//! A full queue makes its publishers wait. A peer that falls behind for long is *slow*: it then misses batches, and
//! delays no faster subscriber.

use core::time::Duration;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, OnceLock};

use super::micros;
use crate::base::bounded::{Blob, List};
use crate::base::codec;
use crate::base::id::{Domain, NodeId, Signature};
use crate::base::machine::Time;
use crate::parts::call_context::CallContext;
use crate::wire::topics::{
    BATCH_BYTES_MAX, Batch, ENVELOPES_MAX, Envelope, Serial, TopicAck, TopicData, TopicName,
};

/// A heartbeat waits for the frame before it, so only a single batch is longer.
const FRAME_BYTES: usize = 16 << 10;
/// The frames without an acknowledgement. They fit into the driver's queue for one peer.
const WINDOW_FRAMES: usize = 16;
/// Frames and their acknowledgements stay below the receiver's rate limit.
const FRAME_INTERVAL: Duration = Duration::from_micros(150);
const FRAME_BURST: u32 = 256;
/// A queue of this size is full.
const FULL_BYTES: usize = 64 << 10;
/// Beyond these limits, for one peer and for all, the oldest batches are dropped. Queues mostly share their batches.
const QUEUE_BYTES_MAX: usize = 5 << 20;
const ALL_BYTES_MAX: usize = 64 << 20;
/// A peer is slow from when a batch has waited so long, until it has caught up.
const SLOW_AFTER: Duration = Duration::from_secs(2);
/// The longest wait of a batch, and for the next acknowledgement.
const TIMEOUT: Duration = Duration::from_secs(10);
const TICK: Duration = Duration::from_millis(250);
const LINK_WANTED_FOR: Duration = Duration::from_secs(20);
/// The most acknowledgements that wait for full queues.
const DELAYED_ACKS_MAX: usize = 256;

/// An encoded batch.
#[derive(Debug)]
pub(super) struct Sealed {
    pub(super) bytes: Blob<BATCH_BYTES_MAX>,
    pub(super) serial: Serial,
    /// The publisher signs when a board must first forward the batch.
    pub(super) signature: OnceLock<Signature>,
    pub(super) published: Time,
    /// The topic, if this board is the publisher.
    pub(super) own: Option<TopicName>,
}

#[derive(Debug)]
pub(super) struct Queued {
    pub(super) sealed: Arc<Sealed>,
    pub(super) forward_to: Vec<NodeId>,
    pub(super) is_detour: bool,
    /// Whether it takes another way if the peer cannot be dialled.
    pub(super) may_detour: bool,
    pub(super) since: Time,
}

#[derive(Default, Debug)]
pub(crate) struct Queues {
    peers: BTreeMap<NodeId, Queue>,
    frames: u64,
    /// In the order of arrival: the sender, its frame, and the queues that the frame has filled.
    delayed_acks: Vec<(NodeId, u64, Vec<NodeId>)>,
    dropped: Vec<Arc<Sealed>>,
    due: Option<Time>,
}

#[derive(Default, Debug)]
struct Queue {
    waiting: VecDeque<Queued>,
    bytes: usize,
    in_flight: VecDeque<(u64, Vec<Queued>)>,
    /// The last acknowledgement, or the first frame after a pause.
    progress_at: Time,
    next_frame_at: Time,
    is_slow: bool,
}

impl Queues {
    pub(super) fn push(&mut self, peer: NodeId, queued: Queued) {
        let queue = self.peers.entry(peer).or_default();
        queue.bytes += queued.cost();
        queue.waiting.push_back(queued);
    }

    /// Whether a peer is a bad choice as a forwarder.
    pub(super) fn is_slow(&self, peer: &NodeId, now: Time) -> bool {
        let is_silent =
            |it: &Queue| !it.in_flight.is_empty() && now.since(it.progress_at) > SLOW_AFTER;
        self.peers.get(peer).is_some_and(|it| it.is_slow || is_silent(it))
    }

    /// Whether a publisher may send more to these peers. If all are slow, it waits for the fastest one that answers.
    pub(super) fn has_capacity(&self, peers: &[NodeId], now: Time) -> bool {
        let is_moving = |it: &Queue| now.since(it.progress_at) < SLOW_AFTER;
        let all_are_full = self.full(peers).count() == peers.len();
        !self.full(peers).any(|it| !it.is_slow || all_are_full && is_moving(it))
    }

    /// Whether each peer that keeps up has acknowledged everything.
    pub(crate) fn is_flushed(&self) -> bool {
        self.peers.values().all(|it| it.is_idle() || it.is_slow)
    }

    /// The number of batches in all queues and windows.
    pub(crate) fn unacknowledged(&self) -> usize {
        let waiting = self.peers.values().map(|queue| queue.waiting.len());
        let frames = self.peers.values().flat_map(|queue| &queue.in_flight);
        waiting.chain(frames.map(|(_, batches)| batches.len())).sum()
    }

    /// Acknowledges a frame as soon as the next hops have capacity. So backpressure reaches the publisher.
    pub(super) fn acknowledge(
        &mut self,
        ctx: &mut CallContext<'_>,
        to: NodeId,
        number: u64,
        next_hops: Vec<NodeId>,
    ) {
        if self.delayed_acks.len() == DELAYED_ACKS_MAX {
            let (to, number, _) = self.delayed_acks.remove(0);
            ctx.send(to, TopicAck { number });
        }
        self.delayed_acks.push((to, number, next_hops));
    }

    pub(crate) fn on_ack(&mut self, from: NodeId, TopicAck { number }: TopicAck, now: Time) {
        let Some(queue) = self.peers.get_mut(&from) else { return };
        let Some(index) = queue.in_flight.iter().position(|it| it.0 == number) else { return };
        let skipped = queue.in_flight.drain(..=index).take(index);
        self.dropped.extend(skipped.flat_map(|it| it.1).map(|it| it.sealed));
        queue.progress_at = now;
    }

    /// Takes back the batches for peers that are down or cannot be dialled. `forward_to` then has all their targets.
    pub(super) fn take_unreachable(&mut self, ctx: &CallContext<'_>) -> Vec<Queued> {
        let mut all = Vec::new();
        for (peer, queue) in &mut self.peers {
            let is_down = !ctx.members.is_up(peer);
            if is_down || !ctx.links.is_usable(peer) {
                queue.rewind();
            }
            let is_unreachable = ctx.links.is_unreachable(peer);
            while let Some(mut it) =
                queue.pop_if(|it, _| is_down || is_unreachable && it.may_detour)
            {
                it.forward_to.extend((!it.is_detour).then_some(*peer));
                all.push(it);
            }
        }
        all
    }

    /// Sends what the windows allow. Returns the batches that a peer may never get.
    pub(super) fn flush(&mut self, ctx: &mut CallContext<'_>) -> Vec<Arc<Sealed>> {
        let bytes_max = QUEUE_BYTES_MAX.min(ALL_BYTES_MAX / self.peers.len().max(1));
        for (peer, queue) in &mut self.peers {
            queue.expire(bytes_max, ctx.now, &mut self.dropped);
            queue.send(ctx, *peer, &mut self.frames);
        }
        // An idle queue stays for a moment, because it limits the rate.
        self.peers.retain(|_, it| !it.is_idle() || it.next_frame_at + TICK > ctx.now);
        for (to, number, hops) in core::mem::take(&mut self.delayed_acks) {
            if self.full(&hops).any(|it| !it.is_slow)
                || self.delayed_acks.iter().any(|it| it.0 == to)
            {
                self.delayed_acks.push((to, number, hops));
            } else {
                ctx.send(to, TopicAck { number });
            }
        }
        let tick = self.due.filter(|at| *at > ctx.now).unwrap_or(ctx.now + TICK);
        let due = |it: &Queue| if it.next_frame_at > ctx.now { it.next_frame_at } else { tick };
        self.due = self.peers.values().filter(|it| !it.is_idle()).map(due).min();
        core::mem::take(&mut self.dropped)
    }

    pub(super) fn due(&self) -> Option<Time> {
        self.due
    }

    fn full(&self, peers: &[NodeId]) -> impl Iterator<Item = &Queue> {
        peers.iter().filter_map(|it| self.peers.get(it)).filter(|it| it.bytes >= FULL_BYTES)
    }
}

impl Queue {
    fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.in_flight.is_empty()
    }

    /// `is_due` gets the oldest batch, and the size of the queue.
    fn pop_if(&mut self, is_due: impl FnOnce(&Queued, usize) -> bool) -> Option<Queued> {
        self.waiting.front().filter(|it| is_due(it, self.bytes))?;
        self.waiting.pop_front().inspect(|it| self.bytes -= it.cost())
    }

    /// The next connection repeats what has no acknowledgement.
    fn rewind(&mut self) {
        for queued in self.in_flight.drain(..).flat_map(|it| it.1).rev() {
            self.bytes += queued.cost();
            self.waiting.push_front(queued);
        }
    }

    fn expire(&mut self, bytes_max: usize, now: Time, dropped: &mut Vec<Arc<Sealed>>) {
        let is_late = self.waiting.front().is_some_and(|it| now.since(it.since) >= SLOW_AFTER);
        self.is_slow = (self.is_slow || is_late) && !self.is_idle();
        if now.since(self.progress_at) >= TIMEOUT {
            dropped.extend(self.in_flight.drain(..).flat_map(|it| it.1).map(|it| it.sealed));
        }
        while let Some(it) =
            self.pop_if(|it, bytes| bytes > bytes_max || now.since(it.since) >= TIMEOUT)
        {
            dropped.push(it.sealed);
        }
    }

    fn send(&mut self, ctx: &mut CallContext<'_>, peer: NodeId, frames: &mut u64) {
        if !self.waiting.is_empty() {
            ctx.links.want_until(peer, ctx.now + LINK_WANTED_FOR, ctx.now);
        }
        while !self.waiting.is_empty()
            && self.in_flight.len() < WINDOW_FRAMES
            && self.next_frame_at <= ctx.now
            && ctx.links.is_usable(&peer)
        {
            let (mut frame, before) = (Vec::new(), self.bytes);
            while frame.len() < ENVELOPES_MAX
                && let Some(next) = self
                    .pop_if(|it, left| left == before || before - left + it.cost() <= FRAME_BYTES)
            {
                frame.push(next);
            }
            *frames += 1;
            let envelopes = List::capped(frame.iter().map(|it| it.envelope(ctx)));
            ctx.send(peer, TopicData { number: *frames, envelopes });
            if self.in_flight.is_empty() {
                self.progress_at = ctx.now;
            }
            self.in_flight.push_back((*frames, frame));
            self.next_frame_at =
                self.next_frame_at.max(ctx.now - FRAME_INTERVAL * FRAME_BURST) + FRAME_INTERVAL;
        }
    }
}

impl Sealed {
    /// Encodes a new batch of this board.
    pub(super) fn own(batch: Batch, now: Time) -> Arc<Self> {
        let bytes = codec::encode(&batch).ok().and_then(|it| it.try_into().ok());
        Arc::new(Self {
            bytes: bytes.expect("a batch is below its limit"),
            serial: batch.serial,
            signature: OnceLock::new(),
            published: now,
            own: Some(batch.topic),
        })
    }

    /// Its memory.
    pub(super) fn cost(&self) -> usize {
        self.bytes.len() + 256
    }
}

impl Queued {
    fn cost(&self) -> usize {
        self.sealed.cost() + size_of_val(&self.forward_to[..])
    }

    fn envelope(&self, ctx: &CallContext<'_>) -> Envelope {
        let Sealed { bytes, signature, published, own, .. } = &*self.sealed;
        let sign = || *signature.get_or_init(|| ctx.me.keypair().sign(Domain::Topic, bytes));
        Envelope {
            batch: bytes.clone(),
            signature: (own.is_none() || !self.forward_to.is_empty()).then(sign),
            age_us: micros(ctx.now.since(*published)),
            forward_to: List::capped(self.forward_to.iter().copied()),
            is_detour: self.is_detour,
        }
    }
}
