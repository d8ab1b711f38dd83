//! The path from an operator's signed order to a changed row of the placement table.
//!
//! Any board accepts an order and passes it to the master. The master checks the order, stores it durably,
//! and asks the authority for the change.

mod queue;

use core::time::Duration;

pub use self::queue::ORDER_TIME_MAX;
use self::queue::{Answer, InFlight, ORDER_TIMEOUT, Open, Stage};
pub(in crate::parts::failover) use self::queue::{
    Done, FORWARDED_TIMEOUT, Forwarded, OrderQueue, Progress, Requester,
};
use super::claim_decisions::NO_REQUEST;
use super::forget::{all_can_forget, may_forget};
use super::order_decisions::{
    decide_drain, decide_job_run, decide_route, decide_rows, executor_of, is_forwarded, service_of,
};
use super::provision::decide_policy;
use super::run_decisions::{Basis, Searched, decide_run, decide_scale, decide_start};
use crate::base::bounded::Text;
use crate::base::id::{NodeId, OpId};
use crate::interface::io::{Effect, Reply};
use crate::interface::journal::Record;
use crate::interface::reason::{CommandError, Conflict, Unanswered};
use crate::parts::call_context::CallContext;
use crate::parts::failover::active::trial::needs_move;
use crate::parts::failover::preparation::who_prepares;
use crate::parts::failover::{AuthoritySnapshot, Failover, Notice};
use crate::parts::ops::Purpose;
use crate::service::order::{Action, Order, OrderError, SignedOrder};
use crate::state::change::{Change, ChangeOf, Verdict};
use crate::state::order_id::order_id;
/// Release 0.1.0 has this limit here.
#[doc(hidden)]
pub use crate::state::specs::ORDERS_OPEN_MAX;
use crate::state::specs::SpecHash;
use crate::state::table::Row;
use crate::trust::judge::is_revoked;
use crate::wire::failover::{Pass, Prepare, Spec, Submit, Submitted, Working};
use crate::wire::{
    WIRE_GRACEFUL, WIRE_JOBS, WIRE_PLACES, WIRE_POWER, WIRE_ROUTES, WIRE_SCALES, WIRE_STARTS,
};

/// The time between two attempts to reach the master.
const ORDER_RETRY: Duration = Duration::from_millis(200);
/// The time between two questions to a board that gets ready for a new version.
const PREPARE_POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(in crate::parts::failover) fn send_answer(
    ctx: &mut CallContext<'_>,
    requester: Requester,
    answer: Answer,
) {
    match requester {
        Requester::Here(op) => {
            let reply = answer.map_or_else(Reply::from, |()| Reply::Done);
            ctx.out.push(Effect::Reply { op, reply });
        }
        Requester::Board(node, seq) => {
            // The other board shows the text unchanged.
            let (done, code, text) = match answer {
                Ok(()) => (true, "", String::new()),
                Err(error) => (false, error.code(), error.to_string()),
            };
            let (code, text) = (Text::capped(code), Text::capped(&text));
            ctx.send(node, Submitted { seq, done, code, text });
        }
    }
}

pub(in crate::parts::failover) fn report_progress(
    ctx: &mut CallContext<'_>,
    requester: Requester,
    progress: Progress,
) {
    match (progress, requester) {
        (Progress::Failed(error), _) => send_answer(ctx, requester, Err(error)),
        (Progress::Working, Requester::Board(node, seq)) if ctx.speaks(&node, WIRE_GRACEFUL) => {
            ctx.send(node, Working { seq });
        }
        (Progress::Working | Progress::Silent, _) => {}
    }
}

/// Sends the specification to the board that is to recover a service. The row does not name that board yet, so no
/// other board gives it the specification (rule `orders-for-their-boards`).
fn give_spec(ctx: &mut CallContext<'_>, to: NodeId, action: &Action) {
    let Action::Recover { service, .. } = action else { return };
    let row = ctx.table().and_then(|table| table.find(service));
    if let Some(order) = row.and_then(|row| ctx.specs.order(&row.spec)).cloned() {
        ctx.send(to, Spec { order });
    }
}

