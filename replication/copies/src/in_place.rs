//! States *in place*: the kept roots of a [`Volume`](hedgerow_volume::volume::Volume), whose folder is the only copy of the
//! data on this board. See `docs/design/volumes.md`.
//!
//! That folder is *private* while it is at [`FOLDER`](crate::layout::FOLDER), as on a standby. Otherwise it is *live*: it is the state folder of the
//! service. Only a private folder is folded or removed.

pub(crate) mod capture;
pub(crate) mod open;
pub(crate) mod place;
mod replaced;
pub(crate) mod scrub;
mod shared;
mod standby;
pub(crate) mod states;
pub(crate) mod tainted;
mod trash;

use std::time::Instant;

use hedgerow_core::state::table::CheckpointId;
use hedgerow_replication::CkptId;
use hedgerow_volume::guard::neighbours::Offer;
use hedgerow_volume::volume::Volume;

use crate::kept::Catalog;
use crate::manifests::Manifests;
use crate::site::Site;

/// What a store's thread knows about its volume.
#[derive(Debug, Default)]
pub(crate) struct VolumeState {
    open: Option<open::Open>,
    /// See [`Storage::offer_space`](crate::storage::Storage::offer_space).
    pub(crate) offer: Option<Offer>,
    /// The states that were kept when the volume was closed.
    closed_with: Vec<CkptId>,
    /// Whether this job has looked for the folder.
    pub(crate) is_attached: bool,
    /// The name of the state folder, as a standby has learned it.
    pub(crate) state: Option<String>,
    /// The states that a fold has dropped, until the node has learned of the state that replaces them.
    pub(crate) replaced: Vec<CkptId>,
    /// Whether the folder has got damaged bytes under a new hash, until a start has marked it.
    pub(crate) has_damaged_tail: bool,
    /// The number of the entry at which the check of a private folder continues.
    next_checked: hedgerow_volume::state::Number,
    /// [`InPlace::check_guard`] does nothing before this time.
    next_guard_check: Option<Instant>,
    /// Since when captures find the service running in the live folder without a file server.
    pub(crate) unguarded_since: Option<Instant>,
    /// The state for whose transfer the live folder was scanned, if nothing has used the folder since.
    pub(crate) receiving: Option<CheckpointId>,
    deletion: Option<trash::Deletion>,
}

impl VolumeState {
    pub(crate) fn if_open(&self) -> Option<&Volume> {
        self.open.as_ref().map(|open| &open.volume)
    }
}

/// The volume of one instance, during one call. It borrows the parts that a loss or a migration concerns.
pub(crate) struct InPlace<'a> {
    pub(crate) site: &'a Site,
    pub(crate) own: &'a mut VolumeState,
    pub(crate) manifests: &'a mut Manifests,
    pub(crate) catalog: &'a mut Catalog,
}
