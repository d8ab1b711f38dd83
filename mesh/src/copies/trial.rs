//! What a trial needs on the disk: a note that the state folder has its writes, and the space to go back.
//!
//! The node decides whether a trial has passed, but it forgets a removed service. The note stays with the folder. It is
//! written before the new version starts, and removed after the pass is durable. While it exists, the data of the
//! service is the newest stored state, because a trial is never captured.

use std::path::Path;

use hedgerow_core::base::id::Epoch;
use hedgerow_sys::beneath::Folder;

use super::aside::walk;
use super::folder::preserve::Superseded;
use super::folder::{self, EpochMarker, FolderError};
use super::snapshots::is_own_link;
use super::space::Disk;
use super::store_worker::StoreWorker;

/// Records whether the version that is about to start in the prepared folder is on trial.
pub(super) fn before_start(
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

/// Whether the folder of this epoch has writes of a trial that has not passed.
pub(super) fn is_unpassed(service: &Path, epoch: Epoch) -> bool {
    Superseded::Unpassed.recorded_epoch(service) == Some(epoch)
}

/// The node counts all writes of `epoch` as data of the service.
pub(crate) fn accept(worker: &StoreWorker, epoch: Epoch) {
    if is_unpassed(&worker.service, epoch) {
        Superseded::Unpassed.withdraw(&worker.service);
    }
}

/// How many more bytes must be free for a trial in place. None: enough are free, or that is unknown.
///
/// The saved state is unpacked beside the files of a failed version, because those may have to be set aside.
pub(crate) fn lacking_bytes(worker: &mut StoreWorker) -> Option<u64> {
    let mark = EpochMarker::read(&worker.service).ok()??;
    if is_own_link(&worker.service.join(&mark.state)) {
        // A snapshot shares its blocks with the folder.
        return None;
    }
    let root = folder::in_use(&worker.service, &mark).ok()?;
    let bytes = walk::bytes(&Folder::open(&root).ok()?, Path::new(""));
    let disk = Disk::of(&root)?;
    let to_save = match Disk::of(worker.folder())?.device == disk.device {
        true => bytes.saturating_sub(worker.store().ok()?.used_bytes()),
        false => 0,
    };
    bytes.saturating_add(to_save).saturating_add(RESERVE_BYTES).checked_sub(disk.free.bytes)
}

/// Space for the writes of the new version.
const RESERVE_BYTES: u64 = 16 << 20;
