//! Claims: what an active or a standby tells the master about its row of the placement table.
//!
//! A claim is a fact that stays true until the row changes. So the board repeats it until the row has
//! changed. `claim_decisions` is the master's side.

use core::time::Duration;

use super::active::renewal::next_beat;
use super::active::{Assignment, Run};
use super::{AuthoritySnapshot, Failover, want_spec};
use crate::base::id::NodeId;
use crate::base::machine::Time;
use crate::interface::journal::Record;
use crate::parts::call_context::CallContext;
use crate::parts::ops::{DurablePromise, Purpose};
use crate::service::order::{Instance, Pace};
use crate::state::table::{CheckpointId, Row};
use crate::wire::WIRE_LOG;
use crate::wire::failover::{Claim, Claimed};

/// How long one claim keeps the link to a master open.
const LINK_HOLD_TIME: Duration = Duration::from_secs(30);
/// After this time, a board whose disk stores no state counts as useless as a standby.
const UNSTORABLE_TIMEOUT: Duration = Duration::from_secs(10);
/// A standby that must replace its copy stays ready until the row has called it unable for this time. Meanwhile the master
/// may find another board, or the standby may only have restarted.
const STUCK_TIMEOUT: Duration = Duration::from_secs(20);
/// A future standby with a fault is kept for this long. An older master may name it again at once.
const FAULTY_FILL_DELAY: Duration = Duration::from_secs(5);

impl Failover {
    /// Another board holds a newer state of an instance: a claim may be due, or a handover may continue.
    pub(crate) fn on_progress(&mut self, ctx: &mut CallContext<'_>, instance: &Instance) {
        self.hand_over(ctx, instance);
        if let Some(assignment) = self.assignments.get_mut(instance) {
            assignment.claim_at = ctx.now;
        }
    }

    /// As active: tells the master if the row needs a change.
    pub(super) fn make_claim(
        &mut self,
        ctx: &mut CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        instance: &Instance,
    ) {
        let Some(assignment) = self.assignments.get_mut(instance) else { return };
        if ctx.now < assignment.claim_at {
            return;
        }
        assignment.claim_at = next_beat(ctx.now, self.preset.heartbeat);
        if assignment.awaits_proof() {
            return;
        }
        assignment.report_protection(ctx);
        assignment.keep_follower_link(ctx);

        let row = assignment.row.clone();
        // Only a start asks for the order by itself. The claim `Lost` needs it too, and so does a partial restart.
        let stops_without_order =
            assignment.run == Run::Stopping && ctx.specs.get(&row.spec).is_none();
        if stops_without_order || assignment.lost && !assignment.knows_order(ctx) {
            want_spec(ctx, &row);
        }
        if should_hand_over(ctx, assignment) {
            // An error means that no other board is ready to continue yet. It is tried again.
            let _ = self.begin_handover(ctx, instance, Pace::Graceful);
        }

        self.advance_log(ctx, instance);
        self.advance_giving_way(ctx, snapshot, instance);
        self.advance_last_copy(ctx, instance);
        self.switch_if_copied(ctx, snapshot, instance);
        self.advance_job(ctx, snapshot, instance);
        self.announce_delays(ctx, instance);
        self.request_return(ctx, snapshot, instance);

        let Some(assignment) = self.assignments.get(instance) else { return };
        // An operator removes a service in order to make a full disk work again.
        let frees_disk =
            |claimed| claimed == Claimed::Stopped && ctx.own_disk_fault(instance).is_some();
        if let Some(claimed) = self.claim_of(ctx, snapshot.master, assignment)
            && (!assignment.must_delay(claimed, ctx.now) || frees_disk(claimed))
        {
            self.claim(ctx, snapshot, &row, claimed);
        }
    }

