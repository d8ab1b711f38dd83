//! Services that takeovers have piled up on one board spread out again (rule `spread-after-takeovers`).

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use super::repair::{STEADY_AFTER, can_be_spared, is_steady};
use super::standby_choice::placer;
use crate::base::id::NodeId;
use crate::base::machine::Time;
use crate::parts::call_context::CallContext;
use crate::parts::failover::returns::takes_services_back;
use crate::parts::failover::{AuthoritySnapshot, Failover};
use crate::policy::rebalance::{self, Move};
use crate::state::members::Member;
use crate::state::table::Row;
use crate::wire::WIRE_PLACES;

/// The first copy of a small service takes less than this time.
const NEXT_STEP_AFTER: Duration = Duration::from_secs(2);
/// After its failure, a board that has returned delays moves to other boards for at most this time.
const AWAITED_FOR: Duration = Duration::from_secs(600);
/// Takeovers within this time have the same cause.
const SAME_FAILURE_WITHIN: Duration = Duration::from_secs(30);
const FAILURES_FORGOTTEN_AFTER: Duration = Duration::from_secs(24 * 3600);
/// With so many relapses, a board must work for about 13 hours.
const RELAPSES_MAX: u32 = 5;

/// As master: the boards that have lost services by a takeover, with the time of the last one and their relapses.
#[derive(Debug, Default)]
pub(in crate::parts::failover) struct FailedBoards(BTreeMap<NodeId, (Time, u32)>);

impl FailedBoards {
    pub(super) fn record(&mut self, board: NodeId, now: Time) {
        self.0.retain(|_, (at, _)| now.since(*at) < FAILURES_FORGOTTEN_AFTER);
        let (at, relapses) = self.0.entry(board).or_insert((now, 0));
        if now.since(*at) > SAME_FAILURE_WITHIN {
            *relapses = RELAPSES_MAX.min(*relapses + 1);
        }
        *at = now;
    }

    /// Whether a board has just returned from its first failure. Each service moves only once, so the other boards must not
    /// get its share.
    fn is_one_returning(&self, ctx: &CallContext<'_>) -> bool {
        self.0.iter().any(|(board, (at, relapses))| {
            let is_fresh = ctx.members.is_up(board) && !is_steady(ctx, board);
            is_fresh && *relapses == 0 && ctx.now.since(*at) < AWAITED_FOR
        })
    }

    /// Whether a board that is up since `up_since` has worked for long enough. Each relapse makes that four times as long.
    fn has_recovered(&self, board: &NodeId, up_since: Time, now: Time) -> bool {
        let (at, relapses) = self.0.get(board).copied().unwrap_or_default();
        now.since(at.max(up_since)) >= STEADY_AFTER * 4u32.pow(relapses)
    }
}

impl Failover {
    /// Replaces one standby that would take over too much, which stops nothing. If there is none, returns the move of an
    /// active.
    pub(super) fn spread(
        &mut self,
        ctx: &CallContext<'_>,
        snapshot: &AuthoritySnapshot,
    ) -> Option<Move> {
        // A first copy loads the link and two disks, so there is only one at a time.
        let is_filled = |row: &Row| row.fill.is_some() && ctx.members.is_up(&row.active);
        if ctx.table()?.rows.iter().any(is_filled) {
            return None;
        }

        let excluded = |row: &Row| self.excluded_from_spreading(ctx, snapshot, row);
        let placer = placer(ctx, &self.pending(snapshot))?;
        let Some((row, standby)) = rebalance::spread_standby(placer, &excluded) else {
            let found = self.find_pile_up(ctx, snapshot);
            self.repairs.spreads_to = found.as_ref().map(|it| (it.instance.clone(), it.to));
            return found;
        };
        self.name_standby(ctx, &row, standby);
        self.repairs.spreads_to = Some((row.instance(), standby));
        self.repairs.poll_at = ctx.now + NEXT_STEP_AFTER;
        None
    }

    /// Forgets a board that spreading has chosen and no longer fills. A later copy to that board has another reason.
    pub(super) fn forget_ended_spreading(&mut self, ctx: &CallContext<'_>) {
        self.repairs.spreads_to.take_if(|(instance, to)| {
            ctx.table()
                .and_then(|table| table.row(instance))
                .is_none_or(|row| row.fill != Some(*to))
        });
    }

    /// No instance moves while a board is being filled. So a first copy that only spreads ends if its row `must_move`.
    /// Returns whether the row still names that board.
    pub(super) fn abort_spreading(
        &mut self,
        ctx: &CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        must_move: impl Fn(&Row) -> bool,
    ) -> bool {
        let Some((instance, to)) = &self.repairs.spreads_to else { return false };
        let row = ctx.table().and_then(|table| table.row(instance));
        // If the standby has failed or is drained meanwhile, the copy is needed.
        let is_drained = |node| ctx.table().is_some_and(|it| it.is_draining_or_leaving(&node));
        let keeps_standby =
            |row: &Row| ctx.protection().of(row).is_ok() && !row.standby.is_some_and(is_drained);
        let is_optional = |row: &&Row| row.fill == Some(*to) && keeps_standby(row);
        let Some(row) = row.filter(is_optional).filter(|row| must_move(row)) else { return false };

        if !snapshot.changing.contains_key(instance) {
            self.change(row, Some(Row { fill: None, ..row.clone() }));
        }
        self.repairs.pause_spreading(ctx.now);
        true
    }

    pub(super) fn find_pile_up(
        &self,
        ctx: &CallContext<'_>,
        snapshot: &AuthoritySnapshot,
    ) -> Option<Move> {
        if self.failed_boards.is_one_returning(ctx) {
            return None;
        }

        let excluded = |row: &Row| {
            let may_move = ctx.speaks(&row.active, WIRE_PLACES) && can_be_spared(ctx, row);
            self.excluded_from_spreading(ctx, snapshot, row).filter(|_| may_move)
        };
        rebalance::spread(placer(ctx, &self.pending(snapshot))?, &excluded)
    }

    fn excluded_from_spreading(
        &self,
        ctx: &CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        row: &Row,
    ) -> Option<BTreeSet<NodeId>> {
        let is_welcome = |node: &NodeId, member: &Member| {
            let is_reliable = is_steady(ctx, node)
                && self.failed_boards.has_recovered(node, member.since, ctx.now);
            // Work would keep a board awake that could sleep.
            is_reliable && takes_services_back(ctx, node) && !member.record.can_sleep()
        };

        let mut excluded = self.excluded_targets(ctx, snapshot, row)?;
        let unwelcome = ctx.members.up().filter(|(node, member)| !is_welcome(node, member));
        excluded.extend(unwelcome.map(|(node, _)| *node));
        Some(excluded)
    }
}
