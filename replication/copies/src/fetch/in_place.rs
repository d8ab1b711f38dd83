//! Receives a state in place: first its index, then the chunks that this board has nowhere. Then it folds.
//!
//! Staged chunks stay if the stream breaks, also for a newer state. Only the fold is one long job of the store.

mod deltas;
mod link;
mod session;
mod space;

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use hedgerow_core::base::bounded::{Blob, List};
use hedgerow_core::interface::io::Transferred;
use hedgerow_network::swarm::BulkError;
use hedgerow_sys::tasks::spawn_blocking;
use hedgerow_volume::tree::{Edit, Hash, Root};
use hedgerow_volume::volume::{Chunk, Slot};
use hedgerow_volume::{Demand, state};

use self::link::{Activity, Link};
use self::session::Session;
use super::{CancelOnDrop, Channel, FetchError, Job, on_stored};
use crate::error::StorageError;
use crate::messages::{
    HeldState, PAGES_MAX, PULL_BYTES_MAX, PULLS_MAX, Progress, Pull, WireError, items,
};
use crate::queue::Queue;
use crate::worker::StoreWorker;

/// The chunks of one request. A cut loses the frame that is in flight, but each frame costs both boards a job of the store.
pub(super) const FRAME_BYTES_MIN: usize = 256 << 10;
const FRAME_BYTES_MAX: usize = 1 << 20;
/// A frame above the smallest size should arrive within this time.
const FRAME_TIME: Duration = Duration::from_millis(100);
/// The limit of the chunks in all open requests. Their answers wait in memory.
const ASKED_BYTES_MAX: usize = PULLS_MAX * FRAME_BYTES_MIN;
/// The most pages of one state: several times what the largest volume needs.
const INDEX_BYTES_MAX: u64 = 16 << 30;
/// A shorter transfer shows no progress.
const SHOWN_AFTER: Duration = Duration::from_secs(3);

/// The sender's first answer. See [`Response::Root`](crate::messages::Response::Root).
#[derive(Clone, Copy)]
pub(super) struct Offer {
    pub(super) hash: Hash,
    pub(super) base: Option<HeldState>,
    pub(super) has_deltas: bool,
}

/// Also returns whether the stream can be used again.
pub(super) async fn receive(
    queue: &Queue,
    job: &Job,
    channel: &mut Channel,
    offer: Offer,
) -> Result<(Transferred, bool), FetchError> {
    let activity = Arc::new(Activity::default());
    let frame_bytes = AtomicUsize::new(channel.frame_bytes);
    let (mut link, driver) = Link::new(channel, &activity);
    let receiver = Receiver {
        queue,
        job,
        session: Arc::new(Mutex::new(Session::new(job.id))),
        activity: activity.clone(),
        cancel_guard: CancelOnDrop::default(),
        frame_bytes: &frame_bytes,
    };
    let work = async move {
        match receiver.receive(&mut link, offer).await {
            Err(error) => Err(receiver.recover(error).await),
            fetched => fetched,
        }
    };
    let (fetched, is_usable) = tokio::try_join!(work, async { Ok(driver.await) })?;
    channel.frame_bytes = frame_bytes.into_inner();
    Ok((Transferred { wire_bytes: channel.incoming.bytes, ..fetched }, is_usable))
}

struct Receiver<'a> {
    queue: &'a Queue,
    job: &'a Job,
    session: Arc<Mutex<Session>>,
    activity: Arc<Activity>,
    cancel_guard: CancelOnDrop,
    /// See [`Channel::frame_bytes`].
    frame_bytes: &'a AtomicUsize,
}

