//! How services start, run, commit and end, whatever happens to the agent. A shim is the process beside a service that
//! pauses or kills the service when its lease ends.
//!
//! A service is created frozen. Its folder gets the requested state. Only then does its first instruction
//! run, and only if its deadline is not too close.

use std::time::Duration;

use hedgerow_core::base::bounded::{List, Text};
use hedgerow_core::base::id::Epoch;
use hedgerow_core::base::machine::Time;
use hedgerow_core::interface::io::{Begin, CommitOutcome, Exit, Input, Report};
use hedgerow_core::parts::failover::active::Found;
use hedgerow_core::service::order::Instance;
use hedgerow_core::service::spec::{Commit, OnIsolation, PORTS_MAX, ServiceSpec};
use hedgerow_core::state::specs::SpecHash;

use super::World;
use super::task::Task;
use crate::board::Wake;
use crate::expect::Expect;
use crate::faults::Fault;
use crate::host::{Capturing, Folder, Run, Shim};
use crate::observe::SimEvent;
use crate::program::Origin;
use crate::queue::BoardIndex;
use crate::service::{Point, Release, ServiceEvent};
use crate::time::{MILLI, Nanos, SECOND};
use crate::write_log::Server;

/// The request of an agent to a shim.
pub(super) struct Start {
    pub(super) epoch: Epoch,
    pub(super) until: Time,
    pub(super) kill_bound: Duration,
    pub(super) spec: Box<ServiceSpec>,
    pub(super) begin: Begin,
}

impl World {
    pub(super) fn start_service(&mut self, board: BoardIndex, instance: Instance, start: Start) {
        if self.board(board).host.shims.contains_key(&instance) {
            let text = format!("starts {instance}, although a shim on this board already runs it");
            return self.report_violation("starts-what-does-not-run", Some(board), text);
        }
        self.excuse_unprovable_start(board, &instance);
        let now = self.now;
        self.serial += 1;
        let serial = self.serial;
        let uses_mib = self.plan.service_of(&instance.service).map_or(0, |it| it.placing.uses_mib);
        let state = self.board(board);
        let shim = Shim {
            serial,
            epoch: start.epoch,
            spec: start.spec.digest(),
            release: Release::of(&start.spec),
            turn: state.node.as_ref().and_then(|node| node.job_turn(&instance)),
            is_heavy: start.spec.later.placement.is_heavy,
            uses_mib: uses_mib.into(),
            is_measured: false,
            until: start.until,
            kill_bound: start.kill_bound,
            process: state.process,
            stateful: start.spec.state.is_some(),
            commits: start.spec.state.is_some() && start.spec.replicate.commit == Commit::Standby,
            fsync: start.spec.later.log,
            replays: state.node.as_ref().is_some_and(|node| node.replays_log(&instance)),
            keeps: start.spec.on_isolation == OnIsolation::KeepRunning,
            isolated: false,
            begin: start.begin,
            dead_at: None,
            stopping: false,
            run: None,
        };
        state.host.replicas.close(&instance);
        let mut takes = state.host.draws.between(2 * MILLI, 20 * MILLI);
        if matches!(start.begin, Begin::From(_)) {
            takes += state.host.draws.between(5 * MILLI, 200 * MILLI);
        }
        let next_check = state.clock.when(shim.next_check()).max(now);
        state.host.shims.insert(instance.clone(), shim);
        self.later(now + takes, Task::Begin(board, instance.clone(), serial));
        self.later(next_check, Task::Deadline(board, instance, serial));
    }

    /// The agent asks whether the service could be started on this board.
    pub(super) fn check_service(&mut self, board: BoardIndex, instance: Instance, order: SpecHash) {
        let process = self.board(board).process;
        self.later(self.now + MILLI, Task::Check(board, process, instance, order));
    }

