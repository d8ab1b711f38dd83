//! A guarded service in a real folder, with the index on a simulated disk.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

use hedgerow_replication::CkptId;
use hedgerow_replication::log::{Change, NewEntry, Position, Touched, Writer};
use hedgerow_replication::restore::RestoreOptions;
use hedgerow_replication::vfs::{Loss, MemVfs};

use super::*;
use crate::fs::OsFs;
use crate::scan::Scan;
use crate::state::random::Edits;
use crate::state::{CHUNK, ROOT, View};
use crate::volume::{Slot, Volume};

#[test]
fn kept_states_survive_random_guarded_changes() {
    for seed in hedgerow_testkit::seeds(60) {
        println!("seed {seed}");
        let mut run = Run::new(seed);
        (0..60).for_each(|_| run.step());
        run.kept.clear();
        let ids: Vec<_> = run.volume.kept().keys().copied().collect();
        run.volume.drop_states(&ids).unwrap();
        (0..4).for_each(|_| assert_eq!(run.capture(), []));
        run.volume.collect().unwrap();
        let space = run.volume.space().unwrap();
        assert_eq!((space.pack_bytes, space.limbo_bytes), (0, 0));
        assert_eq!(generations(&run.at("guard")).unwrap().len(), 1);
        assert!(!has_links(&run.at("guard")).unwrap());
    }
}

#[test]
fn a_hot_extent_is_saved_once_and_a_gap_is_noticed() {
    let mut run = Run::new(0);
    let guard = run.at("guard");
    let rewrite = |run: &mut Run| {
        run.write("a", 0..EXTENT);
        assert_eq!(run.capture(), []);
        generations(&guard).unwrap()
    };
    rewrite(&mut run);
    let settled = rewrite(&mut run);
    (0..5).for_each(|_| assert_eq!(rewrite(&mut run), settled));
    run.write("a", EXTENT..2 * EXTENT);
    run.capture();
    run.guard.leave_space(u64::MAX);
    assert!(run.volume.hot_list(&guard).unwrap().is_some(), "that allocation fails in any case");
    run.guard.give_up();
    run.write("a", EXTENT..EXTENT + 9);
    assert_eq!(run.volume.hot_list(&guard).unwrap(), None);
    let newest = run.kept.pop_last().unwrap().0;
    assert_eq!(run.capture(), [newest]);
    assert_eq!(run.volume.hot_list(&guard).unwrap(), Some(Vec::new()));
    run.check();
    (0..99).for_each(|_| run.guard = Guard::start(guard.clone()));
    assert!(generations(&guard).unwrap().len() <= writer::GENERATIONS_MAX);
}

#[test]
fn an_extent_does_not_change_before_its_prepared_copy_is_durable() {
    let ways: [fn(&mut Run); 2] = [|run| run.write("a", 0..9), |run| _ = run.cut()];
    for needs_the_copy in ways {
        let mut run = Run::new(0);
        run.write("a", 0..3 * EXTENT);
        run.capture();
        run.write("a", 2 * EXTENT..3 * EXTENT);

        let file = run.open("a");
        let inode = file.metadata().unwrap().ino();
        let flush = run.guard.prepare_change(&file, inode, 3 * EXTENT, 0..9).unwrap();
        run.guard.before_change(&file, inode, 3 * EXTENT, 2 * EXTENT..3 * EXTENT);
        assert!(!flush.is_done(), "the change of another extent has waited for the disk");

        needs_the_copy(&mut run);
        assert!(flush.is_done());
    }
}

#[test]
fn only_a_sequential_overwrite_is_saved_in_advance() {
    for (order, hot) in [([0, 1, 2, 3], 7), ([0, 2, 3, 1], 4)] {
        let mut run = Run::new(0);
        run.write("a", 0..9 * EXTENT);
        run.capture();
        order.into_iter().for_each(|index| run.write("a", index * EXTENT..index * EXTENT + 9));
        assert_eq!(run.volume.hot_list(&run.at("guard")).unwrap().unwrap().len(), hot);
        run.write("a", 4 * EXTENT..9 * EXTENT);
        assert_eq!(run.capture(), []);
        run.check();
    }
}

