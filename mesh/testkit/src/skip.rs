//! Skipped tests. Rust's test runner counts them as passed, so each one is printed, and CI checks it against a list.

use std::io::Write as _;
use std::{env, fs, io, thread};

/// Names a file with the allowed skips. If the variable is not set, each skip is allowed.
const ALLOWED_SKIPS: &str = "HEDGEROW_ALLOWED_SKIPS";
/// Names a file to which each skip is appended. cargo-nextest hides all output of a test that passes.
const SKIP_LOG: &str = "HEDGEROW_SKIP_LOG";

/// Reports that the present test, or a part of it, cannot run on this computer.
///
/// # Panics
/// If `HEDGEROW_ALLOWED_SKIPS` names a file, and that file does not have the line `TEST: REASON`.
#[track_caller]
pub fn skip(reason: &str) {
    let line = format!("{}: {reason}", thread::current().name().unwrap_or("unnamed test"));
    if let Some(path) = env::var_os(ALLOWED_SKIPS) {
        let list = fs::read_to_string(&path).unwrap();
        let is_allowed = list.lines().any(|allowed| allowed == line);
        assert!(is_allowed, "{} does not allow this skip:\n{line}", path.display());
    }
    let report = format!("SKIPPED: {line}\n");
    // The test runner hides the output of `eprintln!` if the test passes.
    let _ = io::stderr().write_all(report.as_bytes());
    if let Some(path) = env::var_os(SKIP_LOG) {
        fs::File::options().append(true).open(path).unwrap().write_all(report.as_bytes()).unwrap();
    }
}

/// Whether all these programs are on the `PATH`. Calls [`skip`] if one is missing.
#[track_caller]
pub fn has_programs(programs: &[&str]) -> bool {
    let path = env::var_os("PATH").unwrap_or_default();
    let exists = |program: &str| env::split_paths(&path).any(|it| it.join(program).exists());
    let Some(missing) = programs.iter().find(|program| !exists(program)) else { return true };
    skip(&format!("{missing} is not installed"));
    false
}

/// Whether root runs the test. Calls [`skip`] if not.
#[track_caller]
pub fn has_root() -> bool {
    let is_root = rustix::process::geteuid().is_root();
    if !is_root {
        skip("needs root");
    }
    is_root
}
