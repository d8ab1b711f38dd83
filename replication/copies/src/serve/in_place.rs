//! Sends a state in place: answers the receiver's requests for pages and chunks, in order.
//!
//! Each answer is one job on the store's thread, so captures continue between them.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use hedgerow_network::pace::Pace;
use hedgerow_replication::store::StoreError;
use hedgerow_sys::tasks::WORK_MAX;
use hedgerow_volume::tree::{Keys, Root};
use hedgerow_volume::volume::Slot;
use tokio::sync::{Notify, mpsc};
use tokio::time::timeout;

use super::frames::measured;
use super::{
    KEEPALIVE_INTERVAL, PackError, Refusal, Sending, locked, on_credit, paced, refuse,
    while_waiting,
};
use crate::error::StorageError;
use crate::layout::STATES;
use crate::messages::{
    HeldState, Incoming, Outgoing, PULLS_MAX, Pull, Request, Response, SILENCE_TIMEOUT, Want,
    WireError, items,
};
use crate::state::ckpt;
use crate::worker::StoreWorker;

/// Changed rows up to this size are sent at once. That saves a round trip for each level of the index.
const ROWS_BYTES_MAX: usize = 256 << 10;

type Items = Vec<Vec<u8>>;

/// What the concurrent parts of one transfer share.
struct Flow<'a> {
    pace: Mutex<&'a mut Pace>,
    credit: Notify,
    /// The receiver has sent something, or waits for this board.
    alive: Notify,
    /// Requests whose answer has not begun.
    unanswered: AtomicUsize,
    /// The end, the length and the start time of each frame that is not consumed yet.
    in_flight: Mutex<VecDeque<(u64, u64, Instant)>>,
}

impl Sending<'_> {
    /// Sends the root of the wanted state with a first frame, and then one frame for each request. Ends when the
    /// receiver has finished or is silent, or when the stream fails.
    pub(super) async fn in_place(
        &self,
        incoming: &mut Incoming,
        outgoing: &mut Outgoing,
        pace: &mut Pace,
    ) -> Result<(), WireError> {
        let want = self.want.clone();
        let begun = self.frame(true, move |worker, root| {
            let (base, rows) = changed_rows(worker, &want, root).unzip();
            Ok((Response::Root { hash: root.hash(), base }, rows.unwrap_or_default()))
        });
        let (start, first) = match while_waiting(outgoing, begun).await? {
            Ok(begun) => begun,
            Err(why) => return refuse(outgoing, &why).await,
        };
        outgoing.send(&start).await?;

        // The first frame counts as an answer that has not begun.
        let flow = Flow {
            pace: Mutex::new(pace),
            credit: Notify::new(),
            alive: Notify::new(),
            unanswered: AtomicUsize::new(1),
            in_flight: Mutex::default(),
        };
        let ((asked, mut pulls), (made, frames)) = (mpsc::channel(PULLS_MAX), mpsc::channel(1));
        let make = async {
            let mut frame = Ok(first);
            loop {
                let is_last = frame.is_err();
                if made.send(frame).await.is_err() || is_last {
                    break;
                }
                let Some(pull) = pulls.recv().await else { break };
                frame = self.answer(pull).await;
            }
            // Another branch ends the transfer, so that a queued refusal can still be written.
            std::future::pending().await
        };
        let silence =
            async { while timeout(SILENCE_TIMEOUT, flow.alive.notified()).await.is_ok() {} };
        let ended = tokio::select! {
            ended = self.read_requests(incoming, &flow, &asked) => ended,
            Err(error) = flow.write(outgoing, frames) => Err(error),
            () = silence => Err(WireError::Silent),
            never = make => never,
        };
        self.server.compression.set_progress(&self.feed(), None);
        ended
    }

    /// Handles the receiver's messages until it has finished: credit for consumed bytes, reports of progress, and
    /// pulls, which are queued in `asked`.
    async fn read_requests(
        &self,
        incoming: &mut Incoming,
        flow: &Flow<'_>,
        asked: &mpsc::Sender<Pull>,
    ) -> Result<(), WireError> {
        let garbled = |what: &str| WireError::Garbled(what.to_owned());
        let (mut consumed, mut free_since, mut advanced_at) = (0, Instant::now(), Instant::now());
        loop {
            let mut is_stalled = false;
            match incoming.receive(WORK_MAX).await? {
                Some(Request::Consumed(total)) if total > consumed => {
                    consumed = total;
                    on_credit(&flow.pace, &flow.credit, total)?;
                    let mut frames = flow.in_flight();
                    let count = frames.partition_point(|(end, ..)| *end <= total);
                    for (_, bytes, began) in frames.drain(..count) {
                        // Frames overlap in flight. The time before the previous delivery is not counted twice.
                        let busy = began.max(free_since).elapsed();
                        free_since = Instant::now();
                        self.server.compression.on_delivered(&self.feed(), bytes, busy);
                    }
                }
                Some(Request::Pull(pull)) => {
                    flow.unanswered.fetch_add(1, Ordering::Relaxed);
                    asked.try_send(pull).map_err(|_| garbled("too many requests at a time"))?;
                }
                Some(Request::Working { advances, progress }) => {
                    if !self.server.may_fetch(self.want, &self.peer) {
                        return Err(std::io::Error::other(Refusal::NotAllowed).into());
                    }
                    is_stalled = !advances;
                    self.server.compression.set_progress(&self.feed(), progress);
                }
                Some(Request::Finished) | None => return Ok(()),
                Some(_) => return Err(garbled("not a request for a state in place")),
            }
            self.is_stalled.store(is_stalled, Ordering::Relaxed);
            if !is_stalled {
                advanced_at = Instant::now();
            }
            // A disk that never answers must not take a transfer slot forever.
            if advanced_at.elapsed() < WORK_MAX {
                flow.alive.notify_one();
            }
        }
    }

    /// Makes the frame with the pages or chunks that `pull` asks for.
    async fn answer(&self, pull: Pull) -> Result<Vec<u8>, Refusal> {
        let made = self.frame(false, move |worker, root| {
            let items = match pull {
                Pull::Pages(pages) => {
                    pages.iter().map(|it| root.export(it)).collect::<Result<_, _>>()?
                }
                Pull::Chunks(slots) => {
                    let slots: Vec<_> = slots.iter().map(|it| Slot::new(it.0, it.1)).collect();
                    worker.storage.in_place().read_to_send(root, &slots)?
                }
            };
            Ok(((), items))
        });
        Ok(made.await?.1)
    }

    /// Makes a compressed frame of the items that `read` takes from the wanted state, in one job on the store's thread.
    ///
    /// `read` also returns a value `T` for the caller, which is passed through beside the frame. `is_first` marks the
    /// first frame of a transfer, and affects only the choice of the compression level.
    async fn frame<T: Send + 'static>(
        &self,
        is_first: bool,
        read: impl FnOnce(&mut StoreWorker, &Root) -> Result<(T, Items), StorageError> + Send + 'static,
    ) -> Result<(T, Vec<u8>), Refusal> {
        // The permission is checked for each frame, since the peer may lose it during the transfer.
        if !self.server.may_fetch(self.want, &self.peer) {
            return Err(Refusal::NotAllowed);
        }
        let (id, compression, feed) = (self.want.id, self.server.compression.clone(), self.feed());
        // `Self::pack` runs the job, and makes the store forget the state if it cannot be read.
        let job = self.pack(move |worker| {
            // The volume may have been opened again, or have lost the state, since the last job.
            let gone = || StoreError::UnknownState { instance: STATES.to_owned(), ckpt: ckpt(id) };
            let root = worker
                .storage
                .in_place()
                .kept_root(id)?
                .ok_or_else(|| StorageError::from(gone()))?;
            let (extra, items) = read(worker, &root)?;

            // `measured` chooses the level, and records what the compression has cost.
            let compress = |effort| items::pack(&items, effort).map_err(PackError::Compress);
            Ok((extra, measured(&compression, &feed, is_first, compress)?))
        });
        job.await
    }
}

