//! How connections are opened.
//!
//! A dial succeeds if the other host has power and packets pass in both directions. A host without that
//! process refuses at once. If a NAT keeps the dial out, it uses a relay, if the plan has one. Handshake
//! packets are lost and repeated like any others. If no host answers, the dial fails after [`DIAL_TIMEOUT`].

use hedgerow_core::base::bounded::List;
use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::Input;
use hedgerow_core::trust::ticket::{ADDRESSES_MAX, Address};

use super::World;
use crate::board::{self, Board, Wake};
use crate::faults::Fault;
use crate::plan::DIAL_TIMEOUT;
use crate::queue::{BoardIndex, Due};
use crate::seed::{Purpose, Stream};
use crate::time::{MILLI, Nanos, SECOND};

/// The first packet of a handshake is repeated after this time, then after twice and four times as long.
const RETRY: Nanos = SECOND;
/// How often a dial checks whether a stopped process has continued.
const STOPPED_RETRY: Nanos = 250 * MILLI;
/// Packets of a handshake that must arrive one after the other.
const FLIGHTS: u64 = 3;

/// One dial.
#[derive(Clone, Copy, Debug)]
pub(super) struct Dial {
    from: BoardIndex,
    process: u32,
    peer: NodeId,
    target: Option<BoardIndex>,
    /// The relay that the dial uses, if the last attempt found one.
    via: Option<BoardIndex>,
    deadline: Nanos,
    attempt: u32,
    phase: Phase,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// The next attempt is due.
    Attempt,
    /// No host has this address.
    NoHost,
    /// All packets of the handshake have passed.
    HandshakeDone,
    /// The dial has failed for this reason.
    Failed(&'static str),
    /// The dial has failed, because another node has this address.
    Other,
}

impl World {
    pub(super) fn dial(
        &mut self,
        from: BoardIndex,
        peer: NodeId,
        addresses: &List<Address, ADDRESSES_MAX>,
    ) {
        let boards = self.plan.boards;
        let number = self.dials.len() as u32;
        let now = self.now;
        let state = self.board(from);
        if state.peers.contains_key(&peer) || state.dialling.contains_key(&peer) {
            return;
        }
        state.dialling.insert(peer, number);
        let process = state.process;
        let places: Vec<_> = addresses.iter().filter_map(board::board_at).collect();
        let known = |(board, _): &(BoardIndex, u32)| *board < boards && *board != from;
        let present = |(board, roams): &&(BoardIndex, u32)| {
            known(&(*board, *roams)) && self.boards[usize::from(*board)].roams == *roams
        };
        let target = places.iter().find(present).map(|(board, _)| *board);
        let phase = match target {
            Some(_) => Phase::Attempt,
            // The board that had this address has moved, so no host answers.
            None if places.iter().any(known) => Phase::NoHost,
            None => Phase::Failed("no address that leads anywhere"),
        };
        if phase == Phase::NoHost {
            self.mark_effect(|fault| matches!(fault, Fault::Roam { .. }));
        }
        let deadline = now + DIAL_TIMEOUT;
        self.dials.push(Dial {
            from,
            process,
            peer,
            target,
            via: None,
            deadline,
            attempt: 0,
            phase,
        });
        self.queue.push(now + MILLI / 10, Due::Dial(number));
    }

    pub(super) fn dial_step(&mut self, number: u32) {
        let dial = self.dials[number as usize];
        let dialler = &self.boards[usize::from(dial.from)];
        let is_current = dialler.dialling.get(&dial.peer) == Some(&number);
        if dialler.process != dial.process || dialler.node.is_none() || !is_current {
            return;
        }
        match (dial.phase, dial.target) {
            (Phase::Failed(why), _) => self.dial_failed(dial, why),
            (Phase::Other, target) => {
                self.dial_failed(dial, "somebody else answers there");
                if let Some(target) = target {
                    self.discovered(dial.from, target);
                }
            }
            (Phase::NoHost, _) if self.now < dial.deadline => {
                let takes = dial.deadline - self.now;
                self.dial_ends(number, dial, takes, Phase::NoHost);
            }
            (Phase::NoHost, _) => self.dial_failed(dial, "nobody answered"),
            (_, None) => self.dial_failed(dial, "no address"),
            (_, Some(_)) if self.now >= dial.deadline => self.dial_failed(dial, "nobody answered"),
            (Phase::Attempt, Some(target)) => self.dial_attempt(number, dial, target),
            (Phase::HandshakeDone, Some(target)) => self.handshake_done(number, dial, target),
        }
    }

