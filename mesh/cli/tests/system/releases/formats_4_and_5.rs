//! The data folders of releases 0.3.1 and 0.4.0 after a crash of all boards: a write log, revisions, replicas, a job,
//! data that is set aside, a token and a backup.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;

use hedgerow_testkit::{Board, Lan, temp_dir, until};
use serde_json::Value;

use super::Release;
use super::large::{Services, read, start, unpack};
use crate::harness::loopback::own_network;

/// Each start of `rows` adds this secret to the file `pins`.
const PIN: &str = "4711\n";
/// Each start of `web` adds the line of its revision to its page. The colour comes from a mounted file.
const REVISION_1: &str = "start blackthorn colour=green\n";
const REVISION_2: &str = "start hawthorn colour=green\n";

/// What differs between the archives.
struct Archive {
    file: &'static str,
    /// The boards, their APIs and `web` listen on the ports above this one.
    base_port: u16,
    /// The number of lines that `rows` had synced at the crash.
    synced_rows: usize,
    /// The text that was written over the start of the file `big`, after the backup.
    big_prefix: &'static str,
    /// A checkpoint of `rows` on `b3`, from before the files `big` and `note` were changed in place.
    checkpoint: Option<&'static str>,
}

#[test]
fn the_folders_of_0_3_1_open_whole() {
    opens_whole(&Archive {
        file: "format-4.tar.zst",
        base_port: 28_750,
        synced_rows: 76,
        big_prefix: "",
        checkpoint: None,
    });
}

#[test]
fn the_folders_of_0_4_open_whole() {
    opens_whole(&Archive {
        file: "format-5.tar.zst",
        base_port: 28_850,
        synced_rows: 65,
        big_prefix: "CHANGED\n",
        checkpoint: Some("3.28"),
    });
}

fn opens_whole(archive: &Archive) {
    // The boards know each other by fixed ports.
    let Some(network) = own_network() else { return };
    if let Err(why) = hedgerow_files::check() {
        return hedgerow_testkit::skip(&why);
    }
    let Some(dir) = unpack(archive.file) else { return };
    let mut release = Release { boards: Vec::new(), dir };
    let _services = Services(&network);
    let api = |number: u16| format!("127.0.0.1:{}", archive.base_port + 10 + number);
    let add_board = |release: &mut Release, number: u16| {
        let flags = ["--preset", "wan", "--api", &api(number)];
        release.boards.push(start(&release.dir, number, archive.base_port, &flags));
    };

    add_board(&mut release, 1);
    add_board(&mut release, 2);
    standby_replays_its_log(&release, archive);
    add_board(&mut release, 3);
    release.wait_for_all_boards();

    if let Some(checkpoint) = archive.checkpoint {
        checkpoint_has_the_earlier_files(&release, checkpoint);
    }
    container_keeps_volume_and_revisions(&release, &network, archive.base_port + 30);
    replicas_and_job_run(&release);
    data_is_still_set_aside(&release.boards[0]);
    let token = fs::read_to_string(release.dir.path().join("files/token")).unwrap();
    let header = format!("Authorization: Bearer {}", token.trim());
    network.shell(0, &format!("curl -sSf -m 50 -H '{header}' http://{}/v1/status", api(1)));
    backup_is_restored(&release);
}

/// The board `b3` ran the service `rows`, and is still off. At each start, the service appends its number of rows to
/// the file `found`.
fn standby_replays_its_log(release: &Release, archive: &Archive) {
    until("the standby has taken over", || {
        let rows = release.instance("rows");
        rows["state"] == "running" && rows["active"] != "b3"
    });
    let (_, active) = release.settled("rows", "running", 0);
    until("it has counted its rows", || read(active, "rows", "found").lines().count() > 1);
    assert_eq!(read(active, "rows", "found"), format!("0\n{}\n", archive.synced_rows));
    assert_eq!(read(active, "rows", "pins"), PIN.repeat(2));
    assert_is_big_file(&read(active, "rows", "big"), archive.big_prefix);
    until("it writes more rows, with the write log", || {
        read(active, "rows", "rows").lines().count() > archive.synced_rows + 1
            && release.instance("rows")["fsync"] == "protected"
    });
}

