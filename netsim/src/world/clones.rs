//! A copy of a board's card that starts beside the original.
//!
//! Boards know their boots only in a run with a clone. In other runs, a rebooted board is admitted at once, as by a member of
//! an earlier release. The rules about restarts must hold without that wait.

use hedgerow_core::base::id::NodeId;
use hedgerow_core::trust::clones::rival_id;

use super::World;
use crate::faults::Fault;
use crate::queue::{BoardIndex, ConnIndex};

impl World {
    /// The id of the present boot of a board.
    pub(super) fn boot_id(&self, board: BoardIndex) -> [u8; 16] {
        let state = &self.boards[usize::from(board)];
        if state.is_older || self.plan.schedule.iter().all(|it| it.fault.cloned().is_none()) {
            return [0; 16];
        }
        ((u128::from(board) << 32) | u128::from(state.power_cuts + 1)).to_le_bytes()
    }

    /// Presents the other end of a new connection as a rival, if another boot is connected with its key.
    pub(super) fn separate_rival(&mut self, board: BoardIndex, conn: ConnIndex, end: u8) {
        let (own, new) = (self.net.end(conn, end), self.net.end(conn, 1 - end));
        let peer = self.boards[usize::from(board)].peers.get(&new.node);
        let Some((first, side)) = peer.and_then(|it| it.conns.first()) else { return };
        let holder = self.net.end(*first, 1 - side);
        if holder.boot != new.boot && ![own.boot, new.boot, holder.boot].contains(&[0; 16]) {
            self.net.end_mut(conn, 1 - end).node = rival_id(new.node);
        }
    }

    /// As [`World::clone_board`], but only while a member can tell that the original runs.
    pub(super) fn clone_running_board(&mut self, from: BoardIndex, onto: BoardIndex) -> bool {
        let original = &self.boards[usize::from(from)];
        let is_witness = |other: BoardIndex| {
            let peer = self.boards[usize::from(other)].peers.get(&original.id);
            peer.is_some_and(|it| it.admitted)
                && self.net.joined(from, other).is_some()
                && !self.net.paused[usize::from(other)]
                && self.passes(onto, other)
        };
        let answers = original.node.is_some() && !self.net.paused[usize::from(from)];
        answers
            && self.plan.older.is_empty()
            && (0..self.plan.boards).any(is_witness)
            && self.clone_board(from, onto)
    }

    /// Starts a copy of a board's card on a board that was never on. Returns whether it has.
    pub(super) fn clone_board(&mut self, from: BoardIndex, onto: BoardIndex) -> bool {
        let Some(card) = self.read_card(from) else { return false };
        let keypair = self.board(from).keypair.clone();
        let copy = self.board(onto);
        if copy.process > 0 {
            return false;
        }
        (copy.id, copy.keypair, copy.is_member) = (keypair.public(), keypair, true);
        self.write_card(onto, &card);
        self.switch_on(onto);
        true
    }

    /// A second fault may hide two boards from each other until one of them knows that it is a clone.
    pub(super) fn excuse_hidden_clones(&mut self) {
        let active = self.active.iter().map(|it| &self.plan.schedule[*it as usize].fault);
        let mut pairs = active.filter_map(Fault::cloned);
        let undecided = pairs.find(|(node, onto)| {
            let [original, copy] = [node, onto].map(|it| &self.boards[usize::from(*it)]);
            original.id == copy.id && !copy.is_clone
        });
        if let Some((node, onto)) = undecided.filter(|_| self.active.len() > 1) {
            self.watch.excuse(Fault::ClonedIdentity { node, onto }.may_break());
        }
    }

    /// Records on the card of a board that it is a clone. States and logs for its key go to the other board.
    pub(super) fn mark_clone(&mut self, board: BoardIndex) {
        let state = self.board(board);
        state.is_clone = state.node.as_ref().is_some_and(|it| it.is_clone());
        let id = state.id;
        self.follow_key(id);
    }

    fn follow_key(&mut self, id: NodeId) {
        let holder = self.boards.iter().find(|it| it.id == id && !it.is_clone);
        self.directory.extend(holder.map(|it| (id, it.index)));
    }

    /// Switches the copy off forever. If the original has given way, the operator removes its mark.
    pub(super) fn discard_clone(&mut self, board: BoardIndex) {
        let seed = self.plan.seed;
        let copy = self.board(board);
        let id = copy.id;
        (copy.wanted, copy.is_member) = (false, false);
        copy.disk.wipe();
        copy.new_identity(seed);
        let marked = self.boards.iter().find(|it| it.id == id && it.is_clone);
        if let Some(original) = marked.map(|it| it.index) {
            self.board(original).is_clone = false;
            if self.crash(original, "its mark as a clone was removed") {
                self.switch_on(original);
            }
        }
        self.follow_key(id);
    }
}
