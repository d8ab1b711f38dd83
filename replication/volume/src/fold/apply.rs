//! The two phases after the intent. Each can be repeated from any point, so this is also the recovery.

use std::ops::Range;

use super::plan::Change;
use super::{Stage, changes};
use crate::fs::{Area, File};
use crate::scan::Inodes;
use crate::state::{CHUNK, Node, Number, View};
use crate::tree::{Keys, Root};
use crate::volume::{Chunk, Phase, Record, Slot, Volume, spot};
use crate::{Error, Result};

/// Whether a fold may have written to the files before.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Attempt {
    First,
    /// After a failed sync, a file may show bytes that its disk lacks. So whole chunks are written again.
    Repeated,
}

impl Volume {
    /// Does nothing without an intent.
    pub(crate) fn finish_fold(&mut self, attempt: Attempt) -> Result<()> {
        if self.record.phase == Phase::Rest {
            return Ok(());
        }

        if self.record.phase == Phase::Detach {
            // Folders come last, the innermost first, so that all old paths are valid when they are used.
            let others =
                self.plan().filter(|change| !change.as_ref().is_ok_and(Change::was_folder));
            others.chain(self.moves(Phase::Detach)).try_for_each(|change| self.detach(&change?))?;
            self.unsynced = true;
            self.commit(Record { phase: Phase::Attach, ..self.record.clone() })?;
        }

        // Folders come first, the outermost first, so that each new name finds its parent.
        let others = self.plan().filter(|change| !change.as_ref().is_ok_and(Change::is_folder));
        self.moves(Phase::Attach).chain(others).try_for_each(|change| self.attach(&change?))?;

        // A new name changes the time of its folder, so content and metadata follow all names.
        let mut inodes = Inodes::new(&self.trees, &self.record.inodes);
        self.plan().try_for_each(|change| self.complete(&change?, &mut inodes, attempt))?;
        for change in self.listed(&self.record.growing, Keys::all()) {
            let change = change?;
            // Only the files that the plan has not completed: the target may have changed.
            let next = changes(change.head, change.target, change.number).next().transpose()?;
            if next.is_none_or(|planned| planned.number != change.number) {
                self.complete(&change, &mut inodes, attempt)?;
            }
        }

        // The target becomes the head, and the same commit empties the stage.
        let Record { target: head, label, kept, samples, .. } = self.record.clone();
        let inodes = inodes.finish()?;
        let stage =
            std::mem::replace(&mut self.stage, Stage::new(self.trees.edit(&Root::default())));
        self.unsynced = true;
        self.commit(Record { head, label, kept, samples, inodes, ..Record::default() })?;

        // Files that were staged for another target.
        stage.files().try_for_each(|number| self.release(number?))
    }

