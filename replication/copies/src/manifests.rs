//! The states that manifests list. Their chunks are in a store of packs, beside the files of the service.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};

use hedgerow_replication::capture::TrackedFolder;
use hedgerow_replication::delta::Index;
use hedgerow_replication::log::Position;
use hedgerow_replication::store::StoreError;
use hedgerow_replication::vfs::OsVfs;
use hedgerow_replication::{SealedManifest, Store, StoreConfig};
use hedgerow_sys::beneath::Folder;
use hedgerow_sys::clock::unix_now;
use hedgerow_sys::files::sync_folder;
use hedgerow_sys::probe::{is_disk_fault, probe};

use crate::damage::Note;
use crate::error::StorageError;
use crate::layout::{LogFolder, STATES, STORE, VOLUME, home, remove_checked, store_root};
use crate::site::Site;
use crate::state::to_checkpoint_id;

/// The interval between two probes of the disk of a stopped store.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// The store of manifests of one instance. It is opened when it is needed.
#[derive(Debug)]
pub(crate) struct Manifests {
    site: Site,
    pub(crate) store: Option<Store>,
    /// What the last capture has learned about the state folder.
    pub(crate) previous: Option<Tracked>,
    /// Finds moved content for the deltas that this board sends.
    pub(crate) index: Index,
    /// A transfer did not fit its ancestor, so whole states are fetched until one is stored.
    pub(crate) without_ancestor: bool,
    /// When the disk was last probed because the store had stopped.
    probed_at: Option<Instant>,
}

/// What the last capture has learned about a state folder.
#[derive(Debug)]
pub(crate) struct Tracked {
    pub(crate) folder: TrackedFolder,
    /// The state that was stored last.
    pub(crate) state: Option<SealedManifest>,
    /// With the write log: `folder` knows all changes before this position.
    pub(crate) scanned: Option<Position>,
}

impl Manifests {
    pub(crate) fn new(site: Site) -> Self {
        let index = Index::default();
        Self { site, store: None, previous: None, index, without_ancestor: false, probed_at: None }
    }

    /// The next use reads everything from the disk again.
    pub(crate) fn close(&mut self) {
        (self.store, self.previous) = (None, None);
    }

    /// The store. It is opened if necessary. A store with damaged content is moved aside, and a new one is
    /// created.
    pub(crate) fn store(&mut self) -> Result<&mut Store, StorageError> {
        if self.store.is_none() {
            self.store = Some(self.open()?);
        }
        self.store.as_mut().ok_or_else(|| StorageError::Stuck(self.site.instance.clone()))
    }

    /// The store and the last capture, borrowed separately.
    pub(crate) fn parts(&mut self) -> Result<(&mut Store, &mut Option<Tracked>), StorageError> {
        self.store()?;
        let Self { store: Some(store), previous, .. } = self else {
            return Err(StorageError::Stuck(self.site.instance.clone()));
        };
        Ok((store, previous))
    }

    /// The store and the index of moved content, borrowed separately.
    pub(crate) fn store_and_index(&mut self) -> Result<(&Store, &mut Index), StorageError> {
        self.store()?;
        let stuck = || StorageError::Stuck(self.site.instance.clone());
        Ok((self.store.as_ref().ok_or_else(stuck)?, &mut self.index))
    }

    /// Creates the folder of the store.
    pub(crate) fn make(&mut self) -> Result<(), StorageError> {
        self.store().map(drop)
    }

    /// Opens the store again after a failed sync, once the disk takes writes. Until then the stopped store stays, because
    /// other boards can still fetch its states.
    pub(crate) fn reopen_if_stopped(&mut self) {
        let was_probed = self.probed_at.is_some_and(|at| at.elapsed() < PROBE_INTERVAL);
        if was_probed || !self.store.as_ref().is_some_and(Store::is_stopped) {
            return;
        }

        if probe(self.site.folder()).is_ok() {
            self.close();
            if let Err(error) = self.make() {
                tracing::error!(instance = %self.site.instance, %error, "a store cannot be used");
            }
        }
        self.probed_at = Some(Instant::now());
    }

