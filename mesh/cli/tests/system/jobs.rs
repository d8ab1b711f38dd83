//! Scheduled jobs: a job never runs twice for one due time, and each failed run is reported.

use std::collections::BTreeSet;
use std::fs;
use std::process::Stdio;

use hedgerow_testkit::{Board, TempDir, temp_dir, until};

use crate::harness::loopback::{mesh_of, own_network, save_image_with};
use crate::harness::program::{FailsWith as _, HEDGEROW, assert_contains, file};

/// A job that records each run in the test's folder and in its state folder. A run hangs while the file `hang` exists.
const TICK: &str = r#"
name = "tick"
command = ["sh", "-c", """
echo $HEDGEROW_JOB_DUE_UNIX >> state/runs
echo $HEDGEROW_JOB_DUE_UNIX >> OUTSIDE/runs
while [ -e OUTSIDE/hang ]; do touch OUTSIDE/hangs; sleep 0.1; done
"""]
state = "state"
schedule = "* * * * * *"
time_zone = "UTC"
"#;

/// A job that succeeds only if the file `good` exists.
const ONCE: &str = r#"
name = "once"
command = ["sh", "-c", """
echo $HEDGEROW_JOB_RUN >> OUTSIDE/runs
while [ -e OUTSIDE/hang ]; do touch OUTSIDE/hangs; sleep 0.1; done
[ -e OUTSIDE/good ] || exit 3
"""]
schedule = "once"
"#;

/// A folder that jobs write to.
struct Outside(TempDir);

impl Outside {
    fn file(&self, board: &Board, text: &str) -> String {
        file(board, &text.replace("OUTSIDE", self.0.path().to_str().unwrap()))
    }

