//! Makes the space of older states available to whatever needs it on their disk.
//!
//! A file server evicts states for its own service. This module does so for copies, their logs, takeovers, updates, and services
//! without a file server. It also offers the states of a volume that has no file server, between two jobs of its store.

use std::fs;
use std::path::Path;

use hedgerow_replication::{CkptId, log};
use hedgerow_sys::layout::{COPIES, SERVICES};
use hedgerow_volume::guard::may_have_lost_states;
use hedgerow_volume::guard::neighbours::{Neighbours, Offer};

use super::{GUARD, home};
use crate::folder::{EpochMarker, links};
use crate::space::{Disk, FOLD_RESERVE_BYTES};
use crate::store_worker::{
    StoreWorker, StoreWorkerError, lacking_bytes, lacks_space, nearly_full_below, to_checkpoint_id,
};
use crate::trial::is_unpassed;

/// An eviction frees so much more than is lacking. For less, none begins that no write has asked for.
const WORTHWHILE_BYTES: u64 = 32 << 20;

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

impl StoreWorker {
    /// Call it after each job. Until the next one, neighbours may evict the older states.
    pub(crate) fn offer_space(&mut self) {
        let is_idle = self.in_place.open.as_ref().is_some_and(|open| {
            !open.volume.must_reopen() && open.volume.is_receiving().is_ok_and(|it| !it)
        });
        if is_idle && self.has_only_history() {
            self.in_place.offer = Offer::new(home(self.folder()).join(GUARD)).ok();
        }
    }

    /// Call it before each job. In a live folder, the next scan finds the states that neighbours have evicted.
    pub(crate) fn end_offer(&mut self) {
        self.in_place.offer = None;
        let guard = home(self.folder()).join(GUARD);
        if self.in_place.open.is_none()
            || self.is_live()
            || !may_have_lost_states(&guard).unwrap_or(false)
        {
            return;
        }

        match self.volume().and_then(|volume| Ok(volume.check_evictions(&guard)?)) {
            Ok(lost) => self.report_given_up(lost),
            Err(error) => {
                tracing::warn!(instance = %self.instance, %error, "some of its listed states may be lost")
            }
        }
    }

    /// Whether the folder alone has the present data, so that limbo and the packs serve only older states.
    fn has_only_history(&self) -> bool {
        let Some(volume) = self.in_place.open.as_ref().map(|open| &open.volume) else {
            return false;
        };
        let Some((newest, root)) = volume.kept().last_key_value() else { return false };
        let mut given =
            volume.kept().keys().map(|id| to_checkpoint_id(*id)).filter(|id| id.is_given());
        if given.any(|id| self.catalog().find(id).is_none()) {
            // An order is about to start from this upload.
            return false;
        }
        if !self.is_live() {
            return root == volume.head();
        }

        // A state of a later epoch is kept beside the folder. After a trial, the newest state is the way back.
        EpochMarker::read(&self.service).ok().flatten().is_some_and(|mark| {
            newest.epoch <= mark.epoch.0 && !is_unpassed(&self.service, mark.epoch)
        })
    }

    /// The space that [`Self::reclaim_space`] could free.
    fn reclaimable_bytes(&mut self) -> u64 {
        let mut bytes = Neighbours::around(self.folder()).evictable_bytes();
        if let Some(newest) = self.newest_of_own_copy() {
            let space = self.volume_index().ok().and_then(|volume| volume.space().ok());
            bytes += space.map_or(0, |space| space.limbo_bytes + space.pack_bytes);
            let log = log::segments(&self.log_folder().inbox()).unwrap_or_default();
            bytes += log.iter().filter(|(base, _)| *base < newest).map(|(_, len)| len).sum::<u64>();
        }
        bytes
    }

    /// The newest state, if this is a copy whose other states may all go.
    fn newest_of_own_copy(&mut self) -> Option<CkptId> {
        let newest = self.kept_ids().ok()?.pop()?;
        (!self.is_live() && self.has_only_history()).then_some(newest)
    }

    /// Gives up older states until `bytes` are free: first those of this copy, then those of its neighbours. It may discard
    /// the stage. Returns whether space was lacking, and is there now. If all states are not enough, they stay.
    pub(crate) fn reclaim_space(&mut self, bytes: u64) -> Result<bool, StoreWorkerError> {
        let lacking = lacking_bytes(self.folder(), bytes);
        if lacking == 0 || lacking > self.reclaimable_bytes() {
            return Ok(false);
        }

        if let Some(newest) = self.newest_of_own_copy() {
            // The log before the newest state is only a spare.
            let _ = log::remove_before(&self.log_folder().inbox(), newest);
            let volume = self.volume()?;
            volume.abort().and_then(|()| volume.collect())?;
            for id in self.kept_ids()?.into_iter().filter(|id| *id != newest) {
                if !lacks_space(self.folder(), bytes) {
                    break;
                }
                self.volume()?.drop_states(&[id])?;
                self.report_given_up(vec![id]);
                self.volume()?.collect()?;
            }
        }
        Neighbours::around(self.folder()).evict(lacking_bytes(self.folder(), bytes));
        Ok(!lacks_space(self.folder(), bytes))
    }

    /// The space that a takeover into the state folder `state` would free.
    pub fn reclaimable_to_start(&mut self, state: &str) -> u64 {
        let folds = self.newest_of_own_copy().is_some() && self.can_be_live(state);
        if folds { self.reclaimable_bytes() } else { 0 }
    }

    /// Frees the space that a ready standby has counted on for a takeover from the state `id`.
    pub(super) fn reclaim_space_to_start(&mut self, id: CkptId) -> Result<(), StoreWorkerError> {
        if self.newest_of_own_copy() != Some(id) || self.has_ample_space_to_start() {
            return Ok(());
        }

        // The estimate is high, so even a part of it may be enough.
        let needed = self.space_to_start().bytes + FOLD_RESERVE_BYTES;
        let missing = lacking_bytes(self.folder(), needed).saturating_sub(self.reclaimable_bytes());
        self.reclaim_space(needed - missing).map(drop)
    }
}
