//! The free space that a service sees. It includes the space of older states, because those give way to its writes.
//!
//! Otherwise a removal would free nothing, and a program that removes files until it has space would remove them all.

use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Instant;

use hedgerow_volume::guard;
use rustix::fs::{StatVfs, fstatvfs};

use crate::lock;
use crate::server::Server;

/// Measures the space of older states.
pub(crate) struct Evictable {
    guard: PathBuf,
    last: Mutex<Option<Measurement>>,
}

#[derive(Clone, Copy)]
struct Measurement {
    bytes: u64,
    /// [`guard::Guard::growth_bytes`] at that time.
    growth_bytes: i64,
    valid_until: Instant,
}

/// The answer to `statfs`.
pub(crate) fn of_disk(server: &Server) -> rustix::io::Result<StatVfs> {
    let growth_bytes = server.with_tree(|tree| tree.guard.growth_bytes());
    let evictable_bytes = growth_bytes.map_or(0, |growth| server.evictable.bytes(growth));
    let mut disk = fstatvfs(&server.backing)?;

    let used_blocks = disk.f_blocks.saturating_sub(disk.f_bfree);
    let blocks = used_blocks.min(evictable_bytes / disk.f_frsize.max(1));
    disk.f_bfree += blocks;
    disk.f_bavail += blocks;
    Ok(disk)
}

impl Evictable {
    pub(crate) fn new(guard: &Path) -> Self {
        Self { guard: guard.to_owned(), last: Mutex::default() }
    }

    /// The service's own changes count at once. Those of other processes count from the next measurement.
    fn bytes(&self, growth_bytes: i64) -> u64 {
        let mut last = lock(&self.last);
        let began = Instant::now();
        if let Some(last) = last.filter(|last| began < last.valid_until) {
            return last.bytes.saturating_add_signed(growth_bytes - last.growth_bytes);
        }

        let bytes = guard::evictable_bytes(&self.guard);
        let valid_until = began + began.elapsed() * PAUSE_FACTOR;
        *last = Some(Measurement { bytes, growth_bytes, valid_until });
        bytes
    }
}

/// A measurement costs one `lstat` for each removed file. So it is used for this many times as long as it has taken.
const PAUSE_FACTOR: u32 = 50;
