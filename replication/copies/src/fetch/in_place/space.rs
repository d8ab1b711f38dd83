//! Frees space for a state on a standby whose disk cannot hold both the old and the new content.

use std::fs::{self, File};
use std::path::Path;
use std::time::{Duration, Instant};

use hedgerow_replication::CkptId;
use hedgerow_replication::log::segments;
use hedgerow_volume::Demand;
use hedgerow_volume::state::{CHUNK, View as _};
use hedgerow_volume::tree::Root;

use crate::disk::{Disk, Space, lacks_space};
use crate::fetch::FetchError;
use crate::worker::{FailedStage, StoreWorker};

/// So long, the node may drop older states, and the mesh may find a standby with more space. A row that has just
/// become ready is known by then, too.
const GIVE_UP_AFTER: Duration = Duration::from_secs(if cfg!(test) { 0 } else { 20 });
/// An earlier failure belongs to another copy. One attempt can take this long on a slow link.
const FORGET_AFTER: Duration = Duration::from_secs(6 * 3600);
/// For the index and the log.
const RESERVE_BYTES: u64 = 32 << 20;
/// A stage that has filled the disk is tried again when the disk has so much more space for it.
const RETRY_GAIN_BYTES: u64 = 4 << 20;
/// It is also tried again after this time, because newer content may compress better.
const RETRY_AFTER: Duration = Duration::from_secs(1800);

/// A fetch has failed for lack of space.
pub(super) fn note_lack(worker: &mut StoreWorker) {
    let since = lacks_since(worker).unwrap_or_else(Instant::now);
    worker.lacks_space = Some((since, Instant::now()));
}

/// A stage has filled the disk, and is discarded.
pub(super) fn note_failed_stage(worker: &mut StoreWorker, demand: Demand) {
    let (at, bytes) = (Instant::now(), staged_bytes(demand));
    let disk = Disk::of(worker.site.folder());
    worker.failed_stage = disk.map(|disk| FailedStage { at, bytes, free_bytes: disk.free.bytes });
}

/// The lack of space, if this stage would fail like the last one. Chunks are compressed, so only an attempt shows that a stage does not
/// fit, but each attempt wears the card.
pub(super) fn known_lack(worker: &mut StoreWorker, demand: Demand) -> Option<String> {
    let (bytes, free) = (staged_bytes(demand), Disk::of(worker.site.folder())?.free.bytes);
    worker.failed_stage.take_if(|failed| {
        let gained = (free + failed.bytes).saturating_sub(failed.free_bytes + bytes);
        let may_fit = gained >= RETRY_GAIN_BYTES || needed_bytes(demand) <= free;
        may_fit || failed.at.elapsed() >= RETRY_AFTER
    });

    let needed = needed_bytes(demand).div_ceil(1_000_000);
    worker.failed_stage.map(|_| format!("up to {needed} MB, and {} MB", free / 1_000_000))
}

/// A state has fitted, or the old copy is gone.
pub(super) fn forget_lack(worker: &mut StoreWorker) {
    (worker.lacks_space, worker.failed_stage) = (None, None);
}

fn lacks_since(worker: &StoreWorker) -> Option<Instant> {
    let (since, last) = worker.lacks_space?;
    (last.elapsed() < FORGET_AFTER).then_some(since)
}

/// Folds and keeps a state whose undo does not fit. The default history goes first, because checkpoints may then stay.
pub(super) fn fold_without_undo(
    worker: &mut StoreWorker,
    target: &Root,
    id: CkptId,
) -> Result<(), FetchError> {
    if lacks_since(worker).is_none() && worker.storage.drop_default_history()? {
        note_lack(worker);
        return Err(FetchError::Repaired("older snapshots here give up their space".to_owned()));
    }
    let mut older = worker.storage.in_place().kept_ids()?;
    let folded = worker.storage.volume()?.fold_and_keep_only(target, id);
    // An error may come after the commit.
    let left = worker.storage.in_place().kept_ids()?;
    older.retain(|it| !left.contains(it));
    worker.storage.volume_state.replaced.extend(older);
    Ok(folded?)
}

/// Whether `target` has not fitted for a while, and would fit in place of the outdated copy here.
pub(super) fn fits_only_in_place(
    worker: &mut StoreWorker,
    id: CkptId,
    target: &Root,
    demand: Demand,
) -> Result<bool, FetchError> {
    let has_waited = lacks_since(worker).is_some_and(|at| at.elapsed() >= GIVE_UP_AFTER);
    if !has_waited || fits(worker, demand) {
        return Ok(false);
    }
    let log_bytes = worker.site.log_folder().received_bytes_before(id);
    let volume = worker.storage.volume()?;
    let (space, head) = (volume.space()?, Space::of_totals(&volume.head().totals()?));
    let available =
        space.free_bytes + space.limbo_bytes + space.pack_bytes + head.bytes + log_bytes;
    Ok(Space::of_totals(&target.totals()?).bytes + RESERVE_BYTES <= available)
}

/// Drops all states and their log, and removes the content that `target` does not have. The folder must be private.
pub(super) fn give_up(
    worker: &mut StoreWorker,
    id: CkptId,
    target: &Root,
) -> Result<(), FetchError> {
    let all = worker.storage.in_place().kept_ids()?;
    worker.storage.in_place().report_given_up(all);
    worker.storage.volume()?.free_space_for(target, false)?;
    remove_log(&worker.site.log_folder().inbox(), id);
    remove_log(&worker.site.log_folder().history(), id);
    let demand = Demand::between(worker.storage.volume()?.head(), target)?;
    if !fits(worker, demand) {
        worker.storage.volume()?.free_space_for(target, true)?;
    }
    forget_lack(worker);
    Ok(())
}

/// Removes the log before the state `target`. The later segments stay, because their session may go on confirming writes.
///
/// A session that still appends to a removed segment ends. After an error, the next fetch lacks the space again.
fn remove_log(inbox: &Path, target: CkptId) {
    let all = segments(inbox).unwrap_or_default();
    for (base, _) in all.into_iter().filter(|(base, _)| *base < target) {
        let path = inbox.join(base.to_string());
        // The session has the last segment open, so its removal alone would free nothing.
        let opened = File::options().write(true).open(&path);
        let _ = fs::remove_file(&path).and(opened).and_then(|segment| segment.set_len(0));
    }
}

/// Lets older states give way after a fetch has failed for lack of space. Fails with the reason if the next one can succeed.
pub(super) fn reclaim_space(worker: &mut StoreWorker, demand: Demand) -> Result<(), FetchError> {
    // Whether the fold needs further space depends on the file system and on the files.
    let (least, most) = (staged_bytes(demand) + RESERVE_BYTES / 2, needed_bytes(demand));
    if worker.storage.reclaim_space(least)? || worker.storage.reclaim_space(most)? {
        return Err(FetchError::Repaired("older snapshots have given up their space".to_owned()));
    }
    Ok(())
}

fn fits(worker: &StoreWorker, demand: Demand) -> bool {
    !lacks_space(worker.site.folder(), needed_bytes(demand))
}

/// An overwritten chunk needs space in the packs, and the fold may ask for as much again.
fn needed_bytes(demand: Demand) -> u64 {
    staged_bytes(demand) + demand.overwritten_chunks * CHUNK + RESERVE_BYTES
}

fn staged_bytes(demand: Demand) -> u64 {
    let in_place = demand.added_bytes + demand.appended_bytes.min(demand.chunks * CHUNK);
    in_place + demand.overwritten_chunks * CHUNK
}
