//! Which fsyncs of a service may be answered, and what the node learns of its log.
//!
//! The agent and the simulator each keep one ledger for each log that they send. It is no part of the node, because no
//! fsync may wait for the node's queue. See `docs/design/fsync.md`.

#[cfg(test)]
mod tests;

use core::ops::Range;
use core::time::Duration;
use std::collections::{BTreeMap, VecDeque};

use crate::base::bounded::List;
use crate::base::id::NodeId;
use crate::base::machine::Time;
use crate::base::promises::millis;
use crate::interface::io::{FsyncNeed, LogReport};
use crate::interface::lineage::Position;
use crate::node::Node;
use crate::service::order::Instance;
use crate::service::spec::{Fsync, OnIsolation};
use crate::state::table::CheckpointId;

/// A longer segment triggers a new capture. That bounds the disk space of the log, and the replay at a takeover.
const SEGMENT_BYTES: u64 = 32 << 20;
/// So does a segment with more changes: about 16,000 new files. A capture holds their names in memory, and a takeover
/// must create them.
const SEGMENT_CHANGES: u64 = 50_000;
/// A busy database overwrites the same pages again and again, and each state saves them once more. So a younger
/// segment may grow to [`YOUNG_BYTES_MAX`].
const SEGMENT_AGE_MIN: Duration = Duration::from_secs(10);
const YOUNG_BYTES_MAX: u64 = 96 << 20;
/// While a board still receives the log of a write burst, a state would take half of the bandwidth. So the capture
/// waits until the segment is this long.
const BURST_BYTES_MAX: u64 = 768 << 20;
/// The capture also stops waiting when the segment takes this fraction of the free space.
const BURST_DISK_DIVISOR: u64 = 16;
/// A board that lacks more than this is getting a burst.
const LAG_BYTES: u64 = 4 << 20;
/// The longest time that an fsync waits for boards that are slow, but make progress.
const SLOW_WAIT_MAX: Duration = Duration::from_secs(60);
/// Data that has bypassed the log is captured after this time, or at its fsync. So a short upload needs only one state.
const BYPASS_DELAY: Duration = Duration::from_millis(300);
/// Behind a bypass, a pause of this length is no stall. A transfer reports only once in a second, and a sync not at all.
const PROGRESS_GRACE: Duration = Duration::from_secs(5);
/// The largest lag of a board that keeps up state by state. Its fsyncs stay well below [`SLOW_WAIT_MAX`].
const KEEP_UP_LAG_MS_MAX: u32 = 30_000;
/// The largest lag at which the node lets a board join.
const CLOSE_LAG_MS: u32 = 999;
/// Changes within this time share one timestamp.
const AGE_STEP: Duration = Duration::from_millis(20);
/// Maximum entries in each list. Beyond that, entries are merged.
const ENTRIES_MAX: usize = 4096;

/// What is known about the log of one instance, and about the boards that get it.
#[derive(Debug, Default)]
pub struct Ledger {
    /// The boards that an fsync waits for.
    pub need: FsyncNeed,
    /// The board that gets the log, and for which nothing waits (rule `follower-delays-nothing`).
    #[doc(hidden)]
    pub follower: Option<NodeId>,
    /// The free space on the disk of the log, when the open segment was new.
    pub free_bytes: u64,
    /// None while no file server is connected.
    server: Option<Server>,
    /// The boards with an open stream, and the position up to which each can reproduce the folder.
    pub receipts: BTreeMap<NodeId, Position>,
    /// The position up to which each of these boards has written the log, perhaps without a sync.
    written: BTreeMap<NodeId, Position>,
    /// When the receipt or the written position of each of these boards has advanced last.
    advanced: BTreeMap<NodeId, Time>,
    /// When the capture or the transfer of the next state for each of these boards has advanced last.
    state_advanced: BTreeMap<NodeId, Time>,
    /// The newest state that a board can fetch.
    captured: CheckpointId,
    /// The boards whose stream has reached a position at which the log does not continue.
    stuck: BTreeMap<NodeId, Position>,
}

/// A report of the file server. Each one is complete, so only the newest matters.
#[derive(Clone, Copy, Debug, Default)]
pub struct Progress {
    /// Where the log ends.
    pub end: LogEnd,
    /// The sequence number of the newest fsync, from 1. All changes before that fsync are logged before `end`.
    pub ticket: u64,
    /// All fsyncs up to this sequence number are answered, or have failed.
    pub answered: u64,
    /// How many changes the file server has made.
    pub changes: u64,
}

