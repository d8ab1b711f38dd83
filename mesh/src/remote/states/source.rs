//! Connects a [`Source`] of parts, which blocks, with either end of a pipe.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use hedgerow_replication::ChunkId;
use hedgerow_replication::chunk::ChunkSource;
use hedgerow_replication::store::StoreError;
use hedgerow_volume::parts::{Part, Source};
use tokio::sync::{mpsc, oneshot};

use super::super::pipe::{Pipe, Result, error};
use super::chunks::{self, Arriving, Batch, Wanted, blocking, compress, offer_part};

/// The code of an error of the source, which no other receiver would fix.
pub(crate) const UNREADABLE: &str = "unreadable";

/// The other side, as a thread that may block sees it.
pub(crate) struct RemoteSource {
    first: Option<Part>,
    requests: mpsc::Sender<Request>,
    arriving: Option<Arriving>,
}

enum Request {
    Part(oneshot::Sender<Part>),
    Chunks(Vec<Wanted>, mpsc::Sender<Batch>),
}

/// Offers all parts of a source that can read its chunks in any order. `on_read` gets the bytes of each request.
pub(crate) async fn offer(
    pipe: Pipe<'_>,
    source: Box<dyn Source + Send>,
    on_read: impl Fn(u64),
) -> Result<()> {
    let (source, on_read) = (Arc::new(Mutex::new(source)), &on_read);
    let read = |ids: Vec<ChunkId>| {
        let source = source.clone();
        let pack = move || {
            let source = source.lock().unwrap_or_else(PoisonError::into_inner);
            let all = ids
                .iter()
                .map(|id| source.read_chunk(id))
                .collect::<std::result::Result<Vec<_>, _>>()?;
            compress(&all).map(|packed| (packed, all.iter().map(|it| it.len() as u64).sum::<u64>()))
        };
        async move {
            let (packed, bytes) = blocking(pack).await?.map_err(|why| error(UNREADABLE, why))?;
            on_read(bytes);
            Ok(packed)
        }
    };
    loop {
        let source = source.clone();
        let next =
            blocking(move || source.lock().unwrap_or_else(PoisonError::into_inner).next_part());
        let part = pipe.keep_alive(next).await??.map_err(|why| error(UNREADABLE, why))?;
        if !offer_part(pipe, &part, &read).await? || part.is_last {
            return Ok(());
        }
    }
}

/// Gets the state that begins with `first` for `work`. Returns when that has ended, also after an error.
pub(crate) async fn feed<F: Future>(
    pipe: Pipe<'_>,
    first: Part,
    work: impl FnOnce(RemoteSource) -> F,
) -> Result<F::Output> {
    let (requests, asked) = mpsc::channel(1);
    let source = RemoteSource { first: Some(first.clone()), requests, arriving: None };
    let (served, done) = tokio::join!(serve(pipe, first, asked), work(source));
    served.map(|()| done)
}

async fn serve(
    pipe: Pipe<'_>,
    mut part: Part,
    mut requests: mpsc::Receiver<Request>,
) -> Result<()> {
    while let Some(request) = requests.recv().await {
        match request {
            Request::Part(_) if part.is_last => {}
            Request::Part(answer) => {
                part = chunks::next_part(pipe, &part).await?;
                drop(answer.send(part.clone()));
            }
            Request::Chunks(wanted, to) => chunks::fetch(pipe, &wanted, to).await?,
        }
    }
    Ok(())
}

// A request that cannot be sent drops the channel for its answer. `feed` then reports the cause.
impl Source for RemoteSource {
    fn next_part(&mut self) -> io::Result<Part> {
        if let Some(first) = self.first.take() {
            return Ok(first);
        }
        self.arriving = None;
        let (answer, part) = oneshot::channel();
        let _ = self.requests.blocking_send(Request::Part(answer));
        part.blocking_recv().map_err(|_| io::Error::other("a part of the snapshot has not arrived"))
    }

    fn announce(&mut self, wanted: &mut dyn Iterator<Item = Wanted>) {
        let (to, batches) = chunks::queue();
        self.arriving = Some(Arriving::new(batches));
        let _ = self.requests.blocking_send(Request::Chunks(wanted.collect(), to));
    }
}

impl ChunkSource for RemoteSource {
    fn read_chunk(&self, id: &ChunkId) -> std::result::Result<Vec<u8>, StoreError> {
        self.arriving.as_ref().ok_or(StoreError::ChunkMissing { id: *id })?.read_chunk(id)
    }
}
