//! The way of an operator's signed order to a changed row.
//!
//! Any board accepts an order and passes it to the master. The master checks the order, stores it durably,
//! and asks the authority for the change.

use core::time::Duration;
use std::collections::BTreeMap;

use super::order_decisions::{
    decide_drain, decide_row, decide_run, is_passed, service_of, who_carries_out,
};
use super::preparation::who_prepares;
use super::search::Search;
use super::trial::needs_move;
use super::{AuthoritySnapshot, Failover, Notice};
use crate::base::bounded::Text;
use crate::base::id::{Epoch, NodeId, OpId};
use crate::base::machine::Time;
use crate::interface::io::{Effect, Reply};
use crate::interface::journal::Record;
use crate::interface::reason::{CommandError, Conflict, Unanswered};
use crate::parts::call_context::CallContext;
use crate::parts::ops::Purpose;
use crate::service::order::{Action, Instance, Order, OrderError, SignedOrder};
use crate::state::change::{Change, Verdict};
use crate::state::noted::{Noted, noted};
/// Release 0.1.0 has this limit here.
#[doc(hidden)]
pub use crate::state::specs::ORDERS_OPEN_MAX;
use crate::state::specs::SpecHash;
use crate::state::table::{CheckpointId, Row};
use crate::trust::judge::is_revoked;
use crate::wire::WIRE_GRACEFUL;
use crate::wire::failover::{Pass, Prepare, Spec, Submit, Submitted, Working};

/// How long an order may take. After that its result is reported as unknown.
const ORDER_PATIENCE: Duration = Duration::from_secs(8);
/// The same for an order that another board carries out. Both times begin again when that board says that it works on it.
pub(super) const PASSED_PATIENCE: Duration = Duration::from_secs(6);
/// No order stays open for longer, whatever another board says. A large image may need that long.
pub const ORDER_TIME_MAX: Duration = Duration::from_secs(3600);
/// The time between two attempts to reach the master.
const ORDER_RETRY: Duration = Duration::from_millis(200);
/// The time between two questions to a board that gets ready for a new version.
const PREPARE_AGAIN: Duration = Duration::from_secs(1);

/// Orders that are not answered yet.
#[derive(Default, Debug)]
pub(super) struct OrderQueue {
    next: u64,
    retry_at: Time,
    open: BTreeMap<u64, Open>,
}

#[derive(Debug)]
struct Open {
    asked_by: Asker,
    since: Time,
    until: Time,
    /// When the order may be sent to a master again.
    not_before: Time,
    stage: Stage,
    /// The search for a board that can start the service.
    search: Search,
    /// The board that is ready for the new version.
    prepared_on: Option<NodeId>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Asker {
    /// A command on this board.
    Here(OpId),
    /// Another board, and its number for the order.
    Board(NodeId, u64),
}

#[derive(Debug)]
enum Stage {
    /// No master is known or can be reached yet.
    Waiting(Box<SignedOrder>),
    /// This master has the order and decides.
    WithMaster(NodeId, Box<SignedOrder>),
    /// This board writes the order to its journal.
    Storing(Box<Order>, SpecHash),
    /// The authority decides.
    Deciding(Box<Order>, SpecHash),
    /// The order is decided again soon, because the row has changed or a board for the start was not found
    /// yet.
    DecideAgain(Box<Order>, SpecHash),
    /// Another board carries it out.
    WithBoard(OnItsWay),
    /// This board gets ready for the new version. Then the order is decided again.
    Preparing(NodeId, Box<Order>, SpecHash),
}

impl Stage {
    /// Another board that sent the order waits as long as [`ORDER_PATIENCE`], and must have the answer by then.
    fn patience(&self) -> Duration {
        let is_passed = matches!(self, Self::WithBoard(_) | Self::Preparing(..));
        if is_passed { PASSED_PATIENCE } else { ORDER_PATIENCE }
    }

