//! Keeps the data of a version before another version starts on it (rule `updates-can-be-undone`).
//!
//! Every update ends in a start with another specification, whichever command has ordered it. So this module is the only
//! place that makes such an *undo state*. The state is in the store of its instance, and shares its chunks with the others.
//! For data [in place](crate::in_place), it is one more kept root, and nothing is copied.
//!
//! The node does not know an undo state. Its id is that of an [upload](crate::uploads): no takeover chooses it, and an
//! order can name it on any board.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use hedgerow_core::base::id::{Digest16, Epoch};
use hedgerow_core::interface::io::Begin;
use hedgerow_core::node::Node;
use hedgerow_core::service::order::Instance;
use hedgerow_core::service::spec::{Commit, ServiceSpec};
use hedgerow_core::state::table::CheckpointId;
use hedgerow_core::wire::WIRE_IN_PLACE;
use hedgerow_sys::beneath::Folder;
use hedgerow_sys::clock::unix_now;
use hedgerow_volume::state::{Kind, ROOT, View as _};

use crate::aside::walk;
use crate::board::Board;
use crate::disk::lacks_space;
use crate::error::{CaptureFailure, FolderError, NotUndoable, StorageError};
use crate::folder::{self, EpochMarker};
use crate::kept::undo_list::{UndoState, days_of};
use crate::layout::STATES;
use crate::scans::{flush_all, scratch_segment};
use crate::state::{State, ckpt};
use crate::storage::capture::capture_at_rest;
use crate::trial;
use crate::uploads::{random_id, with_upload_id};
use crate::worker::StoreWorker;
use crate::worker::start::{self, Begun};

/// An undo state leaves at least this much of the disk to the new version, bytes.
pub(crate) const RESERVE_BYTES: u64 = 16 << 20;

/// The version that is about to start.
#[derive(Clone, Copy, Debug)]
pub struct NextVersion {
    /// The digest of the specification in the order.
    pub digest: Digest16,
    pub(crate) days: u16,
    /// A stored state that equals the folder of this start, so that the folder need not be read.
    pub(crate) stored: Option<CheckpointId>,
    /// Whether the epoch continues the one before it. That of a restore or of a failed trial does not.
    pub(crate) continues: bool,
    /// Whether the version is a part of the host program. Then no older version could run in its place.
    pub(crate) is_hosted: bool,
    /// Whether it has the write log. Only then can a file server guard an undo state in place.
    pub(crate) has_log: bool,
    /// Whether it has `commit = "standby"`.
    pub(crate) commits: bool,
    /// How the service resumes if its last run had that setting. None: it has lost its commits.
    pub(crate) after_commits: Option<Begin>,
    /// Whether all members can hold states in place.
    pub(crate) allows_in_place: bool,
}

impl NextVersion {
    /// `spec` is as in the order, with encrypted secrets.
    pub fn of(node: &Node, instance: &Instance, spec: &ServiceSpec) -> Self {
        let row = node.directory().newest().and_then(|newest| newest.table.row(instance));
        Self {
            digest: spec.digest(),
            days: days_of(spec),
            stored: node.trial_base(instance),
            continues: row.is_some_and(|row| row.previous != Epoch::default()),
            is_hosted: spec.is_hosted(),
            has_log: spec.later.log.is_some(),
            commits: spec.replicate.commit == Commit::Standby,
            after_commits: node.resume_from_commits(instance),
            allows_in_place: node.members().below(WIRE_IN_PLACE).next().is_none(),
        }
    }

    /// Whether this version may not start on the present data without an undo state. A return to a version that has run
    /// before the present one may: it must work on a full disk.
    pub(crate) fn needs_undo_state(&self, worker: &StoreWorker) -> bool {
        let Some((present, _)) = worker.storage.catalog.writer() else { return false };
        let mut versions =
            worker.storage.catalog.undo_list().states.into_iter().map(|state| state.version);
        let older =
            versions.find(|version| [present, self.digest].contains(version)).unwrap_or(present);

        // A rollback that is ordered on another board encrypts the old version again, which changes its digest.
        let is_rollback =
            |board: &dyn Board| board.is_rollback(&worker.site.instance.service, self.digest);
        older != self.digest
            && self.days > 0
            && !self.is_hosted
            && !worker.site.board().is_some_and(is_rollback)
    }
}

