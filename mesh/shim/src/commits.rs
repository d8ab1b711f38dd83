//! `control.sock`: the socket on which a service requests a commit, which is a confirmation that the standby has all
//! its writes.
//!
//! ```text
//! service: commit\n
//! shim:    ok 17\n | unprotected\n | fenced\n | unknown\n | error\n
//! ```
//!
//! `ok N`: checkpoint N is on the ready standby, and has all writes from before the call. `unknown`: there was a
//! timeout, or the service may not run any longer; the state may have been kept. `error`: the line was not `commit`. A
//! connection has one request at a time; a second line waits in the socket. While no agent is connected, the service
//! waits, because the shim cannot answer a commit itself.

use std::io::{Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::{UnixListener, UnixStream};

use super::peers::{accept_all, is_of_own_service, would_wait};
use super::wire::CommitResult;

/// The maximum of connections of the service, and so of commits that wait at once.
pub(crate) const CLIENTS_MAX: usize = 16;

/// Names a connection within one shim; never used twice.
pub(crate) type ClientId = u64;

/// The listener and the connections.
#[derive(Debug)]
pub(crate) struct Commits {
    listener: UnixListener,
    list: Vec<Client>,
    next_client: ClientId,
    next_commit: u64,
    fenced: bool,
}

#[derive(Debug)]
struct Client {
    id: ClientId,
    stream: UnixStream,
    line: Vec<u8>,
    waits_for: Option<u64>,
    broken: bool,
}

impl Commits {
    pub(crate) fn new(listener: UnixListener) -> Self {
        Self { listener, list: Vec::new(), next_client: 1, next_commit: 1, fenced: false }
    }

    pub(crate) fn listener(&self) -> BorrowedFd<'_> {
        self.listener.as_fd()
    }

    /// Each connection, and whether to read it. A connection that waits for an answer is only watched for a hang-up.
    pub(crate) fn sources(&self) -> impl Iterator<Item = (ClientId, BorrowedFd<'_>, bool)> {
        self.list.iter().map(|it| (it.id, it.stream.as_fd(), it.waits_for.is_none()))
    }

    pub(crate) fn accept(&mut self) {
        // The service may run as another user.
        for stream in accept_all(&self.listener, |peer| is_of_own_service(peer.pid)) {
            if self.list.len() < CLIENTS_MAX {
                let (id, line) = (self.next_client, Vec::new());
                self.next_client += 1;
                self.list.push(Client { id, stream, line, waits_for: None, broken: false });
            }
        }
    }

    /// Reads from a connection; returns the number of a commit that begins.
    pub(crate) fn read(&mut self, id: ClientId) -> Option<u64> {
        let client = self.list.iter_mut().find(|client| client.id == id)?;
        client.read_input();
        let commit = self.begin(id);
        self.list.retain(|client| !client.broken);
        commit
    }

    /// The connection has ended. Its waiting commit is removed.
    pub(crate) fn on_disconnect(&mut self, id: ClientId) {
        self.list.retain(|client| client.id != id);
    }

    /// Sends the result of a commit to the service. If that connection has already requested the next commit, returns
    /// the number of that commit. `Err` if no connection waits for this commit.
    pub(crate) fn answer(&mut self, commit: u64, result: CommitResult) -> Result<Option<u64>, ()> {
        let client =
            self.list.iter_mut().find(|client| client.waits_for == Some(commit)).ok_or(())?;
        client.waits_for = None;
        client.send_line(&text(result));
        let id = client.id;
        let next = self.begin(id);
        self.list.retain(|client| !client.broken);
        Ok(next)
    }

    /// The commits that wait, oldest first.
    pub(crate) fn waiting(&self) -> Vec<u64> {
        let mut all: Vec<u64> = self.list.iter().filter_map(|client| client.waits_for).collect();
        all.sort_unstable();
        all
    }

    /// The service may not run any longer: waiting commits are answered with `unknown`, new ones with
    /// `fenced`.
    pub(crate) fn fence(&mut self) {
        self.fenced = true;
        for client in self.list.iter_mut().filter(|client| client.waits_for.is_some()) {
            client.waits_for = None;
            client.send_line(&text(CommitResult::Unknown));
        }
        self.list.retain(|client| !client.broken);
    }

    fn begin(&mut self, id: ClientId) -> Option<u64> {
        let fenced = self.fenced;
        let client = self.list.iter_mut().find(|client| client.id == id)?;
        while let Some(line) = client.next_line() {
            match line.as_slice() {
                b"commit" if fenced => client.send_line(&text(CommitResult::Fenced)),
                b"commit" => {
                    client.waits_for = Some(self.next_commit);
                    self.next_commit += 1;
                    return client.waits_for;
                }
                _ => {
                    client.send_line("error\n");
                    client.broken = true;
                }
            }
        }
        None
    }
}

impl Client {
    fn read_input(&mut self) {
        let mut bytes = [0; LINE_BYTES_MAX];
        match self.stream.read(&mut bytes) {
            Ok(0) => self.broken = true,
            Ok(count) => self.line.extend_from_slice(&bytes[..count]),
            Err(error) if would_wait(&error) => {}
            Err(_) => self.broken = true,
        }
    }

    fn next_line(&mut self) -> Option<Vec<u8>> {
        if self.broken || self.waits_for.is_some() {
            return None;
        }
        let Some(end) = self.line.iter().position(|byte| *byte == b'\n') else {
            self.broken |= self.line.len() >= LINE_BYTES_MAX;
            return None;
        };
        let mut line: Vec<u8> = self.line.drain(..=end).collect();
        line.pop();
        Some(line)
    }

    /// Sends a short line to a service that waits for it. If even that does not fit into the socket, the service does
    /// not read, and is disconnected.
    fn send_line(&mut self, text: &str) {
        self.broken |= self.stream.write_all(text.as_bytes()).is_err();
    }
}

fn text(result: CommitResult) -> String {
    match result {
        CommitResult::Ok { checkpoint } => format!("ok {checkpoint}\n"),
        CommitResult::Unprotected => "unprotected\n".to_owned(),
        CommitResult::Fenced => "fenced\n".to_owned(),
        CommitResult::Unknown => "unknown\n".to_owned(),
    }
}

/// No valid line is longer.
const LINE_BYTES_MAX: usize = 64;
