//! NATs in front of boards, in the terms of RFC 4787.
//!
//! A packet that a board sends maps the board's port to an external port, and keeps this mapping alive.
//! Packets that come in do not (REQ-6 lets a NAT choose). A packet comes in only through a live mapping, and
//! only if the filter lets its sender in. Each board has a NAT of its own.
//!
//! This models QUIC as libp2p uses it: one socket for all peers and for listening. QUIC sends a keep-alive
//! every `KEEP_ALIVE`, and libp2p does not let a connection migrate. So when a mapping has ended and the
//! board sends again, its packets have another external port. The other side does not recognise them, and the
//! connection is dead without a message to either end. (TCP would be milder: data from a new port is answered
//! with a reset.) Other boards are assumed to learn the new port soon, as if it were gossiped. So a dial
//! fails because of mapping and filter, and not because of an old port.
//!
//! A dial also makes a mapping, whether it passes or not. So if two boards behind port-restricted NATs dial
//! each other, the second dial passes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Net;
use crate::queue::{BoardIndex, ConnIndex, Queue};
use crate::time::{Nanos, SECOND};

/// The longest time between two packets on an open connection, while the processes at its ends run.
pub(crate) const KEEP_ALIVE: Nanos = 4 * SECOND;
/// How long a mapping lasts without a packet outward, unless the fault sets another time. It is the least
/// that RFC 4787 (REQ-5) requires. Many devices use 30 s.
pub const EXPIRES: Nanos = 120 * SECOND;

/// How the NAT chooses the external port.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Mapping {
    /// One port for all peers.
    #[default]
    EndpointIndependent,
    /// Another port for each peer (address and port dependent).
    Symmetric,
}

/// Which packets the NAT lets in.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Filter {
    /// Packets from all senders, while there is a mapping.
    Open,
    /// Only packets from boards that this board has sent to while the mapping lived.
    #[default]
    PortRestricted,
}

/// The behaviour of a NAT.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Kind {
    pub mapping: Mapping,
    pub filter: Filter,
    /// A mapping ends when no packet has left through it for this time, ns.
    pub expires: Nanos,
}

/// All NATs.
#[derive(Debug, Default)]
pub(crate) struct Nats(BTreeMap<BoardIndex, Nat>);

#[derive(Debug)]
struct Nat {
    kind: Kind,
    /// For each peer, the time when the board last sent to it.
    sent: BTreeMap<BoardIndex, Nanos>,
    /// The NAT has held a packet back, or a mapping has ended.
    had_effect: bool,
}

/// The effect of an outbound packet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Outward {
    /// The packet keeps a mapping alive.
    Refreshes,
    /// The packet opens the filter for answers, and creates a mapping if there was none.
    Opens,
    /// The packet replaces an expired mapping: for this peer, or (`None`) for all peers.
    Moves(Option<BoardIndex>),
}

impl Nat {
    fn is_fresh(&self, now: Nanos, at: Nanos) -> bool {
        now.saturating_sub(at) <= self.kind.expires
    }

    fn has_mapping(&self, now: Nanos) -> bool {
        self.sent.values().any(|at| self.is_fresh(now, *at))
    }

    fn has_sent(&self, now: Nanos, to: BoardIndex) -> bool {
        self.sent.get(&to).is_some_and(|at| self.is_fresh(now, *at))
    }

    fn outward(&mut self, now: Nanos, to: BoardIndex) -> Outward {
        let effect = match self.kind.mapping {
            _ if self.has_sent(now, to) => Outward::Refreshes,
            Mapping::Symmetric if self.sent.contains_key(&to) => Outward::Moves(Some(to)),
            Mapping::EndpointIndependent if !self.sent.is_empty() && !self.has_mapping(now) => {
                self.sent.clear();
                Outward::Moves(None)
            }
            _ => Outward::Opens,
        };
        self.sent.insert(to, now);
        effect
    }

    fn lets_in(&self, now: Nanos, from: BoardIndex) -> bool {
        match (self.kind.mapping, self.kind.filter) {
            (Mapping::EndpointIndependent, Filter::Open) => self.has_mapping(now),
            // No other board knows the port.
            _ => self.has_sent(now, from),
        }
    }
}

impl Nats {
    /// Puts a NAT in front of a board that talks to these peers, or changes the behaviour of its NAT. Returns
    /// true if the NAT is new.
    pub(crate) fn put(
        &mut self,
        now: Nanos,
        board: BoardIndex,
        kind: Kind,
        peers: &[BoardIndex],
    ) -> bool {
        if let Some(nat) = self.0.get_mut(&board) {
            nat.kind = kind;
            return false;
        }
        let sent = peers.iter().map(|peer| (*peer, now)).collect();
        self.0.insert(board, Nat { kind, sent, had_effect: false });
        true
    }

    /// Whether any board is behind a NAT.
    pub(super) fn has_any(&self) -> bool {
        !self.0.is_empty()
    }

