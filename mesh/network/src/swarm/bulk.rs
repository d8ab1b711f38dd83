//! A stream of bytes to or from one peer, for chunks, image blobs and tunnels.
//!
//! The stream enforces the operator's bandwidth limit for relayed paths. Flow control and chunking are left to the
//! caller. Dropping the stream resets it. Close it first, so that the other side sees an end and not an error.

use std::fmt;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures::{AsyncRead, AsyncWrite};
use libp2p::Stream;
use libp2p::swarm::ConnectionId;

use super::peers::{BulkSlot, Share};

/// A substream without frames, open in both directions. Buffers inside the muxer only, up to
/// one stream window each way.
pub struct BulkStream {
    stream: Stream,
    share: Share,
    /// Only for inbound streams: counts against the peer's limit of open streams.
    _slot: Option<BulkSlot>,
}

/// Why there is no bulk stream.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BulkError {
    /// Dial the peer first.
    #[error("no connection to this peer")]
    NotConnected,
    /// Admit the peer first.
    #[error("this peer is not admitted")]
    NotAdmitted,
    /// Wait for one of the earlier requests.
    #[error("too many bulk streams to this peer are being opened already")]
    Busy,
    /// The peer has not admitted us yet, or has enough bulk streams from us. Try again later.
    #[error("the peer refused the stream: {0}")]
    Refused(String),
    /// No answer within `BULK_OPEN_TIMEOUT`.
    #[error("the peer did not answer in time")]
    Timeout,
    /// The connection closed meanwhile.
    #[error("the connection closed")]
    Closed,
}

impl BulkStream {
    pub(super) fn new(stream: Stream, share: Share, slot: Option<BulkSlot>) -> Self {
        Self { stream, share, _slot: slot }
    }

    /// The connection that the stream runs on.
    pub(super) fn connection(&self) -> ConnectionId {
        self.share.connection
    }
}

impl AsyncRead for BulkStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let Self { stream, share, .. } = &mut *self;
        let Some([throttle, _]) = &mut share.throttles else {
            return Pin::new(stream).poll_read(cx, bytes);
        };
        let capacity = ready!(throttle.poll_capacity(bytes.len(), cx));
        let read = ready!(Pin::new(stream).poll_read(cx, &mut bytes[..capacity]));
        Poll::Ready(read.inspect(|count| throttle.consume(*count)))
    }
}

impl AsyncWrite for BulkStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let Self { stream, share, .. } = &mut *self;
        let Some([_, throttle]) = &mut share.throttles else {
            return Pin::new(stream).poll_write(cx, bytes);
        };
        let capacity = ready!(throttle.poll_capacity(bytes.len(), cx));
        let written = ready!(Pin::new(stream).poll_write(cx, &bytes[..capacity]));
        Poll::Ready(written.inspect(|count| throttle.consume(*count)))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_close(cx)
    }
}

impl fmt::Debug for BulkStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("BulkStream(..)")
    }
}
