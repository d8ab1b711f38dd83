//! Fills and empties one outbox.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use hedgerow_core::base::machine::Time;
use hedgerow_messaging::queues::{self, LINE_OVERHEAD_BYTES, SEGMENT_BYTES, Step};
use hedgerow_sys::clock::{now_ns, unix_now};
use hedgerow_sys::tasks::spawn_blocking;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{sleep, timeout};

use super::{PREFIX, ids};
use crate::agent::Client;
use crate::agent::application::Board;
use crate::agent::backlogs::{FULL, OUTBOX};
use crate::board::folder_disk::FolderDisk;
use crate::board::home::HomeError;
use crate::mesh::call::call;
use crate::mesh::route::Target;
use crate::mesh::{Limit, MeshError, NodeId};

/// The calls of `send` that share one sync. Further ones wait for the next.
const APPENDS_MAX: usize = 4096;
/// `status` shows an outbox whose oldest batch has waited this long.
const WAIT_SHOWN: Duration = Duration::from_secs(10);
const CAPACITY_BYTES: u64 = 64 << 20;
const ACK_TIMEOUT: Duration = Duration::from_secs(120);
/// The news that a receiver is gone may overtake its last acknowledgement.
const LAST_ACK: Duration = Duration::from_millis(250);
const RETRY_MIN: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(5);

type Outbox = queues::Outbox<FolderDisk>;
/// The messages of one call, and whether they are stored. False: they exceed the capacity.
type Append = (Vec<String>, oneshot::Sender<io::Result<bool>>);

#[derive(Debug)]
pub(super) struct Sender {
    pub(super) client: Client,
    pub(super) me: NodeId,
    /// The name of the call. Receivers have it as a key in their metadata.
    pub(super) name: String,
    pub(super) capacity: AtomicU64,
    pub(super) folder: PathBuf,
    outbox: Mutex<Option<Outbox>>,
    appends: mpsc::Sender<Append>,
    appended: Notify,
    /// From a refused message until the outbox is half empty.
    is_full: AtomicBool,
    is_waiting: AtomicBool,
}

impl Sender {
    pub(super) fn start(client: &Client, me: NodeId, name: &str, folder: PathBuf) -> Arc<Self> {
        let (appends, waiting) = mpsc::channel(APPENDS_MAX);
        let sender = Arc::new(Self {
            client: client.clone(),
            me,
            name: name.to_owned(),
            capacity: CAPACITY_BYTES.into(),
            folder,
            outbox: Mutex::default(),
            appends,
            appended: Notify::new(),
            is_full: AtomicBool::new(false),
            is_waiting: AtomicBool::new(false),
        });
        client.spawn(sender.clone().write(waiting));
        client.spawn(sender.clone().run());
        sender
    }

    pub(super) async fn append(&self, messages: Vec<String>) -> Result<(), MeshError> {
        let (reply, stored) = oneshot::channel();
        self.appends.send((messages, reply)).await.map_err(|_| MeshError::Gone)?;
        let stored = stored.await.map_err(|_| MeshError::Gone)?;
        Limit::OutboxBytes.check(stored.map_err(|error| self.disk_error(error))?)
    }

