//! Diagnoses a state folder for the operator: its disk is missing, or the service writes somewhere else.

use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

use hedgerow_core::service::containers::VOLUMES;
use hedgerow_sys::beneath::{Folder, Kind};
use hedgerow_sys::threads::SpawnThread as _;

use super::identity::{FolderMatch, StateFolder, is_empty};
use super::{EpochMarker, MARK, links};
use crate::error::FolderError;
use crate::folder::legacy::{is_in_image, is_own_link};
use crate::layout::LogFolder;

/// How many files are named in a message.
const NAMED_MAX: usize = 3;
/// How long the agent waits for a file server, which may hang.
const SERVER_WAIT: Duration = Duration::from_millis(100);

/// Whether a state can be put into the folder `state` of a service.
///
/// # Errors
/// The folder is on another disk, which is missing. For users.
pub fn can_hold(service: &Path, state: &str) -> Result<(), FolderError> {
    let found = StateFolder::find(service, state)?;
    match found.identify() {
        // A plain folder replaces a btrfs image that is missing or broken.
        FolderMatch::Missing(_) if is_in_image(found.path()) => Ok(()),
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

/// How this board holds the state of the service in the folder `service`, for its operator. None if it holds none.
pub fn describe(service: &Path) -> Option<&'static str> {
    if links::is_served(service) {
        return Some("this board logs each write to its data");
    }
    let link = service.join(EpochMarker::read(service).ok()??.state);
    if is_own_link(&link) {
        return Some(
            "this board still holds its data in btrfs; its next start here moves it to an ordinary folder, if the \
             disk has space for a copy",
        );
    }
    Folder::open(link).is_ok().then_some("this board holds its data in an ordinary folder")
}

/// What is wrong with the state folder of the service in the folder `service`. None if all seems well, or if the
/// service never ran here.
pub fn fault(service: &Path, log: LogFolder) -> Option<String> {
    let mark = EpochMarker::read(service).ok()??;
    if links::is_served(service) {
        return misplaced(service, &mark.state).filter(|_| is_empty_below_server(log));
    }
    let found = match StateFolder::find(service, &mark.state) {
        Err(FolderError::Link(why)) => return Some(format!("on this board, {why}")),
        found => found.ok()?,
    };
    if let FolderMatch::Missing(why) = found.identify() {
        return Some(format!("on this board, {why}"));
    }
    // A former active has no folder once that is set aside, or has become the standby's copy.
    if found.device.is_none() || !is_empty(found.path()) {
        return None;
    }
    misplaced(service, &mark.state)
}

/// Names a link `state` in the folder of containers, which do not use it. The manual of release 0.4.0 advises that link.
#[doc(hidden)]
pub fn unused_link(service: &Path) -> Option<String> {
    let link = service.join("state");
    let is_link = Folder::open(service).ok()?.status("state").ok()?.kind == Kind::Link;
    let is_unused = is_link && EpochMarker::read(service).ok()??.state == VOLUMES;
    is_unused.then(|| {
        format!(
            "its containers do not use the link {}. To keep their data on another disk, stop the service, move its folder \
             `{VOLUMES}` there, and link that one instead",
            link.display()
        )
    })
}

/// Whether the folder below the mount of a file server is known to be empty.
fn is_empty_below_server(log: LogFolder) -> bool {
    let (answer, answered) = mpsc::sync_channel(1);
    let ask = move || {
        let backing = log.control().ok()??.backing().ok()?;
        answer.send(is_empty(&backing.proc_path())).ok()
    };
    let thread = std::thread::Builder::new().name("hedgerow-data".to_owned());
    thread.spawn_boxed(ask).is_ok() && answered.recv_timeout(SERVER_WAIT) == Ok(true)
}

/// The message for an empty state folder, if the service writes beside it.
fn misplaced(service: &Path, state: &str) -> Option<String> {
    let beside = written_beside(service, state)?;
    Some(format!(
        "its state folder `{state}` is empty, so nothing is copied, but it writes beside it: {beside}. Let it write \
         to that folder, or name another one in its service file"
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
        .filter_map(|name| name.into_string().ok())
        // Folders that were set aside have a `~` in their names.
        .filter(|name| name != top && !name.starts_with('.') && !name.contains('~'))
        // This comes last, because the status of the state folder is a call of its file server.
        .filter(|name| service.status(name).is_ok_and(|found| found.modified > began))
        .collect();
    names.sort_unstable();
    names.truncate(NAMED_MAX);
    (!names.is_empty()).then(|| names.join(", "))
}
