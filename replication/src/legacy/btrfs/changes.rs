//! What differs between two snapshots, found by the kernel without reading files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufReader};
use std::ops::{Bound, Range};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::thread;

use super::stream::{Step, steps};
use super::{BtrfsError, io_err, ioctl, subvolume};
use crate::path::RelPath;

/// The byte range that covers a file of any size.
const ENTIRE_FILE: Range<u64> = 0..u64::MAX;

/// How a snapshot differs from an older one of the same subvolume.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Changes {
    /// The entries of the new snapshot that were created, moved or changed, each with its old name; `None` for a new
    /// entry. A moved folder implies the move of its content. A change of a file with hard links is listed under at
    /// least one name.
    pub entries: BTreeMap<RelPath, Option<RelPath>>,
    /// The removed names. A removed folder implies the removal of its content.
    pub gone: BTreeSet<RelPath>,
    /// The byte ranges that may differ, by inode number: ascending, without overlap, and perhaps beyond the end of the
    /// file. A file has the same inode number in both snapshots. A new file is listed completely. A resized file is
    /// listed from the smaller size on.
    pub written: BTreeMap<u64, Vec<Range<u64>>>,
}

impl Changes {
    /// Whether the snapshots are the same.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.gone.is_empty()
    }
}

/// How the snapshot `new` differs from `old`. Both are snapshots of the same subvolume, or of a subvolume and its copy.
/// The time depends on the number of changes, not on the size of the snapshots.
///
/// # Errors
/// `old` and `new` are not read-only snapshots on the same btrfs.
pub fn changes(old: &Path, new: &Path) -> Result<Changes, BtrfsError> {
    let old_id = subvolume::info(old)?.id;
    let snapshot = File::open(new).map_err(io_err("open", new))?;
    let (reader, writer) = io::pipe().map_err(io_err("compare", new))?;
    let mut replay = Replay::default();
    thread::scope(|scope| {
        // The kernel waits when the pipe is full, and closing the writer ends the stream.
        let sent = scope.spawn(move || ioctl::send_changes(&snapshot, old_id, writer));
        let mut reader = BufReader::with_capacity(64 << 10, reader);
        let read = steps(&mut reader, |step| replay.take(step));
        // Drain the pipe, so that the kernel does not block after a parse error.
        _ = io::copy(&mut reader, &mut io::sink());
        let sent = sent.join().unwrap_or_else(|_| Err(io::ErrorKind::Other.into()));
        sent.map_err(io_err("compare with the snapshot before", new))?;
        read
    })?;
    replay.finish(old, new)
}

/// Tracks the paths while the stream is replayed. The kernel gives some folders temporary names while it reorders
/// folders.
#[derive(Default)]
struct Replay {
    /// The changed entries, by their current names.
    entries: BTreeMap<Vec<u8>, Touched>,
    /// Old names that were removed.
    removed: BTreeSet<Vec<u8>>,
}

#[derive(Clone, Default)]
struct Touched {
    /// The name in the old snapshot.
    old_path: Option<Vec<u8>>,
    written: Vec<Range<u64>>,
}

impl Replay {
    fn take(&mut self, step: Step) {
        match step {
            Step::Create { path } => {
                let written = vec![ENTIRE_FILE];
                self.entries.insert(path, Touched { written, ..Touched::default() });
            }
            // The kernel also moves files this way: a new name, then the old one is removed.
            Step::Link { path, of } => {
                let old_path = self.touch(of).old_path.clone();
                self.entries.insert(path, Touched { old_path, ..Touched::default() });
            }
            Step::Rename { from, to } => self.rename(from, to),
            Step::Remove { path } => {
                let old_path = self.touch(path.clone()).old_path.take();
                self.entries.remove(&path);
                self.removed.extend(old_path);
            }
            // The root always exists.
            Step::Touch { path } if path.is_empty() => {}
            Step::Touch { path } => {
                self.touch(path);
            }
            Step::Write { path, at, bytes } => {
                self.touch(path).written.push(at..at.saturating_add(bytes));
            }
        }
    }

    fn touch(&mut self, path: Vec<u8>) -> &mut Touched {
        let old_path = if self.entries.contains_key(&path) { None } else { self.old_name(&path) };
        self.entries.entry(path).or_insert(Touched { old_path, ..Touched::default() })
    }

    /// The old name of an unchanged entry, derived from its nearest changed ancestor.
    fn old_name(&self, path: &[u8]) -> Option<Vec<u8>> {
        let slashes = path.iter().enumerate().rev().filter(|(_, byte)| **byte == b'/');
        for (at, _) in slashes {
            if let Some(folder) = self.entries.get(&path[..at]) {
                return folder.old_path.as_ref().map(|old_path| [old_path, &path[at..]].concat());
            }
        }
        Some(path.to_vec())
    }

    fn rename(&mut self, from: Vec<u8>, to: Vec<u8>) {
        self.touch(from.clone());
        let first = [from.as_slice(), b"/"].concat();
        let after = [from.as_slice(), b"0"].concat();
        let inside = (Bound::Included(first), Bound::Excluded(after));
        let mut moved: Vec<_> = self.entries.range(inside).map(|(path, _)| path.clone()).collect();
        moved.push(from.clone());
        for path in moved {
            if let Some(touched) = self.entries.remove(&path) {
                self.entries.insert([&to, &path[from.len()..]].concat(), touched);
            }
        }
    }

    fn finish(self, old: &Path, new: &Path) -> Result<Changes, BtrfsError> {
        let checked = |path| {
            RelPath::new(path).map_err(|_| BtrfsError::Stream("a path leads out of the snapshot"))
        };
        let mut changes = Changes::default();
        for path in self.removed {
            changes.gone.insert(checked(path)?);
        }
        for (path, mut touched) in self.entries {
            let path = checked(path)?;
            let old_path = touched.old_path.map(checked).transpose()?;
            let status_of =
                |file: &Path| fs::symlink_metadata(file).map_err(io_err("look at", file));
            let after = status_of(&path.under(new))?;
            if after.is_file() {
                // The kernel does not always report a change of size.
                if let Some(old_path) = &old_path {
                    let (before, after) = (status_of(&old_path.under(old))?.len(), after.len());
                    touched.written.extend((before != after).then(|| before.min(after)..u64::MAX));
                }
                if !touched.written.is_empty() {
                    changes.written.entry(after.ino()).or_default().extend(touched.written);
                }
            }
            changes.gone.extend(old_path.clone().filter(|old_path| *old_path != path));
            changes.entries.insert(path, old_path);
        }
        // Another entry may have the name now, for example an entry of a moved folder.
        changes.gone.retain(|path| fs::symlink_metadata(path.under(new)).is_err());
        changes.written.values_mut().for_each(join);
        Ok(changes)
    }
}

/// Sorts ranges, and joins those that touch.
fn join(ranges: &mut Vec<Range<u64>>) {
    ranges.sort_by_key(|range| range.start);
    ranges.dedup_by(|next, kept| {
        let joined = next.start <= kept.end;
        if joined {
            kept.end = kept.end.max(next.end);
        }
        joined
    });
}