impl Flow<'_> {
    /// Sends each frame as the receiver's credit allows. A refusal in `frames` is sent too, and ends the transfer.
    async fn write(
        &self,
        outgoing: &mut Outgoing,
        mut frames: mpsc::Receiver<Result<Vec<u8>, Refusal>>,
    ) -> Result<(), WireError> {
        loop {
            match timeout(KEEPALIVE_INTERVAL, frames.recv()).await {
                Ok(Some(Ok(frame))) => {
                    self.unanswered.fetch_sub(1, Ordering::Relaxed);
                    let (start, bytes) = (locked(&self.pace).sent(), frame.len() as u64);
                    self.in_flight().push_back((start + bytes, bytes, Instant::now()));
                    outgoing.send(&Response::Frame { bytes: bytes as u32 }).await?;
                    paced(outgoing, &self.pace, &self.credit, &frame).await?;
                }
                Ok(Some(Err(why))) => return refuse(outgoing, &why).await,
                Ok(None) => return Ok(()),
                // The receiver waits for this board, so neither side may take the delay for silence.
                Err(_elapsed) if self.unanswered.load(Ordering::Relaxed) > 0 => {
                    self.alive.notify_one();
                    outgoing.send(&Response::Wait).await?;
                }
                Err(_elapsed) => {}
            }
        }
    }

    fn in_flight(&self) -> MutexGuard<'_, VecDeque<(u64, u64, Instant)>> {
        self.in_flight.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The newest state that both boards have, and the rows that differ from it. None if there are too many.
fn changed_rows(worker: &mut StoreWorker, want: &Want, root: &Root) -> Option<(HeldState, Items)> {
    let (held, base) = want.held.iter().rev().find_map(|held| {
        Some((
            *held,
            worker
                .storage
                .in_place()
                .kept_root(held.id)
                .ok()?
                .filter(|it| it.hash() == held.hash)?,
        ))
    })?;
    let (mut rows, mut bytes) = (Vec::new(), 0);
    for row in base.diff(root, Keys::all()) {
        let pair = row.map(|it| items::from_edit((it.key, it.new))).ok()?;
        bytes += pair.iter().map(Vec::len).sum::<usize>();
        rows.extend(pair);
        if bytes > ROWS_BYTES_MAX || rows.len() > items::ITEMS_MAX {
            return None;
        }
    }
    Some((held, rows))
}
