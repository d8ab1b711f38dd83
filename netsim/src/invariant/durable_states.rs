//! A state that a store has confirmed is there after any crash and can be read, unless the disk itself is
//! damaged.
//!
//! The agent is notified that a state is stored only after the last sync. So the next process finds this state complete
//! after any crash or power cut, and can read it as long as the store lists it. There are two exceptions: bits on the
//! disk have flipped, or syncs fail while a store is opened, which moves the store aside.

use std::collections::{BTreeMap, BTreeSet};

use hedgerow_core::interface::io::Effect;
use hedgerow_core::service::order::Instance;
use hedgerow_core::state::holdings::Held;
use hedgerow_core::state::table::CheckpointId;

use super::Invariant;
use crate::faults::Fault;
use crate::observe::{Finding, Findings, Observation, SimEvent, kind};
use crate::queue::BoardIndex;
use crate::service::{Found, ServiceEvent};

#[derive(Default)]
pub(super) struct DurableStates {
    kept: BTreeMap<(BoardIndex, Instance), BTreeSet<CheckpointId>>,
    /// Boards on whose disks bits have flipped.
    corrupted: BTreeSet<BoardIndex>,
    /// How many active faults make syncs fail on each board.
    failing: BTreeMap<BoardIndex, u32>,
}

impl DurableStates {
    /// Finds a state that the board had confirmed and that is missing.
    fn missing(&self, board: BoardIndex, held: &Held) -> Option<(Instance, CheckpointId)> {
        let mine = self.kept.iter().filter(|((of, _), _)| *of == board);
        let mut states = mine.flat_map(|((_, i), ids)| ids.iter().map(move |id| (i, *id)));
        let lacks = |(instance, id): &(&Instance, CheckpointId)| {
            held.get(*instance).is_none_or(|ids| !ids.contains(id))
        };
        states.find(lacks).map(|(instance, id)| (instance.clone(), id))
    }

    /// Whether a board that opens its stores may find fewer states than it had.
    fn may_lose_states(&self, board: BoardIndex) -> bool {
        let fail = self.failing.get(&board).is_some_and(|faults| *faults > 0);
        fail || self.corrupted.contains(&board)
    }

    fn service(&mut self, board: BoardIndex, event: &ServiceEvent) -> Option<String> {
        match event {
            ServiceEvent::Kept { instance, id, .. } => {
                self.kept.entry((board, instance.clone())).or_default().insert(*id);
            }
            ServiceEvent::Dropped { instance, id } | ServiceEvent::Spoilt { instance, id } => {
                if let Some(kept) = self.kept.get_mut(&(board, instance.clone())) {
                    kept.remove(id);
                }
            }
            ServiceEvent::StateLost => self.wipe(board),
            ServiceEvent::Opened(held) => {
                let is_excused = self.may_lose_states(board);
                let (instance, id) = self.missing(board, held).filter(|_| !is_excused)?;
                let (of, seq) = (id.epoch.0, id.seq);
                return Some(format!(
                    "has lost state {of}/{seq} of {instance}, which was durable in its store"
                ));
            }
            ServiceEvent::Read { instance, id, found: Found::Nothing(why) } => {
                if self.corrupted.contains(&board) {
                    return None;
                }
                let kept = self.kept.get(&(board, instance.clone()))?;
                let (of, seq) = (kept.get(id)?.epoch.0, id.seq);
                return Some(format!("cannot read state {of}/{seq} of {instance}: {why}"));
            }
            _ => {}
        }
        None
    }

    /// The board starts with an empty disk.
    fn wipe(&mut self, board: BoardIndex) {
        self.kept.retain(|(of, _), _| *of != board);
        self.corrupted.remove(&board);
    }
}

impl Invariant for DurableStates {
    fn name(&self) -> &'static str {
        "durable-states-survive"
    }

    fn means(&self) -> &'static str {
        "A state that a store has confirmed is still there after a crash or a power cut, and can \
         be read."
    }

    fn wants(&self) -> u16 {
        kind::SERVICE | kind::LIFECYCLE | kind::FAULT | kind::EFFECT
    }

    fn on(&mut self, seen: &Observation<'_>, findings: &mut Findings) {
        match seen.what {
            SimEvent::DiskLost => self.wipe(seen.board),
            SimEvent::Fault(Fault::StoreRot { node }, true) => _ = self.corrupted.insert(*node),
            SimEvent::Fault(Fault::StoreSyncError { node, .. }, began) => {
                let failing = self.failing.entry(*node).or_default();
                *failing = if began { *failing + 1 } else { failing.saturating_sub(1) };
            }
            // The node releases all other states. So those may be missing, whether the store has deleted them yet or
            // not.
            SimEvent::Effect(Effect::Keep { instance, states }) => {
                if let Some(kept) = self.kept.get_mut(&(seen.board, instance.clone())) {
                    kept.retain(|id| states.contains(id));
                }
            }
            SimEvent::Service(event) => {
                if let Some(text) = self.service(seen.board, event) {
                    let (at, rule, board) = (seen.at, self.name(), Some(seen.board));
                    findings.push(Finding { at, rule, board, text });
                }
            }
            _ => {}
        }
    }
}
