//! Entries for the fuzz targets. They may change in any release.

use futures::{AsyncRead, AsyncWrite};

use super::paced::Paced;
use super::pieces;
use super::pipe::Pipe;

/// Reads a long message.
pub async fn read_pieces(mut from: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
    pieces::read_all(&mut from, bytes_max).await.ok()
}

/// The pieces of a stream as plain bytes.
pub fn pipe(stream: impl AsyncRead + AsyncWrite + Send + Sync + Unpin + 'static) -> Pipe {
    Pipe::new(stream, None)
}

/// A stream with flow control.
pub fn paced(stream: impl AsyncRead + AsyncWrite + Unpin) -> impl AsyncRead + AsyncWrite + Unpin {
    Paced::new(stream)
}
