//! One capture of a folder with the write log. The log says which chunks have changed, so only these are read.
//!
//! The service is not frozen. Its file server holds changes back for the last scan, and begins a new segment at that
//! moment.

use std::time::{Duration, Instant};

use hedgerow_core::interface::io::Capture;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_files::wire::Control;
use hedgerow_replication::capture::TrackedFolder;
use hedgerow_replication::log::{self, Position, Touched};
use hedgerow_replication::store::Draft;
use hedgerow_replication::{CkptId, Layer, SealedManifest};
use hedgerow_sys::beneath::Folder;

use super::priority::PriorityGuard;
use super::{CaptureFailure, Freezer, Frozen, Tracked, check_consistent, page_bytes, state_bytes};
use crate::copies::emptied::StateSize;
use crate::copies::folder::links;
use crate::copies::log::{LogFolder, scratch_segment};
use crate::copies::store_worker::{STATES, StoreWorker, ckpt};

/// Maximum number of scans while the service keeps writing. Each scan reads what has changed during the previous one.
const OPEN_SCANS_MAX: u32 = 4;
/// Maximum number of flushes of a frozen service. They end when one finds no new change.
const FLUSHES_MAX: u32 = 120;
/// If a scan takes less time than this, the next scan is the last.
const SHORT_SCAN: Duration = Duration::from_millis(10);

/// As [`super::capture_as`], for a service with this file server.
pub(super) fn capture(
    worker: &mut StoreWorker,
    server: Control,
    (id, skip_if): (CheckpointId, Option<CheckpointId>),
    last: bool,
    freezer: &dyn Freezer,
) -> Result<Capture, CaptureFailure> {
    let (began, log) = (Instant::now(), worker.log_folder());
    let root = links::started_in(&worker.service).unwrap_or_default();
    let backing = server.backing().map_err(CaptureFailure::FileServer)?;
    let end = server.flush().map_err(CaptureFailure::FileServer)?.end;
    let (store, kept) = worker.parts()?;
    let Tracked { folder, state, scanned } = match kept.take().filter(|it| it.scanned.is_some()) {
        Some(tracked) => kept.insert(tracked),
        None => {
            let folder = TrackedFolder::beneath(&backing, &root, page_bytes())?;
            kept.insert(Tracked { folder, state: None, scanned: None })
        }
    };
    let known = state.as_ref().filter(|state| skip_if.map(ckpt) == Some(state.ckpt));
    if let Some(state) = known.filter(|state| !last && end == Some(Position::of(state.ckpt))) {
        return Ok(Capture { bytes: state_bytes(state), stood_ms: 0, unchanged: true });
    }
    let mut draft = store.begin(STATES)?;
    let mut scans = Scans { server, log, backing, folder, scanned, frozen: None };
    let paused_for = scans.until_cut(ckpt(id), end, &mut draft, last.then_some(freezer));
    let frozen = scans.end();
    let stored = paused_for.and_then(|paused_for| {
        check_consistent(
            folder.report(),
            frozen.as_ref().is_none_or(|frozen| frozen.stayed_frozen()),
        )?;
        let ancestor = state.as_ref().map(SealedManifest::hash);
        let sealed = folder.seal(ckpt(id), Layer::Instance, ancestor)?;
        let _durable = draft.commit(&sealed)?;
        Ok((sealed, paused_for))
    });
    if let Some(frozen) = frozen.filter(|frozen| stored.is_err() || !frozen.stays()) {
        frozen.thaw();
    }
    let (sealed, paused_for) = stored.inspect_err(|_| folder.doubt())?;
    let (bytes, size) = (state_bytes(&sealed), StateSize::of(&sealed));
    let (paused_us, all_us) = (paused_for.as_micros(), began.elapsed().as_micros());
    tracing::debug!(
        epoch = id.epoch.0,
        id.seq,
        bytes,
        stood_us = paused_us,
        all_us,
        "captured by the log"
    );
    *state = Some(sealed);
    worker.check_for_loss(id, size);
    // This state includes the whole log that the board received as a standby. After an error, the next capture removes
    // that log.
    let _ = log::remove_before(&worker.log_folder().inbox(), ckpt(id));
    let paused_ms = u32::try_from(paused_for.as_millis()).unwrap_or(u32::MAX);
    Ok(Capture { bytes, stood_ms: paused_ms, unchanged: false })
}

/// The scans of one capture.
struct Scans<'a> {
    server: Control,
    log: LogFolder,
    backing: Folder,
    folder: &'a mut TrackedFolder,
    /// `folder` knows all changes before this position.
    scanned: &'a mut Option<Position>,
    frozen: Option<Box<dyn Frozen>>,
}

impl Scans<'_> {
    /// Reads all changes, and begins the segment `id` behind them. Returns how long changes were held back. With a `freezer`
    /// the service is frozen before that, and stays so.
    fn until_cut(
        &mut self,
        id: CkptId,
        mut end: Option<Position>,
        draft: &mut Draft<'_>,
        freezer: Option<&dyn Freezer>,
    ) -> Result<Duration, CaptureFailure> {
        let failed = CaptureFailure::FileServer;
        if end.is_none() {
            *self.scanned = None;
            self.server.hold().map_err(failed)?;
            end = self.server.cut(scratch_segment(id)).map_err(failed)?.end;
            self.server.release().map_err(failed)?;
        }
        let mut before = Duration::MAX;
        for _ in 0..OPEN_SCANS_MAX {
            let began = Instant::now();
            self.scan(end, false, draft)?;
            let took = began.elapsed();
            // If the service writes faster than this reads, each further scan makes the last one longer.
            if took < SHORT_SCAN || took >= std::mem::replace(&mut before, took) {
                break;
            }
            let Some(next) = self.server.flush().map_err(failed)?.end else { break };
            end = Some(next);
        }
        let (_raised, since) = (PriorityGuard::begin(), Instant::now());
        if let Some(freezer) = freezer {
            self.frozen = freezer.freeze().map_err(CaptureFailure::NotFrozen)?;
            self.flush_all()?;
        }
        let end = self.server.hold().map_err(failed)?.end;
        self.scan(end, true, draft)?;
        *self.scanned = self.server.cut(id).map_err(failed)?.end;
        self.server.release().map_err(failed)?;
        Ok(since.elapsed())
    }

    /// Waits for the pages that a frozen service has mapped. One flush waits only for a second.
    fn flush_all(&self) -> Result<(), CaptureFailure> {
        let mut before = None;
        for _ in 0..FLUSHES_MAX {
            let changes = self.server.flush().map_err(CaptureFailure::FileServer)?.changes;
            if before.replace(changes) == Some(changes) {
                return Ok(());
            }
        }
        Err(CaptureFailure::Changed("its files change although it is frozen".to_owned()))
    }

    /// Reads what has changed before `end`. Reads everything if the log does not list the changes.
    fn scan(
        &mut self,
        end: Option<Position>,
        is_held: bool,
        draft: &mut Draft<'_>,
    ) -> Result<(), CaptureFailure> {
        let between = self.scanned.take().zip(end);
        let touched =
            between.and_then(|(from, to)| Touched::between(&self.log.segments(), from, to));
        self.folder.scan_logged(&self.backing, touched.as_ref(), is_held, draft)?;
        *self.scanned = end;
        Ok(())
    }

    /// Closes the connection, which also ends a hold.
    fn end(self) -> Option<Box<dyn Frozen>> {
        self.frozen
    }
}
