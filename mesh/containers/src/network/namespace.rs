//! A network namespace.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd};

use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space, unshare_unsafe};

/// A network namespace. It exists as long as this value, or a process or socket in it.
#[derive(Debug)]
pub(crate) struct Namespace(File);

impl Namespace {
    pub(super) fn new() -> io::Result<Self> {
        let _restore = RestoreNamespace(Self::current()?);
        #[expect(unsafe_code, reason = "rustix cannot know that no descriptors are changed")]
        // SAFETY: a network namespace changes no file descriptor.
        unsafe {
            unshare_unsafe(UnshareFlags::NEWNET)?;
        }
        Self::current()
    }

    fn current() -> io::Result<Self> {
        File::open("/proc/thread-self/ns/net").map(Self)
    }

    /// Runs `work` in this namespace. The sockets that it makes and the programs that it starts stay there.
    pub(crate) fn enter<T>(&self, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let _restore = RestoreNamespace(Self::current()?);
        self.switch()?;
        work()
    }

    fn switch(&self) -> io::Result<()> {
        Ok(move_into_link_name_space(self.0.as_fd(), Some(LinkNameSpaceType::Network))?)
    }

    pub(super) fn descriptor(&self) -> i32 {
        self.0.as_raw_fd()
    }

    /// The path by which runc finds the namespace.
    pub(crate) fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.descriptor())
    }
}

/// A guard that returns the thread to its previous namespace.
struct RestoreNamespace(Namespace);

impl Drop for RestoreNamespace {
    fn drop(&mut self) {
        if let Err(error) = self.0.switch() {
            // All later sockets would be in the wrong network.
            eprintln!("hedgerow: cannot return to the network of the board: {error}");
            std::process::exit(1);
        }
    }
}
