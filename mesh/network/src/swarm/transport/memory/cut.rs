//! Partitions between boards in memory. A cut link is silent, as a pulled cable is: nothing arrives, and neither end is notified.

use std::collections::BTreeSet;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, ready};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use hedgerow_core::base::id::NodeId;
use libp2p::PeerId;
use libp2p::core::muxing::{
    StreamMuxer, StreamMuxerBox, StreamMuxerEvent, StreamMuxerExt as _, SubstreamBox,
};
use tokio::sync::watch;

use crate::swarm::key::peer_id;

/// The cuts of all meshes in this process. libp2p's transport in memory is global, too.
static CUTS: LazyLock<watch::Sender<Vec<Arc<Side>>>> = LazyLock::new(watch::Sender::default);

/// The boards on one side of a cut.
type Side = BTreeSet<PeerId>;

/// Separates some boards in memory from all others, until it is dropped.
#[derive(Debug)]
#[must_use = "the cut heals when this is dropped"]
pub struct Cut(Arc<Side>);

impl Cut {
    /// Cuts the links between these boards and all others.
    pub fn around(boards: impl IntoIterator<Item = NodeId>) -> Self {
        let side: Arc<Side> = Arc::new(boards.into_iter().filter_map(|it| peer_id(&it)).collect());
        CUTS.send_modify(|cuts| cuts.push(side.clone()));
        Self(side)
    }
}

impl Drop for Cut {
    fn drop(&mut self) {
        CUTS.send_modify(|cuts| cuts.retain(|side| !Arc::ptr_eq(side, &self.0)));
    }
}

fn separates(cuts: &[Arc<Side>], one: PeerId, other: PeerId) -> bool {
    cuts.iter().any(|side| side.contains(&one) != side.contains(&other))
}

/// Waits until no cut separates these boards.
pub(super) async fn healed(one: PeerId, other: PeerId) {
    // The sender is never dropped.
    let _ = CUTS.subscribe().wait_for(|cuts| !separates(cuts, one, other)).await;
}

/// A connection that is paused during a cut. Its streams make progress only while it is polled.
pub(super) struct Link {
    me: PeerId,
    peer: PeerId,
    inner: StreamMuxerBox,
    healed: Option<BoxFuture<'static, ()>>,
}

impl Link {
    pub(super) fn new(me: PeerId, peer: PeerId, inner: StreamMuxerBox) -> Self {
        Self { me, peer, inner, healed: None }
    }

    fn poll_healed(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if separates(&CUTS.borrow(), self.me, self.peer) && self.healed.is_none() {
            self.healed = Some(healed(self.me, self.peer).boxed());
        }
        if let Some(healed) = &mut self.healed {
            ready!(healed.poll_unpin(cx));
            self.healed = None;
        }
        Poll::Ready(())
    }
}

impl StreamMuxer for Link {
    type Substream = SubstreamBox;
    type Error = io::Error;

    fn poll_inbound(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<SubstreamBox>> {
        ready!(self.poll_healed(cx));
        self.inner.poll_inbound_unpin(cx)
    }

    fn poll_outbound(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<SubstreamBox>> {
        ready!(self.poll_healed(cx));
        self.inner.poll_outbound_unpin(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.poll_healed(cx) {
            Poll::Ready(()) => self.inner.poll_close_unpin(cx),
            // What was not sent yet is lost.
            Poll::Pending => Poll::Ready(Ok(())),
        }
    }

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<StreamMuxerEvent>> {
        ready!(self.poll_healed(cx));
        self.inner.poll_unpin(cx)
    }
}
