//! What a volume commits: named roots, and a blob of format byte, phase byte and label.

use std::collections::BTreeMap;

use hedgerow_replication::CkptId;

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
    pub(super) fn decode(commit: &Commit) -> Result<Self> {
        let (phase, label) = match commit.blob.as_slice() {
            [] => return Ok(Self::default()),
            [FORMAT, 0, label @ ..] => (Phase::Rest, label),
            [FORMAT, 1, label @ ..] => (Phase::Detach, label),
            [FORMAT, 2, label @ ..] => (Phase::Attach, label),
            _ => return Err(Error::invalid("the volume has a newer format: update Hedgerow")),
        };
        let kept = commit.roots.iter().filter_map(|(name, root)| {
            let (epoch, seq) = name.split_once('.')?;
            Some((CkptId { epoch: epoch.parse().ok()?, seq: seq.parse().ok()? }, root.clone()))
        });
        let mut record =
            Self { phase, label: label.to_vec(), kept: kept.collect(), ..Self::default() };
        for (name, root) in record.named() {
            *root = commit.root(name);
        }
        Ok(record)
    }

    pub(super) fn encode(mut self) -> Commit {
        let mut roots =
            BTreeMap::from(self.named().map(|(name, it)| (name.to_owned(), it.clone())));
        roots
            .extend(self.kept.into_iter().map(|(id, it)| (format!("{}.{}", id.epoch, id.seq), it)));
        Commit { roots, blob: [&[FORMAT, self.phase as u8], &self.label[..]].concat() }
    }

    fn named(&mut self) -> [(&'static str, &mut Root); 8] {
        [
            ("head", &mut self.head),
            ("inodes", &mut self.inodes),
            ("samples", &mut self.samples),
            ("places", &mut self.places),
            ("target", &mut self.target),
            ("staged", &mut self.staged),
            ("growing", &mut self.growing),
            ("moves", &mut self.moves),
        ]
    }
}

const FORMAT: u8 = 1;
