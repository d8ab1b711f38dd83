//! The active and the standby of a service fetch the orders of the services that share a network with it. So the names of
//! its neighbours are known at once after a takeover.

use core::time::Duration;
use std::collections::BTreeSet;

use super::{Failover, want_spec};
use crate::parts::call_context::CallContext;
use crate::service::networks::Member;
use crate::state::table::Row;

/// The time between two looks. The timers of leases come at least as often, so this needs no timer of its own.
const LOOK_AGAIN: Duration = Duration::from_millis(500);
/// The most orders that one look asks for.
const ASKED_MAX: usize = 16;

impl Failover {
    pub(super) fn want_neighbours(&mut self, ctx: &mut CallContext<'_>) {
        let Some(newest) = ctx.directory.newest().filter(|_| ctx.now >= self.neighbours_at) else {
            return;
        };
        self.neighbours_at = ctx.now + LOOK_AGAIN;
        let own = self.assignments.keys().chain(self.standby_watches.keys());
        let own = own.filter_map(|it| ctx.specs.members(&newest.table.row(it)?.spec));
        let hints: BTreeSet<u32> = own.flat_map(|all| all.iter().flat_map(Member::hints)).collect();
        if hints.is_empty() {
            return;
        }
        let is_wanted = |row: &&Row| {
            let offer = || ctx.directory.offer(&row.instance());
            ctx.specs.get(&row.spec).is_none()
                && offer().is_some_and(|it| it.networks.iter().any(|hint| hints.contains(hint)))
        };
        let wanted: Vec<Row> =
            newest.table.rows.iter().filter(is_wanted).take(ASKED_MAX).cloned().collect();
        // Only a voter is sure to have both orders, which show that this board may ask.
        let voters = newest.table.electorate();
        if !wanted.is_empty() && !voters.contains(&ctx.me.id()) {
            for voter in voters {
                ctx.links.want_until(voter, ctx.now + LOOK_AGAIN * 4, ctx.now);
            }
        }
        wanted.iter().for_each(|row| want_spec(ctx, row));
    }
}
