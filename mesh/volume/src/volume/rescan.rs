//! Takes over a folder that somebody else has changed.

use std::collections::BTreeSet;

use hedgerow_replication::CkptId;

use super::Volume;
use crate::Result;
use crate::fold::changes;
use crate::scan::{Scan, scan};
use crate::state;

/// The result of [`Volume::rescan`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Rescanned {
    /// The content that the scan had to read.
    pub read_bytes: u64,
    /// The kept states that were dropped, because bytes of them are no longer in the folder.
    pub lost: Vec<CkptId>,
}

impl Volume {
    /// Aborts the stage, and makes the head what the folder holds. A head that changes loses its label.
    pub fn rescan(&mut self, options: &Scan<'_>) -> Result<Rescanned> {
        self.check_open()?;
        let old = match self.head().is_empty() {
            true => state::empty(&self.trees)?,
            false => self.abort().map(|()| self.head().clone())?,
        };
        let found = scan(&self.trees, &*self.fs, &old, &self.record.inodes, options)?;
        let (mut lost, mut clashes) = (BTreeSet::new(), false);
        for change in changes(&old, &found.state, 0) {
            let change = change?;
            let layout = if change.old_file().is_some() { &found.state } else { &old };
            lost.extend(self.save_undo(&change, layout)?);
            clashes |= change.adds_file() && self.fs.status(&change.parked())?.is_some();
        }
        if clashes {
            // New files have got the numbers of files in limbo. Those give way when their undo is durable.
            self.save()?;
            for change in changes(&old, &found.state, 0) {
                let change = change?;
                if change.adds_file() {
                    self.fs.remove(&change.parked())?;
                }
            }
        }
        let mut record = self.record.clone();
        record.kept.retain(|id, _| !lost.contains(id));
        record.samples = self.resample(&old, &found.state)?;
        if found.state != record.head {
            record.label.clear();
        }
        // The scan may have seen bytes that are only in the page cache.
        self.unsynced = true;
        (record.head, record.inodes) = (found.state, found.inodes);
        self.commit(record)?;
        self.sweep_limbo()?;
        Ok(Rescanned { read_bytes: found.read_bytes, lost: lost.into_iter().collect() })
    }
}
