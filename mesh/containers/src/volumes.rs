//! The volumes of a service. The content is untrusted, because containers and other boards write it.

#![warn(clippy::disallowed_methods)]

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, AsRawFd};
use std::path::{Path, PathBuf};
use std::process::Command;

use hedgerow_core::service::containers::{Mount, Source, VOLUMES};
use hedgerow_sys::beneath::{Folder, Kind, Pinned, Refused};
use hedgerow_sys::overlay;

use super::error::SetupError;
use super::plan::{Plan, Planned};
use super::stopped;

const FUSE_SUPER_MAGIC: u32 = 0x6573_5546;
/// The temporary name of a volume during its initialization. No volume name begins with a dot.
const NEW: &str = ".hedgerow-new";
/// With the name of a container: an empty file, which says that this container has started on empty volumes.
const STARTED: &str = ".hedgerow-started-";

/// The state folder of a service with containers.
pub(super) struct Volumes {
    folder: Folder,
    /// For messages.
    path: PathBuf,
}

/// Opens the state folder. A symlink is followed here, because only the operator can create one at this path.
pub(super) fn state_folder(service: &Path) -> io::Result<Folder> {
    Folder::open(service.join(VOLUMES))
}

impl Volumes {
    pub(super) fn of(service: &Path) -> io::Result<Self> {
        Ok(Self { folder: state_folder(service)?, path: service.join(VOLUMES) })
    }

    /// The containers that may set up new data at their start: a volume of theirs is missing, or all volumes that their
    /// image asks for are empty for the first time. Call it once, before the volumes are made.
    pub(super) fn new_ones(&self, plan: &Plan) -> BTreeSet<String> {
        let is_missing = |it: &Mount| it.source.volume().is_some_and(|it| !self.folder.has(it));
        let is_empty = |mount: &Mount| {
            let folder = mount.source.volume().and_then(|it| self.folder.folder(it).ok());
            folder.is_some_and(|it| it.list().is_ok_and(|mut names| names.next().is_none()))
        };
        let is_new = |planned: &&Planned| {
            let mut mounts = planned.mounts();
            mounts.retain(|it| !it.read_only);
            let has_missing = mounts.iter().any(is_missing);
            mounts.retain(|it| planned.image.volumes.contains(&it.target));
            // Some volumes stay empty, and must not delay each takeover.
            let mark = format!("{STARTED}{}", planned.container.name);
            let is_first = !mounts.is_empty()
                && mounts.iter().all(|it| is_missing(it) || is_empty(it))
                && self.folder.create(mark, 0o600).is_ok();
            has_missing || is_first
        };
        // A stopped container sets up its data at a later start.
        let started = plan.containers.iter().filter(|it| !stopped::is_ordered(&it.container));
        started.filter(is_new).map(|it| it.container.name.clone()).collect()
    }

    /// Makes the volumes of this container that do not exist yet.
    ///
    /// Only a new volume gets the image's files. So an existing volume keeps its owner, and stays empty if a program
    /// has emptied it.
    pub(super) fn create_missing(&self, plan: &Plan, planned: &Planned) -> Result<(), SetupError> {
        for mount in planned.mounts() {
            if let Some(name) = mount.source.volume().filter(|name| !self.folder.has(name)) {
                self.create_volume(plan, name).map_err(|source| self.failed(name, source))?;
            }
        }
        Ok(())
    }

    /// As with docker, the volume gets the files and the owner from the first image that has files at the mount target.
    fn create_volume(&self, plan: &Plan, name: &str) -> io::Result<()> {
        self.folder.remove_tree(NEW)?;
        let new = self.folder.make_folders(NEW, 0o755)?;
        let templates = plan.containers.iter().map(|planned| templates(planned, name));
        for template in templates.collect::<io::Result<Vec<_>>>()?.into_iter().flatten() {
            copy(&template, &new)?;
            if new.list()?.next().is_some() {
                // A sync of the file server's mount would wait for a standby. Its disk is that of the folder above.
                let is_served = rustix::fs::fstatfs(&new)?.f_type as u32 == FUSE_SUPER_MAGIC;
                let disk = if is_served { &Folder::open(self.path.join(".."))? } else { &new };
                rustix::fs::syncfs(disk.open_itself()?)?;
                break;
            }
        }
        self.folder.rename(NEW, &self.folder, name)
    }

    /// Opens a handle to a volume, or to a path in a volume. Symlinks cannot lead out of the volume.
    pub(super) fn pin(&self, path: &str) -> Result<Pinned, SetupError> {
        let (name, inside) = path.split_once('/').unwrap_or((path, ""));
        let pinned = self.folder.folder(name).and_then(|volume| {
            match volume.try_clone()?.into_root().pin(inside) {
                // As with docker, a missing path becomes a folder.
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    volume.make_folders(inside, 0o755)?.pin("")
                }
                Ok(found) if found.status().kind == Kind::Special => Err(Refused::NotPlain.into()),
                found => found,
            }
        });
        pinned.map_err(|source| self.failed(path, source))
    }

    fn failed(&self, name: &str, source: io::Error) -> SetupError {
        match Refused::of(&source) {
            Some(why) => SetupError::Refused { path: self.path.join(name), why },
            None => SetupError::Volume { name: name.to_owned(), source },
        }
    }
}

/// The folders of a container's image that can initialize this volume.
fn templates(planned: &Planned, volume: &str) -> io::Result<Vec<Folder>> {
    let no_copy = planned.container.options().no_copy;
    let initializes = |mount: &Mount| {
        matches!(&mount.source, Source::Volume(name) if name == volume)
            && !no_copy.contains(&mount.target)
    };
    let mut folders = Vec::new();
    for mount in planned.mounts().into_iter().filter(initializes) {
        folders.extend(overlay::open(&planned.root)?.into_root().folder(mount.target));
    }
    Ok(folders)
}

/// `cp -a` follows no link, and opens no pipe and no device.
fn copy(from: &Folder, to: &Folder) -> io::Result<()> {
    let [from, to] = [from, to]
        .map(|it| format!("/proc/{}/fd/{}/.", std::process::id(), it.as_fd().as_raw_fd()));
    let copied = Command::new("cp").args(["-a", "--", &from, &to]).output()?;
    match copied.status.success() {
        true => Ok(()),
        false => Err(io::Error::other(String::from_utf8_lossy(&copied.stderr).trim().to_owned())),
    }
}
