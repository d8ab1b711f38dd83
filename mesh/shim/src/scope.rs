//! Systemd scopes: groups of processes outside of the agent's unit, one for each shim.
//!
//! If the agent's unit stops or restarts, systemd leaves the scopes alone. In a scope, limits can be enforced (see
//! [`super::cgroup`]). `systemd-run` asks systemd for the scope, and then execs the given command.
//!
//! Systemd may be busy or broken, so the timeout is short, and a shim that got no scope starts without one. Two shims
//! for one service must never start. So in the scope, a shell first blocks on its standard input, the *gate*. The agent
//! either writes a line to let the shell continue, or closes the input so that the shell exits.

use std::ffi::OsStr;
use std::io::{self, Read, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use hedgerow_sys::clock;
use rustix::event::PollFlags;
use rustix::process::getuid;

use super::cgroup::{self, PREFIX};
use super::client::{after, ready_before};

/// Exists if systemd runs this board.
pub(crate) const SYSTEMD: &str = "/run/systemd/system";

/// Makes the scopes.
#[derive(Debug, Default)]
pub(crate) struct Scopes {
    /// Until when (lease clock) systemd is not asked, because it made no scope.
    paused_until: AtomicU64,
}

impl Scopes {
    /// Starts a program in a new scope, with pipes for its output. `None` if no scope is available now.
    ///
    /// `name` becomes a part of the scope's name and description.
    pub(crate) fn spawn(&self, name: &str, program: &Path, args: &[&OsStr]) -> Option<Child> {
        if clock::now_ns() < self.paused_until.load(Ordering::Relaxed) {
            return None;
        }
        let mut command = systemd_run(name)?;
        command.args(GATE).arg(program).args(args);
        let child = through_gate(command, WAIT).ok();
        if child.is_none() {
            self.paused_until.store(after(PAUSE), Ordering::Relaxed);
        }
        child
    }
}

/// The command that runs another one in a scope, if systemd can make one for this user.
fn systemd_run(name: &str) -> Option<Command> {
    if !Path::new(SYSTEMD).exists() {
        return None;
    }
    let group = cgroup::own().unwrap_or_default();
    let manager = if getuid().is_root() {
        "--system"
    } else if group.to_string_lossy().contains("/user@") {
        // A user's systemd instance ends with all its scopes when that user logs out. So only an agent that runs under
        // this instance itself may use it.
        "--user"
    } else {
        return None;
    };
    let mut command = Command::new("systemd-run");
    command.args([manager, "--scope", "--quiet", "--collect", "--slice=hedgerow.slice"]);
    command.arg(format!("--unit={}", unit(name)));
    command.args([&format!("--description=Hedgerow: {name}"), "--property=Delegate=yes"]);
    if let Some(unit) =
        group.file_name().and_then(OsStr::to_str).filter(|it| it.ends_with(".service"))
    {
        // When the board shuts down, the agent stops first. Otherwise it would start the services again.
        command.arg(format!("--property=Before={unit}"));
    }
    command.arg("--");
    Some(command)
}

/// A unique name for each scope, because an old scope keeps its name while its processes do not die.
fn unit(name: &str) -> String {
    format!("{PREFIX}{name}-{:x}{SCOPE}", clock::now_ns())
}

/// Whether systemd has made this group for one shim.
pub(crate) fn is_scope(group: &Path) -> bool {
    let name = group.file_name().and_then(OsStr::to_str);
    name.is_some_and(|name| name.starts_with(PREFIX) && name.ends_with(SCOPE))
}

/// Starts a command that waits at the [`GATE`], and opens the gate. After an error, the gate stays closed.
fn through_gate(mut command: Command, wait: Duration) -> io::Result<Child> {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn()?;
    let opened = open_gate(&mut child, wait);
    if opened.is_err() {
        let _ = child.kill();
        child.wait()?;
    }
    opened.map(|()| child)
}

fn open_gate(child: &mut Child, wait: Duration) -> io::Result<()> {
    let (Some(mut gate), Some(out)) = (child.stdin.take(), &mut child.stdout) else {
        return Err(io::ErrorKind::BrokenPipe.into());
    };
    if !ready_before(out, PollFlags::IN, after(wait))? {
        return Err(io::Error::other(format!("no answer within {wait:?}")));
    }
    if out.read(&mut [0])? == 0 {
        return Err(io::Error::other("it refused"));
    }
    gate.write_all(b"\n")
}

/// Prints a line to show that it runs, waits for a line, and execs the program that follows.
const GATE: [&str; 4] = ["/bin/sh", "-c", "echo && read -r line && exec \"$@\"", "hedgerow"];
const SCOPE: &str = ".scope";
/// How long systemd may take to make a scope. Meanwhile, the service does not run.
const WAIT: Duration = Duration::from_secs(3);
/// For how long systemd is not asked again after it made no scope.
const PAUSE: Duration = Duration::from_secs(600);

#[cfg(test)]
mod tests {
    use hedgerow_testkit::{TIMEOUT, temp_dir, until};

    use super::*;

    fn script(text: &str) -> Command {
        let mut command = Command::new("/bin/sh");
        // `"$@"` is the gate with its program, as `systemd-run` gets it.
        command.args(["-c", text, "systemd-run"]).args(GATE).args(["echo", "it runs"]);
        command
    }

    #[test]
    fn a_program_starts_behind_the_gate_with_its_arguments() {
        let child = through_gate(script("exec \"$@\""), Duration::from_secs(20)).unwrap();
        let output = child.wait_with_output().unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout), "it runs\n");
    }

    #[test]
    fn a_systemd_that_fails_is_an_error() {
        through_gate(script("exit 1"), TIMEOUT).unwrap_err();
    }

    #[test]
    fn a_systemd_that_hangs_times_out_and_cannot_start_the_program_later() {
        let folder = temp_dir();
        let exists = |name: &str| folder.path().join(name).exists();
        // The subshell is not a child of the test, so it survives the timeout and keeps the pipes open.
        let hangs = r#"(
            for _ in $(seq 600); do [ -e resume ] || sleep 0.1; done
            "$@"
            touch finished
        ) & wait"#;
        let mut late = Command::new("/bin/sh");
        late.args(["-c", hangs, "systemd-run"]).current_dir(&folder);
        late.args(GATE).args(["touch", "started"]);
        through_gate(late, Duration::from_secs(2)).unwrap_err();
        assert!(!exists("finished"), "the timeout has waited for the subshell");
        std::fs::write(folder.path().join("resume"), "").unwrap();
        until("the subshell has finished", || exists("finished"));
        assert!(!exists("started"));
    }

    #[test]
    fn a_scope_is_known_by_its_name() {
        let scope = format!("/sys/fs/cgroup/hedgerow.slice/{}", unit("notes.0"));
        assert!(is_scope(Path::new(&scope)), "{scope}");
        assert!(!is_scope(Path::new("/sys/fs/cgroup/system.slice/hedgerow.service")));
    }
}
