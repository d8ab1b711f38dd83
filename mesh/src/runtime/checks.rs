//! The threads that check whether services could be started here.
//!
//! A check may fetch images, or wait for a disk that hangs. So each instance has its own thread, and one at most. The node
//! repeats a check that is dropped.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::thread;

use hedgerow_core::service::order::Instance;

use super::workers::locked;

/// The instances that are being checked.
#[derive(Clone, Debug, Default)]
pub(super) struct Checks(Arc<Mutex<BTreeSet<Instance>>>);

/// A check that is under way.
struct Turn(Checks, Instance);

impl Checks {
    pub(super) fn spawn(&self, instance: Instance, check: impl FnOnce() + Send + 'static) {
        if !locked(&self.0).insert(instance.clone()) {
            return;
        }
        let turn = Turn(self.clone(), instance);
        let spawned = thread::Builder::new().name("hedgerow-check".to_owned()).spawn(move || {
            check();
            drop(turn);
        });
        if let Err(error) = spawned {
            tracing::warn!(%error, "cannot check whether a service could be started");
        }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        locked(&self.0.0).remove(&self.1);
    }
}
