//! Changes the folder in place, from the head to any other state. The plan is the difference of the two roots.
//!
//! | step | what it does | after a power cut |
//! |---|---|---|
//! | stage | collects the new chunks, and changes no byte of the head | resumes at the last save |
//! | prepare | saves the undo, creates new entries out of sight, commits the *intent* | the head stays |
//! | detach | takes away each name that the target lacks | is repeated |
//! | attach | adds the new names; writes redo, sizes and metadata; commits the head | is repeated |
//!
//! Each step ends with one sync of the file system. Detach and attach need a commit between them, because a name can
//! mean one entry before it and another one afterwards.

mod apply;
mod demand;
mod duplicates;
mod edits;
mod plan;
mod prepare;
mod space;
mod stage;
#[cfg(test)]
pub(crate) mod tests;

use std::io;

use hedgerow_replication::CkptId;
use hedgerow_replication::chunk::ChunkSource;

pub use self::demand::Demand;
pub(crate) use self::plan::{Change, changes};
pub(crate) use self::stage::{STAGE_RESERVE_BYTES, Stage};
use crate::fs::Spot;
use crate::tree::Root;
use crate::volume::{LABEL_BYTES_MAX, Slot, Volume};
use crate::{Error, Result};

impl Volume {
    /// Stages what `target` lacks from `source`, and folds. Returns false if it was cancelled.
    ///
    /// The stage is saved also after a cancellation or an error. The next call uses it, whatever its target is.
    pub fn fold_from(
        &mut self,
        target: &Root,
        label: &[u8],
        source: &dyn ChunkSource,
        cancelled: &dyn Fn() -> bool,
    ) -> Result<bool> {
        self.aim(target)?;
        let result = match self.fetch(target, source, cancelled) {
            Ok(true) => self.fold(target, label).map(|()| true),
            unfinished => unfinished.and(self.save()).map(|()| false),
        };
        if matches!(result, Err(Error::Full(_))) && !self.must_reopen() {
            // Garbage must not block the next try.
            self.collect()?;
        }
        result
    }

    /// Makes `target` the head, and empties the stage. Each new chunk must be staged, or be found in the volume.
    ///
    /// After an error, [`Volume::head`] tells what the folder holds, unless [`Volume::must_reopen`].
    pub fn fold(&mut self, target: &Root, label: &[u8]) -> Result<()> {
        self.fold_as(target, label, None)
    }

    /// Folds with an empty label, and keeps the new head. After a power cut, both have happened or neither.
    pub fn fold_and_keep(&mut self, target: &Root, id: CkptId) -> Result<()> {
        self.check_head()?;
        self.check_files_to_change(target)?;
        self.fold_as(target, b"", Some(id))
    }

    fn fold_as(&mut self, target: &Root, label: &[u8], keep: Option<CkptId>) -> Result<()> {
        self.check_head()?;
        if target.is_empty() || label.len() > LABEL_BYTES_MAX {
            let why = format!("a fold needs a state, and a label of up to {LABEL_BYTES_MAX} bytes");
            return Err(Error::invalid(why));
        }
        let mut intent = self.prepare(target, label, true)?;
        keep.map_or(Ok(()), |id| intent.keep(id, target.clone()))?;
        self.commit(intent)?;
        self.finish_fold()?;
        self.collect_if_due()
    }

    fn fetch(
        &mut self,
        target: &Root,
        source: &dyn ChunkSource,
        cancelled: &dyn Fn() -> bool,
    ) -> Result<bool> {
        let mut next = Some(Slot::default());
        while let Some(from) = next {
            if cancelled() {
                return Ok(false);
            }
            let lacking;
            (lacking, next) = self.lacking(target, from, BATCH_CHUNKS)?;
            for chunk in lacking {
                let bytes = source.read_chunk(&chunk.id).map_err(io::Error::other)?;
                self.put_checked(&chunk, &bytes)?;
            }
            if self.unsaved_bytes() >= SAVE_BYTES {
                self.save()?;
            }
        }
        Ok(true)
    }
}

fn was_cut(at: &Spot) -> Error {
    Error::damaged(format!("another program has cut or removed {at}"))
}

fn misfit(Slot { number, index }: Slot) -> Error {
    Error::bad_peer(format!("chunk {index} of file {number} has the wrong length or content"))
}

/// The work between two checks for a cancellation.
const BATCH_CHUNKS: usize = if cfg!(test) { 4 } else { 128 };
/// The most progress that a power cut loses.
const SAVE_BYTES: u64 = 256 << 20;
