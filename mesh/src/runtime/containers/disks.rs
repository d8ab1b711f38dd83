//! Whether the paths of the board that containers mount are still on their disks.
//!
//! After a reboot, a disk may be mounted late or not at all. Its mount point is an empty folder then, and no container
//! may get that folder. So a record in the service's folder says below which mount point each path was seen. The
//! service waits for that mount as it waits for the disk of its state. These folders belong to the operator, so they
//! get no id attribute, and any disk is accepted.
//!
//! An order can ask for a missing folder to be made. That waits, too, if the record or `/etc/fstab` expects a disk
//! above the folder.

#![warn(clippy::disallowed_methods)]

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::thread;

use hedgerow_containers::plan::Plan;
use hedgerow_core::service::containers::{Container, Source};
use hedgerow_sys::beneath::{Folder, Refused, Resolution};
use hedgerow_sys::mounts::Entry;
use hedgerow_sys::threads::SpawnThread as _;
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

use crate::runtime::error::OciError;
use crate::runtime::ownership;

/// The file name of the record in the service's folder, which no container can reach.
const RECORD: &str = ".hedgerow-mounts";
/// Enough for the paths of many orders.
const RECORD_BYTES_MAX: u64 = 1 << 20;

/// The mount point of each path that is not on the root file system.
type MountPoints = BTreeMap<String, PathBuf>;

/// Records the mount points of the paths, unless one is missing. A standby does this, too.
pub(super) fn check(service: &Path, all: &[Container]) -> Result<(), OciError> {
    // The plan exists while the service runs.
    check_beside(service, all, &containers_of(&Plan::load(service).unwrap_or_default()))?;
    for (container, path) in to_make(all) {
        let real = nearest(Path::new(path)).map(|(resolved, rest)| resolved.real.join(rest));
        let real = real.unwrap_or_else(|_| path.into());
        let mut expected = read(service).into_values().chain(points_of_fstab());
        if let Some(point) = expected.find(|it| real.starts_with(it) && !is_mount_point(it)) {
            let (container, path) = (container.clone(), path.clone());
            return Err(OciError::NoDisk { container, path, point });
        }
    }
    Ok(())
}

/// Makes the missing folders that the order asks for, and records their disks. Call it after [`check`].
pub(super) fn make(service: &Path, all: &[Container]) -> Result<(), OciError> {
    let missing = to_make(all);
    for &(container, path) in &missing {
        make_one(Path::new(path), all).map_err(|source| OciError::NotMade {
            container: container.clone(),
            path: path.clone(),
            source,
        })?;
    }
    if missing.is_empty() { Ok(()) } else { check(service, all) }
}

/// A container may have left a link in a folder that it can write to. That link must not lead out of the folder.
fn make_one(path: &Path, all: &[Container]) -> io::Result<()> {
    let (resolved, rest) = nearest(path)?;
    for mount in all.iter().flat_map(|it| &it.mounts).filter(|mount| !mount.read_only) {
        if let Source::Board(folder) = &mount.source
            && let Ok(folder) = Resolution::of(Path::new(folder))
            && resolved.links.iter().any(|link| link.path.starts_with(&folder.real))
            && !resolved.real.starts_with(&folder.real)
        {
            return Err(Refused::Outside.into());
        }
    }
    Folder::open_real(&resolved.real)?.make_folders(rest, 0o755).map(drop)
}

/// The missing paths that may be made, each with the name of its container.
fn to_make(all: &[Container]) -> Vec<(&String, &String)> {
    let mut missing = Vec::new();
    for container in all {
        let create = container.options().create;
        for mount in container.mounts.iter().filter(|mount| create.contains(&mount.target)) {
            if let Source::Board(path) = &mount.source
                && !exists(Path::new(path))
            {
                missing.push((&container.name, path));
            }
        }
    }
    missing
}

/// The resolved part of a path that exists, and the rest.
fn nearest(path: &Path) -> io::Result<(Resolution, &Path)> {
    let there = path.ancestors().find(|up| exists(up)).ok_or(io::ErrorKind::NotFound)?;
    Ok((Resolution::of(there)?, path.strip_prefix(there).expect("it is an ancestor")))
}

#[expect(clippy::disallowed_methods, reason = "it only looks at a path of the operator")]
fn exists(path: &Path) -> bool {
    path.exists()
}

/// The real mount points of the disks that the board expects beside its root.
#[expect(clippy::disallowed_methods, reason = "a file of the operator")]
fn points_of_fstab() -> Vec<PathBuf> {
    let points =
        Entry::read("/etc/fstab").into_iter().map(|it| it.point).filter(|it| it.parent().is_some());
    points.map(|point| fs::canonicalize(&point).unwrap_or(point)).collect()
}

