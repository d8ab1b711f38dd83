//! A btrfs in a file, below the folder for temporary files. Only the thread of the test sees it, and the processes
//! that it starts. So nothing stays mounted if the test is killed.

use std::fs;
use std::path::{Path, PathBuf};

use hedgerow_replication::btrfs::{BtrfsError, Image, support};
use hedgerow_testkit::{TempDir, skip, temp_root};
use rustix::mount::{MountPropagationFlags, mount_change};
use rustix::thread::{UnshareFlags, unshare_unsafe};

/// An image of its own. Unmounted and removed when dropped.
pub(crate) struct Disk {
    pub(crate) base: PathBuf,
    pub(crate) image: Image,
}

impl Disk {
    /// None: this computer cannot mount an image, and the test is skipped.
    pub(crate) fn new() -> Option<Self> {
        // The spaces test the escapes in the mount table.
        let temp = TempDir::with_prefix_in("hedgerow btrfs test ", temp_root()).unwrap();
        if let Err(why) = support(temp.path()) {
            skip(&why.to_string());
            return None;
        }
        #[expect(unsafe_code, reason = "unsafe only because of FILES")]
        // SAFETY: the file descriptor table stays shared.
        unsafe { unshare_unsafe(UnshareFlags::NEWNS) }.unwrap();
        mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC).unwrap();
        let base = temp.keep();
        let image = open(&base).unwrap();
        Some(Self { base, image })
    }

    pub(crate) fn at(&self, name: &str) -> PathBuf {
        self.image.folder().join(name)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let removed = Image::remove(&self.base.join("image"), &self.base.join("disk"));
        if !std::thread::panicking() {
            removed.unwrap();
            fs::remove_dir(&self.base).unwrap();
        }
    }
}

pub(crate) fn open(base: &Path) -> Result<Image, BtrfsError> {
    Image::open(&base.join("image"), &base.join("disk"), 0)
}
