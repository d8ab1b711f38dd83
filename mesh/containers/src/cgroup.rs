//! The cgroups of containers. Each is below the cgroup of its service, so the shim's freeze for a state capture and the
//! limits of the service also apply to the containers.

use std::fs;
use std::path::{Path, PathBuf};

use hedgerow_shim::cgroup::{self, Cgroup, PREFIX};
use hedgerow_sys::clock;

use super::plan::Plan;

const ROOT: &str = "/sys/fs/cgroup";

/// The group that holds the groups of the containers.
#[derive(Clone)]
#[cfg_attr(test, derive(Default))]
pub(super) struct Parent {
    /// As runc names groups: without the mount point.
    path: PathBuf,
    /// The controllers with which a container can have limits of its own.
    controllers: Vec<&'static str>,
}

impl Parent {
    pub(super) fn prepare(plan: &Plan) -> Self {
        let service = &plan.service;
        // The controller `cpu` changes how the kernel schedules, so it stays off unless a container needs it.
        let limits_cpu = plan.containers.iter().any(|it| it.container.millicores > 0);
        let wanted = ["memory", "pids"].into_iter().chain(limits_cpu.then_some("cpu"));
        let text = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let own = text.lines().find_map(|line| line.strip_prefix("0::")).map(PathBuf::from);
        let own = own.filter(|own| is_ours(own));
        let folder = own.as_ref().and_then(|_| cgroup::own());
        // With only cgroup v1, the shim has a group in the freezer, and thaws the groups below it for a kill.
        let in_freezer = text.lines().find_map(|line| line.split_once(":freezer:"));
        let in_freezer = in_freezer.map(|(_, path)| PathBuf::from(path)).filter(|it| is_ours(it));
        let path = own.or(in_freezer).unwrap_or_else(|| format!("/{PREFIX}{service}").into());
        if !is_version_2() {
            // Without version 2, the shim removes the groups.
            folder.iter().for_each(|unified| sweep_version_1(&path, unified));
            let controllers = wanted.filter(|it| Path::new(ROOT).join(it).exists()).collect();
            return Self { path, controllers };
        }
        // The kernel enforces limits only below a group that has no processes itself.
        let folder = folder.filter(|folder| cgroup::move_processes_to_leaf(folder).is_ok());
        let controllers = wanted.filter(|it| folder.as_ref().is_some_and(|own| enable(own, it)));
        Self { path, controllers: controllers.collect() }
    }

    /// Whether this controller enforces the limits of containers.
    pub(super) fn has(&self, controller: &str) -> bool {
        self.controllers.contains(&controller)
    }

    /// A new cgroup name for each run. If a container was killed while it was paused, its old cgroup may be frozen
    /// permanently.
    pub(super) fn group(&self, container: &str) -> PathBuf {
        self.path.join(format!("{container}-{:x}", clock::now_ns()))
    }
}

/// Whether this board has only cgroup v2.
pub(super) fn is_version_2() -> bool {
    Path::new(ROOT).join("cgroup.controllers").exists()
}

/// The CPU time of a [group](Parent::group).
pub(super) fn cpu_ns(group: &Path) -> Option<u64> {
    match is_version_2() {
        true => counter("", group, "cpu.stat", "usage_usec ")?.checked_mul(1000),
        false => counter("cpuacct", group, "cpuacct.usage", ""),
    }
}

/// The memory of a [group](Parent::group), and the part of it that is inactive page cache.
pub(super) fn memory_bytes(group: &Path) -> Option<(u64, u64)> {
    let (hierarchy, all, inactive) = match is_version_2() {
        true => ("", "memory.current", "inactive_file "),
        false => ("memory", "memory.usage_in_bytes", "total_inactive_file "),
    };
    counter(hierarchy, group, all, "").zip(counter(hierarchy, group, "memory.stat", inactive))
}

fn counter(hierarchy: &str, group: &Path, file: &str, prefix: &str) -> Option<u64> {
    let folder = Path::new(ROOT).join(hierarchy).join(group.strip_prefix("/").ok()?);
    let text = fs::read_to_string(folder.join(file)).ok()?;
    text.lines().find_map(|line| line.strip_prefix(prefix)?.parse().ok())
}

/// Enables a controller for the groups below `own`. The parent of `own` must enable the controller first.
fn enable(own: &Path, controller: &str) -> bool {
    let delegate =
        |group: &Path| fs::write(group.join("cgroup.subtree_control"), format!("+{controller}"));
    let _ = own.parent().map(delegate);
    delegate(own).is_ok()
}

fn is_ours(group: &Path) -> bool {
    group.file_name().is_some_and(|name| name.to_string_lossy().starts_with(PREFIX))
}

/// Removes the empty v1 groups of services that have ended. With cgroup v1, runc creates a group in the hierarchy of
/// every controller, and a shim that uses v2 does not remove these groups. `unified` is the folder of this service in
/// cgroup v2.
fn sweep_version_1(own: &Path, unified: &Path) {
    let Some(above) = own.parent().and_then(|above| above.strip_prefix("/").ok()) else { return };
    for controller in fs::read_dir(ROOT).into_iter().flatten().flatten() {
        for group in fs::read_dir(controller.path().join(above)).into_iter().flatten().flatten() {
            let runs = unified.with_file_name(group.file_name()).exists();
            if is_ours(&group.path()) && !runs {
                Cgroup::left_at(group.path()).remove();
            }
        }
    }
}
