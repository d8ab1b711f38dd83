//! The protocol between an agent and a file server.
//!
//! The socket is of the type `SOCK_SEQPACKET`. Each packet is one JSON value, because a server may be older than its
//! agent. A connection is used in one of two ways:
//!
//! - The *follower* ([`follow`]) receives each [`Progress`], and sends [`Request::Answer`].
//! - A capture uses a [`Control`]: one request, one reply.

use std::io::{self, ErrorKind, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::time::Duration;

use hedgerow_replication::CkptId;
use hedgerow_replication::log::Position;
use hedgerow_sys::beneath::Folder;
use hedgerow_sys::sync_calls::Listener;
use rustix::io::retry_on_intr;
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, Shutdown, SocketAddrUnix, SocketFlags, SocketType,
};
use serde::{Deserialize, Serialize};

use crate::direct::Key;

/// A request to a file server.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Request {
    /// Makes this connection the follower. The server closes the connection of the previous follower.
    Follow,
    /// Acknowledges the fsyncs up to `ticket`, so that they return. Has no reply, and no effect on later fsyncs.
    Answer {
        /// From [`Progress::ticket`].
        ticket: u64,
    },
    /// Asks for a descriptor of the backing folder.
    Backing,
    /// Makes the kernel write back the dirty pages of mappings, waits at most one second for them, and flushes the log.
    Flush,
    /// Pauses all changes until [`Request::Release`], or until this connection closes.
    Hold,
    /// Closes the current log segment, and opens the segment of this state. The same connection must have sent `Hold`.
    Cut(CkptId),
    /// Ends the hold of this connection, if it has one.
    Release,
    /// Does nothing. A server of a release without the [guard](hedgerow_volume::guard) refuses it.
    CanGuard,
    /// The same, but it is also refused while the guard is off.
    IsGuarding,
    /// The index of the volume now has what the folder held at the last hold.
    Committed,
    /// Asks for the [next change](hedgerow_volume::volume::Verifier::next_change) of a file: inode, change time, index.
    NextChange(u64, i64, u64),
    /// Asks whether a file [was edited](hedgerow_volume::volume::Verifier::is_edited): inode, modification time, change time.
    IsEdited(u64, i64, i64),
    /// The repair of a chunk has ended. If the chunk is still damaged, its requests fail. Has no reply.
    Tried(Suspect),
    /// The follower sets whether the log may keep records in [memory](hedgerow_replication::log::memory), which it will
    /// release. That is off for each new follower. Has no reply, but an older server refuses it.
    #[doc(hidden)]
    UseMemory(bool),
    /// The follower hands over the socket of a [direct link](crate::direct), which comes with this packet. The link replaces
    /// the one before, and ends with that follower. Has no reply, but an older server refuses it.
    #[doc(hidden)]
    Direct {
        /// Names the link in a [`DirectReceipt`].
        link: u64,
        /// The standby has the same.
        key: Key,
        /// As in [`Request::Received`].
        received: Position,
    },
    /// The standby of the direct link has got the log up to here through the agent. Has no reply.
    #[doc(hidden)]
    Received(Position),
    /// Hands over a [listener](hedgerow_sys::sync_calls::Listener), which comes with this packet.
    #[doc(hidden)]
    SyncCalls,
}

/// The newest receipt on a direct link. It is in the packet of a [`Progress`], and covers the fsyncs that the link has answered.
#[doc(hidden)]
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DirectReceipt {
    /// From [`Request::Direct`].
    pub link: u64,
    /// The standby has synced the log up to here.
    pub synced: Position,
}

/// The packet of a [`Progress`] for the follower.
#[derive(Serialize, Deserialize)]
pub(crate) struct Report {
    #[serde(flatten)]
    pub(crate) progress: Progress,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) direct: Option<DirectReceipt>,
}

