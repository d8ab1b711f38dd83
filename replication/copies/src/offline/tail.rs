//! Applies the write log to a stored state in a scratch folder, so that an archive has the newest writes.

use std::error::Error;
use std::ffi::OsString;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::{env, io};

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
    pub state: SealedManifest,
    store: Store,
    _scratch: TempDir,
}

impl WithTail {
    /// Needs space for the state twice in the [`scratch`] folder.
    #[expect(clippy::disallowed_methods, reason = "the operator chooses the scratch folder")]
    pub(super) fn of(
        state: &SealedManifest,
        chunks: &dyn ChunkSource,
        log: &Path,
    ) -> Result<Self, Box<dyn Error>> {
        let (user, tmp_dir) = (geteuid(), tmp_dir());
        if !user.is_root() && state.entries.iter().any(|it| is_foreign(it, user.as_raw())) {
            return Err("only root can keep the owners of its files".into());
        }
        let (disk, bytes) = (statvfs(&tmp_dir)?, state.files().map(|(_, body)| body.size));
        let needed = bytes.fold(0, u64::saturating_add).saturating_mul(2);
        if disk.f_bavail.saturating_mul(disk.f_frsize) < needed {
            let (mib, tmp_dir) = (needed >> 20, tmp_dir.display());
            return Err(format!("{tmp_dir} lacks {mib} MiB: let TMPDIR name a larger disk").into());
        }
        let scratch = scratch()?;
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

/// A new folder that only this user can read.
pub(super) fn scratch() -> io::Result<TempDir> {
    Builder::new()
        .prefix("hedgerow-")
        .permissions(Permissions::from_mode(0o700))
        .tempdir_in(tmp_dir())
}

/// The data folder may be read-only, and `/tmp` may be memory.
fn tmp_dir() -> OsString {
    env::var_os("TMPDIR").unwrap_or("/var/tmp".into())
}

/// Whether another user owns the entry. A hard link has no owner of its own.
fn is_foreign(entry: &Entry, user: u32) -> bool {
    entry.meta.uid != user && !matches!(entry.kind, Kind::HardLink(_))
}
