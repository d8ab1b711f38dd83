//! The active: an instance on this board, from its start to its end.
//!
//! ```text
//! idle ──lease, state──▶ starting ──▶ running ──exit──▶ waiting ──▶ idle
//!   ▲                        │            │ lease over, or the row moved on
//!   └────────────────────────┴────────────┴──▶ stopping ──▶ idle, or gone
//! ```
//!
//! - `assignment`: the state of one instance.
//! - [`renewal`]: asks for leases.
//! - `serving`: announces where the service can be reached.
//! - `hosting`: tells the `copies` part what to capture, and which boards must confirm it.
//! - [`handover`]: gives the epoch up, for a planned move or because the service does not start.
//! - `giving_way`: lets the standby take over from a board with a sick disk.
//! - `delays`: whether this board or a target delays the copies.
//! - `trial`: tries a new specification, and rolls it back if it fails.
//! - `restart`: restarts an instance at an operator's request.
//! - `sole`: an instance without a standby needs no grants.
//! - `stopped`: copies the last state of a stopped instance.
//! - `fsyncs`: which boards the fsyncs of a service with the write log need.
//! - `jobs`: a job claims each due time in the placement table before it runs.
//! - `proof`: after a restart, the active shows that it has all that its standby has.
//! - `pause`: an instance that is frozen until it has a lease again.
//! - `peak`: the measured memory of an instance.

pub(super) mod assignment;
mod delays;
mod follower;
mod fsyncs;
mod giving_way;
pub mod handover;
mod hosting;
pub(super) mod jobs;
mod pause;
mod peak;
pub(super) mod proof;
pub mod renewal;
mod restart;
mod serving;
pub(super) mod sole;
mod stopped;
pub(super) mod trial;

use core::time::Duration;

pub use self::assignment::{Assignment, Run};
use self::handover::Handover;
use self::jobs::Phase;
use self::proof::Proof;
use self::trial::Trial;
use super::lineage::{record_recovery, report_forced_loss};
use super::master::undone_epochs::UNDONE_CHANGES_MAX;
use super::{AuthoritySnapshot, Failover, FoundRunning, Notice, want_spec};
use crate::base::bounded::List;
use crate::base::id::Epoch;
use crate::base::machine::Time;
pub use crate::interface::io::Found;
use crate::interface::io::{Begin, Effect, Event, Exit, Report};
use crate::interface::journal::{KnownAssignment, Record};
use crate::parts::call_context::CallContext;
use crate::parts::ops::{DurablePromise, Purpose};
use crate::service::order::Instance;
use crate::service::spec::{Commit, OnIsolation, PORTS_MAX, Restart, ServiceSpec};
use crate::state::holdings::{Holdings, INSTANCES_MAX};
use crate::state::specs::SpecHash;
use crate::state::table::Row;
use crate::trust::record::Name;

/// After running for this long under one epoch, a service counts as healthy here.
const SETTLED_AFTER: Duration = Duration::from_secs(60);
/// A disk that is missing may be mounted a little after the board has started. After this time, the standby continues.
const DISK_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval between checks for a missing disk.
const DISK_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The limits of restarts while the order of an instance is missing here.
const DEFAULT_RESTART: Restart = Restart { max: 3, within_ms: 60_000 };

impl Failover {
    /// Adopts rows that name this board as active, and drops those that do not any more. Returns whether
    /// anything changed.
    pub(super) fn follow_active_rows(&mut self, ctx: &mut CallContext<'_>) -> bool {
        let me = ctx.me.id();
        let Some(newest) = ctx.directory.newest() else { return false };
        let mine = newest.table.rows.iter().filter(|row| row.active == me);
        let mine: Vec<Row> = mine.take(INSTANCES_MAX).cloned().collect();

        let is_gone = |instance: &&Instance| {
            let Some(row) = newest.table.row(instance) else { return true };
            // Other boards may send a restarted board a table that is older than the row in its journal.
            let known = self.assignments.get(*instance).map(|known| known.row.age());
            row.active != me && known.is_none_or(|age| age < row.age())
        };
        // `found` has the processes that were found after a restart of the agent, and have no assignment yet.
        let here = self.assignments.keys().chain(self.found.keys());
        let gone: Vec<Instance> = here.filter(is_gone).cloned().collect();

        let mut changed = !gone.is_empty();
        for instance in gone {
            self.drop_assignment(ctx, &instance);
        }
        for row in mine {
            changed |= self.assign(ctx, row);
        }
        changed
    }

