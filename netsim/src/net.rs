//! The simulated network: reliable streams over links that lose packets and can be cut, and datagrams.
//!
//! The control messages of Hedgerow use one connection for each pair of nodes. So a lost packet does not lose a
//! message. The message arrives one retransmission timeout later, and everything behind it waits (head-of-line
//! blocking). A cut holds everything back. After the cut the next retransmission passes, unless one end has closed the
//! connection because it received nothing for [`IDLE_TIMEOUT`]. [`datagram`] is the other transport on the same links.
//!
//! This module moves bytes and knows which boards can reach each other. `driver` decides what a process does
//! with them.

mod conditions;
pub mod datagram;
mod memory;
pub mod nat;
mod relay;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use hedgerow_core::base::id::NodeId;

use self::conditions::LinkConditions;
use self::datagram::Datagrams;
use self::memory::Memory;
use self::nat::Nats;
use crate::distribution::LinkModel;
use crate::faults::CALM_LOSS_PERCENT_MAX;
use crate::queue::{BoardIndex, ConnIndex, Due, Queue};
use crate::seed::{Purpose, Stream};
use crate::time::{MILLI, Nanos, SECOND};

/// An end that receives nothing for this time (and up to three seconds more) closes the connection.
pub const IDLE_TIMEOUT: Nanos = 15 * SECOND;
const IDLE_SPREAD: Nanos = 3 * SECOND;
/// The shortest time until the first retransmission.
const RTO_MIN: Nanos = 200 * MILLI;
/// The longest time between two retransmissions of one segment.
const RTO_MAX: Nanos = 30 * SECOND;
/// Number of bytes in one segment.
const SEGMENT_BYTES: usize = 1200;
/// The most losses of one segment in a row.
const LOSSES_MAX: u64 = 8;

/// The network of one simulation.
#[derive(Debug)]
pub struct Net {
    seed: u64,
    distribution: LinkModel,
    /// Percentage of segments that are lost at present.
    pub loss_percent: u64,
    /// Segments lost so far.
    pub lost: u64,
    boards: usize,
    distance: Vec<Nanos>,
    cuts: Vec<u8>,
    /// For each host, whether it has power.
    pub powered: Vec<bool>,
    /// For each process, whether it is paused.
    pub paused: Vec<bool>,
    conns: Vec<Conn>,
    live: BTreeSet<ConnIndex>,
    conn_counts: BTreeMap<(BoardIndex, BoardIndex), u64>,
    datagrams: Datagrams,
    /// Delays of packets.
    pub(crate) conditions: LinkConditions,
    /// The NATs in front of boards.
    pub(crate) nats: Nats,
    /// Sent frames, for processes that repeat them. Kept only if a fault needs them.
    memory: Option<Memory>,
}

/// One connection. End 0 dialled end 1. Direction i leads from end i to the other end.
#[derive(Debug)]
pub struct Conn {
    /// Both ends.
    pub ends: [End; 2],
    directions: [Direction; 2],
    /// The relay that passes all packets on, if there is one.
    via: Option<BoardIndex>,
    idle: Stream,
    /// True if a middlebox has forgotten the connection, so nothing passes.
    lost: bool,
}

/// One end of a connection.
#[derive(Debug)]
pub struct End {
    /// The board.
    pub board: BoardIndex,
    /// The identity of the process.
    pub node: NodeId,
    /// The boot of the board, as it tells the other end.
    pub(crate) boot: [u8; 16],
    /// True if the process still uses the connection.
    pub open: bool,
    /// True if nothing from the other end can reach this end. `quiet_count` counts the changes of this flag.
    quiet: bool,
    quiet_count: u32,
    /// Frames that wait until the peer is admitted.
    pub parked: Vec<Vec<u8>>,
}

#[derive(Debug)]
struct Direction {
    queue: VecDeque<Segment>,
    /// The first segment cannot pass. Nothing is scheduled until the path is free again.
    held: bool,
    /// The first segment waits in a queue, so it need not be sent again.
    queued: bool,
    clear_at: Nanos,
    sent: u64,
    base: Nanos,
    delay: Stream,
    loss: Stream,
}

