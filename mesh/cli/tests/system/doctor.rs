//! `doctor` reports what a computer lacks, both before `init` and while the board runs.

use std::net::UdpSocket;
use std::process::Command;

use hedgerow_testkit::{Board, Outcome, SmallDisk, finish, has_root};
use serde_json::Value;

use crate::harness::program::{HEDGEROW, assert_fits_screen};

/// The results of one check.
fn results(outcome: &Outcome, check: &str) -> Vec<(String, String)> {
    let all: Value = serde_json::from_str(&outcome.out).unwrap();
    let of_check = |it: &&Value| it["check"] == check;
    let text = |it: &Value, field: &str| it[field].as_str().unwrap_or_default().to_owned();
    let all = all.as_array().unwrap().iter().filter(of_check);
    all.map(|it| (text(it, "result"), text(it, "text") + &text(it, "fix"))).collect()
}

#[test]
fn what_is_missing_is_reported_before_the_first_start_and_nothing_is_changed() {
    let board = Board::new(HEDGEROW);
    let doctor = |listen: &str| {
        let mut command = board.command(&["doctor", "--json"]);
        command.env("HEDGEROW_LISTEN", listen);
        finish(command, "")
    };
    let free = doctor("/ip4/127.0.0.1/udp/0/quic-v1");
    assert_eq!(results(&free, "ports")[0].0, "ok", "{free:?}");
    assert!(results(&free, "disk")[0].1.contains(" ms"), "{free:?}");
    assert!(results(&free, "board")[0].1.contains("hedgerow init"), "{free:?}");

    let taken = UdpSocket::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port();
    let busy = doctor(&format!("/ip4/127.0.0.1/udp/{port}/quic-v1"));
    assert!(busy.failure(10, "unfit").contains("ports"), "{busy:?}");
    let (result, text) = &results(&busy, "ports")[0];
    assert!(result == "missing" && text.contains(&format!("sport = :{port}")), "{busy:?}");
    assert!(!board.home.exists(), "nothing is made");
}

#[test]
fn a_running_board_is_asked_and_a_full_disk_is_missing() {
    let founder = Board::founder(HEDGEROW);
    let text = founder.text(&["doctor"]);
    assert!(text.out.contains("ok      ports: the board listens on /ip4/127.0.0.1"), "{text:?}");
    let prose: Vec<&str> = text.out.lines().filter(|line| !line.contains('→')).collect();
    assert_fits_screen(&prose.join("\n"));

    let Some(disk) = SmallDisk::tmpfs(512) else { return };
    let board = disk.board(HEDGEROW);
    disk.fill();
    let full = board.try_json(&["doctor"]);
    assert_eq!(
        (full.code, results(&full, "disk")[0].0.as_str()),
        (Some(10), "missing"),
        "{full:?}"
    );
}

#[test]
fn a_kernel_that_measures_no_memory_pressure_is_named() {
    if !has_root() {
        return;
    }
    let board = Board::new(HEDGEROW);
    let doctor = board.command(&["doctor", "--json"]);
    let script = r#"[ ! -d /proc/pressure ] || mount -t tmpfs none /proc/pressure; exec "$@""#;
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-ec", script, "sh"]);
    command.arg(doctor.get_program()).args(doctor.get_args());
    command.envs(doctor.get_envs().filter_map(|(name, value)| Some((name, value?))));

    let outcome = finish(command, "");
    let (result, text) = &results(&outcome, "memory")[0];
    assert!(result == "weak" && text.contains("psi=1"), "{outcome:?}");
}
