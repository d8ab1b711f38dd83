//! Runs the version of the program that an update has installed, and rolls that version back if it fails during its
//! trial period.
//!
//! A board that has no such version runs without a launcher. Otherwise the installed program stays as the parent of the agent, so
//! systemd keeps its main process. The environment variables and the exit code below are a contract with all later versions.

use std::env;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{self, Command, ExitStatus};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use hedgerow_updates::steps::{Launch, Programs};
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::{sleep, timeout};

use crate::board::home::HomeError;

/// Users filter the log by this name.
const LOG_TARGET: &str = "hedgerow::launcher";
/// The environment variables with the process id of the launcher, and with the path of its program.
const PID: &str = "HEDGEROW_LAUNCHER_PID";
const FILE: &str = "HEDGEROW_LAUNCHER";
/// The environment variable that launchers set from release 0.5.0 on.
const DECOMPRESSES: &str = "HEDGEROW_LAUNCHER_DECOMPRESSES";
/// The exit code by which an agent asks the launcher to start the next version.
const RESTART_CODE: i32 = 75;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long an agent usually may take to stop.
pub const STOP_WAIT: Duration = Duration::from_secs(20);
/// A committed version is broken if it fails this many times in a row, each time within [`EARLY`] of its start.
const FAILURES_MAX: u32 = 3;
const EARLY: Duration = Duration::from_secs(60);

/// The path is read once, since the kernel changes it when a package replaces the file.
static INSTALLED: LazyLock<PathBuf> = LazyLock::new(|| {
    let given = parent().and_then(|_| env::var_os(FILE)).map(PathBuf::from);
    given.or_else(|| env::current_exe().ok()).unwrap_or_default()
});

/// What the launcher needs from its program.
pub trait Host {
    /// A request to stop.
    type Stop;

    /// Waits for such a request. Nothing is lost if the future is dropped.
    fn stop(&mut self) -> impl Future<Output = Self::Stop>;

    /// The signal for the agent, and how long the agent then may take.
    fn signal_for(stop: Self::Stop) -> impl Future<Output = (Signal, Duration)>;

    /// Called each second of a trial.
    fn during_trial() {}
}

/// The file of the program that was started first.
pub fn installed() -> PathBuf {
    INSTALLED.clone()
}

/// The launcher, if it has started this process. Services and hooks inherit its variables.
pub fn parent() -> Option<u32> {
    launcher_pid().filter(|id| *id == std::os::unix::process::parent_id())
}

/// Whether the launcher is of a release before 0.5.0. Its program takes the place of this one after three failures.
pub(crate) fn is_before_0_5() -> bool {
    parent().is_some() && env::var_os(DECOMPRESSES).is_none()
}

/// Whether an earlier process has already executed the `init` or `join` of this command line.
pub fn is_repeated() -> bool {
    parent().is_some() || launcher_pid() == Some(process::id())
}

/// Whether this process must be the launcher.
pub fn is_needed(home: &Path) -> bool {
    let programs = Programs::new(home, installed());
    parent().is_none() && (programs.due().program != installed() || programs.broken().is_some())
}

/// Ends this agent so that the next version starts. Returns only if that fails.
pub fn restart() -> std::io::Error {
    if parent().is_some() {
        process::exit(RESTART_CODE);
    }
    command(&installed()).exec()
}

/// Runs agents until one exits without asking for a restart, and exits with the same result.
///
/// # Errors
/// The data folder is in use, or its disk fails.
pub async fn run(home: &Path, host: &mut impl Host) -> Result<(), HomeError> {
    let programs = Programs::new(home, installed());
    let fault =
        |source| HomeError::Io { what: "launch the program in", path: home.to_owned(), source };
    // A second launcher would treat the refusal of its agent as a failed trial.
    let lock = std::fs::File::open(home.join("program")).map_err(fault)?;
    rustix::fs::flock(&lock, rustix::fs::FlockOperation::NonBlockingLockExclusive)
        .map_err(|_| HomeError::Locked(home.to_owned()))?;
    // A version that is marked as broken is retried: the cause may have been a wrong setting, or a port in use.
    if programs.broken().is_some() {
        programs.set_broken(None).map_err(fault)?;
    }
    let mut failures = 0;
    loop {
        let (launch, began) = (programs.launch().map_err(fault)?, Instant::now());
        tracing::info!(target: LOG_TARGET, trial = launch.trial.is_some(), "launching {}", launch.program.display());
        let (code, how) = match watch(&programs, &launch, host).await {
            Ok(None) => return Ok(()),
            Ok(Some(status)) if status.code() == Some(RESTART_CODE) && programs.due() != launch => {
                failures = 0;
                continue;
            }
            Ok(Some(status)) => (status.code().unwrap_or(1), format!("ended ({status})")),
            Err(error) if launch.program == installed() => return Err(fault(error)),
            Err(error) => (1, format!("failed: {error}")),
        };
        if is_on_trial(&programs, &launch) {
            tracing::warn!(target: LOG_TARGET, "the new program {how}; going back to the committed version");
            programs.fail(&format!("the new program {how}")).map_err(fault)?;
            continue;
        }
        if code == 0 || launch.program == installed() || began.elapsed() > EARLY {
            process::exit(code);
        }
        failures += 1;
        if failures >= FAILURES_MAX {
            // Without an agent, no release could fix the fault.
            let why =
                format!("the released program {how}, so the installed one runs on this board");
            tracing::error!(target: LOG_TARGET, "{why}");
            programs.set_broken(Some(why)).map_err(fault)?;
        }
    }
}

/// Runs one agent, and returns its exit status. None: a signal has stopped the board.
async fn watch<H: Host>(
    programs: &Programs,
    launch: &Launch,
    host: &mut H,
) -> std::io::Result<Option<ExitStatus>> {
    let mut agent =
        tokio::process::Command::from(command(&launch.program)).kill_on_drop(true).spawn()?;
    let began = Instant::now();
    let is_late = async {
        while is_on_trial(programs, launch) {
            if launch.trial.is_some_and(|limit| began.elapsed() > limit) {
                return true;
            }
            H::during_trial();
            sleep(POLL_INTERVAL).await;
        }
        false
    };
    tokio::select! {
        biased;
        stop = host.stop() => {
            let (signal, wait) = H::signal_for(stop).await;
            if let Some(id) = agent.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
                kill_process(id, signal)?;
            }
            let _ = timeout(wait, agent.wait()).await;
            Ok(None)
        }
        status = agent.wait() => status.map(Some),
        true = is_late => {
            agent.kill().await?;
            Err(std::io::Error::other(format!("it has not committed after {} s", began.elapsed().as_secs())))
        }
    }
}

fn is_on_trial(programs: &Programs, launch: &Launch) -> bool {
    launch.trial.is_some() && programs.due() == *launch
}

fn command(program: &Path) -> Command {
    let mut command = Command::new(program);
    command.arg0(installed()).args(env::args_os().skip(1));
    command.env(PID, process::id().to_string()).env(FILE, installed()).env(DECOMPRESSES, "1");
    command
}

fn launcher_pid() -> Option<u32> {
    env::var(PID).ok()?.parse().ok()
}