    pub(super) fn service_checked(
        &mut self,
        board: BoardIndex,
        process: u32,
        instance: &Instance,
        order: SpecHash,
    ) {
        if self.board(board).process != process {
            return;
        }
        let result = match self.board(board).host.empty {
            true => {
                self.mark_effect(|fault| *fault == Fault::LacksProgram { node: board });
                Err("the simulated board lacks the program".to_owned())
            }
            false => Ok(()),
        };
        self.report(board, instance, Report::Checked { order, result });
    }

    /// The preparation is finished. The service runs, if it still may.
    pub(super) fn service_begins(&mut self, board: BoardIndex, instance: &Instance, serial: u64) {
        let now = self.now;
        let state = self.board(board);
        let local = state.clock.local(now);
        let Some(shim) = state.host.shims.get(instance).filter(|shim| shim.serial == serial) else {
            return;
        };
        if shim.stopping || shim.dead_at.is_some() || local >= shim.next_check() {
            // The service ends before its first instruction. Its stop or its deadline reports that.
            return;
        }
        let (epoch, begin) = (shim.epoch, shim.begin);
        let replays = shim.replays && shim.fsync.is_some() && matches!(begin, Begin::From(_));
        let cannot_start = state.host.barren || state.host.empty;
        if let Some(error) = self.write_error(board) {
            let exit = Exit::Failed { why: error.to_string() };
            return self.shim_ends(board, instance, "its disk fails", Some(exit));
        }
        if cannot_start {
            if replays {
                let Some((_, from)) = self.initial_state(board, instance, epoch, begin) else {
                    return;
                };
                let host = &mut self.board(board).host;
                host.folders
                    .insert(instance.clone(), Folder { epoch, state: from, lost_power: false });
                host.began.insert(instance.clone(), epoch.0);
                self.report(board, instance, Report::Replayed { epoch });
            }
            self.mark_start_fault_effect(board);
            let why = "the simulated board cannot start anything".to_owned();
            return self.shim_ends(board, instance, "cannot start", Some(Exit::Failed { why }));
        }
        let Some((origin, from)) = self.initial_state(board, instance, epoch, begin) else {
            return;
        };
        if let Err(why) = self.program_begins(board, instance, origin) {
            let exit = Exit::Failed { why };
            return self.shim_ends(board, instance, "cannot begin", Some(exit));
        }
        self.service_runs(board, instance, from);
    }

    /// The first instruction of a service runs, with this state in its folder.
    fn service_runs(&mut self, board: BoardIndex, instance: &Instance, from: Option<Point>) {
        let Some(shim) = self.board(board).host.shims.get(instance) else { return };
        let (epoch, serial, stateful) = (shim.epoch, shim.serial, shim.stateful);
        let (now, run) = (self.now, self.runs);
        self.runs += 1;
        let state = self.board(board);
        let process = state.process;
        if stateful {
            let folder = Folder { epoch, state: from, lost_power: false };
            state.host.folders.insert(instance.clone(), folder);
        }
        state.host.began.insert(instance.clone(), epoch.0);
        let Some(shim) = state.host.shims.get_mut(instance) else { return };
        let has_log = shim.fsync.is_some();
        shim.run = Some(Run { log: has_log.then(Server::default), ..Run::new(run, now) });
        let (commits, started_by, spec) = (shim.commits, shim.process, Some(shim.spec));
        if shim.release.fails {
            self.later(now + FAILS_AFTER, Task::Exit(board, instance.clone(), serial));
        }
        let begins = ServiceEvent::Begins {
            instance: instance.clone(),
            epoch: epoch.0,
            run,
            from,
            stateful,
        };
        self.see(board, SimEvent::Service(&begins));
        let job = self.plan.service_of(&instance.service).and_then(|service| service.job);
        if job.is_some_and(|job| !self.job_begins(board, instance, job)) {
            return;
        }
        let report = match started_by == process {
            true => Report::Started { epoch, ports: ports() },
            false => Report::Found(Found { epoch, spec, ports: ports() }),
        };
        let report = self.begin_trial(board, instance, serial, report);
        self.report(board, instance, report);
        self.report_can_pause(board, instance);
        if has_log && !self.is_program(instance) {
            self.later(now, Task::Fsync(board, instance.clone(), serial));
            self.later(now + MILLI, Task::Log(board, instance.clone(), serial));
        }
        if commits && !self.is_program(instance) {
            let gap = self.busy_gap(instance).unwrap_or(COMMIT_GAP_MIN);
            self.later(now + gap, Task::Commit(board, instance.clone(), serial));
        }
    }

