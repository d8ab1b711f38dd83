//! The commands of runc for one container.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use hedgerow_sys::text::without_arguments;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};

use super::error::{HealthError, RuncError};
use super::output;
use super::plan::FOLDER;
use super::process::{Process, Subreaper};

/// Timeouts are counted in such steps, so a pause of the whole service uses up only one.
const STEP: Duration = Duration::from_millis(100);
/// The timeout for a start. This is enough to restore much memory on a slow board.
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// How long runc may take to end after its health check was killed.
const REAP_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(3);

/// One container, as runc knows it.
#[derive(Clone, Debug)]
pub(super) struct Runc {
    pub(super) name: String,
    /// The folder with `config.json`.
    pub(super) bundle: PathBuf,
    /// The folder in which runc keeps its state files.
    state_dir: PathBuf,
}

/// The input and the output of a container.
#[derive(Clone, Copy, Debug)]
pub(super) struct Streams {
    /// Whether each output line begins with the container's name.
    pub(super) labelled: bool,
    /// Whether a read of stdin blocks forever. If not, stdin is empty.
    pub(super) stdin_blocks: bool,
}

impl Runc {
    pub(super) fn new(service: &Path, name: &str) -> Self {
        let folder = service.join(FOLDER);
        let bundle = folder.join("bundles").join(name);
        Self { name: name.to_owned(), bundle, state_dir: folder.join("runc") }
    }

    /// Starts the container, or restores it from CRIU's `images`. Returns when the container runs.
    pub(super) async fn start(
        &self,
        images: Option<&Path>,
        streams: Streams,
    ) -> Result<Process, RuncError> {
        if self.state_dir.join(&self.name).exists() {
            // A supervisor that was killed has left the state files.
            self.delete().await;
        }
        let pid_file = self.bundle.join("pid");
        let _ = fs::remove_file(&pid_file);
        let mut command = match images {
            None => self.logged("run"),
            Some(images) => self.with_images("restore", images),
        };
        command.arg("--bundle").arg(&self.bundle).arg("--pid-file").arg(&pid_file);
        if streams.labelled {
            command.stdout(Stdio::piped()).stderr(Stdio::piped());
        } else {
            command.stdout(reopen_output(1)?).stderr(reopen_output(2)?);
        }
        if !streams.stdin_blocks {
            return self.start_detached(command).await;
        }

        // A terminal without input. runc gives a container a terminal only if runc has one itself.
        command.stdin(File::options().read(true).write(true).open("/dev/ptmx")?);
        let mut runc = self.spawn_with_output(command)?;
        self.wait_for(&mut runc, &pid_file, START_TIMEOUT).await?;
        Ok(Process::Attached(runc))
    }

    /// Only a detached container gets `/dev/null` as its input, as with Docker. Otherwise runc puts a pipe between them,
    /// and programs such as Samba end when that pipe closes.
    async fn start_detached(&self, mut command: Command) -> Result<Process, RuncError> {
        let _subreaper = Subreaper::begin()?;
        command.arg("--detach");
        let mut runc = self.spawn_with_output(command)?;
        let Some(ended) = wait_within(&mut runc, START_TIMEOUT).await else {
            kill(&mut runc).await;
            self.delete().await;
            return Err(RuncError::Timeout(START_TIMEOUT));
        };
        match (ended?, self.pid()) {
            (status, Some(pid)) if status.success() => {
                Ok(Process::Detached { runc: self.clone(), pid, status: None })
            }
            (status, _) => Err(self.failure(status)),
        }
    }

    fn spawn_with_output(&self, mut command: Command) -> Result<Child, RuncError> {
        let mut runc = command.arg(&self.name).spawn().map_err(RuncError::Missing)?;
        output::forward(&mut runc, &self.name);
        Ok(runc)
    }

    /// Kills what is left of the container, and removes its cgroup and its state files.
    pub(super) async fn delete(&self) {
        // Newer versions of runc pause for each forced removal, also if the container has ended.
        self.run_quietly(&["delete", &self.name]).await;
        if self.state_dir.join(&self.name).exists() {
            self.run_quietly(&["delete", "--force", &self.name]).await;
        }
    }

    /// Begins to write the memory of the container to `images`.
    pub(super) fn checkpoint(&self, images: &Path) -> io::Result<Child> {
        let mut command = self.with_images("checkpoint", images);
        command.args(["--leave-running", &self.name]).stderr(Stdio::null()).spawn()
    }

    /// Waits until the command has made a file. A command that takes too long is killed, together with its CRIU.
    pub(super) async fn wait_for(
        &self,
        runc: &mut Child,
        file: &Path,
        limit: Duration,
    ) -> Result<(), RuncError> {
        let mut waited = Duration::ZERO;
        loop {
            let ended = runc.try_wait()?;
            if file.exists() {
                return Ok(());
            }
            if let Some(status) = ended {
                return Err(self.failure(status));
            }
            if waited > limit {
                kill(runc).await;
                return Err(RuncError::Timeout(limit));
            }
            let began = Instant::now();
            sleep(POLL_INTERVAL).await;
            waited += began.elapsed().min(STEP);
        }
    }

