//! The agents' part of the [direct link](hedgerow_files::direct): they connect its socket, and the active's agent closes it
//! before fsyncs need anything but that standby.

use std::io;
use std::net::{IpAddr, Shutdown, TcpStream};
use std::os::fd::AsFd;

use hedgerow_core::base::id::NodeId;
use hedgerow_files::direct::Key;
use hedgerow_files::wire::{self, Request};
use hedgerow_replication::log::Position;
use rustix::net::{SendFlags, send};
use tokio::time::timeout;

use super::inbox::Session;
use crate::messages::link::{self, ACCEPT_TIMEOUT};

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

/// Offers a port at the address `ip` of this board, and gives the first connection to the session.
pub(super) async fn offer(session: &Session, ip: IpAddr) -> io::Result<()> {
    let (listener, offer) = link::listen(ip).await?;

    session.receipt.send_modify(|receipt| receipt.offer = Some(offer));
    let accepted = timeout(ACCEPT_TIMEOUT, listener.accept()).await;
    session.receipt.send_modify(|receipt| receipt.offer = None);

    session.post_link(accepted??.0.into_std()?, offer.key)
}
