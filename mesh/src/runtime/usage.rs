//! Measures the CPU time and the memory of the instances and containers on this board, and the memory of all other
//! programs. Placement gets reports about memory. Telemetry asks for complete samples.
//!
//! The counter of a cgroup is cheap to read. Without one, an instance counts the proportional set size (PSS) of its
//! processes. For that the kernel walks through all their pages, so it is asked again only when their resident size has
//! changed.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::sync::mpsc::{self as sync, RecvTimeoutError};
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use hedgerow_core::base::id::Epoch;
use hedgerow_core::interface::io::Report;
use hedgerow_core::service::order::Instance;
use hedgerow_shim::cgroup::Cgroup;
use hedgerow_shim::process::ProcessRuntime;
use hedgerow_shim::tree;
use hedgerow_sys::threads::SpawnThread as _;
use rustix::process::{Pid, getpid};
use tokio::sync::{mpsc, oneshot};

use super::Workers;
use super::everywhere::Ordinal;
use crate::board::facts::bytes_in;

/// The time between two reports.
const INTERVAL: Duration = Duration::from_secs(10);
/// A report may be early or late by this time, so that it shares its sample with telemetry.
const TIME_TOLERANCE: Duration = Duration::from_secs(1);
/// A PSS is read again if the resident size differs by this fraction.
const TOLERANCE_DIVISOR: u64 = 32;
/// A PSS is also read again after this time, since other programs start and stop sharing pages.
const PSS_AGE_MAX: Duration = Duration::from_secs(300);
/// The PSS of a process cannot be read while the process waits for a page, as on a board that swaps. The other metrics
/// matter most then, so they must not wait.
const MEASUREMENT_TIMEOUT: Duration = Duration::from_secs(5);
/// The names that the processes of a shim give themselves.
const SHIM_NAMES: [&str; 4] = ["hedgerow-shim", "hedgerow-init", "hedgerow-writer", "hedgerow-lan"];

/// Measures all instances in one pass.
pub(crate) struct Meter {
    workers: Workers,
    everywhere: Workers,
    launcher: ProcessRuntime,
    /// By instance and container.
    trees: BTreeMap<(Instance, Option<String>), Tree>,
}

/// A [`Meter`] on its thread, which ends when this and all its gauges are dropped.
pub(crate) struct Metering {
    /// The memory of other programs after each report, bytes.
    pub(crate) others: mpsc::Receiver<u64>,
    pub(crate) gauge: Gauge,
}

/// Asks the meter for a sample.
#[derive(Clone)]
pub(crate) struct Gauge(sync::SyncSender<oneshot::Sender<Measurement>>);

/// One measurement of all instances.
pub(crate) type Measurement = BTreeMap<Instance, InstanceUsage>;

/// What an instance with a shim uses.
pub(crate) struct InstanceUsage {
    epoch: Epoch,
    pub(crate) total: Usage,
    pub(crate) containers: BTreeMap<String, Usage>,
}

/// What an instance or a container uses.
#[derive(Clone, Copy)]
pub(crate) struct Usage {
    /// An id that differs for each run. The CPU times of two runs cannot be compared.
    pub(crate) run: u64,
    /// When the CPU time was read.
    pub(crate) at: Instant,
    pub(crate) cpu_time: Option<Duration>,
    pub(crate) memory_bytes: u64,
    /// The part of that memory which the processes of the shim use. They need memory on the board, but are not the service.
    pub(crate) shim_bytes: u64,
}

/// The last measurement of the processes of an instance or a container.
#[derive(Clone, Copy)]
struct Tree {
    at: Instant,
    resident_bytes: u64,
    proportional_bytes: u64,
    shim_bytes: u64,
}

impl Gauge {
    /// Measures now. None if the processes cannot be listed, or not in time.
    pub(crate) async fn read(&self) -> Option<Measurement> {
        let (answer, answered) = oneshot::channel();
        self.0.try_send(answer).ok()?;
        tokio::time::timeout(MEASUREMENT_TIMEOUT, answered).await.ok()?.ok()
    }
}

