//! Connections over a relay: if a NAT lets no dial in, a board that both ends can reach passes the packets
//! on.
//!
//! A relayed packet takes the time of both hops and [`RELAY_DELAY`], and can be lost on both. It waits while a hop
//! is cut or the relay's process is paused. When that process ends, the connection ends too. A direct
//! connection never replaces it, as measurements behind symmetric NATs showed.
//!
//! The relay accepts a dial if the target has any live connection to it at that moment. The relayed
//! connection continues even if that connection ends later.

use super::{Conn, Net};
use crate::queue::{BoardIndex, ConnIndex};
use crate::time::{MILLI, Nanos};

/// The time that a relay adds to both hops. rust-libp2p took less than a millisecond in measurements.
pub(crate) const RELAY_DELAY: Nanos = MILLI;

impl Conn {
    /// The hops of one direction: one, or two over a relay.
    pub(super) fn hops(
        &self,
        direction: u8,
    ) -> impl Iterator<Item = (BoardIndex, BoardIndex)> + use<> {
        let (from, to) =
            (self.ends[usize::from(direction)].board, self.ends[usize::from(1 - direction)].board);
        let first = (from, self.via.unwrap_or(to));
        std::iter::once(first).chain(self.via.map(|via| (via, to)))
    }
}

impl Net {
    /// The board that an end exchanges its packets with: the other end, or the relay.
    pub(crate) fn hop(&self, conn: ConnIndex, end: u8) -> BoardIndex {
        let conn = &self.conns[conn as usize];
        conn.via.unwrap_or(conn.ends[usize::from(1 - end)].board)
    }

    /// The hops of one direction.
    pub(crate) fn hops(&self, conn: ConnIndex, direction: u8) -> Vec<(BoardIndex, BoardIndex)> {
        self.conns[conn as usize].hops(direction).collect()
    }

    /// The mean time that a packet takes over these hops, ns.
    pub(super) fn length(&self, mut hops: impl Iterator<Item = (BoardIndex, BoardIndex)>) -> Nanos {
        let first = hops.next().map_or(0, |(from, to)| self.base(from, to));
        first + hops.map(|(from, to)| self.base(from, to) + RELAY_DELAY).sum::<Nanos>()
    }

    /// Connections that this board relays.
    pub(crate) fn relayed_by(&self, board: BoardIndex) -> Vec<ConnIndex> {
        let relays = |conn: &ConnIndex| self.conns[*conn as usize].via == Some(board);
        self.live.iter().copied().filter(relays).collect()
    }

    /// Whether two boards have a connection over which packets pass in both directions. The inner value is
    /// the relay, if there is one.
    pub(crate) fn joined(&self, a: BoardIndex, b: BoardIndex) -> Option<Option<BoardIndex>> {
        let joins = |conn: &&ConnIndex| {
            let ends = &self.conns[**conn as usize].ends;
            let boards = [ends[0].board, ends[1].board];
            (boards == [a, b] || boards == [b, a])
                && ends.iter().all(|end| end.open)
                && (0..2).all(|direction| !self.is_blocked(**conn, direction))
        };
        let newest = self.live.iter().rev().find(joins)?;
        Some(self.conns[*newest as usize].via)
    }

    /// Whether states cannot be copied between two boards at present. A copy takes the path of their
    /// connection. Without any NAT, a new connection opens at once.
    pub(crate) fn is_copy_blocked(&self, a: BoardIndex, b: BoardIndex) -> bool {
        if !self.nats.has_any() {
            return self.is_cut(a, b) || self.is_cut(b, a) || self.conditions.is_clogged(a, b);
        }
        self.joined(a, b).is_none()
    }

