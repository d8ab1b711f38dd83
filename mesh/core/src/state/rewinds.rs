//! When services went back to older data: by a restore, a rollback with data, a failed trial or a forced recovery.
//!
//! Each such *rewind* leaves states behind that are no ancestors of the later data. Their names and times do not show
//! that, and the row forgets it with its next epoch. So the table keeps a list, as an optional extension.

use serde::{Deserialize, Serialize};

use super::table::{CheckpointId, Row, Table};
use crate::base::bounded::List;
use crate::base::codec;
use crate::base::extensions::Tag;
use crate::base::id::Epoch;
use crate::service::order::Instance;

/// The rewinds of all instances, oldest first.
const REWINDS: Tag = Tag::optional(1);
/// The most rewinds in a table. An entry has at most about 100 bytes.
const REWINDS_MAX: usize = 64;
/// The most rewinds of one instance. A service that often fails its trial must not displace those of the others.
const OF_INSTANCE_MAX: usize = 16;

/// An instance has begun an epoch with an older state than its newest one.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Rewind {
    /// The instance.
    pub instance: Instance,
    /// The epoch that began.
    pub epoch: Epoch,
    /// The state with which it began.
    pub base: CheckpointId,
    /// When the master decided that, in unix seconds.
    pub at: u64,
}

impl Row {
    /// Whether this epoch continues no earlier one, but a state that an operator or a failed trial has chosen.
    pub(crate) fn is_rewound(&self) -> bool {
        self.previous == Epoch::default() && self.base != CheckpointId::default()
    }
}

impl Table {
    /// The latest rewinds, oldest first.
    #[doc(hidden)]
    pub fn rewinds(&self) -> Vec<Rewind> {
        let payload = self.extensions.get(REWINDS);
        let list = payload.and_then(|it| codec::decode::<List<Rewind, REWINDS_MAX>>(it).ok());
        list.map(List::into_vec).unwrap_or_default()
    }

    /// Adds the rewinds since the table `before`, and forgets those of removed instances.
    pub(crate) fn record_rewinds(&mut self, before: &Self, unix: u64) {
        let mut rewinds = self.rewinds();
        rewinds.retain(|it| self.row(&it.instance).is_some());

        for row in self.rows.iter().filter(|row| row.is_rewound()) {
            let instance = row.instance();
            if before.row(&instance).is_none_or(|known| known.epoch == row.epoch) {
                continue;
            }
            let is_own = |it: &Rewind| it.instance == instance;
            if rewinds.iter().filter(|it| is_own(it)).count() >= OF_INSTANCE_MAX
                && let Some(oldest) = rewinds.iter().position(is_own)
            {
                rewinds.remove(oldest);
            }
            rewinds.push(Rewind { instance, epoch: row.epoch, base: row.base, at: unix });
        }

        let excess = rewinds.len().saturating_sub(REWINDS_MAX);
        let newest: List<Rewind, REWINDS_MAX> = List::capped(rewinds.into_iter().skip(excess));
        let payload = codec::encode(&newest).ok().filter(|_| !newest.is_empty());
        // The list only improves the choice of a state by its time. If it does not fit, the change counts anyway.
        let _ = self.extensions.set(REWINDS, payload);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::PublicKey;
    use crate::state::table::samples::row;

    const BASE: CheckpointId = CheckpointId { epoch: Epoch(1), seq: 4 };

    fn change(table: &mut Table, unix: u64, edit: impl FnOnce(&mut Vec<Row>)) {
        let before = table.clone();
        edit(&mut table.rows);
        table.record_rewinds(&before, unix);
    }

    fn restore(table: &mut Table, index: usize, unix: u64) {
        change(table, unix, |rows| {
            rows[index] = rows[index].restored(rows[index].generation, BASE)
        });
    }

    fn two_services() -> Table {
        let rows = ["a", "b"].map(|name| row(name, PublicKey([1; 32]), None)).into();
        Table { rows, ..Table::default() }
    }

    fn times(table: &Table) -> Vec<u64> {
        table.rewinds().iter().map(|it| it.at).collect()
    }

    #[test]
    fn a_rewind_is_recorded_once_and_stays_until_its_service_is_removed() {
        let mut table = two_services();
        restore(&mut table, 0, 100);
        change(&mut table, 200, |rows| rows[0].ready = true);
        change(&mut table, 300, |rows| (rows[0].previous, rows[0].epoch) = (Epoch(8), Epoch(9)));
        assert_eq!(times(&table), [100]);

        change(&mut table, 400, |rows| drop(rows.remove(0)));
        assert!(table.extensions.is_empty());
    }

    #[test]
    fn many_rewinds_of_one_service_leave_those_of_another() {
        let mut table = two_services();
        restore(&mut table, 1, 1);
        (100..200).for_each(|unix| restore(&mut table, 0, unix));
        assert_eq!(times(&table), Vec::from_iter([1].into_iter().chain(184..200)));
    }
}
