//! A standby's plain folder with a recent, large state of a service that has the write log. A takeover then writes only what is newer.
//!
//! The mirror is only a cache: the store has the authoritative state. So updates of the mirror are not synced before a
//! takeover, and only the process that has written the mirror trusts it.

#![warn(clippy::disallowed_methods)]

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use hedgerow_core::state::table::CheckpointId;
use hedgerow_replication::chunk::ChunkSource;
use hedgerow_replication::place::Place;
use hedgerow_replication::restore::{RestoreError, restore, update};
use hedgerow_replication::store::StoreError;
use hedgerow_replication::{SealedManifest, Store};
use hedgerow_sys::beneath::Folder;

use super::capture::state_bytes;
use super::folder::restore_options;
use super::snapshots::{UntilStopped, is_large, is_own_folder, is_own_link};
use super::space::Space;
use super::store_worker::{STATES, StoreWorker, StoreWorkerError, ckpt, lacks_space};

/// The name in the folder of the store. The store skips names that begin with a dot.
const NAME: &str = ".mirror";
/// A small state with this many files has a mirror, too. An SD card syncs about 100 files a second, and an empty
/// PostgreSQL database has 1,000.
const MANY_ENTRIES: usize = 500;

/// A dedicated thread writes the mirror: on a slow disk that takes minutes, and the store must confirm states meanwhile.
#[derive(Debug)]
pub(super) struct Mirror {
    stop: Arc<AtomicBool>,
    /// Returns the state that the folder holds.
    thread: JoinHandle<Result<SealedManifest, MirrorError>>,
    space: Space,
    has_failed: Arc<AtomicBool>,
}

impl Mirror {
    /// The space of the files that a start need not write. The mirror is begun only if they fit.
    pub(super) fn space(&self) -> Space {
        if self.has_failed.load(Ordering::Acquire) { Space::default() } else { self.space }
    }
}

#[derive(Debug, thiserror::Error)]
enum MirrorError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    StoreWorker(#[from] StoreWorkerError),
    #[error(transparent)]
    Restore(#[from] RestoreError),
}

impl StoreWorker {
    /// A state has arrived on this standby. The mirror follows, unless it is still being written. `link` is the state folder.
    pub(super) fn mirror_newest(&mut self, link: &Path) {
        if self.mirror.as_ref().is_some_and(|mirror| !mirror.thread.is_finished()) {
            return;
        }
        if let Err(error) = self.begin_mirror(link) {
            tracing::warn!(instance = %self.instance, %error, "no mirror of the state: a start here takes longer");
        }
    }

    fn begin_mirror(&mut self, link: &Path) -> Result<(), MirrorError> {
        let (from, newest) = (self.mirrored(), self.stored_states()?.pop());
        let Some(id) = newest else { return Ok(()) };
        let to = self.store()?.manifest(STATES, ckpt(id))?;
        // On a small disk, the store has priority over the mirror.
        let needed = state_bytes(&to).saturating_mul(if from.is_some() { 1 } else { 2 });
        let fits = !is_own_link(link) && is_own_folder(&self.service, link);
        let saves_time = is_large(&to) || to.entries.len() >= MANY_ENTRIES;
        if !saves_time || !fits || lacks_space(self.folder(), needed) {
            self.remove_mirror();
            return Ok(());
        }
        let (stop, store) = (Arc::new(AtomicBool::new(false)), self.folder().to_owned());
        let (space, has_failed) = (Space::of(&to), Arc::new(AtomicBool::new(false)));
        let (stopped, failed) = (stop.clone(), has_failed.clone());
        let write = move || {
            // The store continues changing meanwhile.
            let packs = Store::open_to_read(&store)?;
            let chunks = UntilStopped(&packs.chunks(STATES), &stopped);
            write(from.as_ref(), &to, &chunks, &store.join(NAME)).map(|()| to)
        };
        let write = move || write().inspect_err(|_| failed.store(true, Ordering::Release));
        let thread = std::thread::Builder::new().name("hedgerow-mirror".to_owned()).spawn(write)?;
        self.mirror = Some(Mirror { stop, thread, space, has_failed });
        Ok(())
    }

    /// Waits for the thread, and returns the state that the mirror holds.
    fn mirrored(&mut self) -> Option<SealedManifest> {
        let Mirror { stop, thread, .. } = self.mirror.take()?;
        // The panic hook has already printed the panic.
        let written = thread.join().ok()?;
        let failed = |error: &MirrorError| {
            if !stop.load(Ordering::Acquire) {
                tracing::warn!(instance = %self.instance, %error, "the mirror of the state is written again");
            }
        };
        written.inspect_err(failed).ok()
    }

    /// Replaces `folder` with the mirror, as the state `id`. False if the state must be written from the store.
    pub(super) fn begin_from_mirror(&mut self, id: CheckpointId, folder: &Path) -> bool {
        let Some(from) = self.mirrored() else { return false };
        let placed = self.put_mirror(&from, id, folder);
        if let Err(error) = &placed {
            tracing::warn!(instance = %self.instance, %error, "the mirror of the state is not used");
            self.remove_mirror();
        }
        placed.is_ok()
    }

    fn put_mirror(
        &mut self,
        from: &SealedManifest,
        id: CheckpointId,
        folder: &Path,
    ) -> Result<(), MirrorError> {
        let (own, path) = (Folder::open(self.folder())?, self.folder().join(NAME));
        let store = self.store()?;
        let to = store.manifest(STATES, ckpt(id))?;
        write(Some(from), &to, &store.chunks(STATES), &path)?;
        let place = Place::find(folder)?;
        let (Some(parent), Some(next)) = (place.next().parent(), place.next().file_name()) else {
            return Err(io::Error::from(io::ErrorKind::InvalidInput).into());
        };
        let parent = Folder::open(parent)?;
        place.settle()?;
        parent.remove_tree(next)?;
        own.rename(NAME, &parent, next)?;
        rustix::fs::syncfs(parent.open_itself()?).map_err(io::Error::from)?;
        if place.put()? {
            // After an error, the next start removes the old folder.
            let _ = parent.remove_tree(next);
        }
        Ok(())
    }

    /// Frees the space of the mirror.
    pub(crate) fn remove_mirror(&mut self) {
        self.mirror.iter().for_each(|mirror| mirror.stop.store(true, Ordering::Release));
        self.mirrored();
        // An error is ignored: most instances have no mirror, and the next mirror replaces any leftovers.
        let _ = Folder::open(self.folder()).and_then(|store| store.remove_tree(NAME));
    }
}

/// Makes `folder` hold the state `to`. It holds `from`, or nothing of use.
fn write(
    from: Option<&SealedManifest>,
    to: &SealedManifest,
    chunks: &dyn ChunkSource,
    folder: &Path,
) -> Result<(), MirrorError> {
    Ok(match from {
        Some(from) => update(from, to, chunks, folder, restore_options()),
        None => restore(to, chunks, folder, restore_options()),
    }?)
}