#[derive(Debug)]
struct Segment {
    at: Nanos,
    sent: Nanos,
    load: Load,
    /// True if it was lost while the loss was heavy, so that it may arrive long after that time.
    met_heavy_loss: bool,
}

/// The payload of a segment.
#[derive(Debug, PartialEq, Eq)]
pub enum Load {
    /// `kind + body` of one message.
    Frame(Vec<u8>),
    /// The sender has finished and closes.
    Fin,
}

/// The result of a segment that was due.
#[derive(Debug)]
pub enum Arrival {
    /// The segment has arrived.
    Load(Load),
    /// The segment cannot pass.
    Held,
    /// There was no segment.
    Nothing,
}

impl Net {
    /// A network of `boards` boards without cuts.
    pub fn new(seed: u64, distribution: LinkModel, loss_percent: u64, boards: usize) -> Self {
        Self {
            seed,
            distribution,
            loss_percent,
            lost: 0,
            boards,
            distance: (0..boards as u64).map(|board| distribution.distance(seed, board)).collect(),
            cuts: vec![0; boards * boards],
            powered: vec![false; boards],
            paused: vec![false; boards],
            conns: Vec::new(),
            live: BTreeSet::new(),
            conn_counts: BTreeMap::new(),
            datagrams: Datagrams::default(),
            conditions: LinkConditions::ideal(boards),
            nats: Nats::default(),
            memory: None,
        }
    }

    /// Remembers frames from now on, for [`Net::recent`] and [`Net::old`].
    pub fn remember_frames(&mut self) {
        self.memory = Some(Memory::default());
    }

    /// The last frames that one board sent to another, oldest first.
    pub fn recent(&self, from: BoardIndex, to: BoardIndex) -> Vec<Vec<u8>> {
        self.memory.as_ref().map_or_else(Vec::new, |memory| memory.recent((from, to)))
    }

    /// The first frames about terms and epochs that one board sent to another.
    pub fn old(&self, from: BoardIndex, to: BoardIndex) -> Vec<Vec<u8>> {
        self.memory.as_ref().map_or_else(Vec::new, |memory| memory.old((from, to)))
    }

    /// The last `Hello` from one board to another.
    pub fn hello(&self, from: BoardIndex, to: BoardIndex) -> Option<&[u8]> {
        self.memory.as_ref()?.hello((from, to))
    }

    /// Whether packets from one board to another are blocked.
    pub fn is_cut(&self, from: BoardIndex, to: BoardIndex) -> bool {
        self.cuts[usize::from(from) * self.boards + usize::from(to)] > 0
    }

    /// Adds or removes one cut of a direction.
    pub fn cut(&mut self, from: BoardIndex, to: BoardIndex, add: bool) {
        let cut = &mut self.cuts[usize::from(from) * self.boards + usize::from(to)];
        *cut = if add { cut.saturating_add(1) } else { cut.saturating_sub(1) };
    }

    /// The mean round trip between two boards, ns.
    pub fn round_trip(&self, a: BoardIndex, b: BoardIndex) -> Nanos {
        2 * (self.base(a, b) + self.distribution.jitter_mean())
    }

    /// The time that one packet takes, from 64 random bits.
    pub fn one_way(&self, a: BoardIndex, b: BoardIndex, bits: u64) -> Nanos {
        self.base(a, b)
            + self.distribution.jitter(bits)
            + self.conditions.added_delay(a, b, bits >> 20)
    }

    /// How often packet number `nth` is lost before it passes. `loss` supplies the random numbers.
    pub fn losses(&mut self, loss: &Stream, nth: u64) -> u64 {
        if self.loss_percent == 0 {
            return 0;
        }
        let lost = |attempt| loss.at(nth * LOSSES_MAX + attempt) % 100 < self.loss_percent;
        let losses = (0..LOSSES_MAX).take_while(|attempt| lost(*attempt)).count() as u64;
        self.lost += losses;
        losses
    }

