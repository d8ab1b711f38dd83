//! The active and each board with a copy compare their data, once for each link between them.
//!
//! No board can see by itself that its card was overwritten with an old image. So a restarted active waits for the
//! comparison (`active/proof.rs`), and no copy is replaced before it. See `docs/design/old-images.md`.

use core::time::Duration;

use super::Failover;
use super::active::Assignment;
use super::active::proof::Proof;
use super::recoveries::relies_on_fsyncs;
use crate::base::bounded::List;
use crate::base::id::{Epoch, NodeId};
use crate::base::machine::Time;
use crate::interface::lineage::{Position, Preserve};
use crate::parts::call_context::CallContext;
use crate::service::order::Instance;
use crate::service::spec::Fsync;
use crate::state::holdings::Holdings;
use crate::state::lineage::{Fork, Setback};
use crate::state::table::{CheckpointId, Row};
use crate::wire::WIRE_COMPARES;
use crate::wire::direct::{Comparison, Direct};

/// How long one request keeps the link to its receiver open.
const LINK_HOLD_TIME: Duration = Duration::from_secs(5);

impl Failover {
    /// This process has just begun. The assignments in its journal and in its first table need a proof.
    pub(crate) fn require_proofs(&mut self, ctx: &mut CallContext<'_>) {
        self.awaits_first_table = true;
        for (instance, assignment) in &mut self.assignments {
            if ctx.has_state(&assignment.row) {
                assignment.proof = Proof::Awaited(None);
                ctx.holdings.lineage(instance);
            }
        }
    }

    /// The disk may have lost writes, or may be another one. So its data needs the same proofs as after a boot.
    pub(crate) fn on_disk_returned(
        &mut self,
        holdings: &mut Holdings,
        instance: &Instance,
        now: Time,
    ) {
        self.check_abilities_soon(now);
        let Some(lineage) = holdings.lineages.get_mut(instance) else { return };
        lineage.compared.clear();

        match self.assignments.get_mut(instance) {
            Some(active) if active.proof == Proof::Settled => active.proof = Proof::Awaited(None),
            Some(_) => {}
            None => lineage.is_checked = false,
        }
    }

    /// Follows a newer table. Call it after [`Self::on_table`].
    pub(crate) fn follow_lineages(&mut self, ctx: &mut CallContext<'_>) {
        let is_first_table = core::mem::take(&mut self.awaits_first_table);
        let me = ctx.me.id();
        let Some(newest) = ctx.directory.newest() else { return };

        for Assignment { row, outdated_standby, .. } in self.assignments.values_mut() {
            outdated_standby.take_if(|node| !row.ready || row.standby != Some(*node));
        }

        ctx.holdings.lineages.retain(|instance, _| newest.table.row(instance).is_some());
        for row in &newest.table.rows {
            let instance = row.instance();
            let has_role = newest.table.holders(row).any(|board| board == me);
            let has_data =
                ctx.holdings.own(&instance).next().is_some() || ctx.holdings.lacks_disk(&instance);
            let needs_lineage = has_data || (has_role && ctx.has_state(row));
            if !needs_lineage {
                ctx.holdings.lineages.remove(&instance);
                continue;
            }

            let from = ctx.holdings.extent(&instance).end;
            let Some(lineage) = ctx.holdings.lineage(&instance) else { continue };
            let had_role = core::mem::replace(&mut lineage.has_role, has_role);
            if had_role && !has_role {
                // The active may have resumed while this board was cut off.
                lineage.compared.clear();
            }

            let is_unchecked =
                row.active == me && !core::mem::replace(&mut lineage.is_checked, true);
            if is_unchecked && row.is_taken_over() && !is_first_table {
                lineage.fork(Fork::TakenOver { by: me, from, ended: row.previous });
            }
        }

        // The locks must be set before `copies` follows the table.
        for instance in Vec::from_iter(ctx.holdings.lineages.keys().cloned()) {
            if let Some(row) = self.row(ctx, &instance) {
                update(ctx, &row);
            }
        }
    }

