//! Confines the processes of a service in namespaces, if the board allows them.
//!
//! Root creates a PID namespace. Other users also create a user namespace, which maps only their own user and group, to
//! the same ids. Both may be forbidden by an old kernel, a container's seccomp filter or a distribution's policy. Then
//! the shim becomes the subreaper of its descendants, and finds them in `/proc` to kill them. [`Containment`] reports
//! which of these methods works.
//!
//! A policy may also allow creating a user namespace and then forbid using it, as AppArmor does on Ubuntu. A process
//! cannot leave a namespace again, so a separate process tests everything first.
//!
//! In its mount namespace, a service has its own `/proc`, and a restricted [`View`] of the data folder. The service has
//! no capability to undo that, unless the agent is root: then the service is root too. Services may need root's
//! privileges, so no capability is taken from them.

use std::fs;
use std::io;
use std::process::{Command, ExitCode, Stdio};

use rustix::mount::{MountFlags, MountPropagationFlags, mount, mount_change};
use rustix::process::{getgid, getpid, getuid, set_child_subreaper};
use rustix::thread::{
    CapabilitySet, UnshareFlags, capabilities, clear_ambient_capability_set,
    configure_capability_in_ambient_set, set_capabilities, unshare_unsafe,
};
use serde::{Deserialize, Serialize};

use super::cgroup::Cgroup;
use super::init::SELF;
use super::instance::Limits;
use super::view::{Shared, View};
use super::wire::Containment;

/// Prepares this process, the shim, so that the next child it spawns begins a PID namespace.
///
/// Can be done once per process: the second child would be pid 2 of the same namespace. Fails only if the
/// process cannot work any more. `other_user`: the service may run as another user.
pub(crate) fn enter(isolate_pids: bool, other_user: bool) -> io::Result<Containment> {
    let mut containment = Containment::default();
    if isolate_pids && unshare(UnshareFlags::NEWPID).is_ok() {
        containment.pid_namespace = true;
    } else if isolate_pids && !(other_user && getuid().is_root()) && user_namespace_works() {
        // The user namespace maps only one user.
        make_user_namespace()?;
        containment.pid_namespace = true;
        containment.user_namespace = true;
    } else {
        set_child_subreaper(Some(getpid()))?;
    }
    Ok(containment)
}

/// The isolation that the init process could set up for itself and the service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Isolation {
    /// `/proc` shows the namespace's own processes.
    pub(crate) proc: bool,
    /// Whether the [`View`] is applied. None if no view was requested.
    pub(crate) view: Option<bool>,
}

impl Isolation {
    /// Gives the caller, the init of a PID namespace, its own `/proc` and this view.
    ///
    /// This needs a mount namespace. The host's mounts propagate into that namespace, so that a USB stick that is
    /// plugged in later is visible. Afterwards the capability to mount is dropped.
    pub(crate) fn set_up(view: Option<&View>) -> io::Result<Self> {
        let mut isolation = Self::none(view);
        let mut shared = None;
        let unshared = unshare(UnshareFlags::NEWNS).and_then(|()| {
            shared = view.map(View::copy_shared);
            Ok(mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?)
        });
        // Without a mount namespace, these mounts would affect the whole board.
        if unshared.is_ok() {
            let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
            isolation.proc = mount("proc", "/proc", "proc", flags, None).is_ok();
            isolation.view = view.map(|view| {
                // This goes to the log of the service.
                let log = |error: &_| eprintln!("hedgerow: cannot hide the data folder: {error}");
                view.apply().inspect_err(log).is_ok()
            });
            shared.into_iter().flatten().for_each(Shared::mount);
        }
        // Root has no ambient capabilities. In a user namespace, a service could use them to undo the view.
        clear_ambient_capability_set().or_else(|error| match getuid().is_root() {
            true => Ok(()),
            false => Err(error),
        })?;
        Ok(isolation)
    }

