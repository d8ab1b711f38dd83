//! Power cuts, failed syncs, full disks, damage, and bad pages of a peer.

use hedgerow_replication::vfs::Loss;

use super::*;
use crate::tree::commit::{FIRST_PAGE, MAIN, SPARE};

/// Commits `count` rows of 1 kB.
fn grow(trees: &Trees, count: usize) -> Result<()> {
    let rows = (0..count).map(|n| (vec![n as u8], vec![count as u8; 1000]));
    trees.commit(commit_of(&put(trees, &trees.committed().root("a"), rows)?))
}

fn committed_rows(vfs: &MemVfs) -> Result<usize> {
    let commit = open(vfs)?.committed();
    let rows = rows(&commit.root("a"))?;
    assert!(rows.values().all(|value| *value == [rows.len() as u8; 1000]));
    assert!(commit == Commit::default() || commit == commit_of(&commit.root("a")));
    Ok(rows.len())
}

fn history(vfs: &MemVfs, confirmed: &mut usize) -> Result<()> {
    for _ in 0..2 {
        let trees = open(vfs)?;
        for _ in 0..2 {
            trees.compact()?;
            grow(&trees, *confirmed + 1).inspect_err(|_| assert!(grow(&trees, 9).is_err()))?;
            *confirmed += 1;
        }
    }
    Ok(())
}

fn filled() -> MemVfs {
    let vfs = MemVfs::new(0);
    history(&vfs, &mut 0).unwrap();
    vfs
}

fn only_file(vfs: &MemVfs) -> Listed {
    let [file] = vfs.list("").unwrap().try_into().unwrap();
    file
}

#[test]
fn a_crash_or_failed_sync_at_any_step_loses_no_commit() {
    let steps = filled().steps();
    for (seed, step) in seeds(2).flat_map(|seed| (0..=steps).map(move |step| (seed, step))) {
        for fault in [MemVfs::crash_before_step, MemVfs::fail_sync_at_step] {
            for loss in Loss::ALL {
                let (vfs, mut confirmed) = (MemVfs::new(seed * steps + step), 0);
                fault(&vfs, step);
                _ = history(&vfs, &mut confirmed);
                vfs.crash(loss);
                // The recovery is interrupted, too.
                vfs.crash_before_step(vfs.steps() + seed * step % 9);
                _ = open(&vfs);
                vfs.crash(loss);
                let found = committed_rows(&vfs).unwrap();
                assert!(found == confirmed || found == confirmed + 1, "{seed} {step} {loss:?}");
                // What an opening has shown is durable, and so is the next commit.
                let cut = vfs.copied();
                cut.crash(Loss::Whole);
                assert_eq!(committed_rows(&cut).unwrap(), found);
                grow(&open(&vfs).unwrap(), 6).unwrap();
                only_file(&vfs);
                vfs.crash(Loss::Whole);
                assert_eq!(committed_rows(&vfs).unwrap(), 6);
            }
        }
    }
}

#[test]
fn a_flipped_bit_gives_the_newest_commit_or_an_error() {
    let vfs = filled();
    let (file, mut noticed) = (only_file(&vfs), 0);
    let last = file.len_bytes - 400..file.len_bytes;
    for byte in (0..96).chain(MAIN..MAIN + 96).chain((0..last.start).step_by(61)).chain(last) {
        let vfs = vfs.copied();
        vfs.flip_bit(&file.name, byte, byte as u8);
        // Compaction must not turn damage into valid pages.
        _ = open(&vfs).and_then(|trees| trees.compact());
        match committed_rows(&vfs) {
            Err(Error::Damaged(_)) if byte >= FIRST_PAGE => noticed += 1,
            other => assert_eq!(other.unwrap(), 4, "byte {byte}"),
        }
    }
    assert!(noticed >= 400);
}

#[test]
fn opening_repairs_one_head_and_refuses_two_bad_ones() {
    let vfs = filled();
    let flip = |head| vfs.flip_bit(&only_file(&vfs).name, head + 30, 0);
    for head in [MAIN, SPARE, MAIN] {
        flip(head);
        assert_eq!(committed_rows(&vfs).unwrap(), 4);
    }
    [MAIN, SPARE].into_iter().for_each(flip);
    assert!(matches!(open(&vfs), Err(Error::Damaged(_))));
}

#[test]
fn a_newer_format_is_not_called_damage() {
    let (vfs, mut head) = (filled(), [0; 64]);
    let mut file = vfs.open(&only_file(&vfs).name).unwrap();
    file.read_at(MAIN, &mut head).unwrap();
    head[8] += 1;
    file.write_at(MAIN, &[&head[..], blake3::hash(&head).as_bytes()].concat()).unwrap();
    assert!(matches!(open(&vfs), Err(Error::Invalid(_))));
}

#[test]
fn a_full_disk_loses_no_edit_and_leaves_no_file() {
    let vfs = filled();
    vfs.set_capacity_bytes(vfs.used_bytes());
    let trees = open(&vfs).unwrap();
    assert!(matches!(trees.compact(), Err(Error::Full(_))));
    assert!(matches!(trees.commit(Commit::default()), Err(Error::Full(_))));
    let mut editor = trees.edit(&Root::default());
    for (key, value) in numbered((0..5000).map(|n| n * 617 % 5000)) {
        while let Err(error) = editor.put(&key, &value) {
            assert!(matches!(error, Error::Full(_)));
            vfs.set_capacity_bytes(only_file(&vfs).len_bytes + 50_000);
        }
    }
    vfs.set_capacity_bytes(u64::MAX);
    assert!(rows(&editor.root().unwrap()).unwrap().into_iter().eq(numbered(0..5000)));
    assert_eq!(committed_rows(&vfs).unwrap(), 4);
}

#[test]
fn a_mutated_page_of_a_peer_is_refused_or_gives_the_announced_tree() {
    let (trees, empty) = (fresh(), Root::default());
    let roots = [3, 300].map(|count| put(&trees, &empty, numbered(0..count)).unwrap());
    for seed in seeds(800) {
        let mut random = Random::new(seed);
        let target = &roots[random.below(2)];
        let mut top = target.export(&[255]).unwrap();
        assert!(trees.import(&empty, target.hash(), 10).receive(&[255], &top).is_err());
        let at = random.below(top.len());
        match random.below(8) {
            0 => top.truncate(at),
            1 => top.insert(at, 0),
            _ => top[at] ^= 1 << random.below(8),
        }
        assert!(trees.import(&empty, target.hash(), u64::MAX).receive(&[255], &top).is_err());
        // A peer can also announce the hash of the wrong page.
        let hash = blake3::hash(&top).into();
        let import = trees.import(&roots[random.below(2)], hash, u64::MAX).receive(&[255], &top);
        let result = import.and_then(|mut import| {
            while let Some(request) = import.wanted().pop() {
                import = import.receive(&request, &target.export(&request)?)?;
            }
            import.finish()
        });
        if !matches!(result, Err(Error::BadPeer(_))) {
            assert_eq!(put(&trees, &empty, rows(&result.unwrap()).unwrap()).unwrap().hash(), hash);
        }
    }
}
