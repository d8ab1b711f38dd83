//! How long each step may take. The times follow from the preset of the leases, with a margin for a busy computer.
//!
//! The product needs these times when nothing disturbs it. The demo waits [`SLACK`] times as long before a
//! step counts as failed.

use std::time::Duration;

use hedgerow_core::base::promises::{Preset, promised};

/// The safety factor for a debug build on a busy computer.
const SLACK: u32 = 6;
/// The time to detect a failure: probes, the request to the other observers, and the wait for refutation.
const DETECTION: Duration = Duration::from_secs(8);
/// Starting a process, a few fsyncs, a few round trips.
const WORK: Duration = Duration::from_secs(2);

/// The timeouts for one preset.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timeouts(pub(super) Preset);

impl Timeouts {
    /// Joining, leaving, or an order: some round trips.
    pub(super) fn work(self) -> Duration {
        (WORK * 2 + self.0.lease) * SLACK
    }

    /// Until every board has declared a dead board down.
    pub(super) fn detection(self) -> Duration {
        DETECTION * SLACK
    }

    /// Until a dead master is replaced.
    pub(super) fn election(self) -> Duration {
        (promised(self.0.lease) + WORK) * SLACK
    }

    /// From the failure of an active, perhaps together with the master, to the first answer of its standby.
    pub(super) fn takeover(self) -> Duration {
        (promised(self.0.lease) * 2 + self.0.grace + self.0.heartbeat + WORK) * SLACK
    }

    /// Until three living boards are voters again.
    pub(super) fn voters(self) -> Duration {
        (DETECTION + self.0.voter_grace + WORK) * SLACK
    }

    /// Until a new standby was chosen and has the state.
    pub(super) fn standby(self) -> Duration {
        (DETECTION + WORK * 2) * SLACK
    }

    /// A planned move.
    pub(super) fn handover(self) -> Duration {
        (self.0.lease * 2 + WORK) * SLACK
    }

    /// A request to the service. A commit may have to wait for a new standby.
    pub(super) fn request(self) -> Duration {
        self.0.lease * 3
    }

    /// A read from the service, which answers at once or not at all.
    pub(super) fn read(self) -> Duration {
        self.0.heartbeat * 2
    }

    /// An agent may be away for this long, and its services keep running. The time is shorter than a lease: a
    /// part of the lease is over when the agent dies, and the new agent must renew it.
    pub(super) fn agent_downtime(self) -> Duration {
        self.0.stall_max()
    }
}