    /// Adds a new connection between two processes, which may use a relay.
    pub fn connect(
        &mut self,
        dialler: (BoardIndex, NodeId),
        other: (BoardIndex, NodeId),
        via: Option<BoardIndex>,
    ) -> ConnIndex {
        let count = self.conn_counts.entry((dialler.0, other.0)).or_default();
        *count += 1;
        let which = *count;
        let direction = |from: BoardIndex, to: BoardIndex| {
            let who = u64::from(from) << 32 | u64::from(to) << 16 | u64::from(dialler.0);
            Direction {
                queue: VecDeque::new(),
                held: false,
                queued: false,
                clear_at: 0,
                sent: 0,
                base: match via {
                    None => self.base(from, to),
                    Some(via) => self.length([(from, via), (via, to)].into_iter()),
                },
                delay: Stream::new(self.seed, Purpose::Delay, who, which),
                loss: Stream::new(self.seed, Purpose::Loss, who, which),
            }
        };
        let pair = u64::from(dialler.0) << 16 | u64::from(other.0);
        let end = |(board, node)| End {
            board,
            node,
            boot: [0; 16],
            open: true,
            quiet: false,
            quiet_count: 0,
            parked: Vec::new(),
        };
        let conn = Conn {
            directions: [direction(dialler.0, other.0), direction(other.0, dialler.0)],
            ends: [end(dialler), end(other)],
            via,
            idle: Stream::new(self.seed, Purpose::Idle, pair, which),
            lost: false,
        };
        let index = self.conns.len() as ConnIndex;
        self.conns.push(conn);
        self.live.insert(index);
        index
    }

    /// One end of a connection.
    pub fn end(&self, conn: ConnIndex, end: u8) -> &End {
        &self.conns[conn as usize].ends[usize::from(end)]
    }

    /// One end of a connection, to be changed.
    pub fn end_mut(&mut self, conn: ConnIndex, end: u8) -> &mut End {
        &mut self.conns[conn as usize].ends[usize::from(end)]
    }

    /// Sends from one end. The data arrives after everything that this end sent before.
    pub fn send(&mut self, now: Nanos, conn: ConnIndex, end: u8, load: Load, queue: &mut Queue) {
        let (distribution, loss_percent) = (self.distribution, self.loss_percent);
        let between = (self.end(conn, end).board, self.end(conn, 1 - end).board);
        self.on_outbound(now, between.0, self.hop(conn, end), queue);
        let hops = self.conns[conn as usize].hops(end);
        let directions = &mut self.conns[conn as usize].directions;
        let bytes = match &load {
            Load::Frame(frame) => frame.len(),
            Load::Fin => 0,
        };
        if let (Some(memory), Load::Frame(frame)) = (&mut self.memory, &load) {
            memory.record(between, frame);
        }
        let direction = &mut directions[usize::from(end)];
        direction.sent += 1;
        let mut takes = direction.base;
        let mut arrives = 100;
        for (nth, hop) in (0..).zip(hops) {
            let bits = direction.delay.at(direction.sent + (nth << 40));
            takes += distribution.jitter(bits) + self.conditions.extra(now, hop, bytes, bits >> 20);
            arrives = arrives * (100 - loss_percent.min(100)) / 100;
        }
        let mut met_heavy_loss = false;
        if loss_percent > 0 {
            let rto = RTO_MIN.max(4 * (direction.base + distribution.jitter_mean()));
            let worst = direction.worst_losses(100 - arrives, bytes, &mut self.lost);
            takes += (0..worst).map(|nth| (rto << nth).min(RTO_MAX)).sum::<Nanos>();
            met_heavy_loss = worst > 0 && is_heavy(loss_percent);
        }
        let at = direction.clear_at.max(now + takes);
        direction.clear_at = at;
        if direction.queue.is_empty() {
            queue.push(at, Due::Arrive(conn, end));
        }
        direction.queue.push_back(Segment { at, sent: now, load, met_heavy_loss });
    }

