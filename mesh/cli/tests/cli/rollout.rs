//! Signed releases on real boards.

mod crashes;
mod images;
mod program;
mod recovery;
mod services;

use std::fs;
use std::path::{Path, PathBuf};

use rustix::process::Signal;
use serde_json::Value;

use crate::board::{Board, Ended, Place, finish, fits, until};

/// A founder with a repository.
struct Publisher {
    board: Board,
    place: Place,
}

impl Publisher {
    fn new() -> Self {
        let mut board = Board::new();
        board.json(&["init", "home"]);
        without_upnp(&board);
        board.up("founder");
        let publisher = Self { board, place: Place::new() };
        publisher.update(&["init"]).json();
        publisher
    }

    fn update(&self, words: &[&str]) -> Ended {
        let mut command = self.board.command(&["-o", "json", "update"]);
        command.args(words).current_dir(&self.place.0);
        finish(command, "")
    }

    fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.place.0.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        path
    }

    /// Adds the folder `app` with this text in its file `version`.
    fn add(&self, text: &str, options: &[&str]) {
        self.write("app/version", text);
        self.update(&[&["add", "app", "--to", "app", "--soak", "0s"], options].concat()).json();
    }

    /// Pushes, and returns the end of the rollout.
    fn push(&self) -> Value {
        let ended = self.update(&["push", "--wait"]);
        let status: Value =
            serde_json::from_str(&ended.out).unwrap_or_else(|_| panic!("{ended:?}"));
        let rollout = status["releases"][0].clone();
        assert_eq!(ended.code == Some(0), rollout["state"] == "done", "{ended:?}");
        rollout
    }

    #[track_caller]
    fn installs(&self) {
        let rollout = self.push();
        assert_eq!(rollout["state"], "done", "{rollout:#}\n{}", self.board.log());
    }

    #[track_caller]
    fn halts(&self, reason: &str) {
        let rollout = self.push();
        let has_reason = rollout["boards"][0]["why"].as_str().unwrap().contains(reason);
        assert!(rollout["state"] == "halted" && has_reason, "{rollout:#}\n{}", self.board.log());
    }

    /// Stops the board, changes its folder, and starts it again.
    fn restart(&mut self, change: impl FnOnce(&Path)) {
        self.board.signal(Signal::TERM);
        self.board.ends();
        change(&self.board.home);
        self.board.up("founder");
    }

    /// The board has the label `ring=NAME`.
    fn guest(&self, name: &str) -> Board {
        let mut board = Board::new();
        board.joins(&self.board.ticket());
        without_upnp(&board);
        let mut command = board.up_command(name);
        command.args(["--label", &format!("ring={name}")]);
        board.up_as(command);
        let id = board.id();
        until("the founder sees it", || self.board.sees(&id) == Some("up".into()));
        board
    }
}

fn without_upnp(board: &Board) {
    fs::write(board.home.join("hedgerow.toml"), "upnp = false\n").unwrap();
}

fn received_bytes(board: &Board) -> u64 {
    board.json(&["update", "status"])["received_bytes"].as_u64().unwrap()
}

fn version(board: &Board) -> String {
    fs::read_to_string(board.home.join("files/app/version")).unwrap_or_default()
}

#[test]
fn a_bad_release_halts_at_the_canary_and_a_revoked_one_is_left() {
    let publisher = Publisher::new();
    let (founder, canary) = (&publisher.board, publisher.guest("canary"));
    let activate = "echo $UPDATE_VERSION >> \"$HEDGEROW_HOME/activated\"";
    let health = "grep good version || { echo no good; false; }";
    let options =
        ["--wave", "ring=canary", "--activate", activate, "--health", health, "--deadline", "3s"];
    let activated = |board: &Board| fs::read_to_string(board.home.join("activated")).unwrap();
    publisher.add("good 1", &options);
    publisher.installs();

    publisher.add("bad 2", &options);
    publisher.halts("no good");
    until("the canary is back", || activated(&canary) == "1\n2\n1\n");
    let newcomer = publisher.guest("new");
    until("a new board gets the version that works", || version(&newcomer) == "good 1");
    assert_eq!([activated(founder), version(&canary)], ["1\n", "good 1"]);
    assert!(founder.text(&["why", "app"]).prose().contains("all/app/2 on canary: failed"));
    fits(&founder.text(&["update", "status"]).out);

    publisher.add("good 3", &options);
    publisher.installs();
    publisher.update(&["revoke", "app", "3", "--to", "1"]).json();
    publisher.installs();
    assert_eq!([founder, &canary, &newcomer].map(version), ["good 1"; 3]);
}

