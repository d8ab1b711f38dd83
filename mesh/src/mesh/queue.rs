//! Queues: messages that stay on the disk of their sender until a receiver has acknowledged them.

mod ids;
mod sender;

use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};

use futures::StreamExt as _;
use hedgerow_messaging::queues::Record;
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::sender::Sender;
use super::limit::{QUEUES_MAX, checked_name, value_json};
use super::{Limit, Mesh, MeshError, Messaging, NodeId, Requests, Responder};
use crate::agent::backlogs::QUEUES as PREFIX;
use crate::board::home::HOSTED;

/// The queues that this board has used since its start.
#[derive(Debug, Default)]
pub(super) struct Queues(Mutex<BTreeMap<String, Arc<Sender>>>);

/// A queue with messages of type `T`; see [`Mesh::queue`]. Cheap to clone.
pub struct Queue<T> {
    sender: Arc<Sender>,
    of: PhantomData<fn(T) -> T>,
}

/// A [`Stream`](futures::Stream) of batches; see [`Queue::receive`]. It ends when this board stops. Dropping it sends
/// further messages to another receiver.
pub struct Receiver<T> {
    queue: Queue<T>,
    requests: Requests<Vec<Record>, ()>,
}

/// The next messages of one sender. They come again if the batch is dropped, or has no [`ack`](Batch::ack) after two minutes.
#[derive(Debug)]
#[must_use = "the messages come again without ack()"]
pub struct Batch<T> {
    messages: Vec<Message<T>>,
    responder: Responder<()>,
}

/// One message of a queue.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Message<T> {
    /// Rises with each message of its sender, with gaps. A message is a repeat if you have handled this id or a higher one
    /// from that sender.
    pub id: u64,
    /// The value, or why it is no `T`.
    pub value: Result<T, String>,
    /// The message as it was sent. Keep it if `value` is an error, because [`Batch::ack`] deletes the only other copy.
    pub json: String,
}

impl Mesh {
    /// A queue by its name. Messages wait in an outbox on the disk of their sender, through outages and restarts. Each
    /// arrives at least once, in the order of its sender.
    ///
    /// ```no_run
    /// # async fn example(sensor: hedgerow::Mesh, gateway: hedgerow::Mesh) -> anyhow::Result<()> {
    /// use futures::StreamExt;
    ///
    /// sensor.queue::<f64>("readings")?.send(&21.5).await?;
    ///
    /// let mut batches = gateway.queue::<f64>("readings")?.receive()?;
    /// while let Some(batch) = batches.next().await {
    ///     for message in batch.messages() {
    ///         println!("{} #{}: {:?}", batch.sender().short(), message.id, message.value);
    ///     }
    ///     batch.ack(); // only when the messages are safe: the sender now deletes them
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`MeshError::InvalidName`] or [`Limit::Queues`].
    pub fn queue<T>(&self, name: &str) -> Result<Queue<T>, MeshError> {
        self.messaging.queue(name)
    }
}

impl Messaging {
    pub(super) fn queue<T>(&self, name: &str) -> Result<Queue<T>, MeshError> {
        let name = format!("{PREFIX}/{}", checked_name(name)?);
        let mut queues = self.queues.0.lock().unwrap_or_else(PoisonError::into_inner);
        Limit::Queues.check(queues.len() < QUEUES_MAX || queues.contains_key(&name))?;

        let start = |name: &String| {
            Sender::start(&self.client, self.me, name, self.home.join(HOSTED).join(name))
        };
        Ok(Queue { sender: queues.entry(name).or_insert_with_key(start).clone(), of: PhantomData })
    }
}

impl<T: Serialize> Queue<T> {
    /// Puts a message into the outbox. When this returns, the message survives a power cut. It needs no network. Calls at
    /// the same time share one sync of the disk.
    ///
    /// # Errors
    /// [`Limit::OutboxBytes`], [`Limit::ValueBytes`] or [`MeshError::Json`]: nothing is stored.
    /// [`MeshError::Home`]: the disk fails, and the
    /// message may still arrive.
    pub async fn send(&self, message: &T) -> Result<(), MeshError> {
        self.send_all(std::slice::from_ref(message)).await
    }

    /// As [`Queue::send`], with one sync of the disk for all messages.
    ///
    /// # Errors
    /// As [`Queue::send`].
    pub async fn send_all(&self, messages: &[T]) -> Result<(), MeshError> {
        let all = messages.iter().map(value_json).collect::<Result<_, _>>()?;
        self.sender.append(all).await
    }
}

