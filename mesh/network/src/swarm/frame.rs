//! Reads and writes [frames](hedgerow_sys::frame) on a substream.
//!
//! [`Inbound`] also writes the [`receipts`](super::receipts). This module does not know what a frame means.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures::{AsyncRead, AsyncReadExt as _, AsyncWrite};
use hedgerow_sys::frame::{Assembler, Oversize, PREFIX_BYTES, body_len};
use libp2p::Stream;

/// Bytes asked of a substream at once.
const READ_BYTES: usize = 4 * 1024;

/// What came out of an inbound substream.
#[derive(Debug)]
pub(super) enum Arrival {
    /// A whole frame.
    Frame(Vec<u8>),
    /// The substream is over and so is this reader. A frame cut short by that is lost.
    End,
    /// The peer broke the framing.
    Oversize(Oversize),
}

/// One inbound substream and the frame it is in the middle of.
pub(super) struct Inbound {
    stream: Stream,
    assembler: Assembler,
    bytes: Box<[u8]>,
    start: usize,
    end: usize,
    ended: bool,
    /// Frames whose receipt is not written yet.
    owed: usize,
}

impl Inbound {
    /// Starts to read frames of at most `limit` bytes.
    pub(super) fn new(stream: Stream, limit: usize) -> Self {
        Self {
            stream,
            assembler: Assembler::new(limit),
            bytes: vec![0; READ_BYTES].into(),
            start: 0,
            end: 0,
            ended: false,
            owed: 0,
        }
    }

    /// Gives a receipt for the last frame.
    pub(super) fn confirm(&mut self) {
        self.owed = self.owed.saturating_add(1);
    }

    /// Reading continues if the peer takes no receipts.
    fn write_receipts(&mut self, cx: &mut Context<'_>) {
        while self.owed > 0 {
            let count = u8::try_from(self.owed).unwrap_or(u8::MAX);
            let Poll::Ready(Ok(1)) = Pin::new(&mut self.stream).poll_write(cx, &[count]) else {
                return;
            };
            self.owed -= usize::from(count);
            let _muxer_sends_anyway = Pin::new(&mut self.stream).poll_flush(cx);
        }
    }

    /// The next frame, if it has been read already. After an error, [`Inbound::poll`] reports the same one.
    pub(super) fn take(&mut self) -> Result<Option<Vec<u8>>, Oversize> {
        let mut bytes = &self.bytes[self.start..self.end];
        let taken = self.assembler.take(&mut bytes);
        self.start = self.end - bytes.len();
        taken
    }

    /// The next frame. At the end of the substream our half is closed as well, which tells the
    /// sender that everything before its end has been read.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Arrival> {
        loop {
            if self.ended {
                // An error here means that the connection is gone, too: also an end.
                let _closed_or_gone = ready!(Pin::new(&mut self.stream).poll_close(cx));
                return Poll::Ready(Arrival::End);
            }
            match self.take() {
                Ok(Some(frame)) => return Poll::Ready(Arrival::Frame(frame)),
                Ok(None) => {}
                Err(oversize) => return Poll::Ready(Arrival::Oversize(oversize)),
            }
            self.write_receipts(cx);
            match ready!(Pin::new(&mut self.stream).poll_read(cx, &mut self.bytes)) {
                Ok(0) | Err(_) => self.ended = true,
                Ok(count) => (self.start, self.end) = (0, count),
            }
        }
    }
}

/// Reads exactly one frame, and returns its body. The caller limits the time.
///
/// # Errors
/// The stream has ended, or the body is longer than `limit`.
pub async fn read_frame(
    stream: &mut (impl AsyncRead + Unpin),
    limit: usize,
) -> io::Result<Vec<u8>> {
    let mut prefix = [0; PREFIX_BYTES];
    stream.read_exact(&mut prefix).await?;
    let mut body = vec![0; body_len(prefix, limit)?];
    stream.read_exact(&mut body).await?;
    Ok(body)
}

/// Writes all of `bytes` from `offset` on; `offset` moves on with what the substream accepted.
pub(super) fn poll_write_all(
    stream: &mut Stream,
    bytes: &[u8],
    offset: &mut usize,
    cx: &mut Context<'_>,
) -> Poll<io::Result<()>> {
    while *offset < bytes.len() {
        let count = ready!(Pin::new(&mut *stream).poll_write(cx, &bytes[*offset..]))?;
        if count == 0 {
            return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
        }
        *offset += count;
    }
    Poll::Ready(Ok(()))
}
