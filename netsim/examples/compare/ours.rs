//! Hedgerow's production node in netsim, with a ledger that watches it.

use std::cell::{RefCell, RefMut};
use std::collections::BTreeMap;
use std::rc::Rc;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::config::MembershipTiming;
use hedgerow_core::interface::io::{Effect, Event, Input};
use hedgerow_core::interface::journal::Record;
use hedgerow_netsim::faults::Fault;
use hedgerow_netsim::net::datagram::Carrier;
use hedgerow_netsim::observe::{Observation, SimEvent, Watcher};
use hedgerow_netsim::plan::Plan;
use hedgerow_netsim::queue::BoardIndex;
use hedgerow_netsim::time::Nanos;
use hedgerow_netsim::world::World;

use crate::ledger::Ledger;
use crate::trial::System;

/// A mesh whose boards already know each other, and connect in their first second.
pub(crate) struct Mesh {
    world: World,
    ledger: Rc<RefCell<Ledger>>,
}

/// Writes the events of the nodes into the ledger.
struct Recorder {
    ledger: Rc<RefCell<Ledger>>,
    boards: BTreeMap<NodeId, BoardIndex>,
}

impl Mesh {
    pub(crate) fn new(
        seed: u64,
        boards: BoardIndex,
        carrier: Carrier,
        bursts: Option<Nanos>,
    ) -> Self {
        let mut plan = Plan::calm(seed, boards, Nanos::MAX);
        plan.acquainted = true;
        (plan.carrier, plan.bursts) = (carrier, bursts);
        // The clocks of the other system have no errors either.
        plan.ppm_max = 0;
        let ledger = Rc::new(RefCell::new(Ledger::new(boards)));
        let recorder = Recorder { ledger: Rc::clone(&ledger), boards: BTreeMap::new() };
        Self { world: World::measured(plan, Box::new(recorder)), ledger }
    }
}

impl System for Mesh {
    fn round(&self) -> Nanos {
        // A board compares its member list with a random member after this interval, shortened by up to an eighth. All
        // boards start at once, so a full minute would contain one comparison or two.
        let interval = MembershipTiming::default().wander_interval.as_nanos() as Nanos;
        interval - interval / 16
    }

    fn run_until(&mut self, end: Nanos) {
        self.world.run_until(end);
    }

    fn set_loss(&mut self, percent: u8) {
        self.world.inject(Fault::Loss { percent });
    }

    fn crash(&mut self, board: BoardIndex) {
        self.world.inject(Fault::PowerCut { node: board });
    }

    fn ledger(&self) -> RefMut<'_, Ledger> {
        self.ledger.borrow_mut()
    }
}

impl Watcher for Recorder {
    fn see(&mut self, seen: &Observation<'_>) {
        let Observation { at, board, what } = *seen;
        let mut ledger = self.ledger.borrow_mut();
        match what {
            SimEvent::Boot(boot) => drop(self.boards.insert(boot.node, board)),
            SimEvent::Gone { .. } => ledger.crash(at, board),
            SimEvent::Input(Input::Connected { .. }) => ledger.linked(board, true),
            SimEvent::Input(Input::Disconnected { .. }) => ledger.linked(board, false),
            SimEvent::Effect(Effect::Persist { record: Record::Table(table), .. }) => {
                let board_of = |node: &NodeId| self.boards.get(node).copied();
                ledger.voters(table.electorate().iter().filter_map(board_of).collect());
            }
            SimEvent::Sent(Effect::Send { message, .. }, frame) => {
                ledger.sent(message.name(), frame.len());
            }
            SimEvent::Effect(Effect::Event(Event::MemberDown { node, incarnation, .. })) => {
                if let Some(who) = self.boards.get(node) {
                    ledger.down(at, board, *who, *incarnation);
                }
            }
            SimEvent::Effect(Effect::Event(Event::MemberUp { node, .. })) => {
                if let Some(who) = self.boards.get(node) {
                    ledger.up(at, board, *who);
                }
            }
            _ => {}
        }
    }
}