impl<T> Queue<T> {
    /// Makes this board a receiver. Each sender uses one receiver, for as long as that one is there. For a single receiver,
    /// call this in a hosted service, or as the [leader](Mesh::lead).
    ///
    /// # Errors
    /// [`MeshError::InUse`]: this board has a receiver already.
    pub fn receive(&self) -> Result<Receiver<T>, MeshError> {
        let Sender { client, name, me, folder, .. } = &*self.sender;
        let requests =
            Requests::new(client, name).ok_or_else(|| MeshError::InUse(self.name().to_owned()))?;
        ids::start_serving(client, name, folder);

        // Senders find their receivers by this entry.
        let entry = ids::RESERVES_IDS.to_owned();
        client.application.change_meta(*me, |meta| drop(meta.insert(name.clone(), entry)));
        Ok(Receiver { queue: self.clone(), requests })
    }

    /// Sets the size of the outbox on this board, until the program ends. The default is 64 MiB. Each message counts with
    /// its JSON and 35 bytes.
    pub fn set_capacity(&self, bytes: u64) {
        self.sender.capacity.store(bytes, std::sync::atomic::Ordering::Relaxed);
    }

    /// How much of the outbox waits for an acknowledgement.
    ///
    /// # Errors
    /// [`MeshError::Home`] or [`MeshError::Gone`].
    pub async fn pending_bytes(&self) -> Result<u64, MeshError> {
        self.sender.with_outbox(|outbox| Ok(outbox.pending_bytes())).await
    }

    fn name(&self) -> &str {
        &self.sender.name[PREFIX.len() + 1..]
    }
}

impl<T> Batch<T> {
    /// The board that has sent the messages. It has proven its key.
    pub fn sender(&self) -> NodeId {
        self.responder.peer()
    }

    /// The messages, oldest first.
    pub fn messages(&self) -> &[Message<T>] {
        &self.messages
    }

    /// Lets the sender delete these messages, and send its next ones.
    ///
    /// A hosted service keeps the last id of each sender in its state, and commits before this call. A batch of repeats needs
    /// that commit, too: the first one may have failed.
    pub fn ack(self) {
        let _always_fits = self.responder.send(&());
    }
}

impl<T: DeserializeOwned> futures::Stream for Receiver<T> {
    type Item = Batch<T>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Batch<T>>> {
        let Some((records, responder)) = ready!(self.requests.poll_next_unpin(cx)) else {
            return Poll::Ready(None);
        };
        let messages = records.into_iter().map(decode).collect();
        Poll::Ready(Some(Batch { messages, responder }))
    }
}

fn decode<T: DeserializeOwned>((id, json): Record) -> Message<T> {
    Message { id, value: serde_json::from_str(&json).map_err(|error| error.to_string()), json }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        let Sender { client, name, me, .. } = &*self.queue.sender;
        client.application.change_meta(*me, |meta| drop(meta.remove(name)));
    }
}

impl<T> Clone for Queue<T> {
    fn clone(&self) -> Self {
        Self { sender: self.sender.clone(), of: PhantomData }
    }
}

impl<T> fmt::Debug for Queue<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Queue({})", self.name())
    }
}

impl<T> fmt::Debug for Receiver<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Receiver({})", self.queue.name())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::Meshes;

    #[tokio::test(flavor = "multi_thread")]
    async fn ids_keep_rising_when_the_disk_and_the_clock_of_a_sender_go_back() {
        let mut meshes = Meshes::builder(2).start().await.unwrap();
        let mut batches = meshes[0].queue::<u32>("q").unwrap().receive().unwrap();
        let mut next_id = async |sensor: &Mesh| {
            sensor.queue::<u32>("q").unwrap().send(&1).await.unwrap();
            let batch = batches.next().await.unwrap();
            let id = batch.messages()[0].id;
            batch.ack();
            while sensor.queue::<u32>("q").unwrap().pending_bytes().await.unwrap() > 0 {}
            id
        };

        // The name of this segment stands for the later time from which the sensor goes back.
        let folder = meshes[1].home.join(HOSTED).join(PREFIX).join("q");
        fs::create_dir_all(&folder).unwrap();
        fs::write(folder.join((2_000_000 * hedgerow_sys::clock::unix_now()).to_string()), "")
            .unwrap();
        let before = next_id(&meshes[1]).await;

        meshes.restart(1).await.unwrap();
        fs::remove_dir_all(folder).unwrap();
        assert!(next_id(&meshes[1]).await > before);
    }
}
