//! Implements `Programs`, the simulator's interface to real code, for all hosted services of a simulation.
//!
//! If several services run, time passes for all of them in steps of a millisecond. So none of them runs ahead
//! of the actions of another one.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use hedgerow::hosted::Hosted;
use hedgerow_core::base::machine::Time;
use hedgerow_core::interface::io::CommitOutcome;
use hedgerow_core::service::order::Instance;
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::state::table::CheckpointId;

use super::log::{Current, Trace};
use super::service::Running;
use super::states::States;
use super::{Factory, Simulation};
use crate::observe::SimEvent;
use crate::program::{Act, BoardTime, Origin, Programs, Right};
use crate::queue::BoardIndex;
use crate::time::{Clock, MILLI, Nanos};

/// Commits of hosted services have numbers from here on, far above those of simulated services.
const FIRST_COMMIT_ID: u64 = 1 << 32;

/// All hosted services of a simulation.
pub(super) struct Services {
    simulation: Simulation,
    running: BTreeMap<(BoardIndex, Instance), Running>,
    /// Tasks of services that have ended, in processes that still run.
    leftovers: Vec<(BoardIndex, Instance, Running)>,
    /// Boards whose process has ended. A board that starts a service has a process again.
    gone: BTreeSet<BoardIndex>,
    states: States,
    /// Actions of services that the simulator has not handled yet.
    pending: VecDeque<Act>,
    /// All services have run until this time.
    at: Nanos,
    commit_ids: Arc<AtomicU64>,
    trace: Trace,
}

impl Services {
    pub(super) fn new(simulation: Simulation, is_rerun: bool) -> Self {
        Self {
            simulation,
            running: BTreeMap::new(),
            leftovers: Vec::new(),
            gone: BTreeSet::new(),
            states: States::default(),
            pending: VecDeque::new(),
            at: 0,
            commit_ids: Arc::new(AtomicU64::new(FIRST_COMMIT_ID)),
            trace: Trace::new(is_rerun),
        }
    }

    fn of(&self, board: BoardIndex, instance: &Instance) -> Option<&Running> {
        self.running.get(&(board, instance.clone()))
    }

    fn restore(
        &self,
        factory: &Factory,
        board_time: BoardTime,
        epoch: u64,
        from: &hedgerow::hosted::Restored,
    ) -> Result<Arc<dyn Hosted>, String> {
        let current = Current { board_time, epoch, since: None, trace: self.trace.clone() };
        let restored = current.scope(|| catch_unwind(AssertUnwindSafe(|| (factory.restore)(from))));
        match restored {
            Ok(Ok(service)) => Ok(service),
            Ok(Err(error)) => Err(format!("it cannot be restored from its state: {error}")),
            Err(_) => Err("it panicked while it was restored from its state".to_owned()),
        }
    }

    /// Runs all services for one step, at most until `to`, and at most until the first of them acts. Returns
    /// the time at which the step ended.
    fn step(&mut self, mut to: Nanos, clock: &dyn Fn(BoardIndex) -> Option<Clock>) -> Nanos {
        let running = self.running.iter_mut().map(|((board, it), running)| (*board, it, running));
        let leftovers =
            self.leftovers.iter_mut().map(|(board, it, running)| (*board, &*it, running));
        for (board, instance, running) in running.chain(leftovers) {
            let Some(clock) = clock(board) else {
                running.pause();
                continue;
            };
            let Some((at, actions)) = running.run(BoardTime { board, now: self.at, clock }, to)
            else {
                continue;
            };
            to = to.min(at);
            let act = |deed| Act { at, board, instance: instance.clone(), deed };
            self.pending.extend(actions.into_iter().map(act));
        }
        self.leftovers.retain(|(.., running)| running.has_tasks());
        self.pending.make_contiguous().sort_by_key(|act| act.at);
        to
    }
}

impl Programs for Services {
    fn are_of(&self, instance: &Instance) -> bool {
        self.simulation.hosted.contains_key(instance)
    }

    fn declare(&self, spec: &mut ServiceSpec) {
        let has_name = |instance: &&Instance| instance.service == spec.name;
        if self.simulation.hosted.keys().any(|instance| has_name(&instance)) {
            spec.replicate.commit = self.simulation.commit;
            spec.replicate.commit_timeout_ms = self.simulation.commit_timeout_ms;
        }
    }

