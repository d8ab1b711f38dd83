//! The help, and what commands print about long names and strange files.

use std::fs;
use std::process::Command;

use hedgerow_testkit::{Board, Outcome, temp_dir, until};

use crate::harness::program::HEDGEROW;

/// The exit code of the program, and all that it prints.
fn printed(words: &[&str], home: Option<&str>) -> (Option<i32>, String) {
    let mut command = Command::new(HEDGEROW);
    command.args(words).env_clear().envs(home.map(|home| ("HEDGEROW_HOME", home)));
    let output = command.output().unwrap();
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[test]
fn the_short_help_fits_one_screen_and_leads_to_all_commands() {
    let (code, short) = printed(&["-h"], None);
    assert_eq!(code, Some(0));
    assert!(short.lines().count() < 24 && short.lines().all(|line| line.len() <= 80), "{short}");
    assert!(short.contains("`hedgerow --help`") && !short.contains("rebalance"), "{short}");
    for home in [None, Some("/nowhere")] {
        assert_eq!(printed(&[], home), (Some(2), short.clone()));
    }

    let (_, all) = printed(&["--help"], None);
    assert!(all.contains("\n  rebalance ") && all.contains("--home"), "{all}");
    assert_eq!(printed(&["help"], None).1, all);
    for line in short.lines().filter(|line| line.starts_with("  ")) {
        let name = line.split_whitespace().next().unwrap();
        assert!(all.contains(&format!("\n  {name} ")), "`{name}` is no command");
    }

    assert!(printed(&["ps", "-h"], None).1.contains("--home"));
    assert!(!printed(&["ticket"], Some("/nowhere")).1.contains("Common commands"));
}

#[test]
fn long_names_are_not_cut_and_bad_files_get_clear_errors() {
    let (name, service) = ("b".repeat(63), "s".repeat(63));
    let mut board = Board::initialized(HEDGEROW);
    board.up(&name);
    let dir = temp_dir();
    let run = |file: &str, text: &str| {
        let path = dir.path().join(file);
        fs::write(&path, text).unwrap();
        board.text(&["run", path.to_str().unwrap()])
    };

    let idle = "command = ['sleep', '600']\nenv = { A = 'b' }";
    let outcome = run("one.toml", &format!("name = '{service}'\n{idle}"));
    assert!(outcome.code == Some(0) && !outcome.err.contains("unencrypted"), "{outcome:?}");
    for command in ["ps", "status", "nodes"] {
        let text = board.text(&[command]).out;
        assert!(text.contains(&name) && !text.contains('…'), "{text}");
        assert!(command == "nodes" || text.contains(&service), "{text}");
    }

    let outcome = run("all.toml", &format!("name = 'all'\neverywhere = true\n{idle}")).success();
    let message = outcome.err.replace("\n  ", " ");
    assert!(message.contains("`env` and the command go unencrypted"), "{outcome:?}");
    assert!(outcome.err.lines().all(|line| line.chars().count() <= 80), "{outcome:?}");

    for (file, text, message) in [
        ("a.yaml", r#"services: {a: {image: ./none.tar, "\e[2J\x9b": 1}}"#, "`[2J` is unknown"),
        ("a.toml", r#""\u001b[2J\u009b" = 1"#, "[2J"),
        ("b.toml", &"# a comment\n".repeat(100_000), "it has more than 256 KiB"),
    ] {
        let Outcome { code, err, .. } = run(file, text);
        let words = err.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(code != Some(0) && words.contains(message), "{err:?}");
        assert!(!err.contains(['\u{1b}', '\u{9b}']), "{err:?}");
    }

    board.json(&["rm", &service]);
    board.json(&["rm", "all"]);
    until("nothing runs", || board.ps()[0].is_null());
}
