//! Whether the data of an instance can be in place on this board.

use std::io;
use std::path::Path;

use hedgerow_core::service::spec::MAPS_SERVICE;
use hedgerow_files::wire::Control;
use hedgerow_replication::chunk::{CHUNK_BYTES, chunk_bytes_for};
use hedgerow_sys::beneath::{Folder, Resolution, Status};
use rustix::fs::renameat;
use rustix::io::Errno;

use crate::disk::has_suitable_file_system;
use crate::folder::legacy::is_own_link;
use crate::folder::{is_own_folder, links};
use crate::site::Site;
use crate::state::page_bytes;

/// With `never` in this variable of the agent, data that has manifests keeps them.
const VARIABLE: &str = "HEDGEROW_IN_PLACE";

impl Site {
    /// Whether a state folder without a file server can be in place at its next start.
    pub(crate) fn suits_at_rest(&self, state: &str) -> bool {
        self.has_folder(state) && self.can_be_live(state) && self.may_migrate() && board_suits()
    }

    /// Whether this board receives states in place. Otherwise it asks for manifests.
    pub(crate) fn accepts_in_place(&self) -> bool {
        can_hold_volume(self.folder()) && (self.has_volume() || !self.is_program_on_trial())
    }

    /// A failed trial of the program starts the release before it, which may not know volumes. The file server of the maps has
    /// no mount, and so no guard.
    pub(crate) fn may_migrate(&self) -> bool {
        !is_turned_off() && !self.is_program_on_trial() && *self.instance.service != *MAPS_SERVICE
    }

    /// Whether a rename can exchange the state folder `state` and the private folder.
    pub(crate) fn can_be_live(&self, state: &str) -> bool {
        if links::is_served(&self.service) {
            return self.is_live();
        }

        let path = self.service.join(state);
        let nearest = path.ancestors().find_map(|above| Folder::open(above).ok());
        self.can_exchange(&path)
            && nearest.is_some_and(|folder| self.shares_mount(&folder).unwrap_or(false))
    }

    /// As [`Self::can_be_live`], below the mount of a file server.
    pub(crate) fn can_adopt(&self, state: &str, server: &Control) -> io::Result<bool> {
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

    /// An operator may have removed the folder, or put a link in its place.
    pub(crate) fn can_take_folder_back(&self, state: &str) -> bool {
        self.has_folder(state) && self.can_be_live(state)
    }

    fn has_folder(&self, state: &str) -> bool {
        Folder::open(&self.service).and_then(|service| service.folder(state)).is_ok()
    }

    pub(crate) fn can_exchange(&self, folder: &Path) -> bool {
        !is_own_link(folder) && is_own_folder(&self.service, folder)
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
        && Folder::open(store).and_then(|store| has_suitable_file_system(&store)).unwrap_or(true)
}

fn is_turned_off() -> bool {
    std::env::var_os(VARIABLE).is_some_and(|value| value == "never")
}
