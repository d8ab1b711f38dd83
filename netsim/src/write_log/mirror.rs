//! The real volume of a target, on disks in memory. Each state that arrives is staged and folded, and a takeover folds
//! the log on top. The folder and the kept states are compared with [`content`] after each fold and each crash.
//!
//! A fold takes no simulated time, so a crash would never hit one. Therefore the fold of the newest state is put off
//! until something needs it. When the agent ends, a random part of that fold is done.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use hedgerow_core::state::table::CheckpointId;
use hedgerow_replication::CkptId;
use hedgerow_replication::vfs::{Loss, MemVfs};
use hedgerow_volume::follow::Tail;
use hedgerow_volume::fs::{Fs, MemFs, Spot};
use hedgerow_volume::scan::Scan;
use hedgerow_volume::state::{CHUNK, Editor, Kind, ROOT, View, chunk_id};
use hedgerow_volume::tree::Root;
use hedgerow_volume::volume::{Slot, Volume};

use super::content::{self, Files};
use crate::seed::Stream;
use crate::service::Point;
use crate::store::ckpt;

/// Each error is a fault of the production code: no disk fails here, except in a crash.
#[derive(Debug)]
pub(crate) struct Mirror {
    log: MemVfs,
    index: MemVfs,
    folder: MemFs,
    volume: Option<Volume>,
    /// The newest state, until its fold has returned.
    due: Option<(CkptId, Point)>,
    /// The states that the volume must be able to read.
    kept: BTreeMap<CkptId, Point>,
    /// What the folder may hold: the result of the last fold that has returned, or of a later one. None: no files.
    heads: Vec<Option<Point>>,
}

impl Mirror {
    pub(super) fn new(log: MemVfs, seed: u64) -> Self {
        let (index, folder, kept) = (MemVfs::new(seed), MemFs::new(seed), BTreeMap::new());
        Self { log, index, folder, volume: None, due: None, kept, heads: vec![None] }
    }

    /// The store has got a state.
    pub(crate) fn on_state(&mut self, id: CheckpointId, point: Point) -> Result<()> {
        let folded = self.fold_due().and_then(|()| self.check());
        self.due = Some((ckpt(id), point));
        folded
    }

    /// Prepares the folder for a start from a stored state, with or without the log after it. Returns its content.
    pub(crate) fn start(&mut self, id: CheckpointId, point: Point, replays: bool) -> Result<Point> {
        self.on_state(id, point)?;
        self.fold_due()?;
        let reached = self.fold_to_start(ckpt(id), replays)?;
        self.check().map(|()| reached)
    }

    /// Opens the volume if necessary, which finishes an interrupted fold, and compares all bytes.
    pub(crate) fn check(&mut self) -> Result<()> {
        if self.heads == [None] {
            return Ok(());
        }
        let (found, heads) = (read_folder(self.open()?.1)?, &self.heads);
        let is_found = |it: &Option<Point>| it.map(content::files).unwrap_or_default() == found;
        ensure!(heads.iter().any(is_found), "the folder has the bytes of none of {heads:?}");
        for (id, point) in self.kept.clone() {
            let found = read_state(self.open()?.0, id)?;
            ensure!(found == content::files(point), "state {id} lacks the bytes of {point}");
        }
        Ok(())
    }

    /// The agent ends at a random step of the due fold, or of a takeover from the state `replays`.
    pub(super) fn interrupt(&mut self, replays: Option<CheckpointId>, rng: &mut Stream) {
        let replays = replays.map(ckpt);
        if replays.is_some() {
            // After a failure the fold stays due, so its next attempt reports that.
            let _ = self.fold_due();
        }
        match (rng.percent(50), rng.below(STEPS_MAX)) {
            (true, step) => self.index.crash_before_step(self.index.steps() + step),
            (false, step) => self.folder.crash_before_step(self.folder.counts().steps + step),
        }
        let _ = match replays {
            Some(id) => self.fold_to_start(id, true).map(drop),
            None => self.fold_due(),
        };
        self.volume = None;
        self.index.crash(Loss::Nothing);
        self.folder.revive();
    }

    pub(super) fn lose_power(&mut self, loss: Loss) {
        self.volume = None;
        self.index.crash(loss);
        self.folder.crash();
    }

    fn open(&mut self) -> Result<(&mut Volume, &MemFs)> {
        let mut volume = match self.volume.take() {
            Some(volume) => volume,
            None => Volume::open(Arc::new(self.index.clone()), Arc::new(self.folder.clone()))?,
        };
        if volume.head().is_empty() {
            volume.rescan(&Scan::default())?;
        }
        Ok((self.volume.insert(volume), &self.folder))
    }

