//! A file server without a mount, for a service inside of the agent's process.
//!
//! The service calls [`Files`] in place of the kernel, so it needs neither root nor FUSE. To the agent, this is a server like
//! any other, except that it has no guard: its states are manifests. It syncs only what the service asks for.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Weak};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use hedgerow_replication::log::Writer;
use hedgerow_sys::beneath::Folder;
use hedgerow_volume::guard;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::fs::RenameFlags;
use rustix::io::{Errno, Result, retry_on_intr};
use rustix::net::Shutdown;
use rustix::process::{getegid, geteuid};

use crate::journal::{self, Journal, Waker};
use crate::listener::{self, Listener};
use crate::nodes::{Name, ROOT};
use crate::opened::AccessMode;
use crate::server::Server;
use crate::tree::{Caller, New, Tree};
use crate::{Settings, control, syncs};

/// A running server. Dropping it waits for the change in progress, and refuses all later ones.
pub struct Embedded {
    server: Arc<Server>,
    stop: Arc<Waker>,
    acceptor: Option<JoinHandle<()>>,
    _lock: OwnedFd,
}

/// Changes the files at the top of the state folder. Each call blocks. Read the files directly.
pub struct Files {
    server: Arc<Server>,
    /// The name and the node of the file that was used last.
    open: Option<(String, u64)>,
}

impl Embedded {
    /// Starts the server of a state folder.
    pub fn start(settings: &Settings) -> io::Result<(Self, Files)> {
        let Settings { state, log, socket, waits, every_ms } = settings;
        let lock = listener::lock_beside(socket)?;
        let journal =
            Journal::new(Writer::new(log)?, Duration::from_millis((*every_ms).into()) / 4)?;
        let guard = log.ancestors().nth(2).unwrap_or(log).join(guard::FOLDER);
        let server = Arc::new(Server::new(Folder::open_real(state)?, journal, &guard, *waits)?);
        let (listener, stop) = (Listener::new(socket)?, Arc::new(Waker::new()?));

        // From here on, an error ends the threads that have started.
        let mut this =
            Self { server: server.clone(), stop: stop.clone(), acceptor: None, _lock: lock };
        let (ticking, serving) = (server.clone(), server.clone());
        thread::Builder::new().name("ticker".into()).spawn(move || journal::tick(&ticking))?;
        let acceptor = thread::Builder::new().name("hedgerow-files".into());
        this.acceptor = Some(acceptor.spawn(move || accept(&serving, listener, &stop))?);
        Ok((this, Files { server, open: None }))
    }
}

impl Drop for Embedded {
    fn drop(&mut self) {
        self.server.with_tree(|tree| tree.journal.close());
        self.stop.wake();
        let _ = self.acceptor.take().map(JoinHandle::join);
    }
}

/// Serves connections until `stop`, and then ends them.
fn accept(server: &Arc<Server>, listener: Listener, stop: &Waker) {
    let mut connections: Vec<Weak<OwnedFd>> = Vec::new();
    loop {
        let mut sources =
            [stop.as_fd(), listener.as_fd()].map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN));
        if retry_on_intr(|| poll(&mut sources, None)).is_err() || !sources[0].revents().is_empty() {
            break;
        }

        connections.retain(|socket| socket.strong_count() > 0);
        if let Some(socket) = listener.accept() {
            connections.push(Arc::downgrade(&socket));
            control::spawn(server, socket, None);
        }
    }

    drop(listener);
    for socket in connections.iter().filter_map(Weak::upgrade) {
        let _ = rustix::net::shutdown(&socket, Shutdown::Both);
    }
}

impl Files {
    /// Creates the file if it is missing.
    pub fn write_at(&mut self, name: &str, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let id = self.open(name)?;
        self.change(|tree| {
            tree.check_range(caller(), id, offset, bytes.len() as u64)?;
            tree.write(id, offset, bytes, None)?.result
        })
    }

    /// Returns when this file is on the local disk, and all changes so far are on each board that could take over.
    pub fn sync(&mut self, name: &str) -> io::Result<()> {
        let id = self.open(name)?;
        self.fsync(id, self.server.opened.file(id)?, true)
    }

    /// As [`Files::sync`], for the names in the folder.
    pub fn sync_folder(&mut self) -> io::Result<()> {
        self.fsync(ROOT, Arc::new(self.server.backing.open_itself()?.into()), false)
    }

    /// Removes a file.
    pub fn remove(&mut self, name: &str) -> io::Result<()> {
        self.close();
        self.change(|tree| tree.remove(&top(name), false))
    }

    /// Renames a file, and replaces one that has the new name.
    pub fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        self.close();
        self.change(|tree| {
            let (id, _) = tree.lookup(top(from))?;
            let renamed = tree.rename(&top(from), &top(to), RenameFlags::empty(), caller());
            tree.forget(id, 1);
            renamed
        })
    }

    fn open(&mut self, name: &str) -> io::Result<u64> {
        if let Some((_, id)) = self.open.as_ref().filter(|(open, _)| open == name) {
            return Ok(*id);
        }

        self.close();
        let id = self.change(|tree| match tree.lookup(top(name)) {
            Ok((id, _)) => tree.open(id, AccessMode::Write).map(|()| id),
            Err(Errno::NOENT) => {
                Ok(tree.create(top(name), New::Open(AccessMode::Write), 0o644, caller())?.0)
            }
            Err(error) => Err(error),
        })?;
        self.open = Some((name.to_owned(), id));
        Ok(id)
    }

    fn close(&mut self) {
        let Some((_, id)) = self.open.take() else { return };
        self.server.opened.release(id, false);
        self.server.writeback.forget(id);
        drop(self.server.with_tree(|tree| tree.forget(id, 1)));
    }

    fn change<T>(&self, act: impl FnOnce(&mut Tree) -> Result<T>) -> io::Result<T> {
        self.server.outside_hold(|tree| {
            if tree.journal.is_closed() { Err(ended()) } else { Ok(tree.change(act)?) }
        })
    }

    fn fsync(&self, id: u64, file: Arc<OwnedFd>, only_data: bool) -> io::Result<()> {
        let (reply, replied) = mpsc::channel();
        syncs::fsync(&self.server, id, file, only_data, Box::new(move |it| _ = reply.send(it)));

        loop {
            match replied.recv_timeout(CLOSE_CHECK_INTERVAL) {
                Ok(result) => return Ok(result?),
                Err(RecvTimeoutError::Timeout) if !self.is_closed() => {}
                Err(_) => return Err(ended()),
            }
        }
    }

    fn is_closed(&self) -> bool {
        self.server.with_tree(|tree| tree.journal.is_closed())
    }
}

fn top(name: &str) -> Name {
    Name { parent: ROOT, text: name.as_bytes().into() }
}

fn caller() -> Caller {
    Caller { uid: geteuid().as_raw(), gid: getegid().as_raw(), pid: 0, umask: 0 }
}

fn ended() -> io::Error {
    io::Error::other("its file server has ended")
}

/// Nobody answers an fsync after the end of the server. It notices that within this time.
const CLOSE_CHECK_INTERVAL: Duration = Duration::from_millis(100);
