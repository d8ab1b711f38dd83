//! Finds two boards that use one key (rule `duplicate-key-refused`).
//!
//! A copy of a board's SD card or data folder makes two boards with one identity. Both can prove that identity, nobody
//! can tell which board is the original, and a message to one board may reach the other. So both are refused with the
//! reason, until only one of them has connected for a while.
//!
//! One process sends over one connection at a time, and its messages arrive in order. So the numbers of its
//! probes rise, and start at one when it begins to observe a member again. If the numbers fall to other values
//! repeatedly, two processes send them. (A full queue may lose messages, but that happens rarely.)
//!
//! While both are refused, they send no probes. Their signed records then show the difference: records of two boards
//! alternate, and those of one board only get newer.

use core::time::Duration;
use std::collections::BTreeMap;

use crate::base::id::{Digest16, Incarnation, NodeId};
use crate::base::machine::Time;
use crate::base::signed::Signed;
use crate::trust::record::NodeRecord;

/// If a peer's probe numbers fall this often within [`DECREASES_WITHIN`], two boards send them.
const DECREASES: u32 = 5;
/// The time in which the falls are counted. Messages that a full queue loses cause fewer falls.
const DECREASES_WITHIN: Duration = Duration::from_secs(30);
/// The first numbers of a peer that begins again do not count as a fall, since the very first probe may be
/// lost with its old connection. A board that crashes repeatedly has one probe a second, so it falls to
/// `n` about once in `n` seconds. With numbers above this one, it hardly reaches [`DECREASES`] within
/// [`DECREASES_WITHIN`]. Limit: a copy that crashes as often is noticed only when it stays up.
const RESTART_SEQ_MAX: u64 = DECREASES_WITHIN.as_secs() / DECREASES as u64;
/// Both boards are refused until only one of them has connected for this long.
pub(super) const REFUSED_FOR: Duration = Duration::from_secs(40);
/// The most refused identities. If there are more, the refusal that would end first is dropped.
pub const TWINS_MAX: usize = 64;

/// The name in release 0.1.0.
#[doc(hidden)]
pub type Twins = DuplicateKeys;

/// Peers whose key two boards may use.
#[derive(Debug, Default)]
pub struct DuplicateKeys {
    /// The probe numbers of peers with a link.
    histories: BTreeMap<NodeId, ProbeHistory>,
    refused: BTreeMap<NodeId, Refused>,
}

/// The numbers of one peer's probes.
#[derive(Clone, Copy, Debug)]
struct ProbeHistory {
    last: u64,
    falls: u32,
    since: Time,
}

/// An identity that two boards use.
#[derive(Clone, Copy, Debug)]
struct Refused {
    until: Time,
    newest: Incarnation,
    last: Option<Digest16>,
}

impl DuplicateKeys {
    /// There is a link to a peer. There may have been one before.
    pub(super) fn begins(&mut self, peer: NodeId, now: Time) {
        self.histories.entry(peer).or_insert(ProbeHistory { last: 0, falls: 0, since: now });
    }

    /// The last connection to a peer was closed.
    pub(super) fn ends(&mut self, peer: &NodeId) {
        self.histories.remove(peer);
    }

    /// A probe of a peer came. Returns whether two boards use the peer's key.
    pub(super) fn on_probe(&mut self, peer: NodeId, seq: u64, now: Time) -> bool {
        let Some(history) = self.histories.get_mut(&peer) else { return false };
        let falls = RESTART_SEQ_MAX < seq && seq <= history.last;
        history.last = seq;
        if !falls {
            return false;
        }
        if now.since(history.since) > DECREASES_WITHIN {
            (history.falls, history.since) = (0, now);
        }
        history.falls += 1;
        history.falls >= DECREASES
    }

    /// Refuses `peer` from now on, because two boards use its key.
    pub(super) fn refuse(&mut self, peer: NodeId, now: Time) {
        if self.refused.len() >= TWINS_MAX && !self.refused.contains_key(&peer) {
            let first = self.refused.iter().min_by_key(|(_, refused)| refused.until);
            if let Some(first) = first.map(|(node, _)| *node) {
                self.refused.remove(&first);
            }
        }
        let refused =
            Refused { until: now + REFUSED_FOR, newest: Incarnation::default(), last: None };
        self.refused.insert(peer, refused);
    }

