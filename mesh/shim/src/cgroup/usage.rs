//! The CPU time that the kernel counts for a group, its processes, and the groups of its containers.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::Pid;

use super::{Cgroup, FREEZER};

/// The controller of cgroup v1 that counts CPU time.
const CPUACCT: &str = "/sys/fs/cgroup/cpuacct";
/// The maximum number of groups that are read below one group. A service may make its own.
const GROUPS_MAX: usize = 256;

impl Cgroup {
    /// The CPU time of the group and of all groups below it. None if nothing counts it. Version 2 needs no controller for it.
    pub fn cpu_time(&self) -> Option<Duration> {
        let in_version_2 = || {
            let stat = fs::read_to_string(self.path.join("cpu.stat")).ok()?;
            stat.lines().find_map(|line| line.strip_prefix("usage_usec ")?.parse().ok())
        };
        in_version_2().map(Duration::from_micros).or_else(|| {
            let usage = fs::read_to_string(self.in_version_1(CPUACCT)?.join("cpuacct.usage"));
            usage.ok()?.trim().parse().ok().map(Duration::from_nanos)
        })
    }

    /// The newest group of each container, by the name of the container. Each group comes with a number that identifies
    /// the run of the container.
    pub fn containers(&self) -> BTreeMap<String, (u64, Self)> {
        let mut groups = groups_in(&self.path);
        if groups.is_empty() {
            // On a board with both versions, an old runc makes its groups only in version 1.
            groups = self.in_version_1(FREEZER).map(|it| groups_in(&it)).unwrap_or_default();
        }
        let named = groups.into_iter().filter_map(|path| {
            let (name, run) = path.file_name()?.to_str()?.rsplit_once('-')?;
            Some((u64::from_str_radix(run, 16).ok()?, name.to_owned(), path))
        });
        let mut named: Vec<_> = named.collect();
        named.sort();
        named.into_iter().map(|(run, name, path)| (name, (run, Self::left_at(path)))).collect()
    }

    /// The processes of the group and of the groups below it.
    pub fn processes(&self) -> Vec<Pid> {
        let (mut found, mut groups) = (Vec::new(), vec![self.path.clone()]);
        for _ in 0..GROUPS_MAX {
            let Some(group) = groups.pop() else { break };
            let listed = fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default();
            found.extend(listed.lines().filter_map(|line| Pid::from_raw(line.parse().ok()?)));
            groups.extend(groups_in(&group));
        }
        found
    }
}

fn groups_in(group: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(group).into_iter().flatten().flatten();
    let groups = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    groups.take(GROUPS_MAX).map(|entry| entry.path()).collect()
}
