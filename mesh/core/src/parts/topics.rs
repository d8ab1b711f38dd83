//! Topics: messages to the boards that subscribe. `docs/design/topics.md` has the rules.
//!
//! ```text
//! profiles ─▶ publisher ─▶ tree ─▶ queues ═▶ positions ─▶ application
//!                            ▲──── forwarder ◀─┘
//! ```

mod legacy;
mod positions;
mod profiles;
mod publisher;
mod queues;
#[cfg(test)]
mod tests;
mod tree;

use core::time::Duration;
use std::sync::Arc;

use self::legacy::Flood;
pub use self::legacy::SEEN_MAX;
use self::positions::Positions;
use self::profiles::Profiles;
use self::publisher::Publisher;
use self::queues::{Queues, Sealed};
use super::call_context::CallContext;
use crate::base::codec;
use crate::base::id::{Domain, NodeId};
use crate::base::machine::{Time, Timeout};
use crate::interface::io::{Effect, Event};
use crate::interface::topics::{Delivery, TopicEffect};
use crate::wire::gossip::Publication;
use crate::wire::topics::{Batch, Body, Envelope, TopicData, TopicName};

/// The topics of one node.
#[derive(Default, Debug)]
pub struct Topics {
    pub(crate) profiles: Profiles,
    publisher: Publisher,
    pub(crate) queues: Queues,
    positions: Positions,
    flood: Flood,
}

impl Topics {
    /// `is_broadcast`: all members get the messages, as events.
    pub(crate) fn publish(
        &mut self,
        ctx: &mut CallContext<'_>,
        topic: &TopicName,
        bodies: Vec<Body>,
        is_broadcast: bool,
    ) {
        self.reroute(ctx);
        self.flood.publish(ctx, topic, &bodies);
        self.publisher.open(ctx, topic, &self.profiles);
        self.publisher.publish(ctx, &mut self.queues, topic, bodies, is_broadcast);
    }

    /// Publishes a message, and keeps it for later subscribers. `None` ends that.
    pub(crate) fn retain(
        &mut self,
        ctx: &mut CallContext<'_>,
        topic: &TopicName,
        body: Option<Body>,
    ) {
        self.reroute(ctx);
        self.profiles.require_own(&ctx.me.id());
        self.flood.publish(ctx, topic, body.as_slice());
        self.publisher.open(ctx, topic, &self.profiles);
        self.publisher.retain(ctx, &mut self.queues, topic, body);
    }

    pub(crate) fn can_publish(&self, topic: &TopicName, now: Time) -> bool {
        self.queues.has_capacity(self.publisher.first_hops(topic), now)
    }

    pub(crate) fn on_publication(
        &mut self,
        ctx: &mut CallContext<'_>,
        from: NodeId,
        it: Publication,
    ) {
        if self.flood.receive(ctx, from, &it) {
            deliver(ctx, Delivery::new(it.from, it.topic, ctx.now, vec![it.body]), true);
        }
    }

    pub(crate) fn on_data(&mut self, ctx: &mut CallContext<'_>, from: NodeId, data: TopicData) {
        ctx.links.keep_open(&from, ctx.now);
        let mut next_hops = Vec::new();
        for envelope in data.envelopes {
            let Some(batch) = open(&envelope, from) else {
                return ctx.misbehaved(from, "forged a message on a topic");
            };
            if !ctx.members.is_welcome(&batch.from) || batch.from == ctx.me.id() {
                continue;
            }
            let Envelope { batch: bytes, signature, age_us, forward_to, is_detour } = envelope;
            let published = ctx.now - Duration::from_micros(age_us);
            if let Some(signature) = signature {
                let sealed = Sealed { bytes, signature: signature.into(), published, own: None };
                let (sealed, targets) = (Arc::new(sealed), forward_to.into_vec());
                next_hops.extend(tree::send(ctx, &mut self.queues, &sealed, targets, !is_detour));
            }
            self.accept(ctx, batch, published);
        }
        self.queues.acknowledge(ctx, from, data.number, next_hops);
    }

    /// Gives a batch to the application, unless it is a repeat.
    fn accept(&mut self, ctx: &mut CallContext<'_>, mut batch: Batch, published: Time) {
        let own = self.profiles.own();
        // An event is news, and a retained message may be days old.
        let is_old = batch.retained_body().is_some() && published < Time(own.all_since);
        let is_event = batch.is_broadcast || own.profile.wants_all && !is_old;

        batch.retained.take_if(|_| batch.serial.0 < self.profiles.started(ctx, &batch.from));
        if let Some(delivery) = self.positions.advance(batch, published, ctx.out) {
            deliver(ctx, delivery, is_event);
        }
    }

    /// Follows the members and the links, and does what is due. Call it after each input.
    pub(crate) fn advance(&mut self, ctx: &mut CallContext<'_>) {
        for node in self.profiles.advance(ctx) {
            self.publisher.on_member(ctx, &mut self.queues, node, &self.profiles);
            let started = self.profiles.started(ctx, &node);
            self.positions.end_retained(node, started, ctx.out);
        }
        self.reroute(ctx);
        self.publisher.advance(ctx, &mut self.queues);
        for dropped in self.queues.flush(ctx) {
            self.publisher.doubt(&dropped, ctx.now);
        }
    }

    fn reroute(&mut self, ctx: &CallContext<'_>) {
        for it in self.queues.take_unreachable(ctx) {
            self.publisher.doubt(&it.sealed, ctx.now);
            tree::send(ctx, &mut self.queues, &it.sealed, it.forward_to, it.may_detour);
        }
    }

    pub(crate) fn poll_timeout(&self) -> Option<Timeout> {
        let all = [self.profiles.due(), self.publisher.due(), self.queues.due()];
        all.into_iter().flatten().min().map(|at| Timeout { at, reason: "topics" })
    }
}

/// The batch, if its publisher has sent or signed it (rule `sender-is-proven`).
fn open(envelope: &Envelope, sender: NodeId) -> Option<Batch> {
    let batch: Batch = codec::decode(&envelope.batch).ok()?;
    let is_proven = match &envelope.signature {
        Some(signature) => batch.from.verify(Domain::Topic, &envelope.batch, signature),
        None => batch.from == sender,
    };
    is_proven.then_some(batch)
}

fn deliver(ctx: &mut CallContext<'_>, delivery: Delivery, is_event: bool) {
    for body in delivery.bodies.iter().filter(|_| is_event) {
        let (topic, from) = (delivery.topic.to_string(), delivery.from);
        ctx.event(Event::Topic { topic, from, body: body.clone() });
    }
    ctx.out.push(Effect::Topics(TopicEffect::Delivery(delivery)));
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}
