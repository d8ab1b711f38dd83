//! Faults of one board: processes that end repeatedly or rarely get the processor, hosts that sleep, clocks that jump,
//! and disks that fail or corrupt data.

use hedgerow_core::interface::io::Exit;
use hedgerow_core::service::order::Instance;

use super::World;
use super::task::Task;
use crate::board::Sleep;
use crate::disk::Damage;
use crate::faults::Fault;
use crate::observe::SimEvent;
use crate::queue::{BoardIndex, Due};
use crate::service::ServiceEvent;
use crate::time::{MILLI, Nanos, SECOND};

/// A process that ended is started again after this time.
const RESTART_DELAY: Nanos = 500 * MILLI;
/// The interval at which a board that is short of memory kills a process.
const OOM_INTERVAL: Nanos = 3 * SECOND;

impl World {
    /// A process has started. Faults may decide when it ends.
    pub(super) fn plan_crash(&mut self, board: BoardIndex, process: u32) {
        let schedule = &self.plan.schedule;
        let active = self.active.iter().map(|number| &schedule[*number as usize].fault);
        let runs_for = active
            .filter_map(|fault| match fault {
                Fault::CrashLoop { node, ms } if *node == board => Some(ms * MILLI),
                _ => None,
            })
            .min();
        if let Some(runs_for) = runs_for {
            self.later(self.now + runs_for, Task::Fail(board, process, CRASHES, RESTART_DELAY));
        }
    }

    /// The process ends, and starts again later.
    pub(super) fn fail(
        &mut self,
        board: BoardIndex,
        process: u32,
        why: &'static str,
        after: Nanos,
    ) {
        let state = &self.boards[usize::from(board)];
        if state.process != process || state.node.is_none() {
            return;
        }
        if why == CRASHES {
            self.mark_effect(
                |fault| matches!(fault, Fault::CrashLoop { node, .. } if *node == board),
            );
        }
        self.crash(board, why);
        self.queue.push(self.now + after, Due::Start(board));
    }

    /// The kernel kills the largest user of memory, and checks again later.
    pub(super) fn oom_kill(&mut self, number: u32) {
        let Fault::LowMemory { node } = self.plan.schedule[number as usize].fault else { return };
        if !self.active.contains(&number) {
            return;
        }
        let state = &self.boards[usize::from(node)];
        let awake = state.asleep.is_none() && state.wanted;
        let (process, runs) = (state.process, state.node.is_some());
        if awake
            && self.services_end(node, "it was killed for its memory", Exit::Signal { signal: 9 })
        {
            self.effective.insert(number);
        } else if awake && runs {
            self.effective.insert(number);
            self.fail(node, process, "it was killed for its memory", RESTART_DELAY);
        }
        self.later(self.now + OOM_INTERVAL, Task::OomKill(number));
    }

    /// From now on the process gets the processor at this interval only. `None`: it gets it at any time.
    pub(super) fn stutter(&mut self, board: BoardIndex, every: Option<Nanos>) {
        self.board(board).stutters = every;
        if every.is_none() && !self.net.paused[usize::from(board)] {
            self.board(board).armed = None;
            self.fire(board);
            self.work(board);
        }
    }

    /// Plans the next moment at which the process gets the processor.
    pub(super) fn schedule_time_slice(&mut self, board: BoardIndex) {
        let now = self.now;
        let state = self.board(board);
        let Some(every) = state.stutters.filter(|_| !state.grinding) else { return };
        state.grinding = true;
        let process = state.process;
        self.mark_effect(|fault| matches!(fault, Fault::Stutter { node, .. } if *node == board));
        self.later((now / every + 1) * every, Task::TimeSlice(board, process));
    }

    pub(super) fn run_time_slice(&mut self, board: BoardIndex, process: u32) {
        let state = self.board(board);
        if state.process != process {
            return;
        }
        state.grinding = false;
        if state.node.is_some() && !self.net.paused[usize::from(board)] {
            self.board(board).armed = None;
            self.fire(board);
            self.work(board);
        }
    }

