//! Leases: whom the active asks, what a grantor grants, and which grants count.

use super::*;
use crate::wire::gossip::Liveness;

fn renew(epoch: u64, sent_ms: u64, acked_ms: u64) -> Renew {
    let (sent, acked) = (at(sent_ms).0, at(acked_ms).0);
    let (epoch, life) = (Epoch(epoch), Incarnation(1));
    Renew { instance: kv(), epoch, sent, acked, left_ms: 0, life, lease_ms: 1_500, confirmed: 0 }
}

/// What this board grants at that time: milliseconds, and whether as master.
fn granted(bench: &mut Fixture, ms: u64, from: NodeId, renew: Renew) -> Option<(u32, bool)> {
    let sent_at = renew.sent;
    let sent = bench.sent(ms, |f, ctx, snapshot| f.on_renew(ctx, snapshot, from, renew));
    match &sent[..] {
        [] => None,
        [(to, Message::Grant(grant))] => {
            assert_eq!((*to, grant.sent), (from, sent_at), "the grant names the request");
            Some((grant.lease_ms, grant.as_master))
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_standby_grants_only_to_the_active_of_the_present_epoch() {
    let mut bench = Fixture::new();
    let (one, two) = (bench.one, bench.two);
    let row = row("kv", one, Some(bench.me));
    bench.learn_table(0, vec![row.clone()]);
    assert_eq!(granted(&mut bench, 100, two, renew(3, 90, 0)), None);
    assert_eq!(granted(&mut bench, 100, one, renew(2, 90, 0)), None);
    assert_eq!(granted(&mut bench, 100, one, renew(3, 90, 0)), Some((1_500, false)));
    let (to, until) = bench.failover.promise(&kv()).unwrap();
    assert_eq!((to, until), (one, at(100) + promised(Duration::from_millis(1_500))));
    let longer = Renew { lease_ms: 9_000, ..renew(3, 100, 90) };
    assert_eq!(
        granted(&mut bench, 110, one, longer),
        Some((1_500, false)),
        "the grantor's own preset is the limit"
    );
    // A service that was asked to end may take its time.
    bench.learn_table(120, vec![Row { revision: 20, retiring: true, ..row.clone() }]);
    assert_eq!(granted(&mut bench, 130, one, renew(3, 120, 100)), Some((1_500, false)));
    bench.learn_table(140, vec![Row { revision: 30, lost: true, ..row }]);
    assert_eq!(granted(&mut bench, 150, one, renew(3, 140, 120)), None);
    assert!(bench.failover.take_notices().iter().all(|n| !matches!(n, Notice::Tell(_))));
}

#[test]
fn a_standby_that_stops_waits_until_it_has_granted_the_longest_lease() {
    let mut bench = Fixture::new();
    let (one, short) = (bench.one, |sent_ms| Renew { lease_ms: 625, ..renew(3, sent_ms, 0) });
    bench.failover.preset = crate::base::promises::Preset::AUTO;
    bench.learn_table(0, vec![row("kv", one, Some(bench.me))]);
    assert_eq!(granted(&mut bench, 100, one, short(90)), Some((625, false)));
    bench.failover.lengthen_leases();
    assert!(bench.failover.has_short_lease(at(150)));
    assert_eq!(granted(&mut bench, 200, one, short(190)), Some((5_000, false)));
    assert!(!bench.failover.has_short_lease(at(250)));
}

#[test]
fn a_master_grants_no_longer_than_its_own_lease_and_tells_a_replaced_active() {
    let mut bench = Fixture::new();
    let (one, two) = (bench.one, bench.two);
    bench.learn_table(0, vec![row("kv", one, Some(two))]);
    assert_eq!(
        granted(&mut bench, 90, one, renew(3, 90, 0)),
        None,
        "this board is neither standby nor master"
    );
    bench.leads(1_100);
    assert_eq!(granted(&mut bench, 100, one, renew(3, 90, 0)), Some((980, true)));
    assert_eq!(granted(&mut bench, 850, one, renew(3, 840, 90)), None, "shorter than a heartbeat");
    bench.failover.take_notices();
    assert_eq!(granted(&mut bench, 200, two, renew(2, 190, 0)), None);
    assert_eq!(bench.failover.take_notices(), [Notice::Tell(two)]);
    assert_eq!(granted(&mut bench, 200, two, renew(3, 190, 0)), None);
    assert_eq!(bench.failover.take_notices(), [], "the active knows that row");
}

#[test]
fn a_master_grants_nothing_while_the_epoch_changes_unless_it_is_the_standby() {
    let grants = |standby_is_me, moves| {
        let mut bench = Fixture::new();
        let standby = if standby_is_me { bench.me } else { bench.two };
        let one = bench.one;
        bench.learn_table(0, vec![row("kv", one, Some(standby))]);
        bench.leads(60_000);
        bench.snapshot.changing.insert(kv(), moves);
        granted(&mut bench, 100, one, renew(3, 90, 0))
    };
    assert_eq!(grants(false, true), None);
    assert_eq!(
        grants(false, false),
        Some((1_500, true)),
        "the epoch stays: only the standby changes, for example"
    );
    assert_eq!(grants(true, true), Some((1_500, false)));
}

/// A restarted master that is also the standby must not leave its active without a lease. As master it could
/// grant only until its leadership ends.
#[test]
fn a_master_that_is_the_standby_grants_as_standby_unless_it_is_being_replaced() {
    let grants = |next_standby| {
        let mut bench = Fixture::new();
        let (me, one) = (bench.me, bench.one);
        let next_standby = if next_standby { Some(bench.two) } else { None };
        bench.learn_table(0, vec![Row { fill: next_standby, ..row("kv", one, Some(me)) }]);
        bench.leads(1_100);
        granted(&mut bench, 100, one, renew(3, 90, 0))
    };
    assert_eq!(grants(false), Some((1_500, false)));
    assert_eq!(grants(true), Some((980, true)), "the new standby will count the silence");
}

#[test]
fn an_active_asks_at_once_when_the_link_to_its_standby_is_back() {
    let (mut bench, row) = super::active::running(true, |_| ());
    let standby = row.standby.unwrap();
    let asks = |bench: &mut Fixture, ms| {
        let sent = bench.sent(ms, Failover::handle_timeout);
        sent.iter().any(|(to, m)| *to == standby && matches!(m, Message::Renew(_)))
    };
    assert!(asks(&mut bench, 1_000) && !asks(&mut bench, 1_001));
    bench.failover.on_linked(bench.me, at(1_002));
    assert!(!asks(&mut bench, 1_002), "that board is not its standby");
    bench.failover.on_linked(standby, at(1_003));
    assert!(asks(&mut bench, 1_003) && !asks(&mut bench, 1_065));
    assert!(asks(&mut bench, 1_066), "the standby may not have known its role yet");
    bench.grant(1_070, standby, &row);
    assert!(asks(&mut bench, 1_130) && !asks(&mut bench, 1_249), "the standby has granted now");
    bench.failover.on_linked(standby, at(2_000));
    bench.failover.on_linked(standby, at(2_001));
    let mut count_requests =
        |range: core::ops::Range<u64>| range.filter(|ms| asks(&mut bench, *ms)).count();
    assert_eq!(count_requests(2_000..2_500), 8, "for two heartbeats");
    assert!(
        count_requests(2_500..2_750) > 0 && count_requests(2_750..4_000) == 5,
        "and then as usual"
    );
}

#[test]
fn an_active_that_does_not_hear_the_grants_gets_no_more_after_one_lease() {
    let mut bench = Fixture::new();
    let one = bench.one;
    bench.learn_table(0, vec![row("kv", one, Some(bench.me))]);
    let mut asks = |ms, acked| granted(&mut bench, ms, one, renew(3, ms, acked)).is_some();
    assert!(asks(100, 0) && asks(1_600, 0));
    assert!(!asks(1_601, 0), "the active sends but does not hear");
    assert!(asks(1_700, 1_600) && asks(3_200, 1_600));
    assert!(!asks(3_201, 1_600));
    // The promise of 3,200 ms is over at 4,731. For one lease after that, the standby may take over.
    assert!(!asks(6_230, 1_600));
    assert!(asks(6_231, 1_600), "the standby did not take over, so grants begin again");
}

#[test]
fn an_active_that_was_just_declared_down_gets_no_first_grant() {
    let grants = |ready, has_grant, ms| {
        let mut bench = Fixture::new();
        let one = bench.one;
        bench.learn_table(0, vec![Row { ready, ..row("kv", one, Some(bench.me)) }]);
        if has_grant {
            assert!(granted(&mut bench, 50, one, renew(3, 50, 0)).is_some());
        }
        bench.test_board.members.set_standing(&one, Liveness::Down, at(100));
        granted(&mut bench, ms, one, renew(3, ms, 0)).is_some()
    };
    assert!(!grants(true, false, 200) && !grants(true, true, 6_099));
    assert!(grants(true, true, 200), "a running lease is renewed");
    assert!(grants(false, false, 200), "no board could take over");
    assert!(grants(true, false, 6_100), "no board has taken over");
}

#[test]
fn a_promise_to_one_board_forbids_grants_to_others_until_it_ends() {
    let mut bench = Fixture::new();
    let (one, two, me) = (bench.one, bench.two, bench.me);
    bench.failover.has_promised(&kv(), two, at(1_000));
    bench.learn_table(0, vec![row("kv", one, Some(me))]);
    assert_eq!(granted(&mut bench, 999, one, renew(3, 990, 0)), None);
    assert!(granted(&mut bench, 1_000, one, renew(3, 1_000, 0)).is_some());
    assert_eq!(bench.failover.promised_to(&bench.test_board.ctx(1_001), &kv()), Some(one));
    bench.failover.has_promised(&kv(), me, at(9_000));
    assert_eq!(bench.failover.promised_to(&bench.test_board.ctx(1_001), &kv()), None);
}

#[test]
fn after_an_epoch_was_given_up_a_promise_to_an_earlier_active_still_binds() {
    let grants = |to_former_active: bool| {
        let mut bench = Fixture::new();
        let (me, one, two) = (bench.me, bench.one, bench.two);
        bench.leads(60_000);
        bench.learn_table(0, vec![Row { released: true, ..row("kv", one, Some(two)) }]);
        let to = if to_former_active { two } else { me };
        bench.failover.has_promised(&kv(), to, at(5_000));
        [100, 5_100].map(|ms| granted(&mut bench, ms, one, renew(3, ms, 0)).is_some())
    };
    assert_eq!(
        grants(true),
        [true, true],
        "the board that gave the epoch up has stopped the service"
    );
    assert_eq!(grants(false), [false, true], "an earlier active may still run it");
}

#[test]
fn a_restarted_standby_grants_nothing_until_its_forgotten_promise_is_over_or_proven() {
    let mut bench = Fixture::after(1_500);
    let one = bench.one;
    bench.learn_table(0, vec![row("kv", one, Some(bench.me))]);
    let asks = |bench: &mut Fixture, ms, left_ms| {
        granted(bench, ms, one, Renew { left_ms, ..renew(3, ms, 0) }).is_some()
    };
    assert!(!asks(&mut bench, 100, 0));
    assert!(!asks(&mut bench, 100, 102), "98 % of that time is over");
    for life in [0, 2] {
        let of_another = Renew { left_ms: 1_400, life: Incarnation(life), ..renew(3, 100, 0) };
        assert!(
            granted(&mut bench, 100, one, of_another).is_none(),
            "it was meant for life {life}"
        );
    }
    assert!(asks(&mut bench, 100, 103), "the forgotten promise to this active still binds");
    let free = promised(Duration::from_millis(1_500)).as_millis() as u64;
    let mut bench = Fixture::after(1_500);
    bench.learn_table(0, vec![row("kv", one, Some(bench.me))]);
    assert!(!asks(&mut bench, free - 1, 9_000) && asks(&mut bench, free + 1, 0));
    let mut master = Fixture::after(1_500);
    master.learn_table(0, vec![row("kv", one, Some(master.two))]);
    master.leads(60_000);
    assert!(asks(&mut master, 100, 0), "nothing that a former master granted outlives its reign");
}

/// The boards that this one asks at that time.
fn asked(bench: &mut Fixture, ms: u64) -> Vec<NodeId> {
    let sent = bench.sent(ms, |f, ctx, snapshot| f.renew(ctx, snapshot, &kv()));
    sent.iter().filter(|(_, m)| matches!(m, Message::Renew(_))).map(|(to, _)| *to).collect()
}

#[test]
fn an_active_asks_its_standby_and_the_possible_masters_if_that_is_silent() {
    let mut bench = Fixture::new();
    let (one, two, master) = (bench.one, bench.two, bench.test_board.peer(3));
    bench.snapshot.master = Some(master);
    bench.snapshot.electorate = vec![master, two];
    let row = row("kv", bench.me, Some(one));
    bench.learn_table(0, vec![row.clone()]);
    assert_eq!(asked(&mut bench, 0), [one, master, two], "there is no lease yet");
    assert_eq!(asked(&mut bench, 249), []);
    bench.grant(250, one, &row);
    assert_eq!(asked(&mut bench, 750), [one], "the pair needs no master");
    assert_eq!(bench.test_board.links.requested_until(&one), at(30_750));
    assert_eq!(asked(&mut bench, 1_001), [one, master, two], "silent for two heartbeats");
    let (instance, epoch) = (kv(), Epoch(3));
    let grant = Grant {
        instance,
        epoch,
        sent: at(1_001).0,
        lease_ms: 1_500,
        as_master: true,
        confirmed: 0,
    };
    bench.act(1_010, |f, ctx, snapshot| f.on_grant(ctx, snapshot, master, &grant));
    assert_eq!(asked(&mut bench, 1_751), [one, master], "the known master grants");
    assert_eq!(asked(&mut bench, 2_002), [one, master, two]);
    bench.grant(2_010, one, &row);
    bench.learn_table(2_020, vec![Row { fill: Some(two), revision: 10, ..row }]);
    assert_eq!(asked(&mut bench, 2_020), [one, master, two], "the standby is about to be replaced");
}

#[test]
fn a_request_names_the_newest_grant_received_and_how_long_it_lasts() {
    let mut bench = Fixture::new();
    let one = bench.one;
    let row = row("kv", bench.me, Some(one));
    bench.learn_table(0, vec![row.clone()]);
    bench.grant(100, one, &row);
    let sent = bench.sent(350, |f, ctx, snapshot| f.renew(ctx, snapshot, &kv()));
    let renew = Renew { left_ms: 1_250, ..renew(3, 350, 100) };
    assert_eq!(sent, [(one, Message::Renew(renew))]);
}

#[test]
fn only_grants_of_the_standby_or_of_a_master_for_the_present_epoch_count() {
    let until = |from: u8, epoch, as_master| {
        let mut bench = Fixture::new();
        let (master, other) = (bench.two, bench.test_board.peer(3));
        bench.snapshot.master = Some(master);
        let row = row("kv", bench.me, Some(bench.one));
        bench.learn_table(0, vec![row]);
        let from = [bench.one, master, other][usize::from(from)];
        let (instance, epoch) = (kv(), Epoch(epoch));
        let grant =
            Grant { instance, epoch, sent: at(100).0, lease_ms: 9_000, as_master, confirmed: 0 };
        bench.act(110, |f, ctx, snapshot| f.on_grant(ctx, snapshot, from, &grant));
        bench.failover.assignments[&kv()].lease.until()
    };
    let lease = at(1_600);
    assert_eq!([until(0, 3, false), until(1, 3, true)], [lease; 2], "never longer than its own");
    for (from, epoch, as_master) in [(0, 2, false), (1, 3, false), (2, 3, true), (1, 4, true)] {
        assert_eq!(until(from, epoch, as_master), Time::default(), "{from} {epoch} {as_master}");
    }
}

#[test]
fn a_grant_extends_a_running_service_unless_it_is_old_or_too_short() {
    let mut bench = Fixture::new();
    let (one, spec) = (bench.one, bench.runs(false));
    let row = Row { spec, ..row("kv", bench.me, Some(one)) };
    bench.learn_table(0, vec![row.clone()]);
    assert_eq!(starts(&bench.grant(100, one, &row)), 1);
    let extends = |effects: Vec<Effect>| match &effects[..] {
        [Effect::Extend { epoch: Epoch(3), until, .. }] => Some(*until),
        [] => None,
        other => panic!("{other:?}"),
    };
    assert_eq!(extends(bench.grant(300, one, &row)), Some(at(1_800)), "while it starts");
    bench.report(400, started());
    assert_eq!(extends(bench.grant(500, one, &row)), Some(at(2_000)));
    assert_eq!(extends(bench.grant(500, one, &row)), None, "the same grant again");
    let (instance, epoch) = (kv(), Epoch(3));
    let mut late = |ms| {
        let sent = at(510).0;
        let (instance, lease_ms, as_master) = (instance.clone(), 1_500, false);
        let grant = Grant { instance, epoch, sent, lease_ms, as_master, confirmed: 0 };
        extends(bench.act(ms, |f, ctx, snapshot| f.on_grant(ctx, snapshot, one, &grant)))
    };
    assert_eq!(late(1_810), None, "the service would be killed by then");
    let future =
        Grant { instance, epoch, sent: at(901).0, lease_ms: 1_500, as_master: false, confirmed: 0 };
    let effects = bench.act(900, |f, ctx, snapshot| f.on_grant(ctx, snapshot, one, &future));
    assert!(matches!(effects[..], [Effect::Event(Event::Misbehaved { .. })]));
}

#[test]
fn a_master_restores_an_epoch_that_only_the_active_remembers() {
    let mut bench = Fixture::new();
    let (one, two) = (bench.one, bench.two);
    for _version in 1..=4 {
        bench.learn_table(0, vec![row("kv", one, Some(two))]);
    }
    bench.leads(1_100);
    let mut changed = |from, epoch| {
        bench.failover.take_notices();
        granted(&mut bench, 100, from, renew(epoch, 90, 0));
        bench.changes().pop().flatten()
    };
    for (from, epoch) in [(one, 2), (one, 3), (one, 99), (one, u64::MAX), (two, 4)] {
        assert_eq!(changed(from, epoch), None, "epoch {epoch}");
    }
    let restored = changed(one, 4).expect("the row changes");
    assert_eq!((restored.active, restored.epoch.0, restored.ready), (one, 4, false));
    assert!(restored.revision > 1_000, "the active ignores a revision that it knows");
}

#[test]
fn an_active_keeps_the_origin_of_a_restored_epoch() {
    let mut bench = Fixture::new();
    let mut known = row("kv", bench.me, Some(bench.one));
    (known.previous.0, known.base.seq) = (2, 9);
    bench.learn_table(0, vec![known.clone()]);
    let mut restored = known.clone();
    (restored.previous.0, restored.base.seq, restored.revision) = (1, 1, 1 << 17);
    bench.learn_table(10, vec![restored]);
    let kept = &bench.failover.assignments[&known.instance()].row;
    assert_eq!((kept.previous, kept.base, kept.revision), (known.previous, known.base, 1 << 17));
}
