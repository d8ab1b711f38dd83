//! The folder of a lab. A process of its own removes the folder, so that also works after `kill -9`.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context, Result};

pub(crate) struct Folder {
    path: PathBuf,
    remover: Child,
}

impl Folder {
    pub(crate) fn new() -> Result<Self> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        // `/tmp` is often a tmpfs, where a board keeps no state and decides nothing.
        let parent = std::env::var_os("TMPDIR").map_or("/var/tmp".into(), PathBuf::from);
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let path = std::path::absolute(
            parent.join(format!("hedgerow-lab-{}-{count}", std::process::id())),
        )?;
        let made = DirBuilder::new().mode(0o755).create(&path);
        made.with_context(|| format!("cannot make {}; TMPDIR chooses the place", path.display()))?;
        let mut remover = Command::new("sh");
        remover.args(["-c", REMOVE, "sh"]).arg(&path);
        remover.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        // Ctrl-C must not reach the remover.
        Ok(Self { remover: remover.process_group(0).spawn()?, path })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        // `wait` closes the standard input.
        let _ = self.remover.wait();
    }
}

/// Tries several times, because a host may write files until the kernel has ended it.
const REMOVE: &str = r#"read -r _; for _ in 1 2 3 4 5; do rm -rf -- "$1" && exit; sleep 1; done"#;
