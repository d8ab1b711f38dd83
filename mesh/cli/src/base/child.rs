//! Programs from the settings of a board, which the agent runs.

use std::io;
use std::process::Stdio;

use hedgerow_sys::tasks::spawn_blocking;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::{Child, Command};

/// The variables that a child inherits. The other variables configure the agent and its systemd unit.
const INHERITED: [&str; 5] = ["PATH", "HOME", "USER", "LANG", "TZ"];

/// Kills the process group of a command that is dropped before its end.
pub(crate) struct Running(pub(crate) Child);

impl Running {
    /// A command with a process group of its own and few variables. Only its errors are logged.
    pub(crate) fn command(program: &str) -> Command {
        let mut command = Command::new(program);
        command.current_dir("/").process_group(0).env_clear().stdout(Stdio::null());
        command.envs(INHERITED.iter().filter_map(|name| Some((name, std::env::var_os(name)?))));
        hedgerow::workload::memory::raise_oom_score_of(command.as_std_mut());
        command
    }

    pub(crate) async fn start(mut command: Command) -> io::Result<Self> {
        // A start reads the disk, which may stall.
        spawn_blocking(move || command.spawn().map(Self)).await.map_err(io::Error::other)?
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // A child has an id only until it is reaped, so the id cannot belong to another process.
        if let Some(group) = self.0.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}
