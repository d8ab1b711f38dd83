//! Opens the volume of an instance, finds its folder, and replaces an index that is damaged.

use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use hedgerow_replication::vfs::OsVfs;
use hedgerow_sys::beneath::{Folder, Status};
use hedgerow_sys::clock::{boot_id, unix_now};
use hedgerow_sys::files::write_durably;
use hedgerow_sys::probe::probe;
use hedgerow_volume::Error;
use hedgerow_volume::fs::OsFs;
use hedgerow_volume::scan::Scan;
use hedgerow_volume::tree::{Keys, Root};
use hedgerow_volume::volume::{Offline, Volume};
use rustix::io::Errno;

use crate::disk::lacks_space;
use crate::error::{FolderError, StorageError};
use crate::folder::{links, restore_options};
use crate::in_place::InPlace;
use crate::layout::{
    CHECKED, FOLDER, GUARD, INDEX, LIMBO, LINKED, LIVE, LogFolder, VOLUME, home, remove_checked,
};
use crate::site::{live_name, unless_missing};

type Result<T, E = StorageError> = std::result::Result<T, E>;

/// An empty folder. It stands in for a live folder that is missing, or not needed yet.
const EMPTY: &str = "empty";
/// A folder gets this name before it is removed, so that a crash leaves no half of it in use.
pub(super) const TRASH: &str = "trash";

/// An open volume.
#[derive(Debug)]
pub(super) struct Open {
    pub(crate) volume: Volume,
    /// The folder that it reads. None for [`EMPTY`].
    folder: Option<Status>,
    /// The content of [`CHECKED`].
    checked: Option<String>,
}

/// What may differ from the head, although sizes and times are the same.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Doubt {
    Nothing,
    /// What a service was overwriting when the power failed.
    Hot,
    Everything,
}

