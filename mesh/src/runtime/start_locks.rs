//! Delays the start of a stopped instance while files are copied into it, or until a restore replaces them.
//!
//! Such a copy does not go through the file server. A service that started meanwhile would see a part of the files, and its
//! standby would not get the rest.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::thread::sleep;
use std::time::Duration;

use hedgerow_core::service::order::Instance;

use super::worker::Thread;
use super::workers::{Workers, locked};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The instance does not start until each of its locks is dropped.
pub(crate) type StartLock = Arc<()>;

#[derive(Clone, Debug, Default)]
pub(super) struct StartLocks(Arc<Mutex<BTreeMap<String, Weak<()>>>>);

impl Workers {
    /// None: the instance runs, or is being started or stopped.
    #[cfg_attr(not(feature = "containers"), expect(dead_code, reason = "only `cp` needs it"))]
    pub(crate) fn lock_start(&self, instance: &Instance) -> Option<StartLock> {
        // A start that begins after this check waits for the mutex, and then sees the lock.
        let mut all = locked(&self.start_locks.0);
        (!self.has(instance)).then(|| lock(&mut all, instance))
    }

    /// Delays each start that begins from now on. The instance may still run.
    #[cfg(feature = "containers")]
    pub(crate) fn lock_next_start(&self, instance: &Instance) -> StartLock {
        lock(&mut locked(&self.start_locks.0), instance)
    }

    pub(crate) fn is_start_locked(&self, instance: &str) -> bool {
        locked(&self.start_locks.0).get(instance).is_some_and(|lock| lock.strong_count() > 0)
    }

    /// Blocks while the instance has a lock. False: the instance was stopped meanwhile.
    pub(super) fn wait_for_start_locks(&self, thread: &Thread) -> bool {
        while self.is_start_locked(&thread.instance.to_string()) {
            sleep(POLL_INTERVAL);
            if thread.was_stopped() {
                return false;
            }
        }
        true
    }
}

fn lock(all: &mut BTreeMap<String, Weak<()>>, instance: &Instance) -> StartLock {
    all.retain(|_, lock| lock.strong_count() > 0);
    let entry = all.entry(instance.to_string()).or_default();
    let lock = entry.upgrade().unwrap_or_default();
    *entry = Arc::downgrade(&lock);
    lock
}
