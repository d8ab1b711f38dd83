//! The arithmetic of leases and promises. No other file computes their times (rule `lease-from-request`).
//!
//! A lease is an agreement between two boards with two clocks. The holder counts the lease from the moment
//! when it *sent* the request. The grantor counts its promise from the moment when it *received* the request,
//! and for a little longer: as much as two clocks can drift apart in that time (Gray and Cheriton, SOSP 1989,
//! section 2). So the holder always stops before the grantor may support another board.
//!
//! ```text
//! holder   sent ├──────────── L ───────────┤ the lease ends
//! grantor       └▶ received ├──── L (1+ρ)/(1−ρ) ────┤ may promise another board
//! ```

use core::time::Duration;

use super::machine::Time;

/// How far a board's clock may run too fast or too slow, parts per thousand. Crystals stay below 0.1; the
/// rest is for heat and for a bad crystal.
pub const CLOCK_DRIFT_PERMILLE: u32 = 10;
/// The longest lease that a node promises, whatever a peer asks for.
pub const LEASE_MAX: Duration = Duration::from_secs(60);

/// The times of leases. Boards may use different ones: a grantor promises the length that the holder asks
/// for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Preset {
    /// The name in configuration and status.
    pub name: &'static str,
    /// h: the time between two renewals of a lease.
    pub heartbeat: Duration,
    /// L: the length of a lease.
    pub lease: Duration,
    /// t: a standby waits L + t without a heartbeat before it asks to take over.
    pub grace: Duration,
    /// D: the time that it may take to kill a service.
    pub kill_bound: Duration,
    /// How long a voter may be silent before another board takes its place.
    pub voter_grace: Duration,
}

impl Preset {
    /// How long a board may stall without losing its leases: L − D − 3h.
    pub fn stall_max(&self) -> Duration {
        self.lease.saturating_sub(self.kill_bound + self.heartbeat * 3)
    }
}

impl Preset {
    /// Direct LAN paths with round trips below 20 ms (p99), and boards that never stall for more than 0.55 s.
    pub const LAN: Self = Self {
        name: "lan",
        heartbeat: Duration::from_millis(250),
        lease: Duration::from_millis(1500),
        grace: Duration::from_millis(300),
        kill_bound: Duration::from_millis(200),
        voter_grace: Duration::from_secs(10),
    };
    /// Boards on SD cards, whose processes stall.
    pub const SD: Self = Self {
        name: "sd",
        heartbeat: Duration::from_millis(500),
        lease: Duration::from_secs(3),
        grace: Duration::from_millis(500),
        kill_bound: Duration::from_millis(300),
        voter_grace: Duration::from_secs(60),
    };
    /// Everything else.
    pub const WAN: Self = Self {
        name: "wan",
        heartbeat: Duration::from_secs(1),
        lease: Duration::from_secs(5),
        grace: Duration::from_secs(1),
        kill_bound: Duration::from_millis(500),
        voter_grace: Duration::from_secs(60),
    };
    /// As [`Self::WAN`], but boards ask for shorter leases where they measure short delays.
    pub const AUTO: Self =
        Self { name: "auto", kill_bound: Duration::from_millis(200), ..Self::WAN };

    /// The preset of that name.
    pub fn named(name: &str) -> Option<Self> {
        [Self::LAN, Self::SD, Self::WAN, Self::AUTO].into_iter().find(|preset| preset.name == name)
    }
}

/// A time in whole milliseconds, as messages and records carry it. Longer times than 49 days are capped.
pub(crate) fn millis(time: Duration) -> u32 {
    u32::try_from(time.as_millis()).unwrap_or(u32::MAX)
}

/// How long a grantor's promise binds for a lease of length `lease`, on the grantor's clock.
pub fn promised(lease: Duration) -> Duration {
    let drift = u128::from(CLOCK_DRIFT_PERMILLE);
    let nanos = lease.min(LEASE_MAX).as_nanos() * (1000 + drift);
    let nanos = nanos.div_ceil(1000 - drift);
    Duration::from_nanos(u64::try_from(nanos).expect("at most 62 seconds"))
}

/// The longest lease that a board may grant if its own lease still runs for `left`. The granted lease then
/// ends first on every clock (rule `nested-lease`).
pub fn nested(left: Duration) -> Duration {
    let drift = u128::from(CLOCK_DRIFT_PERMILLE);
    let nanos = left.min(LEASE_MAX).as_nanos() * (1000 - drift) / (1000 + drift);
    Duration::from_nanos(u64::try_from(nanos).expect("less than a minute"))
}

