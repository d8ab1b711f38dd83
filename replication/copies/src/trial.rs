//! The note that a state folder has the writes of a trial.
//!
//! The node decides whether a trial has passed, but it forgets a removed service. The note stays with the folder. It is
//! written before the new version starts, and removed after the pass is durable. While it exists, the data of the
//! service is the newest stored state, because a trial is never captured.

use std::path::Path;

use hedgerow_core::base::id::Epoch;
use hedgerow_volume::guard;

use crate::error::FolderError;
use crate::site::Site;
use crate::superseded::Superseded;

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
pub(crate) fn tell_guard(site: &Site, is_trial: bool) -> Result<(), FolderError> {
    let path = site.log_folder().guard();
    let told = if is_trial { guard::trial::begin(&path) } else { guard::trial::end(&path) };
    told.map_err(|source| FolderError::Io { path, source })
}

/// Whether the folder of this epoch has writes of a trial that has not passed.
pub(crate) fn is_unpassed(service: &Path, epoch: Epoch) -> bool {
    Superseded::Unpassed.recorded_epoch(service) == Some(epoch)
}

/// The node counts all writes of `epoch` as data of the service.
pub fn accept(site: &Site, epoch: Epoch) {
    if is_unpassed(&site.service, epoch) {
        if let Err(error) = tell_guard(site, false) {
            tracing::error!(instance = %site.instance, %error, "its older snapshots keep their space until its next start");
        }
        Superseded::Unpassed.withdraw(&site.service);
    }
}
