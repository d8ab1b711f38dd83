//! Sends a state in place: answers the receiver's requests for pages and chunks, in order.
//!
//! Each answer is one job on the store's thread, so captures continue between them.

mod deltas;

use std::net::IpAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use hedgerow_network::pace::Pace;
use hedgerow_replication::store::StoreError;
use hedgerow_sys::tasks::WORK_MAX;
use hedgerow_volume::delta::Transfer;
use hedgerow_volume::state::{CHUNK, View as _};
use hedgerow_volume::tree::{Difference, Keys, Root};
use hedgerow_volume::volume::Slot;
use tokio::sync::{Notify, mpsc};
use tokio::time::timeout;

use super::{
    KEEPALIVE_INTERVAL, PackError, Refusal, Sending, locked, on_credit, paced, refuse,
    while_waiting,
};
use crate::compression::InFlight;
use crate::error::StorageError;
use crate::layout::STATES;
use crate::messages::{
    HeldState, Incoming, Outgoing, PULLS_MAX, Pull, Request, Response, SILENCE_TIMEOUT,
    VERSION_WITHOUT_LINK, Want, WireError, items,
};
use crate::state::ckpt;
use crate::worker::StoreWorker;

/// Changed rows up to this size are sent at once. That saves a round trip for each level of the index.
const ROWS_BYTES_MAX: usize = 256 << 10;

/// A change of this size is worth a [link](crate::messages::link). A row is mostly the hash of a chunk.
const LINK_BYTES_MIN: u64 = 2 << 20;
const LINK_ROWS_MIN: usize = (LINK_BYTES_MIN / CHUNK) as usize;

type Items = Vec<Vec<u8>>;

/// What the concurrent parts of one transfer share.
struct Flow<'a> {
    pace: Mutex<&'a mut Pace>,
    credit: Notify,
    /// The receiver has sent something, or waits for this board.
    alive: Notify,
    /// Requests whose answer has not begun.
    unanswered: AtomicUsize,
    in_flight: Mutex<InFlight>,
    /// When the receiver has last consumed bytes.
    consumed_at: Mutex<Instant>,
}

/// What a transfer begins with.
struct Beginning {
    root: Response,
    frame: Vec<u8>,
    /// None if the receiver cannot decode deltas, or has no state in common with this board.
    deltas: Option<Transfer>,
    is_large: bool,
}

