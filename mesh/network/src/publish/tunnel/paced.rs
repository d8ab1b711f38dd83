//! Flow control for a tunnel, so that a client's download does not fill the queues that heartbeats also use.
//!
//! Each direction consists of length-prefixed frames ([`pieces`](super::pieces)). A piece starts with an acknowledgement: the number
//! of bytes that the sender has received so far (u64, little endian). Data may follow. [`Pace`] computes a window from
//! the delay of the acknowledgements.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::{AsyncRead, AsyncWrite};
use hedgerow_sys::clock::now_ns;
use tokio::time::{Sleep, sleep};

use crate::pace::Pace;

const LENGTH_BYTES: usize = size_of::<u16>();
const HEADER_BYTES: usize = LENGTH_BYTES + size_of::<u64>();
/// A piece holds the longest Yamux frame, with its header.
const PIECE_BYTES_MAX: usize = HEADER_BYTES + 12 + 16 * 1024;
/// The buffer for received bytes that wait for the muxer. Yamux stops reading while it cannot write a pong, and the
/// acknowledgement that lets it write may be queued behind other data.
const INBOX_BYTES_MAX: usize = 2 << 20;
/// Its size at first. The longest piece fits.
const INBOX_BYTES: usize = 128 * 1024;
const WINDOW_BYTES_MIN: u64 = 32 * 1024;
const WINDOW_BYTES_MAX: u64 = 2 << 20;
/// Fewer bytes than this wait for their acknowledgement, since a response may carry it. They cannot fill a window.
const ACK_AFTER_BYTES: u64 = WINDOW_BYTES_MIN / 8;
/// How long they wait at most. [`Pace`] counts this as delay, so it is far below its target.
const ACK_DELAY: Duration = Duration::from_millis(5);

/// A stream with flow control. Both ends must use this type.
///
/// It has no task of its own, which would cost each call several thread switches. So one task must both read and write it.
pub(super) struct Paced<S> {
    stream: S,
    pace: Pace,
    inbox: Inbox,
    /// The next piece, with space for its header.
    piece: Vec<u8>,
    /// How much of that piece is written. None while it takes more data.
    written: Option<usize>,
    acknowledged: u64,
    /// It is never cancelled, so a series of calls rarely sets it.
    ack_timer: Option<Pin<Box<Sleep>>>,
    is_writer_waiting: bool,
    /// The output is closed or broken, and is discarded. After an error, the muxer would not read the rest of the input.
    is_closed: bool,
    /// The other end has broken the protocol. Each further call fails, since Yamux ignores some errors.
    is_invalid: bool,
}

/// Received pieces. `bytes[start..complete]` waits for the reader, and `bytes[complete..end]` is a part of the next piece.
#[derive(Default)]
struct Inbox {
    bytes: Vec<u8>,
    start: usize,
    complete: usize,
    end: usize,
    /// The data from `start` to the next header.
    unread: usize,
    /// The data of all complete pieces so far.
    total: u64,
}

impl Inbox {
    fn free_space(&mut self) -> &mut [u8] {
        if self.start > 0 && (self.start == self.complete || self.start >= self.bytes.len() / 2) {
            self.bytes.copy_within(self.start..self.end, 0);
            let moved = std::mem::take(&mut self.start);
            (self.complete, self.end) = (self.complete - moved, self.end - moved);
        } else if self.end == self.bytes.len() {
            self.bytes.resize(INBOX_BYTES_MAX.min(2 * self.end), 0);
        }
        &mut self.bytes[self.end..]
    }

    /// The acknowledgement and the data of the piece at an offset, if it is complete.
    fn piece_at(&self, offset: usize) -> Option<&[u8]> {
        let (length, rest) = self.bytes[offset..self.end].split_first_chunk()?;
        rest.get(..u16::from_le_bytes(*length).into())
    }

    /// Counts the next piece, if it is complete. Returns its acknowledgement.
    fn complete_piece(&mut self) -> io::Result<Option<u64>> {
        let Some(piece) = self.piece_at(self.complete) else { return Ok(None) };
        let (ack, data) = piece.split_first_chunk().ok_or(io::ErrorKind::InvalidData)?;
        let (ack, length) = (u64::from_le_bytes(*ack), data.len());
        self.complete += HEADER_BYTES + length;
        self.total += length as u64;
        Ok(Some(ack))
    }