impl<'a> InPlace<'a> {
    /// As [`Self::volume`], for a caller that needs only the volume.
    pub(crate) fn into_volume(mut self) -> Result<&'a mut Volume> {
        self.volume()?;
        Ok(&mut self.own.open.as_mut().expect("it has just been opened").volume)
    }

    /// The volume, which has a head. A new one is private and empty. A live folder that is missing reads as empty.
    pub(crate) fn volume(&mut self) -> Result<&mut Volume> {
        let has_folder = self.opened()?.folder.is_some();
        if !(self.own.is_attached && has_folder) {
            let is_on = self.site.may_compress();
            self.opened()?.volume.set_compression(is_on);

            // A folder cannot move while a file server is mounted over it.
            let cannot_move =
                has_folder && self.site.is_live() && links::is_served(&self.site.service);
            if !cannot_move {
                let folder =
                    find_folder(self.site.folder(), &self.site.service).map_err(Error::from)?;
                self.attach(folder)?;
            }
            if self.doubt()? == Doubt::Everything && !self.site.is_live() {
                self.read_private_folder()?;
            }
            self.own.is_attached = true;
        }
        self.volume_index()
    }

    /// The volume, for uses that read no file of its folder. It needs no file server.
    pub(crate) fn volume_index(&mut self) -> Result<&mut Volume> {
        let volume = &mut self.opened()?.volume;
        // The dates of states are rounded up.
        volume.set_time(unix_now() + 1);
        Ok(volume)
    }

    pub(crate) fn close_volume(&mut self) {
        if let Some(open) = self.own.open.take() {
            self.own.closed_with = open.volume.kept().keys().copied().collect();
        }
        self.own.is_attached = false;
    }

    fn opened(&mut self) -> Result<&mut Open> {
        if self.own.open.as_ref().is_some_and(|open| open.volume.must_reopen()) {
            self.close_volume();
        }
        if let Some(open) = self.own.open.take() {
            return Ok(self.own.open.insert(open));
        }

        self.manifests.make()?;
        let open = match self.open_volume() {
            Err(error) if self.is_damage(&error) => {
                self.remove_index(&error)?;
                self.open_volume()?
            }
            open => open?,
        };

        let mut lost = std::mem::take(&mut self.own.closed_with);
        lost.retain(|id| !open.volume.kept().contains_key(id));
        self.report_dropped(lost);
        Ok(self.own.open.insert(open))
    }

    fn open_volume(&self) -> Result<Open, Error> {
        let store = Folder::open(self.site.folder())?;
        let path = home(self.site.folder());
        let home = store.make_folders(VOLUME, 0o700)?;
        home.remove_tree(TRASH)?;

        if unless_missing(home.status(INDEX))?.is_none() {
            [CHECKED, LIMBO].iter().try_for_each(|name| home.remove_tree(name))?;
            for name in [FOLDER, EMPTY, LIMBO, INDEX] {
                home.make_folders(name, 0o700)?;
                home.sync()?;
            }
            store.sync()?;
        }
        home.make_folders(LIMBO, 0o700)?;

        let private = unless_missing(home.folder(FOLDER))?;
        let folder = private.as_ref().map(Status::of).transpose()?;
        let volume = Volume::open(Arc::new(OsVfs::new(path.join(INDEX))?), self.fs_of(private)?)?;
        if volume.head().is_empty() && folder.is_none() {
            return Err(Error::damaged("its index is empty"));
        }

        let checked = fs::read_to_string(path.join(CHECKED)).ok();
        Ok(Open { checked: checked.filter(|_| !volume.head().is_empty()), volume, folder })
    }

    fn fs_of(&self, folder: Option<Folder>) -> io::Result<Arc<OsFs>> {
        let path = home(self.site.folder());
        let folder = folder.map_or_else(|| Folder::open(&path)?.make_folders(EMPTY, 0o700), Ok)?;
        Ok(Arc::new(OsFs::beneath(folder, &path.join(LIMBO), restore_options())?))
    }

    /// Makes the volume read this folder. Its file system is replaced only if necessary, since that costs a `syncfs`.
    pub(super) fn attach(&mut self, folder: Option<Folder>) -> Result<()> {
        let status = folder.as_ref().map(Status::of).transpose().map_err(Error::from)?;
        let identity = |status: &Status| (status.device, status.inode);
        if self.opened()?.folder.as_ref().map(identity) != status.as_ref().map(identity) {
            let fs = self.fs_of(folder).map_err(Error::from)?;
            let open = self.opened()?;
            open.volume.set_fs(fs);
            open.folder = status;
        }
        Ok(())
    }

    /// Whether the live folder is missing.
    pub(super) fn lacks_folder(&mut self) -> Result<bool> {
        self.own.is_attached = false;
        self.volume()?;
        Ok(self.opened()?.folder.is_none())
    }

    /// Packs what the kept states need of a live folder that an operator has moved to another disk, if that fits.
    pub(super) fn secure_moved_folder(&mut self) -> Result<()> {
        let moved =
            find_on_any_disk(self.site.folder(), &self.site.service).map_err(Error::from)?;
        let bytes = self.volume_index()?.bytes_to_secure(b"")?;
        let Some(moved) = moved.filter(|_| !lacks_space(self.site.folder(), bytes)) else {
            return Ok(());
        };

        match self.volume_index()?.secure_from(moved.folder("").map_err(Error::from)?) {
            Err(Error::Full(_)) => Ok(()),
            secured => Ok(secured?),
        }
    }

    fn read_private_folder(&mut self) -> Result<()> {
        let mut scan = Scan::default();
        scan.full = true;
        let found = match self.volume_index()?.rescan(&scan) {
            Err(error) if self.is_damage(&error) => {
                self.remove_index(&error)?;
                if matches!(error, Error::Io(_)) {
                    self.discard_in_home(FOLDER)?;
                }
                self.volume_index()?.rescan(&scan)?
            }
            found => found?,
        };

        self.report_dropped(found.lost);
        self.end_doubt()
    }

    pub(super) fn doubt(&mut self) -> Result<Doubt> {
        Ok(match &self.opened()?.checked {
            None => Doubt::Everything,
            Some(boot) if *boot == boot_id().unwrap_or_default() => Doubt::Nothing,
            Some(_) => Doubt::Hot,
        })
    }

    /// All files are read before the head is used again, also after a restart.
    pub(crate) fn doubt_head(&mut self) -> Result<()> {
        self.opened()?.checked = None;
        self.own.is_attached = false;
        Ok(remove_checked(self.site.folder()).map_err(Error::from)?)
    }

    /// Records that the committed head is what the folder holds.
    pub(crate) fn end_doubt(&mut self) -> Result<()> {
        if self.doubt()? != Doubt::Nothing {
            let boot = boot_id().unwrap_or_default();
            // After an error, the next agent reads the files again.
            let _ = write_durably(&home(self.site.folder()).join(CHECKED), boot.as_bytes());
            self.opened()?.checked = Some(boot);
        }
        Ok(())
    }

    /// Call this before the folder of the volume becomes the state folder `state`.
    pub(crate) fn mark_live(&mut self, state: &str) -> Result<()> {
        if !self.site.is_live() {
            // A power cut does not change a private folder.
            self.volume()?;
            self.end_doubt()?;
        }
        let path = home(self.site.folder());
        let mark = || {
            if !path.join(GUARD).exists() || self.site.live_name()?.as_deref() != Some(state) {
                Folder::open(&path)?.make_folders(GUARD, 0o700)?;
                write_durably(&path.join(LIVE), state.as_bytes())?;
            }
            io::Result::Ok(())
        };
        Ok(mark().map_err(Error::from)?)
    }

    /// Makes the state folder `state` the folder of the volume, where it is. The next scan reads all of it.
    pub(crate) fn adopt_state_folder(&mut self, state: &str) -> Result<()> {
        self.cancel_move()?;
        if self.site.is_live() {
            return self.mark_live(state);
        }
        self.mark_live(state)?;
        self.release_folder()?;
        self.discard_in_home(FOLDER)
    }

    /// Gives the volume an empty private folder. The state folder stays as it is, and may change unguarded from now on.
    pub(crate) fn leave_live_folder(&mut self) -> Result<()> {
        if self.site.is_live()
            && let Err(error) = self.catch_up()
        {
            tracing::warn!(instance = %self.site.instance, %error, "its older snapshots may be lost");
        }
        if self.site.is_live() {
            self.replace_live_folder()?;
        }
        self.discard_in_home(GUARD)
    }

    pub(super) fn replace_live_folder(&mut self) -> Result<()> {
        self.release_folder()?;
        let home = Folder::open(home(self.site.folder())).map_err(Error::from)?;
        home.create_folder(FOLDER, 0o700).and_then(|()| home.sync()).map_err(Error::from)?;
        self.discard_in_home(GUARD)
    }

    /// Packs what the kept states need of the folder. If that does not fit, they give way to the present data.
    fn release_folder(&mut self) -> Result<()> {
        let bytes = self.volume()?.bytes_to_secure(b"")?;
        if lacks_space(self.site.folder(), bytes) {
            let all = self.kept_ids()?;
            self.volume_index()?.drop_states(&all)?;
            self.report_dropped_for(all, true);
        }

        // After a crash, the empty head would meet the files again.
        self.doubt_head()?;
        let lost = self.volume_index()?.forget_folder()?;
        self.report_dropped(lost);
        Ok(())
    }

    /// Reads the whole index. If it is damaged, its states are reported as lost, and a new one begins.
    pub(crate) fn check_index(&mut self) -> Result<()> {
        let trees = self.volume_index()?.trees();
        trees.clear_cache();
        let read = trees.committed().roots.into_values().try_fold(Root::default(), |last, root| {
            last.diff(&root, Keys::all()).try_for_each(|row| row.map(drop)).map(|()| root)
        });

        match read {
            Err(error) if self.is_damage(&error) => {
                self.remove_index(&error)?;
                self.volume_index().map(drop)
            }
            read => Ok(read.map(drop)?),
        }
    }

    /// A bad sector on a disk that works counts too: it would keep the volume closed forever.
    fn is_damage(&self, error: &Error) -> bool {
        match error {
            Error::Io(error) => {
                Errno::from_io_error(error) == Some(Errno::IO) && probe(self.site.folder()).is_ok()
            }
            other => matches!(other, Error::Damaged(_)),
        }
    }

    /// The files stay: they may be the last copy. The next volume is private.
    fn remove_index(&mut self, error: &Error) -> Result<()> {
        tracing::error!(instance = %self.site.instance, %error, "the index of its snapshots cannot be read, and is replaced");
        self.close_volume();
        self.discard_in_home(INDEX)
    }

    /// Removes the volume with its states. A live folder stays.
    pub(crate) fn remove_volume(&mut self) -> Result<()> {
        self.close_volume();
        self.own.closed_with.clear();
        [INDEX, GUARD, LIMBO, FOLDER].iter().try_for_each(|name| self.discard_in_home(name))
    }

    fn discard_in_home(&self, name: &str) -> Result<()> {
        let path = home(self.site.folder());
        let discard = || {
            if path.join(name).try_exists()? {
                let home = Folder::open(&path)?;
                home.remove_tree(TRASH)?;
                home.rename(name, &home, TRASH)?;
                home.sync()?;
                home.remove_tree(TRASH)?;
            }
            io::Result::Ok(())
        };
        discard().map_err(|source| StorageError::Io { path: path.join(name), source })
    }
}

