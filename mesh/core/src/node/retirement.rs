//! What this board does when a shard retires (rule `retire-before-removal`). The board runs the `retire` command of
//! that shard, or confirms that the standby of a receiving shard has the transferred data.

use core::time::Duration;
use std::collections::BTreeMap;

use super::Node;
use crate::base::machine::{Time, Timeout};
use crate::interface::effects::Effects;
use crate::interface::scaling::Retiring;
use crate::parts::failover::serves_by;
use crate::service::order::Instance;
use crate::state::scales::ScaleRecord;

/// The time between two polls while a shard retires.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The shards on this board that receive data from a retiring shard.
#[derive(Debug, Default)]
pub(super) struct Receivers {
    /// For each local shard that may have received data: the attempt, and when this board learnt that the `retire`
    /// command had ended.
    since: BTreeMap<Instance, (u64, Time)>,
    poll_at: Option<Time>,
}

impl Node {
    /// The shards on this board whose `retire` command must run. The caller must stop a command that is no longer in
    /// this list.
    pub fn retiring(&self) -> Vec<Retiring> {
        let Some(table) = self.directory.newest().map(|newest| &newest.table) else {
            return Vec::new();
        };
        let here = |record: &ScaleRecord| {
            let (service, retirement) = (record.service.clone(), record.retirement?);
            let (instance, attempt) =
                (Instance { service, ordinal: retirement.ordinal }, retirement.attempt);
            let row = table.row(&instance).filter(|row| row.active == self.me.id())?;
            let reported = serves_by(&self.specs, &self.directory, row)?.later.retired.as_ref();
            let scaling = self.specs.get(&row.spec)?.later.scaling.as_ref()?;
            reported.is_none_or(|reported| reported.attempt != attempt).then(|| Retiring {
                instance,
                epoch: row.epoch,
                attempt,
                command: scaling.retire.iter().map(ToString::to_string).collect(),
                within: Duration::from_millis(scaling.retire_within_ms.into()),
            })
        };
        table.scales.iter().filter_map(here).collect()
    }

    /// Whether an instance hands its data over, so that no client may reach it.
    pub(super) fn retires(&self, instance: &Instance) -> bool {
        self.directory.newest().is_some_and(|newest| newest.table.retires(instance).is_some())
    }

    pub(super) fn retirement_timeout(&self) -> Option<Timeout> {
        self.receivers.poll_at.map(|at| Timeout { at, reason: "retirement" })
    }

    /// Starts or stops the polling after a change of the placement table.
    pub(super) fn follow_retirements(&mut self, now: Time) {
        let mut records = self.directory.newest().into_iter().flat_map(|it| &it.table.scales);
        let next = self.receivers.poll_at.unwrap_or(now + POLL_INTERVAL);
        self.receivers.poll_at = records.any(|it| it.retirement.is_some()).then_some(next);
    }

    /// Announces each local shard whose copy on another board is newer than the end of the `retire` command.
    pub(super) fn confirm_receivers(&mut self, now: Time, out: &mut Effects) {
        let before = core::mem::take(&mut self.receivers).since;
        self.follow_retirements(now);
        for (instance, attempt) in self.unconfirmed_receivers() {
            let known = before.get(&instance).filter(|(known, _)| *known == attempt);
            let since = known.map_or(now, |(_, since)| *since);
            // Only a state counts, because the standby may not have synced its write log.
            let age = self.stored_copy_age(now, &instance);
            let is_copied = age.is_some_and(|age| age < now.since(since));
            let here = self.failover.assignment(&instance);
            if !is_copied && here.is_some_and(|it| it.log_behind_ms().is_some()) {
                self.copies.capture_soon(&instance);
            }

            if is_copied || self.copies.source(&instance).is_none() {
                let (parts, ctx) = self.ctx(now, out);
                parts.failover.announce_retired(&ctx, &instance, attempt, Ok(()));
            }
            self.receivers.since.insert(instance, (attempt, since));
        }
    }

    fn unconfirmed_receivers(&self) -> Vec<(Instance, u64)> {
        let Some(table) = self.directory.newest().map(|newest| &newest.table) else {
            return Vec::new();
        };
        let here = table.rows.iter().filter(|row| row.active == self.me.id() && !row.retiring);
        let unconfirmed = here.filter_map(|row| {
            let retirement = table.scale(&row.service)?.retirement?;
            let last = Instance { service: row.service.clone(), ordinal: retirement.ordinal };
            let is_done = |it| self.directory.retired(it, retirement.attempt) == Some(&Ok(()));
            let instance = row.instance();
            let is_open = is_done(&last) && !is_done(&instance);
            is_open.then_some((instance, retirement.attempt))
        });
        unconfirmed.collect()
    }
}
