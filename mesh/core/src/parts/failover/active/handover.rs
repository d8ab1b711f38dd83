//! The handover: an active gives its epoch up on purpose, in favour of its standby.
//!
//! It is used for a planned move (rule `planned-move`), and when a service does not start here any more (rule
//! `resign-after-failures`). When the standby holds the last state and the service has ended, the active
//! writes "released" to its own disk. Only then does it tell the master. From then on this board never runs that
//! epoch again, whatever happens to the message.
//!
//! ```text
//! graceful: stopping ─▶ capturing ─▶ copying ────────────▶ recording
//! fast:                 capturing ─▶ copying ─▶ killing ─▶ recording      (frozen until it is killed)
//! ```

use core::time::Duration;

use super::{Assignment, Run};
use crate::base::id::NodeId;
use crate::base::machine::Time;
use crate::interface::io::Effect;
use crate::interface::journal::Record;
use crate::parts::call_context::CallContext;
use crate::parts::failover::{Failover, Notice};
use crate::parts::ops::{DurablePromise, Purpose};
use crate::policy::protection::Gap;
use crate::service::order::{Instance, Pace};
use crate::state::table::{CheckpointId, Row};

/// The delay after a failed handover. It doubles after each failure that has stopped the service.
const BACKOFF_MIN: Duration = Duration::from_secs(30);
/// The maximum backoff exponent.
const BACKOFF_EXPONENT_MAX: u32 = 7;
/// How long the last copy of a service that has stopped may take. The service may have written all its data when it
/// stopped, and would do so again at the next attempt.
const LAST_COPY_MAX: Duration = Duration::from_secs(300);

/// A handover in progress.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::parts::failover) struct Handover {
    to: NodeId,
    stage: Stage,
    /// If the standby has not confirmed the state by then, the service continues here.
    until: Time,
    pace: Pace,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// The service has its stop signal, and may save its data.
    Stopping,
    /// The last state is being captured. A service that still runs is frozen for that.
    Capturing,
    /// The standby fetches that state.
    Copying(CheckpointId),
    /// The service is being killed.
    Killing(CheckpointId),
    /// "Released" is being written to the disk.
    Recording,
}

impl Handover {
    /// Whether the service can still continue here, or be started again.
    pub(super) fn can_be_undone(&self) -> bool {
        matches!(self.stage, Stage::Stopping | Stage::Capturing | Stage::Copying(_))
    }

    /// Whether the service has its stop signal, and needs its lease to save its data.
    pub(in crate::parts::failover) fn waits_for_end(&self) -> bool {
        self.stage == Stage::Stopping
    }

    /// Whether the handover can continue when the placement table row `before` becomes `after`. A frozen service just
    /// continues, but one that was stopped would be stopped a second time.
    pub(super) fn outlasts(&self, before: &Row, after: &Row) -> bool {
        let terms = |row: &Row| (row.epoch, row.spec, row.standby, row.ready, row.able);
        self.pace == Pace::Graceful && terms(before) == terms(after) && !after.retiring
    }
}

impl Assignment {
    /// Whether the instance is moving to its standby.
    pub(crate) fn is_moving(&self) -> bool {
        self.handover.is_some() || self.is_giving_way()
    }

