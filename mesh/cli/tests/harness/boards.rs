//! Steps that many tests take with their boards.

use std::fs;

use hedgerow_testkit::{Board, until};
use rustix::process::Signal;

use super::program::HEDGEROW;

/// Starts a mesh of the boards `founder` and `guest`. It may have no master yet.
pub(crate) fn founder_and_guest() -> (Board, Board) {
    let founder = Board::founder(HEDGEROW);
    let guest = Board::joined(&founder, "guest");
    (founder, guest)
}

/// Waits until both boards of a mesh of two see each other.
#[track_caller]
pub(crate) fn until_connected(founder: &Board, guest: &Board) {
    let sees_both = |board: &Board| board.status().is_some_and(|status| status["up"] == 2);
    until("both see both up", || sees_both(founder) && sees_both(guest));
}

/// Waits until the board sees a master that can decide. Unlike [`Board::until_master`], it also waits for a daemon
/// that does not answer yet.
#[track_caller]
pub(crate) fn until_elected(board: &Board) {
    let has_master = || board.status().is_some_and(|status| status["master"]["reigns"] == true);
    until("a master is elected", has_master);
}

/// Stops the daemon with SIGTERM, and returns its exit code.
pub(crate) fn shut_down(board: &mut Board) -> Option<i32> {
    board.signal(Signal::TERM);
    board.wait_exit()
}

/// Copies the operator's key and credential to another board.
pub(crate) fn copy_operator(from: &Board, to: &Board) {
    for file in ["operator.key", "operator.credential"] {
        fs::copy(from.home.join(file), to.home.join(file)).unwrap();
    }
}

/// Creates a token for the HTTP API, with these flags of `token new`.
pub(crate) fn token(board: &Board, flags: &[&str]) -> String {
    board.json(&[&["token", "new"], flags].concat())["token"].as_str().unwrap().to_owned()
}