impl Meter {
    pub(super) fn new(workers: Workers, everywhere: Workers, launcher: ProcessRuntime) -> Self {
        Self { workers, everywhere, launcher, trees: BTreeMap::new() }
    }

    /// The memory of programs other than this one and its instances, bytes. Blocks.
    pub(crate) fn others(&mut self) -> Option<u64> {
        memory_of_others(&self.measure()?)
    }

    /// Reports the memory of each instance repeatedly. `with_others`: that of other programs, too.
    pub(crate) fn start(mut self, with_others: bool) -> io::Result<Metering> {
        let ((sender, others), (ask, requests)) = (mpsc::channel(1), sync::sync_channel(1));
        let gauge = Gauge(ask);
        thread::Builder::new().name("hedgerow-usage".to_owned()).spawn_boxed(move || {
            let mut reported = Instant::now();
            loop {
                let wait = (INTERVAL + TIME_TOLERANCE).saturating_sub(reported.elapsed());
                let answer = match requests.recv_timeout(wait) {
                    Err(RecvTimeoutError::Disconnected) => return,
                    answer => answer.ok(),
                };
                let is_due = reported.elapsed() + TIME_TOLERANCE >= INTERVAL;
                if is_due {
                    reported = Instant::now();
                }
                let Some(measurement) = self.measure() else { continue };
                if is_due {
                    self.report(&measurement, with_others.then_some(&sender));
                }
                // The caller may have gone away.
                let _ = answer.map(|answer| answer.send(measurement));
            }
        })?;
        Ok(Metering { others, gauge })
    }

    /// If a queue is full, the report is dropped. The next one replaces it.
    fn report(&self, measurement: &Measurement, others: Option<&mpsc::Sender<u64>>) {
        let _ = others.and_then(|others| others.try_send(memory_of_others(measurement)?).ok());
        for (instance, used) in placed(measurement) {
            let (epoch, bytes) = (used.epoch, used.total.memory_bytes);
            self.workers.report(instance, Report::Memory { epoch, bytes });
        }
    }

    /// None if the processes cannot be listed.
    fn measure(&mut self) -> Option<Measurement> {
        let all = [self.workers.shims(), self.everywhere.shims()].concat();
        let shims: Vec<Pid> = all.iter().map(|(.., shim)| *shim).collect();
        // Only an instance whose group lacks a value needs the walk through all processes.
        let below = LazyCell::new(|| tree::below_each(&shims).ok());
        let (before, mut measurement) = (std::mem::take(&mut self.trees), Measurement::new());
        for (index, (instance, epoch, shim)) in all.into_iter().enumerate() {
            let group = self.group(&instance);
            let processes =
                || Some(below.as_ref()?[index].iter().map(|it| it.pid).chain([shim]).collect());
            let mut measure = |container, run, group: Option<&Cgroup>, processes: Processes| {
                let in_group = group.and_then(Cgroup::memory_bytes).map(|bytes| (bytes, 0));
                let (memory_bytes, shim_bytes) = in_group.or_else(|| {
                    let key = (instance.clone(), container);
                    let tree = Tree::measure(&processes()?, before.get(&key).copied());
                    self.trees.insert(key, tree);
                    Some((tree.proportional_bytes, tree.shim_bytes))
                })?;
                let of_processes = || Some(processes()?.into_iter().filter_map(cpu_time).sum());
                let cpu_time = group.and_then(Cgroup::cpu_time).or_else(of_processes);
                Some(Usage { run, at: Instant::now(), cpu_time, memory_bytes, shim_bytes })
            };
            let run = shim.as_raw_nonzero().get().unsigned_abs().into();
            let total = measure(None, run, group.as_ref(), &processes)?;
            let containers = group.iter().flat_map(Cgroup::containers);
            let containers = containers.filter_map(|(name, (run, group))| {
                let processes = || Some(group.processes()).filter(|all| !all.is_empty());
                Some((name.clone(), measure(Some(name), run, Some(&group), &processes)?))
            });
            let containers = containers.collect();
            measurement.insert(instance, InstanceUsage { epoch, total, containers });
        }
        Some(measurement)
    }

