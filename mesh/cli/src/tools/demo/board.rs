//! One board of the demo: a data folder and, while it runs, a `hedgerow up` process.
//!
//! The process has its own process group, so that Ctrl-C reaches only the demo. The kernel kills the process
//! when the demo dies.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::net::Ipv4Addr;
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::OnceLock;
use std::time::Duration;

use hedgerow::control::schema::{Problem, Status};
use hedgerow_core::base::id::NodeId;
use rustix::process::{Pid, Signal};
use serde::de::DeserializeOwned;
use tokio::io::AsyncWriteExt as _;
use tokio::time::timeout;

use super::processes;
use crate::base::client::Client;
use crate::base::exit::{Failure, Outcome};
use crate::base::text;

/// How many lines of a board's log are shown if it ends unexpectedly.
const LOG_LINES_SHOWN: usize = 5;
/// A board that does not answer within this time is asked again in the next round.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// One board.
#[derive(Debug)]
pub(super) struct Board {
    /// Its name.
    pub(super) name: String,
    /// Its id, once it has been prepared.
    pub(super) id: Option<NodeId>,
    /// Its data folder.
    pub(super) home: PathBuf,
    /// Its address on this computer.
    pub(super) host: Ipv4Addr,
    /// With this TCP port, the boards find each other even after all of them were off. They use no QUIC then, so that a client
    /// notices at once that its gateway is dead. None: each start gets new ports.
    pub(super) fixed_port: Option<u16>,
    /// A label `key=value`.
    pub(super) label: Option<&'static str>,
    preset: &'static str,
    /// The folder for recordings, if the board is recorded, and the number of its starts.
    recordings: Option<PathBuf>,
    starts: u32,
    process: Option<Child>,
}

impl Board {
    /// A board that does not run yet, with its data folder in `testbed`.
    pub(super) fn new(testbed: &Path, name: String, host: Ipv4Addr, preset: &'static str) -> Self {
        let home = testbed.join(&name);
        Self {
            home,
            host,
            name,
            id: None,
            fixed_port: None,
            label: None,
            preset,
            recordings: None,
            starts: 0,
            process: None,
        }
    }

    /// Records every later start of the board in that folder.
    pub(super) fn record(&mut self, folder: &Path) {
        self.recordings = Some(folder.to_owned());
    }

    /// Creates its data folder, with UPnP disabled.
    ///
    /// # Errors
    /// The folder cannot be written.
    pub(super) fn prepare(&self) -> Outcome {
        fs::DirBuilder::new()
            .mode(0o700)
            .create(&self.home)
            .and_then(|()| fs::write(self.home.join("hedgerow.toml"), "upnp = false\n"))
            .map_err(|error| self.failure(&format!("cannot create its folder: {error}")))
    }

    /// Runs one command of this program with this board's folder and reads its JSON.
    ///
    /// # Errors
    /// The command fails. The failure has its message.
    pub(super) async fn command<T: DeserializeOwned>(
        &self,
        words: &[&str],
        input: &str,
    ) -> Outcome<T> {
        let result = self.command_with_code(words, input).await;
        result.map_err(|failure| Failure::failed(failure.message))
    }

    /// As [`Board::command`], but a failure also has the code of the command. The demo's own code is always `failed`.
    pub(super) async fn command_with_code<T: DeserializeOwned>(
        &self,
        words: &[&str],
        input: &str,
    ) -> Outcome<T> {
        let fault = |error: io::Error| Failure::failed(format!("hedgerow {}: {error}", words[0]));
        let mut command = tokio::process::Command::from(self.program()?);
        command.args(words).args(["-o", "json"]).kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().map_err(fault)?;
        if let Some(mut stdin) = child.stdin.take() {
            stdin.write_all(input.as_bytes()).await.map_err(fault)?;
        }
        let output = child.wait_with_output().await.map_err(fault)?;
        if !output.status.success() {
            let printed = String::from_utf8_lossy(&output.stderr);
            // Warnings come before the problem.
            let problem = printed.lines().rev().find_map(|line| serde_json::from_str(line).ok());
            let printed = text::clean(printed.trim());
            let mut failure =
                self.failure(&format!("`hedgerow {}` failed: {printed}", words.join(" ")));
            if let Some(Problem { code, .. }) = problem {
                failure.code = code.into();
            }
            return Err(failure);
        }
        serde_json::from_slice(&output.stdout)
            .map_err(|error| self.failure(&format!("`hedgerow {}`: {error}", words.join(" "))))
    }

