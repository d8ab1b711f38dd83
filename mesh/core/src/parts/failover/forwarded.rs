//! Executes the orders that the master forwards because it cannot apply them alone: a move, a restore, a recovery or a
//! checkpoint.

use super::master::order_decisions::service_of;
use super::master::orders::{FORWARDED_TIMEOUT, Progress, Requester, report_progress};
use super::{AuthoritySnapshot, Failover, Notice, want_spec};
use crate::base::id::{Epoch, NodeId};
use crate::interface::reason::CommandError;
use crate::parts::call_context::CallContext;
use crate::policy::protection::DATA_ELSEWHERE;
use crate::service::order::{Action, Instance, Order, Pace};
use crate::state::order_id::order_id;
use crate::state::table::CheckpointId;
use crate::trust::record::Name;
use crate::wire::WIRE_GRACEFUL;
use crate::wire::failover::{Claimed, Pass};

impl Failover {
    /// Handles an order that the master passes to this board. This board checks the operator again, so an
    /// attacker who controls the master cannot restore or recover anything. The order must come from a voter, and counts for
    /// one epoch (rule `passed-once`).
    pub(crate) fn on_pass(
        &mut self,
        ctx: &mut CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        from: NodeId,
        pass: &Pass,
    ) {
        // A new master repeats the order. By then this board knows the new master.
        if snapshot.master != Some(from) && !snapshot.electorate.contains(&from) {
            return;
        }
        let progress = match ctx.passed_in_time(&pass.order) {
            Ok(order) => {
                // An older master forgets the new version before a slow service has stopped.
                let is_trial = matches!(order.action, Action::Run(_));
                let must_be_fast = is_trial && !ctx.speaks(&from, WIRE_GRACEFUL);
                let pace = if must_be_fast { Pace::Fast } else { pass.order.pace() };
                self.execute(ctx, snapshot, &order, pace, pass.epoch)
            }
            Err(error) => Progress::Failed(CommandError::Refused(error.to_string())),
        };
        report_progress(ctx, Requester::Board(from, pass.seq), progress);
    }

    /// Carries out an order on this board. If that is not possible yet, nothing happens: the row of the placement table
    /// stays unchanged, and the master sends the order again.
    pub(super) fn execute(
        &mut self,
        ctx: &mut CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        order: &Order,
        pace: Pace,
        epoch: Epoch,
    ) -> Progress {
        let action = &order.action;
        let now =
            service_of(action).and_then(|name| self.row(ctx, &ctx.directory.instance_named(name)));
        let Some(row) = now.filter(|row| row.epoch == epoch) else { return Progress::Silent };
        let instance = row.instance();
        let newest = ctx.directory.newest();
        let is_done = newest.is_some_and(|newest| newest.table.orders.contains(&order_id(order)));
        if is_done || !self.executed.try_add(order, epoch, ctx.time.for_orders(ctx.now)) {
            return Progress::Silent;
        }
        let me = ctx.name_of(&ctx.me.id());
        let lacks = |service: &Name, state| {
            Progress::Failed(CommandError::NoState(me, state, service.to_string()))
        };
        match action {
            Action::Move(_) => return self.move_for(ctx, &instance, (order, pace)),
            Action::MoveTo { to, .. } if row.standby == Some(*to) => {
                return self.move_for(ctx, &instance, (order, pace));
            }
            Action::Run(spec) if spec.later.update_by_move => {
                return self.move_for(ctx, &instance, (order, pace));
            }
            Action::Checkpoint(_) => self.notices.push(Notice::Checkpoint(instance)),
            Action::Restore { service, at } => {
                if !at.is_given() && !ctx.holdings.own(&instance).any(|id| id == *at) {
                    return lacks(service, Some(*at));
                }
                self.recoveries.cancel_order(ctx, &row);
                if let Some(assignment) = self.assignments.get_mut(&instance) {
                    let until = ctx.now + FORWARDED_TIMEOUT;
                    assignment.data.restoring = Some((*at, until));
                    assignment.claim_at = ctx.now;
                    self.notify_copies(&instance);
                }
            }
            Action::Recover { service, from } if *from == ctx.me.id() => {
                let Some(spec) = ctx.specs.get(&row.spec) else {
                    want_spec(ctx, &row);
                    return Progress::Silent;
                };
                let stateless = spec.state.is_none();
                let newest = ctx.holdings.own(&instance).next_back();
                match newest.or(stateless.then(CheckpointId::default)) {
                    Some(base) if self.recoveries.record(ctx, &row) => {
                        self.claim(ctx, snapshot, &row, Claimed::Recover(base));
                    }
                    Some(_) => {}
                    None => return lacks(service, None),
                }
            }
            Action::Recover { .. }
            | Action::MoveTo { .. }
            | Action::Scale { .. }
            | Action::Run(_)
            | Action::Start(_)
            | Action::Stop(_)
            | Action::RunJob(_)
            | Action::Route { .. }
            | Action::ScaleBy { .. }
            | Action::Remove { .. }
            | Action::RecoverMesh { .. }
            | Action::Forget { .. }
            | Action::Power { .. }
            | Action::Drain { .. } => {}
        }
        Progress::Silent
    }

    /// Hands an instance over for an order, and returns the progress.
    fn move_for(
        &mut self,
        ctx: &mut CallContext<'_>,
        instance: &Instance,
        (order, pace): (&Order, Pace),
    ) -> Progress {
        if !matches!(order.action, Action::Run(_)) {
            self.give_way(ctx, instance);
        }
        let Some(assignment) = self.assignments.get(instance) else { return Progress::Silent };
        if assignment.is_moving() {
            return Progress::Working;
        }
        let has_failed =
            assignment.moves.last_order == Some(order_id(order)) && !assignment.is_released();
        if has_failed {
            // Each further attempt would stop the service again.
            return Progress::Failed(CommandError::NotMoved(instance.to_string()));
        }
        // For a sick active, the master leaves this check to that board.
        let row = &assignment.row;
        let fault = ctx.disk_fault(&row.active).and(ctx.protection().copy_fault(row));
        // Data outside of the state stays behind in any case, so it does not hold the rest back.
        let fault = fault.filter(|why| *why != DATA_ELSEWHERE);
        if let Some((why, standby)) = fault.zip(row.standby) {
            let (board, why) = (ctx.name_of(&standby), format!("its data cannot be copied: {why}"));
            return Progress::Failed(CommandError::NotMovedThere(instance.to_string(), board, why));
        }
        // After an error, the master sends the order again.
        if self.begin_handover(ctx, instance, pace).is_ok()
            && let Some(assignment) = self.assignments.get_mut(instance)
            && assignment.handover.is_some_and(|handover| handover.waits_for_end())
        {
            assignment.moves.last_order = Some(order_id(order));
        }
        Progress::Silent
    }
}
