//! `keep = "memory"`: a container continues in the middle of its work.

use std::fs;
use std::process::Command;

use hedgerow_testkit::{until, until_some};
use rustix::process::Signal;

use crate::harness::containers::Home;

/// A shell that shows its variable `word` as a page, and runs the lines that a test puts into a folder of the board.
const SHELL: &str = r#"
name = "shell"
image = "127.0.0.1:5000/mosquitto:2"
command = ["sh", "-c", """
word=cold; echo $word > /www/index.html
httpd -p 80 -h /www
while true; do
  if [ -e /board/line ]; then eval "$(cat /board/line)"; busybox rm /board/line; fi
  echo $word > /www/new; mv /www/new /www/index.html; sleep 0.05
done
"""]
volumes = ["BOARD:/board"]
port = [{ name = "http", port = 80, publish = 8080 }]
keep = "memory"
"#;

pub(crate) const MANUAL_COPIES: &str = r#"replicate = { every = "1h" }"#;

impl Home {
    pub(crate) fn run_shell(&self, keys: &str) {
        let folder = self.dir.path().join("board");
        fs::create_dir(&folder).unwrap();
        self.run("shell.toml", &(SHELL.replace("BOARD", folder.to_str().unwrap()) + keys), &[]);
    }

    /// Makes the container's shell run a line, and waits until the line has run.
    pub(crate) fn eval(&self, line: &str) {
        let [new, file] = ["board/new", "board/line"].map(|name| self.dir.path().join(name));
        fs::write(&new, line).unwrap();
        fs::rename(new, &file).unwrap();
        until("the shell has run the line", || !file.exists());
    }

    /// Makes the shell run a line and set its variable `word`. Returns when the standby has a checkpoint with both
    /// changes.
    pub(crate) fn replicate(&self, word: &str, line: &str) {
        self.eval(&format!("{line}; word={word}; touch /has-$word"));
        // A board whose disk was full moves its service, which ends a checkpoint that is under way.
        until("the checkpoint is confirmed", || {
            let outcome = self.boards[0].try_json(&["checkpoint", "shell"]);
            assert!(outcome.code == Some(0) || outcome.err.contains("has moved"), "{outcome:?}");
            outcome.code == Some(0)
        });
        until("the standby has the word", || {
            let standby = &self.boards[self.board_of(0, "standby")];
            let archive = standby.command(&["export", "shell", "-"]).output().unwrap().stdout;
            String::from_utf8_lossy(&archive).contains(&format!("upper/has-{word}"))
        });
    }

    /// Checks that the running shell has this word in its memory. The shell must change the page, because the old page
    /// could come from a copied file.
    pub(crate) fn assert_word(&self, board: usize, word: &str) {
        self.until(board, "it runs here", |it| it["starts"].is_u64() && it["state"] == "running");
        self.eval("word=$word!");
        until("it shows the word", || self.page(board, "").ends_with("!\n"));
        assert_eq!(self.page(board, ""), format!("{word}!\n"), "{}", self.service(board));
    }

    /// Makes a checkpoint that cannot be restored, because one of its open files is deleted. Then kills the active
    /// board, and returns the next active.
    fn kill_after_bad_checkpoint(&self) -> usize {
        self.replicate("newest", "echo newest > /www/file; exec 5>/board/gone");
        fs::remove_file(self.dir.path().join("board/gone")).unwrap();
        self.kill_active()
    }
}

#[test]
fn memory_survives_a_planned_move_and_the_death_of_its_board() {
    let Some(home) = Home::with_cgroup_2("lan", "criu") else { return };
    home.run_shell("");
    home.eval("word=moved");
    home.boards[0].json(&["failover", "shell"]);
    home.assert_word(home.active(), "moved");

    home.until(0, "it is protected again", |it| it["ready"] == true && it["fill"].is_null());
    home.replicate("copied", "true");
    home.assert_word(home.kill_active(), "copied");
}

/// Each container generates a random word at its start, and has it only in its memory. `web` shows both words.
const PAIR: &str = r#"
name: pair
services:
  db:
    image: 127.0.0.1:5000/mosquitto:2
    command: sh -c "word=$$(cat /proc/sys/kernel/random/uuid); exec nc -ll -p 7000 -e sh -c \"echo $$word\""
    healthcheck: { test: "nc localhost 7000", interval: 1s }
    init: true
    stdin_open: true
  web:
    image: 127.0.0.1:5000/mosquitto:2
    command: >
      sh -c "word=$$(cat /proc/sys/kernel/random/uuid); httpd -p 80 -h /www;
      while true; do [ -e /www/ask/now ] && echo $$word $$(nc db 7000) > /www/ask/now && mv /www/ask/now /www/ask/words; sleep 0.05; done"
    depends_on: { db: { condition: service_healthy } }
    ports: ["8080:80"]
    volumes: ["ask:/www/ask"]
