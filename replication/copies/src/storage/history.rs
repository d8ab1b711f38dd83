//! Keeps the write log as history, and makes the state of any second from it.
//!
//! The board that has the log on its disk keeps it: the standby, or an active without one. A takeover makes its state in
//! the same way, from an older state and the log after it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use hedgerow_core::base::id::{Digest16, Epoch};
use hedgerow_core::state::table::CheckpointId;
use hedgerow_replication::log::{Position, times};
use hedgerow_replication::vfs::OsVfs;
use hedgerow_replication::{ChunkId, CkptId};
use hedgerow_volume::Error;
use hedgerow_volume::follow::Tail;
use serde::{Deserialize, Serialize};

use crate::disk::{is_nearly_full, lacks_space};
use crate::error::StorageError;
use crate::kept::LOG_HOURS_MAX;
use crate::kept::runs::{self, Run};
use crate::kept::undo_list::UndoState;
use crate::progress::Phase;
use crate::state::{ckpt, to_checkpoint_id};
use crate::storage::Storage;
use crate::uploads::random_id;

type Result<T> = std::result::Result<T, StorageError>;

/// Clocks that are right differ by less than this, in seconds.
const CLOCK_ERROR_MAX: u64 = 60;

/// A time of which each second can be restored. Times are unix seconds.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Period {
    pub from: u64,
    /// The time of the last change.
    pub to: u64,
    /// Whether the log of this board has not ended.
    pub is_open: bool,
    /// The first and the last second of each of its runs, and the disk space of that log.
    pub runs: Vec<(u64, u64, u64)>,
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
    /// Whether the service runs on this board, and has changed nothing after `end`.
    pub is_live_end: bool,
}

impl Point {
    /// It takes the place of the version in the list of undo states.
    fn digest(self) -> Digest16 {
        let hash = ChunkId::of(format!("{} {}", self.end, self.at).as_bytes()).0;
        Digest16(std::array::from_fn(|index| hash[index]))
    }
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
        let kept_anyway = self.catalog.pins.states().chain(self.catalog.full_state());
        kept_anyway.for_each(|id| _ = unused.remove(&ckpt(id)));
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

    /// Removes the oldest runs until `bytes` are free, but never the newest one. Returns whether there was any.
    pub(super) fn drop_oldest_runs(&mut self, bytes: u64) -> Result<bool> {
        let mut all = self.trim_history()?;
        let count = all.len();
        for _ in 1..count {
            let [oldest, _, ..] = &all[..] else { break };
            if !lacks_space(self.site.folder(), bytes) {
                break;
            }
            oldest.segments.iter().for_each(|id| self.catalog.old_logs.remove(*id));
            // Its base may hold much more than its log.
            all = self.trim_history()?;
        }

        if let Some(oldest) = all.first().filter(|_| all.len() < count) {
            let instance = &self.site.instance;
            tracing::warn!(%instance, begins_at = oldest.from, "its history is now shorter, because the disk lacks space");
        }
        Ok(all.len() < count)
    }

    /// Where the log ends, if the service runs here. Some(None): it is broken, or bulk data has bypassed it.
    fn live_end(&self) -> Result<Option<Option<Position>>> {
        let Some(server) = self.site.log_folder().control().map_err(Error::from)? else {
            return Ok(None);
        };
        Ok(Some(server.flush().map_err(Error::from)?.end.filter(|end| end.is_sendable())))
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
        let (newest, live_end) = (self.stored_states()?.pop().map(ckpt), self.live_end()?);
        let (mut periods, mut next) = (Vec::<Period>::new(), None);
        for run in self.trim_history()? {
            let is_open = match live_end {
                Some(end) => {
                    run.is_open && end.is_some_and(|end| run.segments.last() == Some(&end.state))
                }
                // A standby has no segment before the first change.
                None => run.is_open || run.next.is_some() && run.next >= newest,
            };
            let continued = periods.pop_if(|_| next == Some(run.base));
            let (from, mut runs) =
                continued.map_or((run.from, Vec::new()), |it| (it.from, it.runs));
            runs.push((run.from, run.to.max(run.from), run.disk_bytes));
            periods.push(Period { from, to: run.to.max(from), is_open, runs });
            next = run.next;
        }
        Ok(periods)
    }

    /// Finds the second `unix`. `now` is by the same clock. None: the history of this board begins later.
    pub fn find_point(&mut self, unix: u64, now: u64) -> Result<Option<Point>> {
        let (all, now) = (self.trim_history()?, now.saturating_add(CLOCK_ERROR_MAX));
        let Some(run) = runs::covering(&all, unix, now) else { return Ok(None) };

        let live_end = self.live_end()?.flatten();
        let found = times::find(&self.site.log_folder().history(), run.base, unix);
        let times::Found { end, before, after } = found.map_err(Error::from)?;

        // Only times in the log are by the clock of the active.
        let is_exact = before.is_some() && after.is_some_and(|after| after <= now);
        let at = match before {
            _ if is_exact => unix,
            // The log may end in the middle of its last second.
            Some(last) => last + u64::from(end.offset == 0),
            None => run.from,
        };
        let is_live_end = live_end.is_some_and(|live| live.state == end.state && live <= end);
        Ok(Some(Point { base: run.base, end, at, is_exact, is_live_end }))
    }

    /// The state that was made of this point before, unless the service has begun from it. A user who browses the files of
    /// one second asks for it again and again.
    pub fn state_of_point(
        &self,
        point: Point,
        in_use: Option<CheckpointId>,
    ) -> Option<CheckpointId> {
        let same =
            self.catalog.undo_list().moments.into_iter().rfind(|it| it.version == point.digest());
        same.map(|it| it.id).filter(|id| Some(*id) != in_use)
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

        let epoch = Epoch(point.end.state.epoch);
        self.list_as_moment(id, (point.digest(), epoch, point.at), in_use).map(|()| id)
    }

    /// Lets a kept state stay for about an hour, although the node does not know it.
    pub(super) fn list_as_moment(
        &mut self,
        id: CheckpointId,
        (version, epoch, at): (Digest16, Epoch, u64),
        in_use: Option<CheckpointId>,
    ) -> Result<()> {
        let state = UndoState { id, version, revision: None, epoch, at, age_s: 0, is_empty: false };
        if let Err(error) = self.change_undo_list(|list| list.moments.push(state)) {
            self.in_place().volume_index()?.drop_states(&[ckpt(id)])?;
            return Err(error);
        }
        self.expire_moments(0, in_use)
    }
}
