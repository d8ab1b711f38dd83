//! The active: when it starts, how it restarts, what it claims, and what it announces.

mod after_a_restart;
mod what_is_durable;

use super::*;
use crate::interface::io::Begin;
use crate::interface::journal::KnownAssignment;
use crate::parts::failover::active::Run;
use crate::service::spec::{Commit, Replicate};

/// How the instance begins, if this board starts it at all.
pub(in crate::parts::failover) fn begins(bench: &mut Fixture, ms: u64, row: &Row) -> Option<Begin> {
    let one = bench.one;
    bench.grant(ms, one, row).into_iter().find_map(|effect| match effect {
        Effect::Start { begin, epoch: Epoch(3), .. } => Some(begin),
        _ => None,
    })
}

/// This board is to run `kv` under its third epoch. The placement table is known since 0 ms.
pub(in crate::parts::failover) fn assigned(
    stateful: bool,
    change: impl FnOnce(&mut Row),
) -> (Fixture, Row) {
    let mut bench = Fixture::new();
    let spec = bench.runs(stateful);
    bench.snapshot.master = Some(bench.two);
    let mut row = Row { spec, able: Some(true), ..row("kv", bench.me, Some(bench.one)) };
    change(&mut row);
    bench.learn_table(0, vec![row.clone()]);
    bench.failover.take_notices();
    (bench, row)
}

/// Like `assigned`, and the instance runs since 200 ms.
pub(in crate::parts::failover) fn running(
    stateful: bool,
    change: impl FnOnce(&mut Row),
) -> (Fixture, Row) {
    let (mut bench, row) = assigned(stateful, change);
    bench.test_board.holdings.put(&kv(), state(2, 40));
    assert!(begins(&mut bench, 100, &row).is_some());
    bench.report(200, started());
    bench.failover.take_notices();
    (bench, row)
}

pub(in crate::parts::failover) fn assignment(bench: &mut Fixture) -> &mut Assignment {
    bench.failover.assignments.get_mut(&kv()).expect("an assignment")
}

pub(in crate::parts::failover) fn fails() -> Report {
    ended(Exit::Failed { why: "no such file".to_owned() })
}

#[test]
fn an_instance_starts_from_the_newest_state_of_its_lineage_and_never_from_less() {
    let starts = |change: fn(&mut Row), own: &[(u64, u64)]| {
        let (mut bench, row) = assigned(true, change);
        own.iter()
            .for_each(|(epoch, seq)| bench.test_board.holdings.put(&kv(), state(*epoch, *seq)));
        let begin = begins(&mut bench, 100, &row);
        (begin, assignment(&mut bench).lost)
    };
    assert_eq!(starts(|_| (), &[(2, 40), (2, 41)]), (Some(Begin::From(state(2, 41))), false));
    assert_eq!(
        starts(|_| (), &[(1, 9)]),
        (None, true),
        "the state that it should begin with is not here"
    );
    let first = |row: &mut Row| (row.previous, row.base) = Default::default();
    assert_eq!(starts(first, &[]), (Some(Begin::Empty { anew: true }), false));
    let lost = |row: &mut Row| row.lost = true;
    assert_eq!(starts(lost, &[(2, 40)]).0, Some(Begin::From(state(2, 40))));
    let retiring = |row: &mut Row| row.retiring = true;
    assert_eq!(starts(retiring, &[(2, 40)]), (None, false));
}

