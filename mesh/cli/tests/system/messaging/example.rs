//! `examples/python` in real containers, on boards whose power is cut.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use hedgerow_testkit::{
    Board, Hardware, Unflushed, WeakMesh, board_number, skip, temp_dir, until, until_some,
};
use serde_json::Value;

use super::containers::make_image;
use crate::harness::boards::copy_operator;
use crate::harness::program::HEDGEROW;

const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/python/compose.yaml");
const PYTHON: &str = "/usr/bin/python3";

/// The example gets the Python of this computer. The sensor prints into a folder that no power cut affects.
const OVERRIDE: &str = r#"
services:
  sensor:
    image: FOLDER/image
    command: sh -c "exec python3 /app/sensor.py >>/reports/sent"
    volumes: [/usr/lib:/usr/lib:ro, FOLDER/reports:/reports]
  consumer:
    image: FOLDER/image
    command: sh -c "echo $$$$ >/tmp/pid; exec python3 /app/consumer.py"
    volumes: [/usr/lib:/usr/lib:ro]
"#;

#[test]
fn the_python_example_loses_no_acknowledged_reading_in_a_power_cut() {
    let Some(mut mesh) = WeakMesh::new(HEDGEROW, &[Hardware::default(); 3]) else { return };
    let dir = temp_dir();
    let has_file_server = hedgerow_files::check().inspect_err(|reason| skip(reason)).is_ok();
    if !has_file_server || make_image(dir.path(), PYTHON).is_none() {
        return;
    }
    let (file, reports) = (dir.path().join("override.yaml"), dir.path().join("reports"));
    fs::write(&file, OVERRIDE.replace("FOLDER", dir.path().to_str().unwrap())).unwrap();
    fs::create_dir(&reports).unwrap();

    mesh.start(&["--preset", "wan"]);
    let [file, local] = [&file, &reports].map(|path| path.to_str().unwrap());
    mesh.boards[0].json(&["run", "-f", EXAMPLE, "-f", file, "--local", local]);
    let active = until_protected(&mesh.boards[0], None);
    // The board that gives the commands keeps its power.
    let observer = usize::from(active == 0);
    if observer != 0 {
        copy_operator(&mesh.boards[0], &mesh.boards[observer]);
    }
    let stored_before = until_stored(&mesh.boards[observer], &until_more_sent(&reports));

    // From here on, the readings stay in the outbox. So the cut hits both places that can have the only copy.
    let pause = ["exec", "readings/consumer", "sh", "-c", "kill -STOP $(cat /tmp/pid)"];
    mesh.boards[observer].text(&pause).success();
    until_more_sent(&reports);
    mesh.cut_power(&[active], Unflushed::Lost);
    let sent_before = sent_readings(&reports);

    until_protected(&mesh.boards[observer], Some(active));
    let sent_after = &until_more_sent(&reports) - &sent_before;
    let stored = until_stored(&mesh.boards[observer], &sent_after);
    assert!(stored.is_superset(&stored_before), "the standby has all that the consumer had");
    assert!(!stored.is_superset(&sent_before), "some readings wait on the dead board");

    mesh.boot(active);
    until_stored(&mesh.boards[observer], &sent_readings(&reports));
    let latest = mesh.boards[observer].json(&["topic", "subscribe", "barn:temp", "-n", "1"]);
    assert!(latest["value"].is_number(), "{latest}");
}

/// Waits until the service is protected on another board than `dead`. Returns that board.
fn until_protected(observer: &Board, dead: Option<usize>) -> usize {
    until_some("the service is protected", || {
        let row = observer.instance("readings");
        let is_protected = row["ready"] == true && row["fsync"] == "protected";
        is_protected.then(|| board_number(&row["active"])).filter(|it| Some(*it) != dead)
    })
}

/// The times of the readings that a board has acknowledged to the sensor.
fn sent_readings(reports: &Path) -> BTreeSet<u64> {
    let text = fs::read_to_string(reports.join("sent")).unwrap_or_default();
    let lines = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
    lines.map(|line| line.parse::<Value>().unwrap()["at_us"].as_u64().unwrap()).collect()
}

/// Waits for ten further readings, and returns all.
fn until_more_sent(reports: &Path) -> BTreeSet<u64> {
    let before = sent_readings(reports).len();
    until("the sensor sends", || sent_readings(reports).len() >= before + 10);
    sent_readings(reports)
}

/// Waits until the database has these readings, and returns all that it has.
fn until_stored(observer: &Board, wanted: &BTreeSet<u64>) -> BTreeSet<u64> {
    until_some("the consumer has stored the readings", || {
        stored_readings(observer).filter(|stored| stored.is_superset(wanted))
    })
}

fn stored_readings(board: &Board) -> Option<BTreeSet<u64>> {
    let script = "import sqlite3\n\
        database = sqlite3.connect('file:/data/readings.db?mode=ro', uri=True)\n\
        print([at for at, in database.execute('SELECT at_us FROM readings')])";
    let printed = board.text(&["exec", "readings/consumer", "python3", "-c", script]);
    serde_json::from_str(&printed.out).ok()
}
