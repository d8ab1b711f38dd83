//! Keeps one copy of a page in memory, where the kernel would keep two: one of the mount, and one of the backing file.
//!
//! | bytes | the copy that stays | why |
//! |---|---|---|
//! | read | the mount's | a second read needs no request |
//! | appended | the backing file's | it is dirty, and the next capture reads it |
//! | of a file that is open to read and write | both | a database reads one, and its writes are trimmed against the other |
//!
//! `FOPEN_DIRECT_IO` for writers would save a copy, too. But a mapping of the same page could then undo a write, and
//! kernels before 6.19 leave stale pages to the readers.

use std::num::NonZeroU64;
use std::ops::Range;
use std::os::fd::OwnedFd;

use rustix::fs::Advice;

/// Drops the backing pages of a range that the mount has now.
pub(crate) fn after_read(backing: &OwnedFd, read: Range<u64>) {
    // The kernel drops only whole folios. Stay one behind, because the requests of a readahead overtake each other.
    let folio = read.end / FOLIO_BYTES_MAX;
    if folio > read.start / FOLIO_BYTES_MAX && folio >= 2 {
        evict(backing, (folio - 2) * FOLIO_BYTES_MAX..(folio - 1) * FOLIO_BYTES_MAX);
    }
    evict(backing, read);
}

/// Drops the pages of a range that are neither dirty nor mapped.
pub(crate) fn evict(file: &OwnedFd, range: Range<u64>) {
    if let Some(length) = NonZeroU64::new(range.end - range.start) {
        let _ = rustix::fs::fadvise(file, range.start, Some(length), Advice::DontNeed);
    }
}

pub(crate) const WHOLE_FILE: Range<u64> = 0..i64::MAX as u64;
/// Fewer appended bytes are not worth the requests that dropping them takes.
pub(crate) const APPENDED_BYTES_MIN: u64 = 64 << 10;
/// With pages of 4 KiB. Larger folios are dropped at the file's last close.
const FOLIO_BYTES_MAX: u64 = 2 << 20;
