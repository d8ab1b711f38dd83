//! One drill. The runtime starts the service as it does in a takeover. This module plays the role of the node: it
//! extends the lease and reads the reports.

use std::cell::Cell;
use std::error::Error;
use std::ffi::OsString;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use hedgerow_copies::drill::fork_reserve;
use hedgerow_copies::queue::Queue;
use hedgerow_core::base::bounded::List;
use hedgerow_core::base::id::Epoch;
use hedgerow_core::base::machine::Time;
use hedgerow_core::interface::io::{CommitOutcome, Exit, Report};
use hedgerow_core::service::containers::{Container, Source};
use hedgerow_core::service::networks::OWN;
use hedgerow_core::service::spec::OnIsolation;
use hedgerow_shim::client::after;
use hedgerow_shim::judge::Judge;
use hedgerow_sys::probe::probe;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::super::state::State;
use super::super::workers::{Order, Workers};
use super::super::{REPORTS_MAX, Reported};
use super::ONLY_NEEDS_NETWORK;
use super::sandbox::Sandbox;
use crate::board::facts::memory_bytes;
use crate::runtime::backend::{Backend, Backends, Job, Run, observe};
use crate::runtime::error::StartError;

/// The copy outlives a dead agent by this time at most.
const LEASE: Duration = Duration::from_secs(10);
const KILL_BOUND: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A drill ends if less than this part of the memory is free. Otherwise the kernel might kill a real service.
const MEMORY_RESERVE_PART: u64 = 10;
/// With less free space, a service may have failed because of the disk. PostgreSQL removes a half-written file of 16 MiB.
const FREE_BYTES_MIN: u64 = 32 << 20;

/// Why a copy has not passed a drill.
#[derive(Debug, thiserror::Error)]
pub(super) enum DrillError {
    #[error("it was cancelled")]
    Cancelled,
    /// `Drill::has_failed` knows this text.
    #[error("the standby has too little free memory for it")]
    NoMemory,
    /// Because of the first words, `Drill::has_failed` does not count this.
    #[error(
        "a drill needs a disk that works: check the card or disk with the standby's data folder ({0})"
    )]
    Disk(io::Error),
    #[error(transparent)]
    Sandbox(Box<dyn Error>),
    #[error("a drill needs resources that the standby lacks: {0}")]
    Tasks(io::Error),
    #[error(transparent)]
    Start(#[from] StartError),
    #[error(transparent)]
    Ended(Exit),
    /// The copy was restored and started. Because of the first words, `Drill::has_failed` does not count this.
    #[error(
        "a drill needs a service that works without a network, and this one probably needs another service (`run \
         --drill off` ends its drills): {0}"
    )]
    NoNetwork(Exit),
    /// As `NoNetwork`, but damaged data cannot be the cause.
    #[error("{ONLY_NEEDS_NETWORK}: {0}")]
    OnlyNoNetwork(Exit),
}

impl DrillError {
    /// Blames the disk instead of the copy, if it was full, or if a probe of it has failed too.
    pub(super) fn unless_disk_fails(self, probed: io::Result<()>) -> Self {
        // The removal of a half-written copy frees space, so the probe passes. Errors of other threads arrive as text.
        let full = io::Error::from(rustix::io::Errno::NOSPC);
        if matches!(&self, Self::Sandbox(why) if why.to_string().contains(&full.to_string())) {
            return Self::Disk(full);
        }
        probed.err().map_or(self, Self::Disk)
    }

    /// The error for a copy that was restored, but did not come up.
    fn not_up(Job { spec, folder, .. }: &Job, exit: Exit) -> Self {
        let containers = spec.containers().unwrap_or_default().containers;
        let needs_others =
            !spec.later.access.networks.is_empty() || containers.iter().any(reaches_others);
        // No other service explains a program that cannot even be started.
        let has_started = !matches!(exit, Exit::Failed { .. });
        if !needs_others || !has_started {
            return Self::Ended(exit);
        }
        match spec.state.as_ref().is_none_or(|it| is_read_only(&folder.join(&**it), &containers)) {
            true => Self::OnlyNoNetwork(exit),
            false => Self::NoNetwork(exit),
        }
    }
}

