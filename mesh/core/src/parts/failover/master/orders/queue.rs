//! The orders that are not answered yet, and the stage of each.

use core::time::Duration;
use std::collections::BTreeMap;

use super::{report_progress, send_answer};
use crate::base::id::{Epoch, NodeId, OpId};
use crate::base::machine::Time;
use crate::interface::reason::{CommandError, Conflict, Unanswered};
use crate::parts::call_context::CallContext;
use crate::parts::failover::master::order_decisions::service_of;
use crate::parts::failover::master::repair::names;
use crate::parts::failover::master::search::Search;
use crate::service::order::{Action, Instance, Order, SignedOrder};
use crate::state::order_id::{OrderId, order_id};
use crate::state::specs::SpecHash;
use crate::state::table::{CheckpointId, Row};

/// How long an order may take. After that its result is reported as unknown.
pub(super) const ORDER_TIMEOUT: Duration = Duration::from_secs(8);
/// The timeout of an order that another board executes. Both timeouts restart when that board reports progress.
pub(in crate::parts::failover) const FORWARDED_TIMEOUT: Duration = Duration::from_secs(6);
/// No order stays open for longer, whatever another board says. A large image may need that long.
pub const ORDER_TIME_MAX: Duration = Duration::from_secs(3600);

/// Orders that are not answered yet.
#[derive(Default, Debug)]
pub(in crate::parts::failover) struct OrderQueue {
    pub(super) next: u64,
    pub(super) retry_at: Time,
    pub(super) open: BTreeMap<u64, Open>,
}

#[derive(Debug)]
pub(super) struct Open {
    pub(super) asked_by: Requester,
    pub(super) since: Time,
    pub(super) until: Time,
    /// When the order may be sent to a master again.
    pub(super) not_before: Time,
    pub(super) stage: Stage,
    /// The search for a board that can start the service.
    pub(super) search: Search,
    /// The boards that are ready for the new version.
    pub(super) prepared_on: Vec<NodeId>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::parts::failover) enum Requester {
    /// A command on this board.
    Here(OpId),
    /// Another board, and its number for the order.
    Board(NodeId, u64),
}

#[derive(Debug)]
pub(super) enum Stage {
    /// No master is known or can be reached yet.
    Waiting(Box<SignedOrder>),
    /// This master has the order and decides.
    WithMaster(NodeId, Box<SignedOrder>),
    /// This board writes the order to its journal.
    Storing(Box<Order>, SpecHash),
    /// The authority decides.
    Deciding(Box<Order>, SpecHash),
    /// The order is decided again soon, because the row of the placement table has changed or a board for the start was
    /// not found yet.
    DecideAgain(Box<Order>, SpecHash),
    /// Another board executes the order.
    WithBoard(InFlight),
    /// This board gets ready for the new version. Then the order is decided again.
    Preparing(NodeId, Box<Order>, SpecHash),
}

impl Stage {
    /// The timeout of this stage. The board that sent the order waits as long as [`ORDER_TIMEOUT`], and must have the
    /// answer by then.
    pub(super) fn timeout(&self) -> Duration {
        let is_forwarded = matches!(self, Self::WithBoard(_) | Self::Preparing(..));
        if is_forwarded { FORWARDED_TIMEOUT } else { ORDER_TIMEOUT }
    }

    /// The order, if it waits until another board is ready for a new version, or has stopped the old one.
    pub(super) fn new_version(&self) -> Option<&Action> {
        let order = match self {
            Self::Preparing(_, order, _) => order,
            Self::WithBoard(in_flight) => &in_flight.order,
            _ => return None,
        };
        Some(&order.action).filter(|action| matches!(action, Action::Run(_)))
    }

    /// The other board that has the order.
    pub(super) fn with(&self) -> Option<NodeId> {
        match self {
            Self::WithMaster(board, _) | Self::Preparing(board, ..) => Some(*board),
            Self::WithBoard(in_flight) => Some(in_flight.passed.by),
            Self::Waiting(_) | Self::Storing(..) | Self::Deciding(..) | Self::DecideAgain(..) => {
                None
            }
        }
    }
}

/// An order that another board carries out, and how to see in the table that it is done.
#[derive(Clone, Debug)]
pub(in crate::parts::failover) struct Forwarded {
    pub(in crate::parts::failover) instance: Instance,
    /// The epoch that the order ends.
    pub(in crate::parts::failover) epoch: Epoch,
    pub(in crate::parts::failover) by: NodeId,
    pub(in crate::parts::failover) done: Done,
}

