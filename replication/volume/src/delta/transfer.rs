//! Chooses the old file and the window for each delta of a transfer.

use hedgerow_replication::CkptId;
use hedgerow_replication::delta::Effort;

use super::{Content, NEW_CHUNKS_MAX, Sample, Search, Similar, States, Window, WindowEncoder};
use crate::Result;
use crate::state::{CHUNK, Number, View as _};
use crate::tree::Root;
use crate::volume::{Slot, file};

/// Makes the deltas from the state `base` to one later state. Give it the chunks in ascending order.
#[derive(Debug)]
pub struct Transfer {
    search: Search,
    /// The last file, and its previous version.
    previous: Option<(Number, Option<Similar>)>,
    /// The last encoder with an index. It serves all chunks of one block.
    indexed: Option<WindowEncoder>,
}

impl Transfer {
    /// The receiver must have the state `base`.
    pub fn new(base: CkptId) -> Self {
        Self { search: Search::new(base), previous: None, indexed: None }
    }

    /// Whether two chunks may be in one delta.
    pub fn is_same_delta(one: Slot, other: Slot) -> bool {
        let place = |slot: Slot| (slot.number, slot.index / NEW_CHUNKS_MAX as u64);
        place(one) == place(other)
    }

    /// Encodes ascending chunks of `target` that may be in [one delta](Self::is_same_delta). None: a delta would not help.
    pub fn encode(
        &mut self,
        states: &mut dyn States,
        target: &Root,
        chunks: &[Content],
        effort: Effort,
    ) -> Result<Option<Vec<u8>>> {
        let (Some(first), Some((last, _))) = (chunks.first(), chunks.last()) else {
            return Ok(None);
        };
        if chunks.iter().map(|(_, bytes)| bytes.len()).sum::<usize>() < NEW_BYTES_MIN {
            return Ok(None);
        }
        let previous = self.previous_version(states, target, first)?;
        let (Some(old), Some(new)) = (previous, file(target, last.number)?) else {
            return Ok(None);
        };

        let has_moved = self.indexed.as_ref().is_some_and(|it| it.window.number == old.number);
        let is_append = begins_at_end(&old, first.0) && !has_moved;
        if is_append {
            return Ok(None);
        }

        // An insertion or a removal changes all later chunks. Scattered changes are pages that have not moved.
        let span = first.0.offset()..last.offset() + CHUNK;
        let is_gapless = span.end - span.start == chunks.len() as u64 * CHUNK;
        let is_long = chunks.len() >= MOVED_CHUNKS_MIN || span.end >= new.size;
        let is_same_layout = old.number == last.number && old.size == new.size;
        let may_have_moved = is_gapless && is_long && !is_same_layout;

        let window = self.block_window(old, new.size, span.start);
        let encoder = match &mut self.indexed {
            Some(encoder) if encoder.window == window => encoder,
            indexed if may_have_moved => indexed.insert(WindowEncoder::indexed(window)),
            _ => &mut WindowEncoder::aligned(Window::new(self.search.base(), old.number, span)),
        };
        encoder.encode(states, chunks, effort).map(Some)
    }

    /// The old file for the deltas of this chunk's file. The first changed chunk decides, because nothing before it has moved.
    pub fn previous_version(
        &mut self,
        states: &mut dyn States,
        target: &Root,
        (slot, bytes): &Content,
    ) -> Result<Option<Similar>> {
        if let Some((number, previous)) = self.previous
            && number == slot.number
        {
            return Ok(previous);
        }

        let path = target.path(slot.number)?.unwrap_or_default();
        let sample = Sample { path: &path, offset: slot.offset(), bytes };
        let previous = self.search.similar_file(states, sample)?;
        let previous = previous.filter(|old| !begins_at_end(old, *slot));

        self.previous = Some((slot.number, previous));
        Ok(previous)
    }

    /// Where the old file can have the content of the block at `offset`. A file that has grown had it earlier.
    fn block_window(&self, old: Similar, new_size: u64, offset: u64) -> Window {
        let start = offset / BLOCK_BYTES * BLOCK_BYTES;
        let before = MARGIN_BYTES + new_size.saturating_sub(old.size).min(SHIFT_BYTES_MAX);
        let after = MARGIN_BYTES + old.size.saturating_sub(new_size).min(SHIFT_BYTES_MAX);
        Window::new(
            self.search.base(),
            old.number,
            start.saturating_sub(before)..start + BLOCK_BYTES + after,
        )
    }
}

/// Whether a file has kept its start, and this chunk is its old last one, or a later one.
fn begins_at_end(old: &Similar, slot: Slot) -> bool {
    old.number == slot.number && slot.index > 0 && old.size < slot.offset() + CHUNK
}

/// The head of a delta takes about 200 bytes, so shorter content is only compressed.
const NEW_BYTES_MIN: usize = 4 << 10;
/// Fewer changed chunks in a row are not worth reading a block.
const MOVED_CHUNKS_MIN: usize = 8;
/// The part of a new file that shares one window.
const BLOCK_BYTES: u64 = 8 << 20;
/// Insertions and removals may cancel each other in the size of a file.
const MARGIN_BYTES: u64 = 1 << 20;
/// Content that has moved further is not found.
const SHIFT_BYTES_MAX: u64 = 6 << 20;
