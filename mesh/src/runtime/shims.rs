//! Starts a program under a shim, for the runtimes whose services are processes.

use std::io;
use std::path::PathBuf;

use hedgerow_core::base::bounded::List;
use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::Report;
use hedgerow_core::service::networks::entrance;
use hedgerow_core::service::spec::{OnIsolation, PORTS_MAX, ServiceSpec};
use hedgerow_core::trust::record::Name;
use hedgerow_shim::handle::Handle;
use hedgerow_shim::instance::{Limits, Mode};
use hedgerow_shim::owner::Owner;
use hedgerow_shim::process::{ProcessRuntime, Runtime as _, RuntimeError};
use hedgerow_shim::{instance, process, sockets};
use rustix::process::Pid;

use super::backend::{Job, Run};
use super::error::StartError;
use super::worker::Thread;
use super::{pauses, write_log};

/// The ports of a service by name.
pub(super) type Ports = List<(Name, u16), PORTS_MAX>;

/// The shims of this board.
#[derive(Clone, Debug)]
pub(super) struct Shims {
    pub(super) launcher: ProcessRuntime,
    /// The folder with the logs.
    pub(super) disk: PathBuf,
    pub(super) node: NodeId,
    /// Runs the health checks.
    pub(super) tasks: tokio::runtime::Handle,
}

impl Shims {
    /// The description of an instance for its shim. It gets free ports.
    pub(super) fn describe(
        &self,
        job: &Job,
        run: &Run,
        command: Vec<String>,
    ) -> Result<instance::Instance, RuntimeError> {
        refuse_taken_ports(&job.spec, |_| false)?;
        let free = job.spec.ports.iter().filter(|port| port.port == 0).count();
        let free = process::free_ports(free)
            .map_err(|source: io::Error| RuntimeError::Io { path: job.folder.clone(), source })?;
        let mut free = free.into_iter();
        let ports = job.spec.ports.iter().map(|port| {
            let number = if port.port == 0 { free.next().unwrap_or_default() } else { port.port };
            (port.name.to_string(), number)
        });
        let own_env = job.spec.variables().into_iter();
        let used = job.spec.later.access.uses.iter().map(|(name, port)| {
            let variable = format!("{name}_{port}").to_ascii_uppercase().replace(['-', '.'], "_");
            (variable, entrance(&job.instance.to_string(), (name, *port)).to_string())
        });
        Ok(instance::Instance {
            service: job.instance.service.to_string(),
            ordinal: job.instance.ordinal,
            epoch: run.epoch.0,
            spec: run.digest.to_string(),
            node: self.node.to_string(),
            command,
            env: own_env.chain(used).chain(job.variables.clone()).collect(),
            ports: ports.collect(),
            folder: job.folder.clone(),
            kill_bound_ms: u32::try_from(run.kill_bound.as_millis()).unwrap_or(u32::MAX),
            mode: match job.spec.on_isolation {
                OnIsolation::Fence => Mode::Fence,
                OnIsolation::KeepRunning => Mode::KeepRunning,
            },
            limits: Limits {
                memory_bytes: (job.spec.limits.memory_bytes > 0)
                    .then_some(job.spec.limits.memory_bytes),
                pids: (job.spec.limits.pids > 0).then_some(job.spec.limits.pids),
            },
            isolate_pids: true,
        })
    }

    /// Starts an instance and reports that. None: it was stopped while it was being prepared.
    pub(super) fn start(
        &self,
        thread: &Thread,
        (job, run): (&Job, &Run),
        config: &instance::Instance,
        owner: Option<Owner>,
    ) -> Result<Option<Handle>, StartError> {
        if thread.was_stopped() {
            return Ok(None);
        }
        let later = &job.spec.later;
        let launcher = self.launcher.clone().owned_by(owner).with_health(later.health.clone());
        let launcher = launcher.with_addresses(job.addresses());
        let launcher = launcher.with_pauses(pauses::are_allowed(job, run));
        let launcher = launcher.with_log(write_log::of(job, run)?);
        let containers = job.spec.containers().unwrap_or_default().containers;
        // A single container writes no name before its lines.
        let labelled = containers.iter().filter(|_| containers.len() > 1);
        let launcher = launcher.with_containers(labelled.map(|it| it.name.clone()).collect());
        // The preparation may have taken a while. By now the lease may be longer, or over.
        let until = run.until.0.max(thread.until());
        let handle = launcher.start(config, until)?;
        report_start(thread, job, config);
        Ok(Some(handle))
    }
}

/// Tells the node that the service runs.
pub(super) fn report_start(thread: &Thread, job: &Job, config: &instance::Instance) {
    let epoch = thread.epoch;
    thread.report(match job.spec.later.health.is_given() {
        // Clients are routed to the instance once it has passed its first check.
        true => Report::Prepares { epoch },
        false => Report::Started { epoch, ports: ports_of(config) },
    });
}

/// Fails if another program has a fixed port of the service. `is_own` tells the ports that its old version will give up.
pub(super) fn refuse_taken_ports(
    spec: &ServiceSpec,
    is_own: impl Fn(u16) -> bool,
) -> Result<(), RuntimeError> {
    let mut fixed = spec.ports.iter().filter(|port| port.port != 0 && !is_own(port.port));
    match fixed.find(|port| process::is_taken(port.port)) {
        Some(port) => Err(RuntimeError::PortTaken { name: port.name.to_string(), port: port.port }),
        None => Ok(()),
    }
}

/// Whether the service below this shim listens on the TCP port. True if that cannot be found out. Blocks.
pub(super) fn listens(shim: Pid, port: u16) -> bool {
    sockets::owned_by(shim).is_none_or(|all| all.iter().any(|it| it.is_tcp && it.port == port))
}

pub(super) fn ports_of(config: &instance::Instance) -> Ports {
    List::capped(config.ports.iter().map(|(name, port)| (Name::capped(name), *port)))
}
