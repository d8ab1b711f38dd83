//! Captures a state: in place, [with the write log](logged), or by reading an ordinary folder.
//!
//! The steps for an ordinary folder: read it while the service runs, freeze the service, read again what may have
//! changed, let the service continue, and only then wait for the disk.
//!
//! New chunks go to a file meanwhile, but nothing is synced before the service runs again. The service's own thread
//! takes no part, since it must keep forwarding extensions of the lease.
//!
//! A folder that [is idle](TrackedFolder::rest) needs none of this, and its service is not frozen.

#![warn(clippy::disallowed_methods)]

pub(crate) mod logged;

use std::path::Path;
use std::time::{Duration, Instant};

use hedgerow_core::base::id::Epoch;
use hedgerow_core::interface::io::Capture;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_files::wire::Control;
use hedgerow_replication::capture::{CaptureReport, OpenFiles, Scan, TrackedFolder};
use hedgerow_replication::manifest::ManifestError;
use hedgerow_replication::store::Draft;
use hedgerow_replication::{Layer, SealedManifest};
use hedgerow_sys::beneath::Folder;

use crate::error::{CaptureFailure, FolderError};
use crate::folder::{EpochMarker, in_use, links};
use crate::in_place::capture::Captured;
use crate::layout::STATES;
use crate::manifests::Tracked;
use crate::progress::{Meter, Phase};
use crate::scans::priority::PriorityGuard;
use crate::scans::{Freezer, Frozen, check_frozen};
use crate::state::{StateSize, ckpt, page_bytes, state_bytes, wall_ns};
use crate::storage::Storage;
use crate::superseded::Superseded;

/// Captures the state of the service in the folder `service` as `id`, and returns once it is durable. `skip_if`:
/// if the state is still this one, nothing is stored. `is_final`: the service stays frozen, unless this fails.
/// Blocks; call it on the store's thread.
pub(crate) fn capture_as(
    storage: &mut Storage,
    service: &Path,
    (id, skip_if): (CheckpointId, Option<CheckpointId>),
    is_final: bool,
    freezer: &dyn Freezer,
) -> Result<Capture, CaptureFailure> {
    let _meter = Meter::start(service, Phase::Capture);
    let captured = by_any_engine(storage, service, (id, skip_if), is_final, freezer);
    captured.map_err(|failure| storage.in_place().on_capture_failure(failure))
}

/// Chooses how to capture: in place, with the write log, or by reading. The parameters are those of [`capture_as`].
fn by_any_engine(
    storage: &mut Storage,
    service: &Path,
    (id, skip_if): (CheckpointId, Option<CheckpointId>),
    is_final: bool,
    freezer: &dyn Freezer,
) -> Result<Capture, CaptureFailure> {
    let mark = mark_of(service, id.epoch)?;

    // While a file server runs, each state must begin a new log segment. Otherwise the state would acknowledge changes
    // that it lacks.
    if let Some(server) = storage.site.log_folder().control().map_err(CaptureFailure::FileServer)? {
        if storage.choose_in_place(&mark.state, Some(&server), freezer)? {
            return in_place(storage, Some(server), (id, skip_if), is_final.then_some(freezer));
        }
        return logged::capture(storage, server, (id, skip_if), is_final, freezer);
    }

    if links::is_served(service) {
        return Err(CaptureFailure::FileServer(std::io::Error::other("it has ended")));
    }
    // An empty mount point must not replace the state.
    let root = in_use(service, &mark)?;
    if storage.choose_in_place(&mark.state, None, freezer)? {
        let captured = in_place(storage, None, (id, skip_if), None)?;
        // The new state has the edits since the stop, and must survive further ones.
        let is_editable = Superseded::Edited.recorded_epoch(service) == Some(mark.epoch);
        if is_editable
            && !captured.unchanged
            && let Err(error) = storage.before_edits(true)
        {
            tracing::warn!(instance = %storage.site.instance, %error, "an edit of its files may cost its newest snapshot");
        }
        return Ok(captured);
    }
    by_reading(storage, &root, (id, skip_if), is_final, freezer)
}