/// The end of a log, and whether it can be sent.
#[derive(Clone, Copy, Debug, Default)]
pub enum LogEnd {
    /// Changes are not logged until the next state.
    #[default]
    Broken,
    /// The segment can be sent up to here.
    Sendable(Position),
    /// The segment ends here, and bulk data is left out of it.
    Bypassed(Position),
    /// This segment is too long, or follows no state.
    Unsendable(CheckpointId),
}

/// What the node was told last.
#[derive(Debug, Default)]
pub struct Reported {
    report: LogReport,
    due_bypass: Option<CheckpointId>,
}

#[derive(Debug, Default)]
struct Server {
    /// None while the log is broken.
    end: Option<Position>,
    /// The newest state at which the log began a new segment (a "cut").
    cut: CheckpointId,
    /// When that cut was seen.
    cut_at: Time,
    /// The server's count of changes, at that cut and now.
    changes: Range<u64>,
    /// The newest segment that cannot be sent to its end, because it is too long.
    full: Option<CheckpointId>,
    /// The newest bypass.
    bypass: Option<Bypass>,
    /// The sequence number of the newest fsync that was seen.
    ticket: u64,
    /// All logged changes that an fsync has covered are before this position.
    covered: Option<Position>,
    /// The same for the fsyncs that are answered.
    answered: Option<Position>,
    waiting: VecDeque<Waiting>,
    /// Ends of the log that some board lacks, each with the time of its oldest change.
    unconfirmed: VecDeque<(Position, Time)>,
    /// The times of the changes before this position are unknown. A follower that was away may lack them.
    undated: Option<Position>,
}

/// Bulk data is left out of the rest of a segment. No receipt can pass it, except that for a later state.
#[derive(Clone, Copy, Debug)]
struct Bypass {
    /// The segment can be sent up to here.
    from: Position,
    since: Time,
}

/// All fsyncs up to `ticket`.
#[derive(Debug)]
struct Waiting {
    ticket: u64,
    /// The log position that these fsyncs need. None: the changes are in no log, so the next state must contain them.
    at: Option<Position>,
    since: Time,
}

impl Ledger {
    /// Handles a progress report of the file server.
    pub fn on_progress(&mut self, progress: &Progress, now: Time) {
        let first = || Server { ticket: progress.answered, ..Server::default() };
        let server = self.server.get_or_insert_with(first);

        let end = match progress.end {
            LogEnd::Broken => None,
            LogEnd::Sendable(end) => Some(end),
            LogEnd::Bypassed(end) => {
                server.on_bypass(end.state, now);
                Some(end)
            }
            LogEnd::Unsendable(segment) => {
                server.full = (segment == server.cut).then_some(segment).or(server.full);
                None
            }
        };

        if let Some(end) = end {
            server.on_logged(end, progress.changes, now);
        }
        server.end = end;
        if progress.ticket > server.ticket {
            server.on_fsync(progress.ticket, now);
        }

        // The server itself answers an fsync that has failed, or whose receipt has come on the direct link.
        let ended = server.waiting.partition_point(|fsync| fsync.ticket <= progress.answered);
        let newest = server.waiting.drain(..ended).filter_map(|fsync| fsync.at).max();
        server.answered = server.answered.max(newest);
    }

    /// The file server has ended, and its fsyncs with it.
    pub fn on_server_end(&mut self) {
        self.server = None;
    }

    /// A board has sent a receipt. None: its stream has ended.
    pub fn on_receipt(&mut self, from: NodeId, receipt: Option<Position>, now: Time) {
        let Some(receipt) = receipt else {
            self.receipts.remove(&from);
            self.written.remove(&from);
            self.advanced.remove(&from);
            self.state_advanced.remove(&from);
            return self.set_stuck(from, None);
        };

        let before = self.receipts.insert(from, receipt);
        if before.is_some_and(|before| before < receipt) {
            self.advanced.insert(from, now);
        }

        if let (Some(server), Some(least)) = (&mut self.server, self.receipts.values().min()) {
            let confirmed = server.unconfirmed.partition_point(|(end, _)| end <= least);
            let newest = server.unconfirmed.drain(..confirmed).next_back();
            server.undated = server.undated.max(newest.map(|(end, _)| end));
        }
    }

