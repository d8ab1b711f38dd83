//! The data folders of release 0.3.0 after a power cut, with secrets, a btrfs image, a container and a signed release.

use std::fs;

use hedgerow_testkit::{Board, Lan, finish, until};
use serde_json::Value;

use super::Release;
use super::large::{Services, read, start, unpack};
use crate::harness::loopback::own_network;

/// Each start of `counter` and of `snap` adds this secret to the file `pins`.
const PIN: &str = "4711\n";
/// Each start of `web` adds this line to its page.
const START: &str = "start hawthorn\n";

#[test]
fn the_folders_of_0_3_open_whole() {
    // The boards know each other by fixed ports.
    let Some(network) = own_network() else { return };
    let Some(dir) = unpack("format-3.tar.zst") else { return };
    if let Err(why) = hedgerow_replication::btrfs::support(dir.path()) {
        return hedgerow_testkit::skip(&format!("the archive has a state in a btrfs image: {why}"));
    }
    let boards = (1..=3).map(|number| start(&dir, number, 28_650, &["--preset", "sd"])).collect();
    let release = Release { boards, dir };
    let _services = Services(&network);

    release.wait_for_all_boards();
    let is_lamp = |it: &Value| it["instance"] == "lamp" && it["state"] == "running";
    until("`lamp` runs everywhere", || {
        release.boards.iter().all(|board| board.ps().as_array().unwrap().iter().any(is_lamp))
    });
    keeps_counting(&release, "counter", 22);
    let active = keeps_counting(&release, "snap", 20);
    assert!(active.json(&["why", "snap"]).to_string().contains("in an ordinary folder"));
    let has_image = |board: &Board| board.home.join("services/snap/.hedgerow-image").exists();
    until("no board has an image", || !release.boards.iter().any(has_image));
    returns_to_its_checkpoint(&release);
    serves_its_volume(&release, &network);
    takes_the_next_release(&release);
}

/// Checks that the service continues from its state, with its secret. Returns its board.
fn keeps_counting<'a>(release: &'a Release, service: &str, from: u64) -> &'a Board {
    let (_, active) = release.settled(service, "running", 0);
    until("it has started again, with its secret", || {
        read(active, service, "pins") == PIN.repeat(2)
    });
    let count = || read(active, service, "n").trim().parse::<u64>().unwrap();
    let first = count();
    assert!(first >= from, "{service} is at {first}");
    until("it keeps counting", || count() > first);
    active
}

fn returns_to_its_checkpoint(release: &Release) {
    let (epoch, active) = release.settled("counter", "running", 0);
    let states = active.states("counter");
    let checkpoint = states["states"].as_array().unwrap().iter().find(|it| it["pinned"] == true);
    let checkpoint = checkpoint.unwrap()["state"].as_str().unwrap();
    release.boards[0].json(&["restore", "counter", "--at", checkpoint]);
    let (_, active) = release.settled("counter", "running", epoch + 1);
    // This is the third start, but the checkpoint is older than the second one.
    until("it starts from the checkpoint", || read(active, "counter", "pins") == PIN.repeat(2));
}

fn serves_its_volume(release: &Release, network: &Lan) {
    let page = || network.output(0, "curl -sf -m 12 http://127.0.0.1:28680/starts").stdout;
    let (epoch, _) = release.settled("web", "running", 0);
    until("the container serves its volume", || page() == START.repeat(2).as_bytes());
    release.boards[0].json(&["failover", "web"]);
    release.settled("web", "running", epoch + 1);
    until("the standby has image and volume", || page() == START.repeat(3).as_bytes());
}

/// The boards have the release `site`, and trust the repository in `files`.
fn takes_the_next_release(release: &Release) {
    let files = release.dir.path().join("files");
    let all_have = |version: u64| {
        let text = fs::read(files.join("site/index.txt")).unwrap();
        for board in &release.boards {
            until("the release is committed", || {
                let site = &board.updates()["releases"][0];
                site["release"]["version"] == version && site["state"] == "done"
            });
            assert_eq!(fs::read(board.home.join("files/site/index.txt")).unwrap(), text);
        }
    };
    all_have(1);
    fs::write(files.join("site/index.txt"), "next\n").unwrap();
    for args in [&["add", "site", "--to", "site", "--soak", "0s"][..], &["push", "--wait"]] {
        let mut update = release.boards[0].command(&["-o", "json", "update"]);
        update.args(args).current_dir(&files);
        finish(update, "").json();
    }
    all_have(2);
}
