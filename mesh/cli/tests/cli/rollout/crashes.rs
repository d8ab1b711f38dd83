//! `kill -9` at every step of an installation. `KILLS=20` repeats each step twenty times.

use std::collections::BTreeMap;
use std::fs;
use std::process::Stdio;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::Value;

use super::{Publisher, version};
use crate::board::{Board, PATIENCE};

const STEPS: [&str; 6] = ["stage", "preflight", "switch", "trial", "commit", "rollback"];

/// The committed version, the step that was begun for the first time, and the last version if no step is open.
fn journal(board: &Board) -> (u64, Option<String>, Option<u64>) {
    let all: Value =
        serde_json::from_slice(&fs::read(board.home.join("updates/journal.json")).unwrap())
            .unwrap();
    let (app, attempt) = (&all["app"], &all["app"]["attempt"]);
    let newest = [&app["committed"]["release"], &app["aside"][0]].map(|it| it["version"].as_u64());
    let step = attempt["step"].as_str().filter(|_| attempt["starts"] == 1).map(str::to_owned);
    (
        newest[0].expect("a committed version"),
        step,
        newest[0].max(newest[1]).filter(|_| attempt.is_null()),
    )
}

#[test]
fn a_board_that_is_killed_at_any_step_ends_with_a_committed_version() {
    let wanted: u32 = std::env::var("KILLS").map_or(2, |kills| kills.parse().unwrap());
    let (mut publisher, mut kills) =
        (Publisher::new(), BTreeMap::from(STEPS.map(|step| (step, 0))));
    publisher.add("1", &[]);
    publisher.installs();
    for new in 2.. {
        assert!(new < 100 * u64::from(wanted), "{kills:?}");
        let (old, is_bad) = (journal(&publisher.board).0, new % 2 == 1);
        publisher.add(
            &new.to_string(),
            &["--preflight", "true", "--activate", if is_bad { "false" } else { "true" }],
        );
        // The board may die before it answers.
        let mut push = publisher.board.command(&["update", "push"]);
        push.current_dir(&publisher.place.0).stdout(Stdio::null()).stderr(Stdio::null());
        let (mut push, board, began, mut last) =
            (push.spawn().unwrap(), &mut publisher.board, Instant::now(), None);
        while journal(board).2 != Some(new) {
            assert!(began.elapsed() < PATIENCE, "{:?}", journal(board));
            let step = journal(board)
                .1
                .filter(|step| kills[&**step] < wanted && Some(step) != last.as_ref());
            if let Some(step) = step {
                std::thread::sleep(Duration::from_micros(new * 97 % 800));
                board.signal(Signal::KILL);
                board.ends();
                // Only a kill that the journal shows within a step counts for that step.
                last = journal(board).1.inspect(|step| *kills.get_mut(&**step).unwrap() += 1);
                assert!([old, new].contains(&version(board).parse().unwrap()), "{step}");
                let mut up = board.up_command("founder");
                board.daemon =
                    Some(up.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap());
            }
            std::thread::sleep(Duration::from_micros(100));
        }
        push.wait().unwrap();
        let expected = if is_bad { old } else { new };
        assert_eq!((journal(board).0, version(board)), (expected, expected.to_string()));
        crate::board::until("the board answers", || board.status().is_some());
        if kills.values().all(|count| *count >= wanted) {
            return println!("{} releases, kills: {kills:?}", new - 1);
        }
    }
}
