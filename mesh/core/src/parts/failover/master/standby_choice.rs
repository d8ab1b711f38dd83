//! The master's choice of a standby, and its memory of boards that were unusable as one.

use core::time::Duration;
use std::collections::BTreeSet;

use crate::base::id::NodeId;
use crate::parts::call_context::CallContext;
use crate::parts::failover::{
    AuthoritySnapshot, Failover, FutureStandby, Notice, SkipReason, SkippedBoard,
};
use crate::policy::placement::{Placer, voters_support};
use crate::policy::protection::Gap;
use crate::policy::sites::are_apart;
use crate::state::table::Row;
use crate::wire::WIRE_COPIES_STOPPED;

/// How long a board that was unusable as a standby is tried last.
pub(in crate::parts::failover) const SKIPPED_FOR: Duration = Duration::from_secs(300);
/// Replaces `SKIPPED_FOR` if the present standby cannot start the instance.
pub(in crate::parts::failover) const SKIPPED_FOR_UNABLE: Duration = Duration::from_secs(30);
/// The backoff for a board that reports for the first time that it cannot start the instance. An application reports
/// this before it ends, and may be back soon.
pub(in crate::parts::failover) const UNABLE_FIRST: Duration = Duration::from_secs(5);
/// The backoff for a board that reports this again. Doubled each time, up to `UNABLE_FOR_MAX`.
pub(in crate::parts::failover) const UNABLE_FOR: Duration = Duration::from_secs(60);
/// The limit for `UNABLE_FOR`.
pub(in crate::parts::failover) const UNABLE_FOR_MAX: Duration = Duration::from_secs(1800);
/// A board must be up for this long before a standby that works moves to it.
const STEADY_AFTER: Duration = Duration::from_secs(30);
/// How many unusable boards are remembered for one instance.
pub(super) const SKIPPED_MAX: usize = 32;

impl Failover {
    /// The placement table rows that this master has decided on, and that are not committed yet. They take capacity,
    /// too.
    pub(in crate::parts::failover) fn pending(&self, snapshot: &AuthoritySnapshot) -> Vec<Row> {
        let unsent = self.notices.iter().flat_map(|notice| match notice {
            Notice::Change(change) => change.what.rows(),
            _ => Vec::new(),
        });
        // All changes are based on the committed table, so only the first change of a row will succeed.
        let mut seen = BTreeSet::new();
        let rows = snapshot.pending.iter().chain(unsent.filter_map(|(.., row)| row));
        rows.filter(|row| seen.insert(row.instance())).cloned().collect()
    }

    /// Chooses a standby for this row. A board that was unusable is still better than none.
    pub(in crate::parts::failover) fn choose(
        &self,
        ctx: &CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        row: &Row,
    ) -> Option<NodeId> {
        self.choose_in(ctx, snapshot, &mut placer(ctx, &self.pending(snapshot))?, row)
    }

    fn choose_in(
        &self,
        ctx: &CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        placer: &mut Placer<'_>,
        row: &Row,
    ) -> Option<NodeId> {
        let untried = self.to_skip(ctx, snapshot, row, |_| true);
        untried
            .and_then(|without| choose_without(ctx, placer, &without, row))
            .or_else(|| choose_without(ctx, placer, &snapshot.suspected, row))
    }

    /// Chooses a board that has not failed as a standby recently, and that the caller's `fit` accepts.
    pub(in crate::parts::failover) fn choose_untried(
        &self,
        ctx: &CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        row: &Row,
        fit: impl Fn(&NodeId) -> bool,
    ) -> Option<NodeId> {
        let without = self.to_skip(ctx, snapshot, row, fit)?;
        choose_without(ctx, &mut placer(ctx, &self.pending(snapshot))?, &without, row)
    }

    /// The boards to skip. None: all boards are to be skipped.
    fn to_skip(
        &self,
        ctx: &CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        row: &Row,
        fit: impl Fn(&NodeId) -> bool,
    ) -> Option<BTreeSet<NodeId>> {
        let skipped_boards = self.skipped_now(ctx, row);
        if skipped_boards.len() >= SKIPPED_MAX {
            // Other boards may have been tried too, but are not remembered. Each try copies the whole state.
            return None;
        }
        let unfit = ctx.members.up().map(|(node, _)| *node).filter(|node| !fit(node));
        Some(snapshot.suspected.iter().copied().chain(skipped_boards).chain(unfit).collect())
    }

