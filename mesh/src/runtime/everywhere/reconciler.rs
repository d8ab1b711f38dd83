//! Starts the wanted services and stops all others.
//!
//! A new version starts beside the old one, and gets the clients when it is healthy. If it has a fixed port, the old one
//! must stop first. An instance whose [resource values](super::resources) are outdated stops, and the next one gets the
//! current ones.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use hedgerow_core::base::id::{Digest16, Epoch};
use hedgerow_core::base::machine::Time;
use hedgerow_core::interface::io::{Exit, Report};
use hedgerow_core::service::order::{Condition, Instance};
use hedgerow_core::trust::record::Name;
use hedgerow_core::words::plain::clean;
use hedgerow_network::swarm::Swarm;
use hedgerow_shim::instance::{self, Files};
use hedgerow_sys::clock;
use tokio::sync::{mpsc, watch};

use super::super::state::State;
use super::super::{Reported, Workers};
use super::resources::{Assigned, Resources, Variables};
use super::{DesiredState, ObservedState, Order, Ordinal, Ports, Wanted};
use crate::runtime::backend::{Backends, Job, Run};
use crate::runtime::error::StartError;

/// The board gives the lease itself. So a service outlives a restart of the agent, and ends when the agent is gone permanently.
const LEASE: Duration = Duration::from_secs(120);
const KILL_BOUND: Duration = Duration::from_secs(1);
/// The time in which an old version finishes its requests.
const DRAIN: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The backoff before a service is started again doubles up to this time.
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// The maximum number of bytes of the log that become a part of a reason.
const TAIL_BYTES: usize = 120;

pub(super) struct Reconciler {
    backends: Backends,
    workers: Workers,
    services: PathBuf,
    running: BTreeMap<Instance, Running>,
    ended: BTreeMap<Name, Ended>,
    resources: Option<Resources>,
}

#[derive(Default)]
struct Running {
    digest: Option<Digest16>,
    /// Set once the instance serves.
    ports: Option<Ports>,
    /// The ports with which an earlier agent has started the instance.
    found: Option<Ports>,
    containers: Condition,
    assigned: Assigned,
    stop_at: Option<Instant>,
    is_stopping: bool,
}

struct Ended {
    digest: Digest16,
    why: String,
    at: Instant,
    backoff: Duration,
}

impl Reconciler {
    pub(super) fn new(backends: Backends, workers: Workers, services: PathBuf) -> Self {
        let (running, ended) = Default::default();
        Self { backends, workers, services, running, ended, resources: None }
    }

    pub(super) async fn run(
        mut self,
        mut desired: watch::Receiver<DesiredState>,
        mut reported: mpsc::Receiver<Reported>,
        observed: watch::Sender<BTreeMap<Name, ObservedState>>,
    ) {
        loop {
            // The memory of a process that ends counts as that of other programs. So its successor gets the resource values
            // from before.
            let is_settled = !self.running.values().any(|it| it.is_stopping);
            tokio::select! {
                biased;
                Some((instance, report)) = reported.recv() => self.on_report(instance, report),
                Ok(()) = desired.changed() => {}
                () = tokio::time::sleep(POLL_INTERVAL), if self.running.len() + self.ended.len() > 0 => {}
                else => return,
            }
            self.running.keys().for_each(|instance| self.workers.extend(instance, until()));
            let DesiredState { services, swarm: Some(swarm), resources } = desired.borrow().clone()
            else {
                continue;
            };
            if is_settled {
                self.resources = resources;
            }
            if reported.is_empty() {
                self.ended.retain(|name, ended| {
                    services.get(name).is_some_and(|it| it.digest == ended.digest)
                });
                self.stop_others(&services);
                self.stop_outdated(&services);
                services.values().for_each(|wanted| self.start(wanted, &swarm));
                let now: BTreeMap<_, _> =
                    services.iter().map(|(name, it)| (name.clone(), self.observed(it))).collect();
                observed.send_if_modified(|known| std::mem::replace(known, now) != *known);
            }
        }
    }

