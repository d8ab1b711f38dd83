//! The handover: an active gives its epoch up on purpose, in favour of its standby.
//!
//! It is used for a planned move (rule `planned-move`), and when a service does not start here any more (rule
//! `resign-after-failures`). The active freezes the service and captures its last state. When the standby
//! holds that state, the active kills the service and writes "released" to its own disk. Only then does it
//! tell the master. From then on this board never runs that epoch again, whatever happens to the message.

use core::time::Duration;

use super::active::{Assignment, Run};
use super::{Failover, Notice};
use crate::base::id::NodeId;
use crate::base::machine::Time;
use crate::interface::io::Effect;
use crate::interface::journal::Record;
use crate::parts::call_context::CallContext;
use crate::parts::ops::{DurablePromise, Purpose};
use crate::service::order::Instance;
use crate::state::table::CheckpointId;

/// The pause after a handover that failed.
const REST: Duration = Duration::from_secs(30);

/// A handover under way.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Handover {
    to: NodeId,
    stage: Stage,
    /// If the standby has not confirmed the state by then, the service goes on here.
    until: Time,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// The service is being frozen, and its last state captured.
    Capturing,
    /// The standby fetches that state.
    Copying(CheckpointId),
    /// The service is being killed.
    Killing(CheckpointId),
    /// "Released" is being written to the disk.
    Recording,
}

impl Handover {
    /// Whether the service is still alive, and can go on here.
    pub(super) fn can_be_undone(&self) -> bool {
        matches!(self.stage, Stage::Capturing | Stage::Copying(_))
    }
}

