//! Who delays the copies of an instance: this board, or a target.
//!
//! A wait that this board causes never counts against a target (rule `own-fault-blames-nobody`). A target that makes
//! no progress is replaced, whatever it reports (rule `stalled-target-replaced`).

use core::time::Duration;
use std::collections::BTreeMap;

use super::{Assignment, Run};
use crate::base::id::NodeId;
use crate::base::machine::Time;
use crate::base::promises::Preset;
use crate::interface::health::HealthSample;
use crate::parts::call_context::CallContext;
use crate::parts::failover::Failover;
use crate::state::table::{CheckpointId, Row};

/// A capture or a pause of the disk that lasts this long may be what an fsync waits for.
const OWN_DELAY_MIN: Duration = Duration::from_secs(1);
/// How long that explains a wait on a board without a fault. A folder that no board could capture must not stop its
/// service forever.
const OWN_DELAY_MAX: Duration = Duration::from_secs(30);
/// A pause of the disk that lasts this long is shown to users.
const DISK_STALL_SHOWN: Duration = Duration::from_secs(3);
/// How long a target of a small service may be without progress.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(20);
/// A target shows no progress while it verifies and syncs a state. It gets the time for that at this speed.
const STORED_BYTES_PER_SECOND: u64 = 2 << 20;
const STORE_SECONDS_MAX: u64 = 600;
/// The timeout doubles with each stalled target, this many times.
const BACKOFF_EXPONENT_MAX: u32 = 6;
/// Failed joins are forgotten this long after the last one. That is more than the longest backoff between two joins.
const FAILED_JOINS_KEPT: Duration = Duration::from_secs(60);
/// A target may stay far from the log for this many timeouts. A burst of writes also leaves a healthy board behind.
const CATCH_UP_TIMEOUTS: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct Delays {
    /// When this board has last delayed fsyncs itself.
    own_at: Option<Time>,
    /// When this board has last had a fault of a disk.
    fault_at: Time,
    /// Whether an fsync would wait for the disk of this board, or fail there.
    pub(super) is_disk_blocked: bool,
    /// A standby that has stalled an fsync at this time, and has not caught up since.
    lagging: Option<(NodeId, Time)>,
    /// When each target has first and last stalled fsyncs while it joined. Empty while the standby is ready.
    failed_joins: BTreeMap<NodeId, (Time, Time)>,
    /// The targets that must get close to the log before they can join. Empty while the standby is ready.
    catch_ups: BTreeMap<NodeId, CatchUp>,
    /// How many stalled targets were replaced under this epoch.
    replaced: u32,
}

/// The progress of a target that is not close to the log.
#[derive(Debug, Default)]
struct CatchUp {
    seen_at: Option<Time>,
    /// The first state that the target had to fetch.
    first_state: Option<CheckpointId>,
    /// How long that has taken. The writes of this time must be copied, too.
    first_copy: Duration,
    /// The smallest lag after the first copy.
    best_lag_seconds: Option<u32>,
    /// The time after the first copy in which the target has come no closer than that.
    no_closer_for: Duration,
}

impl Failover {
    /// A stall matters here some seconds before it becomes a fault.
    pub(crate) fn on_sample(&mut self, sample: &HealthSample) {
        let essential = sample.disks.iter().filter(|it| it.is_essential);
        self.disk_stall = essential.map(|it| it.stalled_for).max().unwrap_or_default();
    }
}

