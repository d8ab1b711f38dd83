//! Moves data out of the btrfs subvolumes that releases up to 0.3.1 have made.
//!
//! ```text
//! SERVICE/.hedgerow-image          a btrfs of its own, if the disk has another file system
//! SERVICE/.hedgerow-snapshots/     where that is mounted; an ordinary folder on btrfs
//!         live                     what the service writes to
//!         EPOCH.SEQ                a cache of a state in the store
//! SERVICE/state -> .hedgerow-snapshots/live
//! ```
//!
//! Until its next start, a service runs in `live`, and is captured like any other folder. That start takes these steps:
//!
//! | step | after a power cut |
//! |---|---|
//! | copy `live` into a temporary folder, and sync it | the copy is removed, and made again |
//! | exchange the link and the copy, and sync that | one of them is the state folder, and both are complete |
//! | remove `live` and the image | the next start of the agent removes them |

#![warn(clippy::disallowed_methods)]

mod resizer;

use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use hedgerow_replication::btrfs::{BtrfsError, Image, Snapshots, subvolume};
use hedgerow_replication::place::{self, mount_below};
use hedgerow_sys::beneath::{Folder, Resolution};

use self::resizer::Resizer;
use super::aside::{self, Aside, Why, walk};
use super::folder::{EpochMarker, remember_disk};
use crate::disk::{RESERVE_BYTES, lacks_space};
use crate::error::{FolderError, failed};
use crate::folder::identity::forget_disk;
use crate::folder::legacy::{FOLDER, LIVE, is_in_image, is_own_link, live_in, open_parent};
use crate::site::Site;

const IMAGE: &str = ".hedgerow-image";
/// How the names of temporary entries begin. The released ones are included.
const TEMPORARY: [&str; 3] = [".hedgerow-old-", ".hedgerow-plain", ".hedgerow-link"];

/// The folder with the subvolumes of a service, if it has one.
pub(crate) fn open_image(service: &Path) -> Option<Folder> {
    Folder::open(service).and_then(|service| service.folder(FOLDER)).ok()
}

/// Where a service has its subvolumes, if it has some, and the space that their image takes.
pub fn place_and_bytes(service: &Path) -> Option<(PathBuf, u64)> {
    let folder = Folder::open(service).ok()?;
    let image = folder.status(IMAGE).ok().map(|image| (service.join(IMAGE), image.blocks * 512));
    image.or_else(|| folder.has(FOLDER).then(|| (service.join(FOLDER), 0)))
}

/// Unmounts the images of all services in the folder `services`. No service may run there.
pub fn unmount_all(services: &Path) {
    for name in Folder::open(services).and_then(|it| it.list()).into_iter().flatten().flatten() {
        let service = services.join(name);
        if let Err(error) = Image::close(&service.join(IMAGE), &service.join(FOLDER)) {
            tracing::warn!(%error, "the image of a state folder stays mounted");
        }
    }
}

/// The subvolumes of one service, and their image.
#[derive(Debug)]
pub struct Images {
    site: Site,
    /// Lets a service that still runs in an image use the free space of the disk.
    resizer: Option<Resizer>,
}

impl Images {
    pub(crate) fn new(site: Site) -> Self {
        Self { site, resizer: None }
    }

    /// Mounts the image of the service, if it has one.
    pub fn mount_image(&mut self) -> Result<(), BtrfsError> {
        let has_image = Folder::open(&self.site.service).is_ok_and(|it| it.has(IMAGE));
        if !has_image || open_image(&self.site.service).is_none() {
            return Ok(());
        }
        let image =
            Image::open(&self.site.service.join(IMAGE), &self.site.service.join(FOLDER), 0)?;
        if self.resizer.is_none() && open_image(&self.site.service).is_some_and(|it| it.has(LIVE)) {
            self.resizer = Resizer::start(image);
        }
        Ok(())
    }