#[test]
fn an_instance_that_began_in_this_epoch_continues_with_its_folder_unless_the_store_is_lost() {
    let resumes = |commit, ready, own: bool| {
        let mut bench = Fixture::new();
        let replicate = Replicate { every_ms: 1_000, commit, commit_timeout_ms: 0 };
        let spec = ServiceSpec { state: Some(Text::capped("data")), replicate, ..spec() };
        let spec = bench.test_board.specs.put(order(1, Action::Run(Box::new(spec)))).unwrap();
        let row = Row { spec, ready, ..row("kv", bench.me, Some(bench.one)) };
        if own {
            bench.test_board.holdings.put(&kv(), state(3, 5));
        }
        bench.learn_table(0, vec![row.clone()]);
        assignment(&mut bench).data.began = Some(Epoch(3));
        let begin = begins(&mut bench, 100, &row);
        (begin, assignment(&mut bench).lost)
    };
    let resumed = |id| (Some(Begin::GoOn { after_power_cut: id }), false);
    assert_eq!(resumes(Commit::Async, true, true), resumed(None));
    assert_eq!(resumes(Commit::Standby, true, true), resumed(Some(state(3, 5))));
    assert_eq!(resumes(Commit::Standby, true, false), (None, true));
    assert_eq!(resumes(Commit::Standby, false, false), resumed(None), "no other board has more");
    assert_eq!(resumes(Commit::Async, true, false), resumed(None));
}

#[test]
fn an_instance_does_not_start_if_its_lease_is_too_short() {
    let starts = |lease_ms| {
        let (mut bench, row) = assigned(false, |_| ());
        let one = bench.one;
        let (instance, epoch) = (row.instance(), row.epoch);
        let grant =
            Grant { instance, epoch, sent: at(100).0, lease_ms, as_master: false, confirmed: 1 };
        super::starts(&bench.act(100, |f, ctx, snapshot| f.on_grant(ctx, snapshot, one, &grant)))
    };
    // Killing the instance takes up to 200 ms.
    assert_eq!((starts(399), starts(400)), (0, 1));
}

#[test]
fn a_restarted_board_starts_a_new_epoch_only_after_its_forgotten_promises_unless_it_was_handed_over()
 {
    let starts = |released, ms| {
        let mut bench = Fixture::after(1_500);
        let spec = bench.runs(false);
        let row = Row { spec, released, ..row("kv", bench.me, Some(bench.one)) };
        bench.learn_table(0, vec![row.clone()]);
        begins(&mut bench, ms, &row).is_some()
    };
    let free = promised(Duration::from_millis(1_500)).as_millis() as u64 + 1;
    assert_eq!(
        [starts(false, free - 2), starts(false, free), starts(true, 100)],
        [false, true, true]
    );
}

#[test]
fn an_order_for_another_service_is_not_run() {
    let mut bench = Fixture::new();
    let other = ServiceSpec { name: Text::capped("db"), ..spec() };
    let spec = bench.test_board.specs.put(order(1, Action::Run(Box::new(other)))).unwrap();
    let row = Row { spec, ..row("kv", bench.me, Some(bench.one)) };
    bench.learn_table(0, vec![row.clone()]);
    assert_eq!(begins(&mut bench, 100, &row), None);
}

/// Reports that the instance ended at that time, and returns after which pause it is started again.
fn waits(bench: &mut Fixture, ms: u64, report: Report) -> Option<u64> {
    bench.report(ms, report);
    match assignment(bench).run {
        Run::Waiting(until) => Some(until.since(at(ms)).as_millis() as u64),
        _ => None,
    }
}

#[test]
fn pauses_before_a_restart_double_up_to_a_limit() {
    let (mut bench, _) = running(false, |row| row.standby = row.standby.take());
    let code = || ended(Exit::Code { code: 1 });
    let pauses =
        [1_000, 1_001, 1_002, 1_003, 1_004].map(|ms| waits(&mut bench, ms, code()).unwrap());
    // The service may end three times in a minute.
    assert_eq!(pauses, [200, 400, 800, 10_000, 10_000]);
    assert_eq!(
        waits(&mut bench, 62_000, code()),
        Some(200),
        "a minute later the earlier ends do not count"
    );
    assert_eq!(
        waits(&mut bench, 62_001, ended(Exit::Fenced)),
        None,
        "a fenced service has not failed"
    );
}

