//! Brings the head of the volume up to the live folder. A capture then keeps the head, and copies no file.
//!
//! The label of the head is its position in the write log, so a restart of the agent costs no scan.

use std::cell::LazyCell;
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use hedgerow_core::state::table::CheckpointId;
use hedgerow_files::wire::Control;
use hedgerow_replication::CkptId;
use hedgerow_replication::log::{Position, Touched};
use hedgerow_volume::Error;
use hedgerow_volume::fs::Status;
use hedgerow_volume::guard::{IDLE_AFTER, may_have_lost_states};
use hedgerow_volume::scan::Scan;
use hedgerow_volume::state::{CHUNK, Number, View as _};
use hedgerow_volume::tree::Root;
use hedgerow_volume::volume::{HotList, Verifier, Volume};

use super::open::Doubt;
use crate::error::{CaptureFailure, FreezeError, StorageError};
use crate::in_place::InPlace;
use crate::layout::{GUARD, home};
use crate::scans::{Freezer, Scans, scratch_segment};
use crate::state::{State, ckpt, to_checkpoint_id};

/// Less than this in limbo and the packs is not worth a capture.
const IDLE_BYTES_MIN: u64 = 32 << 20;
/// The space of a removal of at least this fraction of the data is freed at once.
const SHRUNK_DIVISOR: u64 = 16;
/// A gap lasts until the next cut. So the pause after a check of it is this many times as long as the check.
const GAP_PAUSE_FACTOR: u32 = 50;

/// Runs after the last scan, when the tracked state is what the folder holds. The flag says that a file server holds
/// changes back; otherwise none runs.
type OnExact<'a> = &'a mut dyn FnMut(&mut Volume, bool);

/// The result of a capture.
pub(crate) enum Captured {
    /// The folder still holds this state.
    Unchanged(State),
    /// The new state is durable. The changes of the service were held back for this long.
    Kept { paused_for: Duration },
}

/// The scans up to one commit.
struct Tracker {
    guard: PathBuf,
    /// It knows the changes that no log covers. None: the last server may have left them in the folder of the guard.
    server: Option<Control>,
    /// What the next scan reads whatever the times say. None: everything.
    doubted: Option<HotList>,
}

