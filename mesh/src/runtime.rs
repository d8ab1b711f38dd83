//! The instances on this board: a small thread for each one, between its shim and the driver.
//!
//! The node decides. This module executes `Start`, `Extend`, `Thaw`, `Stop` and `Commit`, and reports the
//! results. A thread ([`worker`]) sleeps until its shim or the driver has something for it. The thread decides nothing:
//! the shim enforces the lease deadline, even if this thread or the whole agent is gone.

mod backend;
pub(crate) mod calendar;
mod checks;
mod clients;
mod clone;
#[cfg(feature = "containers")]
mod containers;
pub(crate) mod data;
mod disks;
pub(crate) mod drills;
mod error;
pub(crate) mod everywhere;
mod freezer;
mod gate;
mod health;
pub(crate) mod hosts;
mod in_process;
#[cfg(feature = "containers")]
pub(crate) mod inside;
mod inspect;
mod jobs;
mod locked_out;
#[cfg(not(feature = "containers"))]
mod no_containers;
mod ownership;
mod partial_restart;
mod pauses;
mod processes;
mod shims;
mod standbys;
pub(crate) mod start_locks;
mod state;
pub(crate) mod usage;
mod versions;
mod worker;
mod workers;
pub(crate) mod write_log;

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use hedgerow_copies::folder::links;
use hedgerow_copies::preflight::{self, PlannedUpdate};
use hedgerow_copies::queue::StoreWorkers;
use hedgerow_copies::worker::undo::NextVersion;
use hedgerow_core::base::bounded::List;
use hedgerow_core::base::id::{Digest16, Epoch, NodeId};
use hedgerow_core::base::machine::Time;
use hedgerow_core::interface::io::{Begin, CommitOutcome, Exit, Report};
use hedgerow_core::parts::failover::active::Found;
use hedgerow_core::service::drill::DrillResult;
use hedgerow_core::service::job::Turn;
use hedgerow_core::service::order::Instance;
use hedgerow_core::service::spec::{ServiceSpec, is_service_name};
use hedgerow_core::state::specs::SpecHash;
use hedgerow_core::trust::record::Name;
use hedgerow_network::swarm::Swarm;
use hedgerow_shim::instance::{self, DataFolder};
use hedgerow_shim::process::{self, ProcessRuntime, Runtime as _, RuntimeError};
use hedgerow_shim::run_folder;
use hedgerow_sys::places;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};

use self::backend::{Backend, Backends, Job, Run};
use self::checks::Checks;
#[cfg(feature = "containers")]
pub(crate) use self::containers::firewall;
#[cfg(feature = "containers")]
pub(crate) use self::containers::images::Images;
#[cfg(feature = "containers")]
pub(crate) use self::containers::layers::{discard as discard_layers, remove as remove_layers};
#[cfg(feature = "containers")]
pub(crate) use self::containers::preserve::edits::{Editable, record_listing};
#[cfg(feature = "containers")]
pub(crate) use self::containers::preserve::reset_volume;
use self::drills::Drills;
use self::error::StartError;
use self::everywhere::Everywhere;
use self::hosts::Hosts;
pub(crate) use self::jobs::reads::Reader;
#[cfg(not(feature = "containers"))]
pub(crate) use self::no_containers::Images;
pub(crate) use self::pauses::PauseReport;
use self::shims::{Shims, ports_of};
use self::standbys::Standbys;
use self::state::State;
use self::usage::Meter;
use self::versions::Versions;
use self::workers::Order;
pub(crate) use self::workers::Workers;
use crate::board::home::{FOLDERS, LIVE, RUN, SERVICES};

pub(crate) const NO_CONTAINERS: &str = "the program on this board runs no containers";
/// Reports that wait for the driver.
pub(crate) const REPORTS_MAX: usize = 256;

/// A report about an instance.
pub(crate) type Reported = (Instance, Report);

/// The instances that run here, or are being started or stopped.
#[derive(Debug)]
pub(crate) struct Workloads {
    backends: Backends,
    store_workers: StoreWorkers,
    workers: Workers,
    checks: Checks,
    versions: Versions,
    standbys: Standbys,
    pub(super) everywhere: Everywhere,
    drills: Arc<Drills>,
    /// The last drill of each copy, for the driver.
    pub(crate) drill_results: watch::Receiver<Vec<DrillResult>>,
    reader: Option<Reader>,
    /// The reports about pauses, for the driver.
    pub(crate) pauses: mpsc::Receiver<PauseReport>,
}