    fn on_report(&mut self, instance: Instance, report: Report) {
        match report {
            Report::Found(found) => {
                let files = self.backends.shims.launcher.files(&instance.service, instance.ordinal);
                let config = files.ok().and_then(|files| instance::Instance::load(&files).ok());
                let assigned =
                    Assigned::new(Variables(config.map(|it| it.env).unwrap_or_default()));
                self.running.insert(
                    instance,
                    Running {
                        digest: found.spec,
                        found: Some(found.ports),
                        assigned,
                        ..Running::default()
                    },
                );
            }
            Report::Started { ports, .. } => {
                drop(self.running.entry(instance).and_modify(|it| it.ports = Some(ports)))
            }
            Report::Containers { condition, .. } => {
                drop(self.running.entry(instance).and_modify(|it| it.containers = condition))
            }
            Report::Ended { exit, .. } => {
                let Some(Running { digest: Some(digest), is_stopping: false, .. }) =
                    self.running.remove(&instance)
                else {
                    return;
                };
                if exit == Exit::Stopped {
                    // An operator has restarted it.
                    return;
                }
                let recent = self
                    .ended
                    .get(&instance.service)
                    .filter(|it| it.at.elapsed() < 2 * BACKOFF_MAX);
                let backoff =
                    recent.map_or(POLL_INTERVAL / 2, |it| (it.backoff * 2).min(BACKOFF_MAX));
                // `logs` shows the instance that wrote last, and that may be the old version.
                let log = self.backends.shims.disk.join(instance.to_string()).join(Files::LOG);
                let why = match last_line(&log) {
                    Some(line) => format!("{exit}; its log ends with: {line}"),
                    None => exit.to_string(),
                };
                tracing::warn!("service {}: {why}", instance.service);
                self.ended
                    .insert(instance.service, Ended { digest, why, at: Instant::now(), backoff });
            }
            Report::Commit { ticket } => {
                let outcome = hedgerow_core::interface::io::CommitOutcome::Unprotected;
                self.workers.send(&instance, Order::Commit { ticket, outcome });
            }
            _ => {}
        }
    }

    fn stop_others(&mut self, services: &BTreeMap<Name, Wanted>) {
        let (now, serves) = (Instant::now(), |it: &&Wanted| {
            self.observed(it).serving.is_some_and(|(digest, _)| digest == it.digest)
        });
        let replaced: Vec<&Name> =
            services.values().filter(serves).map(|it| &it.spec.name).collect();
        // Two old versions leave no ordinal for a third one.
        let mut kept = None;
        for (instance, running) in self.running.iter_mut().filter(|(_, it)| !it.is_stopping) {
            let wanted = services.get(&instance.service);
            let is_wanted = wanted.is_some_and(|it| Some(it.digest) == running.digest);
            // A version on trial must pass its health check, also after a restart of the agent.
            if !(is_wanted && wanted.is_some_and(|it| it.spec.later.health.is_given())) {
                running.ports = running.ports.take().or(running.found.take());
            }
            let may_stay = running.ports.is_some() && wanted.is_some_and(|it| !has_fixed_port(it));
            running.stop_at = if is_wanted {
                None
            } else if !may_stay || kept.replace(&instance.service) == Some(&instance.service) {
                Some(now)
            } else {
                replaced
                    .contains(&&instance.service)
                    .then(|| running.stop_at.unwrap_or(now + DRAIN))
            };
            running.is_stopping = running.stop_at.is_some_and(|at| at <= now)
                && self.workers.send(instance, Order::Stop);
        }
    }

    fn stop_outdated(&mut self, services: &BTreeMap<Name, Wanted>) {
        for (instance, running) in self.running.iter_mut().filter(|(_, it)| !it.is_stopping) {
            let Some(wanted) = services.get(&instance.service) else { continue };
            let Some(current) = Variables::by(&wanted.spec, self.resources.as_ref()) else {
                continue;
            };
            let must_end = match running.digest == Some(wanted.digest) {
                true => running.assigned.is_outdated(&current, Instant::now()),
                // An old version would wait without success for the new one.
                false => current.lack().is_some(),
            };
            if must_end && self.workers.send(instance, Order::Stop) {
                tracing::info!("service {}: the board now has {current}", instance.service);
                running.is_stopping = true;
            }
        }
    }

