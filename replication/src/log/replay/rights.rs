//! Lets an unprivileged user change that user's own entries, even if their modes forbid it.
//!
//! The service may have been root, or may have had a file open before it became read-only.

use std::io;

use hedgerow_sys::beneath::Folder;
use rustix::io::Errno;

use super::os;

/// Runs `act`. If access is denied, retries while the owner temporarily has all permissions on `paths` and their
/// ancestors.
pub(super) fn with_rights<T>(
    root: &Folder,
    paths: &[&[u8]],
    act: impl Fn() -> io::Result<T>,
) -> io::Result<T> {
    match act() {
        Err(error) if Errno::from_io_error(&error) == Some(Errno::ACCESS) => {}
        result => return result,
    }

    let mut changed = Vec::new();
    for path in paths {
        let ancestors: Vec<&[u8]> =
            std::iter::successors(Some(*path), |path| parent_of(path)).collect();
        // Errors are ignored here. The retry reports those that matter.
        for pinned in ancestors.into_iter().rev().map_while(|step| root.pin(os(step)).ok()) {
            let mode = pinned.status().mode;
            if mode & OWNER != OWNER && pinned.set_mode(mode | OWNER).is_ok() {
                changed.push(pinned);
            }
        }
    }

    let result = act();
    // Each pinned entry still has the status from before the change.
    changed.iter().try_for_each(|pinned| pinned.set_mode(pinned.status().mode))?;
    result
}

/// The folder that holds `path`; `None` for the root.
pub(super) fn parent_of(path: &[u8]) -> Option<&[u8]> {
    let slash = path.iter().rposition(|byte| *byte == b'/');
    (!path.is_empty()).then(|| &path[..slash.unwrap_or(0)])
}

const OWNER: u32 = 0o700;
