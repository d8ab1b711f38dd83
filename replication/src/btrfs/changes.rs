//! What differs between two snapshots, found by the kernel without reading files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufReader};
use std::ops::{Bound, Range};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::thread;

use super::stream::{Step, steps};
use super::{BtrfsError, ioctl, name, subvolume};
use crate::path::RelPath;

/// The bytes of a file of any size.
const WHOLE: Range<u64> = 0..u64::MAX;

/// How a snapshot differs from an older one of the same subvolume.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Changes {
    /// Entries of the new snapshot that were created, moved or changed, and their names in the old one; `None` if
    /// they are new. A folder that moved stands for everything in it, at the old place and at the new one. Changes
    /// of a file with several names are listed under at least one of them.
    pub entries: BTreeMap<RelPath, Option<RelPath>>,
    /// Names of the old snapshot that do not exist in the new one. A folder stands for everything in it.
    pub gone: BTreeSet<RelPath>,
    /// The bytes of files that may differ, by inode number: ascending, without overlap, and perhaps beyond the
    /// end of the file. A file has the same number in both snapshots, under all its names. The whole of a new file
    /// is listed. A file whose size has changed has changed from the smaller size on.
    pub written: BTreeMap<u64, Vec<Range<u64>>>,
}

impl Changes {
    /// Whether the snapshots are the same.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.gone.is_empty()
    }
}

/// How the snapshot `new` differs from `old`, an older snapshot of the same subvolume, or of one that was copied
/// from it. Takes as long as there are changes, whatever the size of the snapshots.
///
/// # Errors
/// They are not read-only snapshots on the same btrfs.
pub fn changes(old: &Path, new: &Path) -> Result<Changes, BtrfsError> {
    let old_id = subvolume::info(old)?.id;
    let snapshot = File::open(new).map_err(name("open", new))?;
    let (reader, writer) = io::pipe().map_err(name("compare", new))?;
    let mut found = Replay::default();
    thread::scope(|scope| {
        // The kernel waits when the pipe is full, and closing the writer ends the stream.
        let sent = scope.spawn(move || ioctl::send_changes(&snapshot, old_id, writer));
        let mut reader = BufReader::with_capacity(64 << 10, reader);
        let read = steps(&mut reader, |step| found.take(step));
        // After an error, the kernel must not wait for a reader.
        _ = io::copy(&mut reader, &mut io::sink());
        let sent = sent.join().unwrap_or_else(|_| Err(io::ErrorKind::Other.into()));
        sent.map_err(name("compare with the snapshot before", new))?;
        read
    })?;
    found.finish(old, new)
}

/// Paths as they are in the middle of a stream. While folders change places, the kernel gives some of them other
/// names for a moment.
#[derive(Default)]
struct Replay {
    /// What was touched, by the present name.
    entries: BTreeMap<Vec<u8>, Touched>,
    /// Old names that were removed.
    removed: BTreeSet<Vec<u8>>,
}

#[derive(Clone, Default)]
struct Touched {
    /// The name in the old snapshot.
    was: Option<Vec<u8>>,
    written: Vec<Range<u64>>,
}

impl Replay {
    fn take(&mut self, step: Step) {
        match step {
            Step::Create { path } => {
                let written = vec![WHOLE];
                self.entries.insert(path, Touched { written, ..Touched::default() });
            }
            // The kernel also moves files this way: a new name, then the old one is removed.
            Step::Link { path, of } => {
                let was = self.touch(of).was.clone();
                self.entries.insert(path, Touched { was, ..Touched::default() });
            }
            Step::Rename { from, to } => self.rename(from, to),
            Step::Remove { path } => {
                let was = self.touch(path.clone()).was.take();
                self.entries.remove(&path);
                self.removed.extend(was);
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
        let was = if self.entries.contains_key(&path) { None } else { self.old_name(&path) };
        self.entries.entry(path).or_insert(Touched { was, ..Touched::default() })
    }

    /// The old name of an entry that was not touched itself. The nearest touched folder above it knows.
    fn old_name(&self, path: &[u8]) -> Option<Vec<u8>> {
        let slashes = path.iter().enumerate().rev().filter(|(_, byte)| **byte == b'/');
        for (at, _) in slashes {
            if let Some(folder) = self.entries.get(&path[..at]) {
                return folder.was.as_ref().map(|was| [was, &path[at..]].concat());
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
            let was = touched.was.map(checked).transpose()?;
            let status_of =
                |place: &Path| fs::symlink_metadata(place).map_err(name("look at", place));
            let after = status_of(&path.under(new))?;
            if after.is_file() {
                // The kernel does not always say that a file has got another size.
                if let Some(was) = &was {
                    let (before, after) = (status_of(&was.under(old))?.len(), after.len());
                    touched.written.extend((before != after).then(|| before.min(after)..u64::MAX));
                }
                if !touched.written.is_empty() {
                    changes.written.entry(after.ino()).or_default().extend(touched.written);
                }
            }
            changes.gone.extend(was.clone().filter(|was| *was != path));
            changes.entries.insert(path, was);
        }
        // Another entry may have the name now, also one that came along in a moved folder.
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
