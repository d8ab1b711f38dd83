//! Prepares the [state folder](crate::folder) for a start of its service.

#![warn(clippy::disallowed_methods)]

use std::path::Path;

use hedgerow_core::base::id::Epoch;
use hedgerow_core::interface::io::Begin;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_replication::restore::settle;
use hedgerow_sys::beneath::{Folder, Resolution};
use hedgerow_volume::Error;

use crate::damage::Replay;
use crate::error::{FolderError, StorageError, failed};
use crate::folder::identity::{FolderMatch, StateFolder, is_empty};
use crate::folder::legacy::is_own_link;
use crate::folder::{EpochMarker, MARK, boot, forget, links, remember_disk};
use crate::worker::{StoreWorker, preserve};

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

/// Prepares `service`/`state` for `epoch`, as `begin` says. Blocks; call it on the store's thread.
///
/// `state` is the name of the state folder. It is checked first. Then it is resumed, replaced with a stored state, or
/// created. Data that the service does not continue from is set aside before anything replaces it.
pub fn begin(
    worker: &mut StoreWorker,
    service: &Path,
    state: &str,
    epoch: Epoch,
    begin: Begin,
) -> Result<Begun, FolderError> {
    let link = service.join(state);
    let mark = marker_for(worker, service, epoch, begin)?;
    // The folder was prepared for this epoch before, so this is a restart.
    let has_begun_epoch = mark.as_ref().is_some_and(|mark| mark.epoch == epoch);
    if let Some(why) = make_reachable(worker, service, state, begin, has_begun_epoch)? {
        return Ok(Begun::Missing(why));
    }

    worker.images.unlink_if_dangling(&link)?;
    settle(&link).map_err(|source| FolderError::Io { path: link.clone(), source })?;

    // The service file names another state folder than the marker does.
    if let Some(moved) = mark.as_ref().filter(|mark| mark.state != state) {
        preserve::change_folder(worker, service, &moved.state)?;
        if has_begun_epoch {
            make_empty(service, state)?;
            return finish(service, state, epoch);
        }
    }

    let found = StateFolder::find(service, state)?;
    if let Some(why) = check_identity(worker, &found, begin, has_begun_epoch)? {
        return Ok(Begun::Missing(why));
    }

    preserve::before_begin(worker, epoch, begin)?;

    // That may have moved the folder away, so it is looked up again.
    let found = StateFolder::find(service, state)?;
    let folder = found.path();
    let lost_power = has_begun_epoch && mark.as_ref().is_some_and(EpochMarker::lost_power);
    let has_folder = found.device.is_some();
    match (begin, has_begun_epoch, has_folder) {
        // A service that commits need not sync its files, so its folder may lack acknowledged writes.
        (Begin::GoOn { after_power_cut: Some(id) }, true, _) if lost_power => {
            if let Some(mark) = mark.as_ref().filter(|_| has_folder) {
                worker.before_return_to_commit(mark, id)?;
            }
            put_in_place(worker, id, (service, state), folder)?;
        }
        // No stored state is to replace the folder. It stays, and its marker gets the present boot below.
        (Begin::GoOn { .. } | Begin::From(_), true, true) if lost_power => {}
        // A plain restart. The folder may have newer writes than any stored state, and its marker is valid.
        (Begin::GoOn { .. } | Begin::From(_), true, true) => {
            remember_disk(service, state)?;
            return Ok(Begun::Ready);
        }
        // Only the folder has the fsyncs after that state (rule `base-lacks-the-tail`).
        (Begin::From(id), _, true) if worker.keeps_folder(id, epoch)? => {}
        // The service must resume, but no folder of this epoch is here.
        (Begin::GoOn { .. }, _, _) | (Begin::From(_), true, false) => return Ok(Begun::Lost),
        // The first start of this epoch here: the stored state replaces the folder.
        (Begin::From(id), false, _) => {
            preserve::before_replacing(worker, (service, state), (mark.as_ref(), epoch), id)?;
            // The old folder may be set aside now.
            let found = StateFolder::find(service, state)?;
            let folder = found.path();
            let parent = folder.parent().unwrap_or(service);
            if parent.starts_with(service) {
                make(service, parent)?;
            }
            put_in_place(worker, id, (service, state), folder)?;
            if std::mem::take(&mut worker.storage.volume_state.has_damaged_tail) || id.is_given() {
                // A given state may have the epochs of another mesh. After damage, only the former active has the intact files.
                worker.since = Some(epoch);
            }
        }
        (Begin::Empty { anew: is_fresh }, _, _) => {
            if let Some(mark) = &mark
                && is_fresh
                && !has_begun_epoch
                && !is_empty(folder)
            {
                // This board has missed that a service of this name was removed.
                let why = preserve::why_removed(worker, mark, "the files of a removed service");
                preserve::set_aside(worker, (service, state), why, None)?;
            }
            make_empty(service, state)?;
            worker.since = Some(epoch);
        }
    }

    // If a new history starts with this epoch, the state records it. Other boards then set their older folders aside.
    if worker.since.take_if(|since| *since == epoch).is_some() {
        preserve::store_since(StateFolder::find(service, state)?.path(), epoch);
    }
    finish(service, state, epoch)
}

