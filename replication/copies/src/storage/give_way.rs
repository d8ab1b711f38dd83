//! The policy for a disk that lacks space: which [kept data](crate::kept) gives way, and when.
//!
//! The present data of each service comes first. The steps follow each other as the disk fills:
//!
//! 1. The disk has less than its [reserve](history_reserve) free, and the history of an instance takes more than a quarter
//!    of the space that would be free without it ([`Storage::check_history`]). The oldest logs go, and the node drops the
//!    oldest states of a default history.
//! 2. The disk is nearly full ([`Storage::check_free_space`]). The node drops all default history of the board, and the
//!    older half of the other history. Each store drops its states from before takeovers, or else its oldest undo state,
//!    but never the newest ([`Storage::expire_undo_states`]).
//! 3. A copy or a takeover does not fit ([`Storage::reclaim_space`]). The older states of that copy go in the order of their
//!    [`Reason`]. If a fold has no space for the old bytes, they all go at once.
//! 4. That is not enough, or a log, an update or a write does not fit. The volumes on that disk lose the files of their
//!    older states, whatever their reason ([`hedgerow_volume::guard`]). A file server does that by itself, because a write
//!    cannot wait for a job of the store.
//!
//! The newest state of a copy, the state to which a failed update returns, and files that are set aside never give way here.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use hedgerow_core::interface::io::Input;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_replication::{CkptId, log};
use hedgerow_sys::layout::{COPIES, SERVICES};
use hedgerow_volume::guard::may_have_lost_states;
use hedgerow_volume::guard::neighbours::{Neighbours, Offer};
use hedgerow_volume::state::View as _;

use crate::disk::{
    Disk, FOLD_RESERVE_BYTES, history_reserve, is_nearly_full, lacking_bytes, lacks_space,
    nearly_full_below,
};
use crate::error::StorageError;
use crate::folder::{EpochMarker, links};
use crate::kept::undo_list::{DAY_S, UNDO_STATES_MAX, UndoState};
use crate::kept::{Entry, History, NEWEST_KEPT, Reason};
use crate::layout::{GUARD, STATES, home};
use crate::state::{ckpt, to_checkpoint_id};
use crate::storage::Storage;
use crate::trial::is_unpassed;

/// An eviction frees so much more than is lacking. For less, none begins that no write has asked for.
const WORTHWHILE_BYTES: u64 = 32 << 20;
/// A history may always take one part in so many of the space that would be free without it.
const SHARE_DIVISOR: u64 = 4;
/// So many states that commands have made from the history stay. A command needs its state only until it ends.
const TEMPORARY_STATES_MAX: usize = 4;
/// Ages advance once an hour, so such a state stays for at least one hour.
const TEMPORARY_FOR_S: u64 = 2 * 3600;
/// The node needs a moment to drop states.
const CHECK_INTERVAL_MIN: Duration = Duration::from_secs(5);
/// Limbo can have millions of files. So the pause after a check is this many times as long as the check.
const PAUSE_FACTOR: u32 = 50;

/// Call it before `bytes` of a received log are written to the folder `log` in a store. Blocks.
pub(crate) fn reclaim_space_for_log(log: &Path, bytes: u64) {
    let lacking = lacking_bytes(log, bytes + FOLD_RESERVE_BYTES);
    if let Some(store) = log.parent().filter(|_| lacking > 0) {
        Neighbours::around(store).evict(lacking + WORTHWHILE_BYTES);
    }
}

/// Keeps some space free while a service without a file server runs, because nothing sees its writes. Blocks.
pub fn reclaim_space_for_plain_services(data_folder: &Path) {
    let stores = data_folder.join(COPIES);
    let lacking = lacking_bytes(&stores, nearly_full_below(&stores));
    if lacking == 0 {
        return;
    }

    let device = |path: &Path| Disk::of(path).map(|disk| disk.device);
    let writes_here = |service: &Path| {
        let is_plain = links::may_run(service) && !links::is_served(service);
        is_plain
            && links::started_in(service).is_some_and(|state| device(&state) == device(&stores))
    };

    let mut services = fs::read_dir(data_folder.join(SERVICES)).into_iter().flatten().flatten();
    let volumes = Neighbours::in_folder(&stores, &stores);
    if services.any(|service| writes_here(&service.path()))
        && volumes.evictable_bytes() >= WORTHWHILE_BYTES
    {
        volumes.evict(lacking + WORTHWHILE_BYTES);
    }
}

