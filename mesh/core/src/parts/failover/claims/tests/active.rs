//! What an active claims about its row of the placement table, and when it replaces its standby.

use super::*;
use crate::interface::health::HealthFault;
use crate::parts::failover::tests::active::{assigned, assignment, begins, fails, running};
use crate::parts::failover::tests::{Fixture, kv, state};

fn holds(bench: &mut Fixture, epoch: u64, seq: u64) {
    let two = bench.two;
    bench.test_board.holdings.confirm(&kv(), two, state(epoch, seq));
}

/// What this board claims about its row at that time.
fn claims(bench: &mut Fixture, ms: u64) -> Option<Claimed> {
    let assignment = &bench.failover.assignments[&kv()];
    bench.failover.claim_of(&bench.test_board.ctx(ms), None, assignment)
}

#[test]
fn a_standby_that_holds_a_state_of_this_epoch_is_ready() {
    let ready = |confirmed: (u64, u64), began| {
        let (mut bench, _) = running(true, |row| row.ready = false);
        assignment(&mut bench).data.began = began;
        let one = bench.one;
        bench.test_board.holdings.confirm(&kv(), one, state(confirmed.0, confirmed.1));
        claims(&mut bench, 300) == Some(Claimed::Ready)
    };
    let used = Some(Epoch(3));
    assert_eq!([ready((3, 1), used), ready((2, 40), used)], [true, false]);
    assert_eq!(
        [ready((2, 40), None), ready((2, 39), None)],
        [true, false],
        "nothing has begun under this epoch"
    );
}

#[test]
fn an_unready_standby_is_replaced_sooner_and_one_that_stores_nothing_after_ten_seconds() {
    let (mut bench, row) = running(true, |row| row.ready = false);
    let one = bench.one;
    // The last grant of the standby came at 100 ms.
    assert_eq!(claims(&mut bench, 1_100), None);
    assert_eq!(claims(&mut bench, 1_101), Some(Claimed::NeedStandby));
    bench.test_board.holdings.record_unable(&kv(), one, at(5_000));
    let unable = |bench: &mut Fixture, ms| {
        bench.grant(ms, one, &row);
        claims(bench, ms)
    };
    assert_eq!(unable(&mut bench, 15_000), None);
    assert_eq!(unable(&mut bench, 15_001), Some(Claimed::NeedStandby));
}

#[test]
fn a_standby_that_left_or_is_drained_is_replaced_at_once() {
    let (mut bench, _) = running(true, |_| ());
    let one = bench.one;
    assert_eq!(claims(&mut bench, 300), None);
    bench.test_board.members.set_standing(&one, Liveness::Left, at(250));
    assert_eq!(claims(&mut bench, 300), Some(Claimed::NeedStandby));
    bench.test_board.members.set_standing(&one, Liveness::Up, at(250));
    let mut announced = bench.test_board.directory.newest().unwrap().clone();
    (announced.table.version.number, announced.table.drained) = (9, vec![one]);
    assert!(bench.test_board.directory.put(announced));
    assert_eq!(claims(&mut bench, 300), Some(Claimed::NeedStandby));
    assignment(&mut bench).data.began = None;
    assert_eq!(claims(&mut bench, 300), None, "perhaps no other board could start it");
}

#[test]
fn the_first_copy_to_a_board_that_is_gone_is_aborted() {
    let (mut bench, _) = running(true, |_| ());
    let two = bench.two;
    assignment(&mut bench).row.fill = Some(two);
    assert_eq!(claims(&mut bench, 9_000), None);
    bench.test_board.members.set_standing(&two, Liveness::Down, at(250));
    assert_eq!(claims(&mut bench, 3_600), None);
    assert_eq!(claims(&mut bench, 3_601), Some(Claimed::AbortFill));
    bench.test_board.members.set_standing(&two, Liveness::Left, at(250));
    assert_eq!(claims(&mut bench, 300), Some(Claimed::AbortFill));
    bench.test_board.members.set_standing(&two, Liveness::Up, at(250));
    bench.test_board.holdings.record_unable(&kv(), two, at(0));
    assert_eq!(claims(&mut bench, 10_000), None);
    assert_eq!(claims(&mut bench, 10_001), Some(Claimed::AbortFill));
}

