//! A raw connection to a node. It bypasses libp2p's swarm, so it can send any bytes.
//!
//! The transport authenticates the key, as for every peer. The test then opens substreams, writes the given bytes, and
//! reads the answers until the node closes the connection. `cli/tests/harness` uses this file, too.

use std::future::poll_fn;
use std::io;
use std::task::{Poll, ready};
use std::time::Duration;

use futures::{AsyncReadExt, AsyncWriteExt};
use hedgerow::proto::bounded::{List, Text};
use hedgerow::proto::id::{CellId, Incarnation, Keypair, MeshId};
use hedgerow::proto::record::{Board, Name, NodeRecord, Reachability};
use hedgerow::proto::signed::Signed;
use hedgerow::proto::ticket::Ticket;
use hedgerow::proto::wire::hello::Hello;
use hedgerow::proto::wire::{self, Message, WIRE_VERSION, WIRE_VERSION_MIN};
use hedgerow_testkit::Rng;
use libp2p::core::muxing::{StreamMuxerBox, StreamMuxerExt, SubstreamBox};
use libp2p::core::transport::{DialOpts, PortUse};
use libp2p::core::upgrade::Version;
use libp2p::core::{Endpoint, Transport};
use libp2p::{Multiaddr, identity, noise, quic, tcp, yamux};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

pub(crate) const HELLO: &str = "/hedgerow/hello/1";
pub(crate) const CONTROL: &str = "/hedgerow/control/1";
/// The first line of every substream: libp2p uses it to agree on a protocol.
const MULTISTREAM: &str = "/multistream/1.0.0";
const DIAL_TIMEOUT: Duration = Duration::from_secs(10);

/// A connection to a node.
pub(crate) struct Line {
    opens: mpsc::Sender<oneshot::Sender<SubstreamBox>>,
    inbox: mpsc::UnboundedReceiver<Vec<u8>>,
}

impl Line {
    /// Connects to the address and authenticates with this key.
    pub(crate) async fn dial(key: &Keypair, address: &str) -> io::Result<Self> {
        let keys = identity::Keypair::ed25519_from_bytes(&mut key.seed()[..]);
        let keys = keys.map_err(io::Error::other)?;
        let tcp = tcp::tokio::Transport::new(tcp::Config::new().nodelay(true))
            .upgrade(Version::V1)
            .authenticate(noise::Config::new(&keys).map_err(io::Error::other)?)
            .multiplex(yamux::Config::default())
            .map(|(_, muxer), _| StreamMuxerBox::new(muxer));
        let quic = quic::tokio::Transport::new(quic::Config::new(&keys))
            .map(|(_, muxer), _| StreamMuxerBox::new(muxer));
        let mut both = quic.or_transport(tcp).map(|either, _| either.into_inner());
        let address: Multiaddr = address.parse().map_err(io::Error::other)?;
        let options = DialOpts { role: Endpoint::Dialer, port_use: PortUse::New };
        let dialled = both.dial(address, options).map_err(io::Error::other)?;
        let muxer = timeout(DIAL_TIMEOUT, dialled).await?.map_err(io::Error::other)?;
        let (opens, open_requests) = mpsc::channel(1);
        let (to_inbox, inbox) = mpsc::unbounded_channel();
        tokio::spawn(drive(muxer, open_requests, to_inbox));
        Ok(Self { opens, inbox })
    }

    /// Opens a substream and writes these bytes. The substream stays open until the returned value is
    /// dropped.
    pub(crate) async fn write(&self, protocol: &str, bytes: &[u8]) -> io::Result<SubstreamBox> {
        let (answer, opened) = oneshot::channel();
        self.opens.send(answer).await.map_err(io::Error::other)?;
        let mut stream = opened.await.map_err(io::Error::other)?;
        let mut all = [line(MULTISTREAM), line(protocol)].concat();
        all.extend_from_slice(bytes);
        stream.write_all(&all).await?;
        stream.flush().await?;
        Ok(stream)
    }

    /// Receives the next message of the node. None after the node has closed the connection.
    pub(crate) async fn receive(&mut self) -> Option<Message> {
        let frame = self.inbox.recv().await?;
        Some(wire::decode(&frame).expect("a node writes what a node can read"))
    }
}

/// A frame with its length before it.
pub(crate) fn framed(frame: &[u8]) -> Vec<u8> {
    let length = u32::try_from(frame.len()).expect("short");
    [&length.to_le_bytes(), frame].concat()
}

