//! Programs (real code) in place of simulated services: what the simulator tells them, and how it handles their
//! actions.
//!
//! Writes are counted as for a simulated service, so all invariants check programs too. Three things differ.
//! A program decides when it commits. It ends when it is asked to, or half the kill bound before its lease
//! ends. And it ends with the agent, because it is part of the agent's process.

use hedgerow_core::interface::io::{CommitOutcome, Exit, Report};
use hedgerow_core::service::order::Instance;
use hedgerow_core::state::table::CheckpointId;

use super::World;
use crate::host::Shim;
use crate::observe::{Watch, Watcher};
use crate::plan::{Outcome, Plan};
use crate::program::{Act, BoardTime, Origin, ProgramAction, Programs, Right};
use crate::queue::BoardIndex;
use crate::time::Nanos;

/// Runs a plan with programs in place of some of its services. The trace hash covers both.
pub fn run_programs(
    plan: &Plan,
    watcher: Option<Box<dyn Watcher>>,
    programs: Box<dyn Programs>,
) -> Outcome {
    let mut world = World::new(plan.clone(), Watch::new(plan, watcher));
    world.programs = Some(programs);
    world.run();
    let trace = world.programs.as_ref().map(|programs| programs.trace());
    let mut outcome = world.finish();
    let combined = [outcome.trace, trace.unwrap_or_default()].concat();
    outcome.trace = *blake3::hash(&combined).as_bytes();
    outcome
}

impl World {
    pub(super) fn is_program(&self, instance: &Instance) -> bool {
        self.programs.as_ref().is_some_and(|programs| programs.are_of(instance))
    }

    fn board_time(&self, board: BoardIndex) -> BoardTime {
        BoardTime { board, now: self.now, clock: self.boards[usize::from(board)].clock }
    }

    /// Lets programs run until the next event, but not after `end`. Returns true if a program did something
    /// first.
    pub(super) fn step_programs(&mut self, end: Nanos) -> bool {
        let Some(programs) = &mut self.programs else { return false };
        let to = self.queue.next().map_or(end, |at| at.min(end));
        let (boards, paused) = (&self.boards, &self.net.paused);
        let clock = |board| {
            let board = usize::from(board);
            (!paused[board]).then(|| boards[board].clock)
        };
        let Some(act) = programs.run(self.now, to, &clock) else { return false };
        self.now = self.now.max(act.at);
        self.steps += 1;
        self.handle_program_action(act);
        true
    }

    fn handle_program_action(&mut self, act: Act) {
        let (now, board, instance) = (self.now, act.board, act.instance);
        let Some(shim) = self.board(board).host.shims.get_mut(&instance) else { return };
        match act.deed {
            ProgramAction::Commits(commit_id) => {
                if let Some(run) = &mut shim.run {
                    let writes = run.point(now).writes;
                    run.asked.insert(commit_id, writes);
                    self.report(board, &instance, Report::Commit { ticket: commit_id });
                }
            }
            ProgramAction::Ends(result) => {
                let was_asked = shim.stopping || shim.dead_at.is_some();
                let (how, exit) = match result {
                    _ if was_asked => ("it ended as it was told to", shim.killed_as()),
                    Ok(()) => ("it ended", Exit::Code { code: 0 }),
                    Err(why) => ("it failed", Exit::Error { why }),
                };
                self.shim_ends(board, &instance, how, Some(exit));
            }
        }
    }

    /// The service is about to start. Returns an error if it is a program that cannot start.
    pub(super) fn program_begins(
        &mut self,
        board: BoardIndex,
        instance: &Instance,
        origin: Origin,
    ) -> Result<(), String> {
        let board_time = self.board_time(board);
        let Some(programs) = self.programs.as_mut().filter(|p| p.are_of(instance)) else {
            return Ok(());
        };
        let shim = self.boards[usize::from(board)].host.shims.get(instance);
        let Some(&Shim { epoch, until, kill_bound, .. }) = shim else { return Ok(()) };
        programs.begin(board_time, instance, Right { epoch: epoch.0, until, kill_bound }, origin)
    }

    /// The lease of a service was extended.
    pub(super) fn extend_program_lease(&mut self, board: BoardIndex, instance: &Instance) {
        let Some(programs) = &mut self.programs else { return };
        if let Some(shim) = self.boards[usize::from(board)].host.shims.get(instance) {
            programs.extend(board, instance, shim.until);
        }
    }

    /// Tells the service to end. Returns true if it is a program that runs.
    pub(super) fn fence_program(&mut self, board: BoardIndex, instance: &Instance) -> bool {
        let board_time = self.board_time(board);
        self.programs.as_mut().is_some_and(|programs| programs.fence(board_time, instance))
    }

    pub(super) fn resume_program(&mut self, board: BoardIndex, instance: &Instance) {
        if let Some(programs) = &mut self.programs {
            programs.go_on(board, instance);
        }
    }

    /// Captures a state of the service. Returns an error if it is a program that does not write one.
    pub(super) fn program_checkpoints(
        &mut self,
        board: BoardIndex,
        instance: &Instance,
        id: CheckpointId,
        stays_frozen: bool,
    ) -> Result<(), String> {
        let board_time = self.board_time(board);
        let Some(programs) = self.programs.as_mut().filter(|p| p.are_of(instance)) else {
            return Ok(());
        };
        programs.checkpoint(board_time, instance, id, stays_frozen)?;
        let shim = self.board(board).host.shims.get_mut(instance);
        if let Some(run) = shim.and_then(|shim| shim.run.as_mut()) {
            // The folder is synced before a state is captured from it.
            run.safe = run.point(board_time.now).writes;
        }
        Ok(())
    }

    pub(super) fn answer_program(
        &mut self,
        board: BoardIndex,
        instance: &Instance,
        commit_id: u64,
        outcome: CommitOutcome,
    ) {
        if let Some(programs) = &mut self.programs {
            programs.answer(board, instance, commit_id, outcome);
        }
    }

    /// See [`Programs::end`].
    pub(super) fn program_ends(&mut self, board: BoardIndex, instance: &Instance) -> Option<bool> {
        let board_time = self.board_time(board);
        self.programs.as_mut()?.end(board_time, instance)
    }

    /// The agent's process has ended, and its programs with it.
    pub(super) fn programs_die(&mut self, board: BoardIndex) {
        let shims = self.boards[usize::from(board)].host.shims.keys();
        let all: Vec<Instance> = shims.filter(|it| self.is_program(it)).cloned().collect();
        for instance in all {
            self.shim_ends(board, &instance, "its process is gone", Some(Exit::Stopped));
        }
    }
}