    /// The source and the content of the state that a service starts from. `None`: there is no such state,
    /// and the agent was notified.
    fn initial_state(
        &mut self,
        board: BoardIndex,
        instance: &Instance,
        epoch: Epoch,
        begin: Begin,
    ) -> Option<(Origin, Option<Point>)> {
        let host = &mut self.board(board).host;
        let folder = host.folders.get(instance).filter(|folder| folder.epoch == epoch);
        let resumes = matches!(begin, Begin::GoOn { after_power_cut: None });
        let commits = host.shims.get(instance).is_some_and(|shim| shim.commits);
        let has_log = host.shims.get(instance).is_some_and(|shim| shim.fsync.is_some());
        if resumes && commits && host.is_torn(instance, epoch) {
            let text = format!("{instance} continues from files that were not synced");
            self.report_violation("nothing-torn-is-gone-on-from", Some(board), text);
            return None;
        }
        let (origin, from) = match (begin, folder) {
            (Begin::GoOn { after_power_cut: Some(id) }, Some(folder)) if folder.lost_power => {
                (Origin::State(id), None)
            }
            (Begin::From(id), Some(folder)) if folder.lost_power && has_log => {
                (Origin::State(id), None)
            }
            (_, Some(folder)) => (Origin::Folder, folder.state),
            (Begin::Empty { .. }, None) => (Origin::First, None),
            (Begin::From(id), None) => (Origin::State(id), None),
            (Begin::GoOn { .. }, None) => {
                host.shims.remove(instance);
                self.report(board, instance, Report::Lost { epoch });
                return None;
            }
        };
        let Origin::State(id) = origin else { return Some((origin, from)) };
        match self.read_state(board, instance, id) {
            Ok(state) => Some((origin, Some(self.fold_to_start(board, instance, id, state)))),
            Err(why) => {
                self.forget_unreadable(board, instance, id);
                let exit = Exit::Failed { why };
                self.shim_ends(board, instance, "no such state", Some(exit));
                None
            }
        }
    }

    fn mark_start_fault_effect(&mut self, board: BoardIndex) {
        let faults = [Fault::CannotStart { node: board }, Fault::LacksProgram { node: board }];
        self.mark_effect(|fault| faults.contains(fault));
    }

    /// Tells a new agent which services run.
    pub(super) fn find_shims(&mut self, board: BoardIndex) {
        let shims = &self.boards[usize::from(board)].host.shims;
        let found: Vec<_> = shims
            .iter()
            .filter(|(_, shim)| shim.run.is_some())
            .map(|(instance, shim)| (instance.clone(), shim.epoch, shim.spec))
            .collect();
        for (instance, epoch, spec) in found {
            let found = Found { epoch, spec: Some(spec), ports: ports() };
            self.report(board, &instance, Report::Found(found));
            self.report_can_pause(board, &instance);
        }
    }

    pub(super) fn extend(
        &mut self,
        board: BoardIndex,
        instance: &Instance,
        epoch: Epoch,
        until: Time,
    ) {
        let shim = self.board(board).host.shims.get_mut(instance);
        if let Some(shim) = shim.filter(|shim| shim.epoch == epoch) {
            shim.until = shim.until.max(until);
            if shim.is_paused() {
                // The node must get no report while its effects are being executed.
                self.later(self.now, Task::Continue(board, instance.clone()));
            }
            self.connected(board, instance);
        }
        self.extend_program_lease(board, instance);
    }

