//! Services on the command line, from the file to the running process and to its removal.

use std::fs;
use std::net::TcpListener;

use hedgerow_testkit::{Board, until};
use serde_json::Value;

use crate::harness::boards::{copy_operator, founder_and_guest, until_elected};
use crate::harness::program::{
    FailsWith as _, HEDGEROW, assert_contains, assert_fits_screen, file,
};

/// A service that prints its name and port and then waits.
const PRINTS_NAME: &str = r#"
name = "talks"
command = ["/bin/sh", "-c", "echo hello from $HEDGEROW_SERVICE on $PORT_HTTP; while :; do sleep 1; done"]
port = [{ name = "http" }, { name = "admin" }]
"#;

#[test]
fn a_service_is_run_listed_resolved_read_stopped_and_removed() {
    let founder = Board::founder(HEDGEROW);
    until_elected(&founder);
    assert!(founder.text(&["ps"]).out.starts_with("Nothing runs yet"));
    let ran = founder.text(&["run", &file(&founder, PRINTS_NAME)]).success();
    assert!(ran.out.contains("founder") && ran.out.contains("unprotected"), "{ran:?}");
    until("it runs", || founder.ps()[0]["state"] == "running");
    for args in [&["ps"][..], &["status"], &["resolve", "talks", "--port", "http"]] {
        assert_fits_screen(&founder.text(args).out);
    }
    assert!(
        founder.text(&["status", "-v"]).out.contains("WORKLOADS  talks running, active founder")
    );

    let address = founder.text(&["resolve", "talks", "--port", "http"]).out;
    let port = address.trim().strip_prefix("127.0.0.1:").unwrap().to_owned();
    let several = founder.try_json(&["resolve", "talks"]).json();
    assert_eq!(several["endpoints"]["http"], address.trim());
    assert_eq!(
        founder.text(&["resolve", "talks"]).code,
        Some(4),
        "with two ports, `resolve` needs --port"
    );
    founder.try_json(&["resolve", "talks", "--port", "x"]).failure(4, "no-such-port");
    founder.try_json(&["resolve", "nobody"]).failure(4, "not-found");

    let output = format!("hello from talks on {port}");
    until("its output is in the log", || founder.text(&["logs", "talks"]).out.contains(&output));
    assert!(founder.json(&["logs", "talks"])["lines"][0].as_str().unwrap().ends_with(&output));
    founder.try_json(&["logs", "nobody"]).failure(4, "not-found");

    assert_eq!(founder.json(&["stop", "talks"])["done"], "stopped");
    until("it is stopped", || founder.ps()[0]["state"] == "stopped");
    founder.try_json(&["stop", "nobody"]).failure(4, "not-found");
    assert_eq!(founder.json(&["rm", "talks"])["done"], "removed");
    until("it is gone", || founder.ps() == Value::Array(Vec::new()));
}

#[test]
fn run_waits_until_the_service_runs_as_the_file_says_and_fails_otherwise() {
    let founder = Board::founder(HEDGEROW);
    until_elected(&founder);
    let port = |ran: &Value| ran["endpoints"][0].as_str().unwrap().to_owned();
    // This service needs some time to end.
    let slow = PRINTS_NAME.replace("while :;", "trap 'sleep 1.5; exit 0' TERM; while :;");
    let first = founder.json(&["run", &file(&founder, &slow)]);
    assert_eq!(port(&founder.json(&["run", &file(&founder, &slow)])), port(&first), "the same");

    // The old process must not count as the new service: its ports are about to disappear.
    let second = founder.json(&["run", &file(&founder, &PRINTS_NAME.replace("hello", "good day"))]);
    assert_eq!(second["current"], true);
    assert_eq!(port(&founder.json(&["ps"])[0].clone()), port(&second));
    until("the new process prints its text", || {
        founder.text(&["logs", "talks"]).out.contains("good day")
    });

    // This service runs for a moment.
    let brief = "name = \"brief\"\ncommand = [\"/bin/sh\", \"-c\", \"sleep 0.1; exit 3\"]";
    founder.try_json(&["run", &file(&founder, brief)]).failure(1, "not-running");
    founder.json(&["rm", "brief"]);

    let missing = "name = \"bad\"\ncommand = [\"./nowhere\"]";
    founder.try_json(&["run", &file(&founder, missing)]).fails_with(1, "not-running", "hedgerow");
    let bad = founder.ps().as_array().unwrap().clone();
    let why = bad.iter().find(|it| it["instance"] == "bad").unwrap()["why"].to_string();
    assert!(why.contains("./nowhere (looked up in ") && why.contains("services/bad)"), "{why}");
}

