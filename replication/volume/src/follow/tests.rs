//! Compares a tail with the replay of the same log on a real folder.

use std::fs;
use std::path::PathBuf;

use hedgerow_replication::log::{Change, NewEntry, Stamp, Writer};
use hedgerow_replication::manifest::Entry;
use hedgerow_replication::restore::RestoreOptions;
use hedgerow_replication::vfs::MemVfs;
use rustix::process::{getegid, geteuid};

use super::attributes::{ACCESS_ACL, CAPABILITIES, DEFAULT_ACL};
use super::*;
use crate::fs::{MemFs, OsFs};
use crate::manifest;
use crate::scan::Scan;
use crate::state::random::Edits;
use crate::state::{Kind, ROOT};

/// Logs random changes.
struct Service {
    top: tempfile::TempDir,
    writer: Writer,
    random: Edits,
    /// Tells which changes are possible.
    model: Draft,
}

impl Service {
    fn new(seed: u64) -> Self {
        let (top, volume) = (crate::fold::tests::real::scratch(), volume());
        let mut writer = Writer::new(&top.path().join("log")).unwrap();
        writer.cut(id(1));
        let model = Draft::new(volume.trees(), volume.head(), Arc::new(MemVfs::new(0))).unwrap();
        Self { top, writer, random: Edits::new(seed), model }
    }

    fn inbox(&self) -> PathBuf {
        self.top.path().join("log")
    }

    fn log(&mut self, change: Change<'_>) {
        if self.model.apply(log::Position::default(), change).is_ok() {
            self.writer.append(&change);
        }
    }

    fn create(&mut self, path: &[u8], entry: NewEntry<'_>) {
        let stamp = self.stamp(matches!(entry, NewEntry::Symlink(_)));
        self.log(Change::Create { path, inode: 0, entry, stamp });
    }

    fn write(&mut self, path: &[u8], offset: u64, len: u64) {
        let pattern: Vec<u8> = (0..61).map(|_| self.random.below(256) as u8).collect();
        let bytes = &pattern.repeat(len as usize / 61 + 1)[..len as usize];
        let (inode, mtime_ns) = (1 << self.random.below(64), self.random.below(1 << 40) as i64);
        self.log(Change::Write { path, inode, offset, bytes, mtime_ns });
    }

    fn stamp(&mut self, is_link: bool) -> Stamp {
        let uid = if geteuid().is_root() { self.random.pick(&[0, 7]) } else { geteuid().as_raw() };
        let mode = if is_link { 0o777 } else { 0o700 | self.random.below(0o100) as u32 };
        Stamp { mode, uid, gid: getegid().as_raw(), mtime_ns: self.random.below(1 << 40) as i64 }
    }

    fn step(&mut self) {
        let paths = ["a", "a", "a", "b", "b", "c", "d", "d/a", "d/b", "c/a"].map(str::as_bytes);
        let [path, to] = [(); 2].map(|()| self.random.pick(&paths));
        let [offset, length] = [5, 3].map(|chunks| {
            let anywhere = self.random.below(CHUNK);
            self.random.below(chunks) * CHUNK + self.random.pick(&[0, 1, CHUNK - 1, anywhere])
        });
        self.model.close_files().unwrap();
        let Some(number) = self.model.state.resolve(path).unwrap() else {
            let entry = match (path, self.random.below(8)) {
                (b"d", _) => NewEntry::Folder,
                (_, 0) => NewEntry::Symlink(b"a"),
                _ => NewEntry::File,
            };
            return self.create(path, entry);
        };
        let Some(node) = self.model.state.node(number).unwrap() else { return };
        let (is_link, inode, mtime_ns) = (matches!(node.kind, Kind::Symlink(_)), 0, offset as i64);
        let stamp = self.stamp(is_link);
        match self.random.below(20) {
            0 => self.log(Change::Remove { path }),
            1 => self.log(Change::Rename { from: path, to, exchange: offset % 2 == 1 }),
            2 => self.log(Change::Stamp { path, stamp }),
            _ if is_link => {}
            3 => self.log(Change::Link { from: path, to }),
            4..7 => self.set_xattr(path, node.kind == Kind::Folder),
            7..10 => self.log(Change::Resize { path, inode, size: offset, mtime_ns }),
            10..13 if offset < node.size && length > 0 => {
                self.log(Change::Hole { path, inode, offset, length, mtime_ns });
            }
            13..16 => self.write(path, offset, length.max(1)),
            _ => self.write(path, offset, length % 200 + 1),
        }
    }

    fn set_xattr(&mut self, path: &[u8], is_folder: bool) {
        let mut acl = vec![2, 7 << 16 | 1, !0];
        for tag in self.random.pick(&[&[2, 4, 16, 32][..], &[4, 32]]) {
            acl.extend([(self.random.below(8) as u32) << 16 | tag, if *tag == 2 { 7 } else { !0 }]);
        }
        let (name, words) = match self.random.below(3) {
            0 => (ACCESS_ACL, acl),
            1 if is_folder => (DEFAULT_ACL, acl),
            1 if geteuid().is_root() => (CAPABILITIES, vec![0x0200_0001, 1 << 10, 0, 0, 0]),
            _ => (&b"user.a"[..], acl),
        };
        let value: Vec<u8> = words.into_iter().flat_map(u32::to_le_bytes).collect();
        let value = (self.random.below(5) > 0).then_some(&value[..]);
        self.log(Change::Xattr { path, name, value });
    }

