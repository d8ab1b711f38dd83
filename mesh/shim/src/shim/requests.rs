//! How the shim handles the requests of an agent, and the steps of a start.
//!
//! `Start` → the init is spawned and creates the service's process, which waits → `Held` → the deadline is checked, the
//! lease file becomes valid, the process is released → the process reads the clock and execs → `Running`. An error in
//! any step ends this shim, because its PID namespace cannot be used again.

use hedgerow_sys::clock;

use super::{Killing, Notice, Phase, Refusal, Reply, Run, Shim};
use crate::init::Release;
use crate::peers::PeerId;
use crate::run::SpawnError;
use crate::view::View;
use crate::wire::{
    Call, Cause, CommitResult, Containment, Request, STOP_GRACE_MS_MAX, Status, Termination,
    UNANSWERED,
};

/// A caller waits until all processes are frozen.
#[derive(Debug)]
pub(super) struct Freezing {
    peer: PeerId,
    call: u64,
    timeout_at: u64,
}

impl Shim {
    pub(super) fn answer(&mut self, peer: PeerId, call: Call) {
        let now = clock::now_ns();
        let id = call.id;
        let reply = match call.request {
            // `Hello` was answered when it was read.
            Request::Hello { .. } => return,
            Request::Start { until } => match self.start(now, until) {
                Ok(()) => {
                    self.start_caller = Some((peer, id));
                    return;
                }
                Err(refusal) => Reply::Refused(refusal),
            },
            Request::Extend { until } => match self.extend(now, until) {
                Ok(_) if id == UNANSWERED => return,
                result => into_reply(result),
            },
            Request::Freeze => match self.freeze(now, peer, id) {
                Ok(()) => return,
                Err(refusal) => Reply::Refused(refusal),
            },
            Request::Thaw => into_reply(self.thaw()),
            Request::Stop { grace_ms } => into_reply(self.stop(now, grace_ms)),
            Request::Kill => {
                self.kill_on_demand(now);
                Reply::Ok
            }
            Request::KeepPaused => {
                self.pause.iter_mut().for_each(|pause| pause.kept_at = now);
                Reply::Ok
            }
            Request::Status => Reply::Status(Box::new(self.status())),
            Request::Subscribe => return self.subscribe(peer, id),
            Request::Committed { id, result } => into_reply(self.committed(id, result)),
            Request::AddressFault { why } => {
                self.address_fault.clone_from(&why);
                self.peers.notify(Notice::AddressFault { why });
                Reply::Ok
            }
        };
        self.peers.reply(peer, id, reply);
    }

    fn start(&mut self, now: u64, until: u64) -> Result<(), Refusal> {
        if self.phase != Phase::Waiting || self.run.is_some() {
            return Err(Refusal::StartedBefore);
        }
        let environment = self.instance.environment_of(&self.files, self.owner.as_ref());
        let argv = self
            .instance
            .argv(&environment)
            .map_err(|error| Refusal::CannotStart { what: error.to_string() })?;
        self.deadline.extend(now, until)?;
        let view = self
            .data
            .as_ref()
            .map(|data| View::of(data, &self.instance.folder, &self.files, &argv));
        let (other_user, sync_socket) = (self.owner.is_some(), self.sync_socket.as_deref());
        match Run::spawn(&self.instance, &self.files, view, other_user, self.pauses, sync_socket) {
            Ok(run) => self.run = Some(run),
            Err(error) => {
                let what = error.to_string();
                // The start failed half-way: this process is in namespaces that it cannot use again.
                let refusal = Refusal::CannotStart { what: what.clone() };
                self.finish(now, Termination::NotStarted(what));
                return Err(refusal);
            }
        }
        self.phase = Phase::Starting;
        Ok(())
    }

    /// The service's process exists and waits. The deadline is checked now, at the last possible moment.
    pub(super) fn release(&mut self, now: u64) {
        let (Some(run), Some(run_until_ns)) = (&mut self.run, self.deadline.run_until()) else {
            return;
        };
        if self.phase != Phase::Starting {
            return;
        }
        if now >= run_until_ns {
            return self.fail_start(now, Refusal::DeadlinePassed { by_ns: now - run_until_ns });
        }
        if run.pid().is_none() {
            let what = "the held process is not seen in /proc".to_owned();
            return self.fail_start(now, Refusal::CannotStart { what });
        }
        let (owner, data) = (self.owner.clone(), self.data.as_ref().map(|data| data.path.clone()));
        let env = self.instance.environment_of(&self.files, owner.as_ref());
        let low_ports = self.instance.ports.values().any(|port| *port < LOW_PORTS);
        let (folder, nice, pauses) = (self.instance.folder.clone(), self.nice, run.can_pause());
        let released = self.instance.argv(&env).map_err(SpawnError::from).and_then(|argv| {
            self.lease_file.publish(run_until_ns).map_err(SpawnError::Lease)?;
            run.release(Release {
                run_until_ns,
                argv,
                env,
                folder,
                nice,
                owner,
                low_ports,
                data,
                pauses,
            })
        });
        if let Err(error) = released {
            self.fail_start(now, Refusal::CannotStart { what: error.to_string() });
        }
    }

    pub(super) fn on_running(&mut self) {
        let Some(pid) = self.run.as_ref().and_then(Run::pid) else { return };
        if self.phase == Phase::Starting {
            self.phase = Phase::Running;
        }
        if let Some((peer, call)) = self.start_caller.take() {
            self.peers.reply(peer, call, Reply::Started { pid });
        }
        self.peers.notify(Notice::Started { pid });
    }

    /// The start has failed. The caller gets the error when all its processes are gone.
    pub(super) fn fail_start(&mut self, now: u64, refusal: Refusal) {
        self.refusal.get_or_insert(refusal);
        self.kill(now, Cause::CannotStart);
    }