/// The row that shows that the order is done.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::parts::failover) enum Done {
    /// The active released its epoch.
    Moved,
    /// The active released its epoch to this board.
    MovedTo(NodeId),
    /// The active released its epoch, and its standby has this order.
    Tried(SpecHash),
    /// The new epoch starts from this state.
    Restored(CheckpointId),
    /// The named board is active. It may claim the epoch although the row does not name it.
    Recovered,
}

impl Forwarded {
    /// Whether a move has ended in a takeover, because the active is sick.
    pub(super) fn has_given_way(&self, ctx: &CallContext<'_>, row: &Row) -> bool {
        let is_wanted = [Done::Moved, Done::MovedTo(row.active)].contains(&self.done);
        is_wanted && row.active != self.by && ctx.members.is_sick(&self.by)
    }

    pub(super) fn is_done(&self, row: &Row) -> bool {
        let by_hand = row.previous == Epoch::default();
        match self.done {
            Done::Moved => row.released,
            Done::MovedTo(to) => row.released && row.active == to,
            Done::Tried(order) => row.released && row.spec == order,
            Done::Restored(base) => by_hand && row.base == base,
            Done::Recovered => by_hand && row.active == self.by,
        }
    }
}

/// An order that another board carries out. It is sent repeatedly, since that board may have an older
/// table.
#[derive(Debug)]
pub(super) struct InFlight {
    pub(super) passed: Forwarded,
    pub(super) order: Box<Order>,
    pub(super) signed: Box<SignedOrder>,
    /// For a move to a chosen board: whether the row has named that board.
    pub(super) was_named: bool,
    /// Whether the board may get the order. A move to a chosen board waits until the master has checked that board.
    pub(super) is_due: bool,
}

/// The numbers of orders begin with the incarnation of the board, followed by this many bits.
pub(super) const INCARNATION_SHIFT: u32 = 32;

/// The answer to an order.
pub(super) type Answer = Result<(), CommandError>;

/// The progress report of the board that works on an order.
#[derive(Debug)]
pub(in crate::parts::failover) enum Progress {
    /// Nothing. The table shows whether the order is done.
    Silent,
    /// The order needs more time.
    Working,
    /// The order cannot be carried out.
    Failed(CommandError),
}

impl OrderQueue {
    pub(super) fn open(&mut self, ctx: &CallContext<'_>, asked_by: Requester, stage: Stage) -> u64 {
        // Numbers differ between incarnations, so a late answer to an order of the last incarnation matches no new
        // order.
        self.next = self.next.max(ctx.me.record().incarnation.0 << INCARNATION_SHIFT) + 1;
        let until = ctx.now + stage.timeout();
        let search = Search::default();
        let (since, not_before) = (ctx.now, ctx.now);
        let open =
            Open { asked_by, since, until, not_before, stage, search, prepared_on: Vec::new() };
        self.open.insert(self.next, open);
        self.next
    }

    /// The numbers of the open orders in these stages.
    pub(super) fn ids_in(&self, is_wanted: impl Fn(&Stage) -> bool) -> Vec<u64> {
        self.open.iter().filter(|(_, open)| is_wanted(&open.stage)).map(|(id, _)| *id).collect()
    }

    /// The orders that other boards carry out.
    pub(super) fn passed(&self) -> Vec<(u64, Forwarded)> {
        let passed = |(id, open): (&u64, &Open)| match &open.stage {
            Stage::WithBoard(in_flight) => Some((*id, in_flight.passed.clone())),
            _ => None,
        };
        self.open.iter().filter_map(passed).collect()
    }

    /// Records whether the row names the target of a move. A board without the program is named only for a moment.
    pub(super) fn record_row(&mut self, id: u64, row: &Row) {
        if let Some(Stage::WithBoard(in_flight)) =
            self.open.get_mut(&id).map(|open| &mut open.stage)
            && let Done::MovedTo(to) = in_flight.passed.done
        {
            in_flight.was_named |= names(row, to);
        }
    }

    /// Whether another board carries out an order.
    pub(in crate::parts::failover) fn moves_something(&self) -> bool {
        self.open.values().any(|open| matches!(open.stage, Stage::WithBoard(_)))
    }

