//! Random histories: forwards, backwards and sideways, with faults on both disks.

use super::*;

#[test]
fn after_any_fault_the_folder_is_the_old_or_the_new_state() {
    for seed in hedgerow_testkit::seeds(8) {
        println!("seed {seed}");
        run(&mut Board::new(seed, None), 30);
    }
}

/// A scripted history that needs each rule of the stage, with a power cut at each step of each disk.
#[test]
fn a_fold_survives_a_power_cut_at_every_step() {
    for on_index in [false, true] {
        for step in 0.. {
            let mut board = Board::new(step, None);
            let old = board.with_file(&board.head(), "a", "abc");
            let old = board.with_file(&old, "b", "de");
            board.fold(&old).unwrap();
            board.volume.keep(id(0)).unwrap();
            let new = board.with_file(&old, "a", "ax yz");
            let new = board.edited(&new, |it| it.exchange(&it.locate(b"a")?, &it.locate(b"b")?));
            let model = copy(&new, &Trees::open(Arc::new(MemVfs::new(0))).unwrap()).unwrap();
            match on_index {
                true => board.vfs.crash_before_step(board.vfs.steps() + step),
                false => board.disk.crash_before_step(board.disk.counts().steps + step),
            }
            let result = (|| {
                let slot = Slot::new(old.resolve(b"a")?.unwrap(), 3);
                for last in [Volume::abort, Volume::save] {
                    board.volume.aim(&new)?;
                    board.volume.put(slot, &[b'y'; CHUNK as usize])?;
                    board.volume.save()?;
                    board.volume.put(slot, &[b'!'; CHUNK as usize])?;
                    last(&mut board.volume)?;
                }
                board.fold(&new)?;
                board.volume.collect()
            })();
            board.cut(Loss::Sectors);
            board.reopen().unwrap();
            assert!(board.head() == new || (result.is_err() && board.head() == old));
            board.fold(&copy(&model, board.volume.trees()).unwrap()).unwrap();
            board.check();
            if result.is_ok() {
                break;
            }
        }
    }
}

pub(super) fn run(board: &mut Board, rounds: u64) {
    // The model is on a disk without faults.
    let model = Trees::open(Arc::new(MemVfs::new(0))).unwrap();
    let mut states = vec![copy(&board.head(), &model).unwrap()];
    for round in 0..rounds {
        let edits = &mut board.source.edits;
        let back = edits.pick(&[0, 0, 0, 1, 2, 5]);
        let count = if round == 0 { 12 } else { edits.pick(&[0, 2, 6, 12]) };
        let base = &states[(states.len() - 1).saturating_sub(back)];
        let target = edits.edit(&model, base, count).unwrap();
        let (old, mut kept) = (board.head(), board.volume.kept().clone());
        board.plan_fault();
        let result = board.attempt(&target, round, &mut kept);
        board.recover(result.as_ref().err());
        match board.head() == target {
            true => assert!(old == target || board.volume.label() == target.hash()),
            false => assert!(board.head() == old && !matches!(result, Ok(true))),
        }
        assert!(kept.iter().all(|(id, state)| board.volume.kept()[id] == *state));
        if board.below(3) == 0 {
            board.volume.abort().unwrap();
        }
        if board.volume.record.growing.is_empty() {
            board.check();
        }
        states.push(target);
    }
    let head = board.head();
    assert_eq!(board.volume.rescan(&Scan::default()).unwrap().read_bytes, 0);
    assert_eq!(board.head(), head);
    board.check();
    board.volume.drop_states(&(0..rounds).map(id).collect::<Vec<_>>()).unwrap();
    assert_eq!(board.fs.list(&Area::Limbo.root()).unwrap().count(), 0);
    board.volume.collect().unwrap();
    assert_eq!(board.volume.space().unwrap().pack_bytes, 0);
}

impl Board {
    fn below(&mut self, bound: u64) -> u64 {
        self.source.edits.below(bound)
    }

    /// `kept` holds the states that must survive.
    fn attempt(
        &mut self,
        target: &Root,
        round: u64,
        kept: &mut BTreeMap<CkptId, Root>,
    ) -> Result<bool> {
        match self.below(8) {
            0 => self.volume.abort()?,
            1 | 2 => self.volume.collect()?,
            _ => {}
        }
        if self.below(2) == 0 {
            self.volume.keep(id(round))?;
            kept.insert(id(round), self.head());
        }
        if kept.len() > 3 {
            let id = self.source.edits.pick(&kept.keys().copied().collect::<Vec<_>>());
            kept.remove(&id);
            self.volume.drop_states(&[id])?;
        }
        // Chunks of a target that never comes.
        for _ in 0..self.below(4) {
            let slot = Slot::new(self.below(target.totals()?.next + 2), self.below(5));
            if self.below(2) == 0 {
                self.volume.allow_appends([Ok(slot.number)])?;
            }
            self.volume.put(slot, &[round as u8 + 1; CHUNK as usize])?;
        }
        let target = copy(target, self.volume.trees())?;
        let batches = Cell::new(self.source.edits.pick(&[1, 99, 99, 99]));
        let cancelled = || batches.replace(batches.get() - 1) == 0;
        self.volume.fold_from(&target, &target.hash(), &self.source, &cancelled)
    }

    fn plan_fault(&mut self) {
        let in_folder = self.disk.counts().steps + self.below(70);
        let in_index = self.vfs.steps() + self.below(50);
        match self.below(7) {
            0 | 1 => self.disk.crash_before_step(in_folder),
            2 => self.disk.fail_step(in_folder),
            3 => self.vfs.crash_before_step(in_index),
            4 => self.vfs.fail_sync_at_step(in_index),
            _ => {}
        }
    }

    fn recover(&mut self, error: Option<&Error>) {
        let is_planned =
            |error: &Error| assert!(error.to_string().contains("simulated"), "{error}");
        error.into_iter().for_each(is_planned);
        while self.below(2) == 0 {
            let loss = self.source.edits.pick(&Loss::ALL);
            self.cut(loss);
            self.plan_fault();
            self.reopen().err().iter().for_each(is_planned);
        }
        let loss = self.source.edits.pick(&Loss::ALL);
        self.cut(loss);
        self.reopen().unwrap();
    }
}

fn copy(state: &Root, into: &Trees) -> Result<Root> {
    let rows = state.range(Keys::all()).map(|row| row.map(|(key, value)| (key, Some(value))));
    into.apply(&Root::default(), rows)
}