#[test]
fn a_replacement_is_aborted_if_the_standby_is_usable_again() {
    let claims = |change: fn(&mut Row), held: bool, granted: bool| {
        let (mut bench, row) = running(true, |_| ());
        let (one, two) = (bench.one, bench.two);
        if granted {
            bench.grant(8_900, one, &row);
        }
        if held {
            bench.test_board.holdings.confirm(&kv(), one, state(3, 4));
        }
        let row = &mut assignment(&mut bench).row;
        (row.fill, row.ready, row.able) = (Some(two), false, None);
        change(row);
        claims(&mut bench, 9_000)
    };
    assert_eq!(claims(|_| (), true, true), Some(Claimed::AbortFill));
    assert_eq!(claims(|_| (), false, true), None, "it holds no state");
    assert_eq!(claims(|_| (), true, false), None, "the standby is still silent");
    assert_eq!(claims(|row| row.able = Some(false), true, true), None);
    assert_eq!(claims(|row| row.ready = true, true, true), None, "the standby is being replaced");
}

#[test]
fn a_recovering_standby_keeps_its_place_only_if_its_replacement_is_sick_too() {
    let (mut bench, row) = running(true, |_| ());
    let (one, two) = (bench.one, bench.two);
    bench.grant(8_900, one, &row);
    bench.test_board.holdings.confirm(&kv(), one, state(3, 4));
    let row = &mut assignment(&mut bench).row;
    (row.fill, row.ready, row.able) = (Some(two), false, None);
    bench.test_board.set_sick(one, HealthFault::Full, true);
    assert_eq!(claims(&mut bench, 9_000), None);
    bench.test_board.set_sick(two, HealthFault::Full, true);
    assert_eq!(claims(&mut bench, 9_000), Some(Claimed::AbortFill));
}

#[test]
fn a_synced_board_becomes_standby_once_the_grants_of_the_former_one_have_run_out() {
    let (mut bench, _) = running(true, |_| ());
    (assignment(&mut bench).switching, assignment(&mut bench).switch.old_lease_until) =
        (Some(9), at(2_000));
    assert_eq!(claims(&mut bench, 1_999), None);
    assert_eq!(claims(&mut bench, 2_000), Some(Claimed::Filled));
}

#[test]
fn a_synced_board_becomes_standby_at_once_if_the_masters_grant_ends_no_earlier() {
    let is_filled = |sent_ms| {
        let (mut bench, row) = running(true, |_| ());
        (assignment(&mut bench).switching, assignment(&mut bench).switch.old_lease_until) =
            (Some(9), at(2_000));
        let (master, sent) = (bench.two, at(sent_ms).0);
        let grant = Grant {
            instance: kv(),
            epoch: row.epoch,
            sent,
            lease_ms: 1500,
            as_master: true,
            confirmed: 0,
        };
        bench.act(600, |f, ctx, snapshot| f.on_grant(ctx, snapshot, master, &grant));
        claims(&mut bench, 600) == Some(Claimed::Filled)
    };
    assert_eq!([is_filled(499), is_filled(500)], [false, true]);
}

#[test]
fn an_order_to_restore_a_state_is_claimed_until_its_time_is_over() {
    let (mut bench, _) = running(true, |_| ());
    assignment(&mut bench).data.restoring = Some((state(2, 40), at(6_000)));
    assert_eq!(claims(&mut bench, 5_999), Some(Claimed::Restore(state(2, 40))));
    assert_ne!(claims(&mut bench, 6_000), Some(Claimed::Restore(state(2, 40))));
}

#[test]
fn a_removed_service_counts_as_stopped_only_when_no_forgotten_shim_can_run_it() {
    let stopped = |removing, run, ms| {
        let (mut bench, row) = running(true, |_| ());
        bench.learn_table(300, vec![Row { revision: 10, retiring: true, removing, ..row }]);
        (assignment(&mut bench).run, assignment(&mut bench).switch.old_lease_until) =
            (run, at(1_000));
        claims(&mut bench, ms) == Some(Claimed::Stopped)
    };
    assert!(stopped(true, Run::Idle, 1_000) && stopped(true, Run::Waiting(at(9_000)), 1_000));
    assert!(!stopped(true, Run::Idle, 999) && !stopped(true, Run::Stopping, 1_000));
    assert!(!stopped(false, Run::Idle, 1_000));
}