impl Assignment {
    /// Call it for each report of the log, and at least once in a heartbeat.
    pub(super) fn observe_delays(
        &mut self,
        ctx: &CallContext<'_>,
        disk_stall: Duration,
        preset: &Preset,
    ) {
        let (instance, now) = (self.row.instance(), ctx.now);
        let has_fault = ctx.own_disk_fault(&instance).is_some();
        let disk_stall = disk_stall.max(ctx.holdings.disk_of(&instance).stalled_for);
        let awaits_capture = self.awaits_own_capture(ctx);
        let awaits_journal = self.has_shim() && self.durable.began < Some(self.row.epoch);
        let is_slow = awaits_capture || disk_stall >= OWN_DELAY_MIN;
        if has_fault || awaits_journal || is_slow && self.log.waits() < OWN_DELAY_MAX {
            self.delays.own_at = Some(now);
        }
        if has_fault {
            self.delays.fault_at = now;
        }
        self.delays.is_disk_blocked =
            ctx.has_failed_disk(&instance) || disk_stall >= DISK_STALL_SHOWN;
        let lags =
            |node: &NodeId| self.needs_followers() && !awaits_capture && !self.log.is_close(*node);
        let standby = self.row.standby.filter(lags);
        let known = self.delays.lagging.filter(|(node, _)| Some(*node) == standby);
        let stalls = self.row.ready && self.is_fsync_late(now, preset);
        self.delays.lagging = known.or(standby.filter(|_| stalls).map(|node| (node, now)));
        let row = &self.row;
        self.delays.failed_joins.retain(|node, (_, last)| {
            !row.ready
                && row.targets().any(|it| it == *node)
                && now.since(*last) < FAILED_JOINS_KEPT
        });
        self.observe_catch_ups(ctx);
    }

    fn observe_catch_ups(&mut self, ctx: &CallContext<'_>) {
        if self.row.ready || !self.needs_followers() || self.trial.is_pending() {
            return self.delays.catch_ups.clear();
        }
        let instance = self.row.instance();
        let progress = ctx.holdings.progress(&instance);
        let is_own = self.delays.own_at == Some(ctx.now) || self.log.wants_state();
        let mut known = core::mem::take(&mut self.delays.catch_ups);
        for node in self.row.targets() {
            if self.log.is_close(node) || !ctx.members.works(&node) {
                continue;
            }
            let mut it = known.remove(&node).unwrap_or_default();
            let elapsed = ctx.now.since(it.seen_at.replace(ctx.now).unwrap_or(ctx.now));
            let awaited = progress.and_then(|progress| progress.awaited.get(&node));
            it.first_state = it.first_state.or(awaited.map(|state| state.id));
            let held = ctx.holdings.confirmed(&instance, &node);
            let lag = self.log.behind_ms(node).map(|ms| ms / 1_000);
            if held.is_none() || held < it.first_state {
                it.first_copy += elapsed;
            } else if lag.is_some_and(|lag| it.best_lag_seconds.is_none_or(|best| lag < best)) {
                (it.best_lag_seconds, it.no_closer_for) = (lag, Duration::ZERO);
            } else if !is_own {
                it.no_closer_for += elapsed;
            }
            self.delays.catch_ups.insert(node, it);
        }
    }

    /// Whether a target has its first copy, but comes no closer to the log.
    fn stays_behind(&self, node: NodeId, timeout: Duration) -> bool {
        let Some(it) = self.delays.catch_ups.get(&node) else { return false };
        // After so many boards, the service probably writes too fast for all of them.
        self.delays.replaced < BACKOFF_EXPONENT_MAX
            && it.no_closer_for > timeout * CATCH_UP_TIMEOUTS + it.first_copy * 2
    }

    /// Counts a stalled join against `node`, unless this board or a ready standby may have caused the wait.
    pub(super) fn record_failed_join(&mut self, node: NodeId, now: Time) {
        let is_own = self.delays.own_at.is_some_and(|at| now.since(at) < self.log.waits());
        if !is_own && !self.row.ready {
            self.delays.failed_joins.entry(node).or_insert((now, now)).1 = now;
        }
    }

    /// Whether the standby can continue only with a state that this board has not made yet.
    fn awaits_own_capture(&self, ctx: &CallContext<'_>) -> bool {
        let progress = ctx.holdings.progress(&self.row.instance());
        let Some((standby, progress)) = self.row.standby.zip(progress) else { return false };
        let is_long = progress.capturing_since.is_some_and(|at| ctx.now.since(at) >= OWN_DELAY_MIN);
        let has_work =
            self.log.behind_ms(standby).is_some() || progress.awaited.contains_key(&standby);
        (is_long || progress.has_capture_failed) && !has_work
    }

