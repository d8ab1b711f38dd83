//! Containers move between a board of release 0.3.0 and a board of the current build.

use std::fs;
use std::process::Command;

use hedgerow_testkit::{Board, Lan, finish, has_programs, temp_dir, until};

use crate::harness::program::HEDGEROW;
use crate::update::{RELEASE_0_3, released};

/// A container that generates a random word at its start, and keeps the word only in memory.
const COMPOSE: &str = r#"
name: word
services:
  word:
    image: ./image
    command: sh -c "word=$$(cat /proc/sys/kernel/random/uuid); while sleep 0.2; do echo word $$word; done"
    init: true
    tty: true
    read_only: true
    domainname: example.org
    tmpfs: ["/run:mode=700"]
"#;

#[test]
fn memory_moves_between_the_releases_whichever_has_started_the_container() {
    let (Some(old), Some(lan)) = (released(RELEASE_0_3), Lan::new(2)) else { return };
    if !has_programs(&["criu", "runc", "nft", "umoci", "busybox"]) {
        return;
    }
    let dir = temp_dir();
    let mut image =
        Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/containers/image.sh"));
    image.arg(dir.path()).arg("");
    assert_eq!(finish(image, "").code, Some(0));
    let file = dir.path().join("compose.yaml");
    fs::write(&file, COMPOSE).unwrap();

    let mount = r#"umount -l /sys/fs/cgroup && mount -t cgroup2 none /sys/fs/cgroup && exec "$@""#;
    let wrapper = ["unshare", "--mount", "sh", "-c", mount, "sh"];
    let options = ["--preset", "sd", "--listen", "/ip4/0.0.0.0/tcp/0"];
    let mut boards = [Board::new(HEDGEROW), Board::new(HEDGEROW)];
    boards[1].program = old;
    boards[0].json(&["init", "home"]);
    lan.up_through(&mut boards[0], 0, "pi-0", &wrapper, &options);
    boards[1].join(&boards[0].ticket());
    lan.up_through(&mut boards[1], 1, "pi-1", &wrapper, &options);

    // Returns the next word that the container logs on the active board.
    let word = || {
        until("it is protected", || {
            let it = &boards[0].ps()[0];
            it["ready"] == true && it["state"] == "running" && it["fill"].is_null()
        });
        let name = boards[0].ps()[0]["active"].as_str().unwrap().to_owned();
        let active = &boards[usize::from(name == "pi-1")];
        let last = || {
            let logs = active.text(&["logs", "word"]).out;
            let words: Vec<_> = logs.lines().filter_map(|it| it.split_once(" out word ")).collect();
            (words.len(), words.last().map(|it| it.1.to_owned()))
        };
        let before = last();
        until("it says its word", || last().0 > before.0);
        last().1.unwrap()
    };
    let mut starters = Vec::new();
    for _ in 0..2 {
        boards[0].json(&["run", file.to_str().unwrap(), "--keep", "memory"]);
        let first = word();
        starters.push(boards[0].ps()[0]["active"].clone());
        boards[0].json(&["failover", "word"]);
        assert_eq!(word(), first, "{}", boards[0].ps());
        boards[0].json(&["stop", "word"]);
    }
    assert_ne!(starters[0], starters[1]);
}
