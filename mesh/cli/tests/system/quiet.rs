//! What an operator sees: `status`, `status --check`, `events`, and completion in a shell.

use std::fs;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use hedgerow_testkit::{Board, finish_within, temp_dir, until};

use crate::harness::program::{HEDGEROW, assert_contains, assert_fits_screen, file, hedgerow};

/// A service that exits when the file `broken` exists.
const SERVICE: &str = r#"name = "web"
command = ["sh", "-c", "while [ ! -e PLACE/broken ]; do sleep 0.2; done; exit 3"]
"#;

fn codes(board: &Board) -> Vec<String> {
    let status = board.status().unwrap();
    let all = status["problems"].as_array().unwrap().iter();
    all.map(|it| format!("{} {}", it["code"].as_str().unwrap(), it["subject"].as_str().unwrap()))
        .collect()
}

#[test]
fn status_and_events_tell_what_is_wrong_also_after_a_kill() {
    let (mut founder, dir) = (Board::founder(HEDGEROW), temp_dir());
    until("a mesh of one board is well", || founder.text(&["status", "--check"]).code == Some(0));
    founder
        .json(&["run", &file(&founder, &SERVICE.replace("PLACE", dir.path().to_str().unwrap()))]);
    assert!(founder.text(&["status", "--check"]).out.contains("All is well"));

    fs::write(dir.path().join("broken"), "").unwrap();
    until("the failure is told", || codes(&founder) == ["service-failing web"]);
    until("the check fails", || {
        let checked = founder.text(&["status", "--check"]);
        assert_fits_screen(&checked.out);
        checked.code == Some(12)
            && checked.out.lines().nth(1).unwrap().starts_with("WRONG      web: ")
    });
    assert_eq!(founder.text(&["status"]).code, Some(0));
    until("it is an event", || founder.events().contains(r#""event":"failing""#));
    founder.json(&["stop", "web"]);
    until("a stopped service is not wrong", || codes(&founder).is_empty());

    let guest = Board::joined(&founder, "guest");
    until("the guest is up", || founder.peer_state(&guest.id()) == Some("up".into()));
    let history = founder.home.join(".hedgerow-events");
    // The event of an order can come later than the events after it.
    for event in ["guest is up", "web was stopped"] {
        until("that is written", || fs::read_to_string(&history).unwrap().contains(event));
    }
    founder.crash();
    founder.up("founder");
    let events = founder.text(&["events"]).prose();
    assert_contains(
        &events,
        &["web was deployed", "exit code 3", "web was stopped", "guest is up"],
    );
    assert_eq!(events.matches("(founder) started").count(), 2, "{events}");
    assert!(!events.contains("of the table"), "{events}");
    until("all events are there", || {
        founder.text(&["events", "-v"]).prose().contains("of the table")
    });
    let about = |args: &[&str]| founder.text(&[&["events"], args].concat()).prose();
    assert!(!about(&["guest"]).contains("web") && about(&["guest"]).contains("guest is up"));
    assert!(about(&["web", "--since", "1h", "--tail", "1"]).matches(" web ").count() == 1);
    assert!(about(&["--since", "2999-01-01 00:01"]).is_empty());
}

#[test]
fn a_service_sees_neither_the_history_nor_its_file() {
    let (board, dir) = (Board::founder(HEDGEROW), temp_dir());
    let (out, home) = (dir.path().display(), board.home.display());
    let script = format!(
        "while :; do cat {home}/.hedgerow-events > {out}/file; \
         curl -s --unix-socket {home}/api.sock http://board/v1/events > {out}/new; mv {out}/new {out}/told; sleep 0.2; done"
    );
    board.until_master();
    board.json(&[
        "run",
        &file(&board, &format!("name = 'spy'\ncommand = ['sh', '-c', '{script}']")),
    ]);
    until("the operator sees the order", || board.events().contains("spy was deployed"));
    let message = dir.path().join("told");
    for _ in 0..2 {
        let _ = fs::remove_file(&message);
        until("the service has asked", || message.exists());
    }
    let message = fs::read_to_string(message).unwrap();
    assert!(
        message.contains("spy runs here") && !message.contains("spy was deployed"),
        "{message}"
    );
    if board.status().unwrap()["exposed"].is_null() {
        assert_eq!(fs::read_to_string(dir.path().join("file")).unwrap(), "");
    }
    board.json(&["rm", "spy"]);
}

/// What bash offers for the last word.
fn completions(home: &Path, line: &str) -> Vec<String> {
    let script = r#"PATH=$1:$PATH; source <(hedgerow completion bash); shift
        COMP_WORDS=(hedgerow "$@"); COMP_CWORD=$#
        $(complete -p hedgerow | sed 's/.* -F \([^ ]*\).*/\1/') hedgerow "${COMP_WORDS[-1]}"
        printf '%s\n' "${COMPREPLY[@]}""#;
    let mut bash = Command::new("bash");
    bash.args(["-c", script, "bash"]).arg(Path::new(hedgerow().get_program()).parent().unwrap());
    bash.arg("--home").arg(home).args(line.split(' '));
    // Other commands wait 15 s for a board that hangs.
    let outcome = finish_within(bash, "", Duration::from_secs(14));
    assert_eq!(outcome.err, "");
    outcome
        .out
        .lines()
        .filter(|it| !it.is_empty() && !it.starts_with('-'))
        .map(str::to_owned)
        .collect()
}

#[test]
fn bash_completes_names_and_does_not_wait_for_a_board_that_hangs() {
    let board = Board::founder(HEDGEROW);
    board.json(&["run", &file(&board, "name = 'web'\ncommand = ['sleep', '600']")]);
    until("a service is completed", || completions(&board.home, "stop w") == ["web"]);
    until("a board is completed", || completions(&board.home, "failover web --to ") == ["founder"]);
    until("both are completed", || completions(&board.home, "why ") == ["founder", "web"]);
    board.json(&["rm", "web"]);

    let dir = temp_dir();
    assert_eq!(completions(dir.path(), "fail"), ["failover"]);
    assert_eq!(completions(dir.path(), "stop "), [""; 0]);
    let silent = UnixListener::bind(dir.path().join("api.sock")).unwrap();
    assert_eq!(completions(dir.path(), "stop "), [""; 0]);
    drop(silent);
}
