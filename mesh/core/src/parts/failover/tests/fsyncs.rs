//! The write log: which boards an fsync needs, and when another board may become ready.

mod sick;

use super::*;
use crate::interface::io::{FsyncNeed, LogReport};
use crate::interface::journal::{Durable, KnownAssignment};
use crate::interface::lineage::Preserve;
use crate::parts::failover::active::trial::Trial;
use crate::service::order::{FsyncStatus, Pace, SignedOrder};
use crate::service::spec::{Commit, Fsync};
use crate::state::hosting::HostedLog;
use crate::state::lineage::Fork;
use crate::wire::WIRE_LOG;

/// This board was asked to start a service with the log, which it has taken over from `one`.
fn starting(fsync: Fsync) -> (Fixture, Row) {
    let mut bench = Fixture::new();
    let mut spec = ServiceSpec { state: Some(Text::capped("data")), ..spec() };
    spec.later.log = Some(fsync);
    let spec = bench.test_board.specs.put(order(1, Action::Run(Box::new(spec)))).unwrap();
    let (previous, base) = (Epoch(2), state(2, 40));
    let row = Row { spec, previous, base, ready: false, ..row("kv", bench.me, Some(bench.one)) };
    bench.snapshot.master = Some(bench.two);
    bench.test_board.holdings.put(&kv(), base);
    bench.learn_table(0, vec![row.clone()]);
    assert_eq!(starts(&bench.grant(0, bench.one, &row)), 1);
    (bench, row)
}

/// Like `starting`, but the service runs, and `one` holds its first state.
fn running(fsync: Fsync) -> (Fixture, Row) {
    let (mut bench, row) = starting(fsync);
    bench.report(10, started());
    make_durable(&mut bench, 20, DurablePromise::Began(kv(), row.epoch));
    bench.test_board.holdings.put(&kv(), state(3, 1));
    bench.test_board.holdings.confirm(&kv(), bench.one, state(3, 1));
    (bench, row)
}

/// `one` confirms its catch-up state: a state captured after fsyncs began to wait for `one`. Returns what this board
/// has persisted.
fn joined(bench: &mut Fixture, ms: u64) -> Vec<Effect> {
    report_log(bench, ms, 0, &[(bench.one, 0)]);
    let catch_up = hosted(bench).catch_up.unwrap();
    bench.failover.on_catch_up(&kv(), (Epoch(3), catch_up), state(3, 2));
    bench.test_board.holdings.confirm(&kv(), bench.one, state(3, 2));
    report_log(bench, ms, 0, &[(bench.one, 0)])
}

fn make_durable(bench: &mut Fixture, ms: u64, promise: DurablePromise) {
    bench.act(ms, |f, ctx, _| f.on_promise_durable(ctx, promise));
}

fn report_log(
    bench: &mut Fixture,
    ms: u64,
    waits_ms: u32,
    behind: &[(NodeId, u32)],
) -> Vec<Effect> {
    let behind = List::capped(behind.iter().copied());
    let report = LogReport { waits_ms, behind, ..LogReport::default() };
    bench.act(ms, |f, ctx, _| f.on_log(ctx, &kv(), Epoch(3), report))
}

fn hosted(bench: &Fixture) -> HostedLog {
    bench.failover.assignments[&kv()].hosted_log().unwrap()
}

fn replays(bench: &Fixture) -> bool {
    bench.failover.assignments[&kv()].replays_log(&bench.test_board.holdings)
}

fn boards<const N: usize>(nodes: [NodeId; N]) -> FsyncNeed {
    FsyncNeed::Boards(List::capped(nodes))
}

fn claims(bench: &mut Fixture, ms: u64, claimed: Claimed) -> bool {
    bench.claims(ms).iter().any(|(_, it)| *it == claimed)
}

#[test]
fn no_fsync_is_answered_before_the_disk_says_that_the_service_began() {
    let (mut bench, row) = starting(Fsync::Standby);
    let effects = report_log(&mut bench, 10, 5, &[]);
    let began = |it: &Effect| matches!(it, Effect::Persist { record: Record::Began(..), .. });
    assert!(effects.iter().any(began), "its start may wait for this fsync");
    assert_eq!(hosted(&bench).need, FsyncNeed::Wait);
    make_durable(&mut bench, 20, DurablePromise::Began(kv(), row.epoch));
    assert_eq!(hosted(&bench).need, FsyncNeed::Nobody);
}

