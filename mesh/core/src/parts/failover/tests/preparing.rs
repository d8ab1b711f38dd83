//! A new version: the row of the placement table changes only when the board of the service is ready for it.

use super::*;
use crate::base::id::OpId;
use crate::interface::io::Reply;
use crate::service::order::SignedOrder;

/// This board is master, and runs `kv`. Returns the order for a new version, which is durable here.
fn with_new_version() -> (Fixture, SignedOrder) {
    let mut bench = Fixture::new();
    bench.leads(1_000_000);
    let old = bench.runs(true);
    bench.learn_table(0, vec![Row { spec: old, ..row("kv", bench.me, Some(bench.one)) }]);
    let mut new = bench.test_board.specs.get(&old).unwrap().clone();
    new.command = List::capped([Text::capped("newer")]);
    let signed = order(2, Action::Run(Box::new(new)));
    bench.test_board.specs.put(signed.clone()).unwrap();
    let effects =
        bench.act(10, |f, ctx, snapshot| f.on_order(ctx, snapshot, OpId(1), signed.clone()));
    assert!(matches!(effects[..], [Effect::Check { .. }]), "{effects:?}");
    assert_eq!(bench.changes(), []);
    (bench, signed)
}

fn refusal(effects: &[Effect]) -> Option<&str> {
    effects.iter().find_map(|effect| match effect {
        Effect::Reply { op: OpId(1), reply: Reply::Error(error) } => Some(&*error.code),
        _ => None,
    })
}

fn new_specs(bench: &mut Fixture) -> Vec<[u8; 32]> {
    bench.changes().into_iter().flatten().map(|row| row.spec).collect()
}

#[test]
fn the_order_waits_for_a_long_download_and_then_changes_the_row() {
    let (mut bench, signed) = with_new_version();
    for second in 1..100 {
        assert_eq!(refusal(&bench.act(second * 1000, Failover::send_to_master)), None);
        assert_eq!(bench.act(second * 1000, |f, ctx, _| f.order_queue.expire(ctx)), []);
    }
    assert_eq!(bench.changes(), []);
    bench.report(100_000, Report::Checked { order: signed.hash(), result: Ok(()) });
    bench.act(100_000, Failover::send_to_master);
    assert_eq!(new_specs(&mut bench), [signed.hash()]);
}

#[test]
fn a_version_that_cannot_start_changes_nothing() {
    let (mut bench, signed) = with_new_version();
    let result = Err("no room".to_owned());
    let effects = bench.report(20, Report::Checked { order: signed.hash(), result });
    assert_eq!(refusal(&effects), Some("not-prepared"));
    bench.act(500, Failover::send_to_master);
    assert_eq!(bench.changes(), []);
}

#[test]
fn a_later_order_is_not_undone_by_a_preparation_that_ends_after_it() {
    let (mut bench, signed) = with_new_version();
    let stop = order(3, Action::Stop(kv().service));
    let effects = bench.act(20, |f, ctx, snapshot| f.on_order(ctx, snapshot, OpId(2), stop));
    assert_eq!(refusal(&effects), Some("conflict"));
    bench.report(30, Report::Checked { order: signed.hash(), result: Ok(()) });
    bench.act(500, Failover::send_to_master);
    assert!(!new_specs(&mut bench).contains(&signed.hash()));
}
