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
use hedgerow_replication::{CkptId, Layer, SealedManifest};

use super::priority::PriorityGuard;
use super::{
    CaptureFailure, Freezer, Frozen, Tracked, check_consistent, check_frozen, page_bytes,
    state_bytes,
};
use crate::folder::links;
use crate::log::{LogFolder, scratch_segment};
use crate::state::State;
use crate::store_worker::{STATES, StoreWorker, ckpt};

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
    let mut read = |touched: Option<&Touched>, is_held| {
        folder.scan_logged(&backing, touched, is_held, &mut draft).map_err(CaptureFailure::from)
    };
    let scans = Scans { server, log, scanned, read: &mut read };
    let stored = scans.run(Some(ckpt(id)), end, last.then_some(freezer)).store(|| {
        check_consistent(folder.report(), true)?;
        let ancestor = state.as_ref().map(SealedManifest::hash);
        let sealed = folder.seal(ckpt(id), Layer::Instance, ancestor)?;
        let _durable = draft.commit(&sealed)?;
        Ok(sealed)
    });
    let (sealed, paused_for) = stored.inspect_err(|_| folder.doubt())?;
    *state = Some(sealed.clone());
    finish(worker, &State::Listed(sealed), began, paused_for)
}

/// Ends a capture whose state is durable.
pub(crate) fn finish(
    worker: &mut StoreWorker,
    state: &State,
    began: Instant,
    paused_for: Duration,
) -> Result<Capture, CaptureFailure> {
    let (id, bytes, size) = (state.id(), state.bytes(), state.size()?);
    let (paused_us, all_us) = (paused_for.as_micros(), began.elapsed().as_micros());
    tracing::debug!(
        epoch = id.epoch.0,
        id.seq,
        bytes,
        stood_us = paused_us,
        all_us,
        "captured by the log"
    );
    worker.check_for_loss(id, size);
    // This state includes the whole log that the board received as a standby. After an error, the next capture removes
    // that log.
    let _ = log::remove_before(&worker.log_folder().inbox(), ckpt(id));
    let paused_ms = u32::try_from(paused_for.as_millis()).unwrap_or(u32::MAX);
    Ok(Capture { bytes, stood_ms: paused_ms, unchanged: false })
}

/// One scan: of what has changed or of everything, and whether changes are held back meanwhile.
type Read<'a> = dyn FnMut(Option<&Touched>, bool) -> Result<(), CaptureFailure> + 'a;

/// The scans of one capture.
pub(crate) struct Scans<'a> {
    pub(crate) server: Control,
    pub(crate) log: LogFolder,
    /// `read` has seen all changes before this position.
    pub(crate) scanned: &'a mut Option<Position>,
    pub(crate) read: &'a mut Read<'a>,
}

/// The result of the scans.
#[must_use = "the service may be frozen"]
pub(crate) struct Cut {
    paused_for: Result<Duration, CaptureFailure>,
    frozen: Option<Box<dyn Frozen>>,
}

impl Cut {
    /// Stores the state if the scans have succeeded. Also returns how long changes were held back.
    pub(crate) fn store<T>(
        self,
        store: impl FnOnce() -> Result<T, CaptureFailure>,
    ) -> Result<(T, Duration), CaptureFailure> {
        let Self { paused_for, frozen } = self;
        let stored = paused_for.and_then(|paused_for| {
            check_frozen(frozen.as_ref().is_none_or(|frozen| frozen.stayed_frozen()))?;
            Ok((store()?, paused_for))
        });
        if let Some(frozen) = frozen.filter(|frozen| stored.is_err() || !frozen.stays()) {
            frozen.thaw();
        }
        stored
    }
}

impl Scans<'_> {
    /// Reads all changes, and begins the segment `id` behind them, if there is one. With a `freezer` the service is frozen
    /// before that, and stays so. Closes the connection, which also ends a hold.
    pub(crate) fn run(
        mut self,
        id: Option<CkptId>,
        end: Option<Position>,
        freezer: Option<&dyn Freezer>,
    ) -> Cut {
        let mut frozen = None;
        Cut { paused_for: self.until_cut(id, end, freezer, &mut frozen), frozen }
    }

    fn until_cut(
        &mut self,
        id: Option<CkptId>,
        mut end: Option<Position>,
        freezer: Option<&dyn Freezer>,
        frozen: &mut Option<Box<dyn Frozen>>,
    ) -> Result<Duration, CaptureFailure> {
        let failed = CaptureFailure::FileServer;
        if end.is_none() {
            *self.scanned = None;
            self.server.hold().map_err(failed)?;
            end = self.server.cut(scratch_segment(id.unwrap_or_default())).map_err(failed)?.end;
            self.server.release().map_err(failed)?;
        }
        let mut before = Duration::MAX;
        for _ in 0..OPEN_SCANS_MAX {
            let began = Instant::now();
            self.scan(end, false)?;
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
            *frozen = freezer.freeze().map_err(CaptureFailure::NotFrozen)?;
            self.flush_all()?;
        }
        let end = self.server.hold().map_err(failed)?.end;
        self.scan(end, true)?;
        if let Some(id) = id {
            *self.scanned = self.server.cut(id).map_err(failed)?.end;
        }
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
    fn scan(&mut self, end: Option<Position>, is_held: bool) -> Result<(), CaptureFailure> {
        let between = self.scanned.take().zip(end);
        let touched =
            between.and_then(|(from, to)| Touched::between(&self.log.segments(), from, to));
        (self.read)(touched.as_ref(), is_held)?;
        *self.scanned = end;
        Ok(())
    }
}
