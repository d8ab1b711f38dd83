//! Sent frames, for faults that repeat them.

use std::collections::{BTreeMap, VecDeque};

use crate::queue::BoardIndex;

/// The most recent frames that are kept for each direction.
const RECENT_FRAMES: usize = 20;
/// The first frames of each kind that are kept forever for each direction.
const OLD_FRAMES: usize = 4;
/// Kinds of message about terms and epochs: votes, heartbeats, leases and claims.
const AUTHORITY_KINDS: [std::ops::RangeInclusive<u16>; 2] = [48..=53, 80..=82];

/// The kind of message in which a board introduces itself.
const HELLO: u16 = 1;

/// Frames, oldest first.
type Frames = VecDeque<Vec<u8>>;

/// Frames by direction.
#[derive(Debug, Default)]
pub(super) struct Memory {
    recent: BTreeMap<(BoardIndex, BoardIndex), Frames>,
    old: BTreeMap<(BoardIndex, BoardIndex), BTreeMap<u16, Frames>>,
    hellos: BTreeMap<(BoardIndex, BoardIndex), Vec<u8>>,
}

impl Memory {
    /// Remembers a frame from one board to another.
    pub(super) fn record(&mut self, direction: (BoardIndex, BoardIndex), frame: &[u8]) {
        let frames = self.recent.entry(direction).or_default();
        frames.push_back(frame.to_vec());
        if frames.len() > RECENT_FRAMES {
            frames.pop_front();
        }
        let Some(kind) = frame.first_chunk::<2>().map(|kind| u16::from_le_bytes(*kind)) else {
            return;
        };
        if kind == HELLO {
            self.hellos.insert(direction, frame.to_vec());
        }
        if AUTHORITY_KINDS.iter().any(|kinds| kinds.contains(&kind)) {
            let old = self.old.entry(direction).or_default().entry(kind).or_default();
            if old.len() < OLD_FRAMES {
                old.push_back(frame.to_vec());
            }
        }
    }

    /// The last frames of a direction, oldest first.
    pub(super) fn recent(&self, direction: (BoardIndex, BoardIndex)) -> Vec<Vec<u8>> {
        self.recent.get(&direction).into_iter().flatten().cloned().collect()
    }

    /// The last `Hello` of a direction.
    pub(super) fn hello(&self, direction: (BoardIndex, BoardIndex)) -> Option<&[u8]> {
        self.hellos.get(&direction).map(Vec::as_slice)
    }

    /// The first frames of a direction about terms and epochs.
    pub(super) fn old(&self, direction: (BoardIndex, BoardIndex)) -> Vec<Vec<u8>> {
        self.old.get(&direction).into_iter().flat_map(BTreeMap::values).flatten().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_frames_and_the_first_about_terms_and_epochs_are_kept() {
        let mut memory = Memory::default();
        for n in 0..50 {
            memory.record((0, 1), &[16, 0, n]);
            memory.record((0, 1), &[80, 0, n]);
        }
        let recent = memory.recent((0, 1));
        assert_eq!((recent.len(), recent.last()), (RECENT_FRAMES, Some(&vec![80, 0, 49])));
        let old = memory.old((0, 1));
        assert_eq!(old, (0..4).map(|n| vec![80, 0, n]).collect::<Vec<_>>());
        assert!(memory.recent((1, 0)).is_empty() && memory.old((1, 0)).is_empty());
    }
}
