//! What single operations cost, and how they fail.

use super::*;
use crate::fold::stage::STAGE_RESERVE_BYTES;

impl Board {
    /// Folds, and counts chunks: fetched, written to files, and added to the packs.
    fn cost(&mut self, target: &Root) -> [u64; 3] {
        let counts = |it: &Self| {
            let (files, packs) = (it.disk.counts().written_bytes, it.volume.packs.file_bytes());
            [it.source.reads.get(), files.div_ceil(CHUNK), packs.div_ceil(CHUNK)]
        };
        let (before, syncs) = (counts(self), self.disk.counts().syncs);
        assert!(self.fold(target).unwrap());
        assert!(self.disk.counts().syncs - syncs <= 3);
        self.check();
        std::array::from_fn(|at| counts(self)[at] - before[at])
    }

    fn write(&mut self, path: &str, letters: &str) -> [u64; 3] {
        let target = self.with_file(&self.head(), path, letters);
        self.cost(&target)
    }

    fn without(&self, path: &str) -> Root {
        self.edited(&self.head(), |it| it.remove(&it.locate(path.as_bytes())?))
    }
}

#[test]
fn new_data_is_written_once_and_names_cost_nothing() {
    let mut board = Board::new(0, None);
    assert_eq!(board.write("a", "abc d"), [4, 4, 0]);
    board.volume.keep(id(0)).unwrap();
    assert_eq!(board.write("a", "abc def"), [2, 2, 0]);
    assert_eq!(board.write("copy", "abc dex"), [1, 6, 0]);
    let moved = board.edited(&board.head(), |it| it.rename(&it.locate(b"a")?, &it.locate(b"b")?));
    assert_eq!(board.cost(&moved), [0; 3]);
    board.volume.keep(id(1)).unwrap();
    assert_eq!(board.cost(&board.without("b")), [0; 3]);
    assert_eq!(board.volume.space().unwrap().limbo_bytes, 6 * CHUNK);
    assert_eq!(board.cost(&moved), [0; 3]);
    assert_eq!(board.disk.used_bytes(), 12 * CHUNK);
}

#[test]
fn neighbouring_chunks_become_one_hole() {
    let mut board = Board::new(0, None);
    board.write("a", &"a".repeat(40));
    let target = board.with_file(&board.head(), "a", &format!("{0}a{0}b", " ".repeat(19)));

    let before = board.disk.counts().seeks;
    assert!(board.fold(&target).unwrap());
    assert!(board.disk.counts().seeks - before <= 4);
    board.check();
}

#[test]
fn only_the_changed_pages_of_a_chunk_are_written() {
    let mut board = Board::new(0, None);
    board.write("db", "ab");
    let mut changed = vec![b'b'; CHUNK as usize];
    (changed[0], changed[3 * 4096]) = (b'x', b'y');
    let id = ChunkId::of(&changed);
    board.source.edits.chunks.insert(id, changed);
    let target =
        board.edited(&board.head(), |it| it.set_chunk(it.resolve(b"db")?.unwrap(), 1, Some(id)));

    let before = board.disk.counts().written_bytes;
    board.cost(&target);
    assert_eq!(board.disk.counts().written_bytes - before, 2 * 4096);
}

#[test]
fn the_redo_of_one_fold_is_the_undo_of_the_next() {
    let mut board = Board::new(0, None);
    board.write("db", "abcd");
    assert_eq!(board.write("db", "xbcd"), [1, 1, 1], "no undo for a head that is given up");
    board.volume.keep(id(0)).unwrap();
    assert_eq!(board.write("db", "ybcd"), [1, 1, 1]);
    assert_eq!(board.write("db", "yzcd"), [1, 1, 2]);
    assert_eq!(board.cost(&board.volume.kept()[&id(0)].clone()), [0, 2, 0]);
}

#[test]
fn a_cancelled_fold_resumes_towards_a_newer_target() {
    let mut board = Board::new(0, None);
    let target = board.with_file(&board.head(), "a", "abcdefghijkl");
    let source = &board.source;
    assert!(!board.volume.fold_from(&target, b"", source, &|| source.reads.get() >= 8).unwrap());
    assert!(matches!(board.volume.fold(&target, b""), Err(Error::Invalid(_))));
    board.cut(Loss::Whole);
    board.reopen().unwrap();
    let newer = board.with_file(&board.volume.target().unwrap().clone(), "a", "aX defghijklm");
    assert_eq!(board.cost(&newer), [6, 6, 1]);
}

