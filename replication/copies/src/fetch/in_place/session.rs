//! The steps of a fetch that change the volume. Each is a job of the store, and other jobs run between them.

use std::io::ErrorKind;
use std::time::{Duration, Instant};

use hedgerow_core::state::table::CheckpointId;
use hedgerow_replication::chunk::ChunkSource as _;
use hedgerow_volume::follow::Tail;
use hedgerow_volume::tree::{Root, Trees};
use hedgerow_volume::volume::{Chunk, Slot};
use hedgerow_volume::{Demand, Error};

use super::deltas::Pushed;
use super::space;
use crate::disk::Disk;
use crate::fetch::FetchError;
use crate::layout::{FOLDER, STATES, home};
use crate::messages::SLOTS_MAX;
use crate::state::ckpt;
use crate::worker::StoreWorker;

/// The chunks that one job examines.
pub(super) const BATCH_CHUNKS: usize = SLOTS_MAX;
/// Shorter appends are written twice. That is cheaper than the commit which allows them in place.
const APPENDED_BYTES_MIN: u64 = 256 << 10;
/// The limits for the data between two syncs. A state with one photo needs no sync before its fold.
const STEP_BYTES_MIN: u64 = 6 << 20;
const STEP_BYTES_MAX: u64 = 48 << 20;
/// How long one of these syncs should take. The fsyncs of other services may wait for it.
const SYNC_GOAL: Duration = Duration::from_millis(200);

/// What one fetch remembers between its jobs.
pub(super) struct Session {
    id: CheckpointId,
    /// The index that the roots of this fetch are in.
    trees: Option<Trees>,
    /// The head to which the stage belongs. None if the folder is in use: then the chunks go into the packs.
    folds_from: Option<Root>,
    target: Root,
    /// What the fold to `target` will write.
    pub(super) demand: Demand,
    /// The received log before the state.
    tail: Option<Tail>,
    pub(super) pushed: Pushed,
    step_bytes: u64,
    /// What was written since the last sync, outside the stage.
    unsaved_bytes: u64,
}

impl Session {
    pub(super) fn new(id: CheckpointId) -> Self {
        Self {
            id,
            trees: None,
            folds_from: None,
            target: Root::default(),
            demand: Demand::default(),
            tail: None,
            pushed: Pushed::default(),
            step_bytes: STEP_BYTES_MIN,
            unsaved_bytes: 0,
        }
    }

    /// Call it before each step. A write through an index that was closed would damage the open one.
    pub(super) fn check_volume(&mut self, worker: &mut StoreWorker) -> Result<(), FetchError> {
        if self.trees.is_some() && !worker.site.has_volume() {
            return Err(FetchError::Interrupted);
        }
        if self.folds_from.is_some() && !worker.may_fold(self.id) {
            return Err(FetchError::Interrupted);
        }

        let volume = worker.storage.volume()?;
        let trees = self.trees.get_or_insert_with(|| volume.trees().clone());
        let is_same = trees.is_same(volume.trees())
            && self.folds_from.as_ref().is_none_or(|head| head == volume.head());
        is_same.then_some(()).ok_or(FetchError::Interrupted)
    }

    /// Begins to stage a checked state. Returns whether it is the first one here.
    pub(super) fn aim(
        &mut self,
        worker: &mut StoreWorker,
        target: Root,
        demand: Demand,
    ) -> Result<bool, FetchError> {
        let stored = worker.storage.stored_states()?;
        let inbox = worker.site.log_folder().inbox();

        let is_beside = worker.storage.keeps_beside(self.id)?;
        if is_beside
            && let Some(bytes) = worker.storage.lacks_space_beside(&target, demand.chunks)?
        {
            let lack = format!("{} MB, and fewer", bytes.div_ceil(1_000_000));
            return Err(FetchError::DoesNotFit(lack));
        }

        let folds = !is_beside && worker.prepare_to_receive(self.id, &target)?;
        let must_replace =
            folds && space::fits_only_in_place(worker, ckpt(self.id), &target, demand)?;
        if must_replace && worker.is_not_ready {
            worker.make_private(self.id, &target)?;
            space::give_up(worker, ckpt(self.id), &target)?;
            let what = "the outdated copy here has given up its space";
            return Err(FetchError::Repaired(what.to_owned()));
        }

        if let Some(lack) = space::known_lack(worker, demand).filter(|_| folds) {
            // The active then ends the readiness of a standby that cannot take over.
            let error = must_replace.then_some(FetchError::CopyTakesTheSpace);
            return refuse(worker, demand, error.unwrap_or(FetchError::DoesNotFit(lack)));
        }

        self.target = target;
        self.demand = if folds { demand } else { Demand::default() };
        self.check_volume(worker)?;
        let is_live = worker.site.is_live();
        let volume = worker.storage.volume()?;
        self.folds_from = folds.then(|| volume.head().clone());

        // A stored target also saves the next attempt from fetching the index again.
        let is_large = demand.added_bytes >= STEP_BYTES_MIN;
        let has_long_appends = demand.appended_bytes >= APPENDED_BYTES_MIN;
        if folds && !is_live && (is_large || has_long_appends) {
            volume.aim(&self.target)?;
        }

        // The received log after an earlier state may supply chunks, which then need no transfer.
        let mut earlier = stored.iter().rev().filter(|id| **id < self.id).map(|id| ckpt(*id));
        let base = earlier.find_map(|id| Some((id, volume.kept().get(&id)?)));
        self.tail = base.filter(|_| folds && demand.chunks > 0).and_then(|(from, base)| {
            Tail::read(volume.trees(), base, &inbox, from, Some(ckpt(self.id))).ok()
        });

        if folds && is_large {
            check_space(worker, demand)?;
        }
        Ok(stored.is_empty())
    }

