//! What the simulated disks hold for the voters, computed from observations.
//!
//! The invariants about votes and placement tables use this module. It is not an invariant itself. A record counts from
//! the moment when its disk confirms it. After a restart the content of the journal counts.

use std::collections::BTreeMap;

use hedgerow_core::base::id::{NodeId, OpId};
use hedgerow_core::interface::journal::Record;
use hedgerow_core::state::table::Version;

use crate::observe::{Observation, SimEvent, kind};
use crate::queue::BoardIndex;

/// What the disk of one board holds.
#[derive(Clone, Default, Debug)]
pub(super) struct DiskState {
    /// The board's current identity.
    pub(super) node: Option<NodeId>,
    /// The newest term.
    pub(super) term: u64,
    /// The candidate that the board voted for in this term.
    pub(super) vote: Option<NodeId>,
    /// The newest table.
    pub(super) table: Version,
    pending: BTreeMap<OpId, Item>,
}

#[derive(Clone, Debug)]
enum Item {
    Term(u64, Option<NodeId>),
    Table(Version),
}

/// The kinds of observation that [`Disks`] needs.
pub(super) const WANTS: u16 = kind::LIFECYCLE | kind::EFFECT | kind::DURABLE;

/// The disks of all boards.
pub(super) struct Disks(Vec<DiskState>);

impl Disks {
    pub(super) fn new(boards: usize) -> Self {
        Self(vec![DiskState::default(); boards])
    }

    pub(super) fn of(&self, board: BoardIndex) -> &DiskState {
        &self.0[usize::from(board)]
    }

    /// Updates the disks. Returns true if what the board holds may have changed.
    pub(super) fn on(&mut self, seen: &Observation<'_>) -> bool {
        let disk = &mut self.0[usize::from(seen.board)];
        match seen.what {
            SimEvent::Boot(boot) => {
                let voter = boot.durable.voter;
                let table = boot.durable.table.as_ref().map(|table| table.version);
                *disk = DiskState {
                    node: Some(boot.node),
                    term: voter.term.0,
                    vote: voter.vote,
                    table: table.unwrap_or_default(),
                    pending: BTreeMap::new(),
                };
                true
            }
            SimEvent::DiskLost => {
                *disk = DiskState::default();
                true
            }
            SimEvent::Durable(op) => match disk.pending.remove(&op) {
                Some(Item::Term(term, vote)) => {
                    (disk.term, disk.vote) = (term, vote);
                    true
                }
                Some(Item::Table(version)) => {
                    disk.table = version;
                    true
                }
                None => false,
            },
            what => {
                let item = what.record().and_then(|(op, record)| match record {
                    Record::Term { term, vote, .. } => Some((op, Item::Term(term.0, *vote))),
                    Record::Table(table) => Some((op, Item::Table(table.version))),
                    _ => None,
                });
                disk.pending.extend(item);
                false
            }
        }
    }
}
