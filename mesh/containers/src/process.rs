//! The first process of a running container, as its supervisor waits for it.

use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::sync::atomic::{AtomicUsize, Ordering};

use rustix::process::{Pid, WaitOptions, getpid, set_child_subreaper, waitpid};
use tokio::process::Child;
use tokio::signal::unix::{SignalKind, signal};

use super::runc::Runc;

/// The first process of a container.
pub(super) enum Process {
    /// runc has ended, and the process is a child of this one.
    Detached { runc: Runc, pid: Pid, status: Option<ExitStatus> },
    /// runc keeps the container's terminal or input open, and ends with the container.
    Attached(Child),
}

impl Process {
    /// Waits until the container has ended and is removed. The call may be cancelled and repeated.
    pub(super) async fn wait(&mut self) -> io::Result<ExitStatus> {
        match self {
            Self::Attached(runc) => runc.wait().await,
            Self::Detached { runc, pid, status } => {
                let ended = match *status {
                    Some(ended) => ended,
                    None => *status.insert(wait_for_child(*pid).await?),
                };
                runc.delete().await;
                Ok(ended)
            }
        }
    }
}

async fn wait_for_child(pid: Pid) -> io::Result<ExitStatus> {
    let mut exits = signal(SignalKind::child())?;
    loop {
        if let Some((_, status)) = waitpid(Some(pid), WaitOptions::NOHANG)? {
            return Ok(ExitStatus::from_raw(status.as_raw()));
        }
        exits.recv().await;
    }
}

/// While a value of this type exists, this process adopts the children that its descendants leave behind.
///
/// It exists only during the start of a container. All other orphans go to the shim, which reaps them.
pub(super) struct Subreaper(());

/// The number of [`Subreaper`] values. All of them live on the supervisor's only async thread.
static SUBREAPERS: AtomicUsize = AtomicUsize::new(0);

impl Subreaper {
    pub(super) fn begin() -> io::Result<Self> {
        set_child_subreaper(Some(getpid()))?;
        SUBREAPERS.fetch_add(1, Ordering::Relaxed);
        Ok(Self(()))
    }
}

impl Drop for Subreaper {
    fn drop(&mut self) {
        if SUBREAPERS.fetch_sub(1, Ordering::Relaxed) == 1 {
            let _ = set_child_subreaper(None);
        }
    }
}
