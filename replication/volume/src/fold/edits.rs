//! Notices that another program has changed the folder, without reading a file. It does not look for added names.

use std::io::ErrorKind;

use super::changes;
use crate::scan::Inodes;
use crate::state::Number;
use crate::tree::Root;
use crate::volume::{Slot, Volume, file, spot};
use crate::{Error, Result};

impl Volume {
    /// Looks at up to `max` entries of the head, and returns the number at which to continue: 0 after the last one.
    ///
    /// [`Error::Damaged`] asks for a [`Volume::rescan`]. No service may run in the folder.
    pub fn check_entries(&self, from: Number, max: usize) -> Result<Number> {
        self.check_head()?;
        let nothing = Root::default();
        let mut entries = changes(&nothing, self.head(), from);
        entries.by_ref().take(max).try_for_each(|it| self.check_entry(it?.number))?;
        let next = entries.next().transpose()?;
        Ok(next.map_or(0, |it| it.number))
    }

    /// A fold sets the times of the files that it changes. That would hide an edit of them.
    pub(super) fn check_files_to_change(&self, target: &Root) -> Result<()> {
        for change in changes(self.head(), target, 0) {
            let change = change?;
            if change.old_file().and(change.new_file()).is_some() {
                self.check_entry(change.number)?;
            }
        }
        Ok(())
    }

    fn check_entry(&self, number: Number) -> Result<()> {
        let at = spot(self.head(), number)?;
        let status = match self.fs.status(&at) {
            Err(error) if error.kind() == ErrorKind::NotADirectory => None,
            status => status?,
        };
        let may_grow = self.record.growing.get(&Slot::new(number, 0).key())?.is_some();
        let is_intact = match (status, file(self.head(), number)?) {
            (Some(status), Some(node)) if may_grow => status.size >= node.size,
            // A file system may round the time. The table of inodes has the result.
            (Some(status), Some(node)) => {
                (status.size, status.mtime_ns) == (node.size, node.stamp.mtime_ns)
                    || Inodes::new(&self.trees, &self.record.inodes)
                        .is_unchanged(number, &status)?
            }
            (status, _) => status.is_some(),
        };
        let edited = || Error::damaged(format!("another program has changed or removed {at}"));
        is_intact.then_some(()).ok_or_else(edited)
    }
}
