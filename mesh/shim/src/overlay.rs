//! Mounts a writable overlay file system over a folder.

use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;

use rustix::mount::MountFlags;

/// Mounts `lower` at `target`. Changes go to `upper`, in a format that can be copied to another board. `work` is an
/// empty folder on the file system of `upper`.
pub fn mount(lower: &Path, upper: &Path, work: &Path, target: &Path) -> io::Result<()> {
    // The option string cannot express every path, so the folders are named by file descriptors of this process.
    let open = [File::open(lower)?, File::open(upper)?, File::open(work)?];
    let [lower, upper, work] =
        open.each_ref().map(|it| format!("/proc/self/fd/{}", it.as_raw_fd()));
    let mount = |more: &str| {
        let options = CString::new(format!(
            "lowerdir={lower},upperdir={upper},workdir={work},index=off,metacopy=off,{more}"
        ))?;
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

/// The attribute that hides the lower content of a folder in `upper`.
pub fn opaque_attribute() -> &'static str {
    if is_in_user_namespace() { "user.overlay.opaque" } else { "trusted.overlay.opaque" }
}

fn is_in_user_namespace() -> bool {
    let map = std::fs::read_to_string("/proc/self/uid_map");
    map.is_ok_and(|it| !it.split_whitespace().eq(["0", "0", "4294967295"]))
}
