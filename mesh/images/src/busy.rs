//! Tracks the blobs and images that are in use. Only one thread at a time fetches such a digest, and the digest is
//! never removed.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, TryLockError};

use crate::digest::Digest;

/// A digest is in use as long as a clone of its claim exists. The thread that locks the claim fetches or unpacks the
/// digest.
pub(crate) type Claim = Arc<Mutex<()>>;

/// All digests that are in use.
#[derive(Default)]
pub(crate) struct Busy(Mutex<HashMap<Digest, Claim>>);

impl Busy {
    pub(crate) fn claim(&self, digest: &Digest) -> Claim {
        lock(&self.0).entry(digest.clone()).or_default().clone()
    }

    /// Whether a thread is fetching or unpacking this digest.
    pub(crate) fn is_in_progress(&self, digest: &Digest) -> bool {
        let claims = lock(&self.0);
        let claim = claims.get(digest).map(|claim| claim.try_lock());
        matches!(claim, Some(Err(TryLockError::WouldBlock)))
    }

    /// Runs `remove`, and lets no new claim begin meanwhile. `remove` can ask whether a digest is in use.
    pub(crate) fn exclude<T>(&self, remove: impl FnOnce(&dyn Fn(&Digest) -> bool) -> T) -> T {
        let mut claims = lock(&self.0);
        claims.retain(|_, claim| Arc::strong_count(claim) > 1);
        remove(&|digest| claims.contains_key(digest))
    }
}

/// Locks a mutex and ignores poisoning. The guarded data is on the disk, and is consistent at all times.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