impl Failover {
    /// Begins to hand an instance over to its standby.
    ///
    /// # Errors
    /// Why that is not possible now.
    pub(super) fn begin_handover(
        &mut self,
        ctx: &mut CallContext<'_>,
        instance: &Instance,
    ) -> Result<(), &'static str> {
        let until = ctx.now + self.preset.lease * 2;
        let Some(assignment) = self.assignments.get_mut(instance) else {
            return Err("it does not run on this board");
        };
        if assignment.handover.is_some() || !assignment.should_run() {
            return Err("it is being moved already");
        }
        if assignment.trial.is_pending() {
            // The next board would not know the order to go back to.
            return Err("its new version is on trial");
        }
        if assignment.run == Run::Starting {
            // Its folder may still hold the state of another epoch.
            return Err("it is being started");
        }
        let row = &assignment.row;
        let blank = assignment.is_blank();
        let (Some(to), true, None) = (row.standby, row.ready || blank, row.fill) else {
            return Err("no standby is ready to carry on");
        };
        if row.able != Some(true) {
            return Err("its standby could not start it, or has not said yet that it could");
        }
        let stateful = ctx.specs.get(&row.spec).is_none_or(|spec| spec.state.is_some()) && !blank;
        let stage = match stateful {
            // The folder, if there is one, is of another epoch. So the state that this epoch would begin with
            // is passed on.
            true if assignment.is_unused() => {
                if !assignment.belongs_to_epoch(ctx.holdings, row.base) {
                    return Err("the state that it would begin with is not here");
                }
                Stage::Copying(row.base)
            }
            true => Stage::Capturing,
            false => Stage::Copying(CheckpointId::default()),
        };
        assignment.handover = Some(Handover { to, stage, until });
        match stage {
            Stage::Capturing => self.notices.push(Notice::Close(instance.clone(), true)),
            _ => self.tell_copies(instance),
        }
        self.hand_over(ctx, instance);
        Ok(())
    }

    /// Asks the standby to run the instance, since this board cannot.
    pub(super) fn resign(&mut self, ctx: &mut CallContext<'_>, instance: &Instance) {
        // A service that was just handed over stays here, and goes on failing visibly.
        let came = |a: &Assignment| a.was_just_handed_over(ctx.now);
        if self.assignments.get(instance).is_some_and(came) {
            return;
        }
        // An error means that no other board could run it either.
        let _ = self.begin_handover(ctx, instance);
    }

    /// This board is leaving: it looks at once for instances that must move.
    pub(crate) fn hurry_away(&mut self, ctx: &CallContext<'_>) {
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
            let _ = self.begin_handover(ctx, &instance);
        }
    }

    /// The last state is complete here, or could not be captured.
    pub(crate) fn on_final(
        &mut self,
        ctx: &mut CallContext<'_>,
        instance: &Instance,
        state: Option<CheckpointId>,
    ) {
        let Some(assignment) = self.assignments.get_mut(instance) else { return };
        // A folder may be impossible to capture and to start from, after a power cut for example. Then the
        // newest earlier capture is all that is left.
        let counts = |id: &CheckpointId| assignment.belongs_to_epoch(ctx.holdings, *id);
        let newest = ctx.holdings.own(instance).rev().find(counts);
        let state = state.or(newest.filter(|_| assignment.keeps_failing()));
        let Some(handover) = &mut assignment.handover else { return };
        match state {
            Some(id) if handover.stage == Stage::Capturing => handover.stage = Stage::Copying(id),
            Some(_) => {}
            None => return self.give_up_handover(ctx, instance),
        }
        self.hand_over(ctx, instance);
    }

    /// Takes a handover as far as possible now.
    pub(super) fn hand_over(&mut self, ctx: &mut CallContext<'_>, instance: &Instance) {
        // The successor would not know of this board's own promise to a former active, and must not start
        // before that promise is over.
        let owes = self.promised_to(ctx, instance).is_some() || ctx.now < self.silent_until;
        let Some(assignment) = self.assignments.get_mut(instance) else { return };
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
            Stage::Killing(_) if owes && assignment.began != Some(assignment.row.epoch) => {}
            Stage::Killing(last) if matches!(assignment.run, Run::Idle | Run::Waiting(_)) => {
                handover.stage = Stage::Recording;
                let (epoch, to) = (assignment.row.epoch, handover.to);
                assignment.released = Some((epoch, to, last));
                let instance = instance.clone();
                let record = Record::Released { instance: instance.clone(), epoch, to, last };
                ctx.persist(record, Purpose::Promise(DurablePromise::Released(instance, epoch)));
            }
            Stage::Capturing | Stage::Copying(_) if ctx.now >= handover.until => {
                self.give_up_handover(ctx, instance);
            }
            Stage::Capturing | Stage::Copying(_) | Stage::Killing(_) | Stage::Recording => {}
        }
    }

    fn give_up_handover(&mut self, ctx: &mut CallContext<'_>, instance: &Instance) {
        let Some(assignment) = self.assignments.get_mut(instance) else { return };
        if assignment.handover.take_if(|handover| handover.can_be_undone()).is_some() {
            assignment.hand_over_after = ctx.now + REST;
            self.notices.push(Notice::Close(instance.clone(), false));
            ctx.out.push(Effect::Thaw { instance: instance.clone() });
            self.tell_copies(instance);
        }
    }

    /// A promise of this board as active is durable: now the master may hear of it.
    pub(crate) fn on_kept(&mut self, ctx: &mut CallContext<'_>, kept: DurablePromise) {
        let (DurablePromise::Assigned(instance, _)
        | DurablePromise::Began(instance, _)
        | DurablePromise::Released(instance, _)
        | DurablePromise::TrialFailed(instance, _)
        | DurablePromise::Switching(instance, _)) = &kept;
        let Some(assignment) = self.assignments.get_mut(instance) else { return };
        match kept {
            DurablePromise::Assigned(ref instance, epoch) => {
                assignment.note_kept(epoch);
                self.start_if_allowed(ctx, instance);
            }
            DurablePromise::Began(ref instance, epoch) => {
                assignment.began_kept = assignment.began_kept.max(Some(epoch));
                self.tell_copies(instance);
            }
            DurablePromise::TrialFailed(_, epoch) => {
                assignment.note_failed_trial_is_durable(epoch);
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
                    let former_until = assignment.lease.forget(&former);
                    assignment.former_until = assignment.former_until.max(former_until);
                    assignment.lease.renew_at = ctx.now;
                }
                assignment.claim_at = ctx.now;
                self.tell_copies(instance);
            }
            DurablePromise::Released(..) | DurablePromise::Switching(..) => {}
        }
    }
}
