//! The demo, in a folder of the test.

use std::process::Command;
use std::time::Duration;

use super::board::{Place, hedgerow};

/// A release build needs half a minute on an idle computer.
pub(crate) const DEMO_PATIENCE: Duration = Duration::from_secs(600);

pub(crate) fn demo(place: &Place, words: &[&str]) -> Command {
    let mut command = hedgerow();
    command.env("TMPDIR", &place.0).arg("demo").args(words);
    command
}

pub(crate) fn left(place: &Place) -> usize {
    std::fs::read_dir(&place.0).unwrap().count()
}