    /// Whether an fsync waits for a state that the store of this board cannot take. That happens before the disk is full.
    pub(super) fn is_blocked_by_store(&self, ctx: &CallContext<'_>) -> bool {
        self.log.waits() >= OWN_DELAY_MIN
            && self.awaits_own_capture(ctx)
            && ctx.holdings.progress(&self.row.instance()).is_some_and(|it| it.is_store_blocked)
    }

    /// Whether an fsync has waited for other boards for 2 (L + t).
    pub(super) fn is_fsync_late(&self, now: Time, preset: &Preset) -> bool {
        let limit = (preset.lease + preset.grace) * 2;
        self.log.waits() >= limit && self.delays.own_at.is_none_or(|at| now.since(at) >= limit)
    }

    /// Whether a target has had work for too long without any progress.
    pub(in crate::parts::failover) fn is_stalled(
        &self,
        ctx: &CallContext<'_>,
        node: NodeId,
    ) -> bool {
        let Some(progress) = ctx.holdings.progress(&self.row.instance()) else { return false };
        // A standby with the whole log protects the service, however long a state takes.
        if self.row.ready && self.row.standby == Some(node) && self.log.is_close(node) {
            return false;
        }
        let seconds = progress.state_bytes.unwrap_or(u64::MAX) / STORED_BYTES_PER_SECOND;
        let timeout = PROGRESS_TIMEOUT + Duration::from_secs(seconds.min(STORE_SECONDS_MAX));
        let timeout = timeout * (1 << self.delays.replaced);
        // A board that is too slow for the log still stores states, but that never makes it ready.
        let failed_joins = self.delays.failed_joins.get(&node);
        if failed_joins.is_some_and(|(first, last)| last.since(*first) > timeout)
            || self.stays_behind(node, timeout)
        {
            return true;
        }
        let awaited = progress.awaited.get(&node);
        let lagging = self.delays.lagging.filter(|(it, _)| *it == node).map(|(_, since)| since);
        let Some(since) = awaited.map(|it| it.since).into_iter().chain(lagging).min() else {
            return false;
        };
        let advanced = awaited.map_or(since, |it| it.sent_at.max(since)).max(self.delays.fault_at);
        ctx.now.since(advanced) > timeout
    }

    /// Whether the standby is stalled, and no other report tells the members why.
    pub(super) fn has_stalled_standby(&self, ctx: &CallContext<'_>) -> bool {
        self.row.standby.is_some_and(|node| {
            // Only the active hears of a state that the standby cannot store.
            let is_stalled = match ctx.holdings.unable_since(&self.row.instance(), &node) {
                Some(since) => self.row.ready && ctx.now.since(since) > PROGRESS_TIMEOUT,
                None => self.is_stalled(ctx, node),
            };
            is_stalled && ctx.members.works(&node) && self.row.able != Some(false)
        })
    }

    /// Whether the only possible standby is not ready, and answers other boards, but has long granted nothing to this one.
    pub(in crate::parts::failover) fn is_cut_from_standby(
        &self,
        ctx: &CallContext<'_>,
        preset: &Preset,
    ) -> bool {
        let row = &self.row;
        let is_missed = self.run == Run::Running && !row.ready && row.fill.is_none();
        row.standby.filter(|_| is_missed).is_some_and(|node| {
            let heard = self.lease.sent(&node).unwrap_or_default().max(self.learnt);
            let up_since = ctx.members.get(&node).filter(|_| ctx.members.works(&node));
            let limit = (preset.lease + preset.grace) * 2;
            up_since.is_some_and(|it| ctx.now.since(heard.max(it.since)) > limit)
        })
    }

    /// Call it before `next` replaces the row. If all boards are slow, the next target must get more time.
    pub(super) fn count_replaced_targets(&mut self, ctx: &CallContext<'_>, next: &Row) {
        let is_dropped =
            |node: &NodeId| next.targets().all(|it| it != *node) && ctx.members.works(node);
        let was_stalled =
            self.row.targets().filter(is_dropped).any(|node| self.is_stalled(ctx, node));
        self.delays.replaced =
            BACKOFF_EXPONENT_MAX.min(self.delays.replaced + u32::from(was_stalled));
    }
}
