//! The write log, which sends each write to the standby, in realistic power cuts. All unsynced data is lost, but no
//! acknowledged write.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use hedgerow_testkit::{
    Hardware, Health, TempDir, Unflushed, WeakMesh, board_number, has_programs, skip, temp_dir,
    until, until_some,
};
use serde_json::{Value, json};

use crate::harness::program::HEDGEROW;

/// Fails if a standby acknowledges records that it has not synced.
#[test]
fn the_card_of_the_standby_has_every_acknowledged_write() {
    let Some(mut test) = Setup::new() else { return };
    for _ in 0..2 {
        let (active, standby) = test.until_protected();
        // No sync of the standby completes from now on, so each further acknowledgement would be false.
        let card = test.mesh.card(standby);
        card.set_health(Health::Stalled);
        // Time for a false acknowledgement to reach the writer. A correct program passes with any pause.
        sleep(Duration::from_secs(1));
        test.mesh.cut_power(&[active, standby], Unflushed::Lost);
        test.boot_and_verify(&[standby]);
        test.mesh.boot(active);
    }
}

/// Fails if `syncfs` does not reach the file server.
#[test]
fn the_card_of_the_standby_has_each_write_before_a_syncfs() {
    let syncfs = "assert __import__('ctypes').CDLL(None).syncfs(data) == 0";
    let writer = include_str!("power_cuts/synced_writer.py");
    assert!(writer.contains("os.fdatasync(data)"));
    let Some(mut test) = Setup::with(&writer.replace("os.fdatasync(data)", syncfs), &[]) else {
        return;
    };

    let (active, standby) = test.until_protected();
    test.mesh.card(standby).set_health(Health::Stalled);
    // Time for a false acknowledgement to reach the writer. A correct program passes with any pause.
    sleep(Duration::from_secs(1));
    test.mesh.cut_power(&[active, standby], Unflushed::Lost);
    test.boot_and_verify(&[standby]);
}

#[test]
fn a_blackout_with_torn_writes_loses_no_acknowledged_write() {
    let Some(mut test) = Setup::new() else { return };
    let (active, standby) = test.until_protected();
    test.mesh.cut_power(&[OBSERVER, active, standby], Unflushed::Torn { seed: 1 });
    test.boot_and_verify(&[active, OBSERVER]);
    test.mesh.boot(standby);

    let (active, standby) = test.until_protected();
    test.mesh.cut_power(&[OBSERVER, active, standby], Unflushed::Torn { seed: 2 });
    test.boot_and_verify(&[standby, OBSERVER]);
    test.mesh.boot(active);
    test.until_protected();
}

#[test]
fn a_board_from_an_old_card_image_replaces_no_newer_data() {
    let Some(mut test) = Setup::new() else { return };
    let (active, standby) = test.until_protected();
    test.go_back_in_time(active, [active, standby]);
    // Without a proof, the active would resume as soon as it has a master.
    test.boot_and_verify(&[active, standby, OBSERVER]);
    test.until_set_aside(active, "older");

    let (active, standby) = test.until_protected();
    let acknowledged = test.go_back_in_time(standby, [active, standby]);
    let starts = test.report("found").len();
    [standby, OBSERVER].into_iter().for_each(|index| test.mesh.boot(index));
    until("the old standby takes over", || test.report("found").len() > starts);
    test.mesh.boot(active);
    let kept = test.until_set_aside(active, "newer");
    assert!(kept["bytes"].as_u64().unwrap() >= acknowledged * RECORD_BYTES, "{kept}");
    let problems = test.mesh.boards[active].status().unwrap()["problems"].to_string();
    assert!(problems.contains("newer-data"), "{problems}");
}

/// Three boards with simulated SD cards, and a writing service whose active and standby are two of these boards.
pub(crate) struct Setup {
    pub(crate) mesh: WeakMesh,
    /// The writer's reports. No power cut affects this folder.
    reports: TempDir,
}

impl Setup {
    fn new() -> Option<Self> {
        Self::with(include_str!("power_cuts/synced_writer.py"), &[])
    }