    /// Stops an instance that no row gives to this board any more, and forgets it.
    fn drop_assignment(&mut self, ctx: &mut CallContext<'_>, instance: &Instance) {
        let found = self.found.remove(instance).filter(|ran| ran.exit.is_none());
        self.record_split(ctx, instance);
        let assigned = self.assignments.remove(instance);
        if let Some(ran) = assigned.as_ref().filter(|ran| !ran.is_unused() && !ran.is_released()) {
            report_forced_loss(ctx, &ran.row);
        }

        // If the instance returns to this board, its next start must wait until this process has ended.
        let assigned = assigned.filter(Assignment::has_shim);
        let alive_epoch =
            found.map(|ran| ran.found.epoch).or(assigned.map(|ran| ran.workload.epoch));
        if let Some(epoch) = alive_epoch {
            self.ending.insert(instance.clone(), epoch);
        }

        ctx.persist(Record::Unassigned(instance.clone()), Purpose::Memory);
        // A removed service may shut down gracefully. A service that belongs to another board now must stop at once.
        let kill = ctx.table().is_some_and(|table| table.row(instance).is_some());
        ctx.out.push(Effect::Stop { instance: instance.clone(), kill });
        self.notices.push(Notice::NotHosting(instance.clone()));
    }

    /// Handles a service that kept running here in isolation, without a lease (rule `isolated-run`), while
    /// another board got a newer epoch: both copies may have written.
    fn record_split(&mut self, ctx: &mut CallContext<'_>, instance: &Instance) {
        let Some(assignment) = self.assignments.get(instance) else { return };
        let Some(row) = ctx.table().and_then(|table| table.row(instance)) else { return };

        let until = assignment.lease.granted_until();
        let ran_alone = assignment.run == Run::Running && until <= ctx.now;
        let keeps_running = ctx.specs.get(&assignment.row.spec).is_some_and(|spec| {
            spec.on_isolation == OnIsolation::KeepRunning && spec.state.is_some()
        });
        // An active without a standby extends its own lease (rule `sole-board-runs-on`).
        let was_sole = assignment.lease.until() > ctx.now && row.active != assignment.row.active;
        let may_still_write = ran_alone && (keeps_running || was_sole);
        let (old, new) = (assignment.row.epoch, row.epoch);
        if !may_still_write || new <= old {
            return;
        }

        let for_ms = u64::try_from(ctx.now.since(until).as_millis()).unwrap_or(u64::MAX);
        let event =
            Event::SplitRan { instance: instance.to_string(), old: old.0, new: new.0, for_ms };
        ctx.event(event);
        ctx.out.push(Effect::KeepAside { instance: instance.clone(), epoch: old });
    }

    /// Restores an assignment from the journal: the instance may still run under its shim.
    pub(crate) fn reload(&mut self, ctx: &mut CallContext<'_>, known: KnownAssignment) {
        let (instance, is_without_claim) = (known.row.instance(), known.is_without_claim());
        let mut assignment = Assignment::new(known.row, ctx.now);

        assignment.durable.assigned = Some(assignment.row.epoch);
        (assignment.data.began, assignment.durable.began) = (known.began, known.began);
        assignment.data.resumed = known.began == Some(assignment.row.epoch);
        assignment.reload_captures(ctx.holdings, &instance);
        assignment.released = known.released;
        assignment.switching = known.switching;
        assignment.log.vouched = known.vouched;
        assignment.sole.may_lack_claim = !is_without_claim;
        assignment.log.is_recovered = self.recoveries.has_led_to(&assignment.row);
        assignment.trial = Trial::reload(known.failed_trial, &assignment.row);

        // This board does not remember what a former standby granted to the earlier process.
        assignment.switch.old_lease_until =
            self.restart_wait_until.max(ctx.now + self.preset.lease);
        // The earlier process may have run alone under a row that its journal lacks.
        assignment.sole.ungranted_until = assignment.switch.old_lease_until;
        self.assignments.insert(instance, assignment);
    }