    /// Marks services that continue without a lease, once their deadline has passed.
    pub(super) fn isolate_overdue(&mut self, board: BoardIndex) {
        let now = self.now;
        let state = self.board(board);
        let local = state.clock.local(now);
        let mut isolated = Vec::new();
        for (instance, shim) in &mut state.host.shims {
            if shim.keeps && !shim.isolated && local >= shim.next_check() {
                shim.isolated = true;
                let run = shim.run.as_ref().map(|run| run.number);
                isolated.extend(run.map(|run| (instance.clone(), run)));
            }
        }
        for (instance, run) in isolated {
            self.see(board, SimEvent::Service(&ServiceEvent::Isolated { instance, run }));
        }
    }

    /// A service that continued without a lease may have one again.
    fn connected(&mut self, board: BoardIndex, instance: &Instance) {
        let now = self.now;
        let state = self.board(board);
        let local = state.clock.local(now);
        let Some(shim) = state.host.shims.get_mut(instance) else { return };
        if local >= shim.next_check() || !std::mem::replace(&mut shim.isolated, false) {
            return;
        }
        let epoch = shim.epoch.0;
        if let Some(run) = shim.run.as_ref().map(|run| run.number) {
            let connected = ServiceEvent::Connected { instance: instance.clone(), run, epoch };
            self.see(board, SimEvent::Service(&connected));
        }
    }

    pub(super) fn stop_service(&mut self, board: BoardIndex, instance: Instance, kill: bool) {
        let now = self.now;
        let kill = kill || self.board(board).host.shims.get(&instance).is_some_and(Shim::is_paused);
        let finishes_clients = !kill && self.record_stop(board, &instance);
        let host = &mut self.board(board).host;
        let Some(shim) = host.shims.get_mut(&instance) else { return };
        shim.stopping = true;
        let serial = shim.serial;
        let longest = if kill { 50 * MILLI } else { 400 * MILLI };
        let mut takes = host.draws.between(MILLI, longest);
        if finishes_clients {
            takes += host.draws.between(0, CLIENTS_TAKE_MAX);
        }
        if host.stubborn && !kill {
            takes += STOP_GRACE;
            self.mark_effect(|fault| *fault == Fault::SlowStop { node: board });
        }
        if self.fence_program(board, &instance) {
            takes = if kill { 0 } else { STOP_GRACE };
            self.resume_program(board, &instance);
        }
        self.later(now + takes, Task::Stopped(board, instance, serial));
    }

    pub(super) fn service_stopped(&mut self, board: BoardIndex, instance: &Instance, serial: u64) {
        if let Some(exit) = self.board(board).host.shim(instance, serial).map(|it| it.killed_as()) {
            self.shim_ends(board, instance, "stopped", Some(exit));
        }
    }

    pub(super) fn version_fails(&mut self, board: BoardIndex, instance: &Instance, serial: u64) {
        if self.board(board).host.shim(instance, serial).is_some() {
            self.shim_ends(board, instance, "its version fails", Some(Exit::Code { code: 1 }));
        }
    }

    pub(super) fn thaw(&mut self, board: BoardIndex, instance: &Instance) {
        let now = self.now;
        let host = &mut self.board(board).host;
        if let Some(Capturing { freeze: freezes, .. }) = host.captures.get_mut(instance) {
            *freezes = false;
        }
        if let Some(run) = host.shims.get_mut(instance).and_then(|shim| shim.run.as_mut()) {
            run.freeze(now, false);
        }
        self.resume_program(board, instance);
    }

