//! Tests of operators' orders and of the answers.

mod authorization;
mod capacity;
mod executed;
mod forget;

use super::*;
use crate::base::id::OpId;
use crate::interface::io::Reply;
use crate::service::order::{Serving, SignedOrder};
use crate::state::change::{Change, ChangeOf, Verdict};
use crate::state::specs::ORDERS_OPEN_MAX;
use crate::state::table::DRAINED_MAX;
use crate::trust::effective_time::BUILD_UNIX;
use crate::wire::failover::{Pass, Submit, Submitted};
use crate::wire::gossip::Liveness;

const OP: OpId = OpId(1);

impl Fixture {
    /// The code of the answer: "" for success, none while the order waits.
    fn reply_code(effects: &[Effect]) -> Option<String> {
        effects.iter().find_map(|effect| match effect {
            Effect::Reply { op: OP, reply: Reply::Done } => Some(String::new()),
            Effect::Reply { op: OP, reply: Reply::Error(error) } => {
                assert!(
                    error.message.to_string().len() > 20,
                    "the message says what to do: {error:?}"
                );
                Some(error.code.clone())
            }
            _ => None,
        })
    }

    fn orders(&mut self, ms: u64, action: Action) -> Vec<Effect> {
        let signed = order(7, action);
        self.act(ms, |f, ctx, snapshot| f.on_order(ctx, snapshot, OP, signed))
    }

    /// An operator gives this order to this board, which is master. Returns the code of the answer.
    fn submit_order(&mut self, action: Action) -> Option<String> {
        let effects = self.orders(100, action);
        Self::reply_code(&effects)
    }

    fn change(&mut self) -> Option<Change> {
        let notices = self.failover.take_notices().into_iter();
        let mut changes = notices.filter_map(|notice| match notice {
            Notice::Change(change) => Some(*change),
            _ => None,
        });
        changes.next()
    }

    fn changed_row(&mut self) -> Option<Row> {
        match self.change()?.what {
            ChangeOf::Row { row, .. } => row,
            _ => None,
        }
    }

    fn serves(&mut self, row: &Row) {
        self.report_serving(row, true);
    }

    fn report_serving(&mut self, row: &Row, runs: bool) {
        let serving = Serving {
            instance: row.instance(),
            epoch: row.epoch,
            life: crate::base::id::Incarnation(1),
            stamp: 1,
            node: row.active,
            runs,
            spec: row.spec,
            why: Text::default(),
            endpoints: Default::default(),
            later: Default::default(),
        };
        let key = crate::base::id::Keypair::from_seed(&[9; 32]);
        let signed = Signed::seal(&serving, &key).unwrap();
        assert!(self.test_board.directory.put_serving(serving, signed));
    }
}

fn name() -> Text<63> {
    Text::capped("kv")
}

fn moves() -> Action {
    Action::Move(name())
}

fn run_order(change: impl FnOnce(&mut ServiceSpec)) -> Action {
    let mut spec = spec();
    change(&mut spec);
    Action::Run(Box::new(spec))
}

#[test]
fn orders_about_an_unknown_or_stopped_service_are_refused() {
    let mut bench = Fixture::new();
    let (one, two) = (bench.one, bench.two);
    bench.leads(60_000);
    let actions = || {
        let at = state(2, 40);
        let (service, from) = (name(), two);
        [
            moves(),
            Action::Checkpoint(name()),
            Action::Restore { service: service.clone(), at },
            Action::Recover { service, from },
        ]
    };
    bench.learn_table(0, vec![]);
    for action in actions()
        .into_iter()
        .chain([Action::Stop(name()), Action::Remove { service: name(), force: false }])
    {
        assert_eq!(bench.submit_order(action).as_deref(), Some("not-found"));
    }
    bench.learn_table(0, vec![Row { retiring: true, ..row("kv", one, Some(two)) }]);
    for action in actions() {
        assert_eq!(bench.submit_order(action).as_deref(), Some("stopped"));
    }
}

