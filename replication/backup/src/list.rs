//! Lists of blob ids, in two levels. A list is a blob with the ids of its pages. A page is a blob with the listed ids.
//!
//! Page boundaries depend on the ids (content-defined chunking). So a list that has changed in one place shares its
//! other pages with the old list.

use crate::Result;
use crate::key::BlobId;

/// The maximum number of ids in a page. A page also ends after each id whose first byte is 0: one id in 256.
const PAGE_NAMES_MAX: usize = 4096;

/// Builds a list. `put` stores a blob.
#[derive(Debug, Default)]
pub(crate) struct ListWriter {
    page: Vec<u8>,
    pages: Vec<u8>,
}

impl ListWriter {
    pub(crate) fn push(
        &mut self,
        id: BlobId,
        put: impl FnOnce(&[u8]) -> Result<BlobId>,
    ) -> Result<()> {
        self.page.extend(id);
        if id[0] == 0 || self.page.len() >= PAGE_NAMES_MAX * id.len() {
            self.pages.extend(put(&self.page)?);
            self.page.clear();
        }
        Ok(())
    }

    pub(crate) fn finish(mut self, mut put: impl FnMut(&[u8]) -> Result<BlobId>) -> Result<BlobId> {
        if !self.page.is_empty() {
            self.pages.extend(put(&self.page)?);
        }
        put(&self.pages)
    }
}

/// The blob ids in a list or in a page.
pub(crate) fn names(blob: &[u8]) -> Vec<BlobId> {
    blob.as_chunks().0.to_vec()
}
