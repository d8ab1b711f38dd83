//! What a voter promises an active while there is no master, and how it keeps that promise.

use super::*;
use crate::base::id::Epoch;
use crate::service::order::samples::run;
use crate::state::table::samples::row;
use crate::wire::failover::WantSupport;
use crate::wire::gossip::Liveness;

/// A voter that has restarted at 0, and whose silence ends at 1,531 ms. `two` is the active of `kv` under epoch 3.
fn voter() -> (Fixture, Row) {
    let mut bench = Fixture::remembering(1_500, Vec::new());
    let spec = bench.test_board.specs.put(run(1)).unwrap();
    let kv = Row { spec, ..row("kv", bench.two, Some(bench.one)) };
    bench.authority.table.rows = vec![kv.clone()];
    (bench, kv)
}

/// The length of the promise that the active of this placement table row gets.
fn supported(bench: &mut Fixture, ms: u64, row: &Row) -> Option<u32> {
    let want = WantSupport { instance: row.instance(), epoch: row.epoch, sent: 1, lease_ms: 5_000 };
    bench
        .authority
        .support(&bench.test_board.ctx(START + ms), row.active, want)
        .map(|it| it.lease_ms)
}

/// Whether the voter writes a table of the master `one` with this change.
fn writes(bench: &mut Fixture, ms: u64, change: impl FnOnce(&mut Table)) -> bool {
    let mut table = bench.authority.table.clone();
    table.version.number += 1;
    change(&mut table);
    let (one, version) = (bench.one, table.version);
    let app = App { table: Some(Box::new(table)), ..heartbeat(BEFORE.0, ms) };
    let sent = bench.sent(ms, |a, ctx| a.on_app(ctx, one, app));
    assert!(sent.iter().any(|it| matches!(it, Message::AppOk(_))), "the lease waits for no table");
    bench.authority.table.version == version
}

fn taken_over(row: &Row) -> Row {
    Row {
        epoch: Epoch(row.epoch.0 + 1),
        active: row.standby.unwrap(),
        standby: Some(row.active),
        ..row.clone()
    }
}

#[test]
fn only_the_active_of_the_table_gets_support_and_only_for_the_durable_length() {
    let (mut bench, kv) = voter();
    assert_eq!(supported(&mut bench, 2_000, &kv), Some(1_500));
    assert_eq!(supported(&mut bench, 2_000, &Row { epoch: Epoch(2), ..kv.clone() }), None);
    assert_eq!(
        supported(&mut bench, 2_000, &Row { active: kv.standby.unwrap(), ..kv.clone() }),
        None
    );
    bench.authority.table.incoming = Some(bench.authority.table.voters.clone());
    assert_eq!(supported(&mut bench, 2_000, &kv), None, "the voters change");
}

#[test]
fn an_active_that_was_declared_down_gets_support_once_it_has_refuted_that() {
    let (mut bench, kv) = voter();
    for (standing, lease_ms) in [(Liveness::Down, None), (Liveness::Up, Some(1_500))] {
        bench.test_board.members.set_standing(&kv.active, standing, at(2_000));
        assert_eq!(supported(&mut bench, 2_000, &kv), lease_ms);
    }
}

#[test]
fn a_takeover_waits_for_the_promise_and_the_promise_is_not_renewed() {
    let (mut bench, kv) = voter();
    supported(&mut bench, 2_000, &kv);
    assert!(writes(&mut bench, 2_100, |table| table.rows[0].ready = false), "the active stays");
    assert!(!writes(&mut bench, 2_200, |table| table.rows.clear()));
    assert!(!writes(&mut bench, 2_200, |table| table.incoming = Some(table.voters.clone())));
    assert!(!writes(&mut bench, 3_500, |table| table.rows[0] = taken_over(&kv)));
    assert_eq!(supported(&mut bench, 3_510, &kv), None);
    assert!(writes(&mut bench, 3_540, |table| table.rows[0] = taken_over(&kv)));
}

#[test]
fn a_restarted_voter_keeps_a_takeover_back_but_no_planned_move() {
    let (mut bench, kv) = voter();
    let moved = Row { released: true, ..taken_over(&kv) };
    assert!(!writes(&mut bench, 100, |table| table.rows[0] = taken_over(&kv)));
    assert!(
        !writes(&mut bench, 100, |table| table.rows[0] = Row { epoch: Epoch(2), ..moved.clone() })
    );
    assert!(writes(&mut bench, 100, |table| table.rows[0] = moved));
}

#[test]
fn a_new_active_gets_support_only_when_the_disk_knows_it() {
    let (mut bench, kv) = voter();
    let next = taken_over(&kv);
    bench.authority.table.rows[0] = next.clone();
    bench.authority.table.version.number += 1;
    bench.authority.persist_table(&mut bench.test_board.ctx(START + 2_000));
    assert_eq!(supported(&mut bench, 2_000, &next), None);
    bench.act(2_010, |_, _| ());
    assert_eq!(supported(&mut bench, 2_010, &next), Some(1_500));
}
