//! Decides whether a capture makes a manifest, or a state in place.

use std::io;
use std::ops::ControlFlow;
use std::path::Path;
use std::time::{Duration, Instant};

use hedgerow_files::wire::Control;
use hedgerow_replication::chunk::{CHUNK_BYTES, chunk_bytes_for};
use hedgerow_sys::beneath::{Folder, Resolution, Status};
use rustix::fs::{fstatfs, renameat, statvfs};
use rustix::io::Errno;

use crate::copies::aside::walk;
use crate::copies::capture::{CaptureFailure, FreezeError, Freezer, page_bytes};
use crate::copies::folder::links;
use crate::copies::space::Space;
use crate::copies::store_worker::StoreWorker;

/// `always` or `never` in this variable of the agent replaces the test of the size.
const VARIABLE: &str = "HEDGEROW_IN_PLACE";
/// Data of this size is kept in place: about half of what a manifest can list. Smaller data keeps its second copy, so its
/// older states survive any edit of the folder.
const LARGE: Space = Space { bytes: 8 << 30, inodes: 100_000 };
/// From this size on, so is data for which the disk has no second place. With less, the disk is full for another reason.
const TIGHT_BYTES_MIN: u64 = 64 << 20;
/// Data that takes this fraction of its disk is itself the reason for a lack of space.
const TIGHT_DISK_DIVISOR: u64 = 5;
/// A service that starts or ends is without its file server for less than this.
const UNGUARDED_AFTER: Duration = Duration::from_secs(2);
/// File systems with hard links, modes and safe renames: ext4, XFS, btrfs, F2FS, ZFS, tmpfs and overlayfs.
const FILE_SYSTEMS: [u32; 7] =
    [0xEF53, 0x5846_5342, 0x9123_683E, 0xF2F5_2010, 0x2FC1_2FC1, 0x0102_1994, 0x794C_7630];

impl StoreWorker {
    /// Whether the next state of the state folder `state` is in place. The volume is then live, and otherwise it is not.
    pub(in crate::copies) fn choose_in_place(
        &mut self,
        state: &str,
        server: Option<&Control>,
        freezer: &dyn Freezer,
    ) -> Result<bool, CaptureFailure> {
        let failed = CaptureFailure::FileServer;
        let unguarded_since = self.in_place.unguarded_since.take();
        let is_live = self.is_live_at(state)?;
        let is_in_place = match server {
            Some(server) if is_live => server.can_guard().map_err(failed)?,
            Some(server) => {
                let newest = self.stored_states()?.pop().unwrap_or_default();
                let continues = self.kept_root(newest)?.is_some();
                (continues
                    || self.in_place.is_known_to_all
                        && self.wants_in_place(server).map_err(failed)?)
                    && self.can_adopt(state, server).map_err(failed)?
            }
            None => is_live && self.is_at_rest(freezer, unguarded_since)?,
        };
        if !(is_live && is_in_place) {
            self.leave_live_folder()?;
        }
        if is_in_place {
            self.previous = None;
            self.adopt_state_folder(state)?;
        }
        Ok(is_in_place)
    }

    /// Whether the state folder is in place for an update to a version with the write log. It may never have been
    /// captured, as on a single board. The volume then adopts it. No service may run there without a file server.
    pub(in crate::copies) fn choose_for_update(
        &mut self,
        state: &str,
        is_known_to_all: bool,
    ) -> Result<bool, CaptureFailure> {
        let failed = CaptureFailure::FileServer;
        if self.is_live_at(state)? {
            return Ok(true);
        }
        let adopts = is_known_to_all
            && match self.log_folder().control().map_err(failed)? {
                Some(server) => {
                    self.wants_in_place(&server).map_err(failed)?
                        && self.can_adopt(state, &server).map_err(failed)?
                }
                None => self.suits_at_rest(state),
            };
        if adopts {
            self.leave_live_folder()?;
            self.previous = None;
            self.adopt_state_folder(state)?;
        }
        Ok(adopts)
    }

    /// Whether a state folder without a file server can be in place, and belongs there.
    pub(in crate::copies) fn suits_at_rest(&mut self, state: &str) -> bool {
        let folder = Folder::open(&self.service).and_then(|it| it.folder(state));
        let stored_bytes = self.newest_bytes();
        self.can_be_live(state) && folder.is_ok_and(|it| suits(&it, self.folder(), 1, stored_bytes))
    }

    fn newest_bytes(&mut self) -> u64 {
        self.newest_size().map_or(0, |(_, size)| size.space.bytes)
    }

    /// Whether a rename can exchange the state folder `state` and the private folder.
    pub(crate) fn can_be_live(&self, state: &str) -> bool {
        if links::is_served(&self.service) {
            return self.is_live();
        }
        let path = self.service.join(state);
        let nearest = path.ancestors().find_map(|it| Folder::open(it).ok());
        self.can_exchange(&path)
            && nearest.is_some_and(|it| self.shares_mount(&it).unwrap_or(false))
    }

    /// As [`Self::can_be_live`], below the mount of a file server.
    fn can_adopt(&self, state: &str, server: &Control) -> io::Result<bool> {
        let plain = Resolution::of(&self.service)?.real.join(state);
        Ok(chunk_bytes_for(page_bytes()) == CHUNK_BYTES
            && links::started_in(&self.service) == Some(plain)
            && self.shares_mount(&server.backing()?)?
            && server.can_guard()?)
    }