    /// Whether to refuse a peer that says hello with this record, because a second board may still use its
    /// key.
    pub(super) fn refuses(
        &mut self,
        peer: &NodeId,
        record: &Signed<NodeRecord>,
        now: Time,
    ) -> bool {
        let Some(refused) = self.refused.get_mut(peer) else { return false };
        if now >= refused.until {
            self.refused.remove(peer);
            return false;
        }
        let Ok(incarnation) = record.peek().map(|record| record.incarnation) else { return true };
        let digest = record.digest();
        let other = refused.last.replace(digest).is_some_and(|last| last != digest);
        if other && incarnation <= refused.newest {
            refused.until = now + REFUSED_FOR;
        }
        refused.newest = refused.newest.max(incarnation);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parts::call_context::samples::board;
    use crate::trust::myself::OwnIdentity;

    fn at(seconds: u64) -> Time {
        Time(seconds * 1_000_000_000)
    }

    /// The second in which the peer is found to be two boards. The probes are pairs of second and number.
    fn found(probes: impl IntoIterator<Item = (u64, u64)>) -> Option<u64> {
        let (mut duplicate_keys, peer) = (DuplicateKeys::default(), board(1, |_| ()).id());
        duplicate_keys.begins(peer, at(0));
        let mut is_duplicate =
            |(second, seq): &(u64, u64)| duplicate_keys.on_probe(peer, *seq, at(*second));
        probes.into_iter().find(|probe| is_duplicate(probe)).map(|(second, _)| second)
    }

    #[test]
    fn probe_numbers_that_fall_again_and_again_are_those_of_two_boards() {
        let old_and_new = (1..60).flat_map(|second| [(second, 500 + second), (second, second)]);
        assert_eq!(found(old_and_new), Some(11));
        let started_together = (1..60).flat_map(|second| [(second, second), (second, second)]);
        assert_eq!(found(started_together), Some(11));
    }

    #[test]
    fn a_peer_that_begins_again_now_and_then_is_one_board() {
        assert_eq!(found((1..600).map(|second| (second, second))), None);
        let restarting = (1..600).map(|second| (second, 1 + second % 10));
        assert_eq!(found(restarting), None);
        let out_of_a_queue = (1..600).map(|number| (9, 1 + number % 10));
        assert_eq!(found(out_of_a_queue), None);
        let mut duplicate_keys = DuplicateKeys::default();
        let peer = board(1, |_| ()).id();
        let found = (0..100).any(|second| {
            // A crash loop: each process says hello on its own connection.
            duplicate_keys.begins(peer, at(second));
            duplicate_keys.on_probe(peer, 1, at(second))
                || duplicate_keys.on_probe(peer, 2, at(second))
        });
        assert!(!found);
        let found = (100..200).any(|second| {
            // Occasionally the first probes of a process are lost with its old connection.
            duplicate_keys.begins(peer, at(second));
            let lost = second % 4;
            (1 + lost..4).any(|number| duplicate_keys.on_probe(peer, number, at(second)))
        });
        assert!(!found);
        duplicate_keys.ends(&peer);
        assert!(
            (0..10).all(|_| !duplicate_keys.on_probe(peer, 2, at(100))),
            "the peer has no link"
        );
    }

    #[test]
    fn two_boards_that_say_hello_again_and_again_are_found_too() {
        let mut duplicate_keys = DuplicateKeys::default();
        let peer = board(1, |_| ()).id();
        let found = (1..60).find(|second| {
            duplicate_keys.begins(peer, at(*second));
            duplicate_keys.on_probe(peer, 500 + second, at(*second))
                || duplicate_keys.on_probe(peer, *second, at(*second))
        });
        assert_eq!(found, Some(11));
    }

    /// That board, after this many changes of its record.
    fn with_record(changes: u64, host: &str) -> OwnIdentity {
        let mut one = board(1, |config| {
            config.board.host = crate::base::bounded::Text::capped(host);
        });
        one.on_reserved(Incarnation(1_000));
        one.rise_above(Incarnation(changes)).expect("it is reserved");
        one
    }

    #[test]
    fn both_boards_are_refused_until_only_one_has_come_for_a_while() {
        let (mut duplicate_keys, peer) = (DuplicateKeys::default(), with_record(1, "a").id());
        let mut refuses = |second, record: &OwnIdentity| {
            if second == 0 {
                duplicate_keys.refuse(peer, at(0));
            }
            duplicate_keys.refuses(&peer, record.signed(), at(second))
        };
        let (one, other) = (with_record(5, "a"), with_record(5, "b"));
        for second in (0..300).step_by(20) {
            assert!(refuses(second, &one) && refuses(second + 10, &other), "{second}");
        }
        // The other board last connected at 290 s.
        assert!(refuses(300, &one) && refuses(339, &one));
        assert!(!refuses(340, &one));
        assert!(!refuses(341, &other), "the refusal is forgotten");
    }

    #[test]
    fn records_that_only_get_newer_are_those_of_one_board() {
        let (mut duplicate_keys, peer) = (DuplicateKeys::default(), with_record(1, "a").id());
        duplicate_keys.refuse(peer, at(0));
        for second in 0..40 {
            assert!(duplicate_keys.refuses(
                &peer,
                with_record(second + 1, "a").signed(),
                at(second)
            ));
        }
        assert!(!duplicate_keys.refuses(&peer, with_record(99, "a").signed(), at(40)));
    }

    #[test]
    fn if_too_many_are_refused_the_one_that_is_free_first_is_forgotten() {
        let mut duplicate_keys = DuplicateKeys::default();
        let boards: Vec<OwnIdentity> = (0..=TWINS_MAX as u8).map(|nr| board(nr, |_| ())).collect();
        for (second, board) in (0..).zip(&boards) {
            duplicate_keys.refuse(board.id(), at(second));
        }
        let refused = |b: &&OwnIdentity| duplicate_keys.refused.contains_key(&b.id());
        assert_eq!(boards.iter().filter(refused).count(), TWINS_MAX);
        assert!(!refused(&&boards[0]));
    }
}
