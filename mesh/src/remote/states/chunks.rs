//! The content of a state: one side asks for chunks by their hashes, and the other one sends them.
//!
//! ```text
//! the side that has the state                the side that wants it
//!   manifest ──▶
//!                                        ◀── hashes, hashes, …     without waiting for the answers
//!   chunks, chunks, … ──▶                    one message for each question, compressed
//!                                        ◀── an empty message      it has all of this part
//!   the next part ──▶
//! ```

use std::cell::RefCell;
use std::collections::BTreeSet;

use hedgerow_replication::chunk::ChunkSource;
use hedgerow_replication::store::StoreError;
use hedgerow_replication::{ChunkId, SealedManifest};
use hedgerow_sys::tasks::spawn_blocking;
use hedgerow_volume::parts::{PART_BYTES_MAX, Part};
use tokio::sync::mpsc;
use zstd::zstd_safe::compress_bound;

use super::super::pipe::{Pipe, Result, failed, garbled};

/// The chunks of one request: 512 KiB, and one job of a store.
const BATCH_MAX: usize = 32;
/// The batches that have arrived and wait for the disk.
const WAITING_MAX: usize = 4;
const HASH_BYTES: usize = 32;
/// The fastest level of zstd that still helps on a slow link.
const LEVEL: i32 = 1;

/// A chunk that is wanted, with its length.
pub(crate) type Wanted = (ChunkId, u32);
pub(crate) type Batch = Vec<(ChunkId, Vec<u8>)>;

/// Verified chunks in the order in which they were asked for, for a thread that may block.
#[derive(Debug)]
pub(crate) struct Arriving(RefCell<(mpsc::Receiver<Batch>, <Batch as IntoIterator>::IntoIter)>);

/// The chunks of a state, each one once.
pub(crate) fn distinct(state: &SealedManifest) -> Vec<Wanted> {
    let mut seen = BTreeSet::new();
    state.chunks().filter(|(id, _)| seen.insert(*id)).collect()
}

/// Sends a manifest, and then the chunks that the other side asks for, until it has enough. `read` gives the result of [`pack`].
/// A chunk that is not in this state is not sent, although the store may have it.
pub(crate) async fn offer<F: Future<Output = Result<Vec<u8>>>>(
    pipe: Pipe<'_>,
    state: &SealedManifest,
    read: impl Fn(Vec<ChunkId>) -> F,
) -> Result<()> {
    offer_part(pipe, &Part::whole(state.clone()), read).await.map(drop)
}

/// As [`offer`], for one part of a state. Returns whether the other side asks for what follows.
pub(crate) async fn offer_part<F: Future<Output = Result<Vec<u8>>>>(
    pipe: Pipe<'_>,
    part: &Part,
    read: impl Fn(Vec<ChunkId>) -> F,
) -> Result<bool> {
    let of = part.clone();
    let prepare = move || {
        let mut known: Vec<ChunkId> = of.manifest.chunks().map(|(id, _)| id).collect();
        known.sort_unstable();
        zstd::bulk::compress(&of.encode(), LEVEL).map(|packed| (packed, known))
    };
    let (manifest, known) = pipe.keep_alive(blocking(prepare)).await??.map_err(failed)?;
    pipe.send(&manifest).await?;
    drop(manifest);
    while let Some(request) = pipe.receive(BATCH_MAX * HASH_BYTES).await? {
        if request.is_empty() {
            return Ok(true);
        }
        let (hashes, []) = request.as_chunks::<HASH_BYTES>() else { return Err(garbled()) };
        let ids: Vec<ChunkId> = hashes.iter().copied().map(ChunkId).collect();
        if let Some(id) = ids.iter().find(|id| known.binary_search(id).is_err()) {
            return Err(failed(format!("the chunk {id:.12} is not part of the snapshot")));
        }
        pipe.send(&pipe.keep_alive(read(ids)).await??).await?;
    }
    Ok(false)
}

/// The answer to one request. Blocks.
pub(crate) fn pack(
    chunks: &dyn ChunkSource,
    ids: &[ChunkId],
) -> std::result::Result<Vec<u8>, StoreError> {
    let plain = ids.iter().map(|id| chunks.read_chunk(id));
    compress(&plain.collect::<std::result::Result<Vec<_>, _>>()?)
}

/// As [`pack`], for chunks that are read already.
pub(crate) fn compress(chunks: &[Vec<u8>]) -> std::result::Result<Vec<u8>, StoreError> {
    zstd::bulk::compress(&chunks.concat(), LEVEL).map_err(|source| StoreError::Io {
        doing: "compress",
        path: "chunks".to_owned(),
        source,
    })
}

/// The manifest that the other side offers.
pub(crate) async fn manifest(pipe: Pipe<'_>) -> Result<SealedManifest> {
    Some(part(pipe).await?).filter(Part::is_whole).map(|it| it.manifest).ok_or_else(garbled)
}

/// The first part of the state that the other side offers.
pub(crate) async fn part(pipe: Pipe<'_>) -> Result<Part> {
    receive_part(pipe, None).await
}

/// Asks for the part after `previous`. All chunks that were asked for must have arrived.
pub(crate) async fn next_part(pipe: Pipe<'_>, previous: &Part) -> Result<Part> {
    pipe.send(&[]).await?;
    receive_part(pipe, Some(previous)).await
}

