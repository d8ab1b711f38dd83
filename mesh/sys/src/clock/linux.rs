//! The lease clock and its timer on Linux.

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rustix::time::{
    ClockId, Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};

use super::{NS_PER_S, clock_ns, now_ns};

/// Wakes a `poll` when the lease clock is likely to have reached an instant.
///
/// It is a `CLOCK_BOOTTIME` timerfd, so it continues through suspend. `CLOCK_BOOTTIME` may be slewed against the lease clock, so
/// a far instant is approached in steps of seven eighths. An early wake-up is normal: the caller calls [`Timer::arm`] again with
/// the same instant.
///
/// From tokio: `AsyncFd::with_interest(timer, Interest::READABLE)`, then in the caller's `select!`
/// await `readable_mut()`, call `get_inner_mut().clear()` and `guard.clear_ready()`, read
/// [`now_ns`], run what is due and arm again.
#[derive(Debug)]
pub struct Timer {
    fd: OwnedFd,
    due_boot_ns: Option<u64>,
    /// The instant of the lease clock, and the kind of wait, that `due_boot_ns` was made for.
    armed_for: (u64, bool),
}

impl Timer {
    /// A timer that is not armed.
    ///
    /// # Errors
    /// If the process is out of file descriptors.
    pub fn new() -> io::Result<Self> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        Ok(Self {
            fd: timerfd_create(TimerfdClockId::Boottime, flags)?,
            due_boot_ns: None,
            armed_for: (0, false),
        })
    }

    /// Wakes at the lease-clock instant `at_ns` or some time before it; at once if it has passed.
    ///
    /// Replaces the instant that was set earlier.
    ///
    /// # Errors
    /// Only those of `timerfd_settime`; none are expected.
    pub fn arm(&mut self, at_ns: u64) -> io::Result<()> {
        self.set(at_ns, true)
    }

    /// As [`Timer::arm`], but with one wake-up instead of three or four. It is late by as much as NTP slows the clock
    /// during the wait: normally 0.05 % at most, and 8.3 % while chrony corrects a large error. No kill may rely on it.
    ///
    /// # Errors
    /// As [`Timer::arm`].
    pub fn arm_in_one_step(&mut self, at_ns: u64) -> io::Result<()> {
        self.set(at_ns, false)
    }

    fn set(&mut self, at_ns: u64, in_steps: bool) -> io::Result<()> {
        let (left, boot) = (at_ns.saturating_sub(now_ns()), clock_ns(ClockId::Boottime));
        let is_armed = self.due_boot_ns.is_some_and(|due| boot < due);
        if is_armed && left > 0 && self.armed_for == (at_ns, in_steps) {
            return Ok(());
        }
        let due = boot.saturating_add(if in_steps { approach(left) } else { left }).max(1);
        self.settime(due)?;
        (self.due_boot_ns, self.armed_for) = (Some(due), (at_ns, in_steps));
        Ok(())
    }

    /// Disarms the timer.
    ///
    /// # Errors
    /// As [`Timer::arm`].
    pub fn disarm(&mut self) -> io::Result<()> {
        self.due_boot_ns = None;
        self.settime(0)
    }

    /// Consumes an expiry, and returns by how much the wake-up was late. `None` if nothing expired.
    ///
    /// The lateness says how long this process could not run, because of the scheduler, a page fault,
    /// `SIGSTOP` or suspend. It is measured on the timer's own clock, so slew does not count. Call it on
    /// every wake-up; a spurious call returns `None`.
    pub fn clear(&mut self) -> Option<Duration> {
        let mut count = [0; 8];
        rustix::io::read(&self.fd, &mut count).ok()?;
        let due = self.due_boot_ns.take()?;
        Some(Duration::from_nanos(clock_ns(ClockId::Boottime).saturating_sub(due)))
    }

    fn settime(&self, due_ns: u64) -> io::Result<()> {
        let spec = Itimerspec { it_interval: timespec(0), it_value: timespec(due_ns) };
        timerfd_settime(&self.fd, TimerfdTimerFlags::ABSTIME, &spec)?;
        Ok(())
    }
}

