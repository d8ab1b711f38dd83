//! Services whose updates get a trial in place. Their clients write only after the board has announced the ports.

use hedgerow_core::interface::io::Report;
use hedgerow_core::service::order::Instance;

use super::World;
use super::shim::ports;
use super::task::Task;
use crate::queue::BoardIndex;
use crate::time::{MILLI, Nanos, SECOND};

/// Whether each update of this service is ordered with a trial.
pub(super) fn is_tried(service: &str) -> bool {
    service.starts_with("tried")
}

/// Whether the standby of this service tries its updates.
pub(super) fn is_tried_by_move(service: &str) -> bool {
    service.starts_with("tried-by-move")
}

impl World {
    /// Holds the report `Started` of a version on trial back.
    pub(super) fn begin_trial(
        &mut self,
        board: BoardIndex,
        instance: &Instance,
        serial: u64,
        report: Report,
    ) -> Report {
        let is_on_trial =
            self.board(board).node.as_ref().is_some_and(|it| it.is_on_trial(instance));
        let (&Report::Started { epoch, .. }, true) = (&report, is_on_trial) else { return report };
        self.later(self.now + PASSES_AFTER, Task::Passes(board, instance.clone(), serial));
        Report::Prepares { epoch }
    }

    pub(super) fn trial_passes(&mut self, board: BoardIndex, instance: &Instance, serial: u64) {
        let state = self.board(board);
        let process = state.process;
        let shim = state.host.shim(instance, serial).filter(|shim| shim.process == process);
        if let Some(epoch) = shim.map(|shim| shim.epoch) {
            self.report(board, instance, Report::Started { epoch, ports: ports() });
        }
    }

    /// Whether the client of a service can reach it. If not, the client tries again.
    pub(super) fn admits_client(
        &mut self,
        board: BoardIndex,
        instance: &Instance,
        serial: u64,
        again: fn(BoardIndex, Instance, u64) -> Task,
    ) -> bool {
        if !is_tried(&instance.service) {
            return true;
        }
        let state = self.board(board);
        let serving = state.node.as_ref().and_then(|node| node.directory().serving(instance));
        let is_announced =
            serving.is_some_and(|it| it.node == state.id && !it.endpoints.is_empty());
        if !is_announced && state.host.shim(instance, serial).is_some() {
            self.later(self.now + RETRY_DELAY, again(board, instance.clone(), serial));
        }
        is_announced
    }
}

/// A version that fails ends before this time.
const PASSES_AFTER: Nanos = 3 * SECOND;
const RETRY_DELAY: Nanos = 10 * MILLI;
