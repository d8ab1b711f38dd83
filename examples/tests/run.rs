//! The examples do what their first comments say.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::process::Command;
use std::sync::{Mutex, PoisonError};

fn output(program: &str) -> Vec<String> {
    // The boards of the examples have preset `lan`, which allows no long stall. So one example runs at a time.
    static EXCLUSIVE: Mutex<()> = Mutex::new(());
    let _guard = EXCLUSIVE.lock().unwrap_or_else(PoisonError::into_inner);
    let output = Command::new(program).output().unwrap();
    let (out, err) = (output.stdout, String::from_utf8_lossy(&output.stderr).into_owned());
    assert!(output.status.success(), "{}\n{err}\n{}", output.status, String::from_utf8_lossy(&out));
    String::from_utf8(out).unwrap().lines().map(str::to_owned).collect()
}

#[test]
fn hello_sees_three_boards_and_receives_a_message() {
    assert_eq!(
        output(env!("CARGO_BIN_EXE_hello")),
        ["board-0 sees board-0 Up, board-1 Up, board-2 Up", "board-0 hears from board-2: 21.5 °C",]
    );
}

#[test]
fn failover_continues_from_the_last_commit() {
    let lines = output(env!("CARGO_BIN_EXE_failover"));
    let [first, held, crashed, second, more] = lines.as_slice() else { panic!("{lines:#?}") };
    let (first, from) = first.split_once(" counts from ").unwrap();
    assert_eq!((from, held.as_str()), ("0", "5 is held by a second board"));
    assert_eq!(*crashed, format!("{first} has crashed"));
    let (second, from) = second.split_once(" counts from ").unwrap();
    assert_ne!(first, second);
    assert!(from.parse::<u64>().unwrap() >= 5, "{lines:#?}");
    assert!(more.ends_with(" is held by a second board"), "{lines:#?}");
}

#[test]
fn policy_gives_each_board_a_shard() {
    assert_eq!(
        output(env!("CARGO_BIN_EXE_policy")),
        ["queue grows from 1 to 3 instances: 3 boards are up (policy `one-per-board`)"]
    );
}
