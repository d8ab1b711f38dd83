//! Keeps the data of a version before another version starts on it (rule `updates-can-be-undone`).
//!
//! Every update ends in a start with another specification, whichever command has ordered it. So [`begin`] is the only
//! place that makes such an *undo state*. The state is in the store of its instance, and shares its chunks with the others.
//! For data [in place](super::in_place), it is one more kept root, and nothing is copied.
//!
//! The node does not know an undo state. Its id is that of an [upload](super::uploads): no takeover chooses it, and an
//! order can name it on any board.

mod catalog;
pub mod preflight;

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use hedgerow_core::base::extensions::Tag;
use hedgerow_core::base::id::{Digest16, Epoch};
use hedgerow_core::interface::io::{Begin, Exit};
use hedgerow_core::node::Node;
use hedgerow_core::service::order::Instance;
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_sys::beneath::Folder;
use hedgerow_sys::clock::unix_now;
use hedgerow_volume::state::{Kind, ROOT, View as _};

pub use self::catalog::{Catalog, UNDO_STATES_MAX, UndoState, open};
use super::WIRE_IN_PLACE;
use super::aside::walk;
use super::board::Board;
use super::capture::{CaptureFailure, capture_at_rest};
use super::folder::{self, Begun, EpochMarker, FolderError};
use super::state::State;
use super::store_worker::{STATES, StoreWorker, StoreWorkerError, ckpt, lacks_space};
use super::uploads::{random_id, with_upload_id};

/// The setting `keep_states.update_days` in a specification: a `u16`, little endian.
pub const DAYS_TAG: Tag = Tag::optional(7);
/// How long an undo state is kept without that setting.
pub const DAYS_DEFAULT: u16 = 7;
pub const DAY_S: u64 = 24 * 3600;
/// An undo state leaves at least this much of the disk to the new version, bytes.
const RESERVE_BYTES: u64 = 16 << 20;
/// Another board copies an undo state only if it has the space this many times: the present data comes first.
pub const SPACE_FACTOR: u64 = 2;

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
    /// Whether all members can hold states in place.
    pub(crate) allows_in_place: bool,
}

/// Why a new version may not start. The advice comes first, because a long text is cut off.
#[derive(Debug, thiserror::Error)]
#[error("{what} (`keep_states.update_days = 0` skips that): {0}", what = Exit::NOT_UNDOABLE)]
pub struct NotUndoable(String);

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
            allows_in_place: node.members().below(WIRE_IN_PLACE).next().is_none(),
        }
    }

    /// Whether this version may not start on the present data without an undo state. A return to a version that has run
    /// before the present one may: it must work on a full disk.
    fn needs_undo_state(&self, worker: &StoreWorker) -> bool {
        let Some((present, _)) = worker.writer() else { return false };
        let mut versions = worker.catalog().states.into_iter().map(|it| it.version);
        let older = versions.find(|it| [present, self.digest].contains(it)).unwrap_or(present);
        // A rollback that is ordered on another board encrypts the old version again, which changes its digest.
        let is_rollback =
            |board: &dyn Board| board.is_rollback(&worker.instance.service, self.digest);
        older != self.digest
            && self.days > 0
            && !self.is_hosted
            && !worker.board().is_some_and(is_rollback)
    }
}

/// For how many days the undo states of a service are kept.
pub fn days_of(spec: &ServiceSpec) -> u16 {
    let given = spec.later.extensions.get(DAYS_TAG).and_then(<[u8]>::first_chunk);
    given.map_or(DAYS_DEFAULT, |bytes| u16::from_le_bytes(*bytes))
}

/// As [`folder::begin`]. If another version has written the data, an undo state is kept first.
pub fn begin(
    worker: &mut StoreWorker,
    (service, state): (&Path, &str),
    (epoch, begin): (Epoch, Begin),
    next: NextVersion,
) -> Result<Begun, FolderError> {
    let known = worker.writer();
    let mut old = known.filter(|(digest, _)| *digest != next.digest && next.days > 0);
    if let (Some(writer), Some(mark)) = (old, EpochMarker::read(service)?) {
        let is_replaced = match mark.epoch == epoch {
            true => mark.state != state,
            false => matches!(begin, Begin::From(id) if id.is_given()),
        };
        if is_replaced && mark.epoch == writer.1 {
            old = None;
            // The folder may be set aside already.
            if folder::is_empty_in_use(service, &mark).is_ok_and(|is_empty| !is_empty) {
                keep(worker, writer, NextVersion { stored: None, ..next })
                    .unwrap_or_else(|why| record_fault(worker, &why));
                // The start may fail, and is then tried again.
                worker.record_writer(None);
            }
        }
    }
    let begun = folder::begin(worker, service, state, epoch, begin)?;
    if begun != Begun::Ready {
        return Ok(begun);
    }
    let has_written = |(_, under): &(Digest16, Epoch)| {
        *under == epoch || next.continues && matches!(begin, Begin::From(id) if id.epoch == *under)
    };
    if let Some(writer) = old.filter(has_written)
        && let Err(why) = keep(worker, writer, next)
    {
        // A takeover has another epoch, and must bring the service back in any case.
        if writer.1 == epoch && next.needs_undo_state(worker) {
            return Err(NotUndoable(why.to_string()).into());
        }
        record_fault(worker, &why);
    }
    if begin == (Begin::Empty { anew: true }) && known.is_some_and(|(_, under)| under != epoch) {
        // This board has missed that a service of this name was removed.
        worker.expire_undo_states(0, 0, None)?;
    }
    worker.record_writer(Some((next.digest, epoch)));
    super::trial::before_start(service, epoch, next.stored.is_some())?;
    super::trial::tell_guard(worker, next.stored.is_some())?;
    Ok(begun)
}

