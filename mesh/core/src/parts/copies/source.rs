//! The active's side of copying: when to capture, which board gets an offer, when a commit is answered.

mod commits;
mod follower;
mod progress;

use core::time::Duration;
use std::collections::BTreeMap;

use self::follower::Follower;
use super::logged::Logged;
use super::{Copies, Notice};
use crate::base::bounded::List;
use crate::base::id::{NodeId, OpId};
use crate::base::machine::Time;
use crate::interface::io::{Capture, CommitOutcome, Effect, Event, Reply};
use crate::interface::lineage::COPY_TAKES_THE_SPACE;
use crate::interface::reason::CommandError;
use crate::parts::call_context::CallContext;
use crate::service::order::Instance;
use crate::service::spec::{Commit, Replicate};
use crate::state::hosting::{HostedLog, Hosting};
use crate::state::table::CheckpointId;
use crate::wire::copies::{Offer, Stored, Unstorable};

/// Commits of one instance that wait at the same time. Its shim allows 16 connections.
pub const COMMITS_MAX: usize = 64;
/// Commands that wait for a capture of one instance at the same time.
const READERS_MAX: usize = 16;
/// An offer without an answer is repeated after this time.
pub(super) const OFFER_RETRY: Duration = Duration::from_millis(500);
/// A board that cannot store states gets the next offer after this time.
const UNABLE_RETRY: Duration = Duration::from_secs(5);
/// An offer keeps the link to its target open for this long.
const LINK_HOLD_TIME: Duration = Duration::from_secs(30);
/// The first delay before a failed capture is retried. It doubles with each failure.
const CAPTURE_RETRY: Duration = Duration::from_secs(1);
/// The maximum backoff exponent for failed captures.
const BACKOFF_EXPONENT_MAX: u32 = 4;
/// While nothing changes, a board is asked again whether it holds the newest state: it may have lost its copies
/// since it confirmed them.
const QUERY_INTERVAL: Duration = Duration::from_secs(30);
/// After this many failed captures in a row, even a failure that is usually harmless is announced to all members.
const REPORT_AFTER_FAILURES: u32 = 3;
/// How the driver's reason begins if the next capture will fail too. Other failures also happen to a healthy service: it
/// starts or ends, its freeze is slow, or a file changes.
const LASTING_FAILURES: [&str; 1] = ["the folder does not fit"];
/// The lasting failures that another board would not have.
const STORE_FAILURES: [&str; 2] = ["disk full", "the store stopped writing"];
/// How long the next capture waits until the successor of a ready standby holds the last state.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(5);
/// The minimum time between two such waits.
const SUCCESSOR_COOLDOWN: Duration = Duration::from_secs(40);
/// Captures pause a service for at most 1/N of the time, unless the service asks for commits.
const INTERVAL_PER_PAUSE: u32 = 20;
/// The shortest time between two captures, whatever a service file says.
const INTERVAL_MIN: Duration = Duration::from_millis(10);

/// The capture interval of a job between its runs. These captures find nothing new, but show whether the copies still
/// exist.
const IDLE_JOB_INTERVAL: Duration = Duration::from_secs(60);

/// An instance whose active is this board.
#[derive(Debug)]
pub struct Source {
    hosting: Hosting,
    replicate: Replicate,
    /// The number of the newest capture in this epoch, complete or not.
    seq: u64,
    capturing: Option<Capturing>,
    /// The newest complete state, and when its capture began.
    newest: Option<(CheckpointId, Time)>,
    /// When the next capture is due.
    next_at: Time,
    /// While the next capture waits for the standby's successor: the end of that wait.
    successor_wait_until: Option<Time>,
    /// The next capture does not wait for the successor before this time.
    next_successor_wait: Time,
    /// The state that each target is fetching, and when it was last offered.
    offered: BTreeMap<NodeId, (CheckpointId, Time)>,
    /// When each target was last asked for a state, or confirmed one. An idle service forgets this after a while.
    asked: BTreeMap<NodeId, Time>,
    commits: Vec<PendingCommit>,
    /// The commands that wait for a capture, each with the number of that capture once it has begun.
    readers: Vec<(OpId, Option<u64>)>,
    /// True if the next capture is the last one before a handover. The service then stays frozen.
    closing: bool,
    /// True after the last capture before a handover. A further capture would thaw the service.
    closed: bool,
    /// True if an operator asked for the next capture. That state is pinned.
    is_manual: bool,
    /// How often an operator has asked for that.
    checkpoint_orders: u64,
    /// When the states were captured that targets may still confirm.
    captured_at: BTreeMap<CheckpointId, Time>,
    /// When the newest state was captured that another board has confirmed.
    confirmed_at: Option<Time>,
    /// How many captures have failed in a row since the service started.
    failed: u32,
    /// Whether a failure was announced, and no capture has succeeded since.
    is_fault_announced: bool,
    /// The capture interval, if it was raised above that of the service file to limit the pauses of the service.
    stretched: Option<Duration>,
    /// Whether a further state is wanted when all targets hold the newest one.
    wants_follow_up: bool,
    logged: Logged,
    follower: Option<Follower>,
}