#[test]
fn a_service_moves_only_to_a_standby_that_is_ready_and_able() {
    let code_for = |change: fn(&mut Row)| {
        let mut bench = Fixture::new();
        bench.leads(60_000);
        let mut row = row("kv", bench.one, Some(bench.two));
        change(&mut row);
        bench.learn_table(0, vec![row]);
        bench.submit_order(moves())
    };
    assert_eq!(code_for(|row| row.standby = None).as_deref(), Some("not-ready"));
    assert_eq!(code_for(|row| row.ready = false).as_deref(), Some("not-ready"));
    assert_eq!(code_for(|row| row.fill = Some(row.active)).as_deref(), Some("not-ready"));
    assert_eq!(code_for(|row| row.able = Some(false)).as_deref(), Some("standby-unable"));
    assert_eq!(code_for(|row| row.able = Some(true)), None, "the move has begun");
    assert_eq!(code_for(|_| ()), None);
}

#[test]
fn a_running_service_is_not_recovered_and_a_stopped_one_has_no_checkpoint() {
    let code_for = |serves: bool, up: bool, action: fn(NodeId) -> Action| {
        let mut bench = Fixture::new();
        bench.leads(60_000);
        let row = row("kv", bench.one, Some(bench.two));
        bench.learn_table(0, vec![row.clone()]);
        if serves {
            bench.serves(&row);
        }
        if !up {
            bench.test_board.members.set_standing(&bench.one, Liveness::Down, at(1));
        }
        let two = bench.two;
        bench.submit_order(action(two))
    };
    let recovers = |from| Action::Recover { service: name(), from };
    assert_eq!(code_for(true, true, recovers).as_deref(), Some("not-needed"));
    assert_eq!(code_for(true, false, recovers), None, "the board of the service is down");
    assert_eq!(code_for(false, true, recovers), None);
    let captures = |_| Action::Checkpoint(name());
    assert_eq!(code_for(true, true, captures).as_deref(), Some(""));
    assert_eq!(code_for(false, true, captures).as_deref(), Some("not-serving"));
    assert_eq!(code_for(true, false, captures).as_deref(), Some("not-serving"));
}

#[test]
fn a_report_about_an_older_epoch_does_not_count_as_running() {
    let captures = |epoch, runs| {
        let mut bench = Fixture::new();
        bench.leads(60_000);
        let row = row("kv", bench.one, Some(bench.two));
        bench.learn_table(0, vec![row.clone()]);
        bench.report_serving(&Row { epoch: Epoch(epoch), ..row }, runs);
        bench.submit_order(Action::Checkpoint(name()))
    };
    assert_eq!(captures(3, true).as_deref(), Some(""));
    assert_eq!(captures(2, true).as_deref(), Some("not-serving"));
    assert_eq!(captures(3, false).as_deref(), Some("not-serving"));
}

#[test]
fn the_master_passes_an_order_on_to_the_board_that_can_carry_it_out() {
    let passed = |action: fn(NodeId) -> Action| {
        let mut bench = Fixture::new();
        bench.leads(60_000);
        let (one, two) = (bench.one, bench.two);
        bench.learn_table(0, vec![row("kv", one, Some(two))]);
        let signed = order(7, action(two));
        let sent =
            bench.sent(100, |f, ctx, snapshot| f.on_order(ctx, snapshot, OP, signed.clone()));
        let [(to, Message::Pass(Pass { order, epoch, .. }))] = &sent[..] else {
            panic!("{sent:?}")
        };
        assert_eq!((order, *epoch), (&signed, Epoch(3)));
        assert_eq!(bench.test_board.links.requested_until(to), at(8_100));
        if *to == one { "active" } else { "standby" }
    };
    assert_eq!(passed(|_| moves()), "active");
    assert_eq!(passed(|_| Action::Restore { service: name(), at: state(2, 40) }), "active");
    assert_eq!(passed(|from| Action::Recover { service: name(), from }), "standby");
}

#[test]
fn an_order_that_was_passed_on_is_repeated_until_it_times_out() {
    let mut bench = Fixture::new();
    bench.leads(60_000);
    let row = row("kv", bench.one, Some(bench.two));
    bench.learn_table(0, vec![row]);
    bench.orders(100, moves());
    let passes = |bench: &mut Fixture, ms| {
        let sent = bench.sent(ms, |f, ctx, snapshot| f.send_to_master(ctx, snapshot));
        sent.iter().filter(|(_, m)| matches!(m, Message::Pass(_))).count()
    };
    assert_eq!(
        [passes(&mut bench, 200), passes(&mut bench, 399), passes(&mut bench, 400)],
        [1, 0, 1]
    );
    let mut expires =
        |ms| Fixture::reply_code(&bench.act(ms, |f, ctx, _| f.order_queue.expire(ctx)));
    assert_eq!([expires(6_099), expires(6_100)], [None, Some("not-carried-out".to_owned())]);
}

