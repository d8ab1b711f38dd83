//! What a service sees of its agent's data folder: its own part, and what the user put there.
//!
//! An empty tmpfs is mounted over the data folder, and what stays visible is bind-mounted back at the same paths. So
//! there is no list of secrets that could be incomplete, and absolute paths keep their meaning. This happens in the
//! service's mount namespace: the agent sees the whole folder, also when it copies the state.

#![warn(clippy::disallowed_methods)]

mod shared;

use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use hedgerow_sys::beneath::{Folder, Link, Pinned, Resolution};
use hedgerow_sys::files::{IMAGES, READ_ONLY, RESERVED};
use rustix::fs::{StatVfsMountFlags, fstatvfs};
use rustix::mount::{
    MountFlags, UnmountFlags, mount, mount_bind_recursive, mount_remount, unmount,
};
use serde::{Deserialize, Serialize};

pub(crate) use self::shared::Shared;
pub use self::shared::{SHARED, SHARED_LIST, attach, copy_mounts};
use super::instance::{DataFolder, Files};

/// The folder of the program that runs containers, in the folder of its service.
pub const CONTAINERS: &str = ".hedgerow-containers";
/// The subcommand by which the program that runs containers is started, see [`super::dispatch`].
pub const RUNS_CONTAINERS: &str = "shim-containers";

/// Hidden folders, and the paths in them that stay visible.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct View {
    /// The hidden folders. They exist, their paths have no symlinks, and none is inside another one.
    hidden: Vec<PathBuf>,
    /// These paths have no links either.
    shown: Vec<PathBuf>,
    /// Shown too, but the service cannot change them.
    read_only: Vec<PathBuf>,
    /// Links and their targets. They cannot lead to what is hidden.
    links: Vec<(PathBuf, PathBuf)>,
    /// Folders whose mounts propagate back to the board, each with its mount point.
    #[serde(default)]
    shared: Vec<(PathBuf, PathBuf)>,
}

/// Whether this is the command of the program that runs containers.
pub(crate) fn runs_containers(argv: &[String]) -> bool {
    argv.get(1).is_some_and(|word| word == RUNS_CONTAINERS)
}

impl View {
    /// Hides a folder that every board has, to find out whether that works.
    pub(crate) fn for_probe() -> Self {
        Self { hidden: vec![real(&std::env::temp_dir())], ..Self::default() }
    }

    /// What a service with this folder and command sees.
    pub(crate) fn of(data: &DataFolder, folder: &Path, files: &Files, argv: &[String]) -> Self {
        let home = real(&data.path);
        let top = Folder::open_real(&home);
        let names = top.as_ref().ok().and_then(|top| top.list().ok());
        let (reserved, names): (Vec<_>, Vec<_>) = names
            .into_iter()
            .flatten()
            .flatten()
            .partition(|name| name.as_bytes().starts_with(RESERVED.as_bytes()));
        let own = data.own.iter().map(Path::new).chain(reserved.iter().map(Path::new));
        let own: Vec<PathBuf> = own.map(|name| real(&home.join(name))).collect();
        let mut hidden = own.clone();
        hidden.push(home.clone());
        hidden.retain(|folder| Folder::open_real(folder).is_ok());
        hidden.sort();
        hidden.dedup_by(|inner, outer| inner.starts_with(outer));
        let read_only = READ_ONLY.iter().map(|name| home.join(name)).chain([files.lease()]);
        let mut view = Self {
            hidden,
            shown: Vec::new(),
            read_only: read_only.map(|path| real(&path)).collect(),
            links: Vec::new(),
            shared: Vec::new(),
        };
        view.show(folder);
        view.show(&files.control());
        if runs_containers(argv) {
            view.shared = shared::wanted(&folder.join(CONTAINERS), &view.hidden);
            view.show(&home.join(IMAGES));
        }
        for name in names {
            let (Ok(top), path) = (&top, home.join(&name)) else { break };
            if let Ok(target) = top.read_link(&name) {
                view.links.push((path, target));
            } else if top.folder(&name).is_ok() && !view.read_only.contains(&path) {
                // Services may need programs and libraries there.
                if !own.iter().any(|own| path.starts_with(own) || own.starts_with(&path)) {
                    view.shown.push(path);
                }
            }
        }
        view.show_named(argv, &real(folder), &home, &own);
        // The other links stay visible, or cannot be made: `/proc/self/exe` leads to a released program in the data folder.
        view.links.retain(|(path, _)| view.hidden.iter().any(|it| path.starts_with(it)));
        // A folder comes before what is in it.
        view.shown.sort();
        view.read_only.sort();
        view
    }

    /// Shows a path that no service can change. The links in the path are recreated, so it keeps its meaning.
    fn show(&mut self, trusted: &Path) {
        let Ok(resolution) = Resolution::of(trusted) else { return };
        self.links.extend(resolution.links.into_iter().filter_map(with_target));
        self.shown.push(resolution.real);
    }

