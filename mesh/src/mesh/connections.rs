//! Ends the streams of [`Caller`](super::Caller) with the epoch of their service. A board without power closes nothing, and
//! TCP would wait for it for many minutes.
//!
//! The application owns each stream as a plain `TcpStream`. A second descriptor would keep the connection open after the
//! application has closed it. So this module keeps only the number of the descriptor, and the kernel's cookie of the socket.
//! The cookie shows whether the number still means that socket.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsRawFd as _, BorrowedFd, OwnedFd, RawFd};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hedgerow_core::interface::io::{Command, InstanceView, NodeView, Reply, ResolvedView};
use hedgerow_core::interface::views::{BoardState, LinkState};
use hedgerow_network::publish::service_of;
use hedgerow_sys::os::{reset, socket_cookie};
use hedgerow_sys::tasks::spawn;
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::resolve::Moves;
use super::{NodeId, ServiceState};
use crate::agent::Client;

/// The polling interval for a board that does not answer. The loss of a link causes no event.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The open streams of one board. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct Streams(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    /// By the number of the descriptor, so the limit of open files bounds it.
    open: Mutex<BTreeMap<RawFd, Stream>>,
    added: Notify,
}

#[derive(Clone, Debug)]
struct Stream {
    number: RawFd,
    cookie: u64,
    instance: String,
    ordinal: u16,
    board: NodeId,
    epoch: u64,
}

/// Why a stream ends.
#[derive(Clone, Copy, Debug, thiserror::Error)]
enum End {
    #[error("the service has a new epoch")]
    NewEpoch,
    #[error("the service has ended")]
    Stopped,
    #[error("its board is down, or cannot be reached from here")]
    Unreachable,
}

impl Streams {
    /// Watches streams until the node stops.
    pub(super) fn start(client: Client, moves: Moves) -> Self {
        let streams = Self::default();
        spawn(streams.clone().run(client, moves));
        streams
    }

    async fn run(self, client: Client, mut moves: Moves) {
        loop {
            let has_silent_board = self.end_outdated(&client).await;
            tokio::select! {
                moved = moves.next() => if moved.is_none() { return },
                () = self.0.added.notified() => {}
                () = sleep(POLL_INTERVAL), if has_silent_board => {}
            }
        }
    }

    /// Ends this stream when the instance no longer runs at `target`.
    pub(super) fn watch(&self, stream: &TcpStream, target: &ResolvedView) -> io::Result<()> {
        let number = stream.as_raw_fd();
        let cookie = socket_cookie(stream)?;
        let ResolvedView { ordinal, node: board, epoch, .. } = *target;
        let instance = target.service.clone();
        self.open().insert(number, Stream { number, cookie, instance, ordinal, board, epoch });

        // The epoch may have ended while the connection was made.
        self.0.added.notify_one();
        Ok(())
    }

    /// Ends the streams whose epoch is over. Returns whether one is left whose board does not answer.
    async fn end_outdated(&self, client: &Client) -> bool {
        // The streams are listed first: a stream must not be checked against a view that is older than the stream.
        let streams: Vec<Stream> = self.open().values().cloned().collect();
        if streams.is_empty() {
            return false;
        }

        let replies = (client.ask(Command::Instances).await, client.ask(Command::Nodes).await);
        let (Ok(Reply::Instances(services)), Ok(Reply::Nodes(nodes))) = replies else {
            return false;
        };

        let mut has_silent_board = false;
        for stream in streams {
            let board = nodes.iter().find(|view| view.node == stream.board);
            let Some(why) = stream.end(&services, board) else {
                has_silent_board |=
                    board.is_some_and(|board| board.board_state() != BoardState::Up);
                continue;
            };

            if stream.socket().is_some_and(|socket| reset(&socket)) {
                tracing::info!("a connection to `{}` was reset: {why}", stream.instance);
            }

            // A newer stream may have got the same number meanwhile.
            let mut open = self.open();
            if open.get(&stream.number).is_some_and(|known| known.cookie == stream.cookie) {
                open.remove(&stream.number);
            }
        }
        has_silent_board
    }

    fn open(&self) -> MutexGuard<'_, BTreeMap<RawFd, Stream>> {
        self.0.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Stream {
    /// Why this stream must end. None: it may continue.
    fn end(&self, all: &[InstanceView], board: Option<&NodeView>) -> Option<End> {
        let own = all.iter().find(|view| view.instance == self.instance);
        // An isolated board learns of no new epoch, and declares no member down.
        let is_lost = board.is_none_or(|board| {
            board.board_state() != BoardState::Up && board.link_state() == LinkState::Unlinked
        });

        match own.map(InstanceView::service_state) {
            _ if own.is_some_and(|own| own.epoch > self.epoch) => Some(End::NewEpoch),
            _ if is_lost => Some(End::Unreachable),
            // The instance drains its clients after it has withdrawn, and closes their connections itself.
            _ if all.iter().any(|view| self.has_sibling_in(view)) => None,
            // A board that is back quickly keeps its epoch, and knows nothing of its former connections.
            None | Some(ServiceState::Stopped | ServiceState::Starting) => Some(End::Stopped),
            Some(_) => None,
        }
    }

    fn has_sibling_in(&self, view: &InstanceView) -> bool {
        view.ordinal != self.ordinal
            && service_of(&view.instance, view.ordinal) == service_of(&self.instance, self.ordinal)
            && view.service_state() != ServiceState::Stopped
    }

    /// A descriptor of its own for the socket. None if the application has closed the stream.
    #[expect(unsafe_code, reason = "the application owns the descriptor")]
    fn socket(&self) -> Option<OwnedFd> {
        // SAFETY: the number was a descriptor, so it is not -1. It may be closed, or mean another file. It is only asked for
        // its cookie and duplicated, which changes no file. The caller acts on the duplicate, whose cookie is checked.
        let theirs = unsafe { BorrowedFd::borrow_raw(self.number) };
        socket_cookie(theirs).ok().filter(|cookie| *cookie == self.cookie)?;

        let own = theirs.try_clone_to_owned().ok()?;
        match socket_cookie(&own) {
            Ok(cookie) => (cookie == self.cookie).then_some(own),
            Err(_) => {
                // The number became a file between the two calls. Closing the duplicate would release the locks that
                // the program has on that file.
                std::mem::forget(own);
                None
            }
        }
    }
}
