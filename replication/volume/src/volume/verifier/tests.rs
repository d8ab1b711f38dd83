//! A service without a log, in a real folder.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;

use hedgerow_replication::CkptId;
use hedgerow_replication::restore::RestoreOptions;
use hedgerow_replication::vfs::OsVfs;

use super::*;
use crate::fs::OsFs;
use crate::guard::Guard;
use crate::scan::Scan;
use crate::state::random::Edits;
use crate::volume::Volume;

#[test]
fn damage_is_found_and_enters_no_state_across_restarts() {
    for restarts in 0..3 {
        let mut run = Run::new();
        run.write(CHUNK + 1..CHUNK + 9);
        run.damage(5 * CHUNK);
        run.write(0..9);
        let status = run.status();
        run.guard.before_change(&run.file, status.inode, status.size, 0..9 * CHUNK);
        for _ in 0..restarts {
            run.restart(true);
            run.write(0..9);
        }
        assert_eq!(run.mismatches(), [5]);
        assert_eq!(run.capture(), 2 * CHUNK);
        assert_eq!(run.mismatches(), [5]);
    }
}

#[test]
fn after_a_power_cut_damage_in_a_growing_file_is_told_from_an_edit() {
    for is_edited in [false, true] {
        let mut run = Run::new();
        run.capture();
        run.damage(9 * CHUNK);
        run.write(0..9);
        run.write(CHUNKS * CHUNK..CHUNKS * CHUNK + 9);
        if is_edited {
            std::thread::sleep(std::time::Duration::from_nanos(2 * marks::INTERVAL_NS as u64));
            run.next_tick();
            run.file.write_all_at(b"edit", 20 * CHUNK).unwrap();
        }

        run.restart(false);
        run.write(CHUNKS * CHUNK + 9..CHUNKS * CHUNK + 99);
        let expected: &[u64] = if is_edited { &[] } else { &[9] };
        assert_eq!(run.mismatches(), expected);
        run.capture();
        assert_eq!(run.mismatches(), expected);
    }
}

#[test]
fn a_written_chunk_is_compared_again_after_its_commit() {
    let mut run = Run::new();
    run.write(0..9);
    run.capture();
    run.write(CHUNK..CHUNK + 9);
    run.damage(99);
    assert_eq!(run.mismatches(), [0]);
}

#[test]
fn an_edit_behind_the_mount_is_found_before_and_after_a_write() {
    let mut run = Run::new();
    let is_edited = |run: &Run| {
        let Status { inode, mtime_ns, ctime_ns, .. } = run.status();
        run.verifier.is_edited(inode, mtime_ns, ctime_ns)
    };
    run.capture();
    for _ in 0..2 {
        assert!(!is_edited(&run));
        run.next_tick();
        run.file.write_all_at(b"edit", 5 * CHUNK).unwrap();
        assert!(is_edited(&run));
        assert!(run.verifier.before_change(&run.file, run.status().inode, 0..9));
        run.write(0..9);
    }
}

#[test]
fn a_server_that_overwrites_and_saves_no_notes_is_remembered_until_the_next_scan() {
    let mut run = Run::new();
    let (guard, status) = (run.top.path().join("guard"), run.status());
    assert!(!Verifier::has_lost_notes(&guard, true));
    Guard::start(guard.clone()).before_change(&run.file, status.inode, status.size, 0..9);
    assert!(Verifier::has_lost_notes(&guard, false));
    run.restart(false);
    run.restart(true);
    assert!(Verifier::has_lost_notes(&guard, true));
    Verifier::on_settled(&guard);
    assert!(!Verifier::has_lost_notes(&guard, true));
}

