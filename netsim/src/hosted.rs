//! Runs your own [`Hosted`] service in the simulated world: its real `run`, `checkpoint` and `restore`, in
//! virtual time, under faults.
//!
//! ```text
//! scenario, seed or Plan ─┐                 ┌─ Outcome: what the world found wrong
//!                         ├─▶ Simulation ───┤
//! T: Hosted ──────────────┘    .run()       └─ Log: what your service did, in order
//! ```
//!
//! `docs/reference/hosted-simulation.md` shows how to write such a test. Your service may only wait for tokio's time,
//! for its [`Active`](hedgerow::hosted::Active), or for another task of its own. The world has no sockets and
//! no files.
//!
//! - `service`: one running service, with its tokio runtime, its epoch and its future;
//! - `services`: all of them, as the world's [`Programs`](crate::program::Programs);
//! - `states`: the content of checkpoints, by the names that the world gives them;
//! - `log`: the log entries (notes) of services.

mod log;
mod service;
mod services;
mod states;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hedgerow::hosted::{Checkpoint, Fault, Hosted, Restored};
use hedgerow_core::service::order::Instance;
use hedgerow_core::service::spec::{Commit, OnIsolation};

pub use self::log::{Log, Note};
use crate::observe::{Finding, Watcher};
use crate::plan::{Outcome, Plan};
use crate::scenario::{self, ScenarioError};
use crate::swarm::{self, BOARDS, Schedule};
use crate::timeline::Timeline;
use crate::{campaign, faults, world};

/// The rule that is broken when your own check finds something wrong, see [`Note::finding`].
pub const OWN_CHECK: &str = "own-check";

/// A plan, and your services that run in it.
///
/// A `commit` waits five seconds for the standby. This is also the default for a service that `Mesh::service`
/// declares.
#[derive(Clone)]
pub struct Simulation {
    plan: Plan,
    hosted: BTreeMap<Instance, Arc<Factory>>,
    commit: Commit,
    commit_timeout_ms: u32,
}

/// How a service starts.
struct Factory {
    first: Arc<Restored>,
    restore: Box<Restore>,
}

type MakeWatcher = dyn Fn() -> Box<dyn Watcher> + Sync;
type Restore = dyn Fn(&Restored) -> Result<Arc<dyn Hosted>, Fault> + Send + Sync;

/// The reason why a service cannot be simulated.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum HostError {
    /// The plan has no service of that name.
    #[error(
        "the plan runs no service called `{name}`, only: {known}; seeds call theirs s0, s1 and s2"
    )]
    NoSuchService {
        /// The name that was not found.
        name: String,
        /// The services of the plan.
        known: String,
    },
    /// The first state cannot be written.
    #[error("the first checkpoint failed: {0}")]
    Checkpoint(Fault),
}

impl Simulation {
    /// A simulation of a plan that you have made or changed yourself.
    pub fn of(plan: Plan) -> Self {
        Self { plan, hosted: BTreeMap::new(), commit: Commit::Standby, commit_timeout_ms: 5000 }
    }

    /// A simulation of a scenario. `text` is the content of a file as `docs/develop/scenarios.md` describes it.
    ///
    /// # Errors
    /// Says what is wrong in the text, and where.
    pub fn scenario(text: &str) -> Result<Self, ScenarioError> {
        scenario::parse(Path::new("the scenario"), text).map(Self::of)
    }

    /// A simulation of a seed: five boards and a random schedule of faults. The services are called s0, s1
    /// and s2. With [`Schedule::Chaos`] there is always an s0.
    pub fn seed(seed: u64, schedule: Schedule) -> Self {
        let mut plan = swarm::plan_with(seed, BOARDS, schedule, false);
        // Operators' orders that throw writes away are removed, because a check of your own could not know
        // about them.
        plan.schedule.retain(|timed| {
            !matches!(timed.fault, faults::Fault::Restore { .. } | faults::Fault::Remove { .. })
        });
        // Corruption that a copy triggers is removed too. It only tests the store, and makes it likely that both boards
        // lose a state.
        plan.schedule.retain(|timed| {
            timed.cue.is_none() || !matches!(timed.fault, faults::Fault::StoreRot { .. })
        });
        Self::of(plan)
    }

