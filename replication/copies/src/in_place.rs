//! States *in place*: the kept roots of a [`Volume`](hedgerow_volume::volume::Volume), whose folder is the only copy of the
//! data on this board. See `docs/design/volumes.md`.
//!
//! That folder is *private* while it is at [`FOLDER`], as on a standby. Otherwise it is *live*: it is the state folder of the
//! service. Only a private folder is folded or removed.

mod capture;
mod choice;
mod given;
mod history;
mod losses;
mod open;
mod place;
mod reclaim;
mod replaced;
mod scrub;
mod shared;
mod space;
mod standby;
mod states;
mod tainted;

use std::path::{Path, PathBuf};
use std::time::Instant;
use std::{fs, io};

use hedgerow_replication::{CkptId, Store};
use hedgerow_sys::beneath::Folder;
use hedgerow_volume::guard::neighbours::Offer;

pub(crate) use self::choice::board_suits;
pub(crate) use self::choice::can_hold_volume;
pub use self::history::History;
pub use self::losses::recent_losses;
pub use self::open::open_offline;
pub(crate) use self::place::Selection;
pub(crate) use self::reclaim::reclaim_space_for_log;
pub use self::reclaim::reclaim_space_for_plain_services;
pub use self::space::stored_bytes;
pub use self::tainted::wanted_after_takeover;
use super::store_worker::{STATES, StoreWorker, to_checkpoint_id};

/// The name in the folder of the store. The store skips names that begin with a dot.
const NAME: &str = ".in-place";
/// The index and the packs.
pub const INDEX: &str = "index";
pub const LIMBO: &str = "limbo";
/// The folder of the volume, while it is private.
pub const FOLDER: &str = "folder";
/// A file server guards the kept states if this folder exists.
pub const GUARD: &str = "guard";
/// The store of manifests, once a root was kept.
const STORE: &str = "store";
/// This file names the live folder, relative to the folder of the service.
pub const LIVE: &str = "live";
/// This file names the entry that is set aside and has the same files as the folder, see [`shared`].
pub(crate) const SHARED: &str = "shared";
/// This file names the last boot in which the head was compared with the folder. Without it, all files are read.
const CHECKED: &str = "checked";

/// What a store's thread knows about its volume.
#[derive(Debug, Default)]
pub(crate) struct InPlace {
    open: Option<open::Open>,
    /// See [`StoreWorker::offer_space`].
    offer: Option<Offer>,
    /// The states that were kept when the volume was closed.
    closed_with: Vec<CkptId>,
    /// Whether this job has looked for the folder.
    is_attached: bool,
    history: History,
    /// Whether the service is known to have the write log.
    has_log: bool,
    /// [`StoreWorker::check_history`] does nothing before this time.
    next_history_check: Option<Instant>,
    /// Whether all members can hold states in place.
    pub(crate) is_known_to_all: bool,
    /// The name of the state folder, as a standby has learned it.
    pub(crate) state: Option<String>,
    /// Whether the placement table is known to forbid this board to take over.
    pub(crate) is_not_ready: bool,
    /// The first and the last of the fetches in a row that have failed for lack of space.
    pub(crate) lacks_space: Option<(Instant, Instant)>,
    /// The states that a fold has dropped, until the node has learned of the state that replaces them.
    pub(crate) replaced: Vec<CkptId>,
    /// Whether the folder has got damaged bytes under a new hash, until a start has marked it.
    pub(crate) has_damaged_tail: bool,
    /// The number of the entry at which the check of a private folder continues.
    next_checked: hedgerow_volume::state::Number,
    /// [`StoreWorker::check_guard`] does nothing before this time.
    next_guard_check: Option<Instant>,
    /// Since when captures find the service running in the live folder without a file server.
    unguarded_since: Option<Instant>,
}

impl InPlace {
    /// Another program may have moved or replaced the folder since the last job.
    pub(crate) fn begin_job(&mut self) {
        self.is_attached = false;
    }
}

/// The folder with all files of the volume. `store` is `copies/NAME.ORDINAL`.
pub fn home(store: &Path) -> PathBuf {
    store.join(NAME)
}

/// The folder that [`Store`] opens.
pub fn store_root(store: &Path) -> PathBuf {
    let hidden = home(store).join(STORE);
    if hidden.exists() && !store.join(STATES).exists() { hidden } else { store.to_owned() }
}

/// Moves the manifests to where an older release does not look. It would take the newest of them for the newest state.
fn hide_store(store: &Path) -> io::Result<()> {
    let store = Folder::open(store)?;
    let home = store.folder(NAME)?;
    let hidden = home.make_folders(STORE, 0o700)?;
    home.sync()?;
    if store.has(STATES) {
        store.rename(STATES, &hidden, STATES)?;
        hidden.sync()?;
    }
    store.sync()
}

/// Finishes an interrupted [`hide_store`]. If an older release has stored states meanwhile, the hidden ones are set aside.
pub(crate) fn hide_store_again(worker: &StoreWorker) -> io::Result<()> {
    let store = worker.folder();
    if !home(store).join(STORE).exists() || !store.join(STATES).exists() {
        return Ok(());
    }
    // That release runs a service without the guard.
    remove_checked(store)?;
    let states_in = |root: &Path| {
        let opened = Store::open_to_read(root).ok()?;
        Some(opened.states(STATES).iter().map(|it| to_checkpoint_id(it.ckpt)).collect::<Vec<_>>())
    };
    if states_in(store).is_some_and(|it| it.is_empty()) {
        return fs::remove_dir_all(store.join(STATES));
    }
    let hidden = home(store).join(STORE);
    let states = states_in(&hidden);
    if states.as_ref().is_some_and(Vec::is_empty) {
        Folder::open(&hidden)?.remove_tree(STATES)?;
    } else {
        let why =
            worker.why_states(states.into_iter().flatten(), "from before an older release ran");
        if let Err(error) = worker.take_store(&hidden, why) {
            // A takeover needs the newer states, also on a full disk.
            tracing::warn!(instance = %worker.instance, %error, "its older states cannot be set aside yet");
            return Ok(());
        }
    }
    hide_store(store)
}

/// This works on a full disk, too.
fn remove_checked(store: &Path) -> io::Result<()> {
    let home = Folder::open(home(store))?;
    home.remove_tree(CHECKED)?;
    home.sync()
}
