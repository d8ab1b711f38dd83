//! Markers: the empty files in `running/` that show which processes use the repository.
//!
//! A marker is not a lock: it only keeps a prune from deleting. Any process may remove a marker that seems stale, and may be
//! wrong. So a backup checks its marker after its last write, and fails if the marker is gone.

use std::fs::{self, File};
use std::path::PathBuf;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, SystemTime};

use rustix::fs::{FlockOperation, flock};

use crate::folder::{self, NewFile};
use crate::key::{NAME_DIGITS, random_name};
use crate::{Error, Repository, Result};

const RUNNING: &str = "running";
const RENEW_EVERY: Duration = Duration::from_secs(60);
/// A marker is stale if its time differs from the present by more than this.
const DEAD_AFTER: Duration = Duration::from_secs(30 * 60);
const ATTEMPTS_MAX: usize = 3;

/// The marker of this process: `running/RUN.COMPUTER`. Its unfinished files are `running/RUN.RANDOM.tmp`.
#[derive(Debug)]
pub(crate) struct Marker {
    folder: PathBuf,
    run: String,
    computer: String,
    renewer: Option<(mpsc::Sender<()>, JoinHandle<()>)>,
}

impl Marker {
    pub(crate) fn set(repository: &Repository) -> Result<Self> {
        let folder = repository.path().join(RUNNING);
        folder::create(&folder)?;
        let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let computer = repository.key().pack_set_folder(&format!("computer {host}"));
        let mut marker = Self { folder, run: String::new(), computer, renewer: None };
        for _ in 0..ATTEMPTS_MAX {
            marker.run = random_name();
            let path = marker.path();
            let file = File::create_new(&path).map_err(Error::io("create", &path))?;
            // Another process may consider the marker stale before it is locked. A file system may have no locks.
            let locked = flock(&file, FlockOperation::NonBlockingLockExclusive);
            if locked != Err(rustix::io::Errno::WOULDBLOCK) && path.exists() {
                let (stop, stopped) = mpsc::channel();
                let renew = move || {
                    while stopped.recv_timeout(RENEW_EVERY) == Err(RecvTimeoutError::Timeout) {
                        // If the renewal fails, the worst result is that another process cancels this run.
                        let _ = file.set_modified(SystemTime::now());
                    }
                };
                let thread =
                    thread::Builder::new().spawn(renew).map_err(Error::io("renew", &path))?;
                marker.renewer = Some((stop, thread));
                return Ok(marker);
            }
        }
        Err(Error::GivenUp)
    }

    pub(crate) fn new_file(&self) -> Result<NewFile> {
        NewFile::create(self.folder.join(format!("{}.{}.tmp", self.run, random_name())))
    }

    /// Fails if another process has removed this marker.
    pub(crate) fn confirm(&self) -> Result<()> {
        let name = format!("{}.{}", self.run, self.computer);
        folder::names(&self.folder)?.contains(&name).then_some(()).ok_or(Error::GivenUp)
    }

    /// Removes the markers and unfinished files of dead processes. Returns whether no other marker is left.
    pub(crate) fn is_only_user(&self) -> Result<bool> {
        let names = folder::names(&self.folder)?;
        let parts = names.iter().filter_map(|name| Some((name, name.split_once('.')?)));
        let others =
            parts.filter(|(_, (run, _))| folder::is_hex(run, NAME_DIGITS) && *run != self.run);
        let (unfinished, markers): (Vec<_>, Vec<_>) =
            others.partition(|(name, _)| name.ends_with(".tmp"));
        let mut live_runs = Vec::new();
        for (name, (run, computer)) in markers {
            if !self.remove_if_dead(name, computer == self.computer)? {
                live_runs.push(run);
            }
        }
        for (name, _) in unfinished.iter().filter(|(_, (run, _))| !live_runs.contains(run)) {
            folder::remove(&self.folder.join(name))?;
        }
        Ok(live_runs.is_empty())
    }

    /// The file lock shows a dead process at once, without waiting for `DEAD_AFTER`. Other computers need not see the
    /// lock.
    fn remove_if_dead(&self, name: &str, is_of_this_computer: bool) -> Result<bool> {
        let path = self.folder.join(name);
        let file =
            is_of_this_computer.then(|| File::options().write(true).open(&path).ok()).flatten();
        let is_dead =
            match file.as_ref().map(|it| flock(it, FlockOperation::NonBlockingLockExclusive)) {
                Some(Ok(())) => true,
                Some(Err(rustix::io::Errno::WOULDBLOCK)) => false,
                _ => fs::metadata(&path).and_then(|it| it.modified()).is_ok_and(|time| {
                    time.elapsed().unwrap_or_else(|ahead| ahead.duration()) > DEAD_AFTER
                }),
            };
        if is_dead {
            folder::remove(&path)?;
        }
        Ok(is_dead)
    }

    fn path(&self) -> PathBuf {
        self.folder.join(format!("{}.{}", self.run, self.computer))
    }
}

impl Drop for Marker {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.renewer.take() {
            drop(stop);
            let _ = thread.join();
        }
        // A leftover marker is later detected as stale.
        let _ = fs::remove_file(self.path());
    }
}