    /// The boards that were unusable for this row lately.
    pub(super) fn skipped_now(&self, ctx: &CallContext<'_>, row: &Row) -> Vec<NodeId> {
        let now = ctx.now;
        let is_skipped = |node: &NodeId, skip: &SkippedBoard| match skip.why {
            SkipReason::Unable | SkipReason::Failed => now < skip.until,
            // The board was declared down since, and is back: its fault may be gone.
            SkipReason::Silent if ctx.members.get(node).is_some_and(|m| m.since > skip.began()) => {
                false
            }
            SkipReason::Silent if row.able == Some(false) => {
                now < skip.began() + SKIPPED_FOR_UNABLE
            }
            SkipReason::Silent => now < skip.until,
        };
        let skipped_boards = self.skipped_boards.get(&row.instance()).into_iter().flatten();
        skipped_boards
            .filter(|(node, skip)| is_skipped(node, skip))
            .map(|(node, _)| *node)
            .collect()
    }

    /// Makes a board the first standby of a row. If the row has a standby, the board becomes its optional replacement.
    pub(super) fn name_standby(&mut self, ctx: &CallContext<'_>, row: &Row, node: NodeId) -> Row {
        let changed = if row.standby.is_some() {
            self.future_standbys
                .insert(row.instance(), FutureStandby { node, optional: true, able: None });
            Row { fill: Some(node), ..row.clone() }
        } else {
            let needs_claim = ctx.specs.get(&row.spec).is_none_or(|spec| spec.may_run_alone());
            Row { standby: Some(node), ready: !needs_claim, ..row.clone() }
        };
        self.change(row, Some(changed.clone()));
        changed
    }

    /// As master: finds a standby for every row without one.
    pub(super) fn find_first_standbys(
        &mut self,
        ctx: &CallContext<'_>,
        snapshot: &AuthoritySnapshot,
    ) {
        let lacks = |row: &&Row| row.standby.is_none() && ctx.wants_standby(row);
        let mut lacking = free_rows(ctx, snapshot).filter(lacks).peekable();
        let Some(mut placer) = lacking.peek().and_then(|_| placer(ctx, &self.pending(snapshot)))
        else {
            return;
        };
        for row in lacking {
            if let Some(standby) = self.choose_in(ctx, snapshot, &mut placer, row) {
                placer.put(self.name_standby(ctx, row, standby));
            }
        }
    }

    /// As master: replaces standbys that cannot start their instance, or may not read its data. It also replaces this board itself as a standby, unless the
    /// voters could extend the lease after its death.
    pub(super) fn find_better_standbys(
        &mut self,
        ctx: &CallContext<'_>,
        snapshot: &AuthoritySnapshot,
    ) {
        let Some(table) = ctx.directory.newest().map(|newest| &newest.table) else { return };
        let badly_placed = |row: &&Row| {
            let here = row.standby == Some(ctx.me.id())
                && row.ready
                && !row.retiring
                && !voters_support(ctx.members, table, &row.active)
                // If the active is about to hand over, the handover comes first.
                && !table.is_draining_or_leaving(&row.active);
            let gap = ctx.protection().of(row).err();
            // A drill that fails on a fitting processor would probably fail on each board in turn.
            let is_unfit = match gap {
                Some(Gap::DrillFailed(standby)) => !ctx.protection().has_same_format(row, &standby),
                gap => matches!(gap, Some(Gap::Unable(_) | Gap::OtherFormat(_))),
            };
            !row.lost && (here || is_unfit)
        };
        for row in free_rows(ctx, snapshot).filter(badly_placed) {
            let fit = |node: &NodeId| {
                row.able == Some(false)
                    || is_steady(ctx, node) && ctx.protection().reads_data(row, node)
            };
            if let Some(node) = self.choose_untried(ctx, snapshot, row, fit) {
                self.name_standby(ctx, row, node);
            }
        }
    }