impl AsFd for Timer {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

impl AsRawFd for Timer {
    fn as_raw_fd(&self) -> RawFd {
        self.fd.as_raw_fd()
    }
}

pub(super) fn read() -> u64 {
    let mut best = BracketedRead::take();
    for _ in 1..BRACKET_TRIES_MAX {
        if best.width() <= BRACKET_WIDTH_NS {
            break;
        }
        let next = BracketedRead::take();
        if next.width() < best.width() {
            best = next;
        }
    }
    let suspended = best.suspended(SUSPENDED.load(Ordering::Acquire));
    SUSPENDED.store(suspended, Ordering::Release);
    // This clock is read last: a pause before this line makes the result later than the true time, never
    // earlier.
    clock_ns(ClockId::MonotonicRaw).saturating_add(suspended)
}

/// `CLOCK_BOOTTIME` read between two reads of `CLOCK_MONOTONIC`.
struct BracketedRead {
    before: u64,
    boot: u64,
    after: u64,
}

impl BracketedRead {
    fn take() -> Self {
        let before = clock_ns(ClockId::Monotonic);
        let boot = clock_ns(ClockId::Boottime);
        let after = clock_ns(ClockId::Monotonic);
        Self { before, boot, after }
    }

    fn width(&self) -> u64 {
        self.after.saturating_sub(self.before)
    }

    /// The time spent in suspend: `known` if that is consistent with this reading, otherwise the lower bound from this
    /// reading.
    fn suspended(&self, known: u64) -> u64 {
        let lower = self.boot.saturating_sub(self.after);
        let upper = self.boot.saturating_sub(self.before);
        if (lower..=upper).contains(&known) { known } else { lower }
    }
}

fn approach(remaining_ns: u64) -> u64 {
    if remaining_ns <= APPROACH_NS { remaining_ns } else { remaining_ns - remaining_ns / 8 }
}

fn timespec(ns: u64) -> Timespec {
    Timespec { tv_sec: (ns / NS_PER_S) as _, tv_nsec: (ns % NS_PER_S) as _ }
}

/// Nanoseconds that this board has spent in suspend since it booted, as last measured.
static SUSPENDED: AtomicU64 = AtomicU64::new(0);

/// Two reads this close together are precise enough: 0.01 % of the shortest time that is allowed for killing a service.
const BRACKET_WIDTH_NS: u64 = 10_000;
const BRACKET_TRIES_MAX: u32 = 8;
/// For a nearer instant, the timer is set to the instant itself: 8.3 % of this is 0.2 ms.
const APPROACH_NS: u64 = 2_000_000;

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::event::{PollFd, PollFlags, poll};

    #[test]
    fn a_stall_between_two_reads_is_not_mistaken_for_suspend() {
        let stalled = BracketedRead { before: 1_000, boot: 51_000, after: 51_010 };
        assert_eq!(stalled.suspended(7), 7, "between 0 and 50,000 is possible: keep what is known");
        let suspended = BracketedRead { before: 1_000, boot: 61_005, after: 1_010 };
        assert_eq!(suspended.suspended(7), 59_995);
    }

    #[test]
    fn a_far_instant_is_approached_and_a_near_one_is_met() {
        assert_eq!(approach(0), 0);
        assert_eq!(approach(APPROACH_NS), APPROACH_NS);
        assert_eq!(approach(8_000_000_000), 7_000_000_000);
    }

    #[test]
    fn the_timer_wakes_a_poll_and_the_clock_has_passed_the_instant_in_the_end() {
        let mut timer = Timer::new().unwrap();
        assert_eq!(timer.clear(), None, "a spurious call is a no-op");
        let at = now_ns() + 20_000_000;
        let mut wakes = 0;
        while now_ns() < at {
            timer.arm(at).unwrap();
            let wait = Timespec { tv_sec: 5, tv_nsec: 0 };
            let ready = poll(&mut [PollFd::new(&timer, PollFlags::IN)], Some(&wait)).unwrap();
            assert_eq!(ready, 1, "the timer did not fire within 5 s");
            assert!(timer.clear().is_some());
            wakes += 1;
        }
        assert!(wakes < 40, "{wakes} wake-ups for one instant");
    }

    #[test]
    fn an_instant_that_has_passed_wakes_at_once() {
        let mut timer = Timer::new().unwrap();
        timer.arm(0).unwrap();
        let wait = Timespec { tv_sec: 5, tv_nsec: 0 };
        assert_eq!(poll(&mut [PollFd::new(&timer, PollFlags::IN)], Some(&wait)).unwrap(), 1);
    }
}
