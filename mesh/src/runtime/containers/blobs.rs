//! Transfers the blobs of container images between boards. A blob is a layer, a manifest or a configuration, and its digest
//! is its name.
//!
//! ```text
//! board that wants a part                board that may have it
//!   Has(digest) ──▶
//!                                      ◀── No, Later(bytes) or Here(bytes)
//!   Send ──▶                               to one of the boards that have it
//!                                      ◀── the bytes
//!   Consumed{bytes} … ──▶                  credit, as for a state
//! ```
//!
//! Each request has a stream of its own. Only members can open one. Blobs have the same flow control as states, so
//! heartbeats do not wait behind them. This module serves blobs, and [`fetch`] fetches them.

pub(crate) mod fetch;
mod promise;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::io;
use std::sync::Mutex;

use hedgerow_copies::messages::{Incoming, Outgoing, SILENCE_TIMEOUT, WireError, halves};
use hedgerow_copies::serve::{credited, paced};
use hedgerow_core::base::bounded::Text;
use hedgerow_network::pace::Pace;
use hedgerow_network::swarm::BulkStream;
use hedgerow_sys::tasks::spawn_blocking;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncReadExt;
use tokio::sync::{Notify, Semaphore};

/// Blobs that are sent to other boards at the same time. The next board must ask again later.
pub(super) const SENT_MAX: usize = 4;
/// In [`Answer::Later`]: the blob is here, and other boards are served first.
const BUSY: u64 = u64::MAX;
/// Bytes read from the disk at once.
const READ_BYTES: usize = 64 << 10;

/// `sha256:` and 64 digits.
type Digest = Text<71>;

/// A message from the board that wants a blob.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
enum BlobRequest {
    /// Asks for the blob with this digest.
    Has(Digest),
    /// Wants the bytes of the blob that is there.
    Send,
}

/// The answer to [`BlobRequest::Has`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
enum Answer {
    /// The blob is not here.
    No,
    /// The blob is being fetched, and this many bytes have come. Ask again.
    Later(u64),
    /// The blob is here, and has this many bytes.
    Here(u64),
}

/// What this board has of a blob.
#[derive(Debug)]
pub(crate) enum Found {
    /// Nothing.
    Nothing,
    /// This many bytes. The rest is being fetched.
    Some(u64),
    /// All of it.
    All(File),
}

/// Answers one request. `find` looks for the blob, and may block.
pub(super) async fn serve(
    slots: &Semaphore,
    stream: BulkStream,
    find: impl FnOnce(&str) -> Found + Send + 'static,
) -> Result<(), WireError> {
    let (mut incoming, mut outgoing) = halves(stream);
    let digest: Digest = match incoming.receive(SILENCE_TIMEOUT).await? {
        Some(BlobRequest::Has(digest)) => digest,
        Some(BlobRequest::Send) => {
            return Err(WireError::Garbled("it asked for no part".to_owned()));
        }
        None => return Ok(()),
    };
    let found = spawn_blocking(move || find(&digest)).await.map_err(io::Error::from)?;
    let (answer, file) = match (found, slots.try_acquire()) {
        (Found::Nothing, _) => (Answer::No, None),
        (Found::Some(bytes), _) => (Answer::Later(bytes), None),
        (Found::All(_), Err(_)) => (Answer::Later(BUSY), None),
        (Found::All(file), Ok(slot)) => (Answer::Here(file.metadata()?.len()), Some((file, slot))),
    };
    outgoing.send(&answer).await?;
    if let (Answer::Here(bytes), Some((file, _slot))) = (answer, file) {
        match incoming.receive(SILENCE_TIMEOUT).await {
            Ok(Some(BlobRequest::Send)) => send(&mut incoming, &mut outgoing, file, bytes).await?,
            Ok(Some(_)) => return Err(WireError::Garbled("a second question".to_owned())),
            // The peer gets the blob from another board.
            Ok(None) | Err(WireError::Io(_)) => return Ok(()),
            Err(error) => return Err(error),
        }
    }
    outgoing.close().await;
    Ok(())
}

async fn send(
    incoming: &mut Incoming,
    outgoing: &mut Outgoing,
    file: File,
    bytes: u64,
) -> Result<(), WireError> {
    let mut pace = Pace::new();
    let (pace, credit) = (Mutex::new(&mut pace), Notify::new());
    let write = async {
        let mut file = tokio::fs::File::from_std(file).take(bytes);
        let (mut piece, mut sent) = (vec![0; READ_BYTES], 0);
        while sent < bytes {
            let count = file.read(&mut piece).await?;
            if count == 0 {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
            }
            paced(outgoing, &pace, &credit, &piece[..count]).await?;
            sent += count as u64;
        }
        Ok(())
    };
    tokio::try_join!(write, credited(incoming, &pace, &credit, 0..bytes)).map(drop)
}
