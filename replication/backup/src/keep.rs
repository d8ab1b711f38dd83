//! Retention: which backups stay.
//!
//! The rule ignores the present time, and it counts only the periods that have a backup. So a clock that jumps uses one slot of
//! each kind of period, and a long pause uses none. The rule applies to the good copies of each service separately.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::record::KEYS;
use crate::{Backup, Item, Service};

/// How many backups of each service stay. If all numbers are 0, every backup stays. Periods are in UTC.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Keep {
    /// The newest backups.
    pub last: u32,
    /// The newest backup of each of this many hours.
    pub hourly: u32,
    /// The same for days.
    pub daily: u32,
    /// The same for weeks, which begin on Monday.
    pub weekly: u32,
    /// The same for months.
    pub monthly: u32,
}

/// The copies of one service, newest first.
#[derive(Default)]
struct Series<'a> {
    /// The copies that were complete when they were made.
    complete: Vec<&'a Backup>,
    /// The complete copies that are still intact.
    good: Vec<&'a Backup>,
    /// The newest copy that has any item.
    newest: Option<&'a Backup>,
    /// The backup that a restore would use. Its data may be outdated.
    restored: Option<&'a Backup>,
}

/// The container images that a copy needs to count in a series.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Images {
    None,
    /// Those that no registry has.
    Local,
    All,
}

const DAY: u64 = 86_400;

impl Keep {
    /// Whether every backup stays.
    pub fn is_all(&self) -> bool {
        *self == Self::default()
    }

    /// The ids of the backups that stay. `backups` are sorted, oldest first.
    pub(crate) fn choose<'a>(
        &self,
        backups: &'a [Backup],
        is_intact: impl Fn(&Item) -> bool,
    ) -> BTreeSet<&'a str> {
        // The key is the mesh, the service, and the images that a copy needs.
        let mut series: BTreeMap<_, Series<'_>> = BTreeMap::new();
        for backup in backups.iter().rev() {
            let mut record = |name: &'a str, with_images, service: Option<&Service>, is_intact| {
                let series = series.entry((&backup.mesh, name, with_images)).or_default();
                let is_complete = service.is_none_or(Service::is_complete);
                series.complete.extend(is_complete.then_some(backup));
                series.good.extend((is_complete && is_intact).then_some(backup));
                series.newest.get_or_insert(backup);
                if service.is_none_or(|it| it.failure.is_none()) {
                    series.restored.get_or_insert(backup);
                }
            };
            for service in backup.services.iter().filter(|it| !it.items.is_empty()) {
                let is_intact = service.items.iter().all(&is_intact);
                record(&service.name, Images::None, Some(service), is_intact);
                if !service.lacks_local_image {
                    record(&service.name, Images::Local, Some(service), is_intact);
                }
                if service.has_images {
                    record(&service.name, Images::All, Some(service), is_intact);
                }
            }
            if let Some(keys) = &backup.keys {
                record(KEYS, Images::None, None, is_intact(keys));
            }
        }
        // `restore` takes the list of services from the newest backup of the whole mesh.
        let mut kept: Vec<_> = backups.last().into_iter().collect();
        let mut meshes = BTreeSet::new();
        kept.extend(backups.iter().rev().filter(|it| it.is_whole_mesh && meshes.insert(&it.mesh)));
        for ((mesh, name, _), Series { good, complete, newest, restored }) in &series {
            kept.extend(self.of_series(good).into_iter().chain(*newest).chain(*restored));
            // The damage may be temporary, so the backup keeps its slot.
            kept.extend(self.of_series(complete));
            if good.is_empty() {
                // A missing file may come back, and a damaged copy is better than none.
                let was_good = |it: &&Backup| {
                    it.services.iter().any(|it| it.name == *name && it.failure.is_none())
                };
                kept.extend(backups.iter().filter(|it| it.mesh == **mesh).filter(was_good));
            }
        }
        kept.into_iter().map(|it| &*it.id).collect()
    }

    /// `series` is sorted, newest first.
    fn of_series<'a>(&self, series: &[&'a Backup]) -> Vec<&'a Backup> {
        let mut kept: Vec<_> = series.iter().copied().take(self.last.max(1) as usize).collect();
        type Period = fn(u64) -> u64;
        let periods: [(u32, Period); 4] = [
            (self.hourly, |time| time / 3600),
            (self.daily, |time| time / DAY),
            // 1970 began on a Thursday.
            (self.weekly, |time| (time / DAY + 3) / 7),
            (self.monthly, month),
        ];
        for (count, period) in periods {
            let mut seen = BTreeSet::new();
            kept.extend(
                series.iter().filter(|it| seen.insert(period(it.time))).take(count as usize),
            );
        }
        kept
    }
}

