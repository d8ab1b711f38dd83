//! An active with a sick disk lets its standby take over, without any write (rule `sick-active-gives-way`).
//!
//! ```text
//! fault ─▶ kill, no more renewals ─▶ the kill is confirmed ─▶ return the leases ─▶ takeover
//!                 └────────────────▶ or the lease runs out ──────────────────────▶ takeover
//! ```
//!
//! For all other boards this is the death of the active, so the rules of a takeover keep it safe. The epoch is not given
//! up: without a takeover, the instance resumes here.

use core::time::Duration;

use super::trial::Trial;
use super::{Assignment, Run};
use crate::base::id::NodeId;
use crate::base::machine::Time;
use crate::interface::health::HealthFault;
use crate::interface::io::Effect;
use crate::parts::call_context::CallContext;
use crate::parts::failover::{AuthoritySnapshot, Failover};
use crate::service::order::{Instance, Pace};
use crate::service::spec::{Commit, ServiceSpec};
use crate::state::specs::{SpecHash, Specs};

/// The wait for a takeover, in units of L + t. An election and the support of the voters may come first.
const TAKEOVER_ROUNDS: u32 = 4;
/// The pause after a takeover that did not happen doubles this many times.
const BACKOFF_EXPONENT_MAX: u32 = 6;
/// If the standby lacks more than this and one capture interval, only an operator may decide to lose those writes.
const UNCOPIED_MAX: Duration = Duration::from_secs(120);
/// A journal that does not record a new epoch within this time counts as stalled, whatever the sensors say.
const JOURNAL_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, Default)]
pub(super) struct GivingWay {
    /// While the instance waits for the takeover: the end of that wait.
    until: Option<Time>,
    attempts: u32,
    not_before: Time,
    /// When the instance has last run without a fault.
    wrote_at: Time,
    /// When the standby has last had nearly the whole log.
    followed_at: Option<Time>,
    /// When the disk was last full.
    full_at: Option<Time>,
}

/// What a takeover would lose.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Loss {
    /// Only writes that the service has neither synced nor committed.
    Unacknowledged,
    /// All since the last copy. The service accepts that for the death of its board.
    SinceLastCopy,
    /// The chance to roll the present trial back.
    Trial,
    /// Perhaps acknowledged writes, or a rollback that is due.
    TooMuch,
}

impl Assignment {
    /// Whether this board waits for its standby to take over.
    pub(in crate::parts::failover) fn is_giving_way(&self) -> bool {
        self.giving_way.until.is_some()
    }

    /// Whether this board is sick, but a planned move can work and puts no data at risk.
    pub(in crate::parts::failover) fn should_move_for_health(&self, ctx: &CallContext<'_>) -> bool {
        let can_move = match ctx.members.fault(&ctx.me.id()) {
            Some(HealthFault::Memory) => true,
            // Another service may fail to save its data when it is told to end.
            Some(HealthFault::Full) => {
                ctx.specs.get(&self.row.spec).is_some_and(ServiceSpec::moves_frozen)
            }
            _ => false,
        };
        can_move
            && can_change_table(ctx)
            && self.fit_standby(ctx).is_some_and(|it| !ctx.members.is_sick(&it))
    }

    /// The fault that keeps the instance from writing on this board.
    fn own_fault(&self, ctx: &CallContext<'_>) -> Option<HealthFault> {
        let is_unrecorded = self.durable.assigned < Some(self.row.epoch);
        let hangs = is_unrecorded && ctx.now.since(self.appointed) >= JOURNAL_TIMEOUT;
        ctx.own_disk_fault(&self.row.instance())
            .or(hangs.then_some(HealthFault::Stalled))
            .or(self.is_blocked_by_store(ctx).then_some(HealthFault::Full))
    }

    /// The standby, if it could take over and start the instance.
    fn fit_standby(&self, ctx: &CallContext<'_>) -> Option<NodeId> {
        let row = &self.row;
        let is_fit =
            |node: &NodeId| ctx.members.works(node) && ctx.protection().reads_data(row, node);
        row.standby
            .filter(|_| self.should_run() && row.ready && row.able == Some(true))
            .filter(|_| self.outdated_standby.is_none() && !self.awaits_proof())
            .filter(is_fit)
    }

    /// The specification that says what a takeover would lose. A board knows a new order only after it has stored it,
    /// and a sick disk may never do that. The data is then still that of the old order.
    fn spec_of_data<'a>(&self, ctx: &'a CallContext<'_>) -> Option<&'a ServiceSpec> {
        let specs: &Specs = ctx.specs;
        match (specs.get(&self.order_or_noted(ctx)), &self.trial) {
            (None, Trial::Due(old)) => specs.get(&self.workload.started_by).or(specs.get(old)),
            (spec, _) => spec,
        }
    }

