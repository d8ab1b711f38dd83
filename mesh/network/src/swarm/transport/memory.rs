//! The third transport, which never leaves the process: libp2p's in-memory transport, with Noise and Yamux as
//! over TCP. It is for embedders' own tests. A node that listens on `/memory/N` uses no other transport.

pub(in crate::swarm) mod cut;
pub(in crate::swarm) mod delay;

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use libp2p::core::Transport;
use libp2p::core::muxing::StreamMuxerBox;
use libp2p::core::transport::timeout::TransportTimeout;
use libp2p::core::transport::{
    Boxed, DialOpts, ListenerId, MemoryTransport, TransportError, TransportEvent,
};
use libp2p::core::upgrade::Version;
use libp2p::{Multiaddr, PeerId, identity, noise};

/// The prefix of in-memory addresses.
const PREFIX: &str = "/memory/";

/// Whether a node with these listening addresses uses this transport.
pub(in crate::swarm) fn is_wanted(listen: &[String]) -> bool {
    listen.iter().any(|address| address.starts_with(PREFIX))
}

/// Builds the transport for this identity.
pub(in crate::swarm) fn build(
    keys: &identity::Keypair,
) -> Result<Boxed<(PeerId, StreamMuxerBox)>, noise::Error> {
    let me = keys.public().to_peer_id();
    let memory = Memory { inner: MemoryTransport::new(), listeners: Vec::new() };
    let transport = memory
        .map(move |channel, _| delay::Delayed::new(me, channel))
        .upgrade(Version::V1)
        .authenticate(noise::Config::new(keys)?)
        .multiplex(super::yamux_config(super::TCP_STREAMS_MAX))
        .and_then(move |(peer, connection), _| async move {
            cut::healed(me, peer).await;
            let link = cut::Link::new(me, peer, StreamMuxerBox::new(connection));
            Ok::<_, io::Error>((peer, StreamMuxerBox::new(link)))
        });
    Ok(TransportTimeout::new(transport, super::HANDSHAKE_TIMEOUT).boxed())
}

/// Works around two faults of libp2p's transport. It keeps the port numbers of dropped listeners, so their addresses
/// cannot be used again. And it reports "no listener" for an address that is in use.
struct Memory {
    inner: MemoryTransport,
    listeners: Vec<ListenerId>,
}

impl Drop for Memory {
    fn drop(&mut self) {
        for listener in self.listeners.drain(..) {
            self.inner.remove_listener(listener);
        }
    }
}

impl Transport for Memory {
    type Output = <MemoryTransport as Transport>::Output;
    type Error = <MemoryTransport as Transport>::Error;
    type ListenerUpgrade = <MemoryTransport as Transport>::ListenerUpgrade;
    type Dial = <MemoryTransport as Transport>::Dial;

    fn listen_on(
        &mut self,
        id: ListenerId,
        address: Multiaddr,
    ) -> Result<(), TransportError<Self::Error>> {
        self.inner.listen_on(id, address)?;
        self.listeners.push(id);
        Ok(())
    }

    fn remove_listener(&mut self, id: ListenerId) -> bool {
        self.listeners.retain(|listener| *listener != id);
        self.inner.remove_listener(id)
    }

    fn dial(
        &mut self,
        address: Multiaddr,
        options: DialOpts,
    ) -> Result<Self::Dial, TransportError<Self::Error>> {
        self.inner.dial(address, options)
    }

    fn poll(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<TransportEvent<Self::ListenerUpgrade, Self::Error>> {
        Pin::new(&mut self.inner).poll(cx)
    }
}

/// An address that no listener in this process uses.
///
/// # Errors
/// Never in practice: the system has no randomness.
pub fn fresh_address() -> io::Result<String> {
    let mut bytes = [0; 8];
    getrandom::fill(&mut bytes).map_err(|error| io::Error::other(error.to_string()))?;
    Ok(format!("{PREFIX}{}", u64::from_le_bytes(bytes) | 1))
}
