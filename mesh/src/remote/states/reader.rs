//! The side that reads a state of a board.

use std::io;
use std::time::Duration;

use hedgerow_core::interface::io::ReplyError;
use hedgerow_core::words::plain::clean;
use hedgerow_replication::chunk::ChunkSource;
use hedgerow_replication::{ChunkId, SealedManifest};
use hedgerow_sys::threads::SpawnThread as _;
use hedgerow_volume::parts::{Part, Source};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::super::pipe::{Pipe, Result, failed};
use super::super::{Channel, Frame};
use super::chunks::{self, Arriving, Wanted};
use super::source::{self, RemoteSource};
use super::{Head, Which};

/// How long a reader that has all it needs waits for the board to end the task.
const END_TIMEOUT: Duration = Duration::from_secs(2);

/// A state that a board keeps until this is dropped.
#[derive(Debug)]
pub struct StateReader {
    channel: Channel,
    /// The whole state, unless the task has asked for parts.
    part: Part,
    head: Head,
    board: String,
}

impl StateReader {
    /// Reads the answer of `board` to a task that asks for a state. None: the instance has no state.
    pub(crate) async fn open(channel: Channel, board: &str, which: &Which) -> Result<Option<Self>> {
        let pipe = Pipe::of_asker(&channel);
        let Some(mut head) = pipe.expect_json::<Option<Head>>().await? else { return Ok(None) };
        head.doubt = head.doubt.as_deref().map(clean);
        let part = match which.in_parts {
            true => chunks::part(pipe).await?,
            false => Part::whole(chunks::manifest(pipe).await?),
        };
        Ok(Some(Self { channel, part, head, board: board.to_owned() }))
    }

    /// Everything about the state but its content. `manifest().ckpt` is its name, and `manifest().chunks()` lists its chunks.
    pub fn manifest(&self) -> &SealedManifest {
        &self.part.manifest
    }

    /// When the state came to its board, by the clock of that board, unix seconds.
    pub fn at(&self) -> Option<u64> {
        self.head.at
    }

    /// The name of the board that sends it.
    pub fn board(&self) -> &str {
        &self.board
    }

    /// A warning for users: why the state may lack the newest writes. For example, it comes from the standby.
    pub fn doubt(&self) -> Option<&str> {
        self.head.doubt.as_deref()
    }

    /// Gives `take` these chunks of the state, verified and in this order. Pass all that you lack in one call: they come in a
    /// pipeline. `take` may block. After an error the reader is of no use.
    ///
    /// # Errors
    /// `take` fails, a chunk is damaged, or the board is gone or silent.
    pub async fn read_chunks(
        &mut self,
        ids: &[ChunkId],
        mut take: impl FnMut(ChunkId, Vec<u8>) -> io::Result<()> + Send,
    ) -> std::result::Result<(), ReplyError> {
        let wanted = self.with_lengths(ids)?;
        let (to, mut batches) = chunks::queue();
        let taken = async move {
            while let Some(batch) = batches.recv().await {
                batch.into_iter().try_for_each(|(id, bytes)| take(id, bytes)).map_err(failed)?;
            }
            Ok(())
        };
        let fetched = async {
            let fetched = chunks::fetch(Pipe::of_asker(&self.channel), &wanted, to).await;
            fetched.map_err(|error| self.with_context(error))
        };
        tokio::try_join!(fetched, taken).map(drop)
    }

    /// Runs `work` on a dedicated thread. It must read the chunks in the order of `manifest().chunks()`, as a restore does.
    ///
    /// # Errors
    /// A chunk is damaged, or the board is gone or silent. `work` has then missed a chunk, and has ended.
    pub async fn read_all<T: Send + 'static>(
        self,
        work: impl FnOnce(&SealedManifest, &dyn ChunkSource) -> T + Send + 'static,
    ) -> std::result::Result<T, ReplyError> {
        let (wanted, state): (Vec<Wanted>, _) =
            (self.part.manifest.chunks().collect(), self.part.manifest.clone());
        self.feed(&wanted, |arriving| on_thread(move || work(&state, &arriving))).await?
    }

    /// The part that the other methods read.
    #[doc(hidden)]
    pub fn part(&self) -> &Part {
        &self.part
    }

    /// Moves to the next part. Returns false after the last one.
    #[doc(hidden)]
    pub async fn advance(&mut self) -> std::result::Result<bool, ReplyError> {
        if self.part.is_last {
            return Ok(false);
        }
        let next = chunks::next_part(Pipe::of_asker(&self.channel), &self.part).await;
        self.part = next.map_err(|error| self.with_context(error))?;
        Ok(true)
    }

    /// As [`StateReader::read_all`], for all parts.
    #[doc(hidden)]
    pub async fn read_parts<T: Send + 'static>(
        self,
        work: impl FnOnce(&mut dyn Source) -> T + Send + 'static,
    ) -> std::result::Result<T, ReplyError> {
        let done = self.feed_parts(|mut source| on_thread(move || work(&mut source))).await?;
        self.end_task().await;
        done
    }

    /// Tells the board that no request follows, and waits for its answer. If the stream just closed, the board would
    /// log the task as failed. An error here changes nothing about what was read.
    async fn end_task(&self) {
        let ended = async {
            if self.channel.send(Frame::InputEnd).await.is_ok() {
                let _ = Pipe::of_asker(&self.channel).receive(0).await;
            }
        };
        let _ = timeout(END_TIMEOUT, ended).await;
    }

    /// As [`StateReader::feed`], for all parts.
    pub(crate) async fn feed_parts<F: Future>(
        &self,
        work: impl FnOnce(RemoteSource) -> F,
    ) -> Result<F::Output> {
        let fed = source::feed(Pipe::of_asker(&self.channel), self.part.clone(), work).await;
        fed.map_err(|error| self.with_context(error))
    }

    /// Gets these chunks for `work`. Returns when that has ended, also after an error.
    pub(crate) async fn feed<F: Future>(
        &self,
        wanted: &[Wanted],
        work: impl FnOnce(Arriving) -> F,
    ) -> Result<F::Output> {
        let (to, batches) = chunks::queue();
        let fetched = chunks::fetch(Pipe::of_asker(&self.channel), wanted, to);
        let (fetched, done) = tokio::join!(fetched, work(Arriving::new(batches)));
        fetched.map(|()| done).map_err(|error| self.with_context(error))
    }

    fn with_lengths(&self, ids: &[ChunkId]) -> Result<Vec<Wanted>> {
        let mut all: Vec<Wanted> = self.part.manifest.chunks().collect();
        all.sort_unstable();
        let find = |id: &ChunkId| match all.binary_search_by_key(id, |(id, _)| *id) {
            Ok(index) => Ok(all[index]),
            Err(_) => Err(failed(format!("the chunk {id:.12} is not part of the snapshot"))),
        };
        ids.iter().map(find).collect()
    }

    fn with_context(&self, ReplyError { code, message }: ReplyError) -> ReplyError {
        ReplyError {
            code,
            message: format!("cannot read the snapshot from {}: {message}", self.board),
        }
    }
}

/// Starts long work that blocks. A runtime that stops would wait for a blocking task.
pub(crate) fn on_thread<T: Send + 'static, W: FnOnce() -> T + Send + 'static>(
    work: W,
) -> impl Future<Output = Result<T>> + use<T, W> {
    let (done, result) = oneshot::channel();
    let thread = std::thread::Builder::new().name("hedgerow-states".to_owned());
    let started = thread.spawn_boxed(move || drop(done.send(work())));
    async move {
        started.map_err(failed)?;
        result.await.map_err(failed)
    }
}
