//! Moves to a chosen board, and the repair of broken rules of placement (rule `repair-one-at-a-time`).
//!
//! ```text
//! the board gets its first copy ─▶ it becomes the standby ─▶ the active hands over
//! ```
//!
//! Each step is one that the mesh also takes for other reasons. So a move that is interrupted leaves nothing to clean
//! up.

use core::time::Duration;
use std::collections::BTreeSet;

use super::rolling::serves;
use super::standby_choice::placer;
use crate::base::id::NodeId;
use crate::base::machine::Time;
use crate::interface::reason::CommandError;
use crate::parts::call_context::CallContext;
use crate::parts::failover::{AuthoritySnapshot, Failover, SkipReason};
use crate::policy::protection::Gap;
use crate::policy::rebalance::{self, Move};
use crate::service::order::{Instance, Pace};
use crate::state::table::Row;
use crate::wire::WIRE_PLACES;
use crate::wire::failover::Shift;
use crate::words::service::unreadable;

/// The interval between scans for a violated rule.
const SCAN_INTERVAL: Duration = Duration::from_secs(5);
/// A board must be up for this long before a repair moves anything to it: a board that has just come back may go again.
pub(super) const STEADY_AFTER: Duration = Duration::from_secs(45);
/// How long the master waits for the copy of a state.
const FIRST_COPY_TIMEOUT: Duration = Duration::from_secs(3600);
/// How long the master asks the active to hand over.
const HANDOVER_MAX: Duration = Duration::from_secs(120);

/// As master: the repair in progress, and when to scan for the next one.
#[derive(Debug, Default)]
pub(in crate::parts::failover) struct Repairs {
    in_progress: Option<Repair>,
    /// The last board that spreading has chosen for an instance.
    pub(super) spreads_to: Option<(Instance, NodeId)>,
    pub(super) poll_at: Time,
}

impl Repairs {
    /// Ends the move in progress if it only spreads, and begins no other one for a while.
    pub(super) fn pause_spreading(&mut self, now: Time) {
        self.in_progress.take_if(|it| it.is_spreading);
        self.poll_at = now + STEADY_AFTER;
    }

    /// Whether an instance of that service is being moved.
    pub(in crate::parts::failover) fn moves(&self, service: &str) -> bool {
        self.in_progress.as_ref().is_some_and(|it| *it.shift.instance.service == *service)
    }
}

#[derive(Debug)]
struct Repair {
    shift: Shift,
    is_spreading: bool,
    was_named: bool,
    until: Time,
}

impl Repair {
    fn new(ctx: &CallContext<'_>, instance: Instance, to: NodeId) -> Option<Self> {
        let epoch = ctx.directory.newest()?.table.row(&instance)?.epoch;
        let (shift, until) = (Shift { instance, epoch, to }, ctx.now + FIRST_COPY_TIMEOUT);
        Some(Self { shift, is_spreading: false, was_named: false, until })
    }
}

impl Failover {
    /// As master: takes the next step that makes `to` the standby of a row of the placement table. Returns whether the
    /// active can hand over to it. `was_named` remembers whether the row has named that board. If the row drops that
    /// board, the board was unusable.
    pub(super) fn make_standby(
        &mut self,
        ctx: &CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        row: &Row,
        to: NodeId,
        was_named: &mut bool,
    ) -> Result<bool, CommandError> {
        let (instance, board) = (row.instance(), ctx.name_of(&to));
        let cannot = |why: &str| {
            CommandError::NotMovedThere(instance.to_string(), board.clone(), why.to_owned())
        };
        if row.retiring {
            return Err(CommandError::Stopped(instance.to_string()));
        }
        if let Some(down) = [to, row.active].iter().find(|node| !ctx.members.is_up(node)) {
            return Err(cannot(&format!("{} is not up", ctx.name_of(down))));
        }
        if row.standby == Some(to) && row.able == Some(false) {
            return Err(CommandError::StandbyUnable(board, instance.to_string()));
        }
        let may_give_way = row.standby == Some(to) && ctx.disk_fault(&row.active).is_some();
        if !may_give_way && let Err(Gap::NotCaptured(why)) = ctx.protection().of(row) {
            return Err(cannot(&format!("its data cannot be copied: {why}")));
        }
        // Checked only once: the report of a drill ends with the epoch.
        if !*was_named && !ctx.protection().reads_data(row, &to) {
            return Err(cannot(&unreadable(ctx.protection(), row, &to)));
        }
        // A standby that is already being replaced, for example after `drain`, gets a new try.
        *was_named |= names(row, to) && row.fill.is_none_or(|fill| fill == to);
        let is_standby = row.standby == Some(to);
        // The present standby must get ready first: the active aborts a replacement when the standby becomes ready.
        let awaits_first_copy =
            !row.ready && row.standby.is_some_and(|standby| ctx.members.is_up(&standby));
        let is_checking = is_standby && row.able.is_none();
        if row.fill.is_some()
            || awaits_first_copy
            || is_checking
            || snapshot.changing.contains_key(&instance)
        {
            return Ok(false);
        }
        if *was_named && !is_standby {
            return Err(cannot("that board lacks the program, or cannot store the state"));
        }
        let spec = ctx.specs.get(&row.spec).ok_or(CommandError::Busy)?;
        let mut placer = placer(ctx, &self.pending(snapshot)).ok_or(CommandError::NoMaster)?;
        placer.remove(&instance);
        let checked = placer.check_active((&instance, spec), (&row.active, &to));
        checked.map_err(|it| {
            cannot(&format!("that board is {}", it.reasons.trim_start_matches("1 ")))
        })?;
        if !is_standby {
            self.name_standby(ctx, row, to);
        }
        Ok(is_standby)
    }

