//! Lets new QUIC connections wait while the board refuses many of them.
//!
//! libp2p begins each QUIC handshake before anybody can refuse it, and a refused connection keeps its memory for three seconds.
//! A connection that waits in the queue of the socket holds little more than its first packets. TCP does not wait meanwhile.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use libp2p::Multiaddr;
use libp2p::core::Transport;
use libp2p::core::transport::{Boxed, DialOpts, ListenerId, TransportError, TransportEvent};
use tokio::time::{Sleep, sleep};

use super::{Bucket, Rate};

const REFUSALS: Rate = Rate { per_second: 4, burst: 8 };
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(in crate::swarm) struct Backoff<T> {
    inner: Boxed<T>,
    /// Refusals that have not taken a token yet.
    refused: Arc<AtomicU32>,
    bucket: Bucket,
    pause: Option<Pin<Box<Sleep>>>,
}

/// Counts a refusal if it is dropped before the handshake has ended.
struct Unfinished(Option<Arc<AtomicU32>>);

impl<T> Backoff<T> {
    pub(in crate::swarm) fn new(inner: Boxed<T>) -> Self {
        Self { inner, refused: Arc::default(), bucket: Bucket::default(), pause: None }
    }

    fn poll_backoff(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while self.refused.load(Ordering::Relaxed) > 0 {
            if self.bucket.take(REFUSALS, 1, Instant::now()) {
                self.refused.fetch_sub(1, Ordering::Relaxed);
            } else {
                ready!(
                    self.pause
                        .get_or_insert_with(|| Box::pin(sleep(POLL_INTERVAL)))
                        .as_mut()
                        .poll(cx)
                );
                self.pause = None;
            }
        }
        Poll::Ready(())
    }
}

impl<T: Send + 'static> Transport for Backoff<T> {
    type Output = T;
    type Error = io::Error;
    type ListenerUpgrade = <Boxed<T> as Transport>::ListenerUpgrade;
    type Dial = <Boxed<T> as Transport>::Dial;

    fn listen_on(
        &mut self,
        id: ListenerId,
        address: Multiaddr,
    ) -> Result<(), TransportError<io::Error>> {
        self.inner.listen_on(id, address)
    }

    fn remove_listener(&mut self, id: ListenerId) -> bool {
        self.inner.remove_listener(id)
    }

    fn dial(
        &mut self,
        address: Multiaddr,
        options: DialOpts,
    ) -> Result<Self::Dial, TransportError<io::Error>> {
        self.inner.dial(address, options)
    }

    fn poll(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<TransportEvent<Self::ListenerUpgrade, io::Error>> {
        ready!(self.poll_backoff(cx));
        let event = ready!(Pin::new(&mut self.inner).poll(cx));
        Poll::Ready(event.map_upgrade(|handshake| -> Self::ListenerUpgrade {
            let unfinished = Unfinished(Some(self.refused.clone()));
            Box::pin(async move {
                let ended = handshake.await;
                unfinished.finish();
                ended
            })
        }))
    }
}

impl Unfinished {
    fn finish(mut self) {
        self.0 = None;
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        if let Some(refused) = &self.0 {
            refused.fetch_add(1, Ordering::Relaxed);
        }
    }
}
