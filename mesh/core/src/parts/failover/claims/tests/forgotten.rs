//! How an active drops a board from its placement table row after an operator has run `forget` for that board.

use super::*;
use crate::parts::failover::tests::active::{assigned, assignment, running};
use crate::parts::failover::tests::{Fixture, kv};

fn forget(bench: &mut Fixture, node: NodeId) {
    bench.test_board.members.forget(node, run(1), at(250));
    bench.act(250, |f, ctx, _| f.record_forgotten(ctx));
}

/// Whether this board begins to persist that its standby does not count.
fn switches(bench: &mut Fixture, ms: u64) -> bool {
    let effects = bench.act(ms, Failover::handle_timeout);
    effects.iter().any(|it| matches!(it, Effect::Persist { record: Record::Switching { .. }, .. }))
}

fn switch_is_durable(bench: &mut Fixture, ms: u64) {
    bench.act(ms, |f, ctx, _| f.on_promise_durable(ctx, DurablePromise::Switching(kv(), 9)));
}

#[test]
fn a_forgotten_standby_goes_when_the_lease_rests_on_the_master() {
    let (mut bench, row) = running(true, |_| ());
    let (standby, master) = (bench.one, bench.two);
    forget(&mut bench, standby);
    assert!(!switches(&mut bench, 300), "only the standby has granted a lease");
    let (epoch, sent) = (row.epoch, at(400).0);
    let grant =
        Grant { instance: kv(), epoch, sent, lease_ms: 1500, as_master: true, confirmed: 0 };
    bench.act(400, |f, ctx, snapshot| f.on_grant(ctx, snapshot, master, &grant));
    assert!(switches(&mut bench, 500));
    switch_is_durable(&mut bench, 510);
    assert_eq!(bench.claims(510), [(master, Claimed::Filled)]);
    bench.grant(900, standby, &row);
    assert_eq!(assignment(&mut bench).lease.until(), at(1_900), "its grants do not count");
}

#[test]
fn a_stopped_service_lets_a_forgotten_board_go() {
    let (mut bench, _) = assigned(true, |row| row.retiring = true);
    let (standby, master) = (bench.one, bench.two);
    assert!(!switches(&mut bench, 100));
    forget(&mut bench, standby);
    assert!(switches(&mut bench, 300));
    assert_eq!(bench.claims(500), [], "the switch is not durable yet");
    switch_is_durable(&mut bench, 510);
    assert_eq!(bench.claims(510), [(master, Claimed::Filled)]);

    let (mut bench, _) = assigned(true, |row| row.retiring = true);
    let next_standby = bench.test_board.peer(3);
    assignment(&mut bench).row.fill = Some(next_standby);
    forget(&mut bench, next_standby);
    assert_eq!(bench.claims(300), [(master, Claimed::AbortFill)]);
}
