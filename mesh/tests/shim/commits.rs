//! The socket on which a service asks for a commit, and the lease file.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering};

use hedgerow::workload::handle::Handle;
use hedgerow::workload::lease::{LeaseError, LeaseFile};
use hedgerow::workload::process::Found;
use hedgerow::workload::wire::{CommitResult, Notice};

use crate::support::*;

struct CommitClient(BufReader<UnixStream>);

impl CommitClient {
    fn to(handle: &Handle) -> Self {
        let stream = UnixStream::connect(handle.files().control()).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        Self(BufReader::new(stream))
    }

    fn send(&mut self, text: &str) {
        self.0.get_mut().write_all(text.as_bytes()).unwrap();
    }

    /// Asks for a commit, and returns the id under which the agent gets it.
    fn request_commit(&mut self, agent: &mut Handle) -> u64 {
        self.send("commit\n");
        next_commit(agent)
    }

    fn answer(&mut self) -> String {
        let mut line = String::new();
        self.0.read_line(&mut line).unwrap();
        line
    }
}

pub(crate) fn next_commit(handle: &mut Handle) -> u64 {
    loop {
        match handle.connection().next_notice(TIMEOUT).unwrap() {
            Some(Notice::CommitRequested { id }) => return id,
            Some(_) => {}
            None => panic!("no commit was requested"),
        }
    }
}

#[test]
fn each_result_has_its_line() {
    let board = Board::new();
    let mut handle = board.start("exec sleep 1000");
    let mut client = CommitClient::to(&handle);
    for (result, text) in [
        (CommitResult::Ok { checkpoint: 17 }, "ok 17\n"),
        (CommitResult::Unprotected, "unprotected\n"),
        (CommitResult::Fenced, "fenced\n"),
        (CommitResult::Unknown, "unknown\n"),
    ] {
        let id = client.request_commit(&mut handle);
        handle.committed(id, result).unwrap();
        assert_eq!(client.answer(), text);
        assert!(handle.committed(id, result).is_err(), "a commit is answered only once");
    }
    client.send("comit\n");
    assert_eq!((client.answer(), client.answer()), ("error\n".to_owned(), String::new()));
}

#[test]
fn several_commits_can_wait_and_are_answered_in_any_order() {
    let board = Board::new();
    let mut handle = board.start("exec sleep 1000");
    let mut clients = Vec::new();
    let mut ids = Vec::new();
    for _ in 0..16 {
        let mut client = CommitClient::to(&handle);
        ids.push(client.request_commit(&mut handle));
        clients.push(client);
    }
    assert_eq!(handle.status().unwrap().commits_waiting, 16);
    assert_eq!(CommitClient::to(&handle).answer(), "", "the seventeenth connection is refused");
    for (client, id) in clients.iter_mut().zip(&ids).rev() {
        handle.committed(*id, CommitResult::Ok { checkpoint: *id }).unwrap();
        assert_eq!(client.answer(), format!("ok {id}\n"));
    }
    // The second line waits for the answer to the first one.
    clients[0].send("commit\ncommit\n");
    let first = next_commit(&mut handle);
    assert_eq!(handle.status().unwrap().commits_waiting, 1);
    handle.committed(first, CommitResult::Ok { checkpoint: 1 }).unwrap();
    let second = next_commit(&mut handle);
    handle.committed(second, CommitResult::Ok { checkpoint: 2 }).unwrap();
    assert_eq!(
        (clients[0].answer(), clients[0].answer()),
        ("ok 1\n".to_owned(), "ok 2\n".to_owned())
    );
}

#[test]
fn a_commit_waits_for_an_agent_and_the_next_agent_answers_it() {
    let board = Board::new();
    let mut handle = board.start("exec sleep 1000");
    let mut client = CommitClient::to(&handle);
    let commit_id = client.request_commit(&mut handle);
    drop(handle);
    let Found::Running(mut handle) = board.adopt() else { panic!("not running") };
    assert_eq!(next_commit(&mut handle), commit_id);
    handle.committed(commit_id, CommitResult::Ok { checkpoint: 3 }).unwrap();
    assert_eq!(client.answer(), "ok 3\n");
}

#[test]
fn a_commit_that_is_interrupted_by_a_kill_is_unknown() {
    let board = Board::new();
    let mut handle = board.start("exec sleep 1000");
    let mut client = CommitClient::to(&handle);
    client.request_commit(&mut handle);
    handle.kill().unwrap();
    assert_eq!(client.answer(), "unknown\n");
}

#[test]
fn a_reader_of_the_lease_file_never_sees_a_mixture_of_two_leases() {
    let board = Board::new();
    let mut handle = board.start("exec sleep 1000");
    let path = handle.files().lease();
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| {
            let lease = LeaseFile::open(&path).unwrap();
            let (mut last, mut reads) = (0, 0_u64);
            while !done.load(Ordering::Relaxed) {
                let now = lease.read().unwrap();
                assert_eq!(now.epoch, 7);
                assert!(now.valid_until_ns >= last, "the end of a lease never moves back");
                last = now.valid_until_ns;
                reads += 1;
            }
            reads
        });
        for _ in 0..2_000 {
            handle.extend(long_lease()).unwrap();
        }
        done.store(true, Ordering::Relaxed);
        assert!(reader.join().unwrap() > 0);
    });
}

#[test]
fn the_lease_file_says_expired_before_the_service_dies() {
    let board = Board::new();
    for _ in 0..10 {
        let mut handle = board.start_until_up("say up; exec sleep 1000");
        let lease = LeaseFile::open(&handle.files().lease()).unwrap();
        assert!(lease.valid_now(7));
        let service = Process::of(handle.pid().unwrap() as i32).unwrap();
        let at_its_death = std::thread::spawn(move || {
            assert!(service.ends_within(TIMEOUT));
            lease.read().unwrap()
        });
        handle.kill().unwrap();
        assert_eq!(at_its_death.join().unwrap().valid_until_ns, 0);
        handle.wait_exit(TIMEOUT).unwrap();
    }
}

#[test]
fn a_torn_lease_file_is_not_valid() {
    let board = Board::new();
    let handle = board.start("exec sleep 1000");
    let path = handle.files().lease();
    let lease = LeaseFile::open(&path).unwrap();
    assert!(lease.valid_now(7));
    // An incomplete write that never ends.
    let file = fs::File::options().write(true).open(&path).unwrap();
    file.write_all_at(&[0xff; 4], 10).unwrap();
    assert!(matches!(lease.read(), Err(LeaseError::Torn { .. })));
    assert!(!lease.valid_now(7));
}
