//! A btrfs in a file, below the folder for temporary files. Only the thread of the test sees it, and the processes
//! that it starts. So nothing stays mounted if the test is killed.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use hedgerow_replication::btrfs::{BtrfsError, Image, Unsupported, support};
use rustix::mount::{MountPropagationFlags, mount_change};
use rustix::thread::{UnshareFlags, unshare_unsafe};

/// An image of its own. Unmounted and removed when dropped.
pub(crate) struct Disk {
    pub(crate) base: PathBuf,
    pub(crate) image: Image,
}

impl Disk {
    /// `None`, and a word about it, if this board cannot have images.
    pub(crate) fn new() -> Option<Self> {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let base = format!("hedgerow btrfs test {}-{number}", std::process::id());
        let base = std::env::temp_dir().join(base);
        fs::create_dir_all(&base).unwrap();
        if let Err(why) = support(&base) {
            fs::remove_dir_all(&base).unwrap();
            // Nothing can be installed that gives a container a right, or a kernel btrfs.
            let installable = matches!(why, Unsupported::NoMkfs);
            let ci = std::env::var_os("CI").is_some_and(|ci| ci == "true");
            assert!(!(ci && installable), "in CI this must work: {why}");
            eprintln!("SKIPPED: {why}; nothing was tested");
            return None;
        }
        #[expect(unsafe_code, reason = "unsafe only because of FILES")]
        // SAFETY: the file descriptor table stays shared.
        unsafe { unshare_unsafe(UnshareFlags::NEWNS) }.unwrap();
        mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC).unwrap();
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
