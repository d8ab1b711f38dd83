//! Finds the state of a folder that nobody changes meanwhile. It sees what a capture sees.
//!
//! A file or folder keeps its number by its inode, and else by its name. Names decide last: after `mv log log.1` and a
//! new `log`, the number follows the bytes. New entries get their numbers in an order that the file system's own order
//! of names does not affect.
//!
//! A file is read unless [`Inodes`] has its size and times. After a power cut, new content can have old times, so the
//! caller names the ranges that were being overwritten.

mod inodes;
#[cfg(test)]
mod tests;

use std::collections::BinaryHeap;
use std::ops::Range;
use std::{io, iter};

use hedgerow_replication::path::PATH_BYTES_MAX;

pub use self::inodes::Inodes;
use crate::fs::{Fs, Spot, Status, Type};
use crate::state::{CHUNK, Kind, Link, Number, Queue, ROOT, Rebuild, TOO_LONG, View};
use crate::state::{chunk_id, refusal};
use crate::tree::{Root, Trees};
use crate::{Error, Result};

/// The options of a scan.
#[derive(Clone, Copy)]
#[non_exhaustive]
pub struct Scan<'a> {
    /// Ranges of bytes to read whatever the times say, in any order.
    pub hot: &'a [(Number, Range<u64>)],
    /// Reads all files.
    pub full: bool,
    /// Asked for each entry and chunk. `true` ends the scan with [`io::ErrorKind::Interrupted`].
    pub cancelled: &'a dyn Fn() -> bool,
}

impl Default for Scan<'_> {
    fn default() -> Self {
        Self { hot: &[], full: false, cancelled: &|| false }
    }
}

impl Scan<'_> {
    fn proceed(&self) -> Result<()> {
        if (self.cancelled)() {
            return Err(io::Error::new(io::ErrorKind::Interrupted, "the scan was cancelled").into());
        }
        Ok(())
    }
}

/// The result of a scan. Nothing is committed. Sync the folder before you commit it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Scanned {
    /// What the folder holds.
    pub state: Root,
    /// The table of inodes for that state.
    pub inodes: Root,
    /// How much was read from files.
    pub read_bytes: u64,
    /// The count of sockets, pipes and devices. They are not part of a state.
    pub special: u64,
}

/// Scans the folder. `state` is any earlier state, and `inodes` is its table or the empty tree.
pub fn scan(
    trees: &Trees,
    fs: &dyn Fs,
    state: &Root,
    inodes: &Root,
    options: &Scan<'_>,
) -> Result<Scanned> {
    let mut hot = options.hot.to_vec();
    hot.sort_by_key(|(number, _)| *number);
    let mut scanner = Scanner {
        fs,
        options: Scan { hot: &hot, ..*options },
        started_ns: fs.now_ns()?,
        rebuild: Rebuild::new(trees, state)?,
        inodes: Inodes::new(trees, inodes),
        folders: Queue::new(trees),
        deferred: Queue::new(trees),
        read_bytes: 0,
        special: 0,
    };
    scanner.walk()?;
    let Scanner { rebuild, mut inodes, read_bytes, special, .. } = scanner;
    let state = rebuild.finish(|number| options.proceed().and_then(|()| inodes.forget(number)))?;
    Ok(Scanned { state, inodes: inodes.finish()?, read_bytes, special })
}

struct Scanner<'a> {
    fs: &'a dyn Fs,
    options: Scan<'a>,
    started_ns: i64,
    rebuild: Rebuild,
    inodes: Inodes,
    /// Folders that are not listed yet.
    folders: Queue<Number>,
    /// Names with a new inode. Their old inode may still appear in another place.
    deferred: Queue<Link>,
    read_bytes: u64,
    special: u64,
}