/// Whether the containers only read the volumes in this folder. The folder also has the volumes that an image declares.
fn is_read_only(volumes: &Path, containers: &[Container]) -> bool {
    let is_only_read = |name: OsString| {
        let mounts = containers.iter().flat_map(|it| &it.mounts);
        let mut mounts = mounts
            .filter(|it| matches!(&it.source, Source::Volume(path) if Path::new(path).starts_with(&name)))
            .peekable();
        // Hedgerow's own entries are hidden.
        (mounts.peek().is_some() || name.as_encoded_bytes().starts_with(b"."))
            && mounts.all(|it| it.read_only)
    };
    !containers.is_empty()
        && volumes
            .read_dir()
            .is_ok_and(|mut all| all.all(|it| it.is_ok_and(|it| is_only_read(it.file_name()))))
}

/// Whether the settings of a container connect it to something outside of its service.
fn reaches_others(container: &Container) -> bool {
    let shares_network = container.options().networks.keys().any(|name| !name.starts_with(OWN));
    let has_messaging = !container.options().messaging.is_empty();
    shares_network || has_messaging || container.host_network || !container.hosts.is_empty()
}

pub(super) enum Outcome {
    /// The copy works since this moment.
    Works(Instant),
    /// This board has no copy yet.
    NoCopy,
}

/// Runs a drill. The calling thread loses its network, so it must end afterwards.
pub(super) fn drill(
    home: &Path,
    mut backends: Backends,
    job: &Job,
    store: Option<Queue>,
    cancelled: &AtomicBool,
    written: &Cell<u64>,
) -> Result<Outcome, DrillError> {
    let Some(sandbox) =
        Sandbox::enter((home, backends.shims.launcher.program()), job, store, cancelled, written)
            .map_err(DrillError::Sandbox)?
    else {
        return Ok(Outcome::NoCopy);
    };
    if cancelled.load(Ordering::Acquire) {
        return Err(DrillError::Cancelled);
    }
    // The health checks must run on this thread, in the network of the drill.
    let tasks = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let tasks = tasks.map_err(DrillError::Tasks)?;
    backends.shims.tasks = tasks.handle().clone();
    let backend = backends.of(&job.spec)?;
    let (reports, reported) = mpsc::channel(REPORTS_MAX);
    let mut drill = Drill { job, backend: &*backend, workers: Workers::new(reports), reported };

    let (starter, mut copy) = (backend.clone(), job.clone());
    (copy.spec.later.addresses, copy.spec.on_isolation) = (List::new(), OnIsolation::Fence);
    // No real run has the epoch 0.
    let run = Run {
        epoch: Epoch(0),
        until: Time(after(LEASE)),
        kill_bound: KILL_BOUND,
        digest: job.spec.digest(),
        log: None,
        is_judged: true,
        replaces: None,
    };
    drill.workers.spawn((job.instance.clone(), run.epoch), false, move |thread| {
        starter.run(thread, &copy, &run, State::InPlace)
    });
    tasks.block_on(async {
        // A disk that has filled is full only until the sandbox is removed.
        let probed = || check_space(home).and_then(|()| probe(home));
        let watched = drill.watch(cancelled).await.map_err(|why| why.unless_disk_fails(probed()));
        let _ = timeout(LEASE, drill.kill()).await;
        if let Some(fork) = &sandbox.fork {
            written.set(fork.written());
            fork.fault().map_or(Ok(()), |why| Err(DrillError::Sandbox(why.into())))?;
        }
        watched.map(Outcome::Works)
    })
}

/// The probe writes as root, so it may use reserved blocks that the service does not get.
fn check_space(home: &Path) -> io::Result<()> {
    let disk = rustix::fs::statvfs(home)?;
    let [free, size] = [disk.f_bavail, disk.f_blocks].map(|it| it.saturating_mul(disk.f_frsize));
    if is_full(free, size) { Err(rustix::io::Errno::NOSPC.into()) } else { Ok(()) }
}

/// Space that is enough to begin a drill must not excuse its failure. Otherwise no drill on a small disk could ever fail.
fn is_full(free_bytes: u64, disk_bytes: u64) -> bool {
    free_bytes < FREE_BYTES_MIN.min(fork_reserve(disk_bytes) / 2)
}

