//! After an outage of the whole network, the actives get time to reconnect (rule `actives-reconnect-first`).

use core::time::Duration;

use super::Authority;
use crate::base::machine::Time;

/// After the death of a master, the next one is elected within one lease and this time.
const ELECTION_TIME: Duration = Duration::from_secs(2);
/// The longest delay of a takeover.
const DELAY_MAX: Duration = Duration::from_secs(4);
/// A heartbeat that was held up by the outage delays the election. It does not end the outage for this long.
const STALE_HEARTBEAT_DELAY: Duration = Duration::from_secs(15);

/// How long this voter was without a master.
#[derive(Debug, Default)]
pub(super) struct Outage {
    /// None: this process has known no master yet. After a boot, no service is paused.
    master_seen_at: Option<Time>,
    /// The longest recent time without a master, and its end.
    longest: (Duration, Time),
    takeovers_from: Time,
}

impl Outage {
    pub(super) fn on_master_seen(&mut self, now: Time) {
        let gap = self.master_seen_at.replace(now).map_or(Duration::ZERO, |at| now.since(at));
        let (longest, ended_at) = self.longest;
        if gap > longest || now.since(ended_at) > STALE_HEARTBEAT_DELAY {
            self.longest = (gap, now);
        }
    }

    /// This board was the master until now.
    pub(super) fn on_stepped_down(&mut self, now: Time) {
        self.master_seen_at = Some(now);
    }

    pub(super) fn on_elected(&mut self, now: Time, lease: Duration) {
        self.on_master_seen(now);
        let delay = self.longest.0.saturating_sub(lease + ELECTION_TIME);
        self.takeovers_from = now + delay.min(DELAY_MAX);
    }
}

impl Authority {
    /// Whether this master still waits for the actives that the outage has cut off.
    pub(crate) fn awaits_actives(&self, now: Time) -> bool {
        now < self.outage.takeovers_from
    }
}
