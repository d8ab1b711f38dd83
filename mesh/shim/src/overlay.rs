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
    let options = CString::new(format!(
        "lowerdir={lower},upperdir={upper},workdir={work},index=off,metacopy=off,redirect_dir=off"
    ))?;
    rustix::mount::mount("overlay", target, "overlay", MountFlags::empty(), &*options).map_err(|error| {
        io::Error::other(format!(
            "cannot mount an overlay ({error}): the data folder must be on a disk with ext4, xfs or btrfs"
        ))
    })
}
