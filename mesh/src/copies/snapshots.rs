//! The state folder of a service as a btrfs subvolume, on a board that can have one.
//!
//! ```text
//! SERVICE/.hedgerow-image          a btrfs of its own, if the disk has another file system
//! SERVICE/.hedgerow-snapshots/     where that is mounted; an ordinary folder on btrfs
//!         live                     what the service writes to
//!         EPOCH.SEQ                a state from which the next delta or the next start begins
//! SERVICE/state -> .hedgerow-snapshots/live
//! ```
//!
//! A service then is paused for a snapshot only, whatever the size of its state, and a standby that takes over does
//! not write the state again. The price is a second copy of the state on the disk of the standby, and more bytes
//! written for each small change. So only a large state gets snapshots, unless its service file says otherwise.
//!
//! A folder is never converted. A board begins with snapshots when it gets a state from the store, or when the service
//! has none yet ([`worker`]). The store is authoritative: a standby without snapshots starts from the states in the
//! store.

#![warn(clippy::disallowed_methods)]

mod resizer;
mod worker;

use std::collections::BTreeSet;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use hedgerow_core::service::spec::{Engine, ServiceSpec};
use hedgerow_replication::btrfs::{
    BtrfsError, Capacity, Image, SnapshotError, Snapshots, Support, Unsupported, subvolume, support,
};
use hedgerow_replication::chunk::ChunkSource;
use hedgerow_replication::restore::RestoreOptions;
use hedgerow_replication::{CkptId, SealedManifest, Store, place};
use hedgerow_sys::beneath::{Folder, Status};

use self::resizer::Resizer;
pub(super) use self::worker::SnapshotJob;
pub(crate) use self::worker::is_own_folder;
use super::folder::{EpochMarker, forget_disk};
use super::store_worker::{STATES, StoreWorkerError};
use crate::hosted;

const IMAGE: &str = ".hedgerow-image";
const FOLDER: &str = ".hedgerow-snapshots";
/// The temporary name of a new link. After the exchange, it names the replaced entry.
const NEXT_LINK: &str = ".hedgerow-link";
/// An ordinary folder that is about to take the place of the link.
const PLAIN: &str = ".hedgerow-plain";
/// The beginning of the names of folders that are being removed.
const OLD: &str = ".hedgerow-old-";
/// The mode of the snapshot folder. A program may switch to another user, and must still have access. Only the service
/// sees the folder.
const FOLDER_MODE: u32 = 0o755;

/// The free space in an image beyond what its state needs, bytes.
const RESERVE_BYTES: u64 = 64 << 20;

/// The snapshots of one service.
#[derive(Debug)]
pub(super) struct StateSnapshots {
    service: PathBuf,
    image: Option<Image>,
    pub(super) all: Snapshots,
    /// The newest state that is a snapshot here, and in the store.
    pub(super) newest: Option<SealedManifest>,
    /// The result of [`subvolume::changed_in`] just before that snapshot.
    pub(super) changed_in: Option<u64>,
    /// Keeps the image as large as its disk allows, from the moment that a service can write to it.
    resizer: Option<Resizer>,
}

