//! The one order that needs no operator: the survivor of two boards recovers the mesh (rule `survivor-continues`).
//!
//! The board's own key signs the order, so only the owner of its data folder can give it. Its credential leads to that
//! key instead of the root key. So every other check of an order refuses it.

use zeroize::Zeroizing;

use super::ticket::{Role, Ticket, TicketRequest};
use crate::base::bounded::{List, Text};
use crate::base::codec::CodecError;
use crate::base::id::{Keypair, NodeId};
use crate::parts::call_context::CallContext;
use crate::service::order::{Action, Order, SignedOrder};
use crate::wire::{WIRE_PAIRS, WIRE_SURVIVES_WITH_WITNESS};

/// How many recoveries a board may have missed. Without a limit, one order could use up all generations.
const MISSED_MAX: u32 = 8;

impl SignedOrder {
    /// Signs [`Action::RecoverMesh`] with the key of the board that is to decide alone. `seed` must be random and secret.
    ///
    /// # Errors
    /// As for [`SignedOrder::seal`].
    #[doc(hidden)]
    pub fn seal_as_survivor(
        order: &Order,
        key: &Keypair,
        seed: Zeroizing<[u8; 32]>,
    ) -> Result<Self, CodecError> {
        let request = TicketRequest {
            mesh_name: Text::capped("survivor"),
            role: Role::Operator,
            issued: order.issued,
            expires: order.expires,
            bootstrap: List::new(),
        };
        Self::seal(order, key, Ticket::issue(key, request, seed)?.bind_operator(&key.public()))
    }
}

impl Order {
    /// Whether this is a recovery by the board that is to decide alone.
    pub(crate) fn is_of_survivor(&self) -> bool {
        matches!(self.action, Action::RecoverMesh { alone, .. } if alone == Some(self.operator))
    }
}

