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
    let mut ask = Command::new("systemctl");
    ask.arg("is-system-running").env_remove("NOTIFY_SOCKET").stdin(Stdio::null());
    let answer = timeout(ANSWER_TIMEOUT, ask.kill_on_drop(true).output()).await;
    let Ok(Ok(answer)) = answer else {
        tracing::warn!(
            target: LOG_TARGET,
            "`systemctl` does not say whether the computer shuts down: no service moves"
        );
        return false;
    };
    answer.stdout.trim_ascii() == b"stopping"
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
