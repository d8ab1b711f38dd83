//! The devices of the board that a container gets.
//!
//! They are looked up at each start, because a USB device that is plugged in again may get another number.

use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use hedgerow_core::service::containers::{Container, Device};
use oci_spec::runtime::{Linux, LinuxDevice, LinuxDeviceCgroup, LinuxDeviceType};
use rustix::fs::{major, minor};

use super::bundle;
use super::error::SetupError;

/// Devices of which each container has its own instance.
const OWN_DEVICES: [&str; 5] = ["/dev/console", "/dev/mqueue", "/dev/ptmx", "/dev/pts", "/dev/shm"];
/// How many levels of subfolders are searched. `/dev/bus/usb/001/004` has three below `/dev`.
const DEPTH_MAX: usize = 8;

/// Updates the devices in the description of a container that does not run.
pub(super) fn refresh(bundle: &Path, container: &Container) -> Result<(), SetupError> {
    if container.devices.is_empty() && !container.privileged {
        return Ok(());
    }
    let old = bundle::read(bundle)?;
    let mut new = old.clone();
    if let Some(linux) = new.linux_mut() {
        describe(linux, container)?;
    }
    if new != old {
        let config = bundle.join(bundle::CONFIG);
        let text = serde_json::to_string(&new).map_err(io::Error::from)?;
        // A full disk must leave the former description.
        let next = config.with_extension("new");
        let written = fs::write(&next, text).and_then(|()| fs::rename(&next, config));
        written.inspect_err(|_| drop(fs::remove_file(&next)))?;
    }
    Ok(())
}

/// Writes the devices, and the rules that allow their use, into the description of a container.
pub(super) fn describe(linux: &mut Linux, container: &Container) -> Result<(), SetupError> {
    let for_all = |allow| {
        LinuxDeviceCgroup::default().set_allow(allow).set_access(Some("rwm".to_owned())).clone()
    };
    let (mut all, mut allowed) = (Vec::new(), vec![for_all(false)]);
    for device in &container.devices {
        let rights = if device.rights.is_empty() { "rwm" } else { &device.rights };
        for node in nodes_of(device)? {
            allowed
                .push(LinuxDeviceCgroup::from(&node).set_access(Some(rights.to_owned())).clone());
            all.push(node);
        }
    }
    if container.privileged {
        // As with docker, it gets all devices that the board has at this moment, such as a USB radio.
        let mut found = Vec::new();
        find_below(Path::new("/dev"), DEPTH_MAX, false, &mut found);
        found.retain(|(path, _)| all.iter().all(|it| it.path() != path));
        all.extend(found.iter().filter_map(|(path, meta)| node(path, meta)));
        allowed = vec![for_all(true)];
    }
    linux.set_devices(Some(all));
    linux.resources_mut().get_or_insert_default().set_devices(Some(allowed));
    Ok(())
}

/// One device, or all devices in a folder and its subfolders.
fn nodes_of(device: &Device) -> Result<Vec<LinuxDevice>, SetupError> {
    let (board, target) = (Path::new(&device.board), Path::new(&device.container));
    let missing = |source| SetupError::NoDevice { path: device.board.clone(), source };
    let (meta, mut found) = (fs::metadata(board).map_err(missing)?, Vec::new());
    if meta.is_dir() {
        find_below(board, DEPTH_MAX, true, &mut found);
    }
    let inside = found
        .iter()
        .filter_map(|(path, meta)| node(&target.join(path.strip_prefix(board).ok()?), meta));
    let nodes: Vec<LinuxDevice> = node(target, &meta).into_iter().chain(inside).collect();
    if nodes.is_empty() {
        return Err(missing(io::Error::other("the path exists, but has no device")));
    }
    Ok(nodes)
}

/// A link to a folder is never followed. A device that vanishes meanwhile is skipped.
fn find_below(
    folder: &Path,
    depth: usize,
    follows_links: bool,
    found: &mut Vec<(PathBuf, Metadata)>,
) {
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let path = entry.path();
        match entry.metadata() {
            _ if OWN_DEVICES.iter().any(|it| path == Path::new(it)) => {}
            Ok(meta) if meta.is_dir() && depth > 0 => {
                find_below(&path, depth - 1, follows_links, found);
            }
            Ok(meta) if meta.is_symlink() && follows_links => {
                found.extend(fs::metadata(&path).ok().map(|meta| (path, meta)));
            }
            meta => found.extend(meta.ok().map(|meta| (path, meta))),
        }
    }
}

/// None: this is no device.
fn node(path: &Path, meta: &Metadata) -> Option<LinuxDevice> {
    let kind = match meta.file_type() {
        kind if kind.is_char_device() => LinuxDeviceType::C,
        kind if kind.is_block_device() => LinuxDeviceType::B,
        _ => return None,
    };
    let mut node = LinuxDevice::default();
    // JSON holds only UTF-8.
    node.set_path(path.to_str()?.into())
        .set_typ(kind)
        .set_major(major(meta.rdev()).into())
        .set_minor(minor(meta.rdev()).into())
        .set_file_mode(Some(meta.mode() & 0o7777))
        .set_uid(Some(meta.uid()))
        .set_gid(Some(meta.gid()));
    Some(node)
}