/// An order that some board of the mesh could not read is refused.
fn all_can_read(ctx: &CallContext<'_>, order: &Order, signed: &SignedOrder) -> Answer {
    ctx.check_extensions(order, signed)?;

    // The name that a refusal shows, and the wire version that every member must speak.
    let power = Text::capped("power");
    let (service, wire) = match &order.action {
        // An older master would let the service begin empty.
        Action::Run(spec) if !signed.uploaded_states().is_empty() => (&spec.name, WIRE_PLACES),
        Action::Restore { service, at } if at.is_given() => (service, WIRE_PLACES),
        Action::Run(spec) => (&spec.name, spec.wire_version()),
        Action::Scale { service, .. } | Action::MoveTo { service, .. } => (service, WIRE_PLACES),
        Action::Start(service) => (service, WIRE_STARTS),
        Action::RunJob(service) => (service, WIRE_JOBS),
        Action::Route { service, .. } => (service, WIRE_ROUTES),
        Action::ScaleBy { service, .. } => (service, WIRE_SCALES),
        Action::Power { .. } => (&power, WIRE_POWER),
        Action::Forget { node, .. } => return all_can_forget(ctx, node),
        _ => return Ok(()),
    };

    let too_old = ctx.members.below(wire).map(|member| (*member.record.name).to_owned());
    let too_old: Vec<String> = too_old.collect();
    if too_old.is_empty() {
        return Ok(());
    }
    Err(CommandError::UpdateFirst(service.to_string(), too_old))
}

/// The change of the table that an action asks for. `hash` names its order. `Ok(None)`: the search for boards is
/// still in progress, so the caller must ask again.
fn change_for(
    ctx: &mut CallContext<'_>,
    basis: Basis<'_>,
    action: &Action,
    hash: SpecHash,
) -> Searched {
    // A retiring row stops its instance. A row that is also removing is deleted when no process of it can run any more
    // (rule `stopped-before-removed`).
    let stop_and_remove = |row: Row| Some(Row { retiring: true, removing: true, ..row });

    let change = match action {
        // Only these two search for boards in several steps.
        Action::Run(spec) => return decide_run(ctx, basis, spec, hash),
        Action::Scale { service, count } => return decide_scale(ctx, basis, service, *count),

        Action::Start(name) => decide_start(ctx, basis, name),
        Action::Stop(name) => decide_rows(ctx, name, |row| Some(Row { retiring: true, ..row })),
        Action::Remove { service, force: false } => decide_rows(ctx, service, stop_and_remove),
        // The rows are deleted at once, although their instances may still run.
        Action::Remove { service, force: true } => decide_rows(ctx, service, |_| None),
        Action::RunJob(name) => decide_job_run(ctx, name),
        Action::Route { service, steering } => decide_route(ctx, service, steering),
        Action::ScaleBy { service, policy } => decide_policy(ctx, service, policy),
        Action::Drain { node, drained } => decide_drain(ctx, *node, *drained),
        // The table only drops the board from its drained boards. `store_and_decide` has told the members to forget it.
        Action::Forget { node, .. } => Ok(ChangeOf::Drain { node: *node, drained: false }),

        // The board that carries out such an order gets it from `forward_to_executor`.
        Action::Move(_)
        | Action::MoveTo { .. }
        | Action::Checkpoint(_)
        | Action::Restore { .. }
        | Action::Recover { .. }
        | Action::Power { .. }
        | Action::RecoverMesh { .. } => Err(CommandError::NotHere),
    };
    change.map(Some)
}

impl Failover {
    /// Handles an order that an operator gave on this board.
    pub(crate) fn on_order(
        &mut self,
        ctx: &mut CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        op: OpId,
        order: SignedOrder,
    ) {
        self.take_order(ctx, snapshot, Requester::Here(op), order);
    }