volumes: { ask: }
"#;

#[test]
fn the_containers_of_a_file_keep_their_memory_together_and_pass_a_drill() {
    let Some(home) = Home::with_cgroup_2("lan", "criu") else { return };
    home.run("compose.yaml", PAIR, &["--keep", "memory", "--drill", "2s"]);
    let words = |board: usize| {
        home.until(board, "it runs here", |it| it["starts"].is_u64() && it["state"] == "running");
        let folder = home.boards[board].home.join("services/pair/volumes/ask");

        // Retry, because each checkpoint closes the connection between the containers.
        until_some("both containers answer", || {
            fs::write(folder.join("now"), "").unwrap();
            until("web has asked", || !folder.join("now").exists());
            let words = home.page(board, "ask/words");
            (words.split_whitespace().count() == 2).then_some(words)
        })
    };
    until("it answers", || !home.page(0, "").is_empty());
    let first = words(home.active());
    home.boards[0].sync_standby("pair");
    home.until(0, "the copy has passed a drill", |it| it["drill"]["fault"] == "");
    assert_eq!(words(home.kill_active()), first);
}

#[test]
fn memory_survives_a_lost_lease_on_the_same_board() {
    let Some(home) = Home::new("lan", "criu") else { return };
    home.run_shell(MANUAL_COPIES);
    home.replicate("copied", "true");
    home.eval("echo late > /after-the-copy");
    let (active, standby) = (home.active(), home.board_of(0, "standby"));
    let third = &home.boards[3 - active - standby];
    home.boards[standby].signal(Signal::STOP);
    third.signal(Signal::STOP);
    let plan = home.boards[active].home.join("services/shell/.hedgerow-containers/plan.json");
    until("it has ended, and its secrets are gone", || !plan.exists());
    third.signal(Signal::CONT);
    home.until_why(active, "continues from its last copy");
    home.assert_word(active, "copied");
    home.boards[standby].signal(Signal::CONT);
    let found = Command::new("find").arg(home.boards[active].home.join("set-aside")).output();
    let set_aside = String::from_utf8(found.unwrap().stdout).unwrap();
    assert!(set_aside.contains("after-the-copy") && !set_aside.contains("has-"), "{set_aside}");
}

#[test]
fn a_failed_restore_falls_back_to_the_previous_checkpoint() {
    let Some(home) = Home::new("lan", "criu") else { return };
    home.run_shell(MANUAL_COPIES);
    home.replicate("before", "true");

    let standby = home.kill_after_bad_checkpoint();
    home.until_why(standby, "so it continues from the snapshot before");
    home.assert_word(standby, "before");
    assert_eq!(home.page(standby, "file"), "", "memory and files are of one moment");
}

#[test]
fn a_service_that_commits_rather_loses_its_memory_than_its_newest_files() {
    let Some(home) = Home::new("lan", "criu") else { return };
    home.run_shell(r#"replicate = { every = "1h", commit = "standby" }"#);
    // CRIU refuses a removed file of this size.
    home.eval("exec 5>/big; busybox rm /big; busybox fallocate -l 70000000 /proc/self/fd/5");
    home.boards[0].try_json(&["checkpoint", "shell"]);
    home.until_why(0, "CRIU says");
    // The shell runs the next line, which shows that the failed checkpoint has unfrozen the container.
    let standby = home.kill_after_bad_checkpoint();
    home.until_why(standby, "with its newest files and without its memory");
    home.assert_word(standby, "cold");
    assert_eq!(home.page(standby, "file"), "newest\n");
}

#[test]
fn a_container_dies_although_criu_has_left_it_frozen() {
    const FREEZER: &str = "/sys/fs/cgroup/freezer";
    if ![FREEZER, "/sys/fs/cgroup/unified"].iter().all(|it| fs::exists(it).unwrap()) {
        return hedgerow_testkit::skip("this computer does not have cgroup v1 beside cgroup v2");
    }
    let Some(home) = Home::new("lan", "criu") else { return };
    home.run_shell(MANUAL_COPIES);
    home.replicate("copied", "true");
    let active = &home.boards[home.active()];
    let config = active.home.join("services/shell/.hedgerow-containers/bundles/shell/config.json");
    let config: serde_json::Value = serde_json::from_slice(&fs::read(config).unwrap()).unwrap();
    let group = format!("{FREEZER}{}", config["linux"]["cgroupsPath"].as_str().unwrap());
    fs::write(format!("{group}/freezer.state"), "FROZEN").unwrap();
    active.signal(Signal::KILL);
    until("it ends with its lease", || {
        fs::read(format!("{group}/tasks")).unwrap_or_default().is_empty()
    });
}
