//! Moves a bulk stream to a TCP connection of its own, which takes a fraction of the processor time of QUIC.
//!
//! ```text
//! receiver                          sender
//!                               ◀── WantsLink(address of the receiver)
//!   Offer(port, key, cipher, or none) ──▶
//!                               ◀── Linked(the common cipher, or none)
//! ```
//!
//! Then both run the Noise handshake of the [direct link](hedgerow_files::direct), and all further messages use it.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::AsyncReadExt as _;
use hedgerow_files::direct::noise::{
    CONTENT_BYTES_MAX, LENGTH_BYTES, Role, Suite, TAG_BYTES, invalid,
};
use hedgerow_files::direct::{Key, noise};
use serde::{Deserialize, Serialize};
use snow::StatelessTransportState;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, timeout, timeout_at};

use super::{Incoming, Outgoing, Request, Response, SILENCE_TIMEOUT, WireError};

/// How long a board waits for the connection that it has offered.
pub(crate) const ACCEPT_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause after an attempt to make a link. It doubles after each failure.
pub(crate) const PAUSE_MIN: Duration = Duration::from_secs(2);
pub(crate) const PAUSE_MAX: Duration = Duration::from_secs(600);
/// The end of a stream may overtake the last bytes of its link.
const LAST_BYTES_TIMEOUT: Duration = Duration::from_secs(1);
/// On a slower path, a link would save little time.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(10);
/// A firewall that drops the packets delays a transfer by this much.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(100);
/// One system call moves up to four of the longest messages.
const BUFFER_BYTES: usize = 4 * (LENGTH_BYTES + u16::MAX as usize);

/// Where a board listens for a link.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Offer {
    pub(crate) port: u16,
    pub(crate) key: Key,
}

/// Listens at the address `ip` of this board. Behind a NAT, the peer names an address that this board does not have.
pub(crate) async fn listen(ip: IpAddr) -> io::Result<(TcpListener, Offer)> {
    if ip.is_unspecified() {
        return Err(ErrorKind::AddrNotAvailable.into());
    }
    let listener = TcpListener::bind((ip, 0)).await?;
    let offer = Offer { port: listener.local_addr()?.port(), key: Key::random() };
    Ok((listener, offer))
}

/// Connects to a board that has made an offer.
pub(crate) async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let began = Instant::now();
    let socket = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await??;
    if began.elapsed() > ROUND_TRIP_MAX {
        return Err(io::Error::new(ErrorKind::TimedOut, "the other board is too far away"));
    }
    Ok(socket)
}

/// The sender's side. `ip` is the address of the receiver. Returns false if the stream goes on without a link.
pub(crate) async fn ask(
    incoming: &mut Incoming,
    outgoing: &mut Outgoing,
    ip: IpAddr,
) -> Result<bool, WireError> {
    outgoing.send(&Response::WantsLink(ip)).await?;
    let Some(Request::Offer(offer)) = incoming.receive(SILENCE_TIMEOUT).await? else {
        return Err(io::Error::from(ErrorKind::UnexpectedEof).into());
    };
    let Some((Offer { port, key }, suite)) = offer else { return Ok(false) };
    let suite = suite.min(Suite::fastest());

    let socket = connect((ip, port).into()).await;
    outgoing.send(&Response::Linked(socket.is_ok().then_some(suite))).await?;
    let Ok(socket) = socket else { return Ok(false) };

    let (reader, writer) = timeout(ACCEPT_TIMEOUT, secure(socket, &key, suite, Role::Initiator))
        .await
        .map_err(io::Error::from)??;
    (incoming.link, outgoing.link) = (Some(reader), Some(writer));
    Ok(true)
}

/// The receiver's side, after a [`Response::WantsLink`].
pub(crate) async fn answer(
    incoming: &mut Incoming,
    outgoing: &mut Outgoing,
    ip: IpAddr,
) -> Result<(), WireError> {
    let Ok((listener, offer)) = listen(ip).await else {
        return outgoing.send(&Request::Offer(None)).await;
    };
    outgoing.send(&Request::Offer(Some((offer, Suite::fastest())))).await?;

    let suite = match incoming.receive(SILENCE_TIMEOUT).await? {
        Some(Response::Linked(Some(suite))) => suite,
        Some(Response::Linked(None)) => return Ok(()),
        Some(_) => return Err(WireError::Garbled("no answer to the offer of a link".to_owned())),
        None => return Err(io::Error::from(ErrorKind::UnexpectedEof).into()),
    };

    let accept =
        async { secure(listener.accept().await?.0, &offer.key, suite, Role::Responder).await };
    let (reader, writer) = timeout(ACCEPT_TIMEOUT, accept).await.map_err(io::Error::from)??;
    (incoming.link, outgoing.link) = (Some(reader), Some(writer));
    Ok(())
}

