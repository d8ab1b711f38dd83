//! Decides whether a capture makes a manifest, or a state in place.

use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use hedgerow_files::wire::Control;
use hedgerow_replication::chunk::{CHUNK_BYTES, chunk_bytes_for};
use hedgerow_sys::beneath::{Folder, Resolution, Status};
use rustix::fs::{fstatfs, renameat};
use rustix::io::Errno;

use super::InPlace;
use crate::capture::{CaptureFailure, FreezeError, Freezer, page_bytes};
use crate::folder::links;
use crate::store_worker::StoreWorker;

/// With `never` in this variable of the agent, data that has manifests keeps them.
const VARIABLE: &str = "HEDGEROW_IN_PLACE";
/// A service that starts or ends is without its file server for less than this.
const UNGUARDED_AFTER: Duration = Duration::from_secs(2);
/// File systems with hard links, modes and safe renames: ext4, XFS, btrfs, F2FS, ZFS, tmpfs and overlayfs.
const FILE_SYSTEMS: [u32; 7] =
    [0xEF53, 0x5846_5342, 0x9123_683E, 0xF2F5_2010, 0x2FC1_2FC1, 0x0102_1994, 0x794C_7630];

impl StoreWorker {
    /// Says whether the service has the write log when it runs.
    pub fn set_has_log(&mut self, has_log: bool) {
        self.in_place.has_log = has_log;
    }

    /// Whether the next state of the state folder `state` is in place. The volume is then live, and otherwise it is not.
    pub(crate) fn choose_in_place(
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
                (continues || self.in_place.is_known_to_all && self.may_migrate())
                    && self.can_adopt(state, server).map_err(failed)?
            }
            None => {
                // A single board makes no states while the service runs.
                let InPlace { has_log, is_known_to_all, .. } = self.in_place;
                (is_live || has_log && is_known_to_all && self.suits_at_rest(state))
                    && self.is_at_rest(freezer, unguarded_since)?
            }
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
    pub(crate) fn choose_for_update(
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
                    self.may_migrate() && self.can_adopt(state, &server).map_err(failed)?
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

    /// Whether a state folder without a file server can be in place at its next start.
    pub(crate) fn suits_at_rest(&self, state: &str) -> bool {
        let exists = Folder::open(&self.service).and_then(|it| it.folder(state)).is_ok();
        exists && self.can_be_live(state) && self.may_migrate() && board_suits()
    }

    /// Whether this board receives states in place. Otherwise it asks for manifests.
    pub(crate) fn accepts_in_place(&self) -> bool {
        can_hold_volume(self.folder()) && (self.has_volume() || !self.is_program_on_trial())
    }

    /// A failed trial of the program starts the release before it, which may not know volumes.
    fn may_migrate(&self) -> bool {
        !is_turned_off() && !self.is_program_on_trial()
    }

    /// Whether a rename can exchange the state folder `state` and the private folder.
    pub fn can_be_live(&self, state: &str) -> bool {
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

/// Whether a service with the write log can have its data in place on this board.
pub(crate) fn board_suits() -> bool {
    chunk_bytes_for(page_bytes()) == CHUNK_BYTES
        && hedgerow_files::check().is_ok()
        && !is_turned_off()
}

/// Whether a volume can be in this folder.
pub(crate) fn can_hold_volume(store: &Path) -> bool {
    // An error must not start a second copy of the other kind.
    chunk_bytes_for(page_bytes()) == CHUNK_BYTES
        && Folder::open(store).and_then(|it| has_suitable_file_system(&it)).unwrap_or(true)
}

fn has_suitable_file_system(folder: &Folder) -> io::Result<bool> {
    Ok(FILE_SYSTEMS.contains(&(i128::from(fstatfs(folder)?.f_type) as u32)))
}

fn is_turned_off() -> bool {
    std::env::var_os(VARIABLE).is_some_and(|it| it == "never")
}
