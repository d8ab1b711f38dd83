//! Runs a program with limits on time and memory, since a mutant may exhaust both.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::mutants::SWITCH;

/// The limit of the address space, in KiB. A run of netsim needs a few percent of it.
const MEMORY_KIB: u32 = 4 << 20;
/// The interval between checks whether the program has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How a program ended.
pub(super) enum Ended {
    /// The program ended before its timeout.
    Exited {
        /// None: a signal ended it, such as when it was out of memory or stack.
        code: Option<i32>,
        stdout: String,
        stderr: String,
    },
    /// The program was killed at its timeout.
    TimedOut,
}

/// Runs a program in `folder`, which also holds the temporary output files. `mutant` names the mutant to switch on.
///
/// # Errors
/// The program cannot be started, or `folder` cannot be written.
pub(super) fn run(
    program: &Path,
    arguments: &[String],
    mutant: Option<&str>,
    folder: &Path,
    timeout: Duration,
) -> Result<Ended> {
    static NUMBER: AtomicU64 = AtomicU64::new(0);
    let number = NUMBER.fetch_add(1, Ordering::Relaxed);
    let [out, err] = ["printed", "complained"].map(|name| folder.join(format!("{name}-{number}")));
    let mut child = Command::new("sh")
        // With `exec`, a kill reaches the program and not only its shell.
        .args(["-c", r#"ulimit -v "$0"; exec "$@""#, &MEMORY_KIB.to_string()])
        .arg(program)
        .args(arguments)
        .env_remove(SWITCH)
        .envs(mutant.map(|rule| (SWITCH, rule)))
        .current_dir(folder)
        .stdout(File::create(&out)?)
        .stderr(File::create(&err)?)
        .spawn()
        .with_context(|| format!("cannot run {}", program.display()))?;
    let began = Instant::now();
    let status = loop {
        if let Some(status) = child.try_wait()? {
            break Some(status);
        }
        if began.elapsed() >= timeout {
            child.kill()?;
            child.wait()?;
            break None;
        }
        thread::sleep(POLL_INTERVAL);
    };
    let take = |file| {
        let text = String::from_utf8_lossy(&fs::read(&file)?).into_owned();
        fs::remove_file(file).map(|()| text)
    };
    let (stdout, stderr) = (take(out)?, take(err)?);
    Ok(match status {
        Some(status) => Ended::Exited { code: status.code(), stdout, stderr },
        None => Ended::TimedOut,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str, timeout: Duration) -> Ended {
        let folder = hedgerow_testkit::temp_dir();
        let arguments = ["-c", script].map(str::to_owned);
        run(Path::new("sh"), &arguments, None, folder.path(), timeout).unwrap()
    }

    #[test]
    fn exit_code_and_output_are_returned() {
        let ended = shell("echo out; echo err >&2; exit 3", Duration::from_secs(60));
        let Ended::Exited { code, stdout, stderr } = ended else { panic!("stopped") };
        assert_eq!((code, &*stdout, &*stderr), (Some(3), "out\n", "err\n"));
    }

    #[test]
    fn an_endless_loop_is_killed() {
        let ended = shell("while :; do :; done", Duration::from_millis(50));
        assert!(matches!(ended, Ended::TimedOut));
    }

    #[test]
    fn the_address_space_is_limited() {
        let ended = shell("ulimit -v", Duration::from_secs(60));
        let Ended::Exited { stdout, .. } = ended else { panic!("stopped") };
        assert_eq!(stdout.trim(), MEMORY_KIB.to_string());
    }
}
