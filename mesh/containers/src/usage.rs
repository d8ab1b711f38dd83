//! The kernel's counters for a container. They are read only on request.

use std::collections::BTreeMap;
use std::fs;

use serde::{Deserialize, Serialize};

use super::container::Group;
use super::names::owner;
use super::plan::Planned;
use super::runc::Runc;
use super::{bundle, cgroup};

/// The key of a [`Usage`] in a description.
pub(super) const KEY: &str = "usage";

/// One sample. Supervisors of different releases read this format, so a new field needs a default.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Usage {
    /// Differs for each start. The counters of two runs cannot be compared.
    pub(super) run: String,
    pub(super) cpu_ns: u64,
    /// The time of all cores of the board, including idle time.
    pub(super) board_cpu_ns: u64,
    pub(super) cores: usize,
    /// All bytes, and those of the inactive page cache. None: the board has no memory controller.
    pub(super) memory: Option<(u64, u64)>,
    /// The received and the sent bytes of each interface.
    pub(super) interfaces: BTreeMap<String, (u64, u64)>,
}

impl Usage {
    /// None: the container does not run, or the board does not count its CPU time.
    pub(super) fn of(group: &Group, planned: &Planned) -> Option<Self> {
        let runc = Runc::new(&group.service, &planned.container.name);
        let pid = runc.pid().filter(|_| group.states.borrow()[&runc.name].runs())?;
        let config = bundle::read(&runc.bundle).ok()?;
        let path = config.linux().as_ref()?.cgroups_path().as_ref()?;
        let (board_cpu_ns, cores) = board_cpu()?;
        let has_network = !owner(&group.plan(), &planned.container).host_network;
        let table = fs::read_to_string(format!("/proc/{pid}/net/dev")).ok()?;
        Some(Self {
            run: format!("{}-{pid}", path.to_str()?.rsplit('-').next()?),
            cpu_ns: cgroup::cpu_ns(path)?,
            board_cpu_ns,
            cores,
            memory: cgroup::memory_bytes(path),
            interfaces: table.lines().filter(|_| has_network).filter_map(interface).collect(),
        })
    }
}

fn board_cpu() -> Option<(u64, usize)> {
    let text = fs::read_to_string("/proc/stat").ok()?;
    let mut lines = text.lines().filter_map(|line| line.strip_prefix("cpu"));
    // The later columns repeat the time of guests.
    let columns = lines.next()?.split_whitespace().take(8);
    let ticks = columns.map(|it| it.parse::<u64>().ok()).sum::<Option<u64>>()?;
    let tick_ns = 1_000_000_000 / rustix::param::clock_ticks_per_second();
    Some((ticks.checked_mul(tick_ns)?, lines.count()))
}

/// Reads a line of `/proc/net/dev`. A tunnel of the container is left out, because its bytes would count twice.
fn interface(line: &str) -> Option<(String, (u64, u64))> {
    let (name, columns) = line.trim().split_once(':').filter(|it| it.0.starts_with("eth"))?;
    let column = |index| columns.split_whitespace().nth(index)?.parse().ok();
    Some((name.to_owned(), (column(0)?, column(8)?)))
}
