//! Clean-up that also happens after `kill -9`, where no destructor runs.

use std::io::{Read as _, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result, bail};

/// A process that holds a resource until its standard input ends: when this value is dropped, or this process dies.
pub struct Guard(Child);

impl Guard {
    /// Starts the command, and waits until it prints a line to say that it is ready.
    pub(crate) fn spawn(command: &mut Command) -> Result<Self> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        // The guard needs its own process group, because Ctrl-C and test runners signal the whole group of the test.
        let child = command.process_group(0).spawn();
        let mut child =
            child.with_context(|| format!("cannot start {:?}", command.get_program()))?;
        if child.stdout.take().is_some_and(|mut ready| ready.read_exact(&mut [0]).is_ok()) {
            return Ok(Self(child));
        }
        bail!("{}", String::from_utf8_lossy(&child.wait_with_output()?.stderr).trim())
    }

    /// A guard that removes this folder when the guard ends.
    pub fn remove_folder(path: &Path) -> Result<Self> {
        // Processes that are being killed may still create files.
        let script = r#"echo; exec 2>/dev/null; read -r _
            for _ in 1 2 3 4 5; do rm -rf -- "$1" && exit; sleep 1; done"#;
        Self::spawn(Command::new("sh").args(["-c", script, "sh"]).arg(path))
    }

    /// Writes a line to the standard input of the guard.
    pub(crate) fn send(&self, line: &str) {
        writeln!(self.0.stdin.as_ref().unwrap(), "{line}").unwrap();
    }

    pub(crate) fn id(&self) -> u32 {
        self.0.id()
    }

    /// The path under which other processes reach an absolute path of the guard's mount namespace.
    pub(crate) fn outside_path(&self, inside: &Path) -> PathBuf {
        format!("/proc/{}/root{}", self.id(), inside.display()).into()
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        // `wait` closes the standard input.
        let _ = self.0.wait();
    }
}
