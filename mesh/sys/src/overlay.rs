//! Mounts overlay file systems.
//!
//! The read-only part of an overlay, called `lower` here, is either one folder or a text file that lists several. The
//! list has one path on each line, relative to the folder of the list, and begins with the top layer.

use std::ffi::CString;
use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::{io, thread};

use rustix::mount::{MountFlags, MountPropagationFlags, UnmountFlags, mount_change, unmount};
use rustix::thread::{UnshareFlags, unshare_unsafe};

use crate::beneath::Folder;

/// The most layers of an overlay. The kernel reads only 4 KiB of options, and each layer takes about 20 bytes of them.
pub const LAYERS_MAX: usize = 128;

/// Mounts `lower` at `target`. Changes go to `upper`, in a format that can be copied to another board. `work` is an
/// empty folder on the file system of `upper`.
pub fn mount(lower: &Path, upper: &Path, work: &Path, target: &Path) -> io::Result<()> {
    mount_layers(&layers(lower)?, Some([upper, work]), target, "")
}

/// Opens the merged files of `lower` to read them. This needs root if `lower` has several layers.
pub fn open(lower: &Path) -> io::Result<Folder> {
    match &layers(lower)?[..] {
        // The kernel refuses a read-only overlay of one folder.
        [only] => Folder::open(only),
        several => open_detached(several, None),
    }
}

/// Opens the merged files of these layers, whose first is the top one. `upper` and `work` are as for [`mount`]. When the
/// result is dropped, `upper` can become a further layer.
///
/// The overlay may sync nothing, so the caller must sync `upper`. `work` cannot be used again.
pub fn open_writable(layers: &[PathBuf], upper: &Path, work: &Path) -> io::Result<Folder> {
    open_detached(layers, Some([upper, work]))
}

/// The folders of `lower`, beginning with the top layer. There is at least one.
pub fn layers(lower: &Path) -> io::Result<Vec<PathBuf>> {
    if lower.is_dir() {
        return Ok(vec![lower.to_owned()]);
    }
    let list = fs::read_to_string(lower)?;
    if !(1..=LAYERS_MAX).contains(&list.lines().count()) {
        return Err(io::Error::other(format!("{} is not a list of layers", lower.display())));
    }
    Ok(list.lines().map(|layer| lower.with_file_name(layer)).collect())
}

/// The attribute that hides the lower content of a folder in `upper`.
pub fn opaque_attribute() -> &'static str {
    if is_in_user_namespace() { "user.overlay.opaque" } else { "trusted.overlay.opaque" }
}

/// Gives this thread a mount namespace of its own, which ends with the thread. Its mounts do not reach the board.
pub fn enter_private_mounts() -> io::Result<()> {
    #[expect(unsafe_code, reason = "rustix cannot know that no descriptors are changed")]
    // SAFETY: a mount namespace changes no file descriptor.
    unsafe {
        unshare_unsafe(UnshareFlags::NEWNS | UnshareFlags::FS)?;
    }
    Ok(mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?)
}

/// An overlay that no path leads to. It ends with its last descriptor, so a crash leaves no mount behind.
///
/// `fsmount` would need no namespace, but before Linux 6.8 it takes only 256 bytes for the names of all layers.
fn open_detached(layers: &[PathBuf], writable: Option<[&Path; 2]>) -> io::Result<Folder> {
    let target = layers.first().ok_or(io::ErrorKind::InvalidInput)?;
    let open = || -> io::Result<Folder> {
        enter_private_mounts()?;
        // Without `volatile`, the end of a writable overlay syncs its whole disk. The option needs Linux 5.10.
        let is_mounted =
            writable.is_some() && mount_layers(layers, writable, target, "volatile,").is_ok();
        if !is_mounted {
            mount_layers(layers, writable, target, "")?;
        }
        let merged = Folder::open(target)?;
        // The namespace may outlast the join below, and must not keep the overlay alive.
        unmount(target, UnmountFlags::DETACH)?;
        Ok(merged)
    };
    thread::scope(|scope| {
        let opened = thread::Builder::new().spawn_scoped(scope, open)?.join();
        opened.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// `writable` has the upper folder and the work folder. `extra` has further options, each followed by a comma.
fn mount_layers(
    layers: &[PathBuf],
    writable: Option<[&Path; 2]>,
    target: &Path,
    extra: &str,
) -> io::Result<()> {
    // The option string cannot express every path, so the folders are named by file descriptors of this process.
    let name = |folder: &File| format!("/proc/self/fd/{}", folder.as_raw_fd());
    let layers = layers.iter().map(File::open).collect::<io::Result<Vec<_>>>()?;
    let writable = writable.iter().flatten().map(File::open).collect::<io::Result<Vec<_>>>()?;
    let mut folders = format!("lowerdir={}", Vec::from_iter(layers.iter().map(name)).join(":"));
    if let [upper, work] = &writable[..] {
        folders += &format!(",upperdir={},workdir={}", name(upper), name(work));
    }

    let mount = |more: &str| {
        let options = CString::new(format!("{folders},index=off,metacopy=off,{extra}{more}"))?;
        let flags = MountFlags::empty();
        io::Result::Ok(rustix::mount::mount("overlay", target, "overlay", flags, &*options)?)
    };
    // The root of a user namespace, as in an unprivileged LXC container, may not use trusted attributes.
    let (more, needs) = match is_in_user_namespace() {
        true => ("userxattr", ", and a user namespace needs Linux 5.11"),
        false => ("redirect_dir=off", ""),
    };
    mount(more).or_else(|error| mount("redirect_dir=off").map_err(|_| error)).map_err(|error| {
        io::Error::other(format!(
            "cannot mount an overlay ({error}): the data folder must be on a disk with ext4, xfs or btrfs{needs}"
        ))
    })
}

fn is_in_user_namespace() -> bool {
    let map = fs::read_to_string("/proc/self/uid_map");
    map.is_ok_and(|it| !it.split_whitespace().eq(["0", "0", "4294967295"]))
}
