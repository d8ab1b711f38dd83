//! Gives the batches of each stream to the application in order.
//!
//! A batch behind a gap is *held* while this board asks the publisher for the missing ones (rule `gaps-are-repaired`).
//! If they do not come, the batch is delivered with a report of the gap.

use core::time::Duration;
use std::collections::BTreeMap;

use super::history::HISTORY_TIME;
use super::positions::Positions;
use super::profiles::Profiles;
use super::queues::Queues;
use super::{deliver, micros, send_repair};
use crate::base::id::NodeId;
use crate::base::machine::Time;
use crate::parts::call_context::CallContext;
use crate::wire::WIRE_REPAIRS;
use crate::wire::topics::{Batch, RepairStep, Serial, TopicName, Wanted};

/// A request without an answer is repeated after this time.
const RETRY_AFTER: Duration = Duration::from_secs(2);
/// A batch that has been held so long ends its gap, at the next request.
const HOLD_TIME_MAX: Duration = Duration::from_secs(10);
/// Beyond this, the stream that holds most gives up its oldest gap.
const HELD_BYTES_MAX: usize = 4 << 20;

/// A publisher and a topic.
type Source = (NodeId, TopicName);

#[derive(Default, Debug)]
pub(super) struct Subscriber {
    pub(super) positions: Positions,
    waiting: BTreeMap<Source, Waiting>,
    held_bytes: usize,
    due: Option<Time>,
}

/// A stream with a gap before its first held batch.
#[derive(Default, Debug)]
struct Waiting {
    held: BTreeMap<Serial, Held>,
    bytes: usize,
    ask_at: Time,
}

#[derive(Debug)]
struct Held {
    batch: Batch,
    published: Time,
    arrived: Time,
}

impl Subscriber {
    pub(super) fn on_batch(
        &mut self,
        ctx: &mut CallContext<'_>,
        profiles: &Profiles,
        batch: Batch,
        published: Time,
    ) {
        let source = (batch.from, batch.topic.clone());
        let held = Held { batch, published, arrived: ctx.now };
        if !self.waiting.contains_key(&source) {
            if !self.must_wait(ctx, profiles, &held) {
                return self.accept(ctx, profiles, held);
            }
            self.due = Some(ctx.now);
        }

        let waiting = self.waiting.entry(source.clone()).or_default();
        if !waiting.held.contains_key(&held.batch.serial) {
            waiting.bytes += held.cost();
            self.held_bytes += held.cost();
            waiting.held.insert(held.batch.serial, held);
        }
        self.release(ctx, profiles, &source, None);

        while self.held_bytes > HELD_BYTES_MAX
            && let Some((largest, waiting)) = self.waiting.iter().max_by_key(|(_, it)| it.bytes)
        {
            let (largest, first) = (largest.clone(), waiting.first());
            self.release(ctx, profiles, &largest, first);
        }
    }

    /// The publisher has answered a request. What is still missing before `serial` will never come.
    pub(super) fn on_done(
        &mut self,
        ctx: &mut CallContext<'_>,
        profiles: &Profiles,
        source: &Source,
        serial: Serial,
    ) {
        self.release(ctx, profiles, source, Some(serial));
        if let Some(waiting) = self.waiting.get_mut(source) {
            waiting.ask_at = ctx.now;
            self.due = Some(ctx.now);
        }
    }

    /// Sends the requests that are due, and gives up the gaps that have waited too long.
    pub(super) fn advance(
        &mut self,
        ctx: &mut CallContext<'_>,
        profiles: &Profiles,
        queues: &mut Queues,
    ) {
        if self.due.is_none_or(|at| at > ctx.now) {
            return;
        }

        let due = self.waiting.iter().filter(|(_, it)| it.ask_at <= ctx.now);
        let due: Vec<_> = due.map(|(source, it)| (source.clone(), it.overdue(ctx.now))).collect();
        for (source, overdue) in due {
            self.release(ctx, profiles, &source, overdue);
            self.ask(ctx, profiles, queues, &source);
        }
        self.due = self.waiting.values().map(|it| it.ask_at).min();
    }

    pub(super) fn due(&self) -> Option<Time> {
        self.due
    }

    fn ask(
        &mut self,
        ctx: &CallContext<'_>,
        profiles: &Profiles,
        queues: &mut Queues,
        source: &Source,
    ) {
        let Some(waiting) = self.waiting.get_mut(source) else { return };
        waiting.ask_at = ctx.now + RETRY_AFTER;

        let (publisher, topic) = source;
        if let Some((before, subscribed)) = waiting.first().zip(profiles.own().subscribed(topic)) {
            let after = self.positions.serial(publisher, topic);
            let wanted = Wanted { after, before, subscribed_us: micros(ctx.now.since(subscribed)) };
            send_repair(ctx, queues, *publisher, topic, RepairStep::Request(wanted));
        }
    }

    /// Accepts the held batches up to the serial `forced`, and then up to the next gap.
    fn release(
        &mut self,
        ctx: &mut CallContext<'_>,
        profiles: &Profiles,
        source: &Source,
        forced: Option<Serial>,
    ) {
        let Some((source, mut waiting)) = self.waiting.remove_entry(source) else { return };
        while let Some(first) = waiting.held.first_entry()
            && (Some(*first.key()) <= forced || !self.must_wait(ctx, profiles, first.get()))
        {
            let held = first.remove();
            waiting.bytes -= held.cost();
            self.held_bytes -= held.cost();
            self.accept(ctx, profiles, held);
        }
        if !waiting.held.is_empty() {
            self.waiting.insert(source, waiting);
        }
    }

    /// Whether messages are missing before a batch, which this board needs and the publisher may still have.
    fn must_wait(&self, ctx: &CallContext<'_>, profiles: &Profiles, held: &Held) -> bool {
        let Held { batch, published, .. } = held;
        let gap = self.positions.gap_before(batch, *published);
        let Some(gap) = gap.filter(|it| it.count > 0) else { return false };
        let Some(subscribed) = profiles.own().subscribed(&batch.topic) else { return false };

        let missing = batch.offset - gap.count..batch.offset;
        let lacks_retained = batch.retained.is_some_and(|offset| missing.contains(&offset));
        let lacks_recent = gap.until >= subscribed.max(ctx.now - HISTORY_TIME);
        (lacks_retained || lacks_recent) && ctx.both_speak(&batch.from, WIRE_REPAIRS)
    }

    /// Gives a batch to the application, unless it is a repeat.
    fn accept(&mut self, ctx: &mut CallContext<'_>, profiles: &Profiles, held: Held) {
        let Held { mut batch, published, .. } = held;
        let own = profiles.own();
        // An event is news, and a retained message may be days old.
        let is_old = batch.retained_body().is_some() && published < Time(own.all_since);
        let is_event = batch.is_broadcast || own.profile.wants_all && !is_old;

        batch.retained.take_if(|_| batch.serial.0 < profiles.started(ctx, &batch.from));
        if let Some(delivery) = self.positions.advance(batch, published, ctx.out) {
            deliver(ctx, delivery, is_event);
        }
    }
}

impl Waiting {
    fn first(&self) -> Option<Serial> {
        self.held.keys().next().copied()
    }

    /// The last batch that has been held too long.
    fn overdue(&self, now: Time) -> Option<Serial> {
        let overdue = self.held.values().rfind(|it| it.arrived + HOLD_TIME_MAX <= now);
        overdue.map(|it| it.batch.serial)
    }
}

impl Held {
    /// Its memory.
    fn cost(&self) -> usize {
        512 + self.batch.bodies.iter().map(|body| 32 + body.len()).sum::<usize>()
    }
}