#[test]
fn an_instance_starts_again_when_the_pause_is_over() {
    let (mut bench, row) = running(false, |_| ());
    let one = bench.one;
    bench.report(1_000, ended(Exit::Code { code: 1 }));
    bench.grant(1_100, one, &row);
    assert_eq!(super::starts(&bench.act(1_199, Failover::handle_timeout)), 0);
    assert_eq!(super::starts(&bench.act(1_200, Failover::handle_timeout)), 1);
    assert_eq!(assignment(&mut bench).starts, 2);
}

#[test]
fn a_corrected_service_file_takes_effect_at_once() {
    let (mut bench, mut row) = running(false, |_| ());
    let one = bench.one;
    bench.report(1_000, fails());
    assert!(matches!(assignment(&mut bench).run, Run::Waiting(_)));
    let corrected = ServiceSpec { command: List::capped([Text::capped("./kv2")]), ..spec() };
    row.spec = bench.test_board.specs.put(order(2, Action::Run(Box::new(corrected)))).unwrap();
    row.revision += 1;
    let mut effects = bench.learn_table(1_010, vec![row.clone()]);
    effects.extend(bench.grant(1_020, one, &row));
    assert_eq!(super::starts(&effects), 1);
}

#[test]
fn a_service_that_cannot_start_goes_to_the_standby_after_three_tries() {
    let (mut bench, _) = running(false, |_| ());
    for ms in [1_000, 1_100] {
        bench.report(ms, fails());
        assert!(assignment(&mut bench).handover.is_none());
    }
    bench.report(1_200, fails());
    assert!(assignment(&mut bench).handover.is_some());
    let (mut bench, _) = running(false, |_| ());
    for ms in [1_000, 1_001, 1_002] {
        bench.report(ms, ended(Exit::Code { code: 1 }));
        assert!(assignment(&mut bench).handover.is_none());
    }
    bench.report(1_003, ended(Exit::Code { code: 1 }));
    assert!(assignment(&mut bench).handover.is_some(), "the service ended three times");
}

#[test]
fn reports_about_another_epoch_change_nothing() {
    let (mut bench, _) = running(false, |_| ());
    let ports = Default::default();
    for report in [
        Report::Ended { epoch: Epoch(2), exit: Exit::Fenced },
        Report::Lost { epoch: Epoch(2) },
        Report::Started { epoch: Epoch(4), ports },
    ] {
        assert_eq!(bench.report(300, report), []);
        assert_eq!(assignment(&mut bench).run, Run::Running);
    }
}

#[test]
fn a_report_of_a_start_counts_only_during_a_start_and_is_announced() {
    let (mut bench, row) = assigned(false, |_| ());
    bench.report(50, started());
    assert_eq!(assignment(&mut bench).run, Run::Idle);
    begins(&mut bench, 100, &row);
    let effects = bench.report(200, started());
    assert!(effects.iter().any(|e| matches!(e, Effect::Event(Event::Runs { epoch: 3, .. }))));
    let began =
        |e: &Effect| matches!(e, Effect::Persist { record: Record::Began(_, Epoch(3)), .. });
    assert!(effects.iter().any(began));
    let runs = |bench: &mut Fixture| {
        let notices = bench.failover.take_notices();
        let reported = notices.iter().find_map(|notice| match notice {
            Notice::Serving(signed) => signed.peek().ok(),
            _ => None,
        });
        let reported = reported.expect("the start is announced");
        assert_eq!((reported.node, reported.epoch, reported.spec), (bench.me, Epoch(3), row.spec));
        (reported.runs, !reported.why.is_empty())
    };
    assert_eq!(runs(&mut bench), (true, false));
    bench.report(300, ended(Exit::Code { code: 3 }));
    assert_eq!(runs(&mut bench), (false, true));
}

#[test]
fn a_service_whose_state_is_lost_during_its_start_cannot_continue_here() {
    let (mut bench, row) = assigned(true, |_| ());
    bench.test_board.holdings.put(&kv(), state(2, 40));
    begins(&mut bench, 100, &row);
    bench.report(150, Report::Lost { epoch: Epoch(3) });
    let two = bench.two;
    assert!(assignment(&mut bench).lost && assignment(&mut bench).run == Run::Idle);
    assert_eq!(bench.claims(150), [(two, Claimed::Lost)]);
    let (mut bench, _) = running(true, |_| ());
    assignment(&mut bench).run = Run::Stopping;
    bench.report(300, Report::Lost { epoch: Epoch(3) });
    assert!(!assignment(&mut bench).lost, "the instance was to stop anyway");
}

