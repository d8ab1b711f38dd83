//! The ledger of a feed, and what the feed has told its file server. One lock covers both.

use std::sync::Arc;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::policy::ledger::Ledger;
use hedgerow_files::wire::{DirectReceipt, Progress, Request};
use rustix::net::{SendFlags, send};
use tokio::net::UnixDatagram;

use super::{for_ledger, ledger_time};
use crate::log::direct::Link;
use crate::log::ends::{for_log, for_node};

/// The part of a feed that its tasks, its streams and the driver change.
#[derive(Debug, Default)]
pub(super) struct Shared {
    pub(super) ledger: Ledger,
    pub(super) server: Option<Arc<UnixDatagram>>,
    pub(super) link: Option<Link>,
    /// Whether the file server has refused a request.
    pub(super) is_server_older: bool,
    /// An answer that did not fit into the socket's buffer.
    pub(super) unsent: Option<u64>,
    /// What the file server was told with [`Request::UseMemory`].
    uses_memory: bool,
    pub(super) targets: Vec<NodeId>,
    pub(super) is_running: bool,
    /// Whether the service runs, and has no file server.
    pub(super) is_off: bool,
    /// Whether the present run has had a file server, which has ended.
    has_server_ended: bool,
}

impl Shared {
    pub(super) fn new(is_running: bool) -> Self {
        Self { is_running, ..Self::default() }
    }

    pub(super) fn set_running(&mut self, is_running: bool) {
        self.is_running = is_running;
        self.is_off &= is_running;
        self.has_server_ended &= is_running;
    }

    /// Closes a direct link that may no longer answer fsyncs (rule `direct-only-to-the-sole-need`). One that stays learns what
    /// the stream has delivered.
    pub(super) fn update_link(&mut self) {
        self.link.take_if(|link| self.ledger.direct_target() != Some(link.to));
        if let (Some(link), Some(server)) = (&mut self.link, &self.server)
            && let Some(received) = self.ledger.written_by(&link.to)
        {
            link.tell(server, for_log(received));
        }
    }

    /// The receipt of an earlier link does not count: its stream may have ended, and the board may have lost records since.
    pub(super) fn on_direct_receipt(&mut self, receipt: DirectReceipt, progress: &Progress) {
        let Some(link) = self.link.as_mut().filter(|link| link.id == receipt.link) else { return };
        link.on_receipt(receipt.synced);
        let (ledger, synced) = (&mut self.ledger, Some(for_node(receipt.synced)));
        let newest = ledger.receipts.get(&link.to).copied().max(synced);
        ledger.on_receipt(link.to, newest, ledger_time());

        // The answered fsyncs have ended at this receipt. The later records of the report need no sync yet.
        if progress.answered == progress.ticket
            && ledger.end().is_some_and(|end| Some(end) < synced)
        {
            let earlier = Progress { end: Some(receipt.synced), ..*progress };
            ledger.on_progress(&for_ledger(&earlier), ledger_time());
        }
    }

    /// The log needs the disk only for a target that is away. If the socket is full, the next update tries again.
    pub(super) fn choose_memory(&mut self) {
        let is_wanted = !self.ledger.receipts.is_empty() || !self.has_standby();
        if let Some(server) = self.server.as_ref().filter(|_| is_wanted != self.uses_memory) {
            let packet = Request::UseMemory(is_wanted).encode();
            if send(server, &packet, SendFlags::DONTWAIT | SendFlags::NOSIGNAL).is_ok() {
                self.uses_memory = is_wanted;
            }
        }
    }

    /// Whether records must be kept for a target while it is away. A follower continues from a newer state.
    pub(super) fn has_standby(&self) -> bool {
        self.targets.iter().any(|target| Some(*target) != self.ledger.follower)
    }

    /// Whether the service runs with a log that no board receives.
    pub(super) fn is_alone(&self) -> bool {
        self.ledger.has_server() && self.ledger.receipts.is_empty()
    }

