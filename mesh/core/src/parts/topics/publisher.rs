//! The topics on which this board publishes. The messages of each are a numbered *stream*.

use core::time::Duration;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, OnceLock};

use super::profiles::Profiles;
use super::queues::{Queues, Sealed};
use super::{micros, tree};
use crate::base::bounded::List;
use crate::base::codec;
use crate::base::id::NodeId;
use crate::base::machine::Time;
use crate::parts::call_context::CallContext;
use crate::wire::WIRE_RETAINS;
use crate::wire::gossip::PUBLICATION_BYTES_MAX;
use crate::wire::topics::{BATCH_MESSAGES_MAX, Batch, Body, Serial, TopicName};

/// Beyond this number, the stream that was idle longest ends. Those with a retained message end last.
const STREAMS_MAX: usize = 1024;
/// Recent batches are kept for the subscriptions that are still on their way here.
const RECENT_TIME: Duration = Duration::from_secs(3);
const RECENT_BYTES_MAX: usize = 4 << 20;
/// The pauses before a stream repeats its position, if its last batch may be lost.
const REPEAT_AFTER: [Duration; 4] =
    [TICK, Duration::from_secs(10), Duration::from_secs(30), Duration::from_secs(120)];
const TICK: Duration = Duration::from_secs(2);

#[derive(Default, Debug)]
pub(super) struct Publisher {
    streams: BTreeMap<TopicName, Stream>,
    batches: u64,
    recent: VecDeque<Arc<Sealed>>,
    recent_bytes: usize,
    tick_at: Option<Time>,
}

#[derive(Default, Debug)]
struct Stream {
    id: Option<Serial>,
    offset: u64,
    first_at: Time,
    last_at: Time,
    /// Each with the start of its subscription, by its own clock.
    subscribers: BTreeMap<NodeId, Time>,
    /// The offset of the retained message, and its batch.
    retained: Option<u64>,
    retained_batch: Option<Arc<Sealed>>,
    first_hops: Vec<NodeId>,
    /// The next repeat of the position: its time, and its index in [`REPEAT_AFTER`].
    repeat: Option<(Time, usize)>,
}

impl Publisher {
    /// Begins the stream of a topic, if there is none.
    pub(super) fn open(&mut self, ctx: &CallContext<'_>, topic: &TopicName, profiles: &Profiles) {
        if self.streams.contains_key(topic) {
            return;
        }
        if self.streams.len() >= STREAMS_MAX {
            let idle =
                self.streams.iter().min_by_key(|(_, it)| (it.retained.is_some(), it.last_at));
            idle.map(|(topic, _)| topic.clone()).map(|topic| self.streams.remove(&topic));
        }
        let (subscribers, first_at) = (profiles.subscribers(ctx, topic), ctx.now);
        let stream = Stream { subscribers, first_at, last_at: first_at, ..Stream::default() };
        self.streams.insert(topic.clone(), stream);
    }

    pub(super) fn publish(
        &mut self,
        ctx: &mut CallContext<'_>,
        queues: &mut Queues,
        topic: &TopicName,
        bodies: Vec<Body>,
        is_broadcast: bool,
    ) {
        for bodies in batches(bodies) {
            self.send(ctx, queues, topic, bodies, is_broadcast);
        }
    }

    /// Publishes a message, and keeps it for later subscribers. Without one, the subscribers learn that none is kept.
    pub(super) fn retain(
        &mut self,
        ctx: &CallContext<'_>,
        queues: &mut Queues,
        topic: &TopicName,
        body: Option<Body>,
    ) {
        let Some(stream) = self.streams.get_mut(topic) else { return };
        stream.retained = body.is_some().then_some(stream.offset);
        stream.retained_batch = None;
        self.send(ctx, queues, topic, Vec::from_iter(body), false);
    }

    fn send(
        &mut self,
        ctx: &CallContext<'_>,
        queues: &mut Queues,
        topic: &TopicName,
        bodies: Vec<Body>,
        is_broadcast: bool,
    ) {
        let Some(stream) = self.streams.get_mut(topic) else { return };
        let is_retained = stream.retained == Some(stream.offset);
        let sealed = stream.seal(ctx, &mut self.batches, topic, bodies, is_broadcast);
        if is_retained {
            stream.retained_batch = Some(sealed.clone());
        }

        let targets = if is_broadcast {
            ctx.members.up().map(|(node, _)| *node).collect()
        } else {
            stream.subscribers.keys().copied().collect()
        };
        stream.first_hops = tree::send(ctx, queues, &sealed, targets, true);
        // Only the first hops acknowledge a batch.
        let is_forwarded = !stream.subscribers.keys().all(|it| stream.first_hops.contains(it));
        stream.repeat = is_forwarded.then_some((ctx.now + TICK, 0));
        self.tick_at.get_or_insert(ctx.now + TICK);

        self.recent_bytes += sealed.cost();
        self.recent.push_back(sealed);
    }

    pub(super) fn first_hops(&self, topic: &TopicName) -> &[NodeId] {
        self.streams.get(topic).map_or(&[], |it| &it.first_hops)
    }