    fn read(&mut self, into: &mut [u8]) -> usize {
        while self.unread == 0
            && self.start < self.complete
            && let Some(piece) = self.piece_at(self.start)
        {
            self.unread = LENGTH_BYTES + piece.len() - HEADER_BYTES;
            self.start += HEADER_BYTES;
        }
        let count = self.unread.min(into.len());
        into[..count].copy_from_slice(&self.bytes[self.start..][..count]);
        (self.start, self.unread) = (self.start + count, self.unread - count);
        count
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Paced<S> {
    pub(super) fn new(stream: S) -> Self {
        Self {
            stream,
            pace: Pace::between(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX),
            inbox: Inbox { bytes: vec![0; INBOX_BYTES], ..Inbox::default() },
            piece: vec![0; HEADER_BYTES],
            written: None,
            acknowledged: 0,
            ack_timer: None,
            is_writer_waiting: false,
            is_closed: false,
            is_invalid: false,
        }
    }

    /// Reads into the inbox once. False at the end of the stream, or if the inbox is full.
    fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<bool>> {
        let _ = self.poll_acknowledge(cx)?;
        let count = match self.inbox.free_space() {
            [] => 0,
            // A broken link ends the session in the same way, after the bytes that have arrived.
            space => ready!(Pin::new(&mut self.stream).poll_read(cx, space)).unwrap_or(0),
        };
        self.inbox.end += count;
        while !self.is_invalid
            && let Some(ack) = self.inbox.complete_piece().transpose()
        {
            self.is_invalid = !ack.is_ok_and(|it| self.pace.on_consumed(it, now_ns()).is_ok());
        }
        let _ = self.poll_acknowledge(cx)?;
        Poll::Ready(Ok(count > 0))
    }

    fn poll_acknowledge(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(cx))?;
        let missing = self.inbox.total - self.acknowledged;
        if (1..ACK_AFTER_BYTES).contains(&missing) {
            let timer = self.ack_timer.get_or_insert_with(|| Box::pin(sleep(ACK_DELAY)));
            ready!(timer.as_mut().poll(cx));
        }
        self.ack_timer.take_if(|it| it.is_elapsed());
        if missing > 0 {
            self.seal();
        }
        self.poll_send(cx)
    }

    /// Completes the header of the next piece.
    fn seal(&mut self) {
        let length = self.piece.len();
        self.piece[..LENGTH_BYTES].copy_from_slice(&((length - LENGTH_BYTES) as u16).to_le_bytes());
        self.piece[LENGTH_BYTES..HEADER_BYTES].copy_from_slice(&self.inbox.total.to_le_bytes());
        (self.acknowledged, self.written) = (self.inbox.total, Some(0));
        if length > HEADER_BYTES {
            self.pace.on_sent((length - HEADER_BYTES) as u64, now_ns());
        }
    }

    /// Writes the next piece, if it is sealed.
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.is_invalid {
            return Poll::Ready(Err(io::ErrorKind::InvalidData.into()));
        }
        let Some(written) = &mut self.written else { return Poll::Ready(Ok(())) };
        while !self.is_closed && *written < self.piece.len() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.piece[*written..])) {
                Ok(0) | Err(_) => self.is_closed = true,
                Ok(count) => *written += count,
            }
        }
        self.is_closed =
            self.is_closed || ready!(Pin::new(&mut self.stream).poll_flush(cx)).is_err();
        self.piece.truncate(HEADER_BYTES);
        self.written = None;
        Poll::Ready(Ok(()))
    }

    /// Waits until the sealed piece has left, and the window has that many bytes. It reads meanwhile: the other end may wait, too.
    fn poll_capacity(&mut self, cx: &mut Context<'_>, bytes: u64) -> Poll<io::Result<()>> {
        while self.poll_send(cx)?.is_pending() || self.pace.available() < bytes {
            match self.poll_receive(cx)? {
                Poll::Ready(true) => {}
                // No acknowledgement can arrive, and the muxer may read only after this write.
                Poll::Ready(false) => return self.poll_send(cx),
                Poll::Pending => {
                    self.is_writer_waiting = true;
                    return Poll::Pending;
                }
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Paced<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        loop {
            let count = self.inbox.read(into);
            if count > 0 || into.is_empty() || !ready!(self.poll_receive(cx))? {
                return Poll::Ready(Ok(count));
            }
            if std::mem::take(&mut self.is_writer_waiting) {
                cx.waker().wake_by_ref();
            }
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Paced<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_capacity(cx, 1))?;
        let count = bytes.len().min(PIECE_BYTES_MAX - self.piece.len());
        self.piece.extend_from_slice(&bytes[..count]);
        if self.piece.len() == PIECE_BYTES_MAX {
            self.seal();
        }
        Poll::Ready(Ok(count))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.written.is_none() && self.piece.len() > HEADER_BYTES {
            self.seal();
        }
        self.poll_capacity(cx, 0)
    }

    /// Waits until the other end has closed, too. Dropping the stream earlier could discard the last bytes.
    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.is_closed {
            ready!(self.as_mut().poll_flush(cx))?;
            ready!(Pin::new(&mut self.stream).poll_close(cx))?;
            self.is_closed = true;
        }
        while ready!(self.as_mut().poll_read(cx, &mut [0; 1024]))? > 0 {}
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use futures::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::io::{DuplexStream, duplex};
    use tokio::time::timeout;

    use super::super::pieces;
    use super::*;
    use crate::swarm::Compat;

    const TIMEOUT: Duration = Duration::from_secs(30);

    fn wire(buffer_bytes: usize) -> [Compat<DuplexStream>; 2] {
        <[_; 2]>::from(duplex(buffer_bytes)).map(Compat)
    }

    #[tokio::test]
    async fn all_bytes_arrive_before_the_end_however_the_wire_splits_them() {
        for buffer_bytes in [997, 8 << 20] {
            let [mut near, mut far] = wire(buffer_bytes).map(Paced::new);
            let bytes: Vec<u8> = (0..1_000_000_u32).flat_map(u32::to_le_bytes).collect();
            let (sent, mut arrived) = (bytes.clone(), Vec::new());
            tokio::spawn(async move { near.write_all(&sent).await.and(near.close().await) });
            timeout(TIMEOUT, futures::io::copy(&mut far, &mut arrived)).await.unwrap().unwrap();
            assert!(arrived == bytes);
        }
    }

    #[tokio::test]
    async fn both_ends_write_several_windows_before_they_read() {
        let ends = wire(7).map(Paced::new).map(|mut end| {
            tokio::spawn(async move {
                let mut bytes = vec![0; 2 * INBOX_BYTES];
                end.write_all(&bytes).await?;
                end.flush().await?;
                end.read_exact(&mut bytes).await?;
                // The other end may be gone by now.
                let _ = end.close().await;
                io::Result::Ok(())
            })
        });
        for end in ends {
            timeout(TIMEOUT, end).await.unwrap().unwrap().unwrap();
        }
    }

    #[tokio::test]
    async fn a_writer_with_a_full_inbox_goes_on_and_a_broken_output_keeps_the_input() {
        let ([near, mut far], mut arrived) = (wire(8 << 20), Vec::new());
        let mut near = Paced::new(near);
        for _ in 0..300 {
            pieces::write(&mut far, &[0; size_of::<u64>() + 10_000]).await.unwrap();
        }
        timeout(TIMEOUT, near.write_all(&vec![0; 1 << 20])).await.unwrap().unwrap();
        drop(far);
        near.flush().await.unwrap();
        assert_eq!(near.read_to_end(&mut arrived).await.unwrap(), 3_000_000);
    }

    #[tokio::test]
    async fn a_single_byte_is_acknowledged_without_a_response() {
        let ([near, mut far], mut piece) = (wire(1024), Vec::new());
        tokio::spawn(async { Paced::new(near).read_to_end(&mut Vec::new()).await });
        for total in 1..=3_u64 {
            pieces::write(&mut far, &[0; size_of::<u64>() + 1]).await.unwrap();
            timeout(TIMEOUT, pieces::read(&mut far, &mut piece)).await.unwrap().unwrap();
            assert_eq!(piece, total.to_le_bytes());
        }
    }

    #[tokio::test]
    async fn one_window_leaves_without_a_receipt_and_a_false_receipt_ends_the_stream() {
        let [near, mut far] = wire(8 << 20);
        let (mut near, mut arrived) = (Paced::new(near), Vec::new());
        assert!(
            timeout(Duration::from_millis(200), near.write_all(&vec![0; 1 << 20])).await.is_err()
        );
        pieces::write(&mut far, &u64::MAX.to_le_bytes()).await.unwrap();
        assert!(timeout(TIMEOUT, near.write_all(&vec![0; 1 << 20])).await.unwrap().is_err());
        near.flush().await.unwrap_err();
        drop(near);
        far.read_to_end(&mut arrived).await.unwrap();
        assert!((arrived.len() as u64) < 2 * WINDOW_BYTES_MIN);
    }
}
