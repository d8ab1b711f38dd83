//! Remembers the files that `show --to` has written on this computer.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use hedgerow_sys::clock::unix_now;

use super::compare::{self, Entries};
use crate::orders::Orders;
use crate::orders::imports::listing::Tree;
use crate::remote::edits::write_listing;
use crate::remote::states::on_thread;

/// How much of what `show --to` has written is read again for its listing.
const HASHED_BYTES_MAX: u64 = 1 << 30;

impl Orders {
    /// Records that the files at `path` have come from the service. They are no edits, although the import has had others.
    pub(in crate::orders) async fn note_fetched(&self, service: &str, path: &Path) {
        let Some((tree, kind)) = Tree::open(path).zip(fetched_kind(path)) else { return };
        let listed = on_thread(move || {
            let (top, time) = (tree.top()?, unix_now().to_le_bytes().to_vec());
            write_listing((&top, tree.walk(&top)?), HASHED_BYTES_MAX, time)
        });
        if let Ok(Ok(bytes)) = listed.await {
            self.write_record(service, &kind, &bytes);
        }
    }

    pub(super) fn fetched_listing(&self, service: &str, path: &Path) -> Option<(u64, Entries)> {
        let mut file = File::open(self.record_path(service, &fetched_kind(path)?)).ok()?;
        let mut time = [0; 8];
        file.read_exact(&mut time).ok()?;
        Some((u64::from_le_bytes(time), compare::entries(file).ok()?))
    }
}

/// The kind of record with the listing of the files that were fetched to `path`.
fn fetched_kind(path: &Path) -> Option<String> {
    let real = std::fs::canonicalize(path).ok()?;
    Some(format!("shown-{}", blake3::hash(real.as_os_str().as_encoded_bytes())))
}