/// Reads the marker. If the power failed before the journal had the start of `epoch`, the service may have written by
/// then. That marker is removed, so that the folder is set aside, unless the start keeps it anyway.
fn marker_for(
    worker: &StoreWorker,
    service: &Path,
    epoch: Epoch,
    begin: Begin,
) -> Result<Option<EpochMarker>, FolderError> {
    match (EpochMarker::read(service)?, begin) {
        (Some(mark), Begin::From(id))
            if mark.epoch == epoch && mark.lost_power() && !worker.keeps_folder(id, epoch)? =>
        {
            forget(service, MARK).map(|()| None)
        }
        (mark, _) => Ok(mark),
    }
}

/// Checks the links in the path to the state folder, and mounts a btrfs image of an earlier release. Returns why the service must wait.
fn make_reachable(
    worker: &mut StoreWorker,
    service: &Path,
    state: &str,
    begin: Begin,
    has_begun_epoch: bool,
) -> Result<Option<String>, FolderError> {
    match links::resolve(service, state) {
        Err(FolderError::Link(why)) if has_begun_epoch || !matches!(begin, Begin::From(_)) => {
            return Ok(Some(why.to_string()));
        }
        resolved => drop(resolved?),
    }

    let Err(error) = worker.images.mount_image() else { return Ok(None) };
    let link = service.join(state);
    // A service that resumes needs the files in the image.
    if is_own_link(&link) && (has_begun_epoch || matches!(begin, Begin::GoOn { .. })) {
        return Ok(Some(format!("its state folder cannot be mounted: {error}")));
    }

    tracing::error!(%error, "the btrfs image of a service cannot be used: it begins without it");
    worker.images.abandon_image(&link)?;
    Ok(None)
}

/// Checks that `found` is the folder in which the service ran. Returns why the service must wait.
///
/// An empty mount point looks like a service without data, and must never replace the data.
fn check_identity(
    worker: &mut StoreWorker,
    found: &StateFolder,
    begin: Begin,
    has_begun_epoch: bool,
) -> Result<Option<String>, FolderError> {
    if matches!(begin, Begin::Empty { .. }) {
        return Ok(None);
    }

    let needs_folder = has_begun_epoch || matches!(begin, Begin::GoOn { .. });
    match found.identify() {
        FolderMatch::Missing(why) | FolderMatch::New(why) if needs_folder => Ok(Some(why)),
        // A restore without the disk would use up the SD card, and the mount would hide the files when the disk is back.
        FolderMatch::Missing(why) => Err(FolderError::Missing(why)),
        FolderMatch::Empty(why) if has_begun_epoch && had_files(worker)? => Ok(Some(why)),
        FolderMatch::Empty(_) | FolderMatch::New(_) | FolderMatch::Same => Ok(None),
    }
}

/// Whether the newest state in the store has files.
fn had_files(worker: &mut StoreWorker) -> Result<bool, FolderError> {
    let Some(newest) = worker.storage.all_states()?.pop() else { return Ok(false) };
    Ok(worker.storage.state(newest).is_ok_and(|state| !state.is_empty()))
}

