//! Restores a state to a disk with exFAT, which has no owners, modes, attributes or links.

use std::fs::{self, Permissions};
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use hedgerow_replication::chunk::MemChunks;
use hedgerow_replication::restore::RestoreOptions;
use hedgerow_replication::{CaptureOptions, capture, restore};
use hedgerow_testkit::{has_programs, skip};
use rustix::fs::XattrFlags;

use crate::common::{MemoryDir, capture_options};

/// Mounts the disk for a normal user, as a desktop does, until its input ends.
const MOUNT: &str = r#"
    cd "$1" && mkdir disk && truncate -s 16M image && mkfs.exfat image || exit 1
    loop=$(losetup --find --show image) || exit 1
    mount.exfat-fuse "$loop" disk -o uid=12345,gid=12345,umask=022
    losetup --detach "$loop"
    mountpoint -q disk && echo mounted >&2 && cat
    umount disk
"#;

/// A disk with exFAT in a mount namespace of its own.
struct ExFat {
    holder: Child,
    _image: MemoryDir,
    folder: PathBuf,
}

impl ExFat {
    /// None: this computer cannot mount exFAT, and the test is skipped.
    fn mount() -> Option<Self> {
        if fs::metadata("/proc/self").unwrap().uid() != 0 {
            skip("only root may mount exFAT");
            return None;
        }
        if !has_programs(&["mkfs.exfat", "mount.exfat-fuse"]) {
            return None;
        }
        let image = MemoryDir::new();
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", MOUNT, "sh"]).arg(image.join(""));
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut holder = command.spawn().unwrap();
        let message = BufReader::new(holder.stderr.take().unwrap()).lines().map(Result::unwrap);
        let message: Vec<String> = message.take_while(|line| line != "mounted").collect();
        let root = PathBuf::from(format!("/proc/{}/root", holder.id()));
        let folder = root.join(image.join("disk").strip_prefix("/").unwrap());
        let disk = Self { holder, _image: image, folder };
        if fs::metadata(&disk.folder).map_or(0, |meta| meta.uid()) != 12_345 {
            skip(&format!("exFAT cannot be mounted here ({message:?})"));
            return None;
        }
        Some(disk)
    }
}

impl Drop for ExFat {
    fn drop(&mut self) {
        drop(self.holder.stdin.take());
        let _ = self.holder.wait();
    }
}

/// Captures `live`, and restores the state to `target`.
fn replace(live: &Path, target: &Path) -> Result<(), String> {
    let mut chunks = MemChunks::default();
    let options = CaptureOptions { full: true, ..capture_options(1) };
    let captured = capture(live, &options, &mut chunks).unwrap();
    restore(&captured.manifest, &chunks, target, RestoreOptions::default())
        .map_err(|error| error.to_string())
}

#[test]
fn a_state_is_replaced_on_exfat_and_a_link_is_refused_with_the_reason() {
    let Some(disk) = ExFat::mount() else { return };
    let scratch = MemoryDir::new();
    let (live, target) = (scratch.join("live"), disk.folder.join("state"));
    fs::create_dir_all(live.join("shared")).unwrap();
    fs::set_permissions(live.join("shared"), Permissions::from_mode(0o2770)).unwrap();
    fs::write(live.join("file"), "1").unwrap();
    fs::hard_link(live.join("file"), live.join("twin")).unwrap();
    // Some file systems in memory have no attributes.
    let _ = rustix::fs::setxattr(live.join("file"), "user.mark", b"kept", XattrFlags::empty());
    for content in ["1", "2"] {
        fs::write(live.join("file"), content).unwrap();
        replace(&live, &target).unwrap();
        for name in ["file", "twin"] {
            assert_eq!(fs::read_to_string(target.join(name)).unwrap(), content);
        }
        assert!(target.join("shared").is_dir());
        assert_eq!(fs::read_dir(&disk.folder).unwrap().count(), 1, "nothing else is left");
    }

    symlink("file", live.join("link")).unwrap();
    let refused = replace(&live, &target).unwrap_err();
    assert!(refused.contains("symbolic links") && refused.contains("ext4"), "{refused}");
    assert!(target.join("file").exists(), "the old state stays");
}