    /// Adopts a row that names this board as active. Returns whether the row is new.
    fn assign(&mut self, ctx: &mut CallContext<'_>, row: Row) -> bool {
        let instance = row.instance();
        let row = self.with_known_origin(row);
        let now = ctx.now;
        let found_running = self.found.remove(&instance);
        let known = self.assignments.get(&instance).map(|assignment| assignment.row.clone());
        if known.as_ref().is_some_and(|known| known.age() >= row.age()) {
            return false;
        }

        persist_row(ctx, &row);
        self.record_split(ctx, &instance);
        let is_new_epoch = known.as_ref().is_none_or(|known| known.epoch != row.epoch);
        let is_recovered = self.recoveries.has_led_to(&row);
        if is_new_epoch && is_recovered && !row.is_taken_over() {
            record_recovery(ctx, &row);
        }

        // These steps compare the new row with the old one, which the assignment still holds.
        let entry = self.assignments.entry(instance.clone());
        let assignment = entry.or_insert_with(|| Assignment::new(row.clone(), now));
        let is_new_order = known.as_ref().is_some_and(|known| known.spec != row.spec);
        let was_sole = known.as_ref().is_some_and(|it| sole::may_allow_running_alone(ctx, it));
        assignment.sole.on_row(was_sole, is_new_order);
        assignment.persist_no_claim(ctx, known.as_ref(), &row);
        let was_saving = (is_new_order || row.retiring) && assignment.save_again();
        let standby_spec = self.abilities.get(&instance).map(|ability| ability.spec);
        assignment.update_trial(ctx, &row, is_new_epoch, standby_spec);
        if is_new_order {
            assignment.forget_failures();
        }

        if is_new_epoch {
            assignment.reset_for_epoch(row.clone(), now);
            assignment.log.is_recovered = is_recovered;
            assignment.moves.home = self.returns.inherited(&row, now);
            assignment.require_proof(self.awaits_first_table);
            // A power cut may have removed the records "assigned" and "began" of this epoch.
            assignment.reload_captures(ctx.holdings, &instance);
            ctx.event(Event::Appointed { instance: instance.to_string(), epoch: row.epoch.0 });
        }

        // A handover, a stop and a trial each take a last capture. The row may cancel each of them.
        let was_stopped = assignment.row.retiring && !row.retiring;
        let thaws = cancel_handover(assignment, &row) || was_stopped || was_saving;

        // The new row takes effect. The next renewal and the next claim are due at once.
        assignment.count_replaced_targets(ctx, &row);
        assignment.row = row;
        assignment.follow_protection(ctx, known.as_ref());
        assignment.forget_last_copy();
        assignment.plan_trial(ctx);
        (assignment.learnt, assignment.lease.renew_at, assignment.claim_at) = (now, now, now);

        // What remains is to make the process match the row.
        let is_process_outdated = is_new_epoch || is_new_order || assignment.row.retiring;
        let stops = assignment.has_shim() && is_process_outdated;
        if let Some(epoch) = self.ending.remove(&instance) {
            // The instance was here before, and has not ended yet. The next start must wait for that.
            (assignment.run, assignment.workload.epoch) = (Run::Stopping, epoch);
        }
        if let Some(FoundRunning { found, exit }) = found_running {
            self.adopt(ctx, instance.clone(), found);
            if let Some(exit) = exit {
                self.on_ended(ctx, &instance, exit);
            }
            return true;
        }

        if thaws {
            self.notices.push(Notice::Close(instance.clone(), false));
        }
        // The process of an earlier epoch is killed. For a new order or a stop, it may end gracefully.
        if stops && is_new_epoch {
            assignment.run = Run::Stopping;
            ctx.out.push(Effect::Stop { instance: instance.clone(), kill: true });
        } else if stops {
            self.ask_to_end(ctx, &instance);
        } else if thaws {
            ctx.out.push(Effect::Thaw { instance: instance.clone() });
        } else {
            self.copy_what_was_saved(&instance);
        }
        self.notify_copies(&instance);
        true
    }

    /// A restored row only guesses from which state its epoch has begun. This board knows it.
    fn with_known_origin(&self, row: Row) -> Row {
        let known = self.assignments.get(&row.instance()).map(|assignment| &assignment.row);
        let is_restored = row.revision >= UNDONE_CHANGES_MAX;
        let Some(known) = known.filter(|known| known.epoch == row.epoch && is_restored) else {
            return row;
        };

        let has_same_origin = known.previous == row.previous;
        let base = if has_same_origin { known.base.max(row.base) } else { known.base };
        Row { previous: known.previous, base, ..row }
    }

    /// A shim that was found after a restart runs this instance.
    fn on_found(&mut self, ctx: &mut CallContext<'_>, instance: Instance, found: Found) {
        if self.assignments.contains_key(&instance) {
            self.adopt(ctx, instance, found);
        } else if self.found.len() < INSTANCES_MAX {
            // If no row ever names the instance, the instance ends with its lease.
            self.found.insert(instance, FoundRunning { found, exit: None });
        }
    }