    /// The time that one packet of a copy takes, from 64 random bits.
    pub(crate) fn one_way_by_relay(&self, a: BoardIndex, b: BoardIndex, bits: u64) -> Nanos {
        let via = if self.nats.has_any() { self.joined(a, b).flatten() } else { None };
        match via {
            None => self.one_way(a, b, bits),
            Some(via) => {
                self.one_way(a, via, bits)
                    + self.one_way(via, b, bits.rotate_left(32))
                    + RELAY_DELAY
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::distribution::LinkModel;
    use crate::net::{Arrival, Load};
    use crate::queue::{Due, Queue};

    const RELAY: BoardIndex = 2;

    fn net(via: Option<BoardIndex>, loss: u64) -> (Net, ConnIndex, Queue) {
        let mut net = Net::new(3, LinkModel::Wan, loss, 3);
        net.powered = vec![true; 3];
        let node = |board| (board, hedgerow_core::base::id::PublicKey([board as u8; 32]));
        let conn = net.connect(node(0), node(1), via);
        (net, conn, Queue::default())
    }

    /// The time at which one frame from board 0 arrives at board 1. `None`: it does not.
    fn arrives(net: &mut Net, conn: ConnIndex, queue: &mut Queue, now: Nanos) -> Option<Nanos> {
        net.send(now, conn, 0, Load::Frame(vec![1]), queue);
        while let Some((at, due)) = queue.pop(now + 5_000 * MILLI) {
            let Due::Arrive(conn, direction) = due else { continue };
            if let Arrival::Load(_) = net.arrive(at, conn, direction, queue) {
                return Some(at);
            }
        }
        None
    }

    #[test]
    fn a_relayed_frame_takes_both_hops_and_a_millisecond() {
        let (mut net, conn, mut queue) = net(Some(RELAY), 0);
        let least = net.base(0, RELAY) + net.base(RELAY, 1) + MILLI;
        assert_eq!(net.length(net.conns[conn as usize].hops(0)), least);
        let takes = arrives(&mut net, conn, &mut queue, 0).unwrap();
        assert!((least..least + 20 * MILLI).contains(&takes), "{takes} of {least}");
        net.conditions.delay(RELAY, 1, 500 * MILLI);
        let later = arrives(&mut net, conn, &mut queue, 1000 * MILLI).unwrap();
        assert!(later > 1500 * MILLI, "{later}");
    }

    #[test]
    fn only_cuts_of_a_hop_and_a_paused_relay_hold_relayed_frames_back() {
        let hold: [fn(&mut Net); 4] = [
            |net| net.cut(0, RELAY, true),
            |net| net.cut(RELAY, 1, true),
            |net| net.paused[usize::from(RELAY)] = true,
            |net| net.powered[usize::from(RELAY)] = false,
        ];
        for hold in hold {
            let (mut net, conn, mut queue) = net(Some(RELAY), 0);
            hold(&mut net);
            assert_eq!(arrives(&mut net, conn, &mut queue, 0), None);
            assert_eq!(net.joined(0, 1), None);
        }
        let (mut net, conn, mut queue) = net(Some(RELAY), 0);
        net.cut(0, 1, true);
        net.cut(1, RELAY, true);
        assert!(arrives(&mut net, conn, &mut queue, 0).is_some());
    }

    #[test]
    fn relayed_frames_can_be_lost_on_both_hops() {
        let lost = |via| {
            let (mut net, conn, mut queue) = net(via, 20);
            (0..2000).for_each(|n| {
                net.send(n * MILLI, conn, 0, Load::Frame(vec![1]), &mut queue);
            });
            net.lost
        };
        let (direct, relayed) = (lost(None), lost(Some(RELAY)));
        // Mean number of losses for each message: 0.2 / 0.8 and 0.36 / 0.64.
        assert!((420..580).contains(&direct) && (1000..1250).contains(&relayed), "{relayed}");
    }

    #[test]
    fn a_relay_knows_its_relayed_connections() {
        let (net, conn, _) = net(Some(RELAY), 0);
        assert_eq!(net.relayed_by(RELAY), [conn]);
        assert_eq!((net.relayed_by(1), net.joined(1, 0)), (Vec::new(), Some(Some(RELAY))));
    }
}
