//! The highest position of a received log that this board has confirmed. It tells damage in that log from a torn end.
//!
//! The file is never synced, so no fsync waits for it. It is written after the records are durable, so a power cut can
//! only make its position too low.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use hedgerow_replication::CkptId;
use hedgerow_replication::log::Position;

use crate::layout::LogFolder;

/// The record of one instance. Only the holder of its inbox lock may raise it.
pub(crate) struct Confirmed {
    path: PathBuf,
    file: Option<File>,
    position: Option<Position>,
}

impl Confirmed {
    /// Reads the record. A missing or damaged one has no position.
    pub(crate) fn open(folder: &LogFolder) -> Self {
        let path = folder.path().join("confirmed");
        let position = fs::read(&path).ok().and_then(|bytes| decode(&bytes));
        Self { path, file: None, position }
    }

    pub(super) fn position(&self) -> Option<Position> {
        self.position
    }

    /// Records a position that is durable. A failure costs only the report of later damage, so it is ignored.
    pub(crate) fn raise_to(&mut self, synced: Position) {
        if Some(synced) <= self.position {
            return;
        }
        self.position = Some(synced);

        if self.file.is_none() {
            self.file =
                File::options().write(true).create(true).truncate(false).open(&self.path).ok();
        }
        if let Some(file) = &self.file {
            let _ = file.write_all_at(&encode(synced), 0);
        }
    }
}

/// Epoch, sequence number and offset, and then their hash.
fn encode(position: Position) -> Vec<u8> {
    let numbers = [position.state.epoch, position.state.seq, position.offset];
    let mut bytes = numbers.map(u64::to_le_bytes).concat();
    bytes.extend(*blake3::hash(&bytes).as_bytes());
    bytes
}

fn decode(bytes: &[u8]) -> Option<Position> {
    let [epoch, seq, offset] = bytes.as_chunks().0.first_chunk()?.map(u64::from_le_bytes);
    let position = Position { state: CkptId { epoch, seq }, offset };
    (encode(position) == bytes).then_some(position)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_position_outlasts_its_agent_never_falls_and_is_not_guessed_from_damaged_bytes() {
        let store = hedgerow_testkit::temp_dir();
        let folder = LogFolder::in_store(store.path());
        fs::create_dir(folder.path()).unwrap();
        let at = |offset| Position { state: CkptId { epoch: 3, seq: 7 }, offset };

        Confirmed::open(&folder).raise_to(at(900));
        Confirmed::open(&folder).raise_to(at(100));
        assert_eq!(Confirmed::open(&folder).position(), Some(at(900)));

        let file = File::options().write(true).open(folder.path().join("confirmed")).unwrap();
        file.write_all_at(&[1], 20).unwrap();
        assert_eq!(Confirmed::open(&folder).position(), None);
    }
}
