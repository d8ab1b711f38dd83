//! The model: where each acknowledged marker of a service must be, which photos it must have, and how the effects of a
//! command change that.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The services with data. There are two, so that a command for one can be seen to harm the other.
pub(super) const SERVICES: [&str; 2] = ["notes", "diary"];

/// A line `marker NUMBER PLACE`. The place is a volume such as `data`, or its database `data.db`. Numbers grow with the
/// time at which the write was sent.
pub(super) type Markers = BTreeSet<(u64, String)>;

/// The hash of each large file, by its name.
type Photos = BTreeMap<String, String>;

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
    /// The live data must have exactly these.
    pub(super) photos: Photos,
    saved: BTreeMap<String, Saved>,
}

/// A copy of the data, such as a backup. It may or may not have the writes that arrived while it was made.
struct Saved {
    has: Markers,
    lacks_from: u64,
    photos: Photos,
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
    /// them is for the command itself. `output` is what it has printed.
    pub(super) fn apply(&mut self, effect: &str, during: &Range<u64>, output: &str) {
        self.phase = Phase::named(effect).unwrap_or(self.phase);
        match effect.split_once(' ').unwrap_or((effect, "")) {
            ("running" | "stopped", "") => {}
            ("removed", "") => {
                self.save("removal", &(during.end..during.end));
                self.allow_to_drop(self.live_in(0..during.end));
                self.photos.clear();
            }
            ("empty", "") => self.undone = &self.dropped | &self.set_aside,
            ("marked", "") => self.live.extend([(during.start, "data".to_owned())]),
            ("marked", place) => self.live.extend([(during.start, place.to_owned())]),
            ("changed", "") => {
                self.photos.extend(photos(output));
                self.photos.retain(|_, hash| hash != GONE);
            }
            ("saved", name) => self.save(name, during),
            ("back-at", name) => {
                self.go_back(name, during, |_| true);
                self.photos.clone_from(&self.saved[name].photos);
            }
            ("database-at", name) => self.go_back(name, during, |place| place == "data.db"),
            ("without", place) => {
                let mut markers = self.live_in(0..during.end);
                markers.retain(|it| it.1 == place);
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

    /// Compares what `app.sh` has read from the live data with the model.
    pub(super) fn check_live(&mut self, service: &str, text: &str) {
        let damage = Vec::from_iter(text.lines().filter(|line| line.starts_with("damage ")));
        assert!(damage.is_empty(), "a database of {service} is corrupt: {damage:?}");

        self.check_markers(service, &markers(text));
        self.check_photos(service, &photos(text));
    }

    fn check_photos(&self, service: &str, found: &Photos) {
        let is_right = |name: &String| match (self.photos.get(name), found.get(name)) {
            (Some(wanted), Some(hash)) => wanted == hash || wanted == DAMAGED,
            _ => false,
        };
        let names = self.photos.keys().chain(found.keys());
        let wrong = BTreeSet::from_iter(names.filter(|name| !is_right(name)));
        assert!(
            wrong.is_empty(),
            "{service} has wrong photos: {wrong:?}\nexpected {:?}\nfound {found:?}",
            self.photos
        );
    }

    /// A dropped marker that is live must stay live from now on.
    fn check_markers(&mut self, service: &str, found: &Markers) {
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
        let (has, photos) = (self.live_in(0..during.start), self.photos.clone());
        self.saved.insert(name.to_owned(), Saved { has, lacks_from: during.end, photos });
    }

    /// Returns the markers of some places to a saved copy.
    fn go_back(&mut self, name: &str, during: &Range<u64>, is_affected: impl Fn(&str) -> bool) {
        let affected = |mut markers: Markers| {
            markers.retain(|(_, place)| is_affected(place));
            markers
        };
        self.undone = affected(self.live_in(self.saved[name].lacks_from..during.start));
        self.allow_to_drop(affected(self.live_in(0..during.end)));
        self.live.extend(affected(self.saved[name].has.clone()));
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

/// The lines `photo NAME HASH` of a text. The last line about a name counts.
fn photos(text: &str) -> Photos {
    let parts = text.lines().filter_map(|line| line.strip_prefix("photo ")?.split_once(' '));
    parts.map(|(name, hash)| (name.to_owned(), hash.to_owned())).collect()
}

/// A step prints this in place of a hash if it has removed the photo.
const GONE: &str = "gone";
/// A step prints this in place of a hash if it has damaged the last copy of the photo.
const DAMAGED: &str = "damaged";
