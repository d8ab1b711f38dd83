//! Programs that write their files in their own way: nothing that was acknowledged is lost when boards die.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use hedgerow_testkit::{Board, finish_within, skip};

use crate::harness::program::HEDGEROW;

/// Whether the script can run here.
fn is_able() -> bool {
    let mut python = Command::new("python3");
    python.args(["-c", "import mmap, sqlite3"]);
    if !python.output().is_ok_and(|tried| tried.status.success()) {
        skip("python3 with sqlite3 is not installed");
        return false;
    }
    let mut namespace = Command::new("unshare");
    namespace.args(["--user", "--map-root-user", "--pid", "--fork", "--mount-proc", "true"]);
    let able = namespace.output().is_ok_and(|tried| tried.status.success());
    if !able {
        skip("process namespaces are not allowed here");
    }
    able
}

/// Cuts the power twice for each database, and finds all writes again.
fn survives(engine: &str, databases: &[&str]) {
    let run = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/databases/run");
    let mut command = Command::new(run);
    command.arg(env!("CARGO_BIN_EXE_hedgerow")).args(["--cuts", "2", "--engine", engine]);
    command.args(databases);
    let ended = finish_within(command, "", Duration::from_secs(240));
    assert_eq!(ended.code, Some(0), "{ended:?}");
    assert_eq!(ended.out.matches(", 0 lost").count(), databases.len(), "{ended:?}");
}

#[test]
fn acknowledged_writes_of_real_databases_survive_power_cuts() {
    if is_able() {
        survives("folder", &["mmap", "sqlite"]);
    }
}

#[test]
fn with_the_write_log_they_need_no_commit() {
    if let Err(why) = hedgerow_files::check() {
        skip(&why);
    } else if is_able() {
        survives("log", &["sqlite-wal", "sqlite-rollback"]);
    }
}

#[test]
fn they_survive_on_boards_with_snapshots_too() {
    let found = Board::new(HEDGEROW).json(&["doctor"]);
    let found = found.as_array().unwrap().iter().find(|found| found["check"] == "snapshots");
    let text = found.unwrap()["text"].as_str().unwrap();
    if !text.contains("this board can") {
        skip(text);
    } else if is_able() {
        survives("snapshots", &["mmap"]);
    }
}
