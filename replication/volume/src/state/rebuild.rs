//! Makes a state equal to a complete listing, from a folder or a manifest, and keeps the numbers that the caller chooses.
//!
//! The caller places each entry, parents first, and unlinks the other names in each folder. An entry without a name
//! stays until the end, because it may appear in another place.

use std::marker::PhantomData;
use std::ops::Range;

use hedgerow_replication::log::Stamp;

use super::rows::{Child, Value};
use super::{Editor, Kind, Link, Number, ROOT, View};
use crate::Result;
use crate::tree::{self, Root, Trees};

pub(crate) struct Rebuild {
    pub(crate) editor: Editor,
    /// The numbers that belong to an entry of the listing.
    claimed: Numbers,
    /// The entries that have lost a name.
    pub(crate) unlinked: Queue<Number>,
}

impl Rebuild {
    pub(crate) fn new(trees: &Trees, previous: &Root) -> Result<Self> {
        let mut editor = Editor::new(trees, previous)?;
        editor.spare = editor.totals;
        let claimed = Numbers::new(trees);
        let mut rebuild = Self { editor, claimed, unlinked: Queue::new(trees) };
        rebuild.claim(ROOT)?;
        Ok(rebuild)
    }

    /// Whether an entry of this kind may take the number.
    pub(crate) fn is_available(&self, number: Number, kind: &Kind) -> Result<bool> {
        Ok(!self.is_claimed(number)?
            && self.editor.node(number)?.is_some_and(|it| it.kind == *kind))
    }

    pub(crate) fn is_claimed(&self, number: Number) -> Result<bool> {
        self.claimed.contains(number)
    }

    pub(crate) fn claim(&mut self, number: Number) -> Result<()> {
        self.claimed.insert(number).map(drop)
    }

    /// The entry with this name, if it is a claimed folder.
    pub(crate) fn claimed_folder(&self, parent: Number, name: &[u8]) -> Result<Option<Number>> {
        match self.editor.find(&Link::new(parent, name))? {
            Some(Child { number, is_folder: true }) if self.is_claimed(number)? => Ok(Some(number)),
            _ => Ok(None),
        }
    }

    /// Gives the name to the entry `kept`, which has this kind, or else to a new one. Claims its number.
    pub(crate) fn place(&mut self, at: &Link, kind: &Kind, kept: Option<Number>) -> Result<Number> {
        let number = match kept {
            Some(number) if self.editor.child(at.parent, &at.name)? == kept => number,
            Some(number) => {
                self.unlink(at)?;
                if let Some(old) = self.editor.first_link(number)?.filter(|_| *kind != Kind::File) {
                    self.editor.detach(&old, number)?;
                }
                self.editor.check_free(at)?;
                self.editor.attach(at, Child { number, is_folder: *kind == Kind::Folder })?;
                number
            }
            None => {
                self.unlink(at)?;
                self.editor.create(at, kind.clone(), Stamp::default())?
            }
        };
        self.claim(number)?;
        Ok(number)
    }

    /// Removes a name, if it exists.
    pub(crate) fn unlink(&mut self, at: &Link) -> Result<()> {
        let Some(number) = self.editor.child(at.parent, &at.name)? else { return Ok(()) };
        self.editor.detach(at, number)?;
        self.unlinked.push(&number)
    }

    /// Removes the entries that no path leads to, and reports each of them.
    pub(crate) fn finish(mut self, mut removed: impl FnMut(Number) -> Result<()>) -> Result<Root> {
        while let Some(number) = self.unlinked.pop()? {
            if self.remove_if_nameless(number)? {
                removed(number)?;
            }
        }
        self.editor.finish()
    }

    /// Returns whether the entry was removed. The entries in it are then unlinked.
    pub(crate) fn remove_if_nameless(&mut self, number: Number) -> Result<bool> {
        if self.editor.first_link(number)?.is_some() || self.editor.node(number)?.is_none() {
            return Ok(false);
        }
        for child in self.editor.children(number) {
            self.unlink(&Link { parent: number, name: child?.0 })?;
        }
        self.editor.remove_node(number).map(|()| true)
    }
}

/// A set with a bit for each number. It moves to the disk when it grows.
pub(crate) struct Numbers(tree::Editor);

impl Numbers {
    pub(crate) fn new(trees: &Trees) -> Self {
        Self(trees.edit(&Root::default()))
    }

    pub(crate) fn contains(&self, number: Number) -> Result<bool> {
        Ok(self.bits_around(number)? >> (number % 64) & 1 == 1)
    }

    /// Returns whether the number is new.
    pub(crate) fn insert(&mut self, number: Number) -> Result<bool> {
        let (bits, bit) = (self.bits_around(number)?, 1_u64 << (number % 64));
        self.0.put(&(number / 64).encode(), &(bits | bit).encode())?;
        Ok(bits & bit == 0)
    }

    fn bits_around(&self, number: Number) -> Result<u64> {
        Ok(u64::decode_any(&self.0.get(&(number / 64).encode())?)?.unwrap_or(0))
    }
}

/// A first-in, first-out queue that moves to the disk when it grows.
pub(crate) struct Queue<T> {
    rows: tree::Editor,
    waiting: Range<u64>,
    item: PhantomData<T>,
}

impl<T: Value> Queue<T> {
    pub(crate) fn new(trees: &Trees) -> Self {
        Self { rows: trees.edit(&Root::default()), waiting: 0..0, item: PhantomData }
    }

    pub(crate) fn push(&mut self, item: &T) -> Result<()> {
        self.rows.put(&self.waiting.end.encode(), &item.encode())?;
        self.waiting.end += 1;
        Ok(())
    }

    pub(crate) fn pop(&mut self) -> Result<Option<T>> {
        self.waiting.next().map_or(Ok(None), |at| T::decode_any(&self.rows.get(&at.encode())?))
    }
}
