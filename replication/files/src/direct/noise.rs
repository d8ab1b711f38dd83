//! Messages on a blocking TCP socket, encrypted with the Noise protocol. Each has its length first, as two big-endian bytes.

use std::fmt;
use std::io::{self, BufReader, ErrorKind, Read as _};
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use rustix::net::sockopt::set_socket_send_buffer_size;
use serde::{Deserialize, Serialize};
use snow::params::{CipherChoice, DHChoice, HashChoice};
use snow::resolvers::{CryptoResolver, RingResolver};
use snow::types::{Cipher, Dh, Hash, Random};
use snow::{Builder, HandshakeState, StatelessTransportState};
use x25519_dalek::{X25519_BASEPOINT_BYTES, x25519};

use crate::wire::NO_WAIT;

const PROLOGUE: &[u8] = b"hedgerow direct link 1";
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// The prefix of a message.
pub const LENGTH_BYTES: usize = 2;
/// What encryption adds to a message.
pub const TAG_BYTES: usize = 16;
/// Each message of the handshake.
pub const HANDSHAKE_BYTES: usize = 32 + TAG_BYTES;
/// The most that a message carries.
pub const CONTENT_BYTES_MAX: usize = u16::MAX as usize - TAG_BYTES;
/// A few of the longest messages fit, because a sender never waits.
const SEND_BUFFER_BYTES: usize = 256 << 10;

/// The secret of one link.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Key([u8; 32]);

impl Key {
    /// A key for a new link.
    pub fn random() -> Self {
        Self(*hedgerow_sys::random_seed())
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Key").finish_non_exhaustive()
    }
}

/// The side of a handshake.
#[derive(Clone, Copy, Debug)]
pub enum Role {
    /// It has connected.
    Initiator,
    /// It has listened.
    Responder,
}

/// How the messages of a link are encrypted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Suite {
    /// It is fast on each processor.
    ChaCha,
    /// It is faster, but only with the instructions for it.
    Aes,
}

impl Suite {
    /// The best one for this processor. Two boards take the lower of theirs.
    pub fn fastest() -> Self {
        #[cfg(target_arch = "x86_64")]
        if is_x86_feature_detected!("aes") && is_x86_feature_detected!("pclmulqdq") {
            return Self::Aes;
        }
        #[cfg(target_arch = "aarch64")]
        if std::arch::is_aarch64_feature_detected!("aes") {
            return Self::Aes;
        }
        Self::ChaCha
    }

    /// Both ends prove the shared key.
    fn protocol(self) -> &'static str {
        match self {
            Self::ChaCha => "Noise_NNpsk0_25519_ChaChaPoly_SHA256",
            Self::Aes => "Noise_NNpsk0_25519_AESGCM_SHA256",
        }
    }
}

/// What both directions share.
struct Channel {
    socket: TcpStream,
    ciphers: StatelessTransportState,
}

/// Dropping it closes both directions.
pub(super) struct Sender {
    channel: Arc<Channel>,
    nonce: u64,
}

pub(super) struct Receiver {
    channel: Arc<Channel>,
    nonce: u64,
    reader: BufReader<TcpStream>,
    content: Vec<u8>,
}

/// `timeout` is the longest wait of the receiver. After an error, the socket is closed, also for its other handles.
pub(super) fn handshake(
    socket: TcpStream,
    key: &Key,
    role: Role,
    timeout: Option<Duration>,
) -> io::Result<(Sender, Receiver)> {
    let mut reader =
        BufReader::with_capacity(LENGTH_BYTES + usize::from(u16::MAX), socket.try_clone()?);
    let ciphers = exchange_keys(&mut reader, key, role).inspect_err(|_| close(&socket))?;
    socket.set_read_timeout(timeout)?;

    let channel = Arc::new(Channel { socket, ciphers });
    let sender = Sender { channel: channel.clone(), nonce: 0 };
    Ok((sender, Receiver { channel, nonce: 0, reader, content: Vec::new() }))
}

/// The state of a handshake that has no message yet.
pub fn begin_handshake(key: &Key, suite: Suite, role: Role) -> io::Result<HandshakeState> {
    let protocol = suite.protocol().parse().map_err(invalid)?;
    let builder = Builder::with_resolver(protocol, Box::new(Resolver));
    let state = builder.prologue(PROLOGUE).and_then(|it| it.psk(0, &key.0)).and_then(match role {
        Role::Initiator => Builder::build_initiator,
        Role::Responder => Builder::build_responder,
    });
    state.map_err(invalid)
}

fn exchange_keys(
    reader: &mut BufReader<TcpStream>,
    key: &Key,
    role: Role,
) -> io::Result<StatelessTransportState> {
    let socket = reader.get_ref();
    socket.set_nonblocking(false)?;
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(HANDSHAKE_TIMEOUT))?;
    set_socket_send_buffer_size(socket, SEND_BUFFER_BYTES)?;

    let mut state = begin_handshake(key, Suite::ChaCha, role)?;
    while !state.is_handshake_finished() {
        if state.is_my_turn() {
            write_message(reader.get_ref(), HANDSHAKE_BYTES, |into| {
                state.write_message(&[], into)
            })?;
        } else {
            state.read_message(&read_message(reader)?, &mut []).map_err(invalid)?;
        }
    }
    state.into_stateless_transport_mode().map_err(invalid)
}

