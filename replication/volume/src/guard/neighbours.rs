//! Lets a service, or a copy, take the space of the older states of other volumes on its disk.
//!
//! A volume expects an eviction only while its file server runs, or while its owner has made an [`Offer`].
//! At other times, a fold may need its packs. Two file locks keep those times apart:
//!
//! - A running guard, and an offer, have a shared lock on the folder `limbo`. It ends with their process.
//! - A neighbour locks the folder `index` while it tests that lock and evicts. The end of an offer waits for this lock.
//!   So does [`clear`](super::clear), which comes between each run and the next fold.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};
use rustix::io::{Errno, retry_on_intr};

use super::{FOLDER, evict, trial};

/// Allows evictions in a volume that has no stage, and whose newest state needs only its folder.
#[derive(Debug)]
pub struct Offer {
    guard: PathBuf,
    lock: File,
}

impl Offer {
    /// The folder of the guard need not exist.
    pub fn new(guard: PathBuf) -> io::Result<Self> {
        Ok(Self { lock: allow_evictions(&guard)?, guard })
    }
}

impl Drop for Offer {
    /// Waits until no neighbour evicts.
    fn drop(&mut self) {
        // A child that is just being started shares the lock, so closing the file is not enough.
        let _ = flock(&self.lock, FlockOperation::Unlock);
        let _ = block_evictions(&self.guard);
    }
}

/// The volumes on one disk.
#[derive(Debug)]
pub struct Neighbours {
    guards: Vec<PathBuf>,
}

impl Neighbours {
    /// Those in the folder `stores` that share the disk of `path`.
    pub fn in_folder(stores: &Path, path: &Path) -> Self {
        let device = fs::metadata(path).ok().map(|status| status.dev());
        let guards = evict::paths(stores).map(|store| store.join(FOLDER));
        Self { guards: guards.filter(|guard| device_of(guard) == device).collect() }
    }

    /// Those beside this store. Its own volume counts too, if it allows evictions.
    pub fn around(store: &Path) -> Self {
        Self::in_folder(store.parent().unwrap_or(store), store)
    }

    /// All but the volume of this guard.
    pub(super) fn of(guard: &Path) -> Self {
        let mut guards = store_of(guard).map_or(Vec::new(), |store| Self::around(store).guards);
        guards.retain(|other| other != guard);
        Self { guards }
    }

    /// How much [`Neighbours::evict`] could free now. It costs one `lstat` for each removed file.
    pub fn evictable_bytes(&self) -> u64 {
        let evictable = self.guards.iter().filter(|guard| lock_if_evictable(guard).is_some());
        let files = evictable.flat_map(|guard| evict::candidates(guard));
        files.map(|path| evict::disk_bytes(&path)).sum()
    }

    /// Frees `bytes`, as far as possible. Returns how much that has freed.
    pub fn evict(&self, bytes: u64) -> u64 {
        let mut freed = 0;
        for guard in &self.guards {
            if freed >= bytes {
                break;
            }
            if let Some(_locked) = lock_if_evictable(guard) {
                freed += evict::evict(guard, bytes - freed).unwrap_or(0);
            }
        }
        freed
    }
}

/// Allows evictions by neighbours until the result is dropped.
pub(super) fn allow_evictions(guard: &Path) -> io::Result<File> {
    lock(&guard.with_file_name(LIMBO), FlockOperation::LockShared)
}

/// Waits until no neighbour evicts. None begins until the result is dropped.
pub(super) fn block_evictions(guard: &Path) -> io::Result<File> {
    lock(&guard.with_file_name(evict::INDEX), FlockOperation::LockExclusive)
}

/// Returns the lock of `index` if the volume allows evictions now.
fn lock_if_evictable(guard: &Path) -> Option<File> {
    let locked = block_evictions(guard).ok()?;

    // The exclusive lock fails while a running guard or an offer has the shared one.
    let probe = File::open(guard.with_file_name(LIMBO)).ok()?;
    let is_allowed =
        flock(probe, FlockOperation::NonBlockingLockExclusive) == Err(Errno::WOULDBLOCK);

    (is_allowed && !trial::is_open(guard)).then_some(locked)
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

const LIMBO: &str = "limbo";
