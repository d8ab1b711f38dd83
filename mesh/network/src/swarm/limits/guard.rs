//! The limits that a libp2p behaviour cannot enforce: it can neither end a handshake, nor refuse a substream.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use hedgerow_core::base::id::NodeId;
use libp2p::core::Transport;
use libp2p::core::muxing::{
    StreamMuxer, StreamMuxerBox, StreamMuxerEvent, StreamMuxerExt, SubstreamBox,
};
use libp2p::core::transport::{Boxed, DialOpts, ListenerId, TransportError, TransportEvent};
use libp2p::{Multiaddr, PeerId};

use super::Source;
use super::handshakes::Handshakes;
use crate::swarm::key;
use crate::swarm::peers::Hub;

type Connections = Boxed<(PeerId, StreamMuxerBox)>;

/// Adds the limits to all transports.
pub(in crate::swarm) fn guard(inner: Connections, hub: Arc<Hub>) -> Connections {
    let limit = move |(peer, inner), _| {
        (
            peer,
            StreamMuxerBox::new(LimitedMuxer {
                inner,
                hub,
                node: key::node_id(&peer),
                left: UNADMITTED_STREAMS_MAX,
            }),
        )
    };
    FairHandshakes { inner, handshakes: Handshakes::default() }.map(limit).boxed()
}

struct FairHandshakes {
    inner: Connections,
    handshakes: Handshakes,
}

/// Resets the substreams of an unadmitted peer above a limit. Each substream that waits unread holds a window of
/// memory.
struct LimitedMuxer {
    inner: StreamMuxerBox,
    hub: Arc<Hub>,
    node: Option<NodeId>,
    left: usize,
}

impl Transport for FairHandshakes {
    type Output = (PeerId, StreamMuxerBox);
    type Error = io::Error;
    type ListenerUpgrade = <Connections as Transport>::ListenerUpgrade;
    type Dial = <Connections as Transport>::Dial;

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
        let event = ready!(Pin::new(&mut self.inner).poll(cx));
        let TransportEvent::Incoming { send_back_addr, .. } = &event else {
            return Poll::Ready(event);
        };
        let Some(evicted) = self.handshakes.begin(Source::of(send_back_addr), Instant::now())
        else {
            // Yield, so that established connections are polled before the next incoming one.
            cx.waker().wake_by_ref();
            return Poll::Pending;
        };
        Poll::Ready(event.map_upgrade(|handshake| -> Self::ListenerUpgrade {
            Box::pin(async {
                tokio::select! {
                    ended = handshake => ended,
                    _ = evicted => Err(io::Error::other("another handshake took its place")),
                }
            })
        }))
    }
}

impl StreamMuxer for LimitedMuxer {
    type Substream = SubstreamBox;
    type Error = io::Error;

    fn poll_inbound(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<SubstreamBox>> {
        let stream = ready!(self.inner.poll_inbound_unpin(cx))?;
        let peer = self.node.and_then(|node| self.hub.peer(&node));
        if self.left > 0 || peer.is_some_and(|peer| peer.peer_status().admitted) {
            self.left = self.left.saturating_sub(1);
            return Poll::Ready(Ok(stream));
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    fn poll_outbound(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<SubstreamBox>> {
        self.inner.poll_outbound_unpin(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_close(cx)
    }

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<StreamMuxerEvent>> {
        self.inner.poll_unpin(cx)
    }
}

/// Twice as many as a well-behaved board needs. The limit must be below the number of substreams that libp2p negotiates
/// at once, because libp2p leaves further substreams unread.
const UNADMITTED_STREAMS_MAX: usize = 12;
