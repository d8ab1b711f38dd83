//! Brings the data of an instance to the disk that its specification names.
//!
//! The store is closed meanwhile. Its files and the folder of the service are copied, and one link then switches to the copy.
//! So after a power cut at any step, the instance has all its data in one of the two places.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use hedgerow_core::service::order::Instance;
use hedgerow_replication::place::mount_below;
use hedgerow_sys::beneath::Folder;
use hedgerow_sys::layout::{COPIES, SERVICES};
use hedgerow_sys::places;

use crate::aside::{Aside, Why, copy_with_parents, walk};
use crate::disk::{Disk, RESERVE_BYTES};
use crate::folder::identity::is_empty;
use crate::folder::links;
use crate::further_disk::{self, DiskError, MountId};
use crate::locked;
use crate::offline::{folder_bytes, stored_bytes};
use crate::progress::{Meter, Phase};
use crate::queue::{StoreWorkers, instances_named, store_name};
use crate::uploads::Uploads;

/// The folder in each data folder for a copy that is not complete, and for originals that are being deleted.
const SCRATCH: &str = ".hedgerow-moving";

impl StoreWorkers {
    /// Whether the data of an instance is on this disk. This does not touch any disk.
    pub fn is_placed(&self, instance: &Instance, disk: Option<&str>) -> bool {
        self.data_folder(instance) == further_disk::data_folder_for(&self.home, disk)
    }

    /// Checks that [`Self::place`] would work once the service has stopped. Returns the new data folder. Blocks.
    pub fn check_place(
        &self,
        instance: &Instance,
        disk: Option<&str>,
    ) -> Result<PathBuf, DiskError> {
        let (from, to) = (self.data_folder(instance), further_disk::prepare(&self.home, disk)?);
        if self.is_missing(instance) || MountId::of(&from).is_none() {
            return Err(DiskError::Missing(from));
        }
        if from == to {
            return Ok(to);
        }

        if disk.is_some() && self.may_return_to_0_4() {
            return Err(DiskError::OlderRelease);
        }
        let service = self.service_folder(instance);
        if let Some(point) = mount_below(&service).filter(|_| !links::may_run(&service)) {
            return Err(DiskError::Blocked(format!("a disk is mounted at {}", point.display())));
        }
        check_space(self, instance, &to).map(|()| to)
    }

    /// Moves the data of an instance to this disk, unless it is there. It fails if the service may run here. Blocks.
    pub fn place(&self, instance: &Instance, disk: Option<&str>) -> Result<(), DiskError> {
        self.place_unless(instance, disk, links::may_run)
    }

    /// As [`Self::place`], for the thread that starts the service. A full disk may lack the mark of its last end.
    pub fn place_for_start(
        &self,
        instance: &Instance,
        disk: Option<&str>,
    ) -> Result<(), DiskError> {
        self.place_unless(instance, disk, links::is_served)
    }

    fn place_unless(
        &self,
        instance: &Instance,
        disk: Option<&str>,
        runs_in: fn(&Path) -> bool,
    ) -> Result<(), DiskError> {
        let lock = self.place_lock(instance);
        let _only_one = locked(&lock);
        let (from, to) = (self.data_folder(instance), self.check_place(instance, disk)?);
        if from == to {
            return Ok(());
        }
        let service = self.service_folder(instance);
        if runs_in(&service) {
            return Err(DiskError::Blocked("the service runs".to_owned()));
        }

        let _meter = Meter::start(&service, Phase::Prepare);
        self.close(instance, "its data moves to another disk".to_owned());
        let moved = relocate(instance, &from, &to);
        self.reopen(instance);
        self.admit(instance);
        moved.map_err(|source| DiskError::Io { path: to, source })
    }

    /// Cleans up after moves that an earlier agent has not finished. Call it before any move. Blocks.
    pub fn clean_up_moves(&self) {
        // An error only costs space.
        for data_folder in places::data_folders(&self.home) {
            let _ = Folder::open(data_folder).and_then(|folder| folder.remove_tree(SCRATCH));
        }
        for (name, _) in places::on_further_disks(&self.home) {
            instances_named(&name).for_each(|it| drop(set_leftovers_aside(&it, &self.home)));
        }
    }
}

