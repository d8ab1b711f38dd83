//! Lets a service take the space of the older states of other services on its disk.
//!
//! A volume expects an [eviction](super::evict) only while its file server runs. At other times, a fold may need its packs.
//! Two file locks keep those times apart:
//!
//! - A running guard has a shared lock on its folder `removed`.
//! - A neighbour locks the folder of the guard while it tests that lock and evicts. [`clear`](super::clear) waits for
//!   this lock, and comes between each run and the next fold.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};
use rustix::io::{Errno, retry_on_intr};

use super::{FOLDER, REMOVED, evict, trial};

/// Allows evictions by neighbours until the result is dropped.
pub(super) fn allow_evictions(guard: &Path) -> io::Result<File> {
    lock(&guard.join(REMOVED), FlockOperation::LockShared)
}

/// Waits until no neighbour evicts. None begins until the result is dropped.
pub(super) fn block_evictions(guard: &Path) -> io::Result<File> {
    lock(guard, FlockOperation::LockExclusive)
}

/// Frees `bytes` in the other volumes, as far as possible. Returns how much that has freed.
pub(super) fn evict(guard: &Path, bytes: u64) -> u64 {
    let mut freed = 0;
    for other in guards_on_disk(guard) {
        if freed >= bytes {
            break;
        }
        if let Some(_locked) = lock_if_evictable(&other) {
            freed += evict::evict(&other, bytes - freed).unwrap_or(0);
        }
    }
    freed
}

/// The guards whose volumes [`evict()`] would use now.
pub(super) fn evictable(guard: &Path) -> impl Iterator<Item = PathBuf> {
    guards_on_disk(guard).filter(|other| lock_if_evictable(other).is_some())
}

fn lock_if_evictable(guard: &Path) -> Option<File> {
    let locked = block_evictions(guard).ok()?;
    let probe = File::open(guard.join(REMOVED)).ok()?;
    let is_running =
        flock(probe, FlockOperation::NonBlockingLockExclusive) == Err(Errno::WOULDBLOCK);

    (is_running && !trial::is_open(guard)).then_some(locked)
}

/// The guards of the other stores that share the disk of this one.
fn guards_on_disk(guard: &Path) -> impl Iterator<Item = PathBuf> {
    let (device, stores) = (device_of(guard), store_of(guard).and_then(Path::parent));
    let guards = stores.into_iter().flat_map(evict::paths).map(|store| store.join(FOLDER));
    guards.filter(move |other| other != guard && device_of(other) == device)
}

/// The folder of the guard need not exist yet.
pub(super) fn device_of(guard: &Path) -> Option<u64> {
    Some(fs::metadata(store_of(guard)?).ok()?.dev())
}

fn store_of(guard: &Path) -> Option<&Path> {
    guard.ancestors().nth(2).filter(|_| guard.ends_with(FOLDER))
}

fn lock(folder: &Path, operation: FlockOperation) -> io::Result<File> {
    let file = File::open(folder)?;
    retry_on_intr(|| flock(&file, operation))?;
    Ok(file)
}
