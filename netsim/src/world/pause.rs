//! A shim pauses a service whose lease has ended. To the invariants, a paused service sleeps.

use hedgerow_core::base::promises::Preset;
use hedgerow_core::interface::io::Input;
use hedgerow_core::service::order::Instance;

use super::World;
use super::task::Task;
use crate::board::Wake;
use crate::host::Pause;
use crate::observe::SimEvent;
use crate::queue::BoardIndex;
use crate::service::ServiceEvent;
use crate::time::{MILLI, Nanos, SECOND};

impl World {
    fn can_pause(&mut self, board: BoardIndex, instance: &Instance) -> bool {
        // Each fourth board has no freezer, so that kills stay common.
        !self.is_program(instance) && !self.board(board).is_older && board % 4 != 3
    }

    /// Tells the agent that a new or adopted run can be paused. Only the preset `auto` uses that.
    pub(super) fn report_can_pause(&mut self, board: BoardIndex, instance: &Instance) {
        let is_wanted = self.plan.preset == Preset::AUTO && self.can_pause(board, instance);
        let shim = self.board(board).host.shims.get(instance);
        let Some(shim) = shim.filter(|shim| is_wanted && !shim.keeps) else { return };
        let kill_bound_ms = shim.kill_bound.as_millis() as u32;
        let input = Input::CanPause { instance: instance.clone(), kill_bound_ms };
        self.wake(board, Wake::Input(Box::new(input)));
    }

    /// Pauses a service, or keeps it paused. False: it must be killed.
    pub(super) fn pause_service(&mut self, board: BoardIndex, instance: &Instance) -> bool {
        let (now, can_pause) = (self.now, self.can_pause(board, instance));
        let Some(shim) = self.board(board).host.shims.get_mut(instance) else { return false };
        let Some(run) = shim.run.as_mut().filter(|_| can_pause && !shim.stopping) else {
            return false;
        };
        if run.pause.is_none() {
            shim.dead_at = None;
            run.set_pause(now, Some(Pause { began: now, kept_at: now }));
            let sleeps = ServiceEvent::Sleeps { instance: instance.clone(), run: run.number };
            self.see(board, SimEvent::Service(&sleeps));
        }
        true
    }

    /// Does what is due in a pause. False: the service is not paused.
    pub(super) fn poll_pause(
        &mut self,
        board: BoardIndex,
        instance: &Instance,
        serial: u64,
    ) -> bool {
        let now = self.now;
        let has_agent = self.board(board).node.is_some() && !self.net.paused[usize::from(board)];
        let Some(shim) = self.board(board).host.shim(instance, serial) else { return false };
        let Some(pause) = shim.run.as_mut().and_then(|run| run.pause.as_mut()) else {
            return false;
        };
        if now >= (pause.kept_at + WITHOUT_AGENT).min(pause.began + PAUSE_MAX) {
            let exit = shim.killed_as();
            self.shim_ends(board, instance, "its lease ran out", Some(exit));
            return true;
        }
        let reminds = has_agent && (now == pause.began || now >= pause.kept_at + REMINDER_INTERVAL);
        if reminds {
            pause.kept_at = now;
        }
        // This task also guards the next lease, however short that is.
        let next = now + shim.kill_bound.as_nanos() as Nanos / 2;
        self.later(next, Task::Deadline(board, instance.clone(), serial));
        if reminds {
            self.report_pause(board, instance, true);
        }
        self.continue_service(board, instance);
        true
    }

    /// Continues a paused service if it has a lease.
    pub(super) fn continue_service(&mut self, board: BoardIndex, instance: &Instance) {
        let now = self.now;
        let state = self.board(board);
        let Some(shim) = state.host.shims.get_mut(instance) else { return };
        let may_run = !shim.stopping && state.clock.local(now) < shim.next_check();
        let Some(run) = shim.run.as_mut().filter(|run| may_run && run.pause.is_some()) else {
            return;
        };
        run.set_pause(now, None);
        let (run, epoch) = (run.number, shim.epoch.0);
        let wakes = ServiceEvent::Wakes { instance: instance.clone(), run, epoch };
        self.see(board, SimEvent::Service(&wakes));
        self.report_pause(board, instance, false);
    }

    fn report_pause(&mut self, board: BoardIndex, instance: &Instance, is_paused: bool) {
        let Some(shim) = self.board(board).host.shims.get(instance) else { return };
        let input = Input::Paused { instance: instance.clone(), epoch: shim.epoch, is_paused };
        self.wake(board, Wake::Input(Box::new(input)));
    }
}

// The times of the real shim and agent.
const WITHOUT_AGENT: Nanos = 5 * SECOND;
const PAUSE_MAX: Nanos = 600 * SECOND;
const REMINDER_INTERVAL: Nanos = 500 * MILLI;
