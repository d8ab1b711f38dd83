//! The operator gives orders on some board, and repeats them until one succeeds.

use std::collections::BTreeSet;

use hedgerow_core::base::bounded::{List, Text};
use hedgerow_core::base::id::{CellId, NodeId, OpId};
use hedgerow_core::interface::io::{Command, MoveView, Reply};
use hedgerow_core::interface::reason::Reason;
use hedgerow_core::service::order::{Action, Instance, Order, SignedOrder};
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::state::power::PowerVerb;
use hedgerow_core::state::table::CheckpointId;

use super::World;
use super::task::Task;
use super::trial::{is_tried, is_tried_by_move};
use crate::board::{self, Operator, Wake};
use crate::expect::Expect;
use crate::faults::Fault;
use crate::ledger::Demand;
use crate::observe::SimEvent;
use crate::queue::BoardIndex;
use crate::seed::{self, Purpose};
use crate::service::{Found, Point, Release, Service, ServiceEvent};
use crate::time::{Nanos, SECOND};

/// An order of the operator, and its result.
#[derive(Debug)]
pub(super) struct QueuedOrder {
    /// The service, one of its instances, or another subject.
    pub(super) subject: String,
    /// Orders with the same queue are given one after another. The instances of a service share one.
    queue: String,
    pub(super) what: OrderKind,
    /// The board that is asked first.
    board: BoardIndex,
    pub(super) tries: u32,
    /// How often the operator has checked whether the order can be given.
    polls: u32,
    /// The command without an answer, and when it was given.
    asked: Option<(OpId, Nanos)>,
    pub(super) outcome: Option<bool>,
    /// The fault of the schedule that this order belongs to, if any.
    pub(super) fault: Option<u32>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum OrderKind {
    Run,
    Stop,
    Remove,
    Move,
    MoveTo(BoardIndex),
    Scale(u16),
    /// Run the next version: whether it fails, and its `reserve`.
    Update(bool, Option<u32>),
    /// Ask for the moves that would spread the services better.
    Rebalance,
    /// Restart the service from an earlier state. The value counts back from the newest state.
    Restore(usize),
    /// Let this board run the service with the state that it has.
    Recover(BoardIndex),
    /// These boards are gone forever, and the board that gets the order becomes the only voter.
    RecoverMesh(Vec<BoardIndex>),
    /// Drain a board (true), or lift the drain (false).
    Drain(NodeId, bool),
    Power(NodeId, PowerVerb),
    /// Revoke this identity, or this operator's key.
    Revoke(NodeId),
}

impl World {
    /// Queues the order that a fault describes. The fault has an effect only when the order is executed, so this
    /// returns false.
    pub(super) fn order_by_fault(&mut self, number: u32, fault: &Fault) -> bool {
        if let Fault::Revoke { node } = fault
            && !self.boards[usize::from(*node)].wanted
        {
            // Nobody revokes a board that was never on.
            return false;
        }
        let what = match fault {
            Fault::Run { .. } => OrderKind::Run,
            Fault::Move { .. } => OrderKind::Move,
            Fault::MoveTo { node, .. } => OrderKind::MoveTo(*node),
            Fault::Scale { count, .. } => OrderKind::Scale(*count),
            Fault::Update { fails, reserve, .. } => OrderKind::Update(*fails, *reserve),
            Fault::Rebalance => OrderKind::Rebalance,
            Fault::Stop { .. } => OrderKind::Stop,
            Fault::Remove { .. } => OrderKind::Remove,
            Fault::Restore { back, .. } => OrderKind::Restore(*back),
            Fault::Recover { node, .. } => OrderKind::Recover(*node),
            Fault::RecoverMesh { dead, .. } => OrderKind::RecoverMesh(dead.clone()),
            Fault::Drain { node } => OrderKind::Drain(self.boards[usize::from(*node)].id, true),
            Fault::Power { node, verb } => {
                OrderKind::Power(self.boards[usize::from(*node)].id, *verb)
            }
            Fault::Revoke { node } => OrderKind::Revoke(self.boards[usize::from(*node)].id),
            Fault::RevokeOperator => OrderKind::Revoke(self.operator.key.public()),
            _ => return false,
        };
        let (subject, board) = match fault {
            Fault::Drain { node } | Fault::Power { node, .. } | Fault::Revoke { node } => {
                (board_subject(*node), 0)
            }
            Fault::RecoverMesh { node, .. } => ("the mesh".to_owned(), *node),
            Fault::Rebalance => (PLACEMENT.to_owned(), 0),
            Fault::RevokeOperator => ("the operator".to_owned(), 0),
            _ => {
                let name = fault.service().unwrap_or_default();
                (name.to_owned(), self.plan.service_of(name).map_or(0, |service| service.board))
            }
        };
        self.queue_order(self.now, &subject, what, board, Some(number));
        false
    }