#[test]
fn a_scattered_write_saves_only_its_chunk_and_only_once() {
    let mut run = Run::new(0);
    let guard = run.at("guard");
    let saved_chunks = |run: &mut Run, at: u64| {
        let bytes = || {
            generation(&guard, generations(&guard).unwrap().pop().unwrap())
                .metadata()
                .unwrap()
                .len()
        };
        let before = bytes();
        run.write("a", at..at + 9);
        let saved = (bytes() - before) / CHUNK;
        assert_eq!(run.capture(), []);
        saved
    };
    run.write("a", 0..9 * EXTENT);
    run.capture();

    let (first, second) = (5 * EXTENT, 5 * EXTENT + CHUNK);
    assert_eq!([second, second, first, first].map(|at| saved_chunks(&mut run, at)), [1, 0, 1, 0]);
    run.check();
}

#[test]
fn damage_that_a_scan_reads_is_a_foreign_change() {
    for (damaged, counts) in [(None, false), (Some(99), true), (Some(2 * EXTENT), true)] {
        let mut run = Run::new(0);
        run.write("a", 0..3 * EXTENT);
        run.capture();
        damaged.into_iter().for_each(|at| run.open("a").write_all_at(b"damage", at).unwrap());
        run.write("a", 0..9);
        // Without the log, the whole file is read.
        run.scanned = None;
        assert_eq!(run.capture().is_empty(), damaged.is_none());
        assert_eq!(run.has_found_damage, counts, "{damaged:?}");
    }
}

#[test]
fn damage_beside_a_write_is_found_also_in_an_extent_that_is_hot() {
    for is_saved_damaged in [false, true] {
        let mut run = Run::new(0);
        let damage = |run: &mut Run| run.open("a").write_all_at(b"damage", CHUNK + 9).unwrap();
        run.write("a", 0..EXTENT);
        run.capture();
        is_saved_damaged.then(|| damage(&mut run));
        run.write("a", 0..9);
        run.capture();
        assert!(!run.has_found_damage);
        damage(&mut run);
        run.write("a", CHUNK..CHUNK + 9);
        run.write("a", CHUNK + 15..2 * CHUNK);
        assert_eq!(run.capture().is_empty(), !is_saved_damaged);
        assert!(run.has_found_damage, "{is_saved_damaged}");
    }
}

#[test]
fn a_state_at_rest_ends_the_hot_extents_until_the_next_server_changes_them() {
    let mut run = Run::new(0);
    let guard = run.at("guard");
    let hot = |run: &Run| run.volume.hot_list(&guard).unwrap().unwrap().len();
    run.write("a", 0..2 * EXTENT);
    run.capture();
    run.write("a", 0..2 * EXTENT);
    run.capture();
    // A scan at rest has no cut, whose generation would list the extents again.
    run.track(false);
    assert_eq!(run.settle(None), []);
    assert_eq!(hot(&run), 2);
    let scanned = run.volume.ingested();
    run.volume.end_hot_extents(&guard, scanned).unwrap();
    assert_eq!(hot(&run), 0, "damage there would pass for a write before the reboot");

    run.volume.collect().unwrap();
    run.volume = Volume::open(Arc::new(run.vfs.clone()), run.volume.fs.clone()).unwrap();
    run.volume.ingest(&guard).unwrap();
    assert!(!run.volume.may_lack_hot_copies(), "the next scan would pack them again");

    run.guard = Guard::start(guard.clone());
    run.write("a", 0..9);
    run.volume.ingest(&guard).unwrap();
    run.volume.end_hot_extents(&guard, scanned).unwrap();
    assert_eq!(hot(&run), 1);
    assert_eq!(run.capture(), []);
    run.check();
}

#[test]
fn a_change_of_any_size_is_saved_and_cools_down_in_a_pause() {
    let mut run = Run::new(0);
    for _ in 0..3 {
        run.write("a", 0..(writer::EXTENTS_MAX as u64 + 2) * EXTENT);
        assert_eq!(run.capture(), []);
    }
    run.guard.cut_at = Duration::ZERO;
    run.capture();
    assert_eq!(run.volume.hot_list(&run.at("guard")).unwrap(), Some(Vec::new()));
    run.check();
}

#[test]
fn an_eviction_costs_only_the_states_that_need_its_files() {
    let mut run = Run::with_index_on_disk();
    run.write("a", 0..EXTENT);
    run.write("b", 0..6 * EXTENT);
    run.capture();
    run.before_removal("a");
    fs::remove_file(run.at("folder/a")).unwrap();
    run.log.append(&Change::Remove { path: b"a" });
    run.capture();
    run.write("b", 0..6 * EXTENT);
    run.capture();
    // First the removed file goes, then the packs.
    for bytes in [1, u64::MAX] {
        assert!(evict::evict(&run.at("guard"), bytes).unwrap() >= EXTENT);
        let oldest = run.kept.pop_first().unwrap().0;
        assert_eq!(run.capture(), [oldest]);
        assert!(!evict::is_marked(&run.at("guard")).unwrap());
        run.volume.collect().unwrap();
        run.check();
    }
}

