//! The paths in a container that runc uses as root, before the container is confined.
//!
//! An image or an earlier run may have put symlinks and pipes at these paths. To find out where the paths lead, the
//! supervisor assembles the root and the mounts in a temporary *view*, as runc will. The missing mount points are
//! created in this view.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use hedgerow_core::service::containers::Source;
use hedgerow_sys::beneath::{Folder, Pinned};
use rustix::io::Errno;
use rustix::mount::{
    MountFlags, mount, mount_bind, mount_bind_recursive, mount_change, mount_remount,
};

use super::{PRIVATE, Staged, detach};
use crate::error::SetupError;

/// runc writes into these folders, and assumes that the files there are the kernel's.
const KERNEL_FOLDERS: [&str; 3] = ["/dev", "/proc", "/sys"];
/// runc reads these files, and would wait forever at a pipe.
const READ_BY_RUNC: [&str; 2] = ["/etc/passwd", "/etc/group"];
/// As many links as the kernel follows in one path.
const LINKS_MAX: usize = 40;

/// Makes the mount points below `root`, with `view` as an empty folder to work in. Returns whether the path to one of them leads
/// through another mount.
pub(super) fn prepare(root: &Path, view: &Path, mounts: &[Staged]) -> Result<bool, SetupError> {
    mount_bind(root, view).map_err(io::Error::from)?;
    let prepared = prepare_in(view, mounts);
    detach(view)?;
    prepared
}

fn prepare_in(view: &Path, mounts: &[Staged]) -> Result<bool, SetupError> {
    let view = Folder::open_root(view)?;
    for path in KERNEL_FOLDERS {
        if view.status(path).is_ok_and(|it| !it.is_folder()) {
            view.remove_file(path)?;
        }
        mount_tmpfs(&view.make_folders(path, 0o755)?.proc_path())?;
    }
    let mut is_nested = false;
    for staged in mounts {
        let target = &staged.mount.target;
        let failed = |source| SetupError::Target { target: target.clone(), source };
        let point = make_point(&view, staged).map_err(failed)?;
        let real = path_in(&view, &point).map_err(failed)?;
        if is_reserved(&real) && !is_reserved(Path::new(target)) {
            return Err(SetupError::TargetLeads { target: target.clone(), real });
        }
        is_nested |= !is_reserved(&real) && !view.stays_on_mount(target);
        mount_in_view(&view, staged, &point).map_err(failed)?;
    }
    for path in READ_BY_RUNC {
        // A symlink that is dangling here may lead to a device in the container.
        if view.has(path) && !view.pin(path).is_ok_and(|it| it.status().is_file()) {
            return Err(SetupError::NotPlain(path));
        }
    }
    Ok(is_nested)
}

/// Whether a mount at this path would replace something that runc relies on.
pub(crate) fn is_reserved(path: &Path) -> bool {
    path == Path::new("/")
        || KERNEL_FOLDERS.iter().any(|it| path.starts_with(it)) && !path.starts_with("/dev/shm")
}

fn make_point(view: &Folder, staged: &Staged) -> io::Result<Pinned> {
    let mut path = PathBuf::from(&staged.mount.target);
    if matches!(staged.mount.source, Source::Tmpfs(_)) {
        // runc gives a tmpfs the mode of its mount point.
        view.make_folders(path.parent().unwrap_or(&path), 0o755)?;
        let point = view.make_folders(path, 0o1777)?;
        let mode = staged.tmpfs.iter().rev().find_map(|option| option.strip_prefix("mode="));
        if let Some(mode) = mode.and_then(|mode| u32::from_str_radix(mode, 8).ok()) {
            // The mount point may be on a read-only mount.
            let _ = point.set_mode("", mode);
        }
        return point.pin("");
    }
    if Folder::open(&staged.staging).is_ok() {
        return view.make_folders(path, 0o755)?.pin("");
    }
    for _ in 0..LINKS_MAX {
        match view.pin(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            found => return found,
        }
        let parent = path.parent().unwrap_or(&path);
        view.make_folders(parent, 0o755)?;
        match view.read_link(&path) {
            Ok(text) => path = parent.join(text),
            Err(_) => drop(view.create(&path, 0o644)?),
        }
    }
    Err(Errno::LOOP.into())
}

/// Makes a mount in the view. Changes to this mount do not propagate to the board.
fn mount_in_view(view: &Folder, staged: &Staged, point: &Pinned) -> io::Result<()> {
    if matches!(staged.mount.source, Source::Tmpfs(_)) {
        return mount_tmpfs(&point.proc_path());
    }
    mount_bind_recursive(&staged.staging, point.proc_path())?;
    mount_change(view.proc_path(), PRIVATE)?;
    if staged.mount.read_only {
        let top = view.pin(&staged.mount.target)?;
        let flags = MountFlags::BIND | MountFlags::RDONLY;
        // In a user namespace, the kernel may refuse this.
        let _ = mount_remount(top.proc_path(), flags, c"");
    }
    Ok(())
}

fn mount_tmpfs(folder: &Path) -> io::Result<()> {
    Ok(mount("hedgerow", folder, "tmpfs", MountFlags::empty(), None)?)
}

/// The path without links that the container has for this entry.
#[expect(clippy::disallowed_methods, reason = "it asks the kernel about descriptors")]
fn path_in(view: &Folder, entry: &Pinned) -> io::Result<PathBuf> {
    let (view, full) = (view.proc_path().read_link()?, entry.proc_path().read_link()?);
    Ok(Path::new("/").join(full.strip_prefix(view).map_err(io::Error::other)?))
}
