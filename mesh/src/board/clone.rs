//! The mark of a clone in its data folder. Without it, a restarted clone could take the place of the original while that
//! one reboots.

use std::path::PathBuf;

use hedgerow_sys::files::write_durably;

use super::home::Home;

const MARK: &str = ".hedgerow-clone";
const TEXT: &str = "This board is a clone, and runs nothing. Remove this file only if the original is gone permanently.\n";

impl Home {
    /// Whether a node in this folder has found that it is a clone of a running board.
    pub fn is_clone(&self) -> bool {
        self.clone_mark().exists()
    }

    pub(crate) fn mark_as_clone(&self) {
        if let Err(error) = write_durably(&self.clone_mark(), TEXT.as_bytes()) {
            tracing::error!(%error, "cannot record that this board is a clone; switch it off");
        }
    }

    pub(crate) fn clone_mark(&self) -> PathBuf {
        self.path().join(MARK)
    }
}