#[derive(Debug)]
pub(super) struct Capturing {
    pub(super) id: CheckpointId,
    since: Time,
    last: bool,
    is_manual: bool,
    /// The state that is still the newest one if nothing has changed.
    unless: Option<CheckpointId>,
    /// The number of the [catch-up request](HostedLog::catch_up) that this capture answers.
    catch_up: Option<u64>,
}

#[derive(Debug)]
struct PendingCommit {
    ticket: u64,
    /// The number of the capture that contains this commit. `None`: that capture has not begun.
    capture_seq: Option<u64>,
    since: Time,
    until: Option<Time>,
}

impl Source {
    fn new(hosting: Hosting, replicate: Replicate, seq: u64, now: Time) -> Self {
        Self {
            hosting,
            replicate,
            seq,
            capturing: None,
            newest: None,
            next_at: now,
            successor_wait_until: None,
            next_successor_wait: now,
            offered: BTreeMap::new(),
            asked: BTreeMap::new(),
            commits: Vec::new(),
            readers: Vec::new(),
            closing: false,
            closed: false,
            is_manual: false,
            checkpoint_orders: 0,
            captured_at: BTreeMap::new(),
            confirmed_at: None,
            failed: 0,
            is_fault_announced: false,
            stretched: None,
            wants_follow_up: false,
            logged: Logged::default(),
            follower: None,
        }
    }

    /// The time between two captures if it is longer than the service file says.
    pub fn stretched(&self) -> Option<Duration> {
        self.stretched.filter(|_| self.log().is_none_or(|log| !log.is_followed))
    }

    /// When the newest state was captured that another board has confirmed, on this board's clock.
    pub fn confirmed_at(&self) -> Option<Time> {
        self.confirmed_at
    }

    /// Since when the oldest open commit waits for another board.
    pub fn commits_wait_since(&self) -> Option<Time> {
        self.commits.iter().map(|commit| commit.since).min()
    }

    /// Whether the last state of a service that has ended is still in transit to another board.
    pub(crate) fn is_sending_last(&self) -> bool {
        self.closing || self.closed && self.awaits_target()
    }

    pub(crate) fn checkpoint_orders(&self) -> u64 {
        self.checkpoint_orders
    }

    /// Whether a checkpoint is ordered, but not made yet.
    pub(crate) fn is_checkpoint_due(&self) -> bool {
        self.is_manual || self.capturing.as_ref().is_some_and(|it| it.is_manual)
    }

    pub(crate) fn is_capturing(&self) -> bool {
        self.capturing.is_some()
    }

    pub(super) fn capturing(&self) -> Option<&Capturing> {
        self.capturing.as_ref()
    }

    pub(super) fn due(&self) -> Option<Time> {
        let offers = self.offered.values().map(|(_, at)| *at + OFFER_RETRY);
        let commits = self.commits.iter().filter_map(|commit| commit.until);
        let next_at = self.capture_at().max(self.successor_wait_until.unwrap_or_default());
        let capture = (self.wants_capture() && self.capturing.is_none()).then_some(next_at);
        let query = self.follower.map(|follower| follower.query_at);
        offers.chain(commits).chain(capture).chain(query).min()
    }

    fn log(&self) -> Option<&HostedLog> {
        self.hosting.log.as_ref()
    }

    /// Whether somebody waits for the next capture.
    fn is_awaited(&self) -> bool {
        let commits = self.commits.iter().any(|commit| commit.capture_seq.is_none());
        let asked = self.closing || self.is_manual || self.has_new_reader();
        commits || asked || self.logged.requests_capture(self.log())
    }

