//! Data folders of earlier releases open, and everything in them works. `tests/releases/README.md` describes their
//! content.

mod format_1;
mod format_3;
mod formats_4_and_5;
mod large;

use std::fs;
use std::path::Path;
use std::process::Command;

use hedgerow_testkit::{Board, TempDir, temp_dir, until};
use serde_json::Value;

use crate::harness::program::HEDGEROW;

/// Both services write `NUMBERS` at their first start, and append a line to `STARTS` at each start.
const NUMBERS: &str = "state/sub/numbers";
const STARTS: &str = "state/starts";

/// The unpacked folders of one release.
struct Release {
    boards: Vec<Board>,
    // Removed after the boards have ended: fields are dropped in their order.
    dir: TempDir,
}

/// Declares the tests of a committed archive.
macro_rules! archive_tests {
    ($module:ident, $archive:literal) => {
        mod $module {
            #[test]
            fn the_mesh_keeps_everything() {
                super::the_mesh_keeps_everything($archive);
            }

            #[test]
            fn a_standby_takes_over_from_its_stored_copy() {
                super::a_standby_takes_over_from_its_stored_copy($archive);
            }
        }
    };
}

archive_tests!(small_format_1, "format-1.tar.gz");
archive_tests!(small_format_3, "format-3.tar.gz");
archive_tests!(small_format_4, "format-4.tar.gz");
archive_tests!(small_format_5, "format-5.tar.gz");

impl Release {
    /// Starts these boards. Each board listens on a new port, so the boards need a new ticket to find the first board.
    fn start(archive: &str, names: &[&str]) -> Self {
        let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/releases").join(archive);
        let dir = temp_dir();
        let mut tar = Command::new("tar");
        tar.args(["--no-same-owner", "-xzf"]).arg(archive).arg("-C").arg(dir.path());
        assert!(tar.status().unwrap().success());
        let mut boards: Vec<Board> = Vec::new();
        for name in names {
            let mut board = Board::at(HEDGEROW, dir.path().join(name));
            if let Some(first) = boards.first() {
                board.join(&first.ticket());
            }
            board.up_with(name, &["--preset", "sd"]);
            boards.push(board);
        }
        Self { boards, dir }
    }

    fn wait_for_all_boards(&self) {
        until("each board sees three voters", || {
            self.boards.iter().all(|board| {
                let status = board.status().unwrap();
                status["up"] == 3 && status["master"]["voters_up"] == 3 && status["view"] == "whole"
            })
        });
    }

    /// The row of an instance in `ps`.
    fn instance(&self, service: &str) -> Value {
        self.boards[0].instance(service)
    }

    /// Waits until the service is in this state and has a ready standby. Returns its epoch and its active board.
    fn settled(&self, service: &str, state: &str, epoch_min: u64) -> (u64, &Board) {
        let mut it = Value::Null;
        until("the service is in the expected state, and protected", || {
            it = self.instance(service);
            it["state"] == state && it["ready"] == true && it["epoch"].as_u64() >= Some(epoch_min)
        });
        let active = it["active"].as_str().unwrap();
        let board = self.boards.iter().find(|board| board.home.ends_with(active)).unwrap();
        (it["epoch"].as_u64().unwrap(), board)
    }
}

/// Waits until the service's files on this board record `times` starts, and checks that the data is intact.
fn until_started(board: &Board, service: &str, times: usize) {
    let folder = board.home.join("services").join(service);
    let read = |file| fs::read_to_string(folder.join(file)).unwrap_or_default();
    until("it has started from its state", || read(STARTS) == "started\n".repeat(times));
    let numbers: String = (1..=1000).map(|number| format!("{number}\n")).collect();
    assert_eq!(read(NUMBERS), numbers);
}

fn the_mesh_keeps_everything(archive: &str) {
    let release = Release::start(archive, &["p1", "p2", "p3"]);
    let founder = &release.boards[0];
    release.wait_for_all_boards();
    assert_eq!(founder.status().unwrap()["mesh_name"], "farm");
    Board::new(HEDGEROW).join(&fs::read_to_string(release.dir.path().join("ticket")).unwrap());
    let listed = founder.json(&["ticket", "ls"]);
    assert!(listed.as_array().unwrap().iter().all(|it| it["state"] == "valid"), "{listed}");

    let (_, active) = release.settled("lamp", "running", 0);
    assert!(active.home.ends_with("p2"), "the service stays on its board");
    let (_, active) = release.settled("notes", "stopped", 0);
    until_started(active, "notes", 2);
    let findings = active.json(&["why", "notes"])["findings"].to_string();
    let (states, _) = findings.split_once(" (kept)").unwrap();
    let checkpoint = states.rsplit(' ').next().unwrap();

    founder.json(&["run", release.dir.path().join("notes.toml").to_str().unwrap()]);
    let (epoch, active) = release.settled("notes", "running", 0);
    until_started(active, "notes", 3);
    founder.json(&["restore", "notes", "--at", checkpoint]);
    let (epoch, active) = release.settled("notes", "running", epoch + 1);
    until_started(active, "notes", 2);
    founder.json(&["failover", "notes"]);
    let (_, active) = release.settled("notes", "running", epoch + 1);
    until_started(active, "notes", 3);
}

fn a_standby_takes_over_from_its_stored_copy(archive: &str) {
    // `lamp` ran on p2, and that board does not come back.
    let release = Release::start(archive, &["p1", "p3"]);
    let left = release.dir.path().join("p2/services/lamp").join(STARTS);
    let starts = fs::read_to_string(left).unwrap().lines().count();
    until("another board runs it", || {
        let it = release.instance("lamp");
        it["state"] == "running" && it["active"] != "p2"
    });
    let (_, active) = release.settled("lamp", "running", 0);
    until_started(active, "lamp", starts + 1);
}
