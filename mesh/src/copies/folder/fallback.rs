//! Fallback states for a service whose memory is replicated, if it cannot start from the state that the node has
//! chosen.

use std::path::Path;
use std::time::{Duration, SystemTime};

use hedgerow_core::state::table::CheckpointId;

use super::super::store_worker::{STATES, StoreWorker, ckpt};
use super::{FolderError, StateFolder, put_in_place};

/// The maximum time of writes that a fallback loses. Only an operator may discard more.
const ROLLBACK_MAX: Duration = Duration::from_secs(300);

/// The state that came before `id` in its epoch, unless it is much older.
pub(crate) fn shortly_before(worker: &mut StoreWorker, id: CheckpointId) -> Option<CheckpointId> {
    let all = worker.stored_states().ok()?;
    let before = all.into_iter().rfind(|other| other.epoch == id.epoch && *other < id)?;
    let store = worker.store().ok()?;
    let arrived = |id| store.arrived(STATES, ckpt(id));
    let between = arrived(id)?.duration_since(arrived(before)?).unwrap_or_default();
    (between <= ROLLBACK_MAX).then_some(before)
}

/// The newest state, if it came after `since`, and not long ago.
pub(crate) fn recent(worker: &mut StoreWorker, since: SystemTime) -> Option<CheckpointId> {
    let newest = worker.stored_states().ok()?.pop()?;
    let arrived = worker.store().ok()?.arrived(STATES, ckpt(newest))?;
    (arrived > since && arrived.elapsed().ok()? <= ROLLBACK_MAX).then_some(newest)
}

/// Replaces the content of a prepared state folder. The service must not run. Its newer writes are lost.
pub(crate) fn begin_from(
    worker: &mut StoreWorker,
    service: &Path,
    state: &str,
    id: CheckpointId,
) -> Result<(), FolderError> {
    put_in_place(worker, id, &service.join(state), StateFolder::find(service, state)?.path())?;
    StateFolder::find(service, state)?.keep()
}
