//! The mark of a witness in its data folder. It is no setting, because a board with data must never become a witness.

use std::io;

use hedgerow_sys::files::write_durably;

use super::home::Home;

const MARK: &str = ".hedgerow-witness";
const TEXT: &str = "This member is a witness: it votes, and runs nothing.\n";

impl Home {
    /// Whether the node of this folder only votes.
    #[doc(hidden)]
    pub fn is_witness(&self) -> bool {
        self.path().join(MARK).exists()
    }

    /// Makes the node of this folder a witness. Call it before the first start.
    ///
    /// # Errors
    /// The folder cannot be written.
    #[doc(hidden)]
    pub fn mark_as_witness(&self) -> io::Result<()> {
        write_durably(&self.path().join(MARK), TEXT.as_bytes())
    }
}
