//! Remembers across a power cut that the last change of a file was the service's.
//!
//! The hot extents of the guard say where the service has written, but not whether somebody has edited the file too. The
//! *mark* of a file is an empty file `written/INODE`, whose modification time is a recent change time of that file. An
//! edit moves the change time away from it.
//!
//! No mark is synced. A journal stores it in order with the times of the file, and a missing or old mark only makes the
//! next scan read the whole file.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

pub(super) struct Marks {
    folder: PathBuf,
    /// By inode, the change time at which the mark was last set or removed.
    times: BTreeMap<u64, i64>,
}

impl Marks {
    pub(super) fn load(guard: &Path) -> Self {
        let folder = guard.join(FOLDER);
        let entries = fs::read_dir(&folder).into_iter().flatten().map_while(Result::ok);
        let times = entries.filter_map(|entry| {
            let (inode, status) =
                (entry.file_name().to_str()?.parse().ok()?, entry.metadata().ok()?);
            let time_ns =
                status.mtime().checked_mul(1_000_000_000)?.checked_add(status.mtime_nsec())?;
            Some((inode, time_ns))
        });
        Self { times: times.take(MARKS_MAX).collect(), folder }
    }

    /// Each inode with the time of its mark. Call it before any change.
    pub(super) fn all(&self) -> impl ExactSizeIterator<Item = (u64, i64)> {
        self.times.iter().map(|(inode, time_ns)| (*inode, *time_ns))
    }

    /// Whether a file with this change time needs [`Marks::update`].
    pub(super) fn is_due(&self, inode: u64, ctime_ns: i64) -> bool {
        self.times.get(&inode).is_none_or(|time_ns| !covers(*time_ns, ctime_ns))
    }

    /// Sets the mark if only the service has changed the file, and otherwise removes it.
    pub(super) fn update(&mut self, inode: u64, ctime_ns: i64, is_explained: bool) {
        if self.times.len() >= MARKS_MAX && !self.times.contains_key(&inode) {
            let oldest = self.times.iter().min_by_key(|(_, time_ns)| **time_ns);
            if let Some((&oldest, _)) = oldest {
                self.remove(oldest);
            }
        }

        if !is_explained || self.set(inode, ctime_ns).is_err() {
            self.remove(inode);
        }
        self.times.insert(inode, ctime_ns);
    }

    pub(super) fn remove(&mut self, inode: u64) {
        if self.times.remove(&inode).is_some() {
            // A mark that stays is outdated after the next interval.
            let _ = fs::remove_file(self.folder.join(inode.to_string()));
        }
    }

    pub(super) fn clear(&mut self) {
        self.times.clear();
        // A mark that stays is as true as before.
        let _ = fs::remove_dir_all(&self.folder);
    }

    fn set(&self, inode: u64, ctime_ns: i64) -> io::Result<()> {
        let path = self.folder.join(inode.to_string());
        let open = || File::options().append(true).create(true).open(&path);
        let mark = open().or_else(|_| fs::create_dir(&self.folder).and_then(|()| open()))?;
        let since_epoch = u64::try_from(ctime_ns).map_err(io::Error::other)?;
        mark.set_modified(UNIX_EPOCH + Duration::from_nanos(since_epoch))
    }
}

/// Whether a mark with the time `mark_ns` vouches for a file with this change time.
pub(super) fn covers(mark_ns: i64, ctime_ns: i64) -> bool {
    (0..INTERVAL_NS).contains(&ctime_ns.saturating_sub(mark_ns))
}

const FOLDER: &str = "written";
/// The mark of a busy file is renewed this often. An edit within that time after a write can pass for damage.
pub(super) const INTERVAL_NS: i64 = 200_000_000;
/// The files that were changed last keep their marks.
const MARKS_MAX: usize = 1024;
