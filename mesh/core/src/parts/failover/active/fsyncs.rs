//! The active of a service with the write log: which boards an fsync needs, and when another board may become ready.
//!
//! Every board that could take over must have each acknowledged fsync (rule `alone-only-when-unready`). So fsyncs wait
//! for a board from before the claim that makes the board ready, until the row of the placement table says that the
//! board is not ready. A board *joins* when fsyncs begin to wait for it. It is *close* when its lag is small.
//!
//! ```text
//! alone ─▶ X is close ─▶ X is needed ─▶ X holds a later state ─▶ journal ─▶ Ready, Filled ─▶ ready
//!   ▲                        │ X stalls                                                        │ an fsync waits too long
//!   └────────────────────────┴──────────────────────── the row has changed ◀─ Unready ◀────────┘
//! ```
//!
//! See `docs/design/fsync.md`.

use core::time::Duration;

use super::{Assignment, Run};
use crate::base::bounded::List;
use crate::base::id::{Epoch, NodeId};
use crate::base::machine::Time;
use crate::base::promises::Preset;
use crate::interface::io::{FsyncNeed, LogReport};
use crate::interface::journal::Record;
use crate::parts::call_context::CallContext;
use crate::parts::failover::Failover;
use crate::parts::ops::{DurablePromise, Purpose};
use crate::service::fsync::{Fsync, FsyncStatus};
use crate::service::order::Instance;
use crate::service::spec::ServiceSpec;
use crate::state::holdings::Holdings;
use crate::state::hosting::HostedLog;
use crate::state::table::CheckpointId;

/// Fsyncs may begin to wait for a board whose lag is below this, in milliseconds.
const JOIN_LAG_MS_MAX: u32 = 1_000;
/// The maximum age of a usable report of the driver.
const REPORT_AGE: Duration = Duration::from_millis(300);
/// An fsync that waits this long is shown to users.
const WAIT_SHOWN: Duration = Duration::from_secs(1);
/// After a board has stalled fsyncs, they do not wait for it during this time. The time doubles with each stall.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
/// The maximum backoff exponent.
const BACKOFF_EXPONENT_MAX: u32 = 5;
/// The backoff is reset this long after its last delay has ended.
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(60);

/// The write log of an instance under one epoch.
#[derive(Debug, Default)]
pub(in crate::parts::failover) struct Log {
    /// The setting of the process that runs, or that runs next.
    fsync: Option<Fsync>,
    /// Whether the instance has had the log under this epoch. A stored state may then lack answered fsyncs.
    pub(in crate::parts::failover) is_used: bool,
    /// Whether an operator has recovered the instance from this board, or this board has taken it back.
    pub(super) is_recovered: bool,
    report: LogReport,
    reported_at: Time,
    joining: Option<Joining>,
    /// How many boards have begun to join.
    joins: u64,
    /// The revision of the row for which a claim that makes the standby ready may be in transit.
    pub(in crate::parts::failover) vouched: Option<u64>,
    /// The revision for which this process has made `Record::Vouched` durable.
    pub(super) vouch_durable: Option<u64>,
    stall: Option<Stall>,
    /// The last value that was passed to `copies`.
    reported: Option<HostedLog>,
    /// Since when fsyncs need the present boards.
    need_since: Time,
    earlier: EarlierFsyncs,
    /// Whether a process has run in a plain folder.
    was_off: bool,
    /// Whether an earlier agent has noted that the standby has all fsyncs.
    pub(super) was_protected: bool,
}

/// Whether a ready standby has the data of earlier fsyncs, which did not wait for it. A row stays ready through a
/// trial, and through a change of the setting.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum EarlierFsyncs {
    /// The epoch or the agent is new.
    #[default]
    Unknown,
    /// Fsyncs are answered without the standby.
    Bypassing,
    /// Fsyncs were answered without the standby until this time.
    Lacking(Time),
    Held,
}

/// A board that fsyncs wait for, so that it can become ready.
#[derive(Clone, Copy, Debug)]
struct Joining {
    node: NodeId,
    /// The catch-up state, once it is captured. It contains all writes that were acknowledged without that board.
    state: Option<CheckpointId>,
}

/// The last board that has stalled fsyncs.
#[derive(Clone, Copy, Debug)]
struct Stall {
    node: NodeId,
    backoff_until: Time,
    backoff_exponent: u32,
}

