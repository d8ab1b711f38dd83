//! The master's decisions about the rows of the placement table: on the claims of actives and standbys, and on rows
//! that lack a standby or could have a better one.
//!
//! The master compares a claim with the row that is committed *now*. It answers a claim about an older revision with
//! the newest table.
//!
//! `Row::fill` is the future standby: a board that gets its first copy, and then replaces the standby.

use core::time::Duration;

use crate::base::id::{Epoch, NodeId};
use crate::base::machine::Time;
use crate::parts::call_context::CallContext;
use crate::parts::failover::active::{sole, trial};
use crate::parts::failover::{AuthoritySnapshot, Failover, FutureStandby, Notice, SkipReason};
use crate::state::change::{Change, ChangeOf};
use crate::state::order_id::{OrderId, has_capacity};
use crate::state::power::PowerRecord;
use crate::state::table::{CheckpointId, Generation, Row};
use crate::wire::WIRE_EXTENSIONS;
use crate::wire::failover::{Claim, Claimed};

/// How often a master scans for rows without a standby. It also scans whenever the table changes.
const APPOINT_INTERVAL: Duration = Duration::from_secs(1);
/// The number of a change that no order asked for: no operator waits for the result.
pub(super) const NO_REQUEST: u64 = 0;

impl Failover {
    /// As master: decides about the claim of a board that a row needs a change.
    pub(crate) fn on_claim(
        &mut self,
        ctx: &mut CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        from: NodeId,
        claim: Claim,
    ) {
        // A claim is compared with the committed row, so it is ignored while a change of that row is pending.
        if snapshot.reign.is_none() || snapshot.changing.contains_key(&claim.instance) {
            return;
        }

        let Some(table) = ctx.table() else { return };
        let generation = table.version.generation;
        let Some(row) = table.row(&claim.instance).cloned() else { return };

        // A claim is a fact about one revision of the row. A board that is behind gets the newest table.
        let claimed = (row.generation, claim.epoch, claim.revision);
        if row.age() != claimed {
            if row.age() > claimed && from != ctx.me.id() {
                self.notices.push(Notice::Tell(from));
            }
            return;
        }

        let changed = self.judge_claim(ctx, snapshot, &row, from, claim.claim, generation);
        let Some(changed) = changed.filter(|changed| *changed != row) else { return };

        // If the change completes an order, the table records it, so that the order is not carried out twice.
        let unix = ctx.time.for_orders(ctx.now);
        let can_record = ctx.table().is_some_and(|table| has_capacity(&table.orders, unix));
        let order = self.order_queue.order_behind(&row, &changed).filter(|_| can_record);
        self.change_by(order, &row, Some(changed));
    }

