//! When the store of a service makes snapshots, and when the service starts from one.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use hedgerow_core::service::spec::{Engine, ServiceSpec};
use hedgerow_core::state::table::CheckpointId;
use hedgerow_replication::btrfs::Image;
use hedgerow_replication::chunk::ChunkSource;
use hedgerow_replication::place::{self, Place, mount_below};
use hedgerow_replication::store::StoreError;
use hedgerow_replication::{ChunkId, SealedManifest, Store};
use hedgerow_sys::beneath::{Folder, Resolution};

use super::super::aside::{Aside, Why};
use super::super::capture::state_bytes;
use super::super::folder::{EpochMarker, forget_disk};
use super::super::store_worker::{STATES, StoreWorker, StoreWorkerError, ckpt, to_checkpoint_id};
use super::{
    FOLDER, IMAGE, NoSnapshot, StateSnapshots, at, engine_of, failed, is_own_link, new_bytes,
    open_image, remove, unmount_service,
};
use crate::copies::in_place::store_root;
use crate::copies::state::State;

/// A state with at least this many bytes is large.
const LARGE_BYTES: u64 = 64 << 20;
/// A state with at least this many entries is large, too.
const LARGE_ENTRIES: usize = 10_000;
/// How often a standby brings its snapshot up to date. A takeover writes what is missing.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);
/// How long a board does without snapshots after it could not make one.
const RETRY_DELAY: Duration = Duration::from_secs(600);

/// A background job for a snapshot with much new data, such as the first one. A dedicated thread writes the snapshot:
/// on a slow disk that takes minutes, and the store must confirm states meanwhile.
#[derive(Debug)]
pub(crate) struct SnapshotJob {
    id: CheckpointId,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<Result<StateSnapshots, NoSnapshot>>>,
}

impl Drop for SnapshotJob {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Release);
    }
}

/// Chunks that can be read until the thread is asked to stop.
struct UntilStopped<'a>(&'a dyn ChunkSource, &'a AtomicBool);

impl ChunkSource for UntilStopped<'_> {
    fn read_chunk(&self, id: &ChunkId) -> Result<Vec<u8>, StoreError> {
        if self.1.load(Ordering::Acquire) {
            Err(StoreError::Stopped)
        } else {
            self.0.read_chunk(id)
        }
    }
}

/// Whether it takes so long to write this state that a standby should do so before a takeover.
fn is_large(state: &SealedManifest) -> bool {
    state_bytes(state) >= LARGE_BYTES || state.entries.len() >= LARGE_ENTRIES
}

/// Whether the state folder `link` is one that this board has made. A user's disk or link stays what it is.
pub(crate) fn is_own_folder(service: &Path, link: &Path) -> bool {
    let parents = link.parent().and_then(|parent| parent.strip_prefix(service).ok());
    let [service, parent] = [Some(service), link.parent()]
        .map(|path| path.and_then(|path| Some(Resolution::of(path).ok()?.real)));
    let is_inside = match (service, parent, parents) {
        (Some(service), Some(parent), Some(relative)) => parent == service.join(relative),
        // The folder does not exist yet.
        _ => true,
    };
    let is_link = at(link, |parent, name| parent.status(name)).is_ok_and(|it| it.is_link());
    let is_plain = !is_link && Place::find(link).is_ok_and(|place| !place.is_fixed());
    is_inside && (is_own_link(link) || is_plain) && mount_below(link).is_none()
}

impl StoreWorker {
    /// The snapshots of this instance, if this board has some. Mounts their image after a restart. If one is
    /// being written, waits for it: to write the state again would take longer.
    pub(in crate::copies) fn snapshots(
        &mut self,
    ) -> Result<Option<&mut StateSnapshots>, NoSnapshot> {
        self.end_snapshot_job(false);
        if self.snapshots.is_none() && open_image(&self.service).is_some() {
            self.snapshots = StateSnapshots::find(&self.service)?;
            self.store()?;
            if let (Some(store), Some(snapshots)) = (&self.store, &mut self.snapshots) {
                snapshots.compare_with(store)?;
            }
        }
        Ok(self.snapshots.as_mut())
    }

    /// A state has arrived on this standby. Without the write log, it becomes a snapshot periodically, so that a takeover
    /// has little to write.
    pub(crate) fn prepare_takeover(&mut self, spec: &ServiceSpec) {
        let Some(state) = &spec.state else { return };
        if spec.later.log.is_some() {
            self.on_standby(state);
            return self.discard_outdated_folder(state);
        }
        let writes = |job: &SnapshotJob| job.thread.as_ref().is_some_and(|it| !it.is_finished());
        if self.snapshot_job.as_ref().is_some_and(writes) {
            return;
        }
        self.end_snapshot_job(false);
        if self.refresh_at.is_some_and(|at| Instant::now() < at) {
            return;
        }
        // Memory changes in many places, and its states are seconds apart.
        let has_memory = spec.containers().is_some_and(|all| all.memory);
        self.refresh_at = (!has_memory).then(|| Instant::now() + REFRESH_INTERVAL);
        let link = self.service.join(&**state);
        if let Err(error) = self.refresh_now(&link, engine_of(spec)) {
            self.suspend_snapshots(&error);
        }
    }

