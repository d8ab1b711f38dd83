//! Finds the file system of a folder in the mount table. The folder is not touched: its disk or its file server may hang.

use std::path::{Path, PathBuf};

use hedgerow_sys::mounts;

/// A line of the mount table.
#[derive(Clone, Debug, Default)]
pub(super) struct Mount {
    /// `MAJOR:MINOR`. All mounts of one file system have the same.
    pub(super) device: String,
    point: PathBuf,
    source: String,
    is_fuse: bool,
    is_read_only: bool,
}

pub(super) fn table() -> Vec<Mount> {
    mounts::Mount::all().into_iter().flatten().map(Mount::new).collect()
}

impl Mount {
    /// The mount that holds `folder`, a path without links. A file server over the folder does not count.
    pub(super) fn of(table: &[Self], folder: &Path) -> Self {
        let above = table.iter().filter(|it| folder.starts_with(&it.point));
        let disks = above.filter(|it| !(it.is_fuse && it.point == folder));
        let unknown = || Self { source: "disk".to_owned(), point: "/".into(), ..Self::default() };
        disks.max_by_key(|it| it.point.as_os_str().len()).cloned().unwrap_or_else(unknown)
    }

    /// The name for operators.
    pub(super) fn name(&self) -> String {
        format!("{} at {}", self.source, self.point.display())
    }

    /// A folder of this mount that no file server covers. A state folder that is a mount point gets no file server.
    pub(super) fn beside(&self, state: &Path) -> PathBuf {
        state.parent().filter(|_| state != self.point).unwrap_or(state).to_owned()
    }

    pub(super) fn is_read_only_root(&self) -> bool {
        self.is_read_only && self.point.parent().is_none()
    }

    fn new(it: mounts::Mount) -> Self {
        Self {
            device: format!("{}:{}", it.device.0, it.device.1),
            point: it.point,
            is_read_only: it.is_read_only,
            is_fuse: it.kind.starts_with("fuse"),
            source: it.source.display().to_string(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_disk_of_a_state_is_found_below_its_file_server() {
        let table = "1 0 179:2 / / ro shared:1 - ext4 /dev/mmcblk0p2 ro\n\
                     2 1 8:1 / /my\\040disk rw - ext4 /dev/sda1 rw\n\
                     3 2 0:50 / /my\\040disk/db rw - fuse.hedgerow hedgerow rw\n";
        let table = &Vec::from_iter(mounts::Mount::parse_all(table).into_iter().map(Mount::new));
        for state in ["/my disk/db", "/my disk"].map(Path::new) {
            let mount = Mount::of(table, state);
            assert_eq!(mount.name(), "/dev/sda1 at /my disk");
            assert_eq!(mount.beside(state), Path::new("/my disk"));
        }
        assert!(Mount::of(table, Path::new("/unplugged/db")).is_read_only_root());
    }
}
