//! How far the data of each instance has got on this board, and where its history may have forked.
//!
//! `failover` writes it. `copies` reads it to know whether it may replace a copy, and which names of states are free.

use core::time::Duration;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::specs::SpecHash;
use super::table::CheckpointId;
use crate::base::bounded::List;
use crate::base::id::{Epoch, NodeId};
use crate::interface::lineage::{Position, Preserve};
use crate::service::order::Instance;

/// The most forks of one instance that are remembered.
pub(crate) const FORKS_MAX: usize = 4;
/// How long `status` shows that a board went back in time.
pub(crate) const SETBACK_SHOWN: Duration = Duration::from_secs(86_400);

/// What this board knows about the history of one instance.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(crate) struct Lineage {
    pub(crate) note: Note,
    /// The end of the log that this board has received.
    pub(crate) received: Position,
    /// The true end of the log that this board has written, if that was known at the start.
    pub(crate) exact_end: Option<Position>,
    /// What each peer has reported on its present link.
    pub(crate) compared: BTreeMap<NodeId, Extent>,
    /// Whether an active has checked the copy here since this process began.
    pub(crate) is_checked: bool,
    /// Whether the row names this board.
    pub(crate) has_role: bool,
    /// Whether the newest copy here must stay as it is (rule `newer-copy-is-kept`).
    pub(crate) is_locked: bool,
    /// Whether the driver has failed to set aside what the note names.
    pub(crate) cannot_preserve: bool,
}

/// The part of a [`Lineage`] that survives a restart. It is stored lazily, so its positions are lower bounds.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Note {
    /// The newest state that this board has captured.
    pub(crate) captured: CheckpointId,
    /// The end of the log that this board has written.
    pub(crate) written: Position,
    /// The last standby of this board, and what it has confirmed.
    pub(crate) confirmed: Option<(NodeId, Position)>,
    /// What this board has confirmed as standby, and no longer has.
    pub(crate) lacks: Option<Position>,
    pub(crate) forks: List<Fork, FORKS_MAX>,
    /// What the driver still has to set aside.
    pub(crate) preserve: Option<Preserve>,
    /// The epoch and the order under which a ready standby has had each answered fsync.
    pub(crate) protected: Option<(Epoch, SpecHash)>,
}

/// How much of an instance's data a board has.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Extent {
    /// Its newest stored state.
    pub(crate) state: CheckpointId,
    /// The end of its log, or that state.
    pub(crate) end: Position,
    /// False: the folder may have more than `end` says.
    pub(crate) is_exact: bool,
}

/// Whether an active lacks writes that another board has received from it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Loss {
    None,
    /// After a power cut, the active does not know its last position.
    Possible,
    Certain,
}

/// A start without proof that the board had all confirmed writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Fork {
    /// The active has resumed. Its states from then on have names above `floor`.
    ///
    /// A forced recovery, or the takeover by a board that was not ready, has the number 0 of its new epoch as its floor.
    /// Boards of release 0.4.0 ignore such a fork, but could not decode another variant.
    Resumed { by: NodeId, from: Extent, floor: CheckpointId, was_protected: bool },
    /// A restarted standby has ended this epoch before its active had checked it.
    TakenOver { by: NodeId, from: Position, ended: Epoch },
}

/// What an operator must know about a board that went back in time.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) enum Setback {
    /// This board went back, and its peers have told it in time.
    Own,
    /// The board with the name `by` has continued without writes that this board has.
    LostWrites { instance: Instance, by: String },
    /// This board has run the instance from an old image, until the board with the name `by` took it back.
    RanOnOldData { instance: Instance, by: String },
}

impl Extent {
    /// What the active of `epoch` with this extent lacks of a copy.
    pub(crate) fn loss(&self, copy: &Self, epoch: Epoch) -> Loss {
        match () {
            () if copy.state.epoch != epoch => Loss::None,
            // A state is durable on the active before it is offered.
            () if copy.state > self.state => Loss::Certain,
            () if copy.end <= self.end => Loss::None,
            () if self.is_exact && copy.end.state == self.end.state => Loss::Certain,
            () => Loss::Possible,
        }
    }
}

impl Lineage {
    /// The extent of a board whose newest stored state is `state`.
    pub(crate) fn extent(&self, state: CheckpointId) -> Extent {
        let end = Position::new(state, 0).max(self.received).max(self.note.written);
        Extent { state, end, is_exact: self.exact_end == Some(end) }
    }

    /// The number above which the states of this epoch are named, if the epoch has forked.
    pub(crate) fn floor(&self, epoch: Epoch) -> Option<u64> {
        let floors = self.note.forks.iter().filter_map(|fork| match fork {
            Fork::Resumed { floor, .. } => (floor.epoch == epoch).then_some(floor.seq),
            Fork::TakenOver { .. } => None,
        });
        // A fork may come from a peer, and the next numbers must not overflow.
        floors.filter(|floor| (1..u64::MAX / 4 * 3).contains(floor)).max()
    }