fn checkpoint_has_the_earlier_files(release: &Release, checkpoint: &str) {
    let (_, active) = release.settled("rows", "running", 0);
    assert_eq!(["note", "link"].map(|file| read(active, "rows", file)), ["later\n"; 2]);

    let folder = temp_dir();
    let path = |file: &str| folder.path().join(file);
    let tar = path("rows.tar");
    release.boards[0].json(&["export", "rows", tar.to_str().unwrap(), "--at", checkpoint]);
    let unpacked = Command::new("tar").arg("-xf").arg(tar).current_dir(folder.path()).status();
    assert!(unpacked.unwrap().success());

    let inode = |file: &str| fs::metadata(path(file)).unwrap().ino();
    assert_eq!(fs::read_to_string(path("note")).unwrap(), "first\n");
    assert_eq!(inode("note"), inode("link"));
    assert_is_big_file(&fs::read_to_string(path("big")).unwrap(), "");
}

fn container_keeps_volume_and_revisions(release: &Release, network: &Lan, port: u16) {
    let founder = &release.boards[0];
    let mut expected = [REVISION_1, REVISION_2].concat();
    let mut has_started = |line: &str| {
        expected.push_str(line);
        until(&format!("`web` serves {expected:?}"), || {
            network.output(0, &format!("curl -sf -m 12 http://127.0.0.1:{port}/starts")).stdout
                == expected.as_bytes()
        });
        release.settled("web", "running", 0).0
    };
    let epoch = has_started(REVISION_2);
    founder.json(&["failover", "web"]);
    release.settled("web", "running", epoch + 1);
    has_started(REVISION_2);
    assert_eq!(founder.json(&["history", "web"]).as_array().unwrap().len(), 2);
    founder.json(&["rollback", "web", "1"]);
    has_started(REVISION_1);
}

fn replicas_and_job_run(release: &Release) {
    until("both replicas run, and the job waits", || {
        ["pair", "pair.1", "nightly"].map(|it| release.instance(it)["state"].take())
            == ["running", "running", "idle"]
    });
    let before = release.instance("nightly")["job"].take();
    assert_eq!(before["schedule"], "0 3 * * *", "{before}");
    release.boards[0].json(&["start", "nightly"]);
    until("the job has run again", || {
        let last = &release.instance("nightly")["job"]["last"];
        *last != before["last"] && last["outcome"] == "succeeded"
    });
}

fn data_is_still_set_aside(board: &Board) {
    let listed = board.json(&["prune", "--dry-run", "gone"]);
    let has_note = |item: &Value| {
        let note = Path::new(item["path"].as_str().unwrap()).join("note");
        fs::read_to_string(note).is_ok_and(|it| it == "aside\n")
    };
    let items = listed["items"].as_array().unwrap();
    assert!(items.len() == 2 && items.iter().all(has_note), "{listed}");
}

fn backup_is_restored(release: &Release) {
    let path = |name: &str| release.dir.path().join(name).display().to_string();
    let (backup, passphrase) = (path("backup"), path("files/passphrase"));
    let run = |args: &[&str]| {
        release.boards[0].json(&[args, &["--passphrase-file", &passphrase]].concat())
    };
    run(&["backup", "check", &backup]);
    run(&["restore", "--from", &backup, "--to", &path("plain")]);
    let saved = |file: &str| fs::read_to_string(path(&format!("plain/services/{file}"))).unwrap();
    assert_eq!(saved("web/state/data/starts"), [REVISION_1, REVISION_2].concat());

    let found = format!("0\n{}\n", saved("rows/state/rows").lines().count());
    run(&["restore", "--from", &backup, "rows", "--yes"]);
    let (_, active) = release.settled("rows", "running", 0);
    until("`rows` has started from the backup", || read(active, "rows", "found") == found);
    assert_eq!(read(active, "rows", "pins"), PIN.repeat(2));
    assert_is_big_file(&read(active, "rows", "big"), "");
}

fn assert_is_big_file(content: &str, prefix: &str) {
    const BYTES: usize = 70_000_000;
    let original = "hedge\n".repeat(BYTES / 6 + 1);
    let rest = &original[prefix.len()..BYTES];
    assert!(content.strip_prefix(prefix) == Some(rest), "the large file differs");
}