    /// The most urgent claim that is true for this instance, if there is one.
    fn claim_of(
        &self,
        ctx: &CallContext<'_>,
        master: Option<NodeId>,
        assignment: &Assignment,
    ) -> Option<Claimed> {
        let row = &assignment.row;
        // The successor knows nothing of the grants of the former standby, and may use another preset (rule
        // `former-standby-ignored`).
        let has_switched = assignment.is_switching() && !assignment.depends_on_former(ctx.now);
        let has_given_up = !has_switched && assignment.gives_standby_up(ctx, &self.preset);
        let is_outdated = assignment.outdated_standby.is_some() && !assignment.lost;
        // An older master does not know that claim, but it can replace the standby.
        let is_understood = master.is_none_or(|master| !ctx.lacks_log(&master));
        if is_understood && (has_given_up || is_outdated || has_stuck_standby(ctx, assignment)) {
            return Some(Claimed::Unready);
        }

        // A stopped instance goes back too, once it has ended.
        let is_stopping = row.retiring && assignment.run == Run::Stopping;
        let may_go_back = !row.removing && !is_stopping;
        if may_go_back && let Some(order) = assignment.trial.goes_back_to(row) {
            return Some(Claimed::Revert(order));
        }

        if row.retiring && !row.removing && assignment.names_forgotten {
            return match row.fill {
                Some(_) => Some(Claimed::AbortFill),
                None => has_switched.then_some(Claimed::Filled),
            };
        }
        if assignment.is_stopped() {
            if assignment.is_switching() {
                return has_switched.then_some(Claimed::Filled);
            }
            return self.claim_about_copies(ctx, assignment);
        }

        if row.retiring {
            // The shim of an earlier process may not have been found yet. After `old_lease_until` its lease is
            // over.
            let would_be_found = ctx.now >= assignment.switch.old_lease_until;
            let has_ended = matches!(assignment.run, Run::Idle | Run::Waiting(_)) && would_be_found;
            return (row.removing && has_ended).then_some(Claimed::Stopped);
        }

        if let Some((epoch, to, last)) = assignment.released
            && epoch == row.epoch
        {
            // The claim waits until the release is durable: a master may act on the message long after it was sent
            // (rule `durable-before-sent`). The claim also waits for the result of a job's run, which the next active
            // would not know.
            let is_done = assignment.handover.is_none() && !assignment.job.is_busy();
            return is_done.then_some(Claimed::Release { to, last });
        }

        if let Some((at, _)) = assignment.data.restoring.filter(|(_, until)| ctx.now < *until) {
            return Some(Claimed::Restore(at));
        }
        if assignment.lost {
            let may_claim = assignment.may_claim_ready() && assignment.knows_order(ctx);
            return may_claim.then_some(Claimed::Lost);
        }

        if (assignment.cannot_begin() || assignment.data.only_base_state_left)
            && let Some(start) = ctx.holdings.start_of(row)
            && start > row.base
            && start.epoch < row.epoch
        {
            // Other boards are given the state that the row names, no other one.
            return Some(Claimed::Begins(start));
        }

        if assignment.is_switching() {
            return has_switched.then_some(Claimed::Filled);
        }
        assignment.claim_before_trial(ctx).or_else(|| self.claim_about_copies(ctx, assignment))
    }

    /// The claim about the standby or the future standby (`fill`), if that board has become ready or unusable.
    fn claim_about_copies(
        &self,
        ctx: &CallContext<'_>,
        assignment: &Assignment,
    ) -> Option<Claimed> {
        let row = &assignment.row;
        if assignment.is_giving_way() {
            return None;
        }
        if row.fill.is_some() {
            return self.should_abort_fill(ctx, assignment).then_some(Claimed::AbortFill);
        }

        let standby = row.standby?;
        let could_be_ready =
            !row.ready && assignment.knows_order(ctx) && holds_state(ctx, assignment, standby);
        if could_be_ready && assignment.has_all_fsyncs(ctx, standby) {
            return assignment.may_claim_ready().then_some(Claimed::Ready);
        }
        if self.has_useless_standby(ctx, assignment) {
            return Some(Claimed::NeedStandby);
        }

        let is_healthy = !ctx.members.is_sick(&ctx.me.id());
        let needs_another = !row.retiring && is_healthy && assignment.needs_another(ctx.now);
        needs_another.then_some(Claimed::NeedAnother)
    }

