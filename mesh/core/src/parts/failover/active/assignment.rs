//! What this board knows of an instance that it is to run.

use core::time::Duration;
use std::collections::VecDeque;

use super::delays::Delays;
use super::fsyncs::Log;
use super::giving_way::GivingWay;
use super::handover::Handover;
use super::jobs::JobState;
use super::peak::Peak;
use super::proof::Proof;
use super::renewal::Lease;
use super::sole::Sole;
use super::stopped::LastCopy;
use super::trial::Trial;
use crate::base::bounded::List;
use crate::base::id::{Epoch, NodeId};
use crate::base::machine::Time;
use crate::interface::io::Exit;
use crate::interface::journal::Record;
use crate::parts::call_context::CallContext;
use crate::parts::ops::{DurablePromise, Purpose};
use crate::service::order::{Condition, Instance};
use crate::service::placement::CLIENTS_TIME_MAX;
use crate::service::spec::{PORTS_MAX, Restart};
use crate::state::holdings::Holdings;
use crate::state::order_id::OrderId;
use crate::state::specs::SpecHash;
use crate::state::table::{CheckpointId, Row};
use crate::trust::record::Name;

/// The pause before a failed start is repeated; it doubles each time.
const BACKOFF_MIN: Duration = Duration::from_millis(200);
/// The longest pause between two starts of a service that ends repeatedly.
const BACKOFF_MAX: Duration = Duration::from_secs(10);
/// After this many failed starts in a row, another board is asked to try (rule `resign-after-failures`).
const FAILURES_MAX: u32 = 3;
/// A service that was moved here and cannot be started is given back after this time at the earliest.
const HAND_BACK_DELAY: Duration = Duration::from_secs(60);
/// A service that was asked to end keeps its lease for this long: more than the time after which its shim kills it.
const STOP_MAX: Duration = Duration::from_secs(10);
/// A drained board keeps a service for this long if its standby has given it back unstarted.
const KEPT_FOR: Duration = Duration::from_secs(600);
/// An instance with `spare = 0` keeps a standby for this long: the master may have named that board for a move.
const SHED_AFTER: Duration = Duration::from_secs(30);

/// An instance that this board is to run.
#[derive(Debug)]
pub struct Assignment {
    /// The placement table row that names this board as active.
    pub row: Row,
    /// What the instance is doing.
    pub run: Run,
    /// How the instance ended last; shown to users.
    pub last_exit: Option<Exit>,
    /// The measured memory of the instance.
    pub(super) peak: Option<Peak>,
    /// How often the instance was started in this epoch.
    pub starts: u64,
    /// The lease: until when the instance may run.
    pub lease: Lease,
    /// What this board gave up permanently: the epoch, the successor, and the last state.
    pub released: Option<(Epoch, NodeId, CheckpointId)>,
    /// The revision of the row from which on the former standby does not count.
    pub switching: Option<u64>,
    /// Whether the state that the instance needs is lost.
    pub lost: bool,
    pub(in crate::parts::failover) handover: Option<Handover>,
    pub(in crate::parts::failover) trial: Trial,
    pub(in crate::parts::failover) job: JobState,
    pub(in crate::parts::failover) log: Log,
    pub(in crate::parts::failover) proof: Proof,
    /// A standby that the row calls ready, although it went back in time.
    pub(in crate::parts::failover) outdated_standby: Option<NodeId>,
    /// Whether the row names a forgotten board, so that a claim is due even while the service is stopped.
    pub(in crate::parts::failover) names_forgotten: bool,
    pub(super) last_copy: LastCopy,
    /// Whether no event has reported the present standby yet, or the lack of one.
    pub(super) is_protection_new: bool,
    /// When to tell the master again about a needed change.
    pub(in crate::parts::failover) claim_at: Time,
    /// When this board learnt of this row.
    pub(in crate::parts::failover) learnt: Time,
    /// When this board learnt of this epoch.
    pub(super) appointed: Time,
    pub(in crate::parts::failover) workload: Workload,
    pub(in crate::parts::failover) data: LocalData,
    pub(super) durable: DurableEpochs,
    pub(in crate::parts::failover) switch: StandbySwitch,
    pub(in crate::parts::failover) moves: MoveHistory,
    pub(super) failures: Failures,
    pub(super) delays: Delays,
    pub(super) giving_way: GivingWay,
    pub(super) sole: Sole,
}