    /// Handles an order that another board passed on.
    pub(crate) fn on_submit(
        &mut self,
        ctx: &mut CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        from: NodeId,
        submit: Submit,
    ) {
        let requester = Requester::Board(from, submit.seq);
        if snapshot.reign.is_none() {
            return send_answer(ctx, requester, Err(CommandError::NotMaster));
        }
        self.take_order(ctx, snapshot, requester, submit.order);
    }

    /// Handles the answer of a master, or the refusal of a board that should carry out an order.
    pub(crate) fn on_submitted(
        &mut self,
        ctx: &mut CallContext<'_>,
        from: NodeId,
        answer: &Submitted,
    ) {
        let Some(open) = self.order_queue.open.get_mut(&answer.seq) else { return };
        let is_not_master = !answer.done && *answer.code == *CommandError::NotMaster.code();
        match &open.stage {
            Stage::WithMaster(to, _) if *to != from => return,
            Stage::WithMaster(_, signed) if is_not_master => {
                // The mesh elects another master.
                open.stage = Stage::Waiting(signed.clone());
                open.not_before = ctx.now + ORDER_RETRY;
                return;
            }
            Stage::WithMaster(..) | Stage::Preparing(..) => {}
            // Only the table shows that the order is done.
            Stage::WithBoard(in_flight) if in_flight.passed.by == from && !answer.done => {}
            _ => return,
        }

        let error = || CommandError::from_remote(&answer.code, &answer.text);
        let verdict = if answer.done { Ok(()) } else { Err(error()) };
        match open.stage {
            Stage::Preparing(..) => self.order_queue.on_prepared(ctx, from, answer.seq, verdict),
            _ => self.order_queue.close(ctx, answer.seq, verdict),
        }
    }

    /// Another board reports that it still works on an order.
    pub(crate) fn on_working(&mut self, ctx: &mut CallContext<'_>, from: NodeId, seq: u64) {
        if self.order_queue.open.get(&seq).is_some_and(|open| open.stage.with() == Some(from)) {
            self.order_queue.on_progress(ctx, seq, Progress::Working);
        }
    }

    /// An order is durable here. Continues with the decisions and starts that have waited for that.
    pub(crate) fn on_spec_durable(
        &mut self,
        ctx: &mut CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        hash: &SpecHash,
    ) {
        let is_stored = |stage: &Stage| matches!(stage, Stage::Storing(_, kept) if kept == hash);
        for id in self.order_queue.ids_in(is_stored) {
            self.decide_now(ctx, snapshot, id);
        }
        self.start_what_waits_for(ctx, hash);
    }

    /// Decides about an order that was waiting.
    fn decide_now(&mut self, ctx: &mut CallContext<'_>, snapshot: &AuthoritySnapshot, id: u64) {
        let Some(open) = self.order_queue.open.get_mut(&id) else { return };
        let (Stage::Storing(order, hash) | Stage::DecideAgain(order, hash)) = &open.stage else {
            return;
        };
        let (order, hash) = (order.clone(), *hash);

        // The operator may have been revoked while the order waited (rule `operators-end`).
        if ctx.specs.order(&hash).is_some_and(|signed| is_revoked(ctx.members, signed)) {
            let error = CommandError::Refused(OrderError::Revoked.to_string());
            return self.order_queue.close(ctx, id, Err(error));
        }

        open.stage = Stage::Deciding(order.clone(), hash);
        self.decide(ctx, snapshot, id, &order, hash);
    }

    /// The authority has decided about a change.
    pub(crate) fn on_verdict(&mut self, ctx: &mut CallContext<'_>, id: u64, verdict: Verdict) {
        if verdict == Verdict::Conflict
            && let Some(open) = self.order_queue.open.get_mut(&id)
            && let Stage::Deciding(order, hash) = &open.stage
        {
            // The order holds for any revision of the row, so it is tried again. A board that passed the
            // order on must get the answer before it gives up.
            open.until = open.until.min(ctx.now + FORWARDED_TIMEOUT);
            open.stage = Stage::DecideAgain(order.clone(), *hash);
            return;
        }

        let answer = match verdict {
            Verdict::Chosen | Verdict::Repeated => Ok(()),
            Verdict::Conflict => Err(CommandError::Conflict(Conflict::Once)),
            Verdict::Full => Err(CommandError::TableFull),
            Verdict::Unknown => Err(CommandError::Unknown(Unanswered::MasterChanged)),
        };
        self.order_queue.close(ctx, id, answer);
    }