#[test]
fn a_service_whose_port_is_in_use_does_not_run_and_is_not_resolved() {
    let founder = Board::founder(HEDGEROW);
    until_elected(&founder);
    let other = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = other.local_addr().unwrap().port();
    // The service itself does not notice that another process uses its port.
    let fixed = PRINTS_NAME
        .replace("{ name = \"http\" }", &format!("{{ name = \"http\", port = {port} }}"));
    founder.try_json(&["run", &file(&founder, &fixed)]).failure(1, "not-running");
    let message = founder.ps()[0]["why"].to_string();
    assert!(message.contains(&port.to_string()) && message.contains("in use"), "{message}");
    founder.try_json(&["resolve", "talks", "--port", "http"]).failure(1, "not-serving");
    drop(other);
    until("it runs once the port is free", || founder.ps()[0]["state"] == "running");
}

#[test]
fn init_accepts_flags_for_a_board_only_with_up() {
    let board = Board::new(HEDGEROW);
    board.try_json(&["init", "home", "--name", "pi-1"]).fails_with(2, "without-up", "add --up");
    assert!(!board.home.exists(), "the command must fail before it creates anything");
}

#[test]
fn only_a_folder_with_the_operators_key_gives_orders_and_it_needs_no_root_key() {
    let (founder, guest) = founder_and_guest();
    until_elected(&founder);
    // The root key can be kept offline.
    fs::remove_file(founder.home.join("root.key")).unwrap();
    let placed = founder.json(&["run", &file(&founder, PRINTS_NAME)]);
    assert_eq!(placed["instance"], "talks");
    // A board that only joined cannot give orders.
    let message = guest.try_json(&["run", &file(&guest, PRINTS_NAME)]).failure(7, "no-operator");
    assert!(message.contains("operator.key") && message.contains("hedgerow init"), "{message}");
    guest.try_json(&["rm", "talks"]).failure(7, "no-operator");
    until("both know it", || guest.ps()[0]["state"] == "running");

    // With the operator's key and credential, any board can give orders.
    copy_operator(&founder, &guest);
    assert_eq!(guest.json(&["rm", "talks"])["done"], "removed");
    until("it is gone", || guest.ps() == Value::Array(Vec::new()));

    fs::remove_file(founder.home.join("operator.credential")).unwrap();
    founder.try_json(&["stop", "talks"]).fails_with(7, "no-operator", "operator.credential");
}

#[test]
fn a_leave_that_is_refused_moves_nothing() {
    let (founder, guest) = founder_and_guest();
    until_elected(&founder);
    founder.json(&["run", &file(&founder, PRINTS_NAME)]);
    let on_founder = || {
        let it = founder.ps()[0].clone();
        (it["state"] == "running" && it["ready"] == true && it["active"] == "founder")
            .then(|| it["epoch"].clone())
    };
    until("it is protected", || founder.ps()[0]["ready"] == true);
    if founder.ps()[0]["active"] != "founder" {
        founder.json(&["failover", "talks"]);
    }
    until("it runs on the founder, and is protected", || on_founder().is_some());
    let before = on_founder();
    founder.try_json(&["leave"]).fails_with(1, "decides-alone", "needed to decide");
    assert_eq!(on_founder(), before);
    // The other board may leave, and its role as standby ends.
    guest.json(&["leave"]);
    until("the service has no standby", || founder.ps()[0]["ready"] == false);
    let why = founder.ps()[0]["why"].as_str().unwrap().to_owned();
    assert!(why.contains("unprotected"), "{why}");
}

#[test]
fn the_only_board_of_a_service_leaves_only_by_force() {
    let mut founder = Board::founder(HEDGEROW);
    until_elected(&founder);
    founder.json(&["run", &file(&founder, PRINTS_NAME)]);
    let message = founder.try_json(&["leave"]).failure(1, "services-stay");
    assert_contains(&message, &["`talks` needs this board", "--force"]);
    assert_eq!(founder.json(&["ps"])[0]["state"], "running");
    founder.json(&["leave", "--force"]);
    assert_eq!(founder.wait_exit(), Some(0));
    let message = founder.try_json(&["status"]).failure(3, "no-daemon");
    assert_contains(&message, &["has left its mesh", "hedgerow join TICKET"]);
}

#[test]
fn a_bad_service_file_is_reported_with_file_line_and_column() {
    let board = Board::initialized(HEDGEROW);
    let path = file(&board, "name = \"a\"\ncommand = [\"true\"]\n  retsart = {}\n");
    let message = board.try_json(&["run", &path]).failure(6, "service-file");
    assert!(message.starts_with(&format!("{path}:3:3: unknown field `retsart`")), "{message}");
    assert!(message.ends_with("did you mean `restart`?"), "{message}");
    board.try_json(&["run", "/nowhere.toml"]).failure(7, "data-folder");
    let right = file(&board, PRINTS_NAME);
    board.try_json(&["run", &right]).failure(3, "no-daemon");
}
