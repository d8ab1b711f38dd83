//! Gets blobs of images from other boards.
//!
//! The members with the cheapest paths are asked first, and one that has the blob sends it. A board that is still
//! getting the blob reports its progress (a "promise"), and is asked again. So each blob is downloaded only once from a
//! registry or over an uplink.
//!
//! A board that is slow, dies, or sends something else costs a limited time, and then the next one is asked.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Seek, Write};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use data_encoding::HEXLOWER;
use futures::{StreamExt, stream};
use hedgerow_copies::fetch::Channel;
use hedgerow_copies::messages::{WireError, halves};
use hedgerow_core::base::id::NodeId;
use hedgerow_network::swarm::{BulkError, Swarm};
use hedgerow_sys::write_behind::WriteBehind;
use sha2::{Digest as _, Sha256};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::promise::Promise;
use super::{Answer, BUSY, BlobRequest, Digest, Found, READ_BYTES};

/// The longest time for an answer. A board that needs more is not asked again for this blob.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// Boards that are asked at the same time.
const ASKED_MAX: usize = 16;
/// Searches and transfers at the same time. The other boards accept a few more streams.
const CONCURRENT_MAX: usize = 2;
/// The pause before a board is asked again that is about to have the blob.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// A board that has not delivered a promised blob is not waited for during this time, for any blob.
const UNRELIABLE_FOR: Duration = Duration::from_secs(600);

/// Looks for blobs on other boards.
#[derive(Debug)]
pub(crate) struct BlobFetcher {
    slots: Semaphore,
    /// The blobs that are looked for now.
    searches: Mutex<BTreeMap<String, Stage>>,
    /// The boards that have broken a promise, and when.
    unreliable: Mutex<BTreeMap<NodeId, Instant>>,
}

/// How far the search for a blob has come. Boards that wait for this board need to see progress.
#[derive(Clone, Copy, Debug)]
enum Stage {
    /// This board asks others, or waits for a board that has promised this many bytes.
    Waits(u64),
    /// A board sends the blob. The count continues from that of the wait, so it can reach twice the size.
    Receives(u64),
}

/// A blob that is looked for.
#[derive(Clone, Copy)]
pub(crate) struct Wanted<'a> {
    pub(crate) digest: &'a str,
    /// The maximum number of bytes that it can have.
    pub(crate) size: u64,
    /// The only board that may learn the digest. None: all members are asked.
    pub(crate) only: Option<NodeId>,
}