#[test]
fn a_missing_disk_is_waited_for_before_the_standby_carries_on() {
    let missing = || Report::Missing { epoch: Epoch(3), why: "no disk".to_owned() };
    // With a standby that could take over, and with one that could not. In the second case the board must wait for the
    // disk.
    for ready in [true, false] {
        let (mut bench, row) = assigned(true, |row| row.ready = ready);
        bench.test_board.holdings.put(&kv(), state(2, 40));
        assert!(begins(&mut bench, 100, &row).is_some());
        bench.report(150, missing());
        let waits = assignment(&mut bench);
        assert!(!waits.lost && waits.run == Run::Waiting(at(1_150)), "{waits:?}");
        assert_eq!(waits.last_exit, Some(Exit::Failed { why: "no disk".to_owned() }));
        let one = bench.one;
        bench.grant(1_100, one, &row);
        let again = bench.act(1_200, Failover::handle_timeout);
        assert!(again.iter().any(|effect| matches!(effect, Effect::Start { .. })), "{again:?}");
        for ms in [1_300, 10_200] {
            assignment(&mut bench).run = Run::Starting;
            bench.report(ms, missing());
            assert_eq!(assignment(&mut bench).lost, ready && ms == 10_200, "{ms} ms");
        }
        let lost = bench.claims(10_200).iter().any(|(_, claimed)| *claimed == Claimed::Lost);
        assert_eq!(lost, ready);
    }
}

fn stops(effects: &[Effect]) -> Vec<bool> {
    let stops = effects.iter().filter_map(|effect| match effect {
        Effect::Stop { kill, .. } => Some(*kill),
        _ => None,
    });
    stops.collect()
}

#[test]
fn a_new_epoch_kills_the_service_a_new_order_stops_it_and_a_new_standby_leaves_it_running() {
    let stopped = |change: fn(&mut Row, NodeId)| {
        let (mut bench, row) = running(false, |_| ());
        let mut next = Row { revision: 10, ..row };
        change(&mut next, bench.two);
        stops(&bench.learn_table(300, vec![next]))
    };
    assert!(stopped(|row, two| row.standby = Some(two)).is_empty());
    assert_eq!(stopped(|row, _| row.spec = [8; 32]), [false]);
    assert_eq!(stopped(|row, _| row.retiring = true), [false]);
    assert_eq!(stopped(|row, _| row.epoch = Epoch(4)), [true]);
    assert_eq!(stopped(|row, two| (row.active, row.epoch) = (two, Epoch(4))), [true]);
    let (mut bench, _) = running(false, |_| ());
    assert_eq!(stops(&bench.learn_table(300, vec![])), [false], "it was removed");
    let (mut bench, row) = running(false, |_| ());
    assert_eq!(bench.learn_table(300, vec![row]), [], "the same row again");
    assert_eq!(assignment(&mut bench).learnt, at(0));
}

#[test]
fn a_service_that_is_made_again_starts_after_its_former_shim_has_ended() {
    let again = |ended_at| {
        let (mut bench, row) = running(false, |_| ());
        bench.learn_table(300, vec![]);
        if ended_at < 400 {
            bench.report(ended_at, ended(Exit::Stopped));
        }
        let effects = bench.learn_table(400, vec![row.clone()]);
        assert!(stops(&effects).is_empty(), "it may end in peace");
        let starts = begins(&mut bench, 500, &row).is_some();
        (starts, super::starts(&bench.report(ended_at.max(600), ended(Exit::Stopped))))
    };
    assert_eq!(again(600), (false, 1));
    assert!(again(350).0);
}

