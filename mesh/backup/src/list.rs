//! Lists of blobs. A list is a blob with the names of pages, and a page is a blob with names.
//!
//! A name decides where a page ends. So a list that has changed in one place shares its other pages with the old one.

use crate::Result;
use crate::key::BlobId;

/// A page ends after one name in 256, and at this length.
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

/// The names in a list or in a page.
pub(crate) fn names(blob: &[u8]) -> Vec<BlobId> {
    blob.as_chunks().0.to_vec()
}
