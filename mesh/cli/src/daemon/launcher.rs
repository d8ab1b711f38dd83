//! The launcher of the library, with the signals of this program and with systemd.

use std::path::Path;
use std::time::Duration;

use hedgerow::net::HomeError;
use hedgerow::net::updates::launcher::{self, Host, STOP_WAIT};
pub(crate) use hedgerow::net::updates::launcher::{installed, is_needed, is_repeated, parent};
use rustix::process::Signal;

use crate::base::exit::{self, Failure, Outcome};
use crate::daemon::signals::{Signals, is_shutdown};
use crate::daemon::systemd;

/// At a shutdown, the agent waits for the grace periods of its services, and limits that time itself.
const SHUTDOWN_WAIT: Duration = Duration::from_secs(3600);

/// Ends this agent so that the next version starts. Returns only if that fails.
pub(crate) fn restart() -> Failure {
    Failure::failed(format!(
        "cannot start {} again: {}",
        installed().display(),
        launcher::restart()
    ))
}

/// Runs agents until one exits without asking for a restart, and exits with the same result.
pub(crate) async fn run(home: &Path, signals: &mut Signals) -> Outcome {
    launcher::run(home, signals).await.map_err(|error| match error {
        HomeError::Io { what, path, source } => exit::fault(what, &path, &source),
        other => other.into(),
    })
}

impl Host for Signals {
    type Stop = &'static str;

    async fn stop(&mut self) -> Self::Stop {
        self.next().await
    }

    async fn signal_for(name: Self::Stop) -> (Signal, Duration) {
        if is_shutdown(name).await {
            (Signal::POWER, SHUTDOWN_WAIT)
        } else {
            (Signal::TERM, STOP_WAIT)
        }
    }

    fn during_trial() {
        systemd::alive("a new version is on trial");
    }
}
