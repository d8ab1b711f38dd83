//! Releases up to 0.3.1 need this: flooded topics, from and to boards below [`WIRE_TOPICS`].
//!
//! Such a message has no signature, and travels over all links.

use std::collections::BTreeMap;

use rand_chacha::rand_core::Rng;

use crate::base::id::NodeId;
use crate::base::machine::Time;
use crate::parts::call_context::CallContext;
use crate::wire::WIRE_TOPICS;
use crate::wire::gossip::{Liveness, Publication};
use crate::wire::topics::{Body, TopicName};

/// The most sequences of flooded messages that a board remembers.
pub const SEEN_MAX: usize = 4096;
/// Each process counts from a random number. So the numbers with equal higher bits are one sequence.
const SEQUENCE_BITS: u32 = 32;

#[derive(Default, Debug)]
pub(super) struct Flood {
    windows: BTreeMap<(NodeId, u64), Window>,
    next_seq: Option<u64>,
}

/// The last numbers of a sequence. All older ones count as seen.
#[derive(Default, Debug)]
struct Window {
    newest: u64,
    /// Bit `n` stands for `newest - n`.
    seen: u128,
    used: Time,
}

impl Flood {
    pub(super) fn publish(
        &mut self,
        ctx: &mut CallContext<'_>,
        topic: &TopicName,
        bodies: &[Body],
    ) {
        if !ctx.members.below(WIRE_TOPICS).any(|it| it.standing == Liveness::Up) {
            return;
        }
        for body in bodies {
            let seq = self.next_seq.unwrap_or_else(|| ctx.rng.next_u64());
            self.next_seq = Some(seq.wrapping_add(1));
            let from = ctx.me.id();
            forward(
                ctx,
                &Publication { from, seq, topic: topic.clone(), body: body.clone() },
                from,
            );
        }
    }

    /// Passes a new message on. Returns whether the application gets it: a newer publisher also sends it with a proof.
    pub(super) fn receive(
        &mut self,
        ctx: &mut CallContext<'_>,
        from: NodeId,
        it: &Publication,
    ) -> bool {
        if it.from == ctx.me.id()
            || !ctx.members.is_welcome(&it.from)
            || !self.remember(it, ctx.now)
        {
            return false;
        }
        forward(ctx, it, from);
        !ctx.both_speak(&it.from, WIRE_TOPICS)
    }

    fn remember(&mut self, &Publication { from, seq, .. }: &Publication, now: Time) -> bool {
        let key = (from, seq >> SEQUENCE_BITS);
        if self.windows.len() >= SEEN_MAX && !self.windows.contains_key(&key) {
            let oldest = self.windows.iter().min_by_key(|(_, it)| it.used).map(|(key, _)| *key);
            oldest.map(|key| self.windows.remove(&key));
        }
        let shifted = |bits: u128, by: u64| if by < u128::BITS.into() { bits << by } else { 0 };
        let window = self.windows.entry(key).or_default();
        let newest = window.newest.max(seq);
        let (seen, bit) = (shifted(window.seen, newest - window.newest), shifted(1, newest - seq));
        *window = Window { newest, seen: seen | bit, used: now };
        bit & !seen != 0
    }
}

fn forward(ctx: &mut CallContext<'_>, publication: &Publication, from: NodeId) {
    let others = ctx.links.usable().filter(|it| ![from, publication.from].contains(it));
    for link in others.copied().collect::<Vec<_>>() {
        ctx.send(link, publication.clone());
    }
}
