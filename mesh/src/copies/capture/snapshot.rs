//! One capture of a state folder that supports snapshots: flush it to the disk, freeze the service, take a snapshot,
//! resume the service, and only then read what has changed.

use std::time::{Duration, Instant};

use hedgerow_core::interface::io::Capture;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_replication::btrfs::{SnapshotError, subvolume};
use hedgerow_replication::{CaptureOptions, Layer, SealedManifest, Store};

use super::super::emptied::StateSize;
use super::super::snapshots::StateSnapshots;
use super::super::store_worker::{STATES, ckpt};
use super::{CaptureFailure, Freezer, PriorityGuard, page_bytes, wall_ns};

/// Captures the state as `id`. See [`capture_as`](super::capture_as).
pub(super) fn capture(
    store: &mut Store,
    snapshots: &mut StateSnapshots,
    (id, skip_if): (CheckpointId, Option<CheckpointId>),
    last: bool,
    freezer: &dyn Freezer,
) -> Result<(Capture, Option<StateSize>), CaptureFailure> {
    let known = snapshots.newest.clone().filter(|known| skip_if.map(ckpt) == Some(known.ckpt));
    let live = snapshots.all.live();
    subvolume::sync(&live)?;
    let changed_in = Some(subvolume::changed_in(&live)?);
    if let Some(known) = known.as_ref().filter(|_| !last && changed_in == snapshots.changed_in) {
        return Ok((capture_of(known, Duration::ZERO, true), None));
    }
    let raised = PriorityGuard::begin();
    let frozen = freezer.freeze().map_err(CaptureFailure::NotFrozen)?;
    let since = Instant::now();
    let taken = snapshots.all.take(ckpt(id));
    let stayed_frozen = frozen.as_ref().is_none_or(|frozen| frozen.stayed_frozen());
    let thaw = || frozen.iter().for_each(|frozen| frozen.thaw());
    if !last || taken.is_err() || !stayed_frozen {
        thaw();
    }
    drop(raised);
    let paused_for = if frozen.is_some() { since.elapsed() } else { Duration::ZERO };
    let stored = (|| {
        taken?;
        if !stayed_frozen {
            let what = "it was resumed while its state was copied".to_owned();
            return Err(CaptureFailure::Changed(what));
        }
        let options = CaptureOptions {
            ckpt: ckpt(id),
            layer: Layer::Instance,
            page_bytes: page_bytes(),
            now_ns: wall_ns(),
            previous: None,
            full: false,
        };
        let mut draft = store.begin(STATES)?;
        let (state, _) = snapshots.all.read(&options, snapshots.newest.as_ref(), &mut draft)?;
        if let Some(known) = known.filter(|known| is_same(known, &state)) {
            snapshots.all.keep(&[known.ckpt])?;
            return Ok((capture_of(&known, paused_for, true), None));
        }
        let _durable = draft.commit(&state)?;
        let outcome = (capture_of(&state, paused_for, false), Some(StateSize::of(&state)));
        snapshots.keep(state)?;
        Ok(outcome)
    })();
    match &stored {
        Ok(_) => {
            snapshots.changed_in = changed_in;
            if last && frozen.as_ref().is_some_and(|frozen| !frozen.stays()) {
                thaw();
            }
        }
        Err(error) => {
            thaw();
            // Snapshots that belong to no state waste space. An image may be full, or the previous state unreadable.
            match error {
                CaptureFailure::Btrfs(_) | CaptureFailure::Snapshot(SnapshotError::Btrfs(_)) => {
                    snapshots.forget()?;
                }
                _ => snapshots.forget_others()?,
            }
        }
    }
    stored
}

fn capture_of(state: &SealedManifest, paused_for: Duration, unchanged: bool) -> Capture {
    let paused_ms = u32::try_from(paused_for.as_millis()).unwrap_or(u32::MAX);
    Capture { bytes: super::state_bytes(state), stood_ms: paused_ms, unchanged }
}

fn is_same(one: &SealedManifest, other: &SealedManifest) -> bool {
    one.root == other.root && one.entries == other.entries
}