    /// Continues with a process that an earlier agent has started, or stops it if the row wants something else.
    fn adopt(&mut self, ctx: &mut CallContext<'_>, instance: Instance, found: Found) {
        let Some(assignment) = self.assignments.get_mut(&instance) else { return };
        assignment.workload.epoch = found.epoch;
        if assignment.save_again() {
            self.notices.push(Notice::Close(instance.clone(), false));
        }

        let has_failed = matches!(assignment.trial, Trial::Failed { .. });
        let is_wanted = assignment.row.epoch == found.epoch && assignment.should_run();
        if !is_wanted || has_failed {
            assignment.run = Run::Stopping;
            ctx.out.push(Effect::Stop { instance, kill: true });
            return;
        }

        assignment.proof = Proof::Settled;
        assignment.record_began(ctx, &instance);
        // The former agent may have died during a handover: the service may still be frozen.
        ctx.out.push(Effect::Thaw { instance: instance.clone() });

        let spec = ctx.specs.get(&assignment.row.spec);
        assignment.workload.stop_grace = spec.map_or(Duration::ZERO, ServiceSpec::stop_grace);
        let wanted = spec.map(ServiceSpec::digest);
        if spec.is_some_and(|spec| spec.later.job.is_some()) && found.spec == wanted {
            assignment.job.enter(Phase::Found);
        }
        let runs_other_spec = found.spec.is_some() && wanted.is_some() && found.spec != wanted;
        if runs_other_spec || found.spec == Some(Found::BETWEEN_VERSIONS) {
            // The former agent died after it learnt of another specification, and before it restarted the
            // service.
            assignment.run = Run::Stopping;
            ctx.out.push(Effect::Stop { instance: instance.clone(), kill: false });
            return self.notify_copies(&instance);
        }

        // The process is the one that the row wants, so it counts as started and serving.
        spec.into_iter().for_each(|spec| assignment.log.follow(spec));
        assignment.skip_trial(ctx);
        assignment.run = Run::Running;
        assignment.workload.serves = true;
        assignment.workload.runs_since = ctx.now;
        assignment.workload.started_by = assignment.row.spec;
        assignment.workload.found_ports = Some(found.ports.clone());

        ctx.event(Event::Adopted { instance: instance.to_string(), epoch: found.epoch.0 });
        self.announce_serving(ctx, &instance, &found.ports);
        self.notify_copies(&instance);
    }

    /// Renews leases that are due, tells the master what needs a change, and starts what may start.
    pub(super) fn run_actives(&mut self, ctx: &mut CallContext<'_>, snapshot: &AuthoritySnapshot) {
        let due = self.assignments.iter().filter(|(_, assignment)| assignment.due() <= ctx.now);
        let due: Vec<Instance> = due.map(|(instance, _)| instance.clone()).collect();
        for instance in due {
            if let Some(assignment) = self.assignments.get_mut(&instance)
                && matches!(assignment.run, Run::Waiting(until) if until <= ctx.now)
            {
                assignment.run = Run::Idle;
            }

            self.renew(ctx, snapshot, &instance);
            self.start_if_allowed(ctx, &instance);
            self.hand_over(ctx, &instance);
            self.announce_adopted(ctx, &instance);
            self.withdraw_outdated_report(ctx, &instance);
            self.make_claim(ctx, snapshot, &instance);
        }
    }

    /// Starts an instance if it has a lease, a state and a specification, and no other board may run it.
    pub(super) fn start_if_allowed(&mut self, ctx: &mut CallContext<'_>, instance: &Instance) {
        let bound_to = self.promised_to(ctx, instance);
        let may_have_forgotten = ctx.now < self.restart_wait_until;
        let is_cleared = self.is_cleared_to_start(instance, ctx.now);
        let Some(assignment) = self.assignments.get_mut(instance) else { return };

        let is_idle = !self.is_closed && assignment.run == Run::Idle && !assignment.is_moving();
        if !is_cleared || !is_idle || !assignment.should_run() {
            return;
        }

        // Own-vote rule: a promise of this board to a former active, remembered or forgotten, is a vote against this
        // start. There are two exceptions: the promise to the board that gave this epoch up (that board is the standby
        // now), and an epoch under which the service has run here already. A promise to an earlier active still binds,
        // because that board has not reported its stop.
        let resumes = assignment.data.began == Some(assignment.row.epoch);
        let is_bound = bound_to.is_some_and(|to| Some(to) != assignment.row.given_up_by());
        let votes_against = is_bound || (may_have_forgotten && !assignment.row.released);
        if votes_against && !resumes {
            return;
        }

        if self.keys.wait(ctx, &assignment.row) {
            return;
        }

        let hash = assignment.row.spec;
        let Some(spec) = ctx.specs.get(&hash) else {
            return want_spec(ctx, &assignment.row);
        };
        // The name is checked so that a signed order for another service is not run in place of this one.
        if spec.name != instance.service {
            return;
        }

        // A job starts only to prepare its order, or for a run that it has claimed.
        let phase = match spec.later.job {
            Some(_) => assignment.job.next_phase(&hash, ctx.now),
            None => Some(Phase::Idle),
        };
        let Some(phase) = phase else { return };

        let spec = Box::new(spec.clone());
        if self.waits_for_trial(ctx, instance) {
            return;
        }
        if phase == Phase::Preparing && self.refuses_job(ctx, instance) {
            return;
        }
        self.start(ctx, instance, spec, phase);
    }