    /// The order of the row. While this board lacks it: the order that the notes name, which outlast a restart. A later
    /// stored order voids the note, because it may have run.
    pub(super) fn order_or_noted(&self, ctx: &CallContext<'_>) -> SpecHash {
        if ctx.specs.get(&self.row.spec).is_some() {
            return self.row.spec;
        }
        let noted =
            ctx.holdings.lineages.get(&self.row.instance()).and_then(|it| it.note.protected);
        noted
            .filter(|(epoch, order)| {
                *epoch == self.row.epoch && ctx.specs.is_last_of_service(order)
            })
            .map_or(self.row.spec, |(_, order)| order)
    }

    fn has_data(&self, spec: &ServiceSpec) -> bool {
        spec.state.is_some() && !self.is_unused() && self.data.without_data != Some(self.row.spec)
    }

    fn loss(&self, specs: &Specs, spec: &ServiceSpec) -> Loss {
        match self.trial {
            Trial::None | Trial::Reverted(_) => {}
            Trial::Due(_) if specs.get(&self.row.spec).is_none() => {}
            Trial::Recording(_) | Trial::Open(_) | Trial::Passing { .. } => return Loss::Trial,
            Trial::Saved(..) if self.is_unused() => return Loss::Trial,
            _ => return Loss::TooMuch,
        }
        if !self.has_data(spec) || spec.replicate.commit == Commit::Standby {
            return Loss::Unacknowledged;
        }
        match self.standby_has_fsyncs() {
            Some(true) => Loss::Unacknowledged,
            Some(false) => Loss::TooMuch,
            None => Loss::SinceLastCopy,
        }
    }

    /// Whether this fault is worse than the loss of a takeover (rule `giving-way-keeps-data`).
    fn accepts_loss(&self, specs: &Specs, spec: &ServiceSpec, fault: HealthFault) -> bool {
        let has_failed = fault != HealthFault::Full;
        match self.loss(specs, spec) {
            // The unknown order may ask for a trial, which the standby would skip.
            Loss::Unacknowledged if specs.get(&self.row.spec).is_none() => has_failed,
            Loss::Unacknowledged => has_failed || !self.job.is_busy(),
            // A full disk keeps its data, and may report errors for a moment when it gets space again.
            Loss::SinceLastCopy => has_failed && self.job.copied >= self.giving_way.full_at,
            Loss::Trial => has_failed,
            Loss::TooMuch => false,
        }
    }

    /// When the standby has last had nearly the whole log.
    pub(crate) fn followed_at(&self) -> Option<Time> {
        self.giving_way.followed_at
    }

    /// Whether the copies have worked until shortly before the fault.
    fn has_recent_copy(&self, spec: &ServiceSpec) -> bool {
        let GivingWay { wrote_at, followed_at, .. } = self.giving_way;
        let base = (!self.data.resumed).then_some(self.appointed);
        let allowed = UNCOPIED_MAX + Duration::from_millis(spec.replicate.every_ms.into());
        let copied = self.job.copied.max(base).max(followed_at);
        !self.has_data(spec) || copied.is_some_and(|at| wrote_at.since(at) <= allowed)
    }

    /// Notes for the next agent whether a takeover is safe: on a sick disk, that agent cannot prove it again. A trial
    /// or another setting comes with another order, so it voids the note without a write. A run without the log voids
    /// it through `LineageReport::RanWithoutLog`.
    fn remember_protection(&mut self, ctx: &mut CallContext<'_>) {
        let order = self.order_or_noted(ctx);
        let Some(spec) = ctx.specs.get(&order) else { return };
        let Some(lineage) = ctx.holdings.lineages.get_mut(&self.row.instance()) else { return };
        let version = (self.row.epoch, order);
        if self.has_forgotten_fsyncs() {
            self.log.was_protected = lineage.note.protected == Some(version);
            if self.log.was_protected {
                self.giving_way.followed_at.get_or_insert(self.appointed);
            }
        } else if self.has_shim() && order == self.row.spec {
            let is_safe = self.workload.started_by == self.row.spec
                && !self.trial.is_pending()
                && self.standby_has_fsyncs() == Some(true)
                && self.has_recent_copy(spec);
            lineage.note.protected = is_safe.then_some(version);
        }
    }