    /// Checks an order. A master decides about it, and any other board sends it to the master.
    fn take_order(
        &mut self,
        ctx: &mut CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        requester: Requester,
        signed: SignedOrder,
    ) {
        let is_repeated = matches!(requester, Requester::Board(..))
            && self.order_queue.open.values().any(|open| open.asked_by == requester);
        if is_repeated {
            // This order is open already and will be answered.
            return;
        }
        if self.order_queue.open.len() >= ORDERS_OPEN_MAX {
            return send_answer(ctx, requester, Err(CommandError::Busy));
        }

        // Only the master's clock decides whether an order has expired (rule `master-dates-orders`).
        let judged = match snapshot.reign {
            Some(_) => ctx.timely(&signed),
            None => ctx.authorised(&signed),
        };
        let order = match judged {
            Ok(order) => order,
            Err(error) => {
                return send_answer(ctx, requester, Err(CommandError::Refused(error.to_string())));
            }
        };
        if let Err(refusal) = all_can_read(ctx, &order, &signed) {
            return send_answer(ctx, requester, Err(refusal));
        }

        if snapshot.reign.is_some() {
            return self.store_and_decide(ctx, snapshot, requester, order, &signed);
        }
        self.order_queue.open(ctx, requester, Stage::Waiting(Box::new(signed)));
        self.send_to_master(ctx, snapshot);
    }

    /// Advances all open orders:
    ///
    /// 1. If another board is master, refuses the orders for new versions that this board began as master.
    /// 2. Repeats the present step of each order, at most once in `ORDER_RETRY`.
    /// 3. Decides about the waiting orders if this board is master, and otherwise submits them to the master.
    pub(in crate::parts::failover) fn send_to_master(
        &mut self,
        ctx: &mut CallContext<'_>,
        snapshot: &AuthoritySnapshot,
    ) {
        // Only a master can complete a new version. After the refusal, the sender retries with the new master.
        if snapshot.reign.is_none() && snapshot.master.is_some_and(|master| master != ctx.me.id()) {
            self.order_queue.return_new_versions(ctx);
        }

        // Messages may get lost, so each open order repeats its present step.
        if ctx.now >= self.order_queue.retry_at {
            self.order_queue.retry_at = ctx.now + ORDER_RETRY;
            self.forward_again(ctx, snapshot);
            for id in self.order_queue.ids_in(|_| true) {
                self.ask_to_prepare(ctx, id);
                self.prepare_move_target(ctx, snapshot, id);
            }
            for id in self.order_queue.ids_in(|stage| matches!(stage, Stage::DecideAgain(..))) {
                self.decide_now(ctx, snapshot, id);
            }
        }

        if snapshot.reign.is_some() {
            return self.decide_waiting_orders(ctx, snapshot);
        }
        // The orders keep waiting while no master is known, or while this board is elected but cannot decide.
        let Some(master) = snapshot.master.filter(|master| *master != ctx.me.id()) else { return };
        for (seq, open) in &mut self.order_queue.open {
            let Stage::Waiting(signed) = &open.stage else { continue };
            // After the answer `NotMaster`, the order pauses so that the mesh can elect a master.
            if ctx.now < open.not_before {
                continue;
            }
            ctx.links.want_until(master, open.until, ctx.now);
            // Without a link to the master, the order keeps waiting for a later call.
            if ctx.send(master, Submit { seq: *seq, order: (**signed).clone() }) {
                open.stage = Stage::WithMaster(master, signed.clone());
            }
        }
    }