#[test]
fn a_new_epoch_is_reported_and_failures_under_another_order_are_forgotten() {
    let mut bench = Fixture::new();
    let row = Row { able: Some(true), ..row("kv", bench.me, Some(bench.one)) };
    let names = |effects: &[Effect]| {
        let appointed = |e: &Effect| matches!(e, Effect::Event(Event::Appointed { .. }));
        let protected = |e: &Effect| matches!(e, Effect::Event(Event::Protected { .. }));
        [effects.iter().any(appointed), effects.iter().any(protected)]
    };
    assert_eq!(names(&bench.learn_table(0, vec![row.clone()])), [true, true]);
    let mut next = |revision, change: fn(&mut Row)| {
        let mut next = Row { revision, ..row.clone() };
        change(&mut next);
        names(&bench.learn_table(revision, vec![next]))
    };
    assert_eq!(next(10, |_| ()), [false, false]);
    assert_eq!(next(11, |row| row.ready = false), [false, true]);
    assert_eq!(next(12, |row| (row.ready, row.epoch) = (false, Epoch(4))), [true, true]);
    let (mut bench, row) = running(false, |_| ());
    bench.report(300, fails());
    bench.learn_table(400, vec![Row { revision: 10, ready: false, ..row.clone() }]);
    assert!(assignment(&mut bench).last_exit.is_some());
    bench.learn_table(500, vec![Row { revision: 11, spec: [8; 32], ..row }]);
    assert!(assignment(&mut bench).last_exit.is_none());
}

#[test]
fn a_drained_board_hands_its_services_over_unless_no_other_board_could_start_them() {
    let hands_over = |change: fn(&mut Row), drained: fn(&Fixture) -> Vec<NodeId>, ms| {
        let (mut bench, _) = running(false, change);
        let mut announced = bench.test_board.directory.newest().unwrap().clone();
        announced.table.version.number = 9;
        announced.table.drained = drained(&bench);
        announced.table.drained.sort_unstable();
        assert!(bench.test_board.directory.put(announced));
        let one = bench.one;
        let row = assignment(&mut bench).row.clone();
        bench.grant(ms - 1, one, &row);
        assignment(&mut bench).claim_at = at(ms);
        bench.act(ms, |f, ctx, snapshot| f.make_claim(ctx, snapshot, &kv()));
        assignment(&mut bench).handover.is_some()
    };
    assert!(hands_over(|_| (), |bench| vec![bench.me], 300));
    assert!(!hands_over(|_| (), |_| vec![], 300));
    assert!(
        !hands_over(|_| (), |bench| vec![bench.me, bench.one], 300),
        "the service would come back at once"
    );
    let back = |row: &mut Row| (row.released, row.base) = (true, state(1, 4));
    assert!(
        !hands_over(back, |bench| vec![bench.me], 599_999),
        "the standby gave the service back unstarted"
    );
    assert!(hands_over(back, |bench| vec![bench.me], 600_000));
}

#[test]
fn the_row_decides_which_boards_get_copies_and_which_must_confirm_them() {
    let reported = |change: fn(&mut Fixture)| {
        let (mut bench, _) = running(true, |_| ());
        bench.failover.take_notices();
        change(&mut bench);
        bench.failover.notify_copies(&kv());
        let notices = bench.failover.take_notices();
        let [Notice::Hosting(_, hosting)] = &notices[..] else { panic!("{notices:?}") };
        assert_eq!((hosting.epoch, hosting.runs, hosting.resumed), (Epoch(3), true, false));
        let name = |node: &NodeId| if *node == bench.one { 1 } else { 2 };
        let names = |nodes: &[NodeId]| nodes.iter().map(name).collect::<Vec<_>>();
        (names(&hosting.targets), names(&hosting.required), hosting.base)
    };
    let next_standby = |bench: &mut Fixture| {
        let two = bench.two;
        assignment(bench).row.fill = Some(two);
    };
    assert_eq!(reported(|_| ()), (vec![1], vec![1], None));
    assert_eq!(reported(|bench| assignment(bench).row.ready = false), (vec![1], vec![], None));
    assert_eq!(reported(next_standby), (vec![1, 2], vec![1], None));
    let switching = |bench: &mut Fixture| {
        let two = bench.two;
        (assignment(bench).row.fill, assignment(bench).switching) = (Some(two), Some(9));
    };
    assert_eq!(reported(switching), (vec![1, 2], vec![1, 2], None));
    let recording = |bench: &mut Fixture| {
        let two = bench.two;
        (assignment(bench).row.fill, assignment(bench).switch.recording_for) = (Some(two), Some(9));
    };
    assert_eq!(reported(recording), (vec![1, 2], vec![1, 2], None));
    assert_eq!(
        reported(|bench| assignment(bench).data.only_base_state_left = true).2,
        Some(state(2, 40))
    );
}

