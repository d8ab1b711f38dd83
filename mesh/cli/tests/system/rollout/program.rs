//! The program updates itself. If the new program fails, the old program rolls the update back.

use std::fs;
use std::os::unix::fs::symlink;
use std::time::Duration;

use hedgerow_testkit::{
    Board, children, finish, finish_within, has_root, is_alive, temp_dir, until,
};
use hedgerow_updates::steps::Programs;

use crate::harness::boards::shut_down;
use crate::harness::program::{HEDGEROW, hedgerow};
use crate::harness::publisher::Publisher;

#[test]
fn the_old_program_comes_back_if_the_new_one_crashes_or_hangs() {
    let mut publisher = Publisher::new();
    let first = publisher.board.daemon.as_ref().unwrap().id();
    for (script, deadline, reason) in
        [("exit 3", "60s", "ended (exit status: 3)"), ("exec sleep 600", "3s", "has not committed")]
    {
        publisher.write("bad", &format!("#!/bin/sh\n[ \"$1\" = --version ] || {script}\n"));
        let add = ["add", "bad", "--program", "--arch", "", "--soak", "0s", "--deadline", deadline];
        publisher.update(&add).json();
        publisher.push_halts(reason);
    }
    let agents = children(first);
    assert_eq!(agents.len(), 1, "the first process is the launcher now");
    assert_eq!(shut_down(&mut publisher.board), Some(0));
    until("its agent has ended", || !is_alive(agents[0]));
}

#[test]
fn a_program_that_is_older_than_the_installed_one_is_refused() {
    let publisher = Publisher::new();
    publisher.write("old", "#!/bin/sh\necho hedgerow 0.2.10\n");
    publisher.update(&["add", "old", "--program", "--arch", ""]).json();
    publisher.push_halts("older than the installed");
}

#[test]
fn the_installed_program_runs_if_the_committed_one_cannot_start() {
    let mut publisher = Publisher::new();
    publisher.add("1", &[]);
    publisher.push_ok();
    let programs = Programs::new(&publisher.board.home, publisher.board.program.clone());
    for damaged in ["/bin/false", "/dev/null"] {
        publisher.restart(|home| {
            let slots = home.join("program/hedgerow.slots");
            let _ = fs::remove_dir_all(&slots);
            fs::create_dir_all(&slots).unwrap();
            symlink(damaged, slots.join("a")).unwrap();
            programs.commit('a').unwrap();
        });
        assert!(publisher.update(&["status"]).out.contains("the installed one runs"));
    }
}

/// The command of each service with containers names `/proc/self/exe`, too.
#[test]
fn a_program_in_the_data_folder_hides_the_keys_from_its_services() {
    if !has_root() {
        return;
    }
    let mut board = Board::initialized(HEDGEROW);
    board.program = board.home.join("released");
    // A copy by this process could still be open in the child of another test.
    assert!(board.enter("cp").arg(HEDGEROW).arg(&board.program).status().unwrap().success());
    board.up("founder");
    let script = "test -e ../../identity.key; echo $? >result; exec sleep 600";
    let service = format!("name = 'spy'\ncommand = ['sh', '-c', '{script}', '/proc/self/exe']");
    finish(board.command(&["-o", "json", "run", "-"]), &service).json();
    let result = || fs::read_to_string(board.home.join("services/spy/result")).unwrap_or_default();
    until("the service has looked", || !result().is_empty());
    assert_eq!(result(), "1\n");
    board.json(&["stop", "spy"]);
}

#[test]
fn every_step_of_the_demo_holds() {
    let (dir, mut demo) = (temp_dir(), hedgerow());
    // A debug build on a busy machine may need longer for a restart than a lease of the default preset lasts.
    demo.env("TMPDIR", dir.path())
        .args(["demo", "--update", "--nodes", "3", "--preset", "wan", "-o", "json"]);
    let report = finish_within(demo, "", Duration::from_secs(600)).json();
    for step in ["everywhere", "waves", "rollback", "program", "no-restart", "halt", "requests"] {
        assert!(
            report["steps"].as_array().unwrap().iter().any(|it| it["step"] == step),
            "{report:#}"
        );
    }
}
