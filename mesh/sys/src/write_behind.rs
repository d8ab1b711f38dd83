//! Writes long appends to the disk while they arrive, in short pieces.
//!
//! The disk then works at the same time as the link, and the sync of a state has little left to do. The fsync of
//! another service waits for a piece, not for megabytes.

use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

/// Learns how much its disk writes in a short time.
#[derive(Debug, Default)]
pub struct WriteBehind {
    /// A piece is [`PIECE_BYTES_MIN`], doubled so many times.
    doublings: AtomicU32,
}

impl WriteBehind {
    /// Writes each piece that ends in `appended`, and waits for the disk. That makes nothing durable.
    ///
    /// An error means that bytes may be lost, and a later `fsync` does not report it again.
    pub fn after_append(&self, file: impl AsFd, appended: Range<u64>) -> io::Result<()> {
        self.each_piece(appended, |range| {
            let began = Instant::now();
            write_range(file.as_fd(), range).map(|()| began.elapsed())
        })
    }

    fn each_piece(
        &self,
        Range { mut start, end }: Range<u64>,
        mut write: impl FnMut(Range<u64>) -> io::Result<Duration>,
    ) -> io::Result<()> {
        loop {
            let doublings = self.doublings.load(Ordering::Relaxed);
            // The first pieces of a file are short, so that short files have pieces too.
            let full = PIECE_BYTES_MIN << doublings;
            let piece = (start + 1).next_power_of_two().clamp(PIECE_BYTES_MIN, full);
            start = (start + 1).next_multiple_of(piece);
            if start > end {
                return Ok(());
            }
            // The caller may have left out the piece before.
            let next = match write(start.saturating_sub(2 * piece)..start)? {
                took if took > PIECE_TIME => doublings.saturating_sub(1),
                took if took < PIECE_TIME / 2 && start > full => DOUBLINGS_MAX.min(doublings + 1),
                _ => doublings,
            };
            self.doublings.store(next, Ordering::Relaxed);
        }
    }
}

/// Begins to write the changed content of a file to its disk.
pub fn start_writeback(file: BorrowedFd<'_>) -> io::Result<()> {
    sync_file_range(file, WHOLE_FILE, libc::SYNC_FILE_RANGE_WRITE)
}

/// Waits for the writes of a file that have begun. That makes nothing durable. It reports a write error once, as `fsync`
/// does.
pub fn finish_writeback(file: BorrowedFd<'_>) -> io::Result<()> {
    sync_file_range(file, WHOLE_FILE, libc::SYNC_FILE_RANGE_WAIT_AFTER)
}

fn write_range(file: BorrowedFd<'_>, range: Range<u64>) -> io::Result<()> {
    sync_file_range(file, range, libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER)
}

#[expect(unsafe_code, reason = "rustix has no `sync_file_range`")]
fn sync_file_range(file: BorrowedFd<'_>, range: Range<u64>, flags: u32) -> io::Result<()> {
    let [start, len] = [range.start, range.end - range.start].map(u64::cast_signed);
    // SAFETY: The call takes no pointer, and the descriptor is open.
    if unsafe { libc::sync_file_range(file.as_raw_fd(), start, len, flags) } == 0 {
        return Ok(());
    }
    let error = io::Error::last_os_error();
    // A sandbox may forbid the call. The next sync then writes everything.
    match error.raw_os_error() {
        Some(libc::ENOSYS | libc::EPERM) => Ok(()),
        _ => Err(error),
    }
}

/// For the kernel, no length means up to the end.
const WHOLE_FILE: Range<u64> = 0..0;
const PIECE_TIME: Duration = Duration::from_millis(8);
/// With shorter writes, an SD card stays far below its speed.
const PIECE_BYTES_MIN: u64 = 64 << 10;
const DOUBLINGS_MAX: u32 = 6;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_grow_on_a_fast_disk_and_shrink_on_a_slow_one() {
        let (behind, mut written) = (WriteBehind::default(), 0);
        for (bytes_per_s, wanted) in [(2e9, 4 << 20), (15e6, 64 << 10), (80e6, 512 << 10)] {
            let mut last = 0;
            for start in (written..written + 30_000_000).step_by(100_000) {
                let write = |Range { end, .. }: Range<u64>| {
                    last = end - std::mem::replace(&mut written, end);
                    Ok(Duration::from_secs_f64(last as f64 / bytes_per_s))
                };
                behind.each_piece(start..start + 100_000, write).unwrap();
            }
            assert_eq!(last, wanted);
        }
    }

    #[test]
    fn short_files_have_pieces_and_long_files_no_unbounded_ones() {
        let (behind, mut all) = (WriteBehind { doublings: DOUBLINGS_MAX.into() }, Vec::new());
        for appended in [0..300_000, (1 << 30) - 1..1 << 30] {
            let write = |range: Range<u64>| {
                all.push(range.end - range.start);
                Ok(Duration::ZERO)
            };
            behind.each_piece(appended, write).unwrap();
        }
        assert_eq!(all, [64 << 10, 128 << 10, 256 << 10, 8 << 20]);
    }
}
