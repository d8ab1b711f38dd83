//! Tests whether this board can replicate the memory of containers: dumps a small program with CRIU, and restores the
//! program.

use std::os::fd::{BorrowedFd, RawFd};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::{fs, io};

use hedgerow_sys::clock;
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::process::geteuid;

use super::first_error;

/// The program needs its old process id, which is free only in a PID namespace of its own. The pipe makes the shell wait until
/// the program has its own session.
const SCRIPT: &str = r#"
pid=$(setsid sh -c 'echo $$; exec sleep 60 >/dev/null' </dev/null 2>/dev/null &)
criu dump -t "$pid" -D "$1" -o criu.log || exit
while [ -e "/proc/$pid" ]; do sleep 0.01; done
criu restore -d -D "$1" -o criu.log && kill "$pid"
"#;
const SECONDS_MAX: &str = "20";
const CANNOT: &str = "this board cannot keep the memory of containers";
const NEEDS: &str = "it needs `criu` 4.1 or newer";

/// Why this board cannot save and restore memory.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ProbeError {
    /// Only root can use CRIU.
    #[error("{CANNOT}: its agent does not run as root")]
    NotRoot,
    /// CRIU is not installed.
    #[error("{CANNOT}: install `criu` 4.1 or newer")]
    NoCriu,
    /// The probe could not be started.
    #[error("{CANNOT}: {NEEDS} ({0})")]
    Io(#[from] io::Error),
    /// The probe has failed. The text is the first error in the log of CRIU.
    #[error("{CANNOT}: {NEEDS} (CRIU says: {0})")]
    Criu(String),
    /// The probe has failed, and CRIU has logged no error.
    #[error("{CANNOT}: {NEEDS} ({status} {stderr})")]
    Failed {
        /// How the probe ended.
        status: ExitStatus,
        /// What the probe printed.
        stderr: String,
    },
}

/// Runs the test in `folder`. A success is cached there until the board reboots or CRIU changes, because a restarting
/// agent must be back before the leases of its services end.
///
/// # Errors
/// This board cannot save and restore memory. The message is for users.
pub fn probe(folder: &Path) -> Result<(), ProbeError> {
    if !geteuid().is_root() {
        return Err(ProbeError::NotRoot);
    }
    let criu = installed("criu").and_then(|path| fs::metadata(path).ok());
    let criu = criu.ok_or(ProbeError::NoCriu)?;
    let cache_key = format!("{} {}\n", clock::boot_id().unwrap_or_default(), criu.ctime());
    let cache_file = folder.join("criu-works");
    if fs::read_to_string(&cache_file).is_ok_and(|cached| cached == cache_key) {
        return Ok(());
    }
    let images = folder.join(format!("criu-probe-{:x}", clock::now_ns()));
    let result = dump_and_restore(&images);
    let _ = fs::remove_dir_all(&images);
    result?;
    let _ = fs::write(cache_file, cache_key);
    Ok(())
}

/// Finds a program in `PATH`.
pub fn installed(program: &str) -> Option<PathBuf> {
    let folders = std::env::var_os("PATH")?;
    std::env::split_paths(&folders).map(|folder| folder.join(program)).find(|path| path.exists())
}

fn dump_and_restore(images: &Path) -> Result<(), ProbeError> {
    let mut command = Command::new("timeout");
    command.args(["-s", "KILL", SECONDS_MAX]);
    command.args(["unshare", "--pid", "--mount-proc", "--kill-child", "sh", "-c", SCRIPT, "sh"]);
    command.arg(images).env_remove("LD_PRELOAD");
    inherit_no_files(&mut command);
    let output = fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(images)
        .and_then(|()| command.output())?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    let failed = ProbeError::Failed { status: output.status, stderr };
    Err(first_error(&images.join("criu.log")).map_or(failed, ProbeError::Criu))
}

/// The agent may have inherited open files from the program that started it. CRIU cannot dump those.
#[expect(unsafe_code, reason = "safe Rust cannot name a descriptor it did not open")]
fn inherit_no_files(command: &mut Command) {
    let entries = fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    let numbers = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let numbers: Vec<RawFd> = numbers.filter(|number| *number > 2).collect();
    // SAFETY: between fork and exec, the child only calls fcntl. That fails without harm for a number that is closed.
    unsafe {
        command.pre_exec(move || {
            for number in &numbers {
                let _ = fcntl_setfd(BorrowedFd::borrow_raw(*number), FdFlags::CLOEXEC);
            }
            Ok(())
        });
    }
}
