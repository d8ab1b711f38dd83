//! The orders that this board carried out for the master, so that no member can repeat one (rule
//! `passed-once`).
//!
//! A restart may forget this list. The placement table itself names each order that ended an epoch, and a repeated
//! `checkpoint` costs one capture.

use std::collections::VecDeque;

use crate::base::id::Epoch;
use crate::service::order::{Action, Order};
use crate::state::order_id::{OrderId, order_id};
use crate::trust::judge::CLOCKS_APART_MAX;

/// The most orders that are remembered. A new one replaces the oldest.
const EXECUTED_MAX: usize = 256;

/// Each order, and the epoch that it was carried out for.
#[derive(Default, Debug)]
pub(super) struct ExecutedOrders(VecDeque<(OrderId, Epoch)>);

impl ExecutedOrders {
    /// Whether to execute an order for this epoch, at the time `unix`. The master repeats an order until the table
    /// shows that the order is done, so a repetition for the same epoch is accepted. A `checkpoint` is accepted only
    /// once.
    pub(super) fn try_add(&mut self, order: &Order, epoch: Epoch, unix: u64) -> bool {
        // An entry stays as long as its order would be accepted as new.
        self.0.retain(|((_, expires), _)| expires.saturating_add(CLOCKS_APART_MAX) > unix);
        let id = order_id(order);
        if let Some((_, executed_for)) = self.0.iter().find(|(known, _)| *known == id) {
            return *executed_for == epoch && !matches!(order.action, Action::Checkpoint(_));
        }
        if self.0.len() >= EXECUTED_MAX {
            self.0.pop_front();
        }
        self.0.push_back((id, epoch));
        true
    }
}