async fn receive_part(pipe: Pipe<'_>, previous: Option<&Part>) -> Result<Part> {
    let packed = pipe.expect(compress_bound(PART_BYTES_MAX)).await?;
    let open = move || {
        let bytes = zstd::bulk::decompress(&packed, PART_BYTES_MAX).map_err(|_| garbled())?;
        Part::decode(&bytes).map_err(failed)
    };
    let part = blocking(open).await??;
    part.check_follows(previous).map(|()| part).map_err(failed)
}

/// The queue from [`fetch`] to a thread.
pub(crate) fn queue() -> (mpsc::Sender<Batch>, mpsc::Receiver<Batch>) {
    mpsc::channel(WAITING_MAX)
}

/// Asks for chunks, verifies them, and passes them on. It ends early, without an error, if `to` is closed.
pub(crate) async fn fetch(
    pipe: Pipe<'_>,
    wanted: &[Wanted],
    to: mpsc::Sender<Batch>,
) -> Result<()> {
    let ask = async {
        for batch in wanted.chunks(BATCH_MAX) {
            let hashes: Vec<u8> = batch.iter().flat_map(|(id, _)| id.0).collect();
            // The error shows when the answer is read.
            if pipe.send_short(&hashes).await.is_err() {
                break;
            }
        }
        std::future::pending().await
    };
    let take = async {
        for batch in wanted.chunks(BATCH_MAX) {
            let bytes = batch.iter().map(|(_, length)| *length as usize).sum();
            let packed = pipe.expect(compress_bound(bytes)).await?;
            if to.send(unpack(batch, &packed, bytes)?).await.is_err() {
                break;
            }
        }
        Ok(())
    };
    tokio::select! {
        taken = take => taken,
        never = ask => never,
    }
}

/// Rule `chunks-are-verified`.
fn unpack(wanted: &[Wanted], packed: &[u8], bytes: usize) -> Result<Batch> {
    let plain = zstd::bulk::decompress(packed, bytes).map_err(|_| garbled())?;
    let mut rest = &plain[..];
    let chunks = wanted.iter().map(|(id, length)| {
        let chunk = rest.split_off(..*length as usize).filter(|it| ChunkId::of(it) == *id);
        let chunk = chunk.ok_or_else(|| failed(format!("the chunk {id:.12} is damaged")))?;
        Ok((*id, chunk.to_vec()))
    });
    chunks.collect()
}

impl Arriving {
    pub(crate) fn new(batches: mpsc::Receiver<Batch>) -> Self {
        Self(RefCell::new((batches, Vec::new().into_iter())))
    }

    /// None: all have come, or the transfer has failed.
    pub(crate) fn next(&self) -> Option<(ChunkId, Vec<u8>)> {
        let (batches, batch) = &mut *self.0.borrow_mut();
        batch.next().or_else(|| {
            *batch = batches.blocking_recv()?.into_iter();
            batch.next()
        })
    }
}

impl ChunkSource for Arriving {
    fn read_chunk(&self, id: &ChunkId) -> std::result::Result<Vec<u8>, StoreError> {
        let next = self.next().filter(|(arrived, _)| arrived == id);
        next.map(|(_, bytes)| bytes).ok_or(StoreError::ChunkMissing { id: *id })
    }
}

/// Runs short work that blocks.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T> {
    spawn_blocking(work).await.map_err(failed)
}

#[cfg(test)]
mod tests {
    use hedgerow_replication::chunk::{ChunkSink as _, MemChunks};
    use hedgerow_replication::manifest::{ManifestBuilder, Meta};
    use hedgerow_replication::path::RelPath;
    use hedgerow_replication::{CkptId, Layer};

    use super::*;
    use crate::remote::Channel;

    /// Fetches one chunk from a side that has the state `ours`, a chunk `other`, and a disk that gives `sent` for each chunk.
    async fn fetched(wanted: &[u8], sent: &'static [u8]) -> Result<()> {
        let (mut chunks, mut state) =
            (MemChunks::default(), ManifestBuilder::new(CkptId::default(), Layer::Instance, 4096));
        state.file(RelPath::new("file").unwrap(), Meta::default(), b"ours", &mut chunks).unwrap();
        chunks.put(ChunkId::of(b"other"), b"other").unwrap();
        let (near, far) = tokio::io::duplex(1024);
        let (near, far) = (Channel::new(near), Channel::new(far));
        let read = |_| async move { zstd::bulk::compress(sent, 1).map_err(failed) };
        let (state, (to, _from)) = (state.seal().unwrap(), queue());
        let wanted = [(ChunkId::of(wanted), wanted.len() as u32)];
        let take = async {
            manifest(Pipe::of_asker(&near)).await?;
            fetch(Pipe::of_asker(&near), &wanted, to).await
        };
        tokio::select! {
            offered = offer(Pipe::of_target(&far), &state, read) => offered,
            taken = take => taken,
        }
    }

    #[tokio::test]
    async fn only_valid_chunks_of_the_state_travel() {
        fetched(b"ours", b"ours").await.unwrap();
        assert!(fetched(b"ours", b"0urs").await.unwrap_err().message.contains("damaged"));
        assert!(fetched(b"other", b"other").await.unwrap_err().message.contains("not part"));
    }
}