    fn capture_at(&self) -> Time {
        // After a power cut, a service that commits continues from the newest state.
        let at = match self.is_awaited() || self.replicate.commit == Commit::Standby {
            true => self.next_at,
            false if self.is_follow_up_due() => self.next_at,
            false => self.next_at.max(self.logged.timed_at(self.log())),
        };
        let paused = self.logged.paused_until(self.log()).filter(|_| self.failed == 0);
        paused.map_or(at, |until| until.min(at))
    }

    /// Whether a capture is useful. Without a target, or while all targets still fetch the last state, a capture would
    /// only wear the disk.
    fn wants_capture(&self) -> bool {
        if !self.hosting.began_is_durable || self.closed && !self.has_new_reader() {
            return false;
        }
        if self.has_new_reader() {
            return true;
        }
        let asked = self.closing || self.commits.iter().any(|commit| commit.capture_seq.is_none());
        let asked = asked || self.logged.requests_capture(self.log());
        // A base of an earlier epoch does not count: the service has changed since.
        let newest = self.newest.filter(|(newest, _)| newest.epoch == self.hosting.epoch);
        let has_free_target = newest.is_none_or(|(newest, _)| {
            let busy = |node| self.offered.get(&node).is_some_and(|(id, _)| *id == newest);
            !self.timed_receivers().all(busy)
        });
        let has_receiver = !self.hosting.targets.is_empty() || self.follower.is_some();
        let worth_it = has_receiver && (has_free_target || asked);
        let anyway = self.log().is_some_and(|log| log.captures_anyway);
        (self.hosting.runs || self.closing || anyway)
            && (worth_it || self.is_manual || self.closing)
    }

    /// A target that still fetches an older state would skip the newest one, and keep the older one as its second.
    fn is_follow_up_due(&self) -> bool {
        let is_confirmed = self.confirmed_at >= self.newest.map(|(_, at)| at);
        self.wants_follow_up && is_confirmed && !self.awaits_target()
    }

    fn has_new_reader(&self) -> bool {
        self.readers.iter().any(|(_, capture)| capture.is_none())
    }

    /// Answers the commands whose capture `has_ended`.
    fn answer_readers(
        &mut self,
        ctx: &mut CallContext<'_>,
        has_ended: impl Fn(Option<u64>) -> bool,
        failure: Option<&str>,
    ) {
        for (op, _) in self.readers.extract_if(.., |(_, capture)| has_ended(*capture)) {
            let refusal = failure.map(|why| CommandError::Refused(why.to_owned()));
            ctx.out.push(Effect::Reply { op, reply: refusal.map_or(Reply::Done, Reply::from) });
        }
    }

    /// Whether the next capture waits for the standby's successor, which holds `confirmed`. If the standby stores
    /// states faster, the successor would never catch up, and could never replace the standby (rule
    /// `filled-holds-as-much`).
    fn waits_for_successor(&mut self, confirmed: Option<CheckpointId>, now: Time) -> bool {
        let newest = self.newest.map(|(newest, _)| newest);
        // The first transfer to the successor is a full copy and may take long, so no capture waits for it.
        let has_first = confirmed.is_some_and(|id| id.epoch == self.hosting.epoch);
        let late = |commit: &PendingCommit| {
            commit.until.is_some_and(|until| until <= now + SUCCESSOR_TIMEOUT * 2)
        };
        let is_urgent = self.closing || self.is_manual || self.commits.iter().any(late);
        let is_urgent = is_urgent || self.logged.requests_capture(self.log());
        if self.hosting.successor.is_none() || !has_first || confirmed >= newest || is_urgent {
            self.successor_wait_until = None;
        } else if self.successor_wait_until.is_none() && now >= self.next_successor_wait {
            self.successor_wait_until = Some(now + SUCCESSOR_TIMEOUT);
            self.next_successor_wait = now + SUCCESSOR_TIMEOUT + SUCCESSOR_COOLDOWN;
        } else if self.successor_wait_until.is_some_and(|until| until <= now) {
            self.successor_wait_until = None;
        }
        self.successor_wait_until.is_some()
    }

    /// Whether a message of `node` about a state counts in this epoch.
    fn may_hold(&self, node: &NodeId, id: CheckpointId) -> bool {
        let offered = self.offered.get(node).is_some_and(|(offered, _)| *offered == id);
        self.receivers().any(|it| it == *node) && (id.epoch == self.hosting.epoch || offered)
    }

    /// Makes captures rarer if the service is paused for too long.
    fn limit_pause_share(&mut self, paused_ms: u32, since: Time) {
        let least = Duration::from_millis(u64::from(paused_ms)) * INTERVAL_PER_PAUSE;
        self.stretched = Some(least).filter(|least| *least > self.interval());
        // A waiting request has set an earlier time.
        if !self.is_awaited() && !self.hosting.rests {
            self.next_at = self.next_at.max(since + least);
        }
    }