impl Log {
    /// Adopts the fsync setting of a process that starts, or was found.
    pub(in crate::parts::failover) fn follow(&mut self, spec: &ServiceSpec) {
        self.fsync = spec.fsync();
        self.is_used |= self.fsync.is_some();
    }

    /// The fsyncs of a process end with it.
    pub(super) fn forget_waiting(&mut self) {
        self.report.waits_ms = 0;
    }

    pub(super) fn waits(&self) -> Duration {
        Duration::from_millis(u64::from(self.report.waits_ms))
    }

    pub(super) fn wants_state(&self) -> bool {
        self.report.wants_state
    }

    pub(super) fn behind_ms(&self, node: NodeId) -> Option<u32> {
        self.report.behind.iter().find(|(board, _)| *board == node).map(|(_, ms)| *ms)
    }

    pub(super) fn is_close(&self, node: NodeId) -> bool {
        self.behind_ms(node).is_some_and(|ms| ms < JOIN_LAG_MS_MAX)
    }

    fn waits_for_boards(&self) -> bool {
        matches!(self.fsync, Some(Fsync::Standby | Fsync::Strict)) && !self.report.off
    }

    /// Skips this board for a time, which doubles if it stalls again soon. A stall during that time changes nothing.
    fn record_stall(&mut self, node: NodeId, now: Time) {
        let last = self.stall.filter(|last| last.node == node);
        if last.is_some_and(|last| now < last.backoff_until) {
            return;
        }

        let recent = last.filter(|last| now < last.backoff_until + BACKOFF_RESET_AFTER);
        let backoff_exponent =
            recent.map_or(0, |last| BACKOFF_EXPONENT_MAX.min(last.backoff_exponent + 1));
        let backoff_until = now + BACKOFF_MIN * (1 << backoff_exponent);
        self.stall = Some(Stall { node, backoff_until, backoff_exponent });
    }
}

impl Assignment {
    /// Whether the state that this epoch starts from is complete only with the log that this board has received.
    pub(crate) fn replays_log(&self, holdings: &Holdings) -> bool {
        holdings.start_of(&self.row).is_some_and(|start| self.continues_log_of(start))
    }

    /// Whether this epoch continues the log that follows `state`. After a takeover, a state from before the previous
    /// epoch is only inherited: an operator may have restored it (rule `restore-drops-the-tail`).
    fn continues_log_of(&self, state: CheckpointId) -> bool {
        (self.row.is_taken_over() && state.epoch == self.row.previous) || self.log.is_recovered
    }

    /// Whether the base state is incomplete without this board's log, so that no other board may start from it (rule
    /// `base-lacks-the-tail`).
    pub(in crate::parts::failover) fn base_lacks_tail(&self) -> bool {
        self.log.is_used && self.continues_log_of(self.row.base)
    }

    /// Whether a process of this epoch may be running.
    pub(super) fn may_write(&self) -> bool {
        self.has_shim() && self.workload.epoch == self.row.epoch
    }

    /// Whether no fsync can depend on another board: there was no log under this epoch, or the process runs without it.
    fn is_plain(&self) -> bool {
        !self.log.is_used || (self.log.report.off && self.may_write())
    }

    /// Whether the row marks the standby as ready, or a claim in transit may still do so.
    pub(super) fn standby_may_take(&self) -> bool {
        self.row.ready || self.log.vouched == Some(self.row.revision)
    }

    /// The boards that fsyncs wait for (rules `alone-only-when-unready`, `both-while-switching`).
    fn fsync_need(&self, fsync: Fsync) -> FsyncNeed {
        let (row, log) = (&self.row, &self.log);
        // The writes of a trial may be dropped anyway.
        if fsync == Fsync::Local || self.trial.is_pending() {
            return FsyncNeed::Nobody;
        }

        // Until the start is durable, a power cut would make this board replace the folder with a stored state (rule
        // `began-before-fsync`).
        if self.durable.began != Some(row.epoch) {
            return FsyncNeed::Wait;
        }

        // An fsync needs every board that could take over, by this row or by one that may still be chosen.
        let switches = self.is_switching() || self.is_recording_switch(row.revision);
        let joins = |node: &NodeId| log.joining.is_some_and(|joining| joining.node == *node);
        let standby = row.standby.filter(|node| self.standby_may_take() || joins(node));
        let next_standby = row.fill.filter(|node| switches || joins(node));
        if standby.or(next_standby).is_some() {
            return FsyncNeed::Boards(List::capped(standby.into_iter().chain(next_standby)));
        }

        // No board could take over. Only a strict fsync still waits: for any target that follows, and best for a close one.
        if fsync == Fsync::Standby {
            return FsyncNeed::Nobody;
        }
        let following = row.targets().filter(|node| log.behind_ms(*node).is_some());
        let best = following.min_by_key(|node| !log.is_close(*node));
        best.map_or(FsyncNeed::Wait, |node| FsyncNeed::Boards(List::capped([node])))
    }

