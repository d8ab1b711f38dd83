//! The protocol `/hedgerow/updates/1`: messages with their lengths (u32, little endian), on one stream for each direction.
//!
//! A message is dropped if its queue is full or its stream breaks. The updater asks again.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, mpsc as sync};
use std::time::Duration;

use futures::AsyncWriteExt;
use hedgerow_core::base::id::NodeId;
use hedgerow_network::swarm::{BulkStream, Swarm, read_frame};
use hedgerow_sys::frame;
use hedgerow_sys::tasks::SpawnTask as _;
use hedgerow_updates::message::MESSAGE_BYTES_MAX;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::timeout;

use super::Event;

/// The messages that wait for one neighbour. Together they have at most the bytes of the largest message.
const QUEUE_MAX: usize = 128;
/// An open stream keeps its link open, so an idle one is closed.
const IDLE_MAX: Duration = Duration::from_secs(2);
/// The longest time for one message.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(120);

type Queued = (Vec<u8>, OwnedSemaphorePermit);

#[derive(Default)]
pub(super) struct Outbox(BTreeMap<NodeId, (mpsc::Sender<Queued>, Arc<Semaphore>)>);

impl Outbox {
    pub(super) fn send(
        &mut self,
        runtime: &tokio::runtime::Handle,
        swarm: &Swarm,
        to: NodeId,
        message: Vec<u8>,
    ) {
        self.0.retain(|_, (queue, _)| !queue.is_closed());
        let (queue, permits) = self.0.entry(to).or_insert_with(|| {
            let (queue, queued) = mpsc::channel(QUEUE_MAX);
            runtime.spawn_boxed(send(swarm.clone(), to, queued));
            (queue, Arc::new(Semaphore::new(MESSAGE_BYTES_MAX)))
        });
        if let Ok(permits) = permits.clone().try_acquire_many_owned(message.len() as u32) {
            let _ = queue.try_send((message, permits));
        }
    }
}

async fn send(swarm: Swarm, to: NodeId, mut queued: mpsc::Receiver<Queued>) -> io::Result<()> {
    let mut stream = swarm.open_updates(to).await.map_err(io::Error::other)?;
    drop(swarm);
    loop {
        match timeout(IDLE_MAX, queued.recv()).await {
            Ok(Some((message, _permits))) => {
                let frame = frame::encode(&message);
                timeout(MESSAGE_TIMEOUT, stream.write_all(&frame)).await??;
                timeout(MESSAGE_TIMEOUT, stream.flush()).await??;
            }
            Ok(None) => return timeout(MESSAGE_TIMEOUT, stream.close()).await?,
            Err(_idle) => queued.close(),
        }
    }
}

pub(super) async fn receive(
    from: NodeId,
    mut stream: BulkStream,
    events: sync::SyncSender<Event>,
) -> Option<()> {
    // Only one message of a stream is queued at a time, so all neighbours are served fairly.
    let slot = Arc::new(Semaphore::new(1));
    loop {
        let slot = slot.clone().acquire_owned().await.ok()?;
        let message = timeout(MESSAGE_TIMEOUT, read_frame(&mut stream, MESSAGE_BYTES_MAX))
            .await
            .ok()?
            .ok()?;
        events.try_send(Event::Message(from, message, slot)).ok()?;
    }
}
