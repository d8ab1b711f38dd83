//! The lease clock, and a timer that wakes on it.
//!
//! **What.** [`now_ns`] is the only clock for leases and other deadlines. The agent, the shim and every program that
//! reads a lease file use it. It is `CLOCK_MONOTONIC_RAW + (CLOCK_BOOTTIME - CLOCK_MONOTONIC)`, in nanoseconds.
//!
//! **Why not a simpler one.** `CLOCK_MONOTONIC` and std's `Instant` stop while the board is suspended, so a lease would survive a
//! long suspend. `CLOCK_BOOTTIME` counts suspend, but NTP slews it (chrony by up to 8.3 %), and leases allow only 1 %. The raw
//! clock runs at the rate of the crystal. The difference of the other two is the time spent in suspend, and slewing does not
//! change it.
//!
//! **How.** The three clocks cannot be read at one instant. `CLOCK_BOOTTIME` is read between two reads of `CLOCK_MONOTONIC`. The
//! known time in suspend changes only if these three reads prove that it did. So a process that was preempted between two reads
//! does not see a suspend.
//!
//! **Out of scope.** The lease clock does not know the time of day. Readings of two boards, of two boots (see [`boot_id`]) or of
//! two Linux time namespaces cannot be compared. A [`Timer`] only *wakes* its caller, who reads [`now_ns`] again and decides.
//!
//! **macOS**, for development, uses its `CLOCK_MONOTONIC`, which NTP may slew. It has no timer here, and no id of the boot.

#[cfg(target_os = "linux")]
mod linux;

use std::fs;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};

#[cfg(target_os = "linux")]
pub use self::linux::Timer;
#[cfg(target_os = "linux")]
use self::linux::read;

/// Now, on this board's lease clock, in nanoseconds. Never goes back within a process.
///
/// Two processes of one board that read the clock at the same instant differ by some microseconds at most. The agent
/// wraps the number in the `Time` of the protocol core.
pub fn now_ns() -> u64 {
    let now = read();
    LAST.fetch_max(now, Ordering::AcqRel).max(now)
}

/// The board's wall clock, in Unix seconds. It may jump, so no lease depends on it.
pub fn unix_now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

/// The kernel's random id of this boot, 36 characters.
///
/// A reading of the lease clock has a meaning only together with this id: after a reboot the clock starts again near
/// zero.
///
/// # Errors
/// If `/proc` is not mounted.
pub fn boot_id() -> io::Result<String> {
    Ok(fs::read_to_string("/proc/sys/kernel/random/boot_id")?.trim().to_owned())
}

/// This clock of macOS counts suspend.
#[cfg(target_os = "macos")]
fn read() -> u64 {
    clock_ns(ClockId::Monotonic)
}

fn clock_ns(clock: ClockId) -> u64 {
    let time = clock_gettime(clock);
    let secs = u64::try_from(time.tv_sec).expect("these clocks start at boot and are not negative");
    let nanos = u64::try_from(time.tv_nsec).expect("the kernel normalises to 0..1e9");
    secs.saturating_mul(NS_PER_S).saturating_add(nanos)
}

static LAST: AtomicU64 = AtomicU64::new(0);

const NS_PER_S: u64 = 1_000_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_never_goes_back() {
        let mut last = 0;
        for _ in 0..100_000 {
            let now = now_ns();
            assert!(now >= last);
            last = now;
        }
    }

    #[test]
    fn a_boot_has_one_name() {
        assert_eq!(boot_id().unwrap(), boot_id().unwrap());
        assert_eq!(boot_id().unwrap().len(), 36);
    }
}
