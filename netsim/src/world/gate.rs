//! The connections of one process to its peers, and which messages they may carry.
//!
//! The rules are those of the real driver's admission gate. Several connections to one peer count as one: `Connected`
//! comes with the first, `Disconnected` with the last. Messages use the newest connection after admission, and the
//! oldest one before it. Until the node has admitted a peer, only `Hello` and `Refused` pass. Other frames that arrive
//! wait, and other messages that are sent are dropped. A connection that is not admitted within [`HELLO_TIMEOUT`] is
//! closed. Before a connection is closed, it sends the waiting data for at most [`FLUSH_TIMEOUT`].

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::Input;
use hedgerow_core::wire::{self, FrameError, Message};

use super::World;
use super::rogue::LATER_KIND;
use crate::board::{self, Peer, Wake};
use crate::net::Load;
use crate::net::datagram::Carrier;
use crate::queue::{BoardIndex, ConnIndex, Due};
use crate::time::{MILLI, Nanos, SECOND};

/// How long a connection may stay open without admission.
const HELLO_TIMEOUT: Nanos = 10 * SECOND;
/// How long a closing connection waits until the other side has read all data.
const FLUSH_TIMEOUT: Nanos = 300 * MILLI;
/// The most connections to one peer.
const CONNS_PER_PEER_MAX: usize = 4;
/// The most frames that wait to be sent to one peer. More are dropped.
const FRAMES_WAITING_MAX: usize = 1024;
/// Kinds of message that pass before admission: `Hello` and `Refused`.
pub(super) const HELLO_KINDS: [u16; 2] = [1, 2];
/// Kinds of message that are sent only once on a connection, so no protocol repeats them.
const HANDSHAKE_KINDS: [u16; 3] = [1, 2, 3];

impl World {
    pub(super) fn send(&mut self, board: BoardIndex, to: &NodeId, is_hello: bool, frame: Vec<u8>) {
        self.messages += 1;
        self.bytes += frame.len() as u64;
        let Some(peer) = self.boards[usize::from(board)].peers.get(to) else { return };
        if peer.leaving || !(is_hello || peer.admitted) {
            return;
        }
        let Some((conn, end)) = peer.conns.first().copied() else { return };
        self.mark_delay_effect(board, self.net.end(conn, 1 - end).board);
        let needs_stream = frame.first_chunk::<2>().is_some_and(|kind| is_handshake(*kind));
        if self.plan.carrier == Carrier::Datagrams && !needs_stream {
            return self.net.post(self.now, conn, end, frame, &mut self.queue);
        }
        if self.net.waiting(conn, end) >= FRAMES_WAITING_MAX {
            return;
        }
        self.net.send(self.now, conn, end, Load::Frame(frame), &mut self.queue);
    }

    /// A datagram arrives. If its connection is gone, nothing happens.
    pub(super) fn datagram(&mut self, number: u32) {
        let Some((conn, end, frame)) = self.net.take_datagram(self.now, number) else { return };
        let receiver = self.net.end(conn, end);
        if receiver.open {
            self.wake(receiver.board, Wake::Frame(conn, end, frame));
        }
    }

    pub(super) fn frame(&mut self, board: BoardIndex, conn: ConnIndex, end: u8, frame: Vec<u8>) {
        let from = self.net.end(conn, 1 - end).node;
        let Some(peer) = self.boards[usize::from(board)].peers.get(&from) else { return };
        if peer.leaving || !self.net.end(conn, end).open {
            return;
        }
        let kind = frame.first_chunk::<2>().map(|kind| u16::from_le_bytes(*kind));
        if !peer.admitted && kind.is_none_or(|kind| !HELLO_KINDS.contains(&kind)) {
            self.net.end_mut(conn, end).parked.push(frame);
            return;
        }
        match wire::decode(&frame) {
            // Wire version 1 does not know this kind, and skips it.
            Ok(Message::News(_)) if self.boards[usize::from(board)].is_older => {}
            Ok(message) => self.receive(board, Input::Received { from, message }, &frame),
            Err(FrameError::Unknown(_)) => {}
            Err(error) if kind.is_some_and(|kind| kind >= LATER_KIND) => {
                let text = format!("a message of a later version is reported as: {error}");
                self.report_violation("later-kinds-are-skipped", Some(board), text);
            }
            Err(error) => self.deliver(board, Input::Garbled { from, what: error.to_string() }),
        }
    }