    /// Shows the files that a command names. Any other file may be a copy of a key.
    fn show_named(&mut self, argv: &[String], folder: &Path, home: &Path, own: &[PathBuf]) {
        let is_own = |path: &Path| own.iter().any(|own| path.starts_with(own));
        // With a symlink of its own, a service could choose any file.
        let is_trusted = |Link { path, status, .. }: &Link| {
            let is_hidden = path.parent() == Some(home) || is_own(path);
            !path.starts_with(folder)
                && (status.uid == 0 || is_hidden || home.starts_with(real(path)))
        };
        for resolution in
            argv.iter().filter_map(|word| Resolution::from(folder, Path::new(word)).ok())
        {
            let is_world_readable =
                |file: Pinned| file.status().is_file() && file.status().mode & 0o004 != 0;
            if resolution.real.starts_with(folder)
                || !self.hidden.iter().any(|hidden| resolution.real.starts_with(hidden))
                || !resolution.links.iter().all(is_trusted)
                || !pin(&resolution.real).is_ok_and(is_world_readable)
            {
                continue;
            }
            self.links.extend(resolution.links.into_iter().filter_map(with_target));
            // A file in the agent's own folders may be the agent's executable, so it is read-only.
            if is_own(&resolution.real) { &mut self.read_only } else { &mut self.shown }
                .push(resolution.real);
        }
    }

    /// Copies the mounts that are to stay shared. Call this in a new mount namespace, before propagation to the board
    /// is switched off.
    pub(crate) fn copy_shared(&self) -> Vec<Shared> {
        self.shared
            .iter()
            .flat_map(|(folder, mount_point)| Shared::copy(folder, mount_point))
            .collect()
    }

    /// Hides the folders from the caller and from all processes that it starts. The caller must have a mount
    /// namespace of its own.
    ///
    /// # Errors
    /// The board does not allow it. Then nothing is hidden.
    pub(crate) fn apply(&self) -> io::Result<()> {
        let mut covered = Vec::new();
        let applied = self.cover(&mut covered);
        if applied.is_err() {
            for folder in covered {
                let _ = unmount(folder, UnmountFlags::DETACH);
            }
        }
        applied
    }

    fn cover<'a>(&'a self, covered: &mut Vec<&'a PathBuf>) -> io::Result<()> {
        let pinned = |path: &'a PathBuf| Some((path, pin(path).ok()?));
        let [shown, read_only] = [&self.shown, &self.read_only]
            .map(|all| all.iter().filter_map(pinned).collect::<Vec<_>>());
        for folder in &self.hidden {
            mount("hedgerow", folder, "tmpfs", PLAIN, c"mode=0755")?;
            covered.push(folder);
        }
        let root = Folder::open("/")?;
        // A path may be outside of all hidden folders, or in something that is shown already.
        for (path, source) in &shown {
            if make_mount_point(&root, source, relative(path))? {
                mount_bind_recursive(source.proc_path(), pin(path)?.proc_path())?;
            }
        }
        for (path, source) in &read_only {
            make_mount_point(&root, source, relative(path))?;
            mount_bind_recursive(source.proc_path(), pin(path)?.proc_path())?;
            make_read_only(path)?;
        }
        for (path, target) in self.links.iter().filter(|(path, _)| !root.has(relative(path))) {
            root.make_folders(relative(path.parent().unwrap_or(path)), 0o755)?;
            root.symlink(target, relative(path))?;
        }
        self.hidden.iter().try_for_each(|path| make_read_only(path))
    }
}

/// The path without links; unchanged if that cannot be found out.
fn real(path: &Path) -> PathBuf {
    Resolution::of(path).map_or_else(|_| path.to_owned(), |resolution| resolution.real)
}

fn with_target(link: Link) -> Option<(PathBuf, PathBuf)> {
    let text = Folder::open("/").ok()?.read_link(relative(&link.path)).ok()?;
    Some((link.path, text))
}

fn pin(real: &Path) -> io::Result<Pinned> {
    Folder::open("/")?.pin(relative(real))
}

/// Makes an absolute path relative to the root.
fn relative(path: &Path) -> &Path {
    path.strip_prefix("/").unwrap_or(path)
}

/// Creates a mount point for `source`. False if the path exists already.
fn make_mount_point(root: &Folder, source: &Pinned, path: &Path) -> io::Result<bool> {
    if root.has(path) {
        return Ok(false);
    }
    root.make_folders(path.parent().unwrap_or(path), 0o755)?;
    match source.status().is_folder() {
        true => root.create_folder(path, 0o755)?,
        false => drop(root.create(path, 0o644)?),
    }
    Ok(true)
}

/// Makes the mount at `path` read-only, and leaves the mounts below it as they are.
fn make_read_only(path: &Path) -> io::Result<()> {
    let mount_point = pin(path)?;
    // In a user namespace, a mount must keep the restrictions that it came with.
    let kept = fstatvfs(&mount_point)?.f_flag;
    let mut flags = MountFlags::BIND | MountFlags::RDONLY;
    flags.set(MountFlags::NOSUID, kept.contains(StatVfsMountFlags::NOSUID));
    flags.set(MountFlags::NODEV, kept.contains(StatVfsMountFlags::NODEV));
    flags.set(MountFlags::NOEXEC, kept.contains(StatVfsMountFlags::NOEXEC));
    Ok(mount_remount(mount_point.proc_path(), flags, c"")?)
}

const PLAIN: MountFlags = MountFlags::NOSUID.union(MountFlags::NODEV);
