//! The size of the newest state, and the disk space that a standby needs to start the service from it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use hedgerow_core::interface::io::Input;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_replication::CkptId;
use hedgerow_replication::log::{Change, LogError, for_each_change, record_bytes};
use hedgerow_sys::files::write_durably;
use hedgerow_volume::state::{CHUNK, View as _};

use crate::disk::{FOLD_RESERVE_BYTES, Space, lacks_space};
use crate::error::StorageError;
use crate::kept::emptied::{self, FullState};
use crate::state::{StateSize, ckpt, limit};
use crate::storage::Storage;

/// So much of a log is read for an estimate. Transfers and takeovers wait meanwhile.
const SAMPLE_BYTES: u64 = 8 << 20;

impl Storage {
    /// A new state is complete. If most of the state before it is gone, that one is kept.
    pub(crate) fn check_for_loss(&mut self, id: CheckpointId, now: StateSize) {
        limit::record(self.site.folder(), now.near_limit);
        if let Err(error) = self.compare(id, now) {
            tracing::warn!(%error, "cannot tell whether a service has lost most of its files");
        }
    }

    /// Compares the new state with the one before, and updates the note of the protected state.
    fn compare(&mut self, id: CheckpointId, now: StateSize) -> Result<(), StorageError> {
        let before = match self.catalog.size.replace((id, now)) {
            Some(before) => Some(before),
            None => self.size_before(id)?,
        };

        let path = self.site.folder().join(emptied::NOTE);
        let failed = |source| StorageError::Io { path: path.clone(), source };
        let mut kept = emptied::read(self.site.folder());
        if kept.as_ref().is_some_and(|kept| now.is_as_large_as(kept.had)) {
            // The files are back.
            fs::remove_file(&path).map_err(failed)?;
            kept = None;
        }

        let Some((full, had)) = before.filter(|(_, had)| had.lost_most(now)) else { return Ok(()) };
        // Files that a service writes after a total loss do not replace the protected state.
        if let Some(kept) = kept.filter(|kept| !had.is_as_large_as(kept.had))
            && self.stored_states()?.contains(&kept.id)
        {
            return Ok(());
        }

        let text = serde_json::to_vec(&FullState { id: full, had, left: now });
        write_durably(&path, &text.map_err(|error| failed(error.into()))?).map_err(failed)?;
        self.site.report(Input::Emptied { instance: self.site.instance.clone(), state: full });
        Ok(())
    }

    /// The newest state, and its size. After a restart, the store is read once.
    pub(crate) fn newest_size(&mut self) -> Option<(CheckpointId, StateSize)> {
        if self.catalog.size.is_none() && self.manifests.store.is_some() {
            let id = self.stored_states().ok()?.pop()?;
            self.catalog.size = Some((id, self.state(id).ok()?.size().ok()?));
        }
        self.catalog.size
    }

    /// The newest state in the store that is older than `id`, after a restart.
    fn size_before(
        &mut self,
        id: CheckpointId,
    ) -> Result<Option<(CheckpointId, StateSize)>, StorageError> {
        let before = self.stored_states()?.into_iter().rfind(|other| *other < id);
        let Some(before) = before else { return Ok(None) };
        Ok(self.state(before).and_then(|state| state.size()).ok().map(|size| (before, size)))
    }

    /// What a takeover would still write: the newest state, unless plain files have it, and the log after it.
    pub fn space_to_start(&mut self) -> Space {
        let Some((id, size)) = self.newest_size() else { return Space::default() };
        let all = size.space;

        let root = self.in_place().kept_root(id).ok().flatten();
        let is_renamed = root.is_some()
            && self.volume_state.state.as_ref().is_none_or(|state| self.site.can_be_live(state));
        let written = if is_renamed { all } else { Space::default() };

        let inbox = self.site.log_folder().inbox();
        let log = record_bytes(&inbox, ckpt(id));
        let (changed, cut) = root.map_or((0, 0), |root| {
            let size_of = |path: &[u8]| Some(root.node(root.resolve(path).ok()??).ok()??.size);
            replaced_bytes(&inbox, ckpt(id), log, &size_of)
        });

        // A fold stages each changed chunk. It keeps the old bytes of changed and of cut chunks for the state.
        let folded = changed.min(all.bytes) + changed.saturating_add(cut).min(all.bytes);
        Space {
            bytes: all.bytes.saturating_sub(written.bytes) + log + folded,
            inodes: all.inodes.saturating_sub(written.inodes),
        }
    }