    /// Starts its daemon. Must be called on the main thread: the kernel ends the daemon together with
    /// the thread that started it.
    ///
    /// # Errors
    /// The process cannot be started.
    pub(super) fn start(&mut self) -> Outcome {
        let fault = |error: io::Error| self.failure(&format!("cannot start it: {error}"));
        let log = OpenOptions::new().create(true).append(true).open(self.log()).map_err(fault)?;
        let out: File = log.try_clone().map_err(fault)?;
        let quic = format!("/ip4/{}/udp/0/quic-v1", self.host);
        let tcp = format!("/ip4/{}/tcp/{}", self.host, self.fixed_port.unwrap_or(0));
        let mut command = self.program()?;
        command
            .args(["up", "--no-mdns", "--preset", self.preset, "--name", &self.name])
            .args(["--parent", &std::process::id().to_string()])
            .args(self.fixed_port.is_none().then_some(["--listen", &quic]).into_iter().flatten())
            .args(["--listen", &tcp])
            .args(self.label.iter().flat_map(|label| ["--label", label]))
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(out)
            .stderr(log);
        let start = self.starts + 1;
        if let Some(folder) = &self.recordings {
            let file = folder.join(format!("{}-{start}.recording", self.name));
            command.arg("--record").arg(file);
        }
        let process = command.spawn().map_err(fault)?;
        (self.process, self.starts) = (Some(process), start);
        Ok(())
    }

    /// The status of the board. None if it does not answer.
    pub(super) async fn status(&self) -> Option<Status> {
        timeout(ANSWER_TIMEOUT, self.client().get("/v1/status")).await.ok()?.ok()
    }

    /// A client for its API.
    pub(super) fn client(&self) -> Client {
        Client::new(self.home.clone(), String::new())
    }

    /// Whether its daemon was started and is not known to have ended.
    pub(super) fn runs(&self) -> bool {
        self.process.is_some()
    }

    /// The process of its agent.
    pub(super) fn agent(&self) -> Option<Pid> {
        self.process.as_ref().map(Pid::from_child)
    }

    /// The exit status, if its daemon has ended by itself.
    pub(super) fn ended(&mut self) -> Option<ExitStatus> {
        let status = self.process.as_mut()?.try_wait().ok().flatten()?;
        self.process = None;
        Some(status)
    }

    /// The ids of its agent, its shims and their services.
    pub(super) fn processes(&self) -> Vec<Pid> {
        self.agent().into_iter().chain(processes::with_services(&self.home)).collect()
    }

    /// Kills all processes of the board at once, as a power cut does. Returns their number.
    pub(super) fn cut_power(&mut self) -> usize {
        let all = self.processes();
        processes::signal(&all, Signal::KILL);
        self.kill();
        processes::end(&self.home);
        all.len()
    }

    /// Kills its agent and waits until it has exited. The services keep running.
    pub(super) fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            // An error means that the process has already ended.
            let _ = process.kill();
            let _ = process.wait();
        }
    }

    /// A failure of this board, with the end of its log.
    pub(super) fn failure(&self, what: &str) -> Failure {
        let log = fs::read_to_string(self.log()).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        let shown = lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join("\n");
        let tail = if shown.is_empty() { String::new() } else { format!("\nIts log:\n{shown}") };
        Failure::failed(format!("{}: {what}{tail}", self.name))
    }

    fn program(&self) -> Outcome<Command> {
        let mut command = Command::new(this_program()?);
        for (name, _) in std::env::vars_os() {
            // Settings for the user's own board must not reach these boards.
            if name.to_string_lossy().starts_with("HEDGEROW_") && name != "HEDGEROW_LOG" {
                command.env_remove(name);
            }
        }
        command.arg("--home").arg(&self.home);
        Ok(command)
    }

    fn log(&self) -> PathBuf {
        self.home.join("log")
    }
}

/// The file of this program.
///
/// # Errors
/// The operating system cannot provide the path.
pub(super) fn this_program() -> Outcome<PathBuf> {
    // After a build has replaced the file, the system returns a name that does not exist.
    static FIRST: OnceLock<io::Result<PathBuf>> = OnceLock::new();
    let found = FIRST.get_or_init(std::env::current_exe).as_ref().cloned();
    found.map_err(|error| Failure::failed(format!("cannot find the file of this program: {error}")))
}

impl Drop for Board {
    fn drop(&mut self) {
        self.kill();
    }
}
