//! Lists, reads and drops the states in place.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use hedgerow_core::state::table::CheckpointId;
use hedgerow_replication::CkptId;
use hedgerow_volume::Error;
use hedgerow_volume::tree::Root;
use hedgerow_volume::volume::Slot;

use super::given::for_each_batch;
use super::{GUARD, hide_store, home, store_root};
use crate::store_worker::{
    STATES, StoreWorker, StoreWorkerError, ckpt, is_nearly_full, to_checkpoint_id,
};

type Result<T> = std::result::Result<T, StoreWorkerError>;

/// How often the read of one chunk is repeated while the service changes its file.
const RETRIES_MAX: u32 = 7;
/// So many of the newest states stay, as in the store. The node may not know them yet.
pub(super) const NEWEST_KEPT: usize = 2;

impl StoreWorker {
    /// The ids of the states in place, oldest first.
    pub fn kept_ids(&mut self) -> Result<Vec<CkptId>> {
        if !self.has_volume() {
            return Ok(Vec::new());
        }
        Ok(self.volume_index()?.kept().keys().copied().collect())
    }

    /// The root of a state, if it is in place here.
    pub fn kept_root(&mut self, id: CheckpointId) -> Result<Option<Root>> {
        if !self.has_volume() {
            return Ok(None);
        }
        Ok(self.volume_index()?.kept().get(&ckpt(id)).cloned())
    }

    pub(crate) fn kept_at(&mut self, id: CheckpointId) -> Option<SystemTime> {
        self.kept_root(id).ok()??;
        UNIX_EPOCH.checked_add(Duration::from_secs(self.volume_index().ok()?.kept_at(ckpt(id))?))
    }

    /// Call this before a root is kept.
    pub fn before_keep(&mut self) -> Result<()> {
        self.volume_index()?;
        if store_root(self.folder()) == self.folder() {
            (self.store, self.previous) = (None, None);
            hide_store(self.folder()).map_err(Error::from)?;
        }
        self.make()
    }

    /// Reads chunks of a kept state. It finds those that the service has overwritten or moved since the last scan.
    pub fn read_slots(&mut self, root: &Root, slots: &[Slot]) -> Result<Vec<Vec<u8>>> {
        let (mut chunks, mut retries) = (Vec::with_capacity(slots.len()), 0);
        loop {
            let mut reader = self.volume()?.reader();
            let read = slots[chunks.len()..].iter().try_for_each(|slot| {
                chunks.push(reader.read(root, *slot)?);
                retries = 0;
                Ok::<_, Error>(())
            });
            drop(reader);
            match read {
                Ok(()) => return Ok(chunks),
                Err(Error::Damaged(_)) if retries < RETRIES_MAX && self.is_live() => retries += 1,
                Err(error) => return Err(error.into()),
            }
            if retries % 2 == 1 {
                let guard = home(self.folder()).join(GUARD);
                self.volume()?.ingest(&guard)?;
            } else {
                self.catch_up()?;
            }
        }
    }

    /// Drops the states of both kinds that are neither `pinned` nor among the newest. The store alone would keep its
    /// newest manifests forever.
    pub(crate) fn keep_in_place(&mut self, pinned: &[CkptId], is_full: bool) -> Result<()> {
        let roots = self.kept_ids()?;
        if roots.is_empty() {
            return Ok(());
        }
        let all = self.all_states()?.into_iter().map(ckpt);
        let old = all.rev().skip(if is_full { 1 } else { NEWEST_KEPT });
        let (old_roots, old_manifests): (Vec<_>, Vec<_>) =
            old.filter(|id| !pinned.contains(id)).partition(|id| roots.contains(id));
        if old_roots.len() == roots.len()
            && !self.is_live()
            && self.volume_index()?.target().is_none()
        {
            // The service has returned to manifests.
            return self.remove_volume();
        }
        if !old_roots.is_empty() {
            self.volume_index()?.drop_states(&old_roots)?;
        }
        let store = self.store()?;
        if !old_manifests.is_empty() && old_manifests.len() == store.states(STATES).len() {
            store.forget(STATES)?;
            self.previous = None;
        }
        Ok(())
    }

    /// Reads a state, and drops it if it is damaged. The head may have the same damage, so the folder is read again.
    pub(crate) fn discard_damaged_root(&mut self, id: CheckpointId, root: &Root) -> Result<()> {
        self.check_index()?;
        if self.kept_root(id)?.is_none() {
            return Ok(());
        }
        match for_each_batch(root, |slots| self.read_slots(root, &slots).map(drop)) {
            Err(error) if error.is_loss() => {}
            read => return read,
        }
        if self.kept_root(id)?.is_none() {
            // A scan has found the change, and has reported the loss.
            return Ok(());
        }
        self.report_dropped(vec![ckpt(id)]);
        self.doubt_head()?;
        self.volume_index()?.drop_states(&[ckpt(id)])?;
        self.catch_up()?;
        Ok(self.volume()?.collect()?)
    }

    /// Tells the operator and the node about the states that the volume has lost, if any.
    pub fn report_dropped(&mut self, lost: Vec<CkptId>) {
        self.report_dropped_for(lost, false);
    }

    /// As [`Self::report_dropped`], for states whose space a newer one needs.
    pub(crate) fn report_given_up(&mut self, lost: Vec<CkptId>) {
        self.report_dropped_for(lost, true);
    }

    /// As [`Self::report_dropped`]. `was_full`: space has been lacking, even if there is enough now.
    pub(super) fn report_dropped_for(&mut self, mut lost: Vec<CkptId>, was_full: bool) {
        if lost.is_empty() {
            return;
        }
        lost.sort_unstable();
        self.record_losses(&lost, was_full || is_nearly_full(self.folder()));
        self.size.take_if(|(id, _)| lost.contains(&ckpt(*id)));
        let names: Vec<String> = lost.iter().map(ToString::to_string).collect();
        let why = match was_full {
            true => "states here have given up their space for newer data: free some space",
            false => {
                "states here cannot be read: check the disk, and whether another program changes the files"
            }
        };
        tracing::error!(instance = %self.instance, lost = %names.join(", "), "{why}");
        let lost: Vec<_> = lost.into_iter().map(to_checkpoint_id).collect();
        self.unlist_undo_states(&lost);
        self.report_lost(lost);
    }
}
