//! How services run: the shim, which owns one running instance, and the runtimes that start it.
//!
//! **What.** A *shim* is one small process per running instance, as in containerd. It owns the service's process tree,
//! stdio, exit status and the **lease deadline**. The agent only sends `Extend{until}`. When these messages stop, the
//! shim kills the service on its own.
//!
//! **Why a separate process.** The agent may be updated, restarted, killed or stuck. Neither the service nor its
//! deadline may depend on the agent. And a service is only sure not to run twice if the process that enforces the
//! deadline does nothing else. So the shim has one thread, no async runtime, and no disk or peer that it must wait for.
//!
//! ```text
//! agent ── shim.sock ──▶ shim ── fd 0 ──▶ shim-init (pid 1 of a PID namespace) ──▶ the service
//!           Extend…       │ deadline, logs,        PDEATHSIG = KILL, reaps            control.sock
//!                         │ exit.json, lease file                                     lease file
//! ```
//!
//! **The deadline, exactly.** `until` is a reading of the lease clock ([`hedgerow_sys::clock::now_ns`]). *From `until`
//! on, no instruction of the service may run.* D is the kill bound of the instance: the time that a kill may take. The
//! shim begins to kill at `until - D`. By `until`, the kill is confirmed, or the shim reports
//! [`BoundBroken`](wire::Notice::BoundBroken). So the caller passes the end of its newest lease unchanged, and the
//! service runs only while now < `until - D`. This is checked when a start is requested, and again by the process that
//! is about to `exec` the service. On a board that was suspended or paused, the best possible guarantee is "dead within
//! D of resuming", because the service may be scheduled before the shim.
//!
//! **The pause.** If the agent allows it, the shim freezes the service at `until - D` instead, and a later `Extend`
//! continues it (`shim::pause`).
//!
//! **How all processes die.** The service lives in a PID namespace. When its init dies, the kernel kills the
//! rest, also daemonised grandchildren, and the init cannot be reaped before they are gone. So a reaped init
//! *is* the confirmation. The init dies with the shim (`PR_SET_PDEATHSIG`). If the namespace is not allowed,
//! the shim walks `/proc` instead, and [`wire::Containment`] says so. Then a service that daemonises outlives
//! a shim that is killed together with its init.
//!
//! **Files.** The deadline must not wait for a stalling SD card. So sockets, lock and lease file are on tmpfs
//! (`run_folder`), and a separate process writes the output and the exit status to the disk (`disk`). The file names
//! are in [`instance::Files`].
//!
//! **Out of scope.** The shim has no policy: the agent decides whether, where and with which state to restart. One shim is one
//! run: a restart is a new shim in the same folder. It checks no health and makes no checkpoints. It freezes the service, but
//! does not copy its files. The agent feeds the board's watchdog.

#![allow(rustdoc::private_intra_doc_links, reason = "an inner crate: its readers have the source")]

pub mod client;
pub mod handle;
pub mod instance;
pub mod lease;
pub mod logs;
pub mod process;
pub mod program;
pub mod run_folder;
pub mod wire;

pub mod address;
pub mod cgroup;
mod check;
mod commits;
pub mod contain;
mod deadline;
mod disk;
mod dry_run;
pub mod enter;
pub mod file_server;
mod fork;
mod frames;
pub mod init;
pub mod judge;
pub mod memory;
pub mod netlink;
pub mod overlay;
pub mod owner;
mod peers;
mod run;
mod scope;
mod script;
mod shim;
pub mod sockets;
pub mod tree;
pub mod view;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use rustix::process::Pid;

pub use self::dry_run::CheckError;

/// Runs one of the hidden subcommands (`shim`, `shim-init`, `shim-exec`), if `args` names one, and returns its exit code.
pub fn dispatch(args: impl Iterator<Item = OsString>) -> Option<ExitCode> {
    let mut args = args.map(|arg| arg.to_string_lossy().into_owned());
    let command = args.next()?;
    let rest: Vec<String> = args.collect();
    let dir = || match rest.first().map(String::as_str) {
        Some("--dir") => rest.get(1).map(PathBuf::from),
        _ => None,
    };
    let flag = |name: &str| rest.iter().any(|arg| arg == name);
    Some(match command.as_str() {
        "shim" if flag("--probe") => contain::probe_main(),
        "shim" if flag("--try") => contain::try_main(),
        "shim" if flag("--rehearse") => dry_run::main(),
        "shim" => match dir() {
            Some(dir) if flag("--check") => check::main(&dir, rest.last()?),
            Some(dir) => shim::launch::launch_main(&dir),
            None => {
                eprintln!("usage: shim --dir FOLDER (holding {})", instance::Files::INSTANCE);
                ExitCode::from(EXIT_USAGE)
            }
        },
        "shim-init" => init::init_main(flag("--contained"), flag("--probe")),
        "shim-exec" => init::exec_main(flag("--contained")),
        enter::ENTERS => enter::enter_main(rest.first()?.as_ref(), rest.last()?),
        enter::JOINS => enter::join_main(rest.first().map(AsRef::as_ref)),
        _ => return None,
    })
}

/// Whether the process with this id belongs to a service on this board, of this agent or of another one.
pub fn is_of_a_service(process: i32) -> bool {
    Pid::from_raw(process).is_some_and(peers::is_of_a_service)
}

const EXIT_USAGE: u8 = 2;