#[test]
fn a_new_service_starts_on_a_board_with_capacity_and_gets_a_standby() {
    let mut bench = Fixture::new();
    bench.leads(60_000);
    bench.learn_table(0, vec![]);
    let signed = order(7, run_order(|_| ()));
    let hash = signed.hash();
    let effects = bench.act(100, |f, ctx, snapshot| f.on_order(ctx, snapshot, OP, signed.clone()));
    let keeps = |e: &Effect| matches!(e, Effect::Persist { record: Record::Spec(_), .. });
    assert!(effects.iter().any(keeps) && bench.change().is_none(), "the order is stored first");
    bench.test_board.specs.put(signed).unwrap();
    bench.act(110, |f, ctx, snapshot| f.on_spec_durable(ctx, snapshot, &hash));
    let change = bench.change().expect("a change");
    assert_eq!(change.order, Some((7, BUILD_UNIX + 60)));
    let ChangeOf::Row { made_for: None, row: Some(row), .. } = change.what else { panic!() };
    let others = [bench.one, bench.two];
    assert!(others.contains(&row.active) && row.standby.is_some_and(|s| s != row.active));
    assert!(row.ready, "a standby is ready at once if there is no state");
    assert_eq!((row.epoch, row.spec), (Epoch(bench.version + 1), hash));
    let id = change.id;
    let effects = bench.act(120, |f, ctx, _| f.on_verdict(ctx, id, Verdict::Chosen));
    assert_eq!(Fixture::reply_code(&effects).as_deref(), Some(""));
    assert_eq!(bench.act(121, |f, ctx, _| f.on_verdict(ctx, id, Verdict::Chosen)), [], "once");
}

#[test]
fn a_service_that_no_board_has_capacity_for_is_refused() {
    let mut bench = Fixture::new();
    bench.leads(60_000);
    bench.learn_table(0, vec![]);
    let nowhere = |spec: &mut ServiceSpec| {
        spec.labels =
            crate::base::bounded::List::capped([(Text::capped("gpu"), Text::capped("yes"))]);
    };
    let signed = order(7, run_order(nowhere));
    let hash = bench.test_board.specs.put(signed).unwrap();
    assert_eq!(bench.submit_order(run_order(nowhere)).as_deref(), Some("no-room"));
    assert!(bench.test_board.specs.get(&hash).is_some());
}

#[test]
fn an_order_that_an_older_board_cannot_read_is_refused_until_that_board_is_updated_or_revoked() {
    let about = || run_order(|spec| spec.later.about = Text::capped("the till"));
    let mut bench = Fixture::new();
    bench.leads(60_000);
    bench.learn_table(0, vec![]);
    bench.test_board.specs.put(order(7, about())).unwrap();
    let old = bench.test_board.member(9, |config| config.board.wire = (1, 1));
    assert_eq!(bench.submit_order(about()).as_deref(), Some("update-first"));
    bench.test_board.members.set_standing(&old, Liveness::Down, at(1));
    assert_eq!(
        bench.submit_order(about()).as_deref(),
        Some("update-first"),
        "the board comes back with its old version"
    );
    bench.test_board.members.set_standing(&old, Liveness::Left, at(2));
    assert_eq!(bench.submit_order(about()), None, "the master decides");
}

