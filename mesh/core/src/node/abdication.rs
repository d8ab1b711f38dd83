//! What follows when the only voter abdicates (rule `sick-voter-abdicates`).

use rand_chacha::rand_core::Rng;
use zeroize::Zeroizing;

use super::Node;
use crate::base::bounded::List;
use crate::base::id::{CellId, NodeId};
use crate::base::machine::Time;
use crate::interface::effects::Effects;
use crate::interface::findings::BoardFinding;
use crate::service::order::{Action, ORDER_SECONDS_MAX, Order, SignedOrder};
use crate::state::table::Generation;
use crate::words::Terms;
use crate::words::shell::quote;

impl Node {
    /// The voter decides nothing more in `generation`. This board gives itself the order to continue alone, which is checked
    /// like any other. If that is too early, the voter repeats its message.
    pub(super) fn on_abdication(
        &mut self,
        now: Time,
        voter: NodeId,
        generation: Generation,
        out: &mut Effects,
    ) {
        let is_over = self.best_table().version.generation != generation
            || self.authority.table().version.generation > generation;
        if is_over {
            return;
        }

        let (me, issued) = (self.me.id(), self.clock.for_orders(now));
        let (mut nonce, mut seed) = ([0; 16], Zeroizing::new([0; 32]));
        self.rng.fill_bytes(&mut nonce);
        self.rng.fill_bytes(&mut *seed);
        let order = Order {
            mesh: self.me.belonging.mesh,
            cell: CellId::default(),
            operator: me,
            nonce,
            issued,
            expires: issued + ORDER_SECONDS_MAX,
            action: Action::RecoverMesh {
                dead: List::capped([voter]),
                begins: generation.number().saturating_add(1),
                alone: Some(me),
            },
        };
        if let Ok(signed) = SignedOrder::seal_as_survivor(&order, self.me.keypair(), seed) {
            self.recover_mesh(now, &signed, out);
        }
    }

    /// This board has abdicated, and its partner has gone since.
    pub(super) fn abdication_finding(&self, terms: &Terms) -> Option<BoardFinding> {
        let partner = self.authority.abdicated_for().filter(|it| !self.members.is_up(it))?;
        let name = self.name_of(&partner);
        let text = format!("it has given its vote to {name}, which does not answer now");
        let next = format!(
            "start {name}. If that board is gone and the disk here works again, run `{} recover --dead {} --force`",
            terms.hedgerow,
            quote(&name)
        );
        Some(BoardFinding::problem("vote-given-away", self.me.id(), text, next))
    }
}