/// Runs the handshake, in which both ends prove the key.
async fn secure(
    mut socket: TcpStream,
    key: &Key,
    suite: Suite,
    role: Role,
) -> io::Result<(Reader, Writer)> {
    socket.set_nodelay(true)?;
    let mut state = noise::begin_handshake(key, suite, role)?;

    // Each message has a public key and a tag. The library wants space for one more tag than it writes.
    let mut message = [0; noise::HANDSHAKE_BYTES + TAG_BYTES];
    while !state.is_handshake_finished() {
        if state.is_my_turn() {
            let length = state.write_message(&[], &mut message).map_err(invalid)?;
            socket.write_all(&message[..length]).await?;
        } else {
            let message = &mut message[..noise::HANDSHAKE_BYTES];
            socket.read_exact(message).await?;
            state.read_message(message, &mut []).map_err(invalid)?;
        }
    }

    let ciphers = Arc::new(state.into_stateless_transport_mode().map_err(invalid)?);
    let (from, to) = socket.into_split();
    let reader = Reader {
        socket: from,
        ciphers: ciphers.clone(),
        nonce: 0,
        received: Buffer::default(),
        content: Buffer::default(),
        ends_at: None,
    };
    Ok((reader, Writer { socket: to, ciphers, nonce: 0, messages: Vec::new() }))
}

pub(super) struct Writer {
    socket: OwnedWriteHalf,
    ciphers: Arc<StatelessTransportState>,
    nonce: u64,
    messages: Vec<u8>,
}

impl Writer {
    pub(super) async fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        for batch in bytes.chunks(4 * CONTENT_BYTES_MAX) {
            let mut end = 0;
            for content in batch.chunks(CONTENT_BYTES_MAX) {
                let needed = end + LENGTH_BYTES + content.len() + TAG_BYTES;
                self.messages.resize(self.messages.len().max(needed), 0);

                let (prefix, message) = self.messages[end..].split_at_mut(LENGTH_BYTES);
                let length = self.ciphers.write_message(self.nonce, content, message);
                prefix.copy_from_slice(&(length.map_err(invalid)? as u16).to_be_bytes());
                (self.nonce, end) = (self.nonce + 1, needed);
            }
            self.socket.write_all(&self.messages[..end]).await?;
        }
        Ok(())
    }
}

pub(super) struct Reader {
    socket: OwnedReadHalf,
    ciphers: Arc<StatelessTransportState>,
    nonce: u64,
    /// The messages that are still encrypted. The last one may be incomplete.
    received: Buffer,
    /// The rest of a message that was longer than the caller's buffer.
    content: Buffer,
    /// Known when the stream has ended.
    ends_at: Option<Instant>,
}

#[derive(Default)]
struct Buffer {
    bytes: Vec<u8>,
    unread: Range<usize>,
}

impl Reader {
    /// As [`Reader::read`], but it fails soon after `stream` has ended. So a link ends when the mesh disconnects its peer.
    pub(super) async fn read_while_open(
        &mut self,
        stream: &mut (impl futures::AsyncRead + Unpin),
        into: &mut [u8],
    ) -> io::Result<usize> {
        let mut unexpected = [0];
        if self.ends_at.is_none() {
            tokio::select! {
                biased;
                _ = stream.read(&mut unexpected) => self.ends_at = Some(Instant::now() + LAST_BYTES_TIMEOUT),
                read = self.read(into) => return read,
            }
        }

        let ended = || io::Error::from(ErrorKind::ConnectionAborted);
        let ends_at = self.ends_at.filter(|at| Instant::now() < *at).ok_or_else(ended)?;
        timeout_at(ends_at, self.read(into)).await.map_err(|_| ended())?
    }

