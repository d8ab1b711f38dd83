//! The master: how it decides about claims, and which boards it chooses as standby.

use super::*;
use crate::base::id::{OpId, PublicKey};
use crate::interface::io::Event;
use crate::parts::failover::tests::{Fixture, kv, state};
use crate::service::order::Action;
use crate::service::order::samples::order;

/// The master of a mesh in which another board runs `kv`, a third one stands by, and a fourth one is free.
struct MasterFixture {
    bench: Fixture,
    row: Row,
    free: NodeId,
}

fn master(stateful: bool, change: impl FnOnce(&mut Row, &Fixture)) -> MasterFixture {
    let mut bench = Fixture::new();
    let free = bench.test_board.peer(3);
    let spec = bench.runs(stateful);
    bench.leads(600_000);
    let mut row = Row { spec, ..row("kv", bench.one, Some(bench.two)) };
    change(&mut row, &bench);
    bench.learn_table(0, vec![row.clone()]);
    MasterFixture { bench, row, free }
}

impl MasterFixture {
    fn judged(&mut self, ms: u64, from: NodeId, claim: Claimed) -> Option<Row> {
        let row = self.row.clone();
        self.bench.judged(ms, &row, from, claim).map(|row| row.expect("not removed"))
    }

    fn backoff(&self, node: NodeId) -> Option<(Duration, SkipReason)> {
        let skipped = self.bench.failover.skipped_boards.get(&kv())?;
        skipped.get(&node).map(|backoff| (backoff.duration, backoff.why))
    }
}

#[test]
fn a_claim_counts_only_for_the_present_row_and_a_board_with_an_older_one_is_notified() {
    let MasterFixture { mut bench, row, .. } = master(true, |row, _| row.ready = false);
    let one = bench.one;
    let mut claims = |epoch, revision, change: fn(&mut AuthoritySnapshot)| {
        let claim = Claim { instance: kv(), epoch: Epoch(epoch), revision, claim: Claimed::Ready };
        let snapshot = bench.snapshot.clone();
        change(&mut bench.snapshot);
        bench.act(10, |f, ctx, snapshot| f.on_claim(ctx, snapshot, one, claim));
        bench.snapshot = snapshot;
        let notices = bench.failover.take_notices();
        let sends_table = notices.contains(&Notice::Tell(one));
        (sends_table, notices.iter().any(|n| matches!(n, Notice::Change(_))))
    };
    assert_eq!(claims(3, 9, |_| ()), (false, true));
    assert_eq!(claims(3, 8, |_| ()), (true, false));
    assert_eq!(claims(2, 20, |_| ()), (true, false));
    assert_eq!(claims(3, 10, |_| ()), (false, false), "the board knows a newer row");
    assert_eq!(claims(3, 9, |snapshot| snapshot.reign = None), (false, false));
    let changing = |snapshot: &mut AuthoritySnapshot| snapshot.changing = [(kv(), false)].into();
    assert_eq!(claims(3, 9, changing), (false, false));
    assert_eq!(row.revision, 9);
}

#[test]
fn a_claim_of_a_board_that_does_not_run_the_instance_is_reported() {
    let MasterFixture { mut bench, row, .. } = master(true, |_, _| ());
    let two = bench.two;
    let claim = |claim| Claim { instance: kv(), epoch: row.epoch, revision: 9, claim };
    for claimed in [Claimed::Ready, Claimed::Lost, Claimed::NeedStandby, Claimed::Restore(row.base)]
    {
        let effects =
            bench.act(1, |f, ctx, snapshot| f.on_claim(ctx, snapshot, two, claim(claimed)));
        assert!(
            matches!(effects[..], [Effect::Event(Event::Misbehaved { node, .. })] if node == two)
        );
    }
}

