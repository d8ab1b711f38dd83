//! Topics: small messages to the boards that subscribe.
//!
//! Messages are not stored on disk, so a board that is away for long misses them. A message is [`Raw`] bytes, or a value in
//! JSON form, which programs in other languages and later versions of this one can read as far as serde allows.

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
use tokio::sync::oneshot;
use tokio::task::coop;

use super::{MeshError, required_name};
use crate::agent::Client;
use crate::agent::topics::{
    Mailbox, Published, RETAINED_BYTES_MAX, RETAINED_TOPICS_MAX, Refusal, Request, Retain,
};

/// A topic with messages of type `T`; see [`Mesh::topic`](super::Mesh::topic). Cheap to clone.
pub struct Topic<T> {
    client: Client,
    name: Text<TOPIC_BYTES_MAX>,
    of: PhantomData<fn(T) -> T>,
}

/// A message as plain bytes, which travel unchanged. A subscriber of this type also reads the JSON of typed publishers.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Raw(pub Vec<u8>);

/// What a [`Topic`] can publish: each type with [`Serialize`], and [`Raw`]. Do not implement it yourself.
// With separate methods for `Raw`, the compiler could not infer the type in `mesh.topic(name)?.publish(&1)`.
pub trait Publishable {
    #[doc(hidden)]
    fn to_message(&self) -> Result<Vec<u8>, PublishError>;
}

/// What a [`Subscriber`] can read: each type with [`DeserializeOwned`], and [`Raw`]. Do not implement it yourself.
pub trait Readable: Sized {
    #[doc(hidden)]
    fn from_message(bytes: &[u8]) -> Result<Self, String>;
}

impl<T: Serialize> Publishable for T {
    fn to_message(&self) -> Result<Vec<u8>, PublishError> {
        let json = hedgerow_messaging::exact::to_json(self);
        json.map(String::into_bytes).map_err(|error| PublishError::Encode(error.to_string()))
    }
}

impl Publishable for Raw {
    fn to_message(&self) -> Result<Vec<u8>, PublishError> {
        Ok(self.0.clone())
    }
}

impl<T: DeserializeOwned> Readable for T {
    fn from_message(bytes: &[u8]) -> Result<Self, String> {
        serde_json::from_slice(bytes).map_err(|error| error.to_string())
    }
}

impl Readable for Raw {
    fn from_message(bytes: &[u8]) -> Result<Self, String> {
        Ok(Self(bytes.to_vec()))
    }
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
        /// The length of the encoded message.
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
    /// This board would retain too much. The message was not published, and the earlier one stays retained.
    #[error(
        "a board retains at most {topics_max} messages with {bytes_max} bytes in all: clear others with clear_retained()"
    )]
    #[non_exhaustive]
    TooManyRetained {
        /// The limit of 512 topics.
        topics_max: usize,
        /// The limit of 1 MiB for their messages together.
        bytes_max: usize,
    },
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
    /// The [retained messages](Topic::publish_retained) of the topic come first.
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

    /// Ends the [retained message](Topic::publish_retained) of this board on this topic, if there is one. Subscribers get no
    /// message about that. The retained messages of other boards stay.
    ///
    /// # Errors
    /// This node does not take part.
    pub async fn clear_retained(&self) -> Result<(), PublishError> {
        self.retain(None).await
    }

    async fn retain(&self, body: Option<Blob<PUBLICATION_BYTES_MAX>>) -> Result<(), PublishError> {
        let (answer, result) = oneshot::channel();
        self.enqueue(Request::Retain(Retain { body, answer })).await?;
        result.await.unwrap_or(Err(Refusal::Gone)).map_err(refused)
    }

    async fn enqueue(&self, request: Request) -> Result<(), PublishError> {
        let (topics, mut request) = (&self.client.application.topics, Some(request));

        // A loop that publishes may never wait below, so it must let other tasks run here.
        coop::consume_budget().await;
        loop {
            // This comes before the attempt, so that no notification is missed in between.
            let taken = topics.taken.notified();
            match topics.publish(&self.name, &mut request) {
                Err(Refusal::Full) => taken.await,
                result => return result.map_err(refused),
            }
        }
    }
}

impl<T: Publishable> Topic<T> {
    /// Publishes a message of at most 16 KiB, as JSON or [`Raw`], to the boards that subscribe. Returns when the message is queued, and
    /// waits while their links are busy. A link that stays 2 s behind misses messages, and delays no faster one.
    ///
    /// # Errors
    /// The message cannot be encoded or is too long, or this node does not take part. There is no error for a
    /// board that misses the message; use a [queue](super::Mesh::queue) if none may be lost.
    pub async fn publish(&self, message: &T) -> Result<(), PublishError> {
        self.enqueue(Request::Publish(Self::encode(message)?)).await
    }

