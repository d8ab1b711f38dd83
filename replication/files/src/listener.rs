//! The socket on which a server takes the connections of its agent.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use rustix::fs::{FlockOperation, Mode, OFlags};
use rustix::io::Errno;
use rustix::net::SocketFlags;

use crate::wire;

/// Its file is removed on drop.
pub(crate) struct Listener {
    fd: OwnedFd,
    path: PathBuf,
    inode: u64,
}

impl Listener {
    pub(crate) fn new(path: &Path) -> io::Result<Listener> {
        let fd = wire::new_socket(SocketFlags::NONBLOCK)?;
        // A server that was killed leaves its socket file.
        let _ = fs::remove_file(path);
        wire::with_address(path, |address| rustix::net::bind(&fd, address))?;

        let listener = Listener { fd, path: path.into(), inode: fs::symlink_metadata(path)?.ino() };
        rustix::net::listen(&listener.fd, BACKLOG)?;
        Ok(listener)
    }

    /// Call it when the socket is readable.
    pub(crate) fn accept(&self) -> Option<Arc<OwnedFd>> {
        let accepted = rustix::net::accept_with(&self.fd, SocketFlags::CLOEXEC);
        // The service may have used up the descriptors.
        accepted.inspect_err(|_| thread::sleep(ACCEPT_PAUSE)).ok().map(Arc::new)
    }
}

impl AsFd for Listener {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        // The next server may listen there already.
        if fs::symlink_metadata(&self.path).is_ok_and(|found| found.ino() == self.inode) {
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Locks `SOCKET.lock` while the server can make changes. Without the lock, two servers that start together would both find the
/// state folder free.
pub(crate) fn lock_beside(socket: &Path) -> io::Result<OwnedFd> {
    if let Some(folder) = socket.parent() {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    }
    let mut path = socket.as_os_str().to_owned();
    path.push(".lock");
    let flags = OFlags::RDWR | OFlags::CREATE | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let file = rustix::fs::open(path, flags, Mode::from_raw_mode(0o600))?;
    let began = Instant::now();
    while let Err(error) = rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
        match error {
            Errno::WOULDBLOCK if began.elapsed() < LOCK_WAIT => thread::sleep(LOCK_PAUSE),
            Errno::WOULDBLOCK => return Err(io::Error::other("another file server runs there")),
            error => return Err(error.into()),
        }
    }
    Ok(file)
}

const BACKLOG: i32 = 16;
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// How long a new server waits for the previous server to exit.
const LOCK_WAIT: Duration = Duration::from_secs(3);
const LOCK_PAUSE: Duration = Duration::from_millis(10);
