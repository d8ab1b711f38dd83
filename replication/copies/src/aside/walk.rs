//! Visits all files below a path that a service can change.

use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use hedgerow_sys::beneath::{Folder, Status};

/// The maximum number of names that one walk visits: four times as many as a state can have.
const NAMES_MAX: usize = 1 << 21;
/// The maximum number of files whose further names a walk still expects.
const LINKED_MAX: usize = 1 << 18;

/// Calls `visit` for everything at and below `path` that is not a folder, until it breaks. Returns whether it did.
pub fn files(
    top: &Folder,
    path: &Path,
    mut visit: impl FnMut(&Path, &Status) -> ControlFlow<()>,
) -> io::Result<bool> {
    let status = top.status(path)?;
    if !status.is_folder() {
        return Ok(visit(path, &status).is_break());
    }
    let (mut waiting, mut seen): (Vec<PathBuf>, usize) = (vec![path.to_owned()], 0);
    while let Some(path) = waiting.pop() {
        let folder = top.folder(&path)?;
        for name in folder.list()? {
            seen += 1;
            if seen > NAMES_MAX {
                return Err(io::Error::other("it has too many files"));
            }
            let name = name?;
            let (status, path) = (folder.status(&name)?, path.join(name));
            if status.is_folder() {
                waiting.push(path);
            } else if visit(&path, &status).is_break() {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// The size of the files at and below `path`, as far as they can be read.
pub fn bytes(top: &Folder, path: &Path) -> u64 {
    let mut sum = 0_u64;
    let _ = files(top, path, |_, status| {
        // A sparse file needs less than its length.
        sum = sum.saturating_add(status.len.min(status.blocks.max(1).saturating_mul(512)));
        ControlFlow::Continue(())
    });
    sum
}

/// The disk space of those files. Each name of a file with hard links gets its share.
pub fn disk_bytes(top: &Folder, path: &Path) -> u64 {
    let mut sum = 0_u64;
    let _ = files(top, path, |_, status| {
        sum = sum.saturating_add(status.blocks.saturating_mul(512) / status.names.max(1));
        ControlFlow::Continue(())
    });
    sum
}

/// Whether a file in this folder may have a hard link outside of it.
pub(crate) fn has_outside_links(top: &Folder) -> bool {
    let mut unseen = BTreeMap::new();
    let walked = files(top, Path::new(""), |_, status| {
        let names = unseen.remove(&status.inode).unwrap_or(status.names);
        if names > 1 {
            unseen.insert(status.inode, names - 1);
        }
        if unseen.len() > LINKED_MAX { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    walked.is_err() || !unseen.is_empty()
}