fn in_place(
    storage: &mut Storage,
    server: Option<Control>,
    (id, skip_if): (CheckpointId, Option<CheckpointId>),
    freezer: Option<&dyn Freezer>,
) -> Result<Capture, CaptureFailure> {
    let began = Instant::now();
    match storage.in_place().capture_in_place(server, (id, skip_if), freezer)? {
        Captured::Unchanged(state) => {
            Ok(Capture { bytes: state.bytes(), stood_ms: 0, unchanged: true })
        }
        Captured::Kept { paused_for } => {
            let state = storage.state(id)?;
            logged::finish(storage, &state, began, paused_for)
        }
    }
}

/// Captures the ordinary folder `root` as a manifest. The service is frozen only for the second of two scans.
///
/// If the folder still holds the state `skip_if`, nothing is stored. `is_final` marks the service's last capture: if
/// that succeeds, the service stays frozen, provided that the freezer wants this.
fn by_reading(
    storage: &mut Storage,
    root: &Path,
    (id, skip_if): (CheckpointId, Option<CheckpointId>),
    is_final: bool,
    freezer: &dyn Freezer,
) -> Result<Capture, CaptureFailure> {
    // What earlier captures have learned about the files is valid only for the same folder.
    let (store, kept) = storage.manifests.parts()?;
    let tracked = match kept.take().filter(|tracked| tracked.folder.is_at(root)) {
        Some(tracked) => kept.insert(Tracked { scanned: None, ..tracked }),
        None => kept.insert(Tracked {
            folder: TrackedFolder::without_links(root, page_bytes(), true)?,
            state: None,
            scanned: None,
        }),
    };

    let folder = &mut tracked.folder;
    // An idle folder needs no scan and no freeze, unless the freeze itself is needed: the final capture leaves the
    // service frozen, and some freezers write a part of the state.
    let skippable_state =
        tracked.state.as_ref().filter(|state| skip_if.map(ckpt) == Some(state.ckpt));
    let may_skip = skippable_state.is_some() && !is_final && !freezer.writes_state();
    if let Some(state) = skippable_state.filter(|_| may_skip && folder.is_unchanged()) {
        return Ok(Capture { bytes: state_bytes(state), stood_ms: 0, unchanged: true });
    }

    // The first scan reads most of the changes while the service runs.
    let mut draft = store.begin(STATES)?;
    let began = Instant::now();
    let live_scan = scan(folder, &mut draft, freezer, false);

    // From here on, an error leaves chunks behind that were never stored, so the folder must be read again.
    let priority = PriorityGuard::begin();
    let pause = live_scan.and_then(|()| Pause::begin(freezer)).inspect_err(|_| folder.doubt())?;
    let frozen_scan = scan(folder, &mut draft, freezer, true);
    // The folder can be marked as idle only while the service is frozen. The next capture may then skip its scans.
    if may_skip && frozen_scan.is_ok() {
        folder.rest(wall_ns(), || freezer.shared_mappings());
    }

    // The service continues before the slow commit. Only a final capture that can still succeed keeps it frozen.
    let stayed_frozen = pause.has_lasted();
    if !is_final || frozen_scan.is_err() || !stayed_frozen {
        pause.end();
    }
    drop(priority);
    let paused_for = pause.length();

    // The scans may have found no change. Then the previous state is used again, and nothing is committed.
    let unchanged_state = frozen_scan.and_then(|()| {
        check_consistent(folder.report(), stayed_frozen)?;
        Ok(skippable_state.filter(|_| !folder.has_changed()))
    });
    let unchanged = matches!(unchanged_state, Ok(Some(_)));
    let stored = unchanged_state.and_then(|same| match same {
        Some(state) => Ok(state.clone()),
        None => commit(folder, draft, id, tracked.state.as_ref()),
    });
    // A capture that fails must not leave the service frozen, even if it is the final one.
    let state = stored.inspect_err(|_| {
        pause.end();
        folder.doubt();
    })?;
    // The final state is durable now, and the freezer decides whether the service stays frozen.
    if is_final && !pause.stays() {
        pause.end();
    }

    let (bytes, size) = (state_bytes(&state), StateSize::of(&state));
    let (read_bytes, stood_us) = (folder.report().read_bytes, paused_for.as_micros());
    let (epoch, seq, all_us) = (id.epoch.0, id.seq, began.elapsed().as_micros());
    // `stood_us` is how long the service was paused. Benchmarks read this log field.
    tracing::debug!(epoch, seq, bytes, read_bytes, stood_us, all_us, unchanged, "captured");

    tracked.state = Some(state);
    if !unchanged {
        storage.check_for_loss(id, size);
    }
    let stood_ms = u32::try_from(paused_for.as_millis()).unwrap_or(u32::MAX);
    Ok(Capture { bytes, stood_ms, unchanged })
}