/// The parameters of a start.
pub(crate) struct Start {
    pub(crate) instance: Instance,
    pub(crate) epoch: Epoch,
    pub(crate) until: Time,
    pub(crate) kill_bound: Duration,
    pub(crate) version: NextVersion,
    /// The specification with its secrets. None: this board lacks their key.
    pub(crate) spec: Option<ServiceSpec>,
    pub(crate) begin: Begin,
    /// Whether this is a new version that must show that it works.
    pub(crate) on_trial: bool,
    /// In a trial: the version that this one is to replace.
    pub(crate) replaces: Option<ServiceSpec>,
    /// Whether the former active has failed.
    pub(crate) taken_over: bool,
    /// Whether a stored state is continued with the write log that this board has received.
    pub(crate) replays_log: bool,
    /// Whether the folder in which this board has captured that state takes its place.
    pub(crate) continues_folder: bool,
    /// The run of a job. None: it is not a job, or is only prepared.
    pub(crate) turn: Option<Turn>,
}

/// Whether this shim may run the service whose folder has this name.
fn may_run(found: &process::Found, name: &str) -> bool {
    let files = match found {
        process::Found::Running(handle) => handle.files(),
        process::Found::Unclear { files, .. } => files,
        _ => return false,
    };
    instance::Instance::load(files).map_or(true, |config| config.folder.ends_with(name))
}

impl Workloads {
    /// Finds the instances that an earlier agent left running, adopts them, and reports them.
    pub(crate) fn open(
        shim: &Path,
        home: &Path,
        node: NodeId,
        store_workers: StoreWorkers,
        hosts: Hosts,
    ) -> Result<(Self, mpsc::Receiver<Reported>), RuntimeError> {
        let disk = home.join(RUN);
        let folder = run_folder::open(home, &node.to_string()).unwrap_or_else(|why| {
            tracing::warn!(
                "the sockets and leases of services are on the disk, in {}, because there is no tmpfs for \
                 them ({why}): if the disk stalls, a service may run on for that long after its lease",
                disk.display()
            );
            disk.clone()
        });
        let mut own = FOLDERS.map(str::to_owned).to_vec();
        own.push(folder.display().to_string());
        let launcher = ProcessRuntime::new(shim, &folder)?
            .with_disk(&disk)
            .hiding(DataFolder { path: home.to_owned(), own });
        point_to(&folder, &disk);
        let (reports, reported) = mpsc::channel(REPORTS_MAX);
        let (paused, pauses) = mpsc::channel(REPORTS_MAX);
        let (services, workers) = (home.join(SERVICES), Workers::new(reports).with_pauses(paused));
        let has_shim = !shim.as_os_str().is_empty();
        let backends = Backends {
            shims: Shims { launcher, disk, node, tasks: Handle::current() },
            has_shim,
            hosts,
            images: Images::at(home, node),
            #[cfg(feature = "containers")]
            firewall: if has_shim { firewall::Firewall::start(home) } else { Default::default() },
        };
        let drills = Drills::open(home, &backends)
            .map_err(|source| RuntimeError::Io { path: home.to_owned(), source })?;
        let everywhere = Everywhere::start(backends.clone(), services);
        let workloads = Self {
            backends,
            everywhere,
            store_workers,
            workers,
            checks: Checks::default(),
            versions: Versions::default(),
            standbys: Standbys::default(),
            drill_results: drills.results(),
            drills,
            reader: None,
            pauses,
        };
        let all = workloads.backends.shims.launcher.adopt()?;
        for data_folder in places::data_folders(home) {
            let runs = |name: &str| all.iter().any(|found| may_run(found, name));
            links::review(&data_folder.join(SERVICES), runs);
        }
        for found in all {
            workloads.adopt(found);
        }
        Ok((workloads, reported))
    }

    /// The handle for other parts that deal with running instances.
    pub(crate) fn workers(&self) -> Workers {
        self.workers.clone()
    }

    /// Whether this program can run processes and containers.
    pub(crate) fn has_shim(&self) -> bool {
        self.backends.has_shim
    }

    /// Measures what the instances use.
    pub(crate) fn meter(&self) -> Meter {
        Meter::new(
            self.workers(),
            self.everywhere.workers.clone(),
            self.backends.shims.launcher.clone(),
        )
    }

    /// The images of this board.
    pub(crate) fn images(&self) -> Option<Arc<Images>> {
        self.backends.images.clone()
    }

    /// The firewall rules of this board for containers.
    #[cfg(feature = "containers")]
    pub(crate) fn firewall(&self) -> firewall::Firewall {
        self.backends.firewall.clone()
    }

    /// The folder of an instance.
    pub(crate) fn folder(&self, instance: &Instance) -> PathBuf {
        self.store_workers.service_folder(instance)
    }