    /// The row as a claim about its present revision would change it. `None`: the claim is refused, it changes
    /// no row, or its change is requested here already.
    fn judge_claim(
        &mut self,
        ctx: &mut CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        row: &Row,
        from: NodeId,
        claim: Claimed,
        generation: Generation,
    ) -> Option<Row> {
        // A new epoch is above the one that it follows, and above all epochs of earlier generations.
        let epoch = row.next_epoch(generation);
        let next = Row { epoch, fill: None, released: false, able: None, ..row.clone() };

        match claim {
            // A lease of an earlier master may still run (rule `heir-inherits-promises`). The board repeats its claim.
            Claimed::Take { .. } | Claimed::Recover(_) if snapshot.inherits => None,
            Claimed::Take { from: base } => {
                let taken = self.judge_take(ctx, snapshot, row, from, base, next)?;
                self.failed_boards.record(row.active, ctx.now);
                Some(taken)
            }
            Claimed::Recover(base) => self.judge_recovery(from, next, base),
            Claimed::Stopped => {
                let has_ended = from == row.active || self.is_unbound(ctx, snapshot, row, from);
                if row.removing && has_ended {
                    self.change(row, None);
                }
                None
            }
            Claimed::Able(able) => self.judge_ability(ctx, snapshot, row, from, able),
            // Only the active makes the claims below.
            _ if row.active != from => {
                ctx.misbehaved(from, "a claim for an instance that it does not run");
                None
            }
            Claimed::Release { to, last } => Some(self.judge_release(ctx, row, next, to, last)),
            Claimed::Revert(old) => trial::revert(ctx, row, next, old),
            Claimed::Restore(base) => Some(row.restored(generation, base)),
            Claimed::NeedStandby if row.fill.is_none() => {
                let next_standby = self.choose(ctx, snapshot, row);
                next_standby.map(|node| Row { fill: Some(node), ..row.clone() })
            }
            Claimed::AbortFill => {
                self.skip_if_unusable(ctx, row, row.fill);
                Some(Row { fill: None, ..row.clone() })
            }
            Claimed::Filled if row.fill.is_some() => Some(self.decide_switch(ctx, row)),
            // The active has given its standby up. That holds even if the reason has gone since.
            Claimed::Filled => Some(Row { standby: None, ready: false, able: None, ..row.clone() }),
            Claimed::Ready => row.standby.map(|_| Row { ready: true, ..row.clone() }),
            Claimed::Unready => {
                // Also if nothing changes: a claim `Ready` for this revision may still be in transit (rule
                // `unready-ends-claims`).
                self.change(row, Some(Row { ready: false, ..row.clone() }));
                None
            }
            // The standby may take over with its newest complete state, ready or not (rule
            // `lost-state-is-told`).
            Claimed::Lost => Some(Row { lost: true, ready: row.standby.is_some(), ..row.clone() }),
            // The standby may hold only the former base.
            Claimed::Begins(base)
                if base > row.base && [row.previous, row.epoch].contains(&base.epoch) =>
            {
                Some(Row { base, ready: false, ..row.clone() })
            }
            Claimed::NeedAnother if row.fill.is_none() => self.judge_need(ctx, snapshot, row),
            Claimed::NeedStandby | Claimed::NeedAnother | Claimed::Begins(_) => None,
        }
    }

    /// Whether no process of an instance can run any more, whatever its active reports. The standby `by` must report
    /// that it has promised nothing, and no promise may bind this master. Without a standby, the master decides alone.
    fn is_unbound(
        &self,
        ctx: &CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        row: &Row,
        by: NodeId,
    ) -> bool {
        let is_second_vote = row.standby.unwrap_or(ctx.me.id()) == by;
        let is_bound = ctx.now < self.promises_end(&row.instance()) || snapshot.inherits;
        // An active that extends its own lease needs no promise (rule `sole-board-runs-on`).
        is_second_vote && !is_bound && !sole::may_be_alone(ctx, row)
    }

    /// The master's vote about a takeover. The claim itself is the vote of the standby.
    fn judge_take(
        &self,
        ctx: &CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        row: &Row,
        from: NodeId,
        base: CheckpointId,
        next: Row,
    ) -> Option<Row> {
        let may_take = row.standby == Some(from) && row.ready && !row.retiring;
        // The active may still run on a lease of this board (rule `votes-decide`).
        let is_promised = ctx.now < self.promises_end(&row.instance());
        if !may_take || is_promised {
            return None;
        }

        // Rule `wake-before-takeover`.
        let power = ctx.table().and_then(|table| table.power_of(&row.active));
        if power.is_some_and(PowerRecord::is_waking) {
            return None;
        }

        // The new active starts with at least the state that it has now. If it loses that state before the
        // start, it must not begin with an older one. Newer states may still come (rule
        // `newest-state-at-start`).
        let base = base.max(row.base);
        let next = Row {
            previous: row.epoch,
            base,
            active: from,
            standby: Some(row.active),
            lost: false,
            ..next
        };
        let next = trial::without_open_trial(ctx, row, next);
        let next = Row { ready: !ctx.has_state(&next), ..next };

        // The silent board is most likely dead, and commits would wait for it. So a future standby is named at once.
        // Only the new active can make that board the standby. If the master did so here, the board could take over
        // from an active that never learnt of its epoch.
        let is_able = row.able != Some(false) || row.lost;
        let next_standby = if is_able {
            self.choose(ctx, snapshot, &next)
        } else {
            // A standby that cannot start the service takes over only to pass it on. Without a third board,
            // it is better to wait for the former active.
            let unable = Row { able: row.able, ..next.clone() };
            Some(self.choose_untried(ctx, snapshot, &unable, |_| true)?)
        };
        Some(Row { fill: next_standby, ..next })
    }

