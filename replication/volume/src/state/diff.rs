//! Compares two states, at the cost of what differs.

use std::collections::BTreeMap;
use std::ops::Range;

use hedgerow_replication::ChunkId;

use super::rows::{GROUP_CHUNKS, Group, Key, Value, groups, rest};
use super::view::expand;
use super::{Link, Node, Number, Stream};
use crate::Result;
use crate::tree::{self, Edit, Keys, Root};
use crate::volume::Slot;

/// One difference of an entry.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the variants describe their fields")]
pub enum Difference {
    /// The entry is new or gone, or has another kind, stamp or size.
    Node { old: Option<Node>, new: Option<Node> },
    /// It has gained or lost a name.
    Link { link: Link, added: bool },
    /// An extended attribute has this new value, or is gone.
    Xattr { name: Vec<u8>, value: Option<Vec<u8>> },
    /// A name in this folder is new or gone, or leads to another entry.
    Child { name: Vec<u8> },
    /// A chunk differs. `None` is a hole, or lies behind the end.
    Chunk { index: u64, old: Option<ChunkId>, new: Option<ChunkId> },
}

/// All differences, ascending by number, and then in the order of the variants.
///
/// Between two histories, a number may change its kind. Even then, equal names and attributes are not listed.
pub fn diff(old: &Root, new: &Root) -> Stream<(Number, Difference)> {
    diff_from(old, new, 0, 0)
}

/// As [`diff`], but it starts at the chunk `index` of the file `first`.
pub fn diff_from(
    old: &Root,
    new: &Root,
    first: Number,
    index: u64,
) -> Stream<(Number, Difference)> {
    let keys = Keys::all().starting_at(&Key::Group(index / GROUP_CHUNKS).of(first));
    expand(old.diff(new, keys), move |row| {
        let (number, key) = Key::parse(&row.key)?;
        let difference = match key {
            Key::Totals => return Ok(Vec::new()),
            Key::Node => Difference::Node {
                old: Node::decode_any(&row.old)?,
                new: Node::decode_any(&row.new)?,
            },
            Key::Link(parent, name) => {
                Difference::Link { link: Link::new(parent, name), added: row.new.is_some() }
            }
            Key::Xattr(name) => Difference::Xattr { name: name.to_vec(), value: row.new },
            Key::Child(name) => Difference::Child { name: name.to_vec() },
            Key::Group(_) => {
                let typed = |(index, old, new)| (number, Difference::Chunk { index, old, new });
                let from = if number == first { index } else { 0 };
                return Ok(changed_chunks(&row, from)?.into_iter().map(typed).collect());
            }
        };
        Ok(vec![(number, difference)])
    })
}

/// The chunks of one file that differ, from the index `from` on: the index, the old hash and the new one.
pub fn chunk_diff(old: &Root, new: &Root, number: Number, from: u64) -> Stream<ChangedChunk> {
    expand(old.diff(new, groups(number, &(from..u64::MAX))), move |row| changed_chunks(&row, from))
}

/// If most chunks in a row are new: the first new one, and the indexes that the row covers.
pub fn rewritten_chunks(row: &tree::Difference) -> Option<(Slot, Range<u64>)> {
    let (number, Key::Group(group)) = Key::parse(&row.key).ok()? else { return None };
    let listed = Group::decode_any(&row.new).ok()??.count();
    let changed = changed_chunks(row, 0).ok()?;
    let (first_new, ..) = changed.iter().find(|(.., new)| new.is_some())?;

    let first = group * GROUP_CHUNKS;
    let is_mostly_new = changed.len() as u64 * 2 > listed;
    is_mostly_new.then_some((Slot::new(number, *first_new), first..first + GROUP_CHUNKS))
}

/// The rows that list exactly these chunks.
pub fn chunk_rows(chunks: impl Iterator<Item = (Slot, ChunkId)>) -> Vec<Edit> {
    let mut groups = BTreeMap::<_, Group>::new();
    for (Slot { number, index }, id) in chunks {
        let key = Key::Group(index / GROUP_CHUNKS).of(number);
        groups.entry(key).or_default().0[(index % GROUP_CHUNKS) as usize] = Some(id);
    }
    groups.into_iter().map(|(key, group)| (key, Some(group.encode()))).collect()
}

type ChangedChunk = (u64, Option<ChunkId>, Option<ChunkId>);

fn changed_chunks(row: &tree::Difference, from: u64) -> Result<Vec<ChangedChunk>> {
    let old = Group::decode_any(&row.old)?.unwrap_or_default();
    let new = Group::decode_any(&row.new)?.unwrap_or_default();
    let indexes = u64::decode(rest(&row.key))? * GROUP_CHUNKS..;
    let all = indexes.zip(old.0).zip(new.0).map(|((index, old), new)| (index, old, new));
    Ok(all.filter(|(index, old, new)| *index >= from && old != new).collect())
}