    /// Whether the future standby is of no use, or is no longer needed.
    fn should_abort_fill(&self, ctx: &CallContext<'_>, assignment: &Assignment) -> bool {
        let row = &assignment.row;
        let Some(next_standby) = row.fill else { return false };

        // If the standby is usable again, its replacement is aborted. The future standby may never catch up, if
        // states are captured faster than it fetches them.
        let is_back = row.standby.is_some_and(|standby| holds_state(ctx, assignment, standby))
            && !self.has_useless_standby(ctx, assignment)
            && assignment.could_join(ctx.now, &self.preset);
        // A healthy board is better than one that recovers (rule `sick-board-gets-no-work`).
        let is_sick = |node| ctx.members.is_sick(&node);
        let is_as_healthy = !row.standby.is_some_and(is_sick) || is_sick(next_standby);
        let keeps_standby = is_back && is_as_healthy && !row.ready && row.able != Some(false);

        let is_down = !ctx.members.is_up(&next_standby);
        let is_gone = (is_down && self.is_silent(ctx, assignment, assignment.learnt))
            || ctx.members.has_left(&next_standby)
            || is_draining_or_leaving(ctx, next_standby);

        keeps_standby || is_gone || takes_no_copies(ctx, assignment, next_standby)
    }

    /// Whether the row names a standby that another board should replace.
    fn has_useless_standby(&self, ctx: &CallContext<'_>, assignment: &Assignment) -> bool {
        let row = &assignment.row;
        let Some(standby) = row.standby else { return false };

        let silent_since = |since| self.is_silent(ctx, assignment, since);
        let is_silent = match ctx.members.get(&standby).filter(|_| row.retiring) {
            // A stopped instance asks for no leases.
            Some(member) => {
                !ctx.protection().is_available(row, &standby) && silent_since(member.since)
            }
            None => silent_since(assignment.lease.sent(&standby).unwrap_or_default()),
        };
        // A board that left on purpose does not come back: there is no silence to wait for.
        let is_gone = is_silent || ctx.members.has_left(&standby);
        // A drained former active stays the standby until the instance has begun here: perhaps no other
        // board can start it.
        let is_drained = is_draining_or_leaving(ctx, standby) && !assignment.is_unused();
        let is_too_old = assignment.needs_followers() && ctx.lacks_log(&standby);

        is_gone || is_drained || is_too_old || takes_no_copies(ctx, assignment, standby)
    }

    /// Whether a target that was last heard at `since` has been silent for too long.
    fn is_silent(&self, ctx: &CallContext<'_>, assignment: &Assignment, since: Time) -> bool {
        // If only this board has lost contact with the standby, this board's own link may be broken. So it waits twice
        // as long as for a standby that was declared down. A standby that is not ready protects nothing, and is
        // replaced sooner.
        let is_down = assignment.row.standby.is_some_and(|standby| !ctx.members.is_up(&standby));
        let takeover = self.preset.lease + self.preset.grace;
        let if_ready = if is_down { takeover } else { takeover * 2 };
        let timeout = if assignment.row.ready { if_ready } else { self.preset.heartbeat * 4 };
        ctx.now.since(since.max(assignment.learnt)) > timeout
    }

    /// Switches to the future standby, if that board holds everything that the standby holds and the master also grants
    /// the lease. From then on the former standby does not count (rule `standby-replacement`). An instance that wants
    /// no standby just drops its standby.
    fn switch_if_copied(
        &mut self,
        ctx: &mut CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        instance: &Instance,
    ) {
        let Some(assignment) = self.assignments.get_mut(instance) else { return };
        let row = &assignment.row;
        let sheds = assignment.sheds_standby(ctx);
        let Some(standby) = row.standby.filter(|_| row.fill.is_some() || sheds) else { return };

        let is_stopped = row.retiring && !assignment.needs_lease(ctx.now);
        let is_kept = assignment.should_run() || assignment.is_stopped() || (sheds && is_stopped);
        let has_begun = assignment.is_switching() || assignment.is_recording_switch(row.revision);
        if assignment.handover.is_some() || !is_kept || has_begun {
            return;
        }

        let is_of_this_epoch = |id: &CheckpointId| assignment.belongs_to_epoch(ctx.holdings, *id);
        let confirmed = |node| ctx.holdings.confirmed(instance, &node).filter(is_of_this_epoch);
        let filled =
            row.fill.filter(|node| assignment.has_all_fsyncs(ctx, *node)).and_then(confirmed);
        // A restarted active does not know what the standby had confirmed. It was at most what this board
        // held then (rule `filled-holds-as-much`).
        let held = confirmed(standby).or(assignment.data.newest_at_restart);
        let is_copied = filled.is_some() && filled >= held;
        let needs_no_copy = !ctx.has_state(row) || assignment.is_blank() || sheds;

        // The grants of the standby stop counting, so the instance must be able to run on those of the master.
        let needed_until = ctx.now + self.preset.kill_bound + self.preset.heartbeat;
        let has_master_lease = assignment.lease.until_without(&standby) > needed_until
            || snapshot.master == Some(standby);

        if (is_copied || needs_no_copy) && (has_master_lease || is_stopped) {
            let revision = row.revision;
            assignment.switch.recording_for = Some(revision);
            self.notify_copies(instance);
            let promise = DurablePromise::Switching(instance.clone(), revision);
            let record = Record::Switching { instance: instance.clone(), revision };
            ctx.persist(record, Purpose::Promise(promise));
        }
    }

