//! The standby: silence, takeovers, and whether it could start the instance.

use super::*;

/// A standby that has received nothing from the active since time 0. The master is another board.
fn watch(stateful: bool, change: impl FnOnce(&mut Row)) -> Fixture {
    let mut bench = Fixture::new();
    let spec = bench.runs(stateful);
    bench.snapshot.master = Some(bench.two);
    let mut row = Row { spec, ..row("kv", bench.one, Some(bench.me)) };
    change(&mut row);
    bench.learn_table(0, vec![row]);
    bench
}

fn try_takeover(bench: &mut Fixture, ms: u64) -> Option<CheckpointId> {
    bench.claims(ms).into_iter().find_map(|(to, claim)| match claim {
        Claimed::Take { from } => {
            assert_eq!(to, bench.two);
            Some(from)
        }
        _ => None,
    })
}

#[test]
fn a_standby_takes_over_after_silence_for_lease_and_grace_and_reports_it_once() {
    let mut bench = watch(false, |_| ());
    let none = CheckpointId::default();
    assert_eq!(try_takeover(&mut bench, 1_799), None);
    assert_eq!(
        bench.test_board.links.requested_until(&bench.two),
        at(31_799),
        "the link to the master is kept"
    );
    let takes_event = |effects: &[Effect]| {
        effects.iter().filter(|e| matches!(e, Effect::Event(Event::Takes { epoch: 3, .. }))).count()
    };
    let effects = bench.act(1_800, Failover::handle_timeout);
    assert_eq!(takes_event(&effects), 1);
    assert_eq!(try_takeover(&mut bench, 2_049), None);
    assert_eq!(try_takeover(&mut bench, 2_050), Some(none), "the claim is repeated");
    assert_eq!(takes_event(&bench.act(2_300, Failover::handle_timeout)), 0);
}

#[test]
fn silence_counts_from_the_last_request_and_a_promise_delays_the_takeover() {
    let mut bench = watch(false, |_| ());
    let one = bench.one;
    let renew = |sent_ms: u64, acked_ms: u64, lease_ms| Renew {
        confirmed: 0,
        instance: kv(),
        epoch: Epoch(3),
        sent: at(sent_ms).0,
        acked: at(acked_ms).0,
        left_ms: 0,
        life: Incarnation(1),
        lease_ms,
    };
    bench.act(1_000, |f, ctx, snapshot| f.on_renew(ctx, snapshot, one, renew(990, 0, 1_500)));
    assert_eq!(try_takeover(&mut bench, 2_799), None);
    assert!(try_takeover(&mut bench, 2_800).is_some());
    let mut bench = watch(false, |_| ());
    bench.failover.has_promised(&kv(), bench.two, at(4_000));
    assert_eq!(try_takeover(&mut bench, 3_999), None, "a promise to an earlier active");
    assert!(try_takeover(&mut bench, 4_000).is_some());
    let mut bench = watch(false, |_| ());
    bench.failover.restart_wait_until = at(5_000);
    assert_eq!(try_takeover(&mut bench, 4_999), None, "a promise that was forgotten");
    assert!(try_takeover(&mut bench, 5_000).is_some());
}

#[test]
fn an_active_counts_as_heard_for_two_heartbeats_after_its_last_request() {
    let mut bench = watch(false, |_| ());
    let row = row("kv", bench.one, Some(bench.me));
    let has_contact = |bench: &mut Fixture, ms| bench.failover.has_active_contact(&row, at(ms));
    assert!(
        has_contact(&mut bench, 500) && !has_contact(&mut bench, 501),
        "counted from when this board became the standby"
    );
    let one = bench.one;
    let (instance, life) = (kv(), Incarnation(1));
    let sent = at(1_000).0;
    let renew = Renew {
        instance,
        epoch: Epoch(3),
        sent,
        acked: 0,
        left_ms: 0,
        life,
        lease_ms: 1_500,
        confirmed: 0,
    };
    bench.act(1_000, |f, ctx, snapshot| f.on_renew(ctx, snapshot, one, renew));
    assert!(has_contact(&mut bench, 1_500) && !has_contact(&mut bench, 1_501));
}

#[test]
fn a_standby_takes_over_with_its_newest_state_of_the_lineage_and_only_if_the_row_is_ready() {
    let from = |change: fn(&mut Row), own: &[(u64, u64)]| {
        let mut bench = watch(true, change);
        own.iter()
            .for_each(|(epoch, seq)| bench.test_board.holdings.put(&kv(), state(*epoch, *seq)));
        try_takeover(&mut bench, 1_800)
    };
    assert_eq!(from(|_| (), &[(2, 40), (3, 1), (3, 2)]), Some(state(3, 2)));
    assert_eq!(from(|_| (), &[]), None, "this board has no state");
    assert_eq!(from(|row| row.ready = false, &[(3, 2)]), None);
    assert_eq!(from(|_| (), &[(2, 41)]), None, "acknowledged writes of this epoch may be missing");
    assert_eq!(from(|row| row.lost = true, &[(2, 41)]), Some(state(2, 41)));
}

