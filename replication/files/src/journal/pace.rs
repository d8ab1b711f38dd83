//! Keeps a fast writer about a second ahead of its standby. That bounds the loss of writes without an fsync.
//!
//! Writes are counted in *steps*. The end of a step takes a ticket, as an fsync does, and the next writes wait for the
//! ticket of the step before. So two steps are on their way: the standby gets one while the active captures the other.

use std::mem::take;
use std::time::{Duration, Instant};

pub(super) struct Pace {
    open_bytes: u64,
    /// The two steps before the open one, oldest first.
    closed: [Step; 2],
    /// When the last step has ended.
    ended: Instant,
    step_bytes: u64,
}

#[derive(Clone, Copy, Default)]
struct Step {
    bytes: u64,
    ticket: u64,
}

impl Pace {
    pub(super) fn new(now: Instant) -> Self {
        Self { open_bytes: 0, closed: Default::default(), ended: now, step_bytes: STEP_BYTES_MIN }
    }

    /// Counts a write. Returns whether it fills the open step.
    pub(super) fn add(&mut self, bytes: u64, now: Instant) -> bool {
        self.open_bytes += bytes;
        // After a pause, the speed of the link is unknown.
        let is_old = now - self.ended > 2 * STEP_TIME;
        self.open_bytes >= if is_old { STEP_BYTES_MIN } else { self.step_bytes }
    }

    pub(super) fn end_step(&mut self, ticket: u64, now: Instant) {
        let bytes = take(&mut self.open_bytes);
        let [confirmed, last] = self.closed;

        // Since the last end, the standby has confirmed one step, and the service has written one. The slower one counts.
        let took_us = (now - self.ended).as_micros() as u64;
        let fitting = confirmed.bytes.min(bytes) * STEP_TIME.as_micros() as u64 / took_us.max(1);
        self.step_bytes = fitting.clamp(STEP_BYTES_MIN, STEP_BYTES_MAX);

        self.closed = [last, Step { bytes, ticket }];
        self.ended = now;
    }

    /// The ticket that writes wait for. 0: none.
    pub(super) fn awaited(&self) -> u64 {
        self.closed[0].ticket
    }
}

/// Two steps take less than a second.
const STEP_TIME: Duration = Duration::from_millis(450);
/// With smaller steps, an SD card would spend most of its time on the syncs of each state.
const STEP_BYTES_MIN: u64 = 4 << 20;
/// A second of gigabit Ethernet is two such steps. Without a ready standby, steps grow to this size.
const STEP_BYTES_MAX: u64 = 64 << 20;
/// A shorter write waits only if it ends a step. So a line in a log file does not wait for an upload.
pub(super) const DELAYED_BYTES_MIN: u64 = 1 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes 1 GB at 500 MB/s. A standby confirms one step after the other, each with a fixed cost. Returns the longest
    /// time that a byte was unconfirmed, and the bytes per second.
    fn upload(link_bytes_per_s: f64, fixed_s: f64) -> (f64, f64) {
        const WRITE_BYTES: u64 = 128 << 10;
        let origin = Instant::now();
        let at = |seconds: f64| origin + Duration::from_secs_f64(seconds);
        let (mut pace, mut confirmed_at) = (Pace::new(origin), vec![0.0_f64]);
        let (mut now, mut first, mut bytes, mut lag) = (0.0, None, 0, 0.0_f64);
        for _ in 0..(1 << 30) / WRITE_BYTES {
            now += WRITE_BYTES as f64 / 500e6;
            bytes += WRITE_BYTES;
            let began = *first.get_or_insert(now);
            if pace.add(WRITE_BYTES, at(now)) {
                pace.end_step(confirmed_at.len() as u64, at(now));
                let sent = confirmed_at[confirmed_at.len() - 1].max(now);
                confirmed_at.push(sent + fixed_s + bytes as f64 / link_bytes_per_s);
                lag = lag.max(confirmed_at[confirmed_at.len() - 1] - began);
                (first, bytes) = (None, 0);
            }
            now = now.max(confirmed_at[pace.awaited() as usize]);
        }
        (lag, f64::from(1 << 30) / now)
    }

    #[test]
    fn an_upload_stays_within_a_second_and_uses_most_of_the_link() {
        for (link, fixed_s) in [(11e6, 0.03), (30e6, 0.05), (115e6, 0.03)] {
            let (lag, speed) = upload(link, fixed_s);
            assert!(lag <= 1.0 && speed >= 0.8 * link, "{link}: {lag} s, {speed} bytes per second");
        }
    }

    #[test]
    fn a_slow_link_is_two_short_steps_behind() {
        let (lag, _) = upload(1e6, 0.0);
        assert!(lag <= 2.01 * STEP_BYTES_MIN as f64 / 1e6, "{lag} s");
    }
}
