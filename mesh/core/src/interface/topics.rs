//! What an application gives to the topics of its node, and what it gets.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::base::id::NodeId;
use crate::base::machine::Time;
use crate::wire::topics::{Body, Profile, TopicName};

/// A request of the application.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum TopicInput {
    /// Replaces the subscriptions and the metadata of this board.
    Profile(Profile),
    /// Sends messages to the subscribers. Ask [`Node::can_publish`](crate::node::Node::can_publish) first.
    Publish(TopicName, Vec<Body>),
    /// Publishes a message, and keeps it for later subscribers. `None` ends that.
    #[doc(hidden)]
    Retain(TopicName, Option<Body>),
}

/// News for the application.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum TopicEffect {
    /// Messages have arrived, or are known to be lost.
    Delivery(Delivery),
    /// Another member has new metadata.
    Meta(NodeId, BTreeMap<String, String>),
    /// The retained message of a publisher on a topic. `None`: it has none, or one that has not arrived here.
    #[doc(hidden)]
    Retained(NodeId, TopicName, Option<Retained>),
}

/// A message for the subscriptions that begin after it. Earlier ones get it in a [`Delivery`].
#[doc(hidden)]
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Retained {
    /// When it was published.
    pub published: Time,
    /// The message.
    pub body: Body,
    /// Whether the application may have it already.
    pub is_repeat: bool,
}

/// The next messages of one publisher on one topic. Its times are too late by the time on the links.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Delivery {
    /// The publisher.
    pub from: NodeId,
    /// The topic.
    pub topic: TopicName,
    /// When the messages were published. A later subscriber does not get them.
    pub published: Time,
    /// The messages, oldest first.
    pub bodies: Vec<Body>,
    pub(crate) gap: Gap,
}

/// Messages that never come, and the span in which they were published.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Gap {
    pub(crate) count: u64,
    pub(crate) from: Time,
    pub(crate) until: Time,
}

impl Delivery {
    /// Messages without a gap before them.
    pub fn new(from: NodeId, topic: TopicName, published: Time, bodies: Vec<Body>) -> Self {
        Self { from, topic, published, bodies, gap: Gap::default() }
    }

    /// How many messages a subscriber has missed just before these. If it has subscribed during the gap, only the last
    /// message is known to count.
    pub fn missed_since(&self, subscribed: Time) -> u64 {
        let Gap { count, from, until } = self.gap;
        if subscribed <= from { count } else { count.min((subscribed <= until).into()) }
    }
}
