//! One capture of a manifest with the write log. Only the chunks that the log names are read.

use std::time::{Duration, Instant};

use hedgerow_core::interface::io::Capture;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_files::wire::Control;
use hedgerow_replication::capture::TrackedFolder;
use hedgerow_replication::log::{self, Position, Touched};
use hedgerow_replication::{Layer, SealedManifest};

use super::check_consistent;
use crate::error::CaptureFailure;
use crate::folder::links;
use crate::layout::STATES;
use crate::manifests::Tracked;
use crate::scans::{Freezer, Scans};
use crate::state::{State, ckpt, page_bytes, state_bytes};
use crate::storage::Storage;

/// As [`super::capture_as`], for a service with this file server.
pub(super) fn capture(
    storage: &mut Storage,
    server: Control,
    (id, skip_if): (CheckpointId, Option<CheckpointId>),
    last: bool,
    freezer: &dyn Freezer,
) -> Result<Capture, CaptureFailure> {
    let began = Instant::now();
    let log = storage.site.log_folder();
    let root = links::started_in(&storage.site.service).unwrap_or_default();
    let backing = server.backing().map_err(CaptureFailure::FileServer)?;
    let end = server.flush().map_err(CaptureFailure::FileServer)?.end;

    let (store, kept) = storage.manifests.parts()?;
    let resumable = kept.take().filter(|tracked| tracked.scanned.is_some());
    let Tracked { folder, state, scanned } = match resumable {
        Some(tracked) => kept.insert(tracked),
        None => {
            let folder = TrackedFolder::beneath(&backing, &root, page_bytes())?;
            kept.insert(Tracked { folder, state: None, scanned: None })
        }
    };

    // If the segment after the known state is still empty, nothing has changed since that state.
    let known = state.as_ref().filter(|state| skip_if.map(ckpt) == Some(state.ckpt));
    if let Some(state) = known.filter(|state| !last && end == Some(Position::of(state.ckpt))) {
        return Ok(Capture { bytes: state_bytes(state), stood_ms: 0, unchanged: true });
    }

    let mut draft = store.begin(STATES)?;
    let mut read = |touched: Option<&Touched>, is_held| {
        folder.scan_logged(&backing, touched, is_held, &mut draft).map_err(CaptureFailure::from)
    };
    let scans = Scans { server, log, scanned, read: &mut read };
    let stored = scans.run(Some(ckpt(id)), end, last.then_some(freezer)).store(|| {
        check_consistent(folder.report(), true)?;
        let ancestor = state.as_ref().map(SealedManifest::hash);
        let sealed = folder.seal(ckpt(id), Layer::Instance, ancestor)?;
        let _durable = draft.commit(&sealed)?;
        Ok(sealed)
    });

    let (sealed, paused_for) = stored.inspect_err(|_| folder.doubt())?;
    *state = Some(sealed.clone());
    finish(storage, &State::Listed(sealed), began, paused_for)
}

/// Ends a capture whose state is durable.
pub(crate) fn finish(
    storage: &mut Storage,
    state: &State,
    began: Instant,
    paused_for: Duration,
) -> Result<Capture, CaptureFailure> {
    let (id, bytes, size) = (state.id(), state.bytes(), state.size()?);
    let (paused_us, all_us) = (paused_for.as_micros(), began.elapsed().as_micros());
    tracing::debug!(
        epoch = id.epoch.0,
        id.seq,
        bytes,
        stood_us = paused_us,
        all_us,
        "captured by the log"
    );

    storage.check_for_loss(id, size);
    storage.maintain_history();
    // This state includes the whole log that the board received as a standby. After an error, the next capture removes
    // that log.
    let _ = log::remove_before(&storage.site.log_folder().inbox(), ckpt(id));

    let paused_ms = u32::try_from(paused_for.as_millis()).unwrap_or(u32::MAX);
    Ok(Capture { bytes, stood_ms: paused_ms, unchanged: false })
}