    /// Decides proofs, and asks for the comparisons that are missing. Returns whether to call it at the next heartbeat.
    pub(crate) fn advance_lineages(&mut self, ctx: &mut CallContext<'_>) -> bool {
        let unproven = self.assignments.iter().filter(|(_, active)| active.proof != Proof::Settled);
        for instance in Vec::from_iter(unproven.map(|(instance, _)| instance.clone())) {
            self.advance_proof(ctx, &instance);
        }
        self.report_undone_rows(ctx);

        let mut is_busy = !self.assignments.is_empty();
        for instance in Vec::from_iter(ctx.holdings.lineages.keys().cloned()) {
            let Some(row) = self.row(ctx, &instance) else { continue };
            update(ctx, &row);
            for peer in uncompared(ctx, &row) {
                if ctx.members.is_up(&peer) {
                    ctx.links.want_until(peer, ctx.now + LINK_HOLD_TIME, ctx.now);
                    is_busy = true;
                }
                send_comparison(ctx, &instance, peer, false);
            }
        }
        is_busy
    }

    /// A peer reports how much data it has.
    pub(crate) fn on_comparison(
        &mut self,
        ctx: &mut CallContext<'_>,
        from: NodeId,
        theirs: &Comparison,
    ) {
        let instance = &theirs.instance;
        // A row from the journal may be as old as the image.
        let row = self.row(ctx, instance).filter(|_| ctx.directory.newest().is_some());
        let Some(row) = row.filter(|row| [from, ctx.me.id()].contains(&row.active)) else { return };
        if ctx.holdings.lineage(instance).is_none() || ctx.holdings.lacks_disk(instance) {
            return;
        }

        update(ctx, &row);
        let has_news = if row.active == from {
            check_own_copy(ctx, &row, theirs)
        } else {
            self.check_other_copy(ctx, from, theirs)
        };

        if let Some(lineage) = ctx.holdings.lineages.get_mut(instance) {
            lineage.compared.insert(from, theirs.extent);
        }
        self.advance_proof(ctx, instance);
        update(ctx, &row);

        // A fork must reach the peer before the first state that follows it.
        let asks_again = uncompared(ctx, &row).contains(&from);
        if has_news || asks_again || !theirs.is_answer {
            send_comparison(ctx, instance, from, !asks_again);
        }
    }

    /// As active: handles the report of a board with a copy. Returns whether that board must be told more.
    fn check_other_copy(
        &mut self,
        ctx: &mut CallContext<'_>,
        from: NodeId,
        theirs: &Comparison,
    ) -> bool {
        let (instance, state) = (&theirs.instance, theirs.extent.state);
        let Some(assignment) = self.assignments.get_mut(instance) else { return false };
        if theirs.is_outdated && assignment.row.standby == Some(from) {
            // Rule `old-standby-is-not-ready`.
            ctx.holdings.forget_confirmed(instance);
            assignment.outdated_standby = assignment.row.ready.then_some(from);
            assignment.claim_at = ctx.now;
        }

        if ctx.follower(&assignment.row) == Some(from) {
            ctx.holdings.check_follower(instance, from, state);
        }

        // The names of the forgotten states may go beyond those that the fork has skipped.
        let floor = ctx.holdings.floor(instance, state.epoch);
        let lineage = ctx.holdings.lineages.get(instance);
        let is_running_epoch =
            state.epoch == assignment.row.epoch && assignment.proof == Proof::Settled;
        let is_forgotten = lineage.is_some_and(|lineage| state > lineage.note.captured);
        let is_beyond =
            is_running_epoch && is_forgotten && floor.is_some_and(|floor| state.seq > floor);
        if is_beyond {
            assignment.fork(ctx, state.seq);
        }
        is_beyond
    }
}