#[test]
fn an_existing_service_can_change_but_not_gain_or_lose_its_state() {
    let changed = |change: fn(&mut ServiceSpec), of: fn(&mut Row)| {
        let mut bench = Fixture::new();
        bench.leads(60_000);
        let spec = bench.runs(false);
        let mut row = Row { spec, able: Some(true), ..row("kv", bench.one, Some(bench.two)) };
        of(&mut row);
        bench.learn_table(0, vec![row]);
        bench.test_board.specs.put(order(7, run_order(change))).unwrap();
        let code = bench.submit_order(run_order(change));
        (code, bench.changed_row().map(|row| (row.spec == spec, row.able, row.retiring)))
    };
    let stateful = |spec: &mut ServiceSpec| spec.state = Some(Text::capped("data"));
    assert_eq!(changed(stateful, |_| ()), (Some("state-changed".to_owned()), None));
    let removing = |row: &mut Row| (row.retiring, row.removing) = (true, true);
    assert_eq!(changed(|_| (), removing), (Some("being-removed".to_owned()), None));
    let again = |row: &mut Row| row.retiring = true;
    assert_eq!(
        changed(|_| (), again),
        (None, Some((true, Some(true), false))),
        "the service runs again"
    );
    let other = |spec: &mut ServiceSpec| {
        spec.command = crate::base::bounded::List::capped([Text::capped("./b")])
    };
    assert_eq!(changed(other, again), (None, Some((false, None, false))));
    assert_eq!(changed(other, |_| ()), (None, None), "its board gets ready first");
}

#[test]
fn a_service_is_stopped_or_removed_as_ordered() {
    let changed = |action| {
        let mut bench = Fixture::new();
        bench.leads(60_000);
        let row = row("kv", bench.one, Some(bench.two));
        bench.learn_table(0, vec![row]);
        assert_eq!(bench.submit_order(action), None, "the authority decides first");
        let ChangeOf::Row { made_for: Some(9), row, .. } = bench.change().unwrap().what else {
            panic!()
        };
        row.map(|row| (row.retiring, row.removing))
    };
    assert_eq!(changed(Action::Stop(name())), Some((true, false)));
    assert_eq!(changed(Action::Remove { service: name(), force: false }), Some((true, true)));
    assert_eq!(changed(Action::Remove { service: name(), force: true }), None);
}

#[test]
fn only_known_boards_are_drained_and_only_up_to_a_limit() {
    let mut bench = Fixture::new();
    bench.leads(60_000);
    let (one, stranger) = (bench.one, PublicKey([99; 32]));
    let drain = |node, drained| Action::Drain { node, drained };
    bench.learn_table(0, vec![]);
    assert_eq!(bench.submit_order(drain(stranger, true)).as_deref(), Some("not-found"));
    for drained in [true, false] {
        assert_eq!(bench.submit_order(drain(one, drained)), None);
        assert_eq!(bench.change().unwrap().what, ChangeOf::Drain { node: one, drained });
    }
    let mut announced = bench.test_board.directory.newest().unwrap().clone();
    announced.table.version.number += 1;
    announced.table.leaving = vec![one];
    announced.table.drained = (1..=DRAINED_MAX as u8).map(|n| PublicKey([n; 32])).collect();
    assert!(bench.test_board.directory.put(announced));
    assert_eq!(bench.submit_order(drain(one, false)).as_deref(), Some("leaving"));
    assert_eq!(bench.submit_order(drain(one, true)).as_deref(), Some("too-many"));
    let two = bench.two;
    assert_eq!(bench.submit_order(drain(two, false)), None);
}

#[test]
fn the_verdict_is_the_answer_and_a_conflict_is_tried_again_for_a_while() {
    let reply_code = |verdict| {
        let mut bench = Fixture::new();
        bench.leads(60_000);
        let row = row("kv", bench.one, Some(bench.two));
        bench.learn_table(0, vec![row]);
        bench.submit_order(Action::Stop(name()));
        let id = bench.change().unwrap().id;
        let reply_code =
            Fixture::reply_code(&bench.act(200, |f, ctx, _| f.on_verdict(ctx, id, verdict)));
        (bench, reply_code)
    };
    for (verdict, code) in [
        (Verdict::Chosen, ""),
        (Verdict::Repeated, ""),
        (Verdict::Full, "full"),
        (Verdict::Unknown, "unknown"),
    ] {
        assert_eq!(reply_code(verdict).1.as_deref(), Some(code));
    }
    let (mut bench, code) = reply_code(Verdict::Conflict);
    assert_eq!(code, None);
    bench.act(400, |f, ctx, snapshot| f.send_to_master(ctx, snapshot));
    let again = bench.change().expect("the order is decided again");
    bench.act(410, |f, ctx, _| f.on_verdict(ctx, again.id, Verdict::Conflict));
    let mut expires =
        |ms| Fixture::reply_code(&bench.act(ms, |f, ctx, _| f.order_queue.expire(ctx)));
    assert_eq!([expires(6_199), expires(6_200)], [None, Some("conflict".to_owned())]);
    let (mut bench, _) = reply_code(Verdict::Conflict);
    bench.act(400, |f, ctx, snapshot| f.send_to_master(ctx, snapshot));
    let expires = Fixture::reply_code(&bench.act(6_200, |f, ctx, _| f.order_queue.expire(ctx)));
    assert_eq!(expires.as_deref(), Some("unknown"), "the authority is still deciding");
}

