use std::sync::Arc;

use hedgerow_replication::vfs::{MemVfs, Vfs};

use super::*;
use crate::Error;
use crate::fs::{Area, Fs, MemFs, New, Spot};
use crate::scan::Scan;
use crate::state::{self, Editor};

const OLD: CkptId = CkptId { epoch: 1, seq: 1 };

/// A kept head with the files `a` and `b`. Each has three chunks.
fn volume() -> (Volume, MemVfs, MemFs) {
    let (vfs, fs) = (MemVfs::new(0), MemFs::new(0));
    for (name, fills) in [("a", [1, 2, 3]), ("b", [4, 5, 6])] {
        fs.create(&Spot::live(name), New::File).unwrap();
        fs.edit(&Spot::live(name)).unwrap().write_at(0, &fills.map(content).concat()).unwrap();
    }
    let mut volume = Volume::open(Arc::new(vfs.clone()), Arc::new(fs.clone())).unwrap();
    volume.rescan(&Scan::default()).unwrap();
    volume.keep(OLD).unwrap();
    (volume, vfs, fs)
}

fn content(fill: u8) -> Vec<u8> {
    vec![fill; CHUNK as usize]
}

/// Changes the second chunk, and moves the time of the file by `later_ns`.
fn overwrite(fs: &MemFs, at: &Spot, later_ns: i64) {
    let mut meta = fs.status(at).unwrap().unwrap().meta(Vec::new());
    fs.edit(at).unwrap().write_at(CHUNK, b"x").unwrap();
    meta.mtime_ns += later_ns;
    fs.set_meta(at, &meta).unwrap();
}

fn pass(volume: &Volume, bytes_max: u64) -> Result<(u64, Vec<Chunk>)> {
    let (mut next, mut bytes, mut all) = (Some(ScrubCursor::Head(Slot::default())), 0, Vec::new());
    while let Some(at) = next {
        let slice = volume.check_slice(&at, bytes_max)?;
        (next, bytes) = (slice.next, bytes + slice.read_bytes);
        all.extend(slice.suspects);
    }
    Ok((bytes, all))
}

fn suspects(volume: &Volume) -> Vec<Chunk> {
    pass(volume, CHUNK).unwrap().1
}

#[test]
fn slices_of_any_size_read_each_chunk_once() {
    for bytes_max in [1, CHUNK, 2 * CHUNK + 1, 1 << 20] {
        assert_eq!(pass(&volume().0, bytes_max).unwrap(), (6 * CHUNK, Vec::new()));
    }
}

#[test]
fn a_live_file_is_repaired_only_with_the_right_bytes_and_under_the_hold() {
    let (mut volume, _, fs) = volume();
    overwrite(&fs, &Spot::live("b"), 0);
    let [chunk] = suspects(&volume)[..] else { panic!("one suspect") };
    assert_eq!(volume.states_without(&chunk).unwrap(), [OLD]);
    let verdicts = [(4, true), (5, false), (5, true), (5, true)].map(|(fill, is_held)| {
        volume.repair_file(&chunk, Some(&content(fill)), Some(&|_| is_held)).unwrap()
    });
    assert_eq!(verdicts, [Verdict::Damaged, Verdict::Damaged, Verdict::Repaired, Verdict::Intact]);
    volume.save().unwrap();
    fs.crash();
    assert!(suspects(&volume).is_empty() && volume.is_unchanged().unwrap());
}

#[test]
fn a_repair_never_overwrites_a_newer_write() {
    for (is_tracked, verdict) in [(false, Verdict::Edited), (true, Verdict::Intact)] {
        let (mut volume, _, fs) = volume();
        overwrite(&fs, &Spot::live("a"), 1);
        let chunk = suspects(&volume)[0];
        if is_tracked {
            volume.track(&Scan::default(), None).unwrap();
        }
        assert_eq!(
            volume.repair_file(&chunk, Some(&content(2)), Some(&|_| true)).unwrap(),
            verdict
        );
        assert_eq!(suspects(&volume), [chunk]);
    }
}

#[test]
fn a_repair_keeps_an_edit_that_comes_while_the_old_bytes_are_saved() {
    let (mut volume, _, fs) = volume();
    overwrite(&fs, &Spot::live("b"), 0);
    let chunk = suspects(&volume)[0];
    let edit = |_: &Replaced<'_>| {
        overwrite(&fs, &Spot::live("b"), 1);
        true
    };
    let verdict = volume.repair_file(&chunk, Some(&content(5)), Some(&edit)).unwrap();
    assert_eq!((verdict, suspects(&volume)), (Verdict::Edited, vec![chunk]));
}

#[test]
fn limbo_and_packs_are_repaired_for_an_older_state() {
    let (mut volume, vfs, fs) = volume();
    let [a, b] = [b"a", b"b"].map(|name| volume.head().resolve(name).unwrap().unwrap());
    let mut shorter = Editor::new(volume.trees(), volume.head()).unwrap();
    shorter.resize(a, 2 * CHUNK).unwrap();
    volume.fold(&shorter.finish().unwrap(), b"").unwrap();
    let mut empty = Editor::new(volume.trees(), &state::empty(volume.trees()).unwrap()).unwrap();
    empty.set_meta(state::ROOT, &volume.head().meta(state::ROOT).unwrap()).unwrap();
    volume.fold(&empty.finish().unwrap(), b"").unwrap();
    vfs.flip_bit("pack-0", 9, 0);
    overwrite(&fs, &Area::Limbo.numbered(b), 0);
    let found = suspects(&volume);
    assert_eq!(found.len(), 2);
    for chunk in found {
        let copy = content(if chunk.slot.number == a { 3 } else { 5 });
        assert_eq!(volume.repair_packed(&chunk, None).unwrap(), Verdict::Damaged);
        assert_eq!(volume.repair_packed(&chunk, Some(&copy)).unwrap(), Verdict::Repaired);
    }
    volume.collect().unwrap();
    assert!(suspects(&volume).is_empty());
}

#[test]
fn the_cache_does_not_hide_a_damaged_index() {
    let (volume, vfs, _) = volume();
    assert!(suspects(&volume).is_empty());
    for file in vfs.list("").unwrap().iter().filter(|it| it.name.starts_with("index")) {
        (0..file.len_bytes).step_by(16).for_each(|at| vfs.flip_bit(&file.name, at, 0));
    }
    assert!(matches!(pass(&volume, CHUNK), Err(Error::Damaged(_))));
}
