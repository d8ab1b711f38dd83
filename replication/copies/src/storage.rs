//! The one interface to the states of an instance, with [manifests](crate::manifests) and a [volume](crate::in_place)
//! behind it.
//!
//! Other crates cannot ask which of the two holds a state. A method that only one of them needs does nothing for the other.

pub mod capture;
mod choice;
pub mod give_way;
mod given;
pub mod history;
pub mod scrub;
pub mod seconds;
mod size;
mod start;
mod undo_states;

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Instant, SystemTime, UNIX_EPOCH};
use std::{fs, io};

use hedgerow_core::base::id::Epoch;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_replication::CkptId;
use hedgerow_replication::chunk::ChunkSource as _;
use hedgerow_replication::path::RelPath;
use hedgerow_volume::volume::Volume;

use crate::disk::is_nearly_full;
use crate::error::StorageError;
use crate::in_place::{InPlace, VolumeState};
use crate::kept::pins::Pin;
use crate::kept::{Catalog, NEWEST_KEPT};
use crate::layout::STATES;
use crate::manifests::Manifests;
use crate::site::Site;
use crate::state::{State, ckpt, to_checkpoint_id};

/// The states of one instance on this board. All methods block.
#[derive(Debug)]
pub struct Storage {
    pub(crate) site: Site,
    pub catalog: Catalog,
    pub(crate) manifests: Manifests,
    pub(crate) volume_state: VolumeState,
    /// Whether the service is known to have the write log when it runs.
    pub has_log: bool,
    /// Whether all members can hold states in place.
    pub(crate) is_known_to_all: bool,
    /// [`Self::check_history`] does nothing before this time.
    next_history_check: Option<Instant>,
}

impl Storage {
    pub(crate) fn new(site: Site) -> Self {
        Self {
            catalog: Catalog::new(site.clone()),
            manifests: Manifests::new(site.clone()),
            site,
            volume_state: VolumeState::default(),
            has_log: false,
            is_known_to_all: false,
            next_history_check: None,
        }
    }

