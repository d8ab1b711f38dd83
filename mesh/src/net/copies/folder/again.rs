//! Another state for a service that could not start from the first one.

use std::path::Path;
use std::time::Duration;

use super::super::store_worker::{STATES, StoreWorker, ckpt};
use super::{FolderError, StateFolder, put_in_place};
use crate::proto::table::CheckpointId;

/// A board goes back by this time at most. Only an operator gives up more writes.
const BACK_MAX: Duration = Duration::from_secs(300);

/// The state that came before `id` in its epoch, unless it is much older.
pub(crate) fn shortly_before(worker: &mut StoreWorker, id: CheckpointId) -> Option<CheckpointId> {
    let all = worker.complete().ok()?;
    let before = all.into_iter().rfind(|other| other.epoch == id.epoch && *other < id)?;
    let store = worker.store().ok()?;
    let arrived = |id| store.arrived(STATES, ckpt(id));
    let between = arrived(id)?.duration_since(arrived(before)?).unwrap_or_default();
    (between <= BACK_MAX).then_some(before)
}

/// Replaces the content of a prepared state folder. The service must not run, and must have served no client there.
pub(crate) fn begin_from(
    worker: &mut StoreWorker,
    service: &Path,
    state: &str,
    id: CheckpointId,
) -> Result<(), FolderError> {
    put_in_place(worker, id, &service.join(state), StateFolder::find(service, state)?.path())?;
    StateFolder::find(service, state)?.keep()
}