    /// The order behind a change of the epoch. The table stores it together with the change, so that the same
    /// order is not carried out again.
    pub(in crate::parts::failover) fn order_behind(
        &self,
        before: &Row,
        after: &Row,
    ) -> Option<OrderId> {
        let instance = before.instance();
        self.open.values().find_map(|open| match &open.stage {
            Stage::WithBoard(InFlight { passed, order, .. })
                if passed.instance == instance
                    && passed.epoch == before.epoch
                    && after.epoch != before.epoch
                    && passed.is_done(after) =>
            {
                Some(order_id(order))
            }
            _ => None,
        })
    }

    /// The new order that replaces the order of the row when the active hands over.
    pub(in crate::parts::failover) fn update_of(&self, row: &Row) -> Option<SpecHash> {
        self.open.values().find_map(|open| {
            let Stage::WithBoard(InFlight { passed, order, signed, .. }) = &open.stage else {
                return None;
            };
            let matches_row = passed.instance == row.instance() && passed.epoch == row.epoch;
            (matches_row && matches!(order.action, Action::Run(_))).then(|| signed.hash())
        })
    }

    /// Whether an operator ordered that board to start the instance, even if the row names other boards.
    pub(in crate::parts::failover) fn recovers(&self, instance: &Instance, by: &NodeId) -> bool {
        let wanted =
            |p: &Forwarded| p.done == Done::Recovered && p.by == *by && p.instance == *instance;
        self.passed().iter().any(|(_, passed)| wanted(passed))
    }

    pub(in crate::parts::failover) fn due(&self) -> Option<Time> {
        let waits = |open: &Open| {
            !matches!(open.stage, Stage::WithMaster(..) | Stage::Storing(..) | Stage::Deciding(..))
        };
        let due =
            |open: &Open| if waits(open) { open.until.min(self.retry_at) } else { open.until };
        self.open.values().map(due).min()
    }

    pub(in crate::parts::failover) fn expire(&mut self, ctx: &mut CallContext<'_>) {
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
    pub(in crate::parts::failover) fn on_prepared(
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
                open.prepared_on.push(by);
                self.retry_at = ctx.now;
            }
            Stage::Preparing(board, ..) if *board == by => self.close(ctx, id, answer),
            _ => {}
        }
    }

    /// Ends the earlier orders for new versions of the same service. They would undo the order `id` when they are done.
    pub(super) fn replace_new_versions(
        &mut self,
        ctx: &mut CallContext<'_>,
        id: u64,
        action: &Action,
    ) {
        // Weights and policies fit every version.
        if matches!(action, Action::Route { .. } | Action::ScaleBy { .. }) {
            return;
        }
        let is_replaced = |(earlier, open): (&u64, &Open)| {
            (service_of(open.stage.new_version()?) == service_of(action)).then_some(*earlier)
        };
        for earlier in self.open.range(..id).filter_map(is_replaced).collect::<Vec<_>>() {
            self.close(ctx, earlier, Err(CommandError::Conflict(Conflict::Moved)));
        }
    }

    /// Another board is master now. Refuses the open orders for new versions, since only a master can complete them.
    /// Their senders retry with the new master.
    pub(super) fn return_new_versions(&mut self, ctx: &mut CallContext<'_>) {
        let open = self.open.iter().filter(|(_, open)| open.stage.new_version().is_some());
        for id in open.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.close(ctx, id, Err(CommandError::NotMaster));
        }
    }

    /// Handles the progress report of the board that works on an order.
    pub(super) fn on_progress(&mut self, ctx: &mut CallContext<'_>, id: u64, progress: Progress) {
        let Some(open) = self.open.get_mut(&id) else { return };
        match progress {
            Progress::Silent => {}
            Progress::Failed(error) => self.close(ctx, id, Err(error)),
            Progress::Working => {
                let until = ctx.now + open.stage.timeout();
                open.until = until.min(open.since + ORDER_TIME_MAX);
                report_progress(ctx, open.asked_by, Progress::Working);
            }
        }
    }

    pub(super) fn close(&mut self, ctx: &mut CallContext<'_>, id: u64, answer: Answer) {
        if let Some(open) = self.open.remove(&id) {
            send_answer(ctx, open.asked_by, answer);
        }
    }
}