    /// Handles a deadline: the shim pauses or kills the service, which takes a little time.
    pub(super) fn deadline(&mut self, board: BoardIndex, instance: &Instance, serial: u64) {
        if self.poll_pause(board, instance, serial) {
            return;
        }
        let (now, is_program) = (self.now, self.is_program(instance));
        let state = self.board(board);
        let local = state.clock.local(now);
        let clock = state.clock;
        let host = &mut state.host;
        let bits = host.draws.bits();
        let Some(shim) = host.shim(instance, serial) else { return };
        if local < shim.next_check() {
            let at = clock.when(shim.next_check());
            return self.later(at, Task::Deadline(board, instance.clone(), serial));
        }
        // A service that has not started never will.
        if shim.keeps && shim.run.is_some() {
            self.isolate_overdue(board);
            return self.later(now + SECOND, Task::Deadline(board, instance.clone(), serial));
        }
        if shim.dead_at.is_none() {
            // Half of the services run to the last moment. A program is dropped half of `kill_bound` before its lease
            // ends.
            let left = shim.until.0.saturating_sub(local.0);
            let margin = match bits {
                _ if is_program => shim.kill_bound.as_nanos() as u64 / 2,
                bits if bits.is_multiple_of(2) => 0,
                bits => (bits >> 1) % (left + 1),
            };
            let dead_at = Time((shim.until.0 - margin).max(local.0));
            shim.dead_at = Some(dead_at);
            if dead_at > local {
                let at = clock.when(dead_at);
                self.fence_program(board, instance);
                return self.later(at, Task::Deadline(board, instance.clone(), serial));
            }
        }
        let exit = shim.killed_as();
        if self.pause_service(board, instance) {
            self.poll_pause(board, instance, serial);
        } else {
            self.shim_ends(board, instance, "its lease ran out", Some(exit));
        }
    }

    /// The rate of the clock has changed, so deadlines have other true times.
    pub(super) fn reschedule_shims(&mut self, board: BoardIndex) {
        let now = self.now;
        let shims = &self.boards[usize::from(board)].host.shims;
        let all: Vec<_> = shims.iter().map(|(i, shim)| (i.clone(), shim.serial)).collect();
        for (instance, serial) in all {
            self.later(now, Task::Deadline(board, instance, serial));
        }
    }

    /// Ends a shim, and tells the agent how the service ended, if it ran.
    pub(super) fn shim_ends(
        &mut self,
        board: BoardIndex,
        instance: &Instance,
        how: &'static str,
        exit: Option<Exit>,
    ) {
        let now = self.now;
        let Some(shim) = self.board(board).host.shims.remove(instance) else { return };
        let program = self.program_ends(board, instance);
        let host = &mut self.board(board).host;
        if let Some(run) = shim.run {
            let mut left = run.point(now);
            if program == Some(false) {
                left.writes = run.safe;
            } else if program.is_none() && exit.is_none() {
                // The power is gone, and the shim did not sync the folder. Services that do not commit sync
                // it themselves, at least as often as they are captured.
                let safe = if shim.commits { 0 } else { run.safe.min(left.writes) };
                left.writes = host.draws.between(safe, left.writes);
            }
            if let Some(folder) = host.folders.get_mut(instance) {
                folder.state = Some(left);
                folder.lost_power |= exit.is_none();
            }
            let instance = instance.clone();
            let ends = ServiceEvent::Ends { instance, run: run.number, left, how };
            self.see(board, SimEvent::Service(&ends));
        }
        let Some(exit) = exit else { return };
        let report = Report::Ended { epoch: shim.epoch, exit };
        if self.disk_stalls(board) {
            // The service runs no more instructions, but its process stays until its I/O completes.
            let process = self.board(board).process;
            return self
                .later(now, Task::Ended(board, process, instance.clone(), Box::new(report)));
        }
        self.report(board, instance, report);
    }

    /// The host has lost its power.
    pub(super) fn shims_die(&mut self, board: BoardIndex) {
        let all: Vec<Instance> =
            self.boards[usize::from(board)].host.shims.keys().cloned().collect();
        for instance in all {
            self.shim_ends(board, &instance, "no power", None);
        }
    }

    /// Ends every service of a board with an exit code. Returns true if there was one.
    pub(super) fn services_exit(&mut self, board: BoardIndex) -> bool {
        self.services_end(board, "it crashed", Exit::Code { code: 1 })
    }