    /// As [`Topic::publish`], and keeps the message for later subscribers, as in MQTT. Each later subscription, also one by
    /// pattern, first gets the last retained message of each publisher and topic, with [`Subscriber::is_retained`].
    ///
    /// - The message stays until this board retains another one on the topic, or calls [`Topic::clear_retained`]. A plain
    ///   `publish` does not replace it.
    /// - It is kept in memory. It ends when this board restarts or leaves the mesh, so publish it again after each start.
    /// - While this board is down or cut off, only the boards that already subscribed to the topic have the message, and give
    ///   it to further subscriptions. The others get it when this board is reachable again.
    /// - A board of release 0.4.0 gets it only if it has subscribed before.
    ///
    /// ```no_run
    /// # use futures::StreamExt;
    /// # async fn example(gate: hedgerow::Mesh, panel: hedgerow::Mesh) -> Result<(), Box<dyn std::error::Error>> {
    /// gate.topic("gate:barn")?.publish_retained(&"open").await?;
    ///
    /// let mut gates = panel.topic::<String>("gate:*")?.subscribe();
    /// let state = gates.next().await;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`PublishError::TooManyRetained`], or as for `publish`.
    pub async fn publish_retained(&self, message: &T) -> Result<(), PublishError> {
        self.retain(Some(Self::encode(message)?)).await
    }

    /// As [`Topic::publish`], without waiting. If the node does not take part, the message is lost.
    ///
    /// # Errors
    /// [`PublishError::Full`], or as above.
    pub fn try_publish(&self, message: &T) -> Result<(), PublishError> {
        let mut request = Some(Request::Publish(Self::encode(message)?));
        match self.client.application.topics.publish(&self.name, &mut request) {
            Err(Refusal::NotRunning) => Ok(()),
            result => result.map_err(refused),
        }
    }

    fn encode(message: &T) -> Result<Blob<PUBLICATION_BYTES_MAX>, PublishError> {
        Blob::try_from(message.to_message()?)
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
    /// These three describe the last message.
    topic: Arc<str>,
    bytes: Arc<[u8]>,
    is_retained: bool,
    of: PhantomData<fn() -> T>,
}

impl<T> Subscriber<T> {
    pub(super) fn new(topic: &str, mailbox: Arc<Mailbox>) -> Self {
        let (topic, bytes) = (Arc::from(topic), Arc::default());
        Self { mailbox, topic, bytes, is_retained: false, of: PhantomData }
    }

    /// The name of the topic of the last message.
    pub fn topic(&self) -> &str {
        &self.topic
    }

    /// The bytes of the last message, also if it was [`Heard::Garbled`]. Empty before the first one.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Whether the last message was a [retained](Topic::publish_retained) one from before this subscription.
    pub fn is_retained(&self) -> bool {
        self.is_retained
    }
}

/// One received item of a [`Subscriber`]: a message, or a report about lost messages.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Heard<T> {
    /// A message, and the member that published it. That member has proven its key, unless it has release 0.3.1 or older.
    Message(NodeId, T),
    /// A message that does not decode as this type: its sender, and the error for people. [`Subscriber::bytes`] has the message.
    Garbled(NodeId, String),
    /// At least that many messages are lost: this reader or a link was too slow, or a board was away. If a publisher
    /// crashes, the loss of its last messages is not reported.
    Lagged(u64),
}

impl<T: Readable> Stream for Subscriber<T> {
    type Item = Heard<T>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Heard<T>>> {
        let budget = ready!(coop::poll_proceed(cx));
        let next = ready!(self.mailbox.poll(cx));
        budget.made_progress();

        let heard = match next {
            Some(Ok(Published { topic, from, body, is_retained })) => {
                (self.topic, self.bytes, self.is_retained) = (topic, body, is_retained);
                match T::from_message(&self.bytes) {
                    Ok(message) => Heard::Message(from, message),
                    Err(error) => Heard::Garbled(from, error),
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
        Refusal::TooManyRetained => PublishError::TooManyRetained {
            topics_max: RETAINED_TOPICS_MAX,
            bytes_max: RETAINED_BYTES_MAX,
        },
        Refusal::NotRunning => PublishError::NotRunning(
            "this board does not take part in its mesh: see Mesh::status".to_owned(),
        ),
        Refusal::Gone => PublishError::Gone,
    }
}
