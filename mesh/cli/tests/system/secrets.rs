//! Secrets reach the service on each of its boards, and are written and shown nowhere.

use std::fs;
use std::process::Command;

use hedgerow_testkit::{Board, temp_dir, until};

use crate::harness::program::HEDGEROW;
use crate::health::service;
use crate::revisions::joined_as;

const PASSWORD: &str = "tulip-and-aster";
/// A service that writes its password in upper case, so that a search for the password finds only leaks.
const VAULT: &str = r#"
name = "vault"
command = ["sh", "-c", "printf %s \"$PASSWORD\" | tr a-z A-Z > got; exec sleep 1000"]
secrets = { PASSWORD = { file = "password.txt" } }
"#;

fn has_password(board: &Board) -> bool {
    fs::read_to_string(board.home.join("services/vault/got"))
        .is_ok_and(|got| got == PASSWORD.to_uppercase())
}

#[test]
fn a_board_that_joins_later_gets_the_secret_without_the_ordering_board() {
    let (mut founder, dir) = (Board::founder(HEDGEROW), temp_dir());
    let mut laptop = joined_as(&founder, "laptop", "operator");
    until("a master is elected", || laptop.status().unwrap()["master"].is_object());
    laptop.json(&["drain", "laptop"]);
    let file = dir.path().join("vault.toml");
    fs::write(&file, VAULT).unwrap();
    let run = ["run", file.to_str().unwrap()];
    assert!(laptop.try_json(&run).err.contains("the secret PASSWORD"));
    // As an editor on Windows saves it.
    fs::write(dir.path().join("password.txt"), format!("\u{feff}{PASSWORD}\r\n")).unwrap();
    laptop.json(&run);
    until("the service has its password", || has_password(&founder));
    laptop.json(&run);
    assert_eq!(service(&founder)["starts"], 1, "the same file changes nothing");

    laptop.json(&["leave"]);
    laptop.wait_exit();
    founder.crash();
    founder.up("founder");
    let late = joined_as(&founder, "late", "member");
    until("it has moved", || founder.try_json(&["failover", "vault"]).code == Some(0));
    until("the service has its password there", || has_password(&late));

    for board in [&founder, &late] {
        let found =
            Command::new("grep").args(["-rlF", PASSWORD]).arg(&board.home).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&found.stdout), "");
        let commands = [&["status"][..], &["why", "vault"], &["events"], &["logs", "vault"]];
        let shown = commands.map(|args| board.try_json(args).out).concat() + &board.log();
        assert!(!shown.contains(PASSWORD), "{shown}");
    }
}

#[test]
fn a_certificate_chain_and_forty_variables_reach_a_process_and_stay_hidden() {
    let (board, dir) = (Board::founder(HEDGEROW), temp_dir());
    let (file, secret) = (dir.path().join("vault.toml"), dir.path().join("password.txt"));
    let env = String::from_iter((1..=40).map(|number| format!("env.V{number:02} = '{number}'\n")));
    fs::write(&file, VAULT.replace("$PASSWORD", "$PASSWORD$V40") + &env).unwrap();
    let run = ["run", file.to_str().unwrap()];

    let chain = |lines| format!("{PASSWORD}\n").repeat(lines) + "end";
    fs::write(&secret, chain(1000)).unwrap();
    assert!(board.try_json(&run).err.contains("read the largest one from a file"));
    fs::write(&secret, chain(800)).unwrap();
    board.json(&run);
    let got = || fs::read_to_string(board.home.join("services/vault/got")).unwrap_or_default();
    until("the service has all of it", || got() == chain(800).to_uppercase() + "40");
    board.json(&run);
    assert_eq!(service(&board)["starts"], 1, "the same file changes nothing");

    fs::write(&secret, chain(700)).unwrap();
    let shown = [&["show", "vault"][..], &["diff", run[1]], &["run", "--dry-run", run[1]]];
    for outcome in shown.map(|args| board.text(args)) {
        let text = outcome.out + &outcome.err;
        assert!(text.contains("vault") || text.contains("PASSWORD"), "{text}");
        assert!(!text.contains(PASSWORD) && !text.contains("extensions"), "{text}");
    }
    let journal = fs::read(board.home.join("journal")).unwrap();
    assert!(!String::from_utf8_lossy(&journal).contains(PASSWORD));
}
