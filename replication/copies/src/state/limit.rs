//! Warns before the data of a service outgrows what a state can hold.

use std::fs;
use std::path::Path;

use hedgerow_replication::SealedManifest;
use hedgerow_replication::manifest::{ENTRIES_MAX, MANIFEST_BYTES_MAX};
use hedgerow_volume::state::{self, Totals};

const WARNING_PERCENT: u64 = 80;
/// This empty file is beside the states of a service while the newest one is near that limit.
const NOTES: [(Limit, &str, &str); 2] = [
    (Limit::Manifest, "near-limit", "about 16 GB, or 250,000 files"),
    (Limit::Volume, "near-volume-limit", "2 TiB, or 4 million files"),
];

/// What limits the size of a state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Limit {
    Manifest,
    Volume,
}

/// The limit of which a state uses so much that its operator must act.
pub(crate) fn near(state: &SealedManifest) -> Option<Limit> {
    let used = [(state.bytes().len(), MANIFEST_BYTES_MAX), (state.entries.len(), ENTRIES_MAX)];
    is_near(used.map(|(used, limit)| (used as u64, limit as u64))).then_some(Limit::Manifest)
}

/// As [`near`], for a state in place.
pub(crate) fn near_in_place(totals: &Totals) -> Option<Limit> {
    let used = [(totals.chunks, state::CHUNKS_MAX), (totals.entries, state::ENTRIES_MAX)];
    is_near(used).then_some(Limit::Volume)
}

fn is_near(used: [(u64, u64); 2]) -> bool {
    used.iter().any(|(used, limit)| *used >= limit / 100 * WARNING_PERCENT)
}

/// Records which limit the newest state in the folder `store` is near.
pub(crate) fn record(store: &Path, near: Option<Limit>) {
    for (limit, name, _) in NOTES {
        let (note, is_near) = (store.join(name), near == Some(limit));
        if is_near != note.exists() {
            // After an error, the next state tries again.
            let _ = if is_near { fs::write(note, "") } else { fs::remove_file(note) };
        }
    }
}

/// The warning about the service whose states are in `store`.
pub fn warning(store: &Path) -> Option<String> {
    let (_, _, most) = NOTES.iter().find(|(_, name, _)| store.join(name).exists())?;
    Some(format!(
        "its data has reached {WARNING_PERCENT} % of what can be copied: {most}. Beyond that, it is not \
         protected. Remove files, or move some to a local path or to another service"
    ))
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
            record(store.path(), near(&state(entries)));
            assert_eq!(warning(store.path()).is_some(), warns);
        }
        let mut totals = Totals::default();
        for (entries, warns) in [(3_200_000, true), (3_199_999, false)] {
            totals.entries = entries;
            record(store.path(), near_in_place(&totals));
            assert_eq!(warning(store.path()).is_some_and(|it| it.contains("4 million")), warns);
        }
    }
}