    /// The future standby has its first copy, and becomes the standby.
    fn decide_switch(&mut self, ctx: &CallContext<'_>, row: &Row) -> Row {
        let next_standby = self.future_standby_of(row);
        let able = next_standby.and_then(|next_standby| next_standby.able);
        if !next_standby.is_some_and(|next_standby| next_standby.optional) {
            self.skip_if_unusable(ctx, row, row.standby);
        }
        // An instance that never ran has no state that the new standby could hold.
        let ready = row.ready || !row.is_first();
        Row { standby: row.fill, fill: None, ready, able, ..row.clone() }
    }

    /// What this master knows about the future standby that the row names.
    fn future_standby_of(&self, row: &Row) -> Option<&FutureStandby> {
        self.future_standbys.get(&row.instance()).filter(|known| row.fill == Some(known.node))
    }

    /// Neither the active nor its standby could start the instance: chooses a board that was not tried yet.
    fn judge_need(
        &mut self,
        ctx: &CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        row: &Row,
    ) -> Option<Row> {
        // A board that was silent lately is skipped only for a short time, as if the standby lacked the
        // program.
        let unable = Row { able: Some(false), ..row.clone() };
        let node = self.choose_untried(ctx, snapshot, &unable, |_| true)?;
        let next_standby = FutureStandby { node, optional: true, able: None };
        self.future_standbys.insert(row.instance(), next_standby);
        Some(Row { fill: Some(node), ..row.clone() })
    }

    /// The active has stopped permanently under this epoch. If its standby cannot continue, the same board gets
    /// a new epoch.
    fn judge_release(
        &mut self,
        ctx: &CallContext<'_>,
        row: &Row,
        next: Row,
        to: NodeId,
        last: CheckpointId,
    ) -> Row {
        if last != CheckpointId::default() && last.epoch < row.epoch {
            // Nothing has begun under this epoch.
            self.skip_with_backoff(ctx, row, row.active, SkipReason::Failed);
        }

        // The default value of `last` names no state. A blank instance has never had one.
        let is_blank = row.is_first() && !row.ready && last == CheckpointId::default();
        // The next epoch must not begin with a state that is older than the base of the row.
        let base = last.max(row.base);
        let previous = if is_blank { Epoch::default() } else { row.epoch };
        let next = trial::without_open_trial(ctx, row, Row { previous, base, ..next });

        // The newest message of the standby counts: the active may not know it yet.
        let is_able = row.able != Some(false);
        if (row.ready || is_blank) && is_able && row.standby == Some(to) {
            // Forgets the promise to the board that gives its epoch up. A promise to an earlier active still
            // binds: that board may rely on it.
            let instance = row.instance();
            self.granted.retain(|of, granted| *of != instance || granted.to != row.active);
            let next = Row { spec: self.order_queue.update_of(row).unwrap_or(next.spec), ..next };
            let standby = Some(row.active);
            return Row { active: to, standby, ready: row.ready, released: true, ..next };
        }

        // `to` holds the last state. So the row stays ready if `to` is still its standby, or if there is no
        // state.
        let standby_has_last = row.standby == Some(to) || last == CheckpointId::default();
        Row { ready: row.ready && row.standby.is_some() && standby_has_last, ..next }
    }

    /// An operator wants this board to start the state that it has, since the boards with newer states are
    /// gone permanently.
    fn judge_recovery(&self, from: NodeId, next: Row, base: CheckpointId) -> Option<Row> {
        let is_ordered = self.order_queue.recovers(&next.instance(), &from);
        is_ordered.then_some(Row {
            previous: Epoch::default(),
            base,
            active: from,
            standby: None,
            ready: false,
            lost: false,
            ..next
        })
    }

