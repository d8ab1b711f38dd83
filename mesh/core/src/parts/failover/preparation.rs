//! A board gets ready for a new version while the old one still runs (rule `prepare-before-stop`).
//!
//! ```text
//! master: Run ─▶ Prepare ─▶ board: key ─▶ Check (images, user, program) ─┬─▶ done ───▶ the row changes
//!                   ▲            └─ Working ─▶ master                    └─▶ refused ─▶ nothing changes
//!                   └─ repeated
//! ```
//!
//! The master's repeated request drives each step, so this side has no timer and nothing in the journal.

use core::time::Duration;

use super::active::trial::needs_move;
use super::keys::KEY_TIMEOUT;
use super::master::orders::{Progress, Requester, report_progress, send_answer};
use super::master::standby_choice::placer;
use super::{AuthoritySnapshot, Failover};
use crate::base::bounded::Text;
use crate::base::id::NodeId;
use crate::base::machine::Time;
use crate::interface::io::Effect;
use crate::interface::reason::CommandError;
use crate::parts::call_context::CallContext;
use crate::service::order::{Action, Instance, Order, SignedOrder};
use crate::service::spec::ServiceSpec;
use crate::state::change::ChangeOf;
use crate::state::order_id::order_id;
use crate::state::specs::SpecHash;
use crate::state::table::Row;
use crate::wire::WIRE_GRACEFUL;
use crate::wire::failover::Prepare;

/// A new version and its images are kept for this time after the master's last request.
const KEPT_FOR: Duration = Duration::from_secs(60);
/// The longest reason for a refusal, bytes. The whole sentence must fit into an answer.
const WHY_BYTES_MAX: usize = 320;

/// A new version that no row of the placement table names yet.
#[derive(Debug)]
pub(super) struct Preparation {
    order: SpecHash,
    spec: ServiceSpec,
    has_trial_in_place: bool,
    /// The instances on this board that would continue with their data.
    updated: Vec<Instance>,
    /// The master, and its number for the order.
    asked_by: (NodeId, u64),
    since: Time,
    asked: Time,
    result: Option<Result<(), String>>,
}

impl Failover {
    /// The master asks this board to get ready for a new version.
    pub(crate) fn on_prepare(
        &mut self,
        ctx: &mut CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        from: NodeId,
        Prepare { seq, order }: &Prepare,
    ) {
        if snapshot.master == Some(from) || snapshot.electorate.contains(&from) {
            self.prepare(ctx, (from, *seq), order);
        }
    }

    /// Advances a preparation as far as possible now, and reports the progress to the master.
    pub(super) fn prepare(
        &mut self,
        ctx: &mut CallContext<'_>,
        asked_by: (NodeId, u64),
        signed: &SignedOrder,
    ) {
        let spec = match ctx.passed_in_time(signed) {
            Ok(Order { action: Action::Run(spec), .. }) => *spec,
            Ok(_) => return,
            Err(error) => {
                let refusal = CommandError::Refused(error.to_string());
                return self.reply_to_master(ctx, asked_by, Some(Err(refusal)));
            }
        };
        let me = ctx.me.id();
        let rows = ctx.directory.newest().map(|newest| newest.table.rows_of(&spec.name));
        let mut rows = rows.into_iter().flatten();
        let given = signed.uploaded_states();
        let keeps_data = |row: &&Row| {
            let stays =
                row.ordinal < spec.later.placement.instances() || spec.later.scaling.is_some();
            stays
                && spec.state.is_some()
                && given.iter().all(|(ordinal, _)| *ordinal != row.ordinal)
        };
        let updated = rows
            .clone()
            .filter(|row| row.active == me)
            .filter(keeps_data)
            .map(Row::instance)
            .collect();
        let runs = rows.clone().find(|row| row.active == me);
        let Some(instance) =
            runs.or_else(|| rows.find(|row| row.standby == Some(me))).map(Row::instance)
        else {
            return;
        };
        let (order, now) = (signed.hash(), ctx.now);
        let known = self.preparations.remove(&instance).filter(|it| it.order == order);
        let (since, result) = known.map_or((now, None), |it| (it.since, it.result));
        let has_trial_in_place = signed.has_trial_in_place();
        let preparation = Preparation {
            order,
            spec,
            has_trial_in_place,
            updated,
            asked_by,
            since,
            asked: now,
            result,
        };
        self.preparations.insert(instance.clone(), preparation);
        self.check_new_version(ctx, &instance);
        self.report_preparation(ctx, &instance);
    }

