//! The calls of the feature `membership` that only Linux has. `os/macos.rs` has their substitutes.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{FallocateFlags, Mode, OFlags, fallocate, open};
use rustix::io::Errno;
pub use rustix::net::sockopt::socket_cookie;
use rustix::net::sockopt::{set_ip_freebind, set_ipv6_freebind};
use rustix::net::{RecvFlags, SendFlags, Shutdown, connect_unspec, shutdown};

/// A closed peer causes no signal.
pub const SEND_FLAGS: SendFlags = SendFlags::NOSIGNAL;
/// Child processes do not inherit a received descriptor.
pub const RECEIVE_FLAGS: RecvFlags = RecvFlags::CMSG_CLOEXEC;
/// The error of a damaged file system.
pub const DAMAGED: Errno = Errno::UCLEAN;

/// The memory of this computer.
pub fn memory_bytes() -> u128 {
    let system = rustix::system::sysinfo();
    // The field has 32 bits on some boards.
    u128::from(system.totalram) * u128::from(system.mem_unit)
}

/// Allocates blocks for a file, and keeps its length.
pub fn preallocate(file: impl AsFd, bytes: u64) -> Result<(), Errno> {
    fallocate(file, FallocateFlags::KEEP_SIZE, 0, bytes)
}

/// Creates a file without a name, for writing.
pub fn open_unnamed(folder: &Path) -> Result<OwnedFd, Errno> {
    open(folder, OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC, Mode::WUSR)
}

/// Lets a socket bind to a floating address that this board does not have now.
pub fn allow_nonlocal_bind(socket: impl AsFd, address: SocketAddr) -> io::Result<()> {
    match address {
        SocketAddr::V4(_) => set_ip_freebind(socket, true)?,
        SocketAddr::V6(_) => set_ipv6_freebind(socket, true)?,
    }
    Ok(())
}

/// Makes reads and writes fail, also those that wait. Returns false if the service had closed the connection.
pub fn reset(socket: &OwnedFd) -> bool {
    let mut closed = [PollFd::new(socket, PollFlags::RDHUP)];
    let is_closed = poll(&mut closed, Some(&Timespec::default())) == Ok(1);
    // A complete answer may still wait for its reader, and a reset would discard it.
    if is_closed || connect_unspec(socket).is_err() {
        // An error means that the connection is over.
        let _ = shutdown(socket, Shutdown::Both);
    }
    !is_closed
}