    fn dial_attempt(&mut self, number: u32, dial: Dial, target: BoardIndex) {
        self.net.on_outbound(self.now, dial.from, target, &mut self.queue);
        if !self.net.nats.lets_dial(self.now, dial.from, target) {
            self.mark_effect(|fault| matches!(fault, Fault::Nat { node, .. } if *node == target));
        }
        let dial = Dial { via: self.relay(dial.from, target), ..dial };
        if dial.via.is_none() && !self.passes(dial.from, target) {
            self.mark_cut_effect_between(dial.from, target);
            return self.dial_later(number, dial, RETRY << dial.attempt.min(3));
        }
        let round_trip = self.net.round_trip(dial.from, target);
        if self.boards[usize::from(target)].node.is_none() {
            return self.dial_ends(number, dial, round_trip, Phase::Failed("connection refused"));
        }
        if self.boards[usize::from(target)].id != dial.peer {
            return self.dial_ends(number, dial, round_trip, Phase::Other);
        }
        if self.net.paused[usize::from(target)] || self.net.paused[usize::from(dial.from)] {
            self.mark_pause_effect(target);
            return self.dial_later(number, dial, STOPPED_RETRY);
        }
        let who = u64::from(dial.from) << 16 | u64::from(target);
        let mut rng = Stream::new(self.plan.seed, Purpose::Dial, who, u64::from(number));
        let mut takes = 0;
        for flight in 0..FLIGHTS {
            for (nth, (from, to)) in (0..).zip(hops(dial.from, dial.via, target)) {
                takes += self.net.one_way(from, to, rng.bits());
                let losses = self.net.losses(&rng, 16 + flight + nth * FLIGHTS);
                takes += (0..losses).map(|nth| RETRY << nth).sum::<Nanos>();
            }
        }
        let takes = takes.min(dial.deadline - self.now);
        self.dial_ends(number, dial, takes, Phase::HandshakeDone);
    }

    fn handshake_done(&mut self, number: u32, dial: Dial, target: BoardIndex) {
        let other = &self.boards[usize::from(target)];
        let is_running = other.node.is_some() && other.id == dial.peer;
        let stopped =
            self.net.paused[usize::from(target)] || self.net.paused[usize::from(dial.from)];
        let passes = match dial.via {
            None => self.passes(dial.from, target),
            Some(via) => self.relays(via, dial.from, target),
        };
        if !passes || !is_running || stopped {
            return self.dial_later(number, dial, RETRY);
        }
        let dialler = self.boards[usize::from(dial.from)].id;
        self.board(dial.from).dialling.remove(&dial.peer);
        for (board, peer) in [(dial.from, target), (target, dial.from)] {
            self.net.on_outbound(self.now, board, dial.via.unwrap_or(peer), &mut self.queue);
        }
        let conn = self.net.connect((dial.from, dialler), (target, dial.peer), dial.via);
        for (end, board) in [(0, dial.from), (1, target)] {
            self.net.end_mut(conn, end).boot = self.boot_id(board);
        }
        self.wake(target, Wake::Attach(conn, 1));
        self.wake(dial.from, Wake::Attach(conn, 0));
    }

    fn dial_later(&mut self, number: u32, dial: Dial, wait: Nanos) {
        let at = (self.now + wait).min(dial.deadline);
        self.dials[number as usize] =
            Dial { attempt: dial.attempt + 1, phase: Phase::Attempt, ..dial };
        self.queue.push(at, Due::Dial(number));
    }

    fn dial_ends(&mut self, number: u32, dial: Dial, takes: Nanos, phase: Phase) {
        self.dials[number as usize] = Dial { phase, ..dial };
        self.queue.push(self.now + takes, Due::Dial(number));
    }

    fn dial_failed(&mut self, dial: Dial, why: &'static str) {
        let state = self.board(dial.from);
        state.dialling.remove(&dial.peer);
        // If the peer has connected meanwhile, its connection answers the dial too.
        if !state.peers.contains_key(&dial.peer) {
            self.wake(dial.from, Wake::DialFailed(dial.peer, why));
        }
    }

    /// A board learns which board has answered instead of the one that it dialled.
    fn discovered(&mut self, by: BoardIndex, answered: BoardIndex) {
        let Board { id: node, roams, .. } = self.boards[usize::from(answered)];
        let address = board::address(answered, roams);
        self.wake(by, Wake::Input(Box::new(Input::Discovered { node, address })));
    }

    /// The relay that a dial uses, if a NAT keeps the dial out and there is a relay.
    fn relay(&self, from: BoardIndex, target: BoardIndex) -> Option<BoardIndex> {
        if self.net.nats.lets_dial(self.now, from, target) {
            return None;
        }
        let mut relays = self.plan.relays.iter().copied();
        relays.find(|relay| self.relays(*relay, from, target))
    }

    /// Whether a board would relay a dial: it runs, it can be dialled, and it is connected to the target.
    fn relays(&self, relay: BoardIndex, from: BoardIndex, target: BoardIndex) -> bool {
        relay != from
            && relay != target
            && self.boards[usize::from(relay)].node.is_some()
            && !self.net.paused[usize::from(relay)]
            && self.passes(from, relay)
            && self.net.joined(relay, target) == Some(None)
    }

    /// Whether a handshake could pass: packets pass in both directions, the host has power, and its NAT, if
    /// any, lets the dial in.
    pub(super) fn passes(&self, a: BoardIndex, b: BoardIndex) -> bool {
        self.net.powered[usize::from(b)]
            && self.net.nats.lets_dial(self.now, a, b)
            && !self.net.conditions.is_clogged(a, b)
            && !self.net.is_cut(a, b)
            && !self.net.is_cut(b, a)
    }
}

/// The hops from one board to another: one, or two over a relay.
fn hops(
    from: BoardIndex,
    via: Option<BoardIndex>,
    to: BoardIndex,
) -> impl Iterator<Item = (BoardIndex, BoardIndex)> {
    let first = (from, via.unwrap_or(to));
    std::iter::once(first).chain(via.map(|via| (via, to)))
}