    pub(crate) fn in_place(&mut self) -> InPlace<'_> {
        let Self { site, catalog, manifests, volume_state: own, .. } = self;
        InPlace { site, own, manifests, catalog }
    }

    pub(crate) fn volume(&mut self) -> Result<&mut Volume, StorageError> {
        self.in_place().into_volume()
    }

    /// Call it before each job of the store.
    pub(crate) fn begin_job(&mut self) {
        // Another program may have moved or replaced the folder since the last job.
        self.volume_state.is_attached = false;
        self.end_offer();
        self.manifests.reopen_if_stopped();
    }

    /// Creates the folder of the store. A file server must not be the one that does so: the name would not be durable.
    pub fn create(&mut self) -> Result<(), StorageError> {
        self.manifests.make()
    }

    /// Call it before the service runs in the prepared folder `state`. `is_guarded`: it has a file server.
    pub fn before_run(&mut self, state: &str, is_guarded: bool) {
        self.in_place().before_run(state, is_guarded);
    }

    /// Call it when the service is stopped, and an operator may edit its files. `is_scanned`: a capture has just run.
    pub fn before_edits(&mut self, is_scanned: bool) -> Result<(), StorageError> {
        self.in_place().before_edits(is_scanned)
    }

    /// Call it before files at or below `path` in the state folder are changed or moved without the file server.
    pub fn before_change(&mut self, path: &Path) -> Result<(), StorageError> {
        self.in_place().catch_up()?;
        self.before_own_change(path)
    }

    /// As [`Self::before_change`], for files that no service changes. That needs no scan.
    pub fn before_own_change(&mut self, path: &Path) -> Result<(), StorageError> {
        self.in_place().secure(path)
    }

    /// Reports the states of a standby whose files another program has removed or changed. `state` names the state folder.
    pub fn check_standby(&mut self, state: &str) {
        self.in_place().on_standby(state);
        if let Err(error) = self.in_place().check_files() {
            tracing::warn!(instance = %self.site.instance, %error, "the files of its copy cannot be checked");
        }
    }

    /// Finds damage in the newest state before a drill, unless the drill does that itself.
    pub fn before_drill(&mut self) {
        // Reading a whole state in place would hold up receipts. Its drill hands damage over to a scrub.
        if !matches!(self.pin_newest_root(), Ok(Some(_))) {
            self.check_newest();
        }
    }

    /// A stored state. The error for an unknown one [is a loss](StorageError::is_loss).
    pub fn state(&mut self, id: CheckpointId) -> Result<State, StorageError> {
        match self.in_place().kept_root(id)? {
            Some(root) => Ok(State::InPlace { id, root }),
            None => Ok(State::Listed(self.manifests.store()?.manifest(STATES, ckpt(id))?)),
        }
    }

    /// Pins the newest state, if it is in place.
    pub(crate) fn pin_newest_root(&mut self) -> Result<Option<(CkptId, Pin)>, StorageError> {
        let Some(id) = self.stored_states()?.pop() else { return Ok(None) };
        Ok(self.in_place().kept_root(id)?.map(|_| (ckpt(id), self.catalog.pins.add(id))))
    }

    /// The complete states, oldest first, without the [undo states](crate::worker::undo).
    pub(crate) fn stored_states(&mut self) -> Result<Vec<CheckpointId>, StorageError> {
        let all = self.all_states()?.into_iter();
        let catalog = LazyCell::new(|| self.catalog.undo_list());
        Ok(all.filter(|id| !id.is_given() || catalog.find(*id).is_none()).collect())
    }

    /// The complete states of both kinds, oldest first.
    pub(crate) fn all_states(&mut self) -> Result<Vec<CheckpointId>, StorageError> {
        let mut all: BTreeSet<_> =
            self.manifests.store()?.states(STATES).iter().map(|state| state.ckpt).collect();
        all.extend(self.in_place().kept_ids()?);
        Ok(all.into_iter().map(to_checkpoint_id).collect())
    }

    /// When a state was stored, by the wall clock.
    pub(crate) fn arrived(&mut self, id: CheckpointId) -> Option<SystemTime> {
        self.in_place()
            .kept_at(id)
            .or_else(|| self.manifests.store().ok()?.arrived(STATES, ckpt(id)))
    }

    /// A small file of the newest state with a manifest. None if there is no such file, or it cannot be read.
    pub fn read_small_file(&mut self, path: &str, bytes_max: u64) -> Option<Vec<u8>> {
        let store = self.manifests.store().ok()?;
        let manifest = store.manifest(STATES, store.states(STATES).last()?.ckpt).ok()?;
        let file = manifest.file(&RelPath::new(path).ok()?)?;

        let chunk = file.chunks(manifest.chunk_bytes).next().filter(|_| file.size <= bytes_max)?;
        store.chunks(STATES).read_chunk(&chunk.id).ok()
    }

    /// When each complete state was stored, by the wall clock: unix seconds, rounded up. Oldest state first.
    pub(crate) fn dates(&mut self) -> Vec<(CheckpointId, u64)> {
        let states = self.stored_states().unwrap_or_default().into_iter();
        let date = |id: CheckpointId| {
            let since = self.arrived(id)?.duration_since(UNIX_EPOCH).ok()?;
            Some((id, since.as_secs() + u64::from(since.subsec_nanos() > 0)))
        };
        states.filter_map(date).collect()
    }

    /// Reads the newest state, and [discards](Self::discard_damaged) it if it is damaged.
    pub fn check_newest(&mut self) {
        let newest = self.stored_states().map(|mut all| all.pop());
        if let Err(error) = newest.and_then(|id| id.map_or(Ok(()), |id| self.discard_damaged(id))) {
            tracing::error!(instance = %self.site.instance, %error, "its newest snapshot cannot be checked");
        }
    }

    /// Handles a state that cannot be read. The lost states are removed from the index, and the node is notified. Otherwise
    /// it would continue offering them or starting from them. Blocks.
    pub fn discard_damaged(&mut self, id: CheckpointId) -> Result<(), StorageError> {
        if let Some(root) = self.in_place().kept_root(id)? {
            return self.in_place().discard_damaged_root(id, &root);
        }

        // Files that are unchanged since the last capture must be read again.
        self.manifests.previous = None;
        let was_there = self.stored_states()?.contains(&id);
        let condemned = self.manifests.store()?.condemn(STATES, ckpt(id))?;
        let lost: Vec<CheckpointId> = condemned.into_iter().map(to_checkpoint_id).collect();
        if lost.is_empty() {
            return Ok(());
        }

        // A late caller may ask for a state that was removed long ago.
        if was_there {
            tracing::error!(instance = %self.site.instance, ?lost, "snapshots here cannot be read: check the disk");
        }
        self.catalog.report_lost(lost);
        Ok(())
    }

    /// Whether the newest state of this epoch was damaged, and nothing has replaced it yet.
    pub fn has_lost_newest(&mut self, epoch: Epoch) -> bool {
        let lost = self.catalog.newest_lost.filter(|id| id.epoch == epoch);
        lost.is_some() && self.stored_states().unwrap_or_default().pop() < lost
    }

    /// Removes all states but these, and those that the catalogue keeps anyway.
    pub(crate) fn keep_only(&mut self, states: &[CheckpointId]) -> Result<(), StorageError> {
        let kept = states.iter().copied().chain(self.catalog.full_state()).chain(self.undo_ids()?);
        let mut pinned: Vec<CkptId> = kept.chain(self.catalog.pins.states()).map(ckpt).collect();

        // An error of the history must not keep a disk full.
        self.catalog.bare_bases.retain(|id| !states.contains(&to_checkpoint_id(*id)));
        let bases = self.trim_history().unwrap_or_default().into_iter().map(|run| run.base);
        let newest = states.iter().max().copied().map(ckpt);
        for base in bases {
            let is_forgotten = Some(base) < newest && !states.contains(&to_checkpoint_id(base));
            self.catalog.bare_bases.extend(is_forgotten.then_some(base));
            pinned.push(base);
        }

        let full = is_nearly_full(self.site.folder());
        self.manifests.store()?.save_space(full);
        let trimmed = self.keep_in_place(&pinned, full);
        let report = match self.manifests.store()?.gc(STATES, &pinned) {
            Err(error) if error.is_loss() => return self.discard_unreadable(),
            done => done?,
        };

        for id in &report.rotten {
            tracing::error!(instance = %self.site.instance, chunk = %id, "a stored chunk is corrupt: check the disk");
        }
        trimmed
    }

    /// Discards the states whose manifests cannot be read. Otherwise they would block garbage collection.
    fn discard_unreadable(&mut self) -> Result<(), StorageError> {
        for state in self.manifests.store()?.states(STATES) {
            let id = to_checkpoint_id(state.ckpt);
            let read = self.manifests.store()?.manifest(STATES, ckpt(id));
            if read.is_err_and(|error| error.is_loss()) {
                self.discard_damaged(id)?;
            }
        }
        Ok(())
    }

    /// Drops the states of both kinds that are neither `pinned` nor among the newest. The store alone would keep its
    /// newest manifests forever.
    pub(crate) fn keep_in_place(
        &mut self,
        pinned: &[CkptId],
        is_full: bool,
    ) -> Result<(), StorageError> {
        let roots = self.in_place().kept_ids()?;
        if roots.is_empty() {
            return Ok(());
        }

        let all = self.all_states()?.into_iter().map(ckpt);
        let old = all.rev().skip(if is_full { 1 } else { NEWEST_KEPT });
        let (old_roots, old_manifests): (Vec<_>, Vec<_>) =
            old.filter(|id| !pinned.contains(id)).partition(|id| roots.contains(id));

        let is_volume_outdated = old_roots.len() == roots.len() && !self.site.is_live();
        if is_volume_outdated && self.in_place().volume_index()?.target().is_none() {
            // The service has returned to manifests.
            return self.in_place().remove_volume();
        }
        if !old_roots.is_empty() {
            self.in_place().volume_index()?.drop_states(&old_roots)?;
        }

        let store = self.manifests.store()?;
        if !old_manifests.is_empty() && old_manifests.len() == store.states(STATES).len() {
            store.forget(STATES)?;
            self.manifests.previous = None;
        }
        Ok(())
    }

    /// Removes all states, and the folder of the store.
    pub(crate) fn remove(&mut self) -> Result<(), StorageError> {
        self.in_place().remove_volume()?;
        self.manifests.store()?.forget(STATES)?;
        self.manifests.store = None;

        match fs::remove_dir_all(&self.site.folder) {
            Err(source) if source.kind() != io::ErrorKind::NotFound => {
                Err(StorageError::Io { path: self.site.folder.clone(), source })
            }
            _ => Ok(()),
        }
    }
}
