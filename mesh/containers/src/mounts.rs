//! The sources of a container's mounts.
//!
//! runc takes paths and follows symlinks, and a container can change the paths in its volumes at any time. So before
//! each start, the supervisor opens each source and bind-mounts that descriptor on a staging path, which no container
//! can reach. runc gets only the staging paths.
//!
//! ```text
//! .hedgerow-containers/mounts/     a tmpfs in the mount namespace of the supervisor
//!     NAME/0, NAME/1, …            the staging paths of container NAME
//!     NAME/view                    see `targets`
//!     .board/0, .board/1, …        see `board`
//! ```

#![warn(clippy::disallowed_methods)]

pub(super) mod board;
pub(super) mod targets;

use std::io;
use std::path::{Path, PathBuf};

use hedgerow_core::service::containers::{Mount, Propagation, Source};
use hedgerow_shim::contain::unshare;
use hedgerow_sys::beneath::{Folder, Pinned};
use rustix::mount::{
    MountFlags, MountPropagationFlags, UnmountFlags, mount, mount_bind_recursive, mount_change,
    unmount,
};
use rustix::thread::UnshareFlags;

use super::error::SetupError;
use super::plan::{FOLDER, Plan, Planned};
use super::volumes::Volumes;
use super::{docker_api, messaging};

const STAGING: &str = "mounts";
const PRIVATE: MountPropagationFlags =
    MountPropagationFlags::PRIVATE.union(MountPropagationFlags::REC);
const SLAVE: MountPropagationFlags =
    MountPropagationFlags::DOWNSTREAM.union(MountPropagationFlags::REC);

/// A mount that is ready for runc.
pub(super) struct Staged {
    pub(super) mount: Mount,
    /// The staging path of the source. Unused for a tmpfs.
    pub(super) staging: PathBuf,
    pub(super) propagation: Option<Propagation>,
    /// Additional tmpfs options. If two options conflict, the later option wins.
    pub(super) tmpfs: Vec<String>,
}

/// The mounts of a container that is about to start.
pub(super) struct Ready {
    pub(super) all: Vec<Staged>,
    /// Whether the path to a target leads through another mount. Then another container may be able to redirect that
    /// path.
    pub(super) has_nested_target: bool,
}

/// Makes the mounts of this thread, and of all that it starts, invisible to the rest of the board. Only the paths with a
/// propagation stay connected to the board.
pub(super) fn hide(service: &Path) -> io::Result<()> {
    unshare(UnshareFlags::NEWNS)?;
    // The supervisor reports a plan that cannot be read.
    let connected = board::Connected::take(service, &Plan::load(service).unwrap_or_default());
    mount_change("/", PRIVATE)?;
    Folder::open(service.join(FOLDER))?.make_folders(STAGING, 0o700)?;
    mount("hedgerow", staging_dir(service), "tmpfs", MountFlags::NOSUID, c"mode=0700")?;
    // Otherwise a container that mounts `/` would get a copy of all staged mounts with each start.
    mount_change(staging_dir(service), MountPropagationFlags::UNBINDABLE)?;
    connected.put(service)
}

/// Lets mounts propagate between the containers that have a propagation for the same volume. The agent never sees those
/// mounts.
pub(super) fn connect_volumes(
    service: &Path,
    plan: &Plan,
    planned: &Planned,
) -> Result<(), SetupError> {
    let volumes = Volumes::of(service)?;
    let mounts = planned.container.mounts.iter();
    let connected = mounts.filter(|mount| plan.propagation(planned, mount).is_some());
    for name in connected.filter_map(|mount| mount.source.volume()) {
        let share =
            |volume: Pinned| mount_change(volume.proc_path(), MountPropagationFlags::SHARED);
        // Only a mount point can be shared.
        if share(volumes.pin(name)?).is_err() {
            let below = volumes.pin(name)?;
            mount_bind_recursive(below.proc_path(), below.proc_path()).map_err(io::Error::from)?;
            share(volumes.pin(name)?).map_err(io::Error::from)?;
        }
    }
    Ok(())
}

/// Stages the mount sources of a container, and prepares the targets below `root`. The container must not run.
pub(super) fn prepare(
    service: &Path,
    plan: &Plan,
    planned: &Planned,
    root: &Path,
) -> Result<Ready, SetupError> {
    let name = &planned.container.name;
    let folder = Folder::open(staging_dir(service))?.make_folders(name, 0o700)?;
    let (path, volumes) = (staging_dir(service).join(name), Volumes::of(service)?);
    let (mut all, api) = (Vec::new(), planned.container.options().docker_api);
    let socket = messaging::mount(&planned.container);
    for (number, mount) in planned.mounts().into_iter().chain(socket.clone()).enumerate() {
        let propagation = plan.propagation(planned, &mount);
        let source = match &mount.source {
            Source::Volume(name) => Some(volumes.pin(name)?),
            Source::Board(_) if socket.as_ref() == Some(&mount) => {
                Some(messaging::pin(service, plan, name)?)
            }
            Source::Board(_) if api.contains(&mount.target) => {
                Some(docker_api::pin(service, plan, name)?)
            }
            Source::Board(path) => match board::pin(service, plan, path, propagation.is_some()) {
                Err(_) if mount.source.is_optional() => continue,
                found => Some(found?),
            },
            Source::Tmpfs(_) => None,
        };
        let (name, staging) = (number.to_string(), path.join(number.to_string()));
        if let Some(source) = source {
            let bound = bind(&source, (&folder, &name, &staging), propagation);
            bound.map_err(|source| SetupError::Target { target: mount.target.clone(), source })?;
        }
        // An order from release 0.3.0 has no entry, even if its compose file says `exec`. So such a tmpfs gets no
        // `noexec`.
        let options = planned.container.options().tmpfs.remove(&mount.target);
        let tmpfs = options.map(|it| [vec!["noexec".to_owned()], it].concat()).unwrap_or_default();
        all.push(Staged { mount, staging, propagation, tmpfs });
    }
    folder.make_folders("view", 0o700)?;
    let has_nested_target = targets::prepare(root, &path.join("view"), &all)?;
    Ok(Ready { all, has_nested_target })
}

/// Bind-mounts `source` on `staging`, which is `name` in `folder`. Replaces the mount of an earlier start.
fn bind(
    source: &Pinned,
    (folder, name, staging): (&Folder, &str, &Path),
    propagation: Option<Propagation>,
) -> io::Result<()> {
    if folder.has(name) {
        detach(staging)?;
        folder.remove_tree(name)?;
    }
    match source.status().is_folder() {
        true => folder.create_folder(name, 0o700)?,
        false => drop(folder.create(name, 0o600)?),
    }
    mount_bind_recursive(source.proc_path(), staging)?;
    match propagation {
        Some(it) if it.is_shared() => Ok(()),
        Some(_) => Ok(mount_change(staging, SLAVE)?),
        None => Ok(mount_change(staging, PRIVATE)?),
    }
}

/// Unmounts a mount and its submounts. They are made private first, because otherwise the unmount could propagate to
/// the board.
fn detach(staging: &Path) -> io::Result<()> {
    mount_change(staging, PRIVATE)?;
    Ok(unmount(staging, UnmountFlags::DETACH)?)
}

fn staging_dir(service: &Path) -> PathBuf {
    service.join(FOLDER).join(STAGING)
}