/// Why a board did not give a blob.
#[derive(Debug, thiserror::Error)]
enum FetchError {
    #[error(transparent)]
    Open(#[from] BulkError),
    #[error(transparent)]
    Wire(#[from] WireError),
    #[error("it is too slow")]
    Slow(#[from] tokio::time::error::Elapsed),
    #[error("it sent something else")]
    Damaged,
    #[error("cannot write it here: {0}")]
    Disk(#[from] io::Error),
}

impl Default for BlobFetcher {
    fn default() -> Self {
        Self {
            slots: Semaphore::new(CONCURRENT_MAX),
            searches: Mutex::default(),
            unreliable: Mutex::default(),
        }
    }
}

impl BlobFetcher {
    /// The answer for a peer while this board is getting a blob, of which a registry has sent `downloaded` bytes.
    ///
    /// Two boards that ask each other would wait for each other. So a board that waits makes a promise only if it `leads`.
    pub(crate) fn promise(&self, digest: &str, downloaded: u64, leads: bool) -> Found {
        match self.searches().get(digest) {
            None => Found::Some(downloaded),
            Some(Stage::Waits(_)) if !leads => Found::Nothing,
            Some(Stage::Waits(bytes) | Stage::Receives(bytes)) => Found::Some(*bytes),
        }
    }

    /// Writes the blob to `to`. False: no board gives it. Blocks.
    ///
    /// # Errors
    /// The system is out of resources.
    pub(crate) fn copy(
        &self,
        swarm: &Swarm,
        wanted: Wanted<'_>,
        to: &mut File,
    ) -> io::Result<bool> {
        // The runtime of the board may end before this thread.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
        let found = runtime.block_on(self.search(swarm, wanted, to));
        self.searches().remove(wanted.digest);
        Ok(found)
    }

    fn searches(&self) -> MutexGuard<'_, BTreeMap<String, Stage>> {
        self.searches.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The boards that have broken a promise lately.
    fn unreliable(&self) -> MutexGuard<'_, BTreeMap<NodeId, Instant>> {
        let mut unreliable = self.unreliable.lock().unwrap_or_else(PoisonError::into_inner);
        unreliable.retain(|_, since| since.elapsed() < UNRELIABLE_FOR);
        unreliable
    }

    /// Whether to wait for a board that has promised a blob.
    fn waits_for(&self, peer: NodeId, promise: &Promise) -> bool {
        let (now, mut unreliable) = (Instant::now(), self.unreliable());
        if now >= promise.deadline() {
            unreliable.entry(peer).or_insert(now);
        }
        !unreliable.contains_key(&peer)
    }

    async fn search(&self, swarm: &Swarm, wanted: Wanted<'_>, to: &mut File) -> bool {
        let digest = wanted.digest;
        // In a large mesh, that board may have no link to this one.
        if let Some(peer) = wanted.only
            && swarm.reach(peer).await.is_err()
        {
            return false;
        }
        let (excluded, promises) = Default::default();
        let mut search = Search { fetcher: self, swarm, wanted, excluded, promises };
        let set_stage = |stage| self.searches().insert(digest.to_owned(), stage);
        let mut waited = 0;
        set_stage(Stage::Waits(waited));
        loop {
            let Ok(slot) = self.slots.acquire().await else { return false };
            let (peer, channel, bytes) = match search.ask_all().await {
                Offer::Here(peer, channel, bytes) => (peer, channel, bytes),
                Offer::Nothing => return false,
                Offer::Coming(bytes) => {
                    set_stage(Stage::Waits(bytes));
                    if bytes != BUSY {
                        waited = bytes.min(wanted.size);
                    }
                    drop(slot);
                    sleep(RETRY_DELAY).await;
                    continue;
                }
            };
            let progress = |received| _ = set_stage(Stage::Receives(waited + received));
            let Err(error) = receive(*channel, digest, bytes, to, progress).await else {
                tracing::debug!(peer = %peer.short(), digest, bytes, "a board gave a part of an image");
                return true;
            };
            tracing::warn!(peer = %peer.short(), digest, %error, "a board does not give a part of an image");
            search.excluded.insert(peer);
            self.unreliable().insert(peer, Instant::now());
            search.promises.clear();
            set_stage(Stage::Waits(waited));
        }
    }
}

/// The search for one blob.
struct Search<'a> {
    fetcher: &'a BlobFetcher,
    swarm: &'a Swarm,
    wanted: Wanted<'a>,
    /// These boards are not asked again.
    excluded: BTreeSet<NodeId>,
    promises: BTreeMap<NodeId, Promise>,
}

/// The best answer of some boards.
enum Offer {
    /// This board has the blob with this many bytes.
    Here(NodeId, Box<Channel>, u64),
    /// A board is about to have the blob, and has promised this many bytes.
    Coming(u64),
    Nothing,
}

impl Search<'_> {
    /// The members with a connection, in the order in which they are asked. The boards of one group are asked at once.
    fn groups(&self) -> Vec<Vec<NodeId>> {
        let unreliable = self.fetcher.unreliable();
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for (peer, cost) in self.swarm.sources() {
            if !self.excluded.contains(&peer) && self.wanted.only.is_none_or(|only| only == peer) {
                // An unreliable board is the last choice, but it may be the only one with the blob.
                groups.entry((unreliable.contains_key(&peer), cost)).or_default().push(peer);
            }
        }
        groups.into_values().collect()
    }

    /// The offer of the cheapest group that has one.
    async fn ask_all(&mut self) -> Offer {
        for peers in self.groups() {
            match self.ask_group(peers).await {
                Offer::Nothing => {}
                offer => return offer,
            }
        }
        Offer::Nothing
    }

    async fn ask_group(&mut self, peers: Vec<NodeId>) -> Offer {
        let (swarm, size) = (self.swarm, self.wanted.size);
        let request = &BlobRequest::Has(Digest::capped(self.wanted.digest));
        let ask = |peer| async move { (peer, ask(swarm, peer, request).await) };
        let mut answers = stream::iter(peers).map(ask).buffer_unordered(ASKED_MAX);
        let mut coming = None;
        while let Some((peer, answer)) = answers.next().await {
            match answer {
                Ok((channel, Answer::Here(bytes))) if bytes <= size => {
                    return Offer::Here(peer, Box::new(channel), bytes);
                }
                Ok((_, Answer::Later(bytes))) => {
                    let now = Instant::now();
                    let promise = self.promises.entry(peer).or_insert_with(|| Promise::new(now));
                    match bytes {
                        BUSY => promise.queued(now),
                        _ => promise.reached(bytes.min(size.saturating_mul(2)), now),
                    }
                    if self.fetcher.waits_for(peer, promise) {
                        coming = coming.max(Some(bytes));
                    }
                }
                Ok((_, Answer::No)) => {}
                Ok((_, Answer::Here(_))) => drop(self.excluded.insert(peer)),
                Err(error) => {
                    tracing::debug!(peer = %peer.short(), %error, "a board does not say which parts of images it has");
                    self.excluded.insert(peer);
                }
            }
        }
        coming.map_or(Offer::Nothing, Offer::Coming)
    }
}

async fn ask(
    swarm: &Swarm,
    peer: NodeId,
    request: &BlobRequest,
) -> Result<(Channel, Answer), FetchError> {
    let answer = async {
        let mut channel = Channel::new(halves(swarm.open_parts(peer).await?));
        channel.outgoing.send(request).await?;
        let answer = channel.incoming.receive(ANSWER_TIMEOUT).await?;
        let end = || WireError::Io(io::ErrorKind::UnexpectedEof.into());
        Ok((channel, answer.ok_or_else(end)?))
    };
    timeout(ANSWER_TIMEOUT, answer).await?
}

async fn receive(
    mut channel: Channel,
    digest: &str,
    bytes: u64,
    to: &mut File,
    progress: impl Fn(u64),
) -> Result<(), FetchError> {
    to.set_len(0)?;
    to.rewind()?;
    channel.outgoing.send(&BlobRequest::Send).await?;
    let (mut promise, mut hash, mut received) = (Promise::new(Instant::now()), Sha256::new(), 0);
    let write_behind = WriteBehind::default();
    while received < bytes {
        progress(received);
        let length = (bytes - received).min(READ_BYTES as u64);
        let piece = channel.take(length as usize);
        let piece = timeout_at(promise.deadline(), piece).await??;
        to.write_all(&piece)?;
        write_behind.after_append(&*to, received..received + length)?;
        hash.update(&piece);
        received += length;
        promise.reached(received, Instant::now());
    }
    // The blob is complete, even if this acknowledgement is lost.
    let _ = channel.credit().await;
    match format!("sha256:{}", HEXLOWER.encode(&hash.finalize())) == digest {
        true => Ok(()),
        false => Err(FetchError::Damaged),
    }
}
