//! The scans of one capture with the write log, for both kinds of states. The log says which chunks have changed.
//!
//! The service is not frozen. Its file server holds changes back for the last scan, and begins a new segment at that
//! moment.

#![warn(clippy::disallowed_methods)]

pub(crate) mod priority;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use hedgerow_files::wire::Control;
use hedgerow_replication::CkptId;
use hedgerow_replication::capture::OpenFiles;
use hedgerow_replication::log::{Position, Touched};

use crate::error::{CaptureFailure, FreezeError};
use crate::layout::LogFolder;
use crate::scans::priority::PriorityGuard;

/// Maximum number of scans while the service keeps writing. Each scan reads what has changed during the previous one.
const OPEN_SCANS_MAX: u32 = 4;
/// Maximum number of flushes of a frozen service. They end when one finds no new change.
const FLUSHES_MAX: u32 = 120;
/// If a scan takes less time than this, the next scan is the last.
const SHORT_SCAN: Duration = Duration::from_millis(10);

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

    /// The steps of [`Self::run`]. Returns how long changes were held back. `frozen` is also set after an error, so that
    /// the service can be thawed.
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

        let mut took_before = Duration::MAX;
        for _ in 0..OPEN_SCANS_MAX {
            let began = Instant::now();
            self.scan(end, false)?;
            let took = began.elapsed();

            // If the service writes faster than this reads, each further scan makes the last one longer.
            if took < SHORT_SCAN || took >= took_before {
                break;
            }
            took_before = took;
            let Some(next) = self.server.flush().map_err(failed)?.end else { break };
            end = Some(next);
        }

        let _raised = PriorityGuard::begin();
        let since = Instant::now();
        if let Some(freezer) = freezer {
            *frozen = freezer.freeze().map_err(CaptureFailure::NotFrozen)?;
            flush_all(&self.server)?;
        }

        let end = self.server.hold().map_err(failed)?.end;
        self.scan(end, true)?;
        if let Some(id) = id {
            *self.scanned = self.server.cut(id).map_err(failed)?.end;
        }
        self.server.release().map_err(failed)?;
        Ok(since.elapsed())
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

/// Waits for the pages that a frozen service has mapped. One flush waits only for a second.
pub(crate) fn flush_all(server: &Control) -> Result<(), CaptureFailure> {
    let mut before = None;
    for _ in 0..FLUSHES_MAX {
        let changes = server.flush().map_err(CaptureFailure::FileServer)?.changes;
        if before.replace(changes) == Some(changes) {
            return Ok(());
        }
    }
    Err(CaptureFailure::Changed("its files change although it is frozen".to_owned()))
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

/// Refuses a capture whose service was resumed during the last scan.
pub(crate) fn check_frozen(stayed_frozen: bool) -> Result<(), CaptureFailure> {
    let resumed = || CaptureFailure::Changed("it was resumed while its files were read".to_owned());
    stayed_frozen.then_some(()).ok_or_else(resumed)
}

/// The name of a segment that follows no state. It tells a capture what has changed while it read the whole folder.
pub(crate) fn scratch_segment(capture: CkptId) -> CkptId {
    CkptId { epoch: 0, seq: capture.seq }
}
