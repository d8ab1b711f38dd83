//! One capture of an ordinary folder: read it while the service runs, freeze the service, read again what may have changed,
//! let the service continue, and only then wait for the disk.
//!
//! New chunks go to a file meanwhile, but nothing is synced before the service runs again. The service's own thread
//! takes no part, since it must keep forwarding extensions of the lease.
//!
//! A folder that [is idle](TrackedFolder::rest) needs none of this, and its service is not frozen.

#![warn(clippy::disallowed_methods)]

pub(crate) mod logged;
mod priority;

use std::collections::BTreeSet;
use std::error::Error;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use hedgerow_core::base::id::Epoch;
use hedgerow_core::interface::io::Capture;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_replication::capture::{CaptureError, CaptureReport, OpenFiles, Scan, TrackedFolder};
use hedgerow_replication::log::Position;
use hedgerow_replication::manifest::ManifestError;
use hedgerow_replication::store::{Draft, StoreError};
use hedgerow_replication::{Layer, SealedManifest};
use hedgerow_shim::client::ClientError;
use hedgerow_shim::handle::START_WAIT;
use hedgerow_shim::wire::{Refusal, Reply};
use hedgerow_sys::beneath::Folder;

use self::priority::PriorityGuard;
use super::emptied::StateSize;
use super::folder::{EpochMarker, FolderError, in_use, links};
use super::progress::{Meter, Phase};
use super::store_worker::{STATES, StoreWorker, StoreWorkerError, ckpt};

/// Freezes a service.
pub trait Freezer {
    /// The files to which the service can write at this moment.
    fn open_files(&self) -> OpenFiles;
    /// The files of which the service has a shared mapping, by inode number. `None` if that is unknown.
    fn shared_mappings(&self) -> Option<BTreeSet<u64>>;
    /// Whether the freeze itself writes a part of the state, such as the memory. Then every capture must freeze.
    fn writes_state(&self) -> bool;
    /// Returns when the service is paused; `None` if it was not running.
    ///
    /// # Errors
    /// Why the service keeps running. The text is for users.
    fn freeze(&self) -> Result<Option<Box<dyn Frozen>>, FreezeError>;
}

/// A frozen service.
pub trait Frozen {
    /// Whether the service was frozen all the time.
    fn stayed_frozen(&self) -> bool;
    /// Whether the service is to stay frozen after its last capture.
    fn stays(&self) -> bool;
    /// Lets the service continue.
    fn thaw(&self);
}