    fn open(&self) -> Result<Store, StorageError> {
        let folder = &self.site.folder;
        let failed = |source| StorageError::Io { path: folder.clone(), source };
        let open = || -> Result<Store, StorageError> {
            create_durably(folder).map_err(failed)?;
            hide_store_again(&self.site).map_err(failed)?;
            let disk = OsVfs::new(store_root(folder)).map_err(failed)?;
            Ok(Store::open(Arc::new(disk), StoreConfig::default())?)
        };

        let mut store = match open() {
            Err(StorageError::Store(error)) if !is_caused_by_disk(&error, folder) => {
                let aside = folder.with_file_name(format!(
                    "{}.{}~broken-{}",
                    self.site.instance.service,
                    self.site.instance.ordinal,
                    unix_now()
                ));
                tracing::error!(
                    instance = %self.site.instance, %error, aside = %aside.display(),
                    "the copies of this instance cannot be read: they were moved aside and count as \
                     lost here; check the disk"
                );

                // The volume does not depend on the store, and a file server may be writing its guard.
                let states = store_root(folder).join(STATES);
                let broken = if self.site.has_volume() { &states } else { folder };
                fs::rename(broken, &aside).map_err(failed)?;
                let store = open()?;
                // The socket of a running file server is in there. Most instances have no log.
                let _ =
                    fs::rename(LogFolder::in_store(&aside).path(), self.site.log_folder().path());
                store
            }
            other => other?,
        };

        Note::read(folder).remove_damage(&mut store)?;
        for place in &store.report().damaged {
            tracing::error!(instance = %self.site.instance, place, "a part of the copies is corrupt: check the disk");
        }
        Ok(store)
    }
}

/// Moves the manifests to where an older release does not look. It would take the newest of them for the newest state.
pub(crate) fn hide_store(store: &Path) -> io::Result<()> {
    let store = Folder::open(store)?;
    let home = store.folder(VOLUME)?;
    let hidden = home.make_folders(STORE, 0o700)?;
    home.sync()?;
    if store.has(STATES) {
        store.rename(STATES, &hidden, STATES)?;
        hidden.sync()?;
    }
    store.sync()
}

/// Finishes an interrupted [`hide_store`]. If an older release has stored states meanwhile, the hidden ones are set aside.
pub(crate) fn hide_store_again(site: &Site) -> io::Result<()> {
    let store = site.folder();
    if !home(store).join(STORE).exists() || !store.join(STATES).exists() {
        return Ok(());
    }

    // That release runs a service without the guard.
    remove_checked(store)?;
    let states_in = |root: &Path| {
        let opened = Store::open_to_read(root).ok()?;
        let states = opened.states(STATES);
        Some(states.iter().map(|state| to_checkpoint_id(state.ckpt)).collect::<Vec<_>>())
    };
    if states_in(store).is_some_and(|states| states.is_empty()) {
        return fs::remove_dir_all(store.join(STATES));
    }

    let hidden = home(store).join(STORE);
    let states = states_in(&hidden);
    if states.as_ref().is_some_and(Vec::is_empty) {
        Folder::open(&hidden)?.remove_tree(STATES)?;
    } else {
        let why = site.why_states(states.into_iter().flatten(), "from before an older release ran");
        if let Err(error) = site.take_store(&hidden, why) {
            // A takeover needs the newer states, also on a full disk.
            tracing::warn!(instance = %site.instance, %error, "its older snapshots cannot be set aside yet");
            return Ok(());
        }
    }
    hide_store(store)
}

/// Whether the disk has failed, and the store may be intact.
fn is_caused_by_disk(error: &StoreError, folder: &Path) -> bool {
    match error {
        // A bad sector on a disk that works would keep the store closed forever.
        StoreError::Io { .. } if error.is_loss() && probe(folder).is_ok() => false,
        StoreError::Io { source, .. } => is_disk_fault(source),
        other => matches!(other, StoreError::DiskFull { .. } | StoreError::Stopped),
    }
}

/// Creates a folder, if necessary, and makes its name durable. An empty folder is created again: an earlier process may
/// have failed to sync its name, and the next sync would still report success. Files are only put into a folder whose sync
/// succeeded, so the name of any other folder is durable.
pub(crate) fn create_durably(folder: &Path) -> io::Result<()> {
    // An error means that the folder is not empty, or does not exist.
    let _ = fs::remove_dir(folder);
    match fs::create_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        made => made.and_then(|()| sync_folder(folder)),
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn a_bad_sector_on_a_disk_that_works_is_damage_of_the_store() {
        let folder = hedgerow_testkit::temp_dir();
        for (doing, is_disk) in [("read", false), ("sync", true)] {
            let source = rustix::io::Errno::IO.into();
            let error = StoreError::Io { doing, path: String::new(), source };
            assert_eq!(is_caused_by_disk(&error, folder.path()), is_disk, "{doing}");
        }
    }

    #[test]
    fn the_name_of_an_empty_folder_is_not_trusted_and_no_other_is_touched() {
        let scratch = hedgerow_testkit::temp_dir();
        let folder = scratch.path().join("store");
        create_durably(&folder).unwrap();
        // As long as the folder is open, its inode number is not used again.
        let found = File::open(&folder).unwrap();
        create_durably(&folder).unwrap();
        assert_ne!(found.metadata().unwrap().ino(), fs::metadata(&folder).unwrap().ino());
        fs::write(folder.join("pack"), "a state").unwrap();
        create_durably(&folder).unwrap();
        assert_eq!(fs::read_to_string(folder.join("pack")).unwrap(), "a state");
    }
}