#[test]
fn an_eviction_of_hot_chunks_costs_no_later_state() {
    for is_overwritten_first in [false, true] {
        let mut run = Run::with_index_on_disk();
        for _ in 0..2 {
            run.write("a", 0..6 * EXTENT);
            run.capture();
        }
        assert!(!run.volume.may_lack_hot_copies());
        evict::evict(&run.at("guard"), u64::MAX).unwrap();
        if is_overwritten_first {
            run.write("a", 0..9);
        }
        let lost = run.capture();
        assert_eq!(lost.len(), 1 + usize::from(is_overwritten_first));
        run.kept.retain(|id, _| !lost.contains(id));

        run.write("a", 0..6 * EXTENT);
        assert_eq!(run.capture(), []);
        assert!(!run.has_found_damage && !run.volume.may_lack_hot_copies());
        run.check();
    }
}

#[test]
fn an_eviction_during_a_capture_does_not_cost_its_state() {
    let mut run = Run::with_index_on_disk();
    for _ in 0..2 {
        run.write("a", 0..6 * EXTENT);
        run.capture();
    }
    let id = run.cut();
    evict::evict(&run.at("guard"), u64::MAX).unwrap();
    assert!(!run.settle(Some(id)).contains(&id));

    run.write("a", 0..6 * EXTENT);
    assert_eq!(run.capture(), []);
}

#[test]
fn small_files_stay_secured_across_a_capture_at_rest() {
    let mut run = Run::new(0);
    run.write("a", 0..EXTENT);
    run.write("b", 0..9);
    run.capture();
    run.volume.secure_small(EXTENT, 100).unwrap();
    run.volume.settle(&[], Some(CkptId { epoch: 9, seq: 1 })).unwrap();
    run.volume.collect().unwrap();
    assert_eq!(run.volume.bytes_to_secure(b"").unwrap(), EXTENT);
    run.volume.secure_small(EXTENT + 9, 2).unwrap();
    assert_eq!(run.volume.bytes_to_secure(b"").unwrap(), 0);
}

#[test]
fn secured_states_need_no_folder() {
    let mut run = Run::new(0);
    run.write("a", 0..EXTENT);
    run.write("b", 0..9);
    run.volume.set_time(7);
    run.capture();
    let (id, state) = run.volume.kept().clone().pop_last().unwrap();
    assert_eq!(run.volume.bytes_to_secure(b"").unwrap(), EXTENT + 9);
    run.volume.secure(b"a").unwrap();
    run.volume.collect().unwrap();
    fs::remove_file(run.at("folder/a")).unwrap();
    assert_eq!(run.volume.forget_folder().unwrap(), []);
    run.volume.collect().unwrap();
    run.check();
    run.volume.drop_states(&[id]).unwrap();
    run.volume.collect().unwrap();
    assert!(run.volume.keep_as(id, &state).is_err());
    for bytes in run.kept[&id].values().flat_map(|it| it.chunks(CHUNK as usize)) {
        run.volume.pack(bytes).unwrap();
    }
    run.volume.collect().unwrap();
    run.volume.keep_as(id, &state).unwrap();
    run.volume = Volume::open_to_read(Arc::new(run.vfs.clone()), run.volume.fs.clone()).unwrap();
    assert_eq!(run.volume.kept_at(id), Some(7));
    run.check();
}

struct Run {
    top: tempfile::TempDir,
    random: Edits,
    guard: Guard,
    log: Writer,
    scanned: Option<Position>,
    /// The position of the head in the log.
    settled: Option<Position>,
    has_found_damage: bool,
    cuts: u64,
    vfs: MemVfs,
    volume: Volume,
    kept: BTreeMap<CkptId, BTreeMap<&'static str, Vec<u8>>>,
    /// The last file that lost all names. The service still has it open.
    removed: Option<File>,
}

impl Run {
    fn new(seed: u64) -> Self {
        // Syncs cost nothing there.
        let top = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        let [folder, limbo, guard, log] = ["folder", "limbo", "guard", "log"].map(|name| {
            fs::create_dir(top.path().join(name)).unwrap();
            top.path().join(name)
        });
        let (vfs, fs) = (MemVfs::new(seed), OsFs::open(&folder, &limbo, RestoreOptions::default()));
        let mut volume = Volume::open(Arc::new(vfs.clone()), Arc::new(fs.unwrap())).unwrap();
        volume.set_compression(seed % 2 == 1);
        let (guard, log) = (Guard::start(guard), Writer::new(&log).unwrap());
        let (random, kept) = (Edits::new(seed), BTreeMap::new());
        let mut run = Self {
            top,
            random,
            guard,
            log,
            scanned: None,
            settled: None,
            has_found_damage: false,
            cuts: 0,
            vfs,
            volume,
            kept,
            removed: None,
        };
        run.capture();
        run
    }