    /// Whether the journal and the lease allow a start.
    pub(crate) fn is_cleared_to_start(&self, instance: &Instance, now: Time) -> bool {
        let Some(assignment) = self.assignments.get(instance) else { return false };

        // Rule `epoch-durable-first`.
        let is_durable = assignment.durable.assigned == Some(assignment.row.epoch);
        // Twice the kill bound: once to kill the service, and once as a useful time to run.
        let has_lease = assignment.lease.until() >= now + self.preset.kill_bound * 2;
        let is_settled = assignment.proof == Proof::Settled && !assignment.sole.has_other_order;
        is_durable && has_lease && is_settled
    }

    /// Chooses the data with which an instance begins, and asks the runtime to start it under the present lease.
    /// The caller has checked that it may start. Nothing starts if its state is lost or has not arrived yet.
    ///
    /// `phase` is the step that a job starts for. It is `Idle` for any other service.
    fn start(
        &mut self,
        ctx: &mut CallContext<'_>,
        instance: &Instance,
        spec: Box<ServiceSpec>,
        phase: Phase,
    ) {
        let Some(assignment) = self.assignments.get_mut(instance) else { return };
        // The specification decides whether the fsyncs of this process use the write log.
        assignment.log.follow(&spec);
        let Some(begin) = assignment.choose_begin(ctx, &spec) else { return };

        // The row may change while the process runs, so the workload keeps the epoch and the order of this start.
        assignment.run = Run::Starting;
        assignment.workload.epoch = assignment.row.epoch;
        assignment.workload.started_by = assignment.row.spec;
        assignment.job.enter(phase);
        assignment.workload.stop_grace = spec.stop_grace();
        assignment.starts += 1;
        assignment.data.capture_fault.clear();

        ctx.out.push(Effect::Start {
            instance: instance.clone(),
            epoch: assignment.row.epoch,
            until: assignment.lease.until(),
            kill_bound: self.preset.kill_bound,
            spec,
            begin,
        });

        // `copies` usually learns of a start from `on_started`. Two cases cannot wait for that: a job no longer rests
        // between its runs, and a process with the write log may call fsync while it is still starting.
        if phase != Phase::Idle || assignment.log.is_used {
            self.notify_copies(instance);
        }
    }

    /// Continues with the instances that waited for this specification.
    pub(super) fn start_what_waits_for(&mut self, ctx: &mut CallContext<'_>, hash: &SpecHash) {
        for assignment in self.assignments.values_mut().filter(|known| known.row.spec == *hash) {
            assignment.plan_trial(ctx);
        }

        let is_waiting = |known: &Assignment| known.row.spec == *hash && known.run == Run::Idle;
        let waiting = self.assignments.iter().filter(|(_, known)| is_waiting(known));
        let waiting: Vec<Instance> = waiting.map(|(instance, _)| instance.clone()).collect();
        for instance in waiting {
            self.notify_copies(&instance);
            self.start_if_allowed(ctx, &instance);
        }
    }

