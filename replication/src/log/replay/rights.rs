//! Lets a user without privileges change entries of its own whose modes forbid that.
//!
//! The service may have been root, or may have had a file open before it became read-only.

use std::io;

use hedgerow_sys::beneath::Folder;
use rustix::io::Errno;

use super::os;

/// Runs `act`. If that is denied, it runs again while the owner has all rights on `paths` and on the folders above them.
pub(super) fn with_rights<T>(
    root: &Folder,
    paths: &[&[u8]],
    act: impl Fn() -> io::Result<T>,
) -> io::Result<T> {
    match act() {
        Err(error) if Errno::from_io_error(&error) == Some(Errno::ACCESS) => {}
        result => return result,
    }
    let mut opened = Vec::new();
    for path in paths {
        let ancestors: Vec<&[u8]> =
            std::iter::successors(Some(*path), |path| above(path)).collect();
        // If a step fails, the second attempt tells what matters.
        for pinned in ancestors.into_iter().rev().map_while(|step| root.pin(os(step)).ok()) {
            let mode = pinned.status().mode;
            if mode & OWNER != OWNER && pinned.set_mode(mode | OWNER).is_ok() {
                opened.push(pinned);
            }
        }
    }
    let result = act();
    opened.iter().try_for_each(|pinned| pinned.set_mode(pinned.status().mode))?;
    result
}

/// The folder that holds `path`; `None` for the root.
pub(super) fn above(path: &[u8]) -> Option<&[u8]> {
    let slash = path.iter().rposition(|byte| *byte == b'/');
    (!path.is_empty()).then(|| &path[..slash.unwrap_or(0)])
}

const OWNER: u32 = 0o700;