impl DirectReceipt {
    /// None if the packet has none.
    pub fn decode(packet: &[u8]) -> Option<Self> {
        serde_json::from_slice::<Report>(packet).ok()?.direct
    }
}

/// A packet for the follower: the service waits for a chunk that does not match its hash.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Suspect {
    /// The number of the file in the volume, and the index of the chunk.
    pub suspect: (u64, u64),
}

impl Suspect {
    /// None for any other packet.
    pub fn decode(packet: &[u8]) -> Option<Self> {
        serde_json::from_slice(packet).ok()
    }
}

impl Request {
    /// Encodes the request as a packet.
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Such a request has no reply.
    pub(crate) fn is_of_follower(&self) -> bool {
        use Request::{Answer, Direct, Follow, Received, Tried, UseMemory};
        matches!(
            self,
            Follow | Answer { .. } | Tried(_) | UseMemory(_) | Direct { .. } | Received(_)
        )
    }
}

/// The progress of a server. Each report is complete, so only the newest matters.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Progress {
    /// The log is flushed to its files up to this position. None: the log is broken.
    pub end: Option<Position>,
    /// The sequence number of the newest fsync, from 1. All changes before that fsync are logged before `end`.
    pub ticket: u64,
    /// All fsyncs up to this sequence number are acknowledged, or have failed.
    pub answered: u64,
    /// Grows with each change, logged or not.
    pub changes: u64,
}

impl Progress {
    /// Decodes a packet that the follower has received. An empty packet means a closed connection: `UnexpectedEof`.
    pub fn decode(packet: &[u8]) -> io::Result<Progress> {
        if packet.is_empty() {
            return Err(io::Error::new(
                ErrorKind::UnexpectedEof,
                "the file server has closed the connection",
            ));
        }
        match serde_json::from_slice(packet)? {
            Reply::Progress(progress) => Ok(progress),
            Reply::Refused { refused } => {
                Err(io::Error::other(format!("the file server refuses: {refused}")))
            }
        }
    }
}

/// Whether the packet says that the server does not know a request, or has too many connections.
#[doc(hidden)]
pub fn is_refusal(packet: &[u8]) -> bool {
    matches!(serde_json::from_slice(packet), Ok(Reply::Refused { .. }))
}

/// A packet from the server.
#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum Reply {
    Progress(Progress),
    Refused { refused: String },
}

/// Connects as the follower. The socket is non-blocking, and the first [`Progress`] comes at once.
pub fn follow(socket: impl AsRef<Path>) -> io::Result<OwnedFd> {
    let fd = connect(socket.as_ref(), SocketFlags::NONBLOCK)?;
    rustix::net::send(&fd, &Request::Follow.encode(), SendFlags::NOSIGNAL)?;
    Ok(fd)
}

/// A connection for a capture. Each call blocks, for [`TIMEOUT`] at most.
///
/// A call that gets no reply closes the connection, which ends its hold.
#[derive(Debug)]
pub struct Control(OwnedFd);

impl Control {
    /// Connects to the server that listens at `socket`.
    pub fn connect(socket: impl AsRef<Path>) -> io::Result<Control> {
        connect(socket.as_ref(), SocketFlags::empty()).map(Control)
    }

    /// The folder under the mount. Only read it: the server must see each change.
    pub fn backing(&self) -> io::Result<Folder> {
        let (_, fd) = self.ask(Request::Backing)?;
        let fd = fd.ok_or_else(|| io::Error::other("no folder came from the file server"))?;
        Folder::open(format!("/proc/thread-self/fd/{}", fd.as_raw_fd()))
    }

    /// See [`Request::Flush`]. Call this before a hold, because a hold also pauses the writeback.
    pub fn flush(&self) -> io::Result<Progress> {
        Ok(self.ask(Request::Flush)?.0)
    }

    /// Returns when no change is in progress and the log is flushed. See [`Request::Hold`].
    pub fn hold(&self) -> io::Result<Progress> {
        Ok(self.ask(Request::Hold)?.0)
    }