    /// A board with a receipt has written the log up to `end`. A takeover finds that, unless the board loses power first.
    /// So it counts for the lag, but answers no fsync.
    #[doc(hidden)]
    pub fn on_written(&mut self, from: NodeId, end: Position, now: Time) {
        if self.written_by(&from).is_some_and(|before| before < end) {
            self.written.insert(from, end);
            self.advanced.insert(from, now);
        }
    }

    /// How far a board has the log, with or without a sync.
    #[doc(hidden)]
    pub fn written_by(&self, board: &NodeId) -> Option<Position> {
        self.receipts.get(board).max(self.written.get(board)).copied()
    }

    /// The targets must sync the log up to here at once. They may delay the sync of later records.
    #[doc(hidden)]
    pub fn covered_by_fsyncs(&self) -> Option<Position> {
        self.server.as_ref()?.covered
    }

    /// A capture has advanced, or has `completed` a state. That explains no wait for a board with a state to fetch.
    pub fn on_capture(&mut self, completed: Option<CheckpointId>, now: Time) {
        let idle = self.receipts.iter().filter(|(_, has)| has.state >= self.captured);
        self.state_advanced.extend(idle.map(|(board, _)| (*board, now)));
        self.captured = completed.unwrap_or(self.captured);
    }

    /// A transfer to this board has advanced.
    pub fn on_sending(&mut self, to: NodeId, now: Time) {
        if self.receipts.contains_key(&to) {
            self.state_advanced.insert(to, now);
        }
    }

    /// Gives each board that must still join its lag to join. The lag of a ready standby or a follower, and any lag with local fsyncs,
    /// stays true: it tells what a takeover loses.
    pub fn adjust_lags(&self, instance: &Instance, report: &mut LogReport, node: &Node, now: Time) {
        // A service that keeps running in isolation has local fsyncs.
        let order = node.ordered(instance).map(|(spec, _)| spec);
        let order = order.filter(|spec| spec.on_isolation != OnIsolation::KeepRunning);
        let fsync = order.and_then(|spec| spec.later.log);
        let row = node.directory().newest().and_then(|newest| newest.table.row(instance));
        let (Some(Fsync::Standby | Fsync::Strict), Some(row)) = (fsync, row) else { return };

        report.behind = List::capped(report.behind.iter().map(|&(board, ms)| {
            let is_ready = row.ready && row.standby == Some(board);
            let stays_true = is_ready || self.is_follower(&board);
            (board, if stays_true { ms } else { self.lag_to_join(&board, ms, now) })
        }));
    }

    /// The lag that decides whether a board may join. During an upload, the true lag never falls below the time for one
    /// state. So a board that keeps up state by state counts as close.
    fn lag_to_join(&self, board: &NodeId, lag_ms: u32, now: Time) -> u32 {
        let keeps_up = self.is_behind_bypass(board)
            && lag_ms <= KEEP_UP_LAG_MS_MAX
            && self.last_progress(board).is_some_and(|at| now.since(at) <= PROGRESS_GRACE);
        if keeps_up { lag_ms.min(CLOSE_LAG_MS) } else { lag_ms }
    }

    /// The position at which the log does not continue for a board, so that it needs a newer state.
    pub fn set_stuck(&mut self, board: NodeId, at: Option<Position>) {
        match at {
            Some(at) => self.stuck.insert(board, at),
            None => self.stuck.remove(&board),
        };
    }

    /// Removes the fsyncs that every needed board has, and returns the newest ticket among them.
    pub fn take_answer(&mut self) -> Option<u64> {
        let Self { need, server, receipts, .. } = self;
        let Server { waiting, cut, answered, .. } = server.as_mut()?;

        // A state that was made without a cut says nothing about the log.
        let receipt = |board: &NodeId| receipts.get(board).filter(|has| has.state <= *cut);
        let has_reached = |board, at| receipt(board).is_some_and(|has| *has >= at);
        let is_safe = |fsync: &&Waiting| match (&*need, fsync.at) {
            (FsyncNeed::Nobody, _) => true,
            (FsyncNeed::Boards(boards), Some(at)) => {
                boards.iter().all(|board| has_reached(board, at))
            }
            (FsyncNeed::Boards(_), None) | (FsyncNeed::Wait, _) => false,
        };

        let count = waiting.iter().take_while(is_safe).count();
        let mut newest = None;
        for fsync in waiting.drain(..count) {
            *answered = fsync.at.max(*answered);
            newest = Some(fsync.ticket);
        }
        newest
    }