#[test]
fn a_ready_standby_takes_over_once_no_promise_binds_the_master() {
    let try_takeover = |stateful, ms, change: fn(&mut Row, &Fixture)| {
        let mut m = master(stateful, change);
        m.bench.failover.has_promised(&kv(), m.bench.one, at(1_000));
        let two = m.bench.two;
        m.judged(ms, two, Claimed::Take { from: state(3, 5) })
    };
    let next = try_takeover(true, 1_000, |_, _| ()).expect("it takes over");
    let before = master(true, |_, _| ());
    let expected = Row {
        epoch: Epoch(4),
        previous: Epoch(3),
        active: before.bench.two,
        standby: Some(before.bench.one),
        base: state(3, 5),
        ready: false,
        fill: Some(before.free),
        ..before.row
    };
    assert_eq!(next, expected);
    assert_eq!(try_takeover(true, 999, |_, _| ()), None, "the master's promise binds");
    assert_eq!(try_takeover(true, 1_000, |row, _| row.ready = false), None);
    assert_eq!(try_takeover(true, 1_000, |row, _| row.retiring = true), None);
    assert_eq!(try_takeover(true, 1_000, |row, bench| row.standby = Some(bench.me)), None);
    assert!(try_takeover(false, 1_000, |_, _| ()).unwrap().ready, "there is no state to hold");
    let lost = try_takeover(true, 1_000, |row, _| row.lost = true).unwrap();
    assert!(!lost.lost && !lost.released && lost.able.is_none());
    let with_reports =
        |row: &mut Row, bench: &Fixture| (row.able, row.fill) = (Some(true), Some(bench.me));
    let next = try_takeover(true, 1_000, with_reports).unwrap();
    assert_eq!(
        (next.able, next.fill),
        (None, Some(before.free)),
        "both fields are about other boards now"
    );
    let newer = try_takeover(true, 1_000, |row, _| row.base = state(3, 9)).unwrap();
    assert_eq!(newer.base, state(3, 9), "never less than the row names");
    let mut silent = master(true, |_, _| ());
    silent.bench.failover.restart_wait_until = at(2_000);
    let two = silent.bench.two;
    let take = || Claimed::Take { from: state(3, 5) };
    assert_eq!(silent.judged(1_999, two, take()), None);
    assert!(silent.judged(2_000, two, take()).is_some());
}

#[test]
fn a_standby_without_the_program_takes_over_only_to_pass_the_service_on() {
    let try_takeover = |free: bool, lost| {
        let mut m = master(true, |row, _| (row.able, row.lost) = (Some(false), lost));
        if !free {
            m.bench.snapshot.suspected.insert(m.free);
            m.bench.snapshot.suspected.insert(m.bench.me);
        }
        let two = m.bench.two;
        m.judged(10, two, Claimed::Take { from: state(3, 5) }).map(|row| row.fill.is_some())
    };
    assert_eq!(try_takeover(true, false), Some(true));
    assert_eq!(try_takeover(false, false), None, "the former active may come back");
    assert_eq!(try_takeover(false, true), Some(false), "the former active cannot come back");
}

#[test]
fn a_service_is_removed_when_its_active_has_stopped_it_or_no_promise_binds_its_standby() {
    let removes = |removing, from: fn(&Fixture) -> NodeId, ms| {
        let mut m = master(true, |row, _| (row.retiring, row.removing) = (true, removing));
        m.bench.failover.has_promised(&kv(), m.bench.one, at(1_000));
        let (from, row) = (from(&m.bench), m.row.clone());
        m.bench.judged(ms, &row, from, Claimed::Stopped) == Some(None)
    };
    assert!(removes(true, |bench| bench.one, 10));
    assert!(!removes(false, |bench| bench.one, 10));
    assert!(!removes(true, |bench| bench.two, 999), "the master is bound");
    assert!(removes(true, |bench| bench.two, 1_000));
    assert!(!removes(true, |bench| bench.me, 1_000), "the master is not the standby");
}

#[test]
fn a_first_copy_starts_if_a_standby_is_needed_and_none_is_in_progress() {
    for claim in [Claimed::NeedStandby, Claimed::NeedAnother] {
        let mut m = master(true, |_, _| ());
        let one = m.bench.one;
        let filled = m.judged(10, one, claim).expect("one is free");
        assert_eq!(filled, Row { fill: Some(m.free), ..m.row.clone() });
        let mut m = master(true, |row, bench| row.fill = Some(bench.me));
        assert_eq!(m.judged(10, one, claim), None);
    }
}

