//! The trial of a new version: its writes are dropped only if nobody can rely on them.

use super::*;
use crate::interface::io::Found;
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
    assert_eq!(starts(&bench.grant(100, one, &row)), 0, "the trial is not durable yet");
    assert_eq!(starts(&sync(&mut bench, 105, row.epoch)), 1);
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

fn sync(bench: &mut Fixture, ms: u64, epoch: Epoch) -> Vec<Effect> {
    bench.act(ms, |f, ctx, _| f.on_promise_durable(ctx, DurablePromise::TrialFailed(kv(), epoch)))
}

/// The returned order has run here, and was asked to end for a trial in place. Also returns the effects of the new row.
fn stopping() -> (Fixture, Row, SpecHash, Vec<Effect>) {
    stopping_for(true)
}

fn stopping_for(keeps_state: bool) -> (Fixture, Row, SpecHash, Vec<Effect>) {
    let mut bench = Fixture::new();
    let (me, one, old) = (bench.me, bench.one, bench.runs(true));
    let mut new = bench.test_board.specs.get(&old).unwrap().clone();
    new.state = new.state.filter(|_| keeps_state);
    let new = order(2, Action::Run(Box::new(new)));
    let new = new.with_trial_in_place(bench.test_board.ctx(0).me.keypair()).unwrap();
    let spec = bench.test_board.specs.put(new).unwrap();
    bench.snapshot.master = Some(bench.two);
    bench.test_board.holdings.put(&kv(), state(2, 40));
    let row = Row { spec: old, ..row("kv", me, Some(one)) };
    bench.learn_table(0, vec![row.clone()]);
    assert_eq!(starts(&bench.grant(10, one, &row)), 1);
    bench.report(20, started());
    let row = Row { spec, revision: row.revision + 1, ..row };
    let effects = bench.learn_table(30, vec![row.clone()]);
    (bench, row, old, effects)
}

/// The agent restarts with a journal that has the records among `effects`.
fn restart(bench: &mut Fixture, ms: u64, row: &Row, effects: Vec<Effect>) {
    let mut journal = Durable::default();
    journal.assigned.insert(kv(), KnownAssignment::new(row.clone()));
    journal.apply(Record::Began(kv(), row.epoch));
    for effect in effects {
        if let Effect::Persist { record, .. } = effect {
            journal.apply(record);
        }
    }
    bench.failover = Failover::new(Preset::LAN, 0, at(ms));
    bench.act(ms, |f, ctx, _| f.reload(ctx, journal.assigned[&kv()].clone()));
}

fn is_captured(bench: &mut Fixture) -> bool {
    bench.failover.take_notices().iter().any(|it| matches!(it, Notice::Hosting(_, it) if it.runs))
}

#[test]
fn a_restart_repeats_the_saving_and_fails_a_trial_that_has_begun() {
    let (mut bench, row, old, effects) = stopping();
    restart(&mut bench, 50, &row, effects);
    assert_eq!(starts(&bench.grant(60, bench.one, &row)), 0);
    assert!(bench.failover.take_notices().contains(&Notice::Close(kv(), true)));
    let base = state(3, 7);
    bench.act(70, |f, ctx, _| f.on_final(ctx, &kv(), Some(base)));
    assert_eq!(bench.claims(70), [(bench.two, Claimed::Begins(base))]);
    assert_eq!(starts(&sync(&mut bench, 75, row.epoch)), 0, "the row has an older base");

    let row = Row { base, ready: false, revision: row.revision + 1, ..row };
    let effects = bench.learn_table(80, vec![row.clone()]);
    assert_eq!((starts(&effects), starts(&sync(&mut bench, 90, row.epoch))), (0, 1));
    bench.test_board.holdings.confirm(&kv(), bench.one, base);
    assert_eq!(bench.claims(90), [], "the standby could not roll the trial back");

    restart(&mut bench, 300, &row, effects);
    let found = Found { epoch: row.epoch, spec: None, ports: Default::default() };
    let effects = bench.report(310, Report::Found(found));
    assert!(matches!(effects[..], [Effect::Stop { kill: true, .. }]));
    bench.report(320, ended(Exit::Stopped));
    assert_eq!(starts(&bench.grant(400, bench.one, &row)), 0);
    assert_eq!(reverts(&mut bench, 400), Some(old));
}

#[test]
fn without_a_saved_state_the_old_version_continues_in_its_folder() {
    let (mut bench, row, old, _) = stopping();
    assert_eq!(starts(&bench.report(40, ended(Exit::Stopped))), 0);
    bench.act(50, |f, ctx, _| f.on_final(ctx, &kv(), None));
    assert_eq!(reverts(&mut bench, 50), Some(old));

    bench.leads(10_000);
    let next = bench.judged(60, &row, bench.me, Claimed::Revert(old)).unwrap().unwrap();
    assert_eq!(next, row.with_order(old));
    let next = Row { revision: row.revision + 1, ..next };
    assert_eq!(starts(&bench.learn_table(70, vec![next])), 1);
    assert!(bench.failover.is_reverted(&kv()));
}

#[test]
fn a_version_that_drops_the_state_has_no_trial_in_place() {
    let (mut bench, ..) = stopping_for(false);
    assert_eq!(starts(&bench.report(40, ended(Exit::Stopped))), 1);
    assert!(!bench.failover.is_on_trial(&kv()));
}

#[test]
fn a_version_that_has_served_or_committed_stays() {
    let serves: fn(&mut Fixture) -> _ = |bench| bench.report(150, started());
    for passes in [serves, |bench| bench.act(150, |f, ctx, _| f.before_commit(ctx, &kv()))] {
        let (mut bench, ..) = on_trial();
        passes(&mut bench);
        assert!(!is_captured(&mut bench) && bench.failover.is_on_trial(&kv()));
        sync(&mut bench, 160, Epoch(0));
        assert!(is_captured(&mut bench));
        bench.report(200, crash());
        assert_eq!(reverts(&mut bench, 220), None);
    }
}

#[test]
fn a_stop_fails_the_trial_also_if_the_version_comes_up_meanwhile() {
    let (mut bench, row, old) = on_trial();
    let row = Row { retiring: true, revision: row.revision + 1, ..row };
    bench.learn_table(150, vec![row.clone()]);
    bench.report(160, started());
    sync(&mut bench, 170, Epoch(0));
    bench.report(200, ended(Exit::Stopped));
    assert_eq!(bench.failover.outside_trials().count(), 0);
    assert_eq!(reverts(&mut bench, 220), Some(old));

    bench.leads(10_000);
    let next = bench.judged(230, &row, bench.me, Claimed::Revert(old)).unwrap().unwrap();
    assert_eq!((next.spec, next.base, next.retiring), (old, row.base, true));
}

#[test]
fn another_order_begins_without_the_writes_of_the_trial() {
    let (mut bench, row, old) = on_trial();
    let again = Action::Run(Box::new(bench.test_board.specs.get(&old).unwrap().clone()));
    let spec = bench.test_board.specs.put(order(3, again)).unwrap();
    let row = Row { spec, revision: row.revision + 1, ..row };
    bench.learn_table(150, vec![row.clone()]);
    assert_eq!(starts(&bench.report(200, ended(Exit::Stopped))), 0);
    assert_eq!(reverts(&mut bench, 220), Some(spec));

    bench.leads(10_000);
    let next = bench.judged(230, &row, bench.me, Claimed::Revert(spec)).unwrap().unwrap();
    assert_eq!((next.spec, next.base, next.previous), (spec, row.base, Epoch(0)));
}
