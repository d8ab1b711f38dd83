//! Runs `nft`, `iptables` and `firewall-cmd`, with limits.

use std::io::Read;
use std::process::{Command, Stdio};
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::Duration;

use hedgerow_core::words::plain::clean;
use hedgerow_sys::threads::SpawnThread as _;

use super::FirewallError;

/// `firewall-cmd` needs seconds on a small board.
const RUN_TIMEOUT: Duration = Duration::from_secs(30);
const OUTPUT_BYTES_MAX: u64 = 16 << 20;
const ERROR_BYTES_MAX: u64 = 4096;

/// Returns the output of a program that has succeeded.
pub(super) fn run(program: &'static str, words: &[&str]) -> Result<String, FirewallError> {
    let not_started = |source| FirewallError::Start { program, source };
    let mut command = Command::new(program);
    command.args(words).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(not_started)?;
    let (out, err, (done, ended)) = (child.stdout.take(), child.stderr.take(), sync_channel(1));
    let read = move || done.send((text(out, OUTPUT_BYTES_MAX), text(err, ERROR_BYTES_MAX)));
    // If the thread cannot start, the channel closes, which counts as a timeout below.
    let _ = thread::Builder::new().name("hedgerow-rules".to_owned()).spawn_boxed(read);
    let Ok((out, err)) = ended.recv_timeout(RUN_TIMEOUT) else {
        let _ = child.kill();
        let _ = child.wait();
        return Err(FirewallError::Timeout { program, within: RUN_TIMEOUT });
    };
    let status = child.wait().map_err(not_started)?;
    if status.success() {
        return Ok(out);
    }
    let stderr = err.lines().find(|line| !line.is_empty() && !line.starts_with('#'));
    let stderr = stderr.map_or_else(|| status.to_string(), clean);
    Err(FirewallError::Refused { program, stderr })
}

fn text(pipe: Option<impl Read>, bytes_max: u64) -> String {
    let mut bytes = Vec::new();
    if let Some(pipe) = pipe {
        // The exit status tells whether the output is complete.
        let _ = pipe.take(bytes_max).read_to_end(&mut bytes);
    }
    String::from_utf8_lossy(&bytes).into_owned()
}
