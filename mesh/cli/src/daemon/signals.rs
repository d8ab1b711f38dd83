//! The signals that stop the agent or its launcher.

use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind};

use crate::base::exit::{Failure, Outcome};
use crate::daemon::systemd;

/// The signal by which a system without systemd says that the computer shuts down.
const POWER: &str = "SIGPWR";

/// Whether the whole computer stops with this signal. Otherwise only the agent stops, and the services keep running.
pub(crate) async fn is_shutdown(signal: &str) -> bool {
    signal == POWER || systemd::is_shutting_down().await
}

/// The signals that stop a daemon.
pub(crate) struct Signals {
    power: unix::Signal,
    terminate: unix::Signal,
    interrupt: unix::Signal,
}

impl Signals {
    pub(crate) fn new() -> Outcome<Self> {
        let listen = |kind| {
            unix::signal(kind)
                .map_err(|error| Failure::failed(format!("cannot listen for signals: {error}")))
        };
        Ok(Self {
            power: listen(SignalKind::from_raw(Signal::POWER.as_raw()))?,
            terminate: listen(SignalKind::terminate())?,
            interrupt: listen(SignalKind::interrupt())?,
        })
    }

    pub(crate) async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.power.recv() => POWER,
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }
}
