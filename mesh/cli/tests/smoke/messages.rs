//! Mistakes that are easy to make with files from another computer: the message names the cause.

use std::fs;
use std::process::Command;

use hedgerow_testkit::{Board, finish, temp_dir, until};

use crate::harness::program::{HEDGEROW, write_script};

/// Runs a service with this script as its program, and returns the reason for the failure that `ps` shows.
fn why(board: &Board, name: &str, script: &str) -> String {
    let program = board.home.join(name);
    write_script(&program, script);
    let file = board.home.join(format!("{name}.toml"));
    fs::write(&file, format!("name = {name:?}\ncommand = [{program:?}]\n")).unwrap();
    let ran = board.try_json(&["run", file.to_str().unwrap()]);
    let mut why = String::new();
    until("there is a reason", || {
        let all = board.ps();
        let it = all.as_array().unwrap().iter().find(|it| it["instance"] == name);
        why = it.unwrap_or_else(|| panic!("{ran:?}"))["why"].as_str().unwrap().to_owned();
        why.contains("starts it again")
    });
    // A small board has capacity for one service.
    board.json(&["rm", name]);
    why
}

#[test]
#[ignore = "exhaustive"]
fn a_folder_with_spaces_works_and_the_printed_commands_can_be_typed() {
    let dir = temp_dir();
    let mut board = Board::at(HEDGEROW, dir.path().join("My Disk (1)").join("it's  here"));
    let output = board.text(&["init", "home"]).out;
    let printed = output.lines().find(|line| line.trim_end().ends_with(" up")).unwrap().trim();
    // A shell must parse the printed command into the original arguments.
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("hedgerow() {{ printf '%s\\n' \"$@\"; }}; {printed}")]);
    let args = finish(shell, "").out;
    assert_eq!(args, format!("--home\n{}\nup\n", board.home.display()));
    let message = board.text(&["status"]).err;
    assert!(message.contains(printed), "{message}");
    for (args, tip) in [
        (&["up", "-d"][..], "`hedgerow run`"),
        (&["compose", "kill"], "compose stop`"),
        (&["compose", "start", "--import", "db=x"], "compose up -d`"),
        (&["inspect", "shop"], "`hedgerow why"),
        (&["image", "prune"], "prune`"),
        (&["volume", "rm", "data"], "`hedgerow volume ls`"),
        (&["rollback", "shop", "--yes"], "no question"),
        (&["config"], "`hedgerow show`"),
        (&["restore", "/mnt/usb", "shop"], "--from DIR"),
        (&["restore", "usb", "shop"], "--from DIR"),
    ] {
        let outcome = board.text(args);
        assert!(outcome.code == Some(2) && outcome.err.contains(tip), "{outcome:?}");
    }
    board.up("founder");

    let windows = why(&board, "windows", "#!/bin/sh\r\nsleep 1000\r\n");
    assert!(windows.contains("Windows") && windows.contains("sed -i"), "{windows}");
    let python = why(&board, "python", "#!/usr/bin/env python9\n");
    assert!(python.contains("interpreter `python9`"), "{python}");
    let daemon = why(&board, "daemon", "#!/bin/sh\nsleep 1000 &\n");
    assert!(daemon.contains("must stay in the foreground"), "{daemon}");

    let file = board.home.join("latin.toml");
    fs::write(&file, b"name = \"a\"\nabout = \"K\xfcche\"\ncommand = [\"true\"]\n").unwrap();
    let message = board.try_json(&["run", file.to_str().unwrap()]).failure(6, "encoding");
    assert!(message.contains("latin.toml:2: ") && message.contains("iconv"), "{message}");
}