#[test]
fn a_board_whose_first_copy_was_aborted_is_skipped_unless_it_died_or_is_drained() {
    let backoff_after = |change: fn(&mut MasterFixture)| {
        let mut m = master(true, |_, _| ());
        let (one, free) = (m.bench.one, m.free);
        m.row = Row { fill: Some(free), revision: 10, ..m.row };
        m.bench.learn_table(1, vec![m.row.clone()]);
        change(&mut m);
        assert_eq!(m.judged(10, one, Claimed::AbortFill).map(|row| row.fill), Some(None));
        m.backoff(free)
    };
    let dead = |m: &mut MasterFixture| {
        m.bench.test_board.members.set_standing(&m.free, Liveness::Down, at(5));
    };
    assert_eq!(backoff_after(|_| ()), Some((SKIPPED_FOR, SkipReason::Silent)));
    assert_eq!(backoff_after(dead), None);
    let drained = |m: &mut MasterFixture| {
        let mut announced = m.bench.test_board.directory.newest().unwrap().clone();
        (announced.table.version.number, announced.table.drained) = (9, vec![m.free]);
        assert!(m.bench.test_board.directory.put(announced));
    };
    assert_eq!(backoff_after(drained), None);
}

#[test]
fn the_synced_board_becomes_the_standby() {
    let filled = |optional: Option<bool>, change: fn(&mut Row)| {
        let mut m = master(true, |_, _| ());
        let (one, two, free) = (m.bench.one, m.bench.two, m.free);
        m.row = Row { fill: Some(free), revision: 10, ..m.row };
        change(&mut m.row);
        m.bench.learn_table(1, vec![m.row.clone()]);
        if let Some(optional) = optional {
            m.bench
                .failover
                .future_standbys
                .insert(kv(), FutureStandby { node: free, optional, able: Some(true) });
        }
        let row = m.judged(10, one, Claimed::Filled).expect("it was filled");
        assert_eq!((row.standby, row.fill), (Some(free), None));
        (row.ready, row.able, m.backoff(two).is_some())
    };
    assert_eq!(filled(None, |_| ()), (true, None, true), "the former standby was of no use");
    assert_eq!(filled(Some(false), |_| ()), (true, Some(true), true));
    assert_eq!(
        filled(Some(true), |_| ()),
        (true, Some(true), false),
        "the former standby was good enough"
    );
    assert!(filled(None, |row| row.ready = false).0);
    let first = |row: &mut Row| (row.ready, row.previous, row.base) = Default::default();
    assert!(!filled(None, first).0, "the instance never ran, so there is no state to hold");
    let mut none = master(true, |_, _| ());
    let one = none.bench.one;
    let shed = none.judged(10, one, Claimed::Filled).expect("the active counts on no standby");
    assert_eq!((shed.standby, shed.ready), (None, false));
}

#[test]
fn claims_of_the_active_about_its_standby_and_its_state_change_the_row() {
    let changed = |claim, change: fn(&mut Row, &Fixture)| {
        let mut m = master(true, change);
        let one = m.bench.one;
        m.judged(10, one, claim).map(|row| (row.ready, row.lost, row.epoch.0, row.previous.0))
    };
    assert_eq!(changed(Claimed::Ready, |row, _| row.ready = false), Some((true, false, 3, 2)));
    assert_eq!(changed(Claimed::Ready, |_, _| ()), None, "the row says it already");
    assert_eq!(changed(Claimed::Ready, |row, _| (row.ready, row.standby) = (false, None)), None);
    assert_eq!(changed(Claimed::Lost, |row, _| row.ready = false), Some((true, true, 3, 2)));
    let alone = |row: &mut Row, _: &Fixture| row.standby = None;
    assert_eq!(changed(Claimed::Lost, alone), Some((false, true, 3, 2)));
    let restore = Claimed::Restore(state(1, 5));
    assert_eq!(changed(restore, |row, _| row.lost = true), Some((false, false, 4, 0)));
}

