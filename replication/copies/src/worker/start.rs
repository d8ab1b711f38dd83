//! The state folder of a service, and the marker file beside it that names its epoch.
//!
//! The marker is written when the folder is ready, and before the service runs. If the marker names an epoch, the
//! content of the folder belongs to that epoch, even if this board crashed right after. If it does not, the
//! folder is a leftover, and is prepared again from the store. So the next start repairs a crash at any step.
//!
//! The marker also names the boot. A service that commits (rule `commit-on-standby`) need not sync its files.
//! After a power cut, its folder may be older than the acknowledged writes. Then the newest state in the store is used.
//!
//! The folder may be a link to another disk, or a mount point. Its content stays there, and the service does not
//! start while that disk is missing ([`identity`]). A link that the service has made is not followed ([`links`]).

#![warn(clippy::disallowed_methods)]

mod diagnosis;
pub mod fallback;
mod identity;
pub mod links;
mod notes;
pub mod preserve;

use std::io;
use std::path::{Path, PathBuf};

use hedgerow_core::base::id::Epoch;
use hedgerow_core::interface::io::Begin;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_replication::log::LogError;
use hedgerow_replication::place::{Place, mount_below};
use hedgerow_replication::restore::{RestoreError, RestoreOptions, restore, settle};
use hedgerow_sys::beneath::{Folder, Resolution};
use hedgerow_sys::clock;
use hedgerow_volume::Error;

pub use self::diagnosis::{can_hold, describe, fault};
pub use self::identity::forget_disk;
use self::identity::{FolderMatch, StateFolder, is_empty};
use super::in_place::Selection;
use super::legacy::is_own_link;
use super::log;
use super::state::State;
use super::store_worker::{STATES, StoreWorker, StoreWorkerError};

/// The marker's name in the service's folder.
const MARK: &str = ".hedgerow-epoch";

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

/// The result of preparing a state folder.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Begun {
    /// The folder and its marker are ready and durable.
    Ready,
    /// The folder should have been there, and is not.
    Lost,
    /// Another folder is there, or none, and the right one may come back with its disk. The reason is for users.
    Missing(String),
}