    /// Without a PID namespace the init gets no isolation.
    pub(crate) fn none(view: Option<&View>) -> Self {
        Self { proc: false, view: view.map(|_| false) }
    }
}

impl Containment {
    /// Records the isolation that the init has set up.
    pub(crate) fn add(&mut self, isolation: Isolation) {
        self.own_proc = isolation.proc;
        // Through the board's `/proc`, root could reach the folders that other processes see. A user namespace
        // prevents that.
        self.data_hidden =
            isolation.view.map(|view| view && (isolation.proc || self.user_namespace));
    }
}

/// `shim --probe`: prints what this board allows, as JSON on stdout. It is a separate process, because a
/// process cannot leave a namespace again.
pub(crate) fn probe_main() -> ExitCode {
    match probe() {
        Ok(containment) => {
            println!("{}", serde_json::json!(containment));
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("probe: {error}");
            ExitCode::FAILURE
        }
    }
}

fn probe() -> io::Result<Containment> {
    let limits = Limits { memory_bytes: Some(1 << 30), pids: Some(16) };
    let name = format!("probe-{}", getpid().as_raw_nonzero());
    let cgroup = Cgroup::create(&name, limits).ok();
    let mut containment = enter(true, false)?;
    if containment.pid_namespace {
        let tried = try_init();
        // If no child can be started, the namespace is of no use here.
        containment.pid_namespace = tried.is_ok();
        containment.add(tried.unwrap_or_default());
    }
    if let Some(cgroup) = cgroup {
        containment.cgroup = true;
        containment.memory_limited = cgroup.memory_limited;
        containment.pids_limited = cgroup.pids_limited;
        cgroup.remove();
    }
    Ok(containment)
}

/// `shim --try`: tries, in a process of its own, whether an init could work in a user namespace.
pub(crate) fn try_main() -> ExitCode {
    let works = make_user_namespace().and_then(|()| try_init());
    if works.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn user_namespace_works() -> bool {
    let mut command = Command::new(SELF);
    command.args(["shim", "--try"]).stdin(Stdio::null()).stdout(Stdio::null());
    command.status().is_ok_and(|status| status.success())
}

/// The isolation that an init can set up in the namespaces of this process.
fn try_init() -> io::Result<Isolation> {
    let mut init = Command::new(SELF);
    init.args(["shim-init", "--contained", "--probe"]).stdin(Stdio::null());
    Ok(serde_json::from_slice(&init.output()?.stdout)?)
}

/// After an error, this process may have no valid user.
fn make_user_namespace() -> io::Result<()> {
    let (uid, gid) = (getuid().as_raw(), getgid().as_raw());
    unshare(UnshareFlags::NEWUSER | UnshareFlags::NEWPID)?;
    fs::write("/proc/self/setgroups", "deny")?;
    fs::write("/proc/self/uid_map", format!("{uid} {uid} 1"))?;
    fs::write("/proc/self/gid_map", format!("{gid} {gid} 1"))?;
    let _ = inherit_sys_admin();
    Ok(())
}

/// Lets the init of a probe keep, over `exec`, the capability (in this namespace only) to mount its `/proc`.
fn inherit_sys_admin() -> io::Result<()> {
    let mut sets = capabilities(None)?;
    sets.inheritable |= CapabilitySet::SYS_ADMIN;
    set_capabilities(None, sets)?;
    configure_capability_in_ambient_set(CapabilitySet::SYS_ADMIN, true)?;
    Ok(())
}

/// Moves the calling thread into new namespaces.
pub fn unshare(flags: UnshareFlags) -> io::Result<()> {
    debug_assert!(!flags.contains(UnshareFlags::FILES));
    #[expect(unsafe_code, reason = "unsafe only because of FILES, which no caller here passes")]
    // SAFETY: the file descriptor table stays shared. It is the only thing that could dangle.
    unsafe {
        unshare_unsafe(flags)?;
    }
    Ok(())
}