    /// What `copies` must know of the log.
    pub(in crate::parts::failover) fn hosted_log(&self) -> Option<HostedLog> {
        let log = &self.log;
        let logs = log.fsync.is_some() && self.may_write() && !log.report.off;
        // A service that starts or stops is captured only if one of its fsyncs waits for the capture.
        let is_blocked = log.report.waits_ms > 0 && !self.is_unused() && !self.trial.is_pending();
        let wants_state = logs && log.report.wants_state;
        let catch_up = log.joining.filter(|joining| joining.state.is_none()).map(|_| log.joins);

        log.is_used.then(|| HostedLog {
            need: log.fsync.map_or(FsyncNeed::Nobody, |fsync| self.fsync_need(fsync)),
            is_on: logs,
            is_followed: logs && self.row.targets().all(|node| log.behind_ms(node).is_some()),
            wants_state,
            holds_fsyncs: wants_state && log.report.waits_ms > 0,
            catch_up,
            captures_anyway: (wants_state && is_blocked)
                || (catch_up.is_some() && self.is_at_rest()),
        })
    }

    /// Whether `node` has all acknowledged fsyncs, and all further fsyncs wait for it (rule `needed-before-ready`).
    pub(in crate::parts::failover) fn has_all_fsyncs(
        &self,
        ctx: &CallContext<'_>,
        node: NodeId,
    ) -> bool {
        if self.is_tried_in_place() {
            return false;
        }
        if self.row.retiring {
            return self.holds_last_copy(ctx, node);
        }

        let joining = self.log.joining.filter(|joining| joining.node == node);
        let catch_up_state = joining.and_then(|joining| joining.state);
        let held = ctx.holdings.confirmed(&self.row.instance(), &node);
        self.is_plain() || (catch_up_state.is_some() && held >= catch_up_state)
    }

    /// Whether a claim may make the standby ready. The journal must ensure that this board, even after a restart,
    /// acknowledges no fsync without the standby (rule `vouched-before-claimed`).
    pub(in crate::parts::failover) fn may_claim_ready(&self) -> bool {
        !self.log.is_used || self.log.vouch_durable == Some(self.row.revision)
    }

    /// Whether fsyncs have waited so long for the standby that it shall lose its right to take over.
    pub(in crate::parts::failover) fn gives_standby_up(
        &self,
        ctx: &CallContext<'_>,
        preset: &Preset,
    ) -> bool {
        let (row, log) = (&self.row, &self.log);
        let Some(standby) = row.standby.filter(|_| self.standby_may_take()) else { return false };

        // A strict service gains nothing by giving a ready standby up. It would only wait for another one.
        let gains = log.waits_for_boards() && (log.fsync == Some(Fsync::Standby) || !row.ready);
        // If this board could answer no fsync alone, any standby is the better chance.
        let can_answer_alone = self.can_answer_alone(ctx);

        // The fsync may have waited for other boards, and may have its answer by now.
        let is_fresh = log.reported_at >= log.need_since + preset.heartbeat * 2;
        let is_late = is_fresh && self.is_fsync_late(ctx.now, preset);
        // An idle service keeps even a dead standby ready.
        let waits_for_dead = log.report.waits_ms > 0 && self.seems_dead(ctx, standby, preset);

        gains && can_answer_alone && self.may_write() && (is_late || waits_for_dead)
    }

    fn can_answer_alone(&self, ctx: &CallContext<'_>) -> bool {
        !ctx.has_failed_disk(&self.row.instance()) && !self.is_giving_way()
    }

    /// Whether the service runs with the log, and would keep running without a ready standby.
    pub(in crate::parts::failover) fn may_continue_alone(&self, ctx: &CallContext<'_>) -> bool {
        let needs_no_copy = matches!(self.log.fsync, Some(Fsync::Standby | Fsync::Local));
        needs_no_copy
            && self.may_write()
            && !self.is_plain()
            && !self.lost
            && self.can_answer_alone(ctx)
    }

