//! Empties one outbox. A batch leaves only when the one before is acknowledged, so the order holds across receivers.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use hedgerow_sys::tasks::spawn_blocking;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::ids;
use super::outbox::{Outbox, Record};
use crate::agent::Client;
use crate::agent::application::Board;
use crate::board::home::HomeError;
use crate::mesh::call::call;
use crate::mesh::route::Target;
use crate::mesh::{Limit, MeshError, NodeId};

const CAPACITY_BYTES: u64 = 64 << 20;
const ACK_TIMEOUT: Duration = Duration::from_secs(120);
/// The news that a receiver is gone may overtake its last acknowledgement.
const LAST_ACK: Duration = Duration::from_millis(250);
const RETRY_MIN: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Sender {
    pub(super) client: Client,
    pub(super) me: NodeId,
    /// The name of the call. Receivers have it as a key in their metadata.
    pub(super) name: String,
    pub(super) capacity: AtomicU64,
    pub(super) folder: PathBuf,
    outbox: Mutex<Option<Outbox>>,
    appended: Notify,
}

impl Sender {
    pub(super) fn start(client: &Client, me: NodeId, name: &str, folder: PathBuf) -> Arc<Self> {
        let sender = Arc::new(Self {
            client: client.clone(),
            me,
            name: name.to_owned(),
            capacity: CAPACITY_BYTES.into(),
            folder,
            outbox: Mutex::default(),
            appended: Notify::new(),
        });
        client.spawn(sender.clone().run());
        sender
    }

    pub(super) async fn append(self: &Arc<Self>, messages: Vec<String>) -> Result<(), MeshError> {
        let this = self.clone();
        let append = move |outbox: &mut Outbox| {
            // The caller may not wait for the end. The task does, because it needs the outbox.
            this.appended.notify_one();
            outbox.append(&messages, this.capacity.load(Ordering::Relaxed))
        };
        Limit::OutboxBytes.check(self.with_outbox(append).await?)
    }

    /// Runs `work` on a thread that may block. The first call opens the outbox.
    pub(super) async fn with_outbox<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&mut Outbox) -> io::Result<T> + Send + 'static,
    ) -> Result<T, MeshError> {
        // No later start of this board opens the outbox before this work has ended.
        let home_lock = self.client.home_lock().ok_or(MeshError::Gone)?;
        let this = self.clone();
        let done = spawn_blocking(move || {
            let mut outbox = this.outbox.lock().unwrap_or_else(PoisonError::into_inner);
            let _held = home_lock;
            match &mut *outbox {
                Some(open) => work(open),
                closed => work(closed.insert(Outbox::open(this.folder.clone())?)),
            }
        });

        let failed =
            |source| HomeError::Io { what: "use", path: self.folder.clone(), source }.into();
        done.await.map_err(|_| MeshError::Gone)?.map_err(failed)
    }

    async fn run(self: Arc<Self>) {
        let mut receiver = self.me;
        let mut has_warned = false;
        loop {
            let result = self.send_next_batch(&mut receiver).await;
            if let Err(error @ MeshError::Home(_)) = &result
                && !has_warned
            {
                tracing::error!("a queue waits for its disk: {error}");
            }

            has_warned = result.is_err();
            if has_warned {
                sleep(RETRY_MAX).await;
            }
        }
    }

    /// Delivers the oldest batch and deletes it. If the outbox is empty, it waits for a message instead.
    async fn send_next_batch(self: &Arc<Self>, receiver: &mut NodeId) -> Result<(), MeshError> {
        let Some((records, end)) = self.with_outbox(Outbox::next_batch).await? else {
            self.appended.notified().await;
            return Ok(());
        };

        let (segment, _) = end;
        self.deliver(&records, segment, receiver).await;
        self.with_outbox(move |outbox| outbox.acknowledge(end)).await
    }

    /// One attempt to deliver records of this segment.
    async fn send(
        self: &Arc<Self>,
        records: &[Record],
        segment: u64,
        to: NodeId,
    ) -> Result<(), MeshError> {
        if let Some(lowest) = self.with_outbox(move |outbox| Ok(outbox.needs_ids(segment))).await? {
            let first_id = self.reserve_ids(lowest, to).await?.max(lowest);
            let number = move |outbox: &mut Outbox| {
                outbox.set_first_id(segment, first_id);
                Ok(())
            };
            self.with_outbox(number).await?;
        }

        let offset = self.with_outbox(|outbox| Ok(outbox.id_offset())).await?;
        let records: Vec<_> =
            records.iter().map(|(id, json)| (id.saturating_add(offset), json)).collect();
        call(&self.client, Target::Board(to), &self.name, &records, ACK_TIMEOUT, false).await
    }

    async fn reserve_ids(&self, lowest: u64, receiver: NodeId) -> Result<u64, MeshError> {
        let is_older_release =
            |board: &Board| board.meta.get(&self.name).is_some_and(String::is_empty);
        if self.client.application.boards.borrow().get(&receiver).is_some_and(is_older_release) {
            return Ok(lowest);
        }

        let name = ids::call_name(&self.name);
        call(&self.client, Target::Board(receiver), &name, &lowest, ACK_TIMEOUT, false).await
    }

    /// Begins with `receiver`, and leaves there the board that has acknowledged.
    async fn deliver(self: &Arc<Self>, records: &[Record], segment: u64, receiver: &mut NodeId) {
        let mut boards = self.client.application.boards.subscribe();
        let receives = |board: &Board| board.is_up && board.meta.contains_key(&self.name);
        let mut delay = RETRY_MIN;
        let mut has_failed = false;

        loop {
            // After a failure, the search begins at the next board, and wraps around.
            let next = |all: &BTreeMap<NodeId, Board>| {
                let later = all.range(*receiver..).skip(has_failed.into());
                later.chain(all).find(|(_, board)| receives(board)).map(|(id, _)| *id)
            };
            let found =
                boards.wait_for(|all| next(all).is_some()).await.ok().and_then(|all| next(&all));
            *receiver = found.unwrap_or(*receiver);

            let is_gone = async {
                drop(boards.wait_for(|all| !all.get(receiver).is_some_and(receives)).await);
                sleep(LAST_ACK).await;
            };
            tokio::select! {
                result = self.send(records, segment, *receiver) => match result {
                    Ok(()) => return,
                    Err(error) => tracing::debug!(%error, "a batch is sent again"),
                },
                () = is_gone => {}
            }

            let _ = timeout(delay, boards.changed()).await;
            delay = RETRY_MAX.min(delay * 2);
            has_failed = true;
        }
    }
}