    fn extend(&mut self, now: u64, until: u64) -> Result<Reply, Refusal> {
        self.is_running()?;
        let until = match self.pause {
            Some(_) => self.deadline.revive(now, until)?,
            None => self.deadline.extend(now, until)?,
        };
        let valid_until = self.deadline.run_until().unwrap_or(0);
        if self.phase != Phase::Starting
            && let Err(error) = self.lease_file.publish(valid_until)
        {
            // The service will read an older lease, and stop answering. That is safe.
            eprintln!("cannot write {}: {error}", self.files.lease().display());
        }
        self.end_pause(now);
        Ok(Reply::Extended { until })
    }

    fn freeze(&mut self, now: u64, peer: PeerId, call: u64) -> Result<(), Refusal> {
        self.is_running()?;
        if let Some(run) = &self.run {
            run.freeze(true).map_err(|_| Refusal::NotFrozen { waited_ms: 0 })?;
        }
        self.frozen = true;
        self.freezing.push(Freezing { peer, call, timeout_at: now + FREEZE_NS });
        Ok(())
    }

    pub(super) fn poll_freeze(&mut self, now: u64) {
        if self.freezing.is_empty() {
            return;
        }
        let is_stopped = self.run.as_ref().is_some_and(Run::is_frozen);
        let reply = if self.killing.is_some() {
            Reply::Refused(Refusal::NotRunning)
        } else if is_stopped {
            Reply::Ok
        } else if self.freezing.iter().any(|it| now >= it.timeout_at) {
            let _ = self.thaw();
            Reply::Refused(Refusal::NotFrozen { waited_ms: (FREEZE_NS / 1_000_000) as u32 })
        } else {
            // A process was forked since the last scan, or is still in the kernel.
            let _ = self.run.as_ref().map(|run| run.freeze(true));
            return;
        };
        for waiter in std::mem::take(&mut self.freezing) {
            self.peers.reply(waiter.peer, waiter.call, reply.clone());
        }
    }

    fn thaw(&mut self) -> Result<Reply, Refusal> {
        self.is_running()?;
        if let Some(run) = &self.run
            && self.pause.is_none()
            && let Err(error) = run.freeze(false)
        {
            eprintln!("cannot thaw: {error}");
        }
        self.frozen = false;
        Ok(Reply::Ok)
    }

    fn stop(&mut self, now: u64, grace_ms: u32) -> Result<Reply, Refusal> {
        self.is_running()?;
        if self.pause.is_some() {
            // Without a lease, not even a signal handler may run.
            self.kill(now, Cause::Fenced);
            return Ok(Reply::Ok);
        }
        // A frozen process would not receive the signal.
        self.thaw()?;
        if let Some(run) = &self.run {
            run.terminate();
        }
        self.phase = Phase::Stopping;
        let grace_ns = u64::from(grace_ms.min(STOP_GRACE_MS_MAX)) * 1_000_000;
        self.stop_at = Some(now.saturating_add(grace_ns));
        Ok(Reply::Ok)
    }

    fn kill_on_demand(&mut self, now: u64) {
        if self.phase == Phase::Waiting {
            self.killing = Some(Killing { cause: Cause::Killed, began: now, gone: None });
            self.finish(now, Termination::NotStarted("killed before it was started".to_owned()));
        } else {
            self.kill(now, Cause::Killed);
        }
    }

    fn subscribe(&mut self, peer: PeerId, call: u64) {
        self.peers.subscribe(peer);
        let status = self.status();
        self.peers.reply(peer, call, Reply::Status(Box::new(status)));
        if self.pause.is_some() {
            self.peers.notify_one(peer, Notice::Paused);
        }
        for id in self.commits.waiting() {
            self.peers.notify_one(peer, Notice::CommitRequested { id });
        }
    }

    fn committed(&mut self, id: u64, result: CommitResult) -> Result<Reply, Refusal> {
        match self.commits.answer(id, result) {
            Ok(next) => {
                if let Some(id) = next {
                    self.peers.notify(Notice::CommitRequested { id });
                }
                Ok(Reply::Ok)
            }
            Err(()) => Err(Refusal::NoSuchCommit { id }),
        }
    }

    fn status(&mut self) -> Status {
        let log_lines_lost = self.disk.lines_lost();
        let run = self.run.as_ref();
        Status {
            service: self.instance.service.clone(),
            ordinal: self.instance.ordinal,
            epoch: self.instance.epoch,
            phase: self.phase,
            pid: run.and_then(Run::pid),
            shim_pid: std::process::id(),
            until: self.deadline.until(),
            isolated: self.deadline.isolated(),
            frozen: self.frozen || self.pause.is_some(),
            containment: run.map_or_else(Containment::default, |run| run.containment().clone()),
            limits: self.instance.limits,
            woken_late_max_ns: self.woken_late_max_ns,
            commits_waiting: u32::try_from(self.commits.waiting().len()).unwrap_or(u32::MAX),
            log_lines_lost,
            address_fault: self.address_fault.clone(),
        }
    }

    fn is_running(&self) -> Result<(), Refusal> {
        match self.phase {
            Phase::Starting | Phase::Running | Phase::Stopping => Ok(()),
            Phase::Waiting | Phase::Killing => Err(Refusal::NotRunning),
        }
    }
}

fn into_reply(result: Result<Reply, Refusal>) -> Reply {
    result.unwrap_or_else(Reply::Refused)
}

/// How long a freeze may take before it is cancelled.
const FREEZE_NS: u64 = 1_000_000_000;
/// Only root may bind ports below this one.
const LOW_PORTS: u16 = 1024;