    /// Handles a report of the runtime about an instance.
    pub(crate) fn on_report(
        &mut self,
        ctx: &mut CallContext<'_>,
        instance: &Instance,
        report: Report,
    ) {
        if let Report::Ended { epoch, .. } | Report::Lost { epoch } | Report::Missing { epoch, .. } =
            &report
            && self.ending.get(instance) == Some(epoch)
        {
            self.ending.remove(instance);
        }

        match report {
            Report::Found(found) => self.on_found(ctx, instance.clone(), found),
            // A late report about an earlier epoch says nothing about this one.
            Report::Started { epoch, .. }
            | Report::Prepares { epoch }
            | Report::Replayed { epoch }
            | Report::Ended { epoch, .. }
            | Report::Lost { epoch }
            | Report::Missing { epoch, .. }
            | Report::Address { epoch, .. }
            | Report::Keeps { epoch, .. }
            | Report::Memory { epoch, .. }
            | Report::Containers { epoch, .. }
                if self.is_of_another_epoch(instance, epoch) => {}
            Report::Replayed { .. } => self.on_replayed(ctx, instance),
            Report::Prepares { .. } => self.on_started(ctx, instance, None),
            Report::Started { ports, .. } => self.on_started(ctx, instance, Some(&ports)),
            Report::Ended { epoch, exit } => match self.found.get_mut(instance) {
                // The row decides later whether the instance is restarted.
                Some(ran) if ran.found.epoch == epoch => ran.exit = Some(exit),
                _ => self.on_ended(ctx, instance, exit),
            },
            // The folder may be back when the disk works again.
            Report::Lost { .. } if ctx.has_failed_disk(instance) => {
                self.on_missing(ctx, instance, "its disk has failed".to_owned());
            }
            Report::Lost { .. } => {
                if let Some(assignment) = self.assignments.get_mut(instance) {
                    // If the instance was to stop, the next start looks for a state again.
                    assignment.lost |= assignment.run == Run::Starting;
                    assignment.run = Run::Idle;
                    assignment.claim_at = ctx.now;
                    if assignment.data.missing_since.take().is_some() {
                        // The advice about a missing disk no longer holds.
                        assignment.last_exit = None;
                        self.announce_serving(ctx, instance, &List::new());
                    }
                    self.notify_copies(instance);
                }
            }
            Report::Missing { why, .. } => self.on_missing(ctx, instance, why),
            Report::Address { why, .. } => self.on_address(ctx, instance, why),
            Report::Checked { order, result } => {
                self.on_new_version_checked(ctx, instance, order, &result);
                self.on_checked(ctx, instance, order, result);
            }
            Report::Keeps { has_data, .. } => self.on_data(ctx, instance, has_data),
            Report::Containers { condition, .. } => self.on_containers(ctx, instance, condition),
            Report::Memory { bytes, .. } => self.on_memory(ctx, instance, bytes),
            Report::Drilled(drill) => self.on_own_drill(ctx, instance, drill),
            Report::DueTimes { question, answer } => {
                self.on_due_times(ctx.now, instance, (question, answer))
            }
            Report::Ran { epoch, number, exit, at } => {
                self.on_ended_alone(instance, (epoch, number, exit, at))
            }
            // The `copies` part answers commits.
            Report::Commit { .. } => {}
        }
    }

    /// The disk with the state is missing. The standby takes over if it can. Otherwise this board polls until the disk
    /// is back.
    fn on_missing(&mut self, ctx: &mut CallContext<'_>, instance: &Instance, why: String) {
        let Some(assignment) = self.assignments.get_mut(instance) else { return };
        if assignment.run != Run::Starting {
            // The instance was asked to stop. The next start checks the state again.
            assignment.run = Run::Idle;
            return self.notify_copies(instance);
        }
        // A folder on a failed disk is not lost. Only rule `giving-way-keeps-data` may leave it behind.
        if ctx.has_failed_disk(instance) {
            assignment.data.missing_since = None;
        }

        let since = *assignment.data.missing_since.get_or_insert(ctx.now);
        let row = &assignment.row;
        let is_able = row.ready && row.able != Some(false);
        let can_take_over =
            is_able && row.standby.is_some_and(|standby| ctx.members.is_up(&standby));
        assignment.lost |= can_take_over && ctx.now.since(since) >= DISK_TIMEOUT;
        assignment.run = Run::Waiting(ctx.now + DISK_POLL_INTERVAL);
        // Nothing was started.
        assignment.starts = assignment.starts.saturating_sub(1);
        assignment.claim_at = ctx.now;

        let exit = Exit::Failed { why };
        let is_changed = assignment.last_exit.as_ref() != Some(&exit);
        assignment.last_exit = Some(exit);
        if is_changed {
            self.announce_serving(ctx, instance, &List::new());
        }
        self.notify_copies(instance);
    }

    fn is_of_another_epoch(&self, instance: &Instance, epoch: Epoch) -> bool {
        let run_epoch = self.assignments.get(instance).map(|assignment| assignment.workload.epoch);
        run_epoch.is_some_and(|run_epoch| run_epoch != epoch)
    }

