//! Writes a state of the volume, or a part of it, as a plain folder. Memory does not grow with the state.

use std::path::Path;

use hedgerow_replication::CkptId;
use hedgerow_volume::Error;
use hedgerow_volume::parts::{self, Kept, Parts};
use hedgerow_volume::state::{
    self, CHUNK, Difference, Editor, Kind, Link, Number, ROOT, View as _,
};
use hedgerow_volume::tree::{Root, Trees};
use hedgerow_volume::volume::Slot;

use super::failed;
use crate::error::StorageError;
use crate::folder::restore_options;
use crate::in_place::InPlace;

/// What an entry takes on the disk beyond its content, roughly.
const ENTRY_BYTES: u64 = 4096;

/// Entries of a state.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Selection<'a> {
    pub(crate) root: &'a Root,
    /// Entries with the same names and content in this state are left out.
    pub(crate) without: Option<&'a Root>,
}

impl Selection<'_> {
    /// The disk space of a copy. Zero only if there are no entries.
    pub(crate) fn bytes(self, trees: &Trees) -> Result<u64, StorageError> {
        let all = self.to_state(trees)?.totals()?;
        Ok(all.bytes.min(all.chunks * CHUNK) + all.entries * ENTRY_BYTES)
    }

    /// A state with these entries, and the folders above them. Its numbers may differ.
    fn to_state(self, trees: &Trees) -> Result<Root, Error> {
        let Some(other) = self.without else { return Ok(self.root.clone()) };
        let (mut part, mut last) = (Editor::new(trees, &state::empty(trees)?)?, ROOT);
        part.set_meta(ROOT, &self.root.meta(ROOT)?)?;
        for difference in state::diff(other, self.root) {
            let (number, difference) = difference?;
            if number == last || !is_data(&difference) {
                continue;
            }
            last = number;
            let mut first = None;
            for link in self.root.links(number) {
                first = Some(self.add(&mut part, &self.root.path_of(&link?)?, first)?);
            }
        }
        part.finish()
    }

    /// Adds a path to `part`, and returns its number there. `first` is the same file under another name.
    fn add(self, part: &mut Editor, path: &[u8], first: Option<Number>) -> Result<Number, Error> {
        let (mut from, mut to) = (ROOT, ROOT);
        for name in path.split(|byte| *byte == b'/') {
            from = self.root.child(from, name)?.ok_or_else(missing)?;
            let (node, at) = (self.root.node(from)?.ok_or_else(missing)?, Link::new(to, name));
            to = match (part.child(to, name)?, first) {
                (Some(added), _) => added,
                (None, Some(first)) if node.kind == Kind::File => part.link(first, &at)?,
                (None, _) => {
                    let new = part.create(&at, node.kind, node.stamp)?;
                    part.set_meta(new, &self.root.meta(from)?)?;
                    if node.size > 0 {
                        part.resize(new, node.size)?;
                        let all = 0..node.size.div_ceil(CHUNK);
                        part.set_chunks(new, all.clone(), self.root.chunks(from, all))?;
                    }
                    new
                }
            };
        }
        Ok(to)
    }
}

/// Metadata does not count: the owners of all files can differ between boards.
fn is_data(difference: &Difference) -> bool {
    match difference {
        Difference::Node { old: Some(old), new: Some(new) } => {
            old.kind != new.kind || old.size != new.size
        }
        Difference::Link { added, .. } => *added,
        Difference::Chunk { .. } => true,
        _ => false,
    }
}

impl InPlace<'_> {
    /// Replaces `folder` with a copy of these entries, durably and in one step. The folder above it must exist.
    pub(crate) fn write_copy(
        &mut self,
        what: Selection<'_>,
        folder: &Path,
    ) -> Result<(), StorageError> {
        let (state, mut unread) = (what.to_state(self.volume()?.trees())?, None);
        let read = |mut slot: Slot| {
            if what.without.is_some() {
                let path = state.path(slot.number)?.ok_or_else(missing)?;
                slot.number = what.root.resolve(&path)?.ok_or_else(missing)?;
            }
            // The caller must learn whether the state is lost.
            let chunks = self.read_slots(what.root, &[slot]).map_err(|error| unread = Some(error));
            chunks.ok().and_then(|mut it| it.pop()).ok_or_else(missing)
        };
        let parts = Parts::new(&state, CkptId::default(), b"")?;
        let written = parts::restore(&mut Kept::new(parts, read), folder, restore_options());
        written.map_err(|error| unread.unwrap_or_else(|| failed(folder)(error)))
    }
}

fn missing() -> Error {
    Error::damaged("a part of a snapshot is missing")
}
