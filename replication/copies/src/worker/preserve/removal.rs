//! Sets the folder and the store of a removed service aside, if its data is [in place](crate::in_place).
//!
//! That takes two renames, and between them the kept states have no folder. So a note in the store lets the next agent
//! finish a removal that a power cut has interrupted.

use std::io::{self, Read as _};
use std::path::PathBuf;

use hedgerow_core::state::table::CheckpointId;
use hedgerow_sys::beneath::Folder;
use hedgerow_sys::files::write_durably;
use hedgerow_volume::tree::Root;
use serde::{Deserialize, Serialize};

use super::{move_aside, of_copy, why_last_copy};
use crate::aside::{Aside, Why, link_tree, take_folder};
use crate::damage::Replay;
use crate::error::{FolderError, failed};
use crate::folder::identity::is_empty;
use crate::layout::{FOLDER, LINKED, home};
use crate::progress::Phase;
use crate::worker::StoreWorker;

/// The name of the note, in the folder of the volume.
const NOTE: &str = "removal";

/// A removal whose folder is about to be set aside.
#[derive(Serialize, Deserialize)]
struct Removal {
    /// The name of the live folder. None: the folder is private.
    state: Option<String>,
    /// With another newest state, the store belongs to a new service of this name.
    newest: Option<CheckpointId>,
    /// Why the store is set aside. None: it is deleted.
    store: Option<Why>,
}

impl StoreWorker {
    /// Sets the live folder of a removed service aside. Its store goes at the same time.
    pub(super) fn retire_live(&mut self, state: &str, why: Why) -> Result<bool, FolderError> {
        let service = self.site.service.clone();
        let mut unsaved_copy = None;
        let keeps_store =
            self.unpack_last_copies(&mut unsaved_copy).is_err() || self.has_older_states();
        if keeps_store && let Err(error) = self.storage.in_place().catch_up() {
            tracing::warn!(instance = %self.site.instance, %error, "its older snapshots may be incomplete");
        }

        let store = keeps_store.then(|| self.why_store(unsaved_copy));
        self.retire_volume(Some(state), store, |worker| {
            move_aside(worker, &service, state, why).map(drop)
        })?;
        Ok(true)
    }

    /// Sets the private folder of a removed service aside, as the state `id` with the log after it. Its store goes at
    /// the same time.
    pub(super) fn retire_private(
        &mut self,
        id: CheckpointId,
        root: &Root,
    ) -> Result<(), FolderError> {
        self.storage.fold_to((id, root), Replay::ForCopy)?;
        let keeps_store = self.unpack_full_state().is_err() || self.has_older_states();
        let store = keeps_store.then(|| self.why_store(None));

        let (aside, folder) = (Aside::of(&self.site.service), self.folder_of_volume(None));
        self.retire_volume(None, store, |_| {
            if is_empty(&folder) {
                return Ok(());
            }
            take_folder(&aside, &folder, of_copy(id, why_last_copy())).map_err(failed(&folder))
        })
    }

    /// `take` moves the folder away. `state` and `store` are as in a [`Removal`].
    pub(crate) fn retire_volume(
        &mut self,
        state: Option<&str>,
        store: Option<Why>,
        take: impl FnOnce(&mut Self) -> Result<(), FolderError>,
    ) -> Result<(), FolderError> {
        let _meter = self.site.meter(Phase::SetAside);
        let (path, folder) = (home(self.site.folder()), self.folder_of_volume(state));
        let home = Folder::open(&path).map_err(failed(&path))?;
        // On a full disk, the links and the note need that space.
        if let Ok(volume) = self.storage.volume() {
            volume.release_reserve();
        }

        // The kept states need the files that `take` moves away, so the store gets hard links to them.
        if store.is_some() {
            let linked = Folder::open(&folder).and_then(|from| link_tree(&from, &home, LINKED));
            linked.map_err(failed(&folder))?;
        }

        let newest = self.storage.stored_states()?.pop();
        let removal = Removal { state: state.map(str::to_owned), newest, store };
        let json = serde_json::to_vec(&removal).expect("it has no map");
        #[expect(clippy::disallowed_methods, reason = "no service can reach a store")]
        let noted = write_durably(&path.join(NOTE), &json);
        // Without the note, a power cut would cost the states. A store that is deleted has none to lose.
        if removal.store.is_some() {
            noted.map_err(failed(&path))?;
        }

        self.storage.in_place().close_volume();
        take(self).inspect_err(|_| drop(home.remove_file(NOTE)))?;
        self.finish_removal(&home, removal.store)
    }

    /// Finishes the removal that an earlier agent has left, or forgets it if its folder is still there. Call it before any
    /// other use of the store. Returns whether the store is gone.
    pub(crate) fn resume_removal(&mut self) -> Result<bool, FolderError> {
        let path = home(self.site.folder());
        let Ok(home) = Folder::open(&path) else { return Ok(false) };
        let Ok(Removal { state, newest, store }) = read_note(&home) else { return Ok(false) };

        let is_folder_gone = is_empty(&self.folder_of_volume(state.as_deref()));
        if is_folder_gone && self.storage.stored_states()?.pop() == newest {
            return self.finish_removal(&home, store).map(|()| true);
        }
        home.remove_file(NOTE).map(|()| false).map_err(failed(&path))
    }

    /// `home` is the folder of the volume. It moves with the store.
    fn finish_removal(&mut self, home: &Folder, store: Option<Why>) -> Result<(), FolderError> {
        if let Some(mut why) = store {
            why.about += ". They share files with the entry of its last data, so change only copies of those";
            self.move_store_aside(why)?;

            let _ = home.remove_file(NOTE);
            let renamed = home.rename(LINKED, home, FOLDER).and_then(|()| home.sync());
            renamed.map_err(failed(self.site.folder()))?;
        }

        self.must_stay = false;
        Ok(self.keep(&[])?)
    }

    fn folder_of_volume(&self, state: Option<&str>) -> PathBuf {
        let private = || home(self.site.folder()).join(FOLDER);
        state.map_or_else(private, |state| self.site.service.join(state))
    }
}

fn read_note(home: &Folder) -> io::Result<Removal> {
    let mut json = Vec::new();
    home.file(NOTE)?.read_to_end(&mut json)?;
    Ok(serde_json::from_slice(&json)?)
}
