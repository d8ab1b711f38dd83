//! Lists, reads and drops the states in place.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use hedgerow_core::state::table::CheckpointId;
use hedgerow_replication::CkptId;
use hedgerow_volume::Error;
use hedgerow_volume::state::{Editor, ROOT, View as _};
use hedgerow_volume::tree::Root;
use hedgerow_volume::volume::Slot;

use crate::disk::is_nearly_full;
use crate::error::StorageError;
use crate::in_place::InPlace;
use crate::layout::{GUARD, STATES, home, store_root};
use crate::manifests::hide_store;
use crate::state::{ckpt, to_checkpoint_id};

type Result<T> = std::result::Result<T, StorageError>;

/// How often the read of one chunk is repeated while the service changes its file.
const RETRIES_MAX: u32 = 7;
/// The chunks that are read at once.
pub(crate) const BATCH_CHUNKS: usize = 128;

impl InPlace<'_> {
    /// The ids of the states in place, oldest first.
    pub(crate) fn kept_ids(&mut self) -> Result<Vec<CkptId>> {
        if !self.site.has_volume() {
            return Ok(Vec::new());
        }
        Ok(self.volume_index()?.kept().keys().copied().collect())
    }

    /// The root of a state, if it is in place here.
    pub(crate) fn kept_root(&mut self, id: CheckpointId) -> Result<Option<Root>> {
        if !self.site.has_volume() {
            return Ok(None);
        }
        Ok(self.volume_index()?.kept().get(&ckpt(id)).cloned())
    }

    pub(crate) fn kept_at(&mut self, id: CheckpointId) -> Option<SystemTime> {
        self.kept_root(id).ok()??;
        UNIX_EPOCH.checked_add(Duration::from_secs(self.volume_index().ok()?.kept_at(ckpt(id))?))
    }

    /// Call this before a root is kept.
    pub(crate) fn before_keep(&mut self) -> Result<()> {
        self.volume_index()?;
        if store_root(self.site.folder()) == self.site.folder() {
            self.manifests.close();
            hide_store(self.site.folder()).map_err(Error::from)?;
        }
        self.manifests.make()
    }

    /// Reads chunks of a kept state. It finds those that the service has overwritten or moved since the last scan.
    pub(crate) fn read_slots(&mut self, root: &Root, slots: &[Slot]) -> Result<Vec<Vec<u8>>> {
        let mut chunks = Vec::with_capacity(slots.len());
        let mut retries = 0;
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
                Err(Error::Damaged(_)) if retries < RETRIES_MAX && self.site.is_live() => {
                    retries += 1
                }
                Err(error) => return Err(error.into()),
            }

            if retries % 2 == 1 {
                let guard = home(self.site.folder()).join(GUARD);
                self.volume()?.ingest(&guard)?;
            } else {
                self.catch_up()?;
            }
        }
    }

    /// The state `root` without the files that have a damaged chunk.
    pub(crate) fn intact_part(&mut self, root: &Root) -> Result<Root> {
        let mut damaged = BTreeSet::new();
        for_each_batch(root, |slots| {
            for slot in slots {
                if damaged.contains(&slot.number) {
                    continue;
                }
                match self.read_slots(root, &[slot]) {
                    Err(error) if error.is_loss() => _ = damaged.insert(slot.number),
                    read => _ = read?,
                }
            }
            Ok(())
        })?;

        let mut part = Editor::new(self.volume()?.trees(), root)?;
        for link in damaged.into_iter().flat_map(|number| root.links(number)) {
            part.remove(&link?)?;
        }
        Ok(part.finish()?)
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
    pub(crate) fn report_dropped(&mut self, lost: Vec<CkptId>) {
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

        // Nothing is opened here, because opening can find a loss.
        let mut all: BTreeSet<CkptId> = lost.iter().copied().collect();
        all.extend(self.own.open.iter().flat_map(|open| open.volume.kept().keys().copied()));
        let listed = self.manifests.store.iter().flat_map(|store| store.states(STATES));
        all.extend(listed.map(|state| state.ckpt));
        let lacks_space = was_full || is_nearly_full(self.site.folder());
        self.catalog.record_losses(&lost, &all, lacks_space);

        let names: Vec<String> = lost.iter().map(ToString::to_string).collect();
        let why = if lacks_space {
            "snapshots here have given up their space for newer data: free some space"
        } else {
            "snapshots here cannot be read: check the disk, and whether another program changes the files"
        };
        tracing::error!(instance = %self.site.instance, lost = %names.join(", "), "{why}");
        self.catalog.report_lost(lost.into_iter().map(to_checkpoint_id).collect());
    }
}

/// Gives `read` the slots of all chunks of a state.
pub(crate) fn for_each_batch(
    root: &Root,
    mut read: impl FnMut(Vec<Slot>) -> Result<()>,
) -> Result<()> {
    let mut last = ROOT;
    let mut slots = Vec::new();
    while let Some((number, _)) = root.next_node(last + 1)? {
        for chunk in root.chunks(number, 0..u64::MAX) {
            slots.push(Slot::new(number, chunk?.0));
            if slots.len() == BATCH_CHUNKS {
                read(std::mem::take(&mut slots))?;
            }
        }
        last = number;
    }
    read(slots)
}
