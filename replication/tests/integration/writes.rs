//! A program writes in every way that Linux has, and captures run meanwhile. Each state must hold exactly what
//! the folder holds at that moment.

use std::fs;
use std::path::Path;
use std::time::Duration;

use hedgerow_replication::capture::{OpenFiles, Scan, TrackedFolder};
use hedgerow_replication::chunk::{ChunkId, ChunkSink, MemChunks};
use hedgerow_replication::store::StoreError;
use hedgerow_replication::{Layer, SealedManifest};
use hedgerow_testkit::{Rng, rounds, temp_dir};
use rustix::process::{Pid, Signal, kill_process};

use crate::common::writes::{STATES, assert_same, freeze, full_capture, now_ns, start};
use crate::common::{MemoryDir, ckpt};

fn states_are_exact(dir: &Path, seed: u64) {
    let mut program = start(dir, seed);
    let mut chunks = MemChunks::default();
    let mut folder = TrackedFolder::new(dir, 4096, true).unwrap();
    let (mut rng, mut last) = (Rng::new(seed), None::<SealedManifest>);
    for seq in 1..=STATES {
        std::thread::sleep(Duration::from_millis(rng.below(30)));
        if program.0.try_wait().unwrap().is_some() {
            program = start(dir, seed + seq);
            continue;
        }
        let mut scan = |paused: bool| {
            let (now_ns, open) =
                (now_ns(), OpenFiles::of([i32::try_from(program.0.id()).unwrap()]));
            folder
                .scan(Scan { now_ns, open: &open, still: paused, full: false }, &mut chunks)
                .unwrap();
        };
        scan(false);
        freeze(&program.0);
        scan(true);
        let has_changed = folder.has_changed();
        let captured = folder.seal(ckpt(seq), Layer::Instance, None).unwrap();
        let before = last.replace(captured.clone());
        assert!(has_changed || before.is_some_and(|before| before.entries == captured.entries));
        let expected = full_capture(dir, seq);
        kill_process(Pid::from_child(&program.0), Signal::CONT).unwrap();
        assert_same(&captured, &expected, &format!("seed {seed}, state {seq}"));
    }
}

#[test]
fn a_state_is_what_the_folder_holds_however_it_was_written() {
    for seed in 1..=rounds(1, 4) {
        states_are_exact(temp_dir().path(), seed);
    }
}

#[test]
fn states_are_exact_on_tmpfs_where_times_are_unreliable() {
    let dir = MemoryDir::new();
    states_are_exact(&dir.join(""), 11);
}

/// A disk that is full for a while.
struct Full(MemChunks, bool);

impl ChunkSink for Full {
    fn holds(&self, id: &ChunkId) -> bool {
        self.0.holds(id)
    }

    fn put(&mut self, id: ChunkId, bytes: &[u8]) -> Result<(), StoreError> {
        match self.1 {
            true => Err(StoreError::DiskFull { path: "pack".to_owned() }),
            false => self.0.put(id, bytes),
        }
    }
}

#[test]
fn after_a_scan_that_failed_no_file_is_forgotten() {
    let dir = MemoryDir::new();
    let root = dir.join("");
    for name in ["a", "b", "c"] {
        fs::write(root.join(name), name).unwrap();
    }
    let mut sink = Full(MemChunks::default(), false);
    let mut folder = TrackedFolder::new(&root, 4096, true).unwrap();
    let mut scan = |folder: &mut TrackedFolder, full: bool| {
        sink.1 = full;
        let (now_ns, open) = (now_ns(), OpenFiles::none());
        folder.scan(Scan { now_ns, open: &open, still: true, full: false }, &mut sink)
    };
    scan(&mut folder, false).unwrap();
    for name in ["a", "b", "d"] {
        fs::write(root.join(name), format!("new {name}")).unwrap();
    }
    scan(&mut folder, true).unwrap_err();
    folder.doubt();
    scan(&mut folder, false).unwrap();
    let captured = folder.seal(ckpt(1), Layer::Instance, None).unwrap();
    assert_eq!(captured.entries, full_capture(&root, 1).entries);
}
