//! The threads that check whether services could be started here.
//!
//! A check may fetch images, or wait for a disk that hangs. So each version of an instance has its own thread, and one at most.
//! The node repeats a check that is dropped.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::thread;

use hedgerow_core::service::order::Instance;
use hedgerow_core::state::specs::SpecHash;
use hedgerow_sys::threads::SpawnThread as _;

use super::workers::locked;

/// The maximum number of versions of one instance that are checked at once: the current one, a new one, and an
/// abandoned one.
const VERSIONS_MAX: usize = 3;

/// An instance, and the order with its specification.
type Version = (Instance, SpecHash);

/// The versions that are being checked.
#[derive(Clone, Debug, Default)]
pub(super) struct Checks(Arc<Mutex<BTreeSet<Version>>>);

/// A check that is in progress.
struct CheckGuard(Checks, Version);

impl Checks {
    pub(super) fn spawn(&self, version: Version, check: impl FnOnce() + Send + 'static) {
        let mut all = locked(&self.0);
        let others = all.iter().filter(|(instance, _)| *instance == version.0).count();
        if others >= VERSIONS_MAX || !all.insert(version.clone()) {
            return;
        }
        drop(all);
        let guard = CheckGuard(self.clone(), version);
        let spawned =
            thread::Builder::new().name("hedgerow-check".to_owned()).spawn_boxed(move || {
                check();
                drop(guard);
            });
        if let Err(error) = spawned {
            tracing::warn!(%error, "cannot check whether a service could be started");
        }
    }
}

impl Drop for CheckGuard {
    fn drop(&mut self) {
        locked(&self.0.0).remove(&self.1);
    }
}
