//! A state travels as a delta, frame by frame, as between two real boards of the present release.
//!
//! The sender makes the first frame and sends the head. A delta of one frame goes with its head. Otherwise the
//! receiver first says how many chunks it has from an earlier attempt, and the sender continues there. Each frame
//! is made and stored at its own time, so captures, removals and faults happen between two frames.

use hedgerow_replication::ManifestHash;
use hedgerow_replication::delta::DeltaError;

use super::{FETCH_TIMEOUT, Failure, Fetch, Stage};
use crate::faults::Fault;
use crate::queue::BoardIndex;
use crate::store::{Bytes, Frame, Sending, States};
use crate::time::Nanos;
use crate::world::World;
use crate::world::task::Task;

/// After bits have flipped, one attempt may fail on a stored frame and one on the old state. The third attempt fetches
/// the full state.
const FAILED_DELTAS_MAX: u32 = 2;

/// A delta between two of its steps.
#[derive(Debug)]
pub(super) struct Flow {
    sending: Sending,
    /// The head, until it has arrived.
    head: Option<Vec<u8>>,
    frame: Frame,
}

impl World {
    /// Whether both boards know deltas. An older board gets and sends states in its own format.
    pub(super) fn uses_deltas(&self, fetch: &Fetch) -> bool {
        let is_older = |board: BoardIndex| self.boards[usize::from(board)].is_older;
        self.plan.states == States::Bytes && !is_older(fetch.board) && !is_older(fetch.peer)
    }

    /// The other board begins the delta, and sends its head.
    pub(super) fn send_head(&mut self, fetch: Fetch, theirs: &[ManifestHash]) {
        let link_bytes = self.bytes_of(&fetch.instance);
        let store = self.store_of(fetch.peer, &fetch);
        let begun = store.begin_delta(fetch.id, theirs, link_bytes).and_then(|mut sending| {
            let frame = store.next_frame(&mut sending)?;
            Ok(Flow { head: Some(sending.head()), sending, frame })
        });
        let flow = match begun {
            Ok(flow) => flow,
            Err(error) => return self.on_send_error(fetch, error),
        };
        let left = if flow.sending.is_done() { flow.frame.link_bytes } else { 0 };
        let transit = self.transit(fetch.peer, fetch.board);
        self.send_part(Fetch { stage: Stage::DeltaData(Box::new(flow)), left, ..fetch }, transit);
    }

    /// The head or a frame has arrived.
    pub(super) fn flow(&mut self, mut fetch: Fetch, mut flow: Box<Flow>) {
        let (board, peer) = (fetch.board, fetch.peer);
        fetch.deadline = self.now + FETCH_TIMEOUT;
        if let Some(head) = flow.head.take() {
            let is_one_frame = flow.sending.is_done();
            let done = match self.store_of(board, &fetch).open_delta(&head, is_one_frame) {
                Ok(done) => done,
                Err(error) => return self.on_receive_error(fetch, error),
            };
            if !is_one_frame {
                let round_trip = self.transit(board, peer) + self.transit(peer, board);
                if done == 0 {
                    return self.send_frame(fetch, flow, round_trip);
                }
                flow.sending.resume_at(done);
                return self.send_next_frame(fetch, flow, round_trip);
            }
        }
        match self.store_of(board, &fetch).accept_frame(&flow.frame.bytes) {
            Ok(true) => {
                let takes = self.fsync_of_state(board);
                self.later(self.now + takes, Task::Fetch(Box::new(fetch)));
            }
            Ok(false) => self.send_next_frame(fetch, flow, 0),
            // The simulated network never corrupts bytes, so the frame itself is wrong.
            Err(error @ DeltaError::Damaged { .. }) => self.faulty_delta(fetch, &error),
            Err(error) => self.on_receive_error(fetch, error),
        }
    }

    /// The disk has synced the state that the frames describe.
    pub(super) fn finish_delta(&mut self, fetch: Fetch) {
        let (board, instance) = (fetch.board, &fetch.instance);
        let store = self.store_of(board, &fetch);
        let Err(error) = store.finish_delta() else { return self.fetch_ends(fetch, Ok(())) };
        let failed = store.failed_deltas();
        if failed > FAILED_DELTAS_MAX {
            let text =
                format!("fails {failed} times in a row to get a state of {instance}: {error}");
            self.report_violation("copies-recover-from-damage", Some(board), text);
        }
        let newest = self.board(board).host.store.ids(instance).next_back();
        if let Some(newest) = newest.filter(|_| error.blames_old_state()) {
            self.forget_unreadable(board, instance, newest);
        }
        self.on_receive_error(fetch, error);
    }

    fn send_next_frame(&mut self, fetch: Fetch, mut flow: Box<Flow>, transit: Nanos) {
        match self.store_of(fetch.peer, &fetch).next_frame(&mut flow.sending) {
            Ok(frame) => flow.frame = frame,
            Err(error) => return self.on_send_error(fetch, error),
        }
        self.send_frame(fetch, flow, transit);
    }

    fn send_frame(&mut self, fetch: Fetch, flow: Box<Flow>, transit: Nanos) {
        let left = flow.frame.link_bytes;
        self.send_part(Fetch { stage: Stage::DeltaData(flow), left, ..fetch }, transit);
    }

    fn on_send_error(&mut self, fetch: Fetch, error: DeltaError) {
        match error {
            DeltaError::Store(error) => self.on_pack_error(fetch, &error.into()),
            error => self.faulty_delta(fetch, &error),
        }
    }

    fn on_receive_error(&mut self, fetch: Fetch, error: DeltaError) {
        match error {
            DeltaError::Store(error) => self.fetch_ends(fetch, Err(Failure::Local(error.into()))),
            DeltaError::Damaged { .. } => {
                self.mark_effect(|fault| *fault == Fault::StoreRot { node: fetch.board });
                self.fetch_refused(fetch, &error.to_string());
            }
            DeltaError::AncestorMissing { .. } | DeltaError::Unfinished { .. } => {
                self.fetch_refused(fetch, &error.to_string());
            }
            error => self.faulty_delta(fetch, &error),
        }
    }

    /// Reports an error that no fault of a disk or of the network explains. Real boards would hide such a bug, because
    /// they fall back to the full state.
    fn faulty_delta(&mut self, fetch: Fetch, error: &DeltaError) {
        let text =
            format!("gets a faulty delta of {} from n{}: {error}", fetch.instance, fetch.peer);
        self.report_violation("deltas-give-their-state", Some(fetch.board), text);
        self.fetch_refused(fetch, &error.to_string());
    }

    fn store_of(&mut self, board: BoardIndex, fetch: &Fetch) -> &mut Bytes {
        let store = self.board(board).host.store.production(&fetch.instance);
        store.expect("only runs with the production store use deltas")
    }
}