    /// Ends every service of a board in this way. Returns true if there was one.
    pub(super) fn services_end(&mut self, board: BoardIndex, why: &'static str, how: Exit) -> bool {
        let shims = &self.boards[usize::from(board)].host.shims;
        let running: Vec<Instance> = shims
            .iter()
            .filter(|(_, shim)| shim.run.as_ref().is_some_and(|run| !run.is_still()))
            .map(|(instance, _)| instance.clone())
            .collect();
        for instance in &running {
            self.shim_ends(board, instance, why, Some(how.clone()));
        }
        !running.is_empty()
    }

    /// A client commits all its writes so far, and commits again some time later.
    pub(super) fn client_commits(&mut self, board: BoardIndex, instance: &Instance, serial: u64) {
        if !self.admits_client(board, instance, serial, Task::Commit) {
            return;
        }
        let now = self.now;
        let (commit_id, busy_gap) = (self.commit_ids + 1, self.busy_gap(instance));
        let hangs = self.services_hang(board);
        let state = self.board(board);
        let has_agent = state.node.is_some();
        let gap = busy_gap.unwrap_or(state.host.draws.between(COMMIT_GAP_MIN, COMMIT_GAP_MAX));
        let Some(shim) = state.host.shim(instance, serial) else { return };
        let Some(run) = &mut shim.run else { return };
        let asks = has_agent && !hangs && !run.is_still() && run.asked.len() < COMMITS_MAX;
        if asks {
            let writes = run.point(now).writes;
            run.asked.insert(commit_id, writes);
            self.commit_ids = commit_id;
        }
        self.later(now + gap, Task::Commit(board, instance.clone(), serial));
        if asks {
            self.report(board, instance, Report::Commit { ticket: commit_id });
        }
    }

    /// The time between two commits, if a scenario measures the pauses between their acknowledgements.
    pub(super) fn busy_gap(&self, instance: &Instance) -> Option<Nanos> {
        let measures = |(_, expect): &(_, Expect)| matches!(expect, Expect::CommitsEvery { service, .. } if *service == instance.to_string());
        self.plan.expects.iter().any(measures).then_some(BUSY_GAP)
    }

    /// The agent answers a commit.
    pub(super) fn commit_answered(
        &mut self,
        board: BoardIndex,
        instance: Instance,
        commit_id: u64,
        outcome: CommitOutcome,
    ) {
        self.answer_program(board, &instance, commit_id, outcome);
        let shim = self.board(board).host.shims.get_mut(&instance);
        let Some(run) = shim.and_then(|shim| shim.run.as_mut()) else { return };
        let Some(writes) = run.asked.remove(&commit_id) else { return };
        // A paused service tells no client. If it continues, its next commit covers these writes.
        if matches!(outcome, CommitOutcome::Ok(_)) && run.pause.is_none() {
            let point = Point { run: run.number, writes };
            self.see(board, SimEvent::Service(&ServiceEvent::Acknowledged { instance, point }));
        }
    }

    pub(super) fn report(&mut self, board: BoardIndex, instance: &Instance, report: Report) {
        let input = Input::Workload { instance: instance.clone(), report };
        self.wake(board, Wake::Input(Box::new(input)));
    }
}

/// Every simulated service has one port.
pub(super) fn ports() -> List<(hedgerow_core::trust::record::Name, u16), PORTS_MAX> {
    List::capped([(Text::capped("web"), 8000)])
}

/// A shim kills a service that has not ended this long after it was asked to.
const STOP_GRACE: Nanos = 5 * SECOND;
/// A version that fails runs for this time.
const FAILS_AFTER: Nanos = 2 * SECOND;
/// The longest time that an instance needs to finish its clients.
const CLIENTS_TAKE_MAX: Nanos = 6 * SECOND;
/// The shortest time between two commits of one client.
const COMMIT_GAP_MIN: Nanos = 100 * MILLI;
const COMMIT_GAP_MAX: Nanos = 900 * MILLI;
/// The same for a client that writes all the time.
const BUSY_GAP: Nanos = 20 * MILLI;
/// The most commits of one client that wait.
const COMMITS_MAX: usize = 3;