impl Sending<'_> {
    /// Sends the root of the wanted state with a first frame, and then one frame for each request. Ends when the
    /// receiver has finished or is silent, or when the stream fails.
    pub(super) async fn in_place(
        &self,
        incoming: &mut Incoming,
        outgoing: &mut Outgoing,
        pace: &mut Pace,
        ip: Option<IpAddr>,
    ) -> Result<(), WireError> {
        let Beginning { root, frame: first, mut deltas, is_large } =
            match while_waiting(outgoing, self.begin()).await? {
                Ok(beginning) => beginning,
                Err(why) => return refuse(outgoing, &why).await,
            };
        if let Some(ip) = ip.filter(|_| is_large && self.want.version > VERSION_WITHOUT_LINK) {
            self.server.links.try_link((self.peer, ip), incoming, outgoing).await?;
        }
        outgoing.send(&root).await?;

        // The first frame counts as an answer that has not begun.
        let flow = Flow {
            pace: Mutex::new(pace),
            credit: Notify::new(),
            alive: Notify::new(),
            unanswered: AtomicUsize::new(1),
            in_flight: Mutex::default(),
            consumed_at: Mutex::new(Instant::now()),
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
                frame = self.answer(pull, &mut deltas).await;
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
        if outgoing.has_link() {
            let idle_for = crate::locked(&flow.consumed_at).elapsed();
            self.server.links.on_transfer(self.peer, matches!(ended, Ok(true)), idle_for);
        }
        ended.map(drop)
    }

    /// Compares the wanted state with the newest one that both boards have.
    async fn begin(&self) -> Result<Beginning, Refusal> {
        let want = self.want.clone();
        let compared = self.with_state(move |worker, root| {
            let common = common_state(worker, &want);
            let rows = common.as_ref().and_then(|(_, base)| changed_rows(base, root));
            let bytes = root.totals().map_err(StorageError::from)?.bytes;
            Ok((root.hash(), common.map(|(held, _)| held), rows, bytes))
        });
        let (hash, common, rows, state_bytes) = compared.await?;
        let has_all_rows = rows.is_some();
        let (base, mut rows) = (common.filter(|_| rows.is_some()), rows.unwrap_or_default());

        let delta_base = common.filter(|_| self.want.accepts_deltas);
        let mut deltas = delta_base.map(|held| Transfer::new(ckpt(held.id)));
        let pushed = self.replace_hashes(&mut rows, &mut deltas).await?;
        let is_large =
            state_bytes >= LINK_BYTES_MIN && (!has_all_rows || rows.len() >= LINK_ROWS_MIN);

        let mut items: Items =
            rows.into_iter().flat_map(|row| items::from_edit((row.key, row.new))).collect();
        let has_deltas = deltas.is_some();
        if has_deltas {
            items::append_deltas(&mut items, pushed);
        }
        let frame = self.frame(true, |_, _| Ok(items)).await?;
        Ok(Beginning { root: Response::Root { hash, base, has_deltas }, frame, deltas, is_large })
    }

    /// Handles the receiver's messages: credit for consumed bytes, reports of progress, and pulls, which are queued in
    /// `asked`. Returns true after [`Request::Finished`], and false if the stream ends before that.
    async fn read_requests(
        &self,
        incoming: &mut Incoming,
        flow: &Flow<'_>,
        asked: &mpsc::Sender<Pull>,
    ) -> Result<bool, WireError> {
        let garbled = |what: &str| WireError::Garbled(what.to_owned());
        let (mut consumed, mut advanced_at) = (0, Instant::now());
        loop {
            let mut is_stalled = false;
            match incoming.receive(WORK_MAX).await? {
                Some(Request::Consumed(total)) if total > consumed => {
                    consumed = total;
                    *crate::locked(&flow.consumed_at) = Instant::now();
                    on_credit(&flow.pace, &flow.credit, total)?;
                    flow.in_flight().on_consumed(total, |bytes, busy| {
                        self.server.compression.on_delivered(&self.feed(), bytes, busy);
                    });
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
                Some(Request::Finished) => return Ok(true),
                None => return Ok(false),
                Some(_) => return Err(garbled("not a request for a snapshot in place")),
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
    async fn answer(&self, pull: Pull, deltas: &mut Option<Transfer>) -> Result<Vec<u8>, Refusal> {
        let slots_of = |pairs: &[(u64, u64)]| {
            Vec::from_iter(pairs.iter().map(|(number, index)| Slot::new(*number, *index)))
        };
        match pull {
            Pull::Pages(pages) => {
                let export = move |_: &mut StoreWorker, root: &Root| {
                    pages.iter().map(|page| Ok(root.export(page)?)).collect()
                };
                self.frame(false, export).await
            }
            Pull::Chunks(pairs) => {
                let slots = slots_of(&pairs);
                self.frame(false, move |worker, root| {
                    worker.storage.in_place().read_to_send(root, &slots)
                })
                .await
            }
            Pull::Deltas(pairs) => self.frame_with_deltas(slots_of(&pairs), deltas).await,
        }
    }

    /// Makes a compressed frame of the items that `read` takes from the wanted state.
    ///
    /// `is_first` marks the first frame of a transfer, and affects only the choice of the compression level.
    async fn frame(
        &self,
        is_first: bool,
        read: impl FnOnce(&mut StoreWorker, &Root) -> Result<Items, StorageError> + Send + 'static,
    ) -> Result<Vec<u8>, Refusal> {
        let (compression, feed) = (self.server.compression.clone(), self.feed());
        let job = self.with_state(move |worker, root| {
            let items = read(worker, root)?;
            let frame = compression.measured(&feed, is_first, |effort| items::pack(&items, effort));
            frame.map_err(PackError::Compress)
        });
        job.await
    }

    /// Gives `work` the root of the wanted state, in one job on the store's thread.
    async fn with_state<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut StoreWorker, &Root) -> Result<T, PackError> + Send + 'static,
    ) -> Result<T, Refusal> {
        // The permission is checked for each job, since the peer may lose it during the transfer.
        if !self.server.may_fetch(self.want, &self.peer) {
            return Err(Refusal::NotAllowed);
        }

        let id = self.want.id;
        // `Self::pack` runs the job, and makes the store forget the state if it cannot be read.
        let job = self.pack(move |worker| {
            // The volume may have been opened again, or have lost the state, since the last job.
            let gone = || StoreError::UnknownState { instance: STATES.to_owned(), ckpt: ckpt(id) };
            let root = worker.storage.in_place().kept_root(id)?;
            work(worker, &root.ok_or_else(|| StorageError::from(gone()))?)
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
                    self.in_flight().on_sending(start..start + bytes);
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

    fn in_flight(&self) -> MutexGuard<'_, InFlight> {
        self.in_flight.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The newest state that both boards have.
fn common_state(worker: &mut StoreWorker, want: &Want) -> Option<(HeldState, Root)> {
    want.held.iter().rev().find_map(|held| {
        let root = worker.storage.in_place().kept_root(held.id).ok()??;
        (root.hash() == held.hash).then_some((*held, root))
    })
}

/// The rows of `root` that differ from `base`. None if there are too many for the first frame.
fn changed_rows(base: &Root, root: &Root) -> Option<Vec<Difference>> {
    let (mut rows, mut bytes) = (Vec::new(), 0);
    for row in base.diff(root, Keys::all()) {
        let row = row.ok()?;
        bytes += row.key.len() + row.new.as_ref().map_or(0, Vec::len);
        rows.push(row);

        // A row takes two items, and the count of the deltas takes one.
        if bytes > ROWS_BYTES_MAX || 2 * rows.len() >= items::ITEMS_MAX {
            return None;
        }
    }
    Some(rows)
}