#[test]
fn a_standby_becomes_ready_with_a_state_from_after_it_was_needed() {
    let (mut bench, row) = running(Fsync::Standby);
    let one = bench.one;
    report_log(&mut bench, 100, 0, &[(one, 1_000)]);
    assert_eq!(hosted(&bench).need, FsyncNeed::Nobody, "it is too far behind");
    report_log(&mut bench, 200, 0, &[(one, 999)]);
    assert_eq!(hosted(&bench).need, boards([one]));
    let records_intent =
        |it: &Effect| matches!(it, Effect::Persist { record: Record::Vouched { .. }, .. });
    assert!(
        !report_log(&mut bench, 210, 0, &[(one, 0)]).iter().any(records_intent),
        "its state is too old"
    );
    assert!(joined(&mut bench, 300).iter().any(records_intent));
    assert!(!claims(&mut bench, 300, Claimed::Ready), "that is not durable yet");
    make_durable(&mut bench, 310, DurablePromise::Vouched(kv(), row.revision));
    assert!(claims(&mut bench, 310, Claimed::Ready));
}

#[test]
fn a_new_generation_with_the_same_revision_keeps_the_record_of_a_claim() {
    let (mut bench, row) = running(Fsync::Standby);
    let mut is_without_claim = |row: Row| {
        let effects = bench.learn_table(400, vec![row]);
        effects
            .iter()
            .any(|it| matches!(it, Effect::Persist { record, .. } if record.is_without_claim()))
    };

    let recovered = Row { generation: crate::state::table::Generation(1 << 16), ..row };
    assert!(!is_without_claim(recovered.clone()));
    assert!(is_without_claim(Row { revision: recovered.revision + 1, ..recovered }));
}

#[test]
fn a_restarted_active_needs_the_standby_until_its_claim_can_no_longer_be_chosen() {
    let (mut bench, row) = running(Fsync::Standby);
    let mut journal = Durable::default();
    let known = KnownAssignment { began: Some(row.epoch), ..KnownAssignment::new(row.clone()) };
    journal.assigned.insert(kv(), known);
    write(&mut journal, joined(&mut bench, 100));
    restart(&mut bench, 200, &journal);
    let found = Found { epoch: row.epoch, spec: None, ports: List::new() };
    bench.report(200, Report::Found(found));
    report_log(&mut bench, 210, 10, &[]);
    assert_eq!(hosted(&bench).need, boards([bench.one]));
    report_log(&mut bench, 3_800, 3_600, &[]);
    assert!(claims(&mut bench, 3_800, Claimed::Unready));
    bench.learn_table(3_900, vec![Row { revision: row.revision + 1, ..row }]);
    assert_eq!(hosted(&bench).need, FsyncNeed::Nobody);
}

#[test]
fn a_standby_that_can_neither_store_nor_start_stops_being_ready() {
    let is_given_up = |fsync, (able, could_replace, off), ms| {
        let (mut bench, row) = running(fsync);
        let row = Row { ready: true, able: Some(able), revision: row.revision + 1, ..row };
        bench.learn_table(100, vec![row.clone()]);
        let report = LogReport { off, ..LogReport::default() };
        bench.act(100, |f, ctx, _| f.on_log(ctx, &kv(), Epoch(3), report));
        bench.test_board.holdings.record_unable(&kv(), bench.one, at(100));
        bench.test_board.holdings.record_could_replace(&kv(), bench.one, could_replace);
        bench.grant(ms, bench.one, &row);
        claims(&mut bench, ms, Claimed::Unready)
    };
    let stuck = (false, true, false);
    assert!(is_given_up(Fsync::Standby, stuck, 20_101));
    assert!(!is_given_up(Fsync::Standby, stuck, 20_100), "another board may be found");
    assert!(!is_given_up(Fsync::Strict, stuck, 20_101), "it has the second copy of each fsync");
    for (case, why) in [
        ((true, true, false), "it could still take over"),
        ((false, false, false), "the state would not fit anyway"),
        ((false, true, true), "without the log, it would be ready again at once"),
    ] {
        assert!(!is_given_up(Fsync::Standby, case, 20_101), "{why}");
    }
}

