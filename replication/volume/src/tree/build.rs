//! Applies a batch of edits to a tree.
//!
//! The result is the tree that pushing all rows from left to right would give. An unchanged subtree is reused
//! whole if no page is open at its level or below, because its rows would give the same pages again.

use std::mem;

use super::Batch;
use super::file::PageFile;
use super::page::{Draft, LEVEL_MAX, Link};
use crate::Result;

/// Writes the new pages at `end`. Returns the new root and the new end.
pub(super) fn apply(
    file: &PageFile,
    end: u64,
    root: Option<Link>,
    batch: &Batch,
) -> Result<(Option<Link>, u64)> {
    let edits: Vec<_> = batch.iter().map(|(key, value)| (&key[..], value.as_deref())).collect();
    let mut builder = Builder { file, end, open: Default::default() };
    match root {
        Some(root) => builder.visit(root, &edits)?,
        None => builder.merge([], &edits)?,
    }
    Ok((builder.finish()?, builder.end))
}

type Edits<'a> = [(&'a [u8], Option<&'a [u8]>)];

struct Builder<'a> {
    file: &'a PageFile,
    end: u64,
    /// The unfinished page of each level.
    open: [Draft; LEVEL_MAX as usize + 2],
}

impl Builder<'_> {
    fn visit(&mut self, link: Link, mut edits: &Edits<'_>) -> Result<()> {
        let page = self.file.page(link)?;
        if page.level() == 0 {
            if self.is_closed_below(1) && edits.iter().all(|(key, value)| page.get(key) == *value) {
                return self.push_child(1, page.key(0), link);
            }
            return self.merge(page.entries(), edits);
        }
        for (at, child) in page.children.iter().enumerate() {
            let end = page.next_key(at);
            let inside;
            (inside, edits) =
                edits.split_at(edits.partition_point(|(key, _)| end.is_none_or(|end| *key < end)));
            if inside.is_empty() && self.is_closed_below(page.level()) {
                self.push_child(page.level(), page.key(at), *child)?;
            } else {
                self.visit(*child, inside)?;
            }
        }
        Ok(())
    }

    fn merge<'r>(
        &mut self,
        rows: impl IntoIterator<Item = (&'r [u8], &'r [u8])>,
        edits: &Edits<'_>,
    ) -> Result<()> {
        let mut rows = rows.into_iter().peekable();
        for &(key, value) in edits {
            while let Some(row) = rows.next_if(|row| row.0 < key) {
                self.push(0, row.0, row.1)?;
            }
            rows.next_if(|row| row.0 == key);
            if let Some(value) = value {
                self.push(0, key, value)?;
            }
        }
        rows.try_for_each(|(key, value)| self.push(0, key, value))
    }

    fn is_closed_below(&self, level: u8) -> bool {
        self.open[..usize::from(level)].iter().all(|draft| draft.count == 0)
    }

    fn push_child(&mut self, level: u8, key: &[u8], child: Link) -> Result<()> {
        self.open[usize::from(level)].children.push(child);
        self.push(level, key, &child.hash)
    }

    fn push(&mut self, level: u8, key: &[u8], value: &[u8]) -> Result<()> {
        let draft = &mut self.open[usize::from(level)];
        draft.push(key, value);
        if draft.ends_with(level, key, value) { self.close(level) } else { Ok(()) }
    }

    fn close(&mut self, level: u8) -> Result<()> {
        let draft = mem::take(&mut self.open[usize::from(level)]);
        let (bytes, link) = draft.encode(level, self.end);
        self.file.write(self.end, &bytes)?;
        self.end += u64::from(link.bytes);
        self.push_child(level + 1, &draft.first_key, link)
    }

    fn finish(&mut self) -> Result<Option<Link>> {
        while let Some(level) = self.open.iter().position(|draft| draft.count > 0) {
            if let [mut root] = self.open[level].children[..]
                && self.open[level + 1..].iter().all(|draft| draft.count == 0)
            {
                // The last page of a level may have one child, but a root may not. New pages must stay out of
                // the cache, because the caller may still discard them and use their places again.
                while let [child] = self.file.load(root)?.children[..] {
                    root = child;
                }
                return Ok(Some(root));
            }
            self.close(level as u8)?;
        }
        Ok(None)
    }
}