impl Receiver<'_> {
    async fn receive(&self, link: &mut Link, offer: Offer) -> Result<Transferred, FetchError> {
        let (head, root) = self.fetch_index(link, offer).await?;
        let (activity, target) = (self.activity.clone(), root.clone());
        // This only reads, and takes minutes for a million files.
        let checked = spawn_blocking(move || {
            activity.watch_this_thread();
            state::check(&head, &target).and_then(|()| Demand::between(&head, &target))
        });
        let demand =
            checked.await.map_err(|_| StorageError::Stuck(self.job.instance.clone()))??;
        let full = self.run(move |session, worker| session.aim(worker, root, demand)).await?;
        self.fetch_chunks(link, demand, offer.has_deltas).await?;
        let id = self.job.id;
        let stored = self.run(move |session, worker| {
            session.keep(worker)?;
            on_stored(worker, id)
        });
        Ok(Transferred { wire_bytes: 0, state_bytes: stored.await?, full })
    }

    /// Returns the head, and the peer's state, which is not checked yet.
    async fn fetch_index(&self, link: &mut Link, offer: Offer) -> Result<(Root, Root), FetchError> {
        let Offer { hash, base, has_deltas } = offer;
        let rows = self.changed_rows(&link.answer().await?, has_deltas).await?;
        let begun = self.run(move |_, worker| {
            let common = base.map_or(Ok(None), |it| worker.storage.in_place().kept_root(it.id))?;
            let volume = worker.storage.volume()?;
            let trees = volume.trees();
            let head =
                if volume.head().is_empty() { state::empty(trees)? } else { volume.head().clone() };
            // Any tree is a correct base. The closer it is, the fewer pages are fetched.
            let base = match common {
                Some(it) => trees.apply(&it, rows.into_iter().map(Ok))?,
                None => volume.target().unwrap_or(&head).clone(),
            };
            Ok((head, trees.import(&base, hash, INDEX_BYTES_MAX)))
        });
        let (head, mut import) = begun.await?;
        loop {
            let groups = split(import.wanted(), PAGES_MAX, PULL_BYTES_MAX, Vec::len);
            if groups.is_empty() {
                return self.run(move |_, _| Ok((head, import.finish()?))).await;
            }
            for group in &groups {
                let requests = group.iter().filter_map(|it| Blob::try_from(it.clone()).ok());
                link.ask(Pull::Pages(List::capped(requests))).await;
            }
            for group in groups {
                let frame = link.answer().await?;
                let received = self.run(move |session, worker| {
                    let mut bytes = 0;
                    for (request, page) in answers(&group, items::unpack(&frame)?)? {
                        import = import.receive(&request, &page)?;
                        bytes += page.len() as u64;
                    }
                    session.write_back(worker, bytes).map(|()| import)
                });
                import = received.await?;
            }
        }
    }

    /// The rows in the first frame, and those that its deltas replace.
    async fn changed_rows(&self, frame: &[u8], has_deltas: bool) -> Result<Vec<Edit>, FetchError> {
        let mut items = items::unpack(frame)?;
        let deltas = if has_deltas { items::take_deltas(&mut items)? } else { Vec::new() };

        let mut rows = Vec::from_iter(items::to_edits(&items));
        for delta in deltas {
            let decoded = self.run(move |session, worker| {
                Ok(session.pushed.add(worker.storage.volume()?, delta))
            });
            rows.extend(decoded.await?);
        }
        Ok(rows)
    }

    async fn fetch_chunks(
        &self,
        link: &mut Link,
        demand: Demand,
        mut wants_deltas: bool,
    ) -> Result<(), FetchError> {
        let mut next = Some(Slot::default());
        let mut planned = VecDeque::<Vec<Chunk>>::new();
        let mut asked = VecDeque::<(Vec<Chunk>, bool)>::new();
        let (mut examined, mut done, mut first_answer) = (0, 0, None);
        loop {
            let asked_bytes: usize = asked.iter().map(|(chunks, _)| bytes_of(chunks)).sum();
            let may_ask = asked.len() < PULLS_MAX && asked_bytes < ASKED_BYTES_MAX;
            if may_ask && let Some(chunks) = planned.pop_front() {
                let slots = chunks.iter().map(|it| (it.slot.number, it.slot.index));
                let pull = if wants_deltas { Pull::Deltas } else { Pull::Chunks };
                link.ask(pull(List::capped(slots))).await;
                asked.push_back((chunks, wants_deltas));
            } else if may_ask && let Some(from) = next {
                let lacking;
                (lacking, next) =
                    self.run(move |session, worker| session.lacking(worker, from)).await?;
                let count = (session::BATCH_CHUNKS as u64).min(demand.chunks - examined);
                examined += count;
                done += count.saturating_sub(lacking.len() as u64);
                let frame_bytes = self.frame_bytes.load(Ordering::Relaxed);
                planned.extend(split(lacking, session::BATCH_CHUNKS, frame_bytes, |it| it.len));
            } else if let Some((chunks, has_deltas)) = asked.pop_front() {
                let waiting_since = Instant::now();
                let frame = link.answer().await?;
                self.adjust_frames(bytes_of(&chunks), waiting_since.elapsed());
                let count = chunks.len() as u64;
                if let Some(undecoded) = self.stage(chunks, frame, has_deltas).await? {
                    // The old content is missing or damaged here. A scrub reports damage.
                    wants_deltas = false;
                    planned.push_front(undecoded);
                    continue;
                }

                done += count;
                // What earlier attempts have staged says nothing about the speed.
                first_answer.get_or_insert((Instant::now(), done));
            } else {
                return Ok(());
            }
            if let Some((at, before)) = first_answer.filter(|it| it.0.elapsed() >= SHOWN_AFTER) {
                let left = demand.chunks.saturating_sub(done);
                self.activity.set_progress(Progress {
                    percent: (100 * done / (done + left)).min(99) as u8,
                    seconds_left: at.elapsed().as_secs() * left / (done - before).max(1),
                });
            }
        }
    }

    /// Follows the link after the wait for a frame. Frames come in bursts, so a short wait counts less than a long one.
    fn adjust_frames(&self, bytes: usize, waited: Duration) {
        let size = self.frame_bytes.load(Ordering::Relaxed);
        let next = if waited > FRAME_TIME { FRAME_BYTES_MIN } else { size + bytes / 8 };
        self.frame_bytes.store(next.min(FRAME_BYTES_MAX), Ordering::Relaxed);
    }

    /// Stages the answer to a request for `chunks`. Gives them back if a delta cannot be decoded.
    async fn stage(
        &self,
        chunks: Vec<Chunk>,
        frame: Vec<u8>,
        has_deltas: bool,
    ) -> Result<Option<Vec<Chunk>>, FetchError> {
        let staged = self.run(move |session, worker| {
            let mut items = items::unpack(&frame)?;
            let deltas = if has_deltas { items::take_deltas(&mut items)? } else { Vec::new() };

            let mut plain = chunks.clone();
            let volume = worker.storage.volume()?;
            let Ok(decoded) = deltas::take_chunks(volume, &deltas, &mut plain) else {
                return Ok(Some(chunks));
            };

            let mut all = answers(&plain, items)?;
            all.extend(decoded);
            // The disk writes ascending chunks fastest.
            all.sort_by_key(|(chunk, _)| chunk.slot);
            session.put(worker, all).map(|()| None)
        });
        staged.await
    }

    /// Removes the cause of an error, so that the next attempt can succeed. Returns the error to report.
    async fn recover(&self, error: FetchError) -> FetchError {
        let FetchError::Storage(StorageError::Volume(cause)) = &error else { return error };
        if session::is_damage(cause) {
            // A failed fold makes the volume open again, so this is no step of the session.
            if let Ok(Ok(())) = self.queue.run(session::repair).await {
                return FetchError::Repaired(error.to_string());
            }
        } else if matches!(cause, hedgerow_volume::Error::Full(_)) {
            // The stage must not keep the disk full. If this fails, the first error says enough.
            let demand = self.session.lock().unwrap_or_else(PoisonError::into_inner).demand;
            let freed = self.queue.run(move |worker| session::free_space(worker, demand)).await;
            if let Ok(Err(reclaimed @ FetchError::Repaired(_))) = freed {
                return reclaimed;
            }
        }
        error
    }

    /// Runs one step on the store's thread, unless the fetch is dropped first.
    async fn run<T: Send + 'static>(
        &self,
        step: impl FnOnce(&mut Session, &mut StoreWorker) -> Result<T, FetchError> + Send + 'static,
    ) -> Result<T, FetchError> {
        let (session, activity) = (self.session.clone(), self.activity.clone());
        let is_cancelled = self.cancel_guard.0.clone();
        let done = self.queue.run(move |worker| {
            if is_cancelled.load(Ordering::Acquire) {
                return Err(BulkError::Closed.into());
            }
            activity.watch_this_thread();
            let mut session = session.lock().unwrap_or_else(PoisonError::into_inner);
            session.check_volume(worker)?;
            step(&mut session, worker)
        });
        done.await?
    }
}

fn bytes_of(chunks: &[Chunk]) -> usize {
    chunks.iter().map(|chunk| chunk.len).sum()
}

/// Each request with its item of the frame.
fn answers<T: Clone>(requests: &[T], items: Vec<Vec<u8>>) -> Result<Vec<(T, Vec<u8>)>, WireError> {
    if items.len() != requests.len() {
        return Err(WireError::Garbled("a frame that does not answer its request".to_owned()));
    }
    Ok(requests.iter().cloned().zip(items).collect())
}

/// Makes groups that keep both limits.
fn split<T>(all: Vec<T>, count_max: usize, bytes_max: usize, len: fn(&T) -> usize) -> Vec<Vec<T>> {
    let (mut groups, mut bytes) = (Vec::<Vec<T>>::new(), 0);
    for item in all {
        bytes += len(&item);
        match groups.last_mut().filter(|it| it.len() < count_max && bytes <= bytes_max) {
            Some(group) => group.push(item),
            None => {
                bytes = len(&item);
                groups.push(vec![item]);
            }
        }
    }
    groups
}