#[test]
fn a_board_of_the_release_before_holds_no_wave_and_catches_up_with_its_next_program() {
    let Some(released) = crate::update::released() else { return };
    let (publisher, mut old) = (Publisher::new(), Board::new());
    let today = std::mem::replace(&mut old.program, released);
    old.joins(&publisher.board.ticket());
    old.up("old");
    let canary = publisher.guest("canary");
    let sees_all = |board: &Board| board.status().is_some_and(|status| status["up"] == 3);
    until("all are up", || [&publisher.board, &old, &canary].into_iter().all(sees_all));
    publisher.add("1", &["--wave", "ring=canary", "--wave", "50%"]);
    publisher.installs();
    assert_eq!([&publisher.board, &canary, &old].map(version), ["1", "1", ""]);
    until("it is still a member", || sees_all(&old));

    old.signal(Signal::TERM);
    assert_eq!(old.ends(), Some(0));
    old.program = today;
    without_upnp(&old);
    old.up("old");
    until("it has caught up", || version(&old) == "1");
}

#[test]
fn an_operator_pauses_and_the_signer_resumes() {
    let publisher = Publisher::new();
    publisher.add("1", &["--wave", "ring=canary"]);
    publisher.update(&["push"]).json();
    publisher.update(&["pause", "app"]).json();
    let canary = publisher.guest("canary");
    until("the canary has it, and waits", || {
        let it = &canary.json(&["update", "status"])["releases"][0];
        it["state"] == "paused" && it["boards"][0]["phase"] == "waiting"
    });
    canary.ask(&["update", "pause", "app"]).failure(7, "no-operator");
    publisher.update(&["resume", "app"]).json();
    publisher.installs();
    assert_eq!(version(&canary), "1");
}

#[test]
fn a_file_brings_a_release_to_a_board_without_a_connection() {
    let (publisher, stranger) = (Publisher::new(), Publisher::new());
    let stick = |from: &Publisher, options: &[&str]| {
        from.update(&[&["export"], options].concat()).json();
        from.place.0.join(options[0]).display().to_string()
    };
    publisher.add("first text", &[]);
    publisher.installs();
    let old = stick(&publisher, &["old", "--from-board"]);
    publisher.add("second text", &[]);
    let new = stick(&publisher, &["new"]);

    let mut far = Board::new();
    far.json(&["init", "far"]);
    fs::create_dir(far.home.join("updates")).unwrap();
    fs::copy(
        publisher.place.0.join("updates/metadata/1.root.json"),
        far.home.join("updates/root.json"),
    )
    .unwrap();
    without_upnp(&far);
    far.up("far");
    let import = |file: &str| far.ask(&["update", "import", file]);
    import(&old).json();
    until("it is installed", || version(&far) == "first text");

    let changed = publisher
        .write("changed", &fs::read_to_string(&new).unwrap().replace("second text", "forged text"));
    assert!(import(changed.to_str().unwrap()).err.contains("not the signed ones"));
    assert!(import(&stick(&stranger, &["other"])).err.contains("valid signatures"));
    assert!(import(&old).err.contains("older than"));
    assert!(import(publisher.write("junk", "junk").to_str().unwrap()).err.contains("damaged"));
    import(&new).json();
    until("it is installed", || version(&far) == "second text");
}

#[test]
fn a_failed_first_release_leaves_the_files_that_were_there() {
    let publisher = Publisher::new();
    let (board, app) = (&publisher.board, publisher.board.home.join("files/app"));
    fs::create_dir_all(&app).unwrap();
    fs::write(app.join("version"), "by hand").unwrap();
    let failures = [
        (["--preflight", "echo x > version"], "has changed"),
        (["--preflight", "sleep 600"], "killed after"),
        (["--activate", "cat \"$UPDATE_PATH/version\"; false"], "activate hook: released"),
    ];
    for (hook, reason) in failures {
        publisher.add("released", &[hook, ["--deadline", "3s"]].concat());
        publisher.halts(reason);
        until("the folder is back", || version(board) == "by hand" && !app.is_symlink());
    }
}

#[test]
fn a_release_that_cannot_work_is_not_signed() {
    let publisher = Publisher::new();
    publisher.add("1", &[]);
    publisher.write("tag.toml", "name = 'a'\nimage = 'redis:7'");
    publisher.write("state.toml", "name = 'a'\ncommand = ['a']\nstate = 's'\neverywhere = true");
    for (words, told) in [
        ("add . --to all", "folder of its own"),
        ("add app", "no service file"),
        ("add app --to app/inner", "belongs to the package app"),
        ("add app --to other/app", "another kind or path"),
        ("add app --to ../other", "no `..`"),
        ("add app --to app --number 1", "has version 1"),
        ("add app --to app --wave canary", "ring=canary"),
        ("add app --to app --window 2-4", "02:00-04:30"),
        ("add app/version --program", "no program"),
        ("add tag.toml", "@sha256"),
        ("add state.toml", "has no `state`"),
        ("revoke app 1 --to 2", "add a good one"),
        ("resume other", "no release"),
    ] {
        let ended = publisher.update(&Vec::from_iter(words.split(' ')));
        assert!(ended.code != Some(0) && ended.err.contains(told), "{words}: {ended:?}");
    }
}
