//! The list of the undo states in one store, and their retention.
//!
//! The list is a file that is replaced in one step. Any thread may read it, and only the store's thread writes it.
//! The file exists twice, because nothing else on a single board says which version has written a state.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use hedgerow_core::base::id::{Digest16, Epoch};
use hedgerow_core::state::table::CheckpointId;
use hedgerow_replication::Store;
use hedgerow_replication::store::StoreError;
use hedgerow_sys::files::write_durably;
use serde::{Deserialize, Serialize};

use super::DAY_S;
use crate::board::REVISIONS_MAX;
use crate::in_place::store_root;
use crate::store_worker::{STATES, StoreWorker, StoreWorkerError, ckpt, is_nearly_full};
use crate::uploads::Opened;

/// The most undo states of one instance. An older one would have no revision to run with.
pub const UNDO_STATES_MAX: usize = REVISIONS_MAX;
/// The name of the file, beside the states.
const FILE: &str = "undo-states";
/// The name of its copy.
const SPARE: &str = "undo-states-spare";
/// The version of a state whose entry was lost.
const UNKNOWN: Digest16 = Digest16([0; 16]);
/// The name of the file with [`StoreWorker::writer`].
const WRITER: &str = "writer";

/// The data of a version at its end.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UndoState {
    pub id: CheckpointId,
    /// The digest of the specification that has written the data.
    pub version: Digest16,
    /// The last revision with that digest. None: the board had none.
    pub revision: Option<u32>,
    /// The epoch in which that version ended.
    pub epoch: Epoch,
    /// When the state was made, in unix seconds by the clock of the board that made it.
    pub at: u64,
    /// For how long boards have run since then. Retention uses no wall clock, because that can jump by years.
    pub age_s: u64,
    /// Whether the state has no file.
    pub is_empty: bool,
}

/// The content of the file.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Catalog {
    /// Oldest first.
    pub states: Vec<UndoState>,
    /// Why the last update on this board has no undo state. The text is for users.
    pub fault: Option<String>,
}

impl UndoState {
    /// Sorts older states first.
    pub fn order(&self) -> (Epoch, Option<u32>, u64) {
        (self.epoch, self.revision, self.at)
    }

    fn has_expired(&self, days: u16) -> bool {
        self.age_s >= u64::from(days) * DAY_S
    }
}

impl Catalog {
    /// The catalog of the store in this folder. Blocks.
    pub fn read(store: &Path) -> Self {
        Self::try_read(store).unwrap_or_default()
    }

    /// As [`Self::read`], for callers that act on what is not listed. It fails if no copy can be read.
    pub fn try_read(store: &Path) -> Result<Self, StoreWorkerError> {
        match Self::read_copy(store, FILE) {
            Ok(Some(catalog)) => Ok(catalog),
            first => {
                Self::read_copy(store, SPARE)?.map_or(first.map(Option::unwrap_or_default), Ok)
            }
        }
    }

    /// None: there is no such file. Damage is an error of the kind `InvalidData`.
    fn read_copy(store: &Path, name: &str) -> Result<Option<Self>, StoreWorkerError> {
        let path = store.join(name);
        let damaged = |error| std::io::Error::new(ErrorKind::InvalidData, error);
        match fs::read(&path).and_then(|json| serde_json::from_slice(&json).map_err(damaged)) {
            Ok(catalog) => Ok(Some(catalog)),
            Err(source) if source.kind() == ErrorKind::NotFound => Ok(None),
            Err(source) => Err(StoreWorkerError::Io { path, source }),
        }
    }

    pub fn find(&self, id: CheckpointId) -> Option<&UndoState> {
        self.states.iter().find(|it| it.id == id)
    }

    /// Whether a state of another board or its version is missing here, and would stay.
    pub fn wants(&self, state: &UndoState, days: u16) -> bool {
        let newer = self.states.iter().filter(|it| it.order() >= state.order()).count();
        let is_missing = self
            .find(state.id)
            .is_none_or(|own| own.version == UNKNOWN && state.version != UNKNOWN);
        is_missing && newer < UNDO_STATES_MAX && !state.has_expired(days)
    }

    pub fn add(&mut self, state: UndoState) {
        self.states.retain(|it| it.id != state.id);
        self.states.push(state);
        self.states.sort_by_key(UndoState::order);
    }
}

/// Opens an undo state without the store's thread, which may be waiting for these very chunks. None: the store in this
/// folder has no such undo state, or has it in place. Blocks.
pub fn open(store: &Path, id: CheckpointId) -> Result<Option<Opened>, StoreError> {
    if Catalog::read(store).find(id).is_none() {
        return Ok(None);
    }
    let root = store_root(store);
    let (has_roots, store) = (root != store, Store::open_to_read(&root)?);
    if has_roots && store.states(STATES).iter().all(|it| it.ckpt != ckpt(id)) {
        return Ok(None);
    }
    Ok(Some(Opened { manifest: store.manifest(STATES, ckpt(id))?, store }))
}

impl StoreWorker {
    pub fn catalog(&self) -> Catalog {
        Catalog::read(self.folder())
    }

    /// The ids of the undo states. If the catalog cannot be read, any state with a given id may be one.
    pub fn undo_ids(&mut self) -> Result<Vec<CheckpointId>, StoreWorkerError> {
        if let Ok(catalog) = Catalog::try_read(self.folder()) {
            return Ok(catalog.states.iter().map(|it| it.id).collect());
        }
        Ok(self.all_states()?.into_iter().filter(|id| id.is_given()).collect())
    }

