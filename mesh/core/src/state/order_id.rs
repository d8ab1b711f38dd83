//! Replay protection: the placement table records executed orders until they expire, so that no order is executed
//! twice. Data without behaviour.

use super::table::ORDERS_MAX;
use crate::service::order::{ORDER_SECONDS_MAX, Order};

/// What the table stores of an order: the first half of its nonce, and when it expires (unix seconds).
pub(crate) type OrderId = (u64, u64);

/// What the table stores of this order.
pub(crate) fn order_id(order: &Order) -> OrderId {
    let mut half = [0; 8];
    half.copy_from_slice(&order.nonce[..8]);
    (u64::from_le_bytes(half), order.expires)
}

/// Whether one more order can be recorded at the time `unix`.
pub(crate) fn has_capacity(orders: &[OrderId], unix: u64) -> bool {
    orders.len() < ORDERS_MAX || dated_ahead(orders, unix).is_some()
}

/// Records an order. Returns false if the list is full.
pub(crate) fn record(orders: &mut Vec<OrderId>, order: OrderId, unix: u64) -> bool {
    if orders.len() >= ORDERS_MAX {
        let Some(ahead) = dated_ahead(orders, unix) else { return false };
        orders.remove(ahead);
    }
    orders.push(order);
    true
}

/// The oldest entry that would stay for longer than an order lasts. It is evicted for a new one, so orders
/// from a clock that is ahead never fill the list (rule `master-dates-orders`).
fn dated_ahead(orders: &[OrderId], unix: u64) -> Option<usize> {
    orders.iter().position(|(_, expires)| *expires > unix.saturating_add(ORDER_SECONDS_MAX))
}
