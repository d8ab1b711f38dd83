//! Warns before the data of a service outgrows the manifest that lists it.

use std::fs;
use std::path::Path;

use hedgerow_replication::SealedManifest;
use hedgerow_replication::manifest::{ENTRIES_MAX, MANIFEST_BYTES_MAX};

/// This empty file is beside the states of a service while the newest one is near the limit.
const NOTE: &str = "near-limit";
const WARNING_PERCENT: usize = 80;

/// Whether a state uses so much of a limit that its operator must act.
pub(super) fn is_near(state: &SealedManifest) -> bool {
    let used = [(state.bytes().len(), MANIFEST_BYTES_MAX), (state.entries.len(), ENTRIES_MAX)];
    used.iter().any(|(used, limit)| *used >= limit / 100 * WARNING_PERCENT)
}

/// Records whether the newest state in the folder `store` is near the limit.
pub(super) fn record(store: &Path, is_near: bool) {
    let note = store.join(NOTE);
    if is_near != note.exists() {
        // After an error, the next state tries again.
        let _ = if is_near { fs::write(note, "") } else { fs::remove_file(note) };
    }
}

/// The warning about the service whose states are in `store`.
pub(crate) fn warning(store: &Path) -> Option<String> {
    store.join(NOTE).exists().then(|| {
        format!(
            "its data has reached {WARNING_PERCENT} % of what can be copied: about 16 GB, or 250,000 files. Beyond \
             that, it is not protected. Remove files, or move some to a local path or to another service"
        )
    })
}

#[cfg(test)]
mod tests {
    use hedgerow_replication::manifest::{Entry, Kind, ManifestBuilder, Meta};
    use hedgerow_replication::path::{Blob, RelPath};
    use hedgerow_replication::{CkptId, Layer};

    use super::*;

    /// A state whose manifest has about one KiB for each entry.
    fn state(entries: u32) -> SealedManifest {
        let empty = ManifestBuilder::new(CkptId::default(), Layer::Instance, 4096).seal().unwrap();
        let link = |number| Entry {
            path: RelPath::new(format!("{number:014}")).unwrap(),
            meta: Meta::default(),
            kind: Kind::Symlink(Blob(vec![b'x'; 1000])),
        };
        let mut manifest = (*empty).clone();
        manifest.entries = (0..entries).map(link).collect();
        manifest.seal().unwrap()
    }

    #[test]
    fn the_warning_lasts_while_the_state_is_near_the_limit() {
        let store = hedgerow_testkit::temp_dir();
        for (entries, warns) in [(26 << 10, true), (25 << 10, false)] {
            record(store.path(), is_near(&state(entries)));
            assert_eq!(warning(store.path()).is_some(), warns);
        }
    }
}