    /// The board to which a handover could begin now, or the reason why there is none.
    fn successor(&self) -> Result<NodeId, &'static str> {
        if self.is_moving() || !self.should_run() {
            return Err("it is being moved already");
        }
        if self.awaits_proof() {
            return Err("its board has restarted, and waits for its standby");
        }
        if self.trial.is_pending() {
            // The next board would not know which order to roll back to.
            return Err("its new version is on trial");
        }
        if self.run == Run::Starting {
            // The folder may still hold the state of another epoch.
            return Err("it is being started");
        }
        if !self.has_shim() && self.last_exit.as_ref().is_some_and(|it| it.is_refused_update()) {
            // The next board would not know that the data is that of the old version.
            return Err("its data from before the update is not kept yet");
        }
        let row = &self.row;
        let (Some(to), true, None) = (row.standby, row.ready || self.is_blank(), row.fill) else {
            return Err("no standby is ready to take over");
        };
        if row.able != Some(true) {
            return Err("its standby could not start it, or has not said yet that it could");
        }
        Ok(to)
    }

    /// The stage with which the last copy begins.
    fn first_copy_stage(&self, ctx: &CallContext<'_>) -> Result<Stage, &'static str> {
        let row = &self.row;
        let has_state = ctx.specs.get(&row.spec).is_none_or(|spec| spec.state.is_some());
        match has_state && !self.is_blank() {
            // The folder, if there is one, is of another epoch. So the state that this epoch would begin with
            // is passed on.
            true if self.is_unused() => match self.belongs_to_epoch(ctx.holdings, row.base) {
                true => Ok(Stage::Copying(row.base)),
                false => Err("the state that it would begin with is not here"),
            },
            true => Ok(Stage::Capturing),
            false => Ok(Stage::Copying(CheckpointId::default())),
        }
    }

    /// Whether the standby has granted a lease within that time, and can store states.
    pub(super) fn is_taking_copies(
        &self,
        ctx: &CallContext<'_>,
        standby: NodeId,
        within: Duration,
    ) -> bool {
        let answers = self.lease.sent(&standby).is_some_and(|sent| ctx.now.since(sent) <= within);
        answers && ctx.holdings.unable_since(&self.row.instance(), &standby).is_none()
    }
}