    /// Whether the loss is heavy, or still holds up a connection.
    ///
    /// All retransmissions of a message are drawn when it is sent. So a connection can stall for more than a minute after
    /// the loss has ended.
    pub(crate) fn suffers_from_heavy_loss(&self) -> bool {
        let is_stalled = |direction: &Direction| {
            !direction.held && direction.queue.iter().any(|segment| segment.met_heavy_loss)
        };
        let conns = self.live.iter().map(|conn| &self.conns[*conn as usize]);
        let mut open = conns.filter(|conn| conn.ends.iter().all(|end| end.open));
        is_heavy(self.loss_percent) || open.any(|conn| conn.directions.iter().any(is_stalled))
    }

    /// Number of messages that are in transit from one end.
    pub(crate) fn waiting(&self, conn: ConnIndex, end: u8) -> usize {
        self.conns[conn as usize].directions[usize::from(end)].queue.len()
    }

    /// The first segment of a direction is due.
    pub fn arrive(
        &mut self,
        now: Nanos,
        conn: ConnIndex,
        direction: u8,
        queue: &mut Queue,
    ) -> Arrival {
        let waits = &self.conns[conn as usize].directions[usize::from(direction)];
        if waits.queue.is_empty() || waits.held {
            return Arrival::Nothing;
        }
        let blocked = self.is_blocked(conn, direction) || self.nat_blocks(now, conn, direction);
        let clogged = self.is_clogged(conn);
        let direction_state = &mut self.conns[conn as usize].directions[usize::from(direction)];
        if blocked {
            direction_state.held = true;
            direction_state.queued |= clogged;
            return Arrival::Held;
        }
        let Some(segment) = direction_state.queue.pop_front() else { return Arrival::Nothing };
        if let Some(next) = direction_state.queue.front() {
            queue.push(next.at, Due::Arrive(conn, direction));
        }
        Arrival::Load(segment.load)
    }

    /// The process at this end closes the connection.
    pub fn close(&mut self, now: Nanos, conn: ConnIndex, end: u8, queue: &mut Queue) {
        let connection = &mut self.conns[conn as usize];
        let closing = &mut connection.ends[usize::from(end)];
        closing.open = false;
        closing.parked = Vec::new();
        if connection.ends.iter().all(|end| !end.open) {
            connection
                .directions
                .iter_mut()
                .for_each(|direction| direction.queue = VecDeque::new());
            self.live.remove(&conn);
            return;
        }
        self.update_idle_timers(now, conn, queue);
    }

    /// Drops data that this end has sent and the other end has not received, because the host is gone.
    pub fn forget_held(&mut self, conn: ConnIndex, end: u8) {
        let direction = &mut self.conns[conn as usize].directions[usize::from(end)];
        if direction.held {
            direction.queue.clear();
            direction.held = false;
        }
    }

    /// Open ends of connections on `board`, with the number of the end.
    pub fn ends_of(&self, board: BoardIndex) -> Vec<(ConnIndex, u8)> {
        let mut found = Vec::new();
        for conn in &self.live {
            for (end, at) in (0..).zip(&self.conns[*conn as usize].ends) {
                if at.board == board && at.open {
                    found.push((*conn, end));
                }
            }
        }
        found
    }

    /// Must be called after each change of which boards can reach each other. Releases what can pass again, and records
    /// which ends receive nothing.
    pub fn changed(&mut self, now: Nanos, queue: &mut Queue) {
        let live: Vec<ConnIndex> = self.live.iter().copied().collect();
        for conn in live {
            for direction in 0..2 {
                self.release_if_open(now, conn, direction, queue);
            }
            self.update_idle_timers(now, conn, queue);
        }
    }

    /// Releases the data of one direction, if nothing else holds it back.
    fn release_if_open(&mut self, now: Nanos, conn: ConnIndex, direction: u8, queue: &mut Queue) {
        if !self.is_blocked(conn, direction) {
            self.conns[conn as usize].directions[usize::from(direction)]
                .release(now, conn, direction, queue);
        }
    }

    /// Whether an end has received nothing since its `quiet_count` became `count`.
    pub fn is_idle(&self, conn: ConnIndex, end: u8, count: u32) -> bool {
        let end = self.end(conn, end);
        end.open && end.quiet && end.quiet_count == count
    }

