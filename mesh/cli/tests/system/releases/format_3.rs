//! The data folders of release 0.3.0 after a power cut, with secrets, snapshots, a container and a signed release.
//!
//! The archive is too large for the repository. `tests/releases/README.md` says where this test finds it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use hedgerow_testkit::{Board, Lan, TempDir, finish, skip, temp_dir, until};
use serde_json::Value;

use super::Release;
use crate::harness::program::HEDGEROW;
use crate::images::own_network;

/// Each start of `counter` and of `snap` adds this secret to the file `pins`.
const PIN: &str = "4711\n";
/// Each start of `web` adds this line to its page.
const START: &str = "start hawthorn\n";

#[test]
fn the_folders_of_0_3_open_whole() {
    let Some(archive) = archive() else { return };
    // The boards know each other by fixed ports.
    let Some(network) = own_network() else { return };
    let dir = temp_dir();
    let mut tar = Command::new("tar");
    tar.args(["--zstd", "--xattrs", "--xattrs-include=*", "--numeric-owner", "-xf"]);
    let unpacked = tar.arg(archive).arg("-C").arg(dir.path()).output().unwrap();
    if String::from_utf8_lossy(&unpacked.stderr).contains("zstd: Cannot exec") {
        return skip("zstd is not installed");
    }
    assert!(unpacked.status.success(), "{unpacked:?}");
    let boards = (1..=3).map(|number| start(&dir, number)).collect();
    let release = Release { boards, dir };
    let _services = Services(&network);

    until("all are there", || {
        release.boards.iter().all(|board| {
            let status = board.status().unwrap();
            status["up"] == 3 && status["master"]["voters_up"] == 3 && status["view"] == "whole"
        })
    });
    let is_lamp = |it: &Value| it["instance"] == "lamp" && it["state"] == "running";
    until("`lamp` runs everywhere", || {
        release.boards.iter().all(|board| board.ps().as_array().unwrap().iter().any(is_lamp))
    });
    counts_on(&release, "counter", 22);
    let active = counts_on(&release, "snap", 20);
    assert!(active.json(&["why", "snap"]).to_string().contains("as snapshots"));
    returns_to_its_checkpoint(&release);
    serves_its_volume(&release, &network);
    takes_the_next_release(&release);
}

/// Kills the services, which outlive their boards, before their folders are removed.
struct Services<'a>(&'a Lan);

impl Drop for Services<'_> {
    fn drop(&mut self) {
        self.0.kill_all(0);
    }
}

/// None if the archive is missing or cannot be used, with a message.
fn archive() -> Option<PathBuf> {
    let Some(folder) = std::env::var_os("HEDGEROW_ARCHIVES") else {
        skip("HEDGEROW_ARCHIVES names no folder with format-3.tar.zst");
        return None;
    };
    let archive = Path::new(&folder).join("format-3.tar.zst");
    assert!(archive.exists(), "{} is missing", archive.display());
    if !cfg!(target_arch = "x86_64") {
        skip("the container in the archive needs x86-64");
        return None;
    }
    if let Err(why) = hedgerow_replication::btrfs::support(&std::env::temp_dir()) {
        skip(&format!("the archive has a state in a btrfs image: {why}"));
        return None;
    }
    Some(archive)
}

fn start(dir: &TempDir, number: u16) -> Board {
    let name = format!("b{number}");
    let mut board = Board::at(HEDGEROW, dir.path().join(&name));
    let listen = format!("/ip4/127.0.0.1/udp/{}/quic-v1", 28_650 + number);
    let daemon = board.command(&["up", "--name", &name, "--no-mdns", "--preset", "sd"]);
    // A btrfs image stays mounted until the mount namespace ends.
    let mut up = Command::new("unshare");
    up.arg("--mount").arg(daemon.get_program()).args(daemon.get_args()).args(["--listen", &listen]);
    board.up_as(up);
    board
}

/// A file of a service's state. The folder of snapshots is mounted only for the daemon and its services.
fn read(board: &Board, service: &str, file: &str) -> String {
    let daemon = board.daemon.as_ref().unwrap().id();
    let path =
        format!("/proc/{daemon}/root{}/services/{service}/state/{file}", board.home.display());
    fs::read_to_string(path).unwrap_or_default()
}

/// Checks that the service continues from its state, with its secret. Returns its board.
fn counts_on<'a>(release: &'a Release, service: &str, from: u64) -> &'a Board {
    let (_, active) = release.settled(service, "running", 0);
    until("it has started again, with its secret", || {
        read(active, service, "pins") == PIN.repeat(2)
    });
    let count = || read(active, service, "n").trim().parse::<u64>().unwrap();
    let first = count();
    assert!(first >= from, "{service} is at {first}");
    until("it counts on", || count() > first);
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
    for words in [&["add", "site", "--to", "site", "--soak", "0s"][..], &["push", "--wait"]] {
        let mut update = release.boards[0].command(&["-o", "json", "update"]);
        update.args(words).current_dir(&files);
        finish(update, "").json();
    }
    all_have(2);
}