    /// The capture with the id `captured` has found that the state is still `newest`.
    fn on_unchanged(&mut self, captured: CheckpointId, newest: CheckpointId, confirmed: bool) {
        let waiting = self.commits.iter_mut().filter(|it| it.capture_seq == Some(captured.seq));
        waiting.for_each(|commit| commit.capture_seq = Some(newest.seq));
        if confirmed {
            self.confirmed_at = self.newest.map(|(_, at)| at);
        }
    }

    /// A capture has failed. Whatever waited for it waits for the next one.
    fn schedule_retry(&mut self, failed: &Capturing, now: Time) {
        self.next_at = now + CAPTURE_RETRY * (1 << self.failed.min(BACKOFF_EXPONENT_MAX));
        self.is_manual |= failed.is_manual;
        for commit in &mut self.commits {
            commit.capture_seq = commit.capture_seq.filter(|part| *part != failed.id.seq);
        }
        self.failed += 1;
        self.logged.end_freshness();
    }

    /// Whether all members must learn of a failed capture, so that the protection ends and no move begins.
    fn must_announce(&self, why: &str) -> bool {
        let is_copied = self.hosting.runs && !self.hosting.targets.is_empty();
        let is_lasting =
            LASTING_FAILURES.iter().chain(&STORE_FAILURES).any(|it| why.starts_with(it));
        is_copied && is_lasting || self.failed >= REPORT_AFTER_FAILURES
    }

    /// Applies an update of the same epoch.
    fn follow(&mut self, hosting: Hosting, now: Time) {
        let idle_changed = self.hosting.rests != hosting.rests;
        let (runs, was_asking) = (self.hosting.runs, self.logged.requests_capture(self.log()));
        self.hosting = hosting;
        if idle_changed && !self.has_new_reader() {
            // The state of a job is captured when its run ends, and during a long run.
            let wait = if self.hosting.rests { Duration::ZERO } else { self.interval() };
            self.next_at = now + if self.closing { Duration::ZERO } else { wait };
        }
        // With the write log, the folder of a stopped service is captured too. These captures may fail as well.
        let is_new_run =
            if self.log().is_some() { runs != self.hosting.runs } else { !self.hosting.runs };
        if is_new_run {
            self.failed = 0;
            self.logged.on_another_run();
        }
        let is_new_request = !was_asking || idle_changed || is_new_run;
        if is_new_request && self.failed == 0 && self.logged.requests_capture(self.log()) {
            self.next_at = now;
        }
    }

    fn interval(&self) -> Duration {
        let least = if self.hosting.rests { IDLE_JOB_INTERVAL } else { INTERVAL_MIN };
        Duration::from_millis(u64::from(self.replicate.every_ms)).max(least)
    }
}

impl Copies {
    /// The facts about an instance on this board have changed.
    pub(crate) fn on_hosting(
        &mut self,
        ctx: &mut CallContext<'_>,
        instance: Instance,
        hosting: Hosting,
    ) {
        let spec = ctx.specs.get(&hosting.spec);
        // A service without state has nothing to copy. Without its specification it does not run.
        let Some(replicate) = spec.filter(|s| s.state.is_some()).map(|s| s.replicate) else {
            return;
        };
        let epoch = hosting.epoch;
        let known = self.sources.get_mut(&instance).filter(|source| source.hosting.epoch == epoch);
        let retargeted = known.as_ref().is_none_or(|s| s.hosting.targets != hosting.targets);
        let previous_need = known.as_ref().and_then(|source| source.log()).map(|log| &log.need);
        if let Some(log) = hosting.log.as_ref().filter(|log| previous_need != Some(&log.need)) {
            let (instance, need) = (instance.clone(), log.need.clone());
            ctx.out.push(Effect::Fsyncs { instance, epoch, need });
        }
        match known {
            Some(source) => {
                source.replicate = replicate;
                source.follow(hosting, ctx.now);
            }
            None => {
                // After a restart in the same epoch, the numbers continue.
                let own = ctx.holdings.own(&instance).filter(|id| id.epoch == epoch).max();
                // The store may have lost states that this board captured before the restart and that others
                // hold. Two states must never have the same number, so this process starts at a number of its
                // own.
                let floor = if hosting.resumed { ctx.first_of_process() } else { 0 };
                let seq = own.map_or(0, |id| id.seq).max(floor);
                let mut source = Source::new(hosting, replicate, seq, ctx.now);
                source.newest = own.map(|id| (id, ctx.now));
                ctx.holdings.forget_confirmed(&instance);
                // Commits of the former epoch get an answer. A capture that still runs is taken over, since
                // only one runs at a time.
                self.end(ctx, &instance, CommitOutcome::Unknown);
                let before = self.take_source(ctx, &instance).and_then(|s| s.capturing);
                source.capturing = before.or_else(|| self.left_over.remove(&instance));
                self.sources.insert(instance.clone(), source);
            }
        }
        self.use_base_as_newest(ctx, &instance);
        if let Some(source) = self.sources.get_mut(&instance)
            && (source.adopt_follower(ctx, &instance) || retargeted)
        {
            source.serve_receivers(ctx, &instance);
        }
        self.answer_commits(ctx, &instance);
        if self.sources.get(&instance).is_some_and(|source| !source.hosting.runs) {
            // The processes that asked for these commits ended with the service.
            self.end(ctx, &instance, CommitOutcome::Unknown);
        }
        self.proceed(ctx, &instance);
    }

