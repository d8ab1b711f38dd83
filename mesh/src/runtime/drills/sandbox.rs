//! The sandbox of a drill: an isolated network namespace, and a scratch folder in place of the service's folder. Only the
//! thread of the drill is in this sandbox, with the threads and processes that it starts.

#![warn(clippy::disallowed_methods)]

use std::cell::Cell;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;

use hedgerow_copies::drill::Origin;
use hedgerow_copies::drill::fork::Fork;
use hedgerow_copies::queue::Queue;
use hedgerow_shim::contain::unshare;
use hedgerow_shim::{netlink, overlay};
use hedgerow_sys::beneath::Folder;
use rustix::fs::{XattrFlags, fsetxattr};
use rustix::mount::{MountPropagationFlags, mount_bind, mount_change};
use rustix::thread::UnshareFlags;

use crate::board::home::{Home, RUN};
use crate::runtime::backend::Job;
use crate::runtime::ownership;

const SCRATCH: &str = "drill-state";

/// Everything that the service has written is removed when this is dropped.
pub(super) struct Sandbox {
    scratch: PathBuf,
    /// None: the service has a copy of its state.
    pub(super) fork: Option<Fork>,
}

impl Sandbox {
    /// Moves this thread permanently into a sandbox with the newest copy of the service. None: there is no copy yet.
    /// `program` has the hidden subcommands.
    ///
    /// An error that begins with "a drill needs" does not count against the copy, see `Drill::has_failed`.
    pub(super) fn enter(
        (home, program): (&Path, &Path),
        job: &Job,
        queue: Option<Queue>,
        cancelled: &AtomicBool,
        written: &Cell<u64>,
    ) -> Result<Option<Self>, Box<dyn Error>> {
        unshare(UnshareFlags::NEWNET | UnshareFlags::NEWNS)
            .map_err(needs("an agent that runs as root"))?;
        mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)
            .map_err(needs("its own mounts"))?;
        netlink::loopback_up().map_err(needs("its own network"))?;
        let mut sandbox = Self { scratch: scratch(home), fork: None };
        remove(&sandbox.scratch);
        let [upper, work] = ["upper", "work"].map(|name| sandbox.scratch.join(name));
        [&upper, &work, &job.folder].into_iter().try_for_each(|it| ownership::make(it, None))?;
        if let Some(state) = &job.spec.state {
            let (store, top) = (Home::at(home).store(&job.instance), Folder::open(&upper)?);
            top.make_folders(&**state, 0o755)?;
            let origin = Origin { queue, store: &store, service: &job.folder, cancelled, written };

            // The writable layer of a container cannot be on a fork. A service that keeps it has no write log.
            if job.spec.later.log.is_some() {
                sandbox.fork = origin.fork_newest(&sandbox.scratch, program)?;
            }
            let to = upper.join(&**state);
            if sandbox.fork.is_none() && !origin.copy_newest(&sandbox.scratch, &to)? {
                return Ok(None);
            }

            // The service may have run on this board. The files of that run must not show through.
            let state = top.folder(&**state)?.open_itself()?;
            fsetxattr(state, hedgerow_shim::overlay::opaque_attribute(), b"y", XattrFlags::empty())
                .map_err(needs("extended attributes in the data folder"))?;
        }
        match job.spec.later.containers.is_empty() {
            // The program and its settings may be in the folder of the service.
            true => overlay::mount(&job.folder, &upper, &work, &job.folder)
                .map_err(needs("an overlay file system"))?,
            // The writable layer of a container cannot be on an overlay.
            false => mount_bind(&upper, &job.folder).map_err(needs("its own mounts"))?,
        }
        if let Some((fork, state)) = sandbox.fork.as_mut().zip(job.spec.state.as_ref()) {
            fork.mount(&job.folder.join(&**state), cancelled)?;
        }
        Ok(Some(sandbox))
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        self.fork = None;
        remove(&self.scratch);
    }
}

/// Names what the board lacks. Such an error does not count against the copy.
fn needs<E: Error>(what: &'static str) -> impl FnOnce(E) -> String {
    move |error| format!("a drill needs {what} ({error})")
}

pub(super) fn scratch(home: &Path) -> PathBuf {
    home.join(RUN).join(SCRATCH)
}

pub(super) fn remove(scratch: &Path) {
    if let Some(Ok(above)) = scratch.parent().map(Folder::open)
        && let Err(error) = above.remove_tree(SCRATCH)
    {
        tracing::warn!(%error, "cannot remove {}", scratch.display());
    }
}