    /// As master: continues with the repair in progress, or scans for a broken rule.
    pub(in crate::parts::failover) fn repair(
        &mut self,
        ctx: &mut CallContext<'_>,
        snapshot: &AuthoritySnapshot,
    ) {
        let is_leaving = |row: &Row| {
            let is_drained = ctx.table().is_some_and(|it| it.is_draining_or_leaving(&row.active));
            is_drained || snapshot.suspected.contains(&row.active)
        };
        self.abort_spreading(ctx, snapshot, is_leaving);

        let is_busy = !snapshot.changing.is_empty() || self.order_queue.moves_something();
        if self.repairs.in_progress.is_none() && ctx.now >= self.repairs.poll_at && !is_busy {
            self.forget_ended_spreading(ctx);
            self.repairs.poll_at = ctx.now + SCAN_INTERVAL;
            self.repairs.in_progress = self.find_repair(ctx, snapshot);
            if self.repairs.in_progress.is_none()
                && !self.repair_standby(ctx, snapshot, |node| is_steady(ctx, node))
            {
                let found = self.spread(ctx, snapshot);
                let repair = found.and_then(|it| Repair::new(ctx, it.instance, it.to));
                self.repairs.in_progress = repair.map(|it| Repair { is_spreading: true, ..it });
            }
        }
        let Some(mut repair) = self.repairs.in_progress.take() else { return };
        let row =
            ctx.directory.newest().and_then(|newest| newest.table.row(&repair.shift.instance));
        let Some(row) = row.filter(|row| row.epoch == repair.shift.epoch).cloned() else {
            self.repairs.poll_at = ctx.now;
            return;
        };
        let to = repair.shift.to;
        let is_ready = self.make_standby(ctx, snapshot, &row, to, &mut repair.was_named);
        if is_ready.is_err() || ctx.now >= repair.until {
            return self.skip_with_backoff(ctx, &row, to, SkipReason::Failed);
        }
        if is_ready == Ok(true) {
            // The copy may have taken long, and the rule may hold again.
            let wanted = match repair.is_spreading {
                true => self.find_pile_up(ctx, snapshot).map(|it| it.instance),
                false => self.find_repair(ctx, snapshot).map(|it| it.shift.instance),
            };
            if wanted.as_ref() != Some(&repair.shift.instance) {
                return;
            }
            repair.until = repair.until.min(ctx.now + HANDOVER_MAX);
            if row.active == ctx.me.id() {
                self.on_shift(ctx, snapshot, row.active, &repair.shift);
            } else {
                ctx.links.want_until(row.active, ctx.now + SCAN_INTERVAL, ctx.now);
                ctx.send(row.active, repair.shift.clone());
            }
        }
        self.repairs.in_progress = Some(repair);
    }