    fn adopt(&self, found: process::Found) {
        match found {
            process::Found::Running(mut handle) => {
                let config = instance::Instance::load(handle.files()).ok();
                let Some(config) = config.filter(|config| is_service_name(&config.service)) else {
                    tracing::warn!(
                        "a shim without a readable instance file: it ends with its lease"
                    );
                    return;
                };
                let key =
                    Instance { service: Name::capped(&config.service), ordinal: config.ordinal };
                let epoch = Epoch(config.epoch);
                let spec = Digest16::parse(&config.spec);
                let found = Found { epoch, spec, ports: ports_of(&config) };
                let is_everywhere = everywhere::Ordinal::of(&key).is_some();
                let workers = if is_everywhere { &self.everywhere.workers } else { &self.workers };
                // The driver reads the queue only after all instances were found. If the queue is full, an instance is
                // not reported.
                if workers.report(&key, Report::Found(found)) {
                    let _ = handle.status();
                    let backend = self.backends.of_shim(&config);
                    let shim = handle.shim_pid();
                    workers.spawn((key.clone(), epoch), true, move |thread| {
                        backend.end_trial(&config.folder);
                        let exit = backend.adopt(thread, &config, *handle);
                        thread.record_end(&config.folder);
                        Ok(exit)
                    });
                    // The first memory measurement must not count the instance as another program.
                    if let Some(worker) = workers.of(&key) {
                        worker.shared.shim.store(shim, Ordering::Relaxed);
                    }
                }
            }
            process::Found::Unclear { error, .. } => tracing::warn!(%error, "an unclear shim"),
            process::Found::Ended { instance, exit, .. } => self.report_last_run(&instance, &exit),
            // The instance has died.
            _ => {}
        }
    }

    /// Starts an instance. The result is reported. The other boards of `swarm` may have its images.
    pub(crate) fn start(&self, start: Start, swarm: &Swarm) {
        self.drills.cancel();
        // A parked run needs the lease of this start.
        self.extend(&start.instance, start.until);
        let Start {
            instance,
            epoch,
            until,
            kill_bound,
            version,
            spec,
            begin,
            on_trial,
            replaces,
            taken_over,
            replays_log,
            continues_folder,
            turn,
        } = start;
        let stores = self.store_workers.clone();
        // The node has chosen `begin` without the states on that disk, so its return must not count for this start.
        let missing = stores.why_closed(&instance).filter(|_| stores.is_missing(&instance));
        let state = State::Chosen {
            stores: stores.clone(),
            epoch,
            begin,
            taken_over,
            replays_log,
            continues_folder,
            version,
        };
        let (job, tasks) = (self.job(&instance, spec, swarm), self.backends.shims.tasks.clone());
        let workers = self.workers.clone();
        let start = jobs::JobStart { turn, reader: self.reader.clone(), tasks };
        self.workers.spawn((instance, epoch), false, move |thread| {
            let (backend, mut job) = job?;
            if !workers.wait_for_start_locks(thread) {
                return Ok(Exit::Stopped);
            }
            if thread.kept_for(version.digest, on_trial).is_none() {
                thread.retire_predecessor(on_trial);
            }
            let log = disks::before_start(stores, &mut job, missing)?;
            let (folder, guard) = (job.folder.clone(), log.guard());
            let run = Run {
                epoch,
                until,
                kill_bound,
                digest: version.digest,
                log: Some(log),
                is_judged: on_trial,
                replaces,
            };
            let ended = match job.spec.later.job {
                Some(_) => jobs::run(&*backend, thread, (job, &run), start, state),
                None if on_trial => {
                    gate::on_trial(thread, (&*backend, &job), &workers, &guard, || {
                        backend.run(thread, &job, &run, state)
                    })
                }
                None => backend.run(thread, &job, &run, state),
            };
            thread.record_end(&folder);
            ended
        });
    }