    /// An eviction needs real files.
    fn with_index_on_disk() -> Self {
        let mut run = Self::new(0);
        let index = hedgerow_replication::vfs::OsVfs::new(run.at("index")).unwrap();
        run.volume = Volume::open(Arc::new(index), run.volume.fs.clone()).unwrap();
        run.capture();
        run.kept.clear();
        run
    }

    fn at(&self, path: &str) -> PathBuf {
        self.top.path().join(path)
    }

    fn step(&mut self) {
        self.change();
        match self.random.below(12) {
            0 | 1 => self.track(true),
            2 => self.volume.collect().unwrap(),
            3 => self.volume.ingest(&self.at("guard")).unwrap(),
            // A capture that fails after its cut.
            4 => _ = self.cut(),
            5 => self.restart(),
            6 | 7 => {
                self.track(false);
                assert_eq!(self.settle(None), []);
                self.check();
            }
            _ => {
                let (id, content) = (self.cut(), self.content());
                self.change();
                assert_eq!(self.settle(Some(id)), []);
                self.kept.insert(id, content);
            }
        }
        assert!(!self.has_found_damage);
        if self.kept.len() > 3 {
            let id = self.random.pick(&self.kept.keys().copied().collect::<Vec<_>>());
            self.kept.remove(&id);
            self.volume.drop_states(&[id]).unwrap();
        }
    }

    fn restart(&mut self) {
        let guard = self.at("guard");
        if self.random.below(2) == 0 {
            let newest = generation(&guard, generations(&guard).unwrap().pop().unwrap());
            let file = File::options().write(true).open(newest).unwrap();
            let torn = Extent { inode: 1, index: 0 }.header(99);
            file.write_all_at(&torn, file.metadata().unwrap().len().next_multiple_of(SECTOR))
                .unwrap();
            (self.guard, self.removed) = (Guard::start(guard.clone()), None);
        }
        self.vfs.crash(Loss::Whole);
        self.volume = Volume::open(Arc::new(self.vfs.clone()), self.volume.fs.clone()).unwrap();
        self.scanned = None;
        // The hot list has each overwritten chunk.
        let (head, hot) = (self.volume.head(), self.volume.hot_list(&guard).unwrap().unwrap());
        let inodes = crate::scan::Inodes::new(self.volume.trees(), &self.volume.record.inodes);
        for (name, bytes) in self.content() {
            let inode = self.at("folder").join(name).metadata().unwrap().ino();
            let Some(number) = inodes.number(inode).unwrap() else { continue };
            let size = head.node(number).unwrap().unwrap().size as usize;
            for (index, bytes) in
                (0..).zip(bytes.chunks(CHUNK as usize)).filter(|_| size == bytes.len())
            {
                let is_hot = |it: &Range<u64>| it.start / CHUNK <= index && index * CHUNK < it.end;
                let is_same = head.chunk(number, index).unwrap() == crate::state::chunk_id(bytes);
                assert!(is_same || hot.iter().any(|it| it.0 == number && is_hot(&it.1)));
            }
        }
    }

    fn change(&mut self) {
        let (name, other) = (self.random.pick(&NAMES), self.random.pick(&NAMES));
        let [source, target] = [name, other].map(|it| self.at("folder").join(it));
        let inode_of = |path: &Path| path.metadata().ok().map(|it| it.ino());
        let (from, to, size) = (name.as_bytes(), other.as_bytes(), self.random.below(6 * CHUNK));
        match (self.random.below(12), inode_of(&source)) {
            (0, Some(_)) => {
                self.before_removal(name);
                fs::remove_file(source).unwrap();
                self.log.append(&Change::Remove { path: from });
            }
            (1, Some(inode)) if inode_of(&target) != Some(inode) => {
                self.before_removal(other);
                fs::rename(source, target).unwrap();
                self.log.append(&Change::Rename { from, to, exchange: false });
            }
            (2, Some(_)) if fs::hard_link(&source, &target).is_ok() => {
                self.log.append(&Change::Link { from, to })
            }
            (3, Some(inode)) => {
                let (file, old) = (self.open(name), source.metadata().unwrap().len());
                self.guard.before_change(&file, inode, old, old.min(size)..old.max(size));
                file.set_len(size).unwrap();
                self.log.append(&Change::Resize { path: from, inode, size, mtime_ns: 0 });
            }
            (4, _) => _ = self.removed.take().map(|file| self.overwrite(&file, 0..size)),
            _ => {
                let len = self.random.pick(&[1, 4096, 3 * CHUNK]);
                self.write(name, size..size + len);
            }
        }
    }

