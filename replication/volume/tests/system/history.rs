//! Random work on one volume, and what that volume may hold after a power cut.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::sync::Arc;

use hedgerow_replication::CkptId;
use hedgerow_replication::restore::RestoreOptions;
use hedgerow_replication::vfs::OsVfs;
use hedgerow_testkit::{CardReader, Health, Unflushed};
use hedgerow_volume::Result;
use hedgerow_volume::fs::OsFs;
use hedgerow_volume::scan::Scan;
use hedgerow_volume::state::random::Edits;
use hedgerow_volume::state::{CHUNK, Editor, Link, Number, ROOT, View};
use hedgerow_volume::tree::{Hash, Root, Trees};
use hedgerow_volume::volume::{Slot, Volume};

use crate::compare::{self, files};

/// Where a cut has landed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Phase {
    Stage,
    /// Directly after a complete stage was saved.
    Saved,
    Prepare,
    Detach,
    Attach,
    /// Directly after a finished fold.
    Rest,
    /// While a volume with an interrupted fold opens.
    Recovery,
    Abort,
    Keep,
    Collect,
}

pub(crate) struct History {
    reader: CardReader,
    edits: Edits,
    /// The result of the last finished call, and that of the interrupted one.
    allowed: Vec<States>,
    /// The files that the stage may have appended to.
    growing: BTreeSet<Number>,
    last_cut: Phase,
    dirsync: bool,
}

#[derive(Clone, PartialEq, Debug)]
struct States {
    head: Hash,
    kept: BTreeMap<CkptId, Hash>,
}

impl History {
    pub(crate) fn new(reader: CardReader, seed: u64) -> Self {
        for name in ["live", "limbo"] {
            fs::create_dir(reader.card.path().join(name)).unwrap();
        }
        let (edits, allowed, growing) = (Edits::new(seed), Vec::new(), BTreeSet::new());
        let mut history =
            Self { reader, edits, allowed, growing, last_cut: Phase::Rest, dirsync: false };
        let mut volume = history.open().unwrap();
        volume.rescan(&Scan::default()).unwrap();
        history.allowed.push(States::of(&volume));
        history
    }

    /// Checks the result of the previous cut, and works until the next one.
    pub(crate) fn cut(&mut self) -> Phase {
        self.last_cut = self.work().unwrap_err();
        // Without `dirsync`, a small phase is one transaction of the journal, and is never half done.
        self.dirsync = self.one_in(3);
        let seed = self.edits.below(u64::MAX);
        let unflushed = match self.reader.card.file_system() {
            "btrfs" => Unflushed::Reordered { seed },
            _ => Unflushed::Torn { seed },
        };
        self.reader.power_cycle(unflushed, self.dirsync.then_some("dirsync").as_slice());
        self.last_cut
    }

    /// Checks the result of the last cut, and that a scan agrees with it.
    pub(crate) fn finish(mut self) {
        let mut volume = self.open().unwrap();
        volume.rescan(&Scan::default()).unwrap();
        self.growing.clear();
        self.check(&volume);
    }

    fn work(&mut self) -> Result<(), Phase> {
        let is_interrupted =
            matches!(self.last_cut, Phase::Detach | Phase::Attach | Phase::Recovery)
                && fold_phase(&Trees::open(self.vfs()).unwrap()) != Phase::Prepare;
        let mut volume = match is_interrupted {
            true => self.risk(Phase::Recovery, Self::open)?,
            false => self.open().unwrap(),
        };
        self.check(&volume);
        if self.last_cut == Phase::Saved {
            compare::chunks(&volume, volume.target().unwrap(), &self.edits);
        }
        if volume.target().is_some() && self.one_in(3) {
            self.risk(Phase::Abort, |_| volume.abort())?;
            self.growing.clear();
            self.check(&volume);
        }
        loop {
            self.keep_or_drop(&mut volume)?;
            self.fold(&mut volume)?;
        }
    }

    fn keep_or_drop(&mut self, volume: &mut Volume) -> Result<(), Phase> {
        let id = CkptId { epoch: 1, seq: self.edits.below(3) };
        if !volume.kept().contains_key(&id) {
            self.allow(|it| _ = it.kept.insert(id, it.head));
            self.risk(Phase::Keep, |_| volume.keep(id))?;
        } else if self.one_in(2) {
            self.allow(|it| _ = it.kept.remove(&id));
            self.risk(Phase::Collect, |_| {
                volume.drop_states(&[id]).and_then(|()| volume.collect())
            })?;
        }
        self.confirm();
        Ok(())
    }

