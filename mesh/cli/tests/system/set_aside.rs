//! No order loses data. Either `run` refuses, or the boards set the data aside: they move it to a safe folder, from
//! which `prune` removes it.

mod cp;
mod resume;
mod volumes;

use std::fs;
use std::path::Path;
use std::process::Command;

use hedgerow_testkit::{Board, Lan, TempDir, board_number, finish, skip, temp_dir, until};
use serde_json::Value;

use crate::harness::program::HEDGEROW;

/// Three boards, and a folder with a compose file and the image `./image`, which has busybox.
struct Site {
    boards: Vec<Board>,
    lan: Lan,
    dir: TempDir,
}

impl Site {
    /// Skips the test if the boards cannot run containers here.
    fn new() -> Option<Self> {
        let (lan, dir) = (Lan::new(3)?, temp_dir());
        let tools = "PATH=$PATH:/usr/sbin; for it in runc nft umoci busybox; do command -v $it || exit 1; done";
        if !lan.output(0, tools).status.success() {
            skip("one of these is not installed: runc nft umoci busybox");
            return None;
        }
        // With long leases, a busy computer causes no takeover, which may lose writes.
        let boards = lan.mesh(HEDGEROW, "wan", &["--listen", "/ip4/0.0.0.0/tcp/0"]);
        let site = Self { boards, lan, dir };
        site.make_image("1");
        site.boards[0].until_three_voters();
        Some(site)
    }

    fn make_image(&self, version: &str) {
        let script = format!(
            "set -e; cd {}; rm -rf image bin; mkdir bin; cp $(command -v busybox) bin; echo {version} > bin/version
             for it in sh sleep cat; do ln -s busybox bin/$it; done
             umoci init --layout image; umoci new --image image:x; tar -cf layer bin
             umoci raw add-layer --image image:x layer",
            self.dir.path().display()
        );
        self.lan.shell(0, &script);
    }

    fn file(&self) -> String {
        self.dir.path().join("compose.yaml").display().to_string()
    }

    /// The only service. Null if there is none.
    fn service(&self) -> Value {
        self.boards[0].ps()[0].clone()
    }

    fn active(&self) -> &Board {
        let service = self.service();
        &self.boards[board_number(&service["active"])]
    }

    fn settle(&self) {
        until("the service is protected", || {
            let it = self.service();
            // Only `current` says that the containers have started.
            let runs = it["state"] == "running" && it["current"] == true;
            runs && it["ready"] == true && it["fill"].is_null()
        });
    }

    /// Gives an order about the service as soon as its standby is ready for it.
    fn order(&self, args: &[&str]) {
        until(&format!("{args:?} is accepted"), || {
            let outcome = self.boards[0].try_json(args);
            assert!(outcome.code == Some(0) || outcome.err.contains("not-ready"), "{outcome:?}");
            outcome.code == Some(0)
        });
    }

    fn stop(&self, name: &str) {
        self.order(&["stop", name]);
        until("it is stopped", || self.service()["state"] == "stopped");
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if std::thread::panicking() {
            // CI may keep only the end of the output, and shows the error output with the reason last.
            self.boards.iter().for_each(|board| println!("{}", board.log()));
        }
        (0..3).for_each(|host| self.lan.kill_all(host));
    }
}

/// What `prune` lists on all boards.
fn listed(board: &Board) -> Vec<Value> {
    let mut all = board.json(&["prune", "--dry-run"]);
    assert_eq!(all["skipped"], Value::Array(Vec::new()));
    serde_json::from_value(all["items"].take()).unwrap()
}

/// The content of all files that are set aside for this reason. None matches every reason.
fn set_aside(board: &Board, reason: Option<&str>) -> String {
    let all = listed(board).into_iter().filter(|it| it["at"].is_u64());
    let all = all.filter(|it| reason.is_none_or(|reason| it["reason"] == reason));
    all.map(|it| content(Path::new(it["path"].as_str().unwrap()))).collect()
}

