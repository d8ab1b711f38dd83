//! Orders that the master forwards to another board, and when they count as done.

use super::*;

/// The effects on this board when a master forwards `action` for that epoch of `kv`.
fn forward(bench: &mut Fixture, action: Action, epoch: u64) -> Vec<Effect> {
    let two = bench.two;
    bench.snapshot.master = Some(two);
    forward_from(bench, two, action, epoch)
}

fn forward_from(bench: &mut Fixture, two: NodeId, action: Action, epoch: u64) -> Vec<Effect> {
    let pass = Pass { seq: 5, order: order(7, action), epoch: Epoch(epoch) };
    bench.failover.take_notices();
    bench.act(100, |f, ctx, snapshot| f.on_pass(ctx, snapshot, two, &pass))
}

fn refusal(effects: &[Effect]) -> Option<String> {
    effects.iter().find_map(|effect| match effect {
        Effect::Send { message: Message::Submitted(answer), .. } => Some(answer.code.to_string()),
        _ => None,
    })
}

#[test]
fn an_order_that_a_master_passes_on_counts_for_one_epoch_only() {
    let mut bench = Fixture::new();
    let row = row("kv", bench.me, Some(bench.one));
    bench.learn_table(0, vec![row]);
    let captures = || Action::Checkpoint(name());
    forward(&mut bench, captures(), 2);
    assert_eq!(bench.failover.take_notices(), []);
    forward(&mut bench, captures(), 3);
    assert_eq!(bench.failover.take_notices(), [Notice::Checkpoint(kv())]);
}

#[test]
fn only_a_voter_may_pass_an_order_on() {
    let mut bench = Fixture::new();
    let (me, one, two) = (bench.me, bench.one, bench.two);
    bench.learn_table(0, vec![row("kv", me, Some(one))]);
    bench.snapshot.electorate = [me, one].into();
    let checkpoint = || Action::Checkpoint(name());
    forward_from(&mut bench, two, checkpoint(), 3);
    assert_eq!(bench.failover.take_notices(), [], "a member that saw the order repeats it");
    forward_from(&mut bench, one, checkpoint(), 3);
    assert_eq!(bench.failover.take_notices(), [Notice::Checkpoint(kv())]);
}

#[test]
fn a_repeated_order_is_not_carried_out_again() {
    let mut bench = Fixture::new();
    let row = row("kv", bench.me, Some(bench.one));
    bench.learn_table(0, vec![row.clone()]);
    forward(&mut bench, Action::Checkpoint(name()), 3);
    forward(&mut bench, Action::Checkpoint(name()), 3);
    assert_eq!(bench.failover.take_notices(), [], "a checkpoint is made once");

    let mut bench = Fixture::new();
    bench.learn_table(0, vec![row.clone()]);
    bench.test_board.holdings.put(&kv(), state(3, 4));
    let restore = || Action::Restore { service: name(), at: state(3, 4) };
    let restores = |bench: &Fixture| bench.failover.assignments[&kv()].data.restoring.is_some();
    forward(&mut bench, restore(), 3);
    assert!(restores(&bench));
    bench.failover.assignments.get_mut(&kv()).unwrap().data.restoring = None;
    forward(&mut bench, restore(), 3);
    assert!(restores(&bench), "the master repeats the order until the table shows it");
    bench.learn_table(200, vec![Row { epoch: Epoch(4), ..row }]);
    forward(&mut bench, restore(), 4);
    assert!(!restores(&bench), "the service would lose what it has written since");
}

#[test]
fn an_order_that_the_table_names_was_carried_out_by_another_board() {
    let mut bench = Fixture::new();
    bench.learn_table(0, vec![row("kv", bench.me, Some(bench.one))]);
    let mut announced = bench.test_board.directory.newest().unwrap().clone();
    announced.table.version.number += 1;
    announced.table.orders = vec![(7, BUILD_UNIX + 60)];
    assert!(bench.test_board.directory.put(announced));
    forward(&mut bench, Action::Checkpoint(name()), 3);
    assert_eq!(bench.failover.take_notices(), []);
}

#[test]
fn a_service_cannot_go_back_to_a_state_that_this_board_lacks() {
    let mut bench = Fixture::new();
    let row = row("kv", bench.me, Some(bench.one));
    bench.learn_table(0, vec![row]);
    bench.test_board.holdings.put(&kv(), state(3, 4));
    let restore = |seq| Action::Restore { service: name(), at: state(3, seq) };
    assert_eq!(refusal(&forward(&mut bench, restore(5), 3)).as_deref(), Some("no-such-state"));
    assert_eq!(refusal(&forward(&mut bench, restore(4), 3)), None);
    let asked = &bench.failover.assignments[&kv()];
    assert_eq!((asked.data.restoring, asked.claim_at), (Some((state(3, 4), at(6_100))), at(100)));
}