    fn start(&mut self, wanted: &Wanted, swarm: &Swarm) {
        let named = Variables::by(&wanted.spec, self.resources.as_ref());
        let Some(named) = named.filter(|it| it.lack().is_none()) else { return };
        let Wanted { spec, digest, folder, .. } = wanted.clone();
        let conflicts = |it: &Running| it.digest == Some(digest) || has_fixed_port(wanted);
        if self.of(&spec.name).any(conflicts)
            || self.ended.get(&spec.name).is_some_and(|it| it.at.elapsed() < it.backoff)
        {
            return;
        }
        let instances = Ordinal::ALL.map(|ordinal| ordinal.instance(&spec.name));
        let Some(instance) = instances.into_iter().find(|it| !self.running.contains_key(it)) else {
            return;
        };
        let folder = folder.unwrap_or_else(|| self.services.join(instance.to_string()));
        let (backend, run) = (
            self.backends.of(&spec),
            Run {
                epoch: Epoch(1),
                until: until(),
                kill_bound: KILL_BOUND,
                digest,
                log: None,
                is_judged: false,
                replaces: None,
            },
        );
        let job = Job {
            instance: instance.clone(),
            spec: spec.into(),
            folder,
            swarm: swarm.clone(),
            variables: named.0.clone(),
        };
        let running =
            Running { digest: Some(digest), assigned: Assigned::new(named), ..Running::default() };
        self.running.insert(instance.clone(), running);
        self.workers.spawn((instance, run.epoch), false, move |thread| {
            // Containers need a folder for their volumes, although nothing copies it.
            if let Some(state) = &job.spec.state {
                let folder = job.folder.join(&**state);
                std::fs::create_dir_all(&folder)
                    .map_err(|source| StartError::Io { path: folder, source })?;
            }
            backend?.run(thread, &job, &run, State::InPlace)
        });
    }

    fn observed(&self, wanted: &Wanted) -> ObservedState {
        let own = self
            .running
            .iter()
            .filter(|(instance, it)| instance.service == wanted.spec.name && !it.is_stopping);
        let serving = own.filter_map(|(instance, it)| {
            Some((it.digest.zip(it.ports.clone())?, instance.ordinal))
        });
        let (serving, ordinal) =
            serving.max_by_key(|((digest, _), _)| *digest == wanted.digest).unzip();
        let running = self.of(&wanted.spec.name).find(|it| it.digest == Some(wanted.digest));
        let named = Variables::by(&wanted.spec, self.resources.as_ref());
        ObservedState {
            lack: named.filter(|_| running.is_none()).and_then(|it| it.lack()),
            containers: running.map(|it| it.containers.clone()).unwrap_or_default(),
            serving,
            ordinal,
            ended: self.ended.get(&wanted.spec.name).map(|it| (it.digest, it.why.clone())),
            wanted: wanted.digest,
        }
    }

    fn of(&self, service: &Name) -> impl Iterator<Item = &Running> {
        self.running
            .iter()
            .filter(move |(instance, _)| instance.service == *service)
            .map(|(_, it)| it)
    }
}

fn has_fixed_port(wanted: &Wanted) -> bool {
    wanted.spec.ports.iter().any(|port| port.port != 0)
}

fn last_line(log: &Path) -> Option<String> {
    let (file, mut tail) = (File::open(log).ok()?, [0; TAIL_BYTES]);
    let start = file.metadata().ok()?.len().saturating_sub(TAIL_BYTES as u64);
    let read = file.read_at(&mut tail, start).ok()?;
    String::from_utf8_lossy(&tail[..read]).trim().lines().last().map(clean)
}

fn until() -> Time {
    Time(clock::now_ns()) + LEASE
}