/// The processes or containers of the last start.
#[derive(Debug, Default)]
pub(in crate::parts::failover) struct Workload {
    /// The epoch under which the instance was started or found last. Reports about other epochs are late.
    pub(super) epoch: Epoch,
    /// The order by which the instance was started last.
    pub(in crate::parts::failover) started_by: SpecHash,
    /// Since when the instance runs.
    pub(super) runs_since: Time,
    /// Whether the ports of the instance are announced. A hosted service may run for some time before that.
    pub(super) serves: bool,
    /// Why a floating address does not lead to the instance. Empty: all addresses work.
    pub(super) address_fault: String,
    /// The condition of the containers.
    pub(super) containers: Condition,
    /// The further time that the running instance gets to end by itself.
    pub(super) stop_grace: Duration,
    /// Whether the instance finishes its clients before it gets its stop signal.
    pub(super) finishes_clients: bool,
    /// Whether the shim has reported a pause, and not yet its end.
    pub(super) is_paused: bool,
    /// Whether the shim would pause this run, within the kill bound of the preset.
    pub(super) can_pause: bool,
    /// The ports of an adopted instance, until its report is known to be out.
    pub(super) found_ports: Option<List<(Name, u16), PORTS_MAX>>,
}

/// What this board knows about the instance's folder and its captured states.
#[derive(Debug, Default)]
pub(in crate::parts::failover) struct LocalData {
    /// The epoch under which the service last wrote to its folder here.
    pub(in crate::parts::failover) began: Option<Epoch>,
    /// Whether the instance ran under this epoch in an earlier process of this board.
    pub(in crate::parts::failover) resumed: bool,
    /// The newest state of this epoch that this board held when it restarted.
    pub(in crate::parts::failover) newest_at_restart: Option<CheckpointId>,
    /// Whether the state that the epoch began with is all that is left. The instance did begin here, but it
    /// can be neither started nor captured, and no state of this epoch was captured earlier (because of a
    /// power cut, for example).
    pub(in crate::parts::failover) only_base_state_left: bool,
    /// Why the captures of the running instance fail repeatedly. Empty: they do not.
    pub(super) capture_fault: String,
    /// Since when the disk with the state is missing.
    pub(super) missing_since: Option<Time>,
    /// The order whose containers have no data, according to the runtime.
    pub(in crate::parts::failover) without_data: Option<SpecHash>,
    /// The state from which an operator wants the instance started again. The operator's request fails at
    /// this time.
    pub(in crate::parts::failover) restoring: Option<(CheckpointId, Time)>,
}

/// The epochs that the journal has confirmed.
#[derive(Debug, Default)]
pub(super) struct DurableEpochs {
    /// The newest epoch of this board that is durable here. Nothing starts under an epoch that a power cut
    /// could remove from this board's memory: the board would then promise the service to a former active,
    /// although it has written under the newer epoch itself.
    pub(super) assigned: Option<Epoch>,
    /// The newest epoch for which [`LocalData::began`] is durable.
    pub(super) began: Option<Epoch>,
}

/// The replacement of the standby.
#[derive(Debug, Default)]
pub(in crate::parts::failover) struct StandbySwitch {
    /// Until when the lease depended on grants of a former standby.
    pub(in crate::parts::failover) old_lease_until: Time,
    /// The revision for which "the standby does not count" is being written to the disk.
    pub(in crate::parts::failover) recording_for: Option<u64>,
}

/// Earlier handovers, which limit the next handover.
#[derive(Debug, Default)]
pub(in crate::parts::failover) struct MoveHistory {
    /// The board that handed the instance over to this one.
    pub(super) handed_over_by: Option<NodeId>,
    /// The board that the instance has left for a shutdown.
    pub(in crate::parts::failover) home: Option<NodeId>,
    /// Whether the instance has run well under this epoch. Then `handed_over_by` does not matter any more.
    pub(in crate::parts::failover) has_settled: bool,
    /// The order for which the last handover began.
    pub(in crate::parts::failover) last_order: Option<OrderId>,
    /// How many handovers have failed after they had stopped the instance.
    pub(super) failed_stops: u32,
    /// Until then, a service whose handover failed is not handed over again, unless an operator orders it.
    pub(in crate::parts::failover) not_before: Time,
}

