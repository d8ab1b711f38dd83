//! Messages of topics and profiles, from wire version 5 on.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::gossip::{PUBLICATION_BYTES_MAX, TOPIC_BYTES_MAX};
use crate::base::bounded::{Blob, List, Text};
use crate::base::id::{Digest16, Incarnation, NodeId, Signature};
use crate::base::machine::Time;

/// The most messages in one batch. Together, they are no longer than the longest message.
pub const BATCH_MESSAGES_MAX: usize = 256;
/// The longest encoding of a batch.
pub(crate) const BATCH_BYTES_MAX: usize = PUBLICATION_BYTES_MAX + 2048;
/// The most batches in one frame. Each may need the check of a signature.
pub(crate) const ENVELOPES_MAX: usize = 16;
/// The most boards behind one forwarder.
pub(crate) const SUBTREE_MAX: usize = 512;
/// The longest encoding of a profile.
pub(crate) const PROFILE_BYTES_MAX: usize = 16 * 1024;
/// The most profiles in one request.
pub(crate) const WANTED_PROFILES_MAX: usize = 16;
/// The most patterns in one profile. A board with more gets all topics.
pub const PATTERNS_MAX: usize = 256;

/// The name of a topic, or a pattern.
pub type TopicName = Text<TOPIC_BYTES_MAX>;
/// One message.
pub type Body = Blob<PUBLICATION_BYTES_MAX>;
/// Orders all batches of one publisher, also across its restarts.
pub(crate) type Serial = (Incarnation, u64);

/// Consecutive messages of one publisher on one topic. A batch without messages tells the position of the stream.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Batch {
    pub(crate) from: NodeId,
    pub(crate) serial: Serial,
    pub(crate) topic: TopicName,
    /// The serial of the first batch of this stream.
    pub(crate) stream: Serial,
    /// The number of earlier messages in this stream.
    pub(crate) offset: u64,
    /// The time since the first of those messages, and since the last one.
    pub(crate) since_first_us: u64,
    pub(crate) since_last_us: u64,
    /// Whether all members get it, whatever they subscribe to.
    pub(crate) is_broadcast: bool,
    pub(crate) bodies: List<Body, BATCH_MESSAGES_MAX>,
    /// The offset of the retained message of this stream. That message has a batch of its own.
    pub(crate) retained: Option<u64>,
}

impl Batch {
    /// The retained message, if it is in this batch.
    pub(crate) fn retained_body(&self) -> Option<&Body> {
        self.bodies.first().filter(|_| self.retained == Some(self.offset))
    }
}

/// A batch on one link.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Envelope {
    pub(crate) batch: Blob<BATCH_BYTES_MAX>,
    /// By the publisher. A batch that no board forwards needs none, because the link proves the sender.
    pub(crate) signature: Option<Signature>,
    /// How long the batch has waited on boards.
    pub(crate) age_us: u64,
    pub(crate) forward_to: List<NodeId, SUBTREE_MAX>,
    /// The sender cannot reach those boards. The receiver asks no further board for that help.
    pub(crate) is_detour: bool,
}

/// Batches for the receiver, and for the boards behind it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TopicData {
    pub(crate) number: u64,
    pub(crate) envelopes: List<Envelope, ENVELOPES_MAX>,
}

/// The receiver has handled one [`TopicData`], and has capacity for more.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TopicAck {
    pub(crate) number: u64,
}

/// What the application of a board tells all members. The signed record of the board has its hash.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Profile {
    /// The topics that it subscribes to.
    pub patterns: List<TopicName, PATTERNS_MAX>,
    /// It gets all topics, and also shows their messages as events.
    pub wants_all: bool,
    /// Its metadata.
    pub meta: BTreeMap<String, String>,
}

impl Profile {
    /// Whether the board gets the messages of a topic.
    #[doc(hidden)]
    pub fn wants(&self, topic: &str) -> bool {
        self.wants_all || self.patterns.iter().any(|pattern| is_match(pattern, topic))
    }
}

/// A profile as it travels. A board of wire version 5 reads and writes only the first field.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Announced {
    pub(crate) profile: Profile,
    /// When the subscription to each pattern began, and that to all topics, by the clock of their board. Other boards
    /// only check whether such a time has changed, which shows a new subscription.
    pub(crate) patterns_since: List<u64, PATTERNS_MAX>,
    pub(crate) all_since: u64,
    /// Batches of a lower incarnation belong to an earlier process, or precede its first retained message.
    pub(crate) started: Incarnation,
}

impl Announced {
    /// The start of the oldest subscription that matches a topic.
    pub(crate) fn subscribed(&self, topic: &str) -> Option<Time> {
        let matching = self.patterns().filter(|(pattern, _)| is_match(pattern, topic));
        let all = self.profile.wants_all.then_some(self.all_since);
        matching.map(|(_, since)| since).chain(all).min().map(Time)
    }

    /// Each pattern, with the start of its subscription.
    pub(crate) fn patterns(&self) -> impl Iterator<Item = (&TopicName, u64)> {
        let times = self.patterns_since.iter().copied().chain(core::iter::repeat(0));
        self.profile.patterns.iter().zip(times)
    }
}

/// Asks for the profiles with these hashes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WantProfiles {
    pub(crate) wanted: List<(NodeId, Digest16), WANTED_PROFILES_MAX>,
}

/// The encoded profile of a member.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ProfileData {
    pub(crate) node: NodeId,
    pub(crate) bytes: Blob<PROFILE_BYTES_MAX>,
}

/// Whether the name of a topic matches. In `pattern`, a part `*` between colons matches any one part.
pub fn is_match(pattern: &str, topic: &str) -> bool {
    let mut parts = topic.split(':');
    pattern.split(':').all(|wanted| parts.next().is_some_and(|it| wanted == "*" || wanted == it))
        && parts.next().is_none()
}
