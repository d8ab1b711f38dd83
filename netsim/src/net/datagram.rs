//! Datagrams: the second transport on the same links.
//!
//! Distances, jitter and loss are the same as for streams. But a lost datagram stays lost, datagrams do not
//! wait for earlier ones, and nobody is notified about a loss. A message that needs several packets is lost with
//! any of them, as a fragmented UDP datagram is. The random draws have streams of their own for each pair of
//! boards, so datagrams do not change anything else in a run.
//!
//! Losses are independent, or come in bursts: the line of each board is good or bad for exponentially
//! distributed times, and a bad line loses everything (Gilbert, Bell System Technical Journal 39, 1960;
//! Elliott's extension would let some packets pass). A datagram crosses two lines. Over a long time the share
//! of lost datagrams is the same as without bursts.

use std::collections::BTreeMap;

use super::Net;
use crate::distribution;
use crate::queue::{BoardIndex, ConnIndex, Due, Queue};
use crate::seed::{Purpose, Stream};
use crate::time::Nanos;

/// A longer datagram is sent in several packets. This size fits an Ethernet frame with the headers of a tunnel.
const PACKET_BYTES: usize = 1400;

/// The transport for the messages of nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Carrier {
    /// One reliable stream for each connection, as in the real driver.
    #[default]
    Streams,
    /// One datagram for each message, sent once. The handshake still uses the stream, because it is sent once on a
    /// connection and no protocol repeats it.
    Datagrams,
}

/// The state of all datagrams and lines.
#[derive(Debug, Default)]
pub(super) struct Datagrams {
    directions: BTreeMap<(BoardIndex, BoardIndex), Direction>,
    /// Datagrams in transit. Their numbers are used again.
    in_flight: Vec<Option<InFlight>>,
    free: Vec<u32>,
    /// Mean duration of a bad phase of a line. `None`: losses are independent.
    bad_mean: Option<Nanos>,
    lines: BTreeMap<BoardIndex, Line>,
}

/// The line between a board and the middle of the network.
#[derive(Debug)]
struct Line {
    is_bad: bool,
    until: Nanos,
    changes: Stream,
}

/// The path from one board to another.
#[derive(Debug)]
struct Direction {
    sent: u64,
    delay: Stream,
    loss: Stream,
}

#[derive(Debug)]
struct InFlight {
    conn: ConnIndex,
    /// The end that the datagram is sent to.
    end: u8,
    frame: Vec<u8>,
}

impl Net {
    /// The time at which a datagram of `bytes` bytes arrives if it leaves now. `None`: it is lost.
    pub fn datagram(
        &mut self,
        now: Nanos,
        from: BoardIndex,
        to: BoardIndex,
        bytes: usize,
    ) -> Option<Nanos> {
        let seed = self.seed;
        let direction = self.datagrams.directions.entry((from, to)).or_insert_with(|| {
            let who = u64::from(from) << 32 | u64::from(to) << 16;
            // Connections of a pair are counted from 1.
            let stream = |purpose| Stream::new(seed, purpose, who, 0);
            Direction { sent: 0, delay: stream(Purpose::Delay), loss: stream(Purpose::Loss) }
        });
        direction.sent += 1;
        let (nth, delay) = (direction.sent, direction.delay.at(direction.sent));
        let packets = 1 + (bytes.saturating_sub(1) / PACKET_BYTES) as u64;
        let percent = self.loss_percent;
        let lost = match self.datagrams.bad_mean {
            _ if percent == 0 => 0,
            None => {
                let is_lost = |packet: &u64| direction.loss.at(nth << 16 | packet) % 100 < percent;
                (0..packets).filter(is_lost).count() as u64
            }
            Some(mean) => {
                let bad = [from, to].map(|board| self.is_bad(now, board, mean));
                if bad.contains(&true) { packets } else { 0 }
            }
        };
        self.lost += lost;
        (lost == 0).then(|| now + self.one_way(from, to, delay))
    }

    /// Loses datagrams in bursts with the mean length `bad_mean` from now on. `None`: losses are independent.
    pub fn lose_in_bursts(&mut self, bad_mean: Option<Nanos>) {
        self.datagrams.bad_mean = bad_mean;
    }