    /// Whether no receipt is to be expected from the standby.
    fn seems_dead(&self, ctx: &CallContext<'_>, standby: NodeId, preset: &Preset) -> bool {
        let is_down =
            !ctx.members.is_up(&standby) && !self.has_recent_grant(standby, ctx.now, preset);
        let reboot =
            ctx.members.get(&standby).and_then(|member| member.record.power().reboot_began);
        let is_rebooting = reboot.is_some() && !ctx.links.is_usable(&standby);
        let is_overdue = self.lease.is_overdue(&standby, preset, ctx.now);
        is_down || is_rebooting || is_overdue || ctx.disk_fault(&standby).is_some()
    }

    fn has_recent_grant(&self, standby: NodeId, now: Time, preset: &Preset) -> bool {
        self.lease.sent(&standby).is_some_and(|sent| now.since(sent) <= preset.heartbeat * 2)
    }

    /// Whether only a board that follows the log can become ready.
    pub(in crate::parts::failover) fn needs_followers(&self) -> bool {
        self.may_write() && self.log.waits_for_boards()
    }

    /// Whether a standby that holds a state could become ready again. The state alone is not enough: after `Unready`,
    /// even a dead standby holds one.
    pub(in crate::parts::failover) fn could_join(&self, now: Time, preset: &Preset) -> bool {
        let must_be_close = self.needs_followers();
        let is_reached = |node| {
            self.has_recent_grant(node, now, preset) && (!must_be_close || self.log.is_close(node))
        };
        self.is_plain() || self.row.standby.is_some_and(is_reached)
    }

    /// The board that is to become ready next, if it must join for that.
    fn candidate(&self, ctx: &CallContext<'_>) -> Option<NodeId> {
        let node = self.row.fill.or(self.row.standby.filter(|_| !self.row.ready))?;
        let must_join = self.should_run() && !self.is_plain();
        (must_join && ctx.disk_fault(&node).is_none()).then_some(node)
    }

    /// Stops waiting for a board that is no candidate any more, or that stalls fsyncs.
    fn end_joining(&mut self, ctx: &CallContext<'_>, preset: &Preset) {
        let Some(Joining { node, .. }) = self.log.joining else { return };
        let log = &self.log;

        // Fsyncs wait for a joining board. If it lags, that counts as a stall after the time of a takeover.
        let takeover = preset.lease + preset.grace;
        let lags_for_long = !log.is_close(node) && log.waits() >= takeover;
        let blocks_for_long = !self.row.ready && log.waits() >= takeover * 2;
        // Strict fsyncs wait for a ready standby that lags until this board has replaced it.
        let is_blocked_anyway = log.fsync == Some(Fsync::Strict)
            && self.row.ready
            && self.row.standby.is_some_and(|standby| standby != node && !log.is_close(standby));
        let stalls = (lags_for_long || blocks_for_long) && !is_blocked_anyway;
        // An fsync waits, and the board does not follow the log any more.
        let has_left = log.report.waits_ms > 0 && log.behind_ms(node).is_none();

        if stalls {
            self.log.record_stall(node, ctx.now);
            self.record_failed_join(node, ctx.now);
        }
        if stalls || has_left || self.candidate(ctx) != Some(node) {
            self.log.joining = None;
        }
    }

    /// Lets fsyncs wait for the candidate from now on, unless that would stall the service.
    fn begin_joining(&mut self, ctx: &CallContext<'_>) {
        let Some(node) = self.candidate(ctx).filter(|_| self.log.joining.is_none()) else { return };
        let held = ctx.holdings.confirmed(&self.row.instance(), &node);
        let held = held.filter(|id| self.belongs_to_epoch(ctx.holdings, *id));

        let is_backing_off =
            self.log.stall.is_some_and(|stall| stall.node == node && ctx.now < stall.backoff_until);
        let is_due = if self.is_unused() {
            held.is_some()
        } else if self.may_write() {
            held.is_some() && (self.log.is_close(node) || !self.log.waits_for_boards())
        } else {
            // A service that does not run is captured as it is.
            ctx.members.is_up(&node)
        };

        if is_due && !is_backing_off {
            // No fsync is acknowledged before the instance has begun, so the base state is complete.
            self.log.joining = Some(Joining { node, state: held.filter(|_| self.is_unused()) });
            self.log.joins += 1;
        }
    }