/// Why a state folder could not be prepared.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FolderError {
    /// A file operation failed.
    #[error("{path}: {source}")]
    Io {
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The folder is not the one in which the service ran.
    #[error("{0}")]
    Missing(String),
    /// The data of the old version could not be kept.
    #[error(transparent)]
    NotUndoable(#[from] super::undo::NotUndoable),
    /// A link in the path to the folder is not followed.
    #[error(transparent)]
    Link(#[from] links::LinkError),
    /// The folder is not there for a start that is still to come.
    #[error("its state cannot be restored to its folder: {0}")]
    Unreachable(String),
    /// The folder is a link to this path, whose parent is missing.
    #[error("its state folder is a link to {}, and its disk is missing", .0.display())]
    BrokenLink(PathBuf),
    /// The folder has files that must be kept, and they could not be set aside.
    #[error("the files in {} cannot be set aside: {source}", path.display())]
    SetAside {
        /// The state folder.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The state is not in the store, or cannot be read.
    #[error(transparent)]
    StoreWorker(#[from] StoreWorkerError),
    /// The state could not be put in place.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// The logged changes after the state could not be applied.
    #[error(
        "its write log cannot be replayed: {0}; `hedgerow restore` starts it from a state without the newest writes"
    )]
    Replay(#[source] LogError),
}

/// Prepares `service`/`state` for `epoch`, as `begin` says. Blocks; call it on the store's thread.
pub fn begin(
    worker: &mut StoreWorker,
    service: &Path,
    state: &str,
    epoch: Epoch,
    begin: Begin,
) -> Result<Begun, FolderError> {
    let link = service.join(state);
    let mark = marker_for(service, epoch, begin)?;
    let begun = mark.as_ref().filter(|mark| mark.epoch == epoch);
    if let Some(why) = make_reachable(worker, service, state, begin, begun.is_some())? {
        return Ok(Begun::Missing(why));
    }
    worker.unlink_if_dangling(&link)?;
    settle(&link).map_err(|source| FolderError::Io { path: link.clone(), source })?;
    if let Some(moved) = mark.as_ref().filter(|mark| mark.state != state) {
        preserve::change_folder(worker, service, &moved.state)?;
        if begun.is_some() {
            make_empty(service, state)?;
            return finish(service, state, epoch);
        }
    }
    let found = StateFolder::find(service, state)?;
    if !matches!(begin, Begin::Empty { .. }) {
        match found.identify() {
            FolderMatch::Missing(why) | FolderMatch::New(why)
                if begun.is_some() || matches!(begin, Begin::GoOn { .. }) =>
            {
                return Ok(Begun::Missing(why));
            }
            // A restore without the disk would use up the SD card, and the mount would hide the files when the disk is
            // back.
            FolderMatch::Missing(why) => return Err(FolderError::Missing(why)),
            FolderMatch::Empty(why) if begun.is_some() && had_files(worker)? => {
                return Ok(Begun::Missing(why));
            }
            FolderMatch::Empty(_) | FolderMatch::New(_) | FolderMatch::Same => {}
        }
    }
    preserve::before_begin(worker, epoch, begin)?;
    let found = StateFolder::find(service, state)?;
    let folder = found.path();
    let lost_power = begun.is_some_and(EpochMarker::lost_power);
    match (begin, begun.is_some(), found.device.is_some()) {
        (Begin::GoOn { after_power_cut: Some(id) }, true, _) if lost_power => {
            put_in_place(worker, id, (service, state), folder)?;
        }
        (Begin::GoOn { .. }, true, true) if lost_power => {}
        (Begin::GoOn { .. } | Begin::From(_), true, true) => {
            remember_disk(service, state)?;
            return Ok(Begun::Ready);
        }
        (Begin::GoOn { .. }, _, _) | (Begin::From(_), true, false) => return Ok(Begun::Lost),
        (Begin::From(id), false, _) => {
            preserve::before_replacing(worker, (service, state), (mark.as_ref(), epoch), id)?;
            let found = StateFolder::find(service, state)?;
            let folder = found.path();
            let parent = folder.parent().unwrap_or(service);
            if parent.starts_with(service) {
                make(service, parent)?;
            }
            put_in_place(worker, id, (service, state), folder)?;
            if std::mem::take(&mut worker.in_place.has_damaged_tail) || id.is_given() {
                // A given state may have the epochs of another mesh. After damage, only the former active has the intact files.
                worker.since = Some(epoch);
            }
        }
        (Begin::Empty { anew: is_fresh }, begun, _) => {
            if let Some(mark) = mark.as_ref().filter(|_| is_fresh && !begun && !is_empty(folder)) {
                // This board has missed that a service of this name was removed.
                let why = preserve::why_removed(service, mark, "the files of a removed service");
                preserve::set_aside(worker, (service, state), why, None)?;
            }
            make_empty(service, state)?;
            worker.since = Some(epoch);
        }
    }
    if worker.since.take_if(|since| *since == epoch).is_some() {
        preserve::store_since(StateFolder::find(service, state)?.path(), epoch);
    }
    finish(service, state, epoch)
}

/// Reads the marker. If the power failed before the journal had the start of `epoch`, the service may have written by
/// then. That marker is removed, so that the folder is set aside.
fn marker_for(
    service: &Path,
    epoch: Epoch,
    begin: Begin,
) -> Result<Option<EpochMarker>, FolderError> {
    match (EpochMarker::read(service)?, begin) {
        (Some(mark), Begin::From(_)) if mark.epoch == epoch && mark.lost_power() => {
            preserve::forget(service, MARK).map(|()| None)
        }
        (mark, _) => Ok(mark),
    }
}

/// Accepts the folder of a stopped service after a reboot, as its next start would. Then the folder can be captured.
pub fn adopt_after_reboot(worker: &mut StoreWorker, epoch: Epoch) {
    let service = worker.service.clone();
    let mark = EpochMarker::read(&service).ok().flatten();
    if let Some(mark) = mark.filter(|mark| mark.epoch == epoch && mark.lost_power()) {
        // The capture reports a missing folder.
        let _ = begin(worker, &service, &mark.state, epoch, Begin::GoOn { after_power_cut: None });
    }
}

/// Marks a folder that is ready for `epoch`.
fn finish(service: &Path, state: &str, epoch: Epoch) -> Result<Begun, FolderError> {
    remember_disk(service, state)?;
    EpochMarker { epoch, state: state.to_owned(), boot: boot() }.write(service)?;
    Ok(Begun::Ready)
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
        .is_ok_and(|it| it.is_link());
    let is_plain = !is_link && Place::find(link).is_ok_and(|place| !place.is_fixed());
    is_inside && (is_own_link(link) || is_plain) && mount_below(link).is_none()
}

/// Checks the links in the path to the state folder, and mounts a btrfs image of an earlier release. Returns why the service must wait.
fn make_reachable(
    worker: &mut StoreWorker,
    service: &Path,
    state: &str,
    begin: Begin,
    has_begun: bool,
) -> Result<Option<String>, FolderError> {
    match links::resolve(service, state) {
        Err(FolderError::Link(why)) if has_begun || !matches!(begin, Begin::From(_)) => {
            return Ok(Some(why.to_string()));
        }
        resolved => drop(resolved?),
    }
    let Err(error) = worker.mount_image() else { return Ok(None) };
    let link = service.join(state);
    if is_own_link(&link) && (has_begun || matches!(begin, Begin::GoOn { .. })) {
        return Ok(Some(format!("its state folder cannot be mounted: {error}")));
    }
    tracing::error!(%error, "the btrfs image of a service cannot be used: it begins without it");
    worker.abandon_image(&link)?;
    Ok(None)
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
    found.keep()?;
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

/// Whether the newest state in the store has files.
fn had_files(worker: &mut StoreWorker) -> Result<bool, FolderError> {
    let Some(newest) = worker.all_states()?.pop() else { return Ok(false) };
    Ok(worker.state(newest).is_ok_and(|state| !state.is_empty()))
}

/// Makes an empty state folder, unless there is one.
fn make_empty(service: &Path, state: &str) -> Result<(), FolderError> {
    let link = service.join(state);
    if let Some(parent) = link.parent().filter(|_| Folder::open(&link).is_err()) {
        make(service, parent)?;
    }
    make(service, StateFolder::find(service, state)?.path())
}

/// Replaces the state folder with a state from the store. `folder` is its path without links.
fn put_in_place(
    worker: &mut StoreWorker,
    id: CheckpointId,
    (service, state): (&Path, &str),
    folder: &Path,
) -> Result<(), FolderError> {
    // The files are about to be replaced.
    worker.previous = None;
    let (link, root) = (&service.join(state), worker.kept_root(id)?);
    if let Some(root) = root.as_ref().filter(|_| worker.can_be_live(state)) {
        return match worker.begin_from_volume((id, root), state) {
            Err(StoreWorkerError::Volume(error)) => Err(on_failed_fold(worker, id, error)),
            begun => Ok(begun?),
        };
    }
    if worker.is_live() && worker.state(id).is_ok() {
        worker.leave_live_folder()?;
    }
    restore_in_place(worker, id, link, folder)?;
    if worker.replays_log {
        let real = Resolution::of(link)
            .map_err(|source| FolderError::Io { path: link.to_owned(), source })?
            .real;
        log::replay(worker, id, &real, restore_options()).map_err(FolderError::Replay)?;
    }
    Ok(())
}

/// Tells a fault of the log from one of the state `id`, which is discarded if it is damaged.
fn on_failed_fold(worker: &mut StoreWorker, id: CheckpointId, error: Error) -> FolderError {
    let error = match error {
        Error::Io(error) => match error.downcast() {
            Ok(error) => return FolderError::Replay(error),
            Err(error) => Error::Io(error).into(),
        },
        Error::Full(_) => error.into(),
        _ => worker.discard_damaged(id).err().unwrap_or_else(|| error.into()),
    };
    FolderError::StoreWorker(error)
}

fn restore_in_place(
    worker: &mut StoreWorker,
    id: CheckpointId,
    link: &Path,
    folder: &Path,
) -> Result<(), FolderError> {
    let placed = match is_own_link(link) {
        true => worker.replace_link(link, |worker, plain| worker.write_state(id, plain)),
        false => worker.write_state(id, folder),
    };
    if placed.as_ref().is_err_and(FolderError::is_loss) {
        worker.discard_damaged(id)?;
    }
    placed
}

impl StoreWorker {
    /// Replaces `folder`, in one step, with a plain copy of a stored state. The folder above it must exist.
    pub fn write_state(&mut self, id: CheckpointId, folder: &Path) -> Result<(), FolderError> {
        let state = match self.state(id)? {
            State::Listed(state) => state,
            State::InPlace { root, .. } => {
                return Ok(self.write_copy(Selection { root: &root, without: None }, folder)?);
            }
        };
        match restore(&state, &self.store()?.chunks(STATES), folder, restore_options()) {
            Err(error @ RestoreError::OldStays { .. }) => {
                tracing::warn!(%error, "the state was put in place");
                Ok(())
            }
            other => Ok(other?),
        }
    }
}

/// Without the privilege to change owners, all files belong to this process's user.
pub(crate) fn restore_options() -> RestoreOptions {
    RestoreOptions { ignore_owners: !rustix::process::geteuid().is_root() }
}

impl FolderError {
    /// Whether the state cannot be read any more.
    fn is_loss(&self) -> bool {
        match self {
            Self::StoreWorker(error) => error.is_loss(),
            Self::Restore(RestoreError::Content { source, .. }) => source.is_loss(),
            _ => false,
        }
    }
}

/// Makes `folder` and its name durable. It is somewhere in `service`, or where a link leads to.
fn make(service: &Path, folder: &Path) -> Result<(), FolderError> {
    let failed = |path: &Path| {
        let path = path.to_owned();
        move |source| FolderError::Io { path, source }
    };
    let (is_own, parent) = (folder.starts_with(service), folder.parent().unwrap_or(folder));
    if !is_own {
        // If the folder above it is missing too, so is the disk.
        Folder::open(parent).map_err(failed(folder))?;
    }
    let real = Resolution::of(folder).map_err(failed(folder))?.real;
    Folder::open("/")
        .and_then(|root| root.make_folders(real.strip_prefix("/").unwrap_or(&real), 0o755))
        .map_err(failed(folder))?;
    let top = if is_own { service.ancestors().nth(2).unwrap_or(service) } else { parent };
    for path in folder.ancestors().skip(1).take_while(|path| path.starts_with(top)) {
        Folder::open(path).and_then(|path| path.sync()).map_err(failed(path))?;
    }
    Ok(())
}

/// The name of this boot of the board.
fn boot() -> String {
    clock::boot_id().unwrap_or_default()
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
        let text = std::str::from_utf8(&bytes).ok();
        // The service can write the marker, so the path is validated.
        let is_inside =
            |state: &&str| state.split('/').all(|part| !matches!(part, "" | "." | ".."));
        let mark = text.and_then(|text| {
            let (epoch, state) = text.strip_prefix("epoch ")?.split_once(" of ")?;
            let (state, boot) = state.strip_suffix('\n')?.rsplit_once(" in boot ")?;
            let (state, boot) = (Some(state).filter(is_inside)?.to_owned(), boot.to_owned());
            Some(Self { epoch: Epoch(epoch.parse().ok()?), state, boot })
        });
        if mark.is_none() {
            tracing::error!(path = %path.display(), "this marker file is invalid: is the disk failing?");
        }
        Ok(mark)
    }

    fn write(&self, service: &Path) -> Result<(), FolderError> {
        let path = service.join(MARK);
        let Self { epoch, state, boot } = self;
        let text = format!("epoch {} of {state} in boot {boot}\n", epoch.0);
        notes::write(service, MARK, text.as_bytes())
            .map_err(|source| FolderError::Io { path, source })
    }
}
