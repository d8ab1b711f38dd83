//! The note that says whether a state folder may lack acknowledged writes after a power cut.
//!
//! A run with `commit = "standby"` need not sync its files. The present file of the service cannot tell how the last run
//! was, because it may have changed while this board was off.

use std::path::Path;

use hedgerow_core::base::id::Digest16;
use serde::{Deserialize, Serialize};

use super::notes;
use crate::error::{FolderError, failed};

/// The note's name in the service's folder.
pub(crate) const LAST_RUN: &str = ".hedgerow-last-run";

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct LastRun {
    /// The version that has run. Releases before 0.5.0 may start another one, and leave the note as it is.
    pub(crate) version: Digest16,
    /// Whether it had `commit = "standby"`, and its folder was not synced after its end.
    pub(crate) is_unsynced: bool,
}

impl LastRun {
    pub(crate) fn read(service: &Path) -> Option<Self> {
        serde_json::from_slice(&notes::read(service, LAST_RUN).ok()??).ok()
    }

    /// Writes the note if it changes. On a full disk, a synced folder does without one.
    pub(crate) fn record(self, service: &Path) -> Result<(), FolderError> {
        if Self::read(service) == Some(self) {
            return Ok(());
        }
        let bytes = serde_json::to_vec(&self).unwrap_or_default();
        match notes::write(service, LAST_RUN, &bytes) {
            Err(_) if !self.is_unsynced => super::forget(service, LAST_RUN),
            written => written.map_err(failed(&service.join(LAST_RUN))),
        }
    }
}