    /// Checks whether an instance could be started here, and reports the result. There is no report if this
    /// program has just started and may still register the service. `update` is given if this is a new version.
    pub(crate) fn check(
        &self,
        instance: Instance,
        order: SpecHash,
        spec: Option<ServiceSpec>,
        update: Option<PlannedUpdate>,
        swarm: &Swarm,
    ) {
        let reads_state = self.version_check(&instance, order, spec.as_ref());
        let (job, workers) = (self.job(&instance, spec, swarm), self.workers.clone());
        let drills = self.drills.clone();
        if drills.before_standby_check(&instance, order)
            && let Some(store) = self.store_workers.known(&instance)
        {
            store.put(|worker| worker.storage.before_drill());
        }
        let (standbys, stores) = (self.standbys.clone(), self.store_workers.clone());
        let updated = update.iter().flat_map(|it| &it.instances);
        let updated: Vec<_> = updated
            .filter_map(|(it, is_tried)| Some((self.store_workers.known(it)?, *is_tried)))
            .collect();
        self.checks.spawn((instance.clone(), order), move || {
            let may_move = update.is_none() && standbys.has(&instance) && !workers.has(&instance);
            let job = job.and_then(|(backend, job)| {
                Ok((backend, disks::before_check(&stores, job, may_move, &drills)?))
            });
            let store = stores.known(&instance);
            let prepare = |backend: &dyn Backend, job: &Job| {
                let Some(PlannedUpdate { replaced: old, next, .. }) = &update else {
                    return Ok(());
                };
                shims::refuse_taken_ports(&job.spec, |port| {
                    let shim = workers.shim(&instance);
                    old.ports.iter().any(|it| it.port == port)
                        || old.later.publish.iter().any(|it| it.port == port)
                        || shim.is_some_and(|shim| shims::listens(shim, port))
                })?;
                backend.prepare(job, old)?;
                // This comes last, because new images take space too.
                preflight::check(&updated, *next).map_err(StartError::Update)
            };
            let result = match &job {
                Ok((backend, job)) => backend.check(job).map(|checked| {
                    let checked =
                        checked.and_then(|()| jobs::check(&job.spec)).and_then(|()| reads_state());
                    let checked = checked.and_then(|()| write_log::check(&job.spec));
                    checked
                        .and_then(|()| prepare(&**backend, job))
                        .map_err(|why| why.to_string())?;
                    standbys.check_copy(job, store.clone())
                }),
                Err(why) => Some(Err(why.to_string())),
            };
            let Some(result) = result else { return };
            if let (Ok(()), Ok((_, job)), None) = (&result, &job, &update)
                && !standbys.is_stopped(&instance)
            {
                drills.on_standby_check(job, order, store);
            }
            workers.report(&instance, Report::Checked { order, result });
        });
    }

    fn job(
        &self,
        instance: &Instance,
        spec: Option<ServiceSpec>,
        swarm: &Swarm,
    ) -> Result<(Arc<dyn Backend>, Job), StartError> {
        let (mut spec, folder) = (Box::new(spec.ok_or(StartError::NoKey)?), self.folder(instance));
        if instance.ordinal > 0 {
            // An address can be on one board only.
            spec.later.addresses = List::new();
        }
        Ok((
            self.backends.of(&spec)?,
            Job {
                instance: instance.clone(),
                spec,
                folder,
                swarm: swarm.clone(),
                variables: Default::default(),
            },
        ))
    }

    /// Removes images that none of these containers needs, periodically.
    pub(crate) fn clean_up(&self, containers: Vec<String>) {
        if let Some(images) = &self.backends.images {
            images.clean_up([containers, self.everywhere.containers()].concat());
        }
    }

    /// Tells an instance that its lease was extended.
    pub(crate) fn extend(&self, instance: &Instance, until: Time) {
        self.workers.extend(instance, until);
    }

    /// Lets a frozen instance continue.
    pub(crate) fn thaw(&self, instance: &Instance) {
        self.workers.mark_thawed(instance);
        self.workers.send(instance, Order::Thaw);
    }

    /// Stops an instance. There is no report if it does not run.
    pub(crate) fn stop(&self, instance: &Instance, kill: bool) {
        if kill {
            // A service that is paused for its last capture must not continue before it dies.
            if !self.workers.send(instance, Order::Kill) {
                self.workers.mark_thawed(instance);
            }
        } else {
            self.workers.mark_thawed(instance);
            self.workers.send(instance, Order::Stop);
        }
    }

    /// Kills an instance whose disk is gone. Its files would stay unreadable, also after the return of that disk.
    pub(crate) fn on_disk_missing(&self, instance: &Instance) {
        let why = self.store_workers.why_closed(instance).unwrap_or_default();
        self.workers.send(instance, Order::Fail(Exit::Failed { why }));
    }

    /// Answers a service's commit.
    pub(crate) fn commit(&self, instance: &Instance, ticket: u64, outcome: CommitOutcome) {
        self.workers.send(instance, Order::Commit { ticket, outcome });
    }
}

impl Drop for Workloads {
    fn drop(&mut self) {
        self.drills.cancel();
        #[cfg(feature = "containers")]
        self.backends.firewall.stop();
    }
}

/// Leaves a link to the folder on tmpfs, for people who look for it.
fn point_to(folder: &Path, disk: &Path) {
    let link = disk.join(LIVE);
    if folder == disk || fs::read_link(&link).is_ok_and(|target| target == folder) {
        return;
    }
    let _ = fs::create_dir_all(disk);
    let _ = fs::remove_file(&link);
    if let Err(error) = symlink(folder, &link) {
        tracing::warn!(%error, "cannot make the link {}", link.display());
    }
}
