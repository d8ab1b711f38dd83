//! Forgets the former identities of boards whose data folder is on a tmpfs
//! (docs/design/membership.md#boards-without-a-disk).
//!
//! Such a board joins with a new key after each reboot. A board with an operator's key then does what a person would
//! do: `hedgerow forget`. The master checks that order like any other, and a board that returns is a member again. So a
//! mistake here is safe.

use std::sync::Arc;
use std::time::Duration;

use hedgerow_core::node::Node;
use hedgerow_core::service::order::Action;
use hedgerow_core::trust::record::NodeRecord;
use hedgerow_core::wire::gossip::Liveness;
use hedgerow_core::words::plain::clean;
use tokio::time::sleep;

use crate::agent::Client;
use crate::board::home::{Home, KeyFile};
use crate::orders::Orders;

/// The time between two checks of the members.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

impl Client {
    /// Ends when the node has stopped.
    pub(super) async fn forget_former_identities(self) {
        let home = self.home.to_path_buf();
        let key = Home::at(&home).key_path(KeyFile::Operator);
        let orders = Orders::new(home, Arc::new(self.clone()), |_| {});
        let mut refusal = String::new();
        while let Ok(earlier) = self.query(|_, node| former_identities(node)).await {
            for NodeRecord { node, incarnation, name, .. } in
                earlier.into_iter().filter(|_| key.exists())
            {
                let board = format!("{} ({})", clean(&name), node.short());
                match orders.order(Action::Forget { node, incarnation }).await {
                    Ok(_) => tracing::info!("{board} is forgotten: it has joined with a new key"),
                    // The board's services may not have moved yet. A repeated reason is logged only once.
                    Err(why) if refusal != why.to_string() => {
                        refusal = why.to_string();
                        tracing::info!("the earlier {board} stays for now: {}", clean(&refusal));
                    }
                    Err(_) => {}
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// The members that are down and have a successor that is up. A board that stays off remains visible.
fn former_identities(node: &Node) -> Vec<NodeRecord> {
    let members = node.members();
    let down = members.iter().filter(|(_, it)| it.standing == Liveness::Down);
    down.map(|(_, it)| &it.record)
        .filter(|old| members.up().any(|(_, new)| is_successor(&new.record, old)))
        .cloned()
        .collect()
}

/// Boards that boot one image may share a name, so a network card must be the same, too.
fn is_successor(new: &NodeRecord, old: &NodeRecord) -> bool {
    let (cards, old_cards) = (&new.board.macs, &old.board.macs);
    !old.board.durable
        && new.name == old.name
        && (cards == old_cards || cards.iter().any(|it| old_cards.contains(it)))
}

#[cfg(test)]
mod tests {
    use hedgerow_core::base::bounded::List;
    use hedgerow_core::base::id::{Incarnation, Keypair};
    use hedgerow_core::trust::record::{Board, Name};

    use super::*;

    fn record(name: &str, cards: &[u8], durable: bool) -> NodeRecord {
        let macs = List::capped(cards.iter().map(|it| [*it; 6]));
        NodeRecord {
            node: Keypair::from_seed(&[1; 32]).public(),
            incarnation: Incarnation(1),
            cell: Default::default(),
            name: Name::capped(name),
            board: Board { macs, durable, ..Board::default() },
            addresses: List::new(),
            reachability: Default::default(),
            link_cost: 1,
            labels: List::new(),
            extensions: List::new(),
        }
    }

    #[test]
    fn only_the_same_computer_succeeds_a_board_and_only_one_without_a_disk() {
        let new = record("pi", &[1, 2], false);
        assert!(is_successor(&new, &record("pi", &[2, 3], false)));
        assert!(!is_successor(&new, &record("pi", &[3], false)));
        assert!(!is_successor(&new, &record("other", &[1, 2], false)));
        assert!(!is_successor(&new, &record("pi", &[1, 2], true)));
    }
}
