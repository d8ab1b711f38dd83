//! Commands that run to completion, and processes that run in the background of a test.

use std::ffi::OsStr;
use std::io::Write as _;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;
use std::{fs, thread};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::TIMEOUT;

/// The result of a command.
#[derive(Debug)]
pub struct Outcome {
    /// The exit code. None if a signal ended the command.
    pub code: Option<i32>,
    /// Standard output.
    pub out: String,
    /// Standard error.
    pub err: String,
}

impl Outcome {
    /// Checks that the command succeeded, and parses its output.
    pub fn json(&self) -> Value {
        assert_eq!(self.code, Some(0), "{self:?}");
        serde_json::from_str(&self.out).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    /// Checks that the command succeeded.
    #[track_caller]
    pub fn success(self) -> Self {
        assert_eq!(self.code, Some(0), "{self:?}");
        self
    }

    /// The output without its line breaks.
    pub fn prose(&self) -> String {
        self.out.split_whitespace().collect::<Vec<_>>().join(" ")
    }

    /// Checks that the command failed with this exit code and, on standard error, with this code as JSON.
    /// Returns the message.
    pub fn failure(&self, exit: i32, code: &str) -> String {
        assert_eq!(self.code, Some(exit), "{self:?}");
        // The error is the last line. A daemon may have logged other lines before it.
        let last = self.err.trim().lines().last().unwrap_or_default();
        let problem: Value = serde_json::from_str(last).unwrap();
        assert_eq!((&problem["code"], &problem["exit"]), (&code.into(), &exit.into()), "{self:?}");
        problem["message"].as_str().unwrap().to_owned()
    }
}

/// A process that is killed when this value is dropped.
pub struct Running(pub Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A command that inherits no Hedgerow settings from the environment of the test. `HEDGEROW_IN_PLACE` stays, so that
/// all tests can run with either kind of state.
pub fn without_settings(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.env_remove("COLUMNS");
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("HEDGEROW_") && name != "HEDGEROW_IN_PLACE" {
            command.env_remove(name);
        }
    }
    command
}

/// Runs a command to its end, within [`TIMEOUT`].
pub fn finish(command: Command, input: &str) -> Outcome {
    finish_within(command, input, TIMEOUT)
}

/// Runs a command to its end, within the given time.
pub fn finish_within(mut command: Command, input: &str, timeout: Duration) -> Outcome {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let pid = Pid::from_child(&child);
    // A command that does not read its input may have ended already.
    let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || sender.send(child.wait_with_output()));
    let Ok(output) = receiver.recv_timeout(timeout) else {
        kill_process(pid, Signal::KILL).unwrap();
        panic!("not within {timeout:?}: {command:?}");
    };
    let output = output.unwrap();
    Outcome {
        code: output.status.code(),
        out: String::from_utf8(output.stdout).unwrap(),
        err: String::from_utf8(output.stderr).unwrap(),
    }
}

/// Runs a command that must succeed, and returns its output.
#[track_caller]
pub(crate) fn run(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// The ids of all processes of this computer.
pub fn process_ids() -> impl Iterator<Item = u32> {
    let entries = fs::read_dir("/proc").unwrap().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// The running processes that `parent` has started.
pub fn children(parent: u32) -> Vec<u32> {
    let ids = process_ids();
    ids.filter(|id| {
        // `id (name) state parent …`. The name may contain anything, even a bracket.
        let stat = fs::read_to_string(format!("/proc/{id}/stat")).unwrap_or_default();
        let rest = stat.rsplit_once(") ").map_or("", |(_, rest)| rest);
        let mut fields = rest.split(' ');
        fields.next() != Some("Z") && fields.next() == Some(parent.to_string().as_str())
    })
    .collect()
}

/// Whether this process exists and is not a zombie.
pub fn is_alive(id: u32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{id}/stat")).unwrap_or_default();
    stat.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with('Z'))
}