    /// The instance runs. `ports` is `None` until the instance can be reached.
    fn on_started(
        &mut self,
        ctx: &mut CallContext<'_>,
        instance: &Instance,
        ports: Option<&List<(Name, u16), PORTS_MAX>>,
    ) {
        let Some(assignment) = self.assignments.get_mut(instance) else { return };
        let is_passing =
            ports.is_some() && assignment.has_shim() && assignment.pass_trial(ctx, ports);
        let ports = ports.filter(|_| !is_passing);

        // An instance that was first reported without ports can be reached now.
        let is_ready_now =
            assignment.run == Run::Running && !assignment.workload.serves && ports.is_some();
        if is_ready_now {
            assignment.workload.serves = true;
            return self.announce_serving(ctx, instance, ports.unwrap_or(&List::new()));
        }

        // If a stop was asked for meanwhile, the next report is about the end.
        if assignment.run != Run::Starting {
            return;
        }
        assignment.workload.serves = ports.is_some();
        assignment.run = Run::Running;
        assignment.workload.runs_since = ctx.now;
        assignment.failures.count = 0;
        assignment.data.missing_since = None;
        assignment.record_began(ctx, instance);

        let epoch = assignment.row.epoch.0;
        if !assignment.job.has_program() {
            ctx.event(Event::Runs { instance: instance.to_string(), epoch });
        }
        self.announce_serving(ctx, instance, ports.unwrap_or(&List::new()));
        self.notify_copies(instance);
    }

    /// The instance has ended. It starts again, at once or after a backoff, unless another board should try.
    pub(super) fn on_ended(&mut self, ctx: &mut CallContext<'_>, instance: &Instance, exit: Exit) {
        if let Some(assignment) = self.assignments.get_mut(instance) {
            (assignment.workload.is_paused, assignment.workload.can_pause) = (false, false);
            assignment.workload.found_ports = None;
            assignment.log.forget_waiting();
        }
        if self.on_job_ended(ctx, instance, &exit) {
            return;
        }

        let Some(assignment) = self.assignments.get_mut(instance) else { return };
        let spec = ctx.specs.get(&assignment.row.spec);
        let restart = spec.map_or(DEFAULT_RESTART, |spec| spec.restart_after(&exit));
        let stopping = assignment.run == Run::Stopping;
        let served = assignment.run == Run::Running && assignment.workload.serves;

        assignment.moves.has_settled |=
            served && ctx.now.since(assignment.workload.runs_since) >= SETTLED_AFTER;
        assignment.workload.address_fault.clear();
        assignment.data.capture_fault.clear();
        assignment.workload.finishes_clients = false;
        assignment.workload.containers = Default::default();

        // After several failures, an older state may take the place of the folder.
        let has_failed = matches!(exit, Exit::Failed { .. }) && !exit.is_refused_update();
        assignment.failures.count += u32::from(has_failed);
        assignment.last_exit = Some(exit.clone());

        // Being stopped or fenced is not a failure of the service: the next start need not wait.
        if stopping || exit == Exit::Fenced {
            assignment.run = Run::Idle;
        } else {
            assignment.fail_trial(&exit);
            assignment.run = Run::Waiting(assignment.record_end(ctx.now, restart));
        }

        let captured = ctx.holdings.own(instance).any(|id| id.epoch == assignment.row.epoch);
        // With the write log, the folder may hold answered fsyncs that no state has.
        assignment.data.only_base_state_left =
            assignment.has_unusable_folder(ctx) && !captured && !assignment.log.is_used;

        let must_resign = !stopping && assignment.should_resign(restart);
        let epoch = assignment.row.epoch.0;
        ctx.event(Event::Ended { instance: instance.to_string(), epoch, why: exit.to_string() });
        self.announce_serving(ctx, instance, &List::new());
        self.notify_copies(instance);
        if let Some(assignment) = self.assignments.get_mut(instance) {
            assignment.claim_at = ctx.now;
        }

        if must_resign {
            self.resign(ctx, instance);
        }
        self.copy_what_was_saved(instance);
        self.hand_over(ctx, instance);
        self.start_if_allowed(ctx, instance);
    }

    /// The computer shuts down: no instance starts from now on.
    pub(crate) fn close(&mut self) {
        self.is_closed = true;
    }

    /// Gives each instance that runs here its stop signal.
    pub(crate) fn stop_all(&mut self, ctx: &mut CallContext<'_>) {
        let mut running = Vec::new();
        for (instance, assignment) in &mut self.assignments {
            if matches!(assignment.run, Run::Starting | Run::Running) {
                assignment.learnt = ctx.now;
                running.push(instance.clone());
            }
        }
        running.iter().for_each(|instance| self.ask_to_end(ctx, instance));
    }

