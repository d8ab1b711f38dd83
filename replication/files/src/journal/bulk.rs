//! Decides when new data bypasses the log.
//!
//! Logged bytes are written twice on each board, and are not deduplicated. A state has neither cost, but an fsync waits
//! longer for it. So only fast, long appends without an fsync between them bypass the log.

use std::time::Instant;

use hedgerow_replication::log::Position;

use crate::wire::Progress;

/// A leaky bucket of the appends since the last fsync. A cut does not empty it, so a long upload stays out of the log.
#[derive(Default)]
pub(super) struct Appends {
    bytes: u64,
    last: Option<Instant>,
    /// Whether the appends before these were bulk data. One photo is mostly followed by another.
    follows_bulk: bool,
}

impl Appends {
    /// Counts an append of `bytes` that are not zeros, which makes its file `size` long. Returns whether it is bulk data.
    pub(super) fn add(&mut self, bytes: u64, size: u64, now: Instant) -> bool {
        if bytes < APPEND_BYTES_MIN || size < FILE_BYTES_MIN {
            return false;
        }

        let passed_us = self.last.replace(now).map_or(0, |last| (now - last).as_micros() as u64);
        let left = self.bytes.saturating_sub(passed_us.saturating_mul(LEAK_BYTES_PER_US));
        self.bytes = BUCKET_BYTES.min(left + bytes);

        self.bytes >= if self.follows_bulk { NEXT_BULK_BYTES } else { BULK_BYTES }
    }

    pub(super) fn on_fsync(&mut self) {
        if self.bytes > 0 {
            *self = Self { follows_bulk: self.bytes >= BULK_BYTES, ..Self::default() };
        }
    }
}

impl Progress {
    /// Marks a report to the follower: writes in the open segment lack their bytes. An older agent takes the mark for
    /// a full segment, and also captures a state.
    #[doc(hidden)]
    #[must_use]
    pub fn with_bypass(self) -> Self {
        Self { end: self.end.map(|end| Position { offset: end.offset | BYPASS, ..end }), ..self }
    }

    /// The real end of the log, if this report has that mark.
    #[doc(hidden)]
    pub fn bypassed_end(&self) -> Option<Position> {
        let end = self.end.filter(|end| end.offset & BYPASS != 0)?;
        Some(Position { offset: end.offset & !BYPASS, ..end })
    }
}

/// A bit that no real offset has.
const BYPASS: u64 = 1 << 40;
const APPEND_BYTES_MIN: u64 = 4000;
const FILE_BYTES_MIN: u64 = 64 << 10;
const BULK_BYTES: u64 = 1 << 20;
const NEXT_BULK_BYTES: u64 = 256 << 10;
/// An upload stays bulk data through a pause of 1.5 s.
const BUCKET_BYTES: u64 = 4 << 20;
/// 2 MB/s. A slower stream, such as that of a camera, would cause captures all day.
const LEAK_BYTES_PER_US: u64 = 2;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use hedgerow_replication::CkptId;
    use hedgerow_replication::log::{self, Change, Inbox, Touched, Writer};

    use super::*;
    use crate::journal::Journal;

    #[test]
    fn only_fast_and_long_appends_are_bulk_data() {
        let first_bulk = |bytes, size, every_ms: u64| {
            let (mut appends, begun) = (Appends::default(), Instant::now());
            let at = |count| begun + Duration::from_millis(count * every_ms);
            (1..10_000).find(|count| appends.add(bytes, size, at(*count)))
        };
        assert_eq!(first_bulk(128 << 10, 1 << 20, 1), Some(9));
        assert_eq!(first_bulk(128 << 10, 1 << 20, 100), None, "a slow stream");
        assert_eq!(first_bulk(200, 1 << 20, 0), None, "lines of text");
        assert_eq!(first_bulk(8 << 10, 8 << 10, 0), None, "small files");
    }

    #[test]
    fn a_synced_file_after_a_large_one_is_bulk_data_sooner() {
        let (mut appends, now) = (Appends::default(), Instant::now());
        let found = [600, 600, 4000, 600, 600].map(|kib| {
            appends.on_fsync();
            appends.add(kib << 10, kib << 10, now)
        });
        assert_eq!(found, [false, false, true, true, false]);
    }

    #[test]
    fn a_bypassed_write_is_captured_but_never_sent() {
        let top = tempfile::tempdir().unwrap();
        let (folder, id) = (top.path().join("log"), |seq| CkptId { epoch: 1, seq });
        let mut journal = Journal::new(Writer::new(&folder).unwrap(), Duration::ZERO).unwrap();
        journal.cut(id(1));
        let [logged, bypassed] = [0, 1].map(|inode| {
            journal.set_in_place(inode == 1);
            journal.before_append(BUCKET_BYTES, BUCKET_BYTES);
            journal.append(&Change::Write {
                path: b"a",
                inode,
                offset: 0,
                bytes: b"x",
                mtime_ns: 0,
            });
            journal.publish().end.unwrap()
        });
        journal.cut(id(2));
        assert!(!journal.writer.omits_bytes());
        let [start, end] = [1, 2].map(|seq| Position::of(id(seq)));
        let (records, next) = log::read(&folder, start, end, 1 << 20).unwrap().unwrap();
        Inbox::open(&top.path().join("inbox"), id(1)).unwrap().append(start, &records).unwrap();
        assert_eq!((next, log::read(&folder, next, end, 1 << 20).unwrap()), (logged, None));
        assert!(Touched::between(&folder, logged, bypassed).unwrap().has_inode(1));
    }
}
