//! The messages that one target has received, and those that are due. This module does no input or output.
//!
//! Two ledgers merge entry by entry, and the later entry wins. So boards agree, in whatever order they merge. After a
//! network partition, the problems that either side has reported are reported as resolved.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

/// The maximum number of open problems of a target. Further problems are reported when others are resolved.
const OPEN_MAX: usize = 512;
/// The maximum number of resolved problems that are kept.
const RESOLVED_MAX: usize = 64;
/// The longest code or subject, bytes.
pub(super) const WORD_BYTES_MAX: usize = 96;
/// A problem that recurs within this time counts as flapping.
const FLAP_SECONDS: u64 = 3600;
/// Each flap doubles the time for which a problem must be absent to count as resolved. This limits the number of
/// doublings.
const FLAPS_MAX: u8 = 6;

/// The code and the subject of a problem.
pub(super) type Key = (String, String);

/// The last message about a problem. The order of the fields decides which of two entries wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(super) struct Entry {
    /// The number of the message. It is higher than all that its sender knew.
    number: u64,
    /// True: the problem is open. False: it is resolved.
    pub(super) is_wrong: bool,
    flaps: u8,
    /// Unix seconds.
    at: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(from = "Vec<(Key, Entry)>", into = "Vec<(Key, Entry)>")]
pub(super) struct Ledger(BTreeMap<Key, Entry>);

/// Tracks for how long the current problems have differed from the ledger.
#[derive(Debug, Default)]
pub(super) struct Timers {
    /// The first and the last time at which each problem was there.
    seen: BTreeMap<Key, (Instant, Instant)>,
    /// Since when each reported problem has been absent.
    gone: BTreeMap<Key, Instant>,
}

impl Ledger {
    pub(super) fn merge(&mut self, entries: impl IntoIterator<Item = (Key, Entry)>) {
        let fits = |(code, subject): &Key| code.len().max(subject.len()) <= WORD_BYTES_MAX;
        for (key, new) in entries.into_iter().filter(|(key, _)| fits(key)) {
            self.0.entry(key).and_modify(|old| *old = new.max(*old)).or_insert(new);
        }
        for (is_wrong, max) in [(true, OPEN_MAX), (false, RESOLVED_MAX)] {
            let alike = self.0.iter().filter(|(_, it)| it.is_wrong == is_wrong);
            let mut alike: Vec<(Entry, Key)> = alike.map(|(key, it)| (*it, key.clone())).collect();
            alike.sort();
            for (_, key) in &alike[..alike.len().saturating_sub(max)] {
                self.0.remove(key);
            }
        }
    }

    /// The problems that the target considers open.
    pub(super) fn open_problems(&self) -> impl Iterator<Item = &Key> {
        self.0.iter().filter(|(_, it)| it.is_wrong).map(|(key, _)| key)
    }

    /// Equal ledgers have the same digest.
    pub(super) fn digest(&self) -> String {
        blake3::hash(&serde_json::to_vec(self).unwrap_or_default()).to_hex()[..12].to_owned()
    }

    /// The entries that switch each of these problems from open to resolved, or the reverse.
    pub(super) fn toggled(&self, keys: Vec<Key>, unix: u64) -> Vec<(Key, Entry)> {
        let number = self.0.values().map(|it| it.number).max().unwrap_or(0).saturating_add(1);
        let toggle = |key: Key| {
            let (is_wrong, flaps) = match self.0.get(&key) {
                Some(old) if old.is_wrong => (false, old.flaps),
                Some(old) if unix.abs_diff(old.at) < FLAP_SECONDS => {
                    (true, old.flaps.saturating_add(1).min(FLAPS_MAX))
                }
                _ => (true, 0),
            };
            (key, Entry { number, is_wrong, flaps, at: unix })
        };
        keys.into_iter().map(toggle).collect()
    }
}

impl From<Vec<(Key, Entry)>> for Ledger {
    fn from(entries: Vec<(Key, Entry)>) -> Self {
        let mut ledger = Self::default();
        ledger.merge(entries);
        ledger
    }
}

impl From<Ledger> for Vec<(Key, Entry)> {
    fn from(ledger: Ledger) -> Self {
        ledger.0.into_iter().collect()
    }
}