/// Recent failures, which decide when and where the instance starts again.
#[derive(Debug, Default)]
pub(super) struct Failures {
    /// When the instance has recently exited.
    pub(super) recent_exits: VecDeque<Time>,
    /// The number of failed starts in a row.
    pub(super) count: u32,
}

/// What an instance is doing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Run {
    /// Nothing: it has no lease, state or specification, or is not to run.
    Idle,
    /// The shim was asked to start the instance.
    Starting,
    /// The instance runs.
    Running,
    /// The shim was asked to stop the instance.
    Stopping,
    /// The instance has ended, and is restarted at this time.
    Waiting(Time),
}

impl Assignment {
    pub(in crate::parts::failover) fn new(row: Row, now: Time) -> Self {
        Self {
            workload: Workload { runs_since: now, ..Workload::default() },
            data: LocalData::default(),
            durable: DurableEpochs::default(),
            switch: StandbySwitch { old_lease_until: now, ..StandbySwitch::default() },
            moves: MoveHistory {
                handed_over_by: row.standby.filter(|_| row.released),
                not_before: now,
                ..MoveHistory::default()
            },
            failures: Failures::default(),
            delays: Delays::default(),
            giving_way: GivingWay::default(),
            sole: Sole::default(),
            row,
            run: Run::Idle,
            last_exit: None,
            peak: None,
            starts: 0,
            lease: Lease::new(now),
            released: None,
            switching: None,
            lost: false,
            handover: None,
            trial: Trial::None,
            job: JobState::default(),
            log: Log::default(),
            proof: Proof::Settled,
            outdated_standby: None,
            names_forgotten: false,
            last_copy: LastCopy::default(),
            is_protection_new: false,
            claim_at: now,
            learnt: now,
            appointed: now,
        }
    }

    /// Adopts a row with a new epoch. Keeps only what describes the last start, which may still run, and the trial.
    pub(super) fn reset_for_epoch(&mut self, row: Row, now: Time) {
        let before = core::mem::replace(self, Self::new(row, now));
        self.run = before.run;
        self.workload.epoch = before.workload.epoch;
        self.workload.started_by = before.workload.started_by;
        self.data.began = before.data.began;
        self.durable.began = before.durable.began;
        self.trial = before.trial;
        self.sole = before.sole;
    }

    /// Whether this board gave up the present epoch.
    pub fn is_released(&self) -> bool {
        self.released.is_some_and(|(epoch, ..)| epoch == self.row.epoch)
    }

    /// Whether the former standby does not count any more, while the row still names it.
    pub fn is_switching(&self) -> bool {
        self.switching == Some(self.row.revision)
    }

    /// Whether the row names a standby that the service does not want, and that no move needs.
    pub(in crate::parts::failover) fn sheds_standby(&self, ctx: &CallContext<'_>) -> bool {
        let row = &self.row;
        let is_settled =
            |standby| row.fill.is_none() && (row.ready || !ctx.members.is_up(&standby));

        // An instance that does not run well here goes back to that standby.
        let runs = self.is_prepared_job() || self.run == Run::Running;
        let runs_since = self.learnt.max(self.workload.runs_since);
        let since = if self.is_prepared_job() { self.learnt } else { runs_since };
        let has_waited = !row.retiring && runs && ctx.now.since(since) >= SHED_AFTER;

        let is_due = has_waited || ctx.is_forgotten(row.standby);
        is_due && row.standby.is_some_and(is_settled) && !ctx.keeps_standby(row)
    }

    /// Whether the instance may run for longer by the grants of a former standby than by those of the master.
    pub(in crate::parts::failover) fn depends_on_former(&self, now: Time) -> bool {
        self.is_switching() && now.max(self.lease.until()) < self.switch.old_lease_until
    }

    /// Whether "the standby does not count" is being written to the disk for this revision.
    pub(in crate::parts::failover) fn is_recording_switch(&self, revision: u64) -> bool {
        self.switch.recording_for == Some(revision)
    }

    /// Whether the instance never ran anywhere: there is no state that a standby would have to hold.
    pub(crate) fn is_blank(&self) -> bool {
        self.row.is_first() && !self.row.ready && self.data.began.is_none()
    }

