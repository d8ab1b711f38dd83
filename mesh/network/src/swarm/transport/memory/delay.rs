//! Delay and loss for boards in memory. As over TCP, a lost packet is sent again, and later bytes wait for it.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::pin::Pin;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::{AsyncRead, AsyncWrite};
use hedgerow_core::base::id::NodeId;
use libp2p::PeerId;
use tokio::time::{Instant, Sleep, sleep};

use crate::swarm::key::peer_id;

/// Gives the delay of the next packet.
type Draw = Box<dyn FnMut() -> Duration + Send>;

static DELAYS: Mutex<BTreeMap<PeerId, Draw>> = Mutex::new(BTreeMap::new());

const PACKET_BYTES: usize = 1400;
const PACKETS_MAX: usize = 1024;

/// Delays all that a board in memory receives, until it is dropped. A board has one at most.
#[derive(Debug)]
#[must_use = "the delay ends when this is dropped"]
pub struct Delay(Option<PeerId>);

impl Delay {
    /// `draw` gives the delay of each packet.
    pub fn before(board: NodeId, draw: impl FnMut() -> Duration + Send + 'static) -> Self {
        let board = peer_id(&board);
        delays().extend(board.map(|it| (it, Box::new(draw) as Draw)));
        Self(board)
    }
}

impl Drop for Delay {
    fn drop(&mut self) {
        self.0.map(|board| delays().remove(&board));
    }
}

fn delays() -> MutexGuard<'static, BTreeMap<PeerId, Draw>> {
    DELAYS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A connection of the board `me`.
pub(super) struct Delayed<T> {
    me: PeerId,
    inner: T,
    packets: VecDeque<(Instant, Vec<u8>)>,
    timer: Pin<Box<Sleep>>,
}

impl<T> Delayed<T> {
    pub(super) fn new(me: PeerId, inner: T) -> Self {
        Self { me, inner, packets: VecDeque::new(), timer: Box::pin(sleep(Duration::ZERO)) }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Delayed<T> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let Self { me, inner, packets, timer } = self.get_mut();
        if let Some(draw) = delays().get_mut(me) {
            let mut packet = [0; PACKET_BYTES];
            while packets.len() < PACKETS_MAX {
                match Pin::new(&mut *inner).poll_read(cx, &mut packet) {
                    Poll::Ready(Ok(count @ 1..)) => {
                        packets.push_back((Instant::now() + draw(), packet[..count].to_vec()))
                    }
                    other if packets.is_empty() => return other,
                    _ => break,
                }
            }
        }
        let Some((arrival, packet)) = packets.front_mut() else {
            return Pin::new(inner).poll_read(cx, into);
        };
        if *arrival > Instant::now() {
            timer.as_mut().reset(*arrival);
            ready!(timer.as_mut().poll(cx));
        }
        let count = packet.len().min(into.len());
        into[..count].copy_from_slice(packet.drain(..count).as_slice());
        if packet.is_empty() {
            packets.pop_front();
        }
        Poll::Ready(Ok(count))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Delayed<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_close(cx)
    }
}