fn check_space(stores: &StoreWorkers, instance: &Instance, to: &Path) -> Result<(), DiskError> {
    let (store, service) = (stores.folder(instance), stores.service_folder(instance));
    // A call into the mount of a file server can wait for the agent, so that data is counted below the mount.
    let data_bytes: u64 = folder_bytes(&store, &service).values().sum();
    let store_bytes = stored_bytes(&store).unwrap_or_else(|| {
        Folder::open(&store).map_or(0, |store| walk::disk_bytes(&store, Path::new("")))
    });

    let bytes = data_bytes + store_bytes;
    let (needed, free) = (bytes + bytes.min(RESERVE_BYTES), Disk::of(to).map(|it| it.free.bytes));
    match free.filter(|free| *free < needed) {
        Some(free) => Err(DiskError::NoSpace {
            path: places::mount_point_of(to).unwrap_or_else(|| to.to_owned()),
            needed_mb: needed.div_ceil(1_000_000),
            free_mb: free / 1_000_000,
        }),
        None => Ok(()),
    }
}

/// `from` and `to` are data folders.
fn relocate(instance: &Instance, from: &Path, to: &Path) -> io::Result<()> {
    let (name, source, target) = (instance.to_string(), Folder::open(from)?, Folder::open(to)?);
    let (paths, scratch) = (paths_of(instance, from)?, Path::new(SCRATCH).join(&name));
    set_leftovers_aside(instance, to)?;

    target.remove_tree(&scratch).or_else(unless_missing)?;
    if !paths.is_empty() {
        let copy = target.make_folders(&scratch, 0o700)?;
        let copied = copy_with_parents(&source, &paths, &copy);
        copied.inspect_err(|_| drop(target.remove_tree(&scratch)))?;
        for path in &paths {
            let parent = path.parent().unwrap_or(path);
            DirBuilder::new().recursive(true).mode(0o700).create(to.join(parent))?;
            copy.rename(path, &open_parent(to, path)?, name_of(path))?;
        }
        target.remove_tree(&scratch)?;
        rustix::fs::syncfs(target.open_itself()?)?;
    }
    places::set(&name, to)?;

    // The originals lose their names first, so that a crash leaves no part of them that looks complete.
    let deleted = paths.iter().enumerate().try_for_each(|(number, path)| {
        let (parent, trash) = (open_parent(from, path)?, source.make_folders(&scratch, 0o700)?);
        parent.rename(name_of(path), &trash, number.to_string()).and_then(|()| parent.sync())
    });
    if let Err(error) = deleted.and_then(|()| source.remove_tree(&scratch).or_else(unless_missing))
    {
        tracing::warn!(%instance, %error, "its data has moved, but {} keeps a copy", from.display());
    }
    Ok(())
}

/// The folder of the service and that of the store, relative to a data folder.
fn folders_of(instance: &Instance) -> [PathBuf; 2] {
    [Path::new(SERVICES).join(instance.to_string()), Path::new(COPIES).join(store_name(instance))]
}

/// What moves with an instance, relative to its data folder. Files that are set aside stay on their disk.
fn paths_of(instance: &Instance, data_folder: &Path) -> io::Result<Vec<PathBuf>> {
    let [service, store] = folders_of(instance);
    let notes = Aside::of(&data_folder.join(&service)).notes_of_kept_states();
    let uploads = Uploads::at(data_folder).folders_of(&instance.to_string());
    let others = notes.into_iter().chain(uploads);
    let others = others.filter_map(|path| Some(path.strip_prefix(data_folder).ok()?.to_owned()));

    let mut paths = Vec::new();
    for path in links::marks_of(&service).into_iter().chain([service, store]).chain(others) {
        // What cannot be read must not count as absent.
        match fs::symlink_metadata(data_folder.join(&path)) {
            Ok(_) => paths.push(path),
            Err(error) => unless_missing(error)?,
        }
    }
    Ok(paths)
}

/// Only a move that was interrupted, or a release that knows no further disks, leaves something in another data folder.
fn set_leftovers_aside(instance: &Instance, data_folder: &Path) -> io::Result<()> {
    let folders = folders_of(instance);
    let aside = Aside::of(&data_folder.join(&folders[0]));
    for folder in folders.iter().filter(|it| !is_empty(&data_folder.join(it))) {
        let why = Why::new("replaced", "files of a service whose data was on another disk");
        let no_other_place = || Err(io::ErrorKind::Unsupported.into());
        aside.take((&open_parent(data_folder, folder)?, name_of(folder)), no_other_place, why)?;
    }
    Ok(())
}

/// `services` and `copies` may be links.
fn open_parent(data_folder: &Path, path: &Path) -> io::Result<Folder> {
    Folder::open(data_folder.join(path.parent().unwrap_or(path)))
}

fn name_of(path: &Path) -> &Path {
    Path::new(path.file_name().unwrap_or_default())
}

fn unless_missing(error: io::Error) -> io::Result<()> {
    if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) }
}
