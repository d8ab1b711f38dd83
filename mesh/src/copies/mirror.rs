//! A standby's plain folder with a recent, large state of a service that has the write log. A takeover then writes only
//! what is newer.
//!
//! The store has the authoritative state. After an error, the mirror is discarded. This module decides when there is a
//! mirror, and [`files`] keeps it on the disk.

#![warn(clippy::disallowed_methods)]

mod files;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;

use hedgerow_core::state::table::CheckpointId;
use hedgerow_replication::{CkptId, SealedManifest, Store};
use hedgerow_volume::state::{ROOT, View as _};
use hedgerow_volume::volume::Slot;

use self::files::Files;
pub(super) use self::files::MirrorSlice;
use super::capture::state_bytes;
use super::folder::EpochMarker;
use super::in_place::store_root;
use super::snapshots::{is_large, is_own_folder, is_own_link};
use super::space::Space;
use super::store_worker::{STATES, StoreWorker, ckpt, lacks_space};

/// A small state with this many files has a mirror, too. An SD card syncs about 100 files a second, and an empty
/// PostgreSQL database has 1,000.
const MANY_ENTRIES: usize = 500;

/// A dedicated thread writes the mirror: on a slow disk that takes minutes, and the store must confirm states meanwhile.
#[derive(Debug)]
pub(super) struct Mirror {
    shared: Arc<Shared>,
    /// A message wakes the thread. Dropping both waits until it has done its work.
    writer: Option<(SyncSender<()>, Joined)>,
    space: Space,
}

#[derive(Debug)]
struct Shared {
    store: PathBuf,
    files: Mutex<Files>,
    wanted: Mutex<CkptId>,
    stop: AtomicBool,
    has_failed: AtomicBool,
}

/// A thread that is joined when this is dropped.
#[derive(Debug)]
pub(super) struct Joined(Option<JoinHandle<()>>);

impl StoreWorker {
    /// A state has arrived on this standby, and the mirror follows. `state` names the state folder.
    pub(super) fn mirror_newest(&mut self, state: &str) {
        self.in_place.state = Some(state.to_owned());
        if let Some(Err(error)) = self.discard_outdated_folder(state) {
            tracing::warn!(instance = %self.instance, %error, "its outdated state folder stays");
        }
        if let Err(error) = self.update_mirror(Some(state)) {
            tracing::warn!(instance = %self.instance, %error, "no mirror of the state: a start here takes longer");
        }
    }

    /// Continues with the mirror that an earlier agent has left.
    pub(super) fn resume_mirror(&mut self) {
        let files = Files::of(self.folder());
        files.remove_earlier_format();
        if !files.exist() || self.update_mirror(None).is_err() || self.mirror.is_none() {
            self.remove_mirror_in_background();
        }
    }

    /// `state` is unknown when the agent starts.
    fn update_mirror(&mut self, state: Option<&str>) -> io::Result<()> {
        let Some(id) = self.stored_states().map_err(io::Error::other)?.pop() else { return Ok(()) };
        if self.kept_root(id).map_err(io::Error::other)?.is_some() {
            // The volume has its plain files.
            return Ok(());
        }
        let mark = EpochMarker::read(&self.service).ok().flatten();
        if (self.has_begun || state.is_none()) && mark.is_some_and(|mark| mark.epoch >= id.epoch) {
            // This board has taken over since the state arrived.
            return Ok(());
        }
        let to = self.state_to_mirror(id)?;
        let saves_time = is_large(&to) || to.entries.len() >= MANY_ENTRIES;
        if !saves_time || state.is_some_and(|it| !self.can_exchange(&self.service.join(it))) {
            self.remove_mirror();
            return Ok(());
        }
        self.mirror_removal = None;
        let files = Files::of(self.folder());
        let mut has_files = files.exist();
        if let Some(state) =
            state.filter(|state| self.is_folder_outdated(state, (id.epoch, &to.root)))
        {
            self.previous = None;
            // After an error the folder stays, and the mirror is written from the store.
            has_files |= files.adopt(&self.service, state).is_ok();
        }
        // On a small disk, the store has priority over the mirror.
        let needed = state_bytes(&to).saturating_mul(if has_files { 1 } else { 2 });
        if lacks_space(self.folder(), needed) {
            self.remove_mirror();
            return Ok(());
        }
        let mut mirror = self.mirror.take().map_or_else(|| Mirror::start(self.folder()), Ok)?;
        mirror.space = Space::of(&to);
        *locked(&mirror.shared.wanted) = to.ckpt;
        self.mirror = mirror.wake().then_some(mirror);
        Ok(())
    }

    fn state_to_mirror(&mut self, id: CheckpointId) -> io::Result<SealedManifest> {
        let store = self.store().map_err(io::Error::other)?;
        store.manifest(STATES, ckpt(id)).map_err(io::Error::other)
    }

    pub(super) fn can_exchange(&self, folder: &Path) -> bool {
        !is_own_link(folder) && is_own_folder(&self.service, folder)
    }

    /// Replaces `folder` with the mirror, as the state `id`. False if the state must be written from the store.
    pub(super) fn begin_from_mirror(&mut self, id: CheckpointId, folder: &Path) -> bool {
        if !self.finish_mirror() {
            return false;
        }
        let placed = self.put_mirror(id, folder);
        if let Err(error) = &placed {
            tracing::warn!(instance = %self.instance, %error, "the mirror of the state is not used");
            self.remove_mirror();
        }
        placed.is_ok()
    }

