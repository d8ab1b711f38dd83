//! Roots, and the ways to read them: one row, a range, or the difference to another root.

use std::cmp::{Ordering, Reverse};
use std::ops::Bound;
use std::sync::{Arc, Mutex};
use std::{fmt, iter};

use super::file::PageFile;
use super::page::{Link, Page};
use super::{Hash, Row, lock};
use crate::Result;

/// An immutable map; the default is the empty one. Clones are cheap, and keep its pages on the disk.
#[derive(Clone, Default)]
pub struct Root(pub(super) Option<Arc<Mutex<Top>>>);

/// Where the top page of a tree is. Compaction changes it.
#[derive(Clone)]
pub(super) struct Top {
    pub file: Arc<PageFile>,
    pub link: Link,
}

/// Rows by ascending key. They end after an error.
pub type Rows = Box<dyn Iterator<Item = Result<Row>> + Send>;
/// Differences by ascending key. They end after an error.
pub type Diff = Box<dyn Iterator<Item = Result<Difference>> + Send>;

/// A key whose value differs between two roots.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Difference {
    /// The key.
    pub key: Vec<u8>,
    /// Its value in the old root.
    pub old: Option<Vec<u8>>,
    /// Its value in the new root.
    pub new: Option<Vec<u8>>,
}

impl Root {
    /// The hash of all rows; zeros if there are none.
    pub fn hash(&self) -> Hash {
        self.top().map_or_else(Hash::default, |top| top.link.hash)
    }

    /// Whether there are no rows.
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// The value of `key`.
    pub fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        Ok(self.page(0, key)?.and_then(|page| page.get(key).map(<[u8]>::to_vec)))
    }

    /// The first row in `keys`. Mostly as cheap as [`Root::get`].
    pub(crate) fn first(&self, keys: Keys) -> Result<Option<Row>> {
        let Some(page) = self.page(0, &keys.start)? else { return Ok(None) };
        let at = page.seek(&keys.start);
        if at == page.len() {
            return self.range(keys).next().transpose();
        }
        Ok(keys.ends_after(page.key(at)).then(|| (page.key(at).to_vec(), page.value(at).to_vec())))
    }

    /// The rows in `keys`.
    pub fn range(&self, keys: Keys) -> Rows {
        let mut cursor = Cursor::of_rows(self, keys);
        Box::new(until_error(move || {
            while cursor.peek()?.is_some() {
                if let Some(row) = cursor.step()? {
                    return Ok(Some(row));
                }
            }
            Ok(None)
        }))
    }

    /// What differs in `keys` from this root to `new`. Equal subtrees are not read.
    pub fn diff(&self, new: &Self, keys: Keys) -> Diff {
        let (mut old, mut new) = (Cursor::of_rows(self, keys.clone()), Cursor::of_rows(new, keys));
        Box::new(until_error(move || next_difference(&mut old, &mut new)))
    }

    pub(super) fn top(&self) -> Option<Top> {
        self.0.as_ref().map(|top| lock(top).clone())
    }

    /// The first page on the way to `key` that is not above `level`.
    pub(super) fn page(&self, level: u8, key: &[u8]) -> Result<Option<Arc<Page>>> {
        self.top().map(|top| top.file.descend(top.link, level, key)).transpose()
    }
}

impl PartialEq for Root {
    fn eq(&self, other: &Self) -> bool {
        self.hash() == other.hash()
    }
}

impl Eq for Root {}

impl fmt::Debug for Root {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Root({:.16})", blake3::Hash::from(self.hash()).to_hex().as_str())
    }
}

/// A range of keys.
#[derive(Clone, Debug)]
pub struct Keys {
    pub(super) start: Vec<u8>,
    pub(super) end: Option<Vec<u8>>,
}

impl Keys {
    /// All keys.
    pub fn all() -> Self {
        Self::new(&[], None)
    }

    /// The keys that begin with `prefix`.
    pub fn prefix(prefix: &[u8]) -> Self {
        let last = prefix.iter().rposition(|byte| *byte < u8::MAX);
        Self {
            start: prefix.to_vec(),
            end: last.map(|at| [&prefix[..at], &[prefix[at] + 1]].concat()),
        }
    }

    /// The keys from `start` to just before `end`.
    pub fn between(start: &[u8], end: &[u8]) -> Self {
        Self::new(start, Some(end))
    }

    /// Leaves out the keys before `key`.
    pub fn starting_at(self, key: &[u8]) -> Self {
        Self { start: self.start.max(key.to_vec()), end: self.end }
    }