#[test]
fn a_settled_service_has_run_for_a_minute() {
    let settled = |ms: u64| {
        let (mut bench, _) = running(false, |_| ());
        bench.report(200 + ms, ended(Exit::Code { code: 1 }));
        assignment(&mut bench).moves.has_settled
    };
    assert_eq!([settled(59_999), settled(60_000)], [false, true]);
}

#[test]
fn a_service_that_was_never_reached_does_not_settle() {
    let (mut bench, row) = assigned(false, |_| ());
    begins(&mut bench, 100, &row);
    bench.report(200, Report::Prepares { epoch: Epoch(3) });
    bench.report(100_000, ended(Exit::Unhealthy { why: "no answer".to_owned() }));
    assert!(!assignment(&mut bench).moves.has_settled);
}

#[test]
fn endpoints_use_the_first_address_of_this_board() {
    let reported = |address: Option<&str>| {
        let (mut bench, row) = assigned(false, |_| ());
        let addresses = address.map(Text::capped);
        bench.test_board.me.set_addresses(crate::base::bounded::List::capped(addresses));
        begins(&mut bench, 100, &row);
        let ports = crate::base::bounded::List::capped([(Text::capped("http"), 8080)]);
        bench.failover.take_notices();
        bench.report(200, Report::Started { epoch: Epoch(3), ports });
        let notices = bench.failover.take_notices();
        let serving = notices.iter().find_map(|notice| match notice {
            Notice::Serving(signed) => signed.peek().ok(),
            _ => None,
        });
        serving.expect("the start is announced").endpoints[0].address.to_string()
    };
    assert_eq!(reported(None), "127.0.0.1:8080");
    assert_eq!(reported(Some("/ip4/10.0.0.5/udp/4001/quic-v1")), "10.0.0.5:8080");
    assert_eq!(reported(Some("/ip6/fd00::5/udp/4001/quic-v1")), "[fd00::5]:8080");
    assert_eq!(reported(Some("/dns4/board.lan/tcp/4001")), "board.lan:8080");
}

#[test]
fn a_service_that_keeps_failing_has_only_its_base_state_unless_a_newer_one_was_captured() {
    let only_base_state_left = |captured: bool, tries: u64| {
        let (mut bench, _) = running(true, |row| row.able = None);
        if captured {
            bench.test_board.holdings.put(&kv(), state(3, 1));
        }
        for ms in 0..tries {
            bench.report(1_000 + ms, fails());
        }
        assignment(&mut bench).data.only_base_state_left
    };
    assert_eq!(
        [
            only_base_state_left(false, 2),
            only_base_state_left(false, 3),
            only_base_state_left(true, 3)
        ],
        [false, true, false]
    );
}

#[test]
fn a_refused_update_neither_moves_nor_gives_its_folder_up() {
    let (mut bench, _) = running(true, |row| (row.ready, row.able) = (true, Some(true)));
    for ms in 300..310 {
        bench.report(ms, ended(Exit::Failed { why: Exit::NOT_UNDOABLE.to_owned() }));
    }
    let it = assignment(&mut bench);
    assert!(it.handover.is_none() && !it.data.only_base_state_left, "{it:?}");
}
