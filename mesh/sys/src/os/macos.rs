//! Substitutes for the calls in `os.rs`, for development on macOS.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags, Shutdown, getpeername, getsockname, shutdown};

/// Only the socket of a container supervisor uses these flags, and macOS has no supervisor.
pub const SEND_FLAGS: SendFlags = SendFlags::empty();
/// As [`SEND_FLAGS`].
pub const RECEIVE_FLAGS: RecvFlags = RecvFlags::empty();
/// There is no special error for a damaged file system.
pub const DAMAGED: Errno = Errno::IO;

/// Not measured, so the limits of the smallest board apply.
pub fn memory_bytes() -> u128 {
    0
}

/// Not supported: rustix's `fallocate` would change the length of the file.
pub fn preallocate(_file: impl AsFd, _bytes: u64) -> Result<(), Errno> {
    Err(Errno::OPNOTSUPP)
}

/// Not supported, as on some file systems of Linux.
pub fn open_unnamed(_folder: &Path) -> Result<OwnedFd, Errno> {
    Err(Errno::OPNOTSUPP)
}

/// Does nothing: a board without services never gets a floating address.
pub fn allow_nonlocal_bind(_socket: impl AsFd, _address: SocketAddr) -> io::Result<()> {
    Ok(())
}

/// Identifies a connection by its two addresses.
pub fn socket_cookie(socket: impl AsFd) -> Result<u64, Errno> {
    let ends = (getsockname(&socket)?, getpeername(&socket)?);
    Ok(BuildHasherDefault::<DefaultHasher>::default().hash_one(ends))
}

/// Makes writes fail, and reads find the end of the stream. Returns false if the service had closed the connection.
pub fn reset(socket: &OwnedFd) -> bool {
    let mut polled = [PollFd::new(socket, PollFlags::IN)];
    let is_closed = poll(&mut polled, Some(&Timespec::default())).is_ok()
        && polled[0].revents().contains(PollFlags::HUP);
    // A complete answer may still wait for its reader, and macOS would discard it.
    if !is_closed {
        let _ = shutdown(socket, Shutdown::Read);
    }
    // An error means that this direction is closed already.
    let _ = shutdown(socket, Shutdown::Write);
    !is_closed
}