    /// The board whose receipts the file server may take itself. Close its link before a change of this value takes effect
    /// (rule `direct-only-to-the-sole-need`).
    #[doc(hidden)]
    pub fn direct_target(&self) -> Option<NodeId> {
        let FsyncNeed::Boards(boards) = &self.need else { return None };
        let [board] = boards[..] else { return None };
        (self.has_server() && self.receipts.contains_key(&board)).then_some(board)
    }

    /// Whether a file server is connected.
    pub fn has_server(&self) -> bool {
        self.server.is_some()
    }

    /// The end of the log. None while it is broken.
    pub fn end(&self) -> Option<Position> {
        self.server.as_ref()?.end
    }

    /// The position up to which the streams may send.
    pub fn sendable_end(&self) -> Option<Position> {
        self.open_bypass().map(|bypass| bypass.from).or(self.end())
    }

    /// Whether the open segment has a bypass.
    pub fn is_bypassed(&self) -> bool {
        self.open_bypass().is_some()
    }

    /// The open segment, if it has a bypass whose state must be captured now.
    pub fn due_bypass(&self, now: Time) -> Option<CheckpointId> {
        let Bypass { from, since } = self.open_bypass()?;
        let newest = self.server.as_ref()?.waiting.back();
        let is_awaited = newest.is_some_and(|fsync| fsync.at > Some(from));
        (is_awaited || now.since(since) >= BYPASS_DELAY).then_some(from.state)
    }

    fn open_bypass(&self) -> Option<Bypass> {
        let open = self.end()?.state;
        self.server.as_ref()?.bypass.filter(|bypass| bypass.from.state == open)
    }

    /// The oldest segment that one of these boards may ask for. None if that is unknown.
    pub fn oldest_needed(&self, targets: &[NodeId]) -> Option<CheckpointId> {
        let mut receipts = self.awaited_receipts(targets);
        receipts.try_fold(self.end()?.state, |oldest, receipt| Some(oldest.min(receipt?.state)))
    }

    /// None of these boards asks for records before this position. None if that is unknown.
    #[doc(hidden)]
    pub fn confirmed_by(&self, targets: &[NodeId]) -> Option<Position> {
        // A state that was made without a cut says nothing about the log.
        self.awaited_receipts(targets).min().flatten().min(self.end())
    }

    /// No records are kept for a follower without a stream. It continues from a newer state.
    fn awaited_receipts(&self, targets: &[NodeId]) -> impl Iterator<Item = Option<Position>> {
        let receipts = targets.iter().map(|board| (board, self.receipts.get(board).copied()));
        let awaited = receipts.filter(|(board, has)| has.is_some() || !self.is_follower(board));
        awaited.map(|(_, has)| has)
    }

    fn is_follower(&self, board: &NodeId) -> bool {
        self.follower == Some(*board)
    }

    /// Whether the log continues for a board only after a new state. Records that all targets had confirmed are freed. A
    /// new target lacks them, as does one with a damaged log.
    fn lacks_state(&self, server: &Server, board: &NodeId) -> bool {
        let is_ahead = self.receipts.get(board).is_some_and(|has| has.state > server.cut);
        let lacks_open_segment = self.stuck.get(board).is_some_and(|at| at.state == server.cut);
        is_ahead || (lacks_open_segment && !self.is_behind_bypass(board))
    }

    /// Whether the follower needs a new state, and the open segment is too young for that. A link that fails again and
    /// again must not cause a capture each time. The report then changes without an event.
    #[doc(hidden)]
    pub fn follower_waits_for_age(&self, now: Time) -> bool {
        self.server.as_ref().zip(self.follower).is_some_and(|(server, follower)| {
            self.lacks_state(server, &follower) && now.since(server.cut_at) < SEGMENT_AGE_MIN
        })
    }