    /// Admits a peer. The frames that waited are handled next.
    pub(super) fn admit(&mut self, board: BoardIndex, peer: &NodeId) {
        let state = &mut self.boards[usize::from(board)];
        let Some(known) = state.peers.get_mut(peer) else { return };
        known.admitted = true;
        state.is_member = true;
        for (conn, end) in known.conns.iter().rev() {
            let parked = std::mem::take(&mut self.net.end_mut(*conn, *end).parked);
            // The waiting frames come before all later ones on this connection.
            for frame in parked.into_iter().rev() {
                state.inbox.push_front(Wake::Frame(*conn, *end, frame));
            }
        }
    }

    pub(super) fn attach(&mut self, board: BoardIndex, conn: ConnIndex, end: u8) {
        if !self.net.end(conn, end).open {
            return;
        }
        self.separate_rival(board, conn, end);
        let other = self.net.end(conn, 1 - end);
        let roams = self.boards[usize::from(other.board)].roams;
        let (node, address) = (other.node, board::address(other.board, roams));
        let state = self.board(board);
        state.dialling.remove(&node);
        let known = state.peers.entry(node).or_default();
        if known.leaving || known.conns.len() >= CONNS_PER_PEER_MAX {
            self.send_fin(conn, end);
            self.net.close(self.now, conn, end, &mut self.queue);
            return;
        }
        // A peer that restarted connects again while its old connection still looks alive. Before admission,
        // the connection that carried the `Hello` stays the first.
        let place = if known.admitted { 0 } else { known.conns.len() };
        known.conns.insert(place, (conn, end));
        let is_first = known.conns.len() == 1;
        self.queue.push(self.now + HELLO_TIMEOUT, Due::Late(conn, end));
        if is_first {
            self.deliver(board, Input::Connected { peer: node, address });
        }
    }

    /// The transport at this end considers the connection closed.
    pub(super) fn detach(&mut self, conn: ConnIndex, end: u8, why: &'static str) {
        if self.net.end(conn, end).open {
            let board = self.net.end(conn, end).board;
            self.wake(board, Wake::Detach(conn, end, why));
        }
    }

    pub(super) fn detached(
        &mut self,
        board: BoardIndex,
        conn: ConnIndex,
        end: u8,
        why: &'static str,
    ) {
        if !self.net.end(conn, end).open {
            return;
        }
        self.net.close(self.now, conn, end, &mut self.queue);
        let node = self.net.end(conn, 1 - end).node;
        let state = &mut self.boards[usize::from(board)];
        let Some(peer) = state.peers.get_mut(&node) else { return };
        let Some(place) = peer.conns.iter().position(|known| *known == (conn, end)) else { return };
        peer.conns.remove(place);
        if peer.conns.is_empty() {
            state.peers.remove(&node);
            self.deliver(board, Input::Disconnected { peer: node, why: why.to_owned() });
        } else if place == 0 && peer.admitted {
            // Use the newest connection again.
            peer.conns.sort_unstable_by(|a, b| b.cmp(a));
        } else if place == 0 {
            // It is unknown whether the `Hello` arrived, so all connections are closed, and a new attempt
            // follows.
            for (conn, end) in peer.conns.clone() {
                self.send_fin(conn, end);
                self.detach(conn, end, "the connection that the hello went over closed");
            }
        }
    }

    pub(super) fn hang_up(&mut self, board: BoardIndex, node: NodeId) {
        let state = &mut self.boards[usize::from(board)];
        if state.dialling.remove(&node).is_some() && !state.peers.contains_key(&node) {
            state.inbox.push_back(Wake::DialFailed(node, "given up"));
        }
        let Some(Peer { leaving, conns, .. }) = state.peers.get_mut(&node) else { return };
        *leaving = true;
        for (conn, end) in conns.clone() {
            self.net.end_mut(conn, end).parked.clear();
            self.send_fin(conn, end);
            self.queue.push(self.now + FLUSH_TIMEOUT, Due::Close(conn, end));
        }
    }

    /// Sends the end of the stream after all waiting data.
    pub(super) fn send_fin(&mut self, conn: ConnIndex, end: u8) {
        self.net.send(self.now, conn, end, Load::Fin, &mut self.queue);
    }

    pub(super) fn hello_timeout(&mut self, conn: ConnIndex, end: u8) {
        let at = self.net.end(conn, end);
        if !at.open {
            return;
        }
        let node = self.net.end(conn, 1 - end).node;
        let peer = self.boards[usize::from(at.board)].peers.get(&node);
        if peer.is_some_and(|peer| !peer.admitted) {
            self.send_fin(conn, end);
            self.detach(conn, end, "it was not let in in time");
        }
    }
}

/// Whether a message of this kind needs a reliable stream, even if the others use datagrams.
fn is_handshake(kind: [u8; 2]) -> bool {
    HANDSHAKE_KINDS.contains(&u16::from_le_bytes(kind))
}