impl Failover {
    /// Begins to hand an instance over to its standby.
    ///
    /// # Errors
    /// Why that is not possible now.
    pub(in crate::parts::failover) fn begin_handover(
        &mut self,
        ctx: &mut CallContext<'_>,
        instance: &Instance,
        wanted: Pace,
    ) -> Result<(), &'static str> {
        let Some(assignment) = self.assignments.get_mut(instance) else {
            return Err("it does not run on this board");
        };
        let to = assignment.successor()?;
        let gap = ctx.protection().of(&assignment.row).err();
        if matches!(gap, Some(Gap::Sick(_))) {
            return Err("its standby is sick");
        }
        if assignment.has_shim()
            && matches!(gap, Some(Gap::NotCaptured(_) | Gap::DrillFailed(_) | Gap::OtherFormat(_)))
        {
            return Err("its state cannot be captured, or its standby may not read it");
        }
        let spec = ctx.specs.get(&assignment.row.spec);
        let must_stop = assignment.has_shim() && spec.is_none_or(|spec| !spec.moves_frozen());
        let pace = if must_stop { wanted } else { Pace::Fast };
        let stage = match pace {
            Pace::Fast => assignment.first_copy_stage(ctx)?,
            // Nothing stops for a standby that would not take the last copy (rule `stop-before-last-copy`).
            Pace::Graceful if !assignment.is_taking_copies(ctx, to, self.preset.heartbeat * 4) => {
                return Err("its standby does not answer, or cannot store its state");
            }
            Pace::Graceful => Stage::Stopping,
        };
        if stage == Stage::Stopping && assignment.run == Run::Running {
            self.ask_to_end(ctx, instance);
        }
        if let Some(assignment) = self.assignments.get_mut(instance) {
            let timeout = if stage == Stage::Stopping {
                assignment.stop_time_max()
            } else {
                self.preset.lease * 2
            };
            assignment.handover = Some(Handover { to, stage, until: ctx.now + timeout, pace });
        }
        self.enter_stage(instance, stage);
        self.hand_over(ctx, instance);
        Ok(())
    }

    fn enter_stage(&mut self, instance: &Instance, stage: Stage) {
        match stage {
            Stage::Capturing => self.notices.push(Notice::Close(instance.clone(), true)),
            _ => self.notify_copies(instance),
        }
    }

    /// Whether an instance of this board is moving to its standby.
    pub(crate) fn is_handing_over(&self) -> bool {
        self.assignments.values().any(Assignment::is_moving)
    }

    /// Asks the standby to run the instance, since this board cannot.
    pub(in crate::parts::failover) fn resign(
        &mut self,
        ctx: &mut CallContext<'_>,
        instance: &Instance,
    ) {
        // A service that was just handed over stays here, and keeps failing visibly.
        let is_new_here = |a: &Assignment| a.was_just_handed_over(ctx.now);
        if self.assignments.get(instance).is_some_and(is_new_here) {
            return;
        }
        // An error means that no other board could run it either.
        let _ = self.begin_handover(ctx, instance, Pace::Graceful);
    }

    /// This board is leaving, or its health has changed: checks at once which instances must move.
    pub(crate) fn expedite_moves(&mut self, ctx: &CallContext<'_>) {
        for assignment in self.assignments.values_mut().filter(|a| a.should_run()) {
            assignment.claim_at = assignment.claim_at.min(ctx.now);
        }
    }

    /// This board is about to go away: hands over every instance that has a standby. No operator is asked,
    /// since a board may always give its own epochs up.
    pub(crate) fn resign_all(&mut self, ctx: &mut CallContext<'_>) {
        let all: Vec<Instance> = self.assignments.keys().cloned().collect();
        for instance in all {
            // An error means that no other board could run it now, or that it is being moved already.
            let _ = self.begin_handover(ctx, &instance, Pace::Graceful);
        }
    }

    /// The last state is complete here, or could not be captured.
    pub(crate) fn on_final(
        &mut self,
        ctx: &mut CallContext<'_>,
        instance: &Instance,
        state: Option<CheckpointId>,
    ) {
        self.on_old_state(ctx, instance, state);
        self.on_last_copy(ctx, instance, state.is_some());
        let Some(assignment) = self.assignments.get_mut(instance) else { return };
        // A folder may be impossible to capture and to start from, after a power cut for example. Then the
        // newest earlier capture is all that is left.
        let counts = |id: &CheckpointId| assignment.belongs_to_epoch(ctx.holdings, *id);
        let newest = ctx.holdings.own(instance).rev().find(counts);
        let is_unusable = state.is_none() && assignment.has_unusable_folder(ctx);
        let state = state.or(newest.filter(|_| is_unusable && !assignment.log.is_used));
        let Some(handover) = &mut assignment.handover else { return };
        if is_unusable && assignment.log.is_used && handover.stage == Stage::Capturing {
            // The standby has more than that capture: it takes over with its log (rule `base-lacks-the-tail`).
            assignment.lost |= ctx.members.is_up(&handover.to);
        }
        match state {
            Some(id) if handover.stage == Stage::Capturing => handover.stage = Stage::Copying(id),
            Some(_) => {}
            None if handover.waits_for_end() => {}
            None => return self.give_up_handover(ctx, instance),
        }
        self.hand_over(ctx, instance);
    }

    /// Advances a handover as far as possible now.
    pub(in crate::parts::failover) fn hand_over(
        &mut self,
        ctx: &mut CallContext<'_>,
        instance: &Instance,
    ) {
        self.copy_after_end(ctx, instance);
        // The successor would not know of this board's own promise to a former active, and must not start
        // before that promise is over.
        let is_bound =
            self.promised_to(ctx, instance).is_some() || ctx.now < self.restart_wait_until;
        let Some(assignment) = self.assignments.get_mut(instance) else { return };
        let is_hopeless =
            assignment.handover.is_some_and(|Handover { to, pace, until, .. }| {
                let is_taking = assignment.is_taking_copies(ctx, to, self.preset.lease * 2);
                ctx.now >= until || pace == Pace::Graceful && !is_taking
            });
        let Some(handover) = &mut assignment.handover else { return };
        if let Stage::Copying(id) = handover.stage {
            let held = ctx.holdings.confirmed(instance, &handover.to);
            if id == CheckpointId::default() || held >= Some(id) {
                // The successor may hold a newer state than `id`. The newer one is named, since this board
                // may delete older ones.
                let last = held.filter(|_| id != CheckpointId::default()).unwrap_or(id);
                handover.stage = Stage::Killing(last);
                if !matches!(assignment.run, Run::Idle | Run::Waiting(_)) {
                    assignment.run = Run::Stopping;
                    ctx.out.push(Effect::Stop { instance: instance.clone(), kill: true });
                }
            }
        }
        match handover.stage {
            Stage::Killing(_)
                if is_bound && assignment.data.began != Some(assignment.row.epoch) => {}
            Stage::Killing(last) if matches!(assignment.run, Run::Idle | Run::Waiting(_)) => {
                handover.stage = Stage::Recording;
                let (epoch, to) = (assignment.row.epoch, handover.to);
                assignment.released = Some((epoch, to, last));
                let instance = instance.clone();
                let record = Record::Released { instance: instance.clone(), epoch, to, last };
                ctx.persist(record, Purpose::Promise(DurablePromise::Released(instance, epoch)));
            }
            Stage::Stopping if ctx.now >= handover.until => self.give_up_handover(ctx, instance),
            Stage::Capturing | Stage::Copying(_) if is_hopeless => {
                self.give_up_handover(ctx, instance);
            }
            Stage::Stopping
            | Stage::Capturing
            | Stage::Copying(_)
            | Stage::Killing(_)
            | Stage::Recording => {}
        }
    }

    /// Begins the last copy of a graceful handover, once the service has ended (rule `stop-before-last-copy`).
    fn copy_after_end(&mut self, ctx: &mut CallContext<'_>, instance: &Instance) {
        let Some(assignment) = self.assignments.get_mut(instance) else { return };
        let Some(handover) = assignment.handover.filter(Handover::waits_for_end) else { return };
        if assignment.has_shim() {
            return;
        }
        let Ok(stage) = assignment.first_copy_stage(ctx) else {
            return self.give_up_handover(ctx, instance);
        };
        assignment.handover = Some(Handover { stage, until: ctx.now + LAST_COPY_MAX, ..handover });
        self.enter_stage(instance, stage);
    }

    pub(super) fn give_up_handover(&mut self, ctx: &mut CallContext<'_>, instance: &Instance) {
        let Some(assignment) = self.assignments.get_mut(instance) else { return };
        if let Some(handover) = assignment.handover.take_if(|handover| handover.can_be_undone()) {
            let exponent = assignment.moves.failed_stops.min(BACKOFF_EXPONENT_MAX);
            assignment.moves.not_before = ctx.now + BACKOFF_MIN * (1 << exponent);
            assignment.moves.failed_stops = exponent + u32::from(handover.pace == Pace::Graceful);
            self.notices.push(Notice::Close(instance.clone(), false));
            ctx.out.push(Effect::Thaw { instance: instance.clone() });
            self.notify_copies(instance);
        }
    }

    /// A promise of this board as active is durable. Now it may be sent to the master.
    pub(crate) fn on_promise_durable(
        &mut self,
        ctx: &mut CallContext<'_>,
        promise: DurablePromise,
    ) {
        let (DurablePromise::Assigned(instance, _)
        | DurablePromise::Began(instance, _)
        | DurablePromise::Released(instance, _)
        | DurablePromise::TrialFailed(instance, _)
        | DurablePromise::Vouched(instance, _)
        | DurablePromise::Recovers(instance, _)
        | DurablePromise::Switching(instance, _)) = &promise;
        let Some(assignment) = self.assignments.get_mut(instance) else { return };
        match promise {
            DurablePromise::Assigned(ref instance, epoch) => {
                assignment.record_assigned_durable(epoch);
                self.start_if_allowed(ctx, instance);
            }
            DurablePromise::Began(ref instance, epoch) => {
                assignment.durable.began = assignment.durable.began.max(Some(epoch));
                self.notify_copies(instance);
            }
            DurablePromise::TrialFailed(ref instance, epoch) => {
                self.on_trial_recorded(ctx, instance, epoch);
            }
            DurablePromise::Vouched(_, revision) => {
                assignment.log.vouch_durable = Some(revision);
                assignment.claim_at = ctx.now;
            }
            DurablePromise::Released(_, epoch) if epoch == assignment.row.epoch => {
                assignment.handover = None;
                assignment.claim_at = ctx.now;
            }
            DurablePromise::Switching(ref instance, revision)
                if revision == assignment.row.revision =>
            {
                assignment.switching = Some(revision);
                if let Some(former) = assignment.row.standby {
                    // The row may have changed during an earlier switch. The grants that were removed then
                    // still bind.
                    let old_lease_until = assignment.lease.forget(&former);
                    assignment.switch.old_lease_until =
                        assignment.switch.old_lease_until.max(old_lease_until);
                    assignment.lease.renew_at = ctx.now;
                }
                assignment.claim_at = ctx.now;
                self.notify_copies(instance);
            }
            DurablePromise::Released(..)
            | DurablePromise::Switching(..)
            | DurablePromise::Recovers(..) => {}
        }
    }
}
