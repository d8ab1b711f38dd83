//! The master's choice of a standby, and its memory of boards that were of no use as one.

use core::time::Duration;
use std::collections::BTreeSet;

use super::{AuthoritySnapshot, Failover, PassOverReason, PassedOver};
use crate::base::id::NodeId;
use crate::parts::call_context::CallContext;
use crate::policy::placement::choose_standby;
use crate::state::table::Row;

/// How long a board that was of no use as a standby is tried last.
pub(super) const PASSED_OVER_FOR: Duration = Duration::from_secs(300);
/// The same, if the present standby cannot start the instance.
pub(super) const PASSED_OVER_FOR_UNABLE: Duration = Duration::from_secs(30);
/// The same, for a board that says for the first time that it cannot start the instance. An application says so before it
/// ends, and may be back soon.
pub(super) const UNABLE_FIRST: Duration = Duration::from_secs(5);
/// The same, for a board that says so again. Doubled each time, up to `UNABLE_FOR_MAX`.
pub(super) const UNABLE_FOR: Duration = Duration::from_secs(60);
/// The limit for `UNABLE_FOR`.
pub(super) const UNABLE_FOR_MAX: Duration = Duration::from_secs(1800);
/// How many such boards are remembered for one instance.
pub(super) const PASSED_OVER_MAX: usize = 32;

impl Failover {
    /// Chooses a standby for this row. A board that was of no use is still better than none.
    pub(super) fn choose(
        &self,
        ctx: &CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        row: &Row,
    ) -> Option<NodeId> {
        self.choose_untried(ctx, snapshot, row, |_| true)
            .or_else(|| choose_without(ctx, &snapshot.suspected, row))
    }

    /// Chooses a board that was not of no use lately, and that is `fit` for the caller.
    pub(super) fn choose_untried(
        &self,
        ctx: &CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        row: &Row,
        fit: impl Fn(&NodeId) -> bool,
    ) -> Option<NodeId> {
        let now = ctx.now;
        let rests = |node: &NodeId, rest: &PassedOver| match rest.why {
            PassOverReason::Unable | PassOverReason::Failed => now < rest.until,
            // The board was declared down since, and is back: its fault may be gone.
            PassOverReason::Silent
                if ctx.members.get(node).is_some_and(|m| m.since > rest.began()) =>
            {
                false
            }
            PassOverReason::Silent if row.able == Some(false) => {
                now < rest.began() + PASSED_OVER_FOR_UNABLE
            }
            PassOverReason::Silent => now < rest.until,
        };
        let passed_over = self.passed_over.get(&row.instance()).into_iter().flatten();
        let passed_over =
            passed_over.filter(|(node, rest)| rests(node, rest)).map(|(node, _)| *node);
        let passed_over: Vec<NodeId> = passed_over.collect();
        if passed_over.len() >= PASSED_OVER_MAX {
            // Other boards may have been tried too, but are not remembered. Each try copies the whole state.
            return None;
        }
        let unfit = ctx.members.up().map(|(node, _)| *node).filter(|node| !fit(node));
        let without = snapshot.suspected.iter().copied().chain(passed_over).chain(unfit).collect();
        choose_without(ctx, &without, row)
    }

    /// Passes over a board that was of no use as a standby. A board that died, is drained or leaves is not
    /// passed over: when it is back, it is as good as any other.
    pub(super) fn pass_over_if_useless(
        &mut self,
        ctx: &CallContext<'_>,
        row: &Row,
        node: Option<NodeId>,
    ) {
        let table = ctx.directory.newest().map(|newest| &newest.table);
        let useless = |node: &NodeId| {
            let is_draining_or_leaving =
                table.is_some_and(|table| table.is_draining_or_leaving(node));
            ctx.members.is_up(node) && !is_draining_or_leaving
        };
        if let Some(node) = node.filter(useless) {
            self.pass_over(ctx, row, node, (PASSED_OVER_FOR, PassOverReason::Silent));
        }
    }

    /// Makes the master try other boards first for a while.
    pub(super) fn pass_over(
        &mut self,
        ctx: &CallContext<'_>,
        row: &Row,
        node: NodeId,
        (lasts, why): (Duration, PassOverReason),
    ) {
        let of = self.passed_over.entry(row.instance()).or_default();
        // Entries stay longer than they count: the length of the next one depends on them.
        of.retain(|_, rest| ctx.now < rest.until + UNABLE_FOR_MAX);
        if of.len() >= PASSED_OVER_MAX && !of.contains_key(&node) {
            // An entry that does not count any more makes room. Otherwise this board would be tried again at
            // once.
            let over = of.iter().find(|(_, rest)| rest.until <= ctx.now).map(|(node, _)| *node);
            over.and_then(|over| of.remove(&over));
        }
        if of.len() < PASSED_OVER_MAX || of.contains_key(&node) {
            let known = of.get(&node).filter(|rest| ctx.now < rest.until);
            let until = known.map_or(ctx.now, |rest| rest.until).max(ctx.now + lasts);
            let why = known.map_or(why, |rest| rest.why.max(why));
            of.insert(node, PassedOver { until, lasts, why });
        }
    }

    /// Passes over a board for longer each time: it will most likely fail again, and every try changes the
    /// table.
    pub(super) fn pass_over_longer(
        &mut self,
        ctx: &CallContext<'_>,
        row: &Row,
        node: NodeId,
        why: PassOverReason,
    ) {
        let of = self.passed_over.get(&row.instance());
        let before = of.and_then(|of| of.get(&node)).filter(|rest| rest.why == why);
        let lasts = match before {
            None if why == PassOverReason::Unable => UNABLE_FIRST,
            None => UNABLE_FOR,
            Some(before) => (before.lasts * 2).clamp(UNABLE_FOR, UNABLE_FOR_MAX),
        };
        self.pass_over(ctx, row, node, (lasts, why));
    }
}

fn choose_without(ctx: &CallContext<'_>, without: &BTreeSet<NodeId>, row: &Row) -> Option<NodeId> {
    let spec = ctx.specs.get(&row.spec)?;
    let table = &ctx.directory.newest()?.table;
    choose_standby(row, spec, ctx.members, table, &ctx.me.id(), without).ok()
}
