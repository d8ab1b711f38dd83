//! The tasks that move a blob of an image, or the archive of an import, between a board and a command.
//!
//! The side that has the blob sends its bytes in messages. Before that, the target of `GetPart` sends their number, and the
//! target of `PutPart` confirms that it wants them.

use std::io::Read;

use serde::{Deserialize, Serialize};

use super::pipe::{self, Pipe, failed, garbled};
use super::states::chunks::blocking;

/// The bytes of one message.
pub(crate) const PIECE_BYTES: usize = 256 << 10;

/// A manifest, configuration or layer of an image, or the archive of an import.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Part {
    /// `sha256:…` of its bytes.
    pub digest: String,
    /// Its size.
    pub bytes: u64,
}

/// The details of `GetPart`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Which {
    pub(crate) digest: String,
    /// The digest is that of an image, and the answer is the list of its blobs.
    pub(crate) is_list: bool,
}

impl Part {
    /// The blob with this digest and size.
    pub fn new(digest: String, bytes: u64) -> Self {
        Self { digest, bytes }
    }
}

/// Sends this many bytes of `from`, which may block.
pub(crate) async fn send(
    pipe: Pipe<'_>,
    from: Box<dyn Read + Send>,
    bytes: u64,
) -> pipe::Result<()> {
    let mut from = from.take(bytes);
    while from.limit() > 0 {
        let read = blocking(move || {
            let mut piece = vec![0; from.limit().min(PIECE_BYTES as u64) as usize];
            from.read_exact(&mut piece).map(|()| (from, piece))
        });
        let piece;
        (from, piece) = pipe.keep_alive(read).await??.map_err(failed)?;
        pipe.send(&piece).await?;
    }
    Ok(())
}

/// The next piece of a blob of which `left` bytes are still to come.
pub(crate) async fn next_piece(pipe: Pipe<'_>, left: &mut u64) -> pipe::Result<Vec<u8>> {
    let piece = pipe.expect(PIECE_BYTES).await?;
    *left =
        left.checked_sub(piece.len() as u64).filter(|_| !piece.is_empty()).ok_or_else(garbled)?;
    Ok(piece)
}
