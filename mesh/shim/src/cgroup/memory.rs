//! The memory that the kernel counts for a group.

use std::fs;
use std::path::Path;

use super::Cgroup;

/// The memory controller of cgroup v1.
const MEMORY: &str = "/sys/fs/cgroup/memory";

impl Cgroup {
    /// The memory of the group without its inactive files, bytes. None if no controller counts it.
    pub fn memory_bytes(&self) -> Option<u64> {
        used(&self.path, "memory.current", "inactive_file").or_else(|| {
            used(&self.in_version_1(MEMORY)?, "memory.usage_in_bytes", "total_inactive_file")
        })
    }
}

fn used(group: &Path, total: &str, inactive: &str) -> Option<u64> {
    let total: u64 = fs::read_to_string(group.join(total)).ok()?.trim().parse().ok()?;
    let stat = fs::read_to_string(group.join("memory.stat")).ok()?;
    let inactive = stat.lines().find_map(|line| line.strip_prefix(inactive)?.strip_prefix(' '))?;
    // A group without hierarchical accounting reports 0.
    total.checked_sub(inactive.parse().ok()?).filter(|bytes| *bytes > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inactive_files_do_not_count() {
        let folder = hedgerow_testkit::temp_dir();
        let group = Cgroup::left_at(folder.path().to_owned());
        assert_eq!(group.memory_bytes(), None);
        fs::write(folder.path().join("memory.current"), "900\n").unwrap();
        let stat = "anon 500\ninactive_anon 7\ninactive_file 300\nactive_file 100\n";
        fs::write(folder.path().join("memory.stat"), stat).unwrap();
        assert_eq!(group.memory_bytes(), Some(600));
    }
}