impl Storage {
    /// Tells the node if the disk is nearly full, so that the node removes the least needed states. Reports are spaced
    /// out, so that the node has time to react.
    pub(crate) fn check_free_space(&mut self) {
        // A takeover without a volume writes the whole state once more.
        let next = self.catalog.size.filter(|_| !self.site.has_volume());
        let next = next.map_or(0, |(_, size)| size.space.bytes);
        if is_nearly_full(self.site.folder()) || lacks_space(self.site.folder(), next) {
            self.catalog.report_lack_of_space();
        }

        // The periodic check logs errors.
        let _ = self.check_history();
    }

    /// Shortens the history if the disk needs its space.
    pub fn check_history(&mut self) -> Result<(), StorageError> {
        let began = Instant::now();
        let is_too_early = self.next_history_check > Some(began);
        if self.catalog.history == History::Off || is_too_early || !self.site.folder().exists() {
            return Ok(());
        }

        let excess = self.excess_percent();
        let pause = CHECK_INTERVAL_MIN.max(began.elapsed() * PAUSE_FACTOR);
        self.next_history_check = Some(began + pause);

        if let excess_percent @ 1.. = excess? {
            self.site.report(Input::HistoryTooLarge {
                instance: self.site.instance.clone(),
                excess_percent,
            });
        }
        Ok(())
    }

    /// Asks the node to drop all of the default history. Returns whether there may be any.
    pub(crate) fn drop_default_history(&mut self) -> Result<bool, StorageError> {
        let had_chains = self.drop_oldest_chains(u64::MAX)?;
        let has_any =
            self.catalog.history == History::Unasked && self.stored_states()?.len() > NEWEST_KEPT;
        if has_any {
            self.site.report_shorter_history();
            self.site.report(Input::HistoryTooLarge {
                instance: self.site.instance.clone(),
                excess_percent: 100,
            });
        }
        Ok(has_any || had_chains)
    }

    /// Gives up all history of a service that has left this board.
    pub fn drop_history(&mut self) {
        self.catalog.log_hours = Some(0);
        self.maintain_history();
        // After an error, they go with the store.
        let _ = self.expire_temporary_states(TEMPORARY_FOR_S, None);
        let instance = self.site.instance.clone();
        self.site.report(Input::HistoryTooLarge { instance, excess_percent: 100 });
    }

    /// Drops old logs if their space is needed, or returns the part of the default history that should go.
    fn excess_percent(&mut self) -> Result<u8, StorageError> {
        let Some(newest) = self.stored_states()?.pop() else { return Ok(0) };
        if self.in_place().kept_root(newest)?.is_none() {
            // Each removal of a state reads all manifests that stay.
            return Ok(if self.catalog.history == History::Unasked { 100 } else { 0 });
        }

        let lacking = lacking_bytes(self.site.folder(), history_reserve(self.site.folder()));
        // During a transfer, limbo also has its new files.
        if lacking == 0 || self.in_place().volume_index()?.target().is_some() {
            return Ok(0);
        }

        let chains = self.trim_history()?;
        let log_bytes: u64 = chains.iter().map(|chain| chain.disk_bytes).sum();
        let space = self.in_place().volume_index()?.space()?;
        let held = log_bytes + space.limbo_bytes + space.pack_bytes;
        let excess = excess_bytes(held, space.free_bytes).min(lacking);
        if excess == 0 {
            return Ok(0);
        }

        // Daily states are older than any log. One of the older states may be the base of the row, which stays.
        let is_default = self.catalog.history == History::Unasked;
        let first_base = chains.first().map(|chain| chain.base);
        let older = self.in_place().kept_ids()?.into_iter().filter(|id| Some(*id) < first_base);
        let older = self.catalog.entries(older.filter(|id| id.epoch != 0).map(|id| (id, 0)));
        if is_default && older.iter().filter(|it| it.reason == Reason::History).count() > 1 {
            self.site.report_shorter_history();
            return Ok(1);
        }

        let has_dropped = self.drop_oldest_chains(space.free_bytes + excess)?;
        Ok(if has_dropped || !is_default { 0 } else { (100 * excess).div_ceil(held) as u8 })
    }