#[test]
fn a_board_that_stalls_while_it_joins_is_not_waited_for() {
    let (mut bench, _) = running(Fsync::Standby);
    let one = bench.one;
    report_log(&mut bench, 100, 0, &[(one, 0)]);
    report_log(&mut bench, 1_800, 1_700, &[(one, 1_700)]);
    assert_eq!(hosted(&bench).need, boards([one]));
    report_log(&mut bench, 1_900, 1_800, &[(one, 1_800)]);
    assert_eq!(hosted(&bench).need, FsyncNeed::Nobody);
    report_log(&mut bench, 2_000, 0, &[(one, 0)]);
    assert_eq!(hosted(&bench).need, FsyncNeed::Nobody, "it rests");
    report_log(&mut bench, 2_900, 0, &[(one, 0)]);
    assert_eq!(hosted(&bench).need, boards([one]));
}

#[test]
fn a_future_standby_whose_joins_keep_failing_is_stalled() {
    let (mut bench, row) = running(Fsync::Standby);
    let two = bench.two;
    bench.learn_table(100, vec![Row { fill: Some(two), revision: row.revision + 1, ..row }]);
    bench.test_board.holdings.confirm(&kv(), two, state(3, 1));
    bench.test_board.holdings.progress_mut(&kv()).unwrap().state_bytes = Some(1_000);
    // The first failure is forgotten before the second.
    for (ms, is_stalled) in [(1_000, false), (70_000, false), (80_000, false), (91_000, true)] {
        report_log(&mut bench, ms, 0, &[(two, 0)]);
        report_log(&mut bench, ms + 1_800, 1_800, &[(two, 1_800)]);
        bench.act(ms + 1_800, |f, ctx, _| {
            assert_eq!(f.assignments[&kv()].is_stalled(ctx, two), is_stalled, "at {ms} ms");
        });
    }
}

#[test]
fn only_a_service_that_may_continue_alone_gives_a_ready_standby_up() {
    for (fsync, gives_up) in [(Fsync::Standby, true), (Fsync::Strict, false), (Fsync::Local, false)]
    {
        let (mut bench, row) = running(fsync);
        bench.learn_table(100, vec![Row { ready: true, revision: row.revision + 1, ..row }]);
        report_log(&mut bench, 100, 0, &[]);
        report_log(&mut bench, 3_700, 3_599, &[]);
        assert!(!claims(&mut bench, 3_700, Claimed::Unready));
        report_log(&mut bench, 3_710, 3_600, &[]);
        assert_eq!(claims(&mut bench, 3_710, Claimed::Unready), gives_up);
        assert_eq!(hosted(&bench).need == boards([bench.one]), fsync != Fsync::Local);
    }
}

#[test]
fn a_strict_service_needs_any_board_that_follows_while_none_is_ready() {
    let (mut bench, row) = running(Fsync::Strict);
    let two = bench.two;
    bench.learn_table(100, vec![Row { fill: Some(two), revision: row.revision + 1, ..row }]);
    assert_eq!(hosted(&bench).need, FsyncNeed::Wait);
    report_log(&mut bench, 200, 100, &[(two, 5_000)]);
    assert_eq!(hosted(&bench).need, boards([two]));
}

#[test]
fn the_master_raises_the_revision_for_unready_also_if_the_row_is_not_ready() {
    let mut bench = Fixture::new();
    bench.leads(60_000);
    let row = Row { ready: false, ..row("kv", bench.one, Some(bench.two)) };
    bench.learn_table(0, vec![row.clone()]);
    assert_eq!(bench.judged(10, &row, bench.two, Claimed::Unready), None, "it is not the active");
    assert_eq!(bench.judged(10, &row, bench.one, Claimed::Unready), Some(Some(row)));
}

#[test]
fn the_base_of_a_takeover_makes_no_board_ready_but_the_replayed_folder_does() {
    let (mut bench, row) = starting(Fsync::Standby);
    let failed = || ended(Exit::Failed { why: "no program".to_owned() });
    bench.report(10, failed());
    bench.test_board.holdings.confirm(&kv(), bench.one, row.base);
    bench.claims(20);
    assert_eq!(hosted(&bench).need, FsyncNeed::Wait);
    assert!(bench.failover.assignments[&kv()].log.vouched.is_none());
    assert_eq!(starts(&bench.act(300, Failover::handle_timeout)), 1);
    bench.report(310, Report::Replayed { epoch: row.epoch });
    bench.report(320, failed());
    bench.claims(330);
    assert!(hosted(&bench).catch_up.is_some() && hosted(&bench).captures_anyway);
}

/// This board executes an order of an operator, under epoch 3.
fn execute(bench: &mut Fixture, ms: u64, signed: &SignedOrder) -> Vec<Effect> {
    let order = signed.order.peek().unwrap();
    bench.act(ms, |f, ctx, snapshot| {
        f.execute(ctx, snapshot, &order, Pace::Graceful, Epoch(3));
    })
}

