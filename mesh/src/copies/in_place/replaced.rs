//! Sets aside the bytes that a repair replaces in a live file.
//!
//! Only the modification time tells an edit behind the mount from damage, and a write of the service can hide that time.
//! All pieces of a service share one entry, because a failing disk can cause thousands. A piece is `PATH/OFFSET.HASH`.

#![warn(clippy::disallowed_methods)]

use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use hedgerow_sys::beneath::Folder;
use hedgerow_volume::volume::Replaced;

use crate::copies::aside::{Aside, Why};
use crate::copies::store_worker::is_nearly_full;

const REASON: &str = "repaired";
const ABOUT: &str = "the bytes that repairs have replaced. They are damage, unless another program has edited these \
                     files while the service was running";
const NAME: &str = "pieces";

/// Returns whether the repair may continue. On a full disk, only a file with further names waits: other programs can reach it.
pub(super) fn set_aside(service: &Path, old: &Replaced<'_>) -> bool {
    let Err(error) = save(service, old) else { return true };
    let file = String::from_utf8_lossy(old.path);
    tracing::error!(?file, %error, "the bytes that a repair replaces cannot be set aside");
    !old.has_links
}

fn save(service: &Path, old: &Replaced<'_>) -> io::Result<()> {
    if old.bytes.is_empty() {
        return Ok(());
    }
    if !old.has_links && is_nearly_full(service) {
        return Err(ErrorKind::StorageFull.into());
    }
    let name = format!("{}.{:.8}", old.offset, blake3::hash(old.bytes).to_hex());
    let write = |top: Folder| {
        top.make_folders(OsStr::from_bytes(old.path), 0o700)?.replace(&name, old.bytes, 0o600)
    };
    let aside = Aside::of(service);
    let entry = aside.entries().into_iter().rfind(|it| it.note.why.reason == REASON);
    match entry.and_then(|it| it.open().ok()) {
        Some(top) => write(top),
        None => aside.write(NAME, Why::new(REASON, ABOUT), |to| {
            write(Folder::open(to.parent().unwrap_or(to))?.make_folders(NAME, 0o700)?)
        }),
    }
}
