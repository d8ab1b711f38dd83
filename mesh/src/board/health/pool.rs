//! The devices below a file system that names none, such as a dataset of ZFS.
//!
//! Only the tools of ZFS know the devices of a pool. So each device of the board counts, and a probe then shows whether the
//! file system depends on it.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use super::device::Device;
use super::stall::Requests;
use super::text;

/// The last reading of each device.
#[derive(Debug, Default)]
pub(super) struct Pool(BTreeMap<PathBuf, Requests>);

impl Pool {
    /// Whether a device has completed none of its requests since the last call, or ZFS has suspended a pool. `root` holds
    /// `proc` and `sys`. Does not touch a disk.
    pub(super) fn is_stuck(&mut self, root: &Path) -> bool {
        let read = |device: Device| Some((device.path().to_owned(), device.requests()?));
        let now = Device::all_physical(root).into_iter().filter_map(read).collect();
        let before = std::mem::replace(&mut self.0, now);

        let is_stuck = |(path, now): (&PathBuf, &Requests)| {
            before.get(path).is_some_and(|before| now.is_stuck_since(before))
        };
        self.0.iter().any(is_stuck) || has_suspended_pool(root)
    }
}

/// A pool that has lost its devices sends no requests, and lets all calls wait.
fn has_suspended_pool(root: &Path) -> bool {
    let mut pools = fs::read_dir(root.join("proc/spl/kstat/zfs")).into_iter().flatten().flatten();
    pools.any(|pool| text(pool.path().join("state")).trim() == "SUSPENDED")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_stuck_device_or_a_suspended_pool_is_enough() {
        let (root, mut pool) = (hedgerow_testkit::temp_dir(), Pool::default());
        let write = |path: &str, content: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        };
        let mut is_stuck = |completed: [u64; 2]| {
            for (name, completed) in ["sda", "sdb"].into_iter().zip(completed) {
                write(&format!("sys/block/{name}/device"), "");
                write(&format!("sys/block/{name}/stat"), &format!("{completed} 0 0 0 0 0 0 0 1 0"));
            }
            pool.is_stuck(root.path())
        };

        write("proc/spl/kstat/zfs/tank/state", "ONLINE\n");
        assert_eq!(
            [[1, 1], [2, 2], [3, 2], [4, 3]].map(&mut is_stuck),
            [false, false, true, false]
        );
        write("proc/spl/kstat/zfs/tank/state", "SUSPENDED\n");
        assert!(is_stuck([5, 4]));
    }
}
