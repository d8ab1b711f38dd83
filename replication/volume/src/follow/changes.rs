//! What each record of the log does to a state.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use hedgerow_replication::log::{Change, NewEntry, Position, Stamp};
use hedgerow_replication::vfs::Vfs;

use super::attributes;
use super::patches::{Patch, Patches, Source};
use super::segments::Segments;
use crate::state::{CHUNK, Editor, Kind, Node, Number, View, refusal};
use crate::tree::{Root, Trees};
use crate::volume::Slot;
use crate::{Error, Result};

/// A state whose changed chunks have no hashes yet.
#[derive(Debug)]
pub(super) struct Draft {
    /// Each hash in it is that of the base. The patches apply on top.
    pub(super) state: Editor,
    pub(super) patches: Patches,
    pub(super) segments: Segments,
    pub(super) last_written: Option<Number>,
    /// The files whose new size and time are not in `state` yet, so that a run of writes touches no row.
    open: BTreeMap<Number, Open>,
    /// Paths of open files.
    names: BTreeMap<Vec<u8>, Number>,
}

#[derive(Debug)]
struct Open {
    stored: Node,
    size: u64,
    mtime_ns: i64,
}

impl Draft {
    pub(super) fn new(trees: &Trees, base: &Root, inbox: Arc<dyn Vfs>) -> Result<Self> {
        Ok(Self {
            state: Editor::new(trees, base)?,
            patches: Patches::new(trees),
            segments: Segments::new(inbox),
            last_written: None,
            open: BTreeMap::new(),
            names: BTreeMap::new(),
        })
    }

    /// Applies the change whose record begins at `at`.
    pub(super) fn apply(&mut self, at: Position, change: Change<'_>) -> Result<()> {
        // Writes and holes leave the size and time of their file outside of `state`. Each change but a write or a touch
        // needs those rows up to date.
        if !matches!(change, Change::Write { .. } | Change::Touch { .. }) {
            self.close_files()?;
        }

        let state = &mut self.state;
        match change {
            Change::Write { path, offset, bytes, mtime_ns, .. } => {
                let (number, open) = self.open(path, mtime_ns)?;
                if !bytes.is_empty() {
                    open.size = open.size.max(offset + bytes.len() as u64);
                }
                let at = change.position_of_bytes(at).expect("this is a write");
                self.write(number, offset, bytes, at)
            }
            Change::Resize { path, size, mtime_ns, .. } => {
                let (_, open) = self.open(path, mtime_ns)?;
                open.size = size;
                self.close_files()
            }
            Change::Hole { path, offset, length, mtime_ns, .. } => {
                let (number, &mut Open { size, .. }) = self.open(path, mtime_ns)?;
                self.zero(number, offset..size.min(offset + length))
            }
            Change::Create { path, entry, stamp, .. } => {
                let link = state.locate(path)?;
                let number = state.create(&link, kind_of(entry), stamp)?;
                attributes::inherit(state, link.parent, number, entry, stamp.mode)
            }
            Change::Link { from, to } => {
                let (number, _) = entry_at(state, from)?;
                state.link(number, &state.locate(to)?).map(drop)
            }
            Change::Rename { from, to, exchange } => {
                let (from, to) = (state.locate(from)?, state.locate(to)?);
                if exchange { state.exchange(&from, &to) } else { state.rename(&from, &to) }
            }
            Change::Remove { path } => state.remove(&state.locate(path)?),
            Change::Stamp { path, stamp } => {
                let (number, node) = entry_at(state, path)?;
                attributes::set_stamp(state, number, &node, stamp)
            }
            Change::Xattr { path, name, value } => {
                let (number, node) = entry_at(state, path)?;
                attributes::set_xattr(state, number, node.stamp, name, value)
            }
            Change::Touch { .. } => Ok(()),
            Change::Omitted { .. } => Err(Error::invalid("the log lacks the bytes of a write")),
        }
    }

    /// Brings `state` up to date.
    pub(super) fn close_files(&mut self) -> Result<()> {
        self.names.clear();
        for (number, Open { stored, size, mtime_ns }) in std::mem::take(&mut self.open) {
            self.resize(number, stored.size, size)?;
            self.state.set_stamp(number, Stamp { mtime_ns, ..stored.stamp })?;
            attributes::drop_capabilities(&mut self.state, number)?;
        }
        Ok(())
    }

