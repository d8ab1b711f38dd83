//! Topics: small messages to the boards that subscribe.
//!
//! Messages are not stored, so a board that is not connected misses them. A message is a value in JSON form,
//! so programs in other languages and later versions of this one can read it as far as serde allows.

use std::fmt;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::Stream;
use hedgerow_core::base::bounded::{Blob, Text};
use hedgerow_core::base::id::NodeId;
use hedgerow_core::wire::gossip::{PUBLICATION_BYTES_MAX, TOPIC_BYTES_MAX};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::task::coop;

use super::{MeshError, required_name};
use crate::agent::Client;
use crate::agent::topics::{Mailbox, Published, Refusal};

/// A topic with messages of type `T`; see [`Mesh::topic`](super::Mesh::topic). Cheap to clone.
pub struct Topic<T> {
    client: Client,
    name: Text<TOPIC_BYTES_MAX>,
    of: PhantomData<fn(T) -> T>,
}

/// Why a message was not published.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PublishError {
    /// It cannot be encoded.
    #[error("the message cannot be encoded: {0}")]
    Encode(String),
    /// The message is too long.
    #[error("the message has {bytes} bytes, at most {max} fit: send less, or where to fetch it")]
    TooLarge {
        /// The length of the message as JSON.
        bytes: usize,
        /// The limit of 16 KiB.
        max: usize,
    },
    /// 256 messages of this topic wait for their subscribers, or 1,024 of all topics. Only [`Topic::try_publish`] returns this.
    #[error("this board is busy: try again in a moment, or use publish(…), which waits")]
    Full,
    /// The node does not take part in the mesh now.
    #[error("{0}")]
    NotRunning(String),
    /// The node has stopped.
    #[error("this board has stopped")]
    Gone,
}

impl<T> Topic<T> {
    pub(super) fn new(client: Client, name: &str) -> Result<Self, MeshError> {
        Ok(Self { client, name: required_name(name, "a topic's name")?, of: PhantomData })
    }

    /// Its name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The messages that other boards publish from now on: each at most once, and those of one publisher in order. A loss is
    /// reported as [`Heard::Lagged`], also that of a reader that is 4 MiB behind. A board does not receive its own messages.
    /// For a publisher of release 0.3.1 or older, only "at most once" holds.
    ///
    /// In the name of the topic, `*` stands for any one part between colons. So `telemetry:*:temp` receives the
    /// temperatures of all boards, and [`Subscriber::topic`] has the name of each.
    pub fn subscribe(&self) -> Subscriber<T> {
        self.subscriber(false)
    }

    /// As [`Topic::subscribe`], and with the messages that this board publishes. A service needs that if it handles the
    /// messages of all boards, because it runs on one of them.
    pub fn subscribe_all(&self) -> Subscriber<T> {
        self.subscriber(true)
    }

    fn subscriber(&self, includes_own: bool) -> Subscriber<T> {
        let mailbox = self.client.application.topics.subscribe(self.name.clone(), includes_own);
        Subscriber::new(&self.name, mailbox)
    }
}

impl<T: Serialize> Topic<T> {
    /// Publishes a message of at most 16 KiB as JSON to the boards that subscribe. Returns when the message is queued, and
    /// waits while their links are busy. A link that stays 2 s behind misses messages, and delays no faster one.
    ///
    /// # Errors
    /// The message cannot be encoded or is too long, or this node does not take part. There is no error for a
    /// board that misses the message; use a [queue](super::Mesh::queue) if none may be lost.
    pub async fn publish(&self, message: &T) -> Result<(), PublishError> {
        let mut body = Self::encode(message)?;
        let topics = &self.client.application.topics;

        // A loop that publishes may never wait below, so it must let other tasks run here.
        coop::consume_budget().await;
        loop {
            // This comes before the attempt, so that no notification is missed in between.
            let taken = topics.taken.notified();
            match topics.publish(&self.name, &mut body) {
                Err(Refusal::Full) => taken.await,
                result => return result.map_err(refused),
            }
        }
    }

    /// As [`Topic::publish`], without waiting. If the node does not take part, the message is lost.
    ///
    /// # Errors
    /// [`PublishError::Full`], or as above.
    pub fn try_publish(&self, message: &T) -> Result<(), PublishError> {
        let mut body = Self::encode(message)?;
        match self.client.application.topics.publish(&self.name, &mut body) {
            Err(Refusal::NotRunning) => Ok(()),
            result => result.map_err(refused),
        }
    }

    fn encode(message: &T) -> Result<Blob<PUBLICATION_BYTES_MAX>, PublishError> {
        let body = hedgerow_messaging::exact::to_json(message)
            .map_err(|error| PublishError::Encode(error.to_string()))?;
        Blob::try_from(body.into_bytes())
            .map_err(|over| PublishError::TooLarge { bytes: over.len, max: PUBLICATION_BYTES_MAX })
    }
}

impl<T> Clone for Topic<T> {
    fn clone(&self) -> Self {
        Self { client: self.client.clone(), name: self.name.clone(), of: PhantomData }
    }
}

impl<T> fmt::Debug for Topic<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Topic({})", &*self.name)
    }
}

/// A bounded [`Stream`] of a topic's messages; it ends when the node stops.
pub struct Subscriber<T> {
    mailbox: Arc<Mailbox>,
    last: Arc<str>,
    of: PhantomData<fn() -> T>,
}

impl<T> Subscriber<T> {
    pub(super) fn new(topic: &str, mailbox: Arc<Mailbox>) -> Self {
        Self { mailbox, last: Arc::from(topic), of: PhantomData }
    }

    /// The name of the topic of the last message.
    pub fn topic(&self) -> &str {
        &self.last
    }
}

/// One received item of a [`Subscriber`]: a message, or a report about lost messages.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Heard<T> {
    /// A message, and the member that published it. That member has proven its key, unless it has release 0.3.1 or older.
    Message(NodeId, T),
    /// A message that does not decode as this type: its sender, and the error for people.
    Garbled(NodeId, String),
    /// At least that many messages are lost: this reader or a link was too slow, or a board was away. If a publisher
    /// crashes, the loss of its last messages is not reported.
    Lagged(u64),
}

impl<T: DeserializeOwned> Stream for Subscriber<T> {
    type Item = Heard<T>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Heard<T>>> {
        let budget = ready!(coop::poll_proceed(cx));
        let next = ready!(self.mailbox.poll(cx));
        budget.made_progress();

        let heard = match next {
            Some(Ok(Published { topic, from, body })) => {
                self.last = topic;
                match serde_json::from_slice(&body) {
                    Ok(message) => Heard::Message(from, message),
                    Err(error) => Heard::Garbled(from, error.to_string()),
                }
            }
            Some(Err(missed)) => Heard::Lagged(missed),
            None => return Poll::Ready(None),
        };
        Poll::Ready(Some(heard))
    }
}

impl<T> fmt::Debug for Subscriber<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Subscriber")
    }
}

fn refused(refusal: Refusal) -> PublishError {
    match refusal {
        Refusal::Full => PublishError::Full,
        Refusal::NotRunning => PublishError::NotRunning(
            "this board does not take part in its mesh: see Mesh::status".to_owned(),
        ),
        Refusal::Gone => PublishError::Gone,
    }
}