/// The content of all files at and below a path.
pub(crate) fn content(path: &Path) -> String {
    match fs::read_dir(path) {
        Ok(all) => all.map(|entry| content(&entry.unwrap().path())).collect(),
        Err(_) => fs::read_to_string(path).unwrap_or_default(),
    }
}

#[test]
fn a_program_keeps_its_files_through_rm_and_another_state_folder_until_they_are_pruned() {
    let board = Board::founder(HEDGEROW);
    let file = board.home.join("notes.toml");
    let run = |state: &str, word: &str, options: &[&str]| {
        let command = format!(r#"["/bin/sh", "-c", "echo {word} >> {state}/log; exec sleep 600"]"#);
        fs::write(&file, format!("name = 'notes'\nstate = '{state}'\ncommand = {command}"))
            .unwrap();
        let outcome = board.text(&[&["run", file.to_str().unwrap()], options].concat());
        let log = board.home.join("services/notes").join(state).join("log");
        until("it has written", || outcome.code != Some(0) || content(&log) == format!("{word}\n"));
        outcome
    };
    board.until_master();
    assert_eq!(run("state", "one", &[]).code, Some(0));
    let (before, refused) = (board.ps()[0]["spec"].clone(), run("data", "two", &[]));
    assert!(refused.err.contains("`state`") && refused.err.contains("--set-aside"), "{refused:?}");
    assert_eq!((refused.code, &board.ps()[0]["spec"]), (Some(1), &before));
    let message = run("data", "two", &["--set-aside"]);
    assert!(message.err.contains("Set aside"), "{message:?}");
    assert!(board.text(&["why", "notes"]).prose().contains("set aside"));
    let mut checkpoint = String::new();
    for word in ["three", "four"] {
        board.json(&["checkpoint", "notes"]);
        let made = board.states("notes")["states"].take();
        let made = made.as_array().unwrap().iter().find(|it| it["pinned"] == true);
        checkpoint = made.unwrap()["state"].as_str().unwrap().to_owned();
        assert!(board.text(&["rm", "notes"]).prose().contains("prune --dry-run notes"));
        assert_eq!(run("data", word, &[]).code, Some(0));
    }
    assert_eq!(set_aside(&board, Some("state-folder")), "one\n");
    assert_eq!(set_aside(&board, Some("removed")), "two\nthree\n");
    let (states, files): (Vec<_>, Vec<_>) =
        listed(&board).into_iter().partition(|it| it["reason"] == "states");
    let store = Path::new(states.last().unwrap()["path"].as_str().unwrap());
    let mut export = Command::new(HEDGEROW);
    export.arg("--home").arg(store.parent().unwrap()).args([
        "export",
        "notes",
        "-",
        "--at",
        &checkpoint,
    ]);
    let exported = finish(export, "");
    assert!(exported.out.contains("three\n"), "{exported:?}");
    assert!(board.text(&["status"]).prose().contains("data is set aside"));

    board.try_json(&["prune"]).failure(2, "not-confirmed");
    assert!(finish(board.command(&["prune"]), "n\n").out.contains("set-aside/notes."));
    board.json(&["prune", "--yes", "--older-than", "1h"]);
    board.json(&["prune", "--yes", "another"]);
    assert_eq!(listed(&board).len(), states.len() + files.len());
    board.json(&["prune", "--yes", "notes", "--states"]);
    assert_eq!(listed(&board).len(), files.len());
    assert_eq!(files.iter().map(|it| it["bytes"].as_u64().unwrap()).sum::<u64>(), 14);
    assert_eq!(finish(board.command(&["prune"]), "y\n").code, Some(0));
    assert_eq!(content(&board.home.join("set-aside")), "");
    assert_eq!(content(&board.home.join("services/notes/data")), "four\n");
    board.json(&["rm", "notes"]);
}
