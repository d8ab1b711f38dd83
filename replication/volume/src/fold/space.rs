//! Folds on a disk that cannot hold both the old and the new content.

use hedgerow_replication::CkptId;

use super::{Attempt, STAGE_RESERVE_BYTES, changes};
use crate::state::{CHUNK, Editor, View as _};
use crate::tree::Root;
use crate::volume::{Chunk, Volume};
use crate::{Error, Result};

impl Volume {
    /// Whether the disk has space for a fold to the staged `target` that saves what the kept states need.
    pub fn undo_fits(&self, target: &Root) -> Result<bool> {
        // As a rule, even all chunks of both states fit, and the changes need not be read.
        let mut spare = self.fs.free_bytes()?.saturating_sub(2 * STAGE_RESERVE_BYTES);
        if spare >= (self.head().totals()?.chunks + target.totals()?.chunks) * CHUNK {
            return Ok(true);
        }

        let mut has_undo = false;
        for change in changes(self.head(), target, 0) {
            let change = change?;
            let Some((old, new)) = change.old_file().zip(change.new_file()) else { continue };
            let allocated_bytes = self.allocated_bytes(&change)?;
            for chunk in change.chunks(0) {
                let (index, old_id, new_id) = chunk?;

                let mut bytes = 0;
                if let Some(undo) = old_id.map(|id| Chunk::new(change.number, old, index, id))
                    && !self.packs.has(&undo.id)?
                    && self.is_kept(&undo)?
                {
                    (has_undo, bytes) = (true, undo.len);
                }

                // The fold asks for the space of its redo, too.
                if let Some(redo) = new_id.map(|id| Chunk::new(change.number, new, index, id))
                    && redo.slot.offset() + redo.len as u64 > allocated_bytes
                    && !self.stage.is_in_place(&redo)?
                {
                    bytes += redo.len;
                }

                // Without an undo, dropping the kept states would save this fold nothing.
                if has_undo && spare < bytes as u64 {
                    return Ok(false);
                }
                spare = spare.saturating_sub(bytes as u64);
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
        self.finish_fold(Attempt::First)?;

        // The fold has succeeded, even if the disk is too full for a collection.
        match self.collect() {
            Err(Error::Full(_)) if !self.must_reopen() => Ok(()),
            result => result,
        }
    }

    /// Drops all states and the stage, and cuts content off the files until the chunks that `target` lacks can be
    /// written in place. The head is then no state of the service.
    ///
    /// The files that `target` lacks are emptied. Only with `cuts_changed`, the others lose all from their first
    /// changed chunk on, because that must be fetched again.
    pub fn free_space_for(&mut self, target: &Root, cuts_changed: bool) -> Result<()> {
        self.drop_states(&Vec::from_iter(self.kept().keys().copied()))?;
        self.abort()?;
        self.collect()?;

        let head = self.head().clone();
        let mut rest = Editor::new(&self.trees, &head)?;
        for change in changes(&head, target, 0) {
            let change = change?;
            let Some(old) = change.old_file() else { continue };
            let cut_index = match change.new_file() {
                None => 0,
                Some(_) if cuts_changed => match change.chunks(0).next().transpose()? {
                    Some((first_changed, ..)) => first_changed,
                    None => continue,
                },
                Some(_) => continue,
            };
            rest.resize(change.number, old.size.min(cut_index * CHUNK))?;
        }

        self.fold(&rest.finish()?, b"")
    }
}
