//! Heartbeats for hardware that resets a board: a watchdog device, or a hook that toggles a pin.

use std::fs::File;
use std::io::{self, Write as _};
use std::mem::replace;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use rustix::fs::{Mode, OFlags};
use tokio::time::{MissedTickBehavior, interval};

use crate::base::settings::power::WATCHDOG_BUSY;

/// Users filter the log by this name.
const LOG_TARGET: &str = "hedgerow::power::pulse";

/// A device with the interface of `/dev/watchdog`. Opening the device starts its timer, and each write resets the
/// timer.
pub(super) struct Watchdog {
    path: PathBuf,
    device: Mutex<Device>,
}

enum Device {
    Closed,
    Open(File),
    Disarmed,
}

/// Logs a failure once, and not at each repetition.
#[derive(Default)]
pub(super) struct FailureLog(Option<String>);

/// Sends a heartbeat each time the node has answered.
pub(super) async fn beat<A: Future<Output = bool>, S: Future<Output = Result<(), String>>>(
    every: Duration,
    is_responsive: impl Fn() -> A,
    send: impl Fn() -> S,
) {
    let (mut ticks, mut failures) = (interval(every), FailureLog::default());
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        if is_responsive().await {
            failures.record(send().await);
        }
    }
}

impl Watchdog {
    pub(super) fn new(path: PathBuf) -> Self {
        Self { path, device: Mutex::new(Device::Closed) }
    }

    pub(super) fn feed(&self) -> Result<(), String> {
        let fed = self.write(&mut self.device.lock().unwrap_or_else(PoisonError::into_inner));
        fed.map_err(|error| {
            let is_busy = error.kind() == io::ErrorKind::ResourceBusy;
            let why = if is_busy { WATCHDOG_BUSY.to_owned() } else { error.to_string() };
            format!("the watchdog {} cannot be fed: {why}", self.path.display())
        })
    }

    fn write(&self, device: &mut Device) -> io::Result<()> {
        if matches!(device, Device::Closed) {
            let flags = OFlags::WRONLY | OFlags::APPEND | OFlags::NONBLOCK | OFlags::CLOEXEC;
            *device = Device::Open(rustix::fs::open(&self.path, flags, Mode::empty())?.into());
        }
        match device {
            Device::Open(file) => file.write_all(b"."),
            Device::Closed | Device::Disarmed => Ok(()),
        }
    }

    /// Stops the timer by the kernel's "magic close".
    pub(super) fn disarm(&self) {
        let mut device = self.device.lock().unwrap_or_else(PoisonError::into_inner);
        if let Device::Open(mut file) = replace(&mut *device, Device::Disarmed)
            && let Err(error) = file.write_all(b"V")
        {
            tracing::warn!(target: LOG_TARGET, %error, "the watchdog cannot be stopped, and may reset this board");
        }
    }
}

impl FailureLog {
    pub(super) fn record(&mut self, result: Result<(), String>) {
        let before = replace(&mut self.0, result.err());
        if let Some(fault) = self.0.as_ref().filter(|it| before.as_ref() != Some(it)) {
            tracing::error!(target: LOG_TARGET, "{fault}");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test]
    async fn the_watchdog_is_fed_only_while_the_node_answers() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let (watchdog, asked) = (Watchdog::new(file.path().to_owned()), Cell::new(0));
        let hangs = tokio::sync::Notify::new();
        let is_responsive = || async {
            match asked.replace(asked.get() + 1) {
                0..2 => true,
                2 => false,
                _ => {
                    hangs.notify_one();
                    std::future::pending().await
                }
            }
        };
        tokio::select! {
            () = beat(Duration::from_millis(1), is_responsive, || async { watchdog.feed() }) => {}
            () = hangs.notified() => {}
        }
        watchdog.disarm();
        watchdog.feed().unwrap();
        assert_eq!(std::fs::read_to_string(file.path()).unwrap(), "..V");
    }
}
