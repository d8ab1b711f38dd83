//! Keeps clients away from a version on trial until the [judge](hedgerow_shim::judge) has decided.
//!
//! The gate holds back the report `Started`. Until the node gets it, no board routes a client to the instance, see
//! [`Node::bars_clients`](hedgerow_core::node::Node::bars_clients). The [`barrier`] stops the clients that need no route.
//! It opens when the routes do: after the node has made the pass durable.

mod barrier;

use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use hedgerow_copies::superseded::Superseded;
use hedgerow_core::base::id::Epoch;
use hedgerow_core::interface::io::{Exit, Report};
use hedgerow_core::node::Node;
use hedgerow_shim::judge::Judge;
use hedgerow_volume::guard::trial;
use tokio::sync::{mpsc, oneshot};

use self::barrier::Barrier;
use super::Reported;
use super::backend::{Backend, Job, NotRun, observe};
use super::error::StartError;
use super::worker::Thread;
use super::workers::{Order, Shared, Workers};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

struct Gate<'a> {
    backend: &'a dyn Backend,
    job: &'a Job,
    workers: &'a Workers,
    /// The folder of the guard that keeps the old data.
    guard: &'a Path,
    shared: &'a Shared,
    reports: &'a mpsc::Sender<Reported>,
    started: oneshot::Receiver<Report>,
    barrier: Barrier,
    epoch: Epoch,
    /// Whether the state folder is set aside if the service ends now.
    keeps_files: bool,
}

/// Calls `run`, which runs the service from its start to its end, as a trial.
pub(super) fn on_trial(
    thread: &Thread,
    (backend, job): (&dyn Backend, &Job),
    workers: &Workers,
    guard: &Path,
    run: impl FnOnce() -> Result<Exit, NotRun>,
) -> Result<Exit, NotRun> {
    trial::reset(guard);

    let (sender, started) = oneshot::channel();
    thread.gate.set(Some(sender));
    let (shared, reports, barrier) = (&*thread.shared, &thread.reports, Barrier::close(job));
    let mut gate = Gate {
        backend,
        job,
        workers,
        guard,
        shared,
        reports,
        started,
        barrier,
        epoch: thread.epoch,
        keeps_files: false,
    };
    // The caller renews the lease, so it must not wait for a disk or for the firewall.
    let ended = thread::scope(|scope| {
        let ((_running, ended), gate) = (sync_channel(0), &mut gate);
        let watcher = thread::Builder::new().name("hedgerow-trial".to_owned());
        watcher.spawn_scoped(scope, move || gate.watch(&ended)).map_err(StartError::NoThread)?;
        run()
    });
    gate.barrier.open();

    // The service may have crashed on the refused write before the gate saw the cause.
    let ended = ended.map(|exit| match exit {
        Exit::Code { .. } | Exit::Signal { .. } | Exit::Error { .. } | Exit::Unhealthy { .. } => {
            check_space(guard).err().unwrap_or(exit)
        }
        other => other,
    });
    if gate.keeps_files { ended.map(mention_files) } else { ended }
}

impl Workers {
    /// Tells the gates which versions may have clients. Call it after each round of inputs.
    pub(crate) fn follow_trials(&self, node: &Node) {
        self.admit_clients(|instance, epoch| {
            // A trial also ends when the instance gets another epoch, and its process may still run then.
            let serving = node.directory().serving(instance);
            serving.is_some_and(|it| it.runs && it.epoch == epoch) && !node.bars_clients(instance)
        });
    }
}

fn check_space(guard: &Path) -> Result<(), Exit> {
    if !trial::is_out_of_space(guard) {
        return Ok(());
    }
    let why = "the disk cannot hold both its changes and the old data. Free some space, or make a backup \
               and use `run --update restart`";
    Err(Exit::Error { why: why.to_owned() })
}

/// Adds to the failure of a trial where the writes of its clients are.
fn mention_files(exit: Exit) -> Exit {
    let add =
        |why| format!("{why}. Clients may have reached it: `prune --dry-run` lists its files");
    match exit {
        Exit::Unhealthy { why } => Exit::Unhealthy { why: add(why) },
        Exit::Error { why } => Exit::Error { why: add(why) },
        Exit::Code { code } => Exit::Error { why: add(format!("exit code {code}")) },
        Exit::Signal { signal } => Exit::Error { why: add(format!("signal {signal}")) },
        other => other,
    }
}

impl Gate<'_> {
    /// Returns when the trial is decided, or the service has ended.
    fn watch(&mut self, ended: &Receiver<()>) {
        let (mut judge, mut started, job) = (Judge::default(), None, self.job);
        while ended.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            self.keep_closed();
            started = started.or_else(|| self.started.try_recv().ok());
            let parts = observe(self.backend, job, self.shared, started.is_some());
            match check_space(self.guard).and_then(|()| judge.decide(Instant::now(), &parts)) {
                Ok(None) => {}
                Ok(Some(_)) => return started.into_iter().for_each(|it| self.pass(it, ended)),
                Err(exit) => {
                    if self.workers.send(&job.instance, Order::Fail(exit)) {
                        return;
                    }
                }
            }
        }
    }

    fn keep_closed(&mut self) {
        self.barrier.renew(self.shared.shim());
        if self.barrier.was_reachable && self.job.spec.state.is_some() && !self.keeps_files {
            // The folder may not exist yet.
            self.keeps_files = Superseded::Trial.note(&self.job.folder, self.epoch).is_ok();
        }
    }

    fn pass(&mut self, started: Report, ended: &Receiver<()>) {
        // An error means that the driver is gone.
        let _ = self.reports.blocking_send((self.job.instance.clone(), started));
        let shared = self.shared;
        if wait_for_node(shared, ended, || self.keep_closed()) {
            // Clients must not meet a refusal. The store repeats this later, and reports an error.
            let _ = trial::end(self.guard);
            self.barrier.open();
            Superseded::Trial.withdraw(&self.job.folder);
        }
        self.keeps_files = false;
        self.backend.end_observation(&self.job.folder);
    }
}

/// Waits until the node admits clients. Before that, a power cut or another order still fails the trial. Returns false
/// if the service ends first.
fn wait_for_node(shared: &Shared, ended: &Receiver<()>, mut keep_closed: impl FnMut()) -> bool {
    loop {
        let runs = ended.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout);
        let admits_clients = shared.admits_clients.load(Ordering::Acquire);
        if admits_clients || !runs {
            return admits_clients;
        }
        keep_closed();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_barrier_stays_closed_until_the_pass_is_durable() {
        let (shared, (_running, ended), mut renewals) = (Shared::default(), sync_channel(0), 0);
        let opens = wait_for_node(&shared, &ended, || {
            renewals += 1;
            shared.admits_clients.store(renewals == 3, Ordering::Release);
        });
        assert_eq!((opens, renewals), (true, 3));
    }

    #[test]
    fn a_version_that_ends_before_its_pass_is_durable_has_not_passed() {
        let (running, ended) = sync_channel(0);
        let mut running = Some(running);
        assert!(!wait_for_node(&Shared::default(), &ended, || drop(running.take())));
    }
}