#[test]
fn a_forged_order_is_refused_and_so_is_one_too_many() {
    let mut bench = Fixture::new();
    bench.leads(60_000);
    let mut forged: SignedOrder = order(1, moves());
    let another = crate::base::id::Keypair::from_seed(&[9; 32]);
    forged.order = Signed::seal(&forged.order.peek().unwrap(), &another).unwrap();
    let effects = bench.act(0, |f, ctx, snapshot| f.on_order(ctx, snapshot, OP, forged));
    assert_eq!(Fixture::reply_code(&effects).as_deref(), Some("refused"));
    bench.snapshot = AuthoritySnapshot::default();
    for number in 0..ORDERS_OPEN_MAX as u64 {
        let signed = order(number, moves());
        let op = OpId(100 + number);
        assert_eq!(bench.act(0, |f, ctx, snapshot| f.on_order(ctx, snapshot, op, signed)), []);
    }
    assert_eq!(bench.submit_order(moves()).as_deref(), Some("busy"));
    bench.leads(60_000);
    let mesh = Action::RecoverMesh { dead: Default::default(), begins: 0, alone: None };
    bench.failover.order_queue = Default::default();
    assert_eq!(
        bench.submit_order(mesh).as_deref(),
        Some("refused"),
        "only the board that gets this order carries it out"
    );
}

#[test]
fn the_answer_to_another_board_has_its_number() {
    let mut bench = Fixture::new();
    let one = bench.one;
    let submit = || Submit { seq: 33, order: order(7, moves()) };
    let answer = |bench: &mut Fixture| {
        let sent = bench.sent(100, |f, ctx, snapshot| f.on_submit(ctx, snapshot, one, submit()));
        let [(to, Message::Submitted(Submitted { seq: 33, done, code, .. }))] = &sent[..] else {
            panic!("{sent:?}")
        };
        assert_eq!(*to, one);
        (*done, code.to_string())
    };
    assert_eq!(answer(&mut bench), (false, "not-master".to_owned()));
    bench.leads(60_000);
    bench.learn_table(0, vec![]);
    assert_eq!(answer(&mut bench), (false, "not-found".to_owned()));
}

#[test]
fn an_order_waits_for_a_master_or_is_decided_here_if_this_board_becomes_master() {
    let mut bench = Fixture::new();
    let one = bench.one;
    assert_eq!(bench.orders(0, moves()), []);
    bench.snapshot.master = Some(one);
    let sent = bench.sent(100, |f, ctx, snapshot| f.send_to_master(ctx, snapshot));
    assert!(matches!(&sent[..], [(to, Message::Submit(_))] if *to == one));
    assert_eq!(bench.test_board.links.requested_until(&one), at(8_000));
    assert_eq!(bench.sent(300, |f, ctx, snapshot| f.send_to_master(ctx, snapshot)), [], "once");
    let expires = Fixture::reply_code(&bench.act(8_000, |f, ctx, _| f.order_queue.expire(ctx)));
    assert_eq!(expires.as_deref(), Some("unknown"), "the other master decides");
    let mut bench = Fixture::new();
    bench.orders(0, moves());
    bench.learn_table(0, vec![]);
    bench.leads(60_000);
    let effects = bench.act(100, |f, ctx, snapshot| f.send_to_master(ctx, snapshot));
    assert_eq!(Fixture::reply_code(&effects).as_deref(), Some("not-found"));
}