    /// Stages what this board has of the next chunks. Returns the others, and the slot at which to continue.
    pub(super) fn lacking(
        &mut self,
        worker: &mut StoreWorker,
        from: Slot,
    ) -> Result<(Vec<Chunk>, Option<Slot>), FetchError> {
        let volume = worker.storage.volume()?;
        let (mut chunks, next) = match self.folds_from {
            Some(_) => volume.lacking(&self.target, from, BATCH_CHUNKS)?,
            None => volume.lacking_to_keep(&self.target, from, BATCH_CHUNKS)?,
        };

        if let Some(tail) = &mut self.tail {
            match tail.stage_for(volume, &self.target, chunks.clone()) {
                Ok(rest) => chunks = rest,
                // The log only saves traffic. An error of the volume comes again.
                Err(_) => self.tail = None,
            }
        }

        let (mut found, mut lacking) = (self.pushed.take_chunks(volume, &mut chunks), Vec::new());

        // After a migration, the states with manifests have most chunks.
        let store = worker.storage.manifests.store()?.chunks(STATES);
        for chunk in &chunks {
            match store.read_chunk(&chunk.id) {
                Ok(bytes) => found.push((*chunk, bytes)),
                Err(_) => lacking.push(*chunk),
            }
        }
        drop(store);

        self.put(worker, found)?;
        Ok((lacking, next))
    }

    /// Checks chunks, and writes them to the stage or to the packs.
    pub(super) fn put(
        &mut self,
        worker: &mut StoreWorker,
        chunks: Vec<(Chunk, Vec<u8>)>,
    ) -> Result<(), FetchError> {
        let volume = worker.storage.volume()?;
        if self.folds_from.is_some() {
            volume.put_all(&chunks)?;
            return self.write_back(worker, 0);
        }

        let mut packed_bytes = 0;
        for (chunk, bytes) in chunks {
            if bytes.len() != chunk.len || volume.pack(&bytes)? != chunk.id {
                return Err(Error::bad_peer("a chunk has the wrong length or content").into());
            }
            packed_bytes += bytes.len() as u64;
        }
        self.write_back(worker, packed_bytes)
    }

    /// Syncs in small steps. Otherwise gigabytes would collect in the page cache, and stall each fsync on this disk.
    pub(super) fn write_back(
        &mut self,
        worker: &mut StoreWorker,
        more_bytes: u64,
    ) -> Result<(), FetchError> {
        let volume = worker.storage.volume()?;
        self.unsaved_bytes += more_bytes;
        let bytes = self.unsaved_bytes + volume.unsaved_bytes();
        if bytes < self.step_bytes || volume.head().is_empty() {
            return Ok(());
        }

        let began = Instant::now();
        volume.save()?;
        let step = if began.elapsed() < SYNC_GOAL { bytes + bytes / 4 } else { bytes / 2 };
        self.step_bytes = step.clamp(STEP_BYTES_MIN, STEP_BYTES_MAX);
        self.unsaved_bytes = 0;
        worker.storage.check_free_space();
        Ok(())
    }

