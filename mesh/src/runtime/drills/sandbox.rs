//! The sandbox of a drill: an isolated network namespace, and a scratch folder in place of the service's folder. Only the
//! thread of the drill is in this sandbox, with the threads and processes that it starts.

#![warn(clippy::disallowed_methods)]

use std::cell::Cell;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;

use hedgerow_replication::Store;
use hedgerow_replication::log::replay;
use hedgerow_replication::restore::{RestoreOptions, restore};
use hedgerow_shim::contain::unshare;
use hedgerow_shim::{netlink, overlay};
use hedgerow_sys::beneath::Folder;
use rustix::fs::{XattrFlags, fsetxattr, fstatvfs};
use rustix::mount::{MountPropagationFlags, mount_bind, mount_change};
use rustix::thread::UnshareFlags;

use super::fork::Fork;
use super::in_place::Origin;
use crate::board::home::{Home, RUN};
use crate::copies::in_place::store_root;
use crate::copies::log::LogFolder;
use crate::copies::store_worker::{Queue, STATES};
use crate::runtime::backend::Job;
use crate::runtime::ownership;

const SCRATCH: &str = "drill-state";
/// A drill leaves this much free space on the disk for the real copies, bytes.
pub(super) const RESERVE_BYTES: u64 = 256 << 20;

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
            let (folder, to) = (top.make_folders(&**state, 0o755)?, upper.join(&**state));
            let origin = queue.map(|queue| Origin {
                queue,
                store: &store,
                service: &job.folder,
                cancelled,
                written,
            });
            // The writable layer of a container cannot be on a fork. A service that keeps it has no write log.
            let fork = origin
                .as_ref()
                .filter(|_| job.spec.later.log.is_some())
                .map(|it| it.fork_newest(&sandbox.scratch, program));
            sandbox.fork = fork.transpose()?.flatten();
            let is_in_place = sandbox.fork.is_some()
                || origin.map_or(Ok(false), |it| it.copy_newest(&sandbox.scratch, &to))?;
            if !is_in_place && !copy_newest(&store, &folder, &to)? {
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

pub(super) fn check_space(folder: &Folder, needed: u64) -> Result<(), Box<dyn Error>> {
    let disk = fstatvfs(folder)?;
    if disk.f_bavail.saturating_mul(disk.f_frsize) < needed {
        return Err(format!("a drill needs {} MiB of free disk", needed >> 20).into());
    }
    Ok(())
}

/// Writes the newest state of a store and the log after it to a folder, and checks each chunk. The store and the log grow
/// meanwhile.
fn copy_newest(store: &Path, folder: &Folder, to: &Path) -> Result<bool, Box<dyn Error>> {
    if Folder::open(store).is_err() {
        return Ok(false);
    }
    let (inbox, store) =
        (LogFolder::in_store(store).inbox(), Store::open_to_read(&store_root(store))?);
    let Some(newest) = store.states(STATES).pop() else { return Ok(false) };
    let state = store.manifest(STATES, newest.ckpt)?;
    let bytes = state.files().map(|(_, body)| body.size);
    // A takeover during the drill needs space for the state, too.
    let needed = bytes.map(|size| size.saturating_mul(2)).fold(RESERVE_BYTES, u64::saturating_add);
    check_space(folder, needed)?;
    restore(&state, &store.chunks(STATES), to, RestoreOptions::default())?;
    replay(&inbox, newest.ckpt, to, RestoreOptions::default())?;
    Ok(true)
}