    pub(super) fn on_server_end(&mut self) {
        self.ledger.on_server_end();
        self.server = None;
        (self.unsent, self.uses_memory, self.is_server_older) = (None, false, false);
        self.has_server_ended = self.is_running;
    }

    /// A run ends with its file server, but a sick disk delays the report of that end. Such a run has answered no
    /// fsync without the log.
    pub(super) fn on_server_absent(&mut self, was_running: bool) {
        self.is_off = was_running && self.is_running && !self.has_server_ended;
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::net::{TcpListener, TcpStream};

    use hedgerow_core::base::bounded::List;
    use hedgerow_core::base::id::PublicKey;
    use hedgerow_core::interface::io::FsyncNeed;
    use hedgerow_files::direct::Key;
    use hedgerow_replication::CkptId;
    use hedgerow_replication::log::Position;

    use super::*;

    const STANDBY: NodeId = PublicKey([1; 32]);

    fn at(offset: u64) -> Position {
        Position { state: CkptId { epoch: 3, seq: 4 }, offset }
    }

    /// A feed with a direct link to its standby, the file server's handle of that link, and the standby's port.
    fn linked() -> (Shared, TcpStream, TcpListener) {
        let (mut shared, start) =
            (Shared::default(), Progress { end: Some(at(0)), ..Progress::default() });
        shared.ledger.need = FsyncNeed::Boards(List::capped([STANDBY]));
        shared.ledger.on_progress(&for_ledger(&start), ledger_time());
        shared.ledger.on_receipt(STANDBY, Some(for_node(at(0))), ledger_time());

        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let socket = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (server, _follower) = std::os::unix::net::UnixDatagram::pair().unwrap();
        let link = (STANDBY, socket.try_clone().unwrap(), Key::random());
        shared.link = Some(Link::hand_over(&server, link, at(0)).unwrap());
        (shared, socket, listener)
    }

    #[tokio::test]
    async fn the_log_stays_in_memory_while_only_a_follower_is_away() {
        let (server, _peer) = UnixDatagram::pair().unwrap();
        let mut shared = Shared { server: Some(Arc::new(server)), ..Shared::default() };
        shared.targets = vec![STANDBY];
        for (follower, uses_memory) in [(Some(STANDBY), true), (None, false)] {
            shared.ledger.follower = follower;
            shared.choose_memory();
            assert_eq!(shared.uses_memory, uses_memory);
        }
    }

    #[test]
    fn the_file_server_cannot_send_on_its_link_once_a_second_board_is_needed() {
        let (mut shared, mut socket, _standby) = linked();
        shared.update_link();
        socket.write_all(b"a commit").unwrap();

        shared.ledger.need = FsyncNeed::Boards(List::capped([STANDBY, PublicKey([2; 32])]));
        shared.update_link();
        socket.write_all(b"a commit").unwrap_err();
    }

    #[test]
    fn a_direct_receipt_counts_only_for_its_link_and_asks_for_no_further_sync() {
        let (mut shared, _socket, _standby) = linked();
        let id = shared.link.as_ref().unwrap().id;
        let progress = Progress { end: Some(at(900)), ticket: 1, answered: 1, changes: 2 };
        for (link, expected) in [(id ^ 1, 0), (id, 500)] {
            shared.on_direct_receipt(DirectReceipt { link, synced: at(500) }, &progress);
            assert_eq!(for_log(shared.ledger.receipts[&STANDBY]), at(expected));
        }

        shared.ledger.on_progress(&for_ledger(&progress), ledger_time());
        assert_eq!(shared.ledger.covered_by_fsyncs().map(for_log), Some(at(500)));
    }

    #[test]
    fn the_log_is_off_only_for_a_run_that_never_had_a_file_server() {
        let mut shared = Shared::default();
        shared.set_running(true);
        shared.on_server_end();
        shared.on_server_absent(true);
        assert!(!shared.is_off, "the end of the run is not reported yet");
        shared.set_running(false);
        shared.set_running(true);
        shared.on_server_absent(true);
        assert!(shared.is_off);
    }
}