    /// See [`Request::Cut`].
    pub fn cut(&self, id: CkptId) -> io::Result<Progress> {
        Ok(self.ask(Request::Cut(id))?.0)
    }

    /// Lets changes continue.
    pub fn release(&self) -> io::Result<()> {
        self.ask(Request::Release).map(drop)
    }

    /// Whether the server guards after a cut, if the folder of the guard exists then.
    pub fn can_guard(&self) -> io::Result<bool> {
        self.accepts(Request::CanGuard)
    }

    /// Whether the server has guarded since its start or its last cut.
    pub fn is_guarding(&self) -> io::Result<bool> {
        self.accepts(Request::IsGuarding)
    }

    /// See [`Request::Committed`]. An older server ignores it.
    pub fn committed(&self) -> io::Result<()> {
        self.exchange(Request::Committed).map(drop)
    }

    /// See [`Request::NextChange`]. Also None after an error.
    pub fn next_change(
        &self,
        inode: u64,
        ctime_ns: i64,
        from: u64,
    ) -> Option<std::ops::Range<u64>> {
        let (packet, _) = self.exchange(Request::NextChange(inode, ctime_ns, from)).ok()?;
        serde_json::from_slice(&packet).ok()
    }

    /// See [`Request::IsEdited`]. True after an error, and false from an older server.
    pub fn is_edited(&self, inode: u64, mtime_ns: i64, ctime_ns: i64) -> bool {
        let reply = self.exchange(Request::IsEdited(inode, mtime_ns, ctime_ns));
        reply.ok().is_none_or(|(packet, _)| packet == b"true")
    }

    /// From now on, `sync` and `syncfs` of this thread and its children wait like an fsync.
    #[doc(hidden)]
    pub fn report_sync_calls(&self) -> io::Result<()> {
        // The filter cannot be removed again, so the server must first show that it serves this connection.
        self.ask(Request::Backing)?;
        send_with(&self.0, Request::SyncCalls, Listener::install()?.0.as_fd())
    }

    fn accepts(&self, request: Request) -> io::Result<bool> {
        let is_accepted = Progress::decode(&self.exchange(request)?.0).is_ok();
        // A server that is busy or has ended refuses every request. That is an error, and not an answer.
        if is_accepted { Ok(true) } else { self.ask(Request::Backing).map(|_| false) }
    }

    fn ask(&self, request: Request) -> io::Result<(Progress, Option<OwnedFd>)> {
        let (packet, fd) = self.exchange(request)?;
        Ok((Progress::decode(&packet)?, fd))
    }

    fn exchange(&self, request: Request) -> io::Result<(Vec<u8>, Option<OwnedFd>)> {
        let mut packet = [0; PACKET_BYTES_MAX];
        let received =
            retry_on_intr(|| rustix::net::send(&self.0, &request.encode(), SendFlags::NOSIGNAL))
                .and_then(|_| receive_packet(&self.0, &mut packet));
        let (length, fd) = received.map_err(|error| {
            // A late reply would be mistaken for the reply to the next request.
            let _ = rustix::net::shutdown(&self.0, Shutdown::Both);
            match error {
                rustix::io::Errno::AGAIN => {
                    io::Error::new(ErrorKind::TimedOut, "the file server does not reply")
                }
                error => error.into(),
            }
        })?;
        Ok((packet[..length].to_vec(), fd))
    }
}

/// Sends a request of the follower together with a descriptor. It never blocks.
#[doc(hidden)]
pub fn send_with(server: impl AsFd, request: Request, fd: BorrowedFd<'_>) -> io::Result<()> {
    Ok(send_packet(server, &request.encode(), Some(fd))?)
}