/// Records the mount points for a service that runs. Returns at once: the caller must forward lease extensions, and a
/// disk can hang.
pub(super) fn record_in_background(service: &Path, plan: &Plan) {
    let (service, running) = (service.to_owned(), containers_of(plan));
    let record = move || {
        let _ = check_beside(&service, &running, &running);
    };
    if let Err(error) = thread::Builder::new().name("hedgerow-disks".to_owned()).spawn_boxed(record)
    {
        tracing::warn!(%error, "cannot record the disks of a service");
    }
}

fn containers_of(plan: &Plan) -> Vec<Container> {
    plan.containers.iter().map(|planned| planned.container.clone()).collect()
}

/// A mount that one of the `running` containers may have made is not a disk: the service would wait for itself.
fn check_beside(service: &Path, all: &[Container], running: &[Container]) -> Result<(), OciError> {
    let shared = shared_sources(running);
    let is_disk = |point: &PathBuf| !shared.iter().any(|source| point.starts_with(source));
    let recorded = read(service);
    let mut seen = recorded.clone();
    for (container, path) in paths(all) {
        if let Some(point) = recorded.get(path).filter(|point| !is_mount_point(point)) {
            let (container, path, point) = (container.clone(), path.clone(), point.clone());
            return Err(OciError::NotMounted {
                container,
                path,
                point,
                note: service.join(RECORD),
            });
        }
        let point = mount_point_of(Path::new(path)).filter(is_disk);
        seen.extend(point.map(|point| (path.clone(), point)));
    }
    if seen != recorded {
        write(service, &seen);
    }
    Ok(())
}

/// Forgets the paths of other versions of the service. Call it for the version that starts.
pub(super) fn forget_others(service: &Path, all: &[Container]) {
    let recorded = read(service);
    let mut kept = recorded.clone();
    kept.retain(|recorded, _| paths(all).any(|(_, path)| path == recorded));
    if kept != recorded {
        write(service, &kept);
    }
}

/// Each path of the board, with the name of its container.
fn paths(all: &[Container]) -> impl Iterator<Item = (&String, &String)> {
    all.iter().flat_map(|container| {
        let api = container.options().docker_api;
        let mounts = container.mounts.iter().filter(move |mount| !api.contains(&mount.target));
        mounts.filter_map(|mount| match &mount.source {
            Source::Board(path) if !mount.source.is_optional() => Some((&container.name, path)),
            Source::Board(_) | Source::Volume(_) | Source::Tmpfs(_) => None,
        })
    })
}

/// The real paths of the board at which the mounts of these containers appear.
fn shared_sources(all: &[Container]) -> Vec<PathBuf> {
    let mut sources = Vec::new();
    for container in all {
        let propagation = container.options().propagation;
        for mount in &container.mounts {
            if let Source::Board(path) = &mount.source
                && propagation.get(&mount.target).is_some_and(|it| it.is_shared())
            {
                let path = Path::new(path);
                sources.push(
                    Resolution::of(path).map_or_else(|_| path.to_owned(), |resolved| resolved.real),
                );
            }
        }
    }
    sources
}

/// Only folders count: systemd mounts single files such as `/etc/machine-id` for one boot.
#[expect(clippy::disallowed_methods, reason = "it only looks at a path of the operator")]
fn mount_point_of(path: &Path) -> Option<PathBuf> {
    let real = fs::canonicalize(path).ok()?;
    real.ancestors().find(|step| is_mount_point(step)).map(Path::to_owned)
}

fn is_mount_point(folder: &Path) -> bool {
    let (own, above) = (mount_of(folder), folder.parent().and_then(mount_of));
    own.is_some() && above.is_some() && own != above
}

/// The file system of a folder, and the number of its mount. Before Linux 5.8, that number is 0.
#[expect(clippy::disallowed_methods, reason = "it only looks at a path of the operator")]
fn mount_of(folder: &Path) -> Option<(u64, u64)> {
    // The dot lets an automounter mount the disk.
    let folder = folder.join(".");
    let device = fs::metadata(&folder).ok()?.dev();
    let found = statx(CWD, &folder, AtFlags::empty(), StatxFlags::MNT_ID);
    Some((device, found.map_or(0, |it| it.stx_mnt_id)))
}

fn read(service: &Path) -> MountPoints {
    let text = Folder::open(service).and_then(|it| it.read(RECORD, RECORD_BYTES_MAX));
    serde_json::from_slice(&text.unwrap_or_default()).unwrap_or_default()
}

/// A full disk must not stop the service.
fn write(service: &Path, record: &MountPoints) {
    let path = service.join(RECORD);
    // On a standby, the folder may not exist yet.
    let _ = ownership::make(service, None);
    let text = serde_json::to_vec(record).map_err(Into::into);
    if let Err(error) = text.and_then(|text| Folder::open(service)?.replace(RECORD, &text, 0o600)) {
        tracing::warn!(%error, "cannot write {}", path.display());
    }
}