#[test]
fn an_aborted_stage_does_not_come_back() {
    let mut board = Board::new(0, None);
    let target = board.with_file(&board.head(), "a", "abcd");
    board.volume.fetch(&target, &board.source, &|| false).unwrap();
    board.volume.save().unwrap();
    board.volume.abort().unwrap();
    board.reopen().unwrap();
    assert_eq!(board.write("a", "abcd"), [4, 4, 0]);
}

#[test]
fn a_full_disk_leaves_the_head_intact() {
    let mut board = Board::new(0, None);
    board.write("a", "a  b");
    let (old, target) = (board.head(), board.with_file(&board.head(), "a", "axybcdefg"));
    let is_refused = |board: &mut Board, free| {
        board.disk.set_capacity_bytes(board.disk.used_bytes() + free);
        assert!(matches!(board.fold(&target), Err(Error::Full(_))));
        assert!(!board.volume.must_reopen() && board.head() == old);
        board.disk.set_capacity_bytes(u64::MAX);
    };
    is_refused(&mut board, STAGE_RESERVE_BYTES + CHUNK);
    // All is staged, but the holes cannot be filled.
    board.volume.fetch(&target, &board.source, &|| false).unwrap();
    is_refused(&mut board, CHUNK);
    board.volume.abort().unwrap();
    assert_eq!(board.volume.space().unwrap().pack_bytes, 0);
    board.check();
    board.disk.set_capacity_bytes(1 << 20);
    board.cost(&board.without("a"));
}

#[test]
fn nothing_is_trusted_after_a_failed_sync() {
    let mut board = Board::new(0, None);
    let target = board.with_file(&board.head(), "a", "abcd");
    board.volume.fetch(&target, &board.source, &|| false).unwrap();
    board.disk.fail_step(board.disk.counts().steps);
    assert!(board.volume.save().is_err() && board.volume.save().is_err());
    board.reopen().unwrap();
    assert_eq!(board.write("a", "abcd"), [4, 4, 0]);
}

#[test]
fn wrong_bytes_are_noticed() {
    let mut board = Board::new(0, None);
    board.write("a", "ab");
    let target = board.with_file(&board.head(), "a", "xb");
    board.volume.fetch(&target, &board.source, &|| false).unwrap();
    board.vfs.flip_bit("pack-0", 7, 0);
    assert_eq!(board.cost(&target), [1, 1, 1]);
    let number = target.resolve(b"a").unwrap().unwrap();
    for index in [0, 1] {
        let misfit = board.edited(&target, |it| {
            it.resize(number, CHUNK + 1)?;
            it.set_chunk(number, 1, target.chunk(number, index)?)
        });
        assert!(matches!(board.fold(&misfit), Err(Error::BadPeer(_))));
    }
    board.fs.edit(&Spot::live("a")).unwrap().write_at(CHUNK, b"!").unwrap();
    assert!(matches!(board.volume.read(&target, Slot::new(number, 1)), Err(Error::Damaged(_))));
    let next = board.with_file(&target, "new", "n");
    board.volume.fetch(&next, &board.source, &|| false).unwrap();
    board.fs.remove(&Area::Limbo.numbered(number + 1)).unwrap();
    assert!(matches!(board.fold(&next), Err(Error::Damaged(_))));
}

#[test]
fn a_rescan_keeps_the_states_that_are_still_whole() {
    let mut board = Board::new(0, None);
    board.write("a", "a");
    let early = board.head();
    board.write("b", "bc");
    board.volume.keep(id(0)).unwrap();
    board.cost(&early);
    board.write("a", "ad");
    board.volume.keep(id(1)).unwrap();
    // The new file gets the number that `b` has in limbo.
    board.fs.create(&Spot::live("new"), New::File).unwrap();
    board.fs.edit(&Spot::live("a")).unwrap().write_at(CHUNK, &[b'c'; CHUNK as usize]).unwrap();
    assert_eq!(board.volume.rescan(&Scan::default()).unwrap().lost, [id(1)]);
    assert_eq!((board.volume.label().len(), board.volume.space().unwrap().limbo_bytes), (0, 0));
    board.cut(Loss::Whole);
    board.reopen().unwrap();
    board.check();
}

