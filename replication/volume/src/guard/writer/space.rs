//! Decides what gives way when the disk fills: first the service's own older states, and then those of its neighbours.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::Guard;
use crate::guard::neighbours::{self, Neighbours};
use crate::guard::trial::Trial;
use crate::guard::{EXTENT, evict};

impl Guard {
    /// Lets the service take space from its neighbours even while this guard is off, unless its folder is on another disk.
    #[doc(hidden)]
    pub fn with_state_folder(self, state: File) -> Self {
        let device = neighbours::device_of(&self.folder);
        let shares_disk = state.metadata().is_ok_and(|status| Some(status.dev()) == device);
        Self { disk: shares_disk.then_some(state), ..self }
    }

    /// What this guard has saved and linked since its start, less what it has evicted. `None`: no eviction can help its
    /// service.
    #[doc(hidden)]
    pub fn growth_bytes(&self) -> Option<i64> {
        self.disk.is_some().then_some(self.growth_bytes)
    }

    /// Call this before the service takes `bytes` more of the disk. If they do not fit, its older states give way, then all
    /// that the guard has saved, and then the older states of its neighbours.
    pub fn leave_space(&mut self, bytes: u64) {
        // A trial needs its own older states for the way back.
        if self.open_trial().is_some() {
            if !self.take_from_neighbours(bytes) {
                self.refuse_in_trial();
            }
            return;
        }

        let lacking = self.lacking_bytes(bytes);
        // A huge allocation that fails in any case must not cost a state.
        let is_hopeless =
            lacking > 2 * SERVICE_BYTES && !evict::can_free(&self.folder, lacking - SERVICE_BYTES);
        if lacking == 0 || is_hopeless {
            return;
        }

        // Older states are evicted only for a change that takes new blocks.
        let takes_blocks = bytes > 0;
        if takes_blocks && self.is_on {
            let freed = evict::evict(&self.folder, lacking + EVICTION_BYTES).unwrap_or(0);
            self.growth_bytes -= freed.cast_signed();
            if freed >= lacking {
                return;
            }
        }

        if self.takes_space {
            self.give_up();
        }

        if takes_blocks {
            self.take_from_neighbours(bytes);
        }
    }

    /// Evicts the older states of other services if that lets `bytes` fit. Returns whether they fit.
    pub(super) fn take_from_neighbours(&mut self, bytes: u64) -> bool {
        let lacking = self.lacking_bytes(bytes);
        if lacking == 0 {
            return true;
        }

        // A trial fails if the bytes do not fit. Its neighbours must not lose their states for nothing.
        let neighbours = Neighbours::of(&self.folder);
        if self.trial.is_some() && neighbours.evictable_bytes() < lacking {
            return false;
        }

        let freed = neighbours.evict(lacking + EVICTION_BYTES);
        self.growth_bytes -= freed.cast_signed();
        freed >= lacking
    }

    /// How much [`Guard::leave_space`] would have to free.
    pub fn lacking_bytes(&self, bytes: u64) -> u64 {
        let disk = match &self.disk {
            Some(disk) => rustix::fs::fstatvfs(disk),
            None if self.is_on => rustix::fs::statvfs(&self.folder),
            None => return 0,
        };

        let free = disk.map_or(u64::MAX, |disk| disk.f_bavail.saturating_mul(disk.f_frsize));
        bytes.saturating_add(self.reserved_bytes()).saturating_sub(free)
    }

    /// The free space that the service cannot take without an eviction or a refusal.
    #[doc(hidden)]
    pub fn reserved_bytes(&self) -> u64 {
        self.trial.as_ref().map_or(SERVICE_BYTES, Trial::reserved_bytes)
    }

    /// The saved bytes are of use only if their copy in the packs fits too.
    pub(super) fn has_space(&self, extents: u64) -> bool {
        let Some(open) = &self.open else { return false };
        let reserved =
            self.trial.as_ref().map_or(open.end + 2 * SERVICE_BYTES, Trial::reserved_bytes);
        free_bytes(&self.folder).saturating_sub(reserved) / 2 >= extents * EXTENT
    }
}

pub(super) fn free_bytes(folder: &Path) -> u64 {
    rustix::fs::statvfs(folder).map_or(0, |disk| disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// The free space that the guard leaves to the service.
pub(super) const SERVICE_BYTES: u64 = 4 << 20;
/// An eviction frees so much more than is lacking, so that the guard and the next capture can work.
const EVICTION_BYTES: u64 = 32 << 20;