    /// The report for the node.
    pub fn report(&self, now: Time) -> LogReport {
        let Some(server) = &self.server else { return LogReport::default() };

        let is_ahead = |has: &Position| has.state > server.cut;
        let follows = |(board, has): &(&NodeId, &Position)| {
            server.end.is_some() && !self.is_stuck(server, board, **has, now) && !is_ahead(has)
        };
        // The list has two places. While both are taken by targets, the states tell the lag of the follower.
        let mut following = Vec::from_iter(self.receipts.iter().filter(follows));
        following.sort_by_key(|(board, _)| self.is_follower(board));
        let lags = following.iter().map(|(board, _)| (**board, self.lag_ms(server, board, now)));
        let behind = List::capped(lags);

        let must_wait =
            |board: &NodeId| self.is_follower(board) && self.follower_waits_for_age(now);
        let mut boards = self.receipts.keys().chain(self.stuck.keys());

        // Only a new state continues a broken log, and it bounds the replay at a takeover.
        let wants_state = server.end.is_none_or(|end| self.is_long(end, now))
            || server.changes.end.saturating_sub(server.changes.start) > SEGMENT_CHANGES
            || self.due_bypass(now).is_some()
            || boards.any(|board| self.lacks_state(server, board) && !must_wait(board));

        let stalled_since = server.waiting.front().map(|fsync| self.stalled_since(fsync, now));
        let waits_ms = stalled_since.map_or(0, |since| age_ms(since, now));
        LogReport { wants_state, waits_ms, behind, off: false }
    }

    /// The age of the oldest change that a board lacks. `u32::MAX`: it is unknown.
    fn lag_ms(&self, server: &Server, board: &NodeId, now: Time) -> u32 {
        // A small lag tells the node that a board has the fsyncs which did not wait for it. So records without a sync count
        // only if the receipt covers all answered fsyncs.
        let receipt = self.receipts.get(board).copied();
        let has = self.written_by(board).filter(|_| receipt >= server.answered).or(receipt);

        let is_dated = |has: &Position| Some(*has) >= server.undated || !self.is_follower(board);
        has.filter(is_dated).map_or(u32::MAX, |has| server.lag_ms(has, now))
    }

    /// Whether a board has dropped out of the log. The state after a bypass counts as a part of the log, unless it does
    /// not come: the node must then find out which board is at fault.
    fn is_stuck(&self, server: &Server, board: &NodeId, has: Position, now: Time) -> bool {
        if !self.is_behind_bypass(board) {
            return self.stuck.get(board).is_some_and(|at| has <= *at);
        }
        let Some(oldest) = server.waiting.front() else { return false };
        now.since(oldest.since) >= SLOW_WAIT_MAX || now > self.grace_end(board, oldest)
    }

    /// Whether the board still lacks the state after the newest bypass.
    fn is_behind_bypass(&self, board: &NodeId) -> bool {
        let bypass = self.server.as_ref().and_then(|server| server.bypass);
        let receipt = self.receipts.get(board);
        bypass.zip(receipt).is_some_and(|(bypass, has)| has.state <= bypass.from.state)
    }

    fn last_progress(&self, board: &NodeId) -> Option<Time> {
        self.advanced.get(board).max(self.state_advanced.get(board)).copied()
    }

    /// From when on the wait of an fsync for a board behind a bypass is a stall.
    fn grace_end(&self, board: &NodeId, fsync: &Waiting) -> Time {
        self.last_progress(board).map_or(fsync.since, |at| at.max(fsync.since)) + PROGRESS_GRACE
    }

    /// Whether the open segment is long enough for a new state. During a burst, the state waits for the boards that lag.
    fn is_long(&self, end: Position, now: Time) -> bool {
        let lags = |has: &Position| has.state < end.state || has.offset + LAG_BYTES < end.offset;
        let burst = BURST_BYTES_MAX.min(self.free_bytes / BURST_DISK_DIVISOR);
        let mut targets = self.receipts.iter().filter(|(board, _)| !self.is_follower(board));
        let may_wait = self.waits_for_age(now) || targets.any(|(_, has)| lags(has));
        end.offset > SEGMENT_BYTES && (end.offset > burst || !may_wait)
    }

    /// Whether the open segment is long, but too young for a new state. The report then changes without an event.
    #[doc(hidden)]
    pub fn waits_for_age(&self, now: Time) -> bool {
        let Some(Server { end: Some(end), cut_at, .. }) = &self.server else { return false };
        (SEGMENT_BYTES..=YOUNG_BYTES_MAX).contains(&end.offset)
            && now.since(*cut_at) < SEGMENT_AGE_MIN
    }

