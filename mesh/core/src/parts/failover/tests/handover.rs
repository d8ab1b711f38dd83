//! The handover: to which board, in which order, and what ends it.

use super::*;
use crate::parts::failover::active::Run;
use crate::service::order::Pace;

/// This board runs `kv` under its third epoch, with a standby that could start it.
fn running(stateful: bool, change: impl FnOnce(&mut Row)) -> Fixture {
    let mut bench = Fixture::new();
    let spec = bench.runs(stateful);
    bench.snapshot.master = Some(bench.two);
    let mut row = Row { spec, able: Some(true), ..row("kv", bench.me, Some(bench.one)) };
    change(&mut row);
    bench.test_board.holdings.put(&kv(), state(2, 40));
    bench.learn_table(0, vec![row.clone()]);
    let one = bench.one;
    bench.grant(100, one, &row);
    bench.report(200, started());
    bench.failover.take_notices();
    bench
}

fn begins(bench: &mut Fixture, ms: u64) -> Result<(), &'static str> {
    bench.failover.begin_handover(&mut bench.test_board.ctx(ms), &kv(), Pace::Fast)
}

fn closes(bench: &mut Fixture) -> Vec<bool> {
    let notices = bench.failover.take_notices().into_iter();
    let closes = notices.filter_map(|notice| match notice {
        Notice::Close(_, on) => Some(on),
        _ => None,
    });
    closes.collect()
}

#[test]
fn a_refused_handover_says_why() {
    let refused = |change: fn(&mut Row)| begins(&mut running(true, change), 300).err();
    assert_eq!(refused(|_| ()), None);
    for unready in [
        (|row: &mut Row| row.standby = None) as fn(&mut Row),
        |row| row.ready = false,
        |row| row.fill = Some(row.active),
    ] {
        assert_eq!(refused(unready), Some("no standby is ready to take over"));
    }
    for unable in [None, Some(false)] {
        let mut bench = running(true, |_| ());
        bench.failover.assignments.get_mut(&kv()).unwrap().row.able = unable;
        assert!(begins(&mut bench, 300).unwrap_err().contains("could not start it"));
    }
    let mut bench = running(true, |_| ());
    bench.failover.assignments.get_mut(&kv()).unwrap().run = Run::Starting;
    assert_eq!(begins(&mut bench, 300), Err("it is being started"));
    bench.failover.assignments.clear();
    assert_eq!(begins(&mut bench, 300), Err("it does not run on this board"));
    let mut bench = running(true, |_| ());
    begins(&mut bench, 300).unwrap();
    assert_eq!(begins(&mut bench, 310), Err("it is being moved already"));
}

fn stops(effects: &[Effect]) -> usize {
    effects.iter().filter(|e| matches!(e, Effect::Stop { kill: true, .. })).count()
}

fn released(effects: &[Effect]) -> Option<CheckpointId> {
    effects.iter().find_map(|effect| match effect {
        Effect::Persist { record: Record::Released { last, .. }, .. } => Some(*last),
        _ => None,
    })
}

#[test]
fn a_handover_captures_copies_kills_and_only_then_tells_the_master() {
    let mut bench = running(true, |_| ());
    let (one, two) = (bench.one, bench.two);
    begins(&mut bench, 300).unwrap();
    assert_eq!(closes(&mut bench), [true]);
    assert_eq!(bench.test_board.effects(), []);
    assert_eq!(bench.act(310, |f, ctx, _| f.on_final(ctx, &kv(), Some(state(3, 8)))), []);
    bench.test_board.holdings.confirm(&kv(), one, state(3, 7));
    assert_eq!(
        bench.act(320, |f, ctx, _| f.on_progress(ctx, &kv())),
        [],
        "the standby confirmed an older state"
    );
    bench.test_board.holdings.confirm(&kv(), one, state(3, 8));
    let effects = bench.act(330, |f, ctx, _| f.on_progress(ctx, &kv()));
    assert_eq!((stops(&effects), released(&effects)), (1, None));
    let claims = bench.claims(331);
    assert!(claims.is_empty(), "{claims:?}");
    let effects = bench.report(340, ended(Exit::Stopped));
    assert_eq!(released(&effects), Some(state(3, 8)));
    assert_eq!(bench.claims(600), [], "not before that is durable");
    let kept = DurablePromise::Released(kv(), Epoch(3));
    bench.act(610, |f, ctx, _| f.on_promise_durable(ctx, kept));
    let release = Claimed::Release { to: one, last: state(3, 8) };
    assert_eq!(bench.claims(610), [(two, release)]);
    assert!(bench.failover.assignments[&kv()].is_released());
    assert_eq!(
        starts(&bench.act(5_000, Failover::handle_timeout)),
        0,
        "never again under this epoch"
    );
}

