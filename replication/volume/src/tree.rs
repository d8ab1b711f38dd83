//! Ordered maps from bytes to bytes, as Merkle trees of immutable pages in one file.
//!
//! A [`Root`] is one version of one map. An edit appends the changed pages and gives a new root, which shares all
//! other pages with the old one. Equal rows give an equal root hash, whatever the order of the edits. So two maps
//! are compared at the cost of their difference, on one board ([`Root::diff`]) or between two ([`Import`]).
//!
//! Only [`Trees::commit`] makes roots durable. But each root and iterator stays valid while it is held: compaction
//! moves all roots that exist in memory, and a running iterator keeps the old file open.

mod build;
mod commit;
mod compact;
mod editor;
mod file;
mod import;
mod page;
mod read;
#[cfg(test)]
mod tests;
mod writer;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use hedgerow_replication::vfs::Vfs;

pub use self::commit::Commit;
pub use self::editor::Editor;
pub use self::import::{Import, WANTED_MAX};
pub use self::page::PAGE_BYTES_MAX;
pub use self::read::{Diff, Difference, Keys, Root, Rows};
use self::writer::Writer;
use crate::{Error, Result};

/// The BLAKE3 hash of a page, which covers all rows below it.
pub type Hash = [u8; 32];
/// A key and its value.
pub type Row = (Vec<u8>, Vec<u8>);
/// A key and its new value; `None` removes the row.
pub type Edit = (Vec<u8>, Option<Vec<u8>>);

/// All trees of a volume. Clones share them.
#[derive(Clone, Debug)]
pub struct Trees(Arc<Mutex<Writer>>);

impl Trees {
    /// Opens the index, or creates an empty one. It owns the names `index-*` in the root of `vfs`.
    ///
    /// The caller ensures that it is open only once.
    pub fn open(vfs: Arc<dyn Vfs>) -> Result<Self> {
        Ok(Self(Arc::new(Mutex::new(Writer::open(vfs)?))))
    }

    /// Opens the last commit, also while another process has the index open. All writes fail.
    pub fn open_to_read(vfs: Arc<dyn Vfs>) -> Result<Self> {
        Ok(Self(Arc::new(Mutex::new(Writer::open_to_read(vfs)?))))
    }

    /// Whether both come from one [`Trees::open`].
    pub fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// The last commit.
    pub fn committed(&self) -> Commit {
        lock(&self.0).committed.clone()
    }

    /// Replaces the last commit, atomically and durably.
    ///
    /// If a sync fails, the next opening finds either commit, and all writes fail until then.
    pub fn commit(&self, commit: Commit) -> Result<()> {
        lock(&self.0).commit(commit)
    }

    /// Applies any number of edits. The last edit of a key wins. Ascending keys are cheapest.
    pub fn apply(
        &self,
        root: &Root,
        edits: impl IntoIterator<Item = Result<Edit>>,
    ) -> Result<Root> {
        let mut editor = self.edit(root);
        edits.into_iter().try_for_each(|edit| editor.set(edit?))?;
        editor.root()
    }

    /// Begins a new version of `root`.
    pub fn edit(&self, root: &Root) -> Editor {
        Editor::new(self.clone(), root.clone())
    }

    /// Begins to fetch the peer's tree `target`: at most `bytes_max` of pages that `base` does not have.
    pub fn import(&self, base: &Root, target: Hash, bytes_max: u64) -> Import {
        Import::new(self, base, target, bytes_max)
    }

    /// Frees the space of unused pages now. Writes also do that when about half of the file is unused.
    ///
    /// It needs free space for a copy of the used pages.
    pub fn compact(&self) -> Result<()> {
        lock(&self.0).compact()
    }

    /// Makes later reads come from the file, so that they notice damage.
    pub fn clear_cache(&self) {
        lock(&self.0).file.clear_cache();
    }

    /// The length of the file.
    pub fn file_bytes(&self) -> u64 {
        lock(&self.0).file_bytes()
    }
}

/// Edits in memory.
type Batch = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

fn check_length(what: &str, bytes: usize, bytes_max: usize) -> Result<()> {
    if bytes > bytes_max {
        return Err(Error::invalid(format!(
            "a {what} in the index has {bytes} bytes, but the limit is {bytes_max}"
        )));
    }
    Ok(())
}

/// A panic leaves nothing half changed: the writer counts as failed during its critical steps.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The longest key, and the longest name of a root.
pub const KEY_BYTES_MAX: usize = 1024;
/// The longest value. The largest extended attribute of Linux fits, with its name.
pub const VALUE_BYTES_MAX: usize = 65 * 1024;
/// The longest commit: its blob, and for each root the name and 51 bytes.
pub const COMMIT_BYTES_MAX: usize = 1 << 20;