    /// Adds `elapsed_s` to the age of each undo state, and removes those that are too old, too many or lost. A disk that is
    /// nearly full loses one more, but never the newest. `base` is the state that the node may still need.
    pub fn expire_undo_states(
        &mut self,
        elapsed_s: u64,
        days: u16,
        base: Option<CheckpointId>,
    ) -> Result<(), StorageError> {
        self.catalog.update_days = days;
        let list = self.repaired_undo_list()?;
        let is_full = is_nearly_full(self.site.folder());
        let before_restores = self.catalog.before_restores(&list);
        let has_takeovers =
            list.before_takeovers.iter().any(|it| !before_restores.contains(&it.id));
        let takeovers_max = if is_full { 0 } else { UNDO_STATES_MAX };
        let updates_max = if is_full && !has_takeovers {
            list.states.len().saturating_sub(1).clamp(1, UNDO_STATES_MAX)
        } else {
            UNDO_STATES_MAX
        };

        let kept_s = u64::from(days) * DAY_S;
        let updates = self.unexpired(list.states, (updates_max, kept_s), elapsed_s, base)?;
        let takeovers =
            self.unexpired(list.before_takeovers, (takeovers_max, kept_s), elapsed_s, base)?;
        self.change_undo_list(|list| {
            list.states = updates;
            list.before_takeovers = takeovers;
            list.fault.take_if(|_| days == 0);
        })?;
        self.expire_temporary_states(elapsed_s, base)
    }

    /// The same for the states that commands have made. It needs no setting of the service.
    pub(super) fn expire_temporary_states(
        &mut self,
        elapsed_s: u64,
        base: Option<CheckpointId>,
    ) -> Result<(), StorageError> {
        let all = self.repaired_undo_list()?.temporary;
        let kept = self.unexpired(all, (TEMPORARY_STATES_MAX, TEMPORARY_FOR_S), elapsed_s, base)?;
        self.change_undo_list(|list| list.temporary = kept)
    }

    /// Returns those of `all` that stay, with their new age. It drops the others.
    fn unexpired(
        &mut self,
        all: Vec<UndoState>,
        (kept_max, kept_s): (usize, u64),
        elapsed_s: u64,
        base: Option<CheckpointId>,
    ) -> Result<Vec<UndoState>, StorageError> {
        let before_restores = self.catalog.before_restores(&self.catalog.undo_list());
        let mut kept = Vec::new();
        for mut state in all.into_iter().rev() {
            state.age_s = state.age_s.saturating_add(elapsed_s);
            let is_in_place = self.in_place().kept_root(state.id)?.is_some();
            if !is_in_place && self.manifests.store()?.durable(STATES, ckpt(state.id)).is_none() {
                continue;
            }

            let is_read = self.catalog.pins.states().any(|id| id == state.id);
            let is_set_aside = before_restores.contains(&state.id);
            if is_read || is_set_aside || (kept.len() < kept_max && state.age_s < kept_s) {
                kept.insert(0, state);
            } else if Some(state.id) != base && is_in_place {
                self.volume()?.drop_states(&[ckpt(state.id)])?;
            } else if Some(state.id) != base {
                self.manifests.store()?.discard(STATES, ckpt(state.id))?;
            }
        }
        Ok(kept)
    }

    /// Drops and reports the states that a file server has given up. Without a standby, no capture may come to do that.
    pub fn check_guard(&mut self) -> Result<(), StorageError> {
        self.in_place().check_guard()
    }

    /// Call it after each job. Until the next one, neighbours may evict the older states.
    pub(crate) fn offer_space(&mut self) {
        let is_idle = self.volume_state.if_open().is_some_and(|volume| {
            !volume.must_reopen() && volume.is_receiving().is_ok_and(|is_receiving| !is_receiving)
        });
        if is_idle && self.has_only_history() {
            self.volume_state.offer = Offer::new(home(self.site.folder()).join(GUARD)).ok();
        }
    }

    /// Call it before each job. In a live folder, the next scan finds the states that neighbours have evicted.
    pub(crate) fn end_offer(&mut self) {
        self.volume_state.offer = None;
        let guard = home(self.site.folder()).join(GUARD);
        if self.volume_state.if_open().is_none()
            || self.site.is_live()
            || !may_have_lost_states(&guard).unwrap_or(false)
        {
            return;
        }

        match self.volume().and_then(|volume| Ok(volume.check_evictions(&guard)?)) {
            Ok(lost) => self.in_place().report_given_up(lost),
            Err(error) => {
                tracing::warn!(instance = %self.site.instance, %error, "some of its listed snapshots may be lost")
            }
        }
    }

    /// Whether the folder alone has the present data, so that limbo and the packs serve only older states.
    fn has_only_history(&self) -> bool {
        let Some(volume) = self.volume_state.if_open() else {
            return false;
        };
        let Some((newest, root)) = volume.kept().last_key_value() else { return false };

        let mut given =
            volume.kept().keys().map(|id| to_checkpoint_id(*id)).filter(|id| id.is_given());
        if given.any(|id| self.catalog.undo_list().find(id).is_none()) {
            // An order is about to start from this upload.
            return false;
        }

        if !self.site.is_live() {
            return root == volume.head();
        }

        // A state of a later epoch is kept beside the folder. After a trial, the newest state is the way back.
        EpochMarker::read(&self.site.service).ok().flatten().is_some_and(|mark| {
            newest.epoch <= mark.epoch.0 && !is_unpassed(&self.site.service, mark.epoch)
        })
    }