/// The `hello` of a board with this ticket, signed by `signer` and sent by `sender`.
pub(crate) fn hello(ticket: &Ticket, sender: &Keypair, signer: &Keypair) -> Hello {
    let record = NodeRecord {
        node: sender.public(),
        incarnation: Incarnation(1),
        cell: CellId::default(),
        name: Name::capped("stranger"),
        board: Board::default(),
        addresses: List::capped([Text::capped("/ip4/127.0.0.1/tcp/9")]),
        reachability: Reachability::Unknown,
        link_cost: 1,
        labels: List::new(),
        extensions: List::new(),
    };
    Hello {
        wire: (WIRE_VERSION_MIN, WIRE_VERSION),
        mesh: MeshId::of_root(&ticket.root),
        cell: CellId::default(),
        record: Signed::seal(&record, signer).expect("a short record"),
        credential: ticket.bind_node(&sender.public()),
        admission: None,
        answer: false,
    }
}

/// A message as a frame without its length.
pub(crate) fn encoded(message: impl Into<Message>) -> Vec<u8> {
    wire::encode(&message.into()).expect("a short message")
}

pub(crate) fn random_key(rng: &mut Rng) -> Keypair {
    Keypair::from_seed(&rng.bytes(32).try_into().unwrap())
}

pub(crate) fn key_of(seed: u64) -> Keypair {
    random_key(&mut Rng::new(seed))
}

/// `frame` with one bit changed, but not in the range of wire versions of a `hello`. No signature covers
/// that range, and a wider range is valid, too.
pub(crate) fn flip_a_bit(rng: &mut Rng, frame: &[u8]) -> Vec<u8> {
    let mut flipped = frame.to_vec();
    let at = 4 + rng.below(frame.len() as u64 - 4) as usize;
    flipped[at] ^= 1 << rng.below(8);
    flipped
}

/// Drives the connection until the node closes it or the [`Line`] is dropped.
async fn drive(
    mut muxer: StreamMuxerBox,
    mut open_requests: mpsc::Receiver<oneshot::Sender<SubstreamBox>>,
    inbox: mpsc::UnboundedSender<Vec<u8>>,
) {
    let mut waiting = None;
    poll_fn(|cx| {
        loop {
            while let Poll::Ready(inbound) = muxer.poll_inbound_unpin(cx) {
                let Ok(stream) = inbound else { return Poll::Ready(()) };
                tokio::spawn(listen(stream, inbox.clone()));
            }
            while let Poll::Ready(event) = muxer.poll_unpin(cx) {
                if event.is_err() {
                    return Poll::Ready(());
                }
            }
            if waiting.is_none() {
                match ready!(open_requests.poll_recv(cx)) {
                    Some(answer) => waiting = Some(answer),
                    None => return Poll::Ready(()),
                }
            }
            let Ok(stream) = ready!(muxer.poll_outbound_unpin(cx)) else {
                return Poll::Ready(());
            };
            let answer = waiting.take().expect("set above");
            // An error means that the caller has gone.
            let _ignored = answer.send(stream);
            // Poll again: Yamux sends the bytes of a new stream only at the next poll.
        }
    })
    .await;
}

/// Accepts the protocols `hello` and control, refuses all others, and reads frames to the end.
async fn listen(mut stream: SubstreamBox, inbox: mpsc::UnboundedSender<Vec<u8>>) {
    // An error means that the node closed the connection, which `receive` reports.
    let _result: io::Result<()> = async {
        loop {
            let mut length = [0];
            stream.read_exact(&mut length).await?;
            let mut proposed = vec![0; length[0].into()];
            stream.read_exact(&mut proposed).await?;
            let known = [MULTISTREAM, HELLO, CONTROL].map(line);
            let message = [&length[..], &proposed].concat();
            let answer = if known.contains(&message) { message.clone() } else { line("na") };
            stream.write_all(&answer).await?;
            stream.flush().await?;
            if known[1..].contains(&message) {
                break;
            }
        }
        let mut length = [0; 4];
        while stream.read_exact(&mut length).await.is_ok() {
            let mut frame = vec![0; u32::from_le_bytes(length) as usize];
            stream.read_exact(&mut frame).await?;
            // An error means that there is no reader.
            let _ignored = inbox.send(frame);
        }
        // Tells the node that everything was read, so that it does not wait.
        stream.close().await
    }
    .await;
}

/// A line of multistream: its length, and a text with a line feed at its end.
fn line(text: &str) -> Vec<u8> {
    let length = u8::try_from(text.len() + 1).expect("short");
    [&[length], text.as_bytes(), b"\n"].concat()
}
