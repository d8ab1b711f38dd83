//! A board that publishes signed releases.

use std::fs;
use std::path::{Path, PathBuf};

use hedgerow_testkit::{Board, Outcome, TempDir, finish, temp_dir, until, write_file};
use serde_json::Value;

use super::boards::shut_down;
use super::program::HEDGEROW;

/// The first board of a mesh, and a folder with an update repository.
pub(crate) struct Publisher {
    pub(crate) board: Board,
    pub(crate) dir: TempDir,
}

impl Publisher {
    pub(crate) fn new() -> Self {
        let mut board = Board::initialized(HEDGEROW);
        without_upnp(&board);
        board.up("founder");
        let publisher = Self { board, dir: temp_dir() };
        publisher.update(&["init"]).json();
        publisher
    }

    pub(crate) fn update(&self, args: &[&str]) -> Outcome {
        let mut command = self.board.command(&["-o", "json", "update"]);
        command.args(args).current_dir(self.dir.path());
        finish(command, "")
    }

    pub(crate) fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.dir.path().join(name);
        write_file(&path, text);
        path
    }

    /// Adds the folder `app` with this text in its file `version`.
    pub(crate) fn add(&self, text: &str, options: &[&str]) {
        self.write("app/version", text);
        self.update(&[&["add", "app", "--to", "app", "--soak", "0s"], options].concat()).json();
    }

    /// Pushes the releases, waits for the rollout, and returns its final status.
    pub(crate) fn push(&self) -> Value {
        let outcome = self.update(&["push", "--wait"]);
        let status: Value =
            serde_json::from_str(&outcome.out).unwrap_or_else(|_| panic!("{outcome:?}"));
        let rollout = status["releases"][0].clone();
        assert_eq!(outcome.code == Some(0), rollout["state"] == "done", "{outcome:?}");
        rollout
    }

    #[track_caller]
    pub(crate) fn push_ok(&self) {
        let rollout = self.push();
        assert_eq!(rollout["state"], "done", "{rollout:#}\n{}", self.board.log());
    }

    #[track_caller]
    pub(crate) fn push_halts(&self, reason: &str) {
        let rollout = self.push();
        let has_reason = rollout["boards"][0]["why"].as_str().unwrap().contains(reason);
        assert!(rollout["state"] == "halted" && has_reason, "{rollout:#}\n{}", self.board.log());
    }

    /// Stops the board, changes its folder, and starts it again.
    pub(crate) fn restart(&mut self, change: impl FnOnce(&Path)) {
        shut_down(&mut self.board);
        change(&self.board.home);
        self.board.up("founder");
    }

    /// Starts another board of the mesh, with the label `ring=NAME`.
    pub(crate) fn guest(&self, name: &str) -> Board {
        let mut board = Board::invited_by(&self.board);
        without_upnp(&board);
        board.up_with(name, &["--label", &format!("ring={name}")]);
        let id = board.id();
        until("the founder sees it", || self.board.peer_state(&id) == Some("up".into()));
        board
    }
}

pub(crate) fn without_upnp(board: &Board) {
    fs::write(board.home.join("hedgerow.toml"), "upnp = false\n").unwrap();
}

pub(crate) fn received_bytes(board: &Board) -> u64 {
    board.updates()["received_bytes"].as_u64().unwrap()
}

pub(crate) fn version(board: &Board) -> String {
    fs::read_to_string(board.home.join("files/app/version")).unwrap_or_default()
}
