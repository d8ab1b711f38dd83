//! Fallback states for a service whose memory is replicated, if it cannot start from the state that the node has
//! chosen.

use std::ops::ControlFlow;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::time::{Duration, SystemTime};

use hedgerow_core::state::table::CheckpointId;
use hedgerow_replication::path::RelPath;
use hedgerow_sys::beneath::{Folder, Status};
use hedgerow_sys::files::RESERVED;

use crate::aside::{Aside, Why, walk};
use crate::disk::LOST_AND_FOUND;
use crate::error::{FolderError, StorageError};
use crate::folder::identity::StateFolder;
use crate::layout::STATES;
use crate::state::ckpt;
use crate::worker::StoreWorker;
use crate::worker::start::put_in_place;

/// The maximum time of writes that a fallback loses. Only an operator may discard more.
const ROLLBACK_MAX: Duration = Duration::from_secs(300);

/// The state that came before `id` in its epoch, unless it is much older.
pub fn shortly_before(worker: &mut StoreWorker, id: CheckpointId) -> Option<CheckpointId> {
    let all = worker.storage.stored_states().ok()?;
    let before = all.into_iter().rfind(|other| other.epoch == id.epoch && *other < id)?;
    let store = worker.storage.manifests.store().ok()?;
    let arrived = |id| store.arrived(STATES, ckpt(id));
    let between = arrived(id)?.duration_since(arrived(before)?).unwrap_or_default();
    (between <= ROLLBACK_MAX).then_some(before)
}

/// The newest state, if it came after `since`, and not long ago.
pub fn recent(worker: &mut StoreWorker, since: SystemTime) -> Option<CheckpointId> {
    let newest = worker.storage.stored_states().ok()?.pop()?;
    let arrived = worker.storage.manifests.store().ok()?.arrived(STATES, ckpt(newest))?;
    (arrived > since && arrived.elapsed().ok()? <= ROLLBACK_MAX).then_some(newest)
}

/// Sets aside a copy of each file that the service has changed since the state `id`. The service must not run.
/// `layers` is the one reserved name in the folder that has files of the service.
pub fn set_newer_files_aside(
    worker: &mut StoreWorker,
    state: &str,
    layers: &str,
    id: CheckpointId,
) -> Result<(), FolderError> {
    let why = Why::new("interrupted", "the files that were newer than the kept memory");
    copy_newer_files(worker, (state, layers), id, why)
}

/// As [`set_newer_files_aside`], for any reason. With an empty `layers`, all files are the service's.
pub(super) fn copy_newer_files(
    worker: &mut StoreWorker,
    (state, layers): (&str, &str),
    id: CheckpointId,
    why: Why,
) -> Result<(), FolderError> {
    let saved =
        worker.storage.manifests.store()?.manifest(STATES, ckpt(id)).map_err(StorageError::from)?;
    // A file counts as changed if the state lacks it, or has it with another modification time.
    let is_newer = |path: &Path, status: &Status| {
        let (name, (seconds, nanos)) = (path.as_os_str().as_bytes(), status.modified);
        let is_internal = name.starts_with(RESERVED.as_bytes()) && !path.starts_with(layers);
        let mtime_ns = seconds.saturating_mul(1_000_000_000).saturating_add(nanos.into());
        let entry = RelPath::new(name).ok().and_then(|path| saved.entry(&path));
        let is_data = status.is_file() && !is_internal && !path.starts_with(LOST_AND_FOUND);
        is_data && entry.is_none_or(|stored| stored.meta.mtime_ns != mtime_ns)
    };
    let path = StateFolder::find(&worker.site.service, state)?.path().to_owned();
    let copied = Folder::open(&path).and_then(|top| {
        let mut newer = Vec::new();
        walk::files(&top, Path::new(""), |path, status| {
            newer.extend(is_newer(path, status).then(|| path.to_owned()));
            ControlFlow::Continue(())
        })?;
        if newer.is_empty() {
            return Ok(());
        }
        Aside::of(&worker.site.service).copy_files(&top, &newer, why)
    });
    copied.map_err(|source| FolderError::SetAside { path, source })
}

/// Replaces the content of a prepared state folder. The service must not run, and its newer files must be set aside.
pub fn begin_from(
    worker: &mut StoreWorker,
    service: &Path,
    state: &str,
    id: CheckpointId,
) -> Result<(), FolderError> {
    put_in_place(worker, id, (service, state), StateFolder::find(service, state)?.path())?;
    worker.storage.before_run(state, false);
    StateFolder::find(service, state)?.keep()
}
