//! Limits the expanded size of a compose file. A few lines of aliases, variables or `extends` can expand to gigabytes.

use std::cell::{Cell, RefCell};

use crate::disk::Disk;
use crate::error::{ComposeError, Place};
use crate::file::Source;

/// The maximum number of bytes that are read or copied for one compose file, with the files that it names.
const EXPANDED_BYTES_MAX: usize = 16 << 20;

/// The bytes and files that were read or copied so far.
#[derive(Default)]
pub(crate) struct Budget {
    bytes: Cell<usize>,
    pub(crate) disk: Disk,
    pub(crate) sources: RefCell<Vec<Source>>,
}

/// The budget is used up.
#[derive(Debug, thiserror::Error)]
#[error(
    "with its aliases, variables and `extends`, the file grows to more than {} MiB: look for a value that repeats itself",
    EXPANDED_BYTES_MAX >> 20
)]
pub(crate) struct TooLarge;

impl Budget {
    pub(crate) fn on(disk: &Disk) -> Self {
        Self { disk: disk.clone(), ..Self::default() }
    }

    pub(crate) fn spend(&self, bytes: usize) -> Result<(), TooLarge> {
        self.bytes.set(self.bytes.get().saturating_add(bytes));
        if self.bytes.get() <= EXPANDED_BYTES_MAX { Ok(()) } else { Err(TooLarge) }
    }

    /// Like `spend`, but the error has the file position `at`.
    pub(crate) fn spend_at(&self, bytes: usize, at: &Place) -> Result<(), ComposeError> {
        self.spend(bytes).map_err(|error| at.error(error.to_string()))
    }
}