#[test]
fn a_released_instance_goes_to_the_named_standby_if_that_could_start_it() {
    let released = |to: fn(&MasterFixture) -> NodeId, last, change: fn(&mut Row, &Fixture)| {
        let mut m = master(true, change);
        m.bench.failover.has_promised(&kv(), m.bench.one, at(9_000));
        let (one, to) = (m.bench.one, to(&m));
        let row = m.judged(10, one, Claimed::Release { to, last }).expect("a new epoch");
        assert_eq!(row.epoch, Epoch(4));
        let forgotten = m.bench.failover.promise(&kv()).is_none();
        assert_eq!(forgotten, row.released, "the promise to the active that gave its epoch up");
        (row.active != one, row.ready, row.base, row.previous.0, m.backoff(one))
    };
    let standby = |m: &MasterFixture| m.bench.two;
    assert_eq!(released(standby, state(3, 7), |_, _| ()), (true, true, state(3, 7), 3, None));
    let unready = |row: &mut Row, _: &Fixture| row.ready = false;
    assert_eq!(released(standby, state(3, 7), unready), (false, false, state(3, 7), 3, None));
    let unable = |row: &mut Row, _: &Fixture| row.able = Some(false);
    assert_eq!(released(standby, state(3, 7), unable), (false, true, state(3, 7), 3, None));
    assert_eq!(released(|m| m.free, state(3, 7), |_, _| ()), (false, false, state(3, 7), 3, None));
    let failed = Some((UNABLE_FOR, SkipReason::Failed));
    assert_eq!(released(standby, state(2, 40), |_, _| ()), (true, true, state(2, 40), 3, failed));
    assert_eq!(
        released(standby, state(2, 30), |_, _| ()).2,
        state(2, 40),
        "never less than the row named"
    );
    let first =
        |row: &mut Row, _: &Fixture| (row.ready, row.previous, row.base) = Default::default();
    let none = CheckpointId::default();
    assert_eq!(
        released(standby, none, first),
        (true, false, none, 0, None),
        "the instance never ran"
    );
    let ran = |row: &mut Row, _: &Fixture| (row.previous, row.base) = Default::default();
    assert_eq!(released(standby, none, ran).3, 3, "the instance ran");
}

#[test]
fn a_board_may_recover_a_state_only_while_an_operator_wants_it() {
    let recovers = |ordered: bool, another: bool| {
        let mut m = master(true, |_, _| ());
        let (two, op) = (m.bench.two, OpId(1));
        if ordered {
            let signed = order(7, Action::Recover { service: kv().service, from: two });
            m.bench.act(5, |f, ctx, snapshot| f.on_order(ctx, snapshot, op, signed));
        }
        let by = if another { m.free } else { two };
        let row = m.judged(10, by, Claimed::Recover(state(2, 30)))?;
        assert_eq!((row.active, row.standby, row.previous.0), (two, None, 0));
        Some((row.base, row.ready, row.lost, row.epoch.0))
    };
    assert_eq!(recovers(true, false), Some((state(2, 30), false, false, 4)));
    assert_eq!(recovers(false, false), None);
    assert_eq!(recovers(true, true), None, "the order named another board");
}

#[test]
fn the_ability_of_a_standby_is_noted_and_an_unable_one_is_skipped_for_longer_each_time() {
    let mut m = master(true, |_, _| ());
    let (two, free) = (m.bench.two, m.free);
    assert_eq!(
        m.judged(10, free, Claimed::Able(true)),
        None,
        "that board is neither standby nor being filled"
    );
    let row = m.judged(10, two, Claimed::Able(false)).expect("that is news");
    assert_eq!(row, Row { able: Some(false), ..m.row.clone() });
    assert_eq!(m.backoff(two), Some((UNABLE_FIRST, SkipReason::Unable)), "it may be restarting");
    m.judged(20, two, Claimed::Able(false));
    assert_eq!(
        m.backoff(two),
        Some((UNABLE_FIRST, SkipReason::Unable)),
        "while the board is passed over, its answer is known"
    );
    let mut ms = 10;
    for seconds in [60, 120, 240, 480, 960, 1_800, 1_800] {
        ms += 1_801_000;
        m.judged(ms, two, Claimed::Able(false));
        assert_eq!(m.backoff(two).unwrap().0, Duration::from_secs(seconds));
    }
    m.judged(ms + 1, two, Claimed::Able(true));
    assert_eq!(m.backoff(two), None);
    assert_eq!(UNABLE_FOR_MAX, Duration::from_secs(1_800));
}