    fn is_bad(&mut self, now: Nanos, board: BoardIndex, bad_mean: Nanos) -> bool {
        let (seed, percent) = (self.seed, self.loss_percent);
        let line = self.datagrams.lines.entry(board).or_insert_with(|| {
            let changes = Stream::new(seed, Purpose::Bursts, u64::from(board), 0);
            Line { is_bad: true, until: 0, changes }
        });
        while line.until <= now {
            // Both lines of a datagram are good with a probability of (100 - percent) %.
            let good_share = ((100 - percent.min(99)) as f64 / 100.0).sqrt();
            let good_mean = (bad_mean as f64 * good_share / (1.0 - good_share)) as Nanos;
            line.is_bad = !line.is_bad;
            let mean = if line.is_bad { bad_mean } else { good_mean };
            line.until += distribution::exponential(line.changes.bits(), mean).max(1);
        }
        line.is_bad
    }

    /// Sends a frame from an end of a connection as a datagram.
    pub(crate) fn post(
        &mut self,
        now: Nanos,
        conn: ConnIndex,
        end: u8,
        frame: Vec<u8>,
        queue: &mut Queue,
    ) {
        let from = self.end(conn, end).board;
        self.on_outbound(now, from, self.hop(conn, end), queue);
        let mut at = now;
        for (from, to) in self.hops(conn, end) {
            let Some(arrives) = self.datagram(at, from, to, frame.len()) else { return };
            at = arrives;
        }
        let in_flight = InFlight { conn, end: 1 - end, frame };
        let number = match self.datagrams.free.pop() {
            Some(number) => {
                self.datagrams.in_flight[number as usize] = Some(in_flight);
                number
            }
            None => {
                self.datagrams.in_flight.push(Some(in_flight));
                (self.datagrams.in_flight.len() - 1) as u32
            }
        };
        queue.push(at, Due::Datagram(number));
    }

    /// Takes a datagram that has arrived: the connection, the end and the frame. `None`: the path is cut.
    pub(crate) fn take_datagram(
        &mut self,
        now: Nanos,
        number: u32,
    ) -> Option<(ConnIndex, u8, Vec<u8>)> {
        let InFlight { conn, end, frame } = self.datagrams.in_flight[number as usize].take()?;
        self.datagrams.free.push(number);
        let is_dropped = self.is_blocked(conn, 1 - end) || self.nat_blocks(now, conn, 1 - end);
        (!is_dropped).then_some((conn, end, frame))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::distribution::LinkModel;
    use crate::time::MILLI;

    fn arrivals(loss: u64, bytes: usize) -> Vec<Option<Nanos>> {
        let mut net = Net::new(3, LinkModel::Wan, loss, 2);
        (0..1000).map(|n| net.datagram(n * 10 * MILLI, 0, 1, bytes)).collect()
    }

    #[test]
    fn the_given_share_is_lost_and_more_of_long_datagrams() {
        let lost = |bytes| arrivals(20, bytes).iter().filter(|at| at.is_none()).count();
        assert!((170..230).contains(&lost(100)), "{}", lost(100));
        // 1 - 0.8 ^ 3
        assert!((450..530).contains(&lost(3000)), "{}", lost(3000));
    }

    #[test]
    fn bursts_lose_the_same_share_in_groups() {
        let mut net = Net::new(3, LinkModel::Wan, 20, 2);
        net.lose_in_bursts(Some(300 * MILLI));
        let arrives: Vec<bool> =
            (0..200_000).map(|n| net.datagram(n * 10 * MILLI, 0, 1, 100).is_some()).collect();
        let lost = arrives.iter().filter(|arrives| !**arrives).count();
        assert!((36_000..44_000).contains(&lost), "{lost} of 200,000");
        let alone = arrives.windows(3).filter(|three| **three == [true, false, true]).count();
        assert!(alone < lost / 20, "{alone} of {lost} alone");
    }

    #[test]
    fn loss_does_not_delay_other_datagrams() {
        let (lossless, lossy) = (arrivals(0, 100), arrivals(20, 100));
        assert!(lossless.iter().all(Option::is_some));
        assert!(
            lossless
                .iter()
                .zip(&lossy)
                .all(|(lossless, lossy)| lossy.is_none() || lossless == lossy)
        );
        assert!(!lossless.is_sorted(), "a later datagram may overtake an earlier one");
    }
}
