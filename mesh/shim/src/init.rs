//! The two helpers between shim and service: `shim-init` and `shim-exec`.
//!
//! Each helper gets its commands on a socket at file descriptor 0, called its *gate*. That is the only descriptor that
//! a child can find in safe Rust.
//!
//! `shim-init` is pid 1 of the PID namespace. It dies with the shim, because of `PR_SET_PDEATHSIG`. If the shim died
//! before that was set, the end of file on the gate ends the init. The init adopts and reaps orphans, and reports how
//! the service ended.
//!
//! `shim-exec` becomes the service. It already has its process id, but is *held*: it blocks on its gate until the shim
//! has checked the deadline and releases it. Then it reads the clock once more, and execs.
//!
//! Without a namespace, `shim-init` does not die at once with the shim: it first kills all its descendants.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};
use std::thread;

use hedgerow_sys::clock;
use rustix::event::PollFlags;
use rustix::process::{
    Pid, Signal, WaitOptions, WaitStatus, getpid, getppid, set_child_subreaper,
    set_parent_process_death_signal, setpriority_process, wait,
};
use serde::{Deserialize, Serialize};

use super::client::ready_before;
use super::contain::Isolation;
use super::frames::{Frames, frame};
use super::owner::Owner;
use super::view::{View, runs_containers};
use super::{fork, memory, program, tree};

/// This executable, also after an update has replaced it on disk.
pub const SELF: &str = "/proc/self/exe";

/// A message from the shim to the init, and on to the process that becomes the service.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Gate {
    /// Create the process, with this view of the data folder, and hold it. The init is in its cgroup now.
    Prepare(Option<View>),
    /// Run, unless the lease clock has reached `run_until_ns`.
    Release(Release),
}

/// The service to exec.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Release {
    pub(crate) run_until_ns: u64,
    pub(crate) argv: Vec<String>,
    pub(crate) env: BTreeMap<String, String>,
    pub(crate) folder: PathBuf,
    pub(crate) nice: i32,
    /// The user to run as, if it may be another one.
    #[serde(default)]
    pub(crate) owner: Option<Owner>,
    /// Whether that user may bind ports below 1024.
    #[serde(default)]
    pub(crate) low_ports: bool,
    /// The data folder of the agent, if it is to be hidden.
    #[serde(default)]
    pub(crate) data: Option<PathBuf>,
    /// Whether the shim may pause the service.
    #[serde(default)]
    pub(crate) pauses: bool,
}

/// A message from the init or the held process to the shim.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Report {
    /// The process exists and is held.
    Held(Isolation),
    /// The service has been execed.
    Running,
    /// The release came too late, by this many nanoseconds. Nothing was executed.
    TooLate(u64),
    /// The service could not be execed.
    Failed(String),
    /// The service returned this code.
    Code(i32),
    /// The service died of this signal.
    Signal(i32),
}

/// `shim-init`. With `probing`, it only tests which isolation is available, and prints the result as JSON.
pub(crate) fn init_main(contained: bool, probing: bool) -> ExitCode {
    if probing {
        return match Isolation::set_up(Some(&View::for_probe())) {
            Ok(isolation) => {
                println!("{}", serde_json::json!(isolation));
                ExitCode::SUCCESS
            }
            Err(_) => ExitCode::FAILURE,
        };
    }
    match init(contained) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("hedgerow shim-init: {error}");
            ExitCode::FAILURE
        }
    }
}

/// `shim-exec`.
pub(crate) fn exec_main(contained: bool) -> ExitCode {
    // `exec` returns only after a failure.
    if let Err(error) = exec(contained) {
        eprintln!("hedgerow shim-exec: {error}");
    }
    ExitCode::from(EXIT_CANNOT_EXEC)
}