/// Opens the volume in a store only to read it, in any thread or process. None: there is no volume. `service` is the folder
/// of the service.
pub fn open_offline(store: &Path, service: &Path) -> Result<Option<Offline>, Error> {
    let [index, limbo, guard] = [INDEX, LIMBO, GUARD].map(|name| home(store).join(name));
    if unless_missing(fs::read_dir(&index))?.is_none_or(|mut names| names.next().is_none()) {
        return Ok(None);
    }

    // A power cut can end a removal before the links have got the name of the folder.
    let linked = || Folder::open(home(store).join(LINKED)).ok();
    let folder = find_folder(store, service)?.or_else(linked);
    Offline::open(&index, &limbo, &guard, folder).map(Some)
}

/// None if the live folder is missing, or on another disk by now.
fn find_folder(store: &Path, service: &Path) -> io::Result<Option<Folder>> {
    let Some(found) = find_on_any_disk(store, service)? else { return Ok(None) };
    let home = Folder::open(home(store))?;
    Ok((Status::of(&found)?.device == Status::of(&home)?.device).then_some(found))
}

fn find_on_any_disk(store: &Path, service: &Path) -> io::Result<Option<Folder>> {
    let home = Folder::open(home(store))?;
    if let Some(private) = unless_missing(home.folder(FOLDER))? {
        return Ok(Some(private));
    }

    let found = if let Some(server) = LogFolder::in_store(store).control()? {
        Some(server.backing()?)
    } else if links::is_served(service) {
        return Err(io::Error::other("its file server has ended"));
    } else {
        match live_name(store)?.map(|state| links::resolve(service, &state)) {
            Some(Ok(resolved)) => unless_missing(Folder::open_real(resolved.real))?,
            None | Some(Err(FolderError::Link(_))) => None,
            Some(Err(error)) => return Err(io::Error::other(error)),
        }
    };
    Ok(found)
}
