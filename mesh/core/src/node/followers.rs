//! Queries about the followers of instances with three copies.

use core::time::Duration;

use super::Node;
use crate::base::id::NodeId;
use crate::base::machine::Time;
use crate::interface::views::FollowerView;
use crate::service::order::Instance;
use crate::state::table::{Row, Table};

impl Node {
    /// The follower of each instance that has one.
    #[doc(hidden)]
    pub fn followers(&self, now: Time) -> Vec<(Instance, FollowerView)> {
        let table = self.best_table();
        let view = |row: &Row| {
            let node = self.reported_follower(row)?;
            let lag_ms = self.follower_lag(now, row, node).map(|lag| lag.as_millis() as u64);
            let (board, up) = (self.name_of(&node), self.members.is_up(&node));
            Some((row.instance(), FollowerView { board, node, up, lag_ms }))
        };
        table.rows.iter().filter_map(view).collect()
    }

    /// The follower of a row for the operator. A follower that is being filled to become the standby counts again when the
    /// active is down: the fill cannot continue, and its copy may be the last one.
    #[doc(hidden)]
    pub fn reported_follower(&self, row: &Row) -> Option<NodeId> {
        let table = self.best_table();
        let named = table.named_follower(row)?;
        let is_fill_interrupted = row.fill == Some(named) && !self.members.is_up(&row.active);
        if is_fill_interrupted { Some(named) } else { table.follower(row) }
    }

    /// The board that gets the data of an instance besides those in the last `Serve`.
    #[doc(hidden)]
    pub fn served_follower(&self, instance: &Instance) -> Option<NodeId> {
        self.copies.source(instance)?.follower()
    }

    /// As active: for how long this board has tried to give the follower of an instance its data.
    #[doc(hidden)]
    pub fn followed_for(&self, now: Time, instance: &Instance) -> Option<Duration> {
        Some(now.since(self.holdings.progress(instance)?.follower?.since))
    }

    /// Whether an instance has a standby, and no board is the follower that its file asks for.
    #[doc(hidden)]
    pub fn lacks_follower(&self, row: &Row) -> bool {
        let is_wanted = self.specs.get(&row.spec).is_some_and(|spec| spec.wants_follower());
        let is_due = row.standby.is_some() && row.fill.is_none() && !row.removing;
        is_wanted && is_due && self.best_table().named_follower(row).is_none()
    }

    /// Why this board could not start an instance that it follows.
    #[doc(hidden)]
    pub fn why_follower_is_unable(&self, row: &Row) -> Option<&str> {
        let follows = self.best_table().follower(row) == Some(self.me.id());
        self.failover.unable(&row.instance()).filter(|_| follows)
    }

    /// The boards that should have the data of a row.
    pub(super) fn holders(&self, row: &Row) -> Vec<NodeId> {
        self.best_table().holders(row).collect()
    }

    /// The newest table. Before a master has sent one: the table that this board has stored as a voter.
    #[doc(hidden)]
    pub fn best_table(&self) -> &Table {
        self.directory.newest().map_or(self.authority.table(), |newest| &newest.table)
    }

    /// The age of the oldest write that the follower may lack. Only the active knows it, once that board has a copy.
    fn follower_lag(&self, now: Time, row: &Row, node: NodeId) -> Option<Duration> {
        let instance = row.instance();
        let (here, source) = (self.failover.assignment(&instance)?, self.copies.source(&instance)?);
        let held = self.holdings.confirmed(&instance, &node)?;

        // A stopped service, and a job between two runs, get no further state.
        let is_job = self.specs.get(&row.spec).is_some_and(|spec| spec.later.job.is_some());
        let is_final = (row.retiring || is_job) && here.is_at_rest() && !source.is_capturing();
        if is_final && Some(held) >= self.holdings.start_of(row) {
            return Some(Duration::ZERO);
        }
        let progress = self.holdings.progress(&instance)?.follower.filter(|it| it.node == node)?;
        here.log_lag(node).into_iter().chain(progress.until.map(|at| now.since(at))).min()
    }
}