impl Timers {
    /// Records the present problems, and returns those that must now be reported as open or resolved. `is_unknown`:
    /// this board cannot tell whether a problem is resolved.
    pub(super) fn due(
        &mut self,
        ledger: &Ledger,
        present: &BTreeSet<Key>,
        is_unknown: impl Fn(&Key) -> bool,
        (now, after): (Instant, Duration),
    ) -> Vec<Key> {
        // A short gap does not hide a problem that is there most of the time.
        self.seen.retain(|key, (_, last)| present.contains(key) || now - *last < after / 3);
        for key in present {
            self.seen.entry(key.clone()).or_insert((now, now)).1 = now;
        }
        let gone = ledger.open_problems().filter(|key| !present.contains(key) && !is_unknown(key));
        self.gone = gone.map(|key| (key.clone(), *self.gone.get(key).unwrap_or(&now))).collect();

        let begun = present.iter().filter(|key| ledger.0.get(*key).is_none_or(|it| !it.is_wrong));
        let begun = begun.take(OPEN_MAX.saturating_sub(ledger.open_problems().count()));
        let begun = begun.map(|key| (key, now - self.seen[key].0, after));
        let resolved = self.gone.iter().map(|(key, since)| {
            (key, now - *since, after * (1 << ledger.0[key].flaps.min(FLAPS_MAX)))
        });
        let changes: Vec<(&Key, Duration, Duration)> = begun.chain(resolved).collect();
        if !changes.iter().any(|(_, elapsed, needed)| elapsed >= needed) {
            return Vec::new();
        }
        // The effects of one cause begin within some seconds. Changes that are almost due therefore join this message.
        let batch =
            changes.into_iter().filter(|(_, elapsed, needed)| *elapsed + after / 2 >= *needed);
        batch.map(|(key, ..)| key.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(subject: &str) -> Key {
        ("board-down".to_owned(), subject.to_owned())
    }

    /// The messages of an hour in which `present` gives the problems of each second.
    fn sent_messages(present: impl Fn(u64) -> Vec<&'static str>) -> Vec<String> {
        let (begun, mut ledger, mut timers) =
            (Instant::now(), Ledger::default(), Timers::default());
        let mut all = Vec::new();
        for second in 0..3600 {
            let present = present(second).into_iter().map(key).collect();
            let time = (begun + Duration::from_secs(second), Duration::from_secs(30));
            let entries = ledger.toggled(timers.due(&ledger, &present, |_| false, time), second);
            let word = |(key, it): &(Key, Entry)| {
                format!(" {}{}", if it.is_wrong { '+' } else { '-' }, key.1)
            };
            let words: String = entries.iter().map(word).collect();
            all.extend((!words.is_empty()).then(|| format!("{second}{words}")));
            ledger.merge(entries);
        }
        all
    }

    #[test]
    fn a_brief_problem_is_ignored_and_related_problems_share_a_message() {
        let messages = sent_messages(|second| match second {
            0..20 => vec!["crash"],
            100..110 => vec!["a"],
            110..500 => vec!["a", "b"],
            _ => vec![],
        });
        assert_eq!(messages, ["130 +a +b", "530 -a -b"]);
    }

    #[test]
    fn a_problem_that_flaps_stays_open() {
        let messages = sent_messages(|second| if second % 200 < 100 { vec!["a"] } else { vec![] });
        assert_eq!(messages, ["30 +a", "130 -a", "230 +a", "360 -a", "430 +a"]);
    }

    #[test]
    fn the_parts_of_a_split_mesh_agree_afterwards() {
        let mut left = Ledger::default();
        left.merge(left.toggled(vec![key("old")], 0));
        let mut right = left.clone();
        left.merge(left.toggled(vec![key("old"), key("b")], 1));
        right.merge(right.toggled(vec![key("a")], 1));
        let before = left.clone();
        left.merge(Vec::from(right.clone()));
        right.merge(Vec::from(before));
        assert_eq!(left, right);
        assert_eq!(left.open_problems().collect::<Vec<_>>(), [&key("a"), &key("b")]);
    }

    #[test]
    fn a_peer_cannot_fill_the_ledger() {
        let mut ledger = Ledger::default();
        let many = (0..2000).map(|it| key(&it.to_string())).chain([key(&"x".repeat(999))]);
        ledger.merge(ledger.toggled(many.collect(), 0));
        assert_eq!(ledger.0.len(), OPEN_MAX);
        assert!(ledger.open_problems().all(|key| key.1.len() <= WORD_BYTES_MAX));
    }
}
