//! Does all that needs space or can be refused, and returns the intent.

use std::collections::BTreeSet;

use hedgerow_replication::CkptId;
use hedgerow_replication::manifest::Meta;

use super::plan::Change;
use super::stage::STAGE_RESERVE_BYTES;
use super::{changes, misfit, was_cut};
use crate::fs::{Area, New, Type};
use crate::state::{self, CHUNK, Kind, Node, Number, View};
use crate::tree::Root;
use crate::volume::{Chunk, Phase, Record, Slot, Volume, file, file_spot, spot};
use crate::{Error, Result};

impl Volume {
    /// Without `saves_undo`, the intent keeps no state.
    pub(super) fn prepare(
        &mut self,
        target: &Root,
        label: &[u8],
        saves_undo: bool,
    ) -> Result<Record> {
        let transit = Area::Transit.root();
        for name in self.fs.list(&transit)? {
            // A leftover that came back after a power cut would pass for a detached entry.
            self.unsynced = true;
            self.fs.remove(&transit.join(&name?))?;
        }

        let head = self.head().clone();
        let mut moves = self.trees.edit(&Root::default());
        let mut phase = Phase::Attach;
        let mut needed_bytes = COMMIT_BYTES;
        let mut probed = None;
        for change in changes(&head, target, 0) {
            let change = change?;
            if let Some(node) = &change.new {
                needed_bytes += ENTRY_BYTES + self.prepare_content(&change)?;
                if saves_undo && change.new_file().is_some() {
                    // A damaged chunk of an older state must not stop newer states. Reading it gives an error.
                    self.save_undo(&change, change.head)?;
                }
                self.prepare_entry(&change, node)?;
                self.probe(&change, node, &mut probed)?;
            }

            // A fold that takes no name away and parks no entry skips the detach phase and its commit.
            let removed = change.removed_names().next().transpose()?;
            let added = change.added_names().next().transpose()?;
            if removed.is_some() || (added.is_some() && change.stays()) {
                phase = Phase::Detach;
            }

            // A folder has a shorter path than all that is in it. So long paths are detached first, and attached last.
            if let Some(at) = removed.filter(|_| change.was_folder()) {
                moves.put(&move_key(Phase::Detach, !at.path().len(), change.number), &[])?;
            }
            if let Some(at) = added.filter(|_| change.is_folder()) {
                moves.put(&move_key(Phase::Attach, at.path().len(), change.number), &[])?;
            }
        }

        let moves = moves.root()?;
        let samples = self.resample(&head, target)?;
        self.check_space(needed_bytes)?;

        let (target, label) = (target.clone(), label.to_vec());
        let mut intent = Record { phase, target, label, moves, samples, ..self.record.clone() };
        intent.kept.retain(|_, _| saves_undo);
        Ok(intent)
    }

    /// Completes the redo of a file. Returns the new space that writing it may take, as in a hole or on btrfs.
    fn prepare_content(&mut self, change: &Change<'_>) -> Result<u64> {
        let Some(node) = change.new_file() else { return Ok(0) };
        let number = change.number;

        if let Some(old) = change.old_file().filter(|old| old.size != node.size) {
            // A chunk cannot change its length and keep its hash.
            let index = old.size.min(node.size) / CHUNK;
            let id = change.target.chunk(number, index)?;
            if id.is_some() && id == change.head.chunk(number, index)? {
                return Err(misfit(Slot::new(number, index)));
            }
        }

        let mut needed_bytes = 0;
        let mut trusted_bytes = change.old_file().map_or(0, |old| old.size);
        let allocated_bytes = self.allocated_bytes(change)?;
        for chunk in change.chunks(0) {
            let (index, _, Some(id)) = chunk? else { continue };
            let chunk = Chunk::new(number, node, index, id);
            if !self.stage_locally(change.target, &chunk)? {
                let path = spot(change.target, number)?;
                return Err(Error::invalid(format!("chunk {index} of {path} is not staged")));
            }

            let end = chunk.slot.offset() + chunk.len as u64;
            if self.stage.is_in_place(&chunk)? {
                trusted_bytes = end;
            } else if end > allocated_bytes {
                needed_bytes += chunk.len as u64;
            }
        }

        // The fold does not write the old bytes and the staged appends again, so the file must still have them.
        let at = file_spot(change.head, number)?;
        if self.fs.status(&at)?.map_or(0, |status| status.size) < trusted_bytes {
            return Err(was_cut(&at));
        }
        Ok(needed_bytes)
    }

    /// How much of the beginning of a file is known to take no new space when it is overwritten.
    pub(super) fn allocated_bytes(&self, change: &Change<'_>) -> Result<u64> {
        let Some(old) = change.old_file().filter(|_| self.fs.overwrites_in_place()) else {
            return Ok(0);
        };
        let status = self.fs.status(&file_spot(change.head, change.number)?)?;
        let has_no_hole = status.is_some_and(|file| file.disk_bytes >= file.size);
        Ok(if has_no_hole { old.size } else { 0 })
    }

