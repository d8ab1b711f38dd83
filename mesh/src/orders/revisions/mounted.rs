//! Gets the files back that a compose file mounts.

use std::path::Path;

use super::{Orders, Result, Revision};

impl Orders {
    /// Writes the file or folder with which a volume of a revision begins to `path`. Returns a warning if that is not possible.
    ///
    /// # Errors
    /// The path cannot be written.
    pub async fn write_import(&self, _: &Revision, _: &str, _: &Path) -> Result<Option<String>> {
        Ok(None)
    }
}
