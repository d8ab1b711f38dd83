//! The trial of a new version: its writes are dropped only if nobody can rely on them.

use super::*;
use crate::interface::journal::{Durable, KnownAssignment};
use crate::service::spec::Commit;
use crate::state::specs::SpecHash;

/// This board was the standby for the returned order, and has started the order of the row of the placement table.
fn on_trial() -> (Fixture, Row, SpecHash) {
    let mut bench = Fixture::new();
    let (me, one, old) = (bench.me, bench.one, bench.runs(true));
    let mut new = bench.test_board.specs.get(&old).unwrap().clone();
    (new.later.update_by_move, new.replicate.commit) = (true, Commit::Standby);
    let new = bench.test_board.specs.put(order(2, Action::Run(Box::new(new)))).unwrap();
    bench.snapshot.master = Some(bench.two);
    bench.test_board.holdings.put(&kv(), state(2, 40));
    bench.learn_table(0, vec![Row { spec: old, epoch: Epoch(2), ..row("kv", one, Some(me)) }]);
    let row = Row { spec: new, released: true, ..row("kv", me, Some(one)) };
    bench.learn_table(10, vec![row.clone()]);
    assert_eq!(starts(&bench.grant(100, one, &row)), 1);
    bench.report(110, Report::Prepares { epoch: row.epoch });
    (bench, row, old)
}

fn crash() -> Report {
    ended(Exit::Error { why: "a crash".to_owned() })
}

fn reverts(bench: &mut Fixture, ms: u64) -> Option<SpecHash> {
    bench.claims(ms).into_iter().find_map(|(_, claim)| match claim {
        Claimed::Revert(order) => Some(order),
        _ => None,
    })
}

fn sync(bench: &mut Fixture, ms: u64) {
    bench.act(ms, |f, ctx, _| {
        f.on_promise_durable(ctx, DurablePromise::TrialFailed(kv(), Epoch(3)))
    });
}

fn is_captured(bench: &mut Fixture) -> bool {
    bench.failover.take_notices().iter().any(|it| matches!(it, Notice::Hosting(_, it) if it.runs))
}

#[test]
fn a_failed_trial_is_durable_before_the_master_hears_of_it() {
    let (mut bench, row, old) = on_trial();
    let mut journal = Durable::default();
    journal.assigned.insert(kv(), KnownAssignment::new(row.clone()));
    for effect in bench.report(200, crash()) {
        if let Effect::Persist { record, .. } = effect {
            journal.apply(record);
        }
    }
    assert_eq!(reverts(&mut bench, 210), None);
    sync(&mut bench, 220);
    assert_eq!(reverts(&mut bench, 220), Some(old));

    bench.failover = Failover::new(Preset::LAN, 0, at(300));
    bench.act(300, |f, ctx, _| f.reload(ctx, journal.assigned[&kv()].clone()));
    assert_eq!(starts(&bench.grant(400, bench.one, &row)), 0, "the claim may be on its way");
    assert_eq!(reverts(&mut bench, 400), Some(old));
}

#[test]
fn a_version_that_has_served_or_committed_stays() {
    let serves: fn(&mut Fixture) -> _ = |bench| bench.report(150, started());
    for passes in [serves, |bench| bench.act(150, |f, ctx, _| f.before_commit(ctx, &kv()))] {
        let (mut bench, ..) = on_trial();
        assert!(!is_captured(&mut bench));
        passes(&mut bench);
        assert!(is_captured(&mut bench));
        bench.report(200, crash());
        sync(&mut bench, 220);
        assert_eq!(reverts(&mut bench, 220), None);
    }
}

#[test]
fn another_order_begins_without_the_writes_of_the_trial() {
    let (mut bench, row, old) = on_trial();
    let again = Action::Run(Box::new(bench.test_board.specs.get(&old).unwrap().clone()));
    let spec = bench.test_board.specs.put(order(3, again)).unwrap();
    let row = Row { spec, revision: row.revision + 1, ..row };
    bench.learn_table(150, vec![row.clone()]);
    assert_eq!(starts(&bench.report(200, ended(Exit::Stopped))), 0);
    sync(&mut bench, 220);
    assert_eq!(reverts(&mut bench, 220), Some(spec));

    bench.leads(10_000);
    let next = bench.judged(230, &row, bench.me, Claimed::Revert(spec)).unwrap().unwrap();
    assert_eq!((next.spec, next.base, next.previous), (spec, row.base, Epoch(0)));
}
