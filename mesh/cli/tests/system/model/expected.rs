//! The model: where each acknowledged marker of a service must be, and how the effects of a command change that.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The services with data. There are two, so that a command for one can be seen to harm the other.
pub(super) const SERVICES: [&str; 2] = ["notes", "diary"];

/// A line `marker NUMBER VOLUME` in a volume. Numbers grow with the time at which the write was sent.
pub(super) type Markers = BTreeSet<(u64, String)>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Phase {
    #[default]
    Running,
    Stopped,
    Removed,
}

#[derive(Default)]
pub(super) struct Expected {
    pub(super) phase: Phase,
    /// These must be in the live data.
    pub(super) live: Markers,
    /// A command asked to drop these. They must be set aside, in a listed state or in a backup.
    pub(super) dropped: Markers,
    /// These were found set aside, and must stay there until `prune`.
    pub(super) set_aside: Markers,
    /// These must be missing when the live data is read next. Otherwise the command did not do its work.
    undone: Markers,
    saved: BTreeMap<String, Saved>,
}

/// A copy of the data, such as a backup. It may or may not have the writes that arrived while it was made.
struct Saved {
    has: Markers,
    lacks_from: u64,
}

impl Phase {
    pub(super) fn named(word: &str) -> Option<Self> {
        match word {
            "running" => Some(Self::Running),
            "stopped" => Some(Self::Stopped),
            "removed" => Some(Self::Removed),
            _ => None,
        }
    }
}

impl Expected {
    /// Applies a `then` line. The markers with the numbers `during` were sent while the command ran. The first of
    /// them is for the command itself.
    pub(super) fn apply(&mut self, effect: &str, during: &Range<u64>) {
        self.phase = Phase::named(effect).unwrap_or(self.phase);
        match effect.split_once(' ').unwrap_or((effect, "")) {
            ("running" | "stopped", "") => {}
            ("removed", "") => {
                self.save("removal", &(during.end..during.end));
                self.allow_to_drop(self.live_in(0..during.end));
            }
            ("empty", "") => self.undone = &self.dropped | &self.set_aside,
            ("marked", "") => self.live.extend([(during.start, "data".to_owned())]),
            ("saved", name) => self.save(name, during),
            ("back-at", name) => {
                self.undone = self.live_in(self.saved[name].lacks_from..during.start);
                self.allow_to_drop(self.live_in(0..during.end));
                self.live.extend(self.saved[name].has.iter().cloned());
            }
            ("without", volume) => {
                let mut markers = self.live_in(0..during.end);
                markers.retain(|it| it.1 == volume);
                self.allow_to_drop(markers);
            }
            ("pruned", "") => {
                self.set_aside.clear();
                self.saved.remove("removal");
            }
            _ => panic!("unknown effect `{effect}`"),
        }
    }

    /// Whether a word of a `when` line holds.
    pub(super) fn holds(&self, condition: &str) -> bool {
        match condition.split_once('=').unwrap_or((condition, "")) {
            ("exists", "") => self.phase != Phase::Removed,
            ("saved", name) => self.saved.contains_key(name),
            _ => self.phase == Phase::named(condition).expect("the condition is known"),
        }
    }

    /// Compares the live data with the model. A dropped marker that is live must stay live from now on.
    pub(super) fn check_live(&mut self, service: &str, found: &Markers) {
        let (lost, count) = (&self.live - found, self.live.len());
        assert!(lost.is_empty(), "{service} lost {} of {count} markers: {lost:?}", lost.len());
        let stale = &std::mem::take(&mut self.undone) & found;
        assert!(stale.is_empty(), "{service} has markers that the command should undo: {stale:?}");
        for elsewhere in [&mut self.dropped, &mut self.set_aside] {
            self.live.extend(&*elsewhere & found);
            elsewhere.retain(|it| !found.contains(it));
        }
    }

    fn save(&mut self, name: &str, during: &Range<u64>) {
        let saved = Saved { has: self.live_in(0..during.start), lacks_from: during.end };
        self.saved.insert(name.to_owned(), saved);
    }

    fn allow_to_drop(&mut self, markers: Markers) {
        self.live = &self.live - &markers;
        self.dropped.extend(markers);
    }

    fn live_in(&self, numbers: Range<u64>) -> Markers {
        self.live.iter().filter(|it| numbers.contains(&it.0)).cloned().collect()
    }
}

/// The markers in a text. Other lines, such as those of a torn write, are skipped.
pub(super) fn markers(text: &str) -> Markers {
    let parts = text.lines().filter_map(|line| line.strip_prefix("marker ")?.split_once(' '));
    parts.filter_map(|(number, volume)| Some((number.parse().ok()?, volume.to_owned()))).collect()
}
