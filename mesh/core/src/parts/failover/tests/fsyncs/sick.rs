//! An active with a sick disk, and the leases that it returns.

use super::*;
use crate::interface::health::{DiskSample, HealthFault, HealthSample};
use crate::parts::failover::active::Run;
use crate::state::copy_progress::AwaitedState;
use crate::state::directory::Announcement;
use crate::state::table::Table;

/// At 2 s, `one` is a ready and able standby, and `two` is the only voter.
fn protected(fsync: Fsync) -> (Fixture, Row) {
    let (mut bench, row) = running(fsync);
    let (one, master) = (bench.one, bench.two);
    let row = Row { ready: true, able: Some(true), revision: row.revision + 1, ..row };
    let mut table =
        Table { rows: vec![row.clone()], voters: List::capped([master]), ..Table::default() };
    table.version.number = 2;
    assert!(bench.test_board.directory.put(Announcement { master, table }));
    bench.act(100, |f, ctx, _| f.on_table(ctx));
    report_log(&mut bench, 100, 0, &[(one, 0)]);
    bench.grant(2_000, one, &row);
    (bench, row)
}

fn kills(effects: &[Effect]) -> bool {
    effects.iter().any(|it| matches!(it, Effect::Stop { kill: true, .. }))
}

fn gives_way(bench: &mut Fixture, fault: HealthFault) -> bool {
    bench.test_board.set_sick(bench.me, fault, false);
    kills(&bench.act(2_000, Failover::handle_timeout))
}

/// The lengths of the leases that this board asks for.
fn requests(bench: &mut Fixture, ms: u64) -> Vec<u32> {
    let sent = bench.sent(ms, Failover::handle_timeout).into_iter();
    sent.filter_map(|(_, it)| if let Message::Renew(it) = it { Some(it.lease_ms) } else { None })
        .collect()
}

#[test]
fn leases_are_returned_after_the_kill_and_a_restart_needs_a_new_one() {
    let (mut bench, row) = protected(Fsync::Standby);
    assert!(gives_way(&mut bench, HealthFault::ReadOnly));
    assert!(requests(&mut bench, 2_500).is_empty(), "the service may still run");
    assert_eq!(starts(&bench.report(2_600, ended(Exit::Stopped))), 0);
    assert_eq!(requests(&mut bench, 2_600), [0, 0]);
    bench.grant(2_000, bench.one, &row);
    assert_eq!(bench.failover.assignments[&kv()].lease.until(), at(0), "a late grant is void");
    assert!(bench.claims(9_000).is_empty() && bench.claims(9_500).is_empty());
    assert_eq!(starts(&bench.grant(9_600, bench.one, &row)), 1, "nobody has taken over");
}

#[test]
fn a_standby_that_is_up_but_silent_is_reported_once_it_protects_nothing() {
    let (mut bench, _) = protected(Fsync::Standby);
    let Fixture { failover, test_board, .. } = &mut bench;
    let (preset, it) = (failover.preset, failover.assignments.get_mut(&kv()).unwrap());
    for (is_ready, ms, expected) in
        [(true, 60_000, false), (false, 3_000, false), (false, 60_000, true)]
    {
        it.row.ready = is_ready;
        assert_eq!(it.is_cut_from_standby(&test_board.ctx(ms), &preset), expected, "{ms}");
    }
}

#[test]
fn an_active_stays_if_a_takeover_is_impossible_or_worse_than_its_fault() {
    assert!(gives_way(&mut protected(Fsync::Standby).0, HealthFault::Full));
    assert!(gives_way(&mut protected(Fsync::Local).0, HealthFault::Stalled));
    assert!(!gives_way(&mut protected(Fsync::Local).0, HealthFault::Full));
    for is_voter in [false, true] {
        let (mut bench, _) = protected(Fsync::Standby);
        let other = if is_voter { bench.two } else { bench.one };
        bench.test_board.set_sick(other, HealthFault::Errors, false);
        assert!(!gives_way(&mut bench, HealthFault::Stalled));
    }
}

#[test]
fn an_active_stays_while_its_standby_lacks_the_fsyncs_of_a_trial() {
    let (mut bench, row) = protected(Fsync::Standby);
    for trial in [Trial::Open(row.spec), Trial::None] {
        bench.failover.assignments.get_mut(&kv()).unwrap().trial = trial;
        report_log(&mut bench, 2_000, 0, &[]);
    }
    assert!(!gives_way(&mut bench, HealthFault::Stalled));
}

