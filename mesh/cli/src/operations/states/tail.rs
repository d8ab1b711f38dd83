//! Applies the write log to a stored state in a scratch folder, so that an archive has the newest writes.

use std::env;
use std::error::Error;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

use hedgerow_replication::chunk::ChunkSource;
use hedgerow_replication::log::replay;
use hedgerow_replication::manifest::{Entry, Kind};
use hedgerow_replication::restore::RestoreOptions;
use hedgerow_replication::vfs::OsVfs;
use hedgerow_replication::{CaptureOptions, SealedManifest, Store, StoreConfig, capture, restore};
use rustix::fs::statvfs;
use rustix::process::geteuid;
use tempfile::{Builder, TempDir};

const INSTANCE: &str = "state";

/// A state with the changes of its log. Dropping it removes its chunks.
pub(super) struct WithTail {
    pub(crate) state: SealedManifest,
    store: Store,
    _scratch: TempDir,
}

impl WithTail {
    /// Needs space for the state twice in `TMPDIR` or `/var/tmp`. The data folder may be read-only, and `/tmp` may be memory.
    pub(super) fn of(
        state: &SealedManifest,
        chunks: &dyn ChunkSource,
        log: &Path,
    ) -> Result<Self, Box<dyn Error>> {
        let (user, tmp_dir) = (geteuid(), env::var_os("TMPDIR").unwrap_or("/var/tmp".into()));
        if !user.is_root() && state.entries.iter().any(|it| is_foreign(it, user.as_raw())) {
            return Err("only root can keep the owners of its files".into());
        }
        let (disk, bytes) = (statvfs(&tmp_dir)?, state.files().map(|(_, body)| body.size));
        let needed = bytes.fold(0, u64::saturating_add).saturating_mul(2);
        if disk.f_bavail.saturating_mul(disk.f_frsize) < needed {
            let (mib, tmp_dir) = (needed >> 20, tmp_dir.display());
            return Err(format!("{tmp_dir} lacks {mib} MiB: let TMPDIR name a larger disk").into());
        }
        let private = Permissions::from_mode(0o700);
        let scratch =
            Builder::new().prefix("hedgerow-").permissions(private).tempdir_in(tmp_dir)?;
        let [folder, packs] = ["folder", "packs"].map(|name| scratch.path().join(name));
        let options = RestoreOptions { ignore_owners: !user.is_root() };
        restore(state, chunks, &folder, options)?;
        replay(log, state.ckpt, &folder, options)?;

        let mut store = Store::open(Arc::new(OsVfs::new(packs)?), StoreConfig::default())?;
        let mut draft = store.begin(INSTANCE)?;
        let (ckpt, layer, page_bytes) = (state.ckpt, state.layer, state.page_bytes);
        let all = CaptureOptions { ckpt, layer, page_bytes, now_ns: 0, previous: None, full: true };
        let state = capture(&folder, &all, &mut draft)?.manifest;
        let _durable = draft.commit(&state)?;
        Ok(Self { state, store, _scratch: scratch })
    }

    pub(super) fn chunks(&self) -> impl ChunkSource {
        self.store.chunks(INSTANCE)
    }
}

/// Whether another user owns the entry. A hard link has no owner of its own.
fn is_foreign(entry: &Entry, user: u32) -> bool {
    entry.meta.uid != user && !matches!(entry.kind, Kind::HardLink(_))
}