    /// Asks an instance to end. If another instance of the service serves, new clients go there, and this instance
    /// first finishes its open connections (rule `clients-finish-first`).
    pub(super) fn ask_to_end(&mut self, ctx: &mut CallContext<'_>, instance: &Instance) {
        let Some(assignment) = self.assignments.get_mut(instance) else { return };
        let rows = ctx.table().map(|table| table.rows_of(&instance.service));
        let takes_clients = |row: &Row| {
            let serving = ctx.directory.serving(&row.instance());
            let serves = serving.is_some_and(|report| report.runs && !report.endpoints.is_empty());
            let is_sibling = row.ordinal != instance.ordinal && !row.retiring;
            is_sibling && serves && ctx.members.is_up(&row.active)
        };
        let has_clients = assignment.run == Run::Running && assignment.workload.serves;
        let finishes = has_clients && rows.into_iter().flatten().any(takes_clients);

        assignment.run = Run::Stopping;
        if finishes {
            assignment.workload.finishes_clients = true;
            self.announce_serving(ctx, instance, &List::new());
        }
        ctx.out.push(Effect::Stop { instance: instance.clone(), kill: false });
    }

    /// Whether an instance that is asked to end gets time for its clients first.
    pub(crate) fn finishes_clients(&self, instance: &Instance) -> bool {
        self.assignments.get(instance).is_some_and(|active| active.workload.finishes_clients)
    }

    /// Whether an instance has its stop signal, and may still save its data.
    pub(crate) fn is_saving(&self, now: Time) -> bool {
        self.assignments.values().any(|active| active.is_saving(now))
    }
}

impl Assignment {
    /// How a run with `commit = "standby"` resumes. None: this board has captured states, and has none now, while the
    /// standby has a copy. So its store is lost, and nothing shows whether the folder has every acknowledged write.
    pub(crate) fn resume_from_commits(&self, holdings: &Holdings) -> Option<Begin> {
        let own = holdings.start_of(&self.row);
        (own.is_some() || !self.has_acknowledged()).then_some(Begin::GoOn { after_power_cut: own })
    }

    /// Chooses the data with which an instance begins. `None`: it cannot start, because its state has not arrived yet
    /// or is lost. A lost state is recorded in the assignment.
    fn choose_begin(&mut self, ctx: &CallContext<'_>, spec: &ServiceSpec) -> Option<Begin> {
        if spec.state.is_none() {
            return Some(Begin::Empty { anew: false });
        }
        if ctx.holdings.lacks_disk(&self.row.instance()) {
            // The driver starts nothing, and says why.
            return Some(Begin::GoOn { after_power_cut: None });
        }

        let resumes = self.data.began == Some(self.row.epoch);
        // A service that commits relies on copies, not on its own syncs.
        let commits = spec.replicate.commit == Commit::Standby;

        match ctx.holdings.start_of(&self.row) {
            _ if resumes && commits => {
                let begin = self.resume_from_commits(ctx.holdings);
                self.lost |= begin.is_none();
                begin
            }
            _ if resumes => Some(Begin::GoOn { after_power_cut: None }),
            Some(id) => Some(Begin::From(id)),
            // The driver fetches the state that an operator has uploaded (rule `given-state-or-no-start`).
            None if self.row.base.is_given() => None,
            // Only the very first epoch may begin with nothing.
            None if self.row.is_first() => Some(Begin::Empty { anew: !self.row.released }),
            None => {
                self.lost = true;
                None
            }
        }
    }
}

/// Nothing starts under a new epoch before this record is durable (rule `epoch-durable-first`).
fn persist_row(ctx: &mut CallContext<'_>, row: &Row) {
    let promise = DurablePromise::Assigned(row.instance(), row.epoch);
    ctx.persist(Record::Assigned(Box::new(row.clone())), Purpose::Promise(promise));
}

/// Cancels the handover if `row` ends it, and returns whether it has. A handover that has killed the service, or has
/// been persisted, is not cancelled.
fn cancel_handover(assignment: &mut Assignment, row: &Row) -> bool {
    let before = &assignment.row;
    let ends =
        |handover: &mut Handover| handover.can_be_undone() && !handover.outlasts(before, row);
    assignment.handover.take_if(ends).is_some()
}

#[cfg(test)]
mod tests;
