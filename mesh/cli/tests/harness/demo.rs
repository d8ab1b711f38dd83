//! The demo, in a folder of the test.

use std::process::Command;
use std::time::Duration;

use hedgerow_testkit::TempDir;

use super::program::hedgerow;

/// A release build needs half a minute on an idle computer.
pub(crate) const DEMO_TIMEOUT: Duration = Duration::from_secs(600);

pub(crate) fn demo(dir: &TempDir, args: &[&str]) -> Command {
    let mut command = hedgerow();
    command.env("TMPDIR", dir.path()).arg("demo").args(args);
    command
}

/// The number of files and folders that the demo has left.
pub(crate) fn leftovers(dir: &TempDir) -> usize {
    std::fs::read_dir(dir.path()).unwrap().count()
}
