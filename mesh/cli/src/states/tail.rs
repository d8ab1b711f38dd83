//! Applies the write log to a stored state in a scratch folder, so that an archive has the newest writes.

use std::error::Error;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

use hedgerow_replication::chunk::ChunkSource;
use hedgerow_replication::log::replay;
use hedgerow_replication::restore::RestoreOptions;
use hedgerow_replication::vfs::OsVfs;
use hedgerow_replication::{CaptureOptions, SealedManifest, Store, StoreConfig, capture, restore};
use tempfile::TempDir;

const SHELF: &str = "state";

/// A state with the changes of its log. Dropping it removes its chunks.
pub(super) struct WithTail {
    pub(super) state: SealedManifest,
    store: Store,
    _scratch: TempDir,
}

impl WithTail {
    /// Needs space for the state twice in the folder for temporary files. The data folder may be read-only.
    pub(super) fn of(
        state: &SealedManifest,
        chunks: &dyn ChunkSource,
        log: &Path,
    ) -> Result<Self, Box<dyn Error>> {
        let private = Permissions::from_mode(0o700);
        let scratch =
            tempfile::Builder::new().prefix("hedgerow-").permissions(private).tempdir()?;
        let [folder, packs] = ["folder", "packs"].map(|name| scratch.path().join(name));
        let options = RestoreOptions { ignore_owners: !rustix::process::geteuid().is_root() };
        restore(state, chunks, &folder, options)?;
        replay(log, state.ckpt, &folder, options)?;

        let mut store = Store::open(Arc::new(OsVfs::new(packs)?), StoreConfig::default())?;
        let mut draft = store.begin(SHELF)?;
        let (ckpt, layer, page_bytes) = (state.ckpt, state.layer, state.page_bytes);
        let all = CaptureOptions { ckpt, layer, page_bytes, now_ns: 0, previous: None, full: true };
        let state = capture(&folder, &all, &mut draft)?.manifest;
        let _durable = draft.commit(&state)?;
        Ok(Self { state, store, _scratch: scratch })
    }

    pub(super) fn chunks(&self) -> impl ChunkSource {
        self.store.chunks(SHELF)
    }
}