/// Why a state is not held as a snapshot.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub(crate) enum NoSnapshot {
    /// This board makes none.
    #[error(transparent)]
    Unsupported(#[from] Unsupported),
    /// Something with btrfs failed.
    #[error(transparent)]
    Btrfs(#[from] BtrfsError),
    /// The snapshot could not be written or read.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// The state is not in the store.
    #[error(transparent)]
    StoreWorker(#[from] StoreWorkerError),
    /// A link or a folder could not be made.
    #[error("{path}: {source}", path = path.display())]
    Io {
        /// The path.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
}

/// How the state of this service is to be held.
pub(crate) fn engine_of(spec: &ServiceSpec) -> Engine {
    // A service inside the program replaces its whole state folder with each checkpoint.
    let hosted = spec.command.first().is_some_and(|program| **program == *hosted::COMMAND);
    if hosted || spec.later.log.is_some() { Engine::Folder } else { spec.later.engine }
}

/// Whether this path, or the target of a link, is in a folder with snapshots.
pub(crate) fn is_in_snapshot_folder(path: &Path) -> bool {
    path.components().any(|part| part.as_os_str() == FOLDER)
}

/// The subvolume that the service in the folder `service` writes to, if it has one.
pub(super) fn live_in(service: &Path) -> PathBuf {
    service.join(FOLDER).join("live")
}

/// Whether a state folder is a link to a subvolume that this board has made.
pub(super) fn is_own_link(link: &Path) -> bool {
    at(link, |parent, name| parent.read_link(name))
        .is_ok_and(|target| is_in_snapshot_folder(&target))
}

/// An unused path for an ordinary folder beside `link`.
pub(super) fn plain_place(link: &Path) -> Result<PathBuf, NoSnapshot> {
    let plain = link.with_file_name(PLAIN);
    remove(&plain).map_err(failed(&plain))?;
    Ok(plain)
}

impl StateSnapshots {
    /// Finds the snapshots of a service, and mounts their image if the board has started since.
    fn find(service: &Path) -> Result<Option<Self>, NoSnapshot> {
        let (folder, file) = (service.join(FOLDER), service.join(IMAGE));
        let Ok(own) = Folder::open(service) else { return Ok(None) };
        for name in own.list().into_iter().flatten().flatten() {
            if name.as_bytes().starts_with(OLD.as_bytes()) {
                remove_in_background(service.join(name));
            }
        }
        let image = match own.has(IMAGE) {
            true => Some(Image::open(&file, &folder, 0)?),
            false if own.folder(FOLDER).is_err() => return Ok(None),
            false if matches!(support(service), Ok(Support::Native)) => None,
            // Somebody has deleted the image.
            false => {
                Image::remove(&file, &folder)?;
                return Ok(None);
            }
        };
        Self::at(service, image).map(Some)
    }

    /// Finds the snapshots of a service, or creates the storage for them.
    fn make(service: &Path) -> Result<Self, NoSnapshot> {
        if let Some(found) = Self::find(service)? {
            return Ok(found);
        }
        #[expect(
            clippy::disallowed_methods,
            reason = "no service can change the path to its folder"
        )]
        std::fs::create_dir_all(service).map_err(failed(service))?;
        let folder = service.join(FOLDER);
        let image = match support(service)? {
            Support::Image => Some(Image::open(&service.join(IMAGE), &folder, 0)?),
            Support::Native => {
                at(&folder, |service, name| service.make_folders(name, FOLDER_MODE))
                    .map_err(failed(&folder))?;
                None
            }
        };
        Self::at(service, image)
    }

    fn at(service: &Path, image: Option<Image>) -> Result<Self, NoSnapshot> {
        let folder = service.join(FOLDER);
        let all = Snapshots::open_own(&folder)?;
        Folder::open(service)
            .and_then(|it| it.set_mode(FOLDER, FOLDER_MODE))
            .map_err(failed(&folder))?;
        let service = service.to_owned();
        let mut this = Self { service, image, all, newest: None, changed_in: None, resizer: None };
        // The service may have outlived the last agent.
        if open_image(&this.service).is_some_and(|folder| folder.has("live")) {
            this.grow_image();
        }
        Ok(this)
    }

    /// Whether the state folder `link` leads to these snapshots.
    pub(super) fn is_at(&self, link: &Path) -> bool {
        let [live, folder] =
            [&*self.all.live(), link].map(|it| Folder::open(it).and_then(Status::of));
        live.is_ok_and(|live| folder.is_ok_and(|folder| folder.is_same(&live)))
    }

    /// Finds out which state in the store is a snapshot, too, so that only the difference must be written or read.
    fn compare_with(&mut self, store: &Store) -> Result<(), BtrfsError> {
        let states = self.all.states()?;
        self.newest = states.iter().rev().find_map(|id| store.manifest(STATES, *id).ok());
        Ok(())
    }

    /// Writes a state as a snapshot. Only the newest snapshot is kept.
    fn put(&mut self, to: SealedManifest, chunks: &dyn ChunkSource) -> Result<(), NoSnapshot> {
        if self.newest.as_ref().is_some_and(|newest| newest.ckpt == to.ckpt) {
            return Ok(());
        }
        if self.newest.is_none() {
            // The content of these snapshots is unknown, and the state needs their space.
            self.all.keep(&[])?;
        }
        if let Some(image) = &self.image {
            let Capacity { total, free } = image.capacity()?;
            let needed = new_bytes(self.newest.as_ref(), &to) + RESERVE_BYTES;
            image.grow(total + needed.saturating_sub(free))?;
        }
        self.all.put(self.newest.as_ref(), &to, chunks, RestoreOptions::default())?;
        Ok(self.keep(to)?)
    }

    /// Keeps this state as the one that the next delta starts from, and deletes the others.
    pub(super) fn keep(&mut self, state: SealedManifest) -> Result<(), BtrfsError> {
        let id = state.ckpt;
        self.newest = Some(state);
        self.all.keep(&[id])
    }

    /// Deletes all states but the newest that is in the store.
    pub(super) fn forget_others(&self) -> Result<(), BtrfsError> {
        let newest: Vec<CkptId> = self.newest.iter().map(|state| state.ckpt).collect();
        self.all.keep(&newest)
    }

    /// Deletes all states. The next capture reads everything.
    pub(super) fn forget(&mut self) -> Result<(), BtrfsError> {
        (self.newest, self.changed_in) = (None, None);
        self.all.keep(&[])
    }

    /// Lets the service use the free space of the disk.
    fn grow_image(&mut self) {
        if self.resizer.is_none() {
            self.resizer = self.image.clone().and_then(Resizer::start);
        }
    }

    /// Gives the service a folder that is a copy of this snapshot, and lets `link` lead to it.
    fn begin_from(&mut self, id: CkptId, link: &Path) -> Result<(), NoSnapshot> {
        // The copy has no disk mark. After a crash, it must not be mistaken for a folder on another disk.
        forget_disk(&self.service).map_err(failed(&self.service))?;
        self.all.begin_from(id)?;
        self.changed_in = None;
        self.grow_image();
        self.point(link).map_err(failed(link))
    }

    /// Gives the service an empty folder, and lets `link` lead to it.
    fn begin_empty(&mut self, link: &Path) -> Result<(), NoSnapshot> {
        // Data of an earlier service, whose link an operator has removed.
        subvolume::delete(&self.all.live())?;
        self.all.begin_empty()?;
        self.grow_image();
        self.point(link).map_err(failed(link))
    }

    /// Makes `link` lead to the folder in which the service writes.
    fn point(&self, link: &Path) -> io::Result<()> {
        if self.is_at(link) {
            return Ok(());
        }
        let next = self.service.join(NEXT_LINK);
        discard(&next)?;
        let depth =
            link.strip_prefix(&self.service).map_or(0, |path| path.components().count() - 1);
        let up: PathBuf = std::iter::repeat_n("..", depth).collect();
        Folder::open(&self.service)?.symlink(live_in(&up), NEXT_LINK)?;
        place::put(&next, link)?;
        discard(&next)
    }

    /// Removes the snapshots, and the folder of the service unless `link` leads there. Returns whether nothing is left:
    /// a folder that was set aside stays.
    fn remove(&mut self, link: Option<&Path>) -> Result<bool, NoSnapshot> {
        self.forget()?;
        if link.is_none_or(|link| !self.is_at(link)) {
            subvolume::delete(&self.all.live())?;
        }
        let (folder, file) = (self.service.join(FOLDER), self.service.join(IMAGE));
        if !subvolume::list(&folder)?.is_empty() {
            return Ok(false);
        }
        self.resizer = None;
        match self.image {
            Some(_) => Image::remove(&file, &folder)?,
            None => remove(&folder).map_err(failed(&folder))?,
        }
        Ok(true)
    }
}

/// How this board holds the state of the service in the folder `service`, for its operator. None if it holds none.
pub(crate) fn describe(service: &Path) -> Option<String> {
    if super::folder::links::is_served(service) {
        return Some("this board logs each write to its state".to_owned());
    }
    let link = EpochMarker::read(service).ok().flatten().map(|mark| service.join(mark.state));
    if link.as_deref().is_some_and(is_own_link) {
        return Some("this board holds its state as snapshots".to_owned());
    }
    if open_image(service).is_some() {
        return Some("this board has a snapshot of its state ready for a start".to_owned());
    }
    link.filter(|link| Folder::open(link).is_ok()).map(|_| {
        let why = support(service).err().map(|why| format!(", and can make no snapshots: {why}"));
        format!("this board holds its state in an ordinary folder{}", why.unwrap_or_default())
    })
}

/// The folder with the subvolumes of a service, if it has one.
pub(super) fn open_image(service: &Path) -> Option<Folder> {
    Folder::open(service).and_then(|service| service.folder(FOLDER)).ok()
}

/// Where a service has its snapshots, if it has some, and the space that their image takes.
pub(crate) fn place_and_bytes(service: &Path) -> Option<(PathBuf, u64)> {
    let folder = Folder::open(service).ok()?;
    let image = folder.status(IMAGE).ok().map(|image| (service.join(IMAGE), image.blocks * 512));
    image.or_else(|| folder.has(FOLDER).then(|| (service.join(FOLDER), 0)))
}

/// Unmounts the images of all services in the folder `services`. No service may run there.
pub(crate) fn unmount_all(services: &Path) {
    for name in Folder::open(services).and_then(|it| it.list()).into_iter().flatten().flatten() {
        if let Err(error) = unmount_service(&services.join(name)) {
            tracing::warn!(%error, "the image of a state folder stays mounted");
        }
    }
}

fn unmount_service(service: &Path) -> Result<(), BtrfsError> {
    Image::close(&service.join(IMAGE), &service.join(FOLDER))
}

/// The bytes of `to` that are not in `from`, plus an overhead for each entry and each chunk.
fn new_bytes(from: Option<&SealedManifest>, to: &SealedManifest) -> u64 {
    const RECORD_BYTES: u64 = 512;
    let known: BTreeSet<_> = from.iter().flat_map(|from| from.chunks()).map(|(id, _)| id).collect();
    let new = to.chunks().filter(|(id, _)| !known.contains(id));
    let entries = to.entries.len() as u64 * RECORD_BYTES;
    new.map(|(_, len)| u64::from(len) + RECORD_BYTES).sum::<u64>() + entries
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> NoSnapshot {
    move |source| NoSnapshot::Io { path: path.to_owned(), source }
}

/// Removes what was a state folder, if it is there. The service need not wait for that.
fn discard(path: &Path) -> io::Result<()> {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
    let old = path.with_file_name(format!("{OLD}{now}"));
    match at(path, |parent, name| parent.rename(name, parent, old.file_name().unwrap_or_default()))
    {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        renamed => renamed.map(|()| remove_in_background(old)),
    }
}

/// If the board dies meanwhile, `find` removes the rest.
fn remove_in_background(path: PathBuf) {
    std::thread::spawn(move || remove(&path));
}

/// Removes a file, a link, or a folder with everything in it.
fn remove(path: &Path) -> io::Result<()> {
    match at(path, |parent, name| parent.remove_tree(name)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Calls `act` with the folder that holds `path`, and the name in it. The links in that path were checked.
fn at<T>(path: &Path, act: impl FnOnce(&Folder, &Path) -> io::Result<T>) -> io::Result<T> {
    let name = Path::new(path.file_name().unwrap_or_default());
    act(&Folder::open(path.parent().unwrap_or(path))?, name)
}
