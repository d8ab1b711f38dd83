//! The updates whose new version has not passed its trial yet.
//!
//! Only the active knows the result of a trial, and a row names only the new order. So the table keeps the old order, as
//! an optional extension. If another board continues with data that the new version has not touched, the master gives it
//! the old order (rule `takeover-ends-trial`).
//!
//! An entry may be outdated, because an older master keeps the list without changing it. So an entry alone never
//! decides: the state with which the next board starts must show that the new version has not written to it. A service
//! without state has no such evidence. For it, the last report of the active decides.

use serde::{Deserialize, Serialize};

use super::directory::Directory;
use super::specs::{SpecHash, Specs};
use super::table::{CheckpointId, Row, Table};
use crate::base::bounded::List;
use crate::base::codec;
use crate::base::extensions::Tag;
use crate::base::id::Epoch;
use crate::service::order::{Instance, SignedOrder, Update};

const OPEN_TRIALS: Tag = Tag::optional(2);
/// The most entries in a table. An entry has at most about 170 bytes, and the rewinds need the rest of the extensions.
const OPEN_TRIALS_MAX: usize = 48;

/// A row has got an order that asks for a trial.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct OpenTrial {
    instance: Instance,
    /// The epoch of the trial.
    epoch: Epoch,
    /// The base of the row when it got the order.
    base: CheckpointId,
    tried: SpecHash,
    old: SpecHash,
    /// Whether the old version has run in this epoch. Then the trial begins only after the base has changed (rule
    /// `saved-before-trial`), so all earlier states of the epoch are those of the old version.
    shares_epoch: bool,
}

impl OpenTrial {
    /// Whether neither the table nor the active has shown that the new version has data of its own.
    fn is_open(&self, row: &Row, directory: &Directory) -> bool {
        let has_served = directory.serving(&self.instance).is_some_and(|it| {
            // The version may have ended since. A failed trial counts as one until its rollback.
            let is_on_trial = it.later.update == Some(Update::OnTrial);
            (it.epoch, it.spec) == (self.epoch, self.tried) && !is_on_trial
        });
        self.is_about(row) && !has_served
    }

    fn is_about(&self, row: &Row) -> bool {
        (row.epoch, row.base, row.spec) == (self.epoch, self.base, self.tried)
    }

    /// Whether the old version continues in the epoch of this row, in place of the trial.
    fn was_interrupted_by(&self, row: &Row) -> bool {
        (row.previous, row.spec) == (self.epoch, self.old)
    }
}

impl Table {
    /// The order of the old version, if the next epoch of `row` must return to it. That epoch starts from the state `from`.
    pub(crate) fn order_before_trial(
        &self,
        row: &Row,
        from: CheckpointId,
        directory: &Directory,
    ) -> Option<SpecHash> {
        let trial = self.trial_of(row).filter(|it| it.is_open(row, directory))?;
        // A state of an earlier epoch is started without a log (rule `restore-drops-the-tail`).
        let is_data_of_old_version = trial.shares_epoch || from.epoch < row.epoch;
        is_data_of_old_version.then_some(trial.old)
    }

    /// Whether the epoch of this row has begun with the old order, because its predecessor ended before a trial did.
    pub(crate) fn has_interrupted_trial(&self, row: &Row) -> bool {
        self.trial_of(row).is_some_and(|it| it.was_interrupted_by(row))
    }

    /// The order that has passed its trial after all, if the epoch of `row` would start from one of its states. The next
    /// active can receive such a state after it has asked to take over.
    pub(crate) fn order_after_trial(&self, row: &Row, start: CheckpointId) -> Option<SpecHash> {
        let trial = self.trial_of(row).filter(|it| it.was_interrupted_by(row))?;
        (!trial.shares_epoch && start.epoch == trial.epoch).then_some(trial.tried)
    }

    /// The order that a takeover of this row may need, beside the one that the row names.
    pub(crate) fn fallback_order(&self, row: &Row) -> Option<SpecHash> {
        self.trial_of(row).filter(|it| it.is_about(row)).map(|it| it.old)
    }

    /// Whether the next version of this table would forget a trial.
    pub(crate) fn has_finished_trials(&self, directory: &Directory) -> bool {
        self.open_trials().iter().any(|it| !self.needs_trial(it, directory))
    }

    /// Forgets the trials that have passed or failed.
    pub(crate) fn forget_finished_trials(&mut self, directory: &Directory) {
        let mut trials = self.open_trials();
        trials.retain(|it| self.needs_trial(it, directory));
        self.set_open_trials(trials);
    }

    /// An operator's order has changed the row `before`. Records the trial that it asks for, if any.
    pub(crate) fn record_trial(&mut self, before: &Row, specs: &Specs, directory: &Directory) {
        let instance = before.instance();
        let Some(row) = self.row(&instance).filter(|row| asks_for_trial(before, row, specs)) else {
            return;
        };
        // A planned move has returned to the old order, which needs no trial.
        if self.has_interrupted_trial(row) {
            return;
        }
        let is_in_place = row.epoch == before.epoch;
        let has_run =
            directory.serving(&instance).is_some_and(|it| it.epoch == row.epoch && it.may_run());

        // An order that replaces an untried one has the same way back.
        let replaced = self.trial_of(before).filter(|it| it.is_open(before, directory));
        let (old, shares_epoch) = match replaced.filter(|_| is_in_place) {
            Some(replaced) => (replaced.old, replaced.shares_epoch),
            None => (before.spec, is_in_place && has_run),
        };
        let (epoch, base, tried) = (row.epoch, row.base, row.spec);

        let mut trials = self.open_trials();
        trials.retain(|it| it.instance != instance);
        trials.push(OpenTrial { instance, epoch, base, tried, old, shares_epoch });
        self.set_open_trials(trials);
    }