    fn refresh_now(&mut self, link: &Path, engine: Engine) -> Result<(), NoSnapshot> {
        let Some(id) = self.stored_states()?.last().copied() else { return Ok(()) };
        let State::Listed(state) = self.state(id)? else { return Ok(()) };
        if !self.wants_snapshots(&state, link, engine)? {
            return Ok(());
        }
        let base = self.snapshots.as_ref().and_then(|snapshots| snapshots.newest.as_ref());
        if base.is_some() && new_bytes(base, &state) < LARGE_BYTES {
            return self.put_snapshot(state);
        }
        let stop = Arc::new(AtomicBool::new(false));
        let (stopped, snapshots) = (stop.clone(), self.snapshots.take());
        let (service, folder) = (self.service.clone(), store_root(self.folder()));
        let write = move || {
            let mut snapshots = snapshots.map_or_else(|| StateSnapshots::make(&service), Ok)?;
            // The store continues changing meanwhile.
            let store = Store::open_to_read(&folder).map_err(StoreWorkerError::from)?;
            snapshots.put(state, &UntilStopped(&store.chunks(STATES), &stopped))?;
            Ok(snapshots)
        };
        let name = "hedgerow-snapshot".to_owned();
        let thread = std::thread::Builder::new().name(name).spawn(write).map_err(failed(link))?;
        self.snapshot_job = Some(SnapshotJob { id, stop, thread: Some(thread) });
        Ok(())
    }

    /// Waits for the thread that writes the first snapshot. `stop`: it need not finish.
    pub(in crate::copies) fn end_snapshot_job(&mut self, stop: bool) {
        let Some(mut job) = self.snapshot_job.take() else { return };
        job.stop.store(stop, Ordering::Release);
        match job.thread.take().map(JoinHandle::join) {
            Some(Ok(Ok(snapshots))) => self.snapshots = Some(snapshots),
            Some(Ok(Err(error))) if !stop => self.suspend_snapshots(&error),
            // The panic hook has already printed the panic.
            _ => {}
        }
    }

    fn suspend_snapshots(&mut self, error: &NoSnapshot) {
        self.refresh_at = Some(Instant::now() + RETRY_DELAY);
        match error {
            NoSnapshot::Unsupported(why) => {
                tracing::debug!(instance = %self.instance, %why, "no snapshots here");
            }
            error => tracing::warn!(
                instance = %self.instance, %error, "no snapshot of the state: a start here takes longer"
            ),
        }
    }

    fn listed_state(&mut self, id: CheckpointId) -> Result<SealedManifest, NoSnapshot> {
        Ok(self.store()?.manifest(STATES, ckpt(id)).map_err(StoreWorkerError::from)?)
    }

    fn put_snapshot(&mut self, state: SealedManifest) -> Result<(), NoSnapshot> {
        self.store()?;
        match (&self.store, &mut self.snapshots) {
            (Some(store), Some(snapshots)) => snapshots.put(state, &store.chunks(STATES)),
            _ => Ok(()),
        }
    }

    /// Whether the state is to be held as a snapshot.
    fn wants_snapshots(
        &mut self,
        state: &SealedManifest,
        link: &Path,
        engine: Engine,
    ) -> Result<bool, NoSnapshot> {
        let wants = match engine {
            Engine::Folder => false,
            Engine::Snapshots => true,
            Engine::Auto => is_large(state) || self.snapshots()?.is_some(),
        };
        Ok(wants && is_own_folder(&self.service, link))
    }

    /// Gives the service a folder with this state of the store, as a copy of a snapshot. Returns false if the state
    /// must be written to an ordinary folder.
    pub(in crate::copies) fn begin_from_snapshot(&mut self, id: CheckpointId, link: &Path) -> bool {
        let begun = self.listed_state(id).and_then(|state| {
            if !self.wants_snapshots(&state, link, self.engine)? {
                return Ok(false);
            }
            if self.snapshots()?.is_none() {
                self.snapshots = Some(StateSnapshots::make(&self.service)?);
            }
            self.put_snapshot(state)?;
            let Some(snapshots) = &mut self.snapshots else { return Ok(false) };
            snapshots.begin_from(ckpt(id), link).map(|()| true)
        });
        begun.unwrap_or_else(|error| {
            self.suspend_snapshots(&error);
            false
        })
    }