    /// Since when an fsync has made no progress. The node replaces a standby based on this time, and a standby that is
    /// working through a burst must stay.
    fn stalled_since(&self, fsync: &Waiting, now: Time) -> Time {
        let FsyncNeed::Boards(boards) = &self.need else { return fsync.since };
        let lacks =
            |board: &&NodeId| fsync.at.is_none_or(|at| self.receipts.get(board) < Some(&at));
        let full = self.server.as_ref().and_then(|server| server.full);
        let advanced = |board: &NodeId| match self.receipts.get(board)? {
            // The burst is not in the log. Its state comes in one piece, without receipts.
            has if Some(has.state) <= full => Some(now),
            _ if self.is_behind_bypass(board) => Some(now.min(self.grace_end(board, fsync))),
            _ => self.advanced.get(board).copied(),
        };

        // The board that has waited longest decides. `None` sorts first: that board has made no progress at all.
        let slowest = boards.iter().filter(lacks).map(advanced).min().flatten();
        let advanced = slowest.filter(|_| now.since(fsync.since) < SLOW_WAIT_MAX);
        advanced.map_or(fsync.since, |at| fsync.since.max(at))
    }
}

impl Reported {
    /// The reports to send. The node captures at once only when `wants_state` turns true, so each bypass ends the
    /// request before it.
    pub fn advance(
        &mut self,
        report: LogReport,
        due_bypass: Option<CheckpointId>,
    ) -> Vec<LogReport> {
        let before = std::mem::replace(self, Self { report: report.clone(), due_bypass });
        if before.report.wants_state && due_bypass.is_some() && due_bypass != before.due_bypass {
            return vec![LogReport { wants_state: false, ..report.clone() }, report];
        }
        if report == before.report { Vec::new() } else { vec![report] }
    }
}

impl Position {
    /// The state that the position follows, and the offset in the log after it.
    #[doc(hidden)]
    pub fn parts(self) -> (CheckpointId, u64) {
        (self.state, self.offset)
    }
}

impl Server {
    /// The log ends at `end` now, after this many changes. Call it before `self.end` advances.
    fn on_logged(&mut self, end: Position, changes: u64, now: Time) {
        let is_new_segment = core::mem::replace(&mut self.cut, end.state) != end.state;
        let at_cut = if is_new_segment { changes } else { self.changes.start };
        self.changes = at_cut..changes;
        if is_new_segment {
            self.cut_at = now;
        }

        if self.covered.is_none() {
            // An earlier agent may have answered fsyncs up to here.
            (self.covered, self.answered, self.undated) = (Some(end), Some(end), Some(end));
        }

        // The changes that were in no log are in the state at which this segment begins.
        let unlogged = self.waiting.iter_mut().rev().take_while(|fsync| fsync.at.is_none());
        unlogged.for_each(|fsync| fsync.at = Some(Position::new(end.state, 0)));

        if self.end != Some(end) {
            self.track_unconfirmed(end, now);
        }
    }

    /// The fsyncs up to `ticket` wait for the present end of the log.
    fn on_fsync(&mut self, ticket: u64, now: Time) {
        self.ticket = ticket;
        self.covered = self.covered.max(self.end);

        // In a full list, they are merged with the newest entry, which keeps its age.
        let merged = if self.waiting.len() >= ENTRIES_MAX { self.waiting.pop_back() } else { None };
        let since = merged.map_or(now, |fsync| fsync.since);
        self.waiting.push_back(Waiting { ticket, at: self.end, since });
    }

    /// The age of the oldest change that a board with this receipt lacks.
    fn lag_ms(&self, has: Position, now: Time) -> u32 {
        let oldest = self.unconfirmed.iter().find(|(end, _)| *end > has);
        let unknown = if Some(has) < self.end { u32::MAX } else { 0 };
        oldest.map_or(unknown, |(_, since)| age_ms(*since, now))
    }

    /// Call it before `end` advances.
    fn on_bypass(&mut self, segment: CheckpointId, now: Time) {
        if self.bypass.is_none_or(|bypass| bypass.from.state != segment) {
            let from =
                self.end.filter(|end| end.state == segment).unwrap_or(Position::new(segment, 0));
            self.bypass = Some(Bypass { from, since: now });
        }
    }

    /// Remembers when the log has reached `end`.
    fn track_unconfirmed(&mut self, end: Position, now: Time) {
        let is_full = self.unconfirmed.len() >= ENTRIES_MAX;
        match self.unconfirmed.back_mut() {
            Some((last, since)) if now.since(*since) < AGE_STEP => *last = end,
            _ => {
                // The second oldest entry is dropped, so the oldest one keeps its age.
                if is_full && let Some((second, _)) = self.unconfirmed.remove(1) {
                    self.unconfirmed[0].0 = second;
                }
                self.unconfirmed.push_back((end, now));
            }
        }
    }
}

/// An age for a report. It is at least 1, because 0 means "none".
fn age_ms(since: Time, now: Time) -> u32 {
    millis(now.since(since)).max(1)
}