    /// The order, if it waits until another board is ready for a new version, or has stopped the old one.
    fn new_version(&self) -> Option<&Action> {
        let order = match self {
            Self::Preparing(_, order, _) => order,
            Self::WithBoard(way) => &way.order,
            _ => return None,
        };
        Some(&order.action).filter(|action| matches!(action, Action::Run(_)))
    }

    /// The other board that has the order.
    fn with(&self) -> Option<NodeId> {
        match self {
            Self::WithMaster(board, _) | Self::Preparing(board, ..) => Some(*board),
            Self::WithBoard(way) => Some(way.passed.by),
            Self::Waiting(_) | Self::Storing(..) | Self::Deciding(..) | Self::DecideAgain(..) => {
                None
            }
        }
    }
}

/// An order that another board carries out, and how to see in the table that it is done.
#[derive(Clone, Debug)]
pub(super) struct Passed {
    pub(super) instance: Instance,
    /// The epoch that the order ends.
    pub(super) epoch: Epoch,
    pub(super) by: NodeId,
    pub(super) done: Done,
}

/// The row that shows that the order is done.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Done {
    /// The active released its epoch.
    Moved,
    /// The active released its epoch, and its standby has this order.
    Tried(SpecHash),
    /// The new epoch starts from this state.
    Restored(CheckpointId),
    /// The named board is active. It may claim the epoch although the row does not name it.
    Recovered,
}

impl Passed {
    fn is_done(&self, row: &Row) -> bool {
        let by_hand = row.previous == Epoch::default();
        match self.done {
            Done::Moved => row.released,
            Done::Tried(order) => row.released && row.spec == order,
            Done::Restored(base) => by_hand && row.base == base,
            Done::Recovered => by_hand && row.active == self.by,
        }
    }
}

/// An order that another board carries out. It is sent again and again, since that board may have an older
/// table.
#[derive(Debug)]
struct OnItsWay {
    passed: Passed,
    order: Box<Order>,
    signed: Box<SignedOrder>,
}

/// The numbers of orders begin with the incarnation of the board, followed by so many bits.
const INCARNATION_SHIFT: u32 = 32;

/// The answer to an order.
type Answer = Result<(), CommandError>;

/// What the board that works on an order has to say.
#[derive(Debug)]
pub(super) enum Progress {
    /// Nothing. The table shows whether the order is done.
    Silent,
    /// The order needs more time.
    Working,
    /// The order cannot be carried out.
    Failed(CommandError),
}

impl OrderQueue {
    fn open(&mut self, ctx: &CallContext<'_>, asked_by: Asker, stage: Stage) -> u64 {
        // Numbers differ between incarnations, so a late answer to an order of the last incarnation meets no
        // new order.
        self.next = self.next.max(ctx.me.record().incarnation.0 << INCARNATION_SHIFT) + 1;
        let until = ctx.now + stage.patience();
        let search = Search::default();
        let (since, not_before) = (ctx.now, ctx.now);
        let open = Open { asked_by, since, until, not_before, stage, search, prepared_on: None };
        self.open.insert(self.next, open);
        self.next
    }

    /// The orders that other boards carry out.
    fn passed(&self) -> Vec<(u64, Passed)> {
        let passed = |(id, open): (&u64, &Open)| match &open.stage {
            Stage::WithBoard(way) => Some((*id, way.passed.clone())),
            _ => None,
        };
        self.open.iter().filter_map(passed).collect()
    }

    /// The order behind a change of the epoch. The table stores it together with the change, so that the same
    /// order is not carried out again.
    pub(super) fn order_behind(&self, before: &Row, after: &Row) -> Option<Noted> {
        let instance = before.instance();
        self.open.values().find_map(|open| match &open.stage {
            Stage::WithBoard(OnItsWay { passed, order, .. })
                if passed.instance == instance
                    && passed.epoch == before.epoch
                    && after.epoch != before.epoch
                    && passed.is_done(after) =>
            {
                Some(noted(order))
            }
            _ => None,
        })
    }

