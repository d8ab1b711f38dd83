//! The one writer of the index: it orders writes, syncs and renames, and decides when to compact.
//!
//! The index is the file `index-N` with the highest number. A file gets such a name only when it is durable.

use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex, Weak};

use hedgerow_replication::vfs::Vfs;

use super::commit::{FIRST_PAGE, Head, MAIN, SPARE};
use super::compact::{self, Moved};
use super::file::PageFile;
use super::page::Link;
use super::read::Top;
use super::{Batch, Commit, Root, build, lock};
use crate::{Error, Result};

#[derive(Debug)]
pub(super) struct Writer {
    vfs: Arc<dyn Vfs>,
    pub file: Arc<PageFile>,
    pub committed: Commit,
    /// No root uses bytes from here on, so they may be overwritten.
    end: u64,
    check_at_bytes: u64,
    /// All roots in memory.
    tops: Vec<Weak<Mutex<Top>>>,
    /// It is not known what the disk holds.
    failed: bool,
}

impl Writer {
    pub(super) fn open(vfs: Arc<dyn Vfs>) -> Result<Self> {
        remove_unfinished(&*vfs)?;
        let (name, file, head) = if let Some(number) = numbers(&*vfs)?.into_iter().max() {
            let file = PageFile::new(vfs.open(&name(number))?);
            let head = Head::recover(&file)?;
            (name(number), file, head)
        } else {
            let file = PageFile::new(vfs.create(UNFINISHED)?);
            let head = seal(&file, &Commit::default(), &Moved::new(), FIRST_PAGE)?;
            (UNFINISHED.to_owned(), file, head)
        };
        // After a failed sync of the folder, only a new name is sure to become durable.
        publish(&*vfs, &name)?;
        Self::at(vfs, &file, head)
    }

    pub(super) fn open_to_read(vfs: Arc<dyn Vfs>) -> Result<Self> {
        let number = numbers(&*vfs)?.into_iter().max().unwrap_or(0);
        let file = PageFile::new(vfs.open(&name(number))?);
        Ok(Self { failed: true, ..Self::at(vfs, &file, Head::find(&file)?)? })
    }

    fn at(vfs: Arc<dyn Vfs>, file: &Arc<PageFile>, head: Head) -> Result<Self> {
        let mut writer = Self {
            vfs,
            file: file.clone(),
            committed: Commit::default(),
            end: head.end(),
            check_at_bytes: head.check_at_bytes,
            tops: Vec::new(),
            failed: false,
        };
        writer.committed = Commit::read(file, head.record, |link| writer.root_at(link))?;
        Ok(writer)
    }

    /// Returns the new root, and how many bytes that took.
    pub(super) fn apply(&mut self, root: &Root, batch: &Batch) -> Result<(Root, u64)> {
        self.prepare()?;
        let (link, end) = build::apply(&self.file, self.end, self.link_of(root)?, batch)?;
        if link.is_some_and(|link| link.hash == root.hash()) {
            return Ok((root.clone(), 0));
        }
        let written_bytes = end - self.end;
        self.end = end;
        Ok((self.root_at(link), written_bytes))
    }

    pub(super) fn commit(&mut self, commit: Commit) -> Result<()> {
        self.prepare()?;
        // Equal hashes are not enough: a tree may have been built again to replace damaged pages.
        let links = |it: &Commit| {
            it.roots.values().map(|root| self.link_of(root)).collect::<Result<Vec<_>>>()
        };
        if commit == self.committed && links(&commit)? == links(&self.committed)? {
            return Ok(());
        }
        let record = commit.write(&self.file, self.end, |root| self.link_of(root))?;
        let head = Head { record, check_at_bytes: self.check_at_bytes };
        head.write(&self.file, SPARE)?;
        self.failed = true;
        self.file.sync()?;
        head.write(&self.file, MAIN)?;
        self.file.sync()?;
        (self.committed, self.end, self.failed) = (commit, head.end(), false);
        Ok(())
    }