    /// Runs your service in place of the plan's service with this name. If the mesh has no state of it yet,
    /// it starts with `first`. All other services stay simulated ones.
    ///
    /// # Errors
    /// See [`HostError`].
    pub fn host<T: Hosted>(self, name: &str, first: &T) -> Result<Self, HostError> {
        self.host_with(name, first, T::restore)
    }

    /// Like [`host`](Self::host), but with another function in place of `T::restore`. It can give the service
    /// what only a test has, for example a [`Log`] or clients.
    ///
    /// # Errors
    /// See [`HostError`].
    pub fn host_with<T: Hosted>(
        mut self,
        name: &str,
        first: &T,
        restore: impl Fn(&Restored) -> Result<T, Fault> + Send + Sync + 'static,
    ) -> Result<Self, HostError> {
        let known: Vec<&str> = self.plan.services.iter().map(|known| &*known.name).collect();
        let known = known.join(", ");
        let Some(service) = self.plan.services.iter_mut().find(|known| known.name == name) else {
            return Err(HostError::NoSuchService { name: name.to_owned(), known });
        };
        let mut out = Checkpoint::in_memory();
        first.checkpoint(&mut out).map_err(HostError::Checkpoint)?;
        service.stateful = true;
        // The library hosts services in the same way.
        service.on_isolation = OnIsolation::Fence;
        let restore = Box::new(move |from: &Restored| -> Result<Arc<dyn Hosted>, Fault> {
            let service: Arc<dyn Hosted> = Arc::new(restore(from)?);
            Ok(service)
        });
        let factory = Factory { first: Arc::new(out.restored()), restore };
        self.hosted.insert(service.instance(), Arc::new(factory));
        Ok(self)
    }

    /// How long `commit` waits for the standby, in whole milliseconds. Zero means forever.
    pub fn commit_within(mut self, longest: Duration) -> Self {
        self.commit = Commit::Standby;
        self.commit_timeout_ms = u32::try_from(longest.as_millis()).unwrap_or(u32::MAX);
        self
    }

    /// `commit` does not wait for the standby.
    pub fn commit_at_once(mut self) -> Self {
        self.commit = Commit::Async;
        self
    }

    /// The plan of this simulation.
    pub fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Runs the simulation on a thread of its own. Equal simulations give equal traces and equal notes, if
    /// the service itself is deterministic.
    pub fn run(&self) -> Outcome {
        self.run_once(false, None)
    }

    /// Runs the simulation and prints what boards do, line by line, as `netsim run --timeline` does.
    pub fn run_with_timeline(&self) -> Outcome {
        let timeline = || -> Box<dyn Watcher> { Box::new(Timeline::stdout(false)) };
        self.run_once(false, Some(&timeline))
    }

    /// Runs the simulation twice. If anything differs the second time, a note for example, the rule
    /// `deterministic` is broken. Only the notes of the first run are kept.
    pub fn run_twice(&self) -> Outcome {
        let mut outcome = self.run();
        if outcome.findings.is_empty() && self.run_once(true, None).trace != outcome.trace {
            let text = "the service behaved differently in the second run".to_owned();
            let at = outcome.ended;
            outcome.findings = vec![Finding { at, rule: "deterministic", board: None, text }];
        }
        outcome
    }

    fn run_once(&self, is_rerun: bool, watcher: Option<&MakeWatcher>) -> Outcome {
        // The simulation makes tokio runtimes, which is not allowed on a thread that belongs to a runtime.
        let work = || {
            campaign::caught(|| {
                let services = services::Services::new(self.clone(), is_rerun);
                let watcher = watcher.map(|make| make());
                world::run_programs(&self.plan, watcher, Box::new(services))
            })
        };
        std::thread::scope(|scope| match scope.spawn(work).join() {
            Ok(outcome) => outcome,
            Err(panic) => std::panic::resume_unwind(panic),
        })
    }
}
