//! Keeps space free for a prune on S3, where retiring a pack is a copy.
//!
//! The reserve is a file of the size of the largest pack. It is written before any pack, and a prune removes it to get
//! space. No rule about concurrent commands depends on it.

use crate::marker::{Marker, RUNNING};
use crate::pack::FILE_BYTES_MAX;
use crate::{Result, Target};

const RESERVE: &str = "reserve";

impl Target {
    /// Writes the reserve unless it is there.
    pub(crate) fn ensure_reserve(&self, marker: &Marker) -> Result<()> {
        if !self.renames_by_copy() || self.has_reserve()? {
            return Ok(());
        }
        // A server could compress zeros.
        let mut bytes = vec![0; FILE_BYTES_MAX];
        blake3::Hasher::new().finalize_xof().fill(&mut bytes);
        self.write(&marker.draft(), &format!("{RUNNING}/{RESERVE}"), bytes)
    }

    /// Repeats `write` without the reserve after any error, because not every server says that it is full.
    pub(crate) fn using_reserve<T>(&self, mut write: impl FnMut() -> Result<T>) -> Result<T> {
        write().or_else(|error| {
            let is_freed = self.renames_by_copy()
                && self.has_reserve().unwrap_or(false)
                && self.remove(&format!("{RUNNING}/{RESERVE}")).is_ok();
            if is_freed { write() } else { Err(error) }
        })
    }

    fn has_reserve(&self) -> Result<bool> {
        let entries = self.entries(RUNNING)?;
        Ok(entries.iter().any(|it| it.name == RESERVE && it.bytes == Some(FILE_BYTES_MAX as u64)))
    }
}
