//! The agents that are connected to a shim. All calls are bounded and non-blocking.
//!
//! Only the same user may connect, and no process of a service, because every connected peer can extend the lease.
//!
//! An agent that does not read is dropped when its buffer is full. An agent that sends invalid data gets an error and is dropped.
//! Neither can delay the shim, since every call here returns at once.

use std::io::{ErrorKind, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::{UnixListener, UnixStream};

use rustix::io::Errno;
use rustix::net::UCred;
use rustix::net::sockopt::socket_peercred;
use rustix::process::{Pid, getpid, getuid, test_kill_process};

use super::frames::{Frames, frame};
use super::shim::NAME;
use super::tree::nearest_ancestor;
use super::wire::{
    Call, FRAME_BYTES_MAX, Message, Notice, Refusal, Reply, Request, VERSION, VERSION_OLDEST,
};

/// The maximum number of agents at once.
pub(crate) const PEERS_MAX: usize = 8;
/// The maximum number of bytes that wait for one agent to read them.
pub(crate) const OUT_BYTES_MAX: usize = 64 * 1024;

/// Names a connection within one shim; never used twice.
pub(crate) type PeerId = u64;

/// The listener and the connections.
#[derive(Debug)]
pub(crate) struct Peers {
    listener: UnixListener,
    list: Vec<Peer>,
    next: PeerId,
}

#[derive(Debug)]
struct Peer {
    id: PeerId,
    stream: UnixStream,
    frames: Frames,
    out: Vec<u8>,
    got_hello: bool,
    subscribed: bool,
    /// The connection is dropped once `out` is written.
    closing: bool,
    broken: bool,
}

impl Peers {
    pub(crate) fn new(listener: UnixListener) -> Self {
        Self { listener, list: Vec::new(), next: 1 }
    }

    pub(crate) fn listener(&self) -> BorrowedFd<'_> {
        self.listener.as_fd()
    }

    /// Each connection, and whether it also wants to write.
    pub(crate) fn sources(&self) -> impl Iterator<Item = (PeerId, BorrowedFd<'_>, bool)> {
        self.list.iter().map(|peer| (peer.id, peer.stream.as_fd(), !peer.out.is_empty()))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Accepts new connections. Other users, services, and agents above the limit are rejected.
    pub(crate) fn accept(&mut self) {
        for stream in accept_all(&self.listener, |_| false) {
            let is_agent = socket_peercred(&stream).is_ok_and(|peer| !is_of_a_service(peer.pid));
            if self.list.len() == PEERS_MAX || !is_agent {
                continue;
            }
            let (id, frames) = (self.next, Frames::new(FRAME_BYTES_MAX));
            self.next += 1;
            let (out, got_hello, subscribed) = (Vec::new(), false, false);
            let (closing, broken) = (false, false);
            self.list.push(Peer {
                id,
                stream,
                frames,
                out,
                got_hello,
                subscribed,
                closing,
                broken,
            });
        }
    }

    /// Reads the calls of this peer. `Hello` is answered here and not returned. Call this when the peer is readable.
    pub(crate) fn read(&mut self, id: PeerId) -> Vec<Call> {
        let Some(peer) = self.list.iter_mut().find(|peer| peer.id == id) else { return Vec::new() };
        let calls = peer.read();
        self.remove_closed();
        calls
    }

    /// Writes the waiting bytes. Call this when the peer is writable.
    pub(crate) fn flush(&mut self, id: PeerId) {
        if let Some(peer) = self.list.iter_mut().find(|peer| peer.id == id) {
            peer.flush();
        }
        self.remove_closed();
    }

    /// Answers one call. Does nothing if the peer is gone.
    pub(crate) fn reply(&mut self, id: PeerId, call: u64, reply: Reply) {
        if let Some(peer) = self.list.iter_mut().find(|peer| peer.id == id) {
            peer.send(&Message::Reply { id: call, reply });
        }
        self.remove_closed();
    }

    pub(crate) fn subscribe(&mut self, id: PeerId) {
        if let Some(peer) = self.list.iter_mut().find(|peer| peer.id == id) {
            peer.subscribed = true;
        }
    }

    /// Sends a notice to the subscriber `id`.
    pub(crate) fn notify_one(&mut self, id: PeerId, notice: Notice) {
        if let Some(peer) = self.list.iter_mut().find(|peer| peer.id == id) {
            peer.send(&Message::Notice(notice));
        }
        self.remove_closed();
    }

    /// Sends a notice to every subscriber.
    pub(crate) fn notify(&mut self, notice: Notice) {
        let message = Message::Notice(notice);
        for peer in self.list.iter_mut().filter(|peer| peer.subscribed) {
            peer.send(&message);
        }
        self.remove_closed();
    }

    /// Whether all waiting bytes were written to every peer.
    pub(crate) fn are_flushed(&self) -> bool {
        self.list.iter().all(|peer| peer.out.is_empty())
    }

    fn remove_closed(&mut self) {
        self.list.retain(|peer| !peer.broken);
    }
}

impl Peer {
    fn read(&mut self) -> Vec<Call> {
        let mut bytes = [0; READ_BYTES];
        match self.stream.read(&mut bytes) {
            Ok(0) => self.broken = true,
            Ok(count) => self.frames.push(&bytes[..count]),
            Err(error) if would_wait(&error) => {}
            Err(_) => self.broken = true,
        }
        let mut calls = Vec::new();
        while !self.broken && !self.closing {
            let body = match self.frames.pop() {
                Ok(Some(body)) => body,
                Ok(None) => break,
                Err(oversized) => {
                    self.reject(0, Refusal::Malformed { what: oversized.to_string() });
                    break;
                }
            };
            calls.extend(self.parse_call(&body));
        }
        calls
    }

    fn parse_call(&mut self, body: &[u8]) -> Option<Call> {
        let call: Call = match serde_json::from_slice(body) {
            Ok(call) => call,
            Err(error) => {
                // The request may come from a newer agent, which must learn that this shim does not know the request.
                let id = serde_json::from_slice::<CallId>(body).map_or(0, |call| call.id);
                let refusal = Refusal::Malformed { what: error.to_string() };
                self.send(&Message::Reply { id, reply: Reply::Refused(refusal) });
                return None;
            }
        };
        match call.request {
            Request::Hello { version } if version < VERSION_OLDEST => {
                let refusal = Refusal::Version { oldest: VERSION_OLDEST, newest: VERSION };
                self.reject(call.id, refusal);
            }
            Request::Hello { version } => {
                self.got_hello = true;
                let reply = Reply::Welcome { version: version.min(VERSION) };
                self.send(&Message::Reply { id: call.id, reply });
            }
            _ if !self.got_hello => self.reject(call.id, Refusal::HelloFirst),
            _ => return Some(call),
        }
        None
    }

    fn reject(&mut self, call: u64, refusal: Refusal) {
        self.send(&Message::Reply { id: call, reply: Reply::Refused(refusal) });
        self.closing = true;
        self.broken |= self.out.is_empty();
    }

    fn send(&mut self, message: &Message) {
        let bytes = frame(message);
        if self.out.len() + bytes.len() > OUT_BYTES_MAX {
            self.broken = true;
            return;
        }
        self.out.extend_from_slice(&bytes);
        self.flush();
    }

    fn flush(&mut self) {
        while !self.out.is_empty() {
            match self.stream.write(&self.out) {
                Ok(count) => drop(self.out.drain(..count)),
                Err(error) if would_wait(&error) => return,
                Err(_) => {
                    self.broken = true;
                    return;
                }
            }
        }
        self.broken |= self.closing;
    }
}

/// The one field of a call that every version has.
#[derive(serde::Deserialize)]
struct CallId {
    id: u64,
}

/// Accepts all waiting connections of the same user, and those that `also` accepts, as non-blocking streams.
pub(crate) fn accept_all(listener: &UnixListener, also: fn(&UCred) -> bool) -> Vec<UnixStream> {
    let mut accepted = Vec::new();
    for _ in 0..ACCEPTED_AT_ONCE_MAX {
        let Ok((stream, _)) = listener.accept() else { break };
        let is_ours =
            socket_peercred(&stream).is_ok_and(|peer| peer.uid == getuid() || also(&peer));
        if is_ours && stream.set_nonblocking(true).is_ok() {
            accepted.push(stream);
        }
    }
    accepted
}

/// Whether a process belongs to a service on this board.
///
/// All processes of a service are descendants of its shim. An agent, its shims and its users have no shim as an
/// ancestor. Or they all have the same one, if the agent itself runs as a service.
pub(crate) fn is_of_a_service(process: Pid) -> bool {
    // The ancestors of a process that has ended are unknown, so it counts as a service. An agent does not exit right
    // after connecting.
    test_kill_process(process) == Err(Errno::SRCH)
        || nearest_ancestor(process, NAME) != nearest_ancestor(getpid(), NAME)
}

/// Whether a process belongs to the service of this process, a shim.
pub(crate) fn is_of_own_service(process: Pid) -> bool {
    nearest_ancestor(process, NAME) == Some(getpid())
}

/// Whether the error is temporary: retry when `poll` reports that the descriptor is ready.
pub(crate) fn would_wait(error: &std::io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted)
}

const READ_BYTES: usize = 4096;
const ACCEPTED_AT_ONCE_MAX: usize = 16;