    /// Leaves out `key` and the keys before it.
    pub fn after(self, key: &[u8]) -> Self {
        self.starting_at(&[key, &[0]].concat())
    }

    pub(super) fn new(start: &[u8], end: Option<&[u8]>) -> Self {
        Self { start: start.to_vec(), end: end.map(<[u8]>::to_vec) }
    }

    pub(super) fn ends_after(&self, key: &[u8]) -> bool {
        self.end.as_deref().is_none_or(|end| key < end)
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        *self.start <= *key && self.ends_after(key)
    }

    fn covers(&self, other: &Self) -> bool {
        self.start <= other.start
            && (self.end.is_none() || (other.end.is_some() && other.end <= self.end))
    }

    pub(super) fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        let start = &self.start[..];
        let end = self.end.as_deref().map(|end| Bound::Excluded(end.max(start)));
        (Bound::Included(start), end.unwrap_or(Bound::Unbounded))
    }
}

/// Walks the entries of a tree, each parent before its children.
pub(super) struct Cursor {
    top: Option<Top>,
    started: bool,
    keys: Keys,
    /// Pages from the top down, each with its next entry.
    path: Vec<(Arc<Page>, usize)>,
}

/// A row at level 0, otherwise a subtree with its hash as the value.
#[derive(PartialEq)]
pub(super) struct Entry<'a> {
    pub key: &'a [u8],
    pub level: u8,
    pub value: &'a [u8],
}

impl Cursor {
    pub(super) fn new(root: &Root, keys: Keys) -> Self {
        Self { top: root.top(), started: false, keys, path: Vec::new() }
    }

    /// Leaves out the parents if one known page has all rows.
    fn of_rows(root: &Root, keys: Keys) -> Self {
        let mut cursor = Self::new(root, keys);
        if let Some(top) = &cursor.top
            && let Some(page) = top.file.known_leaf(top.link, |it| it.covers(&cursor.keys))
        {
            let at = page.seek(&cursor.keys.start);
            (cursor.path, cursor.started) = (vec![(page, at)], true);
        }
        cursor
    }

    pub(super) fn peek(&mut self) -> Result<Option<Entry<'_>>> {
        if let (false, Some(top)) = (self.started, &self.top) {
            self.enter(top.link)?;
            self.started = true;
        }
        while self.path.pop_if(|(page, at)| *at == page.len()).is_some() {}
        let Some((page, at)) = self.path.last() else { return Ok(None) };
        let entry = Entry { key: page.key(*at), level: page.level(), value: page.value(*at) };
        Ok(self.keys.ends_after(entry.key).then_some(entry))
    }

    /// Moves past the entry that `peek` returned, and all below it.
    pub(super) fn skip(&mut self) {
        if let Some((_, at)) = self.path.last_mut() {
            *at += 1;
        }
    }

    /// Takes the row, or enters the subtree, that `peek` returned.
    pub(super) fn step(&mut self) -> Result<Option<Row>> {
        let Some((page, at)) = self.path.last().cloned() else { return Ok(None) };
        self.skip();
        match page.children.get(at) {
            Some(child) => self.enter(*child).map(|()| None),
            None => Ok(Some((page.key(at).to_vec(), page.value(at).to_vec()))),
        }
    }

    fn enter(&mut self, link: Link) -> Result<()> {
        if let Some(top) = &self.top {
            let page = top.file.page(link)?;
            let at = page.seek(&self.keys.start);
            self.path.push((page, at));
        }
        Ok(())
    }
}

fn next_difference(old: &mut Cursor, new: &mut Cursor) -> Result<Option<Difference>> {
    loop {
        let order = match (old.peek()?, new.peek()?) {
            (None, None) => return Ok(None),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some(a), Some(b)) if a == b => {
                old.skip();
                new.skip();
                continue;
            }
            (Some(a), Some(b)) => (a.key, Reverse(a.level)).cmp(&(b.key, Reverse(b.level))),
        };
        let (old_key, old) = if order.is_le() { old.step()? } else { None }.unzip();
        let (new_key, new) = if order.is_ge() { new.step()? } else { None }.unzip();
        if let Some(key) = old_key.or(new_key) {
            return Ok(Some(Difference { key, old, new }));
        }
    }
}

/// Calls `next` until it gives nothing or an error. Then it drops `next`, which releases the file.
pub(super) fn until_error<T>(
    next: impl FnMut() -> Result<Option<T>>,
) -> impl Iterator<Item = Result<T>> {
    let mut next = Some(next);
    iter::from_fn(move || {
        let item = next.as_mut()?().transpose();
        next.take_if(|_| !matches!(item, Some(Ok(_))));
        item
    })
}