    /// The order that is to replace that of the row when its active hands over.
    pub(super) fn update_of(&self, row: &Row) -> Option<SpecHash> {
        self.open.values().find_map(|open| {
            let Stage::WithBoard(OnItsWay { passed, order, signed }) = &open.stage else {
                return None;
            };
            let is_meant = passed.instance == row.instance() && passed.epoch == row.epoch;
            (is_meant && matches!(order.action, Action::Run(_))).then(|| signed.hash())
        })
    }

    /// Whether an operator ordered that board to start the instance, even if the row names other boards.
    pub(super) fn recovers(&self, instance: &Instance, by: &NodeId) -> bool {
        let wanted =
            |p: &Passed| p.done == Done::Recovered && p.by == *by && p.instance == *instance;
        self.passed().iter().any(|(_, passed)| wanted(passed))
    }

    pub(super) fn due(&self) -> Option<Time> {
        let waits = |open: &Open| {
            !matches!(open.stage, Stage::WithMaster(..) | Stage::Storing(..) | Stage::Deciding(..))
        };
        let due =
            |open: &Open| if waits(open) { open.until.min(self.retry_at) } else { open.until };
        self.open.values().map(due).min()
    }

    pub(super) fn expire(&mut self, ctx: &mut CallContext<'_>) {
        let late: Vec<u64> =
            self.open.iter().filter(|(_, open)| open.until <= ctx.now).map(|(id, _)| *id).collect();
        for id in late {
            let error = match self.open.get(&id).map(|open| &open.stage) {
                Some(Stage::Waiting(_)) => CommandError::NoMaster,
                Some(Stage::WithBoard(_) | Stage::Preparing(..)) => CommandError::NotCarriedOut,
                Some(Stage::DecideAgain(..)) => CommandError::Conflict(Conflict::Again),
                _ => CommandError::Unknown(Unanswered::Late),
            };
            self.close(ctx, id, Err(error));
        }
    }

    /// The board `by` is ready for a new version, or cannot run it.
    pub(super) fn on_prepared(
        &mut self,
        ctx: &mut CallContext<'_>,
        by: NodeId,
        id: u64,
        answer: Answer,
    ) {
        let Some(open) = self.open.get_mut(&id) else { return };
        match &open.stage {
            Stage::Preparing(board, order, hash) if *board == by && answer.is_ok() => {
                open.stage = Stage::DecideAgain(order.clone(), *hash);
                open.prepared_on = Some(by);
                self.retry_at = ctx.now;
            }
            Stage::Preparing(board, ..) if *board == by => self.close(ctx, id, answer),
            _ => {}
        }
    }

    /// Ends the earlier orders for new versions of the same service. They would undo the order `id` when they are done.
    fn replace_new_versions(&mut self, ctx: &mut CallContext<'_>, id: u64, action: &Action) {
        let is_replaced = |(earlier, open): (&u64, &Open)| {
            (service_of(open.stage.new_version()?) == service_of(action)).then_some(*earlier)
        };
        for earlier in self.open.range(..id).filter_map(is_replaced).collect::<Vec<_>>() {
            self.close(ctx, earlier, Err(CommandError::Conflict(Conflict::Moved)));
        }
    }

