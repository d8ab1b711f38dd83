//! Tells two boards with one key apart (rule `duplicate-key-refused`).
//!
//! A copy of a card has the key and the journal of the original, but another boot. A member talks to one boot of a key, the
//! *holder*. Another boot, a *rival*, is either the same board after a reboot, or a second board. If the holder still
//! answers, there are two. This module has the state and the decisions; `node/clones.rs` sends the messages.

use core::time::Duration;
use std::collections::BTreeMap;

use crate::base::id::NodeId;
use crate::base::machine::{Time, Timeout};
use crate::base::promises::{Preset, promised};
use crate::state::links::PEERS_MAX;
use crate::trust::clones::{Boot, Sighting};

/// The most clones that one board remembers.
pub const TWINS_MAX: usize = 64;
/// The time between two reports of a clone.
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// A clone is named for this long after its last report. One report may be lost.
const NAMED_FOR: Duration = Duration::from_secs(25);
/// Boards whose first links are less than this apart have started together.
const TOGETHER: Duration = Duration::from_secs(1);

/// The name in release 0.1.0.
#[doc(hidden)]
pub type Twins = DuplicateKeys;

/// Which boot holds each key, and which clones are known.
#[derive(Debug, Default)]
pub struct DuplicateKeys {
    holders: BTreeMap<NodeId, Holder>,
    /// The rival of each key that waits for the answer of the holder, and since when. Only linked holders are asked.
    rivals: BTreeMap<NodeId, (Boot, Time)>,
    /// Until when each clone is named.
    clones: BTreeMap<Sighting, Time>,
}

#[derive(Clone, Copy, Debug)]
struct Holder {
    boot: Boot,
    heard: Time,
}

impl DuplicateKeys {
    /// A peer has passed `hello` with this boot.
    pub(crate) fn on_admitted(&mut self, peer: NodeId, boot: Option<Boot>, now: Time) {
        self.holders.remove(&peer);
        if self.holders.len() >= PEERS_MAX {
            let oldest = self.holders.values().map(|it| it.heard).min();
            self.holders.retain(|_, it| Some(it.heard) > oldest);
        }
        self.holders.extend(boot.map(|boot| (peer, Holder { boot, heard: now })));
    }

    /// A message of an admitted peer has come.
    pub(crate) fn on_heard(&mut self, peer: &NodeId, now: Time) {
        if let Some(holder) = self.holders.get_mut(peer) {
            holder.heard = now;
        }
    }

    /// Whether a promise to another boot with this key may still bind this board (rule `promises-bind-to-boot`).
    pub(crate) fn is_taken(&self, key: &NodeId, boot: Boot, preset: &Preset, now: Time) -> bool {
        let is_other = self.holders.get(key).is_some_and(|holder| holder.boot != boot);
        is_other && now < self.free_at(key, preset)
    }

    /// Each promise answers a message, so all have ended one lease after the last message.
    fn free_at(&self, key: &NodeId, preset: &Preset) -> Time {
        self.holders.get(key).map_or(Time::default(), |it| it.heard + promised(preset.lease))
    }

    /// The holder of `key` is asked about this rival.
    pub(crate) fn on_rival(&mut self, key: NodeId, rival: Boot, now: Time) {
        self.rivals.insert(key, (rival, now));
    }

    /// The rival that waits for the holder of `key`.
    pub(crate) fn rival(&self, key: &NodeId) -> Option<Boot> {
        self.rivals.get(key).map(|(boot, _)| *boot)
    }

    /// Ends the wait for the holder of `key`. Returns whether a rival has waited.
    pub(crate) fn end_wait(&mut self, key: &NodeId) -> bool {
        self.rivals.remove(key).is_some()
    }

    /// When each holder that was asked counts as gone.
    pub(crate) fn deadlines(&self, preset: &Preset) -> impl Iterator<Item = (NodeId, Time)> {
        self.rivals.iter().map(move |(key, (_, asked))| {
            (*key, self.free_at(key, preset).max(*asked + preset.heartbeat))
        })
    }

    /// A clone has reported. Returns whether it is new.
    pub(crate) fn on_report(&mut self, clone: Sighting, now: Time) -> bool {
        let fits = self.clones.len() < TWINS_MAX || self.clones.contains_key(&clone);
        fits && self.clones.insert(clone, now + NAMED_FOR).is_none()
    }

    /// The clones that still report.
    pub(crate) fn clones(&mut self, now: Time) -> Vec<Sighting> {
        self.clones.retain(|_, until| now < *until);
        self.clones.keys().cloned().collect()
    }

    pub(crate) fn poll_timeout(&self, preset: &Preset) -> Option<Timeout> {
        let all = self.deadlines(preset).map(|(_, at)| at).chain(self.clones.values().copied());
        all.min().map(|at| Timeout { at, reason: "clones" })
    }
}

/// Whether this board is the clone, given the boot of each board and the age of its oldest link (rule
/// `longer-linked-stays`).
///
/// Of two boards that start together, the lower boot stays. The two margins overlap, so that no error of measurement lets
/// both stay. Within the overlap, the first board that is told stops, and then proves nothing against the other one.
pub(crate) fn is_clone(own: (Boot, Option<Duration>), other: (Boot, Duration)) -> bool {
    match own {
        (_, None) => true,
        (boot, Some(linked)) if boot < other.0 => linked + TOGETHER < other.1,
        (_, Some(linked)) => linked < other.1.saturating_add(TOGETHER * 2),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_board_with_the_older_link_stays_and_never_both() {
        let clones = |one_ms, two_ms| {
            let [one, two] = [one_ms, two_ms].map(Duration::from_millis);
            let (low, high) = ([1; 16], [2; 16]);
            (is_clone((low, Some(one)), (high, two)), is_clone((high, Some(two)), (low, one)))
        };
        assert_eq!(clones(9_000, 10), (false, true));
        assert_eq!(clones(10, 9_000), (true, false));
        assert_eq!((clones(10, 20), clones(20, 10)), ((false, true), (false, true)));
        assert!((0..9_000).all(|ms| clones(4_000, ms) != (false, false)));
    }
}
