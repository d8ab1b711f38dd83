//! The interface between the agent and the backends that run a service: as a process, in containers, or inside this
//! program.
//!
//! A new backend implements [`Backend`], and gets a line in [`Backends::of`].

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hedgerow_copies::layout::LogFolder;
use hedgerow_core::base::id::{Digest16, Epoch};
use hedgerow_core::base::machine::Time;
use hedgerow_core::interface::io::Exit;
use hedgerow_core::service::address::FloatingAddress;
use hedgerow_core::service::order::Instance;
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_network::swarm::Swarm;
use hedgerow_shim::handle::Handle;
use hedgerow_shim::instance::{self, Files};
use hedgerow_shim::judge::{Part, Sign};
use hedgerow_shim::view::RUNS_CONTAINERS;

use super::Images;
use super::error::StartError;
use super::in_process::InProcess;
use super::processes::Processes;
use super::shims::Shims;
use super::state::State;
use super::worker::Thread;
use super::workers::Shared;
use crate::runtime::hosts::Hosts;

/// The names of the containers that keep their processes in a new version.
pub(super) type Kept = BTreeSet<String>;

/// Runs one kind of service. Each call has a dedicated thread, and may block.
pub(super) trait Backend: Debug + Send + Sync {
    /// Finds out whether this board could start the service, and fetches what a start needs. None: that is not known yet.
    fn check(&self, job: &Job) -> Option<Result<(), StartError>>;

    /// Fetches what only a new version needs, beyond [`Backend::check`]. The old version still runs.
    fn prepare(&self, _: &Job, _old: &ServiceSpec) -> Result<(), StartError> {
        Ok(())
    }

    /// Runs the service from its start to its end. It must be dead when its lease ends.
    ///
    /// The runtime prepares the state folder with [`State::prepare`], reports `Started`, and obeys the orders of `thread`.
    /// [`Shims`] does the last two for a service that is a process.
    fn run(&self, thread: &Thread, job: &Job, run: &Run, state: State) -> Result<Exit, NotRun>;

    /// Stops only the parts of a running service that its next version `job` must start again, and returns the others.
    /// `files` are those of its shim, and `runs` tells whether it is still the same run. None: the whole service must stop.
    ///
    /// The caller then [parks](super::worker::parking) the service, and [`Backend::run`] continues with it.
    fn stop_changed(
        &self,
        _: &Job,
        _: &Files,
        _is_tried: bool,
        _runs: &dyn Fn() -> bool,
    ) -> Option<Kept> {
        None
    }

    /// Does all that comes before the run of a job, and starts no program. So the state is in the folder, and a later run can
    /// hardly fail to start.
    fn prepare_job(&self, _: &Thread, _: &Job, _: State) -> Result<(), NotRun> {
        Err(StartError::NoShim.into())
    }

    /// Adopts a service that an earlier agent has left running under this shim.
    fn adopt(&self, _: &Thread, _: &instance::Instance, _: Handle) -> Exit {
        Exit::Failed { why: "its backend has no shims".to_owned() }
    }

    /// The parts of a service that runs under a shim, for the judge.
    fn parts(&self, _: &Job, _: &Shared) -> Vec<Part> {
        Vec::new()
    }

    /// Called when nobody will ask for the [parts](Backend::parts) of the service in this folder again.
    fn end_observation(&self, _folder: &Path) {}

    /// Called before [`Backend::adopt`] for a service of an earlier agent, whose trial nobody watches any more.
    fn end_trial(&self, _folder: &Path) {}
}

/// All that the [judge](hedgerow_shim::judge) of a trial or a drill must know. `has_started`: the backend has reported
/// `Started`, which it does only after the service has passed its `health`. Blocks.
pub(super) fn observe(
    backend: &dyn Backend,
    job: &Job,
    shared: &Shared,
    has_started: bool,
) -> Vec<Part> {
    let mut whole = Part::new("the service", if has_started { Sign::Up } else { Sign::Waits });
    whole.start_ms = job.spec.later.health.grace_ms.into();
    // Before there is a shim, the folder may have the reports of an earlier run.
    let parts = shared.shim().map(|_| backend.parts(job, shared));
    parts.into_iter().flatten().chain([whole]).collect()
}

