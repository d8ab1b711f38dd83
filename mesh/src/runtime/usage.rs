//! Measures the memory of the instances on this board, and of all other programs. Placement uses both.
//!
//! The figure of a cgroup is cheap. Without one, an instance counts the proportional set size (PSS) of its processes. For that the
//! kernel walks through all their pages, so it is asked again only when their resident size has changed.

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
use rustix::process::{Pid, getpid};
use tokio::sync::mpsc;

use super::Workers;
use crate::board::facts::bytes_in;

const INTERVAL: Duration = Duration::from_secs(10);
/// A PSS is read again if the resident size differs by such a part …
const DIFFERS_BY_ONE_IN: u64 = 32;
/// … or after this time, since other programs begin and cease to share pages.
const PSS_AGE_MAX: Duration = Duration::from_secs(300);

/// Measures all instances in one pass.
pub(crate) struct Meter {
    workers: Workers,
    launcher: ProcessRuntime,
    trees: BTreeMap<Instance, Tree>,
}

/// A [`Meter`] on its thread, which ends when this is dropped.
pub(crate) struct Metering {
    /// The memory of other programs after each pass, bytes.
    pub(crate) others: mpsc::Receiver<u64>,
    _stop: sync::SyncSender<()>,
}

/// The last measurement of the processes of an instance.
#[derive(Clone, Copy)]
struct Tree {
    at: Instant,
    resident_bytes: u64,
    proportional_bytes: u64,
}

impl Meter {
    pub(super) fn new(workers: Workers, launcher: ProcessRuntime) -> Self {
        Self { workers, launcher, trees: BTreeMap::new() }
    }

    /// The memory of programs other than this one and its instances, bytes. Blocks.
    pub(crate) fn others(&mut self) -> Option<u64> {
        others_beside(&self.measure()?)
    }

    /// Reports the memory of each instance again and again. `with_others`: that of other programs, too.
    pub(crate) fn start(mut self, with_others: bool) -> io::Result<Metering> {
        let ((tell, others), (stop, stopped)) = (mpsc::channel(1), sync::sync_channel(0));
        thread::Builder::new().name("hedgerow-usage".to_owned()).spawn(move || {
            while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let Some(used) = self.measure() else { continue };
                // If a queue is full, the next pass will do.
                if let Some(bytes) = with_others.then(|| others_beside(&used)).flatten() {
                    let _ = tell.try_send(bytes);
                }
                for (instance, epoch, bytes) in used {
                    self.workers.report(&instance, Report::Memory { epoch, bytes });
                }
            }
        })?;
        Ok(Metering { others, _stop: stop })
    }

    /// The bytes of each instance that has a shim. None if the processes cannot be listed.
    fn measure(&mut self) -> Option<Vec<(Instance, Epoch, u64)>> {
        let (mut used, mut without_group) = (Vec::new(), Vec::new());
        for (instance, epoch, shim) in self.workers.shims() {
            match self.in_group(&instance) {
                Some(bytes) => used.push((instance, epoch, bytes)),
                None => without_group.push((instance, epoch, shim)),
            }
        }
        let before = std::mem::take(&mut self.trees);
        if without_group.is_empty() {
            return Some(used);
        }
        let shims: Vec<Pid> = without_group.iter().map(|(.., shim)| *shim).collect();
        let trees = tree::below_each(&shims).ok()?;
        for ((instance, epoch, shim), below) in without_group.into_iter().zip(trees) {
            let all: Vec<Pid> = below.iter().map(|process| process.pid).chain([shim]).collect();
            let tree = Tree::measure(&all, before.get(&instance).copied());
            used.push((instance.clone(), epoch, tree.proportional_bytes));
            self.trees.insert(instance, tree);
        }
        Some(used)
    }

    fn in_group(&self, instance: &Instance) -> Option<u64> {
        let files = self.launcher.files(&instance.service, instance.ordinal).ok()?;
        Cgroup::left_at(fs::read_to_string(files.cgroup()).ok()?.into()).memory_bytes()
    }
}

impl Tree {
    fn measure(processes: &[Pid], before: Option<Self>) -> Self {
        let resident_bytes: u64 = processes.iter().filter_map(|pid| resident(*pid)).sum();
        let still_holds = |it: &Self| {
            it.resident_bytes.abs_diff(resident_bytes) <= it.resident_bytes / DIFFERS_BY_ONE_IN
                && it.at.elapsed() < PSS_AGE_MAX
        };
        before.filter(still_holds).unwrap_or_else(|| {
            // A process can hide its pages from an agent that is not root.
            let bytes = |pid: &Pid| proportional(*pid).or_else(|| resident(*pid));
            let proportional_bytes = processes.iter().filter_map(bytes).sum();
            Self { at: Instant::now(), resident_bytes, proportional_bytes }
        })
    }
}

fn others_beside(instances: &[(Instance, Epoch, u64)]) -> Option<u64> {
    let board = fs::read_to_string("/proc/meminfo").ok()?;
    let used = bytes_in(&board, "MemTotal")?.saturating_sub(bytes_in(&board, "MemAvailable")?);
    // The pages of this program's file count as available.
    let own = bytes_in(&read(getpid(), "status")?, "RssAnon")?;
    Some(used.saturating_sub(own + instances.iter().map(|(.., bytes)| bytes).sum::<u64>()))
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