impl Sender {
    /// Sends the parts as one message. It never blocks. After an error, the socket is closed.
    pub(super) fn send(&mut self, parts: &[&[u8]]) -> io::Result<()> {
        let (Channel { socket, ciphers }, content) = (&*self.channel, parts.concat());
        let nonce = self.nonce;
        self.nonce += 1;

        let encrypt = |into: &mut [u8]| ciphers.write_message(nonce, &content, into);
        write_message(socket, content.len() + TAG_BYTES, encrypt).inspect_err(|_| close(socket))
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        close(&self.channel.socket);
    }
}

impl Receiver {
    pub(super) fn receive(&mut self) -> io::Result<&[u8]> {
        let message = read_message(&mut self.reader)?;
        self.content.resize(message.len(), 0);
        let decrypted = self.channel.ciphers.read_message(self.nonce, &message, &mut self.content);
        let length = decrypted.map_err(invalid)?;

        self.nonce += 1;
        Ok(&self.content[..length])
    }

    /// Whether [`Receiver::receive`] would return without a system call.
    pub(super) fn has_message(&self) -> bool {
        let split = self.reader.buffer().split_first_chunk();
        split.is_some_and(|(length, rest)| rest.len() >= u16::from_be_bytes(*length).into())
    }

    pub(super) fn close(&self) {
        close(&self.channel.socket);
    }
}

/// `fill` writes a message of at most `bytes_max`, and returns its length.
fn write_message(
    socket: &TcpStream,
    bytes_max: usize,
    fill: impl FnOnce(&mut [u8]) -> Result<usize, snow::Error>,
) -> io::Result<()> {
    // The library wants space for one more tag than it writes.
    let mut bytes = vec![0; LENGTH_BYTES + bytes_max + TAG_BYTES];
    let length = fill(&mut bytes[LENGTH_BYTES..]).map_err(invalid)?;
    bytes[..LENGTH_BYTES].copy_from_slice(&(length as u16).to_be_bytes());

    let bytes = &bytes[..LENGTH_BYTES + length];
    let is_sent = rustix::net::send(socket, bytes, NO_WAIT)? == bytes.len();
    if is_sent { Ok(()) } else { Err(ErrorKind::WouldBlock.into()) }
}

fn read_message(reader: &mut BufReader<TcpStream>) -> io::Result<Vec<u8>> {
    let mut length = [0; LENGTH_BYTES];
    reader.read_exact(&mut length)?;
    let mut message = vec![0; u16::from_be_bytes(length).into()];
    reader.read_exact(&mut message)?;
    Ok(message)
}

fn close(socket: &TcpStream) {
    // An error means that it is closed already.
    let _ = socket.shutdown(Shutdown::Both);
}

/// The error of a message that cannot be encrypted or decrypted.
pub fn invalid(error: snow::Error) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, error)
}

/// The same libraries that libp2p gives to Noise, so that no further one is built.
struct Resolver;

impl CryptoResolver for Resolver {
    fn resolve_rng(&self) -> Option<Box<dyn Random>> {
        RingResolver.resolve_rng()
    }

    fn resolve_dh(&self, choice: &DHChoice) -> Option<Box<dyn Dh>> {
        (*choice == DHChoice::Curve25519).then(|| Box::<KeyPair>::default() as Box<dyn Dh>)
    }

    fn resolve_hash(&self, choice: &HashChoice) -> Option<Box<dyn Hash>> {
        RingResolver.resolve_hash(choice)
    }

    fn resolve_cipher(&self, choice: &CipherChoice) -> Option<Box<dyn Cipher>> {
        RingResolver.resolve_cipher(choice)
    }
}

#[derive(Default)]
struct KeyPair {
    secret: [u8; 32],
    public: [u8; 32],
}

impl Dh for KeyPair {
    fn name(&self) -> &'static str {
        "25519"
    }

    fn pub_len(&self) -> usize {
        self.public.len()
    }

    fn priv_len(&self) -> usize {
        self.secret.len()
    }

    fn set(&mut self, secret: &[u8]) {
        self.secret.copy_from_slice(secret);
        self.public = x25519(self.secret, X25519_BASEPOINT_BYTES);
    }

    fn generate(&mut self, random: &mut dyn Random) -> Result<(), snow::Error> {
        let mut secret = [0; 32];
        random.try_fill_bytes(&mut secret)?;
        self.set(&secret);
        Ok(())
    }

    fn pubkey(&self) -> &[u8] {
        &self.public
    }

    fn privkey(&self) -> &[u8] {
        &self.secret
    }

    fn dh(&self, public: &[u8], out: &mut [u8]) -> Result<(), snow::Error> {
        let public = public.first_chunk().ok_or(snow::Error::Dh)?;
        *out.first_chunk_mut().ok_or(snow::Error::Dh)? = x25519(self.secret, *public);
        Ok(())
    }
}
