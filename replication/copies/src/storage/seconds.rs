//! Finds a past second in the [history](super::history), and makes its state.
//!
//! A takeover makes its state in the same way, from an older state and the log after it.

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

use crate::error::StorageError;
use crate::kept::chains;
use crate::kept::undo_list::UndoState;
use crate::progress::Phase;
use crate::site::recorder::Recorded;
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
    /// The first and the last second of each of its chains, and the disk space of that log.
    pub chains: Vec<(u64, u64, u64)>,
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
    /// Where the log ends, if the service runs here. Some(None): the history of this board does not reach that end.
    fn live_end(&self) -> Result<Option<Option<Position>>> {
        let Some(server) = self.site.log_folder().control().map_err(Error::from)? else {
            return Ok(None);
        };
        let end = server.flush().map_err(Error::from)?.end.filter(|end| end.is_sendable());
        Ok(Some(end.filter(|end| self.site.record_log(*end) == Recorded::All)))
    }

    /// The times of which each second can be restored, oldest first.
    pub fn periods(&mut self) -> Result<Vec<Period>> {
        let (newest, live_end) = (self.stored_states()?.pop().map(ckpt), self.live_end()?);
        let (mut periods, mut next) = (Vec::<Period>::new(), None);
        for chain in self.trim_history()? {
            let is_open = match live_end {
                Some(end) => {
                    chain.is_open
                        && end.is_some_and(|end| chain.segments.last() == Some(&end.state))
                }
                // A standby has no segment before the first change.
                None => chain.is_open || chain.next.is_some() && chain.next >= newest,
            };
            let continued = periods.pop_if(|_| next == Some(chain.base));
            let (from, mut chains) =
                continued.map_or((chain.from, Vec::new()), |it| (it.from, it.chains));
            chains.push((chain.from, chain.to.max(chain.from), chain.disk_bytes));
            periods.push(Period { from, to: chain.to.max(from), is_open, chains });
            next = chain.next;
        }
        Ok(periods)
    }

    /// Finds the second `unix`. `now` is by the same clock. None: the history of this board begins later.
    pub fn find_point(&mut self, unix: u64, now: u64) -> Result<Option<Point>> {
        let live_end = self.live_end()?.flatten();
        let (all, now) = (self.trim_history()?, now.saturating_add(CLOCK_ERROR_MAX));
        let Some(chain) = chains::covering(&all, unix, now) else { return Ok(None) };

        let found = times::find(&self.site.log_folder().history(), chain.base, unix);
        let times::Found { end, before, after } = found.map_err(Error::from)?;

        // Only times in the log are by the clock of the active.
        let is_exact = before.is_some() && after.is_some_and(|after| after <= now);
        let at = match before {
            _ if is_exact => unix,
            // The log may end in the middle of its last second.
            Some(last) => last + u64::from(end.offset == 0),
            None => chain.from,
        };
        let is_live_end = live_end.is_some_and(|live| live.state == end.state && live <= end);
        Ok(Some(Point { base: chain.base, end, at, is_exact, is_live_end }))
    }

    /// Finds the end of all that was written before this epoch.
    pub fn find_end(&mut self, before_epoch: u64) -> Result<Option<Point>> {
        let all = self.trim_history()?;
        let Some(chain) = all.iter().rfind(|it| it.base.epoch < before_epoch) else {
            return Ok(None);
        };

        let found = times::find(&self.site.log_folder().history(), chain.base, u64::MAX);
        let (base, end, at) = (chain.base, found.map_err(Error::from)?.end, chain.to);
        Ok(Some(Point { base, end, at, is_exact: false, is_live_end: false }))
    }

    /// The state that was made of this point before, unless the service has begun from it. A user who browses the files of
    /// one second asks for it again and again.
    pub fn state_of_point(
        &self,
        point: Point,
        in_use: Option<CheckpointId>,
    ) -> Option<CheckpointId> {
        let same =
            self.catalog.undo_list().temporary.into_iter().rfind(|it| it.version == point.digest());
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
        self.list_as_temporary(id, (point.digest(), epoch, point.at), in_use).map(|()| id)
    }

    /// Lets a kept state stay for about an hour, although the node does not know it.
    pub(super) fn list_as_temporary(
        &mut self,
        id: CheckpointId,
        (version, epoch, at): (Digest16, Epoch, u64),
        in_use: Option<CheckpointId>,
    ) -> Result<()> {
        let state = UndoState { id, version, revision: None, epoch, at, age_s: 0, is_empty: false };
        if let Err(error) = self.change_undo_list(|list| list.temporary.push(state)) {
            self.in_place().volume_index()?.drop_states(&[ckpt(id)])?;
            return Err(error);
        }
        self.expire_temporary_states(0, in_use)
    }
}