    /// Makes the prepared folder `state` a plain one. If the copy fails, the service runs in its subvolume once more.
    /// The service must not run.
    pub(crate) fn leave(&mut self, state: &str) -> Result<(), FolderError> {
        let link = self.site.service.join(state);
        if is_own_link(&link) {
            match exchange_for_copy(&self.site.service, &link) {
                Ok(()) => tracing::info!(instance = %self.site.instance, "its data has left btrfs"),
                Err(error) => tracing::warn!(
                    instance = %self.site.instance, %error, "its data stays in btrfs until its next start"
                ),
            }
            // If a power cut brought the link back, the next writes of the service would be lost.
            open_parent(&link).and_then(|(parent, _)| parent.sync()).map_err(failed(&link))?;
            remember_disk(&self.site.service, state)?;
        }
        self.clean_image();
        Ok(())
    }

    /// Replaces `link` with the folder that `write` makes. What the service has written stays until that is complete.
    pub(crate) fn replace_link(
        &mut self,
        link: &Path,
        write: impl FnOnce(&Path) -> Result<(), FolderError>,
    ) -> Result<(), FolderError> {
        let plain =
            make_temporary(&self.site.service).map_err(failed(&self.site.service))?.join(LIVE);
        let replaced = write(&plain).and_then(|()| {
            // Otherwise the plain folder would be mistaken for a folder on the wrong disk.
            forget_disk(&self.site.service)
                .and_then(|()| place::put(&plain, link))
                .map_err(failed(link))
        });
        self.clean_image();
        replaced.map(drop)
    }

    /// Removes the snapshots, and the image unless it has data. A folder without a marker may still be needed.
    pub(crate) fn clean_image(&mut self) {
        if open_image(&self.site.service).is_none() {
            return;
        }
        let is_replaced = self.is_state_in_image() == Some(false);
        if let Err(error) = self.remove_subvolumes(is_replaced) {
            tracing::warn!(instance = %self.site.instance, %error, "its btrfs subvolumes stay for now");
        }
    }

    /// The service has left this board. Removes its image, unless that still has the state folder or data that is set aside.
    pub(crate) fn retire_image(&mut self) {
        self.empty_image();
        // A start that has failed may have removed the marker, and left the link.
        let names = Folder::open(&self.site.service).and_then(|it| it.list()).into_iter().flatten();
        let is_linked = names.flatten().any(|name| is_own_link(&self.site.service.join(name)));
        if let Err(error) = self.remove_subvolumes(self.is_image_unused() && !is_linked) {
            tracing::warn!(instance = %self.site.instance, %error, "its btrfs subvolumes stay for now");
        }
    }

    /// Deletes the image of a removed service for an operator, unless data is in it.
    pub fn remove_image(&mut self) -> Result<(), BtrfsError> {
        let is_unused = self.is_image_unused();
        match self.mount_image() {
            Err(_) if is_unused => {
                Image::remove(&self.site.service.join(IMAGE), &self.site.service.join(FOLDER))
            }
            _ => self.remove_subvolumes(is_unused),
        }
    }

    /// Copies what is set aside in the image out of it.
    pub(crate) fn empty_image(&mut self) {
        let mounted = self.mount_image().ok();
        let Some(image) = mounted.and_then(|()| open_image(&self.site.service)) else { return };
        let aside = Aside::of(&self.site.service);
        if let Err(error) = aside.adopt(&image, "").and_then(|()| aside.move_out_of(&image)) {
            tracing::warn!(instance = %self.site.instance, %error, "data that is set aside stays in its image");
        }
    }

    /// Sets an image aside that cannot be mounted, and removes the link to it.
    pub(crate) fn abandon_image(&mut self, link: &Path) -> Result<(), FolderError> {
        if is_own_link(link) {
            self.unlink(link)?;
        }
        let file = self.site.service.join(IMAGE);
        Image::close(&file, &self.site.service.join(FOLDER))
            .map_err(io::Error::other)
            .and_then(|()| {
                let why = Why::new("damaged", "a btrfs image that could not be mounted");
                let (aside, service) =
                    (Aside::of(&self.site.service), Folder::open(&self.site.service)?);
                aside.take((&service, Path::new(IMAGE)), || service.try_clone(), why)
            })
            .map_err(failed(&file))
    }

    /// Removes a link whose subvolume is gone, so that the service can get another folder.
    pub(crate) fn unlink_if_dangling(&self, link: &Path) -> Result<(), FolderError> {
        if is_own_link(link) && Folder::open(link).is_err() { self.unlink(link) } else { Ok(()) }
    }

