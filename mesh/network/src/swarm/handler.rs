//! The libp2p handler of one connection. It enforces admission, and reports to the behaviour in `gate`.
//!
//! The handler reads hello frames from the start, and control frames once the peer is admitted. It writes each of these
//! two streams (lanes) through a [`Sender`], and opens and accepts bulk substreams. It also runs two timeouts: one for
//! the admission, and one for the flush before a disconnect.
//!
//! The two sides admit each other at slightly different moments. So a control substream may arrive while its sender is
//! not admitted here yet. One such substream is *parked*: it is kept but not read, so it uses no more memory than the
//! muxer's window for one stream. It is read after admission. So nothing is lost, and nothing is delivered early. Only
//! a few incoming connections may have a parked substream at a time; further substreams are reset. Bulk substreams are
//! not parked: before admission their protocols are not offered.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use libp2p::Stream;
use libp2p::swarm::handler::{
    ConnectionEvent, DialUpgradeError, FullyNegotiatedInbound, FullyNegotiatedOutbound,
    StreamUpgradeError,
};
use libp2p::swarm::{ConnectionHandler, ConnectionHandlerEvent, ConnectionId, SubstreamProtocol};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Sleep, sleep};

use super::bulk::{BulkError, BulkStream};
use super::client::Line;
use super::frame::{Inbound, ReadEvent};
use super::limits::Traffic;
use super::peers::{BulkRequest, Lane, Peer, PeerStatus};
use super::protocol::{Offer, Outbound, Protocol, StreamKind};
use super::sender::{Sender, Step};
use super::{
    BULK_OPEN_TIMEOUT, FLUSH_TIMEOUT, FRAME_BYTES_MAX, HELLO_BYTES_MAX, HELLO_FRAMES_MAX,
    SUBSTREAM_OPEN_TIMEOUT,
};

/// The maximum number of control frames in one report. All but the first come from one read, so they are small.
const REPORT_FRAMES_MAX: usize = 32;

/// What a connection tells the gate.
#[derive(Debug)]
pub(super) enum Report {
    /// A hello frame.
    Hello(Vec<u8>),
    /// Control frames of an admitted peer that have arrived together.
    Control(Vec<Vec<u8>>),
    /// A bulk substream of an admitted peer.
    Bulk(StreamKind, BulkStream),
    /// The stream of an unadmitted peer that claims to be a client.
    Client(Line),
    /// The peer broke a rule; nothing more is read from it.
    Misbehaved(String),
    /// A control frame is too long. No honest board sends one.
    Oversize(String),
    /// Not admitted in time.
    HelloTimeout,
    /// During a disconnect: everything is flushed, or the flush has timed out.
    Drained,
}

/// The held connection belongs to this peer from now on, and may stay unadmitted for this long.
pub(super) struct MoveTo(pub(super) Arc<Peer>, pub(super) Duration);

impl std::fmt::Debug for MoveTo {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("MoveTo").field(&self.0.id).finish()
    }
}

/// Why an outbound substream was asked for.
pub(super) enum Purpose {
    /// To write this lane's frames.
    Lane(Lane),
    /// For the `open_bulk` that waits for this answer.
    Bulk(StreamKind, BulkRequest),
}

/// The handler of one connection; see the module.
pub(super) struct Handler {
    peer: Arc<Peer>,
    connection: ConnectionId,
    /// Runs until admission.
    hello_timeout: Option<Pin<Box<Sleep>>>,
    /// Runs from the start of a disconnect.
    flush: Option<Pin<Box<Sleep>>>,
    hello_out: Sender,
    control_out: Sender,
    hello_in: Option<Inbound>,
    control_in: Option<Inbound>,
    parked: Option<(Stream, Option<OwnedSemaphorePermit>)>,
    /// The permits for parked substreams, shared by all incoming connections. None if this node has dialled.
    parking: Option<Arc<Semaphore>>,
    hellos_read: usize,
    bulk_in: VecDeque<(StreamKind, BulkStream)>,
    client_in: Option<Stream>,
    misbehaved: bool,
    /// `HelloTimeout` or `Drained` was reported; the connection is about to be closed.
    is_closing: bool,
}

type Event = ConnectionHandlerEvent<Outbound, Purpose, Report>;

impl Handler {
    /// For a connection that was just established and may stay unadmitted for `hello_timeout`.
    pub(super) fn new(
        peer: Arc<Peer>,
        connection: ConnectionId,
        hello_timeout: Duration,
        parking: Option<Arc<Semaphore>>,
    ) -> Self {
        Self {
            peer,
            connection,
            hello_timeout: Some(Box::pin(sleep(hello_timeout))),
            flush: None,
            hello_out: Sender::new(Lane::Hello, connection),
            control_out: Sender::new(Lane::Control, connection),
            hello_in: None,
            control_in: None,
            parked: None,
            parking,
            hellos_read: 0,
            bulk_in: VecDeque::new(),
            client_in: None,
            misbehaved: false,
            is_closing: false,
        }
    }