    /// As master: an instance with a follower gets a standby at the site of its active again, once a board there is steady.
    pub(super) fn bring_standbys_home(
        &mut self,
        ctx: &CallContext<'_>,
        snapshot: &AuthoritySnapshot,
    ) {
        // A move may have chosen the far board on purpose, as its next active.
        let Some(table) = ctx.table().filter(|_| !self.order_queue.moves_something()) else {
            return;
        };
        for row in free_rows(ctx, snapshot).filter(|row| row.ready && !row.lost) {
            let is_far = |node: &NodeId| are_apart(ctx.members, [&row.active, node]);
            let spec = ctx.specs.get(&row.spec).filter(|it| it.wants_follower());
            let Some(spec) = spec.filter(|_| row.standby.is_some_and(|it| is_far(&it))) else {
                continue;
            };
            let stays = ctx.members.works(&row.active)
                && !table.is_draining_or_leaving(&row.active)
                && !self.repairs.moves(&row.service);
            let fit = |node: &NodeId| {
                !is_far(node) && is_steady(ctx, node) && ctx.protection().reads_data(row, node)
            };
            let has_capacity = |node: &NodeId| {
                placer(ctx, &self.pending(snapshot)).is_some_and(|mut placer| {
                    placer.without(&row.instance(), |it| it.can_stand_by((row, spec), node))
                })
            };
            let home = stays.then(|| self.choose_untried(ctx, snapshot, row, fit)).flatten();
            if let Some(node) = home.filter(has_capacity) {
                self.name_standby(ctx, row, node);
            }
        }
    }

    /// As master: replaces each sick standby for which there is a better board (rule `sick-board-gets-no-work`).
    pub(super) fn replace_sick_standbys(
        &mut self,
        ctx: &CallContext<'_>,
        snapshot: &AuthoritySnapshot,
    ) {
        // An active with a fault fills no other board, and may need its standby at once.
        let can_fill = |row: &&Row| !row.lost && ctx.members.works(&row.active);
        for row in free_rows(ctx, snapshot).filter(can_fill) {
            let Some(standby) = row.standby.filter(|it| ctx.members.is_sick(it)) else { continue };
            // A recovering standby gets ready first, so that it protects the service during its replacement.
            let is_better = |node: &NodeId| {
                ctx.members.fault(&standby).is_some()
                    || row.ready
                        && !ctx.members.is_sick(node)
                        && ctx.protection().reads_data(row, node)
            };
            if let Some(node) = self.choose_untried(ctx, snapshot, row, is_better) {
                self.name_standby(ctx, row, node);
            }
        }
    }

    /// As master: replaces one standby that does not meet the conditions of its service, or that could not run all that it would
    /// take over. Returns whether it has.
    pub(super) fn repair_standby(
        &mut self,
        ctx: &CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        fit: impl Fn(&NodeId) -> bool,
    ) -> bool {
        let Some(mut placer) = placer(ctx, &self.pending(snapshot)) else { return false };
        for row in
            free_rows(ctx, snapshot).filter(|row| row.ready && ctx.members.is_up(&row.active))
        {
            let (Some(standby), Some(spec)) = (row.standby, ctx.specs.get(&row.spec)) else {
                continue;
            };
            let is_fit = placer.is_fit(spec, &standby);
            if is_fit && (row.retiring || !placer.overbooks(row, &standby)) {
                continue;
            }
            let is_better =
                |node: &NodeId| fit(node) && (!is_fit || ctx.protection().reads_data(row, node));
            let without = self.to_skip(ctx, snapshot, row, is_better);
            let chosen =
                without.and_then(|without| choose_without(ctx, &mut placer, &without, row));
            // A board that was only a last resort lacks capacity, and would be replaced again.
            let has_capacity = |node: &NodeId| {
                placer.without(&row.instance(), |it| it.can_stand_by((row, spec), node))
            };
            if let Some(node) = chosen.filter(has_capacity) {
                self.name_standby(ctx, row, node);
                return true;
            }
        }
        false
    }

    /// Skips a board that was unusable as a standby. A board that died, is sick, is drained or leaves is not
    /// skipped: when it is back, it is as good as any other.
    pub(super) fn skip_if_unusable(
        &mut self,
        ctx: &CallContext<'_>,
        row: &Row,
        node: Option<NodeId>,
    ) {
        let table = ctx.directory.newest().map(|newest| &newest.table);
        let useless = |node: &NodeId| {
            let is_draining_or_leaving =
                table.is_some_and(|table| table.is_draining_or_leaving(node));
            ctx.members.is_up(node) && !is_draining_or_leaving && !ctx.members.is_sick(node)
        };
        if let Some(node) = node.filter(useless) {
            self.skip_board(ctx, row, node, (SKIPPED_FOR, SkipReason::Silent));
        }
    }