    /// Persists that the standby may become ready under this revision of the row.
    fn persist_ready_intent(&mut self, ctx: &mut CallContext<'_>) {
        let (row, revision) = (&self.row, self.row.revision);
        let is_joined = |node| !row.ready && self.has_all_fsyncs(ctx, node);
        // The claim `Lost` makes the standby ready, too.
        let is_due = self.lost || (row.fill.is_none() && row.standby.is_some_and(is_joined));

        let promise = Purpose::Promise(DurablePromise::Vouched(row.instance(), revision));
        if is_due && !self.may_claim_ready() && !ctx.ops.any(|open| *open == promise) {
            ctx.persist(Record::Vouched { instance: row.instance(), revision }, promise);
            self.log.vouched = Some(revision);
        }
    }

    /// Finds out whether the standby has the fsyncs that have not waited for it.
    fn follow_earlier(&mut self, now: Time) {
        let bypasses =
            self.may_write() && (!self.log.waits_for_boards() || self.trial.is_pending());
        // A board that becomes ready from now on needs a newer state.
        let is_unready = !self.standby_may_take() && !self.is_recording_switch(self.row.revision);

        let log = &mut self.log;
        let behind = self.row.standby.and_then(|node| log.behind_ms(node));
        let behind = behind.map(|ms| Duration::from_millis(u64::from(ms)));
        log.earlier = match (log.earlier, behind) {
            _ if bypasses => EarlierFsyncs::Bypassing,
            // Fsyncs wait for the standby again. A join that began while they did not proves nothing.
            (EarlierFsyncs::Bypassing, _) => {
                log.joining = None;
                EarlierFsyncs::Lacking(now)
            }
            _ if is_unready => EarlierFsyncs::Held,
            // The standby lags by less than the time since the last bypassed fsync, so it has that one, too.
            (EarlierFsyncs::Lacking(at), Some(behind)) if behind + REPORT_AGE < now.since(at) => {
                EarlierFsyncs::Held
            }
            (EarlierFsyncs::Unknown, Some(behind)) if behind < WAIT_SHOWN => EarlierFsyncs::Held,
            (earlier, _) => earlier,
        };
    }

    /// Whether a ready standby may lack an answered fsync.
    fn may_lack_earlier(&self) -> bool {
        match self.log.earlier {
            // The process may turn out to run in a plain folder, where fsyncs are not intercepted.
            EarlierFsyncs::Unknown => self.may_write(),
            EarlierFsyncs::Bypassing | EarlierFsyncs::Lacking(_) => true,
            EarlierFsyncs::Held => false,
        }
    }

    /// Whether only an earlier agent has known which boards have the answered fsyncs.
    pub(super) fn has_forgotten_fsyncs(&self) -> bool {
        self.log.earlier == EarlierFsyncs::Unknown && self.data.resumed
    }

    /// Whether a ready standby certainly has each answered fsync. `None`: the fsyncs do not wait for it.
    pub(super) fn standby_has_fsyncs(&self) -> Option<bool> {
        let has_all = match self.log.earlier {
            EarlierFsyncs::Held => true,
            // After a planned move, fsyncs have needed the standby from the start.
            EarlierFsyncs::Unknown => !self.data.resumed || self.log.was_protected,
            EarlierFsyncs::Bypassing | EarlierFsyncs::Lacking(_) => false,
        };
        (self.log.waits_for_boards() && (has_all || !self.log.was_off)).then_some(has_all)
    }

    /// The fsync status of the instance. `None`: it has no write log.
    pub(crate) fn fsync_status(&self) -> Option<FsyncStatus> {
        let fsync = self.log.fsync?;
        let lacks_board = fsync == Fsync::Strict && self.fsync_need(fsync) == FsyncNeed::Wait;
        Some(match fsync {
            _ if self.log.report.off => FsyncStatus::Off,
            _ if self.run == Run::Running && self.delays.is_disk_blocked => FsyncStatus::Waiting,
            Fsync::Local => FsyncStatus::Local,
            _ if self.trial.is_pending() => FsyncStatus::Alone,
            _ if self.run == Run::Running && lacks_board => FsyncStatus::Waiting,
            _ if self.log.waits() >= WAIT_SHOWN => FsyncStatus::Waiting,
            _ if self.row.ready && self.may_lack_earlier() => FsyncStatus::Alone,
            Fsync::Standby | Fsync::Strict => FsyncStatus::ByTheRow,
        })
    }