    fn open(&mut self, path: &[u8], mtime_ns: i64) -> Result<(Number, &mut Open)> {
        let number = match self.names.get(path) {
            Some(number) => *number,
            None => self.look_up(path)?,
        };

        let open = self.open.get_mut(&number).expect("only open files have names");
        open.mtime_ns = mtime_ns;
        Ok((number, open))
    }

    fn look_up(&mut self, path: &[u8]) -> Result<Number> {
        if self.names.len() >= OPEN_MAX {
            self.close_files()?;
        }

        let (number, stored) = entry_at(&self.state, path)?;
        if stored.kind != Kind::File {
            return Err(refusal(path, "is not a plain file"));
        }

        self.open.entry(number).or_insert(Open { size: stored.size, stored, mtime_ns: 0 });
        self.names.insert(path.to_vec(), number);
        Ok(number)
    }

    /// Notes one patch for each chunk that a write touches. The log has `bytes` at `at`.
    fn write(
        &mut self,
        number: Number,
        mut offset: u64,
        mut bytes: &[u8],
        mut at: Position,
    ) -> Result<()> {
        self.last_written = Some(number);
        while !bytes.is_empty() {
            let (part, rest) = bytes.split_at(bytes.len().min((CHUNK - offset % CHUNK) as usize));
            let len = part.len() as u64;
            let source = Source::Log(self.segments.address(at, part)?);
            self.patch(number, offset..offset + len, source)?;

            offset += len;
            at.offset += len;
            bytes = rest;
        }
        Ok(())
    }

    fn resize(&mut self, number: Number, old: u64, new: u64) -> Result<()> {
        if old == new {
            return Ok(());
        }

        // The resize removes the hash of a chunk whose length changes. Its bytes must still come from the base.
        let common = old.min(new);
        if !common.is_multiple_of(CHUNK) && self.state.chunk(number, common / CHUNK)?.is_some() {
            self.patch(number, common..common, Source::Base)?;
        }

        // The bytes that are cut off must not come back if the file grows again.
        if new < old {
            self.zero(number, new..old.next_multiple_of(CHUNK))?;
        }
        self.state.resize(number, new)
    }

    fn zero(&mut self, number: Number, Range { start, end }: Range<u64>) -> Result<()> {
        if start >= end {
            return Ok(());
        }

        // The chunks at the two ends keep some bytes, so they get patches.
        let whole_start = start.next_multiple_of(CHUNK).min(end);
        let whole_end = (end - end % CHUNK).max(whole_start);
        let edges = [start..whole_start, whole_end..end];
        for edge in edges.into_iter().filter(|edge| !edge.is_empty()) {
            self.patch(number, edge, Source::Zeros)?;
        }

        // The chunks between them become holes.
        let whole = whole_start / CHUNK..whole_end / CHUNK;
        self.patches.remove(Slot::new(number, whole.start)..Slot::new(number, whole.end))?;
        self.state.punch(number, whole)
    }

    /// `bytes` lies within one chunk.
    fn patch(&mut self, number: Number, bytes: Range<u64>, source: Source) -> Result<()> {
        let slot = Slot::new(number, bytes.start / CHUNK);
        let range = (bytes.start - slot.offset()) as usize..(bytes.end - slot.offset()) as usize;
        self.patches.push(slot, &Patch { range, source })
    }
}

fn entry_at(state: &Editor, path: &[u8]) -> Result<(Number, Node)> {
    let missing = || refusal(path, "does not exist");
    let number = state.resolve(path)?.ok_or_else(missing)?;
    Ok((number, state.node(number)?.ok_or_else(missing)?))
}

fn kind_of(entry: NewEntry<'_>) -> Kind {
    match entry {
        NewEntry::File => Kind::File,
        NewEntry::Folder => Kind::Folder,
        NewEntry::Symlink(text) => Kind::Symlink(text.to_vec()),
        NewEntry::Whiteout => Kind::Whiteout,
    }
}

/// The most paths of open files.
const OPEN_MAX: usize = if cfg!(test) { 2 } else { 256 };