#[test]
fn a_standby_without_the_program_waits_for_the_active_unless_that_lost_its_state() {
    let takes_at = |change: fn(&mut Row)| {
        let mut bench = watch(false, change);
        let spec = bench.test_board.directory.newest().unwrap().table.rows[0].spec;
        let unable = Report::Checked { order: spec, result: Err("no such file".to_owned()) };
        bench.report(10, unable);
        [1_800, 31_799, 32_100].map(|ms| try_takeover(&mut bench, ms).is_some())
    };
    assert_eq!(takes_at(|_| ()), [false, false, true]);
    assert_eq!(takes_at(|row| row.lost = true), [true, true, true]);
}

#[test]
fn a_changed_row_is_looked_at_at_once_and_a_new_epoch_restarts_the_count_of_silence() {
    let mut bench = watch(false, |row| row.ready = false);
    assert_eq!(try_takeover(&mut bench, 1_800), None);
    let row = bench.test_board.directory.newest().unwrap().table.rows[0].clone();
    let ready = Row { ready: true, revision: 10, ..row.clone() };
    bench.learn_table(1_900, vec![ready.clone()]);
    assert!(try_takeover(&mut bench, 1_900).is_some());
    bench.learn_table(2_000, vec![Row { epoch: Epoch(4), ..ready.clone() }]);
    assert_eq!(try_takeover(&mut bench, 3_799), None);
    assert!(try_takeover(&mut bench, 3_800).is_some());
    bench.learn_table(3_900, vec![Row { epoch: Epoch(5), standby: Some(bench.two), ..ready }]);
    assert!(bench.failover.standby_watches.is_empty(), "this board is not the standby any more");
}

#[test]
fn a_standby_asks_for_the_order_behind_a_new_row_only_if_it_lacks_it() {
    let wants = |known: bool| {
        let mut bench = Fixture::new();
        let spec = if known { bench.runs(false) } else { [5; 32] };
        let row = Row { spec, ..row("kv", bench.one, Some(bench.me)) };
        let effects = bench.learn_table(0, vec![row]);
        let asked = effects.iter().filter_map(|effect| match effect {
            Effect::Send { to, message: Message::WantSpec(_) } => Some(*to),
            _ => None,
        });
        asked.collect::<BTreeSet<_>>().len()
    };
    assert_eq!((wants(true), wants(false)), (0, 2));
}

#[test]
fn the_order_behind_a_row_is_always_asked_of_the_voters() {
    let asked = |is_voter: bool| {
        let mut bench = Fixture::new();
        let last = (3..12).map(|number| bench.test_board.peer(number)).max().unwrap();
        let row = row("kv", bench.one, Some(bench.me));
        bench.learn_table(0, vec![row.clone()]);
        let mut announced = bench.test_board.directory.newest().unwrap().clone();
        announced.table.version.number += 1;
        announced.table.voters = List::capped(is_voter.then_some(last));
        assert!(bench.test_board.directory.put(announced));
        bench.test_board.effects();
        let sent = bench.sent(0, |_, ctx, _| want_spec(ctx, &row));
        let asked: BTreeSet<NodeId> = sent.iter().map(|(to, _)| *to).collect();
        (sent.len(), asked.len(), asked.contains(&last))
    };
    assert_eq!(asked(false), (6, 6, false), "no board is asked twice");
    assert_eq!(asked(true), (6, 6, true));
}

#[test]
fn a_standby_says_when_it_promises_nothing_about_a_removed_service() {
    let mut bench = watch(false, |row| (row.retiring, row.removing) = (true, true));
    let (one, two) = (bench.one, bench.two);
    bench.failover.has_promised(&kv(), one, at(900));
    bench.failover.restart_wait_until = at(1_000);
    assert_eq!(bench.claims(100), []);
    assert_eq!(bench.claims(999), []);
    assert_eq!(bench.claims(1_000), [(two, Claimed::Stopped)]);
    assert_eq!(bench.claims(1_249), []);
    assert_eq!(bench.claims(1_250), [(two, Claimed::Stopped)]);
}

fn checks(effects: &[Effect]) -> usize {
    effects.iter().filter(|effect| matches!(effect, Effect::Check { .. })).count()
}

