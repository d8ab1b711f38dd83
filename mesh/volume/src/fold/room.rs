//! Folds on a disk that cannot hold both the old and the new content.

use hedgerow_replication::CkptId;

use super::{STAGE_RESERVE_BYTES, changes};
use crate::Result;
use crate::state::{CHUNK, Editor, View as _};
use crate::tree::Root;
use crate::volume::{Chunk, Volume};

impl Volume {
    /// Whether the disk has space for what the kept states need of the content that a fold to `target` replaces.
    pub fn undo_fits(&self, target: &Root) -> Result<bool> {
        let mut spare = self.fs.free_bytes()?.saturating_sub(2 * STAGE_RESERVE_BYTES);
        if spare >= self.head().totals()?.chunks * CHUNK {
            return Ok(true);
        }
        for change in changes(self.head(), target, 0) {
            let change = change?;
            let Some(node) = change.new_file().and(change.old_file()) else { continue };
            for chunk in change.chunks(0) {
                let (index, Some(id), _) = chunk? else { continue };
                let chunk = Chunk::new(change.number, node, index, id);
                if !self.packs.has(&id)? && self.is_kept(&chunk)? {
                    let Some(left) = spare.checked_sub(chunk.len as u64) else { return Ok(false) };
                    spare = left;
                }
            }
        }
        Ok(true)
    }

    /// As [`Volume::fold_and_keep`], but the same commit drops all other states. So the fold saves no undo, and there
    /// is a state at any time.
    pub fn fold_and_keep_only(&mut self, target: &Root, id: CkptId) -> Result<()> {
        self.check_head()?;
        self.check_files_to_change(target)?;
        let mut intent = self.prepare(target, b"", false)?;
        intent.keep(id, target.clone())?;
        self.commit(intent)?;
        self.finish_fold()?;
        self.collect()
    }

    /// Drops all states and the stage, and cuts content off the files until the chunks that `target` lacks can be
    /// written in place. The head is then no state of the service.
    ///
    /// The files that `target` lacks are emptied. Only with `cuts_changed`, the others lose all from their first
    /// changed chunk on, because that must be fetched again.
    pub fn make_room_for(&mut self, target: &Root, cuts_changed: bool) -> Result<()> {
        self.drop_states(&Vec::from_iter(self.kept().keys().copied()))?;
        self.abort()?;
        self.collect()?;
        let (head, mut rest) = (self.head().clone(), Editor::new(&self.trees, self.head())?);
        for change in changes(&head, target, 0) {
            let change = change?;
            let Some(old) = change.old_file() else { continue };
            let first = match change.new_file() {
                None => Some(0),
                Some(_) if cuts_changed => change.chunks(0).next().transpose()?.map(|it| it.0),
                Some(_) => None,
            };
            first
                .map_or(Ok(()), |index| rest.resize(change.number, old.size.min(index * CHUNK)))?;
        }
        self.fold(&rest.finish()?, b"")
    }
}
