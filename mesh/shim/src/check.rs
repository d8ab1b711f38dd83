//! Runs the health command of a service once, as a part of that service: with its user, environment, folder and namespaces.
//! So the command sees no more of the board than the service does, and dies with the service.
//!
//! The check is a separate process, because only a single-threaded process can enter namespaces. It kills the command
//! when standard input is closed, which means that the agent has stopped waiting or is dead.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, ExitCode, ExitStatus, Stdio};
use std::time::Duration;

use hedgerow_core::service::health::Check;
use hedgerow_sys::clock;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::retry_on_intr;
use rustix::process::{Pid, PidfdFlags, Signal, kill_process_group, pidfd_open, setsid};
use rustix::thread::move_into_link_name_space;

use super::client::{after, ready_before};
use super::instance::{Extras, Files, Instance};
use super::lease::LeaseFile;
use super::tree;

/// `shim --dir FOLDER --check SHIM`: prints why the check has failed. `SHIM` is the process id of the shim.
pub(super) fn main(dir: &Path, shim: &str) -> ExitCode {
    match check(dir, shim) {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            println!("{why}");
            ExitCode::FAILURE
        }
    }
}

fn check(dir: &Path, shim: &str) -> Result<(), Box<dyn std::error::Error>> {
    // The exit of the service is confirmed only when this process has reaped the command. So a signal that pauses the
    // agent's group must not reach this process.
    let _ = setsid();
    crate::memory::raise_oom_score();
    let files = Files::find(dir)?;
    let (instance, Extras { owner, health, pauses, .. }) =
        (Instance::load(&files)?, Extras::load(&files)?);
    let Check::Command(args) = health.check else { return Ok(()) };
    // The arguments are not shown: they may have a password.
    let program = args.first().ok_or("the command is empty")?;
    let check = Instance { command: args.iter().map(ToString::to_string).collect(), ..instance };
    let environment = check.environment_of(&files, owner.as_ref());
    let argv = check.argv(&environment)?;
    let lease = pauses.then(|| LeaseFile::open(&files.lease())).transpose()?;
    let shim = Pid::from_raw(shim.parse()?).ok_or("no shim")?;
    let init = tree::below(shim)?.first().ok_or("the service does not run")?.pid;
    enter(init).map_err(|error| format!("cannot enter the namespaces of the service: {error}"))?;
    owner.map_or(Ok(()), |owner| owner.assume(false))?;
    std::env::set_current_dir(&check.folder)?;
    let mut command = Command::new(&argv[0]);
    command.args(&argv[1..]).env_clear().envs(&environment).process_group(0);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let program = hedgerow_sys::text::without_arguments(program);
    match run(&mut command, lease.as_ref()) {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(format!("`{program}` failed ({status})").into()),
        Err(error) => Err(format!("cannot run `{program}`: {error}").into()),
    }
}

/// Enters the namespaces of a service.
pub(super) fn enter(init: Pid) -> io::Result<()> {
    let mut namespaces = Vec::new();
    // The user namespace comes first: it gives the right to enter the others.
    for kind in ["user", "pid", "mnt"] {
        let path = format!("/proc/{init}/ns/{kind}");
        if fs::read_link(&path).ok() != fs::read_link(format!("/proc/self/ns/{kind}")).ok() {
            namespaces.push(File::open(path)?);
        }
    }
    Ok(namespaces
        .iter()
        .try_for_each(|namespace| move_into_link_name_space(namespace.as_fd(), None))?)
}

/// Runs the command. It is not in the cgroup of the service, so a pause does not freeze it. Instead it is killed at the end
/// of the `lease`, and run again after the pause.
fn run(command: &mut Command, lease: Option<&LeaseFile>) -> io::Result<ExitStatus> {
    let left = || {
        let until = lease?.read().map_or(0, |it| it.valid_until_ns);
        Some(Duration::from_nanos(until.saturating_sub(clock::now_ns())))
    };
    loop {
        if left() != Some(Duration::ZERO) {
            if let Some(status) = wait(command.spawn()?, left)? {
                return Ok(status);
            }
        } else if ready_before(&io::stdin(), PollFlags::IN, after(LEASE_POLL_INTERVAL))? {
            return Err(io::Error::other("the service is paused"));
        }
    }
}

/// Waits for the command, for the end of standard input, or until no time is `left`. Then kills the process group of the
/// command. None: the time is over.
fn wait(mut child: Child, left: impl Fn() -> Option<Duration>) -> io::Result<Option<ExitStatus>> {
    let (id, agent) = (Pid::from_child(&child), io::stdin());
    let ended = pidfd_open(id, PidfdFlags::empty())?;
    let mut fds = [PollFd::new(&ended, PollFlags::IN), PollFd::new(&agent, PollFlags::IN)];
    let mut is_done = false;
    while !is_done && left() != Some(Duration::ZERO) {
        let timeout = left().and_then(|it| Timespec::try_from(it.min(LEASE_POLL_INTERVAL)).ok());
        is_done = retry_on_intr(|| poll(&mut fds, timeout.as_ref()))? > 0;
    }
    let _ = kill_process_group(id, Signal::KILL);
    child.wait().map(|status| is_done.then_some(status))
}

/// The lease file signals no change, and the timeout of `poll` does not count a suspend.
const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(100);