    /// Sends a claim to the master and to all boards that might be master.
    pub(super) fn claim(
        &mut self,
        ctx: &mut CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        row: &Row,
        claimed: Claimed,
    ) {
        let Row { epoch, revision, .. } = *row;
        let claim = Claim { instance: row.instance(), epoch, revision, claim: claimed };

        for master in snapshot.masters() {
            if master == ctx.me.id() {
                self.on_claim(ctx, snapshot, master, claim.clone());
            } else if claimed != Claimed::Unready || ctx.speaks(&master, WIRE_LOG) {
                ctx.links.want_until(master, ctx.now + LINK_HOLD_TIME, ctx.now);
                ctx.send(master, claim.clone());
            }
        }
    }
}

/// Whether the instance should move to its standby, without an order.
fn should_hand_over(ctx: &CallContext<'_>, assignment: &Assignment) -> bool {
    // A drained standby would hand the instance back at once, and so on forever.
    let is_drained = |node| is_draining_or_leaving(ctx, node);
    let must_leave = is_drained(ctx.me.id()) && !assignment.row.standby.is_some_and(is_drained);
    let wants_to_move = must_leave || assignment.should_move_for_health(ctx);
    // A job finishes its run first.
    let may_move = !assignment.standby_gave_it_back(ctx.now) && !assignment.job.is_busy();

    let is_cooldown_over = ctx.now >= assignment.moves.not_before;
    is_cooldown_over && ((wants_to_move && may_move) || assignment.standby_should_try(ctx.now))
}

fn is_draining_or_leaving(ctx: &CallContext<'_>, node: NodeId) -> bool {
    ctx.table().is_some_and(|table| table.is_draining_or_leaving(&node))
}

/// Whether a target has confirmed a state of this epoch, or needs none.
fn holds_state(ctx: &CallContext<'_>, assignment: &Assignment, node: NodeId) -> bool {
    let held = ctx.holdings.confirmed(&assignment.row.instance(), &node);
    !ctx.has_state(&assignment.row)
        || held.is_some_and(|id| assignment.belongs_to_epoch(ctx.holdings, id))
}

/// Whether the disk of the ready standby is so full of its old state and its log that it can use neither. It may
/// replace them with the newest state only when it is not ready. A strict service prefers the second copy.
fn has_stuck_standby(ctx: &CallContext<'_>, assignment: &Assignment) -> bool {
    let row = &assignment.row;
    let cannot_store =
        row.standby.is_some_and(|node| ctx.holdings.must_replace_copy(&row.instance(), node));
    let cannot_start = row.able == Some(false) && ctx.now.since(assignment.learnt) > STUCK_TIMEOUT;
    let is_only_candidate = row.ready && row.fill.is_none();
    cannot_store && cannot_start && is_only_candidate && assignment.may_continue_alone(ctx)
}

/// Whether a target reports a fault, cannot store states, or makes no progress.
fn takes_no_copies(ctx: &CallContext<'_>, assignment: &Assignment, node: NodeId) -> bool {
    let since = ctx.holdings.unable_since(&assignment.row.instance(), &node);
    let is_new =
        assignment.row.fill == Some(node) && ctx.now.since(assignment.learnt) < FAULTY_FILL_DELAY;
    let has_fault = ctx.members.fault(&node).is_some() && !is_new;
    let cannot_store = since.is_some_and(|since| ctx.now.since(since) > UNSTORABLE_TIMEOUT);
    has_fault || cannot_store || assignment.is_stalled(ctx, node)
}

#[cfg(test)]
mod tests;
