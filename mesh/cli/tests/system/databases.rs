//! Databases with different write patterns lose no acknowledged write when boards die.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use hedgerow_testkit::{finish_within, skip};

/// Whether `tests/databases/run` can run here. Skips the test if not.
fn can_run() -> bool {
    let mut python = Command::new("python3");
    python.args(["-c", "import mmap, sqlite3"]);
    if !python.output().is_ok_and(|tried| tried.status.success()) {
        skip("python3 with sqlite3 is not installed");
        return false;
    }
    let mut namespace = Command::new("unshare");
    namespace.args(["--user", "--map-root-user", "--pid", "--fork", "--mount-proc", "true"]);
    let works = namespace.output().is_ok_and(|tried| tried.status.success());
    if !works {
        skip("process namespaces are not allowed here");
    }
    works
}

/// Cuts the power twice for each database, and checks that no write is lost.
fn survives(engine: &str, databases: &[&str]) {
    let run = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/databases/run");
    let mut command = Command::new(run);
    command.arg(env!("CARGO_BIN_EXE_hedgerow")).args(["--cuts", "2", "--engine", engine]);
    command.args(databases);
    let outcome = finish_within(command, "", Duration::from_secs(240)).success();
    assert_eq!(outcome.out.matches(", 0 lost").count(), databases.len(), "{outcome:?}");
}

#[test]
fn acknowledged_writes_of_real_databases_survive_power_cuts() {
    if can_run() {
        survives("folder", &["mmap", "sqlite"]);
    }
}

#[test]
fn with_the_write_log_they_need_no_commit() {
    if let Err(why) = hedgerow_files::check() {
        skip(&why);
    } else if can_run() {
        survives("log", &["sqlite-wal", "sqlite-rollback"]);
    }
}
