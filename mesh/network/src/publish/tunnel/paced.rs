//! Paces a tunnel, so that a client's download does not fill the queues in which heartbeats travel.
//!
//! Each direction carries [`pieces`]: the number of bytes that the sender has received so far (u64, little endian), and
//! then data, if there is any. [`Pace`] turns the delay of these receipts into a window.

use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use hedgerow_sys::clock::now_ns;
use tokio::io::{
    AsyncRead as _, AsyncReadExt as _, AsyncWrite as _, AsyncWriteExt as _, DuplexStream, ReadBuf,
    duplex,
};
use tokio::sync::watch;
use tokio::time::timeout;

use super::pieces;
use crate::pace::Pace;

const RECEIPT_BYTES: usize = size_of::<u64>();
/// With its length and its receipt, a piece fills one Yamux frame.
const DATA_BYTES_MAX: usize = 16 * 1024 - 2 - RECEIPT_BYTES;
/// Bytes that have arrived and wait for the muxer. Yamux stops reading while it cannot write a pong, and the receipt that
/// lets it write may stand behind other data.
const INBOX_BYTES: usize = 256 * 1024;
const WINDOW_BYTES_MIN: u64 = 32 * 1024;
const WINDOW_BYTES_MAX: u64 = 2 << 20;
/// How long the other end may take to close, after this end has closed.
const CLOSE_MAX: Duration = Duration::from_secs(60);

/// A paced stream. The other end must be one, too.
pub(super) struct Paced {
    inbox: DuplexStream,
    outbox: DuplexStream,
}

/// The bytes that have arrived at each end.
#[derive(Clone, Copy, Default)]
struct Arrived {
    here: u64,
    there: u64,
}

impl Paced {
    pub(super) fn new(stream: impl AsyncRead + AsyncWrite + Send + 'static) -> Self {
        let ((inbox, to_inbox), (outbox, from_outbox)) =
            (duplex(INBOX_BYTES), duplex(DATA_BYTES_MAX));
        tokio::spawn(async move {
            let ((from, to), (report, reported)) =
                (stream.split(), watch::channel(Arrived::default()));
            let mut inwards = pin!(receive(from, to_inbox, report));
            tokio::select! {
                _ = &mut inwards => {}
                _ = send(from_outbox, to, reported) => drop(timeout(CLOSE_MAX, inwards).await),
            }
        });
        Self { inbox, outbox }
    }
}

async fn receive(
    mut from: impl AsyncRead + Unpin,
    mut inbox: DuplexStream,
    arrived: watch::Sender<Arrived>,
) -> io::Result<()> {
    let (mut piece, mut here) = (Vec::new(), 0);
    loop {
        pieces::read(&mut from, &mut piece).await?;
        let (receipt, data) = piece.split_first_chunk().ok_or(io::ErrorKind::InvalidData)?;
        // The last bytes of a muxer that is gone still need their receipts.
        let _taken_or_gone = inbox.write_all(data).await;
        here += data.len() as u64;
        arrived.send_replace(Arrived { here, there: u64::from_le_bytes(*receipt) });
    }
}

async fn send(
    mut outbox: DuplexStream,
    mut to: impl AsyncWrite + Unpin,
    mut arrived: watch::Receiver<Arrived>,
) -> io::Result<()> {
    let mut pace = Pace::between(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX);
    let (mut piece, mut reported) = (vec![0; RECEIPT_BYTES + DATA_BYTES_MAX], 0);
    loop {
        let length = tokio::select! {
            read = outbox.read(&mut piece[RECEIPT_BYTES..]), if pace.available() > 0 => match read? {
                0 => return to.close().await,
                length => length,
            },
            changed = arrived.changed() => changed.map(|()| 0).map_err(io::Error::other)?,
        };
        let Arrived { here, there } = *arrived.borrow_and_update();
        pace.on_consumed(there, now_ns()).map_err(|_| io::ErrorKind::InvalidData)?;
        if length > 0 {
            pace.on_sent(length as u64, now_ns());
        } else if here == reported {
            continue;
        }
        reported = here;
        piece[..RECEIPT_BYTES].copy_from_slice(&here.to_le_bytes());
        pieces::write(&mut to, &piece[..RECEIPT_BYTES + length]).await?;
    }
}

impl AsyncRead for Paced {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let mut bytes = ReadBuf::new(bytes);
        Pin::new(&mut self.inbox).poll_read(cx, &mut bytes).map_ok(|()| bytes.filled().len())
    }
}

impl AsyncWrite for Paced {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.outbox).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.outbox).poll_flush(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.outbox).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Both ends of a plain stream with a large buffer.
    fn wire() -> [Paced; 2] {
        let (forth, back) = (duplex(8 << 20), duplex(8 << 20));
        [Paced { outbox: forth.0, inbox: back.0 }, Paced { inbox: forth.1, outbox: back.1 }]
    }

    #[tokio::test]
    async fn all_bytes_arrive_although_the_sender_is_gone() {
        let [mut near, mut far] = wire().map(Paced::new);
        let bytes: Vec<u8> = (0..1_000_000_u32).flat_map(u32::to_le_bytes).collect();
        let (sent, mut arrived) = (bytes.clone(), Vec::new());
        tokio::spawn(async move { near.write_all(&sent).await });
        timeout(CLOSE_MAX / 2, far.read_to_end(&mut arrived)).await.unwrap().unwrap();
        assert!(arrived == bytes);
    }

    #[tokio::test]
    async fn one_window_leaves_without_a_receipt_and_a_false_receipt_ends_the_stream() {
        let [near, mut far] = wire();
        let (mut near, mut arrived) = (Paced::new(near), Vec::new());
        assert!(
            timeout(Duration::from_millis(200), near.write_all(&vec![0; 1 << 20])).await.is_err()
        );
        pieces::write(&mut far, &u64::MAX.to_le_bytes()).await.unwrap();
        assert!(timeout(CLOSE_MAX / 2, near.write_all(&vec![0; 1 << 20])).await.unwrap().is_err());
        far.close().await.unwrap();
        far.read_to_end(&mut arrived).await.unwrap();
        assert!((arrived.len() as u64) < 2 * WINDOW_BYTES_MIN);
    }
}
