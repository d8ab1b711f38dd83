//! The names of the protocols, and which of them an inbound substream may choose.
//!
//! Negotiation is libp2p's multistream-select. This module only returns the raw substream together with the negotiated
//! protocol.

use std::convert::Infallible;
use std::future::{Ready, ready};

use libp2p::Stream;
use libp2p::core::upgrade::{InboundUpgrade, OutboundUpgrade, UpgradeInfo};

/// What a substream is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Protocol {
    /// Introduction and admission: it works before admission.
    Hello,
    /// The one stream of a client, which is never admitted.
    Client,
    /// Messages of the mesh.
    Control,
    /// A plain byte stream.
    Bulk(StreamKind),
}

/// The purpose of a bulk substream. Each kind has its own protocol name, so a board that does not know a kind only
/// refuses that substream.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum StreamKind {
    /// States of services.
    States,
    /// One remote command.
    Remote,
    /// Blobs of container images.
    Parts,
    /// Messages about updates.
    Updates,
    /// A query about paths.
    Paths,
    /// Clients of services.
    Tunnel,
    /// The write log of one service.
    Log,
}

impl AsRef<str> for Protocol {
    fn as_ref(&self) -> &str {
        match self {
            Self::Hello => "/hedgerow/hello/1",
            Self::Client => "/hedgerow/client/1",
            Self::Control => "/hedgerow/control/1",
            Self::Bulk(StreamKind::States) => "/hedgerow/bulk/1",
            Self::Bulk(StreamKind::Remote) => "/hedgerow/remote/1",
            Self::Bulk(StreamKind::Updates) => "/hedgerow/updates/1",
            Self::Bulk(StreamKind::Parts) => "/hedgerow/parts/1",
            Self::Bulk(StreamKind::Paths) => "/hedgerow/paths/1",
            Self::Bulk(StreamKind::Tunnel) => "/hedgerow/tunnel/1",
            Self::Bulk(StreamKind::Log) => "/hedgerow/log/1",
        }
    }
}

/// The protocols that are offered to an inbound substream.
#[derive(Clone, Copy, Debug)]
pub(super) struct Offer {
    /// The peer is admitted.
    pub(super) admitted: bool,
    /// The peer has opened its stream as a client.
    pub(super) is_client: bool,
}

impl UpgradeInfo for Offer {
    type Info = Protocol;
    type InfoIter = Vec<Protocol>;

    // Control is offered before admission too, because the peer may have admitted us a moment earlier. The handler
    // keeps such a substream unread until admission.
    fn protocol_info(&self) -> Self::InfoIter {
        if self.is_client {
            return Vec::new();
        }
        let mut offered = vec![Protocol::Hello, Protocol::Control];
        if self.admitted {
            offered.extend(
                [StreamKind::Paths, StreamKind::Tunnel, StreamKind::Remote].map(Protocol::Bulk),
            );
            if cfg!(feature = "services") {
                offered.extend(
                    [StreamKind::States, StreamKind::Updates, StreamKind::Log].map(Protocol::Bulk),
                );
            }
            if cfg!(feature = "parts") {
                offered.push(Protocol::Bulk(StreamKind::Parts));
            }
        } else {
            offered.push(Protocol::Client);
        }
        offered
    }
}

impl InboundUpgrade<Stream> for Offer {
    type Output = (Protocol, Stream);
    type Error = Infallible;
    type Future = Ready<Result<Self::Output, Self::Error>>;

    fn upgrade_inbound(self, stream: Stream, agreed: Protocol) -> Self::Future {
        ready(Ok((agreed, stream)))
    }
}

/// An outbound substream for one protocol.
#[derive(Clone, Copy, Debug)]
pub(super) struct Outbound(pub(super) Protocol);

impl UpgradeInfo for Outbound {
    type Info = Protocol;
    type InfoIter = [Protocol; 1];

    fn protocol_info(&self) -> Self::InfoIter {
        [self.0]
    }
}

impl OutboundUpgrade<Stream> for Outbound {
    type Output = Stream;
    type Error = Infallible;
    type Future = Ready<Result<Self::Output, Self::Error>>;

    fn upgrade_outbound(self, stream: Stream, _: Protocol) -> Self::Future {
        ready(Ok(stream))
    }
}