    /// Lets the runtime check a new version, once its key is here. The runtime ignores a check that is in progress.
    pub(super) fn check_new_version(&mut self, ctx: &mut CallContext<'_>, instance: &Instance) {
        let Some(it) = self.preparations.get(instance).filter(|it| it.result.is_none()) else {
            return;
        };
        if self.keys.has_next(ctx, instance, &it.spec) || ctx.now >= it.since + KEY_TIMEOUT {
            let (instance, spec) = (instance.clone(), Box::new(it.spec.clone()));
            ctx.out.push(Effect::Check { instance, order: it.order, spec });
        }
    }

    /// Whether this board prepares `order` for a trial in place.
    pub(crate) fn prepares_trial(&self, instance: &Instance, order: &SpecHash) -> bool {
        self.preparations
            .get(instance)
            .is_some_and(|it| it.order == *order && it.has_trial_in_place)
    }

    /// Handles the result of a check, if it is about a new version.
    pub(super) fn on_new_version_checked(
        &mut self,
        ctx: &mut CallContext<'_>,
        instance: &Instance,
        order: SpecHash,
        result: &Result<(), String>,
    ) {
        if let Some(it) = self.preparations.get_mut(instance)
            && it.order == order
            && it.result.is_none()
        {
            it.result = Some(result.clone());
            self.report_preparation(ctx, instance);
        }
    }

    fn report_preparation(&mut self, ctx: &mut CallContext<'_>, instance: &Instance) {
        let Some(it) = self.preparations.get(instance) else { return };
        let refusal = |why: String| CommandError::NotPrepared {
            service: instance.to_string(),
            board: ctx.name_of(&ctx.me.id()),
            why: Text::<WHY_BYTES_MAX>::capped(&why).to_string(),
        };
        let answer = it.result.clone().map(|result| result.map_err(refusal));
        self.reply_to_master(ctx, it.asked_by, answer);
    }

    /// `answer` is none while the preparation is in progress.
    fn reply_to_master(
        &mut self,
        ctx: &mut CallContext<'_>,
        (master, seq): (NodeId, u64),
        answer: Option<Result<(), CommandError>>,
    ) {
        match (answer, master == ctx.me.id()) {
            (Some(answer), true) => self.order_queue.on_prepared(ctx, master, seq, answer),
            (None, true) => self.on_working(ctx, master, seq),
            (Some(answer), false) => send_answer(ctx, Requester::Board(master, seq), answer),
            (None, false) => report_progress(ctx, Requester::Board(master, seq), Progress::Working),
        }
    }

    /// Forgets the new versions about which no master asks.
    pub(super) fn forget_preparations(&mut self, now: Time) {
        self.preparations.retain(|_, it| now < it.asked + KEPT_FOR);
    }

    /// The order and the specification of the new version that this board gets ready for.
    pub(crate) fn new_version(&self, instance: &Instance) -> Option<(SpecHash, &ServiceSpec)> {
        self.preparations.get(instance).map(|it| (it.order, &it.spec))
    }

    /// The instances on this board whose data that new version would get.
    pub(crate) fn updated_here(&self, instance: &Instance) -> &[Instance] {
        self.preparations.get(instance).map_or(&[], |it| &it.updated)
    }

    /// The specifications of all new versions that this board gets ready for.
    pub(crate) fn new_versions(&self) -> impl Iterator<Item = &ServiceSpec> {
        self.preparations.values().map(|it| &it.spec)
    }
}

/// As master: the boards that must get ready before this change is made. A board is left out if nothing stops there, or if it is
/// too old for the request.
pub(super) fn who_prepares(ctx: &CallContext<'_>, order: &Order, change: &ChangeOf) -> Vec<NodeId> {
    let (Action::Run(spec), Some(newest)) = (&order.action, ctx.directory.newest()) else {
        return Vec::new();
    };
    let (is_trial, placer) = (needs_move(ctx, order, change), placer(ctx, &[]));
    // A hosted service needs no preparation: its new version is part of the host program.
    let is_due = !newest.table.orders.contains(&order_id(order)) && !spec.is_hosted();
    let board = |old: &Row| {
        // The active may have started a moment ago, before its report is here.
        let may_run =
            !old.retiring && ctx.directory.serving(&old.instance()).is_none_or(|it| it.may_run());
        let is_new = ctx.specs.get(&old.spec).is_none_or(|known| !known.is_same_version(spec));
        let stays = old.ordinal < spec.later.placement.instances();
        let board = if is_trial { old.standby? } else { old.active };
        let can_answer = ctx.members.is_up(&board) && ctx.speaks(&board, WIRE_GRACEFUL);
        // The instance will leave a board that does not meet its new conditions.
        let is_fit = placer.as_ref().is_none_or(|placer| placer.is_fit(spec, &board));
        (is_due && may_run && is_new && stays && can_answer && is_fit).then_some(board)
    };
    newest.table.rows_of(&spec.name).iter().filter_map(board).collect()
}
