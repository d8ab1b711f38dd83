//! The folder of a lab. A process of its own removes the folder, so that also works after `kill -9`.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context, Result};
use hedgerow_testkit::Guard;

pub(crate) struct Folder {
    path: PathBuf,
    _guard: Guard,
}

impl Folder {
    pub(crate) fn new() -> Result<Self> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        // `/tmp` is often a tmpfs. A board with its data there stores no state and cannot be a voter.
        let parent = std::env::var_os("TMPDIR").map_or("/var/tmp".into(), PathBuf::from);
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let path = std::path::absolute(
            parent.join(format!("hedgerow-lab-{}-{count}", std::process::id())),
        )?;
        let made = DirBuilder::new().mode(0o755).create(&path);
        made.with_context(|| format!("cannot make {}; TMPDIR chooses the place", path.display()))?;
        Ok(Self { _guard: Guard::remove_folder(&path)?, path })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}
