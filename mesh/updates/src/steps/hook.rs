//! Runs a command with a time limit.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process_group};

/// A command that writes more is killed.
const OUTPUT_BYTES_MAX: u64 = 16 << 20;
/// This many bytes from the end of the output go into the error message.
const TAIL_BYTES: u64 = 180;
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Runs a command, and kills it with its children after `limit` or when `cancelled` is set. Its output goes to the file `log`.
///
/// # Errors
/// How the command failed, with the end of its output.
pub fn run(
    command: &mut Command,
    log: &Path,
    limit: Duration,
    cancelled: &AtomicBool,
) -> Result<(), String> {
    // The output goes to a file. If the command starts a server, a pipe would stay open for as long as that server
    // runs.
    let log = super::remove(log)
        .and_then(|()| File::create_new(log))
        .map_err(|error| format!("cannot write its log: {error}"))?;
    let reason = match wait(command, &log, limit, cancelled) {
        Ok(status) if status.success() => return Ok(()),
        Ok(status) => status.to_string(),
        Err(error) => error.to_string(),
    };
    let mut tail = [0; TAIL_BYTES as usize];
    let read =
        log.metadata().and_then(|it| log.read_at(&mut tail, it.len().saturating_sub(TAIL_BYTES)));
    let tail = String::from_utf8_lossy(&tail[..read.unwrap_or(0)]);
    let words = Vec::from_iter(tail.split_whitespace());
    Err(if words.is_empty() { reason } else { format!("{} ({reason})", words.join(" ")) })
}

fn wait(
    command: &mut Command,
    log: &File,
    limit: Duration,
    cancelled: &AtomicBool,
) -> io::Result<ExitStatus> {
    let command = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log.try_clone()?);
    let (mut child, began) = (command.process_group(0).spawn()?, Instant::now());
    let why = loop {
        if let Some(status) = child.try_wait()? {
            return Ok(status);
        } else if began.elapsed() > limit || cancelled.load(Ordering::Relaxed) {
            break format!("killed after {:.1?}", began.elapsed());
        } else if log.metadata().is_ok_and(|it| it.len() > OUTPUT_BYTES_MAX) {
            break format!("killed after {} MiB of output", OUTPUT_BYTES_MAX >> 20);
        }
        std::thread::sleep(POLL_INTERVAL);
    };
    kill_process_group(Pid::from_child(&child), Signal::KILL)?;
    child.wait()?;
    Err(io::Error::other(why))
}
