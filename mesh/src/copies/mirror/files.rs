//! The mirror on the disk: a [`Volume`] that is folded to stored states. Its label is the hash of the manifest.
//!
//! Before a fold and before a takeover, a scan compares each entry with the index, and reads the files that another
//! program has changed. A folder that a service has written gets a new index, so all of it is read.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::ops::ControlFlow;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use hedgerow_replication::chunk::ChunkSource;
use hedgerow_replication::place::Place;
use hedgerow_replication::vfs::OsVfs;
use hedgerow_replication::{ChunkId, SealedManifest};
use hedgerow_sys::beneath::Folder;
use hedgerow_volume::fs::OsFs;
use hedgerow_volume::manifest::import;
use hedgerow_volume::scan::Scan;
use hedgerow_volume::state::{CHUNK, View as _, diff};
use hedgerow_volume::tree::Root;
use hedgerow_volume::volume::{Slot, Volume};
use hedgerow_volume::{Error, Result};
use rustix::fs::{Advice, fadvise, syncfs};

use crate::copies::aside::walk;
use crate::copies::folder::restore_options;

/// The name in the folder of the store. The store skips names that begin with a dot.
const NAME: &str = ".volume";
/// Earlier releases have their mirror here. A service chose all names in it, so it must never be taken for an index.
const EARLIER_NAMES: [&str; 2] = [".mirror", ".restoring-.mirror"];
const FOLDER: &str = "folder";
const INDEX: &str = "index";
const LIMBO: &str = "limbo";
/// An outdated state folder. It becomes the mirror if there is none, and is removed otherwise.
const OLD: &str = "old";
/// The mirror may be behind by this many chunks and entries. That spares the disk the syncs of a fold, and an SD card
/// writes them in less than a second.
const LAG_MAX: usize = 64;

/// The mirror of one store. Only one of these may open it at a time.
#[derive(Debug)]
pub(super) struct Files {
    store: PathBuf,
    volume: Option<Volume>,
    /// Whether the last update was complete, and no damage was found since.
    may_lag: bool,
}

/// The result of verifying a part of the mirror.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::copies) struct MirrorSlice {
    /// Where to continue. None at the end.
    pub(in crate::copies) next: Option<Slot>,
    pub(in crate::copies) read_bytes: u64,
    /// The count of wrong chunks. The next update writes them again.
    pub(in crate::copies) repaired: u64,
}

impl Files {
    pub(super) fn of(store: &Path) -> Self {
        Self { store: store.to_owned(), volume: None, may_lag: false }
    }

    /// Whether a mirror was begun.
    pub(super) fn exist(&self) -> bool {
        self.home().is_ok_and(|home| home.has(FOLDER))
    }

    /// Whether there is anything to [clear](Self::clear).
    pub(super) fn take_space(&self) -> bool {
        self.home().and_then(|home| home.list()).is_ok_and(|mut names| names.next().is_some())
    }

    /// Takes the outdated state folder of a service away, for the next update.
    pub(super) fn adopt(&self, service: &Path, state: &str) -> io::Result<()> {
        Folder::open(service)?.rename(state, &self.make_home()?, OLD)
    }

    /// Brings the mirror close to the state `to`. A mirror that fails is discarded, and written again.
    pub(super) fn follow(
        &mut self,
        to: &SealedManifest,
        chunks: &dyn ChunkSource,
        cancelled: &dyn Fn() -> bool,
    ) -> Result<()> {
        let was_there = self.take_space();
        let mut attempt = || {
            let result = self.update(to, chunks, cancelled);
            if result.is_err() && !cancelled() {
                self.clear();
            }
            result
        };
        match attempt() {
            Err(error) if was_there && !cancelled() && !matches!(error, Error::Full(_)) => {
                tracing::warn!(%error, "the mirror of a state is written again");
                attempt()
            }
            result => result,
        }
    }

    /// Durably replaces `folder` with the mirror, as exactly the state `to`. The old folder remains to be cleared.
    pub(super) fn hand_over(
        mut self,
        to: &SealedManifest,
        chunks: &dyn ChunkSource,
        folder: &Path,
    ) -> io::Result<()> {
        self.may_lag = false;
        self.update(to, chunks, &|| false)?;
        let (home, place) = (self.home()?, Place::find(folder)?);
        let (Some(parent), Some(next)) = (place.next().parent(), place.next().file_name()) else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        let parent = Folder::open(parent)?;
        place.settle()?;
        parent.remove_tree(next)?;
        home.rename(FOLDER, &parent, next)?;
        home.sync()?;
        if place.put()? {
            // After an error, the next takeover removes the old folder.
            let _ = parent.rename(next, &home, OLD);
        }
        Ok(())
    }