    /// Lifts the drain. The drained identity may differ from the board's present one.
    pub(super) fn undrain(&mut self, node: BoardIndex, number: u32) {
        let drain = self.wanted.iter_mut().find(|wanted| wanted.fault == Some(number));
        let Some(QueuedOrder { what: OrderKind::Drain(id, _), tries, outcome, .. }) = drain else {
            return;
        };
        if *tries == 0 {
            // The drain reached no board, so it is dropped.
            *outcome = Some(false);
            return;
        }
        let what = OrderKind::Drain(*id, false);
        self.queue_order(self.now, &board_subject(node), what, 0, None);
    }

    /// The operator has a new key.
    pub(super) fn replace_operator(&mut self, number: u32) {
        self.operator = board::operator(self.plan.seed, u64::from(number) + 1);
    }

    /// The operator recovers the mesh and declares some boards gone. The fault may break rules if one of these boards
    /// runs at that moment, or runs later and cannot learn of the recovery.
    pub(super) fn excuse_false_recovery(&mut self, fault: u32) {
        let Fault::RecoverMesh { node, dead } = &self.plan.schedule[fault as usize].fault else {
            return;
        };
        let is_running = |board: &BoardIndex| self.boards[usize::from(*board)].node.is_some();
        let is_new = !self.recovered.contains(&fault);
        let is_reachable = |board: &BoardIndex| !self.net.is_cut(*node, *board);
        if dead.iter().any(|board| is_running(board) && (is_new || !is_reachable(board))) {
            self.watch.excuse(self.plan.schedule[fault as usize].fault.may_break());
        }
        self.recovered.insert(fault);
    }

    /// Whether a board has learnt that this identity is revoked.
    pub(super) fn is_known_revoked(&self, node: &NodeId) -> bool {
        self.wanted.iter().any(|wanted| wanted.what == OrderKind::Revoke(*node) && wanted.tries > 0)
    }

    /// Identities that were revoked.
    pub(super) fn revoked(&self) -> BTreeSet<NodeId> {
        let done = self.wanted.iter().filter(|wanted| wanted.outcome == Some(true));
        done.filter_map(|wanted| match wanted.what {
            OrderKind::Revoke(node) => Some(node),
            _ => None,
        })
        .collect()
    }

    pub(super) fn queue_order(
        &mut self,
        at: Nanos,
        subject: &str,
        what: OrderKind,
        board: BoardIndex,
        fault: Option<u32>,
    ) {
        let number = self.wanted.len();
        self.wanted.push(QueuedOrder {
            subject: subject.to_owned(),
            queue: self.plan.service_of(subject).map_or(subject, |it| &it.name).to_owned(),
            what,
            board,
            tries: 0,
            polls: 0,
            asked: None,
            outcome: None,
            fault,
        });
        self.later(at, Task::Order(number));
    }

    /// Gives an order, or repeats it if there was no answer.
    pub(super) fn try_order(&mut self, number: usize) {
        let now = self.now;
        let wanted = &self.wanted[number];
        let before = self.wanted[..number].iter();
        let is_next = before
            .filter(|earlier| earlier.queue == wanted.queue)
            .all(|earlier| earlier.outcome.is_some());
        if wanted.outcome.is_some() || self.over {
            return;
        }
        // An order waits until all earlier orders about the same subject have a result.
        let waits = wanted.asked.is_some_and(|(_, at)| now < at + ORDER_TIMEOUT);
        let count = usize::from(self.plan.boards);
        let first = usize::from(wanted.board);
        // A forced recovery must go to the board that is to become the only voter.
        let asked = if matches!(wanted.what, OrderKind::RecoverMesh(_)) { 1 } else { count };
        let board = (0..asked).map(|n| (first + n) % count).find(|board| {
            let state = &self.boards[*board];
            let is_revoked = wanted.what == OrderKind::Revoke(state.id);
            state.node.is_some() && state.is_member && !self.net.paused[*board] && !is_revoked
        });
        let board = board.filter(|_| is_next && !waits).map(|board| board as BoardIndex);
        if board.is_some() && matches!(wanted.what, OrderKind::Restore(_)) {
            let wanted = &mut self.wanted[number];
            wanted.polls += 1;
            if wanted.polls > POLLS_MAX {
                // There is no earlier state to go back to.
                wanted.outcome = Some(false);
                return;
            }
        }
        if let Some((board, command)) =
            board.and_then(|board| Some((board, self.command(board, number)?)))
        {
            let state = self.board(board);
            state.commands += 1;
            let op = OpId(ORDER_OPS + (u64::from(board) << 32) + state.commands);
            let wanted = &mut self.wanted[number];
            wanted.tries += 1;
            wanted.asked = Some((op, now));
            self.wake(board, Wake::Command(op, command));
        }
        self.later(now + POLL_INTERVAL, Task::Order(number));
    }