    /// The difference of the head and the target.
    fn plan(&self) -> impl Iterator<Item = Result<Change<'_>>> {
        changes(self.head(), &self.record.target, 0)
    }

    /// The folders that lose or get a name in this phase, in the order in which that must happen.
    fn moves(&self, phase: Phase) -> impl Iterator<Item = Result<Change<'_>>> {
        self.listed(&self.record.moves, Keys::prefix(&[phase as u8]))
    }

    /// The changes of the entries whose numbers are in these keys of `list`.
    fn listed<'a>(
        &'a self,
        list: &'a Root,
        keys: Keys,
    ) -> impl Iterator<Item = Result<Change<'a>>> {
        let Record { head, target, .. } = &self.record;
        list.range(keys).map(move |row| Change::new(head, target, Slot::from_key(&row?.0)?.number))
    }

    /// No name is added in this phase. So a path holds its old entry, or nothing.
    fn detach(&self, change: &Change<'_>) -> Result<()> {
        let number = change.number;

        // An entry is parked if it gets a new name, or if it is a removed file that a kept state needs.
        let parked = if change.stays() {
            change.added_names().next().transpose()?.map(|_| change.parked())
        } else if change.old_file().is_some() {
            self.kept_size(number)?.map(|_| Area::Limbo.numbered(number))
        } else {
            None
        };
        if let Some(parked) = parked
            && self.fs.status(&parked)?.is_none()
        {
            match change.removed_names().next().transpose()? {
                // Another program has removed it. Only older states miss it.
                Some(at) if !change.stays() && self.fs.status(&at)?.is_none() => {}
                Some(at) => self.fs.rename(&at, &parked)?,
                None => self.fs.link(&spot(change.head, number)?, &parked)?,
            }
        }

        change.removed_names().try_for_each(|at| Ok(self.fs.remove(&at?)?))
    }

    /// The last name takes the parked entry away. So an entry that is not parked has all its names.
    fn attach(&self, change: &Change<'_>) -> Result<()> {
        let (parked, mut names) = (change.parked(), change.added_names().peekable());
        if names.peek().is_none() || self.fs.status(&parked)?.is_none() {
            return Ok(());
        }

        while let Some(at) = names.next().transpose()? {
            // A link of an earlier try may be there, or something that no state has, such as a socket.
            self.fs.remove(&at)?;
            match names.peek() {
                Some(_) => self.fs.link(&parked, &at)?,
                None => self.fs.rename(&parked, &at)?,
            }
        }
        Ok(())
    }

    /// Gives an entry its content and metadata, after all names have changed.
    fn complete(&self, change: &Change<'_>, inodes: &mut Inodes, attempt: Attempt) -> Result<()> {
        if change.new.is_none() {
            return inodes.forget(change.number);
        }

        if let Some(node) = change.new_file() {
            self.write(change, node, attempt)?;
        }
        if change.old.is_some() && !change.stays() {
            // An entry was replaced. That changes the time of its folder, but maybe none of its rows.
            let mut links = change.target.links(change.number);
            links.try_for_each(|link| self.stamp(link?.parent, inodes))?;
        }
        self.stamp(change.number, inodes)
    }

    /// Sets the metadata of an entry, and records the status that it has then.
    fn stamp(&self, number: Number, inodes: &mut Inodes) -> Result<()> {
        let at = spot(&self.record.target, number)?;
        self.fs.set_meta(&at, &self.record.target.meta(number)?)?;
        match self.fs.status(&at)? {
            Some(status) => inodes.record(number, &status),
            None => inodes.forget(number),
        }
    }

    /// Gives a file its size, its holes, and the new chunks that the stage has not written in place.
    fn write(&self, change: &Change<'_>, node: &Node, attempt: Attempt) -> Result<()> {
        let at = spot(change.target, change.number)?;
        let file = self.fs.edit(&at)?;

        // Even a cut to the same size costs a write to the journal.
        if file.status()?.size != node.size {
            file.set_len(node.size)?;
        }

        // From this chunk on, the head says nothing about the file, so each gap between new chunks must become a hole.
        let mut unknown = change.old_file().map_or(0, |old| old.size.div_ceil(CHUNK));
        // Neighbouring chunks become one hole, because ZFS commits its whole pool for each search for data.
        let mut hole = 0..0;
        for chunk in change.chunks(0) {
            let (index, old, id) = chunk?;
            let Some(id) = id else {
                if index != hole.end {
                    clear(&*file, std::mem::replace(&mut hole, index..index))?;
                }
                hole.end = index + 1;
                continue;
            };
            clear(&*file, unknown..index)?;
            unknown = unknown.max(index + 1);

            let chunk = Chunk::new(change.number, node, index, id);
            if !self.stage.is_in_place(&chunk)? {
                let lost = || Error::damaged(format!("the new chunk {index} of {at} is lost"));
                let bytes = self.packs.get(&id)?.ok_or_else(lost)?;
                if attempt == Attempt::First && old.is_some() {
                    write_changed_pages(&*file, chunk.slot.offset(), &bytes)?;
                } else {
                    file.write_at(chunk.slot.offset(), &bytes)?;
                }
            }
        }

        clear(&*file, hole)?;
        clear(&*file, unknown..node.size.div_ceil(CHUNK))
    }
}

/// Overwrites the chunk at `offset`. A database changes single pages, so only those that differ are written.
fn write_changed_pages(file: &dyn File, offset: u64, bytes: &[u8]) -> Result<()> {
    let mut old = vec![0; bytes.len()];
    if file.read_at(offset, &mut old).ok() != Some(old.len()) {
        return Ok(file.write_at(offset, bytes)?);
    }

    let pages = bytes.chunks(PAGE_BYTES).zip(old.chunks(PAGE_BYTES));
    let differs: Vec<bool> = pages.map(|(new, old)| new != old).collect();
    let mut start = 0;
    for run in differs.chunk_by(bool::eq) {
        let end = bytes.len().min(start + run.len() * PAGE_BYTES);
        if run[0] {
            file.write_at(offset + start as u64, &bytes[start..end])?;
        }
        start = end;
    }
    Ok(())
}

/// Makes a hole of these chunks.
fn clear(file: &dyn File, indexes: Range<u64>) -> Result<()> {
    let (start, end) = (indexes.start * CHUNK, indexes.end * CHUNK);
    if start < end && file.next_data(start)?.is_some_and(|data| data < end) {
        file.punch(start, end - start)?;
    }
    Ok(())
}

const PAGE_BYTES: usize = 4096;