    fn update(
        &mut self,
        to: &SealedManifest,
        chunks: &dyn ChunkSource,
        cancelled: &dyn Fn() -> bool,
    ) -> Result<()> {
        let may_lag = std::mem::take(&mut self.may_lag);
        let mut volume = self.volume.take().map_or_else(|| self.open(), Ok)?;
        self.home()?.remove_tree(OLD)?;
        let label = to.hash().0;
        let fold = |volume: &mut Volume, target: &Root| -> Result<()> {
            match volume.fold_from(target, &label, chunks, cancelled)? {
                true => Ok(()),
                false => Err(io::Error::from(io::ErrorKind::Interrupted).into()),
            }
        };
        // A scan would discard what an interrupted first fill has written.
        if let Some(begun) = volume.target().cloned()
            && volume.head().totals()?.bytes == 0
        {
            let target = import(volume.trees(), &begun, to)?;
            fold(&mut volume, &target)?;
        }
        let target = may_lag.then(|| import(volume.trees(), volume.head(), to)).transpose()?;
        if target.as_ref().is_none_or(|it| diff(volume.head(), it).nth(LAG_MAX).is_some()) {
            let mut scan = Scan::default();
            scan.cancelled = cancelled;
            volume.rescan(&scan)?;
            if volume.label() != label.as_slice() {
                let target =
                    target.map_or_else(|| import(volume.trees(), volume.head(), to), Ok)?;
                fold(&mut volume, &target)?;
            }
        }
        volume.trees().clear_cache();
        (self.volume, self.may_lag) = (Some(volume), true);
        Ok(())
    }

    fn open(&self) -> Result<Volume> {
        let (home, path) = (self.make_home()?, self.store.join(NAME));
        if !home.has(FOLDER) {
            // An index must never meet another folder than its own.
            [INDEX, LIMBO].iter().try_for_each(|name| home.remove_tree(name))?;
            home.sync()?;
            if home.has(OLD) {
                home.rename(OLD, &home, FOLDER)?;
            }
        }
        for name in [FOLDER, INDEX, LIMBO] {
            home.make_folders(name, 0o700)?;
        }
        let fs = OsFs::open(&path.join(FOLDER), &path.join(LIMBO), restore_options())?;
        let volume = Volume::open(Arc::new(OsVfs::new(path.join(INDEX))?), Arc::new(fs))?;
        if volume.head().is_empty() {
            prepare_first_scan(&home.folder(FOLDER)?)?;
        }
        Ok(volume)
    }

    /// Compares chunks on the disk with the index. Each entry counts as a further chunk against `bytes_max`.
    pub(super) fn verify(&mut self, mut from: Slot, bytes_max: u64) -> Result<MirrorSlice> {
        let (mut slice, mut left) = (MirrorSlice::default(), (bytes_max / CHUNK).max(1));
        let Some(head) = self.volume.as_ref().map(|it| it.head().clone()) else { return Ok(slice) };
        let folder = self.home()?.folder(FOLDER)?;
        while let Some((number, node)) = head.next_node(from.number)? {
            let first = if number == from.number { from.index } else { 0 };
            if left == 0 {
                slice.next = Some(Slot::new(number, first));
                break;
            }
            from = Slot::new(number + 1, 0);
            let path = head.path(number)?.filter(|_| node.size > 0);
            let opened = path.map(|it| open_uncached(&folder, Path::new(OsStr::from_bytes(&it))));
            if let Some(file) = opened.transpose()? {
                for chunk in head.chunks(number, first..u64::MAX) {
                    let (index, id) = chunk?;
                    if left == 0 {
                        from = Slot::new(number, index);
                        break;
                    }
                    let mut bytes = vec![0; node.chunk_len(index)];
                    let read = file.read_exact_at(&mut bytes, index * CHUNK);
                    if read.is_err() || ChunkId::of(&bytes) != id {
                        // With a new change time, the next scan reads the file, also after a restart.
                        file.set_permissions(file.metadata()?.permissions())?;
                        self.may_lag = false;
                        slice.repaired += 1;
                    }
                    slice.read_bytes += bytes.len() as u64;
                    left -= 1;
                }
            }
            left = left.saturating_sub(1);
        }
        Ok(slice)
    }

    /// Removes the mirror. The index goes first, so nothing that an error or a crash leaves is trusted.
    pub(super) fn clear(&mut self) {
        (self.volume, self.may_lag) = (None, false);
        // This folder stays, because readers of the store list it.
        let Ok(home) = self.home() else { return };
        for name in [INDEX, LIMBO, FOLDER, OLD] {
            let _ = home.remove_tree(name);
        }
    }

    pub(super) fn remove_earlier_format(&self) {
        for name in EARLIER_NAMES {
            // After an error, the next start of the agent tries again.
            let _ = Folder::open(&self.store).and_then(|store| store.remove_tree(name));
        }
    }

    fn home(&self) -> io::Result<Folder> {
        Folder::open(&self.store)?.folder(NAME)
    }

    fn make_home(&self) -> io::Result<Folder> {
        Folder::open(&self.store)?.make_folders(NAME, 0o700)
    }
}

/// Leaves only folders, and plain files with one name. No scan sees a socket, and a fold must not write through a hard
/// link to a file outside. Cached pages are dropped: after a failed write, they differ from the disk.
fn prepare_first_scan(folder: &Folder) -> io::Result<()> {
    syncfs(folder.open_itself()?)?;
    let mut result = Ok(());
    walk::files(folder, Path::new(""), |path, status| {
        result = match status.is_file() && status.names == 1 {
            true => open_uncached(folder, path).map(drop),
            false => folder.remove_file(path),
        };
        if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    result
}

fn open_uncached(folder: &Folder, path: &Path) -> io::Result<File> {
    let file = folder.file(path)?;
    fadvise(&file, 0, None, Advice::DontNeed)?;
    Ok(file)
}