    /// Another board is master. The askers give it the orders for new versions again, since only a master can complete them.
    fn return_new_versions(&mut self, ctx: &mut CallContext<'_>) {
        let open = self.open.iter().filter(|(_, open)| open.stage.new_version().is_some());
        for id in open.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.close(ctx, id, Err(CommandError::NotMaster));
        }
    }

    /// Takes the word of the board that works on an order.
    fn on_progress(&mut self, ctx: &mut CallContext<'_>, id: u64, progress: Progress) {
        let Some(open) = self.open.get_mut(&id) else { return };
        match progress {
            Progress::Silent => {}
            Progress::Failed(error) => self.close(ctx, id, Err(error)),
            Progress::Working => {
                let until = ctx.now + open.stage.patience();
                open.until = until.min(open.since + ORDER_TIME_MAX);
                tell_progress(ctx, open.asked_by, Progress::Working);
            }
        }
    }

    fn close(&mut self, ctx: &mut CallContext<'_>, id: u64, answer: Answer) {
        if let Some(open) = self.open.remove(&id) {
            tell(ctx, open.asked_by, answer);
        }
    }
}

pub(super) fn tell(ctx: &mut CallContext<'_>, asker: Asker, answer: Answer) {
    match asker {
        Asker::Here(op) => {
            let reply = answer.map_or_else(Reply::from, |()| Reply::Done);
            ctx.out.push(Effect::Reply { op, reply });
        }
        Asker::Board(node, seq) => {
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

pub(super) fn tell_progress(ctx: &mut CallContext<'_>, asker: Asker, progress: Progress) {
    match (progress, asker) {
        (Progress::Failed(error), _) => tell(ctx, asker, Err(error)),
        (Progress::Working, Asker::Board(node, seq)) if ctx.speaks(&node, WIRE_GRACEFUL) => {
            ctx.send(node, Working { seq });
        }
        (Progress::Working | Progress::Silent, _) => {}
    }
}

/// Sends the specification to the board that is to recover a service. The row does not name that board yet, so no
/// other board gives it the specification (rule `orders-for-their-boards`).
fn give_spec(ctx: &mut CallContext<'_>, to: NodeId, action: &Action) {
    let Action::Recover { service, .. } = action else { return };
    let instance = Instance { service: service.clone(), ordinal: 0 };
    let row = ctx.directory.newest().and_then(|newest| newest.table.row(&instance));
    if let Some(order) = row.and_then(|row| ctx.specs.order(&row.spec)).cloned() {
        ctx.send(to, Spec { order });
    }
}

/// An order that some board of the mesh could not read is refused.
fn all_can_read(ctx: &CallContext<'_>, order: &Order) -> Answer {
    let Action::Run(spec) = &order.action else { return Ok(()) };
    let below: Vec<&str> =
        ctx.members.below(spec.wire_version()).map(|member| &*member.record.name).collect();
    if below.is_empty() {
        return Ok(());
    }
    let names = below.into_iter().map(str::to_owned).collect();
    Err(CommandError::UpdateFirst(spec.name.to_string(), names))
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
        self.take_order(ctx, snapshot, Asker::Here(op), order);
    }

    /// Handles an order that another board passed on.
    pub(crate) fn on_submit(
        &mut self,
        ctx: &mut CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        from: NodeId,
        submit: Submit,
    ) {
        let asker = Asker::Board(from, submit.seq);
        if snapshot.reign.is_none() {
            return tell(ctx, asker, Err(CommandError::NotMaster));
        }
        self.take_order(ctx, snapshot, asker, submit.order);
    }

    /// Handles the answer of a master, or the refusal of a board that should carry out an order.
    pub(crate) fn on_submitted(
        &mut self,
        ctx: &mut CallContext<'_>,
        from: NodeId,
        answer: &Submitted,
    ) {
        let Some(open) = self.order_queue.open.get_mut(&answer.seq) else { return };
        match &open.stage {
            Stage::WithMaster(to, _) if *to != from => return,
            Stage::WithMaster(_, signed)
                if !answer.done && *answer.code == *CommandError::NotMaster.code() =>
            {
                // The mesh elects another master.
                open.stage = Stage::Waiting(signed.clone());
                open.not_before = ctx.now + ORDER_RETRY;
                return;
            }
            Stage::WithMaster(..) | Stage::Preparing(..) => {}
            // Only the table shows that the order is done.
            Stage::WithBoard(way) if way.passed.by == from && !answer.done => {}
            _ => return,
        }
        let error = || CommandError::told(&answer.code, &answer.text);
        let verdict = if answer.done { Ok(()) } else { Err(error()) };
        match open.stage {
            Stage::Preparing(..) => self.order_queue.on_prepared(ctx, from, answer.seq, verdict),
            _ => self.order_queue.close(ctx, answer.seq, verdict),
        }
    }

    /// Another board says that it still works on an order.
    pub(crate) fn on_working(&mut self, ctx: &mut CallContext<'_>, from: NodeId, seq: u64) {
        if self.order_queue.open.get(&seq).is_some_and(|open| open.stage.with() == Some(from)) {
            self.order_queue.on_progress(ctx, seq, Progress::Working);
        }
    }

    /// An order is durable here. Decides about it if it waited for that.
    pub(crate) fn on_spec_kept(
        &mut self,
        ctx: &mut CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        hash: &SpecHash,
    ) {
        let waiting: Vec<u64> = self
            .order_queue
            .open
            .iter()
            .filter(|(_, open)| matches!(&open.stage, Stage::Storing(_, kept) if kept == hash))
            .map(|(id, _)| *id)
            .collect();
        for id in waiting {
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
            open.until = open.until.min(ctx.now + PASSED_PATIENCE);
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

    fn take_order(
        &mut self,
        ctx: &mut CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        asker: Asker,
        signed: SignedOrder,
    ) {
        let again = matches!(asker, Asker::Board(..))
            && self.order_queue.open.values().any(|open| open.asked_by == asker);
        if again {
            // This order is open already and will be answered.
            return;
        }
        if self.order_queue.open.len() >= ORDERS_OPEN_MAX {
            return tell(ctx, asker, Err(CommandError::Busy));
        }
        let judged = match snapshot.reign {
            Some(_) => ctx.timely(&signed),
            None => ctx.authorised(&signed),
        };
        let order = match judged {
            Ok(order) => order,
            Err(error) => return tell(ctx, asker, Err(CommandError::Refused(error.to_string()))),
        };
        if let Err(refusal) = all_can_read(ctx, &order) {
            return tell(ctx, asker, Err(refusal));
        }
        if snapshot.reign.is_some() {
            return self.keep_order(ctx, snapshot, asker, order, &signed);
        }
        self.order_queue.open(ctx, asker, Stage::Waiting(Box::new(signed)));
        self.pass_on(ctx, snapshot);
    }

    /// Sends waiting orders to the master, if there is a link to it.
    pub(super) fn pass_on(&mut self, ctx: &mut CallContext<'_>, snapshot: &AuthoritySnapshot) {
        if snapshot.reign.is_none() && snapshot.master.is_some_and(|it| it != ctx.me.id()) {
            self.order_queue.return_new_versions(ctx);
        }
        if ctx.now >= self.order_queue.retry_at {
            self.order_queue.retry_at = ctx.now + ORDER_RETRY;
            self.pass_again(ctx, snapshot);
            for id in self.order_queue.open.keys().copied().collect::<Vec<_>>() {
                self.ask_to_prepare(ctx, id);
            }
            let again = |(id, open): (&u64, &Open)| {
                matches!(open.stage, Stage::DecideAgain(..)).then_some(*id)
            };
            let again: Vec<u64> = self.order_queue.open.iter().filter_map(again).collect();
            for id in again {
                self.decide_now(ctx, snapshot, id);
            }
        }
        if snapshot.reign.is_some() {
            return self.take_what_waits(ctx, snapshot);
        }
        let Some(master) = snapshot.master.filter(|master| *master != ctx.me.id()) else { return };
        for (seq, open) in &mut self.order_queue.open {
            let Stage::Waiting(signed) = &open.stage else { continue };
            if ctx.now < open.not_before {
                continue;
            }
            ctx.links.want_until(master, open.until, ctx.now);
            if ctx.send(master, Submit { seq: *seq, order: (**signed).clone() }) {
                open.stage = Stage::WithMaster(master, signed.clone());
            }
        }
    }

    /// This board has become master: decides about the waiting orders.
    fn take_what_waits(&mut self, ctx: &mut CallContext<'_>, snapshot: &AuthoritySnapshot) {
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
    pub(super) fn order_queue_follows_table(&mut self, ctx: &mut CallContext<'_>) {
        for (id, passed) in self.order_queue.passed() {
            match ctx.directory.newest().and_then(|newest| newest.table.row(&passed.instance)) {
                Some(row) if row.epoch == passed.epoch => {}
                Some(row) if passed.is_done(row) => self.order_queue.close(ctx, id, Ok(())),
                _ => {
                    let error = CommandError::Conflict(Conflict::Moved);
                    self.order_queue.close(ctx, id, Err(error));
                }
            }
        }
    }

    /// As master, lets another board or this one carry out an order.
    fn pass(
        &mut self,
        ctx: &mut CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        asker: Asker,
        order: &Order,
        signed: &SignedOrder,
    ) {
        let passed = match who_carries_out(ctx, &order.action) {
            Ok(passed) => passed,
            Err(refusal) => return tell(ctx, asker, Err(refusal)),
        };
        let is_trial = matches!(order.action, Action::Run(_));
        let done = if is_trial { Done::Tried(signed.hash()) } else { passed.done };
        let passed = Passed { done, ..passed };
        let (by, epoch) = (passed.by, passed.epoch);
        let mut seq = u64::default();
        if matches!(order.action, Action::Checkpoint(_)) {
            tell(ctx, asker, Ok(()));
        } else {
            let (order, signed) = (Box::new(order.clone()), Box::new(signed.clone()));
            let stage = Stage::WithBoard(OnItsWay { passed, order, signed });
            seq = self.order_queue.open(ctx, asker, stage);
        }
        if by == ctx.me.id() {
            let progress = self.carry_out(ctx, snapshot, (order, signed.pace()), epoch);
            self.order_queue.on_progress(ctx, seq, progress);
        } else {
            ctx.links.want_until(by, ctx.now + ORDER_PATIENCE, ctx.now);
            give_spec(ctx, by, &order.action);
            ctx.send(by, Pass { seq, order: signed.clone(), epoch });
        }
    }

    /// Asks the board that gets ready for an order, if there is one and the question is due.
    fn ask_to_prepare(&mut self, ctx: &mut CallContext<'_>, seq: u64) {
        let Some(open) = self.order_queue.open.get_mut(&seq) else { return };
        let Stage::Preparing(board, _, hash) = open.stage else { return };
        let Some(order) = ctx.specs.order(&hash).filter(|_| ctx.now >= open.not_before).cloned()
        else {
            return;
        };
        open.not_before = ctx.now + PREPARE_AGAIN;
        if board == ctx.me.id() {
            return self.prepare(ctx, (board, seq), &order);
        }
        ctx.links.want_until(board, ctx.now + ORDER_PATIENCE, ctx.now);
        ctx.send(board, Prepare { seq, order });
    }

    /// Sends the orders that other boards carry out once more.
    fn pass_again(&mut self, ctx: &mut CallContext<'_>, snapshot: &AuthoritySnapshot) {
        let me = ctx.me.id();
        let mut mine = Vec::new();
        for (seq, open) in &self.order_queue.open {
            let Stage::WithBoard(way) = &open.stage else { continue };
            if way.passed.by == me {
                mine.push((*seq, way.order.clone(), way.signed.pace(), way.passed.epoch));
            } else {
                let (order, epoch) = ((*way.signed).clone(), way.passed.epoch);
                give_spec(ctx, way.passed.by, &way.order.action);
                ctx.send(way.passed.by, Pass { seq: *seq, order, epoch });
            }
        }
        for (seq, order, pace, epoch) in mine {
            let progress = self.carry_out(ctx, snapshot, (&order, pace), epoch);
            self.order_queue.on_progress(ctx, seq, progress);
        }
    }

    /// As master, makes an order durable if a row will name it by its hash. Then decides about it.
    fn keep_order(
        &mut self,
        ctx: &mut CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        asker: Asker,
        order: Order,
        signed: &SignedOrder,
    ) {
        if is_passed(&order.action) {
            let newest = ctx.directory.newest();
            if newest.is_some_and(|newest| newest.table.orders.contains(&noted(&order))) {
                return tell(ctx, asker, Ok(()));
            }
            return self.pass(ctx, snapshot, asker, &order, signed);
        }
        let hash = signed.hash();
        let keeps = matches!(order.action, Action::Run(_)) && ctx.specs.get(&hash).is_none();
        if keeps {
            self.order_queue.open(ctx, asker, Stage::Storing(Box::new(order), hash));
            let record = Record::Spec(Box::new(signed.clone()));
            ctx.persist(record, Purpose::Spec(Box::new(signed.clone())));
        } else {
            let stage = Stage::Deciding(Box::new(order.clone()), hash);
            let id = self.order_queue.open(ctx, asker, stage);
            self.decide(ctx, snapshot, id, &order, hash);
        }
    }

    /// Turns an order into a change of the newest chosen table.
    fn decide(
        &mut self,
        ctx: &mut CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        id: u64,
        order: &Order,
        hash: SpecHash,
    ) {
        self.order_queue.replace_new_versions(ctx, id, &order.action);
        let decided = match &order.action {
            Action::Run(spec) => {
                // Failures with the old specification say nothing about the new one.
                let instance = Instance { service: spec.name.clone(), ordinal: 0 };
                self.passed_over.remove(&instance);
                self.fills.remove(&instance);
                let Some(open) = self.order_queue.open.get_mut(&id) else { return };
                let Some(decided) =
                    decide_run(ctx, snapshot, spec, hash, &mut open.search).transpose()
                else {
                    open.stage = Stage::DecideAgain(Box::new(order.clone()), hash);
                    return;
                };
                let prepares =
                    decided.as_ref().ok().and_then(|what| who_prepares(ctx, order, what));
                if let Some(board) = prepares.filter(|_| prepares != open.prepared_on) {
                    open.stage = Stage::Preparing(board, Box::new(order.clone()), hash);
                    open.not_before = ctx.now;
                    return self.ask_to_prepare(ctx, id);
                }
                if decided.as_ref().is_ok_and(|what| needs_move(ctx, order, what)) {
                    let (asker, signed) = (open.asked_by, ctx.specs.order(&hash).cloned());
                    let Some(signed) = signed else { return };
                    self.order_queue.open.remove(&id);
                    return self.pass(ctx, snapshot, asker, order, &signed);
                }
                decided
            }
            Action::Stop(name) => decide_row(ctx, name, |row| Some(Row { retiring: true, ..row })),
            Action::Remove { service, force } => decide_row(ctx, service, |row| {
                (!force).then_some(Row { retiring: true, removing: true, ..row })
            }),
            Action::Drain { node, drained } => decide_drain(ctx, *node, *drained),
            Action::RecoverMesh { .. } => Err(CommandError::NotHere),
            // The board that carries out such an order gets it from `pass`.
            Action::Move(name)
            | Action::Checkpoint(name)
            | Action::Restore { service: name, .. }
            | Action::Recover { service: name, .. } => decide_row(ctx, name, Some),
        };
        match decided {
            Err(error) => self.order_queue.close(ctx, id, Err(error)),
            Ok(what) => {
                let order = Some(noted(order));
                self.notices.push(Notice::Change(Box::new(Change { id, what, order })));
            }
        }
    }
}

#[cfg(test)]
mod tests;