    /// Whether the instance has not begun under this epoch here: the state that it would begin with is the
    /// only one.
    pub(crate) fn is_unused(&self) -> bool {
        self.data.began != Some(self.row.epoch)
    }

    /// Whether the state that this epoch began with, or was to begin with, is the only one that is left.
    pub(super) fn has_base_only(&self) -> bool {
        self.data.only_base_state_left || self.is_unused()
    }

    /// Whether the instance has run here under this epoch, and nothing writes to its folder now.
    pub(crate) fn is_at_rest(&self) -> bool {
        !(self.has_base_only() || self.has_shim() || self.lost || self.trial.is_pending())
    }

    /// Whether the instance failed to begin under this epoch.
    pub(in crate::parts::failover) fn cannot_begin(&self) -> bool {
        self.is_unused() && self.failures.count > 0
    }

    /// Whether a state was captured under this epoch, or is the one that an unused epoch begins with.
    pub(in crate::parts::failover) fn belongs_to_epoch(
        &self,
        holdings: &Holdings,
        id: CheckpointId,
    ) -> bool {
        let begins = || self.is_base(id) && holdings.start_of(&self.row) == Some(id);
        // A trial in place raises the base within the epoch, and no board starts from an older state.
        (id.epoch == self.row.epoch && id >= self.row.base) || (self.has_base_only() && begins())
    }

    /// Whether the row names this state, and another board may continue from it.
    pub(super) fn is_base(&self, id: CheckpointId) -> bool {
        id == self.row.base && id != CheckpointId::default() && !self.base_lacks_tail()
    }

    /// Whether the standby should try to run the instance, since it cannot begin here.
    pub(in crate::parts::failover) fn standby_should_try(&self, now: Time) -> bool {
        self.is_unused() && self.failures.count >= FAILURES_MAX && !self.was_just_handed_over(now)
    }

    /// Whether a third board should try: neither this board nor the one that handed the instance over can
    /// start it.
    pub(in crate::parts::failover) fn needs_another(&self, now: Time) -> bool {
        self.is_unused() && self.failures.count >= FAILURES_MAX && self.was_just_handed_over(now)
    }

    /// Whether the instance is down after repeated failed starts. On a sick board, they say nothing about the folder.
    pub(super) fn has_unusable_folder(&self, ctx: &CallContext<'_>) -> bool {
        self.failures.count >= FAILURES_MAX
            && !self.has_shim()
            && !ctx.members.is_sick(&ctx.me.id())
    }

    /// Whether the present standby has handed the instance back without starting it. The instance cannot run on that
    /// standby.
    pub(in crate::parts::failover) fn standby_gave_it_back(&self, now: Time) -> bool {
        let row = &self.row;
        let was_unused = row.base.epoch < row.previous && row.base != CheckpointId::default();
        let is_same_board = row.standby.is_some() && row.standby == self.moves.handed_over_by;
        row.released && was_unused && is_same_board && now.since(self.appointed) < KEPT_FOR
    }

    /// Whether a handover has brought the instance here, and it has not run well since. Two boards must not
    /// pass a broken service back and forth. If the service fails here, it may still go to a third board, and
    /// back to the former one occasionally.
    pub(super) fn was_just_handed_over(&self, now: Time) -> bool {
        let failed = matches!(self.last_exit, Some(Exit::Failed { .. }));
        let would_go_back = self.row.standby == self.moves.handed_over_by;
        let may_move_on =
            failed && (!would_go_back || now.since(self.appointed) >= HAND_BACK_DELAY);
        self.row.released && !self.moves.has_settled && !may_move_on
    }

    /// Whether the shim of the last start may still be there. It will report its end.
    pub(super) fn has_shim(&self) -> bool {
        matches!(self.run, Run::Starting | Run::Running | Run::Stopping)
    }

    /// Whether the instance is to run here, as soon as it has a lease.
    pub(in crate::parts::failover) fn should_run(&self) -> bool {
        !self.row.retiring && !self.lost && !self.is_released()
    }

    /// Whether the instance needs a lease at this time: it is to run, or it was asked to end and may save its data.
    pub(in crate::parts::failover) fn needs_lease(&self, now: Time) -> bool {
        if matches!(self.proof, Proof::Yielding(_)) {
            return false;
        }
        self.should_run() || (self.row.retiring && self.is_saving(now))
    }