    /// With this Python script as the writer, and these variables for the agents.
    pub(crate) fn with(
        script: &str,
        environment: &'static [(&'static str, &'static str)],
    ) -> Option<Self> {
        let mut mesh = WeakMesh::new(HEDGEROW, &[Hardware::default(); 3])?;
        hedgerow_files::check().inspect_err(|reason| skip(reason)).ok()?;
        has_programs(&["python3"]).then_some(())?;
        mesh.environment = environment;
        mesh.start(&["--preset", "wan"]);

        let reports = temp_dir();
        let [writer, service] = ["writer.py", "writer.toml"].map(|it| reports.path().join(it));
        fs::write(&writer, script).unwrap();
        // Without `strict`, the active may continue alone when this computer is busy.
        let text = format!(
            "name = 'writer'\ncommand = {}\nstate = 'state'\nreplicate.fsync = 'strict'\n\
             place.constraints = ['node.hostname != pi-{OBSERVER}']",
            json!(["python3", writer, reports.path()])
        );
        fs::write(&service, text).unwrap();
        mesh.boards[OBSERVER].json(&["run", service.to_str().unwrap()]);
        Some(Self { mesh, reports })
    }

    /// Waits until the service writes and has a ready standby. Returns its active and its standby.
    pub(crate) fn until_protected(&self) -> (usize, usize) {
        let (before, mut row) = (self.report("acknowledged").len(), Value::Null);
        until("writes are acknowledged", || self.report("acknowledged").len() > before + 20);
        until("all boards see the service protected", || {
            self.mesh.boards.iter().all(|board| {
                row = board.ps()[0].take();
                row["state"] == "running" && row["ready"] == true && row["fsync"] == "protected"
            })
        });
        (board_number(&row["active"]), board_number(&row["standby"]))
    }

    /// Boots these boards, and checks that the next writer finds all acknowledged records. No writer may be running.
    pub(crate) fn boot_and_verify(&mut self, boards: &[usize]) {
        let acknowledged = self.report("acknowledged").into_iter().max().unwrap();
        let starts = self.report("found").len();
        boards.iter().for_each(|&index| self.mesh.boot(index));
        until("the writer starts again", || self.report("found").len() > starts);
        let found = self.report("found")[starts];
        assert!(
            found >= acknowledged,
            "{acknowledged} records were acknowledged, {found} are left"
        );
    }

    /// Takes an image of a running board, and writes it back in a later blackout. Returns the number of acknowledged records.
    fn go_back_in_time(&mut self, board: usize, [active, standby]: [usize; 2]) -> u64 {
        let (card, image) = (self.mesh.card(board), self.reports.path().join("image"));
        card.set_health(Health::Stalled);
        copy_image(&card.image(), &image);
        card.set_health(Health::Good);
        assert_eq!(self.until_protected(), (active, standby));
        self.mesh.boards[OBSERVER].json(&["checkpoint", "writer"]);
        // The second change begins after the first one is durable.
        let notes = self.mesh.boards[active].home.join(".hedgerow-lineage/notes");
        for _ in 0..2 {
            let before = fs::read(&notes).ok();
            until("the active notes its progress", || fs::read(&notes).ok() != before);
        }
        self.mesh.cut_power(&[OBSERVER, active, standby], Unflushed::Lost);
        copy_image(&image, &self.mesh.card(board).image());
        self.report("acknowledged").pop().unwrap()
    }

    /// Waits until this board has set data aside for this reason, and returns the entry.
    fn until_set_aside(&self, board: usize, reason: &str) -> Value {
        until_some("the data is set aside", || {
            let listed = self.mesh.boards[board].json(&["prune", "--dry-run"]);
            listed["items"].as_array().unwrap().iter().find(|it| it["reason"] == reason).cloned()
        })
    }

    fn report(&self, name: &str) -> Vec<u64> {
        let text = fs::read_to_string(self.reports.path().join(name)).unwrap_or_default();
        text.lines().map(|line| line.parse().unwrap()).collect()
    }
}

fn copy_image(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("--sparse=always").args([from, to]).status().unwrap().success());
}

/// The size of a record of the writer.
const RECORD_BYTES: u64 = 3000;
/// The board that votes, but never has a copy of the data.
pub(crate) const OBSERVER: usize = 0;
