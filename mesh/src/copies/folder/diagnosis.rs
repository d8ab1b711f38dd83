//! Diagnoses a state folder for the operator: its disk is missing, or the service writes somewhere else.

use std::path::Path;

use hedgerow_sys::beneath::Folder;

use super::identity::{FolderMatch, StateFolder, is_empty};
use super::{EpochMarker, FolderError, MARK, links};
use crate::copies::snapshots::is_in_snapshot_folder;

/// How many files are named in a message.
const NAMED_MAX: usize = 3;

/// Whether a state can be put into the folder `state` of a service.
///
/// # Errors
/// The folder is on another disk, which is missing. For users.
pub(crate) fn can_hold(service: &Path, state: &str) -> Result<(), FolderError> {
    let found = StateFolder::find(service, state)?;
    match found.identify() {
        // An image that is missing or broken is made again.
        FolderMatch::Missing(_) if is_in_snapshot_folder(found.path()) => Ok(()),
        FolderMatch::Missing(why) => Err(FolderError::Unreachable(why)),
        FolderMatch::Same | FolderMatch::Empty(_) | FolderMatch::New(_) => {
            let folder = found.path();
            let above = folder.parent().is_none_or(|above| Folder::open(above).is_ok());
            // The service's own folder is made when it is needed.
            if above || folder.starts_with(service) {
                return Ok(());
            }
            Err(FolderError::BrokenLink(folder.to_owned()))
        }
    }
}

/// What is wrong with the state folder of the service in the folder `service`. None if all seems well, or if the
/// service never ran here or has a file server.
pub(crate) fn fault(service: &Path) -> Option<String> {
    let mark = EpochMarker::read(service).ok()?.filter(|_| !links::is_served(service))?;
    let found = match StateFolder::find(service, &mark.state) {
        Err(FolderError::Link(why)) => return Some(format!("on this board, {why}")),
        found => found.ok()?,
    };
    if let FolderMatch::Missing(why) = found.identify() {
        return Some(format!("on this board, {why}"));
    }
    if !is_empty(found.path()) {
        return None;
    }
    let beside = written_beside(service, &mark.state)?;
    Some(format!(
        "its state folder `{}` is empty, so nothing is copied, but it writes beside it: {beside}. Let it write \
         to that folder, or name another one in its service file",
        mark.state
    ))
}

/// The files in the service's folder that have changed since the service began to run here. Unchanged files may be its
/// program.
fn written_beside(service: &Path, state: &str) -> Option<String> {
    let service = Folder::open(service).ok()?;
    let began = service.status(MARK).ok()?.modified;
    let top = state.split('/').find(|part| !matches!(*part, "" | "."))?;
    let mut names: Vec<String> = service
        .list()
        .ok()?
        .flatten()
        .filter(|name| service.status(name).is_ok_and(|found| found.modified > began))
        .filter_map(|name| name.into_string().ok())
        // Folders that were set aside have a `~` in their names.
        .filter(|name| name != top && !name.starts_with('.') && !name.contains('~'))
        .collect();
    names.sort_unstable();
    names.truncate(NAMED_MAX);
    (!names.is_empty()).then(|| names.join(", "))
}