/// A service to run, and its folder on this board.
#[derive(Clone)]
pub(super) struct Job {
    pub(super) instance: Instance,
    pub(super) spec: Box<ServiceSpec>,
    pub(super) folder: PathBuf,
    /// The other boards, which may have its images.
    #[cfg_attr(not(feature = "containers"), expect(dead_code, reason = "only containers need it"))]
    pub(super) swarm: Swarm,
    /// The variables that tell a job about its run, or a service about its board.
    pub(super) variables: BTreeMap<String, String>,
}

impl Job {
    /// The floating addresses of this instance. An address can be on one board only, so the first instance has them all.
    pub(super) fn addresses(&self) -> Vec<FloatingAddress> {
        let all = self.spec.later.addresses.iter().copied();
        all.filter(|_| self.instance.ordinal == 0).collect()
    }
}

/// The parameters of one run.
pub(super) struct Run {
    pub(super) epoch: Epoch,
    /// The end of the lease at the start.
    pub(super) until: Time,
    pub(super) kill_bound: Duration,
    /// The digest of the specification in the order.
    pub(super) digest: Digest16,
    /// The place for the write log, if the service has one. None: no other board gets the state of this run.
    pub(super) log: Option<LogFolder>,
    /// Whether this is a trial or a drill.
    #[cfg_attr(not(feature = "containers"), expect(dead_code, reason = "only containers need it"))]
    pub(super) is_judged: bool,
    /// In a trial: the version that this one is to replace.
    #[cfg_attr(not(feature = "containers"), expect(dead_code, reason = "only containers need it"))]
    pub(super) replaces: Option<ServiceSpec>,
}

impl Run {
    /// No real run has the epoch 0.
    #[cfg(feature = "containers")]
    pub(super) fn is_drill(&self) -> bool {
        self.epoch == Epoch(0)
    }
}

/// Why a service was not started.
pub(super) enum NotRun {
    /// The state with which it should continue is gone.
    Lost,
    /// The disk with its state is missing, and may come back. The text is for users.
    Missing(String),
    /// Any other reason.
    Failed(StartError),
}

impl<E: Into<StartError>> From<E> for NotRun {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

/// The runtimes of this board.
#[derive(Clone, Debug)]
pub(super) struct Backends {
    pub(super) shims: Shims,
    /// Whether this program can start shims.
    pub(super) has_shim: bool,
    /// The services that this program hosts itself.
    pub(super) hosts: Hosts,
    /// None if this program is built without containers.
    pub(super) images: Option<Arc<Images>>,
    #[cfg(feature = "containers")]
    pub(super) firewall: super::firewall::Firewall,
}

impl Backends {
    /// The runtime of a service. The error says why this program has none.
    pub(super) fn of(&self, spec: &ServiceSpec) -> Result<Arc<dyn Backend>, StartError> {
        // After a downgrade, the journal can hold a specification from a later release.
        spec.later.extensions.check()?;
        if spec.is_hosted() {
            let (hosts, tasks) = (self.hosts.clone(), self.shims.tasks.clone());
            Ok(Arc::new(InProcess { hosts, tasks }))
        } else if !self.has_shim {
            Err(StartError::NoShim)
        } else if spec.later.containers.is_empty() {
            Ok(Arc::new(Processes(self.shims.clone())))
        } else {
            self.oci().ok_or(StartError::NoContainers)
        }
    }

    /// The runtime that has started this shim.
    pub(super) fn of_shim(&self, config: &instance::Instance) -> Arc<dyn Backend> {
        let is_oci = config.command.get(1).is_some_and(|word| word == RUNS_CONTAINERS);
        self.oci().filter(|_| is_oci).unwrap_or_else(|| Arc::new(Processes(self.shims.clone())))
    }

    fn oci(&self) -> Option<Arc<dyn Backend>> {
        #[cfg(feature = "containers")]
        if let Some(images) = self.images.clone() {
            let (shims, firewall) = (self.shims.clone(), self.firewall.clone());
            return Some(Arc::new(super::containers::Oci { shims, images, firewall }));
        }
        None
    }
}