    fn runs(&self) -> Vec<String> {
        let text = fs::read_to_string(self.0.path().join("runs")).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    fn set(&self, name: &str, is_there: bool) {
        let path = self.0.path().join(name);
        if is_there { fs::write(path, "") } else { fs::remove_file(path) }.unwrap();
    }

    fn until_it_hangs(&self) {
        until("a run hangs", || self.0.path().join("hangs").exists());
    }
}

#[test]
fn no_due_time_runs_twice_while_boards_die() {
    let Some(_network) = own_network() else { return };
    let (mut boards, outside) = (mesh_of(3), Outside(temp_dir()));
    boards[0].until_three_voters();
    let ran = boards[0].json(&["run", &outside.file(&boards[0], TICK)]);
    assert!(ran["job"]["next"].is_u64(), "{ran}");
    until("it has run, and is protected", || {
        let it = boards[0].instance("tick");
        it["ready"] == true && it["job"]["last"]["outcome"] == "succeeded"
    });

    outside.set("hang", true);
    outside.until_it_hangs();
    let before = outside.runs();
    let at = boards.iter().position(|it| it.status().unwrap()["name"] == ran["active"]).unwrap();
    let mut dead = boards.remove(at);
    dead.crash();
    until("both boards tell of the run", || {
        boards.iter().all(|it| it.events().contains("cut-off"))
    });
    outside.set("hang", false);
    until("it runs again", || {
        let it = boards[0].instance("tick");
        it["job"]["last"]["outcome"] == "succeeded" && it["failing"] == false
    });
    assert!(boards[0].log().contains("missed"), "{}", boards[0].log());

    let active = boards[0].instance("tick")["active"].clone();
    let active = boards.iter().find(|it| it.status().unwrap()["name"] == active).unwrap();
    let kept = fs::read_to_string(active.home.join("services/tick/state/runs")).unwrap();
    let succeeded = before[..before.len() - 1].join("\n");
    assert!(kept.starts_with(&succeeded), "the state has each run that has succeeded: {kept}");
    let runs = outside.runs();
    assert_eq!(runs.iter().collect::<BTreeSet<_>>().len(), runs.len(), "{runs:?}");
}

#[test]
fn a_job_that_runs_once_is_repeated_only_until_it_succeeds() {
    let (mut board, outside) = (Board::founder(HEDGEROW), Outside(temp_dir()));
    board.until_master();
    let path = outside.file(&board, ONCE);
    let message = board.try_json(&["run", &path]).failure(1, "job-failed");
    assert!(message.contains("exit code 3"), "{message}");
    let it = board.instance("once");
    assert!(
        it["state"] == "idle" && it["failing"] == true && it["job"]["went_wrong"] == true,
        "{it}"
    );
    assert!(board.text(&["why", "once"]).prose().contains("failed after"));

    outside.set("good", true);
    assert_eq!(board.json(&["run", &path])["job"]["last"]["outcome"], "succeeded");
    let name = board.status().unwrap()["name"].as_str().unwrap().to_owned();
    board.crash();
    board.up(&name);
    until("it rests again", || board.instance("once")["state"] == "idle");
    assert_eq!(board.json(&["run", &path])["failing"], false);
    assert_eq!(outside.runs(), ["1", "2"]);
    for args in [&["exec", "once", "true"], &["cp", "once:x", "-"]] {
        let message = board.text(&[&["-o", "json"], &args[..]].concat()).failure(1, "not-running");
        assert_contains(&message, &["between two runs", "export once"]);
    }
    let hourly = outside.file(&board, &TICK.replace("* * * * * *", "0 3 * * * *"));
    let job = &board.json(&["run", "--dry-run", &hourly])["job"];
    assert!(job["next"][2].as_str().unwrap().ends_with(":03:00+00:00"), "{job}");
    assert!(board.text(&["run", "--dry-run", &hourly]).out.contains("time zone: UTC"));

    outside.set("hang", true);
    let mut start = board.command(&["start", "once"]).stderr(Stdio::null()).spawn().unwrap();
    outside.until_it_hangs();
    board.crash();
    start.wait().unwrap();
    outside.set("hang", false);
    board.up(&name);
    until("the run is over", || board.instance("once")["job"]["last"]["turn"]["number"] == 3);
    assert_eq!(outside.runs(), ["1", "2", "3"]);
    assert!(board.text(&["ps", "once"]).prose().contains("last run"));

    outside.set("hang", true);
    let slow = ONCE.replace("name = \"once\"", "name = \"slow\"\ntimeout = \"300ms\"");
    board.try_json(&["run", &outside.file(&board, &slow)]).fails_with(1, "job-failed", "timed out");
}

/// A service that has a volume with one file.
const SHOP: &str = r#"
name = "shop"
image = "../tool.tar"
command = ["sh", "-c", "echo 42 > /data/answer; exec busybox sleep 1000"]
volumes = ["db:/data"]
"#;

/// A job that reads the volume of `shop`. The container `helper` never exits by itself.
const DUMP: &str = r#"
name: dump
services:
  helper: { image: ../tool.tar, command: [busybox, sleep, "1000"], stop_signal: SIGKILL }
  dump:
    image: ../tool.tar
    command: [sh, -c, 'echo "read $$(busybox cat /backup/answer) in run $$HEDGEROW_JOB_RUN"; echo 0 > /backup/answer']
    depends_on: [helper]
x-hedgerow:
  schedule: once
  reads: { /backup: shop/db }
  place: { constraints: [node.hostname != SHOP] }
"#;

const CHECK: &str = r#"
name = "check"
command = ["grep", "42", "reads/all/db/answer"]
schedule = "@yearly"
reads = { all = "shop" }
"#;

#[test]
fn a_job_reads_a_copy_of_a_volume_on_another_board() {
    let Some(_network) = own_network() else { return };
    let boards = mesh_of(2);
    let (board, folder) = (&boards[0], boards[0].home.parent().unwrap());
    save_image_with(folder, &folder.join("tool.tar"), "exit 1");
    let shop = board.json(&["run", &file(board, SHOP)]);
    until("the shop has written its file", || {
        let answer = "services/shop/volumes/db/answer";
        boards.iter().flat_map(|it| fs::read_to_string(it.home.join(answer))).any(|it| it == "42\n")
    });
    let ran = board.run("compose.yaml", &DUMP.replace("SHOP", shop["active"].as_str().unwrap()));
    assert_ne!(ran["active"], shop["active"]);
    board.json(&["start", "dump"]);
    let logs = board.text(&["logs", "dump"]).out;
    assert!(logs.contains("read 42 in run 1") && logs.contains("read 42 in run 2"), "{logs}");
    assert!(boards.iter().all(|it| !it.home.join("services/dump/reads").exists()));

    assert_eq!(board.json(&["run", &file(board, CHECK)])["state"], "idle");
    board.json(&["restart", "check"]);
}

#[test]
fn the_job_of_a_revoked_operator_reads_nothing_until_it_is_ordered_again() {
    let founder = Board::founder(HEDGEROW);
    // This board is no voter, so it does not have the order of the job.
    let (_barn, laptop) = (Board::joined(&founder, "barn"), founder.client());
    let on = |board: &str, text: &str| {
        file(&founder, &format!("{text}\nplace = {{ constraints = ['node.hostname == {board}'] }}"))
    };
    until("a master is elected", || founder.status().is_some_and(|it| it["master"].is_object()));
    founder
        .json(&["run", &on("barn", "name = 'shop'\ncommand = ['sleep', '600']\nstate = 'state'")]);
    let job = "name = 'dump'\ncommand = ['true']\nschedule = '@yearly'\nreads = { all = 'shop' }";
    laptop.json(&["run", &on("founder", job)]);
    founder.json(&["restart", "dump"]);

    let key = founder.json(&["history", "dump"])[0]["operator"].clone();
    founder.json(&["ticket", "revoke", "--operator", key.as_str().unwrap()]);
    until("a run fails", || {
        founder.try_json(&["restart", "dump"]);
        founder.instance("dump")["job"]["last"]["outcome"] == "failed"
    });
    founder.json(&["run", &on("founder", job)]);
    founder.json(&["restart", "dump"]);
}

#[test]
fn a_dry_run_warns_of_a_step_that_cron_does_not_count() {
    let board = Board::founder(HEDGEROW);
    let job =
        file(&board, "name = 'a'\ncommand = ['true']\nschedule = '*/90 * * * *'\ntimeout = '1.5h'");
    let preview = board.json(&["run", "--dry-run", &job]).to_string();
    assert!(preview.contains("the step of `*/90`"), "{preview}");
}