impl InPlace<'_> {
    /// As [`capture_as`](crate::storage::capture::capture_as), for a live volume. Without a `server`, the service does
    /// not run. With a `freezer`, this is its last capture.
    pub(crate) fn capture_in_place(
        &mut self,
        server: Option<Control>,
        (id, skip_if): (CheckpointId, Option<CheckpointId>),
        freezer: Option<&dyn Freezer>,
    ) -> Result<Captured, CaptureFailure> {
        self.before_keep()?;
        let known = match skip_if {
            Some(id) => self.kept_root(id)?.map(|root| State::InPlace { id, root }),
            None => None,
        };

        let paused_for = if let Some(server) = server {
            let end = server.flush().map_err(CaptureFailure::FileServer)?.end;
            // A repair can change the head without a record in the log.
            let head = self.volume_index()?.head().hash();
            let is_current = |state: &State| {
                end == Some(Position::of(ckpt(state.id()))) && state.hash().0 == head
            };
            if let Some(known) = known.filter(|state| freezer.is_none() && is_current(state))
                && !self.holds_idle_space(known.id())?
            {
                return Ok(Captured::Unchanged(known));
            }
            self.follow_log(server, end, Some(ckpt(id)), freezer, (&[], &mut |_, _| {}))?
        } else {
            let root = self.track_at_rest()?;
            let known = known.filter(|state| state.hash().0 == root.hash());
            self.settle_at_rest(known.is_none().then_some(ckpt(id)))?;
            if let Some(known) = known {
                return Ok(Captured::Unchanged(known));
            }
            Duration::ZERO
        };
        Ok(Captured::Kept { paused_for })
    }

    /// Whether an idle service needs one more state, equal to `newest`. Its cut ends the hot extents, and it replaces
    /// the second newest state, which holds the files that were removed last.
    fn holds_idle_space(&mut self, newest: CheckpointId) -> Result<bool, StorageError> {
        if self.has_shrunk() {
            return Ok(true);
        }

        let age = self.kept_at(newest).and_then(|at| at.elapsed().ok());
        let volume = self.volume_index()?;
        let mut roots = volume.kept().range(..=ckpt(newest)).map(|(_, root)| root);
        let (last, before) = (roots.next_back(), roots.next_back());
        let is_idle = age >= Some(IDLE_AFTER);
        let held_bytes = || volume.space().map_or(0, |space| space.limbo_bytes + space.pack_bytes);
        Ok(is_idle && last != before && held_bytes() >= IDLE_BYTES_MIN)
    }

    /// Whether the second newest state holds much data that the service has removed.
    pub(crate) fn has_shrunk(&mut self) -> bool {
        let mut sizes = || {
            let volume = self.site.has_volume().then(|| self.volume_index().ok())??;
            let kept = volume.kept().iter().rev();
            let mut roots = kept.filter(|(id, _)| !to_checkpoint_id(**id).is_given());
            let mut next = || Some(roots.next()?.1.totals().ok()?.chunks * CHUNK);
            Some((next()?, next()?))
        };
        sizes().is_some_and(|(now, before)| {
            before.saturating_sub(now) >= IDLE_BYTES_MIN.max(before / SHRUNK_DIVISOR)
        })
    }

    /// Keeps the live folder of a service that does not run, or is frozen. The node gets no such state.
    pub(crate) fn keep_at_rest(&mut self, id: CheckpointId) -> Result<(), CaptureFailure> {
        self.before_keep()?;
        let kept = match self.site.log_folder().control().map_err(CaptureFailure::FileServer)? {
            Some(server) => {
                let end = server.flush().map_err(CaptureFailure::FileServer)?.end;
                self.follow_log(server, end, Some(ckpt(id)), None, (&[], &mut |_, _| {})).map(drop)
            }
            None => self.track_at_rest().and_then(|_| Ok(self.settle_at_rest(Some(ckpt(id)))?)),
        };
        kept.map_err(|failure| self.on_capture_failure(failure))
    }

    /// Whether the state folder `state` is the folder of the volume.
    pub(crate) fn is_live_at(&mut self, state: &str) -> Result<bool, StorageError> {
        let is_marked = self.site.is_live_in(state);
        // A volume whose index turns out to be damaged becomes private.
        Ok(is_marked && !self.lacks_folder()? && self.site.is_live())
    }

    /// Makes the head what the live folder holds, if the volume is live. If that folder is missing, the volume becomes
    /// private.
    pub(crate) fn catch_up(&mut self) -> Result<(), StorageError> {
        self.catch_up_with(&[], &mut |_, _| {})
    }

    /// Drops and reports the states that the guard has given up. Without a standby, no capture may come to do that.
    pub(crate) fn check_guard(&mut self) -> Result<(), StorageError> {
        let began = Instant::now();
        let guard = home(self.site.folder()).join(GUARD);
        // A scan would discard what a transfer has staged.
        if self.own.receiving.is_some()
            || self.own.next_guard_check > Some(began)
            || !may_have_lost_states(&guard).map_err(Error::from)?
            || self.kept_ids()?.is_empty()
        {
            return Ok(());
        }

        let checked = self.catch_up();
        self.own.next_guard_check = Some(began + began.elapsed() * GAP_PAUSE_FACTOR);
        checked
    }

    /// As [`Self::catch_up`]. It reads the `doubted` ranges in any case.
    pub(super) fn catch_up_with(
        &mut self,
        doubted: &[(Number, Range<u64>)],
        on_exact: OnExact<'_>,
    ) -> Result<(), StorageError> {
        let is_missing = self.site.is_live() && self.lacks_folder()?;
        if !self.site.is_live() {
            return Ok(());
        }
        if is_missing {
            self.secure_moved_folder()?;
        }

        let scanned = match self.site.log_folder().control().map_err(Error::from)? {
            Some(server) if !is_missing => {
                let end = server.flush().map_err(Error::from)?.end;
                self.follow_log(server, end, None, None, (doubted, on_exact)).map(drop)
            }
            _ => {
                self.tracker(doubted)?.track(self.volume()?, None, true)?;
                on_exact(self.volume()?, false);
                Ok(self.settle(None, None)?)
            }
        };

        match scanned {
            Ok(()) if is_missing => self.replace_live_folder(),
            Ok(()) => Ok(()),
            Err(CaptureFailure::Storage(error)) => Err(error),
            Err(other) => Err(Error::Io(io::Error::other(other.to_string())).into()),
        }
    }

    /// Scans while the service runs. Returns how long its changes were held back.
    fn follow_log(
        &mut self,
        server: Control,
        end: Option<Position>,
        keep: Option<CkptId>,
        freezer: Option<&dyn Freezer>,
        (doubted, on_exact): (&[(Number, Range<u64>)], OnExact<'_>),
    ) -> Result<Duration, CaptureFailure> {
        self.attach(Some(server.backing().map_err(CaptureFailure::FileServer)?))?;
        let mut tracker = self.tracker(doubted)?;
        let log = self.site.log_folder();
        let is_sure = self.doubt()? == Doubt::Nothing;
        let volume = self.volume()?;
        let mut scanned =
            serde_json::from_slice::<Position>(volume.label()).ok().filter(|_| is_sure);

        let mut read = |touched: Option<&Touched>, is_held| {
            tracker.track(volume, touched, is_held)?;
            if is_held {
                on_exact(volume, true);
            }
            Ok::<_, CaptureFailure>(())
        };
        // No board gets a log that follows a state which the node does not know.
        let segment =
            keep.map(|id| if to_checkpoint_id(id).is_given() { scratch_segment(id) } else { id });
        let cut = Scans { server, log, scanned: &mut scanned, read: &mut read }
            .run(segment, end, freezer);

        let stored = cut.store(|| Ok(self.settle(scanned, keep)?));
        if matches!(stored, Err(CaptureFailure::FileServer(_))) {
            // The hold may have ended during the last scan. This forgets what that scan has seen.
            self.close_volume();
        }
        let ((), paused_for) = stored?;
        // After an error, the changed chunks stay unverified until the next scan.
        let _ = tracker.server.map(|server| server.committed());
        Ok(paused_for)
    }

    fn track_at_rest(&mut self) -> Result<Root, CaptureFailure> {
        self.tracker(&[])?.track(self.volume()?, None, true)?;
        if self.site.log_folder().control().map_err(CaptureFailure::FileServer)?.is_some() {
            self.close_volume();
            return Err(CaptureFailure::NotFrozen(FreezeError::BeingStarted));
        }
        Ok(self.volume()?.tracked().clone())
    }

    /// Commits the scan of [`Self::track_at_rest`].
    fn settle_at_rest(&mut self, keep: Option<CkptId>) -> Result<(), StorageError> {
        let scanned = self.volume()?.ingested();
        self.settle(None, keep)?;
        let guard = home(self.site.folder()).join(GUARD);
        // After an error, as on a full disk, the next boot reads these extents.
        let _ = self.volume()?.end_hot_extents(&guard, scanned);
        Ok(())
    }

    fn tracker(&mut self, also: &[(Number, Range<u64>)]) -> Result<Tracker, StorageError> {
        let guard = home(self.site.folder()).join(GUARD);
        let doubted = match self.doubt()? {
            Doubt::Nothing => Some(Vec::new()),
            Doubt::Hot => self.volume()?.hot_list(&guard)?,
            Doubt::Everything => None,
        };
        let server = self.site.log_folder().control().map_err(Error::from)?;
        Ok(Tracker { guard, server, doubted: doubted.map(|hot| [&hot[..], also].concat()) })
    }

    /// Commits the last scan, which has seen the log up to `end`.
    fn settle(&mut self, end: Option<Position>, keep: Option<CkptId>) -> Result<(), StorageError> {
        // The name of a scratch segment may be used again.
        let lasting = end.filter(|end| end.state.epoch != 0);
        let label = lasting.and_then(|end| serde_json::to_vec(&end).ok());
        let guard = home(self.site.folder()).join(GUARD);
        let was_full = may_have_lost_states(&guard).unwrap_or(false);
        if !was_full {
            self.report_foreign_change(end)?;
        }
        if self.doubt()? == Doubt::Everything {
            self.report_silent_change()?;
        }

        let lacked_space = was_full || self.volume()?.may_lack_hot_copies();
        let lost = self.volume()?.settle(&label.unwrap_or_default(), keep)?;
        Verifier::on_settled(&guard);
        self.report_dropped_for(lost, lacked_space);
        self.end_doubt()
    }

    /// Words a failure of the volume as the node knows it, and replaces a damaged index for the next capture.
    pub(crate) fn on_capture_failure(&mut self, failure: CaptureFailure) -> CaptureFailure {
        let CaptureFailure::Storage(StorageError::Volume(error)) = failure else {
            return failure;
        };
        match error {
            Error::Invalid(why) => CaptureFailure::BeyondLimit(why),
            Error::Full(_) => CaptureFailure::DiskFull,
            Error::Damaged(_) => self.check_index().err().unwrap_or_else(|| error.into()).into(),
            _ => StorageError::Volume(error).into(),
        }
    }
}

impl Tracker {
    /// Scans the folder for changes, and records them in `volume`. The scan is a full one if there is no list of
    /// doubted files.
    fn track(
        &mut self,
        volume: &mut Volume,
        touched: Option<&Touched>,
        is_held: bool,
    ) -> Result<(), StorageError> {
        let doubted = self.doubted.replace(Vec::new());
        let ended = LazyCell::new(|| Verifier::of_ended(&self.guard));
        let next_change = |inode, ctime_ns, from| match &self.server {
            Some(server) => server.next_change(inode, ctime_ns, from),
            None => ended.next_change(inode, ctime_ns, from),
        };
        let is_edited = |file: &Status| {
            let server = self.server.as_ref();
            server.is_some_and(|server| server.is_edited(file.inode, file.mtime_ns, file.ctime_ns))
        };

        let mut scan = Scan::default();
        scan.next_change = &next_change;
        scan.is_edited = &is_edited;
        scan.touched = touched;
        scan.is_open = !is_held;
        scan.hot = doubted.as_deref().unwrap_or_default();
        scan.full = doubted.is_none();
        volume.track(&scan, Some(&self.guard))?;
        Ok(())
    }
}