    /// Lets the thread finish its work, and closes the mirror. Returns whether there is one.
    pub(super) fn finish_mirror(&mut self) -> bool {
        let Some(mut mirror) = self.mirror.take() else { return false };
        drop(mirror.writer.take());
        Files::of(self.folder()).exist()
    }

    fn put_mirror(&mut self, id: CheckpointId, folder: &Path) -> io::Result<()> {
        if !self.can_exchange(folder) {
            return Err(io::Error::other("the state folder has a mounted disk"));
        }
        let (files, to) = (Files::of(self.folder()), self.state_to_mirror(id)?);
        let chunks = self.store().map_err(io::Error::other)?.chunks(STATES);
        files.hand_over(&to, &chunks, folder)
    }

    /// Verifies about `bytes_max` of the mirror. Its thread then repairs any damage from the store. None while the mirror
    /// is being written.
    pub(super) fn scrub_mirror(&mut self, from: Slot, bytes_max: u64) -> Option<MirrorSlice> {
        let Some(mirror) = &self.mirror else { return Some(MirrorSlice::default()) };
        let mut files = mirror.shared.files.try_lock().ok()?;
        let slice = files.verify(from, bytes_max).unwrap_or_else(|error| {
            tracing::warn!(instance = %self.instance, %error, "the mirror of the state is written again");
            files.clear();
            MirrorSlice { repaired: 1, ..MirrorSlice::default() }
        });
        if slice.repaired > 0 {
            mirror.wake();
        }
        Some(slice)
    }

    /// A state in place needs no mirror, so an outdated state folder has no use. None: there is no such folder.
    fn discard_outdated_folder(&mut self, state: &str) -> Option<io::Result<()>> {
        let id = self.stored_states().ok()?.pop()?;
        let root = self.kept_root(id).ok()??.meta(ROOT).ok()?;
        let is_outdated = self.is_folder_outdated(state, (id.epoch, &root))
            && self.can_exchange(&self.service.join(state));
        is_outdated.then(|| self.discard_folder(state))
    }

    /// Takes away a state folder that no rule sets aside, and deletes it in the background.
    pub(super) fn discard_folder(&mut self, state: &str) -> io::Result<()> {
        self.previous = None;
        self.remove_mirror();
        Files::of(self.folder()).adopt(&self.service, state)?;
        self.remove_mirror_in_background();
        Ok(())
    }

    /// Frees the space of the mirror.
    pub(crate) fn remove_mirror(&mut self) {
        (self.mirror, self.mirror_removal) = (None, None);
        Files::of(self.folder()).clear();
    }

    /// Frees the space of the mirror, and of the folder that it has replaced. A start does not wait for that.
    pub(super) fn remove_mirror_in_background(&mut self) {
        self.mirror = None;
        let mut files = Files::of(self.folder());
        if self.mirror_removal.is_none() && files.take_space() {
            // After an error, the next start tries again.
            self.mirror_removal = Joined::spawn(move || files.clear()).ok();
        }
    }
}

impl Mirror {
    fn start(store: &Path) -> io::Result<Self> {
        let shared = Arc::new(Shared {
            store: store.to_owned(),
            files: Mutex::new(Files::of(store)),
            wanted: Mutex::default(),
            stop: AtomicBool::new(false),
            has_failed: AtomicBool::new(false),
        });
        let ((wake, woken), theirs) = (sync_channel::<()>(1), shared.clone());
        let thread = Joined::spawn(move || {
            while woken.recv().is_ok() && !theirs.is_stopped() {
                let error = theirs.write().err().filter(|_| !theirs.is_stopped());
                theirs.has_failed.store(error.is_some(), Ordering::Release);
                if let Some(error) = error {
                    tracing::warn!(store = %theirs.store.display(), %error, "the mirror waits for the next state");
                }
            }
        })?;
        Ok(Self { shared, writer: Some((wake, thread)), space: Space::default() })
    }

    /// The space of the files that a start need not write. The mirror is begun only if they fit.
    pub(super) fn space(&self) -> Space {
        if self.shared.has_failed.load(Ordering::Acquire) { Space::default() } else { self.space }
    }

    /// Returns false if the thread is gone.
    fn wake(&self) -> bool {
        let sent = self.writer.as_ref().map(|(wake, _)| wake.try_send(()));
        matches!(sent, Some(Ok(()) | Err(TrySendError::Full(()))))
    }
}

impl Drop for Mirror {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Release);
    }
}

impl Shared {
    fn write(&self) -> io::Result<()> {
        let mut files = locked(&self.files);
        let wanted = *locked(&self.wanted);
        // The store continues changing meanwhile.
        let store = Store::open_to_read(&store_root(&self.store)).map_err(io::Error::other)?;
        let to = store.manifest(STATES, wanted).map_err(io::Error::other)?;
        let chunks = store.chunks(STATES);
        files.follow(&to, &chunks, &|| self.is_stopped()).map_err(io::Error::from)
    }

    fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Acquire)
    }
}

impl Joined {
    fn spawn(work: impl FnOnce() + Send + 'static) -> io::Result<Self> {
        let thread = std::thread::Builder::new().name("hedgerow-mirror".to_owned());
        Ok(Self(Some(thread.spawn(work)?)))
    }
}

impl Drop for Joined {
    fn drop(&mut self) {
        // The panic hook has already printed any panic.
        let _ = self.0.take().map(JoinHandle::join);
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
