//! Lets a capture run before other programs while a service is paused for it.
//!
//! Linux shares the processor between groups first, and then between the threads of a group. Under systemd the group is
//! the agent's unit, which has a high `CPUWeight`. Elsewhere it is mostly the session (autogroup).

#![allow(clippy::disallowed_methods, reason = "the kernel makes these paths")]

use std::fs;
use std::sync::{Mutex, PoisonError};

use rustix::process::{getpriority_process, setpriority_process};
use rustix::thread::gettid;

/// Ten nice levels give nine times the share of a busy program. More would starve the threads that renew leases.
const STEPS: i32 = 10;
const NICE_MIN: i32 = -20;
const AUTOGROUP: &str = "/proc/self/autogroup";

/// The number of captures with a raised priority, and the nice value that the session gets back after the last one.
static SESSION: Mutex<(usize, Option<i32>)> = Mutex::new((0, None));

/// A higher priority for this thread, and for the threads that it starts, until this is dropped.
pub(crate) struct PriorityGuard {
    nice: i32,
}

impl PriorityGuard {
    /// `None` without the privilege (root, `CAP_SYS_NICE` or `RLIMIT_NICE`).
    pub(crate) fn begin() -> Option<Self> {
        let nice = getpriority_process(Some(gettid())).ok()?;
        setpriority_process(Some(gettid()), nice - STEPS).ok()?;
        let (count, former) = &mut *SESSION.lock().unwrap_or_else(PoisonError::into_inner);
        *count += 1;
        *former = former.or_else(raise_session);
        Some(Self { nice })
    }
}

impl Drop for PriorityGuard {
    fn drop(&mut self) {
        // Every thread may lower its own priority.
        let _ = setpriority_process(Some(gettid()), self.nice);
        let (count, former) = &mut *SESSION.lock().unwrap_or_else(PoisonError::into_inner);
        *count -= 1;
        // If the kernel refuses, the next capture tries again.
        former.take_if(|nice| *count == 0 && fs::write(AUTOGROUP, nice.to_string()).is_ok());
    }
}

/// Returns the former nice value. The session of another program, such as a user's shell, stays as it is.
fn raise_session() -> Option<i32> {
    let stat = fs::read_to_string("/proc/self/stat").ok()?;
    let (process, fields) = (stat.split_once(' ')?.0, stat.rsplit_once(") ")?.1);
    fields.split(' ').nth(3).filter(|leader| *leader == process)?;
    let nice: i32 = fs::read_to_string(AUTOGROUP).ok()?.split_whitespace().last()?.parse().ok()?;
    fs::write(AUTOGROUP, (nice - STEPS).max(NICE_MIN).to_string()).ok()?;
    Some(nice)
}