    /// The state is durable when this returns.
    pub(super) fn keep(&mut self, worker: &mut StoreWorker) -> Result<(), FetchError> {
        self.tail = None;
        let folds = self.folds_from.take().is_some();
        if folds {
            worker.make_private(self.id, &self.target)?;
        }
        worker.storage.in_place().before_keep()?;
        self.check_volume(worker)?;

        let (volume, id) = (worker.storage.volume()?, ckpt(self.id));
        if !folds {
            return Ok(volume.keep_as(id, &self.target)?);
        }

        if volume.undo_fits(&self.target)? {
            volume.fold_and_keep(&self.target, id)?;
        } else {
            space::fold_without_undo(worker, &self.target, id)?;
        }
        space::forget_lack(worker);
        Ok(())
    }
}

/// Refuses a state whose new files cannot fit, before they fill the disk.
fn check_space(worker: &mut StoreWorker, demand: Demand) -> Result<(), FetchError> {
    let Some(Disk { free, .. }) = Disk::of(worker.site.folder()) else { return Ok(()) };
    if demand.added_bytes <= free.bytes && demand.added_entries <= free.inodes {
        return Ok(());
    }

    // What earlier attempts have staged is in limbo.
    let space = worker.storage.volume()?.space()?;
    let needed = demand.added_bytes.saturating_sub(space.limbo_bytes);
    let lack = if needed > free.bytes {
        format!("{} MB, and {} MB", needed.div_ceil(1_000_000), free.bytes / 1_000_000)
    } else if space.limbo_bytes == 0 && demand.added_entries > free.inodes {
        format!("{} inodes, and {}", demand.added_entries, free.inodes)
    } else {
        return Ok(());
    };
    refuse(worker, demand, FetchError::DoesNotFit(lack))
}

/// Ends a fetch that does not fit. Older states [give way](space::reclaim_space) to the next one.
fn refuse<T>(worker: &mut StoreWorker, demand: Demand, error: FetchError) -> Result<T, FetchError> {
    space::reclaim_space(worker, demand)?;
    space::note_lack(worker);
    worker.storage.catalog.report_lack_of_space();
    Err(error)
}

/// Discards the stage. The files of the folder stay even without a state: they may become the last copy.
/// Then older states [give way](space::reclaim_space) to what the fetch has tried to stage.
pub(super) fn free_space(worker: &mut StoreWorker, demand: Demand) -> Result<(), FetchError> {
    let private = std::fs::read_dir(home(worker.site.folder()).join(FOLDER));
    let is_folder_empty = private.is_ok_and(|mut names| names.next().is_none());
    if is_folder_empty && worker.storage.all_states()?.is_empty() {
        worker.storage.in_place().remove_volume()?;
        return space::reclaim_space(worker, demand);
    }

    let volume = worker.storage.volume()?;
    let freed = volume.abort().and_then(|()| volume.collect());
    if freed.is_ok() {
        space::reclaim_space(worker, demand)?;
        space::note_failed_stage(worker, demand);
    }

    space::note_lack(worker);
    worker.storage.catalog.report_lack_of_space();
    Ok(freed?)
}

/// Whether the folder is not what the index says, or the index cannot be read.
pub(super) fn is_damage(error: &Error) -> bool {
    use ErrorKind::{IsADirectory, NotADirectory, NotFound};
    match error {
        Error::Io(error) => matches!(error.kind(), NotFound | NotADirectory | IsADirectory),
        other => matches!(other, Error::Damaged(_)),
    }
}

/// Makes the head what the folder holds, and reports the states that are lost. The next fetch fills the gaps.
pub(super) fn repair(worker: &mut StoreWorker) -> Result<(), FetchError> {
    if !worker.site.has_volume() {
        return Ok(());
    }

    worker.storage.in_place().check_index()?;
    if worker.site.is_live() {
        return Ok(worker.storage.in_place().catch_up()?);
    }
    worker.storage.in_place().doubt_head()?;
    worker.storage.volume()?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use hedgerow_core::service::order::Instance;
    use hedgerow_core::trust::record::Name;

    use super::*;
    use crate::queue::StoreWorkers;

    #[test]
    fn a_full_disk_removes_no_file_of_a_folder_without_a_state() {
        let top = hedgerow_testkit::temp_dir();
        let (workers, _) = StoreWorkers::open(top.path()).unwrap();
        let queue = workers.of(&Instance { service: Name::capped("a"), ordinal: 0 }).unwrap();
        let stays = queue.wait(|worker| {
            worker.storage.volume().unwrap();
            let file = home(worker.site.folder()).join(FOLDER).join("orders");
            std::fs::write(&file, "one").unwrap();
            free_space(worker, Demand::default()).unwrap();
            file.exists()
        });
        assert!(stays.unwrap());
    }
}
