//! Flow control for a tunnel, so that a client's download does not fill the queues that heartbeats also use.
//!
//! Each direction consists of length-prefixed frames ([`pieces`]). A piece starts with an acknowledgement: the number
//! of bytes that the sender has received so far (u64, little endian). Data may follow. [`Pace`] computes a window from
//! the delay of the acknowledgements.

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
use tokio::time::{Instant, sleep, timeout};

use super::pieces;
use crate::pace::Pace;

const ACK_BYTES: usize = size_of::<u64>();
/// With its length and its acknowledgement, a piece fills one Yamux frame.
const DATA_BYTES_MAX: usize = 16 * 1024 - 2 - ACK_BYTES;
/// The buffer for received bytes that wait for the muxer. Yamux stops reading while it cannot write a pong, and the
/// acknowledgement that lets it write may be queued behind other data.
const INBOX_BYTES: usize = 256 * 1024;
const WINDOW_BYTES_MIN: u64 = 32 * 1024;
const WINDOW_BYTES_MAX: u64 = 2 << 20;
/// Fewer bytes than this wait for their acknowledgement, since a response may carry it. They cannot fill a window.
const ACK_AFTER_BYTES: u64 = WINDOW_BYTES_MIN / 8;
/// How long they wait at most. [`Pace`] counts this as delay, so it is far below its target.
const ACK_DELAY: Duration = Duration::from_millis(5);
/// How long the other end may take to close, after this end has closed.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(60);

/// A stream with flow control. Both ends must use this type.
pub(super) struct Paced {
    inbox: DuplexStream,
    outbox: DuplexStream,
}

/// The bytes that have arrived at each end.
#[derive(Clone, Copy, Default)]
struct Arrived {
    local: u64,
    remote: u64,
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
                _ = send(from_outbox, to, reported) => drop(timeout(CLOSE_TIMEOUT, inwards).await),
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
    let (mut piece, mut local) = (Vec::new(), 0);
    loop {
        pieces::read(&mut from, &mut piece).await?;
        let (ack, data) = piece.split_first_chunk().ok_or(io::ErrorKind::InvalidData)?;
        // Keep reading after the muxer is dropped: the last bytes that it wrote still need acknowledgements.
        let _ignored = inbox.write_all(data).await;
        local += data.len() as u64;
        arrived.send_replace(Arrived { local, remote: u64::from_le_bytes(*ack) });
    }
}

async fn send(
    mut outbox: DuplexStream,
    mut to: impl AsyncWrite + Unpin,
    mut arrived: watch::Receiver<Arrived>,
) -> io::Result<()> {
    let mut pace = Pace::between(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX);
    let (mut piece, mut reported) = (vec![0; ACK_BYTES + DATA_BYTES_MAX], 0);
    // The timer is never cancelled, so a series of calls rarely sets it.
    let (mut timer, mut is_timer_set) = (pin!(sleep(ACK_DELAY)), false);
    loop {
        let mut is_due = false;
        let length = tokio::select! {
            read = outbox.read(&mut piece[ACK_BYTES..]), if pace.available() > 0 => match read? {
                0 => return to.close().await,
                length => length,
            },
            changed = arrived.changed() => changed.map(|()| 0).map_err(io::Error::other)?,
            () = &mut timer, if is_timer_set => {
                (is_timer_set, is_due) = (false, true);
                0
            }
        };
        let Arrived { local, remote } = *arrived.borrow_and_update();
        pace.on_consumed(remote, now_ns()).map_err(|_| io::ErrorKind::InvalidData)?;
        if length > 0 {
            pace.on_sent(length as u64, now_ns());
        } else if local == reported {
            continue;
        } else if local - reported < ACK_AFTER_BYTES && !is_due {
            if !std::mem::replace(&mut is_timer_set, true) {
                timer.as_mut().reset(Instant::now() + ACK_DELAY);
            }
            continue;
        }
        reported = local;
        piece[..ACK_BYTES].copy_from_slice(&local.to_le_bytes());
        pieces::write(&mut to, &piece[..ACK_BYTES + length]).await?;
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
        timeout(CLOSE_TIMEOUT / 2, far.read_to_end(&mut arrived)).await.unwrap().unwrap();
        assert!(arrived == bytes);
    }

    #[tokio::test]
    async fn a_single_byte_is_acknowledged_without_a_response() {
        let [near, mut far] = wire();
        let (_near, mut piece) = (Paced::new(near), Vec::new());
        for total in 1..=3_u64 {
            pieces::write(&mut far, &[0; ACK_BYTES + 1]).await.unwrap();
            timeout(CLOSE_TIMEOUT / 2, pieces::read(&mut far, &mut piece)).await.unwrap().unwrap();
            assert_eq!(piece, total.to_le_bytes());
        }
    }

    #[tokio::test]
    async fn one_window_leaves_without_a_receipt_and_a_false_receipt_ends_the_stream() {
        let [near, mut far] = wire();
        let (mut near, mut arrived) = (Paced::new(near), Vec::new());
        assert!(
            timeout(Duration::from_millis(200), near.write_all(&vec![0; 1 << 20])).await.is_err()
        );
        pieces::write(&mut far, &u64::MAX.to_le_bytes()).await.unwrap();
        assert!(
            timeout(CLOSE_TIMEOUT / 2, near.write_all(&vec![0; 1 << 20])).await.unwrap().is_err()
        );
        far.close().await.unwrap();
        far.read_to_end(&mut arrived).await.unwrap();
        assert!((arrived.len() as u64) < 2 * WINDOW_BYTES_MIN);
    }
}