    fn shares_mount(&self, folder: &Folder) -> io::Result<bool> {
        let store = Folder::open(self.folder())?;
        // This always fails. The kernel compares the mounts before it looks at the names.
        Ok(renameat(folder, ".", &store, ".") != Err(Errno::XDEV)
            && Status::of(folder)?.device == Status::of(&store)?.device
            && has_suitable_file_system(&store)?)
    }

    fn wants_in_place(&mut self, server: &Control) -> io::Result<bool> {
        if let Some(forced) = forced() {
            return Ok(forced);
        }
        // Before a start, or while the log is broken, any amount of data can arrive.
        let is_known = self.in_place.is_measured && server.flush()?.end.is_some();
        let size = match self.size.filter(|_| is_known) {
            Some((_, size)) => size.space,
            None => measure(&server.backing()?),
        };
        let stored_bytes = self.newest_bytes();
        Ok(is_large(size) || is_tight(size.bytes, disk_bytes(self.folder()), 1, stored_bytes))
    }

    /// Whether a service without a file server does not run. Leaving the live folder copies all data, so one look at a
    /// running service is not enough.
    fn is_at_rest(
        &mut self,
        freezer: &dyn Freezer,
        since: Option<Instant>,
    ) -> Result<bool, CaptureFailure> {
        let Some(frozen) = freezer.freeze().map_err(CaptureFailure::NotFrozen)? else {
            return Ok(true);
        };
        frozen.thaw();
        self.in_place.unguarded_since = since.or_else(|| Some(Instant::now()));
        match since.is_some_and(|it| it.elapsed() >= UNGUARDED_AFTER) {
            true => Ok(false),
            false => Err(CaptureFailure::NotFrozen(FreezeError::BeingStarted)),
        }
    }
}

/// Whether the data in this folder belongs in place. With a manifest, `disk` would get so many `copies` of it.
/// It has `stored_bytes` of them already.
pub(in crate::copies) fn suits(
    folder: &Folder,
    disk: &Path,
    copies: u64,
    stored_bytes: u64,
) -> bool {
    chunk_bytes_for(page_bytes()) == CHUNK_BYTES
        && hedgerow_files::check().is_ok()
        && forced().unwrap_or_else(|| {
            let size = measure(folder);
            is_large(size) || is_tight(size.bytes, disk_bytes(disk), copies, stored_bytes)
        })
}

/// Whether this board can receive states in place into this folder. Otherwise it asks for manifests.
pub(in crate::copies) fn can_hold_volume(store: &Path) -> bool {
    // An error must not start a second copy of the other kind.
    chunk_bytes_for(page_bytes()) == CHUNK_BYTES
        && Folder::open(store).and_then(|it| has_suitable_file_system(&it)).unwrap_or(true)
}

fn has_suitable_file_system(folder: &Folder) -> io::Result<bool> {
    Ok(FILE_SYSTEMS.contains(&(i128::from(fstatfs(folder)?.f_type) as u32)))
}

fn forced() -> Option<bool> {
    match std::env::var(VARIABLE).as_deref() {
        Ok("always") => Some(true),
        Ok("never") => Some(false),
        _ => None,
    }
}

/// The change is permanent, so a disk that others fill for a moment must not cause it. But data that fills the disk
/// itself changes early, while its standby still has space for both kinds.
fn is_tight(bytes: u64, (free, all): (u64, u64), copies: u64, stored_bytes: u64) -> bool {
    let fills_disk = bytes >= all / TIGHT_DISK_DIVISOR;
    let needed = if fills_disk { bytes } else { bytes.saturating_sub(stored_bytes) };
    needed >= TIGHT_BYTES_MIN && free < needed * copies
}

/// The free space and the size of a disk. An unknown disk has no limit.
fn disk_bytes(disk: &Path) -> (u64, u64) {
    statvfs(disk)
        .map_or((u64::MAX, u64::MAX), |it| (it.f_bavail * it.f_frsize, it.f_blocks * it.f_frsize))
}

fn is_large(size: Space) -> bool {
    size.bytes >= LARGE.bytes || size.inodes >= LARGE.inodes
}

/// Adds up the files of a folder until it is large.
fn measure(folder: &Folder) -> Space {
    let mut size = Space::default();
    // The service may remove a file meanwhile. The next capture then knows the size, or measures again.
    let _ = walk::files(folder, Path::new(""), |_, status| {
        size = size + Space { bytes: status.blocks * 512, inodes: 1 };
        if is_large(size) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    size
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_others_fill_does_not_change_data_that_has_its_second_copy() {
        const GIB: u64 = 1 << 30;
        assert!(!is_tight(GIB, (0, 32 * GIB), 1, GIB));
        assert!(is_tight(GIB, (GIB / 2, 32 * GIB), 1, 0), "its first copy does not fit");
        assert!(is_tight(GIB, (GIB / 2, 3 * GIB), 1, GIB), "it fills the disk itself");
        assert!(!is_tight(GIB, (GIB, 3 * GIB), 1, GIB));
    }
}
