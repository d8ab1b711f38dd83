//! The content of checkpoints. The rest of the simulator handles states only by their IDs.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use hedgerow::hosted::Restored;
use hedgerow_core::service::order::Instance;
use hedgerow_core::state::table::CheckpointId;

use crate::queue::BoardIndex;
use crate::service::ServiceEvent;

/// The bytes of all folders and checkpoints.
#[derive(Default)]
pub(super) struct States {
    /// The content of each service's folder on each board.
    folders: BTreeMap<(BoardIndex, Instance), Arc<Restored>>,
    /// States that are being captured and are not durable yet.
    capturing: BTreeMap<(BoardIndex, Instance), (CheckpointId, Arc<Restored>)>,
    /// Durable states, with the boards that keep them.
    kept: BTreeMap<(Instance, CheckpointId), (Arc<Restored>, BTreeSet<BoardIndex>)>,
    /// States that no board keeps any more, but that may still be in transit to one.
    dropped: VecDeque<(Instance, CheckpointId)>,
}

/// The maximum number of dropped states whose content is remembered.
const DROPPED_MAX: usize = 64;

impl States {
    pub(super) fn in_folder(
        &self,
        board: BoardIndex,
        instance: &Instance,
    ) -> Option<Arc<Restored>> {
        self.folders.get(&(board, instance.clone())).cloned()
    }

    pub(super) fn kept(&self, instance: &Instance, id: CheckpointId) -> Option<Arc<Restored>> {
        self.kept.get(&(instance.clone(), id)).map(|(state, _)| state.clone())
    }

    /// Replaces the content of a folder.
    pub(super) fn write(&mut self, board: BoardIndex, instance: &Instance, state: Arc<Restored>) {
        self.folders.insert((board, instance.clone()), state);
    }

    /// Captures the content of a folder under this ID.
    pub(super) fn capture(&mut self, board: BoardIndex, instance: &Instance, id: CheckpointId) {
        let key = (board, instance.clone());
        if let Some(state) = self.folders.get(&key).cloned() {
            self.capturing.insert(key, (id, state));
        }
    }

    pub(super) fn see(&mut self, board: BoardIndex, event: &ServiceEvent) {
        match event {
            ServiceEvent::Kept { instance, id, .. } => {
                let captured = (board, instance.clone());
                if self.capturing.get(&captured).is_some_and(|(capturing, _)| capturing == id)
                    && let Some((_, state)) = self.capturing.remove(&captured)
                {
                    let kept = (state, BTreeSet::new());
                    self.kept.insert((instance.clone(), *id), kept);
                }
                if let Some((_, boards)) = self.kept.get_mut(&(instance.clone(), *id)) {
                    boards.insert(board);
                }
            }
            ServiceEvent::Dropped { instance, id } => self.drop_one(board, (instance.clone(), *id)),
            ServiceEvent::StateLost => self.wipe(board),
            _ => {}
        }
    }

    /// Deletes everything on this board.
    pub(super) fn wipe(&mut self, board: BoardIndex) {
        let is_on_board =
            |(_, (_, boards)): &(_, &(_, BTreeSet<BoardIndex>))| boards.contains(&board);
        let lost: Vec<_> =
            self.kept.iter().filter(is_on_board).map(|(key, _)| key.clone()).collect();
        for key in lost {
            self.drop_one(board, key);
        }
        self.folders.retain(|(on, _), _| *on != board);
        self.capturing.retain(|(on, _), _| *on != board);
    }

    fn drop_one(&mut self, board: BoardIndex, key: (Instance, CheckpointId)) {
        let Some((_, boards)) = self.kept.get_mut(&key) else { return };
        boards.remove(&board);
        if !boards.is_empty() {
            return;
        }
        self.dropped.push_back(key);
        if self.dropped.len() > DROPPED_MAX
            && let Some(oldest) = self.dropped.pop_front()
            && self.kept.get(&oldest).is_some_and(|(_, boards)| boards.is_empty())
        {
            self.kept.remove(&oldest);
        }
    }
}