    /// Begins a segment. A replay gives a changed folder the present time, so a file server logs the real one.
    fn cut(&mut self, seq: u64) {
        for number in ROOT..self.model.state.totals().unwrap().next {
            let node = self.model.state.node(number).unwrap();
            let Some(node) = node.filter(|it| it.kind == Kind::Folder) else { continue };
            let path = &self.model.state.path(number).unwrap().unwrap();
            let stamp = if number == ROOT { self.stamp(false) } else { node.stamp };
            self.log(Change::Stamp { path, stamp });
        }
        self.writer.cut(id(seq));
    }

    /// Replays the log after the state `seq` on the real folder, and scans all of it.
    fn replay(&self, seq: u64) -> Root {
        let [live, limbo] = ["live", "limbo"].map(|name| self.top.path().join(name));
        [&live, &limbo].into_iter().try_for_each(fs::create_dir_all).unwrap();
        log::replay(&self.inbox(), id(seq), &live, RestoreOptions::default()).unwrap();
        let fs = OsFs::open(&live, &limbo, RestoreOptions::default()).unwrap();
        let mut volume = Volume::open(Arc::new(MemVfs::new(0)), Arc::new(fs)).unwrap();
        volume.rescan(&Scan::default()).unwrap();
        volume.head().clone()
    }

    fn tail(&self, volume: &Volume, base: &Root, seq: u64) -> Tail {
        Tail::read(volume.trees(), base, &self.inbox(), id(seq), None).unwrap()
    }
}

fn volume() -> Volume {
    let mut volume = Volume::open(Arc::new(MemVfs::new(0)), Arc::new(MemFs::new(0))).unwrap();
    volume.rescan(&Scan::default()).unwrap();
    volume
}

fn id(seq: u64) -> CkptId {
    CkptId { epoch: 1, seq }
}

fn entries(state: &Root) -> Vec<Entry> {
    manifest::entries(state).map(Result::unwrap).collect()
}

/// Copies a state into the index of `volume`, and returns what neither the volume nor the tail has of it.
fn stage(volume: &mut Volume, tail: &mut Tail, state: &Root) -> (Root, Vec<Chunk>) {
    let rows = state.range(crate::tree::Keys::all()).map(|row| row.map(|it| (it.0, Some(it.1))));
    let target = volume.trees().apply(&Root::default(), rows).unwrap();
    let lacking = volume.lacking(&target, Slot::default(), usize::MAX).unwrap().0;
    let lacking = tail.stage_for(volume, &target, lacking).unwrap();
    (target, lacking)
}

fn fold_and_read(volume: &mut Volume, state: &Root) {
    volume.fold(state, b"").unwrap();
    for number in ROOT..state.totals().unwrap().next {
        for chunk in state.chunks(number, 0..u64::MAX) {
            volume.read(state, Slot::new(number, chunk.unwrap().0)).unwrap();
        }
    }
}

fn compare_with_replay(seed: u64) {
    let (mut service, mut successor, mut standby) = (Service::new(seed), volume(), volume());
    for seq in (1..12).step_by(2) {
        for next in [seq + 1, seq + 2] {
            (0..service.random.below(60)).for_each(|_| service.step());
            service.cut(next);
        }
        let (replayed, base) = (service.replay(seq), successor.head().clone());
        successor.keep(id(seq)).unwrap();
        // A takeover is repeated if the board dies after the fold.
        for _ in 0..2 {
            let state = service.tail(&successor, &base, seq).into_state(&mut successor).unwrap();
            assert_eq!(entries(&state), entries(&replayed), "seed {seed}, state {seq}");
            assert_eq!(state.meta(ROOT).unwrap(), replayed.meta(ROOT).unwrap());
            fold_and_read(&mut successor, &state);
        }
        // The scan has chosen other file numbers.
        let mut tail = service.tail(&standby, standby.head(), seq);
        let (target, lacking) = stage(&mut standby, &mut tail, &replayed);
        assert_eq!(lacking, [], "seed {seed}, state {seq}");
        fold_and_read(&mut standby, &target);
    }
}

#[test]
fn random_logs_give_the_same_state_as_a_replay() {
    (0..6).for_each(compare_with_replay);
}

#[test]
#[ignore = "exhaustive"]
fn many_random_logs_give_the_same_state_as_a_replay() {
    (6..150).for_each(compare_with_replay);
}

#[test]
fn an_upload_is_found_under_its_later_name_and_damage_is_never_staged() {
    let (mut service, mut volume) = (Service::new(0), volume());
    service.create(b"z", NewEntry::File);
    service.create(b"part", NewEntry::File);
    service.write(b"part", 0, 2 * CHUNK);
    service.cut(2);
    service.write(b"part", 2 * CHUNK, CHUNK);
    service.log(Change::Rename { from: b"part", to: b"photo", exchange: false });
    service.log(Change::Remove { path: b"z" });
    service.cut(3);
    let (replayed, base, inbox) = (service.replay(1), volume.head().clone(), service.inbox());
    let mut tail = Tail::read(volume.trees(), &base, &inbox, id(1), Some(id(2))).unwrap();

    let segment = inbox.join(id(1).to_string());
    let mut bytes = fs::read(&segment).unwrap();
    bytes[1000] ^= 1;
    fs::write(segment, bytes).unwrap();
    let lacking = stage(&mut volume, &mut tail, &replayed).1;
    assert_eq!(lacking.iter().map(|it| it.slot.index).collect::<Vec<_>>(), [0, 2]);
    assert!(tail.into_state(&mut volume).unwrap_err().to_string().contains("two reads"));

    let read = service.tail(&volume, &base, 1).replayed();
    assert!(read.changes == 2 && read.dropped_bytes > 2 * CHUNK);
    assert_eq!(service.tail(&volume, &base, 9).into_state(&mut volume).unwrap(), base);
    let refusal = Tail::read(volume.trees(), &base, &inbox, id(2), None).unwrap_err();
    assert!(refusal.to_string().ends_with("\"part\" does not exist"), "{refusal}");
}
