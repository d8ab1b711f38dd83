//! The list of the [undo states](crate::worker::undo) in one store, and of the states
//! [from before takeovers](crate::worker::last_run).
//!
//! The list is a file that is replaced in one step. Any thread may read it, and only the store's thread writes it.
//! The file exists twice, because nothing else on a single board says which version has written a state.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use hedgerow_core::base::extensions::Tag;
use hedgerow_core::base::id::{Digest16, Epoch};
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_sys::files::write_durably;
use serde::{Deserialize, Serialize};

use crate::board::REVISIONS_MAX;
use crate::error::StorageError;

/// The most undo states of one instance. An older one would have no revision to run with.
pub const UNDO_STATES_MAX: usize = REVISIONS_MAX;
/// The name of the file, beside the states.
pub(crate) const FILE: &str = "undo-states";
/// The name of its copy.
pub(crate) const SPARE: &str = "undo-states-spare";
/// The version of a state whose entry was lost.
pub(crate) const UNKNOWN: Digest16 = Digest16([0; 16]);
/// The name of the file with [`Catalog::writer`](crate::kept::Catalog::writer).
pub(crate) const WRITER: &str = "writer";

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
pub struct UndoList {
    /// Oldest first.
    pub states: Vec<UndoState>,
    /// Why the last update on this board has no undo state. The text is for users.
    pub fault: Option<String>,
    /// The last data of runs on this board that another board has continued, oldest first. No rollback uses them, and no
    /// other board copies them. The states [from before restores](crate::kept::Reason::BeforeRestore) are here, too.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub before_takeovers: Vec<UndoState>,
    /// The states that commands have made [from the history](crate::storage::seconds), or have uploaded into the volume.
    /// Oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub temporary: Vec<UndoState>,
    /// The epoch of the last run for which such a state was made or found unnecessary.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) last_run: Option<Epoch>,
}

impl UndoState {
    /// Sorts older states first.
    pub fn order(&self) -> (Epoch, Option<u32>, u64) {
        (self.epoch, self.revision, self.at)
    }

    /// How long it still stays, if such states are kept for `days`.
    pub(crate) fn time_left(&self, days: u16) -> Duration {
        Duration::from_secs((u64::from(days) * DAY_S).saturating_sub(self.age_s))
    }
}

impl UndoList {
    /// The catalog of the store in this folder. Blocks.
    pub fn read(store: &Path) -> Self {
        Self::try_read(store).unwrap_or_default()
    }

    /// As [`Self::read`], for callers that act on what is not listed. It fails if no copy can be read.
    pub fn try_read(store: &Path) -> Result<Self, StorageError> {
        match Self::read_copy(store, FILE) {
            Ok(Some(catalog)) => Ok(catalog),
            first => {
                Self::read_copy(store, SPARE)?.map_or(first.map(Option::unwrap_or_default), Ok)
            }
        }
    }

    /// None: there is no such file. Damage is an error of the kind `InvalidData`.
    pub(crate) fn read_copy(store: &Path, name: &str) -> Result<Option<Self>, StorageError> {
        let path = store.join(name);
        let damaged = |error| std::io::Error::new(ErrorKind::InvalidData, error);
        match fs::read(&path).and_then(|json| serde_json::from_slice(&json).map_err(damaged)) {
            Ok(catalog) => Ok(Some(catalog)),
            Err(source) if source.kind() == ErrorKind::NotFound => Ok(None),
            Err(source) => Err(StorageError::Io { path, source }),
        }
    }

    /// The states of all kinds.
    pub(crate) fn all(&self) -> impl Iterator<Item = &UndoState> {
        self.states.iter().chain(&self.before_takeovers).chain(&self.temporary)
    }

    pub fn find(&self, id: CheckpointId) -> Option<&UndoState> {
        self.all().find(|it| it.id == id)
    }

    /// Whether a state of another board or its version is missing here, and would stay.
    pub fn wants(&self, state: &UndoState, days: u16) -> bool {
        let newer = self.states.iter().filter(|it| it.order() >= state.order()).count();
        let is_missing = self
            .find(state.id)
            .is_none_or(|own| own.version == UNKNOWN && state.version != UNKNOWN);
        is_missing && newer < UNDO_STATES_MAX && !state.time_left(days).is_zero()
    }

    pub fn add(&mut self, state: UndoState) {
        self.states.retain(|it| it.id != state.id);
        self.states.push(state);
        self.states.sort_by_key(UndoState::order);
    }
}

/// The setting `keep_states.update_days` in a specification: a `u16`, little endian.
pub const DAYS_TAG: Tag = Tag::optional(7);
/// How long an undo state is kept without that setting.
pub const DAYS_DEFAULT: u16 = 7;
pub const DAY_S: u64 = 24 * 3600;
/// Another board copies an undo state only if it has the space this many times: the present data comes first.
pub const SPACE_FACTOR: u64 = 2;

/// For how many days the undo states of a service are kept.
pub fn days_of(spec: &ServiceSpec) -> u16 {
    let given = spec.later.extensions.get(DAYS_TAG).and_then(<[u8]>::first_chunk);
    given.map_or(DAYS_DEFAULT, |bytes| u16::from_le_bytes(*bytes))
}

/// Replaces a file in the folder of a store, durably.
pub(crate) fn write_json(
    store: &Path,
    name: &str,
    value: &impl Serialize,
) -> Result<(), StorageError> {
    let path = store.join(name);
    let json = serde_json::to_vec(value).map_err(std::io::Error::from);
    let written = json.and_then(|json| write_durably(&path, &json));
    written.map_err(|source| StorageError::Io { path, source })
}