#[test]
fn ability_is_checked_often_until_there_is_an_answer_and_then_now_and_then() {
    let mut bench = watch(false, |_| ());
    let spec = bench.test_board.directory.newest().unwrap().table.rows[0].spec;
    let polls = |bench: &mut Fixture, ms| checks(&bench.act(ms, Failover::handle_timeout));
    assert_eq!([polls(&mut bench, 0), polls(&mut bench, 999), polls(&mut bench, 1_000)], [1, 0, 1]);
    bench.report(1_500, Report::Checked { order: [8; 32], result: Ok(()) });
    assert_eq!(bench.claims(1_500), [], "the result was about another order");
    bench.report(1_500, Report::Checked { order: spec, result: Ok(()) });
    let claims = vec![(bench.two, Claimed::Able(true))];
    assert_eq!(bench.claims(1_500), claims);
    assert_eq!(bench.claims(1_700), []);
    bench.failover.standby_watches.clear();
    assert_eq!([polls(&mut bench, 11_499), polls(&mut bench, 11_500)], [0, 1]);
    assert_eq!([polls(&mut bench, 21_499), polls(&mut bench, 21_500)], [0, 1]);
}

#[test]
fn ability_is_claimed_until_the_row_says_it() {
    let mut bench = watch(false, |_| ());
    let row = bench.test_board.directory.newest().unwrap().table.rows[0].clone();
    let unable = || Report::Checked { order: row.spec, result: Err("no such file".to_owned()) };
    let effects = bench.report(10, unable());
    assert!(matches!(&effects[..], [Effect::Event(Event::Unable { .. })]));
    assert_eq!(bench.failover.unable(&kv()), Some("no such file"));
    assert_eq!(bench.report(11, unable()), [], "the result is known");
    bench.act(11, Failover::handle_timeout);
    let claims = |bench: &mut Fixture, ms| {
        bench.claims(ms).iter().filter(|(_, c)| *c == Claimed::Able(false)).count()
    };
    assert_eq!([claims(&mut bench, 1_010), claims(&mut bench, 1_011)], [0, 1]);
    bench.learn_table(1_100, vec![Row { able: Some(false), revision: 10, ..row.clone() }]);
    assert_eq!([claims(&mut bench, 1_100), claims(&mut bench, 2_200)], [0, 0]);
    bench.learn_table(2_300, vec![Row { able: Some(true), revision: 11, ..row.clone() }]);
    assert_eq!(claims(&mut bench, 2_300), 1, "the row is wrong now");
    bench.report(2_400, Report::Checked { order: row.spec, result: Ok(()) });
    assert_eq!(bench.failover.unable(&kv()), None);
}

#[test]
fn a_check_that_ends_late_does_not_make_a_stopping_board_able() {
    let mut bench = watch(false, |_| ());
    let order = bench.test_board.directory.newest().unwrap().table.rows[0].spec;
    assert_eq!(checks(&bench.act(0, Failover::handle_timeout)), 1);
    bench.act(5, |failover, ctx, _| failover.resign_as_standby(ctx, &kv()));
    bench.report(10, Report::Checked { order, result: Ok(()) });
    assert_eq!(bench.claims(10), [(bench.two, Claimed::Able(false))]);
}

#[test]
fn a_future_standby_checks_its_ability_and_an_uninvolved_board_does_not() {
    let polls = |change: fn(&mut Row, NodeId)| {
        let mut bench = Fixture::new();
        let spec = bench.runs(true);
        let mut row = Row { spec, ..row("kv", bench.one, Some(bench.two)) };
        change(&mut row, bench.me);
        bench.learn_table(0, vec![row]);
        checks(&bench.act(0, Failover::handle_timeout))
    };
    assert_eq!(polls(|row, me| row.fill = Some(me)), 1);
    assert_eq!(polls(|row, me| row.standby = Some(me)), 1);
    assert_eq!(polls(|_, _| ()), 0);
    assert_eq!(polls(|row, me| (row.fill, row.retiring) = (Some(me), true)), 1);
    assert_eq!(polls(|row, me| (row.fill, row.removing) = (Some(me), true)), 0);
}

#[test]
fn a_new_order_is_checked_again() {
    let mut bench = watch(false, |_| ());
    let row = bench.test_board.directory.newest().unwrap().table.rows[0].clone();
    bench.report(10, Report::Checked { order: row.spec, result: Err("gone".to_owned()) });
    bench.learn_table(20, vec![Row { revision: 10, ..row.clone() }]);
    assert!(bench.failover.unable(&kv()).is_some());
    bench.learn_table(30, vec![Row { revision: 11, spec: [5; 32], ..row }]);
    assert_eq!(bench.failover.unable(&kv()), None);
}
