//! Checks which chunks a scan with the write log reads.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use hedgerow_replication::capture::{OpenFiles, RACY_OPEN_NS, Scan, TrackedFolder};
use hedgerow_replication::chunk::{ChunkSink, MemChunks};
use hedgerow_replication::log::{Change, NewEntry, Position, Stamp, Touched};
use hedgerow_replication::store::StoreError;
use hedgerow_replication::{ChunkId, CkptId, Layer};
use hedgerow_sys::beneath::Folder;
use hedgerow_testkit::{TempDir, random_bytes, temp_dir};

use super::service::Service;
use super::{assert_same, full_capture, start};
use crate::common::{CHUNK, ckpt};

/// A service whose file `d/big` has 40 chunks, after its first capture.
struct Fixture {
    service: Service,
    folder: TrackedFolder,
    chunks: MemChunks,
    last: Position,
    _scratch: TempDir,
}

impl Fixture {
    fn new() -> Self {
        let scratch = temp_dir();
        let mut service = Service::new(&scratch.path().canonicalize().unwrap(), 0);
        service.create("d", NewEntry::Folder);
        service.create("d/big", NewEntry::File);
        service.write("d/big", 0, &random_bytes(0, 40 * CHUNK));
        service.writer.cut(ckpt(1));
        let root = Folder::open(&service.root).unwrap();
        let folder = TrackedFolder::beneath(&root, &service.root, 4096).unwrap();
        let chunks = MemChunks::default();
        let mut fixture = Self { service, folder, chunks, last: start(1), _scratch: scratch };
        assert_eq!(fixture.capture(), 40);
        fixture
    }

    fn touched(&mut self) -> Touched {
        let from = std::mem::replace(&mut self.last, self.service.writer.flush().unwrap());
        Touched::between(&self.service.log, from, self.last).unwrap()
    }

    /// Returns how many chunks the scan has read.
    fn scan(&mut self, touched: &Touched, paused: bool) -> u64 {
        let root = Folder::open(&self.service.root).unwrap();
        self.folder.scan_logged(&root, Some(touched), paused, &mut self.chunks).unwrap();
        self.folder.report().read_bytes.div_ceil(CHUNK as u64)
    }

    fn capture(&mut self) -> u64 {
        let touched = self.touched();
        let read = self.scan(&touched, true);
        let state = self.folder.seal(ckpt(1), Layer::Instance, None).unwrap();
        assert_same(&state, &full_capture(&self.service.root), "the capture");
        assert!(state.chunks().all(|(id, _)| self.chunks.holds(&id)));
        read
    }
}

#[test]
fn only_touched_chunks_are_read_under_any_name() {
    let mut fixture = Fixture::new();
    let nothing = fixture.touched();
    assert!(nothing.is_empty());
    assert_eq!(fixture.scan(&nothing, true), 0);
    assert!(!fixture.folder.has_changed());
    fixture.service.write("d/big", 3 * CHUNK as u64 - 1, b"two");
    fixture.service.rename("d", "e", false);
    fixture.service.link("e/big", "twin");
    fixture.service.write("twin", 20 * CHUNK as u64, b"one");
    assert_eq!(fixture.capture(), 3);
    fixture.service.set_mode("twin", 0o600);
    fixture.service.remove("twin");
    assert_eq!(fixture.capture(), 0);
}

#[test]
fn writes_whose_bytes_are_omitted_are_found() {
    let mut fixture = Fixture::new();
    let scratch = CkptId { epoch: 0, seq: 2 };
    fixture.service.writer.cut(scratch);
    fixture.last = Position::of(scratch);
    fixture.service.write("d/big", 0, &random_bytes(1, 3 * CHUNK));
    assert_eq!(fixture.capture(), 3);
    assert!(fixture.last.offset < 200);
}

#[test]
fn a_file_that_moves_away_under_the_first_scan_is_not_read_whole() {
    let mut fixture = Fixture::new();
    fixture.service.write("d/big", 0, b"one");
    let touched = fixture.touched();
    fixture.service.rename("d/big", "moved", false);
    assert_eq!(fixture.scan(&touched, false), 0);
    assert_eq!(fixture.capture(), 1);
}

#[test]
fn a_change_under_a_name_that_no_scan_has_seen_is_found() {
    let mut fixture = Fixture::new();
    fixture.service.link("d/big", "twin");
    let touched = fixture.touched();
    fixture.service.rename("twin", "unseen", false);
    fixture.scan(&touched, false);
    fixture.service.set_mode("unseen", 0o600);
    fixture.service.remove("unseen");
    assert_eq!(fixture.capture(), 0);
}

#[test]
fn an_inode_that_is_used_again_or_touched_without_a_name_is_read_whole() {
    let mut fixture = Fixture::new();
    let big = fixture.service.root.join("d/big");
    let inode = fs::metadata(&big).unwrap().ino();
    let (entry, stamp) = (NewEntry::File, Stamp::default());
    let create = Change::Create { path: b"d/big", inode, entry, stamp };
    for (seed, change) in [(1, create), (2, Change::Touch { inode })] {
        fs::write(&big, random_bytes(seed, 40 * CHUNK)).unwrap();
        fixture.service.writer.append(&change);
        assert_eq!(fixture.capture(), 40);
    }
}