    /// The command for a board. `None`: it cannot be given yet.
    fn command(&mut self, board: BoardIndex, number: usize) -> Option<Command> {
        if let OrderKind::Revoke(node) = self.wanted[number].what {
            return Some(Command::Revoke(board::revocation(self.plan.seed, node, self.now)));
        }
        if self.wanted[number].what == OrderKind::Rebalance {
            return Some(Command::PlanMoves);
        }
        let mut action = self.action(number)?;
        let demand = if let Action::Run(spec) = &action { Some(Demand::of(spec)) } else { None };
        if let Action::RecoverMesh { begins, alone, .. } = &mut action {
            let state = &self.boards[usize::from(board)];
            let node = state.node.as_ref()?;
            let newest = node.authority().table().version.max(node.directory().version());
            (*begins, *alone) = (newest.generation.number() + 1, Some(state.id));
        }
        let order = self.order(board, number, action);
        self.ordered.extend(demand.map(|demand| (order.hash(), demand)));
        self.last_order = Some(order.clone());
        Some(Command::Order(Box::new(order)))
    }

    /// The action of the order. `None`: it cannot be given yet.
    fn action(&mut self, number: usize) -> Option<Action> {
        let wanted = &self.wanted[number];
        let (name, what) = (Text::capped(&wanted.subject), wanted.what.clone());
        let instance = self.plan.instance(&wanted.subject);
        let id = |board: &BoardIndex| self.boards[usize::from(*board)].id;
        Some(match what {
            OrderKind::Run | OrderKind::Update(..) => {
                let service = self.plan.service_of(&name)?.clone();
                self.forget_removed(number, &service);
                Action::Run(Box::new(self.spec_of(number, &service)))
            }
            OrderKind::Scale(count) => Action::Scale { service: name, count },
            OrderKind::MoveTo(board) => Action::MoveTo { service: name, to: id(&board) },
            OrderKind::Stop => Action::Stop(name),
            OrderKind::Remove => Action::Remove { service: name, force: false },
            OrderKind::Move => Action::Move(name),
            OrderKind::Power(node, verb) => Action::Power { node, verb },
            OrderKind::Drain(node, drained) => Action::Drain { node, drained },
            // These are no signed orders: the root key signs a revocation, and a query changes nothing.
            OrderKind::Revoke(_) | OrderKind::Rebalance => return None,
            OrderKind::RecoverMesh(dead) => {
                let dead = List::capped(dead.iter().map(id));
                Action::RecoverMesh { dead, begins: 0, alone: None }
            }
            OrderKind::Recover(board) => {
                let from = id(&board);
                self.see(
                    board,
                    SimEvent::Service(&ServiceEvent::Forgiven { instance, from: None }),
                );
                Action::Recover { service: name, from }
            }
            OrderKind::Restore(back) => {
                let (board, at, from) = self.earlier_state(&instance, back)?;
                let from = Some(from);
                self.see(board, SimEvent::Service(&ServiceEvent::Forgiven { instance, from }));
                Action::Restore { service: name, at }
            }
        })
    }