    /// Removes the NAT of a board.
    pub(crate) fn remove(&mut self, board: BoardIndex) {
        self.0.remove(&board);
    }

    /// Whether the NAT has had an effect since the last call.
    pub(crate) fn take_had_effect(&mut self, board: BoardIndex) -> bool {
        self.0.get_mut(&board).is_some_and(|nat| std::mem::take(&mut nat.had_effect))
    }

    /// Whether a packet of an existing connection comes in.
    pub(super) fn lets_in(&self, now: Nanos, from: BoardIndex, to: BoardIndex) -> bool {
        self.0.get(&to).is_none_or(|nat| nat.lets_in(now, from))
    }

    /// Whether the first packet of a dial comes in. It goes to the port that all boards know, or to the port
    /// that `to` last used, and must come from a port that `to` has sent to.
    pub(crate) fn lets_dial(&self, now: Nanos, from: BoardIndex, to: BoardIndex) -> bool {
        let Some(nat) = self.0.get(&to) else { return true };
        let dialler = self.0.get(&from).map(|nat| (nat.kind.mapping, nat.kind.filter));
        let fits = match (nat.kind.mapping, nat.kind.filter, dialler) {
            (Mapping::EndpointIndependent, Filter::Open, _) => true,
            // The packet comes from a port that `to` has never sent to.
            (_, _, Some((Mapping::Symmetric, _))) => false,
            // If the dialling board's NAT held the packets of `to` back, the board has not seen their port.
            (Mapping::Symmetric, _, Some((_, Filter::PortRestricted))) => false,
            _ => true,
        };
        fits && nat.lets_in(now, from)
    }
}

impl Net {
    /// A packet leaves a board. This updates the mappings of the board's NAT, if it has one.
    pub(crate) fn on_outbound(
        &mut self,
        now: Nanos,
        from: BoardIndex,
        to: BoardIndex,
        queue: &mut Queue,
    ) {
        let Some(nat) = self.nats.0.get_mut(&from) else { return };
        let effect = nat.outward(now, to);
        nat.had_effect |= matches!(effect, Outward::Moves(_));
        let ends = match effect {
            Outward::Refreshes => return,
            Outward::Opens | Outward::Moves(_) => self.ends_of(from),
        };
        for (conn, end) in ends {
            let peer = self.hop(conn, end);
            match effect {
                Outward::Opens if peer == to => self.release_if_open(now, conn, 1 - end, queue),
                Outward::Moves(only) if only.is_none_or(|only| peer == only) => {
                    self.lose(now, conn, queue);
                }
                _ => {}
            }
        }
    }

    /// Whether the receiver's NAT holds back the packets of a connection. If so, the NAT counts as effective.
    pub(super) fn nat_blocks(&mut self, now: Nanos, conn: ConnIndex, direction: u8) -> bool {
        let (from, to) = (self.hop(conn, 1 - direction), self.end(conn, 1 - direction).board);
        let nat_blocks = !self.nats.lets_in(now, from, to);
        if nat_blocks && let Some(nat) = self.nats.0.get_mut(&to) {
            nat.had_effect = true;
        }
        nat_blocks
    }