    fn poll_timeouts(&mut self, peer_status: PeerStatus, cx: &mut Context<'_>) -> Poll<Report> {
        if self.is_closing {
            return Poll::Pending;
        }
        if !peer_status.is_untrusted() {
            self.hello_timeout = None;
        }
        if peer_status.leaving {
            let flush = self.flush.get_or_insert_with(|| Box::pin(sleep(FLUSH_TIMEOUT)));
            if flush.as_mut().poll(cx).is_ready() {
                self.is_closing = true;
                return Poll::Ready(Report::Drained);
            }
        } else if let Some(hello_timeout) = &mut self.hello_timeout
            && hello_timeout.as_mut().poll(cx).is_ready()
        {
            self.is_closing = true;
            return Poll::Ready(Report::HelloTimeout);
        }
        Poll::Pending
    }

    /// Both senders; ready when one needs a substream, or when both are finished.
    fn poll_senders(&mut self, leaving: bool, cx: &mut Context<'_>) -> Poll<Event> {
        let mut finished = 0;
        for sender in [&mut self.hello_out, &mut self.control_out] {
            match sender.poll(&self.peer, leaving, cx) {
                Poll::Ready(Step::Open) => return Poll::Ready(open_lane(sender.lane())),
                Poll::Ready(Step::Finished) => finished += 1,
                Poll::Pending => {}
            }
        }
        if finished == 2 && !self.is_closing {
            self.is_closing = true;
            return Poll::Ready(ConnectionHandlerEvent::NotifyBehaviour(Report::Drained));
        }
        Poll::Pending
    }

    fn poll_bulk(&mut self) -> Poll<Event> {
        if let Some(stream) = self.client_in.take() {
            let report = Report::Client(Line::new(stream));
            return Poll::Ready(ConnectionHandlerEvent::NotifyBehaviour(report));
        }
        if let Some((kind, stream)) = self.bulk_in.pop_front() {
            let report = Report::Bulk(kind, stream);
            return Poll::Ready(ConnectionHandlerEvent::NotifyBehaviour(report));
        }
        let Some((kind, request)) = self.peer.next_bulk(self.connection) else {
            return Poll::Pending;
        };
        let protocol =
            SubstreamProtocol::new(Outbound(Protocol::Bulk(kind)), Purpose::Bulk(kind, request))
                .with_timeout(BULK_OPEN_TIMEOUT);
        Poll::Ready(ConnectionHandlerEvent::OutboundSubstreamRequest { protocol })
    }

    /// The next frame that this peer may send us in its present status.
    fn poll_inbound(&mut self, admitted: bool, cx: &mut Context<'_>) -> Poll<Report> {
        if self.misbehaved {
            return Poll::Pending;
        }
        if let Some(hello) = &mut self.hello_in
            && let Poll::Ready(event) = hello.poll(cx)
        {
            match event {
                ReadEvent::Frame(_) if self.hellos_read >= HELLO_FRAMES_MAX => {
                    return Poll::Ready(self.misbehave("more hello frames than allowed".into()));
                }
                ReadEvent::Frame(frame) => {
                    self.hellos_read += 1;
                    return Poll::Ready(Report::Hello(frame));
                }
                ReadEvent::Oversize(oversize) => {
                    let what = format!("hello frame: {oversize}");
                    return Poll::Ready(self.misbehave(what));
                }
                ReadEvent::End => self.hello_in = None,
            }
        }
        if !admitted {
            return Poll::Pending;
        }
        if let Some((stream, _permit)) = self.parked.take() {
            self.control_in = Some(Inbound::new(stream, FRAME_BYTES_MAX));
        }
        if let Some(control) = &mut self.control_in
            && let Poll::Ready(event) = control.poll(cx)
        {
            match event {
                ReadEvent::Frame(frame) => {
                    self.peer.on_read(self.connection);
                    let further = std::iter::from_fn(|| control.take().ok()?);
                    let frames: Vec<_> =
                        [frame].into_iter().chain(further).take(REPORT_FRAMES_MAX).collect();
                    let topics = frames.iter().filter(|it| Traffic::of(it) == Traffic::Topic);
                    topics.for_each(|_| control.acknowledge());
                    return Poll::Ready(Report::Control(frames));
                }
                ReadEvent::Oversize(oversize) => {
                    self.stop_reading();
                    return Poll::Ready(Report::Oversize(format!("control frame: {oversize}")));
                }
                ReadEvent::End => self.control_in = None,
            }
        }
        Poll::Pending
    }

    fn misbehave(&mut self, what: String) -> Report {
        self.stop_reading();
        Report::Misbehaved(what)
    }

    fn stop_reading(&mut self) {
        self.misbehaved = true;
        (self.hello_in, self.control_in, self.parked) = (None, None, None);
    }