/// As a board with a copy: handles the report of the active. Returns whether the active must be told more.
fn check_own_copy(ctx: &mut CallContext<'_>, row: &Row, theirs: &Comparison) -> bool {
    let (me, instance) = (ctx.me.id(), &theirs.instance);
    let own = ctx.holdings.extent(instance);
    let Some(lineage) = ctx.holdings.lineages.get_mut(instance) else { return false };

    // Data that a new fork has left out is set aside before it is replaced (rule `newer-copy-is-kept`).
    let mut unknown = theirs.forks.iter().filter(|fork| !lineage.note.forks.contains(fork));
    let left_out = unknown.find_map(|fork| lineage.left_out_by(fork, &own));
    lineage.note.preserve = lineage.note.preserve.or(left_out.map(|(what, _)| what));

    // The active does not know the fork of a takeover that this board has asked for. Each restart repeats that
    // fork, and the repeats must not displace those of the active.
    let is_pending = |fork: &&Fork| match fork {
        Fork::Resumed { by, floor, .. } => *by == me && floor.epoch > row.epoch,
        Fork::TakenOver { .. } => false,
    };
    let oldest = lineage.note.forks.iter().rfind(is_pending);
    lineage.note.forks = List::capped(oldest.into_iter().chain(theirs.forks.iter()).copied());

    // Only the first extent of a process is exact. Later, receipts leave before the node learns of them.
    let is_first = !core::mem::replace(&mut lineage.is_checked, true);
    let is_due = is_first && row.standby == Some(me) && theirs.confirmed.state.epoch == row.epoch;
    let is_outdated = is_due && theirs.confirmed > own.end;
    if is_outdated {
        lineage.note.lacks = Some(theirs.confirmed);
        ctx.holdings.record_setback(Setback::Own, ctx.now);
    }

    if let Some((Preserve::NewerCopy(_) | Preserve::NewerFolder(_), by)) = left_out {
        let setback = Setback::LostWrites { instance: instance.clone(), by: ctx.name_of(&by) };
        ctx.holdings.record_setback(setback, ctx.now);
    }
    is_outdated
}

impl Failover {
    /// This board is about to take `row` over with the state `from`. If it takes the instance back with a state of its own,
    /// only its folder has the later fsyncs (rule `base-lacks-the-tail`). Returns whether the claim may be sent.
    pub(super) fn keep_folder_with_tail(
        &mut self,
        ctx: &mut CallContext<'_>,
        row: &Row,
        from: CheckpointId,
    ) -> bool {
        let spec = ctx.specs.get(&row.spec);
        let has_log = spec.is_none_or(|spec| spec.fsync().is_some());
        let can_continue = spec.is_some_and(relies_on_fsyncs);
        let Some(lineage) = ctx.holdings.lineages.get_mut(&row.instance()) else { return true };
        let is_own = from.epoch == row.previous && lineage.note.captured.epoch == row.previous;
        let takes_back = has_log && row.lost && row.is_taken_over() && is_own;

        if takes_back && can_continue {
            return self.recoveries.record(ctx, row);
        }
        if takes_back {
            lineage.note.preserve.get_or_insert(Preserve::NewerFolder(row.previous));
        }
        true
    }
}

/// An operator has recovered `row` from this board. Boards that return with newer data must learn where it began.
pub(super) fn record_recovery(ctx: &mut CallContext<'_>, row: &Row) {
    record_unproven_start(ctx, &row.instance(), row.epoch);
}

/// This board takes over from an active that has lost its data, although it was not ready. An fsync may then be only on the
/// board that was being filled or on the follower, which must keep its copy (rule `newer-copy-is-kept`).
pub(super) fn record_unready_takeover(ctx: &mut CallContext<'_>, row: &Row) {
    let spec = ctx.specs.get(&row.spec);
    let may_lack = spec.is_some_and(|it| it.fsync() == Some(Fsync::Strict) || it.wants_follower());
    if let Some(table) = ctx.table().filter(|_| may_lack) {
        let epoch = row.next_epoch(table.version.generation);
        record_unproven_start(ctx, &row.instance(), epoch);
    }
}