#[test]
fn an_active_that_cannot_store_a_new_order_gives_way_unless_its_disk_is_only_full() {
    for (fault, expected) in [(HealthFault::Errors, true), (HealthFault::Full, false)] {
        let (mut bench, row) = protected(Fsync::Standby);
        let it = bench.failover.assignments.get_mut(&kv()).unwrap();
        (it.row.spec, it.trial) = ([0xee; 32], Trial::Due(row.spec));
        assert_eq!(gives_way(&mut bench, fault), expected);
    }
}

#[test]
fn a_restarted_active_without_its_new_order_gives_way_if_its_note_is_valid() {
    for (fault, epoch, has_later_order, expected) in [
        (HealthFault::Errors, 3, false, true),
        (HealthFault::Full, 3, false, false),
        (HealthFault::Errors, 2, false, false),
        (HealthFault::Errors, 3, true, false),
    ] {
        let (mut bench, old) = protected(Fsync::Standby);
        let note = &mut bench.test_board.holdings.lineage(&kv()).unwrap().note;
        note.protected = Some((Epoch(epoch), old.spec));
        if has_later_order {
            bench.runs(true);
        }
        let row = Row { spec: [0xee; 32], revision: old.revision + 1, ..old };
        let mut journal = Durable::default();
        journal.apply(Record::Assigned(Box::new(row.clone())));
        journal.apply(Record::Began(kv(), row.epoch));
        restart(&mut bench, 2_000, &journal);
        bench.test_board.set_sick(bench.me, fault, false);
        bench.grant(5_000, bench.one, &row);
        bench.act(5_000, |f, ctx, snapshot| f.make_claim(ctx, snapshot, &kv()));
        assert_eq!(bench.failover.assignments[&kv()].is_giving_way(), expected);
    }
}

#[test]
fn only_an_operator_moves_a_service_from_a_full_disk_to_a_recovering_board() {
    let (mut bench, _) = protected(Fsync::Standby);
    bench.test_board.set_sick(bench.one, HealthFault::Full, true);
    assert!(!gives_way(&mut bench, HealthFault::Full));
    assert!(kills(&execute(&mut bench, 2_100, &order(7, Action::Move(kv().service)))));
}

#[test]
fn a_wait_for_this_board_does_not_count_against_the_standby() {
    for is_capture in [false, true] {
        let (mut bench, _) = protected(Fsync::Standby);
        let mut disk = DiskSample::new("card".to_owned(), !is_capture);
        disk.stalled_for = Duration::from_secs(4);
        bench.failover.on_sample(&HealthSample::new(vec![disk], 0));
        bench.test_board.holdings.progress_mut(&kv()).unwrap().has_capture_failed = is_capture;
        report_log(&mut bench, 30_000, 28_000, &[]);
        assert!(!claims(&mut bench, 30_000, Claimed::Unready));
        report_log(&mut bench, 34_000, 32_000, &[]);
        assert!(claims(&mut bench, 34_000, Claimed::Unready), "this board has no fault");
    }
}

#[test]
fn a_late_return_ends_no_newer_promise() {
    let mut bench = Fixture::new();
    let (one, row) = (bench.one, row("kv", bench.one, Some(bench.me)));
    bench.learn_table(0, vec![row.clone()]);
    for (sent, lease_ms, binds) in [(20, 1_500, true), (10, 0, true), (20, 0, false)] {
        let (instance, epoch, life) = (kv(), row.epoch, Incarnation(u64::MAX));
        let renew =
            Renew { instance, epoch, sent, acked: 0, left_ms: 0, life, lease_ms, confirmed: 0 };
        bench.act(100, |f, ctx, snapshot| f.on_renew(ctx, snapshot, one, renew));
        assert_eq!(bench.failover.promise(&kv()).unwrap().1 > at(100), binds);
    }
}

#[test]
fn a_request_that_is_cut_short_returns_no_lease() {
    let mut bench = Fixture::new();
    let (one, row) = (bench.one, row("kv", bench.one, Some(bench.me)));
    bench.learn_table(0, vec![row.clone()]);
    for (acked, lease_ms) in [(0, 1_500), (10, 0)] {
        let (instance, epoch, life) = (kv(), row.epoch, Incarnation(u64::MAX));
        let renew =
            Renew { instance, epoch, sent: 20, acked, left_ms: 0, life, lease_ms, confirmed: 0 };
        bench.act(100, |f, ctx, snapshot| f.on_renew(ctx, snapshot, one, renew));
        assert!(bench.failover.promise(&kv()).unwrap().1 > at(100));
    }
}