    fn begin(
        &mut self,
        board_time: BoardTime,
        instance: &Instance,
        lease: Right,
        origin: Origin,
    ) -> Result<(), String> {
        let Some(factory) = self.simulation.hosted.get(instance).cloned() else {
            return Err(format!("nothing hosts {instance}"));
        };
        let from = match origin {
            Origin::First => Some(factory.first.clone()),
            Origin::Folder => self.states.in_folder(board_time.board, instance),
            Origin::State(id) => self.states.kept(instance, id),
        };
        let from = from.ok_or_else(|| format!("the simulator has forgotten {origin:?}"))?;
        let service = self.restore(&factory, board_time, lease.epoch, &from)?;
        self.states.write(board_time.board, instance, from);
        self.gone.remove(&board_time.board);
        let (commit_ids, trace) = (self.commit_ids.clone(), self.trace.clone());
        let running = Running::start(service, board_time, lease, commit_ids, trace)?;
        self.running.insert((board_time.board, instance.clone()), running);
        Ok(())
    }

    fn extend(&mut self, board: BoardIndex, instance: &Instance, until: Time) {
        if let Some(running) = self.of(board, instance) {
            running.extend(until);
        }
    }

    fn fence(&mut self, board_time: BoardTime, instance: &Instance) -> bool {
        let running = self.of(board_time.board, instance);
        running.inspect(|running| running.fence()).is_some()
    }

    fn go_on(&mut self, board: BoardIndex, instance: &Instance) {
        if let Some(running) = self.of(board, instance) {
            running.thaw();
        }
    }

    fn checkpoint(
        &mut self,
        board_time: BoardTime,
        instance: &Instance,
        id: CheckpointId,
        stays_frozen: bool,
    ) -> Result<(), String> {
        if let Some(running) = self.of(board_time.board, instance) {
            if stays_frozen {
                running.freeze();
            }
            match running.checkpoint(board_time) {
                Ok(state) => self.states.write(board_time.board, instance, Arc::new(state)),
                Err(why) => {
                    running.thaw();
                    return Err(why);
                }
            }
        }
        self.states.capture(board_time.board, instance, id);
        Ok(())
    }

    fn answer(
        &mut self,
        board: BoardIndex,
        instance: &Instance,
        commit_id: u64,
        outcome: CommitOutcome,
    ) {
        if let Some(running) = self.of(board, instance) {
            running.answer(commit_id, outcome);
        }
    }

    fn end(&mut self, board_time: BoardTime, instance: &Instance) -> Option<bool> {
        let mut running = self.running.remove(&(board_time.board, instance.clone()))?;
        running.kill(board_time);
        let last = running.has_succeeded().then(|| running.checkpoint(board_time).ok()).flatten();
        if running.has_tasks() && !self.gone.contains(&board_time.board) {
            self.leftovers.push((board_time.board, instance.clone(), running));
        }
        Some(
            last.map(|state| self.states.write(board_time.board, instance, Arc::new(state)))
                .is_some(),
        )
    }

    fn see(&mut self, board: BoardIndex, what: &SimEvent<'_>) {
        match what {
            SimEvent::Service(event) => self.states.see(board, event),
            SimEvent::DiskLost => self.states.wipe(board),
            // When a process ends, everything that ran in it ends too.
            SimEvent::Gone { .. } => {
                self.gone.insert(board);
                self.leftovers.retain(|(on, ..)| *on != board);
            }
            _ => {}
        }
    }

    fn run(
        &mut self,
        now: Nanos,
        to: Nanos,
        clock: &dyn Fn(BoardIndex) -> Option<Clock>,
    ) -> Option<Act> {
        self.at = self.at.max(now);
        while self.pending.is_empty() && self.at < to {
            self.at = match self.running.len() + self.leftovers.len() {
                0 => return None,
                1 => self.step(to, clock),
                _ => self.step(to.min(self.at + MILLI), clock),
            };
        }
        match self.pending.front() {
            Some(act) if act.at <= to => self.pending.pop_front(),
            _ => None,
        }
    }

    fn trace(&self) -> [u8; 32] {
        self.trace.finish()
    }
}
