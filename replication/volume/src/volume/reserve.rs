//! A file that only takes space. On a full disk it gives way to the commit that drops states.

use std::sync::Arc;

use hedgerow_replication::vfs::Vfs;

use crate::fold::STAGE_RESERVE_BYTES;
use crate::fs::Fs;

/// Errors are ignored: the volume also works without the file.
pub(super) struct Reserve {
    vfs: Arc<dyn Vfs>,
    exists: bool,
}

impl Reserve {
    pub(super) fn new(vfs: Arc<dyn Vfs>) -> Self {
        let files = vfs.list("").unwrap_or_default();
        Self { exists: files.iter().any(|it| it.name == NAME && it.len_bytes == BYTES), vfs }
    }

    pub(super) fn fill(&mut self, fs: &dyn Fs) {
        if self.exists || fs.free_bytes().unwrap_or(0) < STAGE_RESERVE_BYTES {
            return;
        }
        // A file system may compress zeros.
        let mut bytes = vec![0; BYTES as usize];
        blake3::Hasher::new().finalize_xof().fill(&mut bytes);
        let _ = self.vfs.remove(NAME);
        self.exists = self.vfs.create(NAME).and_then(|mut file| file.write_at(0, &bytes)).is_ok();
    }

    pub(super) fn release_if_full(&mut self, fs: &dyn Fs) {
        if fs.free_bytes().is_ok_and(|free| free < BYTES) {
            let _ = self.vfs.remove(NAME).and_then(|()| self.vfs.sync_folder(""));
            self.exists = false;
        }
    }
}

const NAME: &str = "reserve";
const BYTES: u64 = if cfg!(test) { 4096 } else { 1 << 20 };