#[test]
fn a_written_file_whose_inode_number_has_changed_is_read_whole() {
    let mut fixture = Fixture::new();
    let (big, copy) = (fixture.service.root.join("d/big"), fixture.service.root.join("d/copy"));
    let folder = fs::File::open(fixture.service.root.join("d")).unwrap();
    let time = folder.metadata().unwrap().modified().unwrap();
    fs::copy(&big, &copy).unwrap();
    fs::rename(&copy, &big).unwrap();
    folder.set_modified(time).unwrap();
    fixture.service.write("d/big", 0, b"one");
    assert_eq!(fixture.capture(), 40);
}

#[test]
fn chunks_that_the_sink_has_lost_are_read_again() {
    let mut fixture = Fixture::new();
    fixture.chunks = MemChunks::default();
    for bytes in random_bytes(0, 38 * CHUNK).chunks(CHUNK) {
        fixture.chunks.put(ChunkId::of(bytes), bytes).unwrap();
    }
    assert_eq!(fixture.capture(), 2);
    let touched = fixture.touched();
    fixture.scan(&touched, false);
    fixture.chunks = MemChunks::default();
    fixture.folder.doubt();
    assert_eq!(fixture.capture(), 40);
}

#[test]
fn everything_is_read_after_a_gap_or_a_failed_scan() {
    struct Full;

    impl ChunkSink for Full {
        fn holds(&self, _: &ChunkId) -> bool {
            false
        }

        fn put(&mut self, id: ChunkId, _: &[u8]) -> Result<(), StoreError> {
            Err(StoreError::ChunkMissing { id })
        }
    }

    let mut fixture = Fixture::new();
    fixture.service.write("d/big", 0, b"skipped");
    fixture.touched();
    assert_eq!(fixture.capture(), 40);
    fixture.service.write("d/big", 0, b"refused");
    let (touched, root) = (fixture.touched(), Folder::open(&fixture.service.root).unwrap());
    fixture.folder.scan_logged(&root, Some(&touched), false, &mut Full).unwrap_err();
    assert_eq!(fixture.capture(), 40);
}

#[test]
#[ignore = "exhaustive"]
fn too_many_names_or_ranges_cost_time_and_lose_nothing() {
    let mut fixture = Fixture::new();
    let folder = vec!["x".repeat(250); 15].join("/");
    for number in 0..7_000 {
        fixture
            .service
            .writer
            .append(&Change::Remove { path: format!("{folder}/{number}").as_bytes() });
    }
    fixture.service.rename("d", "e", false);
    assert_eq!(fixture.capture(), 0);
    let inode = fs::metadata(fixture.service.root.join("e/big")).unwrap().ino();
    for offset in (100..=100 + (1 << 19)).map(|number| number * 2 * CHUNK as u64) {
        let change = Change::Hole { path: b"e/big", inode, offset, length: 1, mtime_ns: 0 };
        fixture.service.writer.append(&change);
    }
    assert_eq!(fixture.capture(), 40);
}

#[test]
#[ignore = "exhaustive"]
fn one_write_among_many_files_costs_one_chunk() {
    let mut fixture = Fixture::new();
    for number in 0..100_000 {
        fixture.service.create(&format!("d/{number}"), NewEntry::File);
    }
    fixture.capture();
    let touched = fixture.touched();
    fixture.scan(&touched, false);
    fixture.service.write("d/big", 0, b"one");
    fixture.service.rename("d/5", "d/five", false);
    let touched = fixture.touched();
    assert_eq!(fixture.scan(&touched, true), 1);
}

#[test]
#[ignore = "exhaustive"]
fn a_few_writes_to_a_large_file_cost_little() {
    let (mut fixture, bytes) = (Fixture::new(), random_bytes(1, 1 << 20));
    (0..1 << 10).for_each(|number| fixture.service.write("d/big", number << 20, &bytes[..1 << 19]));
    fixture.service.writer.cut(ckpt(2));
    fixture.last = start(2);
    let root = Folder::open(&fixture.service.root).unwrap();
    fixture.folder.scan_logged(&root, None, false, &mut fixture.chunks).unwrap();
    (0..5).for_each(|number| fixture.service.write("d/big", number << 27, b"row"));
    let touched = fixture.touched();
    assert_eq!(fixture.scan(&touched, true), 5);
}

#[test]
fn a_scan_without_the_log_trusts_old_times_only() {
    let mut fixture = Fixture::new();
    std::thread::sleep(Duration::from_nanos(RACY_OPEN_NS as u64) + Duration::from_secs(1));
    fixture.service.create("new", NewEntry::File);
    fixture.service.write("new", 0, b"row");
    fixture.capture();
    let scan = Scan { now_ns: 0, open: &OpenFiles::none(), still: true, full: false };
    fixture.folder.scan(scan, &mut fixture.chunks).unwrap();
    assert_eq!(fixture.folder.report().read_bytes, 3);
}
