//! Makes a new process a part of a running service, for `exec` and `cp`.
//!
//! ```text
//! agent ──▶ shim-enter DIR SHIM ──▶ shim-join CGROUP ──▶ shim-inside
//!           enters the namespaces   enters the cgroup    does the work
//! ```
//!
//! A process that enters a PID namespace is not in it; only its children are. The first two processes exit at once, so
//! the init of the service adopts the third one. That process is then a descendant of the shim, like any other process
//! of the service: it is frozen while the state is copied, it dies when the lease ends, and the agent's sockets reject
//! it. All three processes share their input and output.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::{fs, io};

use rustix::process::{Pid, setsid};

use super::file_server::{report_sync_calls, socket_for_sync};
use super::init::SELF;
use super::instance::{Extras, Files, Instance, InstanceError};
use super::owner::Owner;
use super::{cgroup, check, tree, view};

/// The subcommand by which the first process is started.
pub const ENTERS: &str = "shim-enter";
/// The subcommand by which the second process is started.
pub(crate) const JOINS: &str = "shim-join";
/// The subcommand by which the third process is started. The agent's executable implements it.
pub const INSIDE: &str = "shim-inside";

/// How the program of a running service was started.
#[derive(Debug)]
pub struct Setting {
    /// The working directory.
    pub folder: PathBuf,
    /// Its environment.
    pub env: BTreeMap<String, String>,
    /// The user, if the service file names one.
    pub owner: Option<Owner>,
    /// Whether it is the supervisor of containers.
    pub has_containers: bool,
}

impl Setting {
    /// Reads the settings of a running service. `other` overrides the user of the service.
    ///
    /// # Errors
    /// The service does not run.
    pub fn of(files: &Files, other: Option<Owner>) -> Result<Self, InstanceError> {
        let (instance, owner) = (Instance::load(files)?, other.or(Extras::load(files)?.owner));
        let env = instance.environment_of(files, owner.as_ref());
        let has_containers = view::runs_containers(&instance.command);
        Ok(Self { folder: instance.folder, env, owner, has_containers })
    }
}

/// `shim-enter DIR SHIM`. `SHIM` is the process id of the shim that has its files in `DIR`.
pub(super) fn enter_main(dir: &Path, shim: &str) -> ExitCode {
    report(enter(dir, shim))
}

/// `shim-join [CGROUP]`.
pub(super) fn join_main(group: Option<&Path>) -> ExitCode {
    report(join(group))
}

fn report(result: Result<(), Box<dyn Error>>) -> ExitCode {
    result.inspect_err(|why| eprintln!("{why}")).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

fn enter(dir: &Path, shim: &str) -> Result<(), Box<dyn Error>> {
    // The exit of the service is confirmed only when this process has reaped its child. So a signal that pauses the agent's
    // group must not reach it, and it stays outside of the cgroup, which may be frozen.
    let _ = setsid();
    let init = init_of(Pid::from_raw(shim.parse()?).ok_or("no shim")?)?;
    let files = Files::find(dir)?;
    // If this board refuses the filter, the log of the service says so.
    let _ = report_sync_calls(socket_for_sync(&Extras::load(&files)?).as_deref());
    let group = fs::read_to_string(files.cgroup()).ok().map(PathBuf::from);
    let group = group.filter(|it| it.exists()).map(cgroup::with_processes);
    let namespace = |of: &str| fs::read_link(format!("/proc/{of}/ns/pid"));
    if namespace(&init.to_string())? == namespace("self")? {
        return Err("the service has no PID namespace on this board, so a further program would \
                    outlive its lease: allow namespaces"
            .into());
    }
    check::enter(init)
        .map_err(|why| format!("cannot enter the namespaces of the service: {why}"))?;
    Command::new(SELF).arg(JOINS).args(group).status()?;
    Ok(())
}

/// The init of a service. The init has a child only after it has set up the service's mounts.
fn init_of(shim: Pid) -> Result<Pid, Box<dyn Error>> {
    let name = |id: Pid| fs::read_to_string(format!("/proc/{id}/comm")).unwrap_or_default();
    let mut all = tree::below(shim)?.into_iter().map(|it| it.pid);
    let init = all.find(|it| name(*it).trim_end() == "hedgerow-init");
    let is_ready = |init: &Pid| tree::below(*init).is_ok_and(|all| !all.is_empty());
    Ok(init.filter(is_ready).ok_or("the service is being started or stopped: try again")?)
}

fn join(group: Option<&Path>) -> Result<(), Box<dyn Error>> {
    let to_error = |why: io::Error| format!("cannot enter the cgroup of the service: {why}");
    group.map_or(Ok(()), |it| fs::write(it.join("cgroup.procs"), "0")).map_err(to_error)?;
    Command::new(SELF).arg(INSIDE).spawn()?;
    Ok(())
}
