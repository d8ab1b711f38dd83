//! Queries about the write log of a service.

use core::time::Duration;

use super::Node;
use crate::base::id::{Epoch, NodeId};
use crate::base::machine::Time;
use crate::interface::io::Begin;
use crate::parts::copies::Source;
use crate::parts::failover::active::Assignment;
use crate::service::order::{FsyncStatus, Instance, Serving};
use crate::service::spec::{Fsync, ServiceSpec};
use crate::state::table::Row;

impl Node {
    /// Whether this board accepts the log of an instance from `from`. This board must be the standby, the future
    /// standby (`fill`) or the follower in that epoch, and `from` must be the active.
    pub fn takes_log(&self, instance: &Instance, epoch: Epoch, from: NodeId) -> bool {
        let row = self.directory.newest().and_then(|newest| newest.table.row(instance));
        row.filter(|_| !self.holdings.is_locked(instance)).is_some_and(|row| {
            row.epoch == epoch
                && row.active == from
                && self.holders(row)[1..].contains(&self.me.id())
        })
    }

    /// Whether a start from a stored state replays the log that this board has received after that state. This happens
    /// after a takeover, and after a recovery from this board, even if the present specification has no log.
    pub fn replays_log(&self, instance: &Instance) -> bool {
        self.failover.assignment(instance).is_some_and(|it| it.replays_log(&self.holdings))
    }

    /// Whether a start from a state that this board has captured continues in the folder of that run, which has the later
    /// fsyncs. This happens after a recovery from a former active, and when one takes its instance back.
    #[doc(hidden)]
    pub fn continues_folder(&self, instance: &Instance) -> bool {
        let row = self.directory.newest().and_then(|newest| newest.table.row(instance));
        row.filter(|row| row.active == self.me.id()).is_some_and(|row| {
            self.specs
                .get(&row.spec)
                .is_some_and(|spec| self.failover.continues_folder(&self.holdings, row, spec))
        })
    }

    /// How an instance resumes if its last run had `commit = "standby"`. None: it has lost its commits, or is not
    /// assigned to this board.
    #[doc(hidden)]
    pub fn resume_from_commits(&self, instance: &Instance) -> Option<Begin> {
        self.failover.assignment(instance)?.resume_from_commits(&self.holdings)
    }

    /// The instances that this board is the active of, each with its version and epoch. Before the first input, these are
    /// from the journal, so they describe the last runs here.
    #[doc(hidden)]
    pub fn assigned_versions(&self) -> impl Iterator<Item = (&Instance, &ServiceSpec, Epoch)> {
        self.failover.assignments().filter_map(|(instance, Assignment { row, .. })| {
            Some((instance, self.specs.get(&row.spec)?, row.epoch))
        })
    }

    /// The age of the newest copy on another board. The write log on that board counts as part of the copy.
    pub(super) fn copy_age_ms(&self, now: Time, instance: &Instance) -> Option<u64> {
        let state = self.stored_copy_age(now, instance).map(|age| age.as_millis() as u64);
        let here = self.failover.assignment(instance);
        let log = here.and_then(Assignment::log_behind_ms).map(u64::from);

        // A standby that is away keeps its log, which can be an hour newer than its state.
        let left_at = here.and_then(Assignment::followed_at).filter(|_| state.is_some());
        let left = left_at.map(|at| now.since(at).as_millis() as u64);
        state.into_iter().chain(log.or(left)).min()
    }

    /// The age of the newest state that another board has stored.
    pub(super) fn stored_copy_age(&self, now: Time, instance: &Instance) -> Option<Duration> {
        self.copies.source(instance).and_then(Source::confirmed_at).map(|at| now.since(at))
    }

    /// What a successful fsync of an instance guarantees, according to the most direct information that this board has.
    pub(super) fn fsync_view(
        &self,
        row: &Row,
        here: Option<&Assignment>,
        serving: Option<&Serving>,
    ) -> &'static str {
        let from_spec = || match self.specs.get(&row.spec)?.fsync()? {
            Fsync::Local => Some(FsyncStatus::Local),
            // The standby may lack data that the previous version of the service has synced.
            _ if serving.is_some_and(|it| it.later.fsync != Some(FsyncStatus::ByTheRow)) => {
                Some(FsyncStatus::Alone)
            }
            Fsync::Standby | Fsync::Strict => Some(FsyncStatus::ByTheRow),
        };
        let is_up = self.members.is_up(&row.active);
        let reported = serving.filter(|it| it.spec == row.spec).and_then(|it| it.later.fsync);
        // No fsync can be waiting on a board that is down.
        let is_stale = reported == Some(FsyncStatus::Waiting) && !is_up;
        let reported = if is_stale { Some(FsyncStatus::ByTheRow) } else { reported };
        let status = here.and_then(Assignment::fsync_status).or(reported).or_else(from_spec);
        status.map_or("", |status| status.state(self.is_protected(row)).name())
    }
}
