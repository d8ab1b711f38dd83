//! Deletes folders that are only older versions of a stored state. That can take minutes, so a thread does it.

#![warn(clippy::disallowed_methods)]

use std::io;
use std::path::Path;
use std::thread::JoinHandle;

use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_sys::beneath::Folder;
use hedgerow_sys::threads::SpawnThread as _;
use hedgerow_volume::state::{ROOT, View as _};

use super::folder::is_own_folder;
use super::legacy::is_own_link;
use super::store_worker::StoreWorker;

/// In the folder of the store, which skips names that begin with a dot. It stays, because readers of the store list it.
const TRASH: &str = ".trash";
/// The name in [`TRASH`].
const FOLDER: &str = "folder";
/// Where standbys of earlier releases have a plain copy of a stored state.
const MIRRORS: [&str; 3] = [".mirror", ".restoring-.mirror", ".volume"];

/// A deletion in progress. Dropping it waits for its end.
#[derive(Debug)]
pub(crate) struct Deletion(Option<JoinHandle<()>>);

impl StoreWorker {
    /// Deletes what an earlier agent has left.
    pub(crate) fn resume_deletion(&mut self) {
        let Ok(store) = Folder::open(self.folder()) else { return };
        if store.has(Path::new(TRASH).join(FOLDER)) || MIRRORS.iter().any(|it| store.has(it)) {
            self.delete_in_background(store);
        }
    }

    /// A state has arrived on this standby.
    pub(crate) fn prepare_takeover(&mut self, spec: &ServiceSpec) {
        if let Some(state) = spec.state.as_ref().filter(|_| spec.later.log.is_some()) {
            self.on_standby(state);
            self.discard_outdated_folder(state);
        }
    }

    /// If the newest state is in place, the files of an earlier run in `state` have no use.
    pub(crate) fn discard_outdated_folder(&mut self, state: &str) {
        let mut is_outdated = || {
            let id = self.stored_states().ok()?.pop()?;
            let root = self.kept_root(id).ok()??.meta(ROOT).ok()?;
            Some(self.is_folder_outdated(state, (id.epoch, &root)))
        };
        if is_outdated() == Some(true)
            && self.can_exchange(&self.service.join(state))
            && let Err(error) = self.discard_folder(state)
        {
            tracing::warn!(instance = %self.instance, %error, "its outdated state folder stays");
        }
    }

    pub(crate) fn can_exchange(&self, folder: &Path) -> bool {
        !is_own_link(folder) && is_own_folder(&self.service, folder)
    }

    /// Takes away a state folder that no rule sets aside.
    pub(crate) fn discard_folder(&mut self, state: &str) -> io::Result<()> {
        (self.previous, self.deletion) = (None, None);
        let store = Folder::open(self.folder())?;
        let trash = store.make_folders(TRASH, 0o700)?;
        trash.remove_tree(FOLDER)?;
        Folder::open(&self.service)?.rename(state, &trash, FOLDER)?;
        self.delete_in_background(store);
        Ok(())
    }

    /// After an error, the next start of the agent tries again.
    fn delete_in_background(&mut self, store: Folder) {
        let delete = move || {
            let folder = Path::new(TRASH).join(FOLDER);
            for path in MIRRORS.map(Path::new).into_iter().chain([&*folder]) {
                let _ = store.remove_tree(path);
            }
        };
        let thread = std::thread::Builder::new().name("hedgerow-delete".to_owned());
        self.deletion = Some(Deletion(thread.spawn_boxed(delete).ok()));
    }
}

impl Drop for Deletion {
    fn drop(&mut self) {
        // The panic hook has already printed any panic.
        let _ = self.0.take().map(JoinHandle::join);
    }
}