    /// Runs `work` on a thread that may block. The first call opens the outbox.
    pub(super) async fn with_outbox<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&mut Outbox) -> io::Result<T> + Send + 'static,
    ) -> Result<T, MeshError> {
        self.on_disk(work).await.ok_or(MeshError::Gone)?.map_err(|error| self.disk_error(error))
    }

    /// None: this board has stopped.
    async fn on_disk<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&mut Outbox) -> io::Result<T> + Send + 'static,
    ) -> Option<io::Result<T>> {
        // No later start of this board opens the outbox before this work has ended.
        let home_lock = self.client.home_lock()?;
        let this = self.clone();
        let done = spawn_blocking(move || {
            let mut outbox = this.outbox.lock().unwrap_or_else(PoisonError::into_inner);
            let _held = home_lock;
            match &mut *outbox {
                Some(open) => work(open),
                closed => {
                    let disk = FolderDisk(this.folder.clone());
                    work(closed.insert(Outbox::open(disk, SEGMENT_BYTES, unix_now())?))
                }
            }
        });
        done.await.ok()
    }

    fn disk_error(&self, source: io::Error) -> MeshError {
        HomeError::Io { what: "use", path: self.folder.clone(), source }.into()
    }

    /// Stores the messages of all calls that wait, with one sync.
    async fn write(self: Arc<Self>, mut waiting: mpsc::Receiver<Append>) {
        let mut appends = Vec::new();
        while waiting.recv_many(&mut appends, APPENDS_MAX).await > 0 {
            let (calls, replies): (Vec<_>, Vec<_>) = appends.drain(..).unzip();
            let this = self.clone();
            let Some(result) = self.on_disk(move |outbox| this.store(outbox, calls)).await else {
                return;
            };
            self.appended.notify_one();

            for (index, reply) in replies.into_iter().enumerate() {
                let _ = reply.send(match &result {
                    Ok(fits) => Ok(fits[index]),
                    Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
                });
            }
        }
    }

    /// Stores the messages of each call that fit, and says which ones did.
    fn store(&self, outbox: &mut Outbox, calls: Vec<Vec<String>>) -> io::Result<Vec<bool>> {
        let mut free = self.capacity.load(Ordering::Relaxed).saturating_sub(outbox.pending_bytes());
        let (mut accepted, mut fits) = (Vec::new(), Vec::new());
        for messages in calls {
            let bytes: usize = messages.iter().map(|json| json.len() + LINE_OVERHEAD_BYTES).sum();
            let left = free.checked_sub(bytes as u64);
            fits.push(left.is_some());
            if let Some(left) = left {
                free = left;
                accepted.extend(messages);
            }
        }

        outbox.append(&accepted)?;
        self.note_backlog(outbox, fits.contains(&false));
        Ok(fits)
    }

    /// Call it after each change of the outbox.
    fn note_backlog(&self, outbox: &Outbox, has_refused: bool) {
        // One call that is too large says nothing about the receiver.
        let is_half_full = outbox.pending_bytes() > self.capacity.load(Ordering::Relaxed) / 2;
        let was_full = self.is_full.load(Ordering::Relaxed);
        self.set_condition(&self.is_full, is_half_full && (was_full || has_refused));
    }

    /// Changes one of the two conditions that `status` shows.
    fn set_condition(&self, condition: &AtomicBool, is_true: bool) {
        if condition.swap(is_true, Ordering::SeqCst) == is_true {
            return;
        }

        let key = format!("{OUTBOX}{}", &self.name[PREFIX.len() + 1..]);
        // The conditions are read under the lock of the metadata, so the last change wins.
        self.client.application.change_meta(self.me, |meta| {
            meta.remove(&key);
            if self.is_full.load(Ordering::SeqCst) {
                meta.insert(key, FULL.to_owned());
            } else if self.is_waiting.load(Ordering::SeqCst) {
                meta.insert(key, String::new());
            }
        });
    }

    async fn run(self: Arc<Self>) {
        let mut receiver = self.me;
        let mut has_warned = false;
        loop {
            let result = self.take_next_step(&mut receiver).await;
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

    /// If the outbox is empty, it waits for a message instead.
    async fn take_next_step(self: &Arc<Self>, receiver: &mut NodeId) -> Result<(), MeshError> {
        let next_step = |outbox: &mut Outbox| outbox.next_step(Time(now_ns()), unix_now());
        match self.with_outbox(next_step).await? {
            None => {
                self.appended.notified().await;
                Ok(())
            }
            Some(Step::ReserveIds { segment, lowest }) => {
                let first_id = self.ask_receiver(receiver, |to| self.reserve_ids(lowest, to)).await;
                let number = move |outbox: &mut Outbox| {
                    outbox.set_first_id(segment, first_id.max(lowest));
                    Ok(())
                };
                self.with_outbox(number).await
            }
            Some(Step::Deliver { records, end }) => {
                let deliver = |to| {
                    call::<()>(
                        &self.client,
                        Target::Board(to),
                        &self.name,
                        &records,
                        ACK_TIMEOUT,
                        false,
                    )
                };
                self.ask_receiver(receiver, deliver).await;

                let this = self.clone();
                let acknowledge = move |outbox: &mut Outbox| {
                    outbox.acknowledge(end).map(|()| this.note_backlog(outbox, false))
                };
                self.with_outbox(acknowledge).await
            }
        }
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

    /// Repeats a request until a receiver answers, and shows a long wait in `status`.
    async fn ask_receiver<T, F: Future<Output = Result<T, MeshError>>>(
        &self,
        receiver: &mut NodeId,
        ask: impl Fn(NodeId) -> F,
    ) -> T {
        let mut attempts = std::pin::pin!(self.try_receivers(receiver, ask));
        if let Ok(answer) = timeout(WAIT_SHOWN, &mut attempts).await {
            return answer;
        }

        self.set_condition(&self.is_waiting, true);
        let answer = attempts.await;
        self.set_condition(&self.is_waiting, false);
        answer
    }

    /// Begins with `receiver`, and leaves there the board that has answered.
    async fn try_receivers<T, F: Future<Output = Result<T, MeshError>>>(
        &self,
        receiver: &mut NodeId,
        ask: impl Fn(NodeId) -> F,
    ) -> T {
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
                result = ask(*receiver) => match result {
                    Ok(answer) => return answer,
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
