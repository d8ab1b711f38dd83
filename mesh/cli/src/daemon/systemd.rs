//! Notifies systemd, if it started this board: readiness, one line for `systemctl status`, and watchdog heartbeats.

use std::env;
use std::process::Stdio;
use std::time::Duration;

use sd_notify::NotifyState;
use tokio::process::Command;
use tokio::time::{sleep, timeout};

/// Users filter the log by this name.
const LOG_TARGET: &str = "hedgerow::systemd";
/// How long systemd may take to answer. It is busy during a shutdown.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// By how many microseconds the stop timeout is extended, and how often.
const EXTENSION_US: u32 = 30_000_000;
const EXTENSION_INTERVAL: Duration = Duration::from_secs(5);

/// Whether systemd listens.
pub(crate) fn listens() -> bool {
    env::var_os("NOTIFY_SOCKET").is_some()
}

/// The start is over, and this process works. `status` is the line for `systemctl status`.
pub(crate) fn ready(status: &str) {
    notify(&[NotifyState::Ready, NotifyState::Watchdog, NotifyState::Status(&line(status))]);
}

/// The board works. Without this message, systemd restarts the board after `WatchdogSec`.
pub(crate) fn alive(status: &str) {
    notify(&[NotifyState::Watchdog, NotifyState::Status(&line(status))]);
}

/// The board stops on purpose.
pub(crate) fn stopping() {
    notify(&[NotifyState::Stopping]);
}

/// Whether systemd stops this board because the computer shuts down or reboots.
pub(crate) async fn is_shutting_down() -> bool {
    if !listens() {
        return false;
    }
    let Some(answer) = systemctl(&["is-system-running"]).await else {
        tracing::warn!(
            target: LOG_TARGET,
            "`systemctl` does not say whether the computer shuts down: no service moves"
        );
        return false;
    };
    answer.trim() == "stopping"
}

/// Whether systemd says that the computer stays off after this shutdown.
pub(crate) async fn is_powering_off() -> bool {
    listens()
        && systemctl(&["list-jobs", "--no-legend", "--full"])
            .await
            .is_some_and(|it| has_power_off_job(&it))
}

/// Each line has the number, the unit, the type and the state of a job.
fn has_power_off_job(jobs: &str) -> bool {
    let words: Vec<&str> = jobs.split_whitespace().collect();
    words.windows(2).any(|it| matches!(it, ["poweroff.target" | "halt.target", "start"]))
}

/// The output of the command. None: it has not answered.
async fn systemctl(arguments: &[&str]) -> Option<String> {
    let mut ask = Command::new("systemctl");
    ask.args(arguments).env_remove("NOTIFY_SOCKET").stdin(Stdio::null());
    let answer = timeout(ANSWER_TIMEOUT, ask.kill_on_drop(true).output()).await.ok()?.ok()?;
    Some(String::from_utf8_lossy(&answer.stdout).into_owned())
}

/// Keeps systemd from killing this process until `work` is done.
pub(crate) async fn wait_for(status: &str, work: impl Future<Output = ()>) {
    let extend = async {
        loop {
            alive(status);
            notify(&[NotifyState::ExtendTimeoutUsec(EXTENSION_US)]);
            sleep(EXTENSION_INTERVAL).await;
        }
    };
    tokio::select! {
        () = work => {}
        () = extend => {}
    }
}

/// A line break would begin another message.
fn line(status: &str) -> String {
    status.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn notify(messages: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(messages) {
        // systemd restarts the board if this continues.
        tracing::warn!(target: LOG_TARGET, %error, "systemd does not take a message");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_power_off_is_told_from_a_reboot() {
        for (target, stays_off) in
            [("poweroff", true), ("halt", true), ("reboot", false), ("kexec", false)]
        {
            let jobs =
                format!("812 hedgerow.service stop  running\n790 {target}.target  start waiting\n");
            assert_eq!(has_power_off_job(&jobs), stays_off, "{jobs}");
        }
    }
}
