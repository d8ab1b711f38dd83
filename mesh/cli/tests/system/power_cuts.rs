//! The write log, which sends each write to the standby, in realistic power cuts. All unsynced data is lost, but no
//! acknowledged write.

use std::fs;
use std::thread::sleep;
use std::time::Duration;

use hedgerow_testkit::{
    Hardware, Health, TempDir, Unflushed, WeakMesh, has_programs, skip, temp_dir, until,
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

/// Three boards with simulated SD cards, and a writing service whose active and standby are two of these boards.
struct Setup {
    mesh: WeakMesh,
    /// The writer's reports. No power cut affects this folder.
    reports: TempDir,
}

impl Setup {
    fn new() -> Option<Self> {
        let mut mesh = WeakMesh::new(HEDGEROW, &[Hardware::default(); 3])?;
        hedgerow_files::check().inspect_err(|reason| skip(reason)).ok()?;
        has_programs(&["python3"]).then_some(())?;
        mesh.start(&["--preset", "wan"]);

        let reports = temp_dir();
        let [writer, service] = ["writer.py", "writer.toml"].map(|it| reports.path().join(it));
        fs::write(&writer, include_str!("power_cuts/synced_writer.py")).unwrap();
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
    fn until_protected(&self) -> (usize, usize) {
        let (before, mut row) = (self.report("acknowledged").len(), Value::Null);
        until("writes are acknowledged", || self.report("acknowledged").len() > before + 20);
        until("all boards see the service protected", || {
            self.mesh.boards.iter().all(|board| {
                row = board.ps()[0].take();
                row["state"] == "running" && row["ready"] == true && row["fsync"] == "protected"
            })
        });
        let index = |role: &str| row[role].as_str().unwrap()["pi-".len()..].parse().unwrap();
        (index("active"), index("standby"))
    }

    /// Boots these boards, and checks that the next writer finds all acknowledged records. No writer may be running.
    fn boot_and_verify(&mut self, boards: &[usize]) {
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

    fn report(&self, name: &str) -> Vec<u64> {
        let text = fs::read_to_string(self.reports.path().join(name)).unwrap_or_default();
        text.lines().map(|line| line.parse().unwrap()).collect()
    }
}

/// The board that votes, but never has a copy of the data.
const OBSERVER: usize = 0;
