//! A planned move keeps the data that a service writes only when it gets its stop signal.

use std::fs;

use hedgerow_testkit::{Board, until};
use rustix::process::Signal;

use crate::harness::boards::founder_and_guest;
use crate::harness::program::file;
use crate::health::service;

/// A service that appends `+` to a state file when it starts, and `s` when it gets its stop signal.
fn saver(keys: &str) -> String {
    let script =
        "trap 'printf s >> state/log; exit' TERM; printf + >> state/log; sleep 1000 & wait";
    format!(
        r#"name = "saver"
command = ["sh", "-c", "{script}"]
state = "state"
{keys}"#
    )
}

fn log(board: &Board) -> String {
    fs::read_to_string(board.home.join("services/saver/state/log")).unwrap_or_default()
}

#[test]
fn each_planned_move_lets_the_service_save_first() {
    let (mut founder, mut guest) = founder_and_guest();
    founder.until_master();
    founder.json(&["run", &file(&founder, &saver(""))]);
    let runs_with = |wanted: &str| {
        until(wanted, || {
            let it = service(&founder);
            let active = if it["active"] == "guest" { &guest } else { &founder };
            log(active) == wanted && it["state"] == "running" && it["ready"] == true
        });
        service(&founder)["active"].as_str().unwrap().to_owned()
    };
    let first = runs_with("+");

    founder.json(&["failover", "saver"]);
    assert_ne!(runs_with("+s+"), first);
    founder.json(&["failover", "saver", "--fast"]);
    assert_eq!(runs_with("+s++"), first);
    founder.json(&["drain", &first]);
    assert_ne!(runs_with("+s++s+"), first);
    founder.json(&["undrain", &first]);
    founder.json(&["run", &file(&founder, &saver("update = 'move'\nhealth.command = ['true']"))]);
    assert_eq!(runs_with("+s++s+s+"), first);
    assert_eq!(first, "guest", "the master's board is the last choice");

    guest.signal(Signal::POWER);
    assert_eq!(guest.wait_exit(), Some(0));
    until("the founder has all", || log(&founder) == "+s++s+s+s+");
    // Without a standby, the service is stopped gracefully.
    founder.signal(Signal::POWER);
    assert_eq!((founder.wait_exit(), &*log(&founder)), (Some(0), "+s++s+s+s+s"));
}

#[test]
fn what_a_stopped_service_has_saved_outlives_its_board() {
    let (founder, guest) = founder_and_guest();
    founder.until_master();
    let file = file(&founder, &saver(""));
    assert_eq!(founder.json(&["run", &file])["active"], "guest");
    until("it is protected", || service(&founder)["ready"] == true);
    founder.json(&["stop", "saver"]);
    until("it has saved", || log(&guest) == "+s");
    guest.json(&["leave"]);
    // The standby takes over a moment later.
    founder.try_json(&["run", &file]);
    until("the founder has all", || log(&founder) == "+s+");
}