/// Why a service keeps running although a capture needs it frozen.
#[derive(Debug, thiserror::Error)]
pub enum FreezeError {
    /// This is not a fault: the next capture follows soon.
    #[error("it is being started")]
    BeingStarted,
    #[error("it is busy with other orders")]
    Busy,
    #[error("it is not a process")]
    NoProcess,
    #[error("its shim did not answer within {START_WAIT:?}")]
    Timeout,
    #[error(transparent)]
    Shim(ClientError),
    #[error("{0}")]
    Refused(Refusal),
    #[error("its shim answered {0:?}")]
    Unexpected(Box<Reply>),
    #[error("its checkpoint failed: {0}")]
    Checkpoint(#[source] Box<dyn Error + Send + Sync>),
    #[error("its checkpoint panicked")]
    CheckpointPanicked,
    #[error(transparent)]
    Containers(Box<dyn Error + Send + Sync>),
}

/// Why there is no new state. The node knows the texts of the failures that last, as `LASTING_FAILURES`.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CaptureFailure {
    /// The folder belongs to another epoch.
    #[error("its state folder was not begun under this right ({0:?})")]
    OtherEpoch(Option<Epoch>),
    /// The board lost power since the service ran in this folder.
    #[error("its board lost power, and its state folder has not been recovered since")]
    LostPower,
    /// The service could not be frozen.
    #[error("it could not be frozen: {0}")]
    NotFrozen(#[source] FreezeError),
    /// The service ran while its files were read.
    #[error("{0}")]
    Changed(String),
    /// The file server of the write log has not answered.
    #[error("its file server cannot be asked: {0}")]
    FileServer(#[source] std::io::Error),
    /// The queue of the store is full.
    #[error("the disk does not keep up")]
    Behind,
    /// The capture has panicked.
    #[error("the capture failed unexpectedly: see the log")]
    Panicked,
    /// The epoch marker file could not be read.
    #[error(transparent)]
    Folder(#[from] FolderError),
    /// The store could not be used.
    #[error(transparent)]
    StoreWorker(#[from] StoreWorkerError),
    /// The files could not be read.
    #[error(transparent)]
    Capture(#[from] CaptureError),
    /// The folder cannot be represented as a state.
    #[error("the folder does not fit a state: {0}")]
    Manifest(#[from] ManifestError),
    /// The folder cannot be represented as a state in place.
    #[error("the folder does not fit a state: {0}")]
    BeyondLimit(String),
    /// The volume has no space for its index.
    #[error("disk full while writing the index of its states: free some space")]
    DiskFull,
    /// The state could not be made durable.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// What the last capture has learned about a state folder.
#[derive(Debug)]
pub struct Tracked {
    folder: TrackedFolder,
    /// The state that was stored last.
    state: Option<SealedManifest>,
    /// With the write log: `folder` knows all changes before this position.
    scanned: Option<Position>,
}

/// Captures the state of the service in the folder `service` as `id`, and returns once it is durable. `skip_if`:
/// if the state is still this one, nothing is stored. `last`: the service stays frozen, unless this fails.
/// Blocks; call it on the store's thread.
pub fn capture_as(
    worker: &mut StoreWorker,
    service: &Path,
    (id, skip_if): (CheckpointId, Option<CheckpointId>),
    last: bool,
    freezer: &dyn Freezer,
) -> Result<Capture, CaptureFailure> {
    let _meter = Meter::start(service, Phase::Capture);
    let captured = by_any_engine(worker, service, (id, skip_if), last, freezer);
    captured.map_err(|failure| worker.on_capture_failure(failure))
}

fn by_any_engine(
    worker: &mut StoreWorker,
    service: &Path,
    (id, skip_if): (CheckpointId, Option<CheckpointId>),
    last: bool,
    freezer: &dyn Freezer,
) -> Result<Capture, CaptureFailure> {
    let mark = mark_of(service, id.epoch)?;
    // While a file server runs, each state must begin a new log segment. Otherwise the state would acknowledge changes
    // that it lacks.
    if let Some(server) = worker.log_folder().control().map_err(CaptureFailure::FileServer)? {
        return match worker.choose_in_place(&mark.state, Some(&server), freezer)? {
            true => worker.capture_in_place(Some(server), (id, skip_if), last.then_some(freezer)),
            false => logged::capture(worker, server, (id, skip_if), last, freezer),
        };
    }
    if links::is_served(service) {
        return Err(CaptureFailure::FileServer(std::io::Error::other("it has ended")));
    }
    // An empty mount point must not replace the state.
    let root = in_use(service, &mark)?;
    if worker.choose_in_place(&mark.state, None, freezer)? {
        return worker.capture_in_place(None, (id, skip_if), None);
    }
    by_reading(worker, &root, (id, skip_if), last, freezer)
}

/// Opens the folder that a capture under `epoch` would read. That is never the mount of a file server, which ignores
/// `syncfs`.
pub fn open_present(worker: &StoreWorker, epoch: Epoch) -> Result<Folder, CaptureFailure> {
    let mark = mark_of(&worker.service, epoch)?;
    if let Some(server) = worker.log_folder().control().map_err(CaptureFailure::FileServer)? {
        return server.backing().map_err(CaptureFailure::FileServer);
    }
    let path = in_use(&worker.service, &mark)?;
    Ok(Folder::open_real(&path).map_err(|source| FolderError::Io { path, source })?)
}

/// Stores the folder `root` of a service that does not run, under the id that `name` gives it. The node gets no such state.
pub(crate) fn capture_at_rest(
    worker: &mut StoreWorker,
    root: &Path,
    name: impl FnOnce(&SealedManifest) -> Result<SealedManifest, ManifestError>,
) -> Result<SealedManifest, CaptureFailure> {
    let (store, kept) = worker.parts()?;
    // The service is down meanwhile, so files that the last capture knows are not read again.
    let (mut folder, was_tracked) = match kept.take().filter(|it| it.folder.is_at(root)) {
        Some(tracked) => (tracked.folder, true),
        None => (TrackedFolder::without_links(root, page_bytes(), false)?, false),
    };
    let (mut draft, open) = (store.begin(STATES)?, OpenFiles::none());
    folder.doubt();
    folder.scan(Scan { now_ns: wall_ns(), open: &open, still: true, full: false }, &mut draft)?;
    check_consistent(folder.report(), true)?;
    let state = name(&folder.seal(ckpt(CheckpointId::default()), Layer::Instance, None)?)?;
    let _durable = draft.commit(&state)?;
    // This state may be gone by the next capture.
    folder.doubt();
    *kept = was_tracked.then_some(Tracked { folder, state: None, scanned: None });
    Ok(state)
}

fn by_reading(
    worker: &mut StoreWorker,
    root: &Path,
    (id, skip_if): (CheckpointId, Option<CheckpointId>),
    last: bool,
    freezer: &dyn Freezer,
) -> Result<Capture, CaptureFailure> {
    let (store, kept) = worker.parts()?;
    let tracked = match kept.take().filter(|tracked| tracked.folder.is_at(root)) {
        Some(tracked) => kept.insert(Tracked { scanned: None, ..tracked }),
        None => kept.insert(Tracked {
            folder: TrackedFolder::without_links(root, page_bytes(), true)?,
            state: None,
            scanned: None,
        }),
    };
    let folder = &mut tracked.folder;
    let known = tracked.state.as_ref().filter(|state| skip_if.map(ckpt) == Some(state.ckpt));
    let may_skip = known.is_some() && !last && !freezer.writes_state();
    if let Some(state) = known.filter(|_| may_skip && folder.is_unchanged()) {
        return Ok(Capture { bytes: state_bytes(state), stood_ms: 0, unchanged: true });
    }
    let mut draft = store.begin(STATES)?;
    let began = Instant::now();
    let ready = scan(folder, &mut draft, freezer, false);
    let raised = PriorityGuard::begin();
    // After this point, every error leaves chunks behind that were never stored.
    let frozen = ready.and_then(|()| freezer.freeze().map_err(CaptureFailure::NotFrozen));
    let frozen = frozen.inspect_err(|_| folder.doubt())?;
    let since = Instant::now();
    let read = scan(folder, &mut draft, freezer, true);
    if may_skip && read.is_ok() {
        folder.rest(wall_ns(), || freezer.shared_mappings());
    }
    let stayed_frozen = frozen.as_ref().is_none_or(|frozen| frozen.stayed_frozen());
    let thaw = || frozen.iter().for_each(|frozen| frozen.thaw());
    if !last || read.is_err() || !stayed_frozen {
        thaw();
    }
    drop(raised);
    let paused_for = if frozen.is_some() { since.elapsed() } else { Duration::ZERO };
    let paused_ms = u32::try_from(paused_for.as_millis()).unwrap_or(u32::MAX);
    let stored = read.and_then(|()| {
        check_consistent(folder.report(), stayed_frozen)?;
        if let Some(state) = known.filter(|_| !folder.has_changed()) {
            return Ok((state.clone(), true));
        }
        let ancestor = tracked.state.as_ref().map(SealedManifest::hash);
        let state = folder.seal(ckpt(id), Layer::Instance, ancestor)?;
        let _durable = draft.commit(&state)?;
        Ok((state, false))
    });
    match stored {
        Ok((state, unchanged)) => {
            if last && frozen.as_ref().is_some_and(|frozen| !frozen.stays()) {
                thaw();
            }
            let bytes = state_bytes(&state);
            let size = StateSize::of(&state);
            let (read_bytes, stood_us) = (folder.report().read_bytes, paused_for.as_micros());
            let (epoch, seq, all_us) = (id.epoch.0, id.seq, began.elapsed().as_micros());
            // `stood_us` is how long the service was paused. Benchmarks read this log field.
            tracing::debug!(epoch, seq, bytes, read_bytes, stood_us, all_us, unchanged, "captured");
            tracked.state = Some(state);
            if !unchanged {
                worker.check_for_loss(id, size);
            }
            Ok(Capture { bytes, stood_ms: paused_ms, unchanged })
        }
        Err(error) => {
            thaw();
            folder.doubt();
            Err(error)
        }
    }
}

/// The mark of the state folder, if the service runs in that folder under `epoch`.
fn mark_of(service: &Path, epoch: Epoch) -> Result<EpochMarker, CaptureFailure> {
    match EpochMarker::read(service)? {
        // The folder may be older than the committed writes. The next start prepares it again.
        Some(mark) if mark.epoch == epoch && mark.lost_power() => Err(CaptureFailure::LostPower),
        Some(mark) if mark.epoch == epoch => Ok(mark),
        other => Err(CaptureFailure::OtherEpoch(other.map(|mark| mark.epoch))),
    }
}

pub(crate) fn page_bytes() -> u32 {
    u32::try_from(rustix::param::page_size()).unwrap_or(4096)
}

fn scan(
    folder: &mut TrackedFolder,
    draft: &mut Draft<'_>,
    freezer: &dyn Freezer,
    is_frozen: bool,
) -> Result<(), CaptureFailure> {
    let (now_ns, open) = (wall_ns(), freezer.open_files());
    Ok(folder.scan(Scan { now_ns, open: &open, still: is_frozen, full: false }, draft)?)
}

/// Refuses a state that may mix two moments.
fn check_consistent(report: &CaptureReport, stayed_frozen: bool) -> Result<(), CaptureFailure> {
    check_frozen(stayed_frozen)?;
    match report.unsettled.first() {
        Some(path) => Err(CaptureFailure::Changed(format!("{path} changed while it was read"))),
        None => Ok(()),
    }
}

fn check_frozen(stayed_frozen: bool) -> Result<(), CaptureFailure> {
    let resumed = || CaptureFailure::Changed("it was resumed while its files were read".to_owned());
    stayed_frozen.then_some(()).ok_or_else(resumed)
}

/// Bytes of all files of a state, holes included.
pub(crate) fn state_bytes(manifest: &SealedManifest) -> u64 {
    manifest.files().map(|(_, body)| body.size).sum()
}

/// The clock that file times come from.
pub(crate) fn wall_ns() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_nanos()).unwrap_or(i64::MAX)
}