    /// An interrupted trial stays for one more epoch, so that the next active can report it.
    fn needs_trial(&self, trial: &OpenTrial, directory: &Directory) -> bool {
        let row = self.row(&trial.instance);
        row.is_some_and(|row| trial.is_open(row, directory) || trial.was_interrupted_by(row))
    }

    fn trial_of(&self, row: &Row) -> Option<OpenTrial> {
        let instance = row.instance();
        self.open_trials().into_iter().find(|it| it.instance == instance)
    }

    fn open_trials(&self) -> Vec<OpenTrial> {
        let payload = self.extensions.get(OPEN_TRIALS);
        let list = payload.and_then(|it| codec::decode::<List<_, OPEN_TRIALS_MAX>>(it).ok());
        list.map(List::into_vec).unwrap_or_default()
    }

    fn set_open_trials(&mut self, trials: Vec<OpenTrial>) {
        let excess = trials.len().saturating_sub(OPEN_TRIALS_MAX);
        let newest: List<_, OPEN_TRIALS_MAX> = List::capped(trials.into_iter().skip(excess));
        let payload = codec::encode(&newest).ok().filter(|_| !newest.is_empty());
        // If the list does not fit, the update still has its trial. Only a takeover would skip it.
        let _ = self.extensions.set(OPEN_TRIALS, payload);
    }
}

/// Whether the active of `row` tries its order before it serves.
fn asks_for_trial(before: &Row, row: &Row, specs: &Specs) -> bool {
    if row.spec == before.spec {
        false
    } else if row.epoch == before.epoch {
        has_trial_in_place(row, &before.spec, specs)
    } else {
        row.released && specs.get(&row.spec).is_some_and(|spec| spec.later.update_by_move)
    }
}

/// Whether the order of a row gets a trial on the board that has the order `old`. Only the first instance has one: the
/// others get a version after it has served there.
pub(crate) fn has_trial_in_place(row: &Row, old: &SpecHash, specs: &Specs) -> bool {
    let Some(spec) = specs.get(&row.spec) else { return false };
    let is_possible = row.ordinal == 0 && spec.later.job.is_none() && !spec.is_hosted();
    // If only one version has a state, none is saved, and a failed trial would return to an outdated base.
    let can_return = specs.get(old).is_none_or(|old| old.state.is_some() == spec.state.is_some());
    is_possible && can_return && specs.order(&row.spec).is_some_and(SignedOrder::has_trial_in_place)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::PublicKey;
    use crate::state::table::samples::row;

    const OLD: SpecHash = [1; 32];

    fn table_with_trial(shares_epoch: bool) -> (Table, Row) {
        let row = row("kv", PublicKey([1; 32]), Some(PublicKey([2; 32])));
        let (instance, epoch, base, tried) = (row.instance(), row.epoch, row.base, row.spec);
        let mut table = Table { rows: vec![row.clone()], ..Table::default() };
        let trial = OpenTrial { instance, epoch, base, tried, old: OLD, shares_epoch };
        table.set_open_trials(vec![trial]);
        (table, row)
    }

    #[test]
    fn an_outdated_entry_never_gives_the_data_of_the_new_version_to_the_old_one() {
        let directory = Directory::default();

        let (table, row) = table_with_trial(false);
        let captured = CheckpointId { epoch: row.epoch, seq: 1 };
        assert_eq!(table.order_before_trial(&row, row.base, &directory), Some(OLD));
        assert_eq!(table.order_before_trial(&row, captured, &directory), None);

        let (table, row) = table_with_trial(true);
        assert_eq!(table.order_before_trial(&row, captured, &directory), Some(OLD));
        let begun = Row { base: captured, ..row };
        assert_eq!(table.order_before_trial(&begun, captured, &directory), None);
    }

    #[test]
    fn a_state_of_the_new_version_that_arrives_late_brings_its_order_back() {
        let (table, row) = table_with_trial(false);
        let next = Row { epoch: Epoch(4), previous: row.epoch, spec: OLD, ..row.clone() };
        let captured = CheckpointId { epoch: row.epoch, seq: 1 };
        assert_eq!(table.order_after_trial(&next, row.base), None);
        assert_eq!(table.order_after_trial(&next, captured), Some(row.spec));
        assert_eq!(table_with_trial(true).0.order_after_trial(&next, captured), None);
    }

    #[test]
    fn an_interrupted_trial_is_kept_for_one_epoch() {
        let directory = Directory::default();
        let (mut table, row) = table_with_trial(false);
        table.rows[0] = Row { epoch: Epoch(4), previous: row.epoch, spec: OLD, ..row };
        assert!(!table.has_finished_trials(&directory));
        assert!(table.has_interrupted_trial(&table.rows[0]));

        (table.rows[0].previous, table.rows[0].epoch) = (Epoch(4), Epoch(5));
        assert!(table.has_finished_trials(&directory));
        table.forget_finished_trials(&directory);
        assert!(table.extensions.is_empty());
    }
}