impl CallContext<'_> {
    /// The order, if this board has signed it and may continue without an operator.
    pub(crate) fn own_recovery(&self, signed: &SignedOrder) -> Result<Order, String> {
        let me = self.me.id();
        let other = self
            .members
            .only_other(&me)
            .filter(|it| self.shares_vote_with(it) && self.both_speak(it, WIRE_PAIRS));
        let is_allowed = other.is_some()
            || self.is_one_of_two_beside_witness(&me)
                && self.members.below(WIRE_SURVIVES_WITH_WITNESS).next().is_none();
        let order = self.survivors_order(signed).filter(|it| it.operator == me && is_allowed);
        let order = order.ok_or(
            "without the operator's key, only a mesh of two boards can be recovered. Both must be newer than 0.3.1, or \
             with a witness, all three newer than 0.4.0. Restore the keys on this board first",
        )?;
        order.check_time(self.time.for_orders(self.now)).map_err(|why| why.to_string())?;
        Ok(order)
    }

    /// The order, if the partner of this board has signed it. Boards may have joined the partner since. Then this
    /// board's own table tells who the partner was.
    pub(crate) fn partners_recovery(&self, signed: &SignedOrder) -> Option<Order> {
        let (me, order) = (self.me.id(), self.survivors_order(signed)?);
        // Boards may have joined or left since the recovery. A voter is trusted anyway.
        let voters = self.directory.voters().newest();
        let votes_beside_witness =
            voters.contains(&order.operator) && voters.iter().any(|it| self.members.is_witness(it));
        if votes_beside_witness || self.is_one_of_two_beside_witness(&order.operator) {
            return Some(order);
        }

        let partner = self.members.only_other(&me).or_else(|| self.directory.paired_with(&me))?;
        (partner == order.operator && self.shares_vote_with(&partner)).then_some(order)
    }

    /// Whether the mesh has a witness, and `node` is one of its two boards. Each of them votes, or may get the only vote.
    fn is_one_of_two_beside_witness(&self, node: &NodeId) -> bool {
        let members = self.members.iter().map(|(it, _)| it).filter(|it| !self.members.has_left(it));
        let (witnesses, boards): (Vec<&NodeId>, Vec<&NodeId>) =
            members.partition(|it| self.members.is_witness(it));
        !witnesses.is_empty() && boards.len() == 2 && boards.contains(&node)
    }

    /// Whether the mesh has one vote, which is with this board or with `other`.
    fn shares_vote_with(&self, other: &NodeId) -> bool {
        let voter = self.directory.voters().only_voter();
        voter.is_some_and(|it| it == *other || it == self.me.id())
    }

    /// The order, if it is a genuine recovery by a member that could hold the only vote.
    fn survivors_order(&self, signed: &SignedOrder) -> Option<Order> {
        let survivor = signed.order.peek().ok().filter(Order::is_of_survivor)?.operator;
        // The generation depends on the hash of the credential too, so nobody else may replace that.
        signed.credential.verify_operator(&survivor, &survivor).ok()?;
        let order = signed.order.open(&survivor).ok()?;
        let board = &self.members.get(&survivor)?.record.board;
        let last = self.directory.voters().generation().number() + MISSED_MAX;
        let is_valid = matches!(order.action, Action::RecoverMesh { begins, .. } if begins <= last)
            && (order.mesh, order.cell) == (self.me.belonging.mesh, self.me.config().cell)
            && board.durable
            && board.runs_services()
            && !self.members.has_left(&survivor);
        is_valid.then_some(order)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parts::call_context::samples::{TestBoard, board};
    use crate::service::order::samples::order;
    use crate::state::directory::Announcement;
    use crate::state::table::Table;
    use crate::state::table::samples::row;
    use crate::state::voters::SignedTable;

    fn id(number: u8) -> NodeId {
        board(number, |_| ()).id()
    }

    /// Board 0 of so many, with a service whose standby is board 1.
    fn mesh(boards: u8, voters: &[u8]) -> TestBoard {
        let mut own = TestBoard::new();
        own.add_self();
        (1..boards).for_each(|number| _ = own.peer(number));
        let rows = vec![row("kv", id(0), Some(id(1)))];
        let mut table = Table {
            voters: List::capped(voters.iter().copied().map(id)),
            rows,
            ..Table::default()
        };
        table.version.number = 2;
        own.directory.set_own_pair(&table);
        let announcement = Announcement { master: id(voters[0]), table };
        let mut signed = SignedTable { announcement, open: false, by: List::new() };
        let sign = |it: &u8| (id(*it), signed.what().sign(board(*it, |_| ()).keypair()));
        signed.by = List::capped(voters.iter().map(sign));
        assert!(own.directory.follow(&signed));
        own
    }

    fn signed(by: u8, operator: u8, action: Action) -> SignedOrder {
        let order = Order { operator: id(operator), ..order(1, action).order.peek().unwrap() };
        SignedOrder::seal_as_survivor(&order, board(by, |_| ()).keypair(), [7; 32].into()).unwrap()
    }

    fn recovery(alone: u8, begins: u32) -> Action {
        Action::RecoverMesh { dead: List::new(), begins, alone: Some(id(alone)) }
    }

    #[test]
    fn only_the_partner_of_the_only_voter_is_followed() {
        let follows = |boards, voters: &[u8], by| {
            mesh(boards, voters)
                .ctx(0)
                .partners_recovery(&signed(by, by, recovery(by, 1)))
                .is_some()
        };
        assert!(follows(2, &[0], 1));
        assert!(follows(3, &[0], 1), "a board has joined the survivor");
        assert!(!follows(3, &[0], 2), "the table names another board");
        assert!(!follows(3, &[0, 1, 2], 1) && !follows(2, &[0, 1, 2], 1) && !follows(3, &[2], 1));
        assert!(!follows(2, &[0], 5), "it is no member");
    }

    #[test]
    fn only_one_of_two_boards_continues_with_its_own_key() {
        let continues = |boards, voters: &[u8], by| {
            mesh(boards, voters).ctx(0).own_recovery(&signed(by, by, recovery(by, 1))).is_ok()
        };
        assert!(continues(2, &[1], 0));
        assert!(!continues(2, &[1], 1) && !continues(3, &[1], 0) && !continues(2, &[0, 1, 2], 0));
    }

    #[test]
    fn the_key_of_a_board_signs_nothing_else() {
        let mut own = mesh(2, &[0]);
        let credential = signed(2, 2, recovery(2, 1)).credential;
        for wrong in [
            signed(1, 1, Action::Stop(Text::capped("kv"))),
            signed(1, 1, recovery(2, 1)),
            signed(2, 1, recovery(1, 1)),
            signed(1, 1, recovery(1, 65_535)),
            SignedOrder { credential, ..signed(1, 1, recovery(1, 1)) },
        ] {
            assert!(own.ctx(0).partners_recovery(&wrong).is_none());
            assert!(own.ctx(0).authorised(&wrong).is_err());
        }
    }
}
