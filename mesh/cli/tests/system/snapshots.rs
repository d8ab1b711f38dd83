//! A service whose state folder is in a btrfs image.

use std::fs;
use std::process::Command;

use hedgerow_testkit::{Board, skip, temp_dir, until};

use crate::harness::program::HEDGEROW;

const SERVICE: &str = r#"
name = "upload"
command = ["sh", "-c", "fallocate -l 400M state/video; code=$?; rm state/video; echo $code > result; exec sleep 600"]
state = "state"
replicate = { engine = "snapshots" }
"#;

#[test]
fn a_service_can_use_the_free_space_of_its_disk_at_once() {
    let mut board = Board::new(HEDGEROW);
    let found = board.json(&["doctor"]);
    let found = found.as_array().unwrap().iter().find(|found| found["check"] == "snapshots");
    let text = found.unwrap()["text"].as_str().unwrap();
    if !text.contains("this board can") {
        return skip(text);
    }
    board.json(&["init", "home"]);
    // The image is mounted in a namespace that ends with the board.
    let (plain, mut up) = (board.up_command("founder"), Command::new("unshare"));
    up.arg("--mount").arg(plain.get_program()).args(plain.get_args());
    board.up_as(up);

    let dir = temp_dir();
    let file = dir.path().join("upload.toml");
    fs::write(&file, SERVICE).unwrap();
    board.json(&["run", file.to_str().unwrap()]);
    let folder = board.home.join("services/upload");
    let result = || fs::read_to_string(folder.join("result")).unwrap_or_default();
    until("it has tried", || result().ends_with('\n'));
    assert!(folder.join(".hedgerow-snapshots").exists());
    assert_eq!(result(), "0\n");
    board.json(&["rm", "upload"]);
}
