//! Deletes folders that are only older versions of a stored state. That can take minutes, so a thread does it.

#![warn(clippy::disallowed_methods)]

use std::io;
use std::path::Path;
use std::thread::JoinHandle;

use hedgerow_sys::beneath::Folder;
use hedgerow_sys::threads::SpawnThread as _;

use crate::in_place::InPlace;

/// In the folder of the store, which skips names that begin with a dot. It stays, because readers of the store list it.
const TRASH: &str = ".trash";
/// The name in [`TRASH`].
const FOLDER: &str = "folder";
/// Where standbys of earlier releases have a plain copy of a stored state.
const MIRRORS: [&str; 3] = [".mirror", ".restoring-.mirror", ".volume"];

/// A deletion in progress. Dropping it waits for its end.
#[derive(Debug)]
pub(crate) struct Deletion(Option<JoinHandle<()>>);

impl InPlace<'_> {
    /// Deletes what an earlier agent has left.
    pub(crate) fn resume_deletion(&mut self) {
        let Ok(store) = Folder::open(self.site.folder()) else { return };
        if store.has(Path::new(TRASH).join(FOLDER)) || MIRRORS.iter().any(|it| store.has(it)) {
            self.delete_in_background(store);
        }
    }

    /// Waits until the deletion in progress has ended.
    pub(crate) fn finish_deletion(&mut self) {
        self.own.deletion = None;
    }

    /// Takes away a state folder that no rule sets aside.
    pub(crate) fn discard_folder(&mut self, state: &str) -> io::Result<()> {
        (self.manifests.previous, self.own.deletion) = (None, None);
        let store = Folder::open(self.site.folder())?;
        let trash = store.make_folders(TRASH, 0o700)?;
        trash.remove_tree(FOLDER)?;
        Folder::open(&self.site.service)?.rename(state, &trash, FOLDER)?;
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
        self.own.deletion = Some(Deletion(thread.spawn_boxed(delete).ok()));
    }
}

impl Drop for Deletion {
    fn drop(&mut self) {
        // The panic hook has already printed any panic.
        let _ = self.0.take().map(JoinHandle::join);
    }
}
