//! What waits until a promise of the active is durable.

use super::*;
use crate::state::hosting::Hosting;

/// The last value that was passed to `copies`.
fn hosting(bench: &mut Fixture) -> Hosting {
    let notices = bench.failover.take_notices().into_iter().rev();
    let mut reported = notices.filter_map(|notice| match notice {
        Notice::Hosting(_, hosting) => Some(hosting),
        _ => None,
    });
    reported.next().expect("it was told")
}

/// A power cut must not take the epoch from a board that has begun under it: as standby, it would grant the
/// former active a lease under the former epoch.
#[test]
fn nothing_starts_under_an_epoch_before_the_epoch_is_durable_here() {
    let mut bench = Fixture::new();
    let spec = bench.test_board.specs.put(order(1, Action::Run(Box::new(spec())))).unwrap();
    let row = Row { spec, ..row("kv", bench.me, Some(bench.one)) };
    let starts = |effects: &[Effect]| effects.iter().any(|e| matches!(e, Effect::Start { .. }));
    assert!(!starts(&bench.learns(0, vec![row.clone()])));
    assert!(!starts(&bench.grant(100, bench.one, &row)));
    let promise = |epoch| DurablePromise::Assigned(kv(), Epoch(epoch));
    let former = row.epoch.0 - 1;
    assert!(!starts(&bench.act(110, |f, ctx, _| f.on_promise_durable(ctx, promise(former)))));
    assert!(starts(&bench.act(120, |f, ctx, _| f.on_promise_durable(ctx, promise(row.epoch.0)))));
    // A promise about another epoch. The former epoch is durable.
    let next = Row { epoch: Epoch(row.epoch.0 + 1), revision: row.revision + 1, ..row };
    bench.learns(200, vec![next.clone()]);
    bench.act(210, |f, ctx, snapshot| {
        f.on_report(ctx, &kv(), Report::Ended { epoch: Epoch(former + 1), exit: Exit::Stopped });
        f.run_actives(ctx, snapshot);
    });
    assert!(!starts(&bench.grant(300, bench.one, &next)));
    assert!(starts(&bench.act(310, |f, ctx, _| f.on_promise_durable(ctx, promise(next.epoch.0)))));
}

#[test]
fn nothing_is_captured_before_it_is_durable_that_the_instance_began() {
    let (mut bench, row) = assigned(true, |_| ());
    bench.test_board.holdings.put(&kv(), state(2, 40));
    begins(&mut bench, 100, &row);
    bench.report(200, started());
    let reported = hosting(&mut bench);
    assert!(reported.runs && !reported.began_is_durable);
    bench.act(210, |f, ctx, _| f.on_promise_durable(ctx, DurablePromise::Began(kv(), row.epoch)));
    let reported = hosting(&mut bench);
    assert!(reported.runs && reported.began_is_durable);
}

#[test]
fn a_board_that_lost_its_store_does_not_continue_if_commits_may_have_been_acknowledged() {
    let resumes = |ready: bool, switching: bool| {
        let mut bench = Fixture::new();
        let mut spec = ServiceSpec { state: Some(Text::capped("data")), ..spec() };
        spec.replicate.commit = Commit::Standby;
        let spec = bench.test_board.specs.put(order(1, Action::Run(Box::new(spec)))).unwrap();
        let next_standby = Some(bench.two);
        let row = Row { spec, ready, fill: next_standby, ..row("kv", bench.me, Some(bench.one)) };
        bench.learn_table(0, vec![row.clone()]);
        let assignment = assignment(&mut bench);
        assignment.data.began = Some(row.epoch);
        assignment.switching = switching.then_some(row.revision);
        // The grant of a former standby does not count during a switch. The grant of a master does.
        let (epoch, sent) = (row.epoch, at(100).0);
        let grant =
            Grant { instance: kv(), epoch, sent, lease_ms: 1_500, as_master: true, confirmed: 0 };
        let two = bench.two;
        bench.snapshot.master = Some(two);
        starts(&bench.act(110, |f, ctx, snapshot| f.on_grant(ctx, snapshot, two, &grant))) == 1
    };
    assert!(resumes(false, false), "nothing was acknowledged, so its folder is good enough");
    assert!(!resumes(true, false), "the standby may have acknowledged");
    assert!(!resumes(false, true), "both may have acknowledged during the switch");
}

#[test]
fn a_standby_that_was_not_ready_confirms_nothing_before_the_switch_is_durable() {
    let needed = |ready: bool| {
        let next_standby = Fixture::new().two;
        let change = |row: &mut Row| (row.ready, row.fill) = (ready, Some(next_standby));
        let (mut bench, row) = assigned(true, change);
        assignment(&mut bench).switch.recording_for = Some(row.revision);
        bench.failover.notify_copies(&kv());
        let before = hosting(&mut bench).required.len();
        let promise = DurablePromise::Switching(kv(), row.revision);
        bench.act(10, |f, ctx, _| f.on_promise_durable(ctx, promise));
        [before, hosting(&mut bench).required.len()]
    };
    assert_eq!(needed(true), [2, 2]);
    assert_eq!(needed(false), [0, 2]);
}