/// Adds the records among these effects to a journal, and compacts it.
fn write(journal: &mut Durable, effects: Vec<Effect>) {
    for effect in effects {
        if let Effect::Persist { record, .. } = effect {
            journal.apply(record);
        }
    }
    let records = core::mem::take(journal).records();
    records.into_iter().for_each(|record| journal.apply(record));
}

fn restart(bench: &mut Fixture, ms: u64, journal: &Durable) {
    bench.failover = Failover::new(Preset::LAN, 0, at(ms));
    bench.failover.reload_recoveries(journal.recoveries.clone());
    for known in journal.assigned.values() {
        bench.act(ms, |f, ctx, _| f.reload(ctx, known.clone()));
    }
}

#[test]
fn the_log_is_replayed_after_a_recovery_from_this_board_whenever_its_agent_restarts() {
    let (mut bench, row) = starting(Fsync::Standby);
    let mut journal = Durable::default();
    let recover = order(7, Action::Recover { service: kv().service, from: bench.me });
    let is_claim = |it: &Effect| matches!(it, Effect::Send { .. });
    for ms in [10, 20] {
        let effects = execute(&mut bench, ms, &recover);
        assert!(!effects.iter().any(is_claim), "the order is not durable yet");
        write(&mut journal, effects);
    }
    restart(&mut bench, 30, &journal);
    let recovered = Row { epoch: Epoch(4), previous: Epoch(0), ..row };
    write(&mut journal, bench.learn_table(40, vec![recovered.clone()]));
    assert!(replays(&bench));
    restart(&mut bench, 50, &journal);
    assert!(replays(&bench));
    write(&mut journal, bench.learn_table(60, vec![Row { epoch: Epoch(5), ..recovered }]));
    assert!(!replays(&bench), "that is a restore");
    assert!(journal.recoveries.is_empty());
}

#[test]
fn a_restore_ends_a_recovery_that_was_not_carried_out() {
    let (mut bench, row) = starting(Fsync::Standby);
    let mut journal = Durable::default();
    let recover = order(7, Action::Recover { service: kv().service, from: bench.me });
    let restore = order(8, Action::Restore { service: kv().service, at: row.base });
    write(&mut journal, execute(&mut bench, 10, &recover));
    write(&mut journal, execute(&mut bench, 20, &restore));
    restart(&mut bench, 30, &journal);
    bench.learn_table(40, vec![Row { epoch: Epoch(4), previous: Epoch(0), ..row }]);
    assert!(!replays(&bench));
}

#[test]
fn a_board_that_cannot_start_after_its_takeover_gives_no_board_the_state_without_the_tail() {
    let (mut bench, _) = starting(Fsync::Standby);
    bench.report(10, super::active::fails());
    bench.failover.take_notices();
    bench.failover.notify_copies(&kv());
    let notices = bench.failover.take_notices();
    let [Notice::Hosting(_, hosting)] = &notices[..] else { panic!("{notices:?}") };
    assert_eq!(hosting.base, None);
}

#[test]
fn a_takeover_from_a_restored_state_replays_no_log() {
    let (mut bench, row) = starting(Fsync::Standby);
    // Epoch 4 was to start from the same base, on another board.
    bench.learn_table(10, vec![Row { epoch: Epoch(5), previous: Epoch(4), ..row }]);
    assert!(!replays(&bench));
    assert!(!bench.failover.assignments[&kv()].base_lacks_tail(), "it may be passed on");
    bench.test_board.holdings.put(&kv(), state(4, 1));
    assert!(replays(&bench), "the service did run under epoch 4");
}

fn report_log_off(bench: &mut Fixture, ms: u64) -> Vec<Effect> {
    let report = LogReport { off: true, ..LogReport::default() };
    bench.act(ms, |f, ctx, _| f.on_log(ctx, &kv(), Epoch(3), report))
}