    fn find_repair(&self, ctx: &CallContext<'_>, snapshot: &AuthoritySnapshot) -> Option<Repair> {
        let placer = placer(ctx, &self.pending(snapshot))?;
        let excluded = |row: &Row| {
            let is_fresh = |node: &NodeId| {
                !is_steady(ctx, node) && !self.power_clocks.has_just_woken(ctx, node)
            };
            let fresh = ctx.members.up().map(|(node, _)| *node).filter(is_fresh);
            let mut excluded = self.excluded_targets(ctx, snapshot, row)?;
            excluded.extend(fresh);
            (ctx.speaks(&row.active, WIRE_PLACES) && can_be_spared(ctx, row)).then_some(excluded)
        };
        let may_return = |shift: &&Shift| {
            let table = ctx.directory.newest().map(|newest| &newest.table);
            let table = table.filter(|it| !it.is_draining_or_leaving(&shift.to));
            let row = table.and_then(|it| it.row(&shift.instance));
            let row =
                row.filter(|it| it.epoch == shift.epoch && it.active != shift.to && !it.retiring);
            ctx.members.is_up(&shift.to)
                && row.and_then(excluded).is_some_and(|all| !all.contains(&shift.to))
        };
        let returning = || {
            self.returns.requested(ctx.now).find(may_return).map(|it| (it.instance.clone(), it.to))
        };
        let (instance, to) = rebalance::repair(placer, &excluded)
            .map(|it| (it.instance, it.to))
            .or_else(returning)?;
        Repair::new(ctx, instance, to)
    }

    /// As master: the moves that would spread the services better.
    pub(crate) fn plan_moves(
        &self,
        ctx: &CallContext<'_>,
        snapshot: &AuthoritySnapshot,
    ) -> Vec<Move> {
        let Some(placer) = placer(ctx, &self.pending(snapshot)) else { return Vec::new() };
        rebalance::plan(placer, &|row| self.excluded_targets(ctx, snapshot, row))
    }

    /// The boards to which an instance should not move. None: it cannot move now.
    pub(super) fn excluded_targets(
        &self,
        ctx: &CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        row: &Row,
    ) -> Option<BTreeSet<NodeId>> {
        let is_reached =
            ctx.members.is_up(&row.active) && !snapshot.suspected.contains(&row.active);
        let skipped_boards = self.skipped_now(ctx, row);
        (is_reached && !row.lost)
            .then(|| snapshot.suspected.iter().copied().chain(skipped_boards).collect())
    }

    /// As active: the master wants an instance on its standby. Otherwise: the active names the board for a return.
    pub(crate) fn on_shift(
        &mut self,
        ctx: &mut CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        from: NodeId,
        shift: &Shift,
    ) {
        let Some(assignment) = self.assignments.get(&shift.instance) else {
            return self.returns.record(ctx, from, shift);
        };
        let matches_row = assignment.row.epoch == shift.epoch
            && assignment.row.standby == Some(shift.to)
            && !assignment.job.is_busy();
        if snapshot.masters().contains(&from)
            && matches_row
            && ctx.now >= assignment.moves.not_before
        {
            // After an error, the master asks again.
            let _ = self.begin_handover(ctx, &shift.instance, Pace::Graceful);
        }
    }
}

/// Whether the row names that board as its standby or future standby.
pub(in crate::parts::failover) fn names(row: &Row, board: NodeId) -> bool {
    [row.standby, row.fill].contains(&Some(board))
}

/// Whether an instance may stop for a move: it does not serve, or all other instances of its service do.
pub(super) fn can_be_spared(ctx: &CallContext<'_>, row: &Row) -> bool {
    let rows = ctx.directory.newest().map(|newest| newest.table.rows_of(&row.service));
    let mut live =
        rows.into_iter().flatten().filter(|it| !it.retiring && ctx.members.is_up(&it.active));
    serves(ctx, row).is_none() || live.all(|other| serves(ctx, other).is_some())
}

pub(super) fn is_steady(ctx: &CallContext<'_>, node: &NodeId) -> bool {
    ctx.members.get(node).is_some_and(|member| ctx.now.since(member.since) >= STEADY_AFTER)
        && !ctx.members.is_sick(node)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parts::failover::tests::Fixture;
    use crate::state::table::samples::row;

    #[test]
    fn a_move_to_a_standby_that_is_being_replaced_has_not_tried_that_board_yet() {
        let mut bench = Fixture::new();
        let (old, new) = (bench.one, bench.two);
        let row = Row { fill: Some(new), ..row("kv", bench.me, Some(old)) };
        for (to, is_tried) in [(old, false), (new, true)] {
            bench.act(0, |failover, ctx, snapshot| {
                let mut was_named = false;
                let is_ready = failover.make_standby(ctx, snapshot, &row, to, &mut was_named);
                assert_eq!((is_ready.ok(), was_named), (Some(false), is_tried));
            });
        }
    }
}