    /// Whether the disk has the most that [`Self::space_to_start`] can give. This reads only the end of the log.
    pub(crate) fn has_ample_space_to_start(&mut self) -> bool {
        let Some((id, size)) = self.newest_size() else { return true };
        let log = record_bytes(&self.site.log_folder().inbox(), ckpt(id));
        !lacks_space(self.site.folder(), 3 * size.space.bytes + log + FOLD_RESERVE_BYTES)
    }
}

/// What the log after a state does to the files of that state: the size of the chunks that it writes, and of what it
/// cuts off or makes a hole of. For a long log, it is an estimate. `size_of` gives the size of a path in the state.
fn replaced_bytes(
    inbox: &Path,
    state: CkptId,
    log_bytes: u64,
    size_of: &dyn Fn(&[u8]) -> Option<u64>,
) -> (u64, u64) {
    let (mut chunks, mut created) = (BTreeSet::new(), BTreeSet::new());
    let (mut cut, mut holes) = (BTreeMap::new(), 0_u64);
    let (mut read, mut last) = (0_u64, 0);

    let ended = for_each_change(inbox, state, None, |at, change| {
        read += at.offset.saturating_sub(std::mem::replace(&mut last, at.offset));
        match change {
            _ if read > SAMPLE_BYTES => return Err(None::<LogError>),
            Change::Create { inode, .. } => created.extend([inode]),
            Change::Write { inode, offset, bytes, .. } if !created.contains(&inode) => {
                let end = (offset + bytes.len() as u64).div_ceil(CHUNK);
                chunks.extend((offset / CHUNK..end).map(|index| (inode, index)));
            }
            Change::Resize { path, inode, size, .. } if !created.contains(&inode) => {
                let cut_max: &mut u64 = cut.entry(inode).or_default();
                *cut_max = size_of(path).unwrap_or(0).saturating_sub(size).max(*cut_max);
            }
            Change::Hole { inode, length, .. } if !created.contains(&inode) => {
                holes = holes.saturating_add(length);
            }
            _ => {}
        }
        Ok(())
    });

    // The rest of a long log is assumed to change chunks at the rate of the sample.
    let count = chunks.len() as u64;
    let is_sample = matches!(ended, Err(None));
    let count = if is_sample { count * log_bytes.max(read) / read } else { count };
    (count * CHUNK, cut.into_values().fold(holes, u64::saturating_add))
}

#[cfg(test)]
mod tests {
    use hedgerow_replication::log::Writer;

    use super::*;

    #[test]
    fn a_small_write_changes_a_whole_chunk_once_and_a_truncation_all_that_it_cuts() {
        let (inbox, id) = (hedgerow_testkit::temp_dir(), CkptId { epoch: 1, seq: 1 });
        let mut log = Writer::new(inbox.path()).unwrap();
        log.cut(id);
        for offset in [0, 100, 9 * CHUNK - 1] {
            log.append(&Change::Write { path: b"a", inode: 9, offset, bytes: b"xy", mtime_ns: 1 });
        }
        for size in [400_000, 300_000, 2_000_000] {
            log.append(&Change::Resize { path: b"a", inode: 9, size, mtime_ns: 1 });
        }
        log.flush().unwrap();
        assert_eq!(replaced_bytes(inbox.path(), id, 0, &|_| Some(1_000_000)), (3 * CHUNK, 700_000));
    }
}