    fn before_removal(&mut self, name: &str) {
        if let Ok(status) = self.at("folder").join(name).metadata()
            && status.nlink() == 1
        {
            let folder = File::open(self.at("folder")).unwrap();
            self.guard.before_removal(folder, name.as_bytes(), status.ino());
            self.removed = Some(self.open(name));
        }
    }

    fn open(&mut self, name: &str) -> File {
        let path = self.at("folder").join(name);
        if let Ok(new) = File::create_new(&path) {
            let (path, inode) = (name.as_bytes(), new.metadata().unwrap().ino());
            let stamp = self.volume.head().node(ROOT).unwrap().unwrap().stamp;
            self.guard.created(inode);
            self.log.append(&Change::Create { path, inode, entry: NewEntry::File, stamp });
        }
        File::options().read(true).write(true).open(path).unwrap()
    }

    fn write(&mut self, name: &str, range: Range<u64>) {
        let (file, path, offset) = (self.open(name), name.as_bytes(), range.start);
        let (inode, bytes) = self.overwrite(&file, range);
        self.log.append(&Change::Write { path, inode, offset, bytes: &bytes, mtime_ns: 0 });
    }

    fn overwrite(&mut self, file: &File, range: Range<u64>) -> (u64, Vec<u8>) {
        let (status, seed) = (file.metadata().unwrap(), self.random.below(1 << 32).to_be_bytes());
        let mut bytes = vec![0; (range.end - range.start) as usize];
        blake3::Hasher::new().update(&seed).finalize_xof().fill(&mut bytes);
        if self.random.below(2) == 0 {
            let flush = self.guard.prepare_change(file, status.ino(), status.len(), range.clone());
            flush.into_iter().for_each(Flush::run);
        }
        self.guard.before_change(file, status.ino(), status.len(), range.clone());
        file.write_all_at(&bytes, range.start).unwrap();
        (status.ino(), bytes)
    }

    fn track(&mut self, is_open: bool) {
        let end = self.log.flush();
        let span = std::mem::replace(&mut self.scanned, end).zip(end);
        let touched = span.and_then(|(from, to)| Touched::between(&self.at("log"), from, to));
        if is_open {
            self.change();
        }
        let scan = Scan { touched: touched.as_ref(), is_open, ..Scan::default() };
        self.volume.track(&scan, Some(&self.at("guard"))).unwrap();
    }

    fn cut(&mut self) -> CkptId {
        self.track(false);
        self.cuts += 1;
        let id = CkptId { epoch: 1, seq: self.cuts };
        self.guard.cut();
        self.log.cut(id);
        self.scanned = self.log.flush();
        id
    }

    fn capture(&mut self) -> Vec<CkptId> {
        let id = self.cut();
        self.kept.insert(id, self.content());
        self.settle(Some(id))
    }

    fn settle(&mut self, keep: Option<CkptId>) -> Vec<CkptId> {
        let from = std::mem::replace(&mut self.settled, self.scanned);
        let written = || Touched::exactly_between(&self.at("log"), from?, self.scanned?);
        self.has_found_damage |= self.volume.foreign_change(true, written).unwrap().is_some();
        self.volume.settle(&[], keep).unwrap()
    }

    fn content(&self) -> BTreeMap<&'static str, Vec<u8>> {
        let read = |name| Some((name, fs::read(self.at("folder").join(name)).ok()?));
        NAMES.into_iter().filter_map(read).collect()
    }

    fn check(&self) {
        for (id, files) in &self.kept {
            let state = &self.volume.kept()[id];
            assert_eq!(state.children(ROOT).count(), files.len());
            for (name, bytes) in files {
                let number = state.resolve(name.as_bytes()).unwrap().unwrap();
                for (index, bytes) in (0..).zip(bytes.chunks(CHUNK as usize)) {
                    assert!(self.volume.read(state, Slot::new(number, index)).unwrap() == bytes);
                }
            }
        }
    }
}

const NAMES: [&str; 4] = ["a", "b", "c", "d"];
