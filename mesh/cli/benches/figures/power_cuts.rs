//! Unmodified databases on weak boards, whose cards tear or lose all unflushed writes at a power cut.
//!
//! The service is `tests/databases/writer.py`. Each of its starts compares all rows, and runs the database's own check.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use hedgerow_testkit::{
    Hardware, TempDir, Unflushed, WeakMesh, board_number, finish_within, random_bytes, temp_dir,
    until_within,
};
use serde_json::{Value, json};

use crate::harness::database::SLOW;
use crate::harness::program::HEDGEROW;

/// Each database with its user.
const DATABASES: [(&str, &str); 6] = [
    ("postgres", "postgres"),
    ("mariadb", "mysql"),
    ("sqlite-wal", "root"),
    ("sqlite-rollback", "root"),
    ("lmdb", "root"),
    ("redis", "root"),
];
const CUTS: u64 = 30;
/// The board that votes, but never has the data.
const OBSERVER: usize = 0;

/// `HEDGEROW_ONLY` chooses the databases whose name contains its text. `HEDGEROW_PROGRAM` names another program.
pub(crate) fn databases() {
    let only = std::env::var("HEDGEROW_ONLY").unwrap_or_default();
    for (name, user) in DATABASES.into_iter().filter(|(name, _)| name.contains(&only)) {
        let Some(mut run) = Run::start(name, user) else { return };
        for seed in 0..CUTS {
            run.cut(name, seed);
            eprintln!("{name}: cut {seed} has lost nothing");
        }
        run.until_protected();
        println!("{name}: {CUTS} power cuts, 0 of {} acknowledged writes lost", run.acknowledged());
    }
}

struct Run {
    mesh: WeakMesh,
    /// The writer's reports. No power cut affects this folder.
    notes: TempDir,
}

impl Run {
    fn start(name: &str, user: &str) -> Option<Self> {
        let program = std::env::var("HEDGEROW_PROGRAM").unwrap_or_else(|_| HEDGEROW.to_owned());
        let (mut mesh, notes) = (WeakMesh::new(program, &[Hardware::default(); 3])?, temp_dir());
        (0..3).for_each(|board| set_mode(mesh.card(board).image().parent().unwrap(), 0o755));
        mesh.start(&["--preset", "wan"]);
        set_mode(notes.path(), 0o777);
        for name in ["acknowledged", "starts", "faults", "alive"] {
            fs::write(notes.path().join(name), "").unwrap();
            set_mode(&notes.path().join(name), 0o666);
        }
        let writer = notes.path().join("writer.py");
        fs::write(&writer, include_str!("../../tests/databases/writer.py")).unwrap();
        let service = format!(
            "name = 'db'\ncommand = {}\nuser = '{user}'\nstate = 'state'\n\
             place.constraints = ['node.hostname != pi-{OBSERVER}']",
            json!(["/usr/bin/python3", writer, name, "state", notes.path()])
        );
        let run = mesh.boards[OBSERVER].command(&["-o", "json", "run", "-", "--drill", "off"]);
        finish_within(run, &service, SLOW).json();
        Some(Self { mesh, notes })
    }

    /// The kinds, in turn: the active dies; both boards die, and the standby returns first; both die, and the active returns first.
    fn cut(&mut self, name: &str, seed: u64) {
        // SQLite does not sync its journal's removal. So the active's own disk may lack the last commit, as without Hedgerow.
        let kind = seed as usize % if name == "sqlite-rollback" { 2 } else { 3 };
        // MariaDB 10.11.19 does not repair a torn first page of a table, also on a plain ext4.
        let starts_on_torn_pages = name == "mariadb" && kind == 2;
        let unflushed =
            if starts_on_torn_pages { Unflushed::Lost } else { Unflushed::Torn { seed } };

        let (active, standby) = self.until_protected();
        // So the cuts hit all steps of a capture, a transfer and a fold.
        self.mesh.boards[OBSERVER].try_json(&["checkpoint", "db"]);
        sleep(Duration::from_millis(8 * u64::from(random_bytes(seed, 1)[0])));
        let all: [&[usize]; 3] = [&[active], &[standby, active], &[active, standby]];
        let dead = all[kind];
        self.mesh.cut_power(dead, unflushed);
        let (starts, (last, first)) = (self.starts(), dead.split_last().unwrap());
        first.iter().for_each(|&board| self.mesh.boot(board));
        until_within("the database starts again", SLOW, || self.starts() > starts);
        self.mesh.boot(*last);
    }

    /// Waits until the database writes and has a ready standby. Returns its active and its standby.
    fn until_protected(&self) -> (usize, usize) {
        let (before, mut row) = (self.acknowledged(), Value::Null);
        until_within("writes are acknowledged", SLOW, || self.acknowledged() > before + 20);
        until_within("all boards see the service protected", SLOW, || {
            sleep(Duration::from_millis(300));
            self.mesh.boards.iter().all(|board| {
                row = board.ps()[0].clone();
                row["state"] == "running" && row["ready"] == true && row["fsync"] == "protected"
            })
        });
        (board_number(&row["active"]), board_number(&row["standby"]))
    }

    fn acknowledged(&self) -> u64 {
        self.note("acknowledged").parse().unwrap_or(0)
    }

    /// Counts the starts, and checks that none has missed a write.
    fn starts(&self) -> usize {
        let starts = self.note("starts");
        for line in starts.lines() {
            assert_eq!(serde_json::from_str::<Value>(line).unwrap()["lost"], 0, "{starts}");
        }
        starts.lines().count()
    }

    fn note(&self, name: &str) -> String {
        let read = |name| fs::read_to_string(self.notes.path().join(name)).unwrap();
        assert_eq!(read("faults"), "", "the writer has found a fault");
        read(name)
    }
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}
