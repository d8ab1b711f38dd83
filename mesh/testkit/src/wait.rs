//! Waiting for a condition. The timeout only ends a test that hangs: it is not a check of speed.

use std::thread;
use std::time::{Duration, Instant};

/// More time than an ordinary step needs on a busy computer.
pub const TIMEOUT: Duration = Duration::from_secs(60);
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Polls until `condition` is true. Panics after [`TIMEOUT`].
#[track_caller]
pub fn until(what: &str, condition: impl FnMut() -> bool) {
    until_within(what, TIMEOUT, condition);
}

/// Polls until `condition` is true. Panics after `timeout`.
#[track_caller]
pub fn until_within(what: &str, timeout: Duration, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    let mut check_start = start;
    while !condition() {
        assert!(start.elapsed() < timeout, "not within {timeout:?}: {what}");
        // A check that starts a program must leave the processor to the boards.
        thread::sleep((check_start.elapsed() * 3).clamp(PAUSE_MIN, PAUSE_MAX));
        check_start = Instant::now();
    }
}

/// Polls until `find` returns a value. Panics after [`TIMEOUT`].
#[track_caller]
pub fn until_some<T>(what: &str, find: impl FnMut() -> Option<T>) -> T {
    until_some_within(what, TIMEOUT, find)
}

/// Polls until `find` returns a value. Panics after `timeout`.
#[track_caller]
pub fn until_some_within<T>(
    what: &str,
    timeout: Duration,
    mut find: impl FnMut() -> Option<T>,
) -> T {
    let mut found = None;
    until_within(what, timeout, || {
        found = find();
        found.is_some()
    });
    found.unwrap()
}