    /// The space that [`Self::reclaim_space`] could free.
    fn reclaimable_bytes(&mut self) -> u64 {
        let mut bytes = Neighbours::around(self.site.folder()).evictable_bytes();
        if let Some(newest) = self.newest_of_own_copy() {
            let space = self.in_place().volume_index().ok().and_then(|volume| volume.space().ok());
            bytes += space.map_or(0, |space| space.limbo_bytes + space.pack_bytes);
            bytes += self.site.log_folder().received_bytes_before(newest);
        }
        bytes
    }

    /// The newest state, if this is a copy whose other states may all go.
    fn newest_of_own_copy(&mut self) -> Option<CkptId> {
        let newest = self.in_place().kept_ids().ok()?.pop()?;
        (!self.site.is_live() && self.has_only_history()).then_some(newest)
    }

    /// Gives up older states until `bytes` are free: first those of this copy, then those of its neighbours. It may discard
    /// the stage. Returns whether space was lacking, and is there now. If all states are not enough, they stay.
    pub(crate) fn reclaim_space(&mut self, bytes: u64) -> Result<bool, StorageError> {
        let lacking = lacking_bytes(self.site.folder(), bytes);
        if lacking == 0 || lacking > self.reclaimable_bytes() {
            return Ok(false);
        }

        if let Some(newest) = self.newest_of_own_copy() {
            // The logs before the newest state are only history, or a spare.
            let _ = log::remove_before(&self.site.log_folder().history(), newest);
            let _ = log::remove_before(&self.site.log_folder().inbox(), newest);
            let volume = self.volume()?;
            volume.abort().and_then(|()| volume.collect())?;

            for Entry { data: id, reason, bytes: file_bytes, .. } in self.least_needed(newest)? {
                if !lacks_space(self.site.folder(), bytes) {
                    break;
                }
                tracing::debug!(state = %id, ?reason, file_bytes, "a snapshot gives way");
                self.volume()?.drop_states(&[id])?;
                self.in_place().report_given_up(vec![id]);
                self.volume()?.collect()?;
            }
        }

        Neighbours::around(self.site.folder()).evict(lacking_bytes(self.site.folder(), bytes));
        Ok(!lacks_space(self.site.folder(), bytes))
    }

    /// The states in place apart from `newest`, in the order in which they give way.
    pub(crate) fn least_needed(
        &mut self,
        newest: CkptId,
    ) -> Result<Vec<Entry<CkptId>>, StorageError> {
        let older = self.volume()?.kept().iter().filter(|(id, _)| **id != newest);
        let sizes: Vec<_> =
            older.map(|(id, root)| (*id, root.totals().map_or(0, |totals| totals.bytes))).collect();

        let mut entries = self.catalog.entries(sizes.into_iter());
        entries.sort_by_key(|entry| (entry.reason, entry.expiry, entry.data));
        Ok(entries)
    }

    /// The space that a takeover into the state folder `state` would free.
    pub fn reclaimable_to_start(&mut self, state: &str) -> u64 {
        let folds = self.newest_of_own_copy().is_some() && self.site.can_be_live(state);
        if folds { self.reclaimable_bytes() } else { 0 }
    }

    /// Frees the space that a ready standby has counted on for a takeover from the state `id`.
    pub(super) fn reclaim_space_to_start(&mut self, id: CkptId) -> Result<(), StorageError> {
        if self.newest_of_own_copy() != Some(id) || self.has_ample_space_to_start() {
            return Ok(());
        }

        // The estimate is high, so even a part of it may be enough.
        let needed = self.space_to_start().bytes + FOLD_RESERVE_BYTES;
        let missing =
            lacking_bytes(self.site.folder(), needed).saturating_sub(self.reclaimable_bytes());
        self.reclaim_space(needed - missing).map(drop)
    }
}

fn excess_bytes(used: u64, free: u64) -> u64 {
    used.saturating_sub(used.saturating_add(free) / SHARE_DIVISOR)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn states_may_take_a_quarter_of_what_would_be_free() {
        let all = [(0, 0), (1000, 3000), (1000, 2990), (1000, 1000)];
        assert_eq!(all.map(|(used, free)| excess_bytes(used, free)), [0, 0, 3, 500]);
    }
}
