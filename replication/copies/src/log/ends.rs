//! Where the logs on this board end. The node compares that with its peers after a restart.

use std::fs;

use hedgerow_core::interface::lineage::{self, LineageReport};
use hedgerow_replication::CkptId;
use hedgerow_replication::log::{self, LogError, Position};

use crate::folder::EpochMarker;
use crate::layout::LogFolder;
use crate::state::{ckpt, to_checkpoint_id};
use crate::worker::StoreWorker;

/// The file with the last position of a file server whose segments are removed.
const END: &str = "end";

/// Reads the ends of the logs that an earlier agent has left.
pub fn log_ends(worker: &mut StoreWorker) -> Vec<LineageReport> {
    let newest = worker.storage.stored_states().unwrap_or_default().pop();
    let (folder, instance) = (worker.site.log_folder(), &worker.site.instance);
    let received = newest.map(|id| folder.received_after(ckpt(id)));

    let closed = fs::read(folder.path().join(END)).ok();
    let closed = closed.and_then(|json| serde_json::from_slice::<Position>(&json).ok());
    let open = log::segments(&folder.segments()).unwrap_or_default().pop();
    // A record is in its segment before it is sent, but segments are never synced.
    let written = match EpochMarker::read(&worker.site.service) {
        Ok(Some(mark)) if !mark.lost_power() => LineageReport::WrittenExactly,
        _ => LineageReport::Written,
    };

    let reports = [
        folder.last_off().map(|epoch| LineageReport::RanWithoutLog(instance.clone(), epoch)),
        received.map(|end| LineageReport::Received(instance.clone(), for_node(end))),
        closed.map(|end| LineageReport::Written(instance.clone(), for_node(end))),
        open.map(|(state, offset)| written(instance.clone(), for_node(Position { state, offset }))),
    ];
    reports.into_iter().flatten().collect()
}

impl LogFolder {
    /// Removes the segments of a file server that has ended at `end`, and keeps that position. Blocks.
    pub(super) fn close_at(&self, end: Position) {
        // The server may have sent further records on a direct link, and died before its report.
        let written = log::segments(&self.segments()).unwrap_or_default();
        let last = written.into_iter().find(|(state, _)| *state == end.state);
        let end = end.max(last.map_or(end, |(state, offset)| Position { state, offset }));

        // Without the position, the standby continues after a restart. The next server removes leftover segments.
        let _ = serde_json::to_vec(&end).map(|json| fs::write(self.path().join(END), json));
        let next = CkptId { seq: end.state.seq + 1, ..end.state };
        let _ = log::remove_before(&self.segments(), next);
    }

    /// The end of the received log after the state `id`.
    fn received_after(&self, id: CkptId) -> Position {
        let mut reached = Position::of(id);
        let read = log::for_each_change(&self.inbox(), id, None, |at, _| {
            reached = at;
            Ok::<_, LogError>(())
        });
        read.map_or(reached, |read| read.end)
    }
}

pub(super) fn for_node(position: Position) -> lineage::Position {
    lineage::Position::new(to_checkpoint_id(position.state), position.offset)
}

pub(super) fn for_log(position: lineage::Position) -> Position {
    let (state, offset) = position.parts();
    Position { state: ckpt(state), offset }
}
