//! What a service sees of its agent's data folder: its own part, and what the user put there.
//!
//! An empty tmpfs lies over the data folder, and what stays visible is mounted back at the same paths. So no
//! list of secrets can be incomplete, and absolute paths keep their meaning. This happens in the service's
//! mount namespace: the agent and its captures see the whole folder.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use hedgerow_sys::files::IMAGES;
use rustix::fs::{CWD, Mode, OFlags, StatVfsMountFlags, openat, statvfs};
use rustix::mount::{
    MountFlags, UnmountFlags, mount, mount_bind_recursive, mount_remount, unmount,
};
use rustix::process::umask;
use serde::{Deserialize, Serialize};

use super::instance::{DataFolder, Files};

/// The folder of the program that runs containers, in the folder of its service.
pub const CONTAINERS: &str = ".hedgerow-containers";
/// The word by which the program that runs containers is started, see [`super::dispatch`].
pub const RUNS_CONTAINERS: &str = "shim-containers";

/// Hidden folders, and the paths in them that stay visible.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct View {
    /// They exist, their paths have no links, and none is inside another one.
    hidden: Vec<PathBuf>,
    shown: Vec<PathBuf>,
    /// Shown too, but the service cannot change it.
    read_only: Option<PathBuf>,
    /// Links and their targets. They cannot lead to what is hidden.
    links: Vec<(PathBuf, PathBuf)>,
}

impl View {
    /// Hides a folder that every board has, to find out whether that works.
    pub(crate) fn trial() -> Self {
        Self { hidden: vec![std::env::temp_dir()], ..Self::default() }
    }

    /// What a service with this folder and command sees.
    pub(crate) fn of(data: &DataFolder, folder: &Path, files: &Files, argv: &[String]) -> Self {
        let home = real(&data.path);
        let own: Vec<PathBuf> = data.own.iter().map(|name| real(&home.join(name))).collect();
        let mut hidden = own.clone();
        hidden.push(home.clone());
        hidden.retain(|folder| folder.is_dir());
        hidden.sort();
        hidden.dedup_by(|inner, outer| inner.starts_with(outer));
        let mut view = Self {
            hidden,
            shown: vec![folder.to_owned(), files.control()],
            // There is none before the start.
            read_only: Some(files.lease()).filter(|lease| lease.exists()),
            links: Vec::new(),
        };
        if argv.get(1).is_some_and(|word| word == RUNS_CONTAINERS) {
            view.shown.push(home.join(IMAGES));
        }
        for entry in fs::read_dir(&home).into_iter().flatten().flatten() {
            let path = entry.path();
            if let Ok(target) = fs::read_link(&path) {
                view.links.push((path, target));
            } else if path.is_dir() {
                // Services may need programs and libraries there.
                if !own.iter().any(|own| path.starts_with(own) || own.starts_with(&path)) {
                    view.shown.push(path);
                }
            }
        }
        // Any other file may be a copy of a key. These are the last ones, since a folder that is shown may have
        // them already.
        let named = argv.iter().map(|word| real(&folder.join(word)));
        view.shown.extend(named.filter(|path| path.is_file() && is_open_to_all(path)));
        view
    }

    /// Hides the folders from the caller and from all processes that it starts. The caller must have a mount
    /// namespace of its own.
    ///
    /// # Errors
    /// The board does not allow it. Then nothing is hidden.
    pub(crate) fn apply(&self) -> io::Result<()> {
        // Folders that lead to the service's own must be open to a service that changes its user.
        let mask = umask(Mode::WGRP | Mode::WOTH);
        let mut covered = Vec::new();
        let applied = self.cover(&mut covered);
        umask(mask);
        if applied.is_err() {
            for folder in covered {
                let _ = unmount(folder, UnmountFlags::DETACH);
            }
        }
        applied
    }

    fn cover<'a>(&'a self, covered: &mut Vec<&'a PathBuf>) -> io::Result<()> {
        let all = self.shown.iter().chain(&self.read_only);
        let sources: Vec<(&PathBuf, OwnedFd)> =
            all.filter_map(|path| Some((path, handle(path).ok()?))).collect();
        for folder in &self.hidden {
            mount("hedgerow", folder, "tmpfs", PLAIN, c"mode=0755")?;
            covered.push(folder);
        }
        for (path, target) in &self.links {
            symlink(target, path)?;
        }
        for (path, source) in &sources {
            // It may be outside of all hidden folders, or in something that is shown already.
            if !path.exists() {
                bring_back(source, path)?;
            }
        }
        self.read_only.iter().chain(&self.hidden).try_for_each(|path| make_read_only(path))
    }
}

fn is_open_to_all(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|meta| meta.permissions().mode() & 0o004 != 0)
}

/// The path without links; unchanged if it leads nowhere.
fn real(path: &Path) -> PathBuf {
    fs::canonicalize(path).unwrap_or_else(|_| path.to_owned())
}

/// Mounts `source` at `path`, where nothing is.
fn bring_back(source: &OwnedFd, path: &Path) -> io::Result<()> {
    let source = PathBuf::from(format!("/proc/self/fd/{}", source.as_raw_fd()));
    let above = path.parent().unwrap_or(Path::new("/"));
    DirBuilder::new().recursive(true).mode(0o755).create(above)?;
    if source.is_dir() {
        fs::create_dir(path)?;
    } else {
        File::create(path)?;
    }
    Ok(mount_bind_recursive(source, path)?)
}

/// Makes the mount at `path` read-only, and leaves the mounts below it as they are.
fn make_read_only(path: &Path) -> io::Result<()> {
    // In a user namespace, a mount must keep the restrictions that it came with.
    let kept = statvfs(path)?.f_flag;
    let mut flags = MountFlags::BIND | MountFlags::RDONLY;
    flags.set(MountFlags::NOSUID, kept.contains(StatVfsMountFlags::NOSUID));
    flags.set(MountFlags::NODEV, kept.contains(StatVfsMountFlags::NODEV));
    flags.set(MountFlags::NOEXEC, kept.contains(StatVfsMountFlags::NOEXEC));
    Ok(mount_remount(path, flags, c"")?)
}

fn handle(path: &Path) -> io::Result<OwnedFd> {
    Ok(openat(CWD, path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?)
}

const PLAIN: MountFlags = MountFlags::NOSUID.union(MountFlags::NODEV);
