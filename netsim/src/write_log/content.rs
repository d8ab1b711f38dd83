//! The files of a service with the write log. They depend only on the [`Point`].
//!
//! Each write is one record and changes the folder. So a log that ends anywhere gives the files of exactly one point.
//! The writes repeat in cycles: create `journal`; overwrite parts of `pages` and append to `journal` in turns; rename
//! `journal` to `journal.N`; remove the one before it.

use std::collections::BTreeMap;

use hedgerow_replication::log::{Change, NewEntry, Stamp};
use hedgerow_volume::state::CHUNK;

use crate::service::Point;

/// The content of a folder, by name.
pub(super) type Files = BTreeMap<Vec<u8>, Vec<u8>>;

/// The metadata of each file.
pub(super) const STAMP: Stamp = Stamp { mode: 0o644, uid: 0, gid: 0, mtime_ns: 0 };

/// The files at a point. They are made without any code that the simulator tests.
pub(super) fn files(point: Point) -> Files {
    // One cycle replaces all that earlier cycles have written.
    let first = (point.writes / CYCLE).saturating_sub(1);
    let pages = vec![point.run as u8 | 1; PAGES_BYTES];
    let mut files = Files::from([(PAGES.to_vec(), pages), (rotated(first), Vec::new())]);
    for writes in first * CYCLE..point.writes {
        with_change(Point { writes, ..point }, |change| apply(&mut files, change));
    }
    files
}

/// Calls `act` with the write that follows a point.
pub(super) fn with_change<T>(point: Point, act: impl FnOnce(Change<'_>) -> T) -> T {
    let (cycle, step) = (point.writes / CYCLE, point.writes % CYCLE);
    let bytes = &[u64::from(point.run), point.writes + 1].map(u64::to_le_bytes).concat().repeat(3);
    let write = |path, offset| Change::Write { path, inode: 0, offset, bytes, mtime_ns: 0 };
    match step {
        0 => act(Change::Create { path: JOURNAL, inode: 0, entry: NewEntry::File, stamp: STAMP }),
        RENAME => act(Change::Rename { from: JOURNAL, to: &rotated(cycle + 1), exchange: false }),
        REMOVE => act(Change::Remove { path: &rotated(cycle) }),
        _ if step % 2 == 1 => act(write(JOURNAL, step / 2 * bytes.len() as u64)),
        // One of these writes spans two chunks.
        _ => act(write(PAGES, step * (CHUNK / 48) - 1)),
    }
}

fn apply(files: &mut Files, change: Change<'_>) {
    match change {
        Change::Create { path, .. } => _ = files.insert(path.to_vec(), Vec::new()),
        Change::Remove { path } => _ = files.remove(path),
        Change::Rename { from, to, .. } => {
            let bytes = files.remove(from).expect("the cycle has created it");
            files.insert(to.to_vec(), bytes);
        }
        Change::Write { path, offset, bytes, .. } => {
            let file = files.get_mut(path).expect("the cycle has created it");
            let range = offset as usize..offset as usize + bytes.len();
            file.resize(file.len().max(range.end), 0);
            file[range].copy_from_slice(bytes);
        }
        _ => unreachable!("no cycle has this change"),
    }
}

fn rotated(cycle: u64) -> Vec<u8> {
    format!("journal.{cycle}").into_bytes()
}

const PAGES: &[u8] = b"pages";
const JOURNAL: &[u8] = b"journal";
/// One whole chunk and a short one.
const PAGES_BYTES: usize = CHUNK as usize * 3 / 2;
/// The writes in one cycle, and its last two steps.
const CYCLE: u64 = 64;
const RENAME: u64 = CYCLE - 2;
const REMOVE: u64 = CYCLE - 1;
