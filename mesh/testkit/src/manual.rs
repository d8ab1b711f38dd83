//! The pages of the manual, for tests that check their examples.

use std::fs;
use std::path::Path;

/// The text of the page with this path from the root of the repository.
///
/// Use this instead of `include_str!`, with which each change of the page compiles the tests again.
#[track_caller]
pub fn read_page(path: &str) -> String {
    // Cargo runs each test in the folder of its package.
    let package = std::env::current_dir().unwrap();
    let is_root = |folder: &&Path| folder.join("Cargo.lock").exists();
    let root = package.ancestors().find(is_root).expect("the test runs in the repository");

    fs::read_to_string(root.join(path))
        .unwrap_or_else(|error| panic!("cannot read {path}: {error}"))
}