#[test]
fn the_first_copy_to_a_board_without_the_program_is_aborted_if_there_is_another_board() {
    let drops = |optional, free: bool, able| {
        let mut m = master(true, |row, bench| row.fill = Some(bench.me));
        m.bench
            .failover
            .future_standbys
            .insert(kv(), FutureStandby { node: m.bench.me, optional, able: None });
        if !free {
            m.bench.snapshot.suspected.insert(m.free);
        }
        let me = m.bench.me;
        let row = m.judged(10, me, Claimed::Able(able));
        assert_eq!(m.bench.failover.future_standbys[&kv()].able, Some(able));
        row.map(|row| row.fill)
    };
    assert_eq!(drops(false, true, false), Some(None));
    assert_eq!(drops(false, false, false), None, "better than none");
    assert_eq!(drops(true, false, false), Some(None), "the present standby is good enough");
    assert_eq!(drops(true, true, true), None);
}

#[test]
fn a_standby_that_is_able_again_is_not_replaced() {
    let next_standby = |optional, before| {
        let mut m = master(true, |row, bench| (row.fill, row.able) = (Some(bench.me), before));
        m.bench
            .failover
            .future_standbys
            .insert(kv(), FutureStandby { node: m.bench.me, optional, able: None });
        let two = m.bench.two;
        m.judged(10, two, Claimed::Able(true)).map(|row| row.fill.is_some())
    };
    assert_eq!(next_standby(true, Some(false)), Some(false));
    assert_eq!(next_standby(false, Some(false)), Some(true), "the present standby was of no use");
    assert_eq!(next_standby(true, None), Some(true));
}

/// The changes that the master requests when it scans for placement table rows without a standby.
fn polls(bench: &mut Fixture, ms: u64) -> Vec<Option<Row>> {
    bench.failover.take_notices();
    bench.act(ms, |f, ctx, snapshot| f.appoint(ctx, snapshot));
    bench.changes()
}

#[test]
fn a_row_without_a_standby_gets_one_which_is_ready_if_there_is_no_state() {
    for stateful in [true, false] {
        let MasterFixture { mut bench, .. } = master(stateful, |row, _| row.standby = None);
        let changes = polls(&mut bench, 10);
        let [Some(row)] = &changes[..] else { panic!("{changes:?}") };
        assert!(row.standby.is_some_and(|node| node != row.active && node != bench.me));
        assert_eq!(row.ready, !stateful);
        assert_eq!(polls(&mut bench, 1_009), [], "a second later");
        assert_eq!(polls(&mut bench, 1_010).len(), 1);
        bench.snapshot.changing.insert(kv(), false);
        assert_eq!(polls(&mut bench, 2_010), []);
        let leadership = bench.snapshot.reign.take();
        (bench.snapshot.master, bench.snapshot.changing) = (Some(bench.me), Default::default());
        assert_eq!(polls(&mut bench, 3_010), []);
        bench.snapshot.reign = leadership;
        assert_eq!(polls(&mut bench, 4_010).len(), 1, "the reign was only interrupted");
        bench.snapshot = AuthoritySnapshot::default();
        assert_eq!(polls(&mut bench, 5_010), []);
        assert_eq!(bench.failover.appoint_at, Time::NEVER);
    }
    let MasterFixture { mut bench, .. } =
        master(true, |row, _| (row.standby, row.retiring) = (None, true));
    assert_eq!(polls(&mut bench, 10).len(), 1, "a stopped service gets one, too");
}

