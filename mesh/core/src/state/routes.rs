//! The weights that operators have set, as a part of the placement table.
//!
//! The weights are separate from the rows, so that an order changes no revision. Nothing restarts, and no move is
//! interrupted.

use serde::{Deserialize, Serialize};

use super::change::Verdict;
use super::table::Table;
use crate::base::bounded::List;
use crate::service::order::Instance;
use crate::service::placement::COUNT_MAX;
use crate::service::routing::{Policy, Steering, WEIGHT_UNNAMED, Weighing};
use crate::trust::record::Name;

/// The most services of one mesh whose weights an operator has set.
pub const ROUTES_MAX: usize = 64;

/// What an operator has set for one service.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RouteRecord {
    pub(super) service: Name,
    setting: Setting,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
enum Setting {
    Policy(Policy),
    /// By ordinal.
    Weights(List<u8, { COUNT_MAX as usize }>),
}

fn weight_in(weights: &[u8], ordinal: u16) -> u8 {
    weights.get(usize::from(ordinal)).copied().unwrap_or(WEIGHT_UNNAMED)
}

impl Table {
    /// Where the weight of an instance comes from. None: no operator has set that.
    pub(crate) fn weighing(&self, instance: &Instance) -> Option<Weighing> {
        Some(match self.setting(&instance.service)? {
            Setting::Policy(policy) => Weighing::By(*policy),
            // The instances that had a weight were stopped or removed.
            Setting::Weights(weights) if self.drains_all(&instance.service, weights) => {
                Weighing::Manual(WEIGHT_UNNAMED)
            }
            Setting::Weights(weights) => Weighing::Manual(weight_in(weights, instance.ordinal)),
        })
    }

    /// Whether no instance would get clients after this order.
    pub(crate) fn would_drain_all(&self, service: &str, steering: &Steering) -> bool {
        let after = self.setting_after(service, steering);
        matches!(after, Some(Setting::Weights(weights)) if self.drains_all(service, &weights))
    }

    /// Whether the table can hold the result of this order.
    pub(crate) fn can_steer(&self, service: &str, steering: &Steering) -> bool {
        let is_known = self.place_of_route(service).is_ok();
        is_known || *steering == Steering::Auto || self.routes.len() < ROUTES_MAX
    }

    /// Carries out an order.
    pub(crate) fn steer(&mut self, service: &Name, steering: &Steering) -> Result<(), Verdict> {
        if self.rows_of(service).is_empty() {
            return Err(Verdict::Conflict);
        }
        if !self.can_steer(service, steering) {
            return Err(Verdict::Full);
        }
        match (self.place_of_route(service), self.setting_after(service, steering)) {
            (Ok(at), Some(setting)) => self.routes[at].setting = setting,
            (Ok(at), None) => drop(self.routes.remove(at)),
            (Err(at), Some(setting)) => {
                self.routes.insert(at, RouteRecord { service: service.clone(), setting });
            }
            (Err(_), None) => {}
        }
        Ok(())
    }

    /// The row of an instance has gone. A later one of that name begins without its weight.
    pub(crate) fn forget_weight(&mut self, instance: &Instance) {
        let Ok(at) = self.place_of_route(&instance.service) else { return };
        if self.rows_of(&instance.service).is_empty() {
            self.routes.remove(at);
        } else if let Setting::Weights(weights) = &mut self.routes[at].setting {
            *weights = changed(weights, &[(instance.ordinal, WEIGHT_UNNAMED)]);
        }
    }

    fn setting_after(&self, service: &str, steering: &Steering) -> Option<Setting> {
        match (steering, self.setting(service)) {
            (Steering::Auto, _) => None,
            (Steering::Policy(policy), _) => Some(Setting::Policy(*policy)),
            (Steering::Weights(named), Some(Setting::Weights(before))) => {
                Some(Setting::Weights(changed(before, named)))
            }
            (Steering::Weights(named), _) => Some(Setting::Weights(changed(&[], named))),
        }
    }

