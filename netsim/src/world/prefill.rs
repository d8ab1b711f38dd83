//! Journals for a mesh that has run before.
//!
//! When a thousand boards join one by one, they verify each other's signature chains repeatedly. This takes a quarter
//! of an hour of processor time and is not what a measurement is about. Here all boards start as after a power cut of
//! the whole mesh. Each journal holds the board's own admission and every other member with the incarnation that it is
//! about to use, so no board has an update for another one.

use std::collections::BTreeMap;

use hedgerow_core::base::bounded::List;
use hedgerow_core::base::id::{Incarnation, NodeId};
use hedgerow_core::base::signed::Signed;
use hedgerow_core::interface::config::Enrollment;
use hedgerow_core::interface::journal::Durable;
use hedgerow_core::trust::myself::OwnIdentity;
use hedgerow_core::trust::record::Admission;
use hedgerow_core::wire::gossip::Joined;

use super::World;
use crate::board;
use crate::queue::BoardIndex;
use crate::time::{self, wall};

/// The board that all others know.
const FOUNDER: BoardIndex = 0;

impl World {
    /// Writes the journals of all boards that run from the start.
    pub(super) fn prefill(&mut self) {
        let boards: Vec<BoardIndex> =
            (0..self.plan.boards).filter(|board| !self.plan.late.contains(board)).collect();
        let selves: Vec<OwnIdentity> =
            boards.iter().map(|board| self.previous_record(*board)).collect();
        let everybody: BTreeMap<NodeId, Joined> =
            selves.iter().map(|me| (me.id(), me.joined())).collect();
        for (board, me) in boards.into_iter().zip(selves) {
            let mut members = everybody.clone();
            members.remove(&me.id());
            let durable = Durable {
                identity: Some(me.id()),
                admission: me.admission.clone(),
                belonging: Some(me.belonging),
                members,
                ..Durable::default()
            };
            self.board(board).is_member = true;
            if let Err(error) = self.board(board).disk.prefill(&durable) {
                self.report_violation("journal-frames-fit", Some(board), error);
            }
        }
    }

    /// The record that a board would have signed in its last process, before it starts with a journal without
    /// incarnations.
    fn previous_record(&self, index: BoardIndex) -> OwnIdentity {
        let (board, founder) =
            (&self.boards[usize::from(index)], &self.boards[usize::from(FOUNDER)]);
        let contacts = [(board::address(FOUNDER, 0), founder.id)];
        let contacts = if index == FOUNDER { &[][..] } else { &contacts[..] };
        let ticket = board::ticket(self.plan.seed, index, (0, wall(0)), false, contacts);
        let enrollment = Enrollment::by_ticket(&ticket, &board.id);
        let config = board.config(self.plan.timing, self.plan.preset, None);
        let mut me = OwnIdentity::new(config, enrollment, None, Incarnation(0));
        me.set_addresses(List::capped([board::address(index, 0)]));
        if index != FOUNDER {
            let admission = Admission {
                node: board.id,
                ticket: me.belonging.credential.ticket.digest(),
                by: founder.id,
                at: time::wall(0),
            };
            let signed = Signed::seal(&admission, &founder.keypair);
            me.admission = Some(signed.expect("an admission is far below the limit"));
        }
        me
    }
}
