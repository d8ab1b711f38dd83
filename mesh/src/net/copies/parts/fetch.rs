//! Gets parts of images from other boards.
//!
//! All members with a connection are asked at once, and one that has the part sends it. If a board is about to have it, that
//! board is asked again, so that a registry sends each part once. A board that is slow, dies, or sends something else costs a
//! limited time, and then the next one is asked.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Seek, Write};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use data_encoding::HEXLOWER;
use futures::{StreamExt, stream};
use sha2::{Digest as _, Sha256};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::super::fetch::Channel;
use super::super::messages::{WireError, halves};
use super::promise::Promise;
use super::{Answer, BUSY, Digest, Question, READ_BYTES};
use crate::net::swarm::{BulkError, Swarm};
use crate::proto::id::NodeId;

/// The longest time for an answer. A board that needs more is not asked again for this part.
const ANSWER_MAX: Duration = Duration::from_secs(3);
/// Boards that are asked at the same time.
const ASKED_MAX: usize = 16;
/// Searches and transfers at the same time. The other boards accept a few more streams.
const TURNS: usize = 2;
/// The pause before a board is asked again that is about to have the part.
const ASK_AGAIN: Duration = Duration::from_millis(500);
/// A board that has broken a promise is not waited for during this time, whatever the part.
const DOUBTED_FOR: Duration = Duration::from_secs(600);

/// Looks for parts on other boards.
#[derive(Debug)]
pub(crate) struct Seeker {
    turns: Semaphore,
    /// The parts that are looked for now.
    sought: Mutex<BTreeSet<String>>,
    /// The boards that have broken a promise, and when.
    doubted: Mutex<BTreeMap<NodeId, Instant>>,
}

/// Why a board did not give a part.
#[derive(Debug, thiserror::Error)]
enum NoPart {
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

impl Default for Seeker {
    fn default() -> Self {
        Self { turns: Semaphore::new(TURNS), sought: Mutex::default(), doubted: Mutex::default() }
    }
}

impl Seeker {
    /// Whether other boards are asked for this part now. This board may wait for them.
    pub(crate) fn seeks(&self, digest: &str) -> bool {
        self.sought().contains(digest)
    }

    /// Writes the part to `to`. It has at most `size` bytes. False: no board gives it. Blocks.
    ///
    /// # Errors
    /// The system is out of resources.
    pub(crate) fn copy(
        &self,
        swarm: &Swarm,
        digest: &str,
        size: u64,
        to: &mut File,
    ) -> io::Result<bool> {
        // The runtime of the board may end before this thread.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
        self.sought().insert(digest.to_owned());
        let found = runtime.block_on(self.search(swarm, digest, size, to));
        self.sought().remove(digest);
        Ok(found)
    }

    fn sought(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.sought.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The boards that have broken a promise lately.
    fn doubted(&self) -> MutexGuard<'_, BTreeMap<NodeId, Instant>> {
        let mut doubted = self.doubted.lock().unwrap_or_else(PoisonError::into_inner);
        doubted.retain(|_, since| since.elapsed() < DOUBTED_FOR);
        doubted
    }

    /// Whether to wait for a board that has got so many bytes of a part.
    fn waits_for(&self, peer: NodeId, promise: &mut Promise, bytes: u64) -> bool {
        let (now, mut doubted) = (Instant::now(), self.doubted());
        promise.reached(bytes, now);
        if now >= promise.deadline() {
            doubted.entry(peer).or_insert(now);
        }
        !doubted.contains_key(&peer)
    }

    async fn search(&self, swarm: &Swarm, digest: &str, size: u64, to: &mut File) -> bool {
        let question = Question::Has(Digest::capped(digest));
        let mut useless = BTreeSet::new();
        let mut promises = BTreeMap::new();
        loop {
            let Ok(turn) = self.turns.acquire().await else { return false };
            let mut peers = swarm.admitted();
            peers.retain(|peer| !useless.contains(peer));
            let ask = |peer| {
                let question = &question;
                async move { (peer, ask(swarm, peer, question).await) }
            };
            let mut answers = stream::iter(peers).map(ask).buffer_unordered(ASKED_MAX);
            let (mut source, mut coming) = (None, false);
            while let Some((peer, answer)) = answers.next().await {
                match answer {
                    Ok((channel, Answer::Here(bytes))) if bytes <= size => {
                        source = Some((peer, channel, bytes));
                        // A doubted board is the last choice, but it may be the only one with the part.
                        if !self.doubted().contains_key(&peer) {
                            break;
                        }
                    }
                    Ok((_, Answer::Later(bytes))) => {
                        let promise =
                            promises.entry(peer).or_insert_with(|| Promise::new(Instant::now()));
                        if bytes == BUSY {
                            promise.queued(Instant::now());
                        }
                        coming |= self.waits_for(peer, promise, bytes.min(size));
                    }
                    Ok((_, Answer::No)) => {}
                    Ok((_, Answer::Here(_))) => drop(useless.insert(peer)),
                    Err(error) => {
                        tracing::debug!(peer = %peer.short(), %error, "a board does not say which parts of images it has");
                        useless.insert(peer);
                    }
                }
            }
            drop(answers);
            if let Some((peer, channel, bytes)) = source {
                match receive(channel, digest, bytes, to).await {
                    Ok(()) => {
                        tracing::debug!(peer = %peer.short(), digest, bytes, "a board gave a part of an image");
                        return true;
                    }
                    Err(error) => {
                        tracing::warn!(peer = %peer.short(), digest, %error, "a board does not give a part of an image");
                    }
                }
                useless.insert(peer);
                self.doubted().insert(peer, Instant::now());
                promises.clear();
                continue;
            }
            drop(turn);
            if !coming {
                return false;
            }
            sleep(ASK_AGAIN).await;
        }
    }
}

async fn ask(
    swarm: &Swarm,
    peer: NodeId,
    question: &Question,
) -> Result<(Channel, Answer), NoPart> {
    let answer = async {
        let mut channel = Channel::new(halves(swarm.open_parts(peer).await?));
        channel.outgoing.send(question).await?;
        let answer = channel.incoming.receive(ANSWER_MAX).await?;
        let end = || WireError::Io(io::ErrorKind::UnexpectedEof.into());
        Ok((channel, answer.ok_or_else(end)?))
    };
    timeout(ANSWER_MAX, answer).await?
}

async fn receive(
    mut channel: Channel,
    digest: &str,
    bytes: u64,
    to: &mut File,
) -> Result<(), NoPart> {
    to.set_len(0)?;
    to.rewind()?;
    channel.outgoing.send(&Question::Send).await?;
    let (mut promise, mut hash, mut received) = (Promise::new(Instant::now()), Sha256::new(), 0);
    while received < bytes {
        let length = (bytes - received).min(READ_BYTES as u64);
        let piece = channel.take(length as usize);
        let piece = timeout_at(promise.deadline(), piece).await??;
        to.write_all(&piece)?;
        hash.update(&piece);
        received += length;
        promise.reached(received, Instant::now());
    }
    // The part is complete, even if the other board does not hear that.
    let _ = channel.credit().await;
    match format!("sha256:{}", HEXLOWER.encode(&hash.finalize())) == digest {
        true => Ok(()),
        false => Err(NoPart::Damaged),
    }
}
