//! The node's share of topics: it announces the profile of its application.

use super::{Node, Phase};
use crate::base::id::Incarnation;
use crate::base::machine::Time;
use crate::interface::effects::Effects;
use crate::interface::topics::TopicInput;
use crate::wire::topics::TopicName;

/// How long a board announces no new profile after it has given its roles away. If a shutdown can take longer, the
/// driver must stop changing the profile.
const QUIET_AFTER_WITHDRAWAL: core::time::Duration = core::time::Duration::from_secs(3);

impl Node {
    /// Whether the subscribers of a topic keep up. Ask again after each call of the node.
    pub fn can_publish(&self, topic: &TopicName, now: Time) -> bool {
        self.topics.can_publish(topic, now)
    }

    /// Whether all published messages have left, except those for slow subscribers.
    pub fn has_flushed_topics(&self) -> bool {
        self.topics.queues.is_flushed()
    }

    /// How many batches of messages wait for a peer or for its acknowledgement.
    #[doc(hidden)]
    pub fn unacknowledged_batches(&self) -> usize {
        self.topics.queues.unacknowledged()
    }

    pub(super) fn on_topics(&mut self, now: Time, input: TopicInput, out: &mut Effects) {
        match input {
            TopicInput::Profile(profile) => self.topics.profiles.set_own(profile, now),
            TopicInput::Publish(topic, bodies) if self.phase == Phase::Running => {
                let (parts, mut ctx) = self.ctx(now, out);
                parts.topics.publish(&mut ctx, &topic, bodies, false);
            }
            TopicInput::Retain(topic, body) if self.phase == Phase::Running => {
                let (parts, mut ctx) = self.ctx(now, out);
                parts.topics.retain(&mut ctx, &topic, body);
            }
            TopicInput::Publish(..) | TopicInput::Retain(..) => {}
        }
    }

    pub(super) fn advance_topics(&mut self, now: Time, out: &mut Effects) {
        if self.phase != Phase::Running {
            return;
        }
        // To the master, a new incarnation means that this board is back.
        if self.withdraws() || self.is_asleep() {
            self.topics.profiles.postpone(now + QUIET_AFTER_WITHDRAWAL);
        }
        if let Some(digest) = self.topics.profiles.take_change(&self.me, now) {
            self.me.set_profile(digest);
            self.raise_incarnation(now, Incarnation(0), out);
        }
        let (parts, mut ctx) = self.ctx(now, out);
        parts.topics.advance(&mut ctx);
    }
}