#[test]
fn a_board_recovers_with_its_newest_state_and_only_if_the_order_names_it() {
    let recovers = |named: bool, stateful, own: &[u64]| {
        let mut bench = Fixture::new();
        let spec = bench.runs(stateful);
        let (me, one, two) = (bench.me, bench.one, bench.two);
        bench.snapshot.master = Some(two);
        bench.learn_table(0, vec![Row { spec, ..row("kv", one, None) }]);
        own.iter().for_each(|seq| bench.test_board.holdings.put(&kv(), state(2, *seq)));
        let from = if named { me } else { one };
        let effects = forward(&mut bench, Action::Recover { service: name(), from }, 3);
        let claim = effects.iter().find_map(|effect| match effect {
            Effect::Send { message: Message::Claim(claim), .. } => Some(claim.claim),
            _ => None,
        });
        (claim, refusal(&effects))
    };
    let with = |base| (Some(Claimed::Recover(base)), None);
    assert_eq!(recovers(true, true, &[40, 41]), with(state(2, 41)));
    assert_eq!(recovers(true, false, &[]), with(CheckpointId::default()));
    assert_eq!(recovers(true, true, &[]), (None, Some("no-such-state".to_owned())));
    assert_eq!(recovers(false, true, &[40]), (None, None));
}

#[test]
fn an_order_is_done_when_the_row_says_so() {
    let done = |action: fn(NodeId) -> Action, change: fn(&Row, NodeId) -> Row| {
        let mut bench = Fixture::new();
        bench.leads(60_000);
        let (one, two) = (bench.one, bench.two);
        let row = row("kv", one, Some(two));
        bench.learn_table(0, vec![row.clone()]);
        bench.orders(100, action(two));
        let next = change(&Row { epoch: Epoch(4), previous: Epoch(3), ..row }, two);
        Fixture::reply_code(&bench.learn_table(200, vec![next]))
    };
    let moved = |row: &Row, _: NodeId| Row { released: true, ..row.clone() };
    let by_hand = |row: &Row, _: NodeId| Row { previous: Epoch(0), ..row.clone() };
    let on_two = |row: &Row, two: NodeId| Row { previous: Epoch(0), active: two, ..row.clone() };
    let restores = |_| Action::Restore { service: name(), at: state(2, 40) };
    let recovers = |from| Action::Recover { service: name(), from };
    assert_eq!(done(|_| moves(), moved).as_deref(), Some(""));
    assert_eq!(done(restores, by_hand).as_deref(), Some(""));
    assert_eq!(done(recovers, on_two).as_deref(), Some(""));
    assert_eq!(done(|_| moves(), by_hand).as_deref(), Some("conflict"));
    assert_eq!(done(restores, moved).as_deref(), Some("conflict"));
    assert_eq!(done(recovers, by_hand).as_deref(), Some("conflict"));
    let other =
        |row: &Row, _: NodeId| Row { previous: Epoch(0), base: state(2, 41), ..row.clone() };
    assert_eq!(done(restores, other).as_deref(), Some("conflict"), "from another state");
    let unchanged = |row: &Row, _: NodeId| Row { epoch: Epoch(3), revision: 10, ..row.clone() };
    assert_eq!(done(|_| moves(), unchanged), None);
}

#[test]
fn order_numbers_start_again_with_each_process_and_the_queue_knows_what_is_due() {
    let mut bench = Fixture::new();
    assert_eq!(bench.failover.order_queue.due(), None);
    bench.snapshot.master = Some(bench.one);
    let signed = || order(7, moves());
    let sent = bench.sent(100, |f, ctx, snapshot| f.on_order(ctx, snapshot, OP, signed()));
    let [(_, Message::Submit(submit))] = &sent[..] else { panic!() };
    assert_eq!(submit.seq, (1 << 32) + 1);
    assert_eq!(bench.failover.order_queue.due(), Some(at(8_100)), "the order was passed on");
    bench.snapshot.master = None;
    bench.act(150, |f, ctx, snapshot| f.on_order(ctx, snapshot, OpId(2), signed()));
    assert_eq!(bench.failover.order_queue.due(), Some(at(300)), "a master is looked for");
}