struct Drill<'a> {
    job: &'a Job,
    backend: &'a dyn Backend,
    workers: Workers,
    reported: mpsc::Receiver<Reported>,
}

impl Drill<'_> {
    async fn watch(&mut self, cancelled: &AtomicBool) -> Result<Instant, DrillError> {
        let (job, instance) = (self.job, &self.job.instance);
        let not_up = |exit| DrillError::not_up(job, exit);
        let (mut started, mut judge) = (false, Judge::default());
        let reserve = memory_bytes("MemTotal") / MEMORY_RESERVE_PART;
        while !cancelled.load(Ordering::Acquire) {
            if memory_bytes("MemAvailable") < reserve {
                return Err(DrillError::NoMemory);
            }
            self.workers.extend(instance, Time(after(LEASE)));
            match timeout(POLL_INTERVAL, self.reported.recv()).await.ok().flatten() {
                Some((_, Report::Started { .. })) => started = true,
                Some((_, Report::Ended { exit, .. })) => return Err(not_up(exit)),
                // The copy has no client that could rely on the answer.
                Some((_, Report::Commit { ticket })) => {
                    self.workers
                        .send(instance, Order::Commit { ticket, outcome: CommitOutcome::Ok(0) });
                }
                _ => {}
            }
            // Without a worker, the next report is that of the end.
            let Some(worker) = self.workers.of(instance) else { continue };
            let parts = observe(self.backend, self.job, &worker.shared, started);
            if let Some(since) = judge.decide(Instant::now(), &parts).map_err(not_up)? {
                return Ok(since);
            }
        }
        Err(DrillError::Cancelled)
    }

    /// Returns when the copy is dead.
    async fn kill(&mut self) {
        if self.workers.send(&self.job.instance, Order::Kill) {
            while !matches!(self.reported.recv().await, None | Some((_, Report::Ended { .. }))) {}
        }
    }
}

#[cfg(test)]
mod tests {
    use hedgerow_core::base::bounded::Text;
    use hedgerow_core::base::id::PublicKey;
    use hedgerow_core::service::drill::Drill as Drilled;
    use hedgerow_core::service::networks::Attachment;

    use super::*;

    #[test]
    fn a_failure_on_a_read_only_card_names_the_card_and_does_not_count_against_the_copy() {
        let after = |probed| {
            let why = DrillError::Ended(Exit::Code { code: 1 }).unless_disk_fails(probed);
            Drilled {
                node: PublicKey([1; 32]),
                at: 0,
                took_ms: 0,
                fault: Text::capped(&why.to_string()),
            }
        };
        assert!(after(Ok(())).has_failed());
        let read_only = after(Err(io::ErrorKind::ReadOnlyFilesystem.into()));
        assert!(!read_only.has_failed() && read_only.fault.contains("card"));
    }

    #[test]
    fn a_disk_that_fills_during_the_copy_does_not_count_against_the_copy() {
        let blames_disk = |path| {
            let why = format!("could not write: {}", std::fs::write(path, "x").unwrap_err());
            matches!(DrillError::Sandbox(why.into()).unless_disk_fails(Ok(())), DrillError::Disk(_))
        };
        assert!(blames_disk("/dev/full") && !blames_disk("/dev"));
        assert!(is_full(16 << 20, 8 << 30) && is_full(1 << 20, 64 << 20));
    }

    #[test]
    fn the_space_with_which_a_drill_begins_excuses_no_failure() {
        // Some file systems report no size.
        for size in [0, 64 << 20, 300 << 20, 8 << 30] {
            assert!(!is_full(fork_reserve(size), size), "{size}");
        }
    }

    #[test]
    fn a_shared_network_the_network_of_the_board_and_extra_hosts_lead_to_other_services() {
        let in_network = |name: &str| {
            let mut container = Container::default();
            let networks = [(name.to_owned(), Attachment::default())];
            container.change_options(|it| it.networks.extend(networks));
            container
        };
        assert!(!reaches_others(&Container::default()) && !reaches_others(&in_network("_back")));
        assert!(reaches_others(&in_network("proxy")));
        assert!(reaches_others(&Container { host_network: true, ..Container::default() }));
        let hosts = [("db".to_owned(), "host-gateway".to_owned())].into();
        assert!(reaches_others(&Container { hosts, ..Container::default() }));
    }
}