#[test]
fn a_service_that_cannot_begin_names_a_newer_state_than_the_row() {
    let claim_with = |own: (u64, u64), failed: bool| {
        let (mut bench, row) = assigned(true, |_| ());
        bench.test_board.holdings.put(&kv(), state(own.0, own.1));
        begins(&mut bench, 100, &row);
        if failed {
            bench.report(200, fails());
        }
        claims(&mut bench, 300)
    };
    assert_eq!(claim_with((2, 41), true), Some(Claimed::Begins(state(2, 41))));
    assert_eq!(claim_with((2, 41), false), None);
    assert_eq!(claim_with((2, 40), true), None, "the row names this state already");
}

#[test]
fn a_third_board_is_asked_for_if_both_boards_failed() {
    let (mut bench, row) = assigned(true, |row| row.released = true);
    bench.test_board.holdings.put(&kv(), state(2, 40));
    begins(&mut bench, 100, &row);
    let one = bench.one;
    for ms in [200, 300, 400] {
        assert_ne!(claims(&mut bench, ms), Some(Claimed::NeedAnother));
        bench.report(ms, fails());
    }
    bench.grant(450, one, &row);
    assert_eq!(claims(&mut bench, 500), Some(Claimed::NeedAnother));
    assert!(!assignment(&mut bench).standby_should_try(at(60_000 - 1)));
    assert!(assignment(&mut bench).standby_should_try(at(60_000)), "back now and then");
}

#[test]
fn a_switch_is_recorded_once_the_new_board_holds_as_much_and_the_master_grants() {
    let switches = |change: fn(&mut Fixture)| {
        let (mut bench, _) = running(true, |_| ());
        let two = bench.two;
        let master = bench.test_board.peer(5);
        bench.snapshot.master = Some(master);
        assignment(&mut bench).row.fill = Some(two);
        let (instance, epoch) = (kv(), Epoch(3));
        let grant = Grant {
            instance,
            epoch,
            sent: at(250).0,
            lease_ms: 1_500,
            as_master: true,
            confirmed: 0,
        };
        bench.act(260, |f, ctx, snapshot| f.on_grant(ctx, snapshot, master, &grant));
        let one = bench.one;
        bench.test_board.holdings.confirm(&kv(), one, state(3, 5));
        change(&mut bench);
        let effects = bench.act(300, |f, ctx, snapshot| f.switch_if_copied(ctx, snapshot, &kv()));
        let writes = |e: &Effect| {
            matches!(e, Effect::Persist { record: Record::Switching { revision: 9, .. }, .. })
        };
        effects.iter().any(writes)
    };
    assert!(!switches(|_| ()), "it holds no state");
    assert!(!switches(|bench| holds(bench, 3, 4)));
    assert!(!switches(|bench| holds(bench, 2, 40)));
    let filled = |bench: &mut Fixture| holds(bench, 3, 5);
    assert!(switches(filled));
    assert!(
        !switches(|bench| {
            holds(bench, 3, 5);
            assignment(bench).switching = Some(9);
        }),
        "the switch is recorded already"
    );
    assert!(!switches(|bench| {
        holds(bench, 3, 5);
        assignment(bench).row.retiring = true;
    }));
    assert!(
        !switches(|bench| {
            holds(bench, 3, 5);
            assignment(bench).data.newest_at_restart = Some(state(3, 6));
            bench.test_board.holdings.forget_confirmed(&kv());
            holds(bench, 3, 5);
        }),
        "the former standby had confirmed at most this before the restart"
    );
    let (mut bench, _) = running(true, |_| ());
    holds(&mut bench, 3, 5);
    bench.act(300, |f, ctx, snapshot| f.switch_if_copied(ctx, snapshot, &kv()));
    assert!(assignment(&mut bench).switch.recording_for.is_none(), "no board is being filled");
}
