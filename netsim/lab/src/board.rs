//! A board: the `hedgerow` program on a host, used only through its command line.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::{Host, Nat, until};

/// A host with a data folder. If `HEDGEROW_LAB_LOGS` names a folder, the board's log is kept there.
pub struct Board {
    /// The computer. The board has its name.
    pub host: Host,
    program: PathBuf,
    /// The `nsenter` that waits for the agent.
    parent: Option<Child>,
}

/// The result of `hedgerow ping`.
#[derive(Debug)]
pub struct Ping {
    /// Such as `punched` or `relay via hub`.
    pub path: String,
    /// One for each answer.
    pub round_trips: Vec<Duration>,
}

impl Ping {
    /// Whether the path has no relay.
    pub fn is_direct(&self) -> bool {
        matches!(self.path.as_str(), "lan" | "direct" | "punched")
    }
}

impl Board {
    /// Founds a mesh, and starts the board with these further options of `up`.
    pub fn found(program: &Path, host: Host, options: &[&str]) -> Result<Self> {
        Self::found_mesh("lab", program, host, options)
    }

    /// The same with this name for the mesh.
    pub fn found_mesh(mesh: &str, program: &Path, host: Host, options: &[&str]) -> Result<Self> {
        Self::start(program, host, &["init", mesh], options)
    }

    /// Starts a board on `host` with a ticket of this founder. It does not wait for the admission.
    pub fn invite(&self, host: Host, options: &[&str]) -> Result<Self> {
        let ticket = self.json(&["ticket", "new"])?;
        let ticket = ticket["ticket"].as_str().context("`ticket new` printed no ticket")?;
        Self::start(&self.program, host, &["join", ticket], options)
    }

    fn start(program: &Path, host: Host, first: &[&str], options: &[&str]) -> Result<Self> {
        let mut board = Self { host, program: program.to_owned(), parent: None };
        board.json(first)?;
        board.up(options)?;
        Ok(board)
    }

    /// Starts the agent and waits until it has an address. A public board also listens on TCP port 443, unless the
    /// options have `--listen`.
    pub fn up(&mut self, options: &[&str]) -> Result<()> {
        self.host.set_silent(false)?;
        let mut up = self.command(&["up", "--name", self.name()]);
        if self.host.site().nat() == Nat::Public && !options.contains(&"--listen") {
            up.args(PUBLIC_PORTS.map(|port| format!("--listen=/ip4/0.0.0.0/{port}")));
        }
        let log = File::options().create(true).append(true).open(self.host.folder().join("log"))?;
        self.parent = Some(up.args(options).stdout(Stdio::null()).stderr(log).spawn()?);
        let listens = || self.peer(self.name()).is_some_and(|me| me["addresses"][0].is_string());
        until("the board starts", START_MAX, listens).with_context(|| self.log()).map(drop)
    }

    /// The name in the mesh.
    pub fn name(&self) -> &str {
        self.host.name()
    }

    /// The data folder.
    pub fn home(&self) -> PathBuf {
        self.host.folder().join("home")
    }

    /// A `hedgerow` command on this board. It inherits no setting but `HEDGEROW_LOG`.
    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = self.host.command(&self.program);
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("HEDGEROW_") && name != "HEDGEROW_LOG" {
                command.env_remove(name);
            }
        }
        command.arg("--home").arg(self.home()).args(args).stdin(Stdio::null());
        command
    }

    /// Runs a command with `-o json`. An exit code other than 0 is an error.
    pub fn json(&self, args: &[&str]) -> Result<Value> {
        let output = self.command(args).args(["-o", "json"]).output()?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(
            output.status.success(),
            "{} on {}: {}",
            args.join(" "),
            self.name(),
            stderr.trim()
        );
        Ok(serde_json::from_slice(&output.stdout)?)
    }

    /// The row of `hedgerow nodes` for a board.
    pub fn peer(&self, name: &str) -> Option<Value> {
        self.json(&["nodes"]).ok()?.as_array()?.iter().find(|row| row["name"] == name).cloned()
    }

    /// Whether this board sees exactly `boards` boards up, itself included.
    pub fn sees_up(&self, boards: usize) -> bool {
        self.json(&["status"]).is_ok_and(|status| status["up"] == boards)
    }

    /// Measures the path to another board. It is an error if no answer comes.
    pub fn ping(&self, name: &str, count: u32) -> Result<Ping> {
        let answer =
            self.json(&["ping", name, "--interval=100ms", "--count", &count.to_string()])?;
        let times = answer["rtt_us"].as_array().into_iter().flatten().filter_map(Value::as_u64);
        let round_trips: Vec<_> = times.map(Duration::from_micros).collect();
        ensure!(!round_trips.is_empty(), "{name} does not answer: {answer}");
        Ok(Ping { path: answer["path"].as_str().unwrap_or_default().to_owned(), round_trips })
    }

    /// Everything that the agent has logged.
    pub fn log(&self) -> String {
        fs::read_to_string(self.host.folder().join("log")).unwrap_or_default()
    }

    /// Kills the agent and its services. As after a power cut, no peer gets a last packet.
    pub fn power_off(&mut self) -> Result<()> {
        self.host.set_silent(true)?;
        self.host.kill_all()?;
        self.parent.take().map(|mut parent| parent.wait()).transpose()?;
        Ok(())
    }

    /// Stops the agent and the host's packets for a while.
    pub fn sleep(&self, time: Duration) -> Result<()> {
        let (parent, agent) = self.processes()?;
        self.host.set_silent(true)?;
        kill_process(agent, Signal::STOP)?;
        std::thread::sleep(time);
        let woken = self.host.set_silent(false);
        // `nsenter` has stopped together with its child.
        kill_process(agent, Signal::CONT).and(kill_process(parent, Signal::CONT))?;
        woken
    }

    /// A size from `/proc/PID/status` of the agent, such as `VmRSS`, in KiB.
    pub fn memory_kib(&self, field: &str) -> Result<u64> {
        let status =
            fs::read_to_string(format!("/proc/{}/status", self.processes()?.1.as_raw_pid()))?;
        let size =
            status.lines().find_map(|line| line.strip_prefix(field)?.split_whitespace().nth(1));
        Ok(size.with_context(|| format!("the agent has no {field}"))?.parse()?)
    }

    /// `nsenter` and the agent.
    fn processes(&self) -> Result<(Pid, Pid)> {
        let parent = self.parent.as_ref().context("the board is off")?;
        let line = format!("\nPPid:\t{}\n", parent.id());
        let agent = fs::read_dir("/proc")?.flatten().find_map(|entry| {
            let id = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
            fs::read_to_string(entry.path().join("status")).ok()?.contains(&line).then_some(id)
        });
        Ok((Pid::from_child(parent), agent.context("the agent has ended")?))
    }
}

impl Drop for Board {
    fn drop(&mut self) {
        if let Some(mut parent) = self.parent.take()
            && self.host.kill_all().is_ok()
        {
            let _ = parent.wait();
        }
        let lab = self.host.folder().parent().and_then(Path::file_name);
        if let Some((logs, lab)) = std::env::var_os("HEDGEROW_LAB_LOGS").zip(lab) {
            let logs = Path::new(&logs).join(lab);
            let kept = fs::create_dir_all(&logs)
                .and_then(|()| fs::write(logs.join(self.name()), self.log()));
            kept.unwrap_or_else(|error| eprintln!("cannot write to {}: {error}", logs.display()));
        }
    }
}

const PUBLIC_PORTS: [&str; 3] = ["udp/4711/quic-v1", "tcp/4711", "tcp/443"];
const START_MAX: Duration = Duration::from_secs(60);