    /// Stops everything on the board.
    pub(super) fn suspend(&mut self, board: BoardIndex) {
        let now = self.now;
        if self.board(board).asleep.is_some() {
            // The board sleeps already. It wakes up when the last of these faults ends.
            return;
        }
        self.pause(board);
        let state = self.board(board);
        let mut stopped = Vec::new();
        let mut sleeping = Vec::new();
        for (instance, shim) in &mut state.host.shims {
            let Some(run) = &mut shim.run else { continue };
            if !run.frozen {
                run.freeze(now, true);
                stopped.push(instance.clone());
            }
            sleeping.push((instance.clone(), run.number));
        }
        state.asleep = Some(Sleep { tasks: Vec::new(), stopped });
        for (instance, run) in sleeping {
            self.see(board, SimEvent::Service(&ServiceEvent::Sleeps { instance, run }));
        }
    }

    /// Wakes the board up. Returns true if a service slept. A shim checks its clock before its service takes
    /// another step, so a service whose lease is over is paused or ends first.
    pub(super) fn wake_up(&mut self, board: BoardIndex) -> bool {
        let now = self.now;
        let Some(sleep) = self.board(board).asleep.take() else { return false };
        let state = &self.boards[usize::from(board)];
        let local = state.clock.local(now);
        let over = |shim: &&crate::host::Shim| local >= shim.until && !shim.keeps;
        let overdue: Vec<Instance> = state
            .host
            .shims
            .iter()
            .filter(|(_, shim)| over(shim))
            .map(|(instance, _)| instance.clone())
            .collect();
        for instance in overdue {
            if self.pause_service(board, &instance) {
                continue;
            }
            let shims = &self.boards[usize::from(board)].host.shims;
            let exit = shims.get(&instance).map(crate::host::Shim::killed_as);
            self.shim_ends(board, &instance, "its lease ran out while it slept", exit);
        }
        self.isolate_overdue(board);
        for instance in &sleep.stopped {
            let shim = self.board(board).host.shims.get_mut(instance);
            if let Some(run) = shim.and_then(|shim| shim.run.as_mut()) {
                run.freeze(now, false);
            }
        }
        let shims = &self.boards[usize::from(board)].host.shims;
        let awake: Vec<ServiceEvent> = shims
            .iter()
            .filter_map(|(instance, shim)| {
                let (run, epoch) = (shim.running()?.number, shim.epoch.0);
                Some(ServiceEvent::Wakes { instance: instance.clone(), run, epoch })
            })
            .collect();
        for event in &awake {
            self.see(board, SimEvent::Service(event));
        }
        for task in sleep.tasks {
            self.queue.push(now, Due::Task(task));
        }
        let pauses = self.boards[usize::from(board)].pauses;
        self.resume(board, pauses);
        self.restart_after_failed_syncs(board);
        !sleep.stopped.is_empty()
    }

    /// Sets the time of day.
    pub(super) fn jump_clock(&mut self, board: BoardIndex, seconds: i64) -> bool {
        let state = self.board(board);
        state.clock.jump_wall(seconds);
        let process = state.process;
        let runs = state.node.is_some();
        self.queue.push(self.now + SECOND, Due::Wall(board, process));
        runs
    }

    /// Cuts the power and damages synced data on the disk.
    pub(super) fn damage(&mut self, board: BoardIndex, damage: Damage) -> bool {
        self.cut_power(board);
        let state = self.board(board);
        let done = state.wanted && state.node.is_none() && state.disk.damage(damage);
        state.rotten |= done;
        done
    }

    /// Takes an image of the journal.
    pub(super) fn take_image(&mut self, number: u32, board: BoardIndex) {
        let state = &self.boards[usize::from(board)];
        if state.process > 0 {
            self.images.insert(number, (state.id, state.disk.image()));
        }
    }

    /// Cuts the power and restores the image, unless the board has a new identity by now. Returns true if the journal
    /// has lost records.
    pub(super) fn restore_image(&mut self, number: u32, board: BoardIndex) -> bool {
        let Some((id, image)) = self.images.remove(&number) else { return false };
        self.cut_power(board);
        let state = self.board(board);
        if state.id != id || !state.wanted || state.rotten || state.disk.image() == image {
            return false;
        }
        state.disk.put_back(image);
        self.see(board, SimEvent::SetBack);
        true
    }

    pub(super) fn mark_failed_disk_effect(&mut self, board: BoardIndex) {
        let faults = [Fault::FsyncError { node: board }, Fault::FullDisk { node: board }];
        self.mark_effect(|fault| faults.contains(fault));
    }
}

/// The reason for the end of a process in a crash loop.
const CRASHES: &str = "it crashed again";
