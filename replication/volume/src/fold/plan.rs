//! The difference of two states, entry by entry.

use hedgerow_replication::ChunkId;

use crate::Result;
use crate::fs::{Area, Spot};
use crate::state::{self, Kind, Link, Node, Number, View};
use crate::tree::Root;

/// A number with rows that differ. If the states are of two histories, its nodes may have nothing in common.
pub(crate) struct Change<'a> {
    pub(crate) number: Number,
    pub(super) old: Option<Node>,
    pub(super) new: Option<Node>,
    pub(super) head: &'a Root,
    pub(super) target: &'a Root,
}

/// The changes from the number `from` on, ascending.
pub(crate) fn changes<'a>(
    head: &'a Root,
    target: &'a Root,
    from: Number,
) -> impl Iterator<Item = Result<Change<'a>>> {
    let mut done = Some(from.saturating_sub(1));
    std::iter::from_fn(move || {
        let change = change_after(head, target, done.take()?).transpose()?;
        Some(change.inspect(|change| done = Some(change.number)))
    })
}

fn change_after<'a>(head: &'a Root, target: &'a Root, done: Number) -> Result<Option<Change<'a>>> {
    // New entries have consecutive numbers, and a look-up nearby is much cheaper than a search from the top.
    let Some(next) = done.checked_add(1) else { return Ok(None) };
    let neighbour = Change::new(head, target, next)?;
    if neighbour.old != neighbour.new {
        return Ok(Some(neighbour));
    }

    // A new search skips the other rows of a large file or folder.
    let row = state::diff_from(head, target, done, u64::MAX).next().transpose()?;
    row.map(|(number, _)| Change::new(head, target, number)).transpose()
}

impl<'a> Change<'a> {
    pub(super) fn new(head: &'a Root, target: &'a Root, number: Number) -> Result<Self> {
        Ok(Self { number, old: head.node(number)?, new: target.node(number)?, head, target })
    }

    pub(crate) fn old_file(&self) -> Option<&Node> {
        self.old.as_ref().filter(|node| node.kind == Kind::File)
    }

    pub(crate) fn new_file(&self) -> Option<&Node> {
        self.new.as_ref().filter(|node| node.kind == Kind::File)
    }

    pub(crate) fn adds_file(&self) -> bool {
        self.new_file().is_some() && !self.stays()
    }

    pub(super) fn was_folder(&self) -> bool {
        self.old.as_ref().is_some_and(|node| node.kind == Kind::Folder)
    }

    pub(super) fn is_folder(&self) -> bool {
        self.new.as_ref().is_some_and(|node| node.kind == Kind::Folder)
    }

    /// Whether the inode stays. Symbolic links and whiteouts are always made again.
    pub(super) fn stays(&self) -> bool {
        self.old_file().and(self.new_file()).is_some() || (self.was_folder() && self.is_folder())
    }

    /// Where the new entry waits for its names.
    pub(crate) fn parked(&self) -> Spot {
        if self.new_file().is_some() { Area::Limbo } else { Area::Transit }.numbered(self.number)
    }

    pub(super) fn removed_names(&self) -> impl Iterator<Item = Result<Spot>> {
        self.names_only_in(self.head, self.target)
    }

    pub(super) fn added_names(&self) -> impl Iterator<Item = Result<Spot>> {
        self.names_only_in(self.target, self.head)
    }

    fn names_only_in(&self, one: &'a Root, other: &'a Root) -> impl Iterator<Item = Result<Spot>> {
        let only = move |link: Link| {
            if self.stays() && other.child(link.parent, &link.name)? == Some(self.number) {
                return Ok(None);
            }
            Ok(Some(Spot::live(one.path_of(&link)?)))
        };
        one.links(self.number).filter_map(move |link| link.and_then(only).transpose())
    }

    /// The chunks that differ, from the index `from` on: index, old hash, new hash.
    pub(super) fn chunks(
        &self,
        from: u64,
    ) -> impl Iterator<Item = Result<(u64, Option<ChunkId>, Option<ChunkId>)>> {
        state::chunk_diff(self.head, self.target, self.number, from)
    }
}