/// It never blocks.
pub(crate) fn send_packet(
    socket: impl AsFd,
    packet: &[u8],
    fd: Option<BorrowedFd<'_>>,
) -> rustix::io::Result<()> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut ancillary = SendAncillaryBuffer::new(&mut space);
    if fd.is_some() {
        ancillary.push(SendAncillaryMessage::ScmRights(fd.as_slice()));
    }
    rustix::net::sendmsg(socket, &[IoSlice::new(packet)], &mut ancillary, NO_WAIT).map(drop)
}

/// Returns the length of the next packet, and the descriptor that has come with it.
pub(crate) fn receive_packet(
    socket: &OwnedFd,
    packet: &mut [u8],
) -> rustix::io::Result<(usize, Option<OwnedFd>)> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut ancillary = RecvAncillaryBuffer::new(&mut space);
    let received = retry_on_intr(|| {
        let into = &mut [IoSliceMut::new(packet)];
        rustix::net::recvmsg(socket, into, &mut ancillary, RecvFlags::CMSG_CLOEXEC)
    })?;

    let fd = ancillary.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut fds) => fds.next(),
        _ => None,
    });
    Ok((received.bytes, fd))
}

fn connect(socket: &Path, flags: SocketFlags) -> io::Result<OwnedFd> {
    let fd = new_socket(flags)?;
    set_socket_timeout(&fd, Timeout::Send, Some(TIMEOUT))?;
    set_socket_timeout(&fd, Timeout::Recv, Some(TIMEOUT))?;
    with_address(socket, |address| retry_on_intr(|| rustix::net::connect(&fd, address)))?;
    Ok(fd)
}

pub(crate) fn new_socket(flags: SocketFlags) -> io::Result<OwnedFd> {
    let flags = flags | SocketFlags::CLOEXEC;
    Ok(rustix::net::socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None)?)
}

/// An address holds 108 bytes. A longer path is reached through a descriptor of its folder.
pub(crate) fn with_address(
    socket: &Path,
    act: impl FnOnce(&SocketAddrUnix) -> rustix::io::Result<()>,
) -> io::Result<()> {
    match (SocketAddrUnix::new(socket), socket.parent().zip(socket.file_name())) {
        (Err(_), Some((parent, name))) => {
            let parent = Folder::open(parent)?;
            Ok(act(&SocketAddrUnix::new(parent.proc_path().join(name))?)?)
        }
        (address, _) => Ok(act(&address?)?),
    }
}

pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("packets hold only numbers and text")
}

/// How the server sends: it never blocks, and a closed connection is an error instead of a signal.
pub(crate) const NO_WAIT: SendFlags = SendFlags::DONTWAIT.union(SendFlags::NOSIGNAL);
/// The maximum size of a packet.
pub const PACKET_BYTES_MAX: usize = 1024;
/// How long a [`Control`] waits for a reply. A hold waits for the change in progress, and so for the disk.
pub const TIMEOUT: Duration = Duration::from_secs(30);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_packets_stay_as_older_servers_know_them() {
        let text = |request: Request| String::from_utf8(request.encode()).unwrap();
        let state = CkptId { epoch: 1, seq: 2 };
        assert_eq!(text(Request::Follow), r#""follow""#);
        assert_eq!(text(Request::Answer { ticket: 7 }), r#"{"answer":{"ticket":7}}"#);
        assert_eq!(text(Request::Cut(state)), r#"{"cut":{"epoch":1,"seq":2}}"#);
        let packet = br#"{"end":{"state":{"epoch":1,"seq":2},"offset":3},
            "ticket":5,"answered":4,"changes":6,"of_a_later_release":0}"#;
        let end = Some(Position { state, offset: 3 });
        let progress = Progress { end, ticket: 5, answered: 4, changes: 6 };
        assert_eq!(Progress::decode(packet).unwrap(), progress);
        assert!(Progress::decode(br#"{"refused":"no"}"#).is_err());
        assert_eq!(Progress::decode(b"").unwrap_err().kind(), ErrorKind::UnexpectedEof);
    }
}
