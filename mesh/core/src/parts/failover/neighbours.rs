//! The active and the standby of a service fetch the orders of the services that share a network with it. So the names of
//! its neighbours are known at once after a takeover.

use core::time::Duration;
use std::collections::BTreeSet;

use super::Failover;
use crate::base::machine::Time;
use crate::parts::call_context::CallContext;
use crate::service::networks::{Member, Offer};
use crate::state::specs::SpecHash;
use crate::state::table::Row;
use crate::wire::failover::WantSpec;

/// The interval between scans. Lease timers fire at least as often, so this needs no timer of its own.
const SCAN_INTERVAL: Duration = Duration::from_millis(250);
/// The largest exponent of the backoff between unanswered requests.
const BACKOFF_EXPONENT_MAX: u32 = 5;
/// The most orders that are asked for at once. The answers share a queue with the leases.
const ASKED_MAX: usize = 4;

/// The search for missing orders.
#[derive(Debug, Default)]
pub(super) struct Search {
    poll_at: Time,
    ask_at: Time,
    missing: BTreeSet<SpecHash>,
    /// The number of requests since `missing` has changed.
    rounds: u32,
    /// Rotates through voters and orders, since a voter may be dead and a member's hint may be false.
    turn: usize,
}

impl Failover {
    pub(super) fn want_neighbours(&mut self, ctx: &mut CallContext<'_>) {
        if ctx.now < self.neighbours.poll_at {
            return;
        }
        let missing = self.missing_neighbours(ctx);
        let search = &mut self.neighbours;
        search.poll_at = ctx.now + SCAN_INTERVAL;
        if missing != search.missing {
            (search.missing, search.rounds, search.ask_at) = (missing, 0, ctx.now);
        }
        if search.missing.is_empty() || ctx.now < search.ask_at {
            return;
        }
        search.ask_at = ctx.now + SCAN_INTERVAL * (1 << search.rounds.min(BACKOFF_EXPONENT_MAX));
        (search.rounds, search.turn) =
            (search.rounds.saturating_add(1), search.turn.wrapping_add(1));
        // Only a voter is sure to have both orders, which show that this board may ask.
        let mut voters =
            Vec::from_iter(ctx.directory.newest().iter().flat_map(|it| it.table.electorate()));
        voters.retain(|voter| *voter != ctx.me.id());
        for voter in &voters {
            ctx.links.want_until(*voter, search.ask_at + SCAN_INTERVAL, ctx.now);
        }
        voters.retain(|voter| ctx.links.usable().any(|it| it == voter));
        let Some(voter) = voters.get(search.turn % voters.len().max(1)) else { return };
        let (count, all) = (search.missing.len(), search.missing.iter().cycle());
        for hash in all.skip(search.turn.wrapping_mul(ASKED_MAX) % count).take(ASKED_MAX.min(count))
        {
            ctx.send(*voter, WantSpec { hash: *hash });
        }
    }

    /// The orders that this board lacks, and whose actives hint at a network of an instance here.
    fn missing_neighbours(&self, ctx: &CallContext<'_>) -> BTreeSet<SpecHash> {
        let Some(newest) = ctx.directory.newest() else { return BTreeSet::new() };
        let own = self.assignments.keys().chain(self.standby_watches.keys());
        let own = own.filter_map(|it| ctx.specs.members(&newest.table.row(it)?.spec));
        let hints: BTreeSet<u32> = own.flat_map(|all| all.iter().flat_map(Member::hints)).collect();
        let shares_network = |offer: &Offer| offer.networks.iter().any(|hint| hints.contains(hint));
        let is_missing = |row: &&Row| {
            let instance = row.instance();
            // A stopped service has no current `Offer`, but keeps its names. So its last report is used.
            let last = || ctx.directory.serving(&instance).map(|it| &it.later.offer);
            ctx.specs.get(&row.spec).is_none()
                && ctx.directory.offer(&instance).or_else(last).is_some_and(shares_network)
        };
        let rows = newest.table.rows.iter().take_while(|_| !hints.is_empty());
        rows.filter(is_missing).map(|row| row.spec).collect()
    }
}