    /// Gives a new or returning subscriber the retained messages, the recent batches, and then the positions.
    pub(super) fn on_member(
        &mut self,
        ctx: &mut CallContext<'_>,
        queues: &mut Queues,
        node: NodeId,
        profiles: &Profiles,
    ) {
        let first_recent = self.recent.front().map_or(Time::NEVER, |it| it.published);
        let mut positions = BTreeMap::new();
        for (topic, stream) in &mut self.streams {
            let Some(since) = profiles.subscribed(ctx, &node, topic) else {
                stream.subscribers.remove(&node);
                continue;
            };
            let earlier = stream.subscribers.insert(node, since);

            // The end of the earlier subscription, or of its process, may have gone unnoticed here. A message among the
            // recent batches must not overtake the others.
            if let Some(retained) = &stream.retained_batch
                && earlier != Some(since)
                && (earlier.is_some() || retained.published < first_recent)
                && ctx.both_speak(&node, WIRE_RETAINS)
            {
                tree::send(ctx, queues, retained, vec![node], true);
            }
            if earlier.is_none() {
                stream.first_hops.retain(|it| *it != node);
                stream.first_hops.push(node);
                positions
                    .insert(topic, stream.seal(ctx, &mut self.batches, topic, Vec::new(), false));
            }
        }

        let is_wanted =
            |it: &&Arc<Sealed>| it.own.as_ref().is_some_and(|it| positions.contains_key(it));
        for sealed in self.recent.iter().filter(is_wanted).chain(positions.values()) {
            tree::send(ctx, queues, sealed, vec![node], true);
        }
    }

    /// Notes that a subscriber may lack this batch. No further message may come to show the gap.
    pub(super) fn doubt(&mut self, sealed: &Sealed, now: Time) {
        if let Some(stream) = sealed.own.as_ref().and_then(|topic| self.streams.get_mut(topic)) {
            stream.repeat = Some((now + TICK, 0));
            self.tick_at.get_or_insert(now + TICK);
        }
    }

    pub(super) fn advance(&mut self, ctx: &mut CallContext<'_>, queues: &mut Queues) {
        while let Some(oldest) = self.recent.front()
            && (self.recent_bytes > RECENT_BYTES_MAX || oldest.published + RECENT_TIME < ctx.now)
        {
            self.recent_bytes -= oldest.cost();
            self.recent.pop_front();
        }
        if self.tick_at.is_none_or(|at| at > ctx.now) {
            return;
        }
        for (topic, stream) in &mut self.streams {
            if let Some((_, index)) = stream.repeat.filter(|(at, _)| *at <= ctx.now) {
                stream.repeat = REPEAT_AFTER.get(index + 1).map(|it| (ctx.now + *it, index + 1));
                let position = stream.seal(ctx, &mut self.batches, topic, Vec::new(), false);
                let subscribers = stream.subscribers.keys().copied().collect();
                tree::send(ctx, queues, &position, subscribers, true);
            }
        }
        let is_busy = self.streams.values().any(|it| it.repeat.is_some());
        self.tick_at = is_busy.then_some(ctx.now + TICK);
    }

    pub(super) fn due(&self) -> Option<Time> {
        self.tick_at
    }
}

impl Stream {
    fn seal(
        &mut self,
        ctx: &CallContext<'_>,
        batches: &mut u64,
        topic: &TopicName,
        bodies: Vec<Body>,
        is_broadcast: bool,
    ) -> Arc<Sealed> {
        *batches += 1;
        let serial = (ctx.me.record().incarnation, *batches);
        let batch = Batch {
            from: ctx.me.id(),
            serial,
            topic: topic.clone(),
            stream: *self.id.get_or_insert(serial),
            offset: self.offset,
            since_first_us: micros(ctx.now.since(self.first_at)),
            since_last_us: micros(ctx.now.since(self.last_at)),
            is_broadcast,
            bodies: List::capped(bodies),
            retained: self.retained,
        };
        if !batch.bodies.is_empty() {
            (self.offset, self.last_at) = (self.offset + batch.bodies.len() as u64, ctx.now);
        }
        let bytes = codec::encode(&batch).ok().and_then(|it| it.try_into().ok());
        let bytes = bytes.expect("a batch is below its limit");
        Arc::new(Sealed {
            bytes,
            signature: OnceLock::new(),
            published: ctx.now,
            own: Some(batch.topic),
        })
    }
}

fn batches(bodies: Vec<Body>) -> impl Iterator<Item = Vec<Body>> {
    let mut rest = bodies.into_iter().peekable();
    core::iter::from_fn(move || {
        let (mut batch, mut free) = (Vec::new(), PUBLICATION_BYTES_MAX);
        while let Some(body) =
            rest.next_if(|it| it.len() <= free && batch.len() < BATCH_MESSAGES_MAX)
        {
            free -= body.len();
            batch.push(body);
        }
        (!batch.is_empty()).then_some(batch)
    })
}
