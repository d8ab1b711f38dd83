//! A board runs out of memory.

use std::fs;
use std::path::PathBuf;
use std::time::Instant;

use hedgerow_testkit::{Board, temp_dir, until, until_within};

use crate::harness::database::{Cluster, Engine, IMAGE, SLOW};
use crate::harness::program::HEDGEROW;

#[test]
fn a_leaking_container_is_killed_and_the_database_beside_it_continues() {
    let Some(cluster) = Cluster::new() else { return };
    let writer = cluster.run_database("db", Engine::Sqlite).unwrap();
    let roles = cluster.until_protected("db", 0, |_| true);
    let board = &cluster.mesh.boards[roles.active];
    let starts = cluster.service("db", roles.active)["starts"].take();

    // This computer has the program in its cache, so the leak alone would not show a missing lock.
    for name in ["hedgerow", "hedgerow-writer"] {
        until_within("all code is locked", SLOW, || {
            read_of_each(board, name, "smaps").iter().any(|it| is_code_locked(it))
        });
    }
    let score = |name: &str| {
        let all = read_of_each(board, name, "oom_score_adj");
        all.iter().filter_map(|it| it.trim().parse::<i32>().ok()).min().expect(name)
    };
    for name in ["hedgerow", "hedgerow-shim", "hedgerow-init", "hedgerow-files"] {
        assert!(score("nc") >= 0 && score(name) < score("nc"), "{name}");
    }

    // The buffer of `dd` is larger than the memory of the board.
    let leak = "busybox dd if=/dev/zero of=/dev/null bs=1500M count=1; echo exit=$$?; sleep 600";
    let place = format!("placement: {{ constraints: ['node.hostname == pi-{}'] }}", roles.active);
    let keys = format!("image: {IMAGE}, command: [sh, -c, '{leak}'], deploy: {{ {place} }}");
    cluster.run("leak", &keys, &[]);
    until_within("the kernel kills the leak", SLOW, || {
        board.text(&["logs", "leak"]).out.contains("exit=137")
    });

    writer.until_commit_after(Instant::now());
    assert_eq!(cluster.until_protected("db", roles.active, |_| true).epoch, roles.epoch);
    assert_eq!(cluster.service("db", roles.active)["starts"], starts);
    writer.assert_nothing_lost(roles.idle);
}

#[test]
fn run_and_status_name_a_board_that_ignores_a_memory_limit() {
    let (board, dir) = (Board::founder(HEDGEROW), temp_dir());
    until("it is master", || board.status().is_some_and(|it| it["master"]["reigns"] == true));
    let has_fault = board.nodes()[0]["memory_limit_fault"] != "none";
    assert!(has_fault || fs::exists("/sys/fs/cgroup/cgroup.controllers").unwrap());

    let file = dir.path().join("idle.toml");
    fs::write(&file, "name = 'idle'\ncommand = ['sleep', '600']\nlimits.memory = '64 MiB'")
        .unwrap();
    let run = board.try_json(&["run", file.to_str().unwrap()]).success();
    for text in [run.err, board.status().unwrap()["notices"].to_string()] {
        assert_eq!(text.contains("its memory limit has no effect on "), has_fault, "{text}");
    }

    let text = fs::read_to_string(&file).unwrap().replace("'idle'", "'all'\neverywhere = true");
    fs::write(&file, text).unwrap();
    board.json(&["run", file.to_str().unwrap()]);
    until("a service on every board has the same notice", || {
        board.ps().as_array().unwrap().iter().any(|it| {
            it["instance"] == "all" && it["why"].to_string().contains("no effect on ") == has_fault
        })
    });
}

/// A file in `/proc` of each process with this name. The processes of a weak board share a time namespace.
fn read_of_each(board: &Board, name: &str, file: &str) -> Vec<String> {
    let daemon = board.daemon.as_ref().unwrap().id();
    let namespace = fs::read_link(format!("/proc/{daemon}/ns/time")).unwrap();
    let is_wanted = |process: &PathBuf| {
        fs::read_link(process.join("ns/time")).is_ok_and(|it| it == namespace)
            && fs::read_to_string(process.join("comm")).is_ok_and(|it| it.trim_end() == name)
    };
    let all = fs::read_dir("/proc").unwrap().flatten().map(|it| it.path());
    all.filter(is_wanted).filter_map(|it| fs::read_to_string(it.join(file)).ok()).collect()
}

/// Whether each executable mapping of the program and of the C library is locked, and complete in memory.
fn is_code_locked(smaps: &str) -> bool {
    let is_of_program = |mapping: &&str| {
        mapping.lines().next().is_some_and(|it| it.ends_with("/hedgerow") || it.contains("/libc."))
    };
    let is_locked = |mapping: &&str| {
        let field = |key: &str| mapping.lines().find_map(|it| it.strip_prefix(key)).map(str::trim);
        field("Size:") == field("Rss:") && field("VmFlags:").is_some_and(|it| it.contains("lo"))
    };
    let code: Vec<&str> = smaps.split(" r-xp ").skip(1).filter(is_of_program).collect();
    !code.is_empty() && code.iter().all(is_locked)
}
