//! `kill -9` at every step of an installation.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use hedgerow::net::Home;
use hedgerow_testkit::{Board, TIMEOUT, children, until};
use serde_json::Value;

use super::publisher::{Publisher, version};

const STEPS: [&str; 6] = ["stage", "preflight", "switch", "trial", "commit", "rollback"];

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Package {
    Folder,
    /// The Hedgerow program, with its version appended as eight bytes.
    Program,
}

/// Kills the board until each step has had `wanted` kills. The board must run a committed version each time.
pub(crate) fn kill_at_each_step(package: Package, wanted: u32) {
    let mut publisher = Publisher::new();
    let mut kills = BTreeMap::from(STEPS.map(|step| (step, 0)));
    package.add(&publisher, 1, &[]);
    publisher.push_ok();
    for new in 2.. {
        assert!(new < 100 * u64::from(wanted), "{kills:?}");
        // The old program begins the step `trial`, and the new program repeats that step. The test kills the two
        // programs alternately.
        let trial_start = if package == Package::Program { 1 + new / 2 % 2 } else { 1 };
        let journal = |board: &Board| package.journal(board, trial_start);
        let (old, is_bad) = (journal(&publisher.board).0, new % 2 == 1);
        let activate = if is_bad { "false" } else { "true" };
        package.add(&publisher, new, &["--preflight", "true", "--activate", activate]);
        // The board may die before it answers.
        let mut push = publisher.board.command(&["update", "push"]);
        push.current_dir(publisher.dir.path()).stdout(Stdio::null()).stderr(Stdio::null());
        let (mut push, board, began, mut last) =
            (push.spawn().unwrap(), &mut publisher.board, Instant::now(), None);
        loop {
            let (_, step, finished) = journal(board);
            if finished == Some(new) {
                break;
            }
            assert!(began.elapsed() < TIMEOUT, "{:?}", journal(board));
            let step = step.filter(|step| kills[&**step] < wanted && Some(step) != last.as_ref());
            if let Some(step) = step {
                std::thread::sleep(Duration::from_micros(new * 97 % 800));
                board.crash();
                until("the agent has ended with its launcher", || {
                    Home::at(&board.home).lock().is_ok()
                });
                // A kill counts for the step that the journal shows after the kill.
                last = journal(board).1.inspect(|step| *kills.get_mut(&**step).unwrap() += 1);
                assert!([old, new].contains(&package.version(board)), "{step}");
                let mut up = board.up_command("founder");
                board.daemon =
                    Some(up.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap());
            }
            std::thread::sleep(Duration::from_micros(300));
        }
        push.wait().unwrap();
        let expected = if is_bad { old } else { new };
        assert_eq!([journal(board).0, package.version(board)], [expected; 2]);
        until("the board answers", || board.status().is_some());
        if package == Package::Program {
            let agent = children(board.daemon.as_ref().unwrap().id())[0];
            assert_eq!(last_bytes(format!("/proc/{agent}/exe").as_ref()), expected);
        }
        if kills.values().all(|count| *count >= wanted) {
            return println!("{} releases, kills: {kills:?}", new - 1);
        }
    }
}

impl Package {
    fn add(self, publisher: &Publisher, version: u64, options: &[&str]) {
        if self == Self::Folder {
            return publisher.add(&version.to_string(), options);
        }
        let next = publisher.dir.path().join("next");
        fs::copy(&publisher.board.program, &next).unwrap();
        File::options().append(true).open(next).unwrap().write_all(&version.to_le_bytes()).unwrap();
        publisher.update(&[&["add", "next", "--program", "--soak", "0s"], options].concat()).json();
    }

    /// The version to which the package's symbolic link points.
    fn version(self, board: &Board) -> u64 {
        match self {
            Self::Folder => version(board).parse().unwrap(),
            Self::Program => last_bytes(&board.home.join("program/hedgerow")),
        }
    }

    /// Reads the update journal. Returns the committed version, the current step if it may get a kill, and the newest
    /// finished version if no installation is in progress.
    fn journal(self, board: &Board, trial_start: u64) -> (u64, Option<String>, Option<u64>) {
        let bytes = fs::read(board.home.join("updates/journal.json")).unwrap();
        let all: Value = serde_json::from_slice(&bytes).unwrap();
        let app = &all[if self == Self::Folder { "app" } else { "hedgerow" }];
        let attempt = &app["attempt"];
        let newest =
            [&app["committed"]["release"], &app["aside"][0]].map(|it| it["version"].as_u64());
        let start = if attempt["step"] == "trial" { trial_start } else { 1 };
        let step =
            attempt["step"].as_str().filter(|_| attempt["starts"] == start).map(str::to_owned);
        (
            newest[0].expect("a committed version"),
            step,
            newest[0].max(newest[1]).filter(|_| attempt.is_null()),
        )
    }
}

fn last_bytes(program: &Path) -> u64 {
    let (file, mut bytes) = (File::open(program).unwrap(), [0; 8]);
    file.read_exact_at(&mut bytes, file.metadata().unwrap().len() - 8).unwrap();
    u64::from_le_bytes(bytes)
}
