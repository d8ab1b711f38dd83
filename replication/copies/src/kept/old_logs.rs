//! The files of the write log that a board keeps as history.
//!
//! A segment gets a second name in the folder `history` while it is written. So nothing is copied, and the rest of the
//! agent removes segments as if there were no history.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::Path;

use hedgerow_replication::CkptId;
use hedgerow_replication::log::times::{Outline, outline};
use hedgerow_replication::log::{self, LogError};
use rustix::fs::{XattrFlags, getxattr, setxattr};

use super::chains::Segment;
use crate::layout::LogFolder;

/// The extended attribute with the outline of a segment. Without it, each start of the agent would read all of the log.
const OUTLINE: &str = "user.hedgerow.outline";
const OUTLINE_BYTES_MAX: usize = 256;

/// The length and the modification time of a file.
type Version = (u64, i64, i64);

/// The kept segments of one store.
#[derive(Debug)]
pub(crate) struct OldLogs {
    folder: LogFolder,
    outlines: BTreeMap<CkptId, (Version, Outline)>,
}

impl LogFolder {
    /// The length of the received and the kept segments before the state `id`.
    pub(crate) fn received_bytes_before(&self, id: CkptId) -> u64 {
        let all = [self.inbox(), self.history()].map(|it| log::segments(&it).unwrap_or_default());
        BTreeMap::from_iter(all.concat()).range(..id).map(|(_, bytes)| bytes).sum()
    }

    /// Adds the present segments to the history, if the service wants one. After an error, the history has a gap.
    pub(crate) fn link_to_history(&self) {
        let history = self.history();
        for folder in [self.inbox(), self.recording()] {
            for (id, _) in log::segments(&folder).unwrap_or_default() {
                let _ = link(&folder.join(id.to_string()), &history.join(id.to_string()));
            }
        }
    }
}

/// An inbox creates a segment again if it was removed or is empty.
fn link(from: &Path, to: &Path) -> io::Result<()> {
    match fs::metadata(to) {
        Ok(linked) if linked.ino() == fs::metadata(from)?.ino() => return Ok(()),
        Ok(_) => fs::remove_file(to)?,
        Err(_) => {}
    }
    fs::hard_link(from, to)
}

impl OldLogs {
    pub(crate) fn new(folder: LogFolder) -> Self {
        Self { folder, outlines: BTreeMap::new() }
    }

    /// Segments are kept from now on.
    pub(crate) fn turn_on(&mut self) -> io::Result<()> {
        match DirBuilder::new().mode(0o700).create(self.folder.history()) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
            // The outlines are those of a store that was removed.
            created => created.map(|()| self.outlines.clear()),
        }
    }

    /// Removes all segments, and keeps no further ones.
    pub(crate) fn turn_off(&mut self) -> io::Result<()> {
        self.outlines.clear();
        match fs::remove_dir_all(self.folder.history()) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    /// All segments, oldest first. `newest` is the newest state of the store.
    pub(crate) fn list(&mut self, newest: CkptId) -> io::Result<Vec<Segment>> {
        self.folder.link_to_history();
        let history = self.folder.history();
        let ids = Vec::from_iter(log::segments(&history)?.into_iter().map(|(id, _)| id));
        self.outlines.retain(|id, _| ids.binary_search(id).is_ok());

        let mut all = Vec::new();
        for &id in &ids {
            // A file server may evict it at any time.
            let Ok(file) = fs::metadata(history.join(id.to_string())) else { continue };
            let is_open = id >= newest && ids.last() == Some(&id);
            let read = match is_open {
                true => outline_of_open(&history, id, &file),
                false => self.outline_of_closed(&history, id, &file),
            };
            let (outline, disk_bytes) = (read.unwrap_or_default(), file.blocks() * 512);
            // Without a time, its records are from an earlier release.
            let is_open = is_open && (file.len() == 0 || outline.times.is_some());
            all.push(Segment { id, outline, disk_bytes, is_open });
        }
        Ok(all)
    }

    /// Whether a segment of the last list was evicted.
    pub(crate) fn has_lost_any(&self) -> bool {
        self.outlines.keys().any(|id| !self.folder.history().join(id.to_string()).exists())
    }

    pub(crate) fn remove(&mut self, id: CkptId) {
        self.outlines.remove(&id);
        // The next state tries again.
        let _ = fs::remove_file(self.folder.history().join(id.to_string()));
    }

    fn outline_of_closed(
        &mut self,
        history: &Path,
        id: CkptId,
        file: &Metadata,
    ) -> Result<Outline, LogError> {
        let (path, version) =
            (history.join(id.to_string()), (file.len(), file.mtime(), file.mtime_nsec()));
        let stored = || {
            let mut json = [0; OUTLINE_BYTES_MAX];
            let length = getxattr(&path, OUTLINE, &mut json).ok()?;
            serde_json::from_slice(&json[..length]).ok()
        };

        let known = self.outlines.get(&id).copied().or_else(stored);
        let outline = match known.filter(|(of, _)| *of == version) {
            Some((_, outline)) => outline,
            None => {
                let outline = outline(history, id, |_| true)?;
                let json = serde_json::to_vec(&(version, outline)).unwrap_or_default();
                // It only saves time.
                let _ = setxattr(&path, OUTLINE, &json, XattrFlags::empty());
                outline
            }
        };
        self.outlines.insert(id, (version, outline));
        Ok(outline)
    }
}

/// Reads only the first time of a segment that still grows.
fn outline_of_open(history: &Path, id: CkptId, file: &Metadata) -> Result<Outline, LogError> {
    let start = outline(history, id, |_| false)?;
    let times = start.refused.map(|first| (first, first.max(file.mtime().try_into().unwrap_or(0))));
    Ok(Outline { times, ..start })
}
