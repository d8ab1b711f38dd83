//! Stores the log of this board's own service as history, while no other board receives it.
//!
//! It does that as a standby would: compressed, and with few syncs. Unless a target is expected back, the file server keeps the
//! records in memory, so they reach the disk only once.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use hedgerow_replication::log::{self, Inbox, Position};
use hedgerow_replication::vfs::OsVfs;
use hedgerow_sys::files::sync_folder;

use crate::disk::is_nearly_full;
use crate::locked;
use crate::site::Site;

/// So many bytes of records are read at a time.
const BATCH_BYTES: usize = 256 << 10;

/// The feed of an instance and its store share it.
#[derive(Debug, Default)]
pub(crate) struct Recorder {
    is_on: AtomicBool,
    inbox: Mutex<Option<Inbox>>,
}

/// What the history has of the present segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Recorded {
    All,
    /// Some of its records are freed, so the history continues only with a new state.
    Gap,
    /// The service wants no history, another board has it, or the disk cannot take it.
    Off,
}

impl Recorder {
    pub(crate) fn set_on(&self, is_on: bool) {
        self.is_on.store(is_on, Ordering::Relaxed);
    }

    /// Frees the memory of the compressor.
    pub(crate) fn close(&self) {
        *locked(&self.inbox) = None;
    }
}

impl Site {
    /// Makes the log durable in the history up to `end`, which the file server must have flushed. Blocks.
    pub(crate) fn record_log(&self, end: Position) -> Recorded {
        let (folder, mut inbox) = (self.log_folder(), locked(&self.recorder.inbox));
        let segment = fs::metadata(folder.segments().join(end.state.to_string())).ok();
        let segment = segment.filter(|_| end.state.epoch != 0 && folder.history().exists());
        let is_wanted = self.recorder.is_on.load(Ordering::Relaxed)
            && segment.is_some()
            && !is_nearly_full(self.folder());

        // The history may have been turned off and on again.
        let open = inbox.take().filter(|_| folder.recording().exists());
        let appended = is_wanted.then(|| self.append_up_to(end, open));
        *inbox = appended.transpose().unwrap_or_else(|error| {
            tracing::debug!(instance = %self.instance, %error, "its history has a gap");
            None
        });

        folder.link_to_history();
        match &mut *inbox {
            Some(inbox) => inbox.remove_before(end.state),
            // After an error, the next call removes them.
            None => drop(log::remove_before(&folder.recording(), end.state)),
        }

        // No inbox has a file before the first change, but the history of an idle service begins with its state.
        let create_empty = || {
            let path = folder.history().join(end.state.to_string());
            File::options().append(true).create(true).open(path)
        };
        match &*inbox {
            _ if segment.is_some_and(|it| it.len() == 0) && create_empty().is_ok() => Recorded::All,
            Some(inbox) if inbox.end() >= end => Recorded::All,
            Some(_) => Recorded::Gap,
            None => Recorded::Off,
        }
    }

    /// Records what the last run has left in its log. Call this before the next file server removes that log. Blocks.
    ///
    /// The feed does that when a file server ends. But a new epoch gets a new feed, which may never meet the old server.
    pub(crate) fn finish_recording(&self) {
        if locked(&self.recorder.inbox).is_none() {
            return;
        }

        let last = log::segments(&self.log_folder().segments()).unwrap_or_default().pop();
        if let Some((state, offset)) = last {
            self.record_log(Position { state, offset });
        }
        self.recorder.close();
    }

    /// An earlier agent may have begun a segment. Otherwise the inbox begins at `end`.
    fn open_recording(&self, end: Position) -> io::Result<Inbox> {
        let folder = self.log_folder().recording();
        match fs::create_dir(&folder) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
            _ => sync_folder(&folder)?,
        }

        let begun = log::segments(&folder)?.pop().map(|(id, _)| id);
        let first = begun.filter(|id| *id <= end.state).unwrap_or(end.state);
        Inbox::open_on(Arc::new(OsVfs::at(folder)), first).map_err(io::Error::other)
    }

    fn append_up_to(&self, end: Position, open: Option<Inbox>) -> io::Result<Inbox> {
        let segments = self.log_folder().segments();
        let mut inbox = open.map_or_else(|| self.open_recording(end), Ok)?;
        inbox.set_compression(self.may_compress());

        while inbox.end() < end {
            let from = inbox.end();
            match log::read(&segments, from, end, BATCH_BYTES).map_err(io::Error::other)? {
                Some((records, _)) => inbox.append(from, &records).map_err(io::Error::other)?,
                None if from.state == end.state => break,
                None => {
                    let mut ids = log::segments(&segments)?.into_iter().map(|(id, _)| id);
                    let next = ids.find(|id| *id > from.state).unwrap_or(end.state);
                    // This sync also reports a failure of the previous skip.
                    inbox.sync_without_zeros().map_err(io::Error::other)?;
                    inbox.skip_to(next.min(end.state));
                }
            }
        }

        // With zeros ahead, most of these frequent syncs need no commit of the file system's journal.
        inbox.sync().map_err(io::Error::other)?;
        Ok(inbox)
    }
}
