//! The checks that a manifest must pass before anything of it is used.
//!
//! They are about safety: where a restore would write, and how much it would allocate. They do not ask
//! whether the service can use the state.

use std::collections::BTreeSet;

use super::{Kind, Manifest, ManifestError, Meta, XATTR_BYTES_MAX, XATTRS_MAX};
use crate::chunk::{CHUNK_BYTES_MAX, CHUNK_BYTES_MIN};
use crate::path::{NAME_BYTES_MAX, PATH_BYTES_MAX, RelPath};

/// Longest file: what a signed 64-bit offset can address.
const FILE_BYTES_MAX: u64 = i64::MAX as u64;

pub(super) fn check(manifest: &Manifest) -> Result<(), ManifestError> {
    let sizes = CHUNK_BYTES_MIN..=CHUNK_BYTES_MAX;
    let fits = |bytes: u32| bytes.is_power_of_two() && sizes.contains(&bytes);
    let header = |why| Err(ManifestError::Header { why });
    if !fits(manifest.page_bytes) || !fits(manifest.chunk_bytes) {
        return header("page and chunk size must be powers of two from 4 to 64 KiB");
    }
    if manifest.chunk_bytes < manifest.page_bytes {
        return header("a chunk is shorter than a page");
    }
    if manifest.entries.len() > super::ENTRIES_MAX {
        return header("too many entries");
    }
    let xattrs: usize = manifest.entries.iter().map(|it| it.meta.xattrs.len()).sum();
    if xattrs > super::XATTRS_TOTAL_MAX {
        return header("too many extended attributes");
    }
    if let Some(why) = meta_defect(&manifest.root) {
        return header(why);
    }
    let mut seen = EarlierEntries::default();
    let mut last: Option<&RelPath> = None;
    for entry in &manifest.entries {
        let refuse = |why| Err(ManifestError::Entry { path: entry.path.clone(), why });
        if last.is_some_and(|last| *last >= entry.path) {
            return refuse("is not in ascending order");
        }
        last = Some(&entry.path);
        if entry.path.parent().is_some_and(|parent| !seen.folders.contains(&parent)) {
            return refuse("lies below something that is not a folder of this manifest");
        }
        if let Some(why) =
            meta_defect(&entry.meta).or_else(|| kind_defect(&entry.kind, manifest, &seen))
        {
            return refuse(why);
        }
        match entry.kind {
            Kind::Folder => _ = seen.folders.insert(entry.path.clone()),
            Kind::File(_) => _ = seen.files.insert(&entry.path),
            Kind::Symlink(_) | Kind::HardLink(_) | Kind::Whiteout => {}
        }
    }
    Ok(())
}

/// The kinds of earlier entries.
#[derive(Default)]
struct EarlierEntries<'a> {
    folders: BTreeSet<RelPath>,
    files: BTreeSet<&'a RelPath>,
}

fn kind_defect(
    kind: &Kind,
    manifest: &Manifest,
    seen: &EarlierEntries<'_>,
) -> Option<&'static str> {
    match kind {
        Kind::File(body) if body.size > FILE_BYTES_MAX => Some("is longer than 2^63 bytes"),
        Kind::File(body) if !body.is_canonical() => Some("has extents that should be one"),
        Kind::File(body) if !body.matches_size(manifest.chunk_bytes) => {
            Some("has more or fewer chunks than its size needs")
        }
        Kind::Symlink(text) if text.0.is_empty() || text.0.len() > PATH_BYTES_MAX => {
            Some("is a symlink whose text is empty or too long")
        }
        Kind::Symlink(text) if text.0.contains(&0) => Some("is a symlink whose text holds a NUL"),
        Kind::HardLink(target) if !seen.files.contains(target) => {
            Some("is a hard link to something that is not an earlier file")
        }
        Kind::File(_) | Kind::Folder | Kind::Symlink(_) | Kind::HardLink(_) | Kind::Whiteout => {
            None
        }
    }
}

fn meta_defect(meta: &Meta) -> Option<&'static str> {
    if meta.mode > 0o7777 {
        return Some("has mode bits beyond 7777");
    }
    if meta.xattrs.len() > XATTRS_MAX {
        return Some("has too many extended attributes");
    }
    if !meta.xattrs.is_sorted_by(|a, b| a.name.0 < b.name.0) {
        return Some("has extended attributes out of order");
    }
    meta.xattrs.iter().find_map(|xattr| {
        let name = &xattr.name.0;
        if name.is_empty() || name.len() > NAME_BYTES_MAX || name.contains(&0) {
            return Some("has an extended attribute with a bad name");
        }
        (xattr.value.0.len() > XATTR_BYTES_MAX).then_some("has an extended attribute too long")
    })
}
