//! Makes, finds and removes the mounts of file servers. Nothing here sends a request to a server.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::Path;

use hedgerow_sys::beneath::Folder;
use hedgerow_sys::mounts::Mount;
use rustix::fs::{Mode, OFlags, StatVfsMountFlags};
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, MountFlags, UnmountFlags};

/// Whether this process could run a file server. The error says what to do.
pub fn check() -> Result<(), String> {
    if !rustix::process::geteuid().is_root() {
        return Err("the file server needs root: run the agent as root".into());
    }
    if linux_version() < LINUX_MIN {
        let ((major, minor), system) = (LINUX_MIN, rustix::system::uname());
        let release = system.release().to_string_lossy();
        return Err(format!(
            "the file server needs Linux {major}.{minor}, and this is {release}: update the kernel"
        ));
    }
    open_device().map_err(|error| {
        format!(
            "could not open /dev/fuse: {error}; run `modprobe fuse`, or give the container of the \
             agent this device"
        )
    })?;
    // Without options this mounts nothing. The kernel, AppArmor and SELinux check the permission before the options.
    match rustix::mount::mount("hedgerow", "/proc", KIND, MountFlags::empty(), None) {
        Ok(()) | Err(rustix::io::Errno::INVAL) => {}
        Err(error) => {
            return Err(format!(
                "mounting is not allowed here: {error}; give the agent CAP_SYS_ADMIN"
            ));
        }
    }
    connections().map(drop).map_err(|error| {
        format!("could not mount fusectl: {error}; mount it at {CONNECTIONS}, or leave the user namespace")
    })
}

/// The major and the minor version of the kernel.
pub(crate) fn linux_version() -> (u32, u32) {
    let system = rustix::system::uname();
    let release = system.release().to_string_lossy();
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map(|n| n.parse().unwrap_or(0));
    (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0))
}

/// Whether the mount of a file server, alive or dead, is at `state`. That path is absolute and has no links.
pub fn is_mounted(state: &Path) -> bool {
    Mount::all().is_ok_and(|all| all.iter().any(|mount| mount.point == state && mount.kind == KIND))
}

/// Removes all mounts of file servers at `state`. Returns whether there was one.
///
/// The FUSE connections are aborted first, so this never blocks. The abort also stops a running server.
pub fn unmount_dead(state: &Path) -> io::Result<bool> {
    for layer in 0..LAYERS_MAX {
        let mut layers = Mount::all()?;
        layers.retain(|mount| mount.point == state);
        if !layers.iter().any(|mount| mount.kind == KIND) {
            return Ok(layer > 0);
        }
        if top(&layers).is_none_or(|mount| mount.kind != KIND) {
            return Err(overmounted(state));
        }
        unmount_by_fd(&Folder::open_real(state)?)?;
    }
    Err(io::Error::other(format!("the mounts at {} do not go away", state.display())))
}

