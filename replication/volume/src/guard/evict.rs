//! Gives the space of older states to a service whose disk is full. A write cannot wait for the agent, which may not run.
//!
//! The file server removes logs from `history`, files from `limbo` and packs from `index`, all beside the folder of the
//! guard, and then the links of the guard. The sticky bit of `index` tells the volume to check its states. This mark needs no free space.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use hedgerow_replication::log;

use super::neighbours::Neighbours;
use super::{HISTORY, REMOVED, found};
use crate::packs;

/// Removes files until they add up to `bytes`. Returns how much that has freed.
pub(super) fn evict(guard: &Path, bytes: u64) -> io::Result<u64> {
    let mut files = candidates(guard).peekable();
    if files.peek().is_none() {
        return Ok(0);
    }

    // The mark comes first, so that the volume checks its states even after a power cut in this loop.
    set_mark(guard, true)?;
    let mut freed = 0;
    while freed < bytes
        && let Some(path) = files.next()
    {
        let size = disk_bytes(&path);
        freed += fs::remove_file(path).map_or(0, |()| size);
    }

    // The volume may have cleared the mark meanwhile.
    set_mark(guard, true)?;
    Ok(freed)
}

/// Whether the files that can give way take that much.
pub(super) fn can_free(guard: &Path, mut bytes: u64) -> bool {
    sizes(guard).any(|size| {
        bytes = bytes.saturating_sub(size);
        bytes == 0
    })
}

/// The sizes of the files that can give way to the service of this guard. Only a guard itself removes its generations.
pub(super) fn sizes(guard: &Path) -> impl Iterator<Item = u64> {
    let own = guard.is_dir().then(|| candidates(guard).chain(paths(guard)));
    let of_neighbours = std::iter::once_with(|| Neighbours::of(guard).evictable_bytes());
    own.into_iter().flatten().map(|path| disk_bytes(&path)).chain(of_neighbours)
}

pub(crate) fn is_marked(guard: &Path) -> io::Result<bool> {
    let index = found(fs::metadata(guard.with_file_name(INDEX)))?;
    Ok(index.is_some_and(|index| index.mode() & STICKY != 0))
}

pub(crate) fn set_mark(guard: &Path, is_set: bool) -> io::Result<()> {
    let index = File::open(guard.with_file_name(INDEX))?;
    index.set_permissions(Permissions::from_mode(if is_set { STICKY | 0o700 } else { 0o700 }))?;
    index.sync_all()
}

/// The old logs come first, because no state needs them. Limbo follows, because the newest state needs nothing there. Then come the packs, oldest first, and the files
/// that were removed since the newest state.
pub(super) fn candidates(guard: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let mut packs: Vec<_> = paths(&guard.with_file_name(INDEX))
        .filter_map(|path| Some((packs::number(path.file_name()?.to_str()?)?, path)))
        .collect();
    packs.sort_unstable();
    // The volume may be writing the last one.
    packs.pop();
    let packs = packs.into_iter().map(|(_, path)| path);

    // A log with a second name is still in use.
    let history = guard.with_file_name(HISTORY);
    let logs = log::segments(&history).unwrap_or_default().into_iter();
    let logs = logs.map(move |(id, _)| history.join(id.to_string()));
    let logs = logs.filter(|path| fs::metadata(path).is_ok_and(|file| file.nlink() == 1));

    logs.chain(paths(&guard.with_file_name(LIMBO))).chain(packs).chain(paths(&guard.join(REMOVED)))
}

pub(super) fn paths(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(folder).into_iter().flatten().map_while(Result::ok).map(|entry| entry.path())
}

pub(super) fn disk_bytes(path: &Path) -> u64 {
    fs::symlink_metadata(path).map_or(0, |file| file.blocks() * 512)
}

const LIMBO: &str = "limbo/files";
pub(crate) const INDEX: &str = "index";
const STICKY: u32 = 0o1000;