    /// Reads some bytes. 0: the connection has ended. A call that is cancelled loses nothing.
    async fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.content.unread.is_empty() {
            let Some(range) = self.received.take_message() else {
                if self.receive().await? == 0 {
                    return Ok(0);
                }
                continue;
            };

            let (message, nonce) = (&self.received.bytes[range], self.nonce);
            self.nonce += 1;
            // A message with content that fits needs no further copy.
            if (TAG_BYTES + 1..=into.len()).contains(&message.len()) {
                return self.ciphers.read_message(nonce, message, into).map_err(invalid);
            }

            self.content.bytes.resize(self.content.bytes.len().max(message.len()), 0);
            let length = self.ciphers.read_message(nonce, message, &mut self.content.bytes);
            self.content.unread = 0..length.map_err(invalid)?;
        }

        let Buffer { bytes, unread } = &mut self.content;
        let count = into.len().min(unread.len());
        into[..count].copy_from_slice(&bytes[unread.start..][..count]);
        unread.start += count;
        Ok(count)
    }

    async fn receive(&mut self) -> io::Result<usize> {
        let Buffer { bytes, unread } = &mut self.received;
        bytes.resize(BUFFER_BYTES, 0);
        bytes.copy_within(unread.clone(), 0);
        *unread = 0..unread.len();

        let count = self.socket.read(&mut bytes[unread.end..]).await?;
        unread.end += count;
        Ok(count)
    }
}

impl Buffer {
    /// Where the next message is, if it has arrived completely.
    fn take_message(&mut self) -> Option<Range<usize>> {
        let length = u16::from_be_bytes(*self.bytes[self.unread.clone()].first_chunk()?);
        let start = self.unread.start + LENGTH_BYTES;
        let end = Some(start + usize::from(length)).filter(|end| *end <= self.unread.end)?;

        self.unread.start = end;
        Some(start..end)
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    async fn pair(key_of_sender: Option<Key>) -> [io::Result<(Reader, Writer)>; 2] {
        let (listener, offer) = listen(Ipv4Addr::LOCALHOST.into()).await.unwrap();
        let near = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (far, key) = (listener.accept().await.unwrap().0, key_of_sender.unwrap_or(offer.key));
        let suite = Suite::fastest();
        tokio::join!(
            secure(near, &key, suite, Role::Initiator),
            secure(far, &offer.key, suite, Role::Responder)
        )
        .into()
    }

    #[tokio::test]
    async fn bytes_arrive_whatever_the_sizes_of_writes_and_reads() {
        let sent = hedgerow_testkit::random_bytes(1, 1_000_000);
        for (write, read) in [(1_000_000, 100_000), (70_000, 4), (333, 65_535), (65_519, 65_519)] {
            let [(_, mut writer), (mut reader, _back)] = pair(None).await.map(Result::unwrap);
            let send = async {
                for piece in sent.chunks(write) {
                    writer.write_all(piece).await.unwrap();
                }
                drop(writer);
            };
            let receive = async {
                let (mut all, mut buffer) = (Vec::new(), vec![0; read]);
                while let count @ 1.. = reader.read(&mut buffer).await.unwrap() {
                    all.extend_from_slice(&buffer[..count]);
                }
                all
            };
            assert!(tokio::join!(send, receive).1 == sent, "{write}, {read}");
        }
    }

    #[tokio::test]
    async fn a_link_ends_soon_after_its_stream() {
        let [(_, mut writer), (mut reader, _back)] = pair(None).await.map(Result::unwrap);
        let (mut ended, mut buffer) = (futures::io::empty(), [0; 99]);
        writer.write_all(b"last").await.unwrap();
        assert_eq!(reader.read_while_open(&mut ended, &mut buffer).await.unwrap(), 4);

        for _ in 0..2 {
            let read =
                timeout(SILENCE_TIMEOUT, reader.read_while_open(&mut ended, &mut buffer)).await;
            assert_eq!(read.unwrap().unwrap_err().kind(), ErrorKind::ConnectionAborted);
            writer.write_all(b"late").await.unwrap();
        }
    }

    #[tokio::test]
    async fn a_wrong_key_and_a_repeated_message_are_refused() {
        assert!(pair(Some(Key::random())).await.iter().all(Result::is_err));

        let [(_, mut writer), (mut reader, _back)] = pair(None).await.map(Result::unwrap);
        writer.write_all(b"once").await.unwrap();
        writer.socket.write_all(&writer.messages).await.unwrap();
        assert_eq!(reader.read(&mut [0; 99]).await.unwrap(), 4);
        reader.read(&mut [0; 99]).await.unwrap_err();
    }
}
