//! The control group of a simulated board. cgroup v2 kills the board's processes. cgroup v1 or v2 limits their memory.
//!
//! The group has the same path in each hierarchy. That is where runc puts the groups of the board's containers.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use rustix::fs::{Access, access};

pub(super) struct Cgroup {
    /// The group in version 2.
    pub(super) unified: PathBuf,
    /// The group in the hierarchy with the memory controller. This may be the same path as `unified`.
    memory: PathBuf,
}

impl Cgroup {
    /// The paths of the group with this name. Fails if this computer lacks the hierarchies.
    pub(super) fn locate(name: &str) -> Result<Self> {
        let root = Path::new("/sys/fs/cgroup");
        let (unified, memory) = match fs::read_to_string(root.join("cgroup.subtree_control")) {
            Ok(controllers) => {
                ensure!(controllers.contains("memory"), "the memory controller of cgroups is off");
                (root.to_owned(), root.to_owned())
            }
            Err(_) => (root.join("unified"), root.join("memory")),
        };
        for hierarchy in [&unified, &memory] {
            ensure!(
                access(hierarchy, Access::WRITE_OK).is_ok(),
                "cannot write to {}",
                hierarchy.display()
            );
        }
        Ok(Self { unified: unified.join(name), memory: memory.join(name) })
    }

    pub(super) fn create(&self, memory_bytes: u64) {
        self.leaves().iter().for_each(|leaf| fs::create_dir_all(leaf).unwrap());
        assert!(self.unified.join("cgroup.kill").exists(), "weak boards need Linux 5.14");
        let (limit, swap_limit, swap_bytes) = match self.memory == self.unified {
            true => ("memory.max", "memory.swap.max", 0),
            // Version 1 limits the sum of memory and swap.
            false => ("memory.limit_in_bytes", "memory.memsw.limit_in_bytes", memory_bytes),
        };
        fs::write(self.memory.join(limit), memory_bytes.to_string()).unwrap();
        // A kernel without swap lacks this file.
        let _ = fs::write(self.memory.join(swap_limit), swap_bytes.to_string());
    }

    /// The groups that each process of the board joins.
    pub(super) fn leaves(&self) -> [PathBuf; 2] {
        [&self.unified, &self.memory].map(|group| group.join("board"))
    }

    pub(super) fn kill(&self) {
        fs::write(self.unified.join("cgroup.kill"), "1").unwrap();
    }
}