#[test]
fn without_a_file_server_the_first_state_makes_the_standby_ready() {
    let (mut bench, row) = starting(Fsync::Standby);
    bench.report(10, started());
    make_durable(&mut bench, 20, DurablePromise::Began(kv(), row.epoch));
    report_log_off(&mut bench, 30);
    let vouched = bench.failover.assignments[&kv()].log.vouched;
    assert_eq!(vouched, Some(row.revision), "the journal works while the state is copied");
    make_durable(&mut bench, 40, DurablePromise::Vouched(kv(), row.revision));
    assert!(!claims(&mut bench, 40, Claimed::Ready));
    bench.test_board.holdings.put(&kv(), state(3, 1));
    bench.test_board.holdings.confirm(&kv(), bench.one, state(3, 1));
    bench.act(50, |f, ctx, _| f.on_progress(ctx, &kv()));
    assert!(claims(&mut bench, 50, Claimed::Ready));
    let log = hosted(&bench);
    assert!(log.catch_up.is_none() && !log.is_followed && !log.wants_state, "no capture differs");
}

fn status(bench: &Fixture) -> FsyncStatus {
    bench.failover.assignments[&kv()].fsync_status().unwrap()
}

#[test]
fn a_service_is_protected_only_when_the_standby_has_what_was_answered_without_it() {
    let (mut bench, row) = running(Fsync::Standby);
    let one = bench.one;
    bench.learn_table(100, vec![Row { ready: true, revision: row.revision + 1, ..row.clone() }]);
    report_log(&mut bench, 100, 0, &[(one, 0)]);
    assert_eq!(status(&bench), FsyncStatus::ByTheRow);
    bench.failover.assignments.get_mut(&kv()).unwrap().trial = Trial::Open(row.spec);
    report_log(&mut bench, 200, 0, &[]);
    bench.report(1_000, started());
    let passed = DurablePromise::TrialFailed(kv(), Epoch(0));
    bench.act(1_000, |f, ctx, _| f.on_promise_durable(ctx, passed));
    for (ms, behind, shown) in [
        (1_000, 0, FsyncStatus::Alone),
        (2_000, 1_500, FsyncStatus::Alone),
        (2_100, 500, FsyncStatus::ByTheRow),
    ] {
        report_log(&mut bench, ms, 0, &[(one, behind)]);
        assert_eq!(status(&bench), shown, "at {ms} ms");
    }
}

#[test]
fn a_service_that_has_moved_is_protected_only_when_the_standby_follows_its_log() {
    let (mut bench, row) = starting(Fsync::Standby);
    let moved = Row { epoch: Epoch(4), previous: Epoch(3), ready: true, released: true, ..row };
    bench.learn_table(10, vec![moved.clone()]);
    bench.report(20, ended(Exit::Stopped));
    assert_eq!(starts(&bench.grant(30, bench.one, &moved)), 1);
    assert_eq!(status(&bench), FsyncStatus::Alone, "it may have no file server");
    let report = LogReport { behind: List::capped([(bench.one, 0)]), ..LogReport::default() };
    bench.act(40, |f, ctx, _| f.on_log(ctx, &kv(), moved.epoch, report));
    assert_eq!(status(&bench), FsyncStatus::ByTheRow);
}

#[test]
fn an_older_master_is_asked_for_another_standby_instead_of_unready() {
    let (mut bench, row) = running(Fsync::Standby);
    let older = bench.test_board.member(3, |config| config.board.wire.1 = WIRE_LOG - 1);
    bench.learn_table(100, vec![Row { ready: true, revision: row.revision + 1, ..row }]);
    report_log(&mut bench, 100, 0, &[]);
    report_log(&mut bench, 3_800, 3_700, &[]);
    bench.test_board.links(older);
    bench.snapshot.master = Some(older);
    assert_eq!(bench.claims(3_800), [(older, Claimed::NeedStandby)]);
}

#[test]
fn a_standby_that_takes_no_log_is_replaced() {
    let (mut bench, row) = running(Fsync::Standby);
    let older = bench.test_board.member(3, |config| config.board.wire.1 = WIRE_LOG - 1);
    bench.learn_table(100, vec![Row { standby: Some(older), revision: row.revision + 1, ..row }]);
    assert!(claims(&mut bench, 100, Claimed::NeedStandby));
}

#[test]
fn a_fork_keeps_the_log_of_an_unready_board_if_fsyncs_are_strict() {
    for (fsync, keeps) in [(Fsync::Strict, true), (Fsync::Standby, false)] {
        let (mut bench, _) = running(fsync);
        bench.test_board.holdings.lineage(&kv());
        bench.act(100, |f, ctx, _| f.assignments[&kv()].fork(ctx, 0));
        let fork = bench.test_board.holdings.lineages[&kv()].note.forks[0];
        assert_eq!(matches!(fork, Fork::Resumed { was_protected: true, .. }), keeps);
    }
}