    fn update_idle_timers(&mut self, now: Nanos, conn: ConnIndex, queue: &mut Queue) {
        let dead = self.is_blocked(conn, 0) || self.is_blocked(conn, 1);
        let Conn { ends, idle, via, .. } = &mut self.conns[conn as usize];
        let stopped = ends.iter().any(|end| !end.open || self.paused[usize::from(end.board)])
            || via.is_some_and(|via| self.paused[usize::from(via)]);
        for (number, end) in (0..).zip(ends) {
            let quiet = dead || stopped;
            if quiet == end.quiet {
                continue;
            }
            end.quiet = quiet;
            end.quiet_count += 1;
            if quiet && end.open {
                let at = now + IDLE_TIMEOUT + idle.below(IDLE_SPREAD);
                queue.push(at, Due::Idle(conn, number, end.quiet_count));
            }
        }
    }

    fn is_blocked(&self, conn: ConnIndex, direction: u8) -> bool {
        let conn = &self.conns[conn as usize];
        conn.lost
            || conn.hops(direction).any(|(from, to)| {
                self.is_cut(from, to)
                    || self.conditions.is_clogged(from, to)
                    || !self.powered[usize::from(to)]
            })
            || conn.via.is_some_and(|via| self.paused[usize::from(via)])
    }

    fn is_clogged(&self, conn: ConnIndex) -> bool {
        let mut hops = self.conns[conn as usize].hops(0);
        hops.any(|(a, b)| self.conditions.is_clogged(a, b))
    }

    /// A middlebox forgets a connection. Nothing crosses it any more, and neither end is notified.
    pub fn lose(&mut self, now: Nanos, conn: ConnIndex, queue: &mut Queue) {
        self.conns[conn as usize].lost = true;
        self.update_idle_timers(now, conn, queue);
    }

    /// Whether a middlebox has forgotten a connection.
    pub fn is_lost(&self, conn: ConnIndex) -> bool {
        self.conns[conn as usize].lost
    }

    fn base(&self, a: BoardIndex, b: BoardIndex) -> Nanos {
        self.distance[usize::from(a)] + self.distance[usize::from(b)]
    }
}

fn is_heavy(loss_percent: u64) -> bool {
    loss_percent > u64::from(CALM_LOSS_PERCENT_MAX)
}

impl Direction {
    /// The highest number of losses among the segments of the next message.
    fn worst_losses(&self, percent: u64, bytes: usize, lost: &mut u64) -> u64 {
        let segments = 1 + (bytes / SEGMENT_BYTES) as u64;
        let mut worst = 0;
        for segment in 0..segments {
            let first = (self.sent << 16) | (segment * LOSSES_MAX);
            let is_lost = |attempt: &u64| self.loss.at(first + attempt) % 100 < percent;
            let losses = (0..LOSSES_MAX).take_while(is_lost).count() as u64;
            *lost += losses;
            worst = worst.max(losses);
        }
        worst
    }