    /// As master: makes the changes for which no board asks.
    pub(in crate::parts::failover) fn appoint(
        &mut self,
        ctx: &mut CallContext<'_>,
        snapshot: &AuthoritySnapshot,
    ) {
        if ctx.now < self.appoint_at {
            return;
        }
        if snapshot.reign.is_none() {
            // A new term begins with a new table, which sets `appoint_at`. A master that regains its lease continues
            // without a new table.
            self.repairs = Default::default();
            let interrupted = snapshot.master == Some(ctx.me.id());
            self.appoint_at = if interrupted { ctx.now + APPOINT_INTERVAL } else { Time::NEVER };
            return;
        }

        self.appoint_at = ctx.now + APPOINT_INTERVAL;
        self.replace_lost_pairs(ctx, snapshot);
        self.revoke_jobs(ctx);

        let Some(newest) = ctx.directory.newest() else { return };
        let has_ended =
            |row: &&Row| row.removing && self.is_unbound(ctx, snapshot, row, ctx.me.id());
        let ended_rows: Vec<Row> = newest.table.rows.iter().filter(has_ended).cloned().collect();
        for row in ended_rows.iter().filter(|row| !snapshot.changing.contains_key(&row.instance()))
        {
            self.change(row, None);
        }

        let table = &newest.table;
        let has_extensions = || ctx.members.below(WIRE_EXTENSIONS).next().is_none();
        let needs_followers = ctx.followers().changed(table, table).is_some() && has_extensions();
        if table.has_finished_trials(ctx.directory) || needs_followers {
            // Each new version of the table updates both. No row changes, so no handover is cancelled.
            let change = Change { id: NO_REQUEST, what: ChangeOf::Rows(Vec::new()), order: None };
            self.notices.push(Notice::Change(Box::new(change)));
        }

        self.replace_sick_standbys(ctx, snapshot);
        self.find_better_standbys(ctx, snapshot);
        self.bring_standbys_home(ctx, snapshot);
        self.find_first_standbys(ctx, snapshot);
        self.roll(ctx, snapshot);
        self.repair(ctx, snapshot);
        self.provision(ctx, snapshot);
        self.govern_power(ctx, snapshot);
    }

    /// A standby or a future standby reports whether it could start the instance. Updates the boards to skip, and
    /// returns the row with the standby's ability, or without an unable future standby. `None`: the row stays.
    pub(in crate::parts::failover) fn judge_ability(
        &mut self,
        ctx: &CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        row: &Row,
        from: NodeId,
        able: bool,
    ) -> Option<Row> {
        if ![row.standby, row.fill].contains(&Some(from)) {
            return None;
        }

        let skipped = self.skipped_boards.entry(row.instance()).or_default();
        let skip = skipped.get(&from).copied();
        if able {
            // A failed start still counts, although the program is there.
            skipped.retain(|node, skip| *node != from || skip.why == SkipReason::Failed);
        } else if snapshot.suspected.contains(&from) {
            // The board is about to stop. When it is back, it is as good as any other board.
        } else if skip.is_none_or(|skip| skip.until <= ctx.now || skip.why == SkipReason::Silent) {
            self.skip_with_backoff(ctx, row, from, SkipReason::Unable);
        }

        // A future standby is optional if the present standby is good enough.
        let optional = self.future_standby_of(row).is_some_and(|known| known.optional);
        if row.standby == Some(from) {
            // The standby is able now: the board that was to replace it is not needed.
            let has_become_able = able && row.able == Some(false);
            let next_standby = row.fill.filter(|_| !(optional && has_become_able));
            return Some(Row { able: Some(able), fill: next_standby, ..row.clone() });
        }

        // The report comes from the future standby.
        let next_standby = FutureStandby { node: from, optional, able: Some(able) };
        self.future_standbys.insert(row.instance(), next_standby);

        // If there is no other board, one that only keeps the state is better than none.
        // A standby that only wants to sleep stays instead (rule `sleep-keeps-spares`).
        let is_resting = |standby| ctx.table().is_some_and(|table| table.is_resting(&standby));
        let standby_may_stay = optional || row.standby.is_some_and(is_resting);
        let drops_future_standby = !able
            && (standby_may_stay || self.choose_untried(ctx, snapshot, row, |_| true).is_some());
        drops_future_standby.then(|| Row { fill: None, ..row.clone() })
    }

    pub(in crate::parts::failover) fn change(&mut self, row: &Row, changed: Option<Row>) {
        self.change_by(None, row, changed);
    }

    fn change_by(&mut self, order: Option<OrderId>, row: &Row, changed: Option<Row>) {
        let (instance, made_for) = (row.instance(), Some(row.revision));
        let what = ChangeOf::Row { instance, made_for, row: changed };
        self.notices.push(Notice::Change(Box::new(Change { id: NO_REQUEST, what, order })));
    }
}
