//! Finds the state of a folder. It sees what a capture sees.
//!
//! A file or folder keeps its number by its inode, and else by its name. Names decide last: after `mv log log.1` and a
//! new `log`, the number follows the bytes. New entries get their numbers in an order that the file system's own order
//! of names does not affect.
//!
//! Without a log, a scan looks at all names, and reads a file unless [`Inodes`] has its size and times. After a power
//! cut, new content can have old times, so the caller names the ranges that were being overwritten.
//!
//! With a log, a scan looks only at what is [`Touched`]. During an *open* scan the service keeps writing, so the scan
//! may also see any later change. The next scan gets those later changes, and looks at the affected parts again:
//!
//! - Content belongs to the inode. A chunk is valid unless a change touches it. A creation touches the whole file, so
//!   an inode number that is used again keeps no content.
//! - A name, or its absence, is valid unless a change replaces it or one of its ancestors.
//! - An entry that an open scan does not find may just have moved. So only a closed scan removes entries.

mod content;
mod inodes;
mod pending;
#[cfg(test)]
mod tests;
mod walk;

use std::io;
use std::ops::Range;

use hedgerow_replication::ChunkId;
use hedgerow_replication::log::Touched;

pub use self::inodes::Inodes;
use crate::Result;
use crate::fs::{Fs, NOTED_MAX, Spot, Status};
use crate::state::{Link, Number, Numbers, Queue, ROOT, Rebuild, View, diff_from};
use crate::tree::{Root, Trees};
use crate::volume::Slot;

/// The options of a scan.
#[derive(Clone, Copy)]
#[non_exhaustive]
pub struct Scan<'a> {
    /// Ranges of bytes to read whatever the times say, in any order.
    pub hot: &'a [(Number, Range<u64>)],
    /// Reads all files.
    pub full: bool,
    /// The changes from a log position that was taken before the previous scan, to one that was taken before this scan.
    pub touched: Option<&'a Touched>,
    /// Asked for a file with new times that no log covers, as [`next_change`](crate::volume::Verifier::next_change).
    pub next_change: NextChange<'a>,
    /// Asked for a file with new times that would be read in part, as [`is_edited`](crate::volume::Verifier::is_edited).
    pub is_edited: &'a dyn Fn(&Status) -> bool,
    /// The folder may change meanwhile. The result is then a *draft*: it may have entries without a path, and is good
    /// only as the input of the next scan.
    pub is_open: bool,
    /// Whether a new inode may take the number that its name had. It never does in an open scan, or with a log.
    pub by_name: bool,
    /// Gets each chunk that is read and is not a hole.
    pub on_chunk: OnChunk<'a>,
    /// Asked for each entry and chunk. `true` ends the scan with [`io::ErrorKind::Interrupted`].
    pub cancelled: &'a dyn Fn() -> bool,
}

/// Takes the inode of a file, and the slot, hash and bytes of one of its chunks. An error ends the scan.
pub type OnChunk<'a> = &'a dyn Fn(u64, Slot, &ChunkId, &[u8]) -> Result<()>;

/// Takes an inode, its change time, and the index of a chunk.
pub type NextChange<'a> = &'a dyn Fn(u64, i64, u64) -> Option<Range<u64>>;

impl Default for Scan<'_> {
    fn default() -> Self {
        Self {
            hot: &[],
            full: false,
            touched: None,
            next_change: &|_, _, _| None,
            is_edited: &|_| false,
            is_open: false,
            by_name: true,
            on_chunk: &|_, _, _, _| Ok(()),
            cancelled: &|| false,
        }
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
    /// The count of sockets, pipes and devices that it met. They are not part of a state.
    pub special: u64,
}

/// Scans the folder. `state` is an earlier state or draft, and `inodes` is its table or the empty tree.
pub fn scan(
    trees: &Trees,
    fs: &dyn Fs,
    state: &Root,
    inodes: &Root,
    options: &Scan<'_>,
) -> Result<Scanned> {
    let mut hot = options.hot.to_vec();
    hot.sort_by_key(|(number, _)| *number);
    let (table, root) = (Inodes::new(trees, inodes), Spot::live(""));
    let status = fs.status(&root)?.ok_or_else(|| unsettled(&root))?;
    let is_known = table.inode(ROOT)? == Some(status.inode);
    let touched = options.touched.filter(|_| is_known && !options.full);
    let by_name = options.by_name && !options.is_open && options.touched.is_none();
    let mut scanner = Scanner {
        fs,
        options: Scan { hot: &hot, touched, by_name, ..*options },
        started_ns: fs.now_ns()?,
        rebuild: Rebuild::new(trees, state)?,
        previous: inodes,
        inodes: table,
        folders: Queue::new(trees),
        listed: Numbers::new(trees),
        deferred: Queue::new(trees),
        linked: Queue::new(trees),
        has_postponed: false,
        read_bytes: 0,
        special: 0,
    };
    scanner.take_pending()?;
    scanner.walk(&status)?;
    scanner.finish_pending()?;
    let Scanner { rebuild, inodes, read_bytes, special, .. } = scanner;
    let state = if options.is_open { rebuild.editor.draft()? } else { rebuild.editor.finish()? };
    Ok(Scanned { state, inodes: inodes.finish()?, read_bytes, special })
}

/// Makes the next [`Fs::sync_noted`] cover what scans have found since the durable state `old`. `inodes` is the table
/// of `new`. The folder may have changed again.
pub fn note_changes(fs: &dyn Fs, old: &Root, new: &Root, inodes: &Root) -> Result<()> {
    let mut number = 0;
    for _ in 0..=NOTED_MAX {
        let Some(next) = diff_from(old, new, number, u64::MAX).next() else { return Ok(()) };
        number = next?.0;
        // A removal is a change of its folder.
        let Some(path) = new.path(number)? else { continue };
        let Some(inode) = Inodes::inode_in(inodes, number)? else { break };
        fs.note(&Spot::live(path), inode);
    }
    fs.note_all();
    Ok(())
}

struct Scanner<'a> {
    fs: &'a dyn Fs,
    options: Scan<'a>,
    started_ns: i64,
    /// An entry is claimed when this scan has brought its rows up to date.
    rebuild: Rebuild,
    /// The table of inodes as the previous scan left it.
    previous: &'a Root,
    inodes: Inodes,
    /// Folders that are not listed yet.
    folders: Queue<Number>,
    /// Folders that are or were in `folders`. All names below them are visited.
    listed: Numbers,
    /// Names with a new inode. Their old inode may still appear in another place.
    deferred: Queue<Link>,
    /// The files with several names that an open scan has seen, each with its link count.
    linked: Queue<(Number, u64)>,
    has_postponed: bool,
    read_bytes: u64,
    special: u64,
}

fn unsettled(spot: &Spot) -> io::Error {
    io::Error::other(format!("{spot} changed during a scan; stop the program that writes it"))
}
