//! Finds out whether the cgroups of this board can limit memory. Unlike the probe of `doctor`, it starts no process.

use std::fs;
use std::path::Path;

use hedgerow_core::trust::memory_limits::MemoryLimitFault;

/// Why this board cannot enforce memory limits.
pub(crate) fn memory_limit_fault() -> Option<MemoryLimitFault> {
    fault_below(Path::new("/"))
}

fn fault_below(root: &Path) -> Option<MemoryLimitFault> {
    let read = |path: &str| fs::read_to_string(root.join(path)).unwrap_or_default();
    let exists = |path: &str| root.join(path).exists();
    if exists("sys/fs/cgroup/memory/memory.limit_in_bytes") {
        return Some(MemoryLimitFault::CgroupV1);
    }
    if !read("sys/fs/cgroup/cgroup.controllers").split_whitespace().any(|it| it == "memory") {
        return Some(MemoryLimitFault::NoController);
    }
    // Without a scope from systemd, only the root group passes controllers on. Unlike the top of a namespace, it has no type.
    let is_in_root = read("proc/self/cgroup").lines().any(|line| line == "0::/")
        && !exists("sys/fs/cgroup/cgroup.type");
    (!is_in_root && !exists("run/systemd/system")).then_some(MemoryLimitFault::Other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fault_follows_from_the_files_of_the_kernel() {
        let root = hedgerow_testkit::temp_dir();
        let with = |path: &str, text: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
            fault_below(root.path())
        };
        let controllers = "sys/fs/cgroup/cgroup.controllers";
        assert_eq!(with(controllers, "cpuset cpu io pids\n"), Some(MemoryLimitFault::NoController));
        assert_eq!(with(controllers, "cpu memory\n"), Some(MemoryLimitFault::Other));
        assert_eq!(with("proc/self/cgroup", "0::/\n"), None);
        assert_eq!(with("sys/fs/cgroup/cgroup.type", "domain\n"), Some(MemoryLimitFault::Other));
        assert_eq!(with("run/systemd/system/unit", ""), None);
        let limit = "sys/fs/cgroup/memory/memory.limit_in_bytes";
        assert_eq!(with(limit, ""), Some(MemoryLimitFault::CgroupV1));
    }
}
