//! What a fold will write, before any chunk is fetched.

use crate::Result;
use crate::state::{self, Difference, Kind};
use crate::tree::Root;

/// What one state has more than another one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Demand {
    /// The chunks that differ, without holes.
    pub chunks: u64,
    /// Those of them that replace other content.
    pub overwritten_chunks: u64,
    /// The new entries.
    pub added_entries: u64,
    /// The disk space of the new files.
    pub added_bytes: u64,
    /// By how much the other files grow.
    pub appended_bytes: u64,
}

impl Demand {
    /// Reads the difference of two valid states.
    pub fn between(head: &Root, target: &Root) -> Result<Self> {
        let (mut sum, mut added) = (Self::default(), None);
        for row in state::diff(head, target) {
            match row? {
                (number, Difference::Node { old, new: Some(new) }) => {
                    sum.added_entries += u64::from(old.is_none());
                    match old.filter(|it| it.kind == Kind::File) {
                        Some(old) => sum.appended_bytes += new.size.saturating_sub(old.size),
                        None => added = Some((number, new)),
                    }
                }
                (number, Difference::Chunk { index, old, new: Some(_) }) => {
                    sum.chunks += 1;
                    sum.overwritten_chunks += u64::from(old.is_some());
                    let file = added.as_ref().filter(|it| it.0 == number);
                    sum.added_bytes += file.map_or(0, |it| disk_bytes(it.1.chunk_len(index)));
                }
                _ => {}
            }
        }
        Ok(sum)
    }
}

/// The space of a chunk on most file systems.
pub(super) fn disk_bytes(len: usize) -> u64 {
    (len as u64).next_multiple_of(4096)
}