    /// Until the service starts in this epoch, the base that the row of the placement table names is the newest state.
    fn use_base_as_newest(&mut self, ctx: &CallContext<'_>, instance: &Instance) {
        let Some(source) = self.sources.get_mut(instance) else { return };
        let base = source.hosting.base;
        let base = base.filter(|base| ctx.holdings.own(instance).any(|own| own == *base));
        if let Some(base) = base
            && source.newest.is_none_or(|(newest, _)| newest < base)
        {
            source.newest = Some((base, ctx.now));
            // The former base is no longer needed, and would be offered forever.
            source.offered.clear();
        }
    }

    /// A link to `peer` is up. Offers were lost while it was down, and commits may wait for them.
    pub(crate) fn on_linked(&mut self, peer: &NodeId, now: Time) {
        for (_, at) in self.sources.values_mut().filter_map(|it| it.offered.get_mut(peer)) {
            *at = now - OFFER_RETRY;
        }
        let followers = self.sources.values_mut().filter_map(|it| it.follower.as_mut());
        followers.filter(|it| it.node == *peer).for_each(|it| it.query_at = now);
    }

    /// This board is no longer the active of the instance.
    pub(crate) fn on_not_hosting(&mut self, ctx: &mut CallContext<'_>, instance: &Instance) {
        self.end(ctx, instance, CommitOutcome::Unknown);
        if let Some(source) = self.take_source(ctx, instance) {
            self.left_over.extend(source.capturing.map(|capturing| (instance.clone(), capturing)));
            ctx.out.push(Effect::Serve { instance: instance.clone(), to: List::new() });
        }
    }

    fn take_source(&mut self, ctx: &mut CallContext<'_>, instance: &Instance) -> Option<Source> {
        let mut source = self.sources.remove(instance)?;
        source.answer_readers(ctx, |_| true, Some("it has moved or ended meanwhile"));
        Some(source)
    }

    /// With `closing`, the next state is the last one before a handover, and the service stays frozen after
    /// it. Without, the handover is cancelled.
    pub(crate) fn close(&mut self, ctx: &mut CallContext<'_>, instance: &Instance, closing: bool) {
        let Some(source) = self.sources.get_mut(instance) else {
            return self.notices.push(Notice::Final(instance.clone(), None));
        };
        (source.closing, source.closed) = (closing, false);
        if closing {
            source.next_at = ctx.now;
        } else if let Some(capturing) = &mut source.capturing {
            // The service continues, so this state is not its last one, also if another handover begins.
            capturing.last = false;
        }
        self.proceed(ctx, instance);
    }

    /// Once all targets hold the newest state, one more comes at the interval of the service, also without a change.
    pub(crate) fn capture_soon(&mut self, instance: &Instance) {
        if let Some(source) = self.sources.get_mut(instance) {
            source.wants_follow_up = true;
        }
    }

    /// An operator wants a state now, and wants it pinned.
    pub(crate) fn capture_now(&mut self, ctx: &mut CallContext<'_>, instance: &Instance) {
        if let Some(source) = self.sources.get_mut(instance) {
            (source.next_at, source.is_manual) = (ctx.now, true);
            source.checkpoint_orders += 1;
        }
        self.proceed(ctx, instance);
    }