    /// This board has become master: decides about the waiting orders.
    fn decide_waiting_orders(&mut self, ctx: &mut CallContext<'_>, snapshot: &AuthoritySnapshot) {
        let waits = |(id, open): (&u64, &Open)| match &open.stage {
            Stage::Waiting(signed) => Some((*id, open.asked_by, (**signed).clone())),
            _ => None,
        };
        let waiting: Vec<_> = self.order_queue.open.iter().filter_map(waits).collect();
        for (id, asked_by, signed) in waiting {
            self.order_queue.open.remove(&id);
            self.take_order(ctx, snapshot, asked_by, signed);
        }
    }

    /// Handles a newer table, which may show that another board has carried out an order.
    pub(in crate::parts::failover) fn order_queue_follows_table(
        &mut self,
        ctx: &mut CallContext<'_>,
    ) {
        for (id, passed) in self.order_queue.passed() {
            match ctx.table().and_then(|table| table.row(&passed.instance)) {
                Some(row) if row.epoch == passed.epoch => self.order_queue.record_row(id, row),
                Some(row) if passed.is_done(row) || passed.has_given_way(ctx, row) => {
                    self.order_queue.close(ctx, id, Ok(()))
                }
                _ => {
                    let error = CommandError::Conflict(Conflict::Moved);
                    self.order_queue.close(ctx, id, Err(error));
                }
            }
        }
    }

    /// As master, gives an order to its executor: the active of the instance, or the board that is to recover it.
    /// The executor may be this board. Except for a checkpoint, the order stays open until the table shows its result,
    /// or it fails.
    fn forward_to_executor(
        &mut self,
        ctx: &mut CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        requester: Requester,
        order: &Order,
        signed: &SignedOrder,
    ) {
        let moved = match &order.action {
            Action::Move(_) | Action::MoveTo { .. } | Action::Run(_) => service_of(&order.action),
            _ => None,
        };
        let moved = moved.and_then(|name| ctx.table()?.find(name)).map(|row| row.instance());
        let is_moved = |row: &Row| Some(row.instance()) == moved;
        if self.abort_spreading(ctx, snapshot, is_moved) {
            let stage = Stage::Waiting(Box::new(signed.clone()));
            let id = self.order_queue.open(ctx, requester, stage);
            self.order_queue.open.entry(id).and_modify(|it| it.not_before = ctx.now + ORDER_RETRY);
            return;
        }

        let forwarded = match executor_of(ctx, &order.action) {
            Ok(forwarded) => forwarded,
            Err(refusal) => return send_answer(ctx, requester, Err(refusal)),
        };
        // The target of the move is the active already, so there is nothing to do.
        if forwarded.done == Done::MovedTo(forwarded.by) {
            return send_answer(ctx, requester, Ok(()));
        }

        // A `run` comes here only if its new version is tried on the standby. See `decide`.
        let is_trial = matches!(order.action, Action::Run(_));
        let goal = if is_trial { Done::Tried(signed.hash()) } else { forwarded.done };
        let forwarded = Forwarded { done: goal, ..forwarded };
        let (executor, epoch) = (forwarded.by, forwarded.epoch);
        // The target of a move must become the standby before the executor gets the order.
        let awaits_target = matches!(forwarded.done, Done::MovedTo(_));

        let seq = if matches!(order.action, Action::Checkpoint(_)) {
            // The operator does not wait for the checkpoint, so the order does not stay open.
            send_answer(ctx, requester, Ok(()));
            NO_REQUEST
        } else {
            let (order, signed) = (Box::new(order.clone()), Box::new(signed.clone()));
            let in_flight = InFlight {
                passed: forwarded,
                order,
                signed,
                was_named: false,
                is_due: !awaits_target,
            };
            self.order_queue.open(ctx, requester, Stage::WithBoard(in_flight))
        };

        if awaits_target {
            self.prepare_move_target(ctx, snapshot, seq);
        } else if executor == ctx.me.id() {
            let progress = self.execute(ctx, snapshot, order, signed.pace(), epoch);
            self.order_queue.on_progress(ctx, seq, progress);
        } else {
            // If this message is lost, `forward_again` repeats it while the order is open.
            ctx.links.want_until(executor, ctx.now + ORDER_TIMEOUT, ctx.now);
            give_spec(ctx, executor, &order.action);
            ctx.send(executor, Pass { seq, order: signed.clone(), epoch });
        }
    }

