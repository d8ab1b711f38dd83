//! Keeps the last full state of a service that has suddenly lost most of its files.
//!
//! A mistake that deletes them reaches the standby within a second. So each board compares a new state with the one
//! before. If most is gone, it keeps the former state until an operator releases it by removing [`NOTE`]. The node
//! pins that state too, so that `restore` finds it.

use std::fs;
use std::path::{Path, PathBuf};

use hedgerow_core::state::table::CheckpointId;
use serde::{Deserialize, Serialize};

use crate::state::StateSize;

/// The name of the file that records the protected state, beside the states of the service.
pub(crate) const NOTE: &str = "full-state";
/// Only a state with at least this many files or bytes is protected.
const FILES_MIN: u64 = 20;
const BYTES_MIN: u64 = 16 << 20;
/// A loss of files that hold fewer bytes in total is ignored.
const LOSS_BYTES_MIN: u64 = 4096;

/// A full state, and what was left after it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FullState {
    pub(crate) id: CheckpointId,
    pub(crate) had: StateSize,
    pub(crate) left: StateSize,
}

impl StateSize {
    /// Whether a state holds about as much as another one, or more.
    pub(crate) fn is_as_large_as(self, other: Self) -> bool {
        self.files * 10 >= other.files * 9 && self.bytes * 10 >= other.bytes * 9
    }

    /// Whether most of this state is lost if only `now` is left.
    pub(crate) fn lost_most(self, now: Self) -> bool {
        let files = self.files >= FILES_MIN && now.files * 10 < self.files;
        let bytes = self.bytes >= BYTES_MIN && now.bytes * 10 < self.bytes;
        files || bytes || (now.files == 0 && self.bytes >= LOSS_BYTES_MIN)
    }
}

pub(crate) fn read(store: &Path) -> Option<FullState> {
    serde_json::from_slice(&fs::read(store.join(NOTE)).ok()?).ok()
}

/// The message for the operator about the service whose states are in `store`. `runs_here`: this board can restore it.
pub fn describe(store: &Path, service: &str, runs_here: bool) -> Option<String> {
    let FullState { id, had, left } = read(store)?;
    let amount =
        |StateSize { files, bytes, .. }| format!("{files} files with {} KiB", bytes.div_ceil(1024));
    let state = format!("{}.{}", id.epoch.0, id.seq);
    let back = match runs_here {
        true => format!("`hedgerow restore {service} --at {state}` brings them back"),
        false => "the board that runs the service can restore them".to_owned(),
    };
    let note: PathBuf = store.join(NOTE);
    Some(format!(
        "most of its files or bytes are gone: it had {}, and then {}. This board keeps the full snapshot {state}: {back}. If that \
         is intended, remove {}, also on any other board that has this file",
        amount(had),
        amount(left),
        note.display()
    ))
}