    fn group(&self, instance: &Instance) -> Option<Cgroup> {
        let files = self.launcher.files(&instance.service, instance.ordinal).ok()?;
        Some(Cgroup::left_at(fs::read_to_string(files.cgroup()).ok()?.into()))
    }
}

/// Lists the processes of an instance or a container.
type Processes<'a> = &'a dyn Fn() -> Option<Vec<Pid>>;

impl Tree {
    fn measure(processes: &[Pid], before: Option<Self>) -> Self {
        let resident_bytes: u64 = processes.iter().filter_map(|pid| resident(*pid)).sum();
        let still_holds = |it: &Self| {
            it.resident_bytes.abs_diff(resident_bytes) <= it.resident_bytes / TOLERANCE_DIVISOR
                && it.at.elapsed() < PSS_AGE_MAX
        };
        before.filter(still_holds).unwrap_or_else(|| {
            // A process can hide its pages from an agent that is not root.
            let bytes = |pid: &Pid| proportional(*pid).or_else(|| resident(*pid));
            let (shim, others): (Vec<Pid>, Vec<Pid>) =
                processes.iter().partition(|it| is_of_shim(**it));
            let [shim_bytes, rest] =
                [shim, others].map(|it| it.iter().filter_map(bytes).sum::<u64>());
            Self {
                at: Instant::now(),
                resident_bytes,
                proportional_bytes: shim_bytes + rest,
                shim_bytes,
            }
        })
    }
}

/// The instances of the placement table. For placement, a service that runs everywhere is one of the other programs.
fn placed(measurement: &Measurement) -> impl Iterator<Item = (&Instance, &InstanceUsage)> {
    measurement.iter().filter(|(instance, _)| Ordinal::of(instance).is_none())
}

/// The memory of all programs but this one and the instances of the table, bytes.
pub(crate) fn memory_of_others(measurement: &Measurement) -> Option<u64> {
    let board = fs::read_to_string("/proc/meminfo").ok()?;
    let used = bytes_in(&board, "MemTotal")?.saturating_sub(bytes_in(&board, "MemAvailable")?);
    // The pages of this program's file count as available, unless they are locked.
    let status = read(getpid(), "status")?;
    let is_locked = bytes_in(&status, "VmLck").is_some_and(|bytes| bytes > 0);
    let own = bytes_in(&status, if is_locked { "VmRSS" } else { "RssAnon" })?;
    Some(used.saturating_sub(
        own + placed(measurement).map(|(_, it)| it.total.memory_bytes).sum::<u64>(),
    ))
}

/// The CPU time of a process, with that of the children for which it has waited.
fn cpu_time(pid: Pid) -> Option<Duration> {
    // These are the fields 14 to 17. The name before field 3 may contain anything.
    let stat = read(pid, "stat")?;
    let fields = stat.rsplit_once(") ")?.1.split(' ').skip(11).take(4);
    let ticks: u64 = fields.filter_map(|field| field.parse::<u64>().ok()).sum();
    Some(Duration::from_millis(ticks * 1000 / rustix::param::clock_ticks_per_second()))
}

fn is_of_shim(pid: Pid) -> bool {
    read(pid, "comm").is_some_and(|name| SHIM_NAMES.contains(&name.trim_end()))
}

fn resident(pid: Pid) -> Option<u64> {
    let pages: u64 = read(pid, "statm")?.split(' ').nth(1)?.parse().ok()?;
    Some(pages * rustix::param::page_size() as u64)
}

fn proportional(pid: Pid) -> Option<u64> {
    bytes_in(&read(pid, "smaps_rollup")?, "Pss")
}

fn read(pid: Pid, file: &str) -> Option<String> {
    fs::read_to_string(format!("/proc/{}/{file}", pid.as_raw_nonzero())).ok()
}
