//! Writes the records of one session into the inbox on the disk, and says how far they are durable.

use std::time::{Duration, Instant};
use std::{fs, io};

use hedgerow_replication::CkptId;
use hedgerow_replication::log::{self, Inbox, LogError, Position};
use hedgerow_sys::files::sync_folder;
use rustix::fs::{Access, access};

use crate::damage::confirmed::Confirmed;
use crate::disk::lacks_space;
use crate::layout::LogFolder;
use crate::storage::give_way::reclaim_space_for_log;

/// Longer segments are deleted as soon as the next state is here.
const SPARE_BYTES_MAX: u64 = 128 << 20;
/// Records that no fsync needs are synced after this time, just before the kernel would write them anyway.
const SYNC_DELAY: Duration = Duration::from_millis(if cfg!(test) { 1_500 } else { 25_000 });
/// They are also synced at this length, because the active keeps them in memory until then.
const DELAYED_BYTES_MAX: u64 = 1 << 20;
/// The board checks the space for a failover again when the log has taken one part in so many of the free space. A replay of
/// database pages needs up to nine times their size.
const CHECKED_PART: u64 = 16;
/// The log is compared with the free space after each such step.
const GROWTH_STEP_BYTES: u64 = 1 << 20;

/// Why a session has ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum InboxError {
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("{0}; the records are sent again without a delta")]
    Delta(hedgerow_volume::Error),
    #[error("records came before the first receipt")]
    TooEarly,
    #[error("another program has removed it; it is copied again")]
    Removed,
}

/// The open inbox of a session.
pub(super) struct Appender {
    folder: LogFolder,
    inbox: Inbox,
    confirmed: Confirmed,
    /// The newest state on this board.
    held: CkptId,
    /// A takeover finds the records before this position, also after a power cut.
    synced: Position,
    /// When the later records must be synced.
    sync_at: Option<Instant>,
    /// The open segment when the history has last got the segments, and whether it had a file then.
    linked: Option<(CkptId, bool)>,
    /// The bytes that were appended since the last request to check the space.
    unchecked_bytes: u64,
}

impl Appender {
    /// The folder of the store exists, since it holds the state `held`.
    pub(super) fn open(folder: &LogFolder, held: CkptId) -> Result<Self, InboxError> {
        for path in [folder.path(), &folder.inbox()] {
            match fs::create_dir(path) {
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                    return Err(error.into());
                }
                _ => sync_folder(path)?,
            }
        }

        // On a full disk, space must be freed before anything is written.
        let older = log::segments(&folder.inbox())?.into_iter().rev().find(|(id, _)| *id < held);
        if let Some((before, _)) = older {
            log::remove_before(&folder.inbox(), before)?;
        }

        let mut inbox = Inbox::open(&folder.inbox(), held)?;
        let (synced, confirmed) = (inbox.sync_without_zeros()?, Confirmed::open(folder));
        Ok(Self {
            folder: folder.clone(),
            inbox,
            confirmed,
            held,
            synced,
            sync_at: None,
            linked: None,
            unchecked_bytes: 0,
        })
    }

    /// `held` is the newest state now. The log of the one before stays unless it is long, in case `held` cannot be read.
    pub(super) fn on_state(&mut self, held: CkptId, compresses: bool) {
        self.inbox.set_compression(compresses);
        self.inbox.skip_to(held);

        let before = std::mem::replace(&mut self.held, held);
        if before != held {
            let [all, newest] =
                [before, held].map(|id| log::record_bytes(&self.folder.inbox(), id));
            let is_long = all.saturating_sub(newest) > SPARE_BYTES_MAX;
            self.inbox.remove_before(if is_long { held } else { before });
        }
    }

    /// Returns whether the log has grown so much that the space for a failover needs a new check.
    pub(super) fn append(&mut self, at: Position, records: &[u8]) -> Result<bool, InboxError> {
        reclaim_space_for_log(self.folder.path(), records.len() as u64);
        self.inbox.append(at, records)?;

        let end = self.inbox.end();
        if self.linked.replace((end.state, end.offset > 0)) != self.linked {
            self.folder.link_to_history();
        }

        let (before, bytes) = (self.unchecked_bytes, self.unchecked_bytes + records.len() as u64);
        let ends_step = before / GROWTH_STEP_BYTES < bytes / GROWTH_STEP_BYTES;
        let needs_check = ends_step && lacks_space(self.folder.path(), bytes * CHECKED_PART);
        self.unchecked_bytes = if needs_check { 0 } else { bytes };
        Ok(needs_check)
    }

    /// Syncs the records if an fsync needs them, or if their sync is due. Returns how far the log is synced, and how far it
    /// is written.
    pub(super) fn commit(&mut self, must_sync: bool) -> Result<(Position, Position), InboxError> {
        let written = self.inbox.end();
        let is_due = self.sync_at.is_some_and(|at| Instant::now() >= at);
        if must_sync {
            self.synced = self.inbox.sync()?;
        } else if is_due || !is_near(self.synced, written) {
            self.synced = self.inbox.sync_without_zeros()?;
        }
        let first_sync_at = || self.sync_at.unwrap_or_else(|| Instant::now() + SYNC_DELAY);
        self.sync_at = (self.synced < written).then(first_sync_at);

        self.check_exists()?;
        Ok((self.synced, written))
    }

    /// Call it after the receipt has left, so that no fsync waits for it.
    pub(super) fn record_receipt(&mut self) {
        self.confirmed.raise_to(self.synced);
    }

    pub(super) fn sync_at(&self) -> Option<Instant> {
        self.sync_at
    }

    /// A takeover may follow, and must find the same log if a power cut makes it start again.
    pub(super) fn close(mut self) -> Result<(), InboxError> {
        Ok(self.inbox.sync_without_zeros().map(drop)?)
    }

    /// Writes to a removed file still succeed, but a takeover would not find them.
    pub(super) fn check_exists(&self) -> Result<(), InboxError> {
        let end = self.inbox.end();
        match access(self.folder.inbox().join(end.state.to_string()), Access::EXISTS) {
            Err(rustix::io::Errno::NOENT) if end.offset > 0 => Err(InboxError::Removed),
            _ => Ok(()),
        }
    }
}

/// Whether so few records lie between two positions that their sync may wait.
fn is_near(synced: Position, written: Position) -> bool {
    synced.state == written.state && written.offset - synced.offset < DELAYED_BYTES_MAX
}