    /// A process sends its keep-alives.
    pub(crate) fn keep_alive(&mut self, now: Nanos, board: BoardIndex, queue: &mut Queue) {
        for (conn, end) in self.ends_of(board) {
            let to = self.hop(conn, end);
            self.on_outbound(now, board, to, queue);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::distribution::LinkModel;
    use crate::net::{Arrival, Load};
    use crate::queue::Due;

    const HOME: BoardIndex = 0;
    const TTL: Nanos = 30 * SECOND;

    fn cone(filter: Filter) -> Kind {
        Kind { mapping: Mapping::EndpointIndependent, filter, expires: TTL }
    }

    fn symmetric() -> Kind {
        Kind { mapping: Mapping::Symmetric, ..cone(Filter::PortRestricted) }
    }

    fn net(nats: &[(BoardIndex, Kind)]) -> (Net, Queue) {
        let mut net = Net::new(3, LinkModel::Wan, 0, 4);
        net.powered = vec![true; 4];
        for (board, kind) in nats {
            assert!(net.nats.put(0, *board, *kind, &[]));
        }
        (net, Queue::default())
    }

    fn connect(net: &mut Net, a: BoardIndex, b: BoardIndex) -> ConnIndex {
        let node = |board| (board, hedgerow_core::base::id::PublicKey([board as u8; 32]));
        net.connect(node(a), node(b), None)
    }

    /// The messages that arrive at `HOME` until `end`.
    fn arrivals(net: &mut Net, queue: &mut Queue, end: Nanos) -> Vec<u8> {
        let mut seen = Vec::new();
        while let Some((at, due)) = queue.pop(end) {
            let Due::Arrive(conn, direction) = due else { continue };
            if let Arrival::Load(Load::Frame(frame)) = net.arrive(at, conn, direction, queue) {
                seen.extend(frame);
            }
        }
        seen
    }

    #[test]
    fn the_filter_lets_in_dials_from_recent_peers() {
        let (mut net, mut queue) = net(&[(HOME, cone(Filter::PortRestricted))]);
        assert!(!net.nats.lets_dial(0, 1, HOME) && net.nats.lets_dial(0, HOME, 1));
        net.on_outbound(0, HOME, 1, &mut queue);
        assert!(net.nats.lets_dial(TTL, 1, HOME) && !net.nats.lets_dial(TTL, 2, HOME));
        assert!(!net.nats.lets_dial(TTL + 1, 1, HOME));
        net.nats.put(0, HOME, cone(Filter::Open), &[]);
        assert!(
            net.nats.lets_dial(TTL, 2, HOME),
            "every board can use the mapping that another peer made"
        );
        assert!(!net.nats.lets_dial(TTL + 1, 2, HOME));
        net.nats.remove(HOME);
        assert!(net.nats.lets_dial(TTL + 1, 2, HOME));
    }

    #[test]
    fn two_boards_that_dial_each_other_connect_unless_one_nat_is_symmetric() {
        let (port, open) = (cone(Filter::PortRestricted), cone(Filter::Open));
        let dials = |a, b| {
            let (mut net, mut queue) = net(&[(0, a), (1, b)]);
            net.on_outbound(0, 0, 1, &mut queue);
            net.on_outbound(0, 1, 0, &mut queue);
            (net.nats.lets_dial(1, 0, 1), net.nats.lets_dial(1, 1, 0))
        };
        assert_eq!(dials(port, port), (true, true));
        assert_eq!(dials(port, symmetric()), (false, false));
        assert_eq!(dials(symmetric(), symmetric()), (false, false));
        assert_eq!(
            dials(open, symmetric()),
            (true, true),
            "the board has seen the port of the packets"
        );
    }

    #[test]
    fn packets_inward_wait_for_a_packet_outward() {
        let (mut net, mut queue) = net(&[(HOME, cone(Filter::PortRestricted))]);
        let conn = connect(&mut net, HOME, 1);
        net.send(0, conn, 0, Load::Frame(vec![1]), &mut queue);
        // Packets to other peers keep the mapping alive.
        net.on_outbound(TTL, HOME, 2, &mut queue);
        net.send(TTL + SECOND, conn, 1, Load::Frame(vec![2]), &mut queue);
        assert_eq!(arrivals(&mut net, &mut queue, TTL + 10 * SECOND), [1]);
        assert!(net.nats.take_had_effect(HOME) && !net.nats.take_had_effect(HOME));
        net.send(TTL + 10 * SECOND, conn, 0, Load::Frame(vec![3]), &mut queue);
        assert!(!net.is_lost(conn));
        let seen = arrivals(&mut net, &mut queue, 2 * TTL);
        assert_eq!(seen, [3, 2], "the retransmission passes");
    }

    #[test]
    fn a_new_mapping_has_another_port_and_old_connections_are_dead() {
        let (mut net, mut queue) = net(&[(HOME, cone(Filter::Open))]);
        let [first, second] = [1, 2].map(|peer| connect(&mut net, HOME, peer));
        let others = connect(&mut net, 1, 2);
        net.on_outbound(0, HOME, 1, &mut queue);
        net.on_outbound(0, HOME, 2, &mut queue);
        net.send(TTL + 1, first, 0, Load::Frame(vec![1]), &mut queue);
        assert!(net.is_lost(first) && net.is_lost(second) && !net.is_lost(others));
        assert!(net.nats.take_had_effect(HOME));
        assert!(arrivals(&mut net, &mut queue, 2 * TTL).is_empty());
    }

    #[test]
    fn a_symmetric_nat_gives_each_peer_a_port_that_expires_by_itself() {
        let (mut net, mut queue) = net(&[(HOME, symmetric())]);
        let [first, second] = [1, 2].map(|peer| connect(&mut net, HOME, peer));
        net.on_outbound(0, HOME, 1, &mut queue);
        net.on_outbound(0, HOME, 2, &mut queue);
        net.on_outbound(TTL, HOME, 2, &mut queue);
        net.on_outbound(TTL + 1, HOME, 1, &mut queue);
        assert!(net.is_lost(first) && !net.is_lost(second));
    }

    #[test]
    fn keep_alives_keep_a_mapping() {
        let (mut net, mut queue) = net(&[(HOME, cone(Filter::PortRestricted))]);
        let conn = connect(&mut net, HOME, 1);
        net.on_outbound(0, HOME, 1, &mut queue);
        for second in (4..=120).step_by(4) {
            net.keep_alive(second * SECOND, HOME, &mut queue);
        }
        net.send(123 * SECOND, conn, 1, Load::Frame(vec![1]), &mut queue);
        assert_eq!(arrivals(&mut net, &mut queue, 130 * SECOND), [1]);
    }
}
