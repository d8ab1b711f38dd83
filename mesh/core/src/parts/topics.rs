//! Topics: messages to every member, best effort.
//!
//! A publication travels over all links, and each node passes it on once (rule `told-once`). Nothing is
//! stored or repaired, so a board that is away misses it.

use std::collections::{BTreeSet, VecDeque};

use rand_chacha::rand_core::Rng;

use super::call_context::CallContext;
use crate::base::bounded::{Blob, Text};
use crate::base::id::NodeId;
use crate::interface::io::Event;
use crate::wire::gossip::{PUBLICATION_BYTES_MAX, Publication, TOPIC_BYTES_MAX};

/// Remembered publications: each is passed on only once.
pub const SEEN_MAX: usize = 4096;

/// The topics of one node.
#[derive(Default, Debug)]
pub struct Topics {
    seen: BTreeSet<(NodeId, u64)>,
    order: VecDeque<(NodeId, u64)>,
    /// Starts at a random number, so that members do not take new messages after a restart for old ones.
    next_seq: Option<u64>,
}

impl Topics {
    pub(crate) fn publish(
        &mut self,
        ctx: &mut CallContext<'_>,
        topic: Text<TOPIC_BYTES_MAX>,
        body: Blob<PUBLICATION_BYTES_MAX>,
    ) {
        let seq = self.next_seq.unwrap_or_else(|| ctx.rng.next_u64());
        self.next_seq = Some(seq.wrapping_add(1));
        let publication = Publication { from: ctx.me.id(), seq, topic, body };
        self.remember(&publication);
        forward(ctx, &publication, None);
    }

    pub(crate) fn on_publication(
        &mut self,
        ctx: &mut CallContext<'_>,
        from: NodeId,
        publication: Publication,
    ) {
        if !ctx.members.is_welcome(&publication.from) || !self.remember(&publication) {
            return;
        }
        forward(ctx, &publication, Some(from));
        ctx.event(Event::Topic {
            topic: publication.topic.to_string(),
            from: publication.from,
            body: publication.body,
        });
    }

    fn remember(&mut self, publication: &Publication) -> bool {
        let key = (publication.from, publication.seq);
        if !self.seen.insert(key) {
            return false;
        }
        self.order.push_back(key);
        if self.order.len() > SEEN_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.seen.remove(&oldest);
        }
        true
    }
}

fn forward(ctx: &mut CallContext<'_>, publication: &Publication, from: Option<NodeId>) {
    let links: Vec<NodeId> = ctx
        .links
        .usable()
        .filter(|link| Some(**link) != from && **link != publication.from)
        .copied()
        .collect();
    for link in links {
        ctx.send(link, publication.clone());
    }
}