/// The months since March of the year 0, by <https://howardhinnant.github.io/date_algorithms.html#civil_from_days>.
fn month(time: u64) -> u64 {
    let days = time / DAY + 719_468;
    let (era, day) = (days / 146_097, days % 146_097);
    let year = (day - day / 1460 + day / 36_524 - day / 146_096) / 365;
    let day_of_year = day - (365 * year + year / 4 - year / 100);
    (era * 400 + year) * 12 + (5 * day_of_year + 2) / 153
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-01-01, a Thursday.
    const NEW_YEAR: u64 = 1_767_225_600;

    /// The indexes of the backups that stay. Suffixes of a service: `!` failed, `?` damaged, `~` possibly outdated,
    /// `-` without its local image.
    fn kept(keep: Keep, backups: &[(u64, &str)]) -> Vec<usize> {
        let service = |text: &str| {
            let (name, pack_set) = (text.to_owned(), String::new());
            let item = Item {
                name,
                shelf: pack_set,
                bytes: 0,
                chunk_bytes: 0,
                content: [0; 16],
                chunks: None,
            };
            let failure = text.ends_with('!').then(String::new);
            Service {
                failure,
                doubt: text.ends_with('~').then(String::new),
                lacks_local_image: text.ends_with('-'),
                items: vec![item],
                ..Service::new(text.trim_end_matches(['!', '?', '~', '-']))
            }
        };
        let backups = backups.iter().enumerate().map(|(index, (time, services))| Backup {
            id: format!("{index:03}"),
            time: *time,
            services: services.split(' ').map(service).collect(),
            ..Backup::default()
        });
        let backups: Vec<_> = backups.collect();
        let ids = keep.choose(&backups, |item| !item.name.ends_with('?'));
        ids.iter().map(|id| id.parse().unwrap()).collect()
    }

    #[test]
    fn each_period_keeps_its_newest_backup() {
        let days: Vec<_> = (0..70).map(|day| (NEW_YEAR + day * DAY, "db")).collect();
        assert_eq!(kept(Keep { daily: 2, ..Keep::default() }, &days), [68, 69]);
        assert_eq!(kept(Keep { weekly: 3, ..Keep::default() }, &days), [59, 66, 69], "Sundays");
        assert_eq!(kept(Keep { monthly: 9, ..Keep::default() }, &days), [30, 58, 69]);
        let halves: Vec<_> = (0..6).map(|half| (NEW_YEAR + half * 1800, "db")).collect();
        assert_eq!(kept(Keep { hourly: 2, ..Keep::default() }, &halves), [3, 5]);
    }

    #[test]
    fn a_wrong_clock_takes_one_place() {
        let keep = Keep { daily: 3, ..Keep::default() };
        for wrong in [0, NEW_YEAR + 9000 * DAY] {
            let times = [NEW_YEAR, NEW_YEAR + DAY, wrong, wrong + 1, wrong + 2];
            assert_eq!(kept(keep, &times.map(|time| (time, "db"))), [0, 1, 4]);
        }
    }

    #[test]
    fn the_last_good_copy_of_each_service_stays() {
        let keep = Keep { last: 1, ..Keep::default() };
        let all = ["db web old", "db web old", "db web", "db! web", "db! web", "db? web", "web"];
        assert_eq!(kept(keep, &all.map(|it| (0, it))), [1, 2, 5, 6]);
        let none_is_good = ["db?", "db?", "db!", "db!"];
        assert_eq!(kept(keep, &none_is_good.map(|it| (0, it))), [0, 1, 3]);
        let in_doubt = ["db", "db", "db~", "db~", "db!"];
        assert_eq!(kept(keep, &in_doubt.map(|it| (0, it))), [1, 3, 4]);
        let without_image = ["db", "db", "db-", "db-"];
        assert_eq!(kept(keep, &without_image.map(|it| (0, it))), [1, 3]);
    }
}
