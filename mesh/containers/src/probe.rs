//! Tests whether this board can start a container at all, before a takeover depends on that.
//!
//! The test takes the steps at which boards fail: an overlay on the disk of the data folder, a pair of virtual network
//! devices, and runc. Its container has only the [init](super::init), which ends at once.

use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::{fs, io, thread};

use hedgerow_shim::cgroup::PREFIX;
use hedgerow_sys::{clock, overlay};
use rustix::fs::{StatVfsMountFlags, statvfs};
use serde_json::json;

use super::memory::probe::installed;
use super::runc::Runc;
use super::{bundle, init, network};

/// The folder of the test. A power cut may leave it behind, and the next test removes it.
const FOLDER: &str = "container-probe";
const SECONDS_MAX: &str = "60";
const FREE_BYTES_MIN: u64 = 8 << 20;
/// The exit code of the init if it does not find its program.
const NOT_FOUND: i32 = 127;

/// Why this board cannot start containers.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CannotStart {
    /// The files or the mounts of the test cannot be made.
    #[error("this board cannot start containers: {0}")]
    Root(#[from] io::Error),
    /// The kernel makes no virtual network devices.
    #[error(
        "this board cannot make the network of a container ({0}): it needs the kernel module `veth`"
    )]
    Network(#[source] io::Error),
    /// runc has failed, with this message.
    #[error("this board cannot start containers: runc fails: {0}")]
    Runc(String),
}

/// The parts of the test that have passed in this process.
struct Passed {
    container: bool,
    network: bool,
}

/// Runs the test below `parent`, unless it has passed before. Blocks.
///
/// # Errors
/// This board cannot start containers. The message is for users.
pub fn can_start(parent: &Path, needs_network: bool) -> Result<(), CannotStart> {
    static PASSED: Mutex<Passed> = Mutex::new(Passed { container: false, network: false });
    let mut passed = PASSED.lock().unwrap_or_else(PoisonError::into_inner);

    // A rollback must also work on a full disk. A standby has a check of its own for the space.
    if !passed.container && is_writable(parent) {
        let folder = fs::canonicalize(parent)?.join(FOLDER);
        let _ = fs::remove_dir_all(&folder);
        // The mount namespace ends with the thread.
        let result = thread::scope(|scope| scope.spawn(|| run_container(&folder)).join());
        let _ = fs::remove_dir_all(&folder);
        result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        passed.container = true;
    }
    if needs_network && !passed.network {
        network::probe::probe_veth().map_err(CannotStart::Network)?;
        passed.network = true;
    }
    Ok(())
}

fn is_writable(folder: &Path) -> bool {
    statvfs(folder).is_ok_and(|disk| {
        !disk.f_flag.contains(StatVfsMountFlags::RDONLY)
            && disk.f_bavail.saturating_mul(disk.f_frsize) >= FREE_BYTES_MIN
    })
}

fn run_container(folder: &Path) -> Result<(), CannotStart> {
    let [lower, upper, work, root] = ["lower", "upper", "work", "root"].map(|it| folder.join(it));
    for path in [&lower, &upper, &work, &root] {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    }
    fs::write(lower.join("init"), init::PROGRAM)?;
    fs::set_permissions(lower.join("init"), fs::Permissions::from_mode(0o755))?;

    overlay::enter_private_mounts()?;
    overlay::mount(&lower, &upper, &work, &root)?;
    if init::PROGRAM.is_empty() || installed("timeout").is_none() {
        return Ok(());
    }

    let (name, log) = (format!("{PREFIX}probe-{:x}", clock::now_ns()), folder.join("runc.log"));
    fs::write(folder.join(bundle::CONFIG), description(&name))?;
    let mut runc = Command::new("timeout");
    runc.args(["-s", "KILL", SECONDS_MAX, "runc", "--root"]).arg(folder.join("runc"));
    runc.arg("--log").arg(&log).args(["--log-format", "json", "run", "--bundle"]);
    // With this variable, runc would wait until the container reports to systemd.
    runc.arg(folder).arg(&name).env_remove("NOTIFY_SOCKET");
    let status = runc.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).status()?;

    match Runc::last_error_in(&log) {
        _ if status.code() == Some(NOT_FOUND) => Ok(()),
        // A real container gets a group below that of its shim, so this error proves nothing.
        Some(message) if message.contains("cgroup") => Ok(()),
        message => Err(CannotStart::Runc(message.unwrap_or_else(|| status.to_string()))),
    }
}

fn description(name: &str) -> String {
    let namespaces = ["pid", "ipc", "uts", "mount"].map(|kind| json!({"type": kind}));
    let description = json!({
        "ociVersion": "1.0.2",
        "root": {"path": "root"},
        "process": {"args": ["/init", "--", "/missing"], "cwd": "/", "user": {"uid": 0, "gid": 0}},
        "mounts": [
            {"destination": "/proc", "type": "proc", "source": "proc"},
            {"destination": "/dev", "type": "tmpfs", "source": "tmpfs"},
        ],
        "linux": {"namespaces": namespaces, "cgroupsPath": format!("/{name}")},
    });
    description.to_string()
}