#[test]
fn a_handover_names_the_newest_state_that_the_successor_holds() {
    let mut bench = running(true, |_| ());
    let one = bench.one;
    begins(&mut bench, 300).unwrap();
    closes(&mut bench);
    bench.act(310, |f, ctx, _| f.on_final(ctx, &kv(), Some(state(3, 8))));
    bench.test_board.holdings.confirm(&kv(), one, state(3, 9));
    bench.act(330, |f, ctx, _| f.on_progress(ctx, &kv()));
    let effects = bench.report(340, ended(Exit::Stopped));
    assert_eq!(released(&effects), Some(state(3, 9)), "this board may have deleted the older one");
}

#[test]
fn a_service_without_a_state_is_killed_at_once() {
    let mut bench = running(false, |_| ());
    begins(&mut bench, 300).unwrap();
    assert_eq!(stops(&bench.test_board.effects()), 1);
    assert!(closes(&mut bench).is_empty());
    let effects = bench.report(310, ended(Exit::Stopped));
    assert_eq!(released(&effects), Some(CheckpointId::default()));
}

#[test]
fn a_handover_that_takes_too_long_is_cancelled_and_not_repeated_for_a_while() {
    let mut bench = running(true, |_| ());
    begins(&mut bench, 300).unwrap();
    closes(&mut bench);
    let thaws = |effects: &[Effect]| effects.iter().any(|e| matches!(e, Effect::Thaw { .. }));
    assert!(!thaws(&bench.act(3_299, |f, ctx, _| f.hand_over(ctx, &kv()))));
    assert!(thaws(&bench.act(3_300, |f, ctx, _| f.hand_over(ctx, &kv()))));
    assert_eq!(closes(&mut bench), [false]);
    assert_eq!(bench.failover.assignments[&kv()].moves.not_before, at(33_300));
    assert_eq!(
        bench.act(3_301, |f, ctx, _| f.on_final(ctx, &kv(), None)),
        [],
        "the handover is over"
    );
    begins(&mut bench, 3_400).expect("an operator may still order it");
    let failed = bench.act(3_410, |f, ctx, _| f.on_final(ctx, &kv(), None));
    assert!(thaws(&failed), "it could not be captured");
}

#[test]
fn a_handover_that_has_killed_the_service_is_not_cancelled() {
    let mut bench = running(false, |_| ());
    begins(&mut bench, 300).unwrap();
    bench.test_board.effects();
    assert_eq!(bench.act(9_000, |f, ctx, _| f.hand_over(ctx, &kv())), []);
    let row = bench.failover.assignments[&kv()].row.clone();
    bench.learn_table(9_100, vec![Row { revision: 10, ..row }]);
    assert!(bench.failover.assignments[&kv()].handover.is_some());
    let sent = bench.sent(9_200, |f, ctx, snapshot| f.renew(ctx, snapshot, &kv()));
    assert_eq!(sent, [], "a service that is given up needs no lease");
}

#[test]
fn a_newer_row_cancels_a_handover_that_has_only_begun() {
    let mut bench = running(true, |_| ());
    begins(&mut bench, 300).unwrap();
    closes(&mut bench);
    let row = bench.failover.assignments[&kv()].row.clone();
    let effects = bench.learn_table(310, vec![Row { revision: 10, ready: false, ..row }]);
    assert!(effects.iter().any(|e| matches!(e, Effect::Thaw { .. })));
    assert_eq!(closes(&mut bench), [false]);
    assert!(bench.failover.assignments[&kv()].handover.is_none());
}

