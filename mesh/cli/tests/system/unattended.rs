//! Boards that wait for a mesh or a ticket, as the packaged agent does.

use std::fs;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use hedgerow_testkit::{Board, until};
use serde_json::Value;

use crate::harness::boards::shut_down;
use crate::harness::program::HEDGEROW;

/// Starts an agent that waits for a ticket file. Returns the paths of the ticket file and of the agent's log.
fn start_waiting(board: &mut Board, name: &str) -> (PathBuf, PathBuf) {
    let beside = |name: &str| board.home.with_file_name(name);
    let (ticket, log) = (beside("ticket.txt"), beside("waiting.log"));
    let mut up: Command = board.up_command(name);
    up.arg("--ticket-file").arg(&ticket);
    up.env("NOTIFY_SOCKET", beside("notify"));
    up.stdin(Stdio::null()).stdout(Stdio::null()).stderr(fs::File::create(&log).unwrap());
    board.daemon = Some(up.spawn().unwrap());
    until("it waits", || fs::read_to_string(&log).unwrap().contains("there is no board in"));
    (ticket, log)
}

fn logged(log: &Path, what: &str) -> bool {
    fs::read_to_string(log).unwrap().contains(what)
}

fn up(board: &Board) -> Option<Value> {
    board.status().map(|status| status["up"].clone())
}

#[test]
fn a_waiting_agent_starts_the_board_after_init_and_tells_systemd() {
    let mut board = Board::new(HEDGEROW);
    let systemd = UnixDatagram::bind(board.home.with_file_name("notify")).unwrap();
    systemd.set_nonblocking(true).unwrap();
    let message = || {
        let mut bytes = [0; 4096];
        let length = systemd.recv(&mut bytes).unwrap_or_default();
        String::from_utf8_lossy(&bytes[..length]).into_owned()
    };
    start_waiting(&mut board, "barn");
    until("it is ready and says what it waits for", || {
        let message = message();
        message.contains("READY=1") && message.contains("STATUS=there is no board in")
    });
    let refused = board.try_json(&["init", "home", "--name", "x"]).failure(2, "without-up");
    assert!(refused.contains("an agent waits for this board"), "{refused}");
    // `--up` changes nothing here: the waiting agent has started the board when `init` returns, so the next command
    // finds the board.
    board.try_json(&["init", "home", "--up"]).json();
    assert!(board.ticket().starts_with("hedge1"));
    until("it goes on telling how it is", || {
        let message = message();
        message.contains("WATCHDOG=1") && message.contains("barn in the mesh home")
    });
    assert_eq!(shut_down(&mut board), Some(0));
}

#[test]
fn a_board_joins_with_a_ticket_file_as_people_save_it() {
    let founder = Board::founder(HEDGEROW);
    let mut guest = Board::new(HEDGEROW);
    let (file, log) = start_waiting(&mut guest, "guest");
    fs::write(&file, "hedge1aaaa").unwrap();
    until("a damaged ticket is reported", || logged(&log, "was not copied completely"));
    assert!(file.exists(), "what failed stays");

    // The whole text, with a ticket in two lines, as an editor under Windows writes it.
    let text = founder.text(&["ticket", "new"]).out;
    let half = text.find("hedge1").unwrap() + 60;
    let text = format!("{}\n  {}", &text[..half], &text[half..]).replace('\n', "\r\n");
    let wide: Vec<u8> =
        format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(&file, wide).unwrap();
    until("both see both up", || [&founder, &guest].iter().all(|b| up(b) == Some(2.into())));
    until("the file is removed", || !file.exists());

    guest.try_json(&["leave"]).json();
    until("it waits again", || logged(&log, "has left its mesh. To come back"));
    fs::write(&file, founder.ticket()).unwrap();
    until("it is back", || up(&guest) == Some(2.into()) && !file.exists());
}

#[test]
fn a_board_that_nobody_lets_in_takes_the_next_ticket() {
    let founder = Board::founder(HEDGEROW);
    let mut guest = Board::new(HEDGEROW);
    let (file, log) = start_waiting(&mut guest, "guest");
    let revoked = founder.ticket();
    founder.try_json(&["ticket", "revoke", &revoked]).json();
    fs::write(&file, revoked).unwrap();
    until("the founder refuses it", || logged(&log, "revoked"));
    assert!(file.exists(), "it is not in the mesh");
    fs::write(&file, founder.ticket()).unwrap();
    until("it is in the mesh", || up(&guest) == Some(2.into()) && !file.exists());
}
