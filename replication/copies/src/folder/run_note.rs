//! The note that says whether a state folder may lack acknowledged writes after a power cut.
//!
//! A run with `commit = "standby"` need not sync its files. The present file of the service cannot tell how the last run
//! was, because it may have changed while this board was off.

use std::path::Path;

use hedgerow_core::base::id::Digest16;
use hedgerow_core::state::table::CheckpointId;
use serde::{Deserialize, Serialize};

use super::{links, notes};
use crate::error::{FolderError, failed};

/// The note's name in the service's folder.
pub(crate) const RUN_NOTE: &str = ".hedgerow-run";

/// Describes the last run in a state folder. Releases before 0.5.0 leave the note as it is, so it names what it is about.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct RunNote {
    pub(crate) version: Digest16,
    /// Whether that version has `commit = "standby"`.
    pub(crate) commits: bool,
    /// The [end](links::ended_at) of a run, after which the folder was synced.
    pub(crate) synced_after: Option<(i64, u32)>,
    /// The newest state when a run with commits began in a synced folder, or got this note. That folder may have more than this state: edits,
    /// or the fsyncs of a version without commits.
    pub(crate) began_after: Option<CheckpointId>,
}

impl RunNote {
    pub(crate) fn read(service: &Path) -> Option<Self> {
        serde_json::from_slice(&notes::read(service, RUN_NOTE).ok()??).ok()
    }

    /// Whether the folder may lack acknowledged writes after a power cut.
    pub(crate) fn is_unsynced(self, service: &Path) -> bool {
        let is_synced = self.synced_after.is_some_and(|end| links::ended_at(service) == Some(end));
        self.commits && !is_synced
    }

    /// Records that a version runs, unless the note says so. Without `began_after`, that field stays as it is. After a
    /// failure, there is no note.
    pub(crate) fn record(
        service: &Path,
        (version, commits): (Digest16, bool),
        began_after: Option<CheckpointId>,
    ) -> Result<(), FolderError> {
        let old = Self::read(service);
        let began_after = began_after.or(old.and_then(|old| old.began_after));
        if old.is_some_and(|old| (old.version, old.began_after) == (version, began_after)) {
            return Ok(());
        }
        let written = Self { version, commits, synced_after: None, began_after }.write(service);
        written.inspect_err(|_| drop(super::forget(service, RUN_NOTE)))
    }

    pub(crate) fn write(self, service: &Path) -> Result<(), FolderError> {
        let bytes = serde_json::to_vec(&self).unwrap_or_default();
        notes::write(service, RUN_NOTE, &bytes).map_err(failed(&service.join(RUN_NOTE)))
    }
}
