//! The paths that belong to the operating system of a board. A container that mounts one keeps no data of its own there.

use std::path::Path;

/// System paths, including everything below them.
const SYSTEM: &[&str] = &[
    "/bin",
    "/boot",
    "/dev",
    "/etc/group",
    "/etc/hostname",
    "/etc/hosts",
    "/etc/localtime",
    "/etc/machine-id",
    "/etc/os-release",
    "/etc/passwd",
    "/etc/resolv.conf",
    "/etc/shadow",
    "/etc/ssl/certs",
    "/etc/timezone",
    "/lib",
    "/lib64",
    "/opt/vc",
    "/proc",
    "/run",
    "/sbin",
    "/sys",
    "/tmp/.X11-unix",
    "/usr/bin",
    "/usr/lib",
    "/usr/local/bin",
    "/usr/sbin",
    "/usr/share/zoneinfo",
    "/usr/src",
    "/var/lib/dbus",
    "/var/lib/docker",
    "/var/log",
    "/var/run",
];
/// System paths whose subfolders need not be system paths.
const SYSTEM_TOPS: &[&str] = &["/", "/etc", "/tmp", "/usr", "/var", "/var/lib"];

/// Whether the path is a part of the operating system.
pub fn is_system_path(path: &Path) -> bool {
    SYSTEM_TOPS.iter().any(|top| path == Path::new(top))
        || SYSTEM.iter().any(|top| path.starts_with(top))
}
