//! The orders that rows of the placement table name by hash. Data without behaviour.
//!
//! A row names its specification by hash, and a board fetches the order from another one. A voter confirms a
//! table only when it has every order that the table names (rule `orders-with-table`), so a new master can
//! always use the table that it finds.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::table::Table;
use crate::service::networks::Member;
use crate::service::order::{Action, SignedOrder};
use crate::service::spec::ServiceSpec;

/// The most orders that are kept: one for each row, and some whose rows have changed.
pub const SPECS_MAX: usize = 2048;

/// The newest orders are kept even if no row names them: the table that names one may still be in transit.
const NEWEST_MAX: usize = 512;

/// The most orders that one board handles at the same time.
pub const ORDERS_OPEN_MAX: usize = 256;
/// The BLAKE3 hash of a signed order.
pub type SpecHash = [u8; 32];

/// The orders that this board knows.
#[derive(Clone, Default, Debug)]
pub struct Specs {
    known: BTreeMap<SpecHash, (SignedOrder, ServiceSpec)>,
    /// A cache of the network members in each order that has some. Parsing them from the order is slow.
    members: BTreeMap<SpecHash, Arc<[Member]>>,
    /// The number of orders that have come.
    arrivals: u64,
    /// The hashes of the newest orders, oldest first.
    newest: VecDeque<SpecHash>,
}

impl Specs {
    /// Keeps these verified orders. `newest` names those that came last, oldest first.
    pub(crate) fn of(
        mut orders: BTreeMap<SpecHash, SignedOrder>,
        newest: &VecDeque<SpecHash>,
    ) -> Self {
        let newest: Vec<_> = newest.iter().filter_map(|hash| orders.remove(hash)).collect();
        let mut specs = Self::default();
        for order in orders.into_values().chain(newest) {
            specs.put(order);
        }
        specs
    }

    /// Keeps a verified order, if it runs a service and the limit allows it.
    pub fn put(&mut self, signed: SignedOrder) -> Option<SpecHash> {
        let hash = signed.hash();
        let Ok(Action::Run(spec)) = signed.order.peek().map(|order| order.action) else {
            return None;
        };
        if self.known.len() >= SPECS_MAX && !self.known.contains_key(&hash) {
            return None;
        }
        let members = spec.members();
        if !members.is_empty() {
            self.members.insert(hash, members.into());
        }
        if self.known.insert(hash, (signed, *spec)).is_none() {
            self.arrivals += 1;
            self.newest.push_back(hash);
            if self.newest.len() > NEWEST_MAX {
                self.newest.pop_front();
            }
        }
        Some(hash)
    }

    /// Forgets orders that nobody names any more, as soon as half of the capacity is used.
    pub fn retain(&mut self, named: impl Fn(&SpecHash) -> bool) {
        if self.known.len() > SPECS_MAX / 2 {
            let newest = &self.newest;
            self.known.retain(|hash, _| named(hash) || newest.contains(hash));
            self.members.retain(|hash, _| self.known.contains_key(hash));
        }
    }

    /// The specification in the order with that hash.
    pub fn get(&self, hash: &SpecHash) -> Option<&ServiceSpec> {
        self.known.get(hash).map(|(_, spec)| spec)
    }

    /// Whether this order is known, and no other order of its service has come after it.
    pub(crate) fn is_last_of_service(&self, hash: &SpecHash) -> bool {
        let Some(spec) = self.get(hash) else { return false };
        let later = self.newest.iter().rev().take_while(|it| *it != hash);
        later.filter_map(|it| self.get(it)).all(|it| it.name != spec.name)
    }

    /// The members of networks in the order with that hash. None: it has none, or is not known.
    pub(crate) fn members(&self, hash: &SpecHash) -> Option<&Arc<[Member]>> {
        self.members.get(hash)
    }

    /// A number that rises with each new order.
    pub(crate) fn arrivals(&self) -> u64 {
        self.arrivals
    }

    /// The order with that hash, to pass it on.
    pub fn order(&self, hash: &SpecHash) -> Option<&SignedOrder> {
        self.known.get(hash).map(|(signed, _)| signed)
    }

    /// The hashes that the table names and whose orders this board lacks.
    pub fn missing<'a>(&'a self, table: &'a Table) -> impl Iterator<Item = SpecHash> + 'a {
        table.rows.iter().map(|row| row.spec).filter(|hash| !self.known.contains_key(hash))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::order::samples::run;

    #[test]
    fn the_last_order_of_a_service_is_known_after_a_restart() {
        for orders in [[run(1), run(2)], [run(2), run(1)]] {
            let hashes = orders.each_ref().map(SignedOrder::hash);
            let specs = Specs::of(hashes.into_iter().zip(orders).collect(), &hashes.into());
            assert_eq!(hashes.map(|hash| specs.is_last_of_service(&hash)), [false, true]);
        }
    }

    #[test]
    fn the_newest_orders_are_kept_although_no_row_names_them_yet() {
        let mut specs = Specs::default();
        let hashes: Vec<_> =
            (0..SPECS_MAX as u64).map(|n| specs.put(run(n)).expect("there is room")).collect();
        assert_eq!(specs.put(run(u64::MAX)), None, "there is no room");

        specs.retain(|hash| *hash == hashes[0]);
        let kept: Vec<bool> = hashes.iter().map(|hash| specs.get(hash).is_some()).collect();
        let newest = SPECS_MAX - NEWEST_MAX;
        assert!(kept[0], "a row names it");
        assert!(kept[1..newest].iter().all(|kept| !kept), "no row names them");
        assert!(kept[newest..].iter().all(|kept| *kept), "a table may name them soon");
    }
}