    /// Records a fork of this board. All peers must learn of it.
    pub(crate) fn fork(&mut self, fork: Fork) {
        self.note.forks = List::capped([fork].into_iter().chain(self.note.forks.iter().copied()));
        self.compared.clear();
    }

    /// The data here that a fork has left out, and the board that has forked.
    pub(crate) fn left_out_by(&self, fork: &Fork, own: &Extent) -> Option<(Preserve, NodeId)> {
        match *fork {
            Fork::Resumed { floor, .. } if own.state > floor => None,
            Fork::Resumed { by, from, floor, .. } if floor.seq == 0 => {
                let was_active = self.note.captured >= own.state;
                let newer = if was_active {
                    Preserve::NewerFolder(own.end.state.epoch)
                } else {
                    Preserve::NewerCopy(own.state)
                };
                (own.end > from.end).then_some((newer, by))
            }
            Fork::Resumed { by, from, floor, was_protected } => match from.loss(own, floor.epoch) {
                Loss::Certain => Some((Preserve::NewerCopy(own.state), by)),
                Loss::Possible if was_protected => Some((Preserve::DoubtfulCopy(own.state), by)),
                Loss::Possible | Loss::None => None,
            },
            Fork::TakenOver { by, from, ended } => {
                let (standby, confirmed) = self.note.confirmed?;
                let has_lost_writes = confirmed.state.epoch == ended && confirmed > from;
                (standby == by && has_lost_writes).then_some((Preserve::NewerFolder(ended), by))
            }
        }
    }
}

impl Note {
    /// The standby has confirmed this position.
    pub(crate) fn confirm(&mut self, standby: NodeId, at: Position) {
        self.confirmed = self.confirmed.filter(|(by, _)| *by == standby).max(Some((standby, at)));
    }

    /// Whether the notes differ in more than the progress within one epoch.
    pub(crate) fn differs_much(&self, other: &Self) -> bool {
        let key = |it: &Self| (it.captured.epoch, it.lacks, it.preserve, it.protected);
        key(self) != key(other) || self.forks != other.forks
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::PublicKey;

    fn extent(seq: u64, offset: u64) -> Extent {
        let state = CheckpointId { epoch: Epoch(3), seq };
        Extent { state, end: Position::new(state, offset), is_exact: false }
    }

    #[test]
    fn a_longer_log_proves_a_loss_only_if_no_power_cut_explains_it() {
        let (own, epoch) = (extent(5, 100), Epoch(3));
        assert_eq!(own.loss(&extent(5, 100), epoch), Loss::None);
        assert_eq!(own.loss(&extent(4, 900), epoch), Loss::None);
        assert_eq!(own.loss(&extent(5, 101), epoch), Loss::Possible);
        assert_eq!(Extent { is_exact: true, ..own }.loss(&extent(5, 101), epoch), Loss::Certain);
        assert_eq!(own.loss(&extent(6, 0), epoch), Loss::Certain);
        assert_eq!(own.loss(&extent(6, 0), Epoch(4)), Loss::None, "a restore has left it behind");
    }

    #[test]
    fn a_forced_recovery_leaves_out_what_is_newer_than_its_start_and_older_than_its_epoch() {
        let (by, floor) = (PublicKey([1; 32]), CheckpointId { epoch: Epoch(4), seq: 0 });
        let fork = Fork::Resumed { by, from: extent(5, 100), floor, was_protected: false };
        let left_out = |own: Extent, captured| {
            let note = Note { captured, ..Note::default() };
            Lineage { note, ..Lineage::default() }.left_out_by(&fork, &own).map(|(what, _)| what)
        };

        let (longer, never) = (extent(5, 101), CheckpointId::default());
        assert_eq!(left_out(extent(5, 100), never), None);
        assert_eq!(left_out(longer, never), Some(Preserve::NewerCopy(longer.state)));
        assert_eq!(left_out(longer, longer.state), Some(Preserve::NewerFolder(Epoch(3))));
        let later = CheckpointId { seq: 1, ..floor };
        assert_eq!(left_out(Lineage::default().extent(later), never), None);
    }

    #[test]
    fn a_fork_leaves_out_only_the_copies_between_its_start_and_its_first_state() {
        let left_out = |own: Extent, was_protected| {
            let (by, from, floor) = (PublicKey([1; 32]), extent(5, 100), extent(50, 0).state);
            let fork = Fork::Resumed { by, from, floor, was_protected };
            Lineage::default().left_out_by(&fork, &own).map(|(what, _)| what)
        };
        let (longer, newer) = (extent(5, 101), extent(6, 0));
        assert_eq!(left_out(extent(5, 100), true), None);
        assert_eq!(left_out(longer, true), Some(Preserve::DoubtfulCopy(longer.state)));
        assert_eq!(left_out(longer, false), None);
        assert_eq!(left_out(newer, false), Some(Preserve::NewerCopy(newer.state)));
        assert_eq!(left_out(extent(51, 0), true), None);
    }
}
