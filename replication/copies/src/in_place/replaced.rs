//! Sets aside the bytes that a repair replaces in a live file.
//!
//! Only the modification time tells an edit behind the mount from damage, and a write of the service can hide that time.
//! A piece is `PATH/OFFSET.HASH`.

#![warn(clippy::disallowed_methods)]

use std::ffi::OsStr;
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use hedgerow_sys::beneath::Folder;
use hedgerow_sys::clock::unix_now;
use hedgerow_volume::volume::Replaced;

use crate::aside::{Aside, Note, Why};
use crate::disk::is_nearly_full;

const REASON: &str = "repaired";
const ABOUT: &str = "the bytes that repairs have replaced. They are damage, unless another program has edited these \
                     files while the service was running";
const NAME: &str = "pieces";
/// The pieces of this time share an entry, because a failing disk can cause thousands. `prune` goes by the age of an entry.
const SHARED_FOR_S: u64 = 3600;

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
    let path = Path::new(OsStr::from_bytes(old.path));
    let write = |top: Folder| {
        let folder = top.make_folders(path, 0o700)?;
        // The writes of the service wait meanwhile, so only a likely edit is worth the syncs.
        if !old.has_links {
            return folder.create(&name, 0o600)?.write_all(old.bytes);
        }
        folder.replace(&name, old.bytes, 0o600)?;
        path.ancestors().skip(1).try_for_each(|it| top.folder(it)?.sync())
    };
    let aside = Aside::of(service);
    let is_open = |it: &Note| it.why.reason == REASON && unix_now().abs_diff(it.at) < SHARED_FOR_S;
    let entry = aside.entries().into_iter().rfind(|it| is_open(&it.note));
    match entry.and_then(|it| it.open().ok()) {
        Some(top) => write(top),
        None => aside.write(NAME, Why::new(REASON, ABOUT), |to| {
            write(Folder::open(to.parent().unwrap_or(to))?.make_folders(NAME, 0o700)?)
        }),
    }
}