    pub(super) fn compact(&mut self) -> Result<()> {
        self.check_usable()?;
        remove_unfinished(&*self.vfs)?;
        let file = PageFile::new(self.vfs.create(UNFINISHED)?);
        let (head, moved) = compact::copy(&self.file, self.links(), Some(&file))
            .and_then(|(moved, end)| Ok((seal(&file, &self.committed, &moved, end)?, moved)))
            .inspect_err(|_| _ = remove_unfinished(&*self.vfs))?;
        self.failed = true;
        publish(&*self.vfs, UNFINISHED)?;
        for top in self.tops.iter().filter_map(Weak::upgrade) {
            let mut top = lock(&top);
            *top = Top { file: file.clone(), link: moved[&top.link.hash] };
        }
        self.file.clear_cache();
        (self.file, self.end, self.check_at_bytes) = (file, head.end(), head.check_at_bytes);
        self.failed = false;
        Ok(())
    }

    pub(super) fn file_bytes(&self) -> u64 {
        self.file.len_bytes().unwrap_or(self.end)
    }

    /// Runs before each write. Between two checks the file grows by a quarter, which pays for the check.
    fn prepare(&mut self) -> Result<()> {
        self.check_usable()?;
        let file_bytes = self.file_bytes();
        if file_bytes < self.check_at_bytes {
            return Ok(());
        }
        self.check_at_bytes = file_bytes + file_bytes / 4;
        let (_, used_bytes) = compact::copy(&self.file, self.links(), None)?;
        if file_bytes < allowed_bytes(used_bytes) {
            return Ok(());
        }
        match self.compact() {
            // The write itself may still fit, and it may be the one that frees space.
            Err(Error::Full(_)) if !self.failed => Ok(()),
            other => other,
        }
    }

    fn check_usable(&self) -> Result<()> {
        if self.failed {
            let text =
                "an earlier write of the index failed; check the disk and open the volume again";
            return Err(io::Error::other(text).into());
        }
        Ok(())
    }

    fn links(&self) -> Vec<Link> {
        self.tops.iter().filter_map(Weak::upgrade).map(|top| lock(&top).link).collect()
    }

    fn link_of(&self, root: &Root) -> Result<Option<Link>> {
        match root.top() {
            Some(top) if !Arc::ptr_eq(&top.file, &self.file) => {
                Err(Error::invalid("this root belongs to another index, or to an earlier opening"))
            }
            top => Ok(top.map(|top| top.link)),
        }
    }

    fn root_at(&mut self, link: Option<Link>) -> Root {
        let top = link.map(|link| Arc::new(Mutex::new(Top { file: self.file.clone(), link })));
        self.tops.retain(|top| top.strong_count() > 0);
        self.tops.extend(top.as_ref().map(Arc::downgrade));
        Root(top)
    }
}

/// Completes a new file whose pages end at `end`.
fn seal(file: &PageFile, commit: &Commit, moved: &Moved, end: u64) -> Result<Head> {
    let record = commit.write(file, end, |root| Ok(root.top().map(|top| moved[&top.link.hash])))?;
    let head = Head { record, check_at_bytes: allowed_bytes(end) };
    head.write(file, SPARE)?;
    head.write(file, MAIN)?;
    file.sync()?;
    Ok(head)
}

/// Makes the file `from` the only index.
fn publish(vfs: &dyn Vfs, from: &str) -> Result<()> {
    let numbers = numbers(vfs)?;
    vfs.rename(from, &name(numbers.iter().max().map_or(0, |last| last.saturating_add(1))))?;
    vfs.sync_folder("")?;
    Ok(numbers
        .into_iter()
        .map(name)
        .filter(|old| old != from)
        .try_for_each(|old| vfs.remove(&old))?)
}

fn remove_unfinished(vfs: &dyn Vfs) -> io::Result<()> {
    match vfs.remove(UNFINISHED) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

fn numbers(vfs: &dyn Vfs) -> Result<Vec<u64>> {
    Ok(vfs.list("")?.iter().filter_map(|it| it.name.strip_prefix(PREFIX)?.parse().ok()).collect())
}

fn name(number: u64) -> String {
    format!("{PREFIX}{number}")
}

fn allowed_bytes(used_bytes: u64) -> u64 {
    2 * used_bytes + SLACK_BYTES
}

const PREFIX: &str = "index-";
const UNFINISHED: &str = "index-new";
/// Garbage that is not worth a compaction. Unit tests use less, so that compactions happen in them.
const SLACK_BYTES: u64 = if cfg!(test) { 128 << 10 } else { 4 << 20 };
