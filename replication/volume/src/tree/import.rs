//! Fetches a peer's tree from the top down, and skips the subtrees that a local tree has, too.
//!
//! A request is a level and a key; the answer is the body of that page. The peer's pages are never stored. They
//! only say how to edit the local tree, and the result must have the announced hash. So a peer cannot bring in a
//! tree of another shape than its rows give.

use std::collections::BTreeMap;

use super::page::Page;
use super::read::Cursor;
use super::{Editor, Hash, KEY_BYTES_MAX, Keys, PAGE_BYTES_MAX, Root, Trees, VALUE_BYTES_MAX};
use crate::{Error, Result};

impl Root {
    /// Answers a request of [`Import::wanted`], with at most [`PAGE_BYTES_MAX`].
    pub fn export(&self, request: &[u8]) -> Result<Vec<u8>> {
        let bad = || Error::bad_peer("it asked for a page that the index does not have");
        let (level, key) = request.split_first().ok_or_else(bad)?;
        Ok(self.page(*level, key)?.ok_or_else(bad)?.body.clone())
    }
}

/// A peer's tree that is being fetched. An error ends it.
#[derive(Debug)]
pub struct Import {
    base: Root,
    target: Hash,
    editor: Editor,
    /// By first key. Their ranges do not overlap. Asking for the lowest ones first keeps this small.
    missing: BTreeMap<Vec<u8>, Missing>,
    missing_bytes: usize,
    remaining_bytes: u64,
}

/// A subtree of the peer that replaces the local rows in `keys`.
#[derive(Debug)]
struct Missing {
    keys: Keys,
    level: u8,
    hash: Hash,
}

impl Import {
    pub(super) fn new(trees: &Trees, base: &Root, target: Hash, remaining_bytes: u64) -> Self {
        let base = if target == Hash::default() { Root::default() } else { base.clone() };
        let (editor, missing) = (trees.edit(&base), BTreeMap::new());
        let mut import = Self { base, target, editor, missing, missing_bytes: 0, remaining_bytes };
        if import.base.hash() != target {
            import.want(Missing { keys: Keys::all(), level: TOP, hash: target });
        }
        import
    }

    /// The next requests for [`Root::export`], at most [`WANTED_MAX`]; none when the tree is complete.
    pub fn wanted(&self) -> Vec<Vec<u8>> {
        self.missing.values().take(WANTED_MAX).map(Missing::request).collect()
    }

    /// Takes the answer to a request, in any order.
    pub fn receive(mut self, request: &[u8], page: &[u8]) -> Result<Self> {
        let missing = request.get(1..).and_then(|key| self.missing.remove(key));
        let missing =
            missing.ok_or_else(|| Error::bad_peer("a page of its index was not requested"))?;
        self.missing_bytes -= missing.memory_bytes();
        if page.len() as u64 > self.remaining_bytes || self.missing_bytes > MISSING_BYTES_MAX {
            return Err(Error::bad_peer("its index is larger than the limit"));
        }
        self.remaining_bytes -= page.len() as u64;
        let page = missing.parse(page).ok_or_else(wrong_page)?;
        if page.level() == 0 {
            self.remove(missing.keys)?;
            page.entries().try_for_each(|(key, value)| self.editor.put(key, value))?;
            return Ok(self);
        }
        self.remove(Keys::between(&missing.keys.start, page.key(0)))?;
        for at in 0..page.len() {
            self.reuse_or_want(Missing {
                keys: Keys::new(page.key(at), page.next_key(at).or(missing.keys.end.as_deref())),
                level: page.level() - 1,
                hash: page.value(at).try_into().map_err(|_| wrong_page())?,
            })?;
        }
        Ok(self)
    }

    /// The fetched tree, which has the announced hash.
    pub fn finish(mut self) -> Result<Root> {
        let root = self.editor.root()?;
        if root.hash() != self.target {
            return Err(Error::bad_peer("the rows of its index do not give the announced hash"));
        }
        Ok(root)
    }

    fn reuse_or_want(&mut self, subtree: Missing) -> Result<()> {
        let mut local = Cursor::new(&self.base, subtree.keys.clone());
        while let Some(entry) = local.peek()?.filter(|entry| entry.level > subtree.level) {
            if entry.value == subtree.hash {
                // Local rows may follow that the peer does not have.
                local.skip();
                let Some(next) = local.peek()? else { return Ok(()) };
                return self.remove(subtree.keys.starting_at(next.key));
            }
            local.step()?;
        }
        self.want(subtree);
        Ok(())
    }

    fn want(&mut self, subtree: Missing) {
        self.missing_bytes += subtree.memory_bytes();
        self.missing.insert(subtree.keys.start.clone(), subtree);
    }

    /// No range is edited twice, so the base says which rows are there.
    fn remove(&mut self, keys: Keys) -> Result<()> {
        self.base.range(keys).try_for_each(|row| self.editor.remove(&row?.0))
    }
}

impl Missing {
    fn request(&self) -> Vec<u8> {
        [&[self.level][..], &self.keys.start].concat()
    }

    /// Levels fall and ranges never overlap, so the work is bounded by the received bytes and the local rows.
    fn parse(&self, bytes: &[u8]) -> Option<Page> {
        let page = Page::decode_body(&bytes[..bytes.len().min(PAGE_BYTES_MAX)], self.hash)?;
        let valid = page.body.len() == bytes.len()
            && (self.level == TOP
                || (page.level() == self.level && page.key(0) == self.keys.start))
            && self.keys.ends_after(page.key(page.len() - 1))
            && page.entries().is_sorted_by(|a, b| a.0 < b.0)
            && page
                .entries()
                .all(|it| it.0.len() <= KEY_BYTES_MAX && it.1.len() <= VALUE_BYTES_MAX);
        valid.then_some(page)
    }

    fn memory_bytes(&self) -> usize {
        2 * (size_of::<Self>() + self.keys.start.len()) + self.keys.end.as_ref().map_or(0, Vec::len)
    }
}

fn wrong_page() -> Error {
    Error::bad_peer("a page of its index is wrong")
}

/// The most requests of one round trip. Their answers have about 400 kB.
pub const WANTED_MAX: usize = 128;
/// The memory for subtrees that are still to fetch. A usual tree needs about 2 MB for each level.
const MISSING_BYTES_MAX: usize = 32 << 20;
/// The level in the request for the top page, whose true level is not known yet.
const TOP: u8 = u8::MAX;