impl Scanner<'_> {
    fn walk(&mut self) -> Result<()> {
        let root = Spot::live("");
        self.update(ROOT, &root, &self.status(&root)?)?;
        loop {
            if let Some(folder) = self.folders.pop()? {
                self.list(folder)?;
            } else if let Some(link) = self.deferred.pop()? {
                self.visit(&link, &Spot::live(self.rebuild.editor.path_of(&link)?), false)?;
            } else {
                return Ok(());
            }
        }
    }

    /// Merges the names in a folder with those that the state has there.
    fn list(&mut self, parent: Number) -> Result<()> {
        let path = self.rebuild.editor.path(parent)?;
        let spot = Spot::live(path.ok_or_else(|| Error::damaged("a folder has no path"))?);
        let mut known = self.rebuild.editor.children(parent).map(|it| it.map(|(name, _)| name));
        let mut next = known.next().transpose()?;
        let mut after = Some(Vec::new());
        while let Some(last) = after {
            let names = self.names_after(&spot, &last)?;
            after = names.get(BATCH_NAMES - 1).cloned();
            for name in names {
                while let Some(old) = next.take_if(|old| *old <= name) {
                    if old != name {
                        self.unlink(&Link { parent, name: old })?;
                    }
                    next = known.next().transpose()?;
                }
                self.visit(&Link::new(parent, &name), &spot.join(&name), true)?;
            }
        }
        let mut gone = next.map(Ok).into_iter().chain(known);
        gone.try_for_each(|name| self.unlink(&Link { parent, name: name? }))
    }

    /// The next batch of names, ascending. A large folder is listed once for each batch.
    fn names_after(&self, folder: &Spot, after: &[u8]) -> Result<Vec<Vec<u8>>> {
        let mut names = BinaryHeap::new();
        for name in self.fs.list(folder)? {
            self.options.proceed()?;
            let name = name?;
            if *name > *after && (names.len() < BATCH_NAMES || Some(&name) < names.peek()) {
                names.push(name);
            }
            if names.len() > BATCH_NAMES {
                names.pop();
            }
        }
        Ok(names.into_sorted_vec())
    }

    fn unlink(&mut self, link: &Link) -> Result<()> {
        self.options.proceed()?;
        self.rebuild.unlink(link)
    }

    /// Finds the number for a name, and brings its rows up to date.
    fn visit(&mut self, link: &Link, spot: &Spot, may_defer: bool) -> Result<()> {
        let status = self.status(spot)?;
        let kind = match status.kind {
            Type::File => Kind::File,
            Type::Folder => Kind::Folder,
            Type::Symlink => Kind::Symlink(self.fs.link_text(spot)?),
            Type::Whiteout => Kind::Whiteout,
            Type::Other => {
                self.special += 1;
                return self.unlink(link);
            }
        };
        let has_inode = matches!(kind, Kind::File | Kind::Folder);
        let by_inode = self.inodes.number(status.inode)?.filter(|_| has_inode);
        if let Some(number) = by_inode.filter(|_| kind == Kind::File && status.links > 1)
            && self.rebuild.is_claimed(number)?
            && self.rebuild.editor.node(number)?.is_some_and(|node| node.kind == kind)
        {
            return self.rebuild.place(link, &kind, by_inode).map(drop);
        }
        let mut kept = self.available(by_inode, &kind)?;
        if kept.is_none() {
            kept = self.available(self.rebuild.editor.child(link.parent, &link.name)?, &kind)?;
            if let Some(number) = kept.filter(|_| may_defer && has_inode)
                && self.inodes.inode(number)?.is_some()
            {
                return self.deferred.push(link);
            }
        }
        let number = self.rebuild.place(link, &kind, kept)?;
        self.update(number, spot, &status)
    }

    fn available(&self, number: Option<Number>, kind: &Kind) -> Result<Option<Number>> {
        let Some(number) = number else { return Ok(None) };
        Ok(self.rebuild.is_available(number, kind)?.then_some(number))
    }

    fn status(&self, spot: &Spot) -> Result<Status> {
        self.options.proceed()?;
        if spot.path().len() > PATH_BYTES_MAX {
            return Err(refusal(spot.path(), TOO_LONG));
        }
        self.fs.status(spot)?.ok_or_else(|| unsettled(spot))
    }

    fn update(&mut self, number: Number, spot: &Spot, status: &Status) -> Result<()> {
        self.rebuild.editor.set_meta(number, &status.meta(self.fs.xattrs(spot)?))?;
        match status.kind {
            Type::File => self.update_file(number, spot, status),
            Type::Folder => {
                self.folders.push(&number)?;
                self.inodes.record_inode(number, status.inode)
            }
            _ => Ok(()),
        }
    }

    fn update_file(&mut self, number: Number, spot: &Spot, status: &Status) -> Result<()> {
        let Scan { hot, full, .. } = self.options;
        let has_size = self.rebuild.editor.node(number)?.is_some_and(|it| it.size == status.size);
        if !full && has_size && self.inodes.is_unchanged(number, status)? {
            let rest = &hot[hot.partition_point(|it| it.0 < number)..];
            let mut ranges = rest.iter().take_while(|it| it.0 == number);
            return ranges.try_for_each(|(_, range)| self.read(number, spot, status, range));
        }
        self.rebuild.editor.resize(number, status.size)?;
        self.read(number, spot, status, &(0..status.size))?;
        // A second write within one tick of the file system's clock would leave the same times.
        match status.ctime_ns < self.started_ns {
            true => self.inodes.record(number, status),
            false => self.inodes.record_inode(number, status.inode),
        }
    }

    /// Hashes the chunks that hold these bytes.
    fn read(
        &mut self,
        number: Number,
        spot: &Spot,
        was: &Status,
        range: &Range<u64>,
    ) -> Result<()> {
        let indexes = range.start / CHUNK..range.end.min(was.size).div_ceil(CHUNK);
        if indexes.is_empty() {
            return Ok(());
        }
        let (file, mut left) = (self.fs.open(spot)?, indexes.clone());
        let mut buffer = [0; CHUNK as usize];
        let mut next = || {
            while let Some(offset) = file.next_data(left.start * CHUNK)? {
                self.options.proceed()?;
                left.start = left.start.max(offset / CHUNK);
                let Some(index) = left.next() else { break };
                let bytes = &mut buffer[..(was.size - index * CHUNK).min(CHUNK) as usize];
                if file.read_at(index * CHUNK, bytes)? < bytes.len() {
                    return Err(unsettled(spot));
                }
                self.read_bytes += bytes.len() as u64;
                if let Some(id) = chunk_id(bytes) {
                    return Ok(Some((index, id)));
                }
            }
            Ok(None)
        };
        self.rebuild.editor.set_chunks(number, indexes, iter::from_fn(|| next().transpose()))?;
        // The change time may differ: opening a file without the right to read it changes its mode for a moment.
        let content = |it: &Status| (it.inode, it.size, it.mtime_ns);
        if content(&self.status(spot)?) == content(was) { Ok(()) } else { Err(unsettled(spot)) }
    }
}

fn unsettled(spot: &Spot) -> Error {
    io::Error::other(format!("{spot} changed during a scan; stop the program that writes it"))
        .into()
}

/// The most names in memory: 4 MB as a rule, and 19 MB with the longest names.
const BATCH_NAMES: usize = if cfg!(test) { 3 } else { 1 << 16 };