    /// Creates a new entry out of sight, or checks that the old one is there.
    fn prepare_entry(&mut self, change: &Change<'_>, node: &Node) -> Result<()> {
        if change.stays() {
            let at = spot(change.head, change.number)?;
            let kind = if change.is_folder() { Type::Folder } else { Type::File };
            return match self.fs.status(&at)? {
                Some(status) if status.kind == kind => Ok(()),
                _ => Err(Error::damaged(format!("another program has removed {at}"))),
            };
        }

        self.check_space(STAGE_RESERVE_BYTES)?;
        self.unsynced = true;
        let at = change.parked();
        if self.fs.status(&at)?.is_none() {
            self.fs.create(&at, blank(node))?;
        }
        Ok(())
    }

    /// Tries a new owner, new attributes or a huge size on a spare entry. After the intent, a refusal of the file system
    /// would leave neither state. `last` is the previous try, because most entries are alike.
    fn probe(&self, change: &Change<'_>, node: &Node, last: &mut Option<Demands>) -> Result<()> {
        let demands = |state, node| Demands::of(state, change.number, node);
        let old = change.old.as_ref().map(|old| demands(change.head, old)).transpose()?;
        let new = demands(change.target, node)?;
        if [old.as_ref(), last.as_ref()].contains(&Some(&new)) {
            return Ok(());
        }

        let Demands { meta, huge_size, .. } = last.insert(new);
        let at = Area::Transit.numbered(0);
        self.fs.create(&at, blank(node))?;
        let sized = huge_size.map_or(Ok(()), |size| self.fs.edit(&at)?.set_len(size));
        if let Err(error) = sized.and_then(|()| self.fs.set_meta(&at, meta)) {
            let why = format!("this disk refuses {}: {error}", spot(change.target, change.number)?);
            return Err(std::io::Error::new(error.kind(), why).into());
        }
        Ok(self.fs.remove(&at)?)
    }

    /// Puts into the packs what kept states need of a file, and the change replaces. The file is read where `layout` has
    /// it. Returns the states of which a chunk was not found.
    pub(crate) fn save_undo(
        &mut self,
        change: &Change<'_>,
        layout: &Root,
    ) -> Result<BTreeSet<CkptId>> {
        let number = change.number;
        let mut files = self.files(layout);
        let kept = self.kept().clone();

        // The states that tell what the file holds. In limbo, that is all that is known of it.
        let holders = match change.old_file() {
            Some(_) if !kept.is_empty() => vec![change.head],
            None if change.adds_file() => kept.values().collect(),
            _ => Vec::new(),
        };

        let mut lost = BTreeSet::new();
        for holder in holders {
            let Some(node) = file(holder, number)? else { continue };
            for chunk in state::chunk_diff(holder, change.target, number, 0) {
                let (index, Some(id), _) = chunk? else { continue };
                let chunk = Chunk::new(number, &node, index, id);
                if !self.is_kept(&chunk)? || self.packs.get(&id)?.is_some() {
                    continue;
                }

                match files.read(&chunk)? {
                    Some(bytes) => {
                        self.check_space(STAGE_RESERVE_BYTES)?;
                        self.packs.put(&id, &bytes)?;
                    }
                    None => lost.extend(self.kept_with(|state| chunk.is_in(state))?),
                }
            }
        }
        Ok(lost)
    }
}

/// What a file system may refuse of an entry.
#[derive(PartialEq)]
struct Demands {
    kind: Kind,
    meta: Meta,
    /// Only a size that some file system does not allow.
    huge_size: Option<u64>,
}

impl Demands {
    fn of(state: &Root, number: Number, node: &Node) -> Result<Self> {
        let meta = Meta { mode: 0o700, mtime_ns: 0, ..state.meta(number)? };
        let huge_size = (node.size > SAFE_FILE_BYTES).then_some(node.size);
        Ok(Self { kind: node.kind.clone(), meta, huge_size })
    }
}

/// The key of a folder in the list of moves. Within a phase, the folders are sorted by the low 16 bits of `order`.
fn move_key(phase: Phase, order: usize, number: Number) -> Vec<u8> {
    [&[phase as u8][..], &(order as u16).to_be_bytes(), &Slot::new(number, 0).key()].concat()
}

fn blank(node: &Node) -> New<'_> {
    match &node.kind {
        Kind::File => New::File,
        Kind::Folder => New::Folder,
        Kind::Symlink(text) => New::Symlink(text),
        Kind::Whiteout => New::Whiteout,
    }
}

/// Every file system allows this size.
const SAFE_FILE_BYTES: u64 = 1 << 31;
/// Estimates of the space that a fold needs after its intent: once, and for the name and the rows of each entry.
const COMMIT_BYTES: u64 = 256 << 10;
const ENTRY_BYTES: u64 = 512;
