//! The files that a container sees: its image with a layer of its own above it, and its volumes.

use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

use hedgerow_core::service::containers::{Mount, Source, VOLUMES};
use hedgerow_shim::overlay;
use hedgerow_sys::files::write_durably;
use rustix::fs::OFlags;
use rustix::mount::{MountPropagationFlags, mount_change};
use rustix::thread::{UnshareFlags, unshare_unsafe};

use super::error::SetupError;
use super::plan::Planned;
use super::user::open_in;

/// The folder of what containers write beside their volumes, in the state.
pub const LAYERS: &str = ".hedgerow-layers";

/// Makes the mounts of this thread, and of all that it starts, invisible to the rest of the board.
pub(super) fn hide_mounts() -> io::Result<()> {
    #[expect(unsafe_code, reason = "rustix cannot know that no descriptors are changed")]
    // SAFETY: a mount namespace changes no file descriptor.
    unsafe {
        unshare_unsafe(UnshareFlags::NEWNS)?;
    }
    let all = MountPropagationFlags::PRIVATE | MountPropagationFlags::REC;
    Ok(mount_change("/", all)?)
}

/// Mounts the root of a container in its `bundle`. Unless its writable layer is `kept`, the layer is gone with the next start.
pub(super) fn mount_root(
    service: &Path,
    bundle: &Path,
    planned: &Planned,
    kept: bool,
) -> Result<PathBuf, SetupError> {
    let root = bundle.join("root");
    // The layer and its work folder must be on one file system, and the state may have one of its own.
    let layer = match kept {
        true => kept_layer(service, planned).map_err(SetupError::Layer)?,
        false => bundle.to_owned(),
    };
    let [upper, work] = ["upper", "work"].map(|name| layer.join(name));
    for path in [&root, &upper, &work] {
        fs::create_dir_all(path)
            .map_err(|source| SetupError::Folder { path: path.clone(), source })?;
    }
    // The folder above decides who may enter the root: as the image says.
    let mode = fs::metadata(&planned.root).map(|meta| meta.permissions());
    let _ = mode.and_then(|mode| fs::set_permissions(&upper, mode));
    overlay::mount(&planned.root, &upper, &work, &root)?;
    Ok(root)
}

/// The folder of a writable layer in the state. A layer fits only the image on which it was written. So another image begins
/// with an empty layer, as with docker.
fn kept_layer(service: &Path, planned: &Planned) -> io::Result<PathBuf> {
    let layer = service.join(VOLUMES).join(LAYERS).join(&planned.container.name);
    let (note, image) = (layer.join("image"), &planned.container.image.digest);
    match fs::read_to_string(&note) {
        Ok(noted) if noted == *image => return Ok(layer),
        Ok(_) if layer.join("upper").exists() => fs::remove_dir_all(layer.join("upper"))?,
        _ => fs::create_dir_all(&layer)?,
    }
    write_durably(&note, image.as_bytes()).map(|()| layer)
}

/// The place of a mount from a volume. If the volume is new, it begins with what the image has at that place, as with docker.
pub(super) fn volume(
    service: &Path,
    planned: &Planned,
    name: &str,
    target: &str,
) -> Result<PathBuf, SetupError> {
    let volumes = service.join(VOLUMES);
    let failed = |source| SetupError::Volume { name: name.to_owned(), source };
    if let Some((volume, inside)) = name.split_once('/') {
        // A program in the volume may have made a link there, which would lead to files of the board.
        let volume = volumes.join(volume);
        let path = volume.join(inside);
        // As with docker, a missing path becomes a folder.
        if !path.exists()
            && !path.ancestors().take_while(|step| *step != volumes).any(Path::is_symlink)
        {
            fs::create_dir_all(&path).map_err(failed)?;
        }
        let there = open_in(&volume, inside, OFlags::PATH).map_err(failed)?;
        return fs::read_link(format!("/proc/self/fd/{}", there.as_raw_fd())).map_err(failed);
    }
    let volume = volumes.join(name);
    if volume.is_symlink() {
        return Err(SetupError::VolumeIsLink { name: name.to_owned() });
    }
    fs::create_dir_all(&volume).map_err(failed)?;
    if fs::read_dir(&volume).map_err(failed)?.next().is_some() {
        return Ok(volume);
    }
    let Ok(there) = open_in(&planned.root, target, OFlags::PATH | OFlags::DIRECTORY) else {
        return Ok(volume);
    };
    let from = format!("/proc/{}/fd/{}/.", std::process::id(), there.as_raw_fd());
    let copied =
        Command::new("cp").args(["-a", "--", &from]).arg(&volume).output().map_err(failed)?;
    match copied.status.success() {
        true => Ok(volume),
        false => Err(SetupError::VolumeNotFilled {
            name: name.to_owned(),
            stderr: String::from_utf8_lossy(&copied.stderr).trim().to_owned(),
        }),
    }
}

/// All mounts of a container, with a volume for each place where the image expects one.
pub(super) fn mounts(planned: &Planned) -> Vec<Mount> {
    let mut all = planned.container.mounts.clone();
    for target in &planned.image.volumes {
        let is_there = |mount: &Mount| Path::new(target).starts_with(&mount.target);
        if !all.iter().any(is_there) {
            let place: String =
                target.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '_' }).collect();
            let source = Source::Volume(format!("{}{place}", planned.container.name));
            all.push(Mount { target: target.clone(), source, read_only: false });
        }
    }
    // Deeper mounts come later.
    all.sort_by_key(|mount| Path::new(&mount.target).components().count());
    all
}