/// Records that `epoch` begins with the data of this board, which may not be the newest.
fn record_unproven_start(ctx: &mut CallContext<'_>, instance: &Instance, epoch: Epoch) {
    let (by, from) = (ctx.me.id(), ctx.holdings.extent(instance));
    let floor = CheckpointId { epoch, seq: 0 };
    if let Some(lineage) = ctx.holdings.lineage(instance) {
        lineage.fork(Fork::Resumed { by, from, floor, was_protected: false });
    }
}

/// This board has run an instance under the row `own`, and learns that it runs elsewhere now. Reports a loss if an
/// operator has forced that, and no ready standby had the data (rule `forced-loss-is-reported`).
pub(super) fn report_forced_loss(ctx: &mut CallContext<'_>, own: &Row) {
    let instance = own.instance();
    let Some(row) = ctx.directory.newest().and_then(|newest| newest.table.row(&instance)) else {
        return;
    };

    let is_forced = row.generation > own.generation || row.is_rewound();
    let has_data = ctx.has_state(own) && row.base != CheckpointId::default();
    if !is_forced || !has_data {
        return;
    }

    let follows_directly = row.previous == own.epoch || row.is_rewound();
    let other_board_continues = follows_directly && own.standby != Some(row.active);
    // Without the write log, a standby stays ready however long it is away.
    let has_log = ctx.specs.get(&own.spec).is_some_and(|spec| spec.fsync().is_some());
    if !own.ready || other_board_continues || !has_log {
        let setback = Setback::LostWrites { instance, by: ctx.name_of(&row.active) };
        ctx.holdings.record_setback(setback, ctx.now);
    }
}

/// Brings the note and the lock of an instance up to date.
fn update(ctx: &mut CallContext<'_>, row: &Row) {
    let (instance, is_active) = (row.instance(), row.active == ctx.me.id());
    let own = ctx.holdings.extent(&instance);
    let confirmed_by = |standby| Some((standby, ctx.holdings.confirmed(&instance, &standby)?));
    let stored = row.standby.and_then(confirmed_by);
    let is_compared = uncompared(ctx, row).is_empty();
    let Some(lineage) = ctx.holdings.lineages.get_mut(&instance) else { return };

    let note = &mut lineage.note;
    if is_active && own.state.epoch == row.epoch {
        note.captured = note.captured.max(own.state);
    }
    if let Some((standby, state)) = stored.filter(|_| is_active) {
        note.confirm(standby, Position::new(state, 0));
    }

    note.lacks.take_if(|lacks| *lacks <= own.end || lacks.state.epoch < row.epoch);
    // A copy is not replaced before it has been compared, and set aside if need be (rule `newer-copy-is-kept`).
    lineage.is_locked = !is_active && (!is_compared || note.preserve.is_some());
}

/// The boards with which this one still has to compare an instance.
fn uncompared(ctx: &CallContext<'_>, row: &Row) -> Vec<NodeId> {
    let Some(lineage) = ctx.holdings.lineages.get(&row.instance()) else { return Vec::new() };
    let receivers = || row.targets().chain(ctx.follower(row)).collect();
    let mut peers = if row.active == ctx.me.id() { receivers() } else { vec![row.active] };
    peers
        .retain(|peer| !lineage.compared.contains_key(peer) && ctx.both_speak(peer, WIRE_COMPARES));
    peers
}

fn send_comparison(ctx: &mut CallContext<'_>, instance: &Instance, to: NodeId, is_answer: bool) {
    let Some(note) = ctx.holdings.lineages.get(instance).map(|lineage| &lineage.note) else {
        return;
    };
    // An empty extent would tell the peer that this board has no newer data.
    if ctx.holdings.lacks_disk(instance) {
        return;
    }
    let confirmed = note.confirmed.filter(|(by, _)| *by == to);
    let comparison = Comparison {
        instance: instance.clone(),
        extent: ctx.holdings.extent(instance),
        confirmed: confirmed.map(|(_, at)| at).unwrap_or_default(),
        forks: note.forks.clone(),
        is_outdated: note.lacks.is_some(),
        is_answer,
    };
    if let Some(message) = Direct::Comparison(comparison).wrap() {
        ctx.send(to, message);
    }
}