#[test]
fn an_active_that_has_lost_its_state_or_that_stops_asks_for_its_missing_order() {
    for (lost, run) in [(true, Run::Idle), (false, Run::Stopping)] {
        let mut bench = Fixture::new();
        let unknown = Row { spec: [7; 32], ready: !lost, ..row("kv", bench.me, Some(bench.one)) };
        bench.learn_table(0, vec![unknown]);
        let assignment = bench.failover.assignments.get_mut(&kv()).unwrap();
        (assignment.lost, assignment.run, assignment.claim_at) = (lost, run.clone(), at(0));

        let effects = bench.act(100, |f, ctx, snapshot| f.make_claim(ctx, snapshot, &kv()));
        let asks = |it: &Effect| {
            matches!(it, Effect::Send { message: crate::wire::Message::WantSpec(_), .. })
        };
        assert!(effects.iter().any(asks), "{run:?}");
    }
}

#[test]
fn a_target_is_stalled_only_when_its_transfer_has_stopped() {
    let (mut bench, _) = running(Fsync::Standby);
    let progress = bench.test_board.holdings.progress_mut(&kv()).unwrap();
    progress.state_bytes = Some(20 << 20);
    progress
        .awaited
        .insert(bench.one, AwaitedState { id: state(3, 2), since: at(0), sent_at: at(0) });
    bench.test_board.holdings.record_sending(&bench.one, at(100_000));
    let it = &bench.failover.assignments[&kv()];
    assert!(!it.is_stalled(&bench.test_board.ctx(130_000), bench.one));
    assert!(it.is_stalled(&bench.test_board.ctx(130_001), bench.one));
}

#[test]
fn a_folder_on_a_failed_disk_is_not_lost() {
    let (mut bench, row) = protected(Fsync::Standby);
    bench.test_board.set_sick(bench.me, HealthFault::Errors, false);
    for ms in [2_000, 20_000] {
        bench.failover.assignments.get_mut(&kv()).unwrap().run = Run::Starting;
        bench.report(ms, Report::Lost { epoch: row.epoch });
        assert!(!bench.failover.assignments[&kv()].lost);
    }
}

/// Reports this lag of the standby `one`. Returns whether that board counts as stalled.
fn stalls_with_lag(bench: &mut Fixture, seconds: u64, lag_ms: Option<u32>) -> bool {
    let (one, ms) = (bench.one, seconds * 1_000);
    bench.test_board.holdings.progress_mut(&kv()).unwrap().state_bytes = Some(1_000);
    report_log(bench, ms, 0, lag_ms.map(|lag| (one, lag)).as_slice());
    bench.failover.assignments[&kv()].is_stalled(&bench.test_board.ctx(ms), one)
}

#[test]
fn a_target_that_stores_states_is_stalled_if_it_comes_no_closer_to_the_log() {
    for (before, after, expected) in
        [(None, None, true), (Some(5_000), Some(9_000), true), (Some(9_000), Some(5_000), false)]
    {
        let (mut bench, _) = running(Fsync::Standby);
        assert!(!stalls_with_lag(&mut bench, 1, before));
        assert!(!stalls_with_lag(&mut bench, 59, before));
        bench.test_board.holdings.confirm(&kv(), bench.one, state(3, 2));
        assert_eq!(stalls_with_lag(&mut bench, 62, after), expected);
        assert!(!stalls_with_lag(&mut bench, 63, Some(0)));
    }
}

#[test]
fn a_long_first_copy_gives_a_target_more_time_to_reach_the_log() {
    let (mut bench, _) = running(Fsync::Standby);
    let awaited = AwaitedState { id: state(3, 2), since: at(0), sent_at: at(0) };
    bench.test_board.holdings.progress_mut(&kv()).unwrap().awaited.insert(bench.one, awaited);
    assert!(!stalls_with_lag(&mut bench, 1, None));
    bench.test_board.holdings.record_sending(&bench.one, at(1_000_000));
    assert!(!stalls_with_lag(&mut bench, 1_000, None));
    bench.test_board.holdings.confirm(&kv(), bench.one, awaited.id);
    bench.test_board.holdings.progress_mut(&kv()).unwrap().awaited.clear();
    assert!(!stalls_with_lag(&mut bench, 3_000, None));
    assert!(stalls_with_lag(&mut bench, 3_100, None));
}

#[test]
fn replacements_end_if_no_board_reaches_the_log() {
    let (mut bench, mut row) = running(Fsync::Standby);
    for round in 0..7 {
        let end = (round + 1) * 10_000;
        assert!(!stalls_with_lag(&mut bench, end - 9_999, None));
        assert_eq!(stalls_with_lag(&mut bench, end, None), round < 6);
        for standby in [bench.two, bench.one] {
            (row.standby, row.revision) = (Some(standby), row.revision + 1);
            bench.learn_table(end * 1_000, vec![row.clone()]);
            report_log(&mut bench, end * 1_000, 0, &[]);
        }
    }
}