#[test]
fn a_standby_that_is_the_master_or_is_unable_is_replaced() {
    let better = |ms, change: fn(&mut Row, &Fixture)| {
        let mut m = master(true, change);
        let changes = polls(&mut m.bench, ms);
        let optional = m
            .bench
            .failover
            .future_standbys
            .get(&kv())
            .is_some_and(|next_standby| next_standby.optional);
        assert_eq!(optional, !changes.is_empty());
        changes.len()
    };
    let here = |row: &mut Row, bench: &Fixture| row.standby = Some(bench.me);
    assert_eq!(better(29_999, here), 0, "the other boards have just come");
    assert_eq!(better(30_000, here), 1);
    let unable = |row: &mut Row, _: &Fixture| row.able = Some(false);
    assert_eq!(better(10, unable), 1);
    assert_eq!(better(30_000, |_, _| ()), 0);
    for not in [
        (|row: &mut Row, _: &Fixture| row.lost = true) as fn(&mut Row, &Fixture),
        |row, _| (row.retiring, row.removing) = (true, true),
        |row, bench| row.fill = Some(bench.me),
    ] {
        let mut m = master(true, |row, bench| {
            unable(row, bench);
            not(row, bench);
        });
        assert_eq!(polls(&mut m.bench, 10), []);
    }
    let unready =
        |row: &mut Row, bench: &Fixture| (row.standby, row.ready) = (Some(bench.me), false);
    assert_eq!(better(30_000, unready), 0, "the standby has to be ready first");
    let mut m = master(true, here);
    m.bench.snapshot.changing.insert(kv(), false);
    assert_eq!(polls(&mut m.bench, 30_000), []);
}

#[test]
fn the_memory_of_skipped_boards_is_limited_and_old_entries_are_evicted() {
    let mut m = master(true, |_, _| ());
    let board = |n: u8| PublicKey([n; 32]);
    let skip = |m: &mut MasterFixture, ms, n| {
        let backoff = (Duration::from_secs(10), SkipReason::Silent);
        m.bench.failover.skip_board(&m.bench.test_board.ctx(ms), &m.row, board(n), backoff);
        m.bench.failover.skipped_boards[&kv()].len()
    };
    for n in 0..32 {
        assert_eq!(skip(&mut m, u64::from(n), n), usize::from(n) + 1);
    }
    assert_eq!(skip(&mut m, 9_999, 77), 32);
    assert_eq!(m.backoff(board(77)), None, "all boards are still passed over");
    assert_eq!(skip(&mut m, 10_000, 77), 32);
    assert!(m.backoff(board(77)).is_some() && m.backoff(board(0)).is_none());
    m.bench.failover.skip_board(
        &m.bench.test_board.ctx(10_001),
        &m.row,
        board(77),
        (Duration::from_secs(1), SkipReason::Failed),
    );
    let backoff = m.bench.failover.skipped_boards[&kv()][&board(77)];
    assert_eq!(
        (backoff.until, backoff.why),
        (at(20_000), SkipReason::Failed),
        "never a shorter time, and the stronger reason"
    );
    let mut m = master(true, |_, _| ());
    skip(&mut m, 0, 1);
    assert_eq!(skip(&mut m, 1_809_999, 2), 2, "the length of the next time depends on it");
    assert_eq!(skip(&mut m, 1_810_000, 2), 1);
}

#[test]
fn if_all_boards_were_tried_one_of_them_is_still_better_than_none() {
    let mut m = master(true, |_, _| ());
    for n in 100..132 {
        let backoff = (Duration::from_secs(10), SkipReason::Unable);
        m.bench.failover.skip_board(
            &m.bench.test_board.ctx(0),
            &m.row,
            PublicKey([n; 32]),
            backoff,
        );
    }
    let ctx = m.bench.test_board.ctx(10);
    let untried = m.bench.failover.choose_untried(&ctx, &m.bench.snapshot, &m.row, |_| true);
    assert_eq!(untried, None);
    assert_eq!(m.bench.failover.choose(&ctx, &m.bench.snapshot, &m.row), Some(m.free));
}