/// Makes what the scans have read the durable state `id`.
fn commit(
    folder: &mut TrackedFolder,
    draft: Draft<'_>,
    id: CheckpointId,
    ancestor: Option<&SealedManifest>,
) -> Result<SealedManifest, CaptureFailure> {
    let state = folder.seal(ckpt(id), Layer::Instance, ancestor.map(SealedManifest::hash))?;
    let _durable = draft.commit(&state)?;
    Ok(state)
}

/// The time in which a service is frozen for a scan.
struct Pause {
    /// None: the service does not run.
    frozen: Option<Box<dyn Frozen>>,
    since: Instant,
}

impl Pause {
    fn begin(freezer: &dyn Freezer) -> Result<Self, CaptureFailure> {
        let frozen = freezer.freeze().map_err(CaptureFailure::NotFrozen)?;
        Ok(Self { frozen, since: Instant::now() })
    }

    fn has_lasted(&self) -> bool {
        self.frozen.as_ref().is_none_or(|frozen| frozen.stayed_frozen())
    }

    fn stays(&self) -> bool {
        self.frozen.as_ref().is_none_or(|frozen| frozen.stays())
    }

    fn length(&self) -> Duration {
        self.frozen.as_ref().map_or(Duration::ZERO, |_| self.since.elapsed())
    }

    fn end(&self) {
        self.frozen.iter().for_each(|frozen| frozen.thaw());
    }
}

/// Opens the folder that a capture under `epoch` would read. That is never the mount of a file server, which ignores
/// `syncfs`.
pub fn open_present(storage: &Storage, epoch: Epoch) -> Result<Folder, CaptureFailure> {
    let mark = mark_of(&storage.site.service, epoch)?;
    if let Some(server) = storage.site.log_folder().control().map_err(CaptureFailure::FileServer)? {
        return server.backing().map_err(CaptureFailure::FileServer);
    }
    let path = in_use(&storage.site.service, &mark)?;
    Ok(Folder::open_real(&path).map_err(|source| FolderError::Io { path, source })?)
}

/// Stores the folder `root` of a service that does not run, under the id that `name` gives it. The node gets no such state.
pub(crate) fn capture_at_rest(
    storage: &mut Storage,
    root: &Path,
    name: impl FnOnce(&SealedManifest) -> Result<SealedManifest, ManifestError>,
) -> Result<SealedManifest, CaptureFailure> {
    let (store, kept) = storage.manifests.parts()?;
    // The service is down meanwhile, so files that the last capture knows are not read again.
    let (mut folder, was_tracked) = match kept.take().filter(|tracked| tracked.folder.is_at(root)) {
        Some(tracked) => (tracked.folder, true),
        None => (TrackedFolder::without_links(root, page_bytes(), false)?, false),
    };

    let mut draft = store.begin(STATES)?;
    let open = OpenFiles::none();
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

/// The mark of the state folder, if the service runs in that folder under `epoch`.
fn mark_of(service: &Path, epoch: Epoch) -> Result<EpochMarker, CaptureFailure> {
    match EpochMarker::read(service)? {
        // The folder may be older than the committed writes. The next start prepares it again.
        Some(mark) if mark.epoch == epoch && mark.lost_power() => Err(CaptureFailure::LostPower),
        Some(mark) if mark.epoch == epoch => Ok(mark),
        other => Err(CaptureFailure::OtherEpoch(other.map(|mark| mark.epoch))),
    }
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