fn init(contained: bool) -> io::Result<()> {
    let _ = rustix::thread::set_name(c"hedgerow-init");
    // That of the shim has the name of the service, which the service's own `pgrep -f` must not find.
    let _ = fork::set_command_line("hedgerow-init");
    let mut shim = stdin_socket()?;
    let mut from_shim = Frames::new(GATE_BYTES_MAX);
    let Some(body) = receive(&mut shim, &mut from_shim)? else { return Ok(()) };
    let Ok(Gate::Prepare(view)) = serde_json::from_slice(&body) else {
        return Err(io::Error::other("the gate began with something else than a view"));
    };
    let mut isolation = Isolation::none(view.as_ref());
    if contained {
        isolation = Isolation::set_up(view.as_ref())?;
        // This comes after the last change of credentials, which would clear the signal. If the shim died earlier, the
        // gate is at its end of file.
        set_parent_process_death_signal(Some(Signal::KILL))?;
    } else {
        set_child_subreaper(Some(getpid()))?;
    }
    let (mut held, service) = spawn_held(contained)?;
    shim.write_all(&frame(&Report::Held(isolation)))?;
    // The shim died or refused. The held process sees the end of file, or dies with this process.
    let Some(release) = receive(&mut shim, &mut from_shim)? else { return Ok(()) };
    if let Ok(Gate::Release(Release { pauses: true, .. })) = serde_json::from_slice(&release) {
        let gate = shim.try_clone()?;
        thread::Builder::new().stack_size(WATCHDOG_STACK_BYTES).spawn(|| watch_freezes(gate))?;
    }
    send(&mut held, &release)?;
    let refusal = receive(&mut held, &mut Frames::new(GATE_BYTES_MAX))?;
    match refusal {
        Some(report) => return send(&mut shim, &report),
        // The gate closes on exec.
        None => shim.write_all(&frame(&Report::Running))?,
    }
    drop(held);
    if !contained {
        let watchdog = shim.try_clone()?;
        thread::Builder::new().stack_size(WATCHDOG_STACK_BYTES).spawn(|| watch_shim(watchdog))?;
    }
    let status = reap_until(service)?;
    // The shim may be gone already.
    let _ = shim.write_all(&frame(&report_of(status)));
    if !contained {
        kill_everything_below();
    }
    Ok(())
}

fn spawn_held(contained: bool) -> io::Result<(UnixStream, Pid)> {
    let (ours, theirs) = UnixStream::pair()?;
    let mut command = Command::new(SELF);
    command.arg("shim-exec").stdin(OwnedFd::from(theirs));
    if contained {
        command.arg("--contained");
    }
    let child = command.spawn()?;
    Ok((ours, Pid::from_child(&child)))
}

fn exec(contained: bool) -> io::Result<()> {
    let mut init = stdin_socket()?;
    if !contained {
        set_parent_process_death_signal(Some(Signal::KILL))?;
    }
    let Some(body) = receive(&mut init, &mut Frames::new(GATE_BYTES_MAX))? else { return Ok(()) };
    let Ok(Gate::Release(release)) = serde_json::from_slice(&body) else {
        return Err(io::Error::other("the gate opened with something else than a release"));
    };
    // All containers would die with their supervisor. It raises the score of each container.
    if !runs_containers(&release.argv) {
        memory::raise_oom_score();
    }
    let switched = release.owner.as_ref().map_or(Ok(()), |owner| {
        let parent = getppid();
        owner
            .assume(release.low_ports)
            .map_err(|error| format!("cannot become user `{}`: {error}", owner.name()))?;
        if !contained {
            // Changing the user has cleared the parent-death signal. The parent may have died meanwhile.
            let _ = set_parent_process_death_signal(Some(Signal::KILL));
            if getppid() != parent {
                return Err("the shim is gone".to_owned());
            }
        }
        Ok(())
    });
    let report = match switched {
        Ok(()) => become_service(&release),
        Err(why) => Report::Failed(why),
    };
    init.write_all(&frame(&report))
}

