//! The note that a state folder has the writes of a trial.
//!
//! The node decides whether a trial has passed, but it forgets a removed service. The note stays with the folder. It is
//! written before the new version starts, and removed after the pass is durable. While it exists, the data of the
//! service is the newest stored state, because a trial is never captured.

use std::path::Path;

use hedgerow_core::base::id::Epoch;
use hedgerow_volume::guard;

use super::folder::FolderError;
use super::folder::preserve::Superseded;
use super::store_worker::StoreWorker;

/// Records whether the version that is about to start in the prepared folder is on trial.
pub(crate) fn before_start(
    service: &Path,
    epoch: Epoch,
    is_trial: bool,
) -> Result<(), FolderError> {
    if !is_trial {
        Superseded::Unpassed.withdraw(service);
        return Ok(());
    }
    let noted = Superseded::Unpassed.note(service, epoch);
    noted.map_err(|source| FolderError::Io { path: service.to_owned(), source })
}

/// Tells the guard whether the kept states are the way back from a trial, and so must not give way.
pub(crate) fn tell_guard(worker: &StoreWorker, is_trial: bool) -> Result<(), FolderError> {
    let path = worker.log_folder().guard();
    let told = if is_trial { guard::trial::begin(&path) } else { guard::trial::end(&path) };
    told.map_err(|source| FolderError::Io { path, source })
}

/// Whether the folder of this epoch has writes of a trial that has not passed.
pub(crate) fn is_unpassed(service: &Path, epoch: Epoch) -> bool {
    Superseded::Unpassed.recorded_epoch(service) == Some(epoch)
}

/// The node counts all writes of `epoch` as data of the service.
pub fn accept(worker: &StoreWorker, epoch: Epoch) {
    if is_unpassed(&worker.service, epoch) {
        if let Err(error) = tell_guard(worker, false) {
            tracing::error!(instance = %worker.instance, %error, "its older states keep their space until its next start");
        }
        Superseded::Unpassed.withdraw(&worker.service);
    }
}
