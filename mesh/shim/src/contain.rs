//! How the processes of a service are held together: namespaces, where the board allows them.
//!
//! Root makes a PID namespace. Other users also make a user namespace, which has only their own user and
//! group, with the same numbers. Neither may be allowed, because of an old kernel, a container's seccomp
//! filter or a distribution's policy. Then the shim becomes the reaper of its descendants, and kills them by
//! walking `/proc`. [`Containment`] reports which of these works.
//!
//! A policy may also allow a user namespace and then forbid to use it, as AppArmor does on Ubuntu. A process
//! cannot leave a namespace again, so another process tries everything first.
//!
//! In its mount namespace, a service has a `/proc` of its own, and its [`View`] of the data folder. It has no
//! capability to undo that, unless the agent is root: then the service is root too. Services may need what root
//! can do, so no capability is taken from them.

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
        // It has one user only.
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
pub(crate) struct Own {
    /// `/proc` shows the namespace's own processes.
    pub(crate) proc: bool,
    /// Whether the [`View`] is in force, if there is to be one.
    pub(crate) view: Option<bool>,
}

impl Own {
    /// Gives the caller, the init of a PID namespace, its own `/proc` and this view.
    ///
    /// This needs a mount namespace. It follows the host's mounts, so that a USB stick that is plugged in
    /// later can be seen. Afterwards the capability to mount is given up.
    pub(crate) fn take(view: Option<&View>) -> io::Result<Self> {
        let mut own = Self::none(view);
        let mut shared = None;
        let unshared = unshare(UnshareFlags::NEWNS).and_then(|()| {
            shared = view.map(View::copy_shared);
            Ok(mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?)
        });
        // Without that, each mount would be one on the whole board.
        if unshared.is_ok() {
            let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
            own.proc = mount("proc", "/proc", "proc", flags, None).is_ok();
            own.view = view.map(|view| {
                // This goes to the log of the service.
                let output =
                    |error: &_| eprintln!("hedgerow: cannot hide the data folder: {error}");
                view.apply().inspect_err(output).is_ok()
            });
            shared.into_iter().flatten().for_each(Shared::put);
        }
        // Root has none. In a user namespace, a service could undo the view with it.
        clear_ambient_capability_set().or_else(|error| match getuid().is_root() {
            true => Ok(()),
            false => Err(error),
        })?;
        Ok(own)
    }

    /// Without a PID namespace the init gets no isolation.
    pub(crate) fn none(view: Option<&View>) -> Self {
        Self { proc: false, view: view.map(|_| false) }
    }
}

impl Containment {
    /// Records what the init got.
    pub(crate) fn add(&mut self, own: Own) {
        self.own_proc = own.proc;
        // Through the board's `/proc`, root could reach the folders that other processes see. A user namespace
        // prevents that.
        self.data_hidden = own.view.map(|view| view && (own.proc || self.user_namespace));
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
    let mut trial = Command::new(SELF);
    trial.args(["shim", "--try"]).stdin(Stdio::null()).stdout(Stdio::null());
    trial.status().is_ok_and(|status| status.success())
}

/// What an init gets in the namespaces of this process.
fn try_init() -> io::Result<Own> {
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

/// Lets the init keep, over `exec`, the capability (in this namespace only) to mount its `/proc`.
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
