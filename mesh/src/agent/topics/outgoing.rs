//! The messages that wait for the node. They keep their order, but a topic that must wait delays no other one.

use std::collections::{BTreeMap, VecDeque};

use hedgerow_core::wire::topics::{Body, TopicName};
use tokio::sync::oneshot;

use super::Refusal;

/// The messages of one topic, and of all.
const TOPIC_MESSAGES_MAX: usize = 256;
const MESSAGES_MAX: usize = 1024;
/// The node takes about so much between two other inputs.
const ROUND_BYTES: usize = 64 << 10;

/// What an application asks for on a topic.
#[derive(Debug)]
pub(crate) enum Request {
    Publish(Body),
    Retain(Retain),
}

/// Replaces the retained message of a topic, or clears it.
#[derive(Debug)]
pub(crate) struct Retain {
    pub(crate) body: Option<Body>,
    pub(crate) answer: oneshot::Sender<Result<(), Refusal>>,
}

/// Consecutive requests for one topic, which the node takes at once.
pub(super) enum Run {
    Publish(Vec<Body>),
    Retain(Retain),
}

#[derive(Debug, Default)]
pub(super) struct Outgoing {
    messages: VecDeque<(TopicName, Request)>,
    counts: BTreeMap<TopicName, usize>,
}

impl Outgoing {
    pub(super) fn len(&self) -> usize {
        self.messages.len()
    }

    /// Takes `request` if there is capacity.
    pub(super) fn push(&mut self, topic: &TopicName, request: &mut Option<Request>) -> bool {
        if self.messages.len() >= MESSAGES_MAX
            || self.counts.get(topic) >= Some(&TOPIC_MESSAGES_MAX)
        {
            return false;
        }
        *self.counts.entry(topic.clone()).or_default() += 1;
        self.messages.extend(request.take().map(|it| (topic.clone(), it)));
        true
    }

    /// The next messages of the topics that are ready, in runs of one topic.
    pub(super) fn take(&mut self, is_ready: impl Fn(&TopicName) -> bool) -> Vec<(TopicName, Run)> {
        let blocked: Vec<_> = self.counts.keys().filter(|it| !is_ready(it)).cloned().collect();
        let (mut runs, mut bytes) = (Vec::new(), 0);
        if blocked.len() == self.counts.len() {
            return runs;
        }

        for (topic, request) in std::mem::take(&mut self.messages) {
            if bytes >= ROUND_BYTES || blocked.binary_search(&topic).is_ok() {
                self.messages.push_back((topic, request));
                continue;
            }
            bytes += request.bytes();
            self.counts.get_mut(&topic).into_iter().for_each(|count| *count -= 1);
            match (request, runs.last_mut()) {
                (Request::Publish(body), Some((last, Run::Publish(bodies)))) if *last == topic => {
                    bodies.push(body);
                }
                (Request::Publish(body), _) => runs.push((topic, Run::Publish(vec![body]))),
                (Request::Retain(retain), _) => runs.push((topic, Run::Retain(retain))),
            }
        }
        self.counts.retain(|_, count| *count > 0);
        runs
    }
}

impl Request {
    fn bytes(&self) -> usize {
        match self {
            Self::Publish(body) => body.len(),
            Self::Retain(retain) => retain.body.as_ref().map_or(0, |body| body.len()),
        }
    }
}