    /// The version that the orders up to this one ask for.
    fn spec_of(&self, number: usize, service: &Service) -> ServiceSpec {
        let orders = self.wanted[..=number].iter().filter(|it| it.queue == service.name);
        let updates = orders.filter_map(|it| match it.what {
            // The operator does not repeat a `reserve` that was refused.
            OrderKind::Update(fails, _) if it.outcome == Some(false) => Some((fails, Some(0))),
            OrderKind::Update(fails, reserve) => Some((fails, reserve)),
            _ => None,
        });
        let mut spec = service.spec();
        self.add_third_copy(&mut spec);
        if let Some((number, (fails, reserve))) = (2..).zip(updates).last() {
            Release { number, fails }.put_into(&mut spec);
            let reserve = reserve.unwrap_or(service.placing.reserve_mib);
            spec.later.placement.reserve_bytes = u64::from(reserve) << 20;
            spec.later.update_by_move = is_tried_by_move(&service.name);
            if service.name.starts_with("unpinned") {
                spec.later.placement.constraints = Default::default();
            }
        }
        if let Some(programs) = &self.programs {
            programs.declare(&mut spec);
        }
        spec
    }

    /// An instance that is ordered after its removal is a new instance with the same name. It has no state of the
    /// removed one.
    fn forget_removed(&mut self, number: usize, service: &Service) {
        let earlier = self.wanted[..number].iter().rev().filter(|it| it.queue == service.name);
        let is_done = |it: &QueuedOrder| it.outcome == Some(true);
        let since_last = earlier.take_while(|it| {
            !(matches!(it.what, OrderKind::Run | OrderKind::Update(..)) && is_done(it))
        });
        let removals: Vec<_> =
            since_last.filter(|it| it.what == OrderKind::Remove && is_done(it)).collect();
        let is_removed = |instance: &Instance| {
            removals
                .iter()
                .any(|it| it.subject == service.name || it.subject == instance.to_string())
        };
        let removed: Vec<_> = self.plan.instances_of(service).filter(is_removed).collect();
        for instance in removed {
            if self.wanted[number].tries == 0 {
                self.boards.iter_mut().for_each(|board| board.host.reset_instance(&instance));
            }
            self.see(0, SimEvent::Service(&ServiceEvent::Anew { instance }));
        }
    }

    /// An earlier state that the service's board keeps, as `hedgerow why SERVICE` lists it there.
    fn earlier_state(
        &self,
        instance: &Instance,
        back: usize,
    ) -> Option<(BoardIndex, CheckpointId, Point)> {
        let board = self.running(&self.newest_row(instance)?.active)?;
        let store = &board.host.store;
        let at = store.ids(instance).rev().nth(back)?;
        match store.read(instance, at) {
            Found::State(point) => Some((board.index, at, point)),
            Found::OtherBytes | Found::Nothing(_) => None,
        }
    }

    fn order(&self, board: BoardIndex, number: usize, action: Action) -> SignedOrder {
        let wanted = &self.wanted[number];
        let issued = self.boards[usize::from(board)].clock.wall(self.now);
        let unique = (number as u64) << 32 | u64::from(wanted.tries);
        let random = seed::bytes(self.plan.seed, Purpose::Order, unique, self.now);
        let mut nonce = [0; 16];
        nonce.copy_from_slice(&random[..16]);
        let order = Order {
            mesh: self.operator.mesh,
            cell: CellId::default(),
            operator: self.operator.key.public(),
            nonce,
            issued,
            expires: issued + ORDER_SECONDS,
            action,
        };
        let is_pair = self.boards.iter().filter(|it| !it.hardware.is_witness()).count() == 2;
        if is_pair && matches!(wanted.what, OrderKind::RecoverMesh(_)) {
            let key = &self.boards[usize::from(board)].keypair;
            let order = Order { operator: key.public(), ..order };
            return SignedOrder::seal_as_survivor(&order, key, random.into())
                .expect("a small order fits");
        }
        let Operator { key, credential, .. } = &self.operator;
        let mut signed = SignedOrder::seal(&order, key, credential.clone());
        let is_in_place = is_tried(&wanted.subject) && !is_tried_by_move(&wanted.subject);
        if matches!(wanted.what, OrderKind::Update(..)) && is_in_place {
            signed = signed.and_then(|it| it.with_trial_in_place(key));
        }
        signed.expect("a small order fits")
    }

