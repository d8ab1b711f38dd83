//! Reads and writes [frames](hedgerow_sys::frame) on a substream.
//!
//! [`Inbound`] also writes acknowledgements, the [`receipts`](super::receipts). This module does not know what a frame
//! means.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures::{AsyncRead, AsyncReadExt as _, AsyncWrite};
use hedgerow_sys::frame::{Assembler, Oversize, PREFIX_BYTES, body_len};
use libp2p::Stream;

/// The size of one read from a substream.
const READ_BYTES: usize = 4 * 1024;

/// The result of reading an inbound substream.
#[derive(Debug)]
pub(super) enum ReadEvent {
    /// A complete frame.
    Frame(Vec<u8>),
    /// The substream has ended, and this reader is finished. A partly read frame is lost.
    End,
    /// The peer broke the framing.
    Oversize(Oversize),
}

/// One inbound substream, and its partly read frame.
pub(super) struct Inbound {
    stream: Stream,
    assembler: Assembler,
    bytes: Box<[u8]>,
    start: usize,
    end: usize,
    ended: bool,
    /// The number of frames whose acknowledgement is not written yet.
    pending_acks: usize,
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
            pending_acks: 0,
        }
    }

    /// Queues an acknowledgement for the last frame.
    pub(super) fn acknowledge(&mut self) {
        self.pending_acks = self.pending_acks.saturating_add(1);
    }

    /// Never waits, so reading continues even if the peer does not read acknowledgements.
    fn write_acks(&mut self, cx: &mut Context<'_>) {
        while self.pending_acks > 0 {
            let count = u8::try_from(self.pending_acks).unwrap_or(u8::MAX);
            let Poll::Ready(Ok(1)) = Pin::new(&mut self.stream).poll_write(cx, &[count]) else {
                return;
            };
            self.pending_acks -= usize::from(count);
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
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<ReadEvent> {
        loop {
            if self.ended {
                // An error means that the connection is gone, which also ends the substream.
                let _closed_or_gone = ready!(Pin::new(&mut self.stream).poll_close(cx));
                return Poll::Ready(ReadEvent::End);
            }
            match self.take() {
                Ok(Some(frame)) => return Poll::Ready(ReadEvent::Frame(frame)),
                Ok(None) => {}
                Err(oversize) => return Poll::Ready(ReadEvent::Oversize(oversize)),
            }
            self.write_acks(cx);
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