    fn unlink(&self, link: &Path) -> Result<(), FolderError> {
        // Otherwise a new, plain folder would be mistaken for a folder on the wrong disk.
        forget_disk(&self.site.service).map_err(failed(&self.site.service))?;
        open_parent(link).and_then(|(parent, name)| parent.remove_file(name)).map_err(failed(link))
    }

    /// None: no service has begun here, or its state folder is gone.
    fn is_state_in_image(&self) -> Option<bool> {
        let state = self.site.service.join(EpochMarker::read(&self.site.service).ok()??.state);
        // The folder itself is not opened, because a file server may be mounted on it.
        let (parent, name) = open_parent(&state).ok()?;
        match parent.read_link(name).map_err(|error| error.kind()) {
            Ok(target) => Some(is_in_image(&target)),
            Err(ErrorKind::InvalidInput) => Some(false),
            Err(ErrorKind::NotFound) => None,
            Err(_) => Some(true),
        }
    }

    fn is_image_unused(&self) -> bool {
        EpochMarker::read(&self.site.service).is_ok() && self.is_state_in_image() != Some(true)
    }

    /// The image stays while anything else is in it, such as a folder that is set aside.
    fn remove_subvolumes(&mut self, with_live: bool) -> Result<(), BtrfsError> {
        if open_image(&self.site.service).is_none() {
            return Ok(());
        }
        let folder = self.site.service.join(FOLDER);
        let failed = |source| BtrfsError::Io { doing: "clean", path: folder.clone(), source };
        self.mount_image()?;
        remove_temporary(&self.site.service).map_err(failed)?;
        let open = || Folder::open(&self.site.service)?.folder(FOLDER);
        let is_empty = || Ok(open()?.list()?.next().is_none());
        if !is_empty().map_err(failed)? {
            Snapshots::open_own(&folder)?.keep(&[])?;
        }
        if with_live && open().map_err(failed)?.has(LIVE) {
            // An earlier agent may have died before the folder that replaces `live` was durable.
            subvolume::sync(&self.site.service)?;
            subvolume::delete(&open().map_err(failed)?.proc_path().join(LIVE))?;
        }
        if is_empty().map_err(failed)? {
            self.resizer = None;
            Image::remove(&self.site.service.join(IMAGE), &folder)?;
        }
        Ok(())
    }
}

/// After an error, `link` is unchanged.
fn exchange_for_copy(service: &Path, link: &Path) -> io::Result<()> {
    if Resolution::of(link)?.real != live_in(&Resolution::of(service)?.real) {
        return Err(io::Error::other("an operator has linked its state folder"));
    }
    if let Some(disk) = mount_below(link) {
        return Err(io::Error::other(format!("a disk is mounted at {}", disk.display())));
    }
    remove_temporary(service)?;
    let image = Folder::open(service)?.folder(FOLDER)?;
    let needed = walk::bytes(&image, Path::new(LIVE)).saturating_add(RESERVE_BYTES);
    if lacks_space(service, needed) {
        let why = format!("a copy needs {} MiB of free space", needed >> 20);
        return Err(io::Error::new(ErrorKind::StorageFull, why));
    }
    let temporary = Folder::open(make_temporary(service)?)?;
    aside::copy(&image, &[LIVE.into()], &temporary)?;
    // Otherwise the plain folder would be mistaken for a folder on the wrong disk.
    forget_disk(service)?;
    let (parent, name) = open_parent(link)?;
    temporary.exchange(LIVE, &parent, name)
}

/// Each try has its own folder, because the `cp` of a killed agent may still write to the last one.
fn make_temporary(service: &Path) -> io::Result<PathBuf> {
    let name = format!("{}{}", TEMPORARY[0], UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos());
    Folder::open(service)?.create_folder(&name, 0o700).map(|()| service.join(name))
}

fn remove_temporary(service: &Path) -> io::Result<()> {
    let service = Folder::open(service)?;
    let names = service.list()?.collect::<io::Result<Vec<_>>>()?;
    names
        .iter()
        .filter(|name| TEMPORARY.iter().any(|it| name.as_bytes().starts_with(it.as_bytes())))
        .try_for_each(|name| service.remove_tree(name))
}