    /// Whether the instance was asked to end, and may still take its time. If the request is lost, the end of the lease ends the
    /// instance.
    pub(in crate::parts::failover) fn is_saving(&self, now: Time) -> bool {
        let in_time = match self.handover {
            Some(handover) => handover.waits_for_end(),
            None => now < self.learnt + self.stop_time_max(),
        };
        self.run == Run::Stopping && self.workload.epoch == self.row.epoch && in_time
    }

    /// The longest time from the stop signal to the end of the instance.
    pub(super) fn stop_time_max(&self) -> Duration {
        let clients =
            if self.workload.finishes_clients { CLIENTS_TIME_MAX } else { Duration::ZERO };
        clients + STOP_MAX + self.workload.stop_grace
    }

    /// When the next renewal, claim or restart is due.
    pub(in crate::parts::failover) fn due(&self) -> Time {
        if self.row.retiring && !self.is_saving(self.lease.renew_at) {
            return self.claim_at;
        }

        let renew =
            if self.needs_lease(self.lease.renew_at) { self.lease.renew_at } else { Time::NEVER };
        let due = renew.min(self.claim_at);
        if let Run::Waiting(until) = self.run { until.min(due) } else { due }
    }

    /// Records that the instance has ended, and returns when to restart it. After `restart.max` exits within
    /// `restart.within`, the backoff is at its maximum.
    pub(super) fn record_end(&mut self, now: Time, restart: Restart) -> Time {
        let within = Duration::from_millis(u64::from(restart.within_ms));
        while self.failures.recent_exits.front().is_some_and(|at| now.since(*at) > within) {
            self.failures.recent_exits.pop_front();
        }

        let recent = self.failures.recent_exits.len();
        if recent <= usize::from(restart.max) {
            self.failures.recent_exits.push_back(now);
        }

        if recent >= usize::from(restart.max) {
            return now + BACKOFF_MAX;
        }
        now + BACKOFF_MAX.min(BACKOFF_MIN * 2_u32.saturating_pow(recent as u32))
    }

    /// Failures of an old specification say nothing about a new one.
    pub(super) fn forget_failures(&mut self) {
        self.last_exit = None;
        self.failures.recent_exits.clear();
        self.failures.count = 0;
        if matches!(self.run, Run::Waiting(_)) {
            self.run = Run::Idle;
        }
    }

    /// Whether the instance has failed so often that another board should try.
    pub(super) fn should_resign(&self, restart: Restart) -> bool {
        self.failures.count >= FAILURES_MAX
            || self.failures.recent_exits.len() > usize::from(restart.max)
    }

    /// Whether commits may have been acknowledged under this epoch: by a standby that was ready, or by both
    /// boards during a switch.
    pub(super) fn has_acknowledged(&self) -> bool {
        self.row.ready || self.is_switching()
    }

    /// A state that an earlier process captured under this epoch proves that the instance began here.
    pub(super) fn reload_captures(&mut self, holdings: &Holdings, instance: &Instance) {
        let epoch = self.row.epoch;
        self.data.newest_at_restart = holdings.own(instance).filter(|id| id.epoch == epoch).max();
        if self.data.newest_at_restart.is_some() {
            (self.data.began, self.durable.began) = (Some(epoch), Some(epoch));
            self.data.resumed = true;
        }
    }

    /// Records that the assignment of this epoch is durable.
    pub(super) fn record_assigned_durable(&mut self, epoch: Epoch) {
        self.durable.assigned = self.durable.assigned.max(Some(epoch));
        self.sole.on_row_durable();
    }

    /// Records that from now on the folder of this instance may hold writes that no other board has.
    pub(super) fn record_began(&mut self, ctx: &mut CallContext<'_>, instance: &Instance) {
        self.data.only_base_state_left = false;
        if self.data.began != Some(self.row.epoch) {
            self.data.began = Some(self.row.epoch);
            let (instance, epoch) = (instance.clone(), self.row.epoch);
            let record = Record::Began(instance.clone(), epoch);
            ctx.persist(record, Purpose::Promise(DurablePromise::Began(instance, epoch)));
        }
    }
}