    /// A newer inbound substream replaces an older one: its sender no longer uses the older one.
    fn accept(&mut self, protocol: Protocol, stream: Stream) {
        match protocol {
            _ if self.misbehaved || self.peer.peer_status().client.is_some() => {}
            Protocol::Client => {
                if self.peer.claim_client() {
                    (self.hello_in, self.parked, self.client_in) = (None, None, Some(stream));
                }
            }
            Protocol::Hello => self.hello_in = Some(Inbound::new(stream, HELLO_BYTES_MAX)),
            Protocol::Control => {
                self.parked = None;
                let parking = self.parking.clone().filter(|_| !self.peer.peer_status().admitted);
                let permit = parking.map(Semaphore::try_acquire_owned).transpose();
                self.parked = permit.ok().map(|permit| (stream, permit));
            }
            Protocol::Bulk(kind) => {
                if self.peer.peer_status().admitted
                    && let Some(slot) = self.peer.enter_bulk(kind)
                {
                    let share = self.peer.share(self.connection, kind);
                    self.bulk_in.push_back((kind, BulkStream::new(stream, share, Some(slot))));
                }
            }
        }
    }
}

impl ConnectionHandler for Handler {
    type FromBehaviour = MoveTo;
    type ToBehaviour = Report;
    type InboundProtocol = Offer;
    type OutboundProtocol = Outbound;
    type InboundOpenInfo = ();
    type OutboundOpenInfo = Purpose;

    fn listen_protocol(&self) -> SubstreamProtocol<Offer> {
        let PeerStatus { admitted, client, .. } = self.peer.peer_status();
        SubstreamProtocol::new(Offer { admitted, is_client: client.is_some() }, ())
            .with_timeout(SUBSTREAM_OPEN_TIMEOUT)
    }

    // Only the gate closes connections; libp2p must not close them because they are idle.
    fn connection_keep_alive(&self) -> bool {
        true
    }

    fn on_behaviour_event(&mut self, MoveTo(peer, hello_timeout): MoveTo) {
        (self.peer, self.hello_timeout) = (peer, Some(Box::pin(sleep(hello_timeout))));
        self.bulk_in.clear();
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Event> {
        let peer_status = self.peer.register_waker(self.connection, cx.waker());
        if let Poll::Ready(report) = self.poll_timeouts(peer_status, cx) {
            return Poll::Ready(ConnectionHandlerEvent::NotifyBehaviour(report));
        }
        // Writing comes first, so that a peer that sends all the time cannot stop our own frames.
        if let Poll::Ready(event) = self.poll_senders(peer_status.leaving, cx) {
            return Poll::Ready(event);
        }
        if self.peer.is_held(self.connection) {
            return Poll::Pending;
        }
        if let Poll::Ready(event) = self.poll_bulk() {
            return Poll::Ready(event);
        }
        self.poll_inbound(peer_status.admitted, cx).map(ConnectionHandlerEvent::NotifyBehaviour)
    }

    // The connection is closing. What has arrived on it is still delivered.
    fn poll_close(&mut self, cx: &mut Context<'_>) -> Poll<Option<Report>> {
        if self.peer.is_held(self.connection) {
            return Poll::Ready(None);
        }
        let admitted = self.peer.peer_status().admitted;
        match self.poll_inbound(admitted, cx) {
            Poll::Ready(report) => Poll::Ready(Some(report)),
            Poll::Pending => Poll::Ready(None),
        }
    }

    fn on_connection_event(&mut self, event: ConnectionEvent<'_, Offer, Outbound, (), Purpose>) {
        match event {
            ConnectionEvent::FullyNegotiatedInbound(FullyNegotiatedInbound {
                protocol: (protocol, stream),
                ..
            }) => self.accept(protocol, stream),
            ConnectionEvent::FullyNegotiatedOutbound(FullyNegotiatedOutbound {
                protocol: stream,
                info,
            }) => match info {
                Purpose::Lane(Lane::Hello) => self.hello_out.opened(stream),
                Purpose::Lane(Lane::Control) => self.control_out.opened(stream),
                // If the caller has stopped waiting, the stream is dropped, which resets it.
                Purpose::Bulk(kind, request) => {
                    let share = self.peer.share(self.connection, kind);
                    drop(request.send(Ok(BulkStream::new(stream, share, None))));
                }
            },
            ConnectionEvent::DialUpgradeError(DialUpgradeError { info, error }) => match info {
                Purpose::Lane(Lane::Hello) => self.hello_out.failed(),
                Purpose::Lane(Lane::Control) => self.control_out.failed(),
                Purpose::Bulk(_, request) => drop(request.send(Err(refusal(&error)))),
            },
            _ => {}
        }
    }
}

fn open_lane(lane: Lane) -> Event {
    let upgrade = match lane {
        Lane::Hello => Outbound(Protocol::Hello),
        Lane::Control => Outbound(Protocol::Control),
    };
    let protocol =
        SubstreamProtocol::new(upgrade, Purpose::Lane(lane)).with_timeout(SUBSTREAM_OPEN_TIMEOUT);
    ConnectionHandlerEvent::OutboundSubstreamRequest { protocol }
}

fn refusal(error: &StreamUpgradeError<Infallible>) -> BulkError {
    match error {
        StreamUpgradeError::Timeout => BulkError::Timeout,
        other => BulkError::Refused(other.to_string()),
    }
}
