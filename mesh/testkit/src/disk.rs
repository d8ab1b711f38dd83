//! Small file systems that a test can fill. For slow or failing disks, see [`Card`](crate::Card).

use std::fs::{self, File};
use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{FallocateFlags, fallocate};
use rustix::process::geteuid;

use crate::process::run;
use crate::{Board, Guard, TempDir, has_programs, has_root, skip, temp_dir};

/// A file system that is removed when this value is dropped.
pub struct SmallDisk {
    /// The root folder of the file system.
    pub mount: PathBuf,
    guard: Guard,
    dir: TempDir,
}

impl SmallDisk {
    /// A disk in memory, which needs no root. Calls [`skip`] and returns None if it cannot be mounted.
    pub fn tmpfs(kib: u32) -> Option<Self> {
        let mut unshare = Command::new("unshare");
        if !geteuid().is_root() {
            unshare.args(["--user", "--map-root-user"]);
        }
        let script = format!("mount -t tmpfs -o size={kib}k,mode=700 none disk; echo; read -r _");
        let mut disk = Self::mount(unshare.args(["--mount", "sh", "-ec", &script]))?;
        disk.mount = disk.guard.outside_path(&disk.mount);
        if !disk.mount.exists() {
            skip("the mounts of other processes cannot be read");
            return None;
        }
        Some(disk)
    }

    /// A disk with ext4. Unlike on a tmpfs, a board on this disk can vote and store service data. Needs root.
    pub fn ext4(mib: u32) -> Option<Self> {
        Self::on_image("mkfs.ext4", "-m 0", mib)
    }

    /// As [`SmallDisk::ext4`], with XFS, which needs at least 300 MiB.
    pub fn xfs(mib: u32) -> Option<Self> {
        Self::on_image("mkfs.xfs", "", mib)
    }

    fn on_image(mkfs: &str, options: &str, mib: u32) -> Option<Self> {
        (has_root() && has_programs(&[mkfs])).then_some(())?;
        let script = format!(
            "truncate -s {mib}M image; {mkfs} -q {options} image >&2; mount -o loop image disk
             echo; read -r _ || umount --lazy disk"
        );
        Self::mount(Command::new("sh").args(["-ec", &script]))
    }

    fn mount(command: &mut Command) -> Option<Self> {
        let dir = temp_dir();
        let mount = dir.path().join("disk");
        fs::create_dir(&mount).unwrap();
        let guard = Guard::spawn(command.current_dir(&dir));
        let guard =
            guard.inspect_err(|error| skip(&format!("cannot mount a disk: {error:#}"))).ok()?;
        Some(Self { mount, guard, dir })
    }

    /// A board whose data folder is on this disk.
    pub fn board(&self, program: impl AsRef<Path>) -> Board {
        Board::at(program, self.mount.join("board"))
    }

    /// Fills the disk completely.
    pub fn fill(&self) {
        fill(&self.mount);
    }

    /// Frees the space that [`SmallDisk::fill`] used.
    pub fn free(&self) {
        free(&self.mount);
    }

    /// Makes the disk read-only, or writable again.
    pub fn read_only(&mut self, is_read_only: bool) {
        let mut enter = Command::new("nsenter");
        if !geteuid().is_root() {
            enter.args(["--user", "--preserve-credentials"]);
        }
        enter.args(["--mount", "--target", &self.guard.id().to_string()]);
        let options = if is_read_only { "remount,ro" } else { "remount,rw" };
        // Without `ignore`, `mount` repeats the owner of the disk, who is unknown in a user namespace.
        enter.args(["mount", "--options-mode", "ignore", "-o", options]);
        run(enter.arg(self.dir.path().join("disk")));
    }
}

/// Allocates instead of writing, which is fast also on a slow card.
pub(crate) fn fill(folder: &Path) {
    let mut file = File::options().create(true).append(true).open(folder.join(FILLER)).unwrap();
    for bytes in [16 << 20, 256 << 10, 4096, 1024] {
        let end = || file.metadata().unwrap().len();
        while fallocate(&file, FallocateFlags::empty(), end(), bytes).is_ok() {}
    }
    let error = (0..1 << 20).find_map(|_| file.write_all(&[7; 4096]).err());
    assert_eq!(error.map(|it| it.kind()), Some(ErrorKind::StorageFull));
}

pub(crate) fn free(folder: &Path) {
    fs::remove_file(folder.join(FILLER)).unwrap();
    // ext4 reuses the blocks only after a commit of its journal.
    File::open(folder).unwrap().sync_all().unwrap();
}

const FILLER: &str = "filler";
