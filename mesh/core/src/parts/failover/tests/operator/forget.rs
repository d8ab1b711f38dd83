//! When a master agrees to forget a board.

use super::*;

/// The refusal of an order to forget `one`, which is down. Checks that a refusal changes nothing.
fn refusal(change: impl FnOnce(&mut Fixture) -> Vec<Row>) -> Option<String> {
    let mut bench = Fixture::new();
    let node = bench.one;
    bench.leads(60_000);
    bench.test_board.members.set_standing(&node, Liveness::Down, at(0));
    let rows = change(&mut bench);
    bench.learn_table(0, rows);
    bench.failover.take_notices();
    let reply_code = bench.submit_order(Action::Forget { node, incarnation: Incarnation(1) });
    match &bench.failover.take_notices()[..] {
        [] => assert!(reply_code.is_some()),
        [Notice::Forget(_), Notice::Change(change)] if reply_code.is_none() => {
            assert_eq!(change.what, ChangeOf::Drain { node, drained: false });
        }
        other => panic!("{reply_code:?}: {other:?}"),
    }
    reply_code
}

#[test]
fn a_board_that_is_not_down_is_not_forgotten() {
    assert_eq!(refusal(|_| vec![]), None);
    let reply_code = refusal(|bench| {
        bench.test_board.members.set_standing(&bench.one, Liveness::Up, at(0));
        vec![]
    });
    assert_eq!(reply_code.as_deref(), Some("not-down"));
}

#[test]
fn a_board_is_forgotten_only_if_its_rows_can_let_it_go() {
    let needed = Some("still-needed".to_owned());
    assert_eq!(refusal(|it| vec![row("kv", it.two, Some(it.one))]), None);
    assert_eq!(refusal(|it| vec![row("kv", it.one, Some(it.two))]), needed);
    assert_eq!(refusal(|it| vec![Row { lost: true, ..row("kv", it.two, Some(it.one)) }]), needed);
    let both_are_down = refusal(|it| {
        it.test_board.members.set_standing(&it.two, Liveness::Down, at(0));
        vec![row("kv", it.two, Some(it.one))]
    });
    assert_eq!(both_are_down, needed);
    let is_about_to_run_it = refusal(|it| {
        it.snapshot.pending = vec![row("kv", it.one, None)];
        vec![]
    });
    assert_eq!(is_about_to_run_it, needed);
}

#[test]
fn only_old_boards_that_are_up_must_be_updated_first() {
    let with_old = |number, standing| {
        refusal(|bench| {
            let old = bench.test_board.member(number, |config| config.board.wire = (1, 3));
            bench.test_board.members.set_standing(&old, standing, at(0));
            vec![]
        })
    };
    assert_eq!(with_old(1, Liveness::Down), None, "the board itself");
    assert_eq!(with_old(2, Liveness::Down), None);
    assert_eq!(with_old(2, Liveness::Up).as_deref(), Some("update-first"));
}