    /// Asks the board that gets ready for an order, if there is one and the question is due.
    fn ask_to_prepare(&mut self, ctx: &mut CallContext<'_>, seq: u64) {
        let Some(open) = self.order_queue.open.get_mut(&seq) else { return };
        let Stage::Preparing(board, _, hash) = open.stage else { return };
        if ctx.now < open.not_before {
            return;
        }
        let Some(order) = ctx.specs.order(&hash).cloned() else { return };

        open.not_before = ctx.now + PREPARE_POLL_INTERVAL;
        if board == ctx.me.id() {
            return self.prepare(ctx, (board, seq), &order);
        }
        ctx.links.want_until(board, ctx.now + ORDER_TIMEOUT, ctx.now);
        ctx.send(board, Prepare { seq, order });
    }

    /// Makes the board to which an order moves an instance the standby. Only then does the active get the order.
    fn prepare_move_target(
        &mut self,
        ctx: &mut CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        id: u64,
    ) {
        let stage = self.order_queue.open.get(&id).map(|open| &open.stage);
        let Some(Stage::WithBoard(in_flight)) = stage else { return };
        let Done::MovedTo(to) = in_flight.passed.done else { return };
        if in_flight.is_due || snapshot.reign.is_none() {
            return;
        }
        let row = ctx.table().and_then(|table| table.row(&in_flight.passed.instance));
        let Some(row) = row else { return };

        let mut was_named = in_flight.was_named;
        let progress = match self.make_standby(ctx, snapshot, row, to, &mut was_named) {
            // The active can hand over now, so `forward_again` gives it the order.
            Ok(true) => Progress::Silent,
            Ok(false) => Progress::Working,
            Err(error) => Progress::Failed(error),
        };

        let stage = self.order_queue.open.get_mut(&id).map(|open| &mut open.stage);
        if let Some(Stage::WithBoard(in_flight)) = stage {
            in_flight.was_named = was_named;
            in_flight.is_due = matches!(progress, Progress::Silent);
            ctx.links.want_until(in_flight.passed.by, ctx.now + ORDER_TIMEOUT, ctx.now);
        }
        self.order_queue.on_progress(ctx, id, progress);
    }

    /// Gives each forwarded order to its executor again, since that board may have had an older table. A move whose
    /// target is not the standby yet is left out.
    fn forward_again(&mut self, ctx: &mut CallContext<'_>, snapshot: &AuthoritySnapshot) {
        let me = ctx.me.id();
        let mut to_execute_here = Vec::new();
        for (seq, open) in &self.order_queue.open {
            let Stage::WithBoard(in_flight) = &open.stage else { continue };
            let InFlight { passed, order, signed, is_due: true, .. } = in_flight else { continue };

            let (by, epoch) = (passed.by, passed.epoch);
            if by == me {
                to_execute_here.push((*seq, order.clone(), signed.pace(), epoch));
            } else {
                give_spec(ctx, by, &order.action);
                ctx.send(by, Pass { seq: *seq, order: (**signed).clone(), epoch });
            }
        }

        for (seq, order, pace, epoch) in to_execute_here {
            let progress = self.execute(ctx, snapshot, &order, pace, epoch);
            self.order_queue.on_progress(ctx, seq, progress);
        }
    }

