//! The answers to questions about the write log of a service.

use super::Node;
use crate::base::id::{Epoch, NodeId};
use crate::base::machine::Time;
use crate::parts::copies::Source;
use crate::parts::failover::active::Assignment;
use crate::service::order::{FsyncStatus, Instance, Serving};
use crate::service::spec::Fsync;
use crate::state::table::Row;

impl Node {
    /// Whether this board takes the log of an instance from `from`: it is standby or fill in that epoch, and `from` is the active.
    pub fn takes_log(&self, instance: &Instance, epoch: Epoch, from: NodeId) -> bool {
        let me = Some(self.me.id());
        let row = self.directory.newest().and_then(|newest| newest.table.row(instance));
        row.is_some_and(|row| {
            row.epoch == epoch && row.active == from && (row.standby == me || row.fill == me)
        })
    }

    /// Whether a start from a stored state goes on with the log that this board has received behind that state: after a
    /// takeover, and after a recovery from this board. That holds also if the present specification has no log.
    pub fn replays_log(&self, instance: &Instance) -> bool {
        self.failover.assignment(instance).is_some_and(|it| it.replays_log(&self.holdings))
    }

    /// The age of the newest copy on another board, with the log that this board has.
    pub(super) fn copy_age_ms(&self, now: Time, instance: &Instance) -> Option<u64> {
        let captured = self.copies.source(instance).and_then(Source::confirmed_at);
        let state = captured.map(|at| now.since(at).as_millis() as u64);
        let log = self.failover.assignment(instance).and_then(Assignment::log_behind_ms);
        state.into_iter().chain(log.map(u64::from)).min()
    }

    /// What the fsyncs of an instance are worth, by the best source that this board has.
    pub(super) fn fsync_view(
        &self,
        row: &Row,
        here: Option<&Assignment>,
        serving: Option<&Serving>,
    ) -> &'static str {
        let ordered = || match self.specs.get(&row.spec)?.fsync()? {
            Fsync::Local => Some(FsyncStatus::Local),
            // The standby may lack what the version before has synced.
            _ if serving.is_some_and(|it| it.later.fsync != Some(FsyncStatus::ByTheRow)) => {
                Some(FsyncStatus::Alone)
            }
            Fsync::Standby | Fsync::Strict => Some(FsyncStatus::ByTheRow),
        };
        let is_up = self.members.is_up(&row.active);
        let reported = serving.filter(|it| it.spec == row.spec).and_then(|it| it.later.fsync);
        // Nothing waits on a board that is down.
        let is_stale = reported == Some(FsyncStatus::Waiting) && !is_up;
        let reported = if is_stale { Some(FsyncStatus::ByTheRow) } else { reported };
        let status = here.and_then(Assignment::fsync_status).or(reported).or_else(ordered);
        status.map_or("", |status| status.state(row.ready).name())
    }
}