/// This board has captured the state 2.40, and is the standby of an active that has lost its state.
fn with_lost_successor(commit: Commit, released: bool) -> (Fixture, Row, ServiceSpec) {
    let mut bench = Fixture::new();
    let mut service = ServiceSpec { state: Some(Text::capped("data")), ..spec() };
    (service.later.log, service.replicate.commit) = (Some(Fsync::Local), commit);
    let run = order(1, Action::Run(Box::new(service.clone())));
    let (spec, base) = (bench.test_board.specs.put(run).unwrap(), state(2, 40));
    let row = Row { spec, previous: Epoch(2), base, ..row("kv", bench.one, Some(bench.me)) };
    let row = Row { lost: true, ready: true, released, ..row };
    bench.snapshot.master = Some(bench.two);
    bench.test_board.holdings.put(&kv(), base);
    bench.test_board.holdings.lineage(&kv()).unwrap().note.captured = base;
    bench.learn_table(0, vec![row.clone()]);
    (bench, row, service)
}

#[test]
fn a_former_active_continues_in_its_folder_if_its_successor_has_lost_the_tail() {
    for released in [false, true] {
        let (mut bench, row, service) = with_lost_successor(Commit::default(), released);
        let is_claimed = claims(&mut bench, 10_000, Claimed::Take { from: row.base });
        assert_eq!(is_claimed, released, "the record must be durable first");

        let (epoch, previous) = (row.next_epoch(row.generation), row.epoch);
        let next = Row { epoch, previous, active: bench.me, released: false, lost: false, ..row };
        let continues =
            |row| bench.failover.continues_folder(&bench.test_board.holdings, row, &service);
        let fetched = Row { base: state(2, 41), ..next.clone() };
        assert_eq!((continues(&next), continues(&fetched)), (!released, false));
        assert_eq!(bench.test_board.holdings.lineages[&kv()].note.preserve, None);
    }
}

#[test]
fn it_sets_that_folder_aside_if_the_service_commits() {
    let (mut bench, row, _) = with_lost_successor(Commit::Standby, false);
    assert!(claims(&mut bench, 10_000, Claimed::Take { from: row.base }));
    let preserve = bench.test_board.holdings.lineages[&kv()].note.preserve;
    assert_eq!(preserve, Some(Preserve::NewerFolder(Epoch(2))));
}

#[test]
fn a_board_with_strict_fsyncs_keeps_its_copy_if_an_unready_standby_replaces_a_lost_active() {
    for was_ready in [false, true] {
        let mut bench = Fixture::new();
        let mut spec = ServiceSpec { state: Some(Text::capped("data")), ..spec() };
        spec.later.log = Some(Fsync::Strict);
        let spec = bench.test_board.specs.put(order(1, Action::Run(Box::new(spec)))).unwrap();
        let row = Row { spec, fill: Some(bench.two), ..row("kv", bench.one, Some(bench.me)) };
        bench.snapshot.master = Some(bench.two);
        bench.test_board.holdings.put(&kv(), state(3, 1));
        bench.test_board.holdings.lineage(&kv());

        bench.learn_table(0, vec![Row { ready: was_ready, ..row.clone() }]);
        let revision = row.revision + 1;
        bench.learn_table(100, vec![Row { lost: true, ready: true, revision, ..row }]);
        assert!(claims(&mut bench, 10_000, Claimed::Take { from: state(3, 1) }));

        // A restart has repeated the fork. The lost active is still up, and knows none.
        let lineage = bench.test_board.holdings.lineage(&kv()).unwrap();
        lineage.note.forks.first().copied().into_iter().for_each(|fork| lineage.fork(fork));
        let (active, filled) = (bench.one, crate::state::lineage::Lineage::default());
        let answer = crate::wire::direct::Comparison {
            instance: kv(),
            extent: filled.extent(state(3, 2)),
            confirmed: Default::default(),
            forks: Default::default(),
            is_outdated: false,
            is_answer: true,
        };
        bench.act(10_100, |failover, ctx, _| failover.on_comparison(ctx, active, &answer));

        let newer = filled.extent(state(3, 2));
        let forks = &bench.test_board.holdings.lineages[&kv()].note.forks;
        let kept = forks.iter().find_map(|fork| filled.left_out_by(fork, &newer));
        assert_eq!(forks.len(), usize::from(!was_ready));
        assert_eq!(kept, (!was_ready).then_some((Preserve::NewerCopy(newer.state), bench.me)));
    }
}