    /// The command `op` wants a state with all that the instance has written (rule `read-is-fresh`).
    pub(crate) fn capture_for(
        &mut self,
        ctx: &mut CallContext<'_>,
        instance: &Instance,
        op: OpId,
        (is_at_rest, is_stopped): (bool, bool),
    ) {
        let reply = match self.sources.get_mut(instance) {
            // `cp` can change the folder of a stopped instance after its last capture.
            Some(source) if source.closed && !(is_at_rest && is_stopped) => Reply::Done,
            Some(source) if source.readers.len() >= READERS_MAX => CommandError::Busy.into(),
            Some(source) if source.hosting.runs || is_at_rest => {
                source.readers.push((op, None));
                source.next_at = ctx.now;
                return self.proceed(ctx, instance);
            }
            _ => CommandError::Refused("it is starting, stopping or on trial".to_owned()).into(),
        };
        ctx.out.push(Effect::Reply { op, reply });
    }

    pub(crate) fn handle_timeout(&mut self, ctx: &mut CallContext<'_>) {
        let due: Vec<Instance> = self
            .sources
            .iter()
            .filter(|(_, source)| source.due().is_some_and(|at| at <= ctx.now))
            .map(|(instance, _)| instance.clone())
            .collect();
        for instance in due {
            self.give_up_late_commits(ctx, &instance);
            self.proceed(ctx, &instance);
        }
    }