#[test]
fn the_masters_answer_is_passed_on_and_an_unknown_code_becomes_a_refusal() {
    let reply_code = |from_other: bool, done, code: &str| {
        let mut bench = Fixture::new();
        let (one, two) = (bench.one, bench.two);
        bench.snapshot.master = Some(one);
        let signed = order(7, moves());
        let sent = bench.sent(0, |f, ctx, snapshot| f.on_order(ctx, snapshot, OP, signed));
        let [(_, Message::Submit(submit))] = &sent[..] else { panic!() };
        let (code, text) = (Text::capped(code), Text::capped("try another day\u{7}, please"));
        let answer = Submitted { seq: submit.seq, done, code, text };
        let from = if from_other { two } else { one };
        let effects = bench.act(10, |f, ctx, _| f.on_submitted(ctx, from, &answer));
        let clean = |e: &Effect| !matches!(e, Effect::Reply { reply: Reply::Error(e), .. } if e.message.to_string().contains('\u{7}'));
        assert!(effects.iter().all(clean));
        Fixture::reply_code(&effects)
    };
    assert_eq!(reply_code(false, true, "").as_deref(), Some(""));
    assert_eq!(reply_code(false, false, "not-ready").as_deref(), Some("not-ready"));
    assert_eq!(reply_code(false, false, "of-the-future").as_deref(), Some("refused"));
    assert_eq!(reply_code(true, true, ""), None, "that board was not asked");
}

#[test]
fn an_order_that_was_carried_out_is_stored_in_the_table_and_not_repeated() {
    let mut bench = Fixture::new();
    bench.leads(60_000);
    let (one, two) = (bench.one, bench.two);
    let row = Row { ready: true, able: Some(true), ..row("kv", one, Some(two)) };
    bench.learn_table(0, vec![row.clone()]);
    bench.orders(100, moves());
    let claim = |claim| Claim { instance: kv(), epoch: row.epoch, revision: row.revision, claim };
    let mut recorded = |from, claimed| {
        bench.failover.take_notices();
        bench.act(200, |f, ctx, snapshot| f.on_claim(ctx, snapshot, from, claim(claimed)));
        bench.change().map(|change| change.order)
    };
    assert_eq!(
        recorded(two, Claimed::Able(false)),
        Some(None),
        "this claim is not the ordered move"
    );
    let recorded = recorded(one, Claimed::Release { to: two, last: state(3, 4) });
    let Some(Some(recorded)) = recorded else { panic!("{recorded:?}") };
    let passes = |bench: &mut Fixture, ms| {
        let sent =
            bench.sent(ms, |f, ctx, snapshot| f.on_order(ctx, snapshot, OP, order(7, moves())));
        sent.len()
    };
    bench.learn_table(
        300,
        vec![Row { epoch: Epoch(4), released: true, active: two, ..row.clone() }],
    );
    assert_eq!(passes(&mut bench, 300), 1, "the table does not have the order yet");
    let mut announced = bench.test_board.directory.newest().unwrap().clone();
    announced.table.version.number += 1;
    announced.table.orders = vec![recorded];
    assert!(bench.test_board.directory.put(announced));
    assert_eq!(bench.submit_order(moves()).as_deref(), Some(""), "the table has the order");
    assert_eq!(passes(&mut bench, 400), 0);
}

/// Each open order is passed on repeatedly, so a repeated order must not open another one.
#[test]
fn an_order_that_a_board_repeats_is_open_once() {
    let mut bench = Fixture::new();
    bench.leads(60_000);
    let (one, two) = (bench.one, bench.two);
    bench.learn_table(0, vec![row("kv", one, Some(two))]);
    let mut asks = |ms, from, seq| {
        let submit = Submit { seq, order: order(7, moves()) };
        bench.act(ms, |f, ctx, snapshot| f.on_submit(ctx, snapshot, from, submit));
        // Every open order is passed on once more.
        bench.sent(ms + 500, |f, ctx, snapshot| f.send_to_master(ctx, snapshot)).len()
    };
    assert_eq!([asks(100, two, 9), asks(1_000, two, 9)], [1, 1]);
    assert_eq!(
        [asks(2_000, two, 10), asks(3_000, one, 9)],
        [2, 3],
        "another number or another board makes it another order"
    );
}