    fn drains_all(&self, service: &str, weights: &[u8]) -> bool {
        let mut live = self.rows_of(service).iter().filter(|row| !row.retiring).peekable();
        live.peek().is_some() && live.all(|row| weight_in(weights, row.ordinal) == 0)
    }

    fn setting(&self, service: &str) -> Option<&Setting> {
        self.place_of_route(service).ok().map(|at| &self.routes[at].setting)
    }

    fn place_of_route(&self, service: &str) -> Result<usize, usize> {
        self.routes.binary_search_by(|record| (*record.service).cmp(service))
    }
}

fn changed(before: &[u8], named: &[(u16, u8)]) -> List<u8, { COUNT_MAX as usize }> {
    let weight = |ordinal| match named.iter().rfind(|(it, _)| *it == ordinal) {
        Some((_, weight)) => *weight,
        None => weight_in(before, ordinal),
    };
    let mut weights: Vec<u8> = (0..COUNT_MAX).map(weight).collect();
    while weights.last() == Some(&WEIGHT_UNNAMED) {
        weights.pop();
    }
    List::capped(weights)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::codec;
    use crate::base::id::PublicKey;
    use crate::state::table::{Row, samples};

    fn table() -> Table {
        let node = PublicKey([1; 32]);
        let rows = (0..3).map(|ordinal| Row { ordinal, ..samples::row("web", node, None) });
        Table { voters: List::capped([node]), rows: rows.collect(), ..Table::default() }
    }

    fn by_hand(named: &[(u16, u8)]) -> Steering {
        Steering::Weights(List::capped(named.iter().copied()))
    }

    fn weights(table: &Table) -> Vec<Option<Weighing>> {
        table.rows.iter().map(|row| table.weighing(&row.instance())).collect()
    }

    fn manual<const N: usize>(weights: [u8; N]) -> [Option<Weighing>; N] {
        weights.map(|weight| Some(Weighing::Manual(weight)))
    }

    #[test]
    fn weights_by_hand_add_up_until_auto_ends_them() {
        let (mut table, web) = (table(), Name::capped("web"));
        table.steer(&web, &by_hand(&[(1, 2)])).unwrap();
        table.steer(&web, &by_hand(&[(0, 0)])).unwrap();
        assert_eq!(weights(&table), manual([0, 2, 1]));
        assert_eq!(codec::decode::<Table>(&codec::encode(&table).unwrap()).unwrap(), table);
        assert!(table.would_drain_all(&web, &by_hand(&[(1, 0), (2, 0)])));
        table.steer(&web, &Steering::Auto).unwrap();
        assert_eq!(table, self::table());
    }

    #[test]
    fn a_weight_goes_with_its_row_and_the_last_instance_is_not_drained() {
        let (mut table, web) = (table(), Name::capped("web"));
        table.steer(&web, &by_hand(&[(0, 0), (1, 0), (2, 4)])).unwrap();
        let last = table.rows.pop().unwrap();
        table.forget_weight(&last.instance());
        assert_eq!(weights(&table), manual([1, 1]));
        table.rows.push(last.clone());
        assert_eq!(weights(&table), manual([0, 0, 1]));
        table.rows.clear();
        table.forget_weight(&last.instance());
        assert_eq!(table.routes, []);
    }

    #[test]
    fn the_table_holds_a_limited_number_of_records() {
        let name = |number: usize| format!("s{number:03}");
        let rows = (0..=ROUTES_MAX).map(|it| samples::row(&name(it), PublicKey([1; 32]), None));
        let mut table = Table { rows: rows.collect(), ..table() };
        let mut steer = |it| table.steer(&Name::capped(&name(it)), &by_hand(&[(0, 2)]));
        (0..ROUTES_MAX).try_for_each(&mut steer).unwrap();
        assert_eq!((steer(ROUTES_MAX), steer(0)), (Err(Verdict::Full), Ok(())));
    }
}