/// Replaces the state folder with a state from the store. `folder` is its path without links.
pub(crate) fn put_in_place(
    worker: &mut StoreWorker,
    id: CheckpointId,
    (service, state): (&Path, &str),
    folder: &Path,
) -> Result<(), FolderError> {
    // The files are about to be replaced.
    worker.storage.manifests.previous = None;
    let replay = if worker.replays_log { Replay::ForStart } else { Replay::No };

    // A state in place needs only a fold and a rename, if the state folder is on the disk of the store.
    let root = worker.storage.in_place().kept_root(id)?;
    if let Some(root) = root.as_ref().filter(|_| worker.site.can_be_live(state)) {
        return match worker.storage.begin_from_volume((id, root), state, replay) {
            Err(StorageError::Volume(error)) => Err(on_failed_fold(worker, id, error)),
            begun => Ok(begun?),
        };
    }

    // Any other state is written as new files, so no kept state may depend on the old ones. If the state cannot be
    // read, the start fails and those files stay.
    if worker.site.is_live() && worker.storage.state(id).is_ok() {
        worker.storage.in_place().leave_live_folder()?;
    }
    let link = &service.join(state);
    restore_in_place(worker, id, link, folder)?;

    if worker.replays_log {
        let real = Resolution::of(link).map_err(failed(link))?.real;
        worker.storage.replay_log(id, &real, replay).map_err(FolderError::Replay)?;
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
        _ => worker.storage.discard_damaged(id).err().unwrap_or_else(|| error.into()),
    };
    FolderError::Storage(error)
}

/// Writes the state `id` as plain files. If it turns out to be damaged, it is discarded.
fn restore_in_place(
    worker: &mut StoreWorker,
    id: CheckpointId,
    link: &Path,
    folder: &Path,
) -> Result<(), FolderError> {
    let placed = if is_own_link(link) {
        worker.images.replace_link(link, |plain| worker.storage.write_state(id, plain))
    } else {
        worker.storage.write_state(id, folder)
    };
    if placed.as_ref().is_err_and(FolderError::is_loss) {
        worker.storage.discard_damaged(id)?;
    }
    placed
}

/// Makes an empty state folder, unless there is one.
fn make_empty(service: &Path, state: &str) -> Result<(), FolderError> {
    let link = service.join(state);
    if let Some(parent) = link.parent().filter(|_| Folder::open(&link).is_err()) {
        make(service, parent)?;
    }
    make(service, StateFolder::find(service, state)?.path())
}

/// Makes `folder` and its name durable. It is somewhere in `service`, or where a link leads to.
fn make(service: &Path, folder: &Path) -> Result<(), FolderError> {
    let failed = |path: &Path| {
        let path = path.to_owned();
        move |source| FolderError::Io { path, source }
    };
    let is_inside_service = folder.starts_with(service);
    let parent = folder.parent().unwrap_or(folder);
    if !is_inside_service {
        // If the folder above it is missing too, so is the disk.
        Folder::open(parent).map_err(failed(folder))?;
    }

    let real = Resolution::of(folder).map_err(failed(folder))?.real;
    Folder::open("/")
        .and_then(|root| root.make_folders(real.strip_prefix("/").unwrap_or(&real), 0o755))
        .map_err(failed(folder))?;

    // A new name is durable only when the folder that holds it is synced.
    let top =
        if is_inside_service { service.ancestors().nth(2).unwrap_or(service) } else { parent };
    for path in folder.ancestors().skip(1).take_while(|path| path.starts_with(top)) {
        Folder::open(path).and_then(|path| path.sync()).map_err(failed(path))?;
    }
    Ok(())
}

/// Marks a folder that is ready for `epoch`.
fn finish(service: &Path, state: &str, epoch: Epoch) -> Result<Begun, FolderError> {
    remember_disk(service, state)?;
    EpochMarker { epoch, state: state.to_owned(), boot: boot() }.write(service)?;
    Ok(Begun::Ready)
}