    /// Stages the due state as a fetch does: from the volume, then from the log, then from the peer. Then folds.
    fn fold_due(&mut self) -> Result<()> {
        let Some((id, point)) = self.due else { return Ok(()) };
        if self.kept.get(&id) != Some(&point) {
            // One older state stays, so the fold must save its undo.
            let last = self.kept.range(..id).next_back().map(|(id, point)| (*id, *point));
            self.kept = last.into_iter().collect();
            self.heads.push(Some(point));
            let (last, log) = (last.map(|(id, _)| id), Arc::new(self.log.clone()));
            let (volume, files) = (self.open()?.0, content::files(point));
            let others =
                Vec::from_iter(volume.kept().keys().copied().filter(|it| Some(*it) != last));
            if !others.is_empty() {
                volume.drop_states(&others)?;
            }
            let target = describe(volume, &files)?;
            let mut lacking = volume.lacking(&target, Slot::default(), usize::MAX)?.0;
            if let Some(from) = last
                && let Ok(mut tail) =
                    Tail::read_on(volume.trees(), &kept_root(volume, from)?, log, from, Some(id))
            {
                lacking = tail.stage_for(volume, &target, lacking)?;
            }
            for chunk in lacking {
                let file =
                    &files[&target.path(chunk.slot.number)?.context("a file has no name")?];
                let offset = (chunk.slot.index * CHUNK) as usize;
                volume.put_checked(&chunk, &file[offset..][..chunk.len])?;
            }
            volume.fold_and_keep(&target, id)?;
            self.kept.insert(id, point);
            self.heads = vec![Some(point)];
        }
        self.due = None;
        Ok(())
    }

    fn fold_to_start(&mut self, id: CkptId, replays: bool) -> Result<Point> {
        let mut point = *self.kept.get(&id).context("the state is not folded")?;
        let (log, volume) = (Arc::new(self.log.clone()), self.open()?.0);
        let mut target = kept_root(volume, id)?;
        if replays {
            let tail = Tail::read_on(volume.trees(), &target, log, id, None)?;
            point.writes += tail.replayed().changes;
            target = tail.into_state(volume)?;
        }
        self.heads.push(Some(point));
        self.open()?.0.fold(&target, &[])?;
        self.heads = vec![Some(point)];
        Ok(point)
    }
}

/// The root of a state with these files. A file of the head keeps its number.
fn describe(volume: &Volume, files: &Files) -> Result<Root> {
    let mut editor = Editor::new(volume.trees(), volume.head())?;
    for child in volume.head().children(ROOT) {
        let (name, _) = child?;
        if !files.contains_key(&name) {
            editor.remove(&editor.locate(&name)?)?;
        }
    }
    for (name, bytes) in files {
        let number = match editor.resolve(name)? {
            Some(number) => number,
            None => editor.create(&editor.locate(name)?, Kind::File, content::STAMP)?,
        };
        editor.resize(number, bytes.len() as u64)?;
        for (index, chunk) in (0..).zip(bytes.chunks(CHUNK as usize)) {
            editor.set_chunk(number, index, chunk_id(chunk))?;
        }
    }
    Ok(editor.finish()?)
}

fn kept_root(volume: &Volume, id: CkptId) -> Result<Root> {
    volume.kept().get(&id).cloned().with_context(|| format!("state {id} is lost"))
}

fn read_state(volume: &Volume, id: CkptId) -> Result<Files> {
    let (root, mut files) = (kept_root(volume, id)?, Files::new());
    for child in root.children(ROOT) {
        let (name, number) = child?;
        let (size, bytes) =
            (root.node(number)?.map_or(0, |it| it.size), files.entry(name).or_default());
        for index in 0..size.div_ceil(CHUNK) {
            bytes.extend(volume.read(&root, Slot::new(number, index))?);
        }
    }
    Ok(files)
}

/// Reads the files as a service does, without the index.
fn read_folder(folder: &MemFs) -> Result<Files> {
    let mut files = Files::new();
    for name in folder.list(&Spot::live(""))? {
        let name = name?;
        let file = folder.open(&Spot::live(&*name))?;
        let mut bytes = vec![0; file.status()?.size as usize];
        file.read_at(0, &mut bytes)?;
        files.insert(name, bytes);
    }
    Ok(files)
}

/// About the most steps that one fold takes on one disk.
const STEPS_MAX: u64 = 32;