    /// Runs a health check in the container.
    pub(super) async fn check(&self, args: &[String], limit: Duration) -> Result<(), HealthError> {
        let pid_file = self.bundle.join("check.pid");
        let _ = fs::remove_file(&pid_file);
        let mut command = self.command();
        command.args(["exec", "--pid-file"]).arg(&pid_file).arg(&self.name).args(args);
        // runc must outlive the check and reap it, because a container cannot end while it has a zombie process.
        command.kill_on_drop(false);
        let mut runc = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        let Some(ended) = wait_within(&mut runc, limit).await else {
            // Kills the check. The check is not a child of the container, so it would block each later checkpoint.
            let id = fs::read_to_string(&pid_file).ok().and_then(|id| id.trim().parse().ok());
            if let Some(id) = id.and_then(Pid::from_raw) {
                let _ = kill_process_group(id, Signal::KILL);
                let _ = kill_process(id, Signal::KILL);
            }
            if wait_within(&mut runc, REAP_TIMEOUT).await.is_none() {
                kill(&mut runc).await;
            }
            return Err(HealthError::Timeout(limit));
        };
        match ended? {
            status if status.success() => Ok(()),
            _ if !pid_file.exists() => {
                let program = without_arguments(args.first().map_or("", String::as_str));
                Err(HealthError::NotStarted { program })
            }
            status => Err(HealthError::Failed(status)),
        }
    }

    /// The id that the first process of the container got at its last start.
    pub(super) fn pid(&self) -> Option<Pid> {
        Pid::from_raw(fs::read_to_string(self.bundle.join("pid")).ok()?.trim().parse().ok()?)
    }

    /// The id of the first process of the container, if that runs.
    pub(super) async fn first_process(&self) -> Option<u64> {
        let output = self.command().args(["state", &self.name]).output().await.ok()?;
        let state: serde_json::Value = serde_json::from_slice(&output.stdout).ok()?;
        state["pid"]
            .as_u64()
            .filter(|_| state["status"] == "running" || state["status"] == "paused")
    }

    /// Sends a signal to the first process of the container.
    pub(super) async fn signal(&self, signal: &str) {
        self.run_quietly(&["kill", &self.name, signal]).await;
    }

    /// Freezes the container until [`Runc::resume`].
    pub(super) async fn pause(&self) {
        self.run_quietly(&["pause", &self.name]).await;
    }

    /// Thaws the container if it is paused.
    pub(super) async fn resume(&self) {
        self.run_quietly(&["resume", &self.name]).await;
    }

    /// Runs a command and ignores the result, because these commands fail if there is nothing to do.
    async fn run_quietly(&self, args: &[&str]) {
        let _ = self.command().args(args).output().await;
    }

    fn with_images(&self, verb: &str, images: &Path) -> Command {
        let mut command = self.logged(verb);
        // Restored processes can inherit the score of CRIU.
        hedgerow_shim::memory::raise_oom_score_of(command.as_std_mut());
        command.arg("--image-path").arg(images).arg("--work-path").arg(images);
        command
    }

    fn logged(&self, verb: &str) -> Command {
        let _ = fs::remove_file(self.log());
        let mut command = self.command();
        command.arg("--log").arg(self.log()).args(["--log-format", "json", verb]);
        command
    }

    pub(super) fn command(&self) -> Command {
        let mut command = Command::new("runc");
        // The shim signals the whole group of the supervisor, and runc would pass the signal on at once.
        command.process_group(0).stdin(Stdio::null()).kill_on_drop(true);
        command.arg("--root").arg(&self.state_dir);
        command
    }

    fn log(&self) -> PathBuf {
        self.bundle.join("runc.log")
    }

    fn failure(&self, status: ExitStatus) -> RuncError {
        self.last_error().map_or(RuncError::Failed(status), RuncError::Logged)
    }

    fn last_error(&self) -> Option<String> {
        let message = Self::last_error_in(&self.log())?;
        // runc quotes the program, and repeats it before the cause.
        let Some((_, rest)) = message.split_once("exec: \"") else { return Some(message) };
        let (program, cause) = (rest.split('"').next()?, rest.rsplit(": ").next()?);
        Some(format!("exec: \"{}\": {cause}", without_arguments(program)))
    }

    /// The last message in a log of runc.
    pub(super) fn last_error_in(log: &Path) -> Option<String> {
        let text = fs::read_to_string(log).ok()?;
        let line: serde_json::Value = serde_json::from_str(text.lines().last()?).ok()?;
        let message = line["msg"].as_str()?.trim_start_matches("runc run failed: ");
        let message = message.trim_start_matches("exec failed: ");
        Some(message.trim_start_matches("unable to start container process: ").to_owned())
    }
}

/// Opens an output of this process again, so that a container which makes its output non-blocking does not change ours.
fn reopen_output(descriptor: u8) -> io::Result<File> {
    File::options().append(true).open(format!("/proc/self/fd/{descriptor}"))
}

/// Kills a command of runc together with its CRIU.
pub(super) async fn kill(runc: &mut Child) {
    if let Some(group) = runc.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
        let _ = kill_process_group(group, Signal::KILL);
    }
    let _ = runc.wait().await;
}

/// Waits for a command. None: it has run for longer than `left`.
async fn wait_within(runc: &mut Child, mut left: Duration) -> Option<io::Result<ExitStatus>> {
    while !left.is_zero() {
        if let Ok(ended) = timeout(left.min(STEP), runc.wait()).await {
            return Some(ended);
        }
        left = left.saturating_sub(STEP);
    }
    None
}