    /// Makes the master try other boards first for a while.
    pub(in crate::parts::failover) fn skip_board(
        &mut self,
        ctx: &CallContext<'_>,
        row: &Row,
        node: NodeId,
        (duration, why): (Duration, SkipReason),
    ) {
        let skipped = self.skipped_boards.entry(row.instance()).or_default();
        // Entries are kept after they expire, because the length of the next backoff depends on them.
        skipped.retain(|_, skip| ctx.now < skip.until + UNABLE_FOR_MAX);
        if skipped.len() >= SKIPPED_MAX && !skipped.contains_key(&node) {
            // An expired entry is evicted. Otherwise this board would be tried again at once.
            let expired =
                skipped.iter().find(|(_, skip)| skip.until <= ctx.now).map(|(node, _)| *node);
            expired.and_then(|expired| skipped.remove(&expired));
        }
        if skipped.len() < SKIPPED_MAX || skipped.contains_key(&node) {
            let known = skipped.get(&node).filter(|skip| ctx.now < skip.until);
            let until = known.map_or(ctx.now, |skip| skip.until).max(ctx.now + duration);
            let why = known.map_or(why, |skip| skip.why.max(why));
            skipped.insert(node, SkippedBoard { until, duration, why });
        }
    }

    /// Skips a board for longer each time: it will most likely fail again, and every try changes the
    /// table.
    pub(super) fn skip_with_backoff(
        &mut self,
        ctx: &CallContext<'_>,
        row: &Row,
        node: NodeId,
        why: SkipReason,
    ) {
        let skipped = self.skipped_boards.get(&row.instance());
        let before = skipped.and_then(|skipped| skipped.get(&node)).filter(|skip| skip.why == why);
        let duration = match before {
            None if why == SkipReason::Unable => UNABLE_FIRST,
            None => UNABLE_FOR,
            Some(before) => (before.duration * 2).clamp(UNABLE_FOR, UNABLE_FOR_MAX),
        };
        self.skip_board(ctx, row, node, (duration, why));
    }
}

/// A board that has just come back may go again. It is not worth moving a standby there that is only badly placed.
fn is_steady(ctx: &CallContext<'_>, node: &NodeId) -> bool {
    let member = ctx.members.get(node);
    member.is_some_and(|member| ctx.now.since(member.since) >= STEADY_AFTER)
        && !ctx.members.is_sick(node)
}

/// A view of the mesh as it will be when the `pending` rows are committed.
pub(in crate::parts::failover) fn placer<'a>(
    ctx: &'a CallContext<'_>,
    pending: &[Row],
) -> Option<Placer<'a>> {
    let mut placer = Placer::of(ctx.members, ctx.specs, ctx.directory)?;
    pending.iter().for_each(|row| placer.put(row.clone()));
    Some(placer)
}

/// The rows whose active can fill a standby, and for which no change of the row or of the standby is in progress.
fn free_rows<'a>(
    ctx: &'a CallContext<'_>,
    snapshot: &'a AuthoritySnapshot,
) -> impl Iterator<Item = &'a Row> {
    let rows = ctx.directory.newest().into_iter().flat_map(|newest| &newest.table.rows);
    let is_changing = |row: &Row| {
        !snapshot.changing.is_empty() && snapshot.changing.contains_key(&row.instance())
    };
    let can_fill = |row: &Row| {
        let is_awake = || {
            let rests = ctx.directory.newest().is_some_and(|it| it.table.is_resting(&row.active));
            ctx.members.is_up(&row.active) && !rests
        };
        !row.retiring || !row.removing && is_awake() && ctx.speaks(&row.active, WIRE_COPIES_STOPPED)
    };
    rows.filter(move |row| can_fill(row) && row.fill.is_none() && !is_changing(row))
}

fn choose_without(
    ctx: &CallContext<'_>,
    placer: &mut Placer<'_>,
    without: &BTreeSet<NodeId>,
    row: &Row,
) -> Option<NodeId> {
    let spec = ctx.specs.get(&row.spec).filter(|_| ctx.wants_standby(row))?;
    placer.without(&row.instance(), |placer| placer.standby((row, spec), without).ok())
}
