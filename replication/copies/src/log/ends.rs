//! Where the logs on this board end. The node compares that with its peers after a restart.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;

use hedgerow_core::base::id::Epoch;
use hedgerow_core::interface::lineage::{self, LineageReport};
use hedgerow_replication::CkptId;
use hedgerow_replication::log::{self, Position};
use hedgerow_sys::files::{sync_folder, write_durably};

use super::LogFolder;
use super::messages::BATCH_BYTES;
use crate::folder::EpochMarker;
use crate::store_worker::{StoreWorker, ckpt, to_checkpoint_id};

/// The file with the last position of a file server whose segments are removed.
const END: &str = "end";
/// The file with the last epoch in which the service has started without a file server.
const OFF: &str = "off";

impl LogFolder {
    /// Durably records a start without a file server. Only the first call of an epoch writes. Blocks.
    pub fn record_off(&self, epoch: Epoch) -> io::Result<()> {
        if self.last_off() == Some(epoch) {
            return Ok(());
        }
        DirBuilder::new().recursive(true).mode(0o700).create(self.path())?;
        sync_folder(self.path())?;
        write_durably(&self.path().join(OFF), epoch.0.to_string().as_bytes())
    }

    /// The last epoch with such a start. An unreadable record counts for all epochs.
    pub(crate) fn last_off(&self) -> Option<Epoch> {
        match fs::read_to_string(self.path().join(OFF)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            read => Some(Epoch(read.ok().and_then(|text| text.parse().ok()).unwrap_or(u64::MAX))),
        }
    }

    /// Removes the segments of a file server that has ended at `end`, and keeps that position. Blocks.
    pub(super) fn close_at(&self, end: Position) {
        // Without the position, the standby continues after a restart. The next server removes leftover segments.
        let _ = serde_json::to_vec(&end).map(|json| fs::write(self.path().join(END), json));
        let _ =
            log::remove_before(&self.segments(), CkptId { seq: end.state.seq + 1, ..end.state });
    }

    /// The end of the received log after the state `id`.
    fn received_after(&self, id: CkptId) -> Position {
        let (inbox, mut end) = (self.inbox(), Position::of(id));
        let limit = Position::of(CkptId { seq: u64::MAX, ..id });
        while let Ok(Some((_, next))) = log::read(&inbox, end, limit, BATCH_BYTES)
            && next > end
        {
            end = next;
        }
        end
    }
}

impl StoreWorker {
    /// Reads the ends of the logs that an earlier agent has left.
    pub fn log_ends(&mut self) -> Vec<LineageReport> {
        let newest = self.stored_states().unwrap_or_default().pop();
        let (folder, instance) = (self.log_folder(), &self.instance);
        let received = newest.map(|id| folder.received_after(ckpt(id)));
        let closed = fs::read(folder.path().join(END)).ok();
        let closed = closed.and_then(|json| serde_json::from_slice::<Position>(&json).ok());
        let open = log::segments(&folder.segments()).unwrap_or_default().pop();
        // A record is in its segment before it is sent, but segments are never synced.
        let written = match EpochMarker::read(&self.service) {
            Ok(Some(mark)) if !mark.lost_power() => LineageReport::WrittenExactly,
            _ => LineageReport::Written,
        };
        let reports = [
            folder.last_off().map(|epoch| LineageReport::RanWithoutLog(instance.clone(), epoch)),
            received.map(|end| LineageReport::Received(instance.clone(), for_node(end))),
            closed.map(|end| LineageReport::Written(instance.clone(), for_node(end))),
            open.map(|(state, offset)| {
                written(instance.clone(), for_node(Position { state, offset }))
            }),
        ];
        reports.into_iter().flatten().collect()
    }
}

pub(super) fn for_node(position: Position) -> lineage::Position {
    lineage::Position::new(to_checkpoint_id(position.state), position.offset)
}

pub(super) fn for_log(position: lineage::Position) -> Position {
    let (state, offset) = position.parts();
    Position { state: ckpt(state), offset }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_without_a_file_server_is_recorded_or_fails() {
        let store = tempfile::tempdir().unwrap();
        let folder = LogFolder::in_store(store.path());
        assert_eq!(folder.last_off(), None);
        folder.record_off(Epoch(3)).unwrap();
        // This blocks the temporary file of each further write.
        fs::create_dir(folder.path().join("off.tmp")).unwrap();
        folder.record_off(Epoch(3)).unwrap();
        folder.record_off(Epoch(4)).unwrap_err();
        assert_eq!(folder.last_off(), Some(Epoch(3)));
        fs::write(folder.path().join(OFF), "damaged").unwrap();
        assert_eq!(folder.last_off(), Some(Epoch(u64::MAX)));
    }
}