    /// The path is free again. The next retransmission of the first segment passes, and everything that waits
    /// behind it follows.
    fn release(&mut self, now: Nanos, conn: ConnIndex, number: u8, queue: &mut Queue) {
        if !self.held {
            return;
        }
        self.held = false;
        let queued = std::mem::take(&mut self.queued);
        let Some(first) = self.queue.front() else { return };
        let mut wait = RTO_MIN.max(4 * self.base);
        let mut attempt = first.sent + wait;
        while attempt < now {
            wait = (2 * wait).min(RTO_MAX);
            attempt += wait;
        }
        if queued {
            attempt = now;
        }
        let at = attempt + self.base;
        for segment in &mut self.queue {
            segment.at = segment.at.max(at);
        }
        self.clear_at = self.clear_at.max(at);
        queue.push(at, Due::Arrive(conn, number));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes() -> [(BoardIndex, NodeId); 2] {
        [0, 1].map(|board| (board, hedgerow_core::base::id::PublicKey([board as u8; 32])))
    }

    fn net(loss: u64) -> (Net, ConnIndex, Queue) {
        let mut net = Net::new(3, LinkModel::Wan, loss, 2);
        net.powered = vec![true; 2];
        let [a, b] = nodes();
        let conn = net.connect(a, b, None);
        (net, conn, Queue::default())
    }

    /// Delivers everything until `end`, as pairs of time and message.
    fn arrivals(net: &mut Net, queue: &mut Queue, end: Nanos) -> Vec<(Nanos, u8)> {
        let mut seen = Vec::new();
        while let Some((at, due)) = queue.pop(end) {
            let Due::Arrive(conn, direction) = due else { continue };
            if let Arrival::Load(Load::Frame(frame)) = net.arrive(at, conn, direction, queue) {
                seen.push((at, frame[0]));
            }
        }
        seen
    }

    #[test]
    fn loss_delays_and_never_reorders_nor_drops() {
        let (mut net, conn, mut queue) = net(20);
        for n in 0..200 {
            net.send(u64::from(n) * 10 * MILLI, conn, 0, Load::Frame(vec![n]), &mut queue);
        }
        let seen = arrivals(&mut net, &mut queue, Nanos::MAX);
        assert!(seen.iter().map(|(_, n)| *n).eq(0..200));
        assert!(seen.is_sorted_by_key(|(at, _)| *at));
        assert!(net.lost > 20, "{} lost", net.lost);
        let late = seen.iter().filter(|(at, n)| at - u64::from(*n) * 10 * MILLI > RTO_MIN).count();
        assert!(late > 20, "{late} late");
    }

    #[test]
    fn heavy_loss_counts_until_its_last_retransmission_has_arrived() {
        for (percent, is_heavy) in [(40, true), (5, false)] {
            let (mut net, conn, mut queue) = net(percent);
            for n in 0..200 {
                net.send(0, conn, 0, Load::Frame(vec![n]), &mut queue);
            }
            assert!(net.lost > 0);
            net.loss_percent = 0;
            assert_eq!(net.suffers_from_heavy_loss(), is_heavy, "{percent} %");

            arrivals(&mut net, &mut queue, Nanos::MAX);
            assert!(!net.suffers_from_heavy_loss());
        }
    }

    #[test]
    fn a_cut_holds_messages_back_and_a_retransmission_delivers_them_after_it_heals() {
        let (mut net, conn, mut queue) = net(0);
        net.cut(0, 1, true);
        net.changed(0, &mut queue);
        net.send(0, conn, 0, Load::Frame(vec![1]), &mut queue);
        net.send(MILLI, conn, 0, Load::Frame(vec![2]), &mut queue);
        net.send(MILLI, conn, 1, Load::Frame(vec![3]), &mut queue);
        let seen = arrivals(&mut net, &mut queue, 5 * SECOND);
        assert_eq!(
            seen.iter().map(|(_, n)| *n).collect::<Vec<_>>(),
            [3],
            "the other direction is open"
        );
        net.cut(0, 1, false);
        net.changed(5 * SECOND, &mut queue);
        let seen = arrivals(&mut net, &mut queue, 12 * SECOND);
        assert_eq!(seen.iter().map(|(_, n)| *n).collect::<Vec<_>>(), [1, 2]);
        assert!(seen[0].0 > 5 * SECOND + net.base(0, 1));
    }

    #[test]
    fn an_end_that_hears_again_in_time_is_not_idle() {
        let (mut net, conn, mut queue) = net(0);
        let idle = |net: &Net, queue: &mut Queue, end| {
            let mut ends = Vec::new();
            while let Some((at, due)) = queue.pop(end) {
                if let Due::Idle(conn, end, count) = due
                    && net.is_idle(conn, end, count)
                {
                    ends.push((at / SECOND, end));
                }
            }
            ends
        };
        net.paused[1] = true;
        net.changed(0, &mut queue);
        net.paused[1] = false;
        net.changed(14 * SECOND, &mut queue);
        assert_eq!(idle(&net, &mut queue, 30 * SECOND), []);
        net.powered[1] = false;
        net.changed(30 * SECOND, &mut queue);
        let both = idle(&net, &mut queue, 60 * SECOND);
        assert_eq!(both.len(), 2, "{conn}: {both:?}");
        assert!(both.iter().all(|(at, _)| (45..=48).contains(at)), "{both:?}");
    }
}
