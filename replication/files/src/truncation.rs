//! Lets the guard copy the end of a large file in slices before a truncation, so that only its caller waits.

use std::thread;
use std::time::Instant;

use crate::server::Server;

/// The saved extents stay hot until this is dropped.
pub(crate) struct Truncation<'a>(&'a Server);

impl<'a> Truncation<'a> {
    /// Saves the bytes of a file from `size` on. None: the truncation itself saves the few that there are.
    pub(crate) fn prepare(server: &'a Server, id: u64, size: u64) -> Option<Self> {
        let (file, mut rest) = server.with_tree(|tree| tree.begin_truncation(id, size))?;
        let truncation = Truncation(server);

        while !rest.is_empty() {
            let end = rest.end.min(rest.start + SLICE_BYTES);
            let took = server.outside_hold(|tree| {
                let began = Instant::now();
                tree.save_slice(id, &file, rest.start..end);
                began.elapsed()
            });
            rest.start = end;

            // The lock is not fair, and a commit takes it several times.
            thread::sleep(took / 4);
        }
        Some(truncation)
    }
}

impl Drop for Truncation<'_> {
    fn drop(&mut self) {
        self.0.with_tree(|tree| tree.guard.end_truncation());
    }
}

/// An SD card writes this much in 0.2 s.
pub(crate) const SLICE_BYTES: u64 = 2 << 20;
