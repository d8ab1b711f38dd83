//! Which capacity is counted as used when an order adds an instance to a service.

use super::*;
use crate::interface::reason::CommandError;
use crate::parts::failover::master::run_decisions::{Basis, decide_run};
use crate::parts::failover::master::search::Search;

/// A further board, with 1,024 MiB for services. The first three have none.
fn add_large_board(bench: &mut Fixture, number: u8) -> NodeId {
    bench.test_board.member(number, |config| config.board.memory_bytes = 1280 << 20)
}

fn asking(count: u16, reserve_mib: u64) -> ServiceSpec {
    let mut spec = spec();
    (spec.later.placement.count, spec.later.placement.reserve_bytes) = (count, reserve_mib << 20);
    spec
}

/// One instance with 600 MiB runs on a board of its own.
fn with_one_instance() -> (Fixture, Row) {
    let mut bench = Fixture::new();
    let spec = bench.test_board.specs.put(order(1, Action::Run(Box::new(asking(1, 600))))).unwrap();
    let row = Row { spec, ..row("kv", add_large_board(&mut bench, 3), None) };
    bench.learn_table(0, vec![row.clone()]);
    (bench, row)
}

fn has_capacity(bench: &mut Fixture, spec: &ServiceSpec) -> bool {
    let hash = bench.test_board.specs.put(order(2, Action::Run(Box::new(spec.clone())))).unwrap();
    let (pending, mut search) = (bench.failover.pending(&bench.snapshot), Search::default());
    let basis = Basis { pending, suspected: &bench.snapshot.suspected, search: &mut search };
    !matches!(
        decide_run(&mut bench.test_board.ctx(10), basis, spec, hash),
        Err(CommandError::NoRoom(_))
    )
}

/// Found by netsim: swarm/1 nodes=14 schedule=fsync seed=586.
#[test]
fn a_standby_that_is_not_chosen_yet_takes_capacity_from_a_new_instance() {
    let (mut bench, row) = with_one_instance();
    let standby = Some(add_large_board(&mut bench, 4));
    assert!(has_capacity(&mut bench, &asking(2, 600)));
    bench.snapshot.pending = vec![Row { standby, ..row.clone() }];
    assert!(!has_capacity(&mut bench, &asking(2, 600)));
    bench.snapshot.pending.push(row);
    assert!(!has_capacity(&mut bench, &asking(2, 600)), "the second change of a row will fail");
}

#[test]
fn an_instance_counts_with_its_larger_version_until_the_update_reaches_it() {
    let (mut bench, row) = with_one_instance();
    assert!(has_capacity(&mut bench, &asking(3, 300)), "the first instance is updated at once");
    bench.learn_table(5, vec![row.clone(), Row { ordinal: 1, ..row }]);
    assert!(!has_capacity(&mut bench, &asking(3, 300)));
}