    /// The service asks for a commit: everything up to now must be on the standby (rule `commit-on-standby`).
    pub(crate) fn on_commit(
        &mut self,
        ctx: &mut CallContext<'_>,
        instance: &Instance,
        ticket: u64,
    ) {
        let answer = |ctx: &mut CallContext<'_>, outcome| {
            ctx.out.push(Effect::Commit { instance: instance.clone(), ticket, outcome });
        };
        let Some(source) = self.sources.get_mut(instance) else {
            return answer(ctx, CommitOutcome::Unknown);
        };
        if source.replicate.commit == Commit::Async {
            return answer(ctx, CommitOutcome::Ok(source.seq + 1));
        }
        if source.commits.len() >= COMMITS_MAX {
            return answer(ctx, CommitOutcome::Unknown);
        }
        let timeout = Duration::from_millis(u64::from(source.replicate.commit_timeout_ms));
        let until = (!timeout.is_zero()).then_some(ctx.now + timeout);
        source.commits.push(PendingCommit { ticket, capture_seq: None, since: ctx.now, until });
        source.next_at = ctx.now;
        self.proceed(ctx, instance);
    }

    /// A capture has ended.
    pub(crate) fn on_captured(
        &mut self,
        ctx: &mut CallContext<'_>,
        instance: &Instance,
        id: CheckpointId,
        result: Result<Capture, String>,
    ) {
        progress::record_capture(ctx, instance, id, &result);
        let Some(source) = self.sources.get_mut(instance) else {
            self.left_over.remove(instance);
            return self.keep_what_the_row_needs(ctx, instance);
        };
        let Some(capturing) = source.capturing.take_if(|capturing| capturing.id == id) else {
            return;
        };
        if id.epoch == source.hosting.epoch {
            // No capture follows the last one before a handover.
            let is_last = capturing.last && source.closing && result.is_ok();
            let failure = result.as_ref().err().map(String::as_str);
            source.answer_readers(ctx, |capture| is_last || capture == Some(id.seq), failure);
        }
        match result {
            // A state of a former epoch is no capture of this one.
            _ if id.epoch != source.hosting.epoch => {}
            Ok(capture) => {
                let captured = id;
                let id = if capture.unchanged { capturing.unless.unwrap_or(id) } else { id };
                source.newest = Some((id, capturing.since));
                let fetched = |id: &CheckpointId| source.offered.values().any(|(o, _)| o == id);
                source.captured_at.retain(|id, _| fetched(id));
                source.captured_at.insert(id, capturing.since);
                source.limit_pause_share(capture.stood_ms, capturing.since);
                let (log, times) = (source.hosting.log.as_ref(), (capturing.since, ctx.now));
                if let Some(asked_at) = source.logged.on_captured(log, capturing.catch_up, times) {
                    source.next_at = source.next_at.min(asked_at);
                }
                let catch_up = |it| Notice::Proof(instance.clone(), (id.epoch, it), id);
                self.notices.extend(capturing.catch_up.map(catch_up));
                if capture.unchanged {
                    source.asked.retain(|_, at| ctx.now < *at + QUERY_INTERVAL);
                    let mut targets = source.hosting.targets.iter();
                    let confirmed =
                        targets.any(|node| ctx.holdings.confirmed(instance, node) >= Some(id));
                    source.on_unchanged(captured, id, confirmed);
                    source.record_followed(ctx, instance, id);
                }
                source.failed = 0;
                if std::mem::take(&mut source.is_fault_announced) {
                    self.notices.push(Notice::Trouble(instance.clone(), String::new()));
                }
                if capturing.is_manual {
                    Self::pin(ctx, instance, id);
                }
            }
            Err(why) => {
                source.schedule_retry(&capturing, ctx.now);
                if source.must_announce(&why) {
                    source.is_fault_announced = true;
                    self.notices.push(Notice::Trouble(instance.clone(), why.clone()));
                }
                ctx.event(Event::CopyFailed { instance: instance.to_string(), why });
            }
        }
        if capturing.last && source.closing && id.epoch == source.hosting.epoch {
            source.closing = false;
            let newest = source.newest.filter(|(newest, _)| *newest == id).map(|(id, _)| id);
            source.closed = newest.is_some();
            self.notices.push(Notice::Final(instance.clone(), newest));
        }
        self.notices.push(Notice::Progress(instance.clone()));
        self.answer_commits(ctx, instance);
        self.proceed(ctx, instance);
    }

    /// States in this board's store cannot be read, so they no longer count (rule `rot-is-told`). Otherwise
    /// they would be offered forever. The next capture replaces them.
    pub(crate) fn on_corrupt(
        &mut self,
        ctx: &mut CallContext<'_>,
        instance: &Instance,
        states: &[CheckpointId],
    ) {
        let (corrupt, unpinned) = ctx.holdings.take(instance, states);
        let Some(last) = corrupt.last() else { return };
        let why = format!(
            "its state {}/{} here cannot be read: the disk was full or is damaged, or another program has changed the files",
            last.epoch.0, last.seq
        );
        ctx.event(Event::CopyFailed { instance: instance.to_string(), why });
        if unpinned {
            Self::record_pins(ctx, instance);
        }
        if let Some(source) = self.sources.get_mut(instance) {
            source.offered.retain(|_, (id, _)| !corrupt.contains(id));
            let last_one = source.capturing.as_ref().is_some_and(|capturing| capturing.last);
            let newest = source.newest.is_some_and(|(newest, _)| corrupt.contains(&newest));
            if newest {
                source.logged.end_freshness();
            }
            if newest && !source.closing && !last_one {
                // A handover may wait for this state. It must learn that the state will not come.
                self.notices.push(Notice::Final(instance.clone(), None));
            }
        }
        self.proceed(ctx, instance);
    }

    /// Another board holds a state, verified and durable.
    pub(crate) fn on_stored(&mut self, ctx: &mut CallContext<'_>, from: NodeId, stored: &Stored) {
        let Stored { instance, id } = stored;
        let Some(source) = self.sources.get_mut(instance) else { return };
        if !source.may_hold(&from, *id) {
            return;
        }
        if source.newest.is_none_or(|(newest, _)| *id > newest) {
            return ctx.misbehaved(from, "it claims to hold a state that was never captured");
        }
        source.offered.retain(|node, (offered, _)| *node != from || *offered > *id);
        source.asked.insert(from, ctx.now);
        // A newer state may have been captured while this one was in transit.
        let newest = source.newest.filter(|(newest, _)| newest == id).map(|(_, at)| at);
        let captured = source.captured_at.get(id).copied().or(newest);
        if source.follower() != Some(from) {
            source.confirmed_at = source.confirmed_at.max(captured);
        }
        if ctx.holdings.confirm(instance, from, *id) {
            let (name, epoch, seq) = (instance.to_string(), id.epoch.0, id.seq);
            ctx.event(Event::Copied { instance: name, epoch, seq, by: from });
            self.notices.push(Notice::Progress(instance.clone()));
        }
        source.record_followed(ctx, instance, *id);
        self.answer_commits(ctx, instance);
        self.proceed(ctx, instance);
    }

    /// Another board cannot store a state on its disk.
    pub(crate) fn on_unstorable(
        &mut self,
        ctx: &mut CallContext<'_>,
        from: NodeId,
        message: &Unstorable,
    ) {
        let Unstorable { instance, id, why } = message;
        let Some(source) = self.sources.get_mut(instance) else { return };
        if !source.may_hold(&from, *id) {
            return;
        }
        if let Some((_, at)) = source.offered.get_mut(&from) {
            *at = ctx.now + (UNABLE_RETRY - OFFER_RETRY);
        }
        ctx.holdings.record_could_replace(instance, from, &**why == COPY_TAKES_THE_SPACE);
        if ctx.holdings.record_unable(instance, from, ctx.now) {
            let why = format!("{} cannot store it: {why}", ctx.name_of(&from));
            ctx.event(Event::CopyFailed { instance: instance.to_string(), why });
        }
    }

    /// Captures if it is due, offers the newest state, and removes states that are no longer needed.
    fn proceed(&mut self, ctx: &mut CallContext<'_>, instance: &Instance) {
        let Some(source) = self.sources.get_mut(instance) else { return };
        let successor = source.hosting.successor;
        let confirmed = successor.and_then(|node| ctx.holdings.confirmed(instance, &node));
        let due =
            source.capturing.is_none() && source.wants_capture() && source.capture_at() <= ctx.now;
        if due && !source.waits_for_successor(confirmed, ctx.now) {
            // A fork outlasts the process, and each later process needs numbers of its own, too.
            let forked = ctx.holdings.floor(instance, source.hosting.epoch);
            let forked = forked.map(|floor| floor + ctx.first_of_process().min(u64::MAX / 8));
            source.seq = source.seq.max(forked.unwrap_or(0));
            source.seq += 1;
            let id = CheckpointId { epoch: source.hosting.epoch, seq: source.seq };
            let last = source.closing;
            let is_manual = core::mem::take(&mut source.is_manual);
            let is_wanted = source.logged.on_capture(source.hosting.log.as_ref(), ctx.now);
            let is_wanted = is_wanted || source.is_follow_up_due();
            source.wants_follow_up &= !source.is_follow_up_due();
            let catch_up = source.logged.pending_catch_up(source.log());
            let unless = source
                .newest
                .map(|(newest, _)| newest)
                .filter(|newest| !last && !is_wanted && newest.epoch == id.epoch)
                .filter(|newest| ctx.holdings.own(instance).any(|own| own == *newest));
            source.capturing =
                Some(Capturing { id, since: ctx.now, last, is_manual, unless, catch_up });
            source.next_at = ctx.now + source.interval();
            for commit in source.commits.iter_mut().filter(|commit| commit.capture_seq.is_none()) {
                commit.capture_seq = Some(id.seq);
            }
            for (_, capture) in &mut source.readers {
                capture.get_or_insert(id.seq);
            }
            ctx.out.push(Effect::Capture { instance: instance.clone(), id, freeze: last, unless });
        }
        let absent = source.query_follower(ctx);
        if let Some((newest, _)) = source.newest {
            for target in source.receivers().filter(|node| Some(*node) != absent) {
                let confirmed = ctx.holdings.confirmed(instance, &target);
                let id = match source.offered.get(&target) {
                    Some((_, at)) if ctx.now < *at + OFFER_RETRY => continue,
                    Some((id, _))
                        if id.epoch == newest.epoch
                            && ctx.holdings.own(instance).any(|own| own == *id) =>
                    {
                        *id
                    }
                    _ if confirmed >= Some(newest) && source.asked.contains_key(&target) => {
                        continue;
                    }
                    // The newest state cannot be read. The next one will be offered.
                    _ if ctx.holdings.own(instance).all(|own| own != newest) => continue,
                    _ => newest,
                };
                source.offered.insert(target, (id, ctx.now));
                source.asked.insert(target, ctx.now);
                ctx.links.want_until(target, ctx.now + LINK_HOLD_TIME, ctx.now);
                ctx.send(target, Offer { instance: instance.clone(), id });
            }
        }
        source.record_progress(ctx, instance);
        self.keep_what_the_row_needs(ctx, instance);
    }

    /// The states that an active keeps: those that its targets hold or fetch (a delta needs them), its newest
    /// one, and one that an operator wants to restore.
    pub(super) fn kept_by_source(
        &self,
        ctx: &CallContext<'_>,
        instance: &Instance,
    ) -> Vec<CheckpointId> {
        let Some(source) = self.sources.get(instance) else { return Vec::new() };
        let offered = source.offered.values().map(|(id, _)| *id);
        let confirmed =
            source.receivers().filter_map(|node| ctx.holdings.confirmed(instance, &node));
        let newest = source.newest.map(|(id, _)| id);
        offered.chain(confirmed).chain(newest).chain(source.hosting.restoring).collect()
    }
}