/// Removes the mount that contains `root`, if the mount belongs to a file server and still exists.
///
/// A path would not be safe: a server that exits removes its own mount. The path then leads to the disk below, or to
/// the mount of the next server.
fn unmount_by_fd(root: &Folder) -> io::Result<()> {
    let (id, all) = (mount_id(root)?, Mount::all()?);
    let Some(target) = all.iter().find(|mount| mount.id == id && mount.kind == KIND) else {
        return Ok(());
    };
    // Even through a descriptor, the kernel takes the topmost mount.
    if all.iter().any(|other| other.parent == id && other.point == target.point) {
        return Err(overmounted(&target.point));
    }
    match rustix::mount::unmount(root.proc_path(), FORCE_UNMOUNT) {
        // `EINVAL`: another process has removed the mount first.
        Ok(()) | Err(rustix::io::Errno::INVAL) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// No other mount gets this number while `folder` is open. Unlike `statx`, this never asks a server.
fn mount_id(folder: &Folder) -> io::Result<u32> {
    let fdinfo =
        fs::read_to_string(format!("/proc/thread-self/fdinfo/{}", folder.as_fd().as_raw_fd()))?;
    let id = fdinfo.lines().find_map(|line| line.strip_prefix("mnt_id:")?.trim().parse().ok());
    id.ok_or_else(|| io::Error::other("the kernel does not name the mount of a descriptor"))
}

fn overmounted(state: &Path) -> io::Error {
    let text = format!("something else is mounted over {}: unmount it", state.display());
    io::Error::new(ErrorKind::ResourceBusy, text)
}

/// Opens the file that aborts a connection: write anything to it. Each call that waits for the server then fails.
pub fn open_abort(connection: u32) -> io::Result<File> {
    let (name, flags) = (format!("{connection}/abort"), OFlags::WRONLY | OFlags::CLOEXEC);
    Ok(rustix::fs::openat(connections()?, name, flags, Mode::empty())?.into())
}

/// The kernel's folder with the connections of all FUSE mounts.
fn connections() -> io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    if let Ok(fd) = rustix::fs::open(CONNECTIONS, flags, Mode::empty())
        && rustix::fs::fstatfs(&fd).is_ok_and(|found| found.f_type == FUSECTL_MAGIC)
    {
        return Ok(fd);
    }
    // This mount is detached. It exists as long as one of its files is open.
    let context = rustix::mount::fsopen("fusectl", FsOpenFlags::FSOPEN_CLOEXEC)?;
    rustix::mount::fsconfig_create(&context)?;
    Ok(rustix::mount::fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?)
}

/// The mount of this server. Dropping it aborts the connection and unmounts.
pub(crate) struct Mounted {
    /// Refers to this exact mount, even if its path changes later. The open folder also keeps the kernel from reusing
    /// `connection`.
    pub(crate) root: Folder,
    pub(crate) connection: u32,
}

impl Mounted {
    /// Mounts over `backing`, which is at `state`. Also returns the device on which the requests come.
    pub(crate) fn new(state: &Path, backing: &Folder) -> io::Result<(Mounted, OwnedFd)> {
        let device = open_device()?;
        let options = format!(
            "fd={},rootmode=40000,user_id=0,group_id=0,default_permissions,allow_other",
            device.as_raw_fd()
        );
        let options = std::ffi::CString::new(options)?;
        let below = rustix::fs::fstatvfs(backing.as_fd())?.f_flag;
        let mut flags = MountFlags::NOATIME;
        flags.set(MountFlags::NOSUID, below.contains(StatVfsMountFlags::NOSUID));
        flags.set(MountFlags::NODEV, below.contains(StatVfsMountFlags::NODEV));
        flags.set(MountFlags::NOEXEC, below.contains(StatVfsMountFlags::NOEXEC));
        rustix::mount::mount("hedgerow", backing.proc_path(), KIND, flags, options.as_c_str())?;
        let found = Mount::all().and_then(|mut layers| {
            layers.retain(|mount| mount.point == state);
            let mount =
                top(&layers).filter(|mount| mount.kind == KIND).ok_or(ErrorKind::NotFound)?;
            Ok(Mounted { root: Folder::open_real(state)?, connection: mount.device.1 })
        });
        if found.is_err() {
            let _ = unmount_dead(state);
        }
        Ok((found?, device))
    }

    /// Lets the kernel read ahead by this much. Call it after the handshake, which resets the value.
    pub(crate) fn set_readahead(&self, bytes: u32) {
        // In a container, `/sys` may be read-only. The default only takes more requests.
        let setting = format!("/sys/class/bdi/0:{}/read_ahead_kb", self.connection);
        let _ = fs::write(setting, (bytes >> 10).to_string());
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        // If this fails, the process leaves a dead mount, which `unmount_dead` removes.
        let _ = unmount_by_fd(&self.root);
    }
}

/// Fails if a server is at `state` already, or if a new mount would hide another one.
pub(crate) fn check_mount_point(state: &Path) -> io::Result<()> {
    for mount in Mount::all()? {
        if mount.point == state && mount.kind == KIND {
            return Err(io::Error::other("the mount of another file server is there"));
        }
        if mount.point != state && mount.point.starts_with(state) {
            let text = format!("{} is a mount point: unmount it", mount.point.display());
            return Err(io::Error::other(text));
        }
    }
    Ok(())
}

fn open_device() -> io::Result<OwnedFd> {
    Ok(rustix::fs::open("/dev/fuse", OFlags::RDWR | OFlags::CLOEXEC, Mode::empty())?)
}

/// The topmost of the mounts at one path.
fn top(layers: &[Mount]) -> Option<&Mount> {
    layers.iter().rfind(|mount| !layers.iter().any(|other| other.parent == mount.id))
}

const KIND: &str = "fuse.hedgerow";
const FUSECTL_MAGIC: rustix::fs::FsWord = 0x6573_5543;
const CONNECTIONS: &str = "/sys/fs/fuse/connections";
const LINUX_MIN: (u32, u32) = (5, 10);
const LAYERS_MAX: u32 = 64;
/// `FORCE` aborts the connection. Without it, the kernel may wait for pages that are in flight to the server.
const FORCE_UNMOUNT: UnmountFlags = UnmountFlags::DETACH.union(UnmountFlags::FORCE);
