//! The volumes of a service. Its containers, and the board that ran it before, decide what is in them.

#![warn(clippy::disallowed_methods)]

use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, AsRawFd};
use std::path::{Path, PathBuf};
use std::process::Command;

use hedgerow_core::service::containers::{Mount, Source, VOLUMES};
use hedgerow_sys::beneath::{Folder, Kind, Pinned, Refused};

use super::error::SetupError;
use super::plan::{Plan, Planned};

/// A volume has this name until it is filled. No volume has a name that begins with a dot.
const NEW: &str = ".hedgerow-new";

/// The state folder of a service with containers.
pub(super) struct Volumes {
    folder: Folder,
    /// For messages.
    path: PathBuf,
}

/// Opens the state folder. The operator may have put a link in its place; no container can.
pub(super) fn state_folder(service: &Path) -> io::Result<Folder> {
    Folder::open(service.join(VOLUMES))
}

impl Volumes {
    pub(super) fn of(service: &Path) -> io::Result<Self> {
        Ok(Self { folder: state_folder(service)?, path: service.join(VOLUMES) })
    }

    /// Makes the volumes of this container that do not exist yet.
    ///
    /// Only then is a volume filled. So one that exists keeps its owner, and stays empty if a program has emptied it.
    pub(super) fn begin(&self, plan: &Plan, planned: &Planned) -> Result<(), SetupError> {
        for mount in planned.mounts() {
            if let Some(name) = mount.source.volume().filter(|name| !self.folder.has(name)) {
                self.begin_one(plan, name).map_err(|source| self.failed(name, source))?;
            }
        }
        Ok(())
    }

    /// As with docker, the first image that has files at the place of the volume gives them, with the owner of their folder.
    fn begin_one(&self, plan: &Plan, name: &str) -> io::Result<()> {
        self.folder.remove_tree(NEW)?;
        let new = self.folder.make_folders(NEW, 0o755)?;
        for template in plan.containers.iter().flat_map(|planned| templates(planned, name)) {
            copy(&template, &new)?;
            if new.list()?.next().is_some() {
                // The file server of a write log ignores this call. Its disk is reached through the folder above the mount.
                for disk in [&new, &Folder::open(self.path.join(".."))?] {
                    rustix::fs::syncfs(disk.open_itself()?)?;
                }
                break;
            }
        }
        self.folder.rename(NEW, &self.folder, name)
    }

    /// Holds a volume, or a file or folder in one. A link in a volume leads to nothing outside of that volume.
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

/// The folders of a container's image with which this volume may begin.
fn templates(planned: &Planned, volume: &str) -> Vec<Folder> {
    let no_copy = planned.container.options().no_copy;
    let fills = |mount: &Mount| {
        matches!(&mount.source, Source::Volume(name) if name == volume)
            && !no_copy.contains(&mount.target)
    };
    let open = |mount: Mount| Folder::open_root(&planned.root)?.folder(mount.target);
    planned.mounts().into_iter().filter(fills).flat_map(open).collect()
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
