//! Markers: the empty files in `running/` that show which processes use the repository.
//!
//! A marker is not a lock: it only keeps a prune from deleting. Any process may remove a marker that seems stale, and may be
//! wrong. So a backup checks its marker after its last write, and fails if the marker is gone.

use std::fs::File;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, SystemTime};

use rustix::fs::{FlockOperation, flock};

use crate::key::{is_name, random_name};
use crate::{Error, Repository, Result, Target};

pub(crate) const RUNNING: &str = "running";
const RENEW_EVERY: Duration = Duration::from_secs(60);
/// A run is stale if the time of its newest file differs from the present by more than this.
const DEAD_AFTER: Duration = Duration::from_secs(30 * 60);
const ATTEMPTS_MAX: usize = 3;

/// The marker of this process: `running/RUN.COMPUTER`. Its unfinished files are `running/RUN.RANDOM.tmp`.
#[derive(Debug)]
pub(crate) struct Marker {
    target: Target,
    run: String,
    computer: String,
    renewer: Option<(mpsc::Sender<()>, JoinHandle<()>)>,
}

impl Marker {
    pub(crate) fn set(repository: &Repository) -> Result<Self> {
        let target = repository.target().clone();
        target.create_folder(RUNNING)?;
        let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
        // A marker without a lock must not look dead to a process that has mounted the same folder.
        let kind = if target.is_folder() { "computer" } else { "client" };
        let computer = repository.key().pack_set_folder(&format!("{kind} {host}"));
        let mut marker = Self { target, run: random_name(), computer, renewer: None };
        let locked = match marker.target.is_folder() {
            true => Some(marker.create_locked()?),
            false => {
                marker.target.write(&marker.draft(), &marker.file(), Vec::new()).map(|()| None)?
            }
        };
        let ((stop, stopped), target, run) =
            (mpsc::channel(), marker.target.clone(), marker.run.clone());
        let thread = thread::Builder::new().spawn(move || renew(&target, &run, locked, &stopped));
        marker.renewer = Some((stop, thread.map_err(Error::io("use", repository.path()))?));
        Ok(marker)
    }

    fn create_locked(&mut self) -> Result<File> {
        for _ in 0..ATTEMPTS_MAX {
            self.run = random_name();
            let path = self.target.path().join(self.file());
            let file = File::create_new(&path).map_err(Error::io("create", &path))?;
            // Another process may consider the marker stale before it is locked. A file system may have no locks.
            let locked = flock(&file, FlockOperation::NonBlockingLockExclusive);
            if locked != Err(rustix::io::Errno::WOULDBLOCK) && path.exists() {
                return Ok(file);
            }
        }
        Err(Error::GivenUp)
    }

    /// A new name for an unfinished file.
    pub(crate) fn draft(&self) -> String {
        draft_of(&self.run)
    }

    /// Fails if another process has removed this marker.
    pub(crate) fn confirm(&self) -> Result<()> {
        let name = format!("{}.{}", self.run, self.computer);
        self.target.names(RUNNING)?.contains(&name).then_some(()).ok_or(Error::GivenUp)
    }

    /// Removes the markers and unfinished files of dead processes. Returns whether no other marker is left.
    pub(crate) fn is_only_user(&self) -> Result<bool> {
        let entries = self.target.entries(RUNNING)?;
        let parts = entries.iter().filter_map(|it| Some((&it.name, it.name.split_once('.')?)));
        let others = parts.filter(|(_, (run, _))| is_name(run) && *run != self.run);
        let (unfinished, markers): (Vec<_>, Vec<_>) =
            others.partition(|(name, _)| name.ends_with(".tmp"));
        let mut live_runs = Vec::new();
        for (name, (run, computer)) in markers {
            let times =
                entries.iter().filter(|it| it.name.starts_with(run)).filter_map(|it| it.modified);
            if !self.remove_if_dead(name, computer == self.computer, times.max())? {
                live_runs.push(run);
            }
        }
        for (name, _) in unfinished.iter().filter(|(_, (run, _))| !live_runs.contains(run)) {
            self.target.remove(&format!("{RUNNING}/{name}"))?;
        }
        Ok(live_runs.is_empty())
    }

    /// The file lock shows a dead process at once, without waiting for `DEAD_AFTER`. Other computers need not see the
    /// lock.
    fn remove_if_dead(
        &self,
        name: &str,
        is_of_this_computer: bool,
        renewed: Option<SystemTime>,
    ) -> Result<bool> {
        let name = format!("{RUNNING}/{name}");
        let open = || File::options().write(true).open(self.target.path().join(&name)).ok();
        let file = (is_of_this_computer && self.target.is_folder()).then(open).flatten();
        let is_dead =
            match file.as_ref().map(|it| flock(it, FlockOperation::NonBlockingLockExclusive)) {
                Some(Ok(())) => true,
                Some(Err(rustix::io::Errno::WOULDBLOCK)) => false,
                _ => renewed.is_some_and(|time| {
                    time.elapsed().unwrap_or_else(|ahead| ahead.duration()) > DEAD_AFTER
                }),
            };
        if is_dead {
            self.target.remove(&name)?;
        }
        Ok(is_dead)
    }

    fn file(&self) -> String {
        format!("{RUNNING}/{}.{}", self.run, self.computer)
    }
}

impl Drop for Marker {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.renewer.take() {
            drop(stop);
            let _ = thread.join();
        }
        // A leftover marker is later detected as stale.
        let _ = self.target.remove(&self.file());
    }
}

/// After an error here, the worst result is that another process cancels this run.
fn renew(target: &Target, run: &str, locked: Option<File>, stopped: &mpsc::Receiver<()>) {
    let mut last = None;
    while stopped.recv_timeout(RENEW_EVERY) == Err(RecvTimeoutError::Timeout) {
        if let Some(marker) = &locked {
            let _ = marker.set_modified(SystemTime::now());
            continue;
        }
        // Only a write changes a time on S3, and it would bring a removed marker back. So it goes to another file.
        let next = draft_of(run);
        if target.write(&draft_of(run), &next, Vec::new()).is_ok() {
            let _ = last.replace(next).map(|it| target.remove(&it));
        }
    }
    let _ = last.map(|it| target.remove(&it));
}

fn draft_of(run: &str) -> String {
    format!("{RUNNING}/{run}.{}.tmp", random_name())
}