    /// True also if the catalog cannot be read.
    pub fn has_undo_states(&self) -> bool {
        !Catalog::try_read(self.folder()).is_ok_and(|all| all.states.iter().all(|it| it.is_empty))
    }

    /// Removes the catalog of a removed service that has no undo state, and its folder if nothing else is in it.
    pub fn remove_catalog(&mut self) {
        // What stays does no harm: a new service of this name has other epochs.
        let _ = self.expire_undo_states(0, 0, None);
        for name in [SPARE, FILE, WRITER] {
            let _ = fs::remove_file(self.folder().join(name));
        }
        if fs::remove_dir(self.folder()).is_ok() {
            self.store = None;
        }
    }

    /// Removes lost states from the catalog, so that no command offers them.
    pub fn unlist_undo_states(&mut self, lost: &[CheckpointId]) {
        if self.catalog().states.iter().any(|it| lost.contains(&it.id)) {
            // After a failure, `expire_undo_states` removes them.
            let _ = self.change_catalog(|all| all.states.retain(|it| !lost.contains(&it.id)));
        }
    }

    /// Changes the catalog durably. Nothing is written if it stays the same.
    pub fn change_catalog(
        &mut self,
        change: impl FnOnce(&mut Catalog),
    ) -> Result<(), StoreWorkerError> {
        let before = self.repaired_catalog()?;
        let mut catalog = before.clone();
        change(&mut catalog);
        if catalog == before {
            return Ok(());
        }
        [SPARE, FILE].into_iter().try_for_each(|name| self.write_json(name, &catalog))
    }

    /// Reads the catalog, and writes each copy again that is damaged or differs.
    pub(super) fn repaired_catalog(&mut self) -> Result<Catalog, StoreWorkerError> {
        let catalog = match Catalog::try_read(self.folder()) {
            Err(StoreWorkerError::Io { source, .. }) if source.kind() == ErrorKind::InvalidData => {
                self.rebuild_catalog()?
            }
            read => read?,
        };
        for name in [SPARE, FILE] {
            if !Catalog::read_copy(self.folder(), name)
                .is_ok_and(|it| it.unwrap_or_default() == catalog)
            {
                // On a full disk, the caller may be about to free the space for this.
                let result = self.write_json(name, &catalog);
                tracing::warn!(instance = %self.instance, ?result, "repairing its file {name}");
            }
        }
        Ok(catalog)
    }

    /// Lists each state that may be an undo state. The other board of the instance may still know their versions.
    fn rebuild_catalog(&mut self) -> Result<Catalog, StoreWorkerError> {
        let (mut catalog, dates) = (Catalog::default(), self.dates());
        for id in self.undo_ids()? {
            let at = dates.iter().find(|(of, _)| *of == id).map_or(0, |(_, at)| *at);
            let (version, epoch) = (UNKNOWN, Epoch::default());
            catalog.add(UndoState {
                id,
                version,
                revision: None,
                epoch,
                at,
                age_s: 0,
                is_empty: false,
            });
        }
        Ok(catalog)
    }

    /// The version that writes the newest data of this board, and its epoch. None: unknown.
    pub(super) fn writer(&self) -> Option<(Digest16, Epoch)> {
        serde_json::from_slice(&fs::read(self.folder().join(WRITER)).ok()?).ok()
    }

    /// Sets [`Self::writer`]. A failure must not keep the service from running.
    pub fn record_writer(&mut self, writer: Option<(Digest16, Epoch)>) {
        if self.writer() != writer
            && let Err(error) = self.write_json(WRITER, &writer)
        {
            tracing::warn!(instance = %self.instance, %error, "cannot record the version of its data");
            // New data must not count as that of the old version. This works on a full disk.
            let _ = fs::remove_file(self.folder().join(WRITER));
        }
    }

    fn write_json(&mut self, name: &str, value: &impl Serialize) -> Result<(), StoreWorkerError> {
        self.make()?;
        let path = self.folder().join(name);
        let json = serde_json::to_vec(value).map_err(std::io::Error::from);
        let written = json.and_then(|json| write_durably(&path, &json));
        written.map_err(|source| StoreWorkerError::Io { path, source })
    }

    /// Adds `elapsed_s` to the age of each undo state, and removes those that are too old, too many or lost. A disk that is
    /// nearly full loses one more, but never the newest. `base` is the state that the node may still need.
    pub fn expire_undo_states(
        &mut self,
        elapsed_s: u64,
        days: u16,
        base: Option<CheckpointId>,
    ) -> Result<(), StoreWorkerError> {
        let all = self.repaired_catalog()?.states;
        let most = match is_nearly_full(self.folder()) {
            true => all.len().saturating_sub(1).clamp(1, UNDO_STATES_MAX),
            false => UNDO_STATES_MAX,
        };
        let mut kept = Vec::new();
        for mut state in all.into_iter().rev() {
            state.age_s = state.age_s.saturating_add(elapsed_s);
            let is_in_place = self.kept_root(state.id)?.is_some();
            if !is_in_place && self.store()?.durable(STATES, ckpt(state.id)).is_none() {
                continue;
            }
            let is_read = self.pins.states().any(|id| id == state.id);
            if is_read || kept.len() < most && !state.has_expired(days) {
                kept.insert(0, state);
            } else if Some(state.id) != base && is_in_place {
                self.volume()?.drop_states(&[ckpt(state.id)])?;
            } else if Some(state.id) != base {
                self.store()?.discard(STATES, ckpt(state.id))?;
            }
        }
        self.change_catalog(|catalog| {
            catalog.states = kept;
            catalog.fault.take_if(|_| days == 0);
        })
    }
}