    /// Gives a service that has no state yet an empty folder of which there can be snapshots, if its service file asks
    /// for that.
    pub(in crate::copies) fn begin_empty_with_snapshots(&mut self, link: &Path) -> bool {
        if self.engine != Engine::Snapshots || at(link, |parent, name| parent.status(name)).is_ok()
        {
            return false;
        }
        let made = self.snapshots().map(|found| found.is_some()).and_then(|found| {
            if !found {
                self.snapshots = Some(StateSnapshots::make(&self.service)?);
            }
            self.snapshots.as_mut().map_or(Ok(()), |snapshots| snapshots.begin_empty(link))
        });
        made.map(|()| true).unwrap_or_else(|error| {
            self.suspend_snapshots(&error);
            false
        })
    }

    /// Lets the ordinary folder `plain` take the place of `link`, which leads to a subvolume.
    pub(in crate::copies) fn replace_snapshots(
        &mut self,
        link: &Path,
        plain: &Path,
    ) -> Result<(), NoSnapshot> {
        // Otherwise the new, ordinary folder would be mistaken for a folder on the wrong disk.
        forget_disk(&self.service).map_err(failed(&self.service))?;
        place::put(plain, link).and_then(|_| remove(plain)).map_err(failed(link))?;
        self.free_snapshots();
        Ok(())
    }

    /// Frees the space of snapshots that no start uses.
    pub(in crate::copies) fn free_snapshots(&mut self) {
        if let Err(error) = self.remove_snapshots() {
            tracing::warn!(instance = %self.instance, %error, "cannot remove unused snapshots");
        }
    }

    /// Stops using an image that cannot be used. It is set aside.
    pub(in crate::copies) fn abandon_snapshots(&mut self, link: &Path) -> Result<(), NoSnapshot> {
        if is_own_link(link) {
            self.unlink(link)?;
        }
        let [file, folder] = [IMAGE, FOLDER].map(|name| self.service.join(name));
        if at(&file, |service, name| service.status(name)).is_ok() {
            Image::close(&file, &folder)?;
            let why = Why::new("damaged", "a btrfs image that could not be mounted");
            let service = Folder::open(&self.service).map_err(failed(&file))?;
            Aside::of(&self.service)
                .take((&service, Path::new(IMAGE)), || service.try_clone(), why)
                .map_err(failed(&file))?;
        }
        Ok(())
    }

    /// Removes a link whose folder is gone, so that the service can get another one.
    pub(in crate::copies) fn unlink_if_dangling(&self, link: &Path) -> Result<(), NoSnapshot> {
        if is_own_link(link) && Folder::open(link).is_err() { self.unlink(link) } else { Ok(()) }
    }

    fn unlink(&self, link: &Path) -> Result<(), NoSnapshot> {
        // Otherwise a new, ordinary folder would be mistaken for a folder on the wrong disk.
        forget_disk(&self.service).map_err(failed(&self.service))?;
        at(link, |parent, name| parent.remove_file(name)).map_err(failed(link))
    }

    /// Removes the snapshots, unless they hold the folder of a service, or one that was set aside.
    pub(in crate::copies) fn remove_snapshots(&mut self) -> Result<(), NoSnapshot> {
        self.end_snapshot_job(true);
        let mark = EpochMarker::read(&self.service).ok().flatten();
        let link = mark.map(|mark| self.service.join(mark.state));
        if let Some(snapshots) = self.snapshots()?
            && snapshots.remove(link.as_deref())?
        {
            self.snapshots = None;
        }
        Ok(())
    }

    /// The service has left this board, and its processes have ended. Unmounts what it has left here, so that its user
    /// can remove it.
    pub(in crate::copies) fn unmount_unless_begun(&mut self) {
        if self.has_begun || self.snapshot_job.is_some() {
            return;
        }
        self.snapshots = None;
        if let Err(error) = unmount_service(&self.service) {
            tracing::warn!(instance = %self.instance, %error, "the image of a removed service stays mounted");
        }
    }

    /// Mounts the image, so that data in it can be removed. Returns why that failed. The text is for users.
    pub(crate) fn mount_image(&mut self) -> Option<String> {
        self.snapshots().err().map(|error| error.to_string())
    }

    /// Unmounts and deletes the image of a removed service, unless data is in it. Returns why that failed. The text is for
    /// users.
    pub(crate) fn remove_image(&mut self) -> Option<String> {
        let error = self.remove_snapshots().err()?;
        // An image that cannot be mounted must be removed too.
        let [file, folder] = [IMAGE, FOLDER].map(|name| self.service.join(name));
        let is_unused = self.snapshots.is_none() && !self.has_begun;
        (!is_unused || Image::remove(&file, &folder).is_err()).then(|| error.to_string())
    }

    /// The state from which the next snapshot is made. The store must keep it.
    pub(in crate::copies) fn snapshot_state(&self) -> Option<CheckpointId> {
        let newest = self.snapshots.as_ref().and_then(|snapshots| snapshots.newest.as_ref());
        let in_progress = self.snapshot_job.as_ref().map(|job| job.id);
        newest.map(|state| to_checkpoint_id(state.ckpt)).or(in_progress)
    }
}
