//! Keeps the write log as history, and makes the state of any second from it.
//!
//! The board that has the log on its disk keeps it: the standby, or an active without one. A takeover makes its state in
//! the same way, from an older state and the log after it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use hedgerow_core::base::id::Epoch;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_replication::CkptId;
use hedgerow_replication::log::{Position, times};
use hedgerow_replication::vfs::OsVfs;
use hedgerow_volume::Error;
use hedgerow_volume::follow::Tail;
use serde::{Deserialize, Serialize};

use crate::disk::is_nearly_full;
use crate::error::StorageError;
use crate::kept::LOG_HOURS_MAX;
use crate::kept::runs::{self, Run};
use crate::kept::undo_list::{UNKNOWN, UndoState};
use crate::progress::Phase;
use crate::state::{ckpt, to_checkpoint_id};
use crate::storage::Storage;
use crate::uploads::random_id;

type Result<T> = std::result::Result<T, StorageError>;

/// Clocks that are right differ by less than this, in seconds.
const CLOCK_ERROR_MAX: u64 = 60;

/// A time of which each second can be restored. Times are unix seconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Period {
    pub from: u64,
    /// The time of the last change.
    pub to: u64,
    /// Whether the log of this board has not ended.
    pub is_open: bool,
}

/// The place in the history of a board that comes closest to a given second, and is not after it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Point {
    pub base: CkptId,
    pub end: Position,
    /// All changes before this unix second are before `end`.
    pub at: u64,
    /// Whether the log continues after the given second. Otherwise changes after `at` may be missing.
    pub is_exact: bool,
}

impl Storage {
    /// Removes the logs that are too old or useless, and the states that only they have needed. Returns the other runs.
    pub(crate) fn trim_history(&mut self) -> Result<Vec<Run>> {
        let newest = self.stored_states()?.pop().map(ckpt).unwrap_or_default();
        let states = self.bases_for_runs()?;
        let hours = self.catalog.log_hours;
        let old_logs = &mut self.catalog.old_logs;

        let mut all = Vec::new();
        if hours == Some(0) || (newest.epoch != 0 && !states.contains_key(&newest)) {
            old_logs.turn_off().map_err(Error::from)?;
        } else if !states.is_empty() {
            if hours.is_some() {
                old_logs.turn_on().map_err(Error::from)?;
            }
            let segments = old_logs.list(newest).map_err(Error::from)?;
            all = runs::divide(&segments, &states);
            runs::thin(&mut all, hours.unwrap_or(LOG_HOURS_MAX));

            // The state of a later segment may be on its way.
            let needed = BTreeSet::from_iter(all.iter().flat_map(|run| &run.segments));
            let unneeded = segments.iter().filter(|it| it.id < newest && !needed.contains(&it.id));
            unneeded.for_each(|it| old_logs.remove(it.id));
        }

        let mut unused = self.catalog.bare_bases.clone();
        all.iter().for_each(|run| _ = unused.remove(&run.base));
        self.catalog.pins.states().for_each(|id| _ = unused.remove(&ckpt(id)));
        let dropped = Vec::from_iter(unused.iter().copied().filter(|id| states.contains_key(id)));
        if !dropped.is_empty() {
            self.in_place().volume_index()?.drop_states(&dropped)?;
        }
        self.catalog.bare_bases.retain(|id| !unused.contains(id));
        Ok(all)
    }

    /// As [`Self::trim_history`]. The history must not stop a copy, so an error is only logged.
    pub fn maintain_history(&mut self) {
        if let Err(error) = self.trim_history() {
            tracing::warn!(instance = %self.site.instance, %error, "its history may have a gap");
        }
    }

    /// The captured states in place, each with the time at which it was stored.
    fn bases_for_runs(&mut self) -> Result<BTreeMap<CkptId, u64>> {
        let mut states = BTreeMap::new();
        for id in self.in_place().kept_ids()?.into_iter().filter(|id| id.epoch != 0) {
            let at = self.in_place().volume_index()?.kept_at(id);
            states.insert(id, at.unwrap_or(u64::MAX));
        }
        Ok(states)
    }

