//! The messages that wait for the node. They keep their order, but a topic that must wait delays no other one.

use std::collections::{BTreeMap, VecDeque};

use hedgerow_core::wire::topics::{Body, TopicName};

/// The messages of one topic, and of all.
const TOPIC_MESSAGES_MAX: usize = 256;
const MESSAGES_MAX: usize = 1024;
/// The node takes about so much between two other inputs.
const ROUND_BYTES: usize = 64 << 10;

#[derive(Debug, Default)]
pub(super) struct Outgoing {
    messages: VecDeque<(TopicName, Body)>,
    counts: BTreeMap<TopicName, usize>,
}

impl Outgoing {
    pub(super) fn len(&self) -> usize {
        self.messages.len()
    }

    /// Takes `body` if there is capacity.
    pub(super) fn push(&mut self, topic: &TopicName, body: &mut Body) -> bool {
        if self.messages.len() >= MESSAGES_MAX
            || self.counts.get(topic) >= Some(&TOPIC_MESSAGES_MAX)
        {
            return false;
        }
        *self.counts.entry(topic.clone()).or_default() += 1;
        self.messages.push_back((topic.clone(), std::mem::take(body)));
        true
    }

    /// The next messages of the topics that are ready, in runs of one topic.
    pub(super) fn take(
        &mut self,
        is_ready: impl Fn(&TopicName) -> bool,
    ) -> Vec<(TopicName, Vec<Body>)> {
        let blocked: Vec<_> = self.counts.keys().filter(|it| !is_ready(it)).cloned().collect();
        let (mut runs, mut bytes) = (Vec::<(TopicName, Vec<Body>)>::new(), 0);
        if blocked.len() == self.counts.len() {
            return runs;
        }
        self.messages.retain_mut(|(topic, body)| {
            if bytes >= ROUND_BYTES || blocked.binary_search(topic).is_ok() {
                return true;
            }
            bytes += body.len();
            self.counts.get_mut(topic).into_iter().for_each(|count| *count -= 1);
            match runs.last_mut().filter(|last| last.0 == *topic) {
                Some((_, bodies)) => bodies.push(std::mem::take(body)),
                None => runs.push((topic.clone(), vec![std::mem::take(body)])),
            }
            false
        });
        self.counts.retain(|_, count| *count > 0);
        runs
    }
}