    fn fold(&mut self, volume: &mut Volume) -> Result<(), Phase> {
        let target = self.target(volume).unwrap();
        for (number, old) in files(volume.head()) {
            if target
                .node(number)
                .unwrap()
                .is_some_and(|it| it.size > old.size.next_multiple_of(CHUNK))
            {
                self.growing.insert(number);
            }
        }
        let saves = self.one_in(2);
        self.risk(Phase::Stage, |this| {
            volume.aim(&target)?;
            for chunk in volume.lacking(&target, Slot::default(), usize::MAX)?.0 {
                volume.put(chunk.slot, &this.edits.chunks[&chunk.id])?;
            }
            if !saves {
                return Ok(());
            }
            // The first call leaves duplicates to the fold, but the check of a saved stage reads them too.
            volume.lacking(&target, Slot::default(), usize::MAX)?;
            volume.save()
        })?;
        if saves && self.one_in(4) {
            return Err(Phase::Saved);
        }
        self.allow(|it| it.head = target.hash());
        self.risk(Phase::Prepare, |_| volume.fold(&target, b""))
            .map_err(|_| fold_phase(volume.trees()))?;
        self.confirm();
        self.growing.clear();
        if self.one_in(2) {
            return Err(Phase::Rest);
        }
        self.check(volume);
        Ok(())
    }

    /// The interrupted target, or a successor of the head or of a kept state. It has a hard link if it has a file.
    fn target(&mut self, volume: &Volume) -> Result<Root> {
        if let Some(target) = volume.target().filter(|_| self.one_in(2)) {
            return Ok(target.clone());
        }
        let base =
            volume.kept().values().nth(self.edits.below(10) as usize).unwrap_or(volume.head());
        let count = if base.totals()?.entries < 5 { 25 } else { 10 };
        let mut editor =
            Editor::new(volume.trees(), &self.edits.edit(volume.trees(), base, count)?)?;
        let name = Link::new(ROOT, format!("link-{}", self.edits.below(u64::MAX)).as_bytes());
        let files = files(&editor);
        if !files.is_empty() {
            editor.link(self.edits.pick(&files).0, &name)?;
        }
        editor.finish()
    }

    /// Runs a call during which the card may die.
    fn risk<T>(&mut self, phase: Phase, call: impl FnOnce(&Self) -> Result<T>) -> Result<T, Phase> {
        // Somewhat more flushes than the call needs.
        let flushes = match phase {
            Phase::Prepare | Phase::Recovery if self.dirsync => 90,
            Phase::Prepare | Phase::Recovery | Phase::Abort => 24,
            _ => 70,
        };
        self.reader.card.die_after_flushes(Some(self.edits.below(flushes)));
        let result = call(self);
        self.reader.card.die_after_flushes(None);
        match self.reader.card.health() {
            Health::Good => Ok(result.unwrap()),
            _ => Err(phase),
        }
    }

    fn allow(&mut self, change: impl FnOnce(&mut States)) {
        self.allowed.push(self.allowed[0].clone());
        change(&mut self.allowed[1]);
    }

    /// The call has returned, so the older states must not come back.
    fn confirm(&mut self) {
        self.allowed.drain(..self.allowed.len() - 1);
    }

    fn check(&mut self, volume: &Volume) {
        let found = States::of(volume);
        assert!(self.allowed.contains(&found), "wrong states after a cut in {:?}", self.last_cut);
        if found.head != self.allowed[0].head {
            self.growing.clear();
        }
        self.allowed = vec![found];
        compare::folder(
            &self.reader.card.path().join("live"),
            volume.head(),
            &self.edits,
            &self.growing,
        );
        volume.kept().values().for_each(|state| compare::chunks(volume, state, &self.edits));
    }

    fn open(&self) -> Result<Volume> {
        let top = self.reader.card.path();
        let fs = OsFs::open(&top.join("live"), &top.join("limbo"), RestoreOptions::default())?;
        let mut volume = Volume::open(self.vfs(), Arc::new(fs))?;
        volume.set_compression(true);
        Ok(volume)
    }

    fn vfs(&self) -> Arc<OsVfs> {
        Arc::new(OsVfs::new(self.reader.card.path().join("index")).unwrap())
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.edits.below(count) == 0
    }
}

impl States {
    fn of(volume: &Volume) -> Self {
        let kept = volume.kept().iter().map(|(id, state)| (*id, state.hash())).collect();
        Self { head: volume.head().hash(), kept }
    }
}

/// How far a fold has come, by the phase byte of the last commit.
fn fold_phase(trees: &Trees) -> Phase {
    [Phase::Prepare, Phase::Detach, Phase::Attach][usize::from(trees.committed().blob[1])]
}
