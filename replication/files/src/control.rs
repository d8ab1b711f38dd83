//! The server's side of the [wire] protocol. Each connection has its own thread, so that no request delays the
//! acknowledgement of an fsync.

use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use hedgerow_sys::sync_calls::Listener;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::{Result, retry_on_intr};
use rustix::net::Shutdown;

use crate::direct::{self, Key};
use crate::server::Server;
use crate::sync_calls;
use crate::wire::{self, PACKET_BYTES_MAX, Reply, Request};

/// Serves a new connection, or closes it if there are too many.
pub(crate) fn spawn(server: &Arc<Server>, socket: Arc<OwnedFd>, mount: Option<u32>) {
    let before = server.connections.fetch_add(1, Ordering::SeqCst);
    let mut connection = Connection { server: server.clone(), socket, mount, held_until: None };

    if before < CONNECTIONS_MAX {
        // If the thread cannot start, the connection is dropped.
        let _ = thread::Builder::new().name("control".into()).spawn(move || connection.run());
    } else {
        let _ = connection.refuse("it has too many connections");
    }
}

struct Connection {
    server: Arc<Server>,
    socket: Arc<OwnedFd>,
    /// The number of the FUSE connection. None: the server is [embedded](crate::embedded).
    mount: Option<u32>,
    /// Set while this connection pauses all changes (a hold). At this deadline, the connection is closed.
    held_until: Option<Instant>,
}

impl Connection {
    /// Serves requests until the connection closes, fails, or lets its hold expire.
    fn run(&mut self) {
        let mut packet = [0; PACKET_BYTES_MAX];
        while let Some((length, fd)) = self.receive(&mut packet) {
            let result = match serde_json::from_slice(&packet[..length]) {
                Ok(request) => self.serve(request, fd),
                Err(_) => self.refuse("it does not know this request; restart the service"),
            };
            if result.is_err() {
                break;
            }
        }

        // An agent that has died must not leave the service paused.
        self.release();
        self.server.with_tree(|tree| tree.journal.on_disconnect(&self.socket));
    }

    /// Waits for the next packet, and returns its length and its descriptor. `None` ends the connection.
    fn receive(&self, packet: &mut [u8]) -> Option<(usize, Option<OwnedFd>)> {
        if !self.wait_for_request() {
            return None;
        }
        // An empty packet means that the agent has closed the connection.
        wire::receive_packet(&self.socket, packet).ok().filter(|(length, _)| *length > 0)
    }

    /// During a hold, waits for the next request. Returns false if the hold expires first.
    fn wait_for_request(&self) -> bool {
        let Some(until) = self.held_until else { return true };
        let ready = retry_on_intr(|| {
            let Some(left) = until.checked_duration_since(Instant::now()) else { return Ok(0) };
            poll(&mut [PollFd::new(&self.socket, PollFlags::IN)], left.try_into().ok().as_ref())
        });
        ready == Ok(1)
    }

    /// Carries out one request. The usual reply is the progress after it. An error ends the connection.
    fn serve(&mut self, request: Request, fd: Option<OwnedFd>) -> Result<()> {
        match request {
            Request::Follow => {
                self.server.with_tree(|tree| tree.journal.follow(self.socket.clone()))
            }
            Request::Answer { ticket } => self.server.syncs.answer(ticket),
            Request::Tried(suspect) => self.server.repairs.on_tried(suspect),
            Request::UseMemory(is_on) => {
                self.server.with_tree(|tree| tree.journal.want_memory(&self.socket, is_on))
            }
            Request::Direct { link, key, received } => {
                self.server
                    .with_tree(|tree| tree.journal.expect_link(&self.socket, link, received));
                fd.into_iter().for_each(|socket| self.connect_link(link, socket, key));
            }
            Request::Received(end) => self.server.syncs.on_received(end),
            Request::SyncCalls => {
                if let Some((fd, mount)) = fd.zip(self.mount) {
                    sync_calls::spawn(self.server.clone(), Listener(fd), mount);
                }
                return Ok(());
            }
            Request::NextChange(inode, ctime_ns, from) => {
                // The change that has set this time may still be in progress.
                self.server.with_tree(|_| ());
                return self.send(&self.server.verifier.next_change(inode, ctime_ns, from), false);
            }
            Request::IsEdited(inode, mtime_ns, ctime_ns) => {
                let ask = |_: &mut _| self.server.verifier.is_edited(inode, mtime_ns, ctime_ns);
                return self.send(&self.server.with_tree(ask), false);
            }
            Request::Committed => self.server.verifier.on_commit(),
            Request::Cut(_) if self.held_until.is_none() => {
                return self.refuse("a cut needs a hold");
            }
            Request::Cut(id) => self.server.with_tree(|tree| tree.cut(id)),
            Request::CanGuard if self.mount.is_none() => return self.refuse("it has no mount"),
            Request::IsGuarding if !self.server.with_tree(|tree| tree.guard.is_on()) => {
                return self.refuse("its guard is off");
            }
            Request::Backing | Request::CanGuard | Request::IsGuarding => {}
            // Only a mount has mapped pages.
            Request::Flush if self.mount.is_none() => {}
            Request::Flush => {
                // An index that was replaced takes space while it is open.
                self.server.verifier.reload();
                self.server.pages.flush();
            }
            Request::Hold if self.held_until.is_some() => {}
            Request::Hold => {
                self.server.hold();
                self.held_until = Some(Instant::now() + HOLD_TIME_MAX);
            }
            Request::Release => self.release(),
        }

        // The follower gets its reports from the journal.
        if request.is_of_follower() {
            return Ok(());
        }
        let progress = self.server.with_tree(|tree| tree.journal.publish());
        self.send(&Reply::Progress(progress), request == Request::Backing)
    }

    /// The handshake has its own thread, because this one must answer fsyncs. After an error, the link is closed.
    fn connect_link(&self, id: u64, socket: OwnedFd, key: Key) {
        let server = self.server.clone();
        let _ = thread::Builder::new().name("handshake".into()).spawn(move || {
            if let Ok(link) = direct::connect(socket.into(), &key) {
                server.with_tree(|tree| tree.journal.on_link(id, link));
            }
        });
    }

    fn release(&mut self) {
        if self.held_until.take().is_some() {
            self.server.release();
        }
    }

    fn refuse(&self, why: &str) -> Result<()> {
        self.send(&Reply::Refused { refused: why.into() }, false)
    }

    /// Never blocks: a client that reads no replies loses its connection.
    fn send(&self, reply: &impl serde::Serialize, with_backing: bool) -> Result<()> {
        let backing = with_backing.then(|| self.server.backing.as_fd());
        wire::send_packet(&self.socket, &wire::encode(reply), backing)
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        // Closing is not enough, because the ticker thread may still have the descriptor.
        let _ = rustix::net::shutdown(&self.socket, Shutdown::Both);
        self.server.connections.fetch_sub(1, Ordering::SeqCst);
    }
}

const CONNECTIONS_MAX: usize = 16;
/// The timeout of a hold. A stopped agent must not block the service forever, but a scan during the hold may read many
/// gigabytes.
const HOLD_TIME_MAX: Duration = Duration::from_secs(600);
