//! Daemons that are stopped, killed and started again.

use std::fs;

use hedgerow::proto::io::Input;
use hedgerow::proto::machine::{Effects, Time};
use hedgerow::proto::recording::{Call, Recording, digest};
use hedgerow_testkit::{Board, finish, until};
use rustix::process::Signal;

use crate::harness::boards::{founder_and_guest, shut_down};
use crate::harness::program::{FailsWith as _, HEDGEROW};

/// The first call of a recording whose effects differ in a replay.
fn first_mismatch(recording: Recording) -> Option<usize> {
    let mut node = recording.head.node().unwrap();
    let mut effects = Effects::default();
    recording.calls.into_iter().position(|call| {
        match call.input {
            Some(input) => node.handle_input(Time(call.now), input, &mut effects),
            None => node.handle_timeout(Time(call.now), &mut effects),
        }
        let same = digest(effects.as_slice()) == call.effects;
        effects.drain().for_each(drop);
        !same
    })
}

#[test]
fn sigterm_ends_it_cleanly_and_the_others_notice() {
    let (mut founder, mut guest) = founder_and_guest();
    let id = guest.id();
    assert_eq!(shut_down(&mut guest), Some(0), "{}", guest.log());
    assert!(!guest.home.join("api.sock").exists(), "the daemon removes its socket");
    until("the founder has declared the guest down", || {
        founder.peer_state(&id) == Some("down".into())
    });
    founder.signal(Signal::INT);
    assert_eq!(founder.wait_exit(), Some(0));
}

#[test]
fn after_kill_9_it_comes_back_as_the_same_board() {
    let (founder, mut guest) = founder_and_guest();
    let before = guest.status().unwrap();
    guest.signal(Signal::KILL);
    assert_eq!(guest.wait_exit(), None, "killed");
    assert!(guest.home.join("api.sock").exists(), "a stale socket is left");
    assert_eq!(
        guest.try_json(&["status"]).code,
        Some(3),
        "the old socket does not count as a daemon"
    );
    guest.up("guest");
    let after = guest.status().unwrap();
    assert_eq!(after["node"], before["node"]);
    assert!(after["incarnation"].as_u64() > before["incarnation"].as_u64(), "{after}");
    until("the founder sees the new incarnation", || {
        let status = founder.status().unwrap();
        status["nodes"].as_array().unwrap().iter().any(|node| {
            node["node"] == after["node"]
                && node["state"] == "up"
                && node["incarnation"].as_u64() >= after["incarnation"].as_u64()
        })
    });
    founder.signal(Signal::KILL);
    until("its events still name the boards that it knew", || {
        guest.events().contains("founder does not answer guest")
    });
}

#[test]
fn init_and_join_start_the_board_with_up() {
    let mut board = Board::new(HEDGEROW);
    let mut command = board.command(&["init", "home", "--up"]);
    command.env("HEDGEROW_LISTEN", "/ip4/127.0.0.1/tcp/0").env("HEDGEROW_NO_MDNS", "true");
    let null = || std::process::Stdio::null();
    let spawned = command.stdin(null()).stdout(null()).stderr(null()).spawn().unwrap();
    board.daemon = Some(spawned);
    until("it runs", || board.status().is_some_and(|status| status["view"] == "alone"));
    assert_eq!(shut_down(&mut board), Some(0));
}

#[test]
fn a_recording_can_be_replayed_call_by_call() {
    let founder = Board::founder(HEDGEROW);
    let mut guest = Board::invited_by(&founder);
    let file = guest.home.join("life.recording");
    let mut up = guest.up_command("guest");
    up.arg("--record").arg(&file);
    guest.up_as(up);
    until("it sees both", || guest.status().is_some_and(|status| status["up"] == 2));
    // The file has everything that was written so far, even if the process is killed.
    until("enough is recorded", || fs::metadata(&file).is_ok_and(|file| file.len() > 8192));
    guest.crash();

    let bytes = fs::read(&file).unwrap();
    let recording = Recording::read(&bytes).unwrap();
    assert!(recording.calls.len() > 20, "{} calls", recording.calls.len());
    assert_eq!(first_mismatch(recording), None);
    // The check must fail when a message is missing.
    let mut other = Recording::read(&bytes).unwrap();
    let is_message = |call: &Call| matches!(call.input, Some(Input::Received { .. }));
    let first = other.calls.iter().position(is_message).unwrap();
    other.calls.remove(first);
    assert!(first_mismatch(other).is_some(), "the replay must notice a missing message");

    let mut again = guest.up_command("guest");
    again.arg("--record").arg(&file);
    hedgerow_testkit::finish(again, "").fails_with(7, "recording", "does not exist yet");
    assert_eq!(crate::harness::program::mode(&file), 0o600, "a recording contains the private key");
}

/// After a restart both boards have new ports, and without mDNS neither knows the address of the other.
#[test]
fn a_new_ticket_leads_a_member_back_that_has_lost_the_others() {
    let (mut founder, mut guest) = founder_and_guest();
    for board in [&mut founder, &mut guest] {
        assert_eq!(shut_down(board), Some(0));
    }
    founder.up("founder");
    let text = finish(guest.command(&["join", "-"]), &founder.ticket());
    assert!(text.out.contains("is a member already"), "{text:?}");
    guest.up("guest");
    until("they are linked", || {
        [&founder, &guest].iter().all(|board| {
            let nodes = board.nodes();
            nodes.as_array().unwrap().iter().any(|node| node["path"] == "linked")
        })
    });
}