/// A grantor's promise: until it ends, the grantor supports no other board. Only its holder can shorten it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Promise {
    until: Time,
}

impl Promise {
    /// Promises a lease of that length, for a request that came now.
    pub fn extend(&mut self, now: Time, lease: Duration) {
        self.until = self.until.max(now + promised(lease));
    }

    /// Extends the promise to at least `until`. Either this node granted leases in an earlier role (rule
    /// `issued-lease-binds`), or the node has restarted and may have forgotten a promise.
    pub fn hold_until(&mut self, until: Time) {
        self.until = self.until.max(until);
    }

    /// The holder has returned its lease.
    pub(crate) fn end(&mut self, now: Time) {
        self.until = self.until.min(now);
    }

    /// Whether the promise still binds.
    pub fn binds(&self, now: Time) -> bool {
        now < self.until
    }

    /// When the promise ends.
    pub fn until(&self) -> Time {
        self.until
    }
}

/// The end of the holder's lease, if enough voters have answered.
///
/// `sent` has one entry for each voter: when the newest request was sent that the voter has answered. The
/// lease ends `lease` after the newest time that a majority reaches.
pub fn lease_end(sent: &mut [Option<Time>], lease: Duration) -> Option<Time> {
    if sent.is_empty() {
        return None;
    }
    sent.sort_unstable_by(|a, b| b.cmp(a));
    sent[sent.len() / 2].map(|at| at + lease)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// For any two clocks within the bound, any delay and any length, the holder's lease ends before the
        /// grantor is free, in true time.
        #[test]
        fn a_promise_outlives_its_lease_on_any_two_clocks(
            lease_ms in 100_u64..60_000,
            delay_us in 0_u64..10_000_000,
            holder_ppm in -10_000_i64..=10_000,
            grantor_ppm in -10_000_i64..=10_000,
        ) {
            let lease = Duration::from_millis(lease_ms);
            // True nanoseconds from the holder's request to the end of the lease and of the promise.
            let truly = |local: u128, ppm: i64| local * 1_000_000 / (1_000_000 + i128::from(ppm)) as u128;
            let holder_stops = truly(lease.as_nanos(), holder_ppm);
            let mut promise = Promise::default();
            promise.extend(Time(0), lease);
            let grantor_free = u128::from(delay_us) * 1000 + truly(u128::from(promise.until().0), grantor_ppm);
            prop_assert!(holder_stops <= grantor_free + 1);
        }

        /// A lease always has the answers of a majority.
        #[test]
        fn a_lease_needs_a_majority(answers in prop::collection::vec(prop::option::of(0_u64..1000), 1..8)) {
            let lease = Duration::from_nanos(50);
            let mut sent: Vec<Option<Time>> = answers.iter().map(|a| a.map(Time)).collect();
            if let Some(end) = lease_end(&mut sent, lease) {
                let support = answers.iter().flatten().filter(|at| **at + 50 >= end.0).count();
                prop_assert!(support * 2 > answers.len());
            } else {
                prop_assert!(answers.iter().flatten().count() * 2 <= answers.len());
            }
        }
    }

    #[test]
    fn a_promise_is_never_shortened() {
        let mut promise = Promise::default();
        promise.extend(Time(1_000_000_000), Duration::from_secs(5));
        let until = promise.until();
        promise.extend(Time(2_000_000_000), Duration::from_secs(1));
        assert_eq!(promise.until(), until);
    }

    #[test]
    fn each_preset_is_found_by_its_name() {
        for preset in [Preset::LAN, Preset::SD, Preset::WAN] {
            assert_eq!(Preset::named(preset.name), Some(preset));
        }
        assert_eq!(Preset::named("dsl"), None);
        assert_eq!(Preset::LAN.stall_max(), Duration::from_millis(550));
    }

    proptest! {
        /// A lease that is granted under another lease ends before that one on every clock.
        #[test]
        fn a_nested_lease_ends_with_the_outer_one_and_hardly_earlier(left_ms in 1_u64..60_000) {
            let left = Duration::from_millis(left_ms);
            prop_assert!(promised(nested(left)) <= left + Duration::from_nanos(2));
            prop_assert!(promised(nested(left)) * 100 > left * 99);
        }
    }

    #[test]
    fn a_promise_binds_until_its_end_and_not_at_it() {
        let mut promise = Promise::default();
        promise.hold_until(Time(50));
        assert!(promise.binds(Time(49)) && !promise.binds(Time(50)));
        promise.hold_until(Time(40));
        assert_eq!(promise.until(), Time(50));
    }
}
