//! The direct link: which fsyncs return without the agent, and which must not.

use std::fs::File;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::fd::AsFd as _;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use hedgerow_files::direct::{Key, StandbyEnd};
use hedgerow_files::wire::{self, Request};
use hedgerow_replication::CkptId;
use hedgerow_replication::log::Position;
use hedgerow_testkit::random_bytes;

use crate::harness::{Follower, Served, assert_blocked, eventually, open};

/// A server whose last fsync has returned without an answer of its follower.
struct Linked {
    file: File,
    /// The follower's handle of the link.
    socket: TcpStream,
    /// While it is set, the standby confirms one byte less than it has got.
    lags: Arc<AtomicBool>,
    follower: Follower,
    served: Served,
}

impl Linked {
    fn new() -> Option<Self> {
        let served = Served::new()?;
        let (follower, file) = (served.follow(), open(served.path("db")).unwrap());
        let (lags, mut socket) = (Arc::default(), None);
        // On a busy computer, the handshake or the first receipt may come too late.
        eventually(|| {
            socket = Some(hand_over(&served, &follower, Arc::clone(&lags)));
            let commit = commit(&file, 100);
            thread::sleep(Duration::from_millis(300));
            let is_direct = commit.is_finished();
            answer(&served, &follower, &commit);
            is_direct
        });
        Some(Self { file, socket: socket?, lags, follower, served })
    }

    #[track_caller]
    fn assert_needs_the_agent(&self, bytes: usize) {
        let waiting = [commit(&self.file, bytes)];
        assert_blocked(&waiting);
        self.follower.until(|it| it.ticket > it.answered);
        answer(&self.served, &self.follower, &waiting[0]);
    }
}

/// Answers a commit by its own ticket, so that no late answer can cover the next one.
fn answer(served: &Served, follower: &Follower, commit: &thread::JoinHandle<()>) {
    eventually(|| {
        follower.answer(served.control.flush().unwrap().ticket);
        commit.is_finished()
    });
}

/// Gives the server a link to a standby that checks that the records have no gap.
fn hand_over(served: &Served, follower: &Follower, lags: Arc<AtomicBool>) -> TcpStream {
    let (listener, key) = (TcpListener::bind("127.0.0.1:0").unwrap(), Key::random());
    let socket = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let received = served.control.flush().unwrap().end.unwrap();
    let request = Request::Direct { link: received.offset, key, received };
    wire::send_with(&follower.0, request, socket.as_fd()).unwrap();

    let mut link = StandbyEnd::accept(listener.accept().unwrap().0, &key).unwrap();
    thread::spawn(move || {
        let mut end = received;
        while let Ok((at, records)) = link.receive() {
            assert_eq!(at, end);
            end.offset += records.len() as u64;
            let lag = u64::from(lags.load(Ordering::SeqCst));
            let _ = link.confirm(Position { offset: end.offset - lag, ..end });
        }
    });
    thread::sleep(Duration::from_millis(50));
    socket
}

/// Writes new bytes, if any, and syncs.
fn commit(file: &File, bytes: usize) -> thread::JoinHandle<()> {
    let file = file.try_clone().unwrap();
    thread::spawn(move || {
        let end = file.metadata().unwrap().len();
        file.write_all_at(&random_bytes(end, bytes), end).unwrap();
        file.sync_data().unwrap();
    })
}

#[test]
fn the_follower_learns_later_of_an_fsync_that_the_link_has_answered() {
    let Some(linked) = Linked::new() else { return };
    let ticket = linked.served.control.flush().unwrap().ticket;
    linked.follower.until(|progress| progress.ticket == ticket);
    linked.served.assert_replays();
}

#[test]
fn a_receipt_that_lacks_a_byte_answers_nothing() {
    let Some(linked) = Linked::new() else { return };
    linked.lags.store(true, Ordering::SeqCst);
    linked.assert_needs_the_agent(100);
}

#[test]
fn a_link_that_the_agent_has_closed_answers_nothing_also_without_new_records() {
    let Some(linked) = Linked::new() else { return };
    linked.socket.shutdown(Shutdown::Both).unwrap();
    linked.assert_needs_the_agent(0);
}

#[test]
fn a_link_ends_with_its_follower() {
    let Some(mut linked) = Linked::new() else { return };
    let follower = linked.served.follow();
    follower.next().unwrap();
    linked.follower = follower;
    linked.assert_needs_the_agent(100);
}

#[test]
fn long_records_and_those_of_a_new_segment_need_the_agent() {
    let Some(linked) = Linked::new() else { return };
    linked.assert_needs_the_agent(100_000);
    // The standby still lacks those.
    linked.assert_needs_the_agent(100);
    drop(linked);

    let Some(linked) = Linked::new() else { return };
    linked.served.cut(CkptId { epoch: 1, seq: 2 });
    linked.assert_needs_the_agent(100);
}
