//! The state folder of a service, and the marker file beside it that names its epoch.
//!
//! The marker is written when the folder is ready, and before the service runs. If the marker names an epoch, the
//! content of the folder belongs to that epoch, even if this board crashed right after. If it does not, the
//! folder is a leftover, and is prepared again from the store. So the next start repairs a crash at any step.
//!
//! The marker also names the boot. A service that commits (rule `commit-on-standby`) need not sync its files.
//! After a power cut, its folder may be older than the acknowledged writes. Then the newest state in the store is used,
//! also if the service no longer commits ([`run_note`]).
//!
//! The folder may be a link to another disk, or a mount point. Its content stays there, and the service does not
//! start while that disk is missing ([`identity`]). A link that the service has made is not followed ([`links`]).

#![warn(clippy::disallowed_methods)]

mod diagnosis;
pub(crate) mod identity;
pub mod last_images;
pub mod legacy;
pub mod links;
mod notes;
pub(crate) mod run_note;

use std::path::{Path, PathBuf};

use hedgerow_core::base::id::Epoch;
use hedgerow_replication::place::{Place, mount_below};
use hedgerow_replication::restore::RestoreOptions;
use hedgerow_sys::beneath::{Folder, Resolution};
use hedgerow_sys::clock;

pub use self::diagnosis::{can_hold, describe, fault, unused_link};
use crate::error::{FolderError, failed};
use crate::folder::identity::{FolderMatch, StateFolder, is_empty};
use crate::folder::legacy::is_own_link;

/// The marker's name in the service's folder.
pub(crate) const MARK: &str = ".hedgerow-epoch";

/// The content of a marker.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EpochMarker {
    /// The epoch under which the state folder was prepared.
    pub epoch: Epoch,
    /// The state folder, relative to the service's folder.
    pub state: String,
    /// The boot of this board in which the service last ran in the folder; empty if that is unknown.
    pub boot: String,
}

impl EpochMarker {
    /// Whether the board lost power since the folder was last prepared.
    pub fn lost_power(&self) -> bool {
        self.boot != boot()
    }

    /// Reads the marker in a service's folder. An invalid mark counts as none.
    pub fn read(service: &Path) -> Result<Option<Self>, FolderError> {
        let path = service.join(MARK);
        let bytes = match notes::read(service, MARK) {
            Ok(Some(bytes)) => bytes,
            Ok(None) => return Ok(None),
            Err(source) => return Err(FolderError::Io { path, source }),
        };

        let mark = std::str::from_utf8(&bytes).ok().and_then(Self::parse);
        if mark.is_none() {
            tracing::error!(path = %path.display(), "this marker file is invalid: is the disk failing?");
        }
        Ok(mark)
    }

    fn parse(text: &str) -> Option<Self> {
        let (epoch, rest) = text.strip_prefix("epoch ")?.split_once(" of ")?;
        let (state, boot) = rest.strip_suffix('\n')?.rsplit_once(" in boot ")?;
        let epoch = Epoch(epoch.parse().ok()?);

        // The service can write the marker, so the path is validated.
        let is_inside = state.split('/').all(|part| !matches!(part, "" | "." | ".."));
        is_inside.then(|| Self { epoch, state: state.to_owned(), boot: boot.to_owned() })
    }

    pub(crate) fn write(&self, service: &Path) -> Result<(), FolderError> {
        let path = service.join(MARK);
        let Self { epoch, state, boot } = self;
        let text = format!("epoch {} of {state} in boot {boot}\n", epoch.0);
        notes::write(service, MARK, text.as_bytes())
            .map_err(|source| FolderError::Io { path, source })
    }
}

/// The name of this boot of the board.
pub(crate) fn boot() -> String {
    clock::boot_id().unwrap_or_default()
}

/// Records that the service runs in the present folder `state` from now on.
pub(crate) fn remember_disk(service: &Path, state: &str) -> Result<(), FolderError> {
    StateFolder::find(service, state)?.keep()
}

/// Whether the state folder `link` is one that this board has made. A user's disk or link stays what it is.
pub fn is_own_folder(service: &Path, link: &Path) -> bool {
    let parents = link.parent().and_then(|parent| parent.strip_prefix(service).ok());
    let [service, parent] = [Some(service), link.parent()]
        .map(|path| path.and_then(|path| Some(Resolution::of(path).ok()?.real)));
    let is_inside = match (service, parent, parents) {
        (Some(service), Some(parent), Some(relative)) => parent == service.join(relative),
        // The folder does not exist yet.
        _ => true,
    };

    let is_link = Folder::open(link.parent().unwrap_or(link))
        .and_then(|parent| parent.status(link.file_name().unwrap_or_default()))
        .is_ok_and(|status| status.is_link());
    let is_plain = !is_link && Place::find(link).is_ok_and(|place| !place.is_fixed());
    is_inside && (is_own_link(link) || is_plain) && mount_below(link).is_none()
}

/// The state folder that `mark` names, if it is still the one in which the service runs. Its disk may have been
/// pulled out, or the program may have made the folder again. The path has no links.
pub fn in_use(service: &Path, mark: &EpochMarker) -> Result<PathBuf, FolderError> {
    let mut found = StateFolder::find(service, &mark.state)?;
    if let FolderMatch::Missing(why) | FolderMatch::New(why) = found.identify() {
        return Err(FolderError::Missing(why));
    }
    if let Some(why) = found.was_covered() {
        return Err(FolderError::Missing(why));
    }
    // The mount of a file server is no disk, so no later start may wait for it.
    if !links::is_served(service) {
        found.keep()?;
    }
    Ok(found.real)
}

/// Whether the folder in which the service ran has no files. It fails if that folder is missing.
pub fn is_empty_in_use(service: &Path, mark: &EpochMarker) -> Result<bool, FolderError> {
    let found = StateFolder::find(service, &mark.state)?;
    match found.identify() {
        FolderMatch::Same if found.device.is_some() => Ok(is_empty(found.path())),
        _ => Err(FolderError::Unreachable("its state folder is missing".to_owned())),
    }
}

/// Without the privilege to change owners, all files belong to this process's user.
pub(crate) fn restore_options() -> RestoreOptions {
    RestoreOptions { ignore_owners: !rustix::process::geteuid().is_root() }
}

/// Durably removes the marker or a note from the folder of a service, if it is there.
pub(crate) fn forget(service: &Path, file: &str) -> Result<(), FolderError> {
    let folder = Folder::open(service).map_err(failed(service))?;
    if !folder.has(file) {
        return Ok(());
    }
    folder.remove_tree(file).and_then(|()| folder.sync()).map_err(failed(&service.join(file)))
}