#[test]
fn a_copy_in_one_state_and_a_replaced_file_are_not_fetched() {
    let mut board = Board::new(0, None);
    let one = board.with_file(&board.head(), "a", "abc");
    let both = board.with_file(&one, "copy", "abc");
    let demand = crate::Demand::between(&board.head(), &both).unwrap();
    assert_eq!((demand.chunks, demand.added_entries, demand.added_bytes), (6, 2, 6 * CHUNK));
    assert_eq!(board.cost(&both), [3, 6, 0]);
    let replaced = board.with_file(&board.without("a"), "a", "xbc");
    assert_eq!(board.cost(&replaced), [1, 3, 0]);
}

#[test]
fn a_state_is_kept_exactly_if_its_fold_has_happened() {
    for step in 0.. {
        let mut board = Board::new(step, None);
        board.write("gone", "g");
        board.write("a", "ab");
        board.volume.keep(id(0)).unwrap();
        let target = board.with_file(&board.without("gone"), "a", "xbc");
        board.volume.fetch(&target, &board.source, &|| false).unwrap();
        assert!(board.volume.fold_and_keep(&target, id(0)).is_err());
        board.disk.fail_step(board.disk.counts().steps + step);
        if board.volume.fold_and_keep(&target, id(1)).is_ok() {
            return assert!(step > 0 && board.volume.kept()[&id(1)] == target);
        }
        board.cut(Loss::Whole);
        board.reopen().unwrap();
        assert_eq!(board.volume.kept().contains_key(&id(1)), board.head() == target);
        board.check();
    }
}

#[test]
fn neither_an_append_nor_an_abort_hides_that_a_file_was_cut() {
    let mut board = Board::new(0, None);
    board.write("a", "ab");
    board.volume.keep(id(0)).unwrap();
    let target = board.with_file(&board.head(), "a", "abc");
    board.volume.aim(&target).unwrap();
    board.fs.edit(&Spot::live("a")).unwrap().set_len(CHUNK).unwrap();
    assert!(matches!(board.fold(&target), Err(Error::Damaged(_))));
    assert_eq!(board.volume.rescan(&Scan::default()).unwrap().lost, [id(0)]);
    assert_eq!(board.cost(&target), [2, 2, 0]);
}

#[test]
fn a_fold_whose_undo_does_not_fit_replaces_the_older_states_in_one_step() {
    for step in 0.. {
        let mut board = Board::new(step, None);
        board.write("gone", "g");
        board.write("log", "abcd");
        board.volume.keep(id(0)).unwrap();
        let target = board.with_file(&board.without("gone"), "log", "ax");
        board.volume.fetch(&target, &board.source, &|| false).unwrap();
        // Three chunks of undo, and one of redo.
        for spare in [3, 4] {
            let free = 2 * STAGE_RESERVE_BYTES + spare * CHUNK;
            board.disk.set_capacity_bytes(board.disk.used_bytes() + free);
            assert_eq!(board.volume.undo_fits(&target).unwrap(), spare == 4);
        }
        board.disk.fail_step(board.disk.counts().steps + step);
        if board.volume.fold_and_keep_only(&target, id(1)).is_ok() {
            let space = board.volume.space().unwrap();
            return assert!(step > 0 && space.limbo_bytes + space.pack_bytes == 0);
        }
        board.cut(Loss::Whole);
        board.reopen().unwrap();
        let only = id(u64::from(board.head() == target));
        assert_eq!(Vec::from_iter(board.volume.kept().keys()), [&only]);
        board.check();
    }
}

#[test]
fn freeing_space_removes_only_what_the_target_lacks() {
    for (cuts_changed, left, cost) in [(false, 6, [4, 4, 1]), (true, 4, [5, 5, 0])] {
        let mut board = Board::new(0, None);
        board.write("same", "st");
        board.write("db", "abcd");
        board.write("monday", "mno");
        board.volume.keep(id(0)).unwrap();
        let target = board.with_file(&board.head(), "tuesday", "uvw");
        let target = board.edited(&target, |it| it.remove(&it.locate(b"monday")?));
        let target = board.with_file(&target, "db", "abxd");
        board.volume.free_space_for(&target, cuts_changed).unwrap();
        assert!(board.volume.kept().is_empty());
        assert_eq!(board.disk.used_bytes(), left * CHUNK);
        assert_eq!(board.cost(&target), cost);
    }
}