/// Becomes the service. Returns only if that failed.
fn become_service(release: &Release) -> Report {
    let Some((program, args)) = release.argv.split_first() else {
        return Report::Failed("the command is empty".to_owned());
    };
    if let Err(error) = std::env::set_current_dir(&release.folder) {
        let denied = release
            .owner
            .as_ref()
            .and_then(|owner| owner.check_access(&release.folder, release.data.as_deref()).err());
        let fallback = || format!("cannot enter {}: {error}", release.folder.display());
        return Report::Failed(denied.map_or_else(fallback, |denied| denied.to_string()));
    }
    let path = release.env.get("PATH").map(String::as_str);
    if let Err(fault) = program::check_interpreter(program, &release.folder, path) {
        return Report::Failed(fault.to_string());
    }
    // Its own session and process group: the group is what `Stop` signals.
    let _ = rustix::process::setsid();
    let _ = setpriority_process(None, release.nice);
    let mut command = Command::new(program);
    command.args(args).env_clear().envs(&release.env).stdin(Stdio::null());
    let now = clock::now_ns();
    if now >= release.run_until_ns {
        return Report::TooLate(now - release.run_until_ns);
    }
    let error = command.exec();
    // A relative program is looked up from a folder that operators rarely see, so the error names the folder.
    let searched = match program.contains('/') && !program.starts_with('/') {
        true => format!(" (looked up in {})", release.folder.display()),
        false => String::new(),
    };
    let program = hedgerow_sys::text::without_arguments(program);
    Report::Failed(format!("cannot run {program}{searched}: {error}"))
}

/// Waits for the service, and reaps all orphans meanwhile.
fn reap_until(service: Pid) -> io::Result<WaitStatus> {
    loop {
        match wait(WaitOptions::empty()) {
            Ok(Some((pid, status))) if pid == service => return Ok(status),
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

fn report_of(status: WaitStatus) -> Report {
    match (status.exit_status(), status.terminating_signal()) {
        (Some(code), _) => Report::Code(code),
        (None, Some(signal)) => Report::Signal(signal),
        (None, None) => Report::Failed(format!("ended with wait status {}", status.as_raw())),
    }
}

/// The watchdog thread of an uncontained init: when the shim is gone, it kills everything.
fn watch_shim(mut shim: UnixStream) {
    let mut byte = [0; 1];
    while !matches!(shim.read(&mut byte), Ok(0)) {}
    kill_everything_below();
    std::process::exit(0);
}

/// Ends the PID namespace if the shim gets stuck while it freezes the service. The shim sends a time limit before the
/// freeze, and 0 after it.
fn watch_freezes(mut shim: UnixStream) {
    let mut bytes = [0; 8];
    while shim.read_exact(&mut bytes).is_ok() {
        let limit = u64::from_le_bytes(bytes);
        if limit != 0 && !ready_before(&shim, PollFlags::IN, limit).unwrap_or(false) {
            std::process::exit(0);
        }
    }
}

fn kill_everything_below() {
    for _ in 0..KILL_ROUNDS_MAX {
        if tree::kill_below(getpid()).unwrap_or(0) == 0 {
            return;
        }
        thread::yield_now();
    }
}

/// File descriptor 0, which this process was given as a socket, closed on exec.
pub(crate) fn stdin_socket() -> io::Result<UnixStream> {
    Ok(UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?))
}

/// The next frame's body; `None` at the end of file.
pub(crate) fn receive(from: &mut UnixStream, frames: &mut Frames) -> io::Result<Option<Vec<u8>>> {
    loop {
        if let Some(body) = frames.pop().map_err(io::Error::other)? {
            return Ok(Some(body));
        }
        let mut bytes = [0; 4096];
        match from.read(&mut bytes) {
            Ok(0) => return Ok(None),
            Ok(count) => frames.push(&bytes[..count]),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            // A peer that died with unread bytes resets the connection. It is gone anyway.
            Err(error) if error.kind() == io::ErrorKind::ConnectionReset => return Ok(None),
            Err(error) => return Err(error),
        }
    }
}

/// Forwards the body of a frame unchanged.
fn send(to: &mut UnixStream, body: &[u8]) -> io::Result<()> {
    to.write_all(&hedgerow_sys::frame::encode(body))
}

/// Longest frame at a gate: command and environment, escaped as JSON.
pub(crate) const GATE_BYTES_MAX: usize = 512 * 1024;
/// The same code as shells use.
const EXIT_CANNOT_EXEC: u8 = 127;
const WATCHDOG_STACK_BYTES: usize = 64 * 1024;
/// A service that still forks after this many scans escapes. That can only happen without a PID namespace.
const KILL_ROUNDS_MAX: u32 = 1_000;
