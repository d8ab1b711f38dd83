//! The agents' part of the [direct link](hedgerow_files::direct): they connect its socket, and the active's agent closes it
//! before fsyncs need anything but that standby.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Shutdown, SocketAddr, TcpStream};
use std::os::fd::AsFd;
use std::time::Duration;

use hedgerow_core::base::id::NodeId;
use hedgerow_files::direct::Key;
use hedgerow_files::wire::{self, Request};
use hedgerow_replication::log::Position;
use rustix::net::{SendFlags, send};
use tokio::net::TcpListener;
use tokio::time::{Instant, timeout};

use super::inbox::Session;
use super::messages::Offer;

/// How long a standby listens, and how long an active tries to connect.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// On a slower path, the link would save little time, and it does not compress.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(10);
const NO_WAIT: SendFlags = SendFlags::DONTWAIT.union(SendFlags::NOSIGNAL);

/// A link that a file server has. Dropping it closes the socket at once, also for that server.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) id: u64,
    pub(super) to: NodeId,
    socket: TcpStream,
    /// The file server knows that the standby has the log up to here.
    told: Position,
}

impl Link {
    /// Gives the socket to the file server. `received` is how far the standby has the log.
    pub(super) fn hand_over(
        server: impl AsFd,
        (to, socket, key): (NodeId, TcpStream, Key),
        received: Position,
    ) -> io::Result<Self> {
        let id = u64::from_le_bytes(*hedgerow_sys::random_seed().first_chunk().expect("32 bytes"));
        wire::send_with(server, Request::Direct { link: id, key, received }, socket.as_fd())?;
        Ok(Self { id, to, socket, told: received })
    }

    /// Tells the file server where its next records must begin. If its socket is full, the next call tries again.
    pub(super) fn tell(&mut self, server: impl AsFd, received: Position) {
        if received > self.told
            && send(server, &Request::Received(received).encode(), NO_WAIT).is_ok()
        {
            self.told = received;
        }
    }

    /// The file server has got this receipt itself.
    pub(super) fn on_receipt(&mut self, synced: Position) {
        self.told = self.told.max(synced);
    }

    /// Whether the file server has not closed it.
    pub(super) fn is_open(&self) -> bool {
        send(&self.socket, &[], NO_WAIT) != Err(rustix::io::Errno::PIPE)
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        let _ = self.socket.shutdown(Shutdown::Both);
    }
}

/// Connects to a standby that has made an offer.
pub(super) async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let began = Instant::now();
    let socket = timeout(CONNECT_TIMEOUT, tokio::net::TcpStream::connect(address)).await??;
    if began.elapsed() > ROUND_TRIP_MAX {
        return Err(io::Error::new(ErrorKind::TimedOut, "the standby is too far away"));
    }
    socket.into_std()
}

/// Offers a port at the address `ip` of this board, and gives the first connection to the session. Behind a NAT, the active
/// names an address that this board does not have.
pub(super) async fn offer(session: &Session, ip: IpAddr) -> io::Result<()> {
    let listener = TcpListener::bind((ip, 0)).await?;
    let offer = Offer { port: listener.local_addr()?.port(), key: Key::random() };

    session.receipt.send_modify(|receipt| receipt.offer = Some(offer));
    let accepted = timeout(CONNECT_TIMEOUT, listener.accept()).await;
    session.receipt.send_modify(|receipt| receipt.offer = None);

    session.post_link(accepted??.0.into_std()?, offer.key)
}