/// As [`start::begin`]. If another version has written the data, an undo state is kept first.
pub fn begin(
    worker: &mut StoreWorker,
    (service, state): (&Path, &str),
    (epoch, begin): (Epoch, Begin),
    next: NextVersion,
) -> Result<Begun, FolderError> {
    worker.site.finish_recording();

    // A writer is the digest of a version, and the epoch in which it wrote the data.
    let last_writer = worker.storage.catalog.writer();
    let mut writer_to_keep =
        last_writer.filter(|(digest, _)| *digest != next.digest && next.days > 0);
    if let (Some(writer), Some(mark)) = (writer_to_keep, EpochMarker::read(service)?) {
        // Another folder or an uploaded state takes the place of the data, which must then be kept before the start.
        let is_replaced = if mark.epoch == epoch {
            mark.state != state
        } else {
            matches!(begin, Begin::From(id) if id.is_given())
        };
        if is_replaced && mark.epoch == writer.1 {
            writer_to_keep = None;
            // The folder may be set aside already.
            if folder::is_empty_in_use(service, &mark).is_ok_and(|is_empty| !is_empty) {
                keep(worker, writer, NextVersion { stored: None, ..next })
                    .unwrap_or_else(|why| record_fault(worker, &why));
                // The start may fail, and is then tried again.
                worker.storage.record_writer(None);
            }
        }
    }

    // A stored state may take the place of the folder below. It has what the same version wrote.
    let continues = next.continues || worker.continues_folder;
    let began_after = worker.state_behind_folder(begin, next)?;
    let Some(begin) = worker.follow_last_run(begin, next)? else { return Ok(Begun::Lost) };
    let begun = start::begin(worker, service, state, epoch, begin)?;
    if begun != Begun::Ready {
        return Ok(begun);
    }

    // Otherwise the prepared folder is kept, if it holds what that version wrote.
    let has_written = |(_, written_in): &(Digest16, Epoch)| {
        *written_in == epoch
            || (continues && matches!(begin, Begin::From(id) if id.epoch == *written_in))
    };
    if let Some(writer) = writer_to_keep.filter(has_written)
        && let Err(why) = keep(worker, writer, next)
    {
        // A takeover has another epoch, and must bring the service back in any case.
        if writer.1 == epoch && next.needs_undo_state(worker) {
            return Err(NotUndoable(why.to_string()).into());
        }
        record_fault(worker, &why);
    }

    if begin == (Begin::Empty { anew: true })
        && last_writer.is_some_and(|(_, written_in)| written_in != epoch)
    {
        // This board has missed that a service of this name was removed.
        worker.storage.expire_undo_states(0, 0, None)?;
    }

    record_start(worker, (epoch, began_after), next)?;
    Ok(begun)
}

/// As [`begin`], for a version that takes over frozen processes of its predecessor, with their folder and their file server.
pub fn begin_in_running(
    worker: &mut StoreWorker,
    epoch: Epoch,
    next: NextVersion,
) -> Result<(), CaptureFailure> {
    let (log, failed) = (worker.site.log_folder(), CaptureFailure::FileServer);
    log.control().map_err(failed)?.as_ref().map(flush_all).transpose()?;
    worker.site.finish_recording();

    let is_kept = |&(digest, written_in): &(Digest16, Epoch)| {
        digest != next.digest && written_in == epoch && next.days > 0
    };
    if let Some(writer) = worker.storage.catalog.writer().filter(is_kept)
        && let Err(why) = keep(worker, writer, next)
    {
        if next.needs_undo_state(worker) {
            return Err(why);
        }
        record_fault(worker, &why);
    }
    record_start(worker, (epoch, None), next)?;

    // As with a new file server, the log follows no state until the next capture. So neither the standby nor the history
    // gets the writes of a trial. The guard learns of a trial at this cut, too.
    if let Some(server) = log.control().map_err(failed)? {
        server.hold().map_err(failed)?;
        server.cut(scratch_segment(ckpt(random_id()))).map_err(failed)?;
        server.release().map_err(failed)?;
    }
    Ok(())
}

/// Records that the data is about to belong to `next`.
fn record_start(
    worker: &mut StoreWorker,
    (epoch, began_after): (Epoch, Option<CheckpointId>),
    next: NextVersion,
) -> Result<(), FolderError> {
    // A rollback must start on a full disk. Then `adopt` tries again.
    let _ = worker.record_run((next.digest, next.commits), began_after);
    worker.storage.record_writer(Some((next.digest, epoch)));
    trial::before_start(&worker.site.service, epoch, next.stored.is_some())?;
    trial::tell_guard(&worker.site, next.stored.is_some())
}