    fn record_condition(&mut self, fault: Option<HealthFault>, now: Time) {
        if self.row.standby.is_some_and(|standby| self.log.is_close(standby)) {
            self.giving_way.followed_at = Some(now);
        }
        match fault {
            None if self.has_shim() => self.giving_way.wrote_at = now,
            Some(HealthFault::Full) => self.giving_way.full_at = Some(now),
            _ => {}
        }
    }
}

impl Failover {
    /// Begins to give way, returns the leases, or resumes. Call it at least once in a heartbeat.
    pub(in crate::parts::failover) fn advance_giving_way(
        &mut self,
        ctx: &mut CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        instance: &Instance,
    ) {
        let Some(it) = self.assignments.get_mut(instance) else { return };
        let fault = it.own_fault(ctx);
        it.record_condition(fault, ctx.now);
        it.remember_protection(ctx);
        if it
            .giving_way
            .until
            .is_some_and(|until| until <= ctx.now || it.fit_standby(ctx).is_none())
        {
            let state = &mut it.giving_way;
            let pause = (self.preset.lease + self.preset.grace) * (1 << state.attempts);
            (state.until, state.not_before) = (None, ctx.now + pause);
            state.attempts = BACKOFF_EXPONENT_MAX.min(state.attempts + 1);
            // The standby was asked for no lease, so its silence counts from now.
            (it.learnt, it.lease.renew_at) = (ctx.now, ctx.now);
        } else if let Some(fault) = fault.filter(|_| ctx.now >= it.giving_way.not_before) {
            // A service that fills each disk in turn must not move in circles.
            let is_better = |node| fault != HealthFault::Full || !ctx.members.is_sick(&node);
            let is_copied = it.spec_of_data(ctx).is_some_and(|spec| it.has_recent_copy(spec));
            if is_copied && it.row.standby.is_some_and(is_better) {
                self.give_way(ctx, instance);
            }
        }
        if self.assignments.get(instance).is_some_and(|it| it.is_giving_way() && !it.has_shim()) {
            self.return_leases(ctx, snapshot, instance);
        }
    }

    /// Begins to give way, if this board has a fault, and a takeover is possible and loses little enough.
    pub(in crate::parts::failover) fn give_way(
        &mut self,
        ctx: &mut CallContext<'_>,
        instance: &Instance,
    ) {
        let Some(it) = self.assignments.get(instance).filter(|it| !it.is_giving_way()) else {
            return;
        };
        let Some((fault, spec)) = it.own_fault(ctx).zip(it.spec_of_data(ctx)) else {
            return;
        };
        let answers = |node| {
            it.is_taking_copies(ctx, node, self.preset.heartbeat * 4) && !it.is_stalled(ctx, node)
        };
        // Until then, the shim of an earlier process may run without having been found.
        let found_at = it.switch.old_lease_until.max(self.started_at + self.preset.lease);
        let can_take_over = it.fit_standby(ctx).is_some_and(answers) && can_change_table(ctx);
        if ctx.now < found_at || !can_take_over || !it.accepts_loss(ctx.specs, spec, fault) {
            return;
        }
        // The fault may be that of another disk. Then a planned move loses nothing.
        let may_capture =
            it.loss(ctx.specs, spec) == Loss::SinceLastCopy && fault != HealthFault::Stalled;
        let is_planned = match it.handover {
            Some(handover) => {
                may_capture || fault == HealthFault::Full || !handover.can_be_undone()
            }
            None if may_capture && ctx.now >= it.moves.not_before => {
                self.begin_handover(ctx, instance, Pace::Graceful).is_ok()
            }
            None => false,
        };
        if !is_planned {
            self.kill_for_takeover(ctx, instance);
        }
    }

    fn kill_for_takeover(&mut self, ctx: &mut CallContext<'_>, instance: &Instance) {
        let Some(it) = self.assignments.get_mut(instance) else { return };
        let wait = (self.preset.lease + self.preset.grace) * TAKEOVER_ROUNDS;
        it.giving_way.until = Some(ctx.now + wait);
        // The shim keeps its deadline until the kill is confirmed.
        it.switch.old_lease_until = it.switch.old_lease_until.max(it.lease.until());
        it.lease.discard(ctx.now);
        if it.has_shim() {
            it.run = Run::Stopping;
            ctx.out.push(Effect::Stop { instance: instance.clone(), kill: true });
        }
        self.give_up_handover(ctx, instance);
        self.notify_copies(instance);
    }
}

fn can_change_table(ctx: &CallContext<'_>) -> bool {
    ctx.directory.newest().is_some_and(|newest| ctx.members.can_change(&newest.table))
}