    /// How far the best board that follows the log is behind, milliseconds.
    pub(crate) fn log_behind_ms(&self) -> Option<u32> {
        let behind = self.row.targets().filter_map(|node| self.log.behind_ms(node));
        behind.min().filter(|_| self.may_write() && self.log.fsync.is_some())
    }
}

impl Failover {
    /// Handles the driver's report about the log of an instance.
    pub(crate) fn on_log(
        &mut self,
        ctx: &mut CallContext<'_>,
        instance: &Instance,
        epoch: Epoch,
        report: LogReport,
    ) {
        let assignment = self.assignments.get_mut(instance);
        let Some(assignment) = assignment.filter(|known| known.row.epoch == epoch) else { return };
        let gave_up = assignment.gives_standby_up(ctx, &self.preset);

        assignment.record_follower_lag(ctx);
        assignment.log.was_off |= report.off;
        (assignment.log.report, assignment.log.reported_at) = (report, ctx.now);
        if !assignment.may_write() {
            assignment.log.forget_waiting();
        }

        if assignment.log.report.waits_ms > 0 {
            if assignment.run == Run::Stopping && assignment.log.fsync.is_none() {
                // A former agent has started this process, by a specification that is gone.
                (assignment.log.fsync, assignment.log.is_used) = (Some(Fsync::Standby), true);
            }
            if matches!(assignment.run, Run::Starting | Run::Stopping) {
                // The start of the service, or a stop during that start, may be blocked by this fsync.
                assignment.record_began(ctx, instance);
            }
        }

        if !gave_up && assignment.gives_standby_up(ctx, &self.preset) {
            // Fsyncs wait until the row has changed, so the claim `Unready` is sent at once.
            assignment.claim_at = ctx.now;
        }
        self.advance_log(ctx, instance);
    }

    /// The folder holds the base state and the replayed log. From now on the folder is the valid state, even if the
    /// service never starts here.
    pub(super) fn on_replayed(&mut self, ctx: &mut CallContext<'_>, instance: &Instance) {
        let Some(assignment) = self.assignments.get_mut(instance) else { return };
        if assignment.may_write() && assignment.log.is_used {
            assignment.record_began(ctx, instance);
            self.notify_copies(instance);
        }
    }

    /// The catch-up capture for the joining board has ended with this state.
    pub(crate) fn on_catch_up(
        &mut self,
        instance: &Instance,
        (epoch, joins): (Epoch, u64),
        id: CheckpointId,
    ) {
        let Some(Assignment { row, log, .. }) = self.assignments.get_mut(instance) else { return };
        // The capture may have been for an earlier join.
        let is_current = epoch == row.epoch && joins == log.joins;
        if is_current && let Some(joining) = &mut log.joining {
            joining.state = Some(id);
        }
    }

    /// Takes the next steps for the log of an instance. Call it before a claim is made.
    pub(in crate::parts::failover) fn advance_log(
        &mut self,
        ctx: &mut CallContext<'_>,
        instance: &Instance,
    ) {
        let Some(assignment) = self.assignments.get_mut(instance) else { return };
        // A process that stops may have been started by the specification before.
        let keeps_setting = assignment.run == Run::Stopping && assignment.log.fsync.is_some();
        let spec = ctx.specs.get(&assignment.order_or_noted(ctx));
        if let Some(spec) = spec.filter(|_| !keeps_setting) {
            assignment.log.follow(spec);
        }

        assignment.follow_earlier(ctx.now);
        assignment.observe_delays(ctx, self.disk_stall, &self.preset);
        if !assignment.log.is_used {
            return;
        }

        let gives_up = assignment.gives_standby_up(ctx, &self.preset);
        if gives_up && let Some(standby) = assignment.row.standby {
            assignment.log.record_stall(standby, ctx.now);
        }
        assignment.end_joining(ctx, &self.preset);
        assignment.begin_joining(ctx);
        assignment.persist_ready_intent(ctx);

        let hosted = assignment.hosted_log();
        let need = |log: &Option<HostedLog>| log.as_ref().map(|log| log.need.clone());
        if need(&hosted) != need(&assignment.log.reported) {
            assignment.log.need_since = ctx.now;
        }
        let before = core::mem::replace(&mut assignment.log.reported, hosted);
        if before != assignment.log.reported {
            self.notify_copies(instance);
        }
    }
}
