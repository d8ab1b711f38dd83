//! What a volume commits: named roots, and a blob of format byte, phase byte and label.
//!
//! A kept state has the name `EPOCH.SEQ`, or `EPOCH.SEQ@TIME`.

use std::collections::BTreeMap;

use hedgerow_replication::CkptId;

use super::KEPT_MAX;
use super::rescan::Draft;
use crate::tree::{Commit, Root};
use crate::{Error, Result};

#[derive(Clone, Default)]
pub(crate) struct Record {
    pub(crate) phase: Phase,
    /// From the intent on, this is the label of the target.
    pub(crate) label: Vec<u8>,
    pub(crate) head: Root,
    pub(crate) kept: BTreeMap<CkptId, Root>,
    /// The inode table of the head.
    pub(crate) inodes: Root,
    /// Sampled hashes of the head, to find duplicates.
    pub(crate) samples: Root,
    /// The places of the chunks in the packs.
    pub(crate) places: Root,
    pub(crate) target: Root,
    /// The rows of the stage.
    pub(crate) staged: Root,
    /// The files of the head that may have bytes behind their end, by the key of their first slot.
    pub(crate) growing: Root,
    /// The folders that the running fold moves, in order.
    pub(crate) moves: Root,
    /// When each state was kept, in Unix seconds, or 0. A commit fills this in.
    pub(crate) times: BTreeMap<CkptId, u64>,
    pub(crate) live: Live,
}

/// What is known of a folder that others change. It may be ahead of the last commit, and a fold ends it.
#[derive(Clone, Default)]
pub(crate) struct Live {
    /// The hot extents, by their keys. The head's chunks in them stay in the packs.
    pub(super) hot: Root,
    /// The same for whole files, by the key of their first slot.
    pub(super) secured: Root,
    /// The head at the last cut, if it has advanced without one.
    pub(super) at_cut: Root,
    /// How far each generation of the guard was read. This and the next fields are only in memory.
    pub(super) ingested: BTreeMap<u64, u64>,
    pub(super) draft: Option<Draft>,
    /// A state whose chunks are being packed.
    pub(super) incoming: Root,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Phase {
    /// The folder holds the head.
    #[default]
    Rest = 0,
    Detach = 1,
    Attach = 2,
}

impl Record {
    pub(crate) fn keep(&mut self, id: CkptId, state: Root) -> Result<()> {
        if self.kept.get(&id).is_some_and(|other| *other != state) {
            return Err(Error::invalid(format!("another snapshot is kept as {id}: drop it first")));
        }
        self.kept.insert(id, state);
        if self.kept.len() > KEPT_MAX {
            return Err(Error::invalid(format!("{KEPT_MAX} snapshots are kept: drop one first")));
        }
        Ok(())
    }

    pub(super) fn decode(commit: &Commit) -> Result<Self> {
        let (phase, label) = match commit.blob.as_slice() {
            [] => return Ok(Self::default()),
            [FORMAT, 0, label @ ..] => (Phase::Rest, label),
            [FORMAT, 1, label @ ..] => (Phase::Detach, label),
            [FORMAT, 2, label @ ..] => (Phase::Attach, label),
            _ => return Err(Error::invalid("the volume has a newer format: update Hedgerow")),
        };
        let kept = commit.roots.iter().filter_map(|(name, root)| {
            let (name, time) = name.split_once('@').unwrap_or((name, "0"));
            let (epoch, seq) = name.split_once('.')?;
            let id = CkptId { epoch: epoch.parse().ok()?, seq: seq.parse().ok()? };
            Some(((id, root.clone()), (id, time.parse::<u64>().ok()?)))
        });
        let (kept, times) = kept.unzip();
        let mut record = Self { phase, label: label.to_vec(), kept, times, ..Self::default() };
        for (name, root) in record.named() {
            *root = commit.root(name);
        }
        Ok(record)
    }

    pub(super) fn encode(mut self) -> Commit {
        let mut roots =
            BTreeMap::from(self.named().map(|(name, it)| (name.to_owned(), it.clone())));
        roots.extend(self.kept.into_iter().map(|(id, state)| match self.times.get(&id) {
            None | Some(0) => (format!("{}.{}", id.epoch, id.seq), state),
            Some(time) => (format!("{}.{}@{time}", id.epoch, id.seq), state),
        }));
        Commit { roots, blob: [&[FORMAT, self.phase as u8], &self.label[..]].concat() }
    }

    fn named(&mut self) -> [(&'static str, &mut Root); 11] {
        [
            ("head", &mut self.head),
            ("inodes", &mut self.inodes),
            ("samples", &mut self.samples),
            ("places", &mut self.places),
            ("target", &mut self.target),
            ("staged", &mut self.staged),
            ("growing", &mut self.growing),
            ("moves", &mut self.moves),
            ("hot", &mut self.live.hot),
            ("secured", &mut self.live.secured),
            ("at-cut", &mut self.live.at_cut),
        ]
    }
}

const FORMAT: u8 = 1;