#[test]
fn no_write_and_no_edit_by_hand_is_missed_or_taken_for_damage() {
    for seed in 0..8 {
        let (mut run, mut random) = (Run::new(), Edits::new(seed));
        for step in 0..120 {
            let at = random.below(CHUNKS * CHUNK);
            match random.below(16) {
                0 => run.change(at.min(run.status().size)..at.max(run.status().size), |it| {
                    it.set_len(at)
                }),
                1 | 2 => run.restart(at % 4 > 0),
                3 => {
                    run.restart(true);
                    run.file.write_all_at(&[step], at).unwrap();
                }
                7 => {
                    run.next_tick();
                    run.file.write_all_at(&[step], at).unwrap();
                    run.write(0..9);
                }
                4 => run.verifier.on_hold(),
                5 | 6 => {
                    run.capture();
                    let noted = run.volume.head().clone();
                    run.volume.track(&Scan { full: true, ..Scan::default() }, None).unwrap();
                    assert!(*run.volume.tracked() == noted, "seed {seed}, step {step}");
                }
                _ => run.write(at..at + 1 + random.below(9 * CHUNK)),
            }
            assert_eq!(run.mismatches(), [0_u64; 0], "seed {seed}, step {step}");
        }
    }
}

struct Run {
    top: tempfile::TempDir,
    file: File,
    guard: Guard,
    verifier: Verifier,
    volume: Volume,
    count: u64,
}

impl Run {
    fn new() -> Self {
        let top = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        let [folder, limbo, guard, index] = ["folder", "limbo", "guard", "index"].map(|name| {
            fs::create_dir(top.path().join(name)).unwrap();
            top.path().join(name)
        });
        let file = File::create_new(folder.join("data")).unwrap();
        file.write_all_at(&vec![255; (CHUNKS * CHUNK) as usize], 0).unwrap();
        let fs = OsFs::open(&folder, &limbo, RestoreOptions::default()).unwrap();
        let volume = Volume::open(Arc::new(OsVfs::new(index).unwrap()), Arc::new(fs)).unwrap();
        let (guard, verifier) = (Guard::start(guard.clone()), Verifier::start(&guard));
        let mut run = Self { top, file, guard, verifier, volume, count: 0 };
        run.restart(false);
        run.capture();
        run.restart(false);
        run
    }

    fn status(&self) -> Status {
        status_of(&self.file).unwrap()
    }

    fn change(&mut self, bytes: Range<u64>, act: impl FnOnce(&File) -> io::Result<()>) {
        let Status { inode, size, .. } = self.status();
        let _ = self.verifier.before_change(&self.file, inode, bytes.clone());
        self.guard.before_change(&self.file, inode, size, bytes);
        act(&self.file).unwrap();
        self.verifier.after_change(
            self.status().inode,
            self.status().mtime_ns,
            self.status().ctime_ns,
        );
    }

    fn write(&mut self, bytes: Range<u64>) {
        self.count += 1;
        let content = vec![self.count as u8; (bytes.end - bytes.start) as usize];
        self.change(bytes.clone(), |it| it.write_all_at(&content, bytes.start));
    }

    fn damage(&self, offset: u64) {
        let modified = self.file.metadata().unwrap().modified().unwrap();
        self.file.write_all_at(b"rot", offset).and(self.file.set_modified(modified)).unwrap();
    }

    fn restart(&mut self, saves: bool) {
        saves.then(|| self.verifier.save().unwrap());
        self.verifier = Verifier::start(&self.top.path().join("guard"));
        self.next_tick();
    }

    fn next_tick(&self) {
        while self.volume.fs.now_ns().unwrap() <= self.status().ctime_ns {
            std::thread::sleep(std::time::Duration::from_millis(1));
        }
    }

    /// Returns how much was read.
    fn capture(&mut self) -> u64 {
        self.next_tick();
        self.count += 1;
        self.verifier.on_hold();
        self.guard.cut();
        let next_change = |inode, ctime_ns, from| self.verifier.next_change(inode, ctime_ns, from);
        let found = self.volume.track(&Scan { next_change: &next_change, ..Scan::default() }, None);
        self.volume.settle(&[], Some(CkptId { epoch: 1, seq: self.count })).unwrap();
        self.verifier.on_commit();
        found.unwrap().read_bytes
    }

    fn mismatches(&self) -> Vec<u64> {
        let (content, inode) =
            (fs::read(self.top.path().join("folder/data")).unwrap(), self.status().inode);
        let compare =
            |(index, bytes)| self.verifier.mismatch((&self.file, inode), index, || Some(bytes));
        (0..).zip(content.chunks(CHUNK as usize)).filter_map(compare).map(|it| it.index).collect()
    }
}

const CHUNKS: u64 = 64;
