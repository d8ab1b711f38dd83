//! Copies the used pages into a new file, each only once, without a table of all pages.
//!
//! All trees are walked together, by first key and then from the top down. In that order a page comes after all
//! its parents. So it needs to be remembered only from its first parent until it is copied: for each root, these
//! are the children along one path. Equal pages that were written separately become one.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::Hash;
use super::commit::FIRST_PAGE;
use super::file::PageFile;
use super::page::{Link, with_places};
use crate::Result;

/// The new link of each root.
pub(super) type Moved = BTreeMap<Hash, Link>;

/// Returns the new roots and the end of their pages. Without `to` it only measures, and skips level 0.
pub(super) fn copy(
    from: &PageFile,
    roots: Vec<Link>,
    to: Option<&PageFile>,
) -> Result<(Moved, u64)> {
    let mut queue = Queue { pages: BTreeMap::new(), end: FIRST_PAGE };
    let mut moved = Moved::new();
    for root in roots {
        let page = from.load(root)?;
        moved.insert(root.hash, queue.add(page.key(0), page.level(), root));
    }
    while let Some(((_, Reverse(level), _), (old, new))) = queue.pages.pop_first() {
        if level == 0 && to.is_none() {
            continue;
        }
        let page = from.load(old)?;
        let children = page.entries().zip(&page.children);
        let children: Vec<_> =
            children.map(|((key, _), child)| queue.add(key, page.level() - 1, *child)).collect();
        if let Some(to) = to {
            to.write(new.offset, &with_places(page.body, &children))?;
        }
    }
    Ok((moved, queue.end))
}

struct Queue {
    /// The old and the new link of each page that waits.
    pages: BTreeMap<Position, (Link, Link)>,
    end: u64,
}

type Position = (Vec<u8>, Reverse<u8>, Hash);

impl Queue {
    /// Reserves the new place of a page, unless it has one.
    fn add(&mut self, key: &[u8], level: u8, old: Link) -> Link {
        let (_, new) =
            self.pages.entry((key.to_vec(), Reverse(level), old.hash)).or_insert_with(|| {
                let new = Link { offset: self.end, ..old };
                self.end += u64::from(old.bytes);
                (old, new)
            });
        *new
    }
}