    /// A board answers an order.
    pub(super) fn order_answered(&mut self, op: OpId, reply: &Reply<Reason>) {
        let asked = |wanted: &QueuedOrder| wanted.asked.is_some_and(|(asked, _)| asked == op);
        let Some(number) = self.wanted.iter().position(asked) else { return };
        let wanted = &mut self.wanted[number];
        wanted.asked = None;
        let answer = match reply {
            Reply::Error(error) => &*error.code,
            _ => "done",
        };
        let record = self.records.entry(wanted.subject.clone()).or_default();
        record.answers.insert(answer.to_owned());
        match reply {
            Reply::Done => {
                wanted.outcome = Some(true);
                self.effective.extend(wanted.fault);
                if let Some(fault) = wanted.fault {
                    self.excuse_false_recovery(fault);
                }
            }
            Reply::Error(error) => {
                // An order with an unknown result may have been executed, and an order that conflicted with another
                // change may have begun. So both count as effective, and so does a refusal that the scenario expects.
                let is_expected = |(_, expect): &(_, Expect)| {
                    matches!(expect, Expect::Answered { service, code }
                        if *service == wanted.subject && *code == *error.code)
                };
                if ["unknown", "not-carried-out", "conflict"].contains(&&*error.code)
                    || matches!(wanted.what, OrderKind::Power(..))
                    || self.plan.expects.iter().any(is_expected)
                {
                    self.effective.extend(wanted.fault);
                }
                // An earlier try was executed, but its answer was lost.
                if wanted.what == OrderKind::Remove
                    && wanted.tries > 1
                    && *error.code == *"not-found"
                {
                    wanted.outcome = Some(true);
                }
                // A failing version must be replaced, so the operator reserves less memory, as the refusal suggests.
                let lacks_capacity = *error.code == *"no-room" && wanted.tries >= CAPACITY_TRIES;
                if lacks_capacity && wanted.what == OrderKind::Update(false, None) {
                    wanted.what = OrderKind::Update(false, Some(0));
                    wanted.tries = 0;
                }
                if wanted.what.may_be_impossible() && wanted.tries >= TRIES_MAX {
                    wanted.outcome = Some(false);
                }
            }
            Reply::Moves(moves) => self.order_moves(number, moves),
            _ => {}
        }
        let wanted = &self.wanted[number];
        if wanted.outcome.is_some()
            && matches!(wanted.what, OrderKind::Restore(_) | OrderKind::Recover(_))
        {
            let instance = self.plan.instance(&wanted.subject);
            // An order that the operator gave up may still be executed.
            let late = u64::from(wanted.outcome == Some(false));
            let rows = self.newest_table().map_or(&[][..], |table| &table.rows);
            let row = rows.iter().find(|row| row.instance() == instance);
            let upto = row.map_or(0, |row| row.epoch.0) + late;
            self.see(0, SimEvent::Service(&ServiceEvent::Answered { instance, upto }));
        }
    }

    /// Orders the moves that the master has proposed.
    fn order_moves(&mut self, number: usize, moves: &[MoveView]) {
        let wanted = &mut self.wanted[number];
        wanted.outcome = Some(true);
        let (board, fault) = (wanted.board, wanted.fault);
        for it in moves {
            let Some(to) = self.directory.get(&it.node).copied() else { continue };
            self.queue_order(self.now, &it.instance, OrderKind::MoveTo(to), board, fault);
            let newest = self.wanted.len() - 1;
            PLACEMENT.clone_into(&mut self.wanted[newest].queue);
        }
    }
}

impl OrderKind {
    /// Whether the operator gives the order up after some tries.
    fn may_be_impossible(&self) -> bool {
        match self {
            Self::Move
            | Self::MoveTo(_)
            | Self::Scale(_)
            | Self::Power(..)
            | Self::Rebalance
            | Self::Stop
            | Self::Restore(_)
            | Self::Recover(_) => true,
            Self::Update(fails, reserve) => *fails || reserve.is_some(),
            Self::Run | Self::Remove | Self::RecoverMesh(_) | Self::Drain(..) | Self::Revoke(_) => {
                false
            }
        }
    }
}

/// The subject of orders about a board. No service can have this name.
fn board_subject(node: BoardIndex) -> String {
    format!("board {node}")
}

/// The subject of `rebalance`, and the queue of its moves.
const PLACEMENT: &str = "the placement";
/// An order without an answer is repeated after this time.
const ORDER_TIMEOUT: Nanos = 12 * SECOND;
/// The interval between two tries.
const POLL_INTERVAL: Nanos = SECOND;
/// An order that may be impossible is tried this often.
const TRIES_MAX: u32 = 4;
/// The number of tries after which the operator stops waiting for capacity.
const CAPACITY_TRIES: u32 = 30;
/// How often the operator looks for a state to go back to.
const POLLS_MAX: u32 = 60;
/// How long an order stays valid, seconds.
const ORDER_SECONDS: u64 = 60;
/// Orders have numbers from here on, far above those of other commands.
const ORDER_OPS: u64 = 1 << 50;