/// Records the version of an instance that an earlier release has started here.
pub fn adopt(worker: &mut StoreWorker, (digest, epoch): (Digest16, Epoch)) {
    let mark = EpochMarker::read(&worker.service).ok().flatten();
    let is_known = worker.writer().is_some_and(|(_, under)| under == epoch);
    if !is_known && mark.is_some_and(|mark| mark.epoch == epoch) {
        worker.record_writer(Some((digest, epoch)));
    }
}

fn keep(
    worker: &mut StoreWorker,
    writer: (Digest16, Epoch),
    next: NextVersion,
) -> Result<(), CaptureFailure> {
    // A state that cannot be listed would only take space.
    worker.repaired_catalog()?;
    let ((version, epoch), instance) = (writer, worker.instance.clone());
    let revision = worker.board().and_then(|board| board.revision_of(&instance.service, version));
    let state = store(worker, next)?;
    let (id, is_empty) = (state.id(), !has_file(&state)?);
    let kept = UndoState { id, version, revision, epoch, at: unix_now(), age_s: 0, is_empty };
    Ok(worker.change_catalog(|catalog| {
        catalog.fault = None;
        catalog.add(kept);
    })?)
}

/// Tells the operator that a version starts without an undo state.
fn record_fault(worker: &mut StoreWorker, error: &CaptureFailure) {
    tracing::error!(instance = %worker.instance, %error, "its data from before the update is not kept");
    // On a full disk, only the log has it.
    let _ = worker.change_catalog(|catalog| catalog.fault = Some(error.to_string()));
}

fn has_file(state: &State) -> Result<bool, StoreWorkerError> {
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

fn store(worker: &mut StoreWorker, next: NextVersion) -> Result<State, CaptureFailure> {
    let id = random_id();
    match next.stored.and_then(|id| worker.state(id).ok()) {
        Some(State::Listed(state)) => {
            let state = with_upload_id(&state)?;
            let _durable = worker.store()?.begin(STATES)?.commit(&state)?;
            return Ok(State::Listed(state));
        }
        Some(State::InPlace { root, .. }) if next.has_log => {
            worker.volume()?.keep_as(ckpt(id), &root).map_err(StoreWorkerError::from)?;
            return Ok(State::InPlace { id, root });
        }
        _ => {}
    }
    if next.has_log
        && let Some(mark) = EpochMarker::read(&worker.service)?
        && worker.choose_for_update(&mark.state, next.allows_in_place)?
    {
        worker.keep_at_rest(id)?;
        return Ok(worker.state(id)?);
    }
    let root = folder_that_fits(worker)?.ok_or_else(|| FolderError::Io {
        path: worker.folder().to_owned(),
        source: ErrorKind::StorageFull.into(),
    })?;
    capture_at_rest(worker, &root, with_upload_id).map(State::Listed)
}

fn state_folder(worker: &StoreWorker) -> Result<PathBuf, CaptureFailure> {
    let mark = EpochMarker::read(&worker.service)?.ok_or(CaptureFailure::OtherEpoch(None))?;
    Ok(folder::in_use(&worker.service, &mark)?)
}

/// The state folder. None: its files do not fit, even if they share all chunks of the store.
fn folder_that_fits(worker: &mut StoreWorker) -> Result<Option<PathBuf>, CaptureFailure> {
    let root = state_folder(worker)?;
    let bytes = Folder::open(&root).map_or(0, |top| walk::bytes(&top, Path::new("")));
    let needed = bytes.saturating_sub(worker.store()?.used_bytes()).saturating_add(RESERVE_BYTES);
    Ok((!lacks_space(worker.folder(), needed)).then_some(root))
}
