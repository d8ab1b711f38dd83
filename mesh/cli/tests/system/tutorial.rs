//! The commands and files of the README and of the tutorial work as they are written. `tests/tutorial/run` follows the pages.

use std::process::Command;

use hedgerow_testkit::{has_programs, skip};

const IMPOSSIBLE_HERE: i32 = 77;
const NOT_INSTALLED: i32 = 78;

fn follow(page: &str) {
    if !has_programs(&["python3"]) {
        return;
    }
    let mut run = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/tutorial/run"));
    run.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."));
    run.args([env!("CARGO_BIN_EXE_hedgerow"), page]).env("TUTORIAL_PATIENCE", "300");
    let outcome = run.output().unwrap();
    let [out, err] = [&outcome.stdout, &outcome.stderr].map(|it| String::from_utf8_lossy(it));
    match outcome.status.code() {
        Some(IMPOSSIBLE_HERE) => skip(err.trim()),
        Some(NOT_INSTALLED) => skip(err.trim()),
        code => assert_eq!(code, Some(0), "{out}{err}"),
    }
}

#[test]
fn the_readme_leads_to_a_protected_compose_file() {
    follow("README.md");
}

#[test]
fn the_tutorial_works_to_its_end() {
    follow("docs/start/tutorial.md");
}
