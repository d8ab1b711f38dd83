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

use hedgerow_replication::CkptId;

pub(crate) use self::apply::Attempt;
pub use self::demand::Demand;
pub(crate) use self::plan::{Change, changes};
pub(crate) use self::stage::{STAGE_RESERVE_BYTES, Stage};
use crate::fs::Spot;
use crate::tree::Root;
use crate::volume::{LABEL_BYTES_MAX, Slot, Volume};
use crate::{Error, Result};

impl Volume {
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
            let why =
                format!("a fold needs a snapshot, and a label of up to {LABEL_BYTES_MAX} bytes");
            return Err(Error::invalid(why));
        }

        let mut intent = self.prepare(target, label, true)?;
        if let Some(id) = keep {
            intent.keep(id, target.clone())?;
        }

        // From this commit on, the fold is finished even after a power cut.
        self.commit(intent)?;
        self.finish_fold(Attempt::First)?;
        self.collect_if_due()
    }
}

fn was_cut(at: &Spot) -> Error {
    Error::damaged(format!("another program has cut or removed {at}"))
}

fn misfit(Slot { number, index }: Slot) -> Error {
    Error::bad_peer(format!("chunk {index} of file {number} has the wrong length or content"))
}