#[test]
fn a_service_that_never_began_here_is_handed_over_with_the_state_that_it_would_begin_with() {
    let mut bench = running(true, |_| ());
    let assignment = bench.failover.assignments.get_mut(&kv()).unwrap();
    (assignment.data.began, assignment.run) = (None, Run::Idle);
    let one = bench.one;
    bench.test_board.holdings.confirm(&kv(), one, state(2, 40));
    begins(&mut bench, 300).unwrap();
    assert_eq!(released(&bench.test_board.effects()), Some(state(2, 40)));
    let mut bench = running(true, |_| ());
    let assignment = bench.failover.assignments.get_mut(&kv()).unwrap();
    (assignment.data.began, assignment.run) = (None, Run::Idle);
    bench.test_board.holdings.keep(&kv(), &[]);
    assert_eq!(begins(&mut bench, 300), Err("the state that it would begin with is not here"));
}

#[test]
fn a_board_bound_by_a_promise_does_not_hand_an_unused_epoch_over() {
    let mut bench = running(false, |_| ());
    let assignment = bench.failover.assignments.get_mut(&kv()).unwrap();
    (assignment.data.began, assignment.run) = (None, Run::Idle);
    let former = bench.test_board.peer(7);
    bench.failover.has_promised(&kv(), former, at(2_000));
    begins(&mut bench, 300).unwrap();
    assert_eq!(released(&bench.test_board.effects()), None);
    let hands =
        |bench: &mut Fixture, ms| released(&bench.act(ms, |f, ctx, _| f.hand_over(ctx, &kv())));
    assert_eq!(hands(&mut bench, 1_999), None);
    assert!(hands(&mut bench, 2_000).is_some());
    let mut bench = running(false, |_| ());
    bench.failover.has_promised(&kv(), former, at(2_000));
    begins(&mut bench, 300).unwrap();
    assert!(
        released(&bench.report(310, ended(Exit::Stopped))).is_some(),
        "the epoch was used here"
    );
}

#[test]
fn a_board_that_shuts_down_hands_everything_over_and_one_that_leaves_checks_at_once() {
    let mut bench = running(false, |_| ());
    let assignment = bench.failover.assignments.get_mut(&kv()).unwrap();
    assignment.claim_at = at(9_000);
    bench.failover.expedite_moves(&bench.test_board.ctx(300));
    assert_eq!(bench.failover.assignments[&kv()].claim_at, at(300));
    bench.failover.expedite_moves(&bench.test_board.ctx(400));
    assert_eq!(bench.failover.assignments[&kv()].claim_at, at(300));
    assert_eq!(bench.act(500, |f, ctx, _| f.resign_all(ctx)), [stop_signal()]);
    let mut bench = running(false, |_| ());
    assert_eq!(bench.act(500, |f, ctx, _| f.resign(ctx, &kv())), [stop_signal()]);
    let mut bench = running(false, |row| row.released = true);
    let effects = bench.act(500, |f, ctx, _| f.resign(ctx, &kv()));
    assert_eq!(effects, [], "a handover has just brought it here");
}

#[test]
fn a_former_standby_does_not_count_once_that_is_durable() {
    let mut bench = running(true, |row| row.fill = Some(row.active));
    let one = bench.one;
    let until = bench.failover.assignments[&kv()].lease.until();
    bench.act(300, |f, ctx, _| f.on_promise_durable(ctx, DurablePromise::Switching(kv(), 8)));
    assert!(!bench.failover.assignments[&kv()].is_switching(), "the record is about an older row");
    bench.act(300, |f, ctx, _| f.on_promise_durable(ctx, DurablePromise::Switching(kv(), 9)));
    let assignment = &bench.failover.assignments[&kv()];
    assert!(assignment.is_switching() && assignment.lease.sent(&one).is_none());
    assert_eq!((assignment.switch.old_lease_until, assignment.claim_at), (until, at(300)));
    let row = assignment.row.clone();
    bench.grant(400, one, &row);
    assert_eq!(bench.failover.assignments[&kv()].lease.until(), Time::default());
    bench.act(500, |f, ctx, _| f.on_promise_durable(ctx, DurablePromise::Released(kv(), Epoch(2))));
    assert!(
        bench.failover.assignments[&kv()].claim_at == at(300),
        "the record is about an older epoch"
    );
}