    /// Removes the oldest runs until that has freed `bytes`, but never the newest one. Returns whether there was any.
    pub(super) fn drop_oldest_runs(&mut self, bytes: u64) -> Result<bool> {
        let (all, mut freed) = (self.trim_history()?, 0);
        let older = &all[..all.len().saturating_sub(1)];
        for (run, next) in older.iter().zip(all.iter().skip(1)) {
            run.segments.iter().for_each(|id| self.catalog.old_logs.remove(*id));
            freed += run.disk_bytes;
            if freed >= bytes || next.base == all[older.len()].base {
                tracing::info!(instance = %self.site.instance, begins_at = next.from, "the disk is short of space, so its history is now shorter");
                break;
            }
        }
        Ok(self.trim_history()?.len() < all.len())
    }

    /// Whether a capture of the running service with the state folder `state` would begin a run.
    pub fn can_begin_run(&mut self, state: &str) -> bool {
        let can_adopt = || {
            let server = self.site.log_folder().control().ok()??;
            Some(self.site.may_migrate() && self.site.can_adopt(state, &server).ok()?)
        };
        (self.site.is_live() || can_adopt() == Some(true)) && !is_nearly_full(self.site.folder())
    }

    /// The times of which each second can be restored, oldest first.
    pub fn periods(&mut self) -> Result<Vec<Period>> {
        let newest = self.stored_states()?.pop().map(ckpt);
        let (mut periods, mut next) = (Vec::<Period>::new(), None);
        for run in self.trim_history()? {
            // A standby has no segment before the first change.
            let is_open = run.is_open || run.next.is_some() && run.next >= newest;
            let from = periods.pop_if(|_| next == Some(run.base)).map_or(run.from, |it| it.from);
            periods.push(Period { from, to: run.to.max(from), is_open });
            next = run.next;
        }
        Ok(periods)
    }

    /// Finds the second `unix`. `now` is by the same clock. None: the history of this board begins later.
    pub fn find_point(&mut self, unix: u64, now: u64) -> Result<Option<Point>> {
        let (all, now) = (self.trim_history()?, now.saturating_add(CLOCK_ERROR_MAX));
        let Some(run) = runs::covering(&all, unix, now) else { return Ok(None) };

        let log = self.site.log_folder();
        if let Some(server) = log.control().map_err(Error::from)? {
            server.flush().map_err(Error::from)?;
        }
        let found = times::find(&log.history(), run.base, unix).map_err(Error::from)?;
        let is_exact = found.after.is_some_and(|after| after <= now);
        let at = if is_exact { unix } else { found.before.map_or(run.from, |last| last + 1) };
        Ok(Some(Point { base: run.base, end: found.end, at, is_exact }))
    }

    /// Keeps the data at this point as a state, for about an hour. If the service runs here, capture it first: its file
    /// server protects only the content of the last state. `in_use` is the state that the node may still need.
    pub fn keep_point(
        &mut self,
        point: Point,
        in_use: Option<CheckpointId>,
    ) -> Result<CheckpointId> {
        let gone = || Error::Io(io::Error::other("that part of its history has just been removed"));
        let _meter = self.site.meter(Phase::Store);
        let base = self.in_place().kept_root(to_checkpoint_id(point.base))?.ok_or_else(gone)?;
        let (id, log) = (random_id(), self.site.log_folder());
        let guard = self.site.is_live().then(|| log.guard());

        let (volume, history) = (self.volume()?, Arc::new(OsVfs::at(log.history())));
        let tail = Tail::read_before(volume.trees(), &base, history, point.base, Some(point.end))?;
        if tail.replayed().end != point.end {
            return Err(gone().into());
        }
        tail.keep_as(ckpt(id), volume, guard.as_deref())?;

        let (version, epoch) = (UNKNOWN, Epoch(point.end.state.epoch));
        let state = UndoState {
            id,
            version,
            revision: None,
            epoch,
            at: point.at,
            age_s: 0,
            is_empty: false,
        };
        if let Err(error) = self.change_undo_list(|list| list.moments.push(state)) {
            self.in_place().volume_index()?.drop_states(&[ckpt(id)])?;
            return Err(error);
        }
        self.expire_undo_states(0, self.catalog.update_days, in_use).map(|()| id)
    }
}
