//! Makes random calls on a real folder. A capture with the log must equal a full capture, and a replay must reproduce
//! the folder.

use std::cell::RefCell;
use std::path::Path;

use hedgerow_replication::capture::{OpenFiles, Scan, TrackedFolder};
use hedgerow_replication::chunk::{ChunkSink, MemChunks};
use hedgerow_replication::log::{Inbox, Touched, replay};
use hedgerow_replication::restore::RestoreOptions;
use hedgerow_replication::store::StoreError;
use hedgerow_replication::{ChunkId, Layer, SealedManifest, restore};
use hedgerow_sys::beneath::Folder;
use hedgerow_testkit::temp_dir;

use super::service::Service;
use super::{assert_same, compressed, full_capture, ship, start};
use crate::common::{MemoryDir, ckpt};

/// A sink that lets the service run in the middle of a scan.
struct Racing<'a> {
    chunks: &'a mut MemChunks,
    service: RefCell<&'a mut Service>,
}

impl ChunkSink for Racing<'_> {
    fn holds(&self, id: &ChunkId) -> bool {
        let mut service = self.service.borrow_mut();
        let calls = *service.rng.pick(&[0, 0, 0, 1, 1, 6]);
        service.run(calls);
        self.chunks.holds(id)
    }

    fn put(&mut self, id: ChunkId, bytes: &[u8]) -> Result<(), StoreError> {
        self.chunks.put(id, bytes)
    }
}

/// Captures as an agent does while the service runs, and returns the states.
fn run_and_capture(
    service: &mut Service,
    chunks: &mut MemChunks,
    seed: u64,
) -> Vec<SealedManifest> {
    let root = Folder::open(&service.root).unwrap();
    let real = service.root.canonicalize().unwrap();
    let mut folder = TrackedFolder::beneath(&root, &real, 4096).unwrap();
    let mut states = Vec::new();
    service.run(40);
    service.writer.cut(ckpt(0));
    for seq in 1..=5 {
        let mut last = start(seq - 1);
        let running_scans = if seq == 1 { 1 } else { service.rng.below(3) };
        for left in (0..=running_scans).rev() {
            let calls = *service.rng.pick(&[0, 2, 10, 30]);
            service.run(calls);
            let now = service.writer.flush().unwrap();
            let touched = Touched::between(&service.log, last, now).unwrap();
            let has_log = left == 0 || service.rng.below(6) > 0;
            let touched = has_log.then_some(&touched);
            let scanned = match left {
                0 => folder.scan_logged(&root, touched, true, chunks),
                _ => {
                    let mut sink = Racing { chunks, service: RefCell::new(service) };
                    folder.scan_logged(&root, touched, false, &mut sink)
                }
            };
            scanned.unwrap();
            last = now;
        }
        service.writer.cut(ckpt(seq));
        assert_eq!(folder.report().unsettled, []);
        let has_changed = folder.has_changed();
        let state = folder.seal(ckpt(seq), Layer::Instance, None).unwrap();
        assert_same(&state, &full_capture(&real), &format!("seed {seed}, state {seq}"));
        let is_same =
            |old: &SealedManifest| (&old.root, &old.entries) == (&state.root, &state.entries);
        assert!(has_changed || states.last().is_some_and(is_same), "seed {seed}, state {seq}");
        states.push(state);
    }
    service.run(30);
    let scan = Scan { now_ns: 0, open: &OpenFiles::none(), still: true, full: false };
    folder.scan(scan, chunks).unwrap();
    let state = folder.seal(ckpt(9), Layer::Instance, None).unwrap();
    assert_same(&state, &full_capture(&real), &format!("seed {seed}, without the log"));
    states
}

fn check(dir: &Path, seed: u64) {
    let (mut service, mut chunks) = (Service::new(dir, seed), MemChunks::default());
    let states = run_and_capture(&mut service, &mut chunks, seed);
    let (end, state) = (service.writer.flush().unwrap(), service.rng.pick(&states).clone());
    let mut inbox = compressed(Inbox::open(&dir.join("inbox"), states[0].ckpt).unwrap());
    ship(&service.log, end, *service.rng.pick(&[1, 3_000, 1 << 20]), &mut inbox);
    let (copy, options) = (dir.join("copy"), RestoreOptions::default());
    restore(&state, &chunks, &copy, options).unwrap();
    let replayed = replay(&dir.join("inbox"), state.ckpt, &copy, options).unwrap();
    assert_eq!((replayed.end, replayed.dropped_bytes), (end, 0));
    assert_same(
        &full_capture(&copy),
        &full_capture(&service.root),
        &format!("seed {seed}, replay"),
    );
}

#[test]
fn logged_captures_and_replays_equal_the_folder() {
    for seed in hedgerow_testkit::seeds(40) {
        check(&MemoryDir::new().join(""), seed);
    }
}

/// Unlike tmpfs, ext4 gives the number of a removed inode to the next file.
#[test]
fn logged_captures_and_replays_equal_the_folder_on_a_disk() {
    for seed in 1_000..1_004 {
        check(temp_dir().path(), seed);
    }
}