fn stop_signal() -> Effect {
    Effect::Stop { instance: kv(), kill: false }
}

fn begins_gracefully(bench: &mut Fixture, ms: u64) -> Result<(), &'static str> {
    bench.failover.begin_handover(&mut bench.test_board.ctx(ms), &kv(), Pace::Graceful)
}

#[test]
fn a_graceful_handover_copies_what_the_service_saves_when_it_ends() {
    let mut bench = running(true, |_| ());
    let (one, row) = (bench.one, bench.failover.assignments[&kv()].row.clone());
    begins_gracefully(&mut bench, 300).unwrap();
    assert_eq!((bench.test_board.effects(), closes(&mut bench)), (vec![stop_signal()], vec![]));
    let saving = bench.grant(8_000, one, &row);
    assert!(matches!(saving[..], [Effect::Extend { .. }]), "it keeps its lease: {saving:?}");
    bench.learn_table(8_010, vec![Row { revision: 10, fill: Some(bench.two), ..row.clone() }]);

    assert_eq!(starts(&bench.report(8_100, ended(Exit::Stopped))), 0);
    assert_eq!(closes(&mut bench), [true]);
    bench.grant(60_000, one, &row);
    bench.act(60_010, |f, ctx, _| f.on_final(ctx, &kv(), Some(state(3, 8))));
    bench.test_board.holdings.confirm(&kv(), one, state(3, 8));
    let effects = bench.act(60_020, |f, ctx, _| f.on_progress(ctx, &kv()));
    assert_eq!((stops(&effects), released(&effects)), (0, Some(state(3, 8))));
}

#[test]
fn a_service_is_not_stopped_for_a_silent_standby_and_starts_again_if_that_one_falls_silent() {
    let mut bench = running(true, |_| ());
    assert!(begins_gracefully(&mut bench, 1_400).unwrap_err().contains("does not answer"));

    let mut bench = running(true, |_| ());
    begins_gracefully(&mut bench, 300).unwrap();
    bench.report(400, ended(Exit::Stopped));
    bench.act(3_200, |f, ctx, _| f.hand_over(ctx, &kv()));
    assert_eq!(closes(&mut bench), [true, false]);
    let (one, row) = (bench.one, bench.failover.assignments[&kv()].row.clone());
    assert_eq!(starts(&bench.grant(3_300, one, &row)), 1);
}

#[test]
fn the_standby_gets_what_a_stopped_service_has_saved() {
    let mut bench = running(true, |_| ());
    let row = bench.failover.assignments[&kv()].row.clone();
    bench.learn_table(300, vec![Row { revision: 10, retiring: true, ..row.clone() }]);
    assert_eq!(closes(&mut bench), [false; 0]);
    bench.report(400, ended(Exit::Stopped));
    assert_eq!(closes(&mut bench), [true]);
    bench.learn_table(500, vec![Row { revision: 11, ..row }]);
    assert_eq!(closes(&mut bench), [false], "copies go on after the next start");
}

#[test]
fn at_a_shutdown_a_service_that_cannot_move_is_stopped_and_copied_and_stays_down() {
    let mut bench = running(true, |row| row.able = None);
    bench.failover.close();
    assert_eq!(bench.act(300, |f, ctx, _| f.stop_all(ctx)), [stop_signal()]);
    assert!(bench.failover.is_saving(at(400)));
    assert_eq!(starts(&bench.report(400, ended(Exit::Stopped))), 0);
    assert_eq!(closes(&mut bench), [true]);
}
