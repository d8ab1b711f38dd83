//! Effective time: the time by which a board judges tickets and orders.
//!
//! A board without a battery-backed clock boots in 1970, and must still know whether a ticket has expired. So
//! a clock that shows a time before this build counts as no clock. Then the newest time that the root key
//! signed counts for tickets, or the time of the build if that is later. Times that other members claim do
//! not count.
//!
//! If the board's clock is plausible, only that clock is used. The clock may also be set back. So a wrong time, of this
//! clock or of another one, does no harm after the clock was set (rule `own-clock-first`).

use crate::base::machine::Time;

/// Unix seconds of this release. No board runs this program at an earlier time.
pub const BUILD_UNIX: u64 = 1_795_219_200;
/// How far a signed time may lead the time of this build and still count on a board without a clock, seconds:
/// ten years. No board runs one release for longer, so a later time comes from a wrong clock.
pub const SIGNED_LEAD_MAX: u64 = 10 * 365 * 86_400;

/// Computes effective time between two readings of the board's clock.
#[derive(Clone, Copy, Debug)]
pub struct EffectiveTime {
    /// The last reading, right or wrong.
    shown: Reading,
    /// The last reading, if the clock may be right.
    clock: Option<Reading>,
    /// The time of the build when this process started.
    build: Reading,
    /// The newest time that the root key signed, or that of the build.
    signed: Reading,
}

#[derive(Clone, Copy, Debug)]
struct Reading {
    unix: u64,
    at: Time,
}

impl Reading {
    fn at(&self, now: Time) -> u64 {
        self.unix.saturating_add(now.since(self.at).as_secs())
    }
}

impl EffectiveTime {
    /// Starts with the time of the build.
    pub fn new(now: Time) -> Self {
        let build = Reading { unix: BUILD_UNIX, at: now };
        Self { shown: Reading { unix: 0, at: now }, clock: None, build, signed: build }
    }

    /// Records a reading of the board's clock.
    pub fn read_clock(&mut self, unix: u64, now: Time) {
        self.shown = Reading { unix, at: now };
        self.clock = (unix >= BUILD_UNIX).then_some(self.shown);
    }

    /// Records the time of a ticket that the root key signed.
    pub fn saw_signed(&mut self, unix: u64, now: Time) {
        if unix > self.signed.at(now) && unix <= BUILD_UNIX + SIGNED_LEAD_MAX {
            self.signed = Reading { unix, at: now };
        }
    }

    /// Whether the board has a clock that may be right.
    pub fn has_clock(&self) -> bool {
        self.clock.is_some()
    }

    /// The time that the board's clock shows, right or wrong, unix seconds. Files of this board have such times.
    pub fn shown(&self, now: Time) -> u64 {
        self.shown.at(now)
    }

    /// The time by which tickets expire, unix seconds.
    pub fn for_tickets(&self, now: Time) -> u64 {
        self.clock.unwrap_or(self.signed).at(now)
    }

    /// The time by which orders expire, unix seconds. Orders last a minute, so a signed time says nothing
    /// about them.
    pub fn for_orders(&self, now: Time) -> u64 {
        self.clock.unwrap_or(self.build).at(now)
    }
}

/// The names in release 0.1.0.
#[doc(hidden)]
impl EffectiveTime {
    pub fn saw(&mut self, unix: u64, now: Time) {
        self.read_clock(unix, now);
    }

    pub fn unix_at(&self, now: Time) -> u64 {
        self.for_tickets(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parts::call_context::samples::at;

    const YEAR: u64 = 365 * 86_400;

    #[test]
    fn a_ticket_from_years_ahead_does_not_change_the_time_of_a_board_with_a_clock() {
        let mut time = EffectiveTime::new(at(0));
        time.saw_signed(BUILD_UNIX + 5 * YEAR, at(0));
        time.read_clock(BUILD_UNIX + 100, at(1_000));
        assert_eq!(time.for_tickets(at(3_000)), BUILD_UNIX + 102);
        assert_eq!(time.for_orders(at(3_000)), BUILD_UNIX + 102);
    }

    #[test]
    fn a_clock_that_was_years_ahead_is_right_as_soon_as_it_is_set() {
        let mut time = EffectiveTime::new(at(0));
        time.read_clock(BUILD_UNIX + 5 * YEAR, at(0));
        time.read_clock(BUILD_UNIX + 100, at(1_000));
        assert_eq!(time.for_orders(at(1_000)), BUILD_UNIX + 100);
    }

    #[test]
    fn a_board_without_a_clock_judges_tickets_by_what_root_signed() {
        let mut time = EffectiveTime::new(at(0));
        time.read_clock(7, at(0));
        assert!(!time.has_clock());
        assert_eq!(time.for_tickets(at(0)), BUILD_UNIX);
        time.saw_signed(BUILD_UNIX + YEAR, at(0));
        time.saw_signed(BUILD_UNIX + SIGNED_LEAD_MAX + 1, at(0));
        assert_eq!(time.for_tickets(at(5_000)), BUILD_UNIX + YEAR + 5);
        assert_eq!(time.for_orders(at(5_000)), BUILD_UNIX + 5, "orders count from the build");
    }
}
