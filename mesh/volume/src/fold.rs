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
mod duplicates;
mod plan;
mod prepare;
mod stage;
#[cfg(test)]
pub(crate) mod tests;

use std::io;

use hedgerow_replication::chunk::ChunkSource;

pub(crate) use self::plan::changes;
pub(crate) use self::stage::{STAGE_RESERVE_BYTES, Stage};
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
        self.check_head()?;
        if target.is_empty() || label.len() > LABEL_BYTES_MAX {
            let why = format!("a fold needs a state, and a label of up to {LABEL_BYTES_MAX} bytes");
            return Err(Error::invalid(why));
        }
        self.prepare(target, label)?;
        self.finish_fold()?;
        self.collect_if_due()
    }

    fn fetch(
        &mut self,
        target: &Root,
        source: &dyn ChunkSource,
        cancelled: &dyn Fn() -> bool,
    ) -> Result<bool> {
        let (mut next, mut unsaved_bytes) = (Some(Slot::default()), 0);
        while let Some(from) = next {
            if cancelled() {
                return Ok(false);
            }
            let lacking;
            (lacking, next) = self.lacking(target, from, BATCH_CHUNKS)?;
            for chunk in lacking {
                let bytes = source.read_chunk(&chunk.id).map_err(io::Error::other)?;
                if bytes.len() != chunk.len || self.put(chunk.slot, &bytes)? != chunk.id {
                    return Err(misfit(chunk.slot));
                }
                unsaved_bytes += chunk.len;
            }
            if unsaved_bytes >= SAVE_BYTES {
                self.save()?;
                unsaved_bytes = 0;
            }
        }
        Ok(true)
    }
}

fn misfit(Slot { number, index }: Slot) -> Error {
    Error::bad_peer(format!("chunk {index} of file {number} has the wrong length or content"))
}

/// The work between two checks for a cancellation.
const BATCH_CHUNKS: usize = if cfg!(test) { 4 } else { 128 };
/// The most progress that a power cut loses.
const SAVE_BYTES: usize = 256 << 20;
