//! The program under test, and checks of what it writes.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use hedgerow_testkit::{Board, Outcome, finish};

/// The path of the program. A measurement names that of the package in `HEDGEROW_MEASURE`.
pub(crate) const HEDGEROW: &str = match option_env!("HEDGEROW_MEASURE") {
    Some(program) => program,
    None => env!("CARGO_BIN_EXE_hedgerow"),
};

/// The program, without settings from the environment of the tests.
pub(crate) fn hedgerow() -> Command {
    hedgerow_testkit::without_settings(HEDGEROW)
}

/// Checks that every line fits the screen, except the command that joins a board.
pub(crate) fn assert_fits_screen(text: &str) {
    for line in text.lines().filter(|line| !line.contains(" hedge1")) {
        assert!(line.chars().count() <= 80, "{} columns: {line}", line.chars().count());
    }
}

/// Checks that the text contains each of the parts.
#[track_caller]
pub(crate) fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is missing in: {text}");
    }
}

/// A check of why a command failed.
pub(crate) trait FailsWith {
    /// Like [`Outcome::failure`], and checks that the message contains `part`.
    fn fails_with(&self, exit: i32, code: &str, part: &str);
}

impl FailsWith for Outcome {
    #[track_caller]
    fn fails_with(&self, exit: i32, code: &str, part: &str) {
        assert_contains(&self.failure(exit, code), &[part]);
    }
}

/// The permission bits of a file.
pub(crate) fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

/// Runs a file at a terminal, and types `answer`.
pub(crate) fn at_terminal(board: &Board, file: &str, answer: &str) -> Outcome {
    let line = format!("{HEDGEROW} --home {} run {file}", board.home.display());
    let mut terminal = Command::new("script");
    terminal.args(["-qec", &line, "/dev/null"]);
    finish(terminal, answer)
}

/// Saves `service.toml` in the data folder of a board, and returns its path.
pub(crate) fn file(board: &Board, text: &str) -> String {
    let path = board.home.join("service.toml");
    fs::write(&path, text).unwrap();
    path.display().to_string()
}

/// Writes a file that everyone may execute.
pub(crate) fn write_script(path: &Path, script: impl AsRef<[u8]>) {
    fs::write(path, script).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
}