    /// As master, makes an order durable if a row will name it by its hash. Then decides about it. An order that an
    /// executor carries out is forwarded instead.
    fn store_and_decide(
        &mut self,
        ctx: &mut CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        requester: Requester,
        order: Order,
        signed: &SignedOrder,
    ) {
        if is_forwarded(&order.action) {
            // An order that the table still names was carried out already, so it is only answered.
            if ctx.table().is_some_and(|table| table.orders.contains(&order_id(&order))) {
                return send_answer(ctx, requester, Ok(()));
            }
            return self.forward_to_executor(ctx, snapshot, requester, &order, signed);
        }

        if let Action::Forget { node, incarnation } = order.action {
            if let Err(refusal) = may_forget(ctx, &self.pending(snapshot), node, incarnation) {
                return send_answer(ctx, requester, Err(refusal));
            }
            self.notices.push(Notice::Forget(Box::new(signed.clone())));
        }

        let hash = signed.hash();
        let must_store = matches!(order.action, Action::Run(_)) && ctx.specs.get(&hash).is_none();
        if must_store {
            // `on_spec_durable` continues.
            self.order_queue.open(ctx, requester, Stage::Storing(Box::new(order), hash));
            let record = Record::Spec(Box::new(signed.clone()));
            ctx.persist(record, Purpose::Spec(Box::new(signed.clone())));
        } else {
            let stage = Stage::Deciding(Box::new(order.clone()), hash);
            let id = self.order_queue.open(ctx, requester, stage);
            self.decide(ctx, snapshot, id, &order, hash);
        }
    }

    /// Refuses an order, unless it lacks only capacity that a sleeping board has.
    fn refuse_or_wait(
        &mut self,
        ctx: &mut CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        id: u64,
        order: &Order,
        hash: SpecHash,
        error: CommandError,
    ) {
        let lacks_capacity = matches!(error, CommandError::NoRoom(_)) && snapshot.reign.is_some();
        if !lacks_capacity || !self.wakes_for_order(ctx, snapshot, &order.action) {
            return self.order_queue.close(ctx, id, Err(error));
        }

        if let Some(open) = self.order_queue.open.get_mut(&id) {
            open.stage = Stage::DecideAgain(Box::new(order.clone()), hash);
            open.search = Default::default();
        }
        self.order_queue.on_progress(ctx, id, Progress::Working);
    }

    /// Turns an order into a change of the newest committed table, or refuses it. The order may first have to wait
    /// for a search for boards, for capacity, or for boards to prepare a new version.
    fn decide(
        &mut self,
        ctx: &mut CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        id: u64,
        order: &Order,
        hash: SpecHash,
    ) {
        self.order_queue.replace_new_versions(ctx, id, &order.action);
        if let Action::Run(spec) = &order.action {
            // Failures with the old specification say nothing about the new one.
            self.skipped_boards.retain(|instance, _| instance.service != spec.name);
            self.future_standbys.retain(|instance, _| instance.service != spec.name);
        }

        if let Action::Power { node, verb } = order.action {
            let order = Some(order_id(order));
            return match self.decide_power(ctx, snapshot, node, verb) {
                Ok(what) => self.notices.push(Notice::Change(Box::new(Change { id, what, order }))),
                Err(error) => self.order_queue.close(ctx, id, Err(error)),
            };
        }

        let pending = self.pending(snapshot);
        let Some(open) = self.order_queue.open.get_mut(&id) else { return };
        let basis = Basis { pending, suspected: &snapshot.suspected, search: &mut open.search };

        let what = match change_for(ctx, basis, &order.action, hash) {
            Ok(Some(what)) => what,
            // The search for boards is still in progress.
            Ok(None) => return open.stage = Stage::DecideAgain(Box::new(order.clone()), hash),
            Err(error) => return self.refuse_or_wait(ctx, snapshot, id, order, hash, error),
        };

        // A running service is stopped only for a version that could start (rule `prepare-before-stop`).
        let mut preparers = who_prepares(ctx, order, &what).into_iter();
        if let Some(board) = preparers.find(|board| !open.prepared_on.contains(board)) {
            open.stage = Stage::Preparing(board, Box::new(order.clone()), hash);
            open.not_before = ctx.now;
            return self.ask_to_prepare(ctx, id);
        }

        // The new version is tried on the standby, so the active carries the order out as a planned move.
        if needs_move(ctx, order, &what) {
            let requester = open.asked_by;
            let Some(signed) = ctx.specs.order(&hash).cloned() else { return };
            self.order_queue.open.remove(&id);
            return self.forward_to_executor(ctx, snapshot, requester, order, &signed);
        }

        let order = Some(order_id(order));
        self.notices.push(Notice::Change(Box::new(Change { id, what, order })));
    }
}

#[cfg(test)]
mod tests;