/// Records the version of an instance that an earlier release has started here, or whose records did not fit.
/// `version` is the one in the order, or in the journal when the agent starts.
pub fn adopt(
    worker: &mut StoreWorker,
    (version, epoch): (Digest16, Epoch),
    commits: bool,
) -> Result<(), FolderError> {
    let service = worker.site.service.clone();
    let mark = EpochMarker::read(&service).ok().flatten();
    let Some(mark) = mark.filter(|mark| mark.epoch == epoch) else { return Ok(()) };

    let writer = worker.storage.catalog.writer().filter(|(_, written_in)| *written_in == epoch);
    let last_version =
        writer.map(|it| it.0).or_else(|| Some(worker.run_note(&mark)?.version)).unwrap_or(version);
    worker.storage.record_writer(Some((last_version, epoch)));
    if last_version != version {
        return Ok(());
    }

    // Without a note, nothing tells whether the folder has edits or fsyncs that the newest state lacks.
    let may_be_ahead = commits && worker.run_note(&mark).is_none();
    let newest = may_be_ahead.then(|| worker.storage.stored_states()).transpose()?;
    worker.record_run((version, commits), newest.map(|mut all| all.pop().unwrap_or_default()))
}

/// Stores the present data as an undo state, and lists it. `writer` is the version that has written it, with its epoch.
fn keep(
    worker: &mut StoreWorker,
    writer: (Digest16, Epoch),
    next: NextVersion,
) -> Result<(), CaptureFailure> {
    // A state that cannot be listed would only take space.
    worker.storage.repaired_undo_list()?;
    let (version, epoch) = writer;
    let service = &worker.site.instance.service;
    let revision = worker.site.board().and_then(|board| board.revision_of(service, version));

    let state = store(worker, next)?;
    let id = state.id();
    let is_empty = !has_file(&state)?;
    let kept = UndoState { id, version, revision, epoch, at: unix_now(), age_s: 0, is_empty };
    Ok(worker.storage.change_undo_list(|catalog| {
        catalog.fault = None;
        catalog.add(kept);
    })?)
}

/// Gives the present data a state with a new id. The folder is read only if no stored state can serve.
fn store(worker: &mut StoreWorker, next: NextVersion) -> Result<State, CaptureFailure> {
    let id = random_id();
    // A stored state that equals the folder only needs a second id.
    match next.stored.and_then(|id| worker.storage.state(id).ok()) {
        Some(State::Listed(state)) => {
            let state = with_upload_id(&state)?;
            let _durable = worker.storage.manifests.store()?.begin(STATES)?.commit(&state)?;
            return Ok(State::Listed(state));
        }
        Some(State::InPlace { root, .. }) if next.has_log => {
            worker.storage.volume()?.keep_as(ckpt(id), &root).map_err(StorageError::from)?;
            return Ok(State::InPlace { id, root });
        }
        _ => {}
    }

    // Data in place needs only one more kept root. Any other folder is captured below.
    if next.has_log
        && let Some(mark) = EpochMarker::read(&worker.site.service)?
        && worker.storage.choose_for_update(&mark.state, next.allows_in_place)?
    {
        worker.storage.in_place().keep_at_rest(id)?;
        return Ok(worker.storage.state(id)?);
    }

    let root = folder_that_fits(worker)?.ok_or_else(|| FolderError::Io {
        path: worker.site.folder().to_owned(),
        source: ErrorKind::StorageFull.into(),
    })?;
    capture_at_rest(&mut worker.storage, &root, with_upload_id).map(State::Listed)
}

/// The state folder. None: its files do not fit, even if they share all chunks of the store.
fn folder_that_fits(worker: &mut StoreWorker) -> Result<Option<PathBuf>, CaptureFailure> {
    let root = state_folder(worker)?;
    let bytes = Folder::open(&root).map_or(0, |top| walk::bytes(&top, Path::new("")));
    let needed = bytes
        .saturating_sub(worker.storage.manifests.store()?.used_bytes())
        .saturating_add(RESERVE_BYTES);
    Ok((!lacks_space(worker.site.folder(), needed)).then_some(root))
}

pub(crate) fn state_folder(worker: &StoreWorker) -> Result<PathBuf, CaptureFailure> {
    let mark = EpochMarker::read(&worker.site.service)?.ok_or(CaptureFailure::OtherEpoch(None))?;
    Ok(folder::in_use(&worker.site.service, &mark)?)
}

fn has_file(state: &State) -> Result<bool, StorageError> {
    let (root, mut last) = match state {
        State::Listed(manifest) => return Ok(manifest.files().next().is_some()),
        State::InPlace { root, .. } => (root, ROOT),
    };

    while let Some((number, node)) = root.next_node(last + 1)? {
        if node.kind == Kind::File {
            return Ok(true);
        }
        last = number;
    }
    Ok(false)
}

/// Tells the operator that a version starts without an undo state.
fn record_fault(worker: &mut StoreWorker, error: &CaptureFailure) {
    tracing::error!(instance = %worker.site.instance, %error, "its data from before the update is not kept");
    // On a full disk, only the log has it.
    let _ = worker.storage.change_undo_list(|catalog| catalog.fault = Some(error.to_string()));
}
