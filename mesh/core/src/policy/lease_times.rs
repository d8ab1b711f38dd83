//! The preset `auto`: the lease that a board asks of one peer follows the delays between the two.
//!
//! Safety does not depend on this file. Each request names its length, and the grantor promises that length (rule
//! `measured-lease`).

use core::time::Duration;

use crate::base::machine::Time;
use crate::base::promises::Preset;

/// The possible times, shortest first. Each heartbeat is a multiple of the shorter ones, so a board wakes up once for all.
const STEPS: [Preset; 4] = [step(125, 25), step(250, 150), step(500, 400), Preset::AUTO];
/// The longest recent delay that allows each step but the last. The margin grows from threefold to ninefold, because a link
/// that has shown one long delay tends to have much longer ones.
const DELAYS_MS_MAX: [u128; 3] = [100, 150, 200];
/// A delay counts half after this time. A nightly backup must not meet the shortest lease again and again.
const HALF_LIFE: Duration = Duration::from_secs(3600);
/// A new link begins with the longest lease, and needs this time for each shorter one.
const TIME_PER_STEP: Duration = Duration::from_secs(20);
/// How much longer than its grace a standby may wait for an active that is often silent.
const EXTRA_GRACE_MAX: Duration = Duration::from_secs(3);

const fn step(heartbeat_ms: u64, grace_ms: u64) -> Preset {
    Preset {
        heartbeat: Duration::from_millis(heartbeat_ms),
        lease: Duration::from_millis(5 * heartbeat_ms),
        grace: Duration::from_millis(grace_ms),
        ..Preset::AUTO
    }
}

/// The delays on the link to one peer: round trips, which include lost packets, and stalls of either board.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LinkDelays {
    /// The first measurement on the present link.
    since: Option<Time>,
    worst: Duration,
    worst_at: Time,
}

impl LinkDelays {
    pub(crate) fn record(&mut self, delay: Duration, now: Time) {
        self.record_earlier(delay, now, now);
    }

    pub(crate) fn record_earlier(&mut self, delay: Duration, at: Time, now: Time) {
        self.since.get_or_insert(now);
        let new = Self { worst: delay.min(Preset::AUTO.lease), worst_at: at, ..*self };
        if new.worst(now) >= self.worst(now) {
            *self = new;
        }
    }

    /// The link has been lost. What has caused that is not measured.
    pub(crate) fn restart(&mut self) {
        self.since = None;
    }

    fn worst(&self, now: Time) -> Duration {
        self.worst / (1 << (now.since(self.worst_at).as_secs() / HALF_LIFE.as_secs()).min(16))
    }

    fn shortest_by_age(&self, now: Time) -> usize {
        let age =
            self.since.map_or(0, |since| now.since(since).as_secs() / TIME_PER_STEP.as_secs());
        (STEPS.len() as u64 - 1).saturating_sub(age) as usize
    }

    /// The times for the next request of a board with this preset.
    pub(crate) fn times(&self, preset: Preset, now: Time) -> Preset {
        let worst_ms = self.worst(now).as_millis();
        let by_delay = DELAYS_MS_MAX.iter().filter(|max| worst_ms > **max).count();
        preset.steps().nth(by_delay.max(self.shortest_by_age(now))).unwrap_or(preset)
    }

    /// If these delays are silences of an active: how much longer its standby waits. A lease cannot cover them, because it
    /// cannot grow beyond the longest one.
    pub(crate) fn extra_grace(&self, times: Preset, now: Time) -> Duration {
        match times == Preset::AUTO {
            true => self.worst(now).min(EXTRA_GRACE_MAX),
            false => Duration::ZERO,
        }
    }

    /// Why the lease is not shorter, for people.
    pub(crate) fn reason(&self, now: Time) -> String {
        let (worst_ms, minutes) = (self.worst.as_millis(), now.since(self.worst_at).as_secs() / 60);
        match self.shortest_by_age(now) {
            0 => format!("the longest recent delay was {worst_ms} ms, {minutes} min ago"),
            _ => "the link is still being measured".to_owned(),
        }
    }
}

impl Preset {
    /// Whether `lease` is only the longest lease.
    pub(crate) fn is_measured(&self) -> bool {
        self.name == Self::AUTO.name
    }

    /// The times that belong to a lease of this length.
    pub(crate) fn for_lease(self, lease: Duration) -> Self {
        self.steps().find(|it| it.lease >= lease).unwrap_or(self)
    }

    pub(crate) fn shortest(self) -> Self {
        self.for_lease(Duration::ZERO)
    }

    fn steps(self) -> impl Iterator<Item = Self> {
        STEPS.into_iter().take(if self.is_measured() { STEPS.len() } else { 0 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parts::call_context::samples::at;

    #[test]
    fn a_lease_lengthens_at_once_and_shortens_slowly() {
        let lease_ms =
            |it: LinkDelays, s: u64| it.times(Preset::AUTO, at(s * 1000)).lease.as_millis();
        let mut link = LinkDelays::default();
        link.record(Duration::from_millis(2), at(0));
        assert_eq!([0, 20, 40, 60].map(|s| lease_ms(link, s)), [5000, 2500, 1250, 625]);
        assert_eq!(link.times(Preset::SD, at(60_000)), Preset::SD);
        link.record(Duration::from_millis(700), at(100_000));
        assert_eq!([100, 7299, 7300, 11_000].map(|s| lease_ms(link, s)), [5000, 5000, 2500, 625]);
        link.restart();
        assert_eq!(lease_ms(link, 11_000), 5000);
    }
}
