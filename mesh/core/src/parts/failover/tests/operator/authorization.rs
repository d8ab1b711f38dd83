//! Which orders are accepted: those of authorized operators, and only before they expire.

use super::*;
use crate::base::id::Keypair;
use crate::service::order::samples::{order_of, ticket, ticket_until};
use crate::trust::judge::CLOCKS_APART_MAX;
use crate::trust::ticket::{Revocation, Revoked, Role};

const DAY: u64 = 86_400;

impl Fixture {
    fn revokes(&mut self, target: Revoked) {
        let mesh = self.test_board.me.belonging.mesh;
        let revocation = Revocation { mesh, target, at: 0 };
        let signed = Signed::seal(&revocation, &Keypair::from_seed(&[1; 32])).unwrap();
        assert!(self.test_board.members.revoke(target, signed));
    }

    /// The code with which this board, as master, answers an order. `not-found` means that the order was authorized.
    fn answer_as_master(&mut self, signed: SignedOrder) -> String {
        self.leads(60_000);
        let effects = self.act(100, |f, ctx, snapshot| f.on_order(ctx, snapshot, OP, signed));
        Self::reply_code(&effects).unwrap()
    }

    fn clock(&mut self, unix: u64) {
        self.test_board.time.read_clock(unix, at(0));
    }
}

fn stops(issued: u64) -> SignedOrder {
    order_of(&ticket(Role::Operator), issued, 7, Action::Stop(name()))
}

#[test]
fn an_order_of_a_revoked_operator_is_refused_everywhere() {
    let by_ticket = Revoked::Ticket(ticket(Role::Operator).id());
    let by_key = Revoked::Node(Keypair::from_seed(&[2; 32]).public());
    for target in [by_ticket, by_key] {
        let mut bench = Fixture::new();
        bench.learn_table(0, vec![row("kv", bench.me, Some(bench.one))]);
        let before = stops(BUILD_UNIX);
        assert_eq!(bench.submit_order(Action::Stop(name())), None, "it waits for a master");
        bench.revokes(target);
        assert_eq!(
            bench.submit_order(Action::Stop(name())).as_deref(),
            Some("refused"),
            "passed on"
        );
        assert_eq!(bench.answer_as_master(before), "refused", "as master");
        let (two, order) = (bench.two, order(8, Action::Checkpoint(name())));
        bench.snapshot = AuthoritySnapshot { master: Some(two), ..Default::default() };
        let pass = Pass { seq: 5, order, epoch: Epoch(3) };
        bench.failover.take_notices();
        bench.act(100, |f, ctx, snapshot| f.on_pass(ctx, snapshot, two, &pass));
        assert_eq!(bench.failover.take_notices(), [], "as the board that carries it out");
    }
}

#[test]
fn an_order_that_is_being_stored_when_its_operator_is_revoked_is_refused() {
    let mut bench = Fixture::new();
    bench.leads(60_000);
    bench.learn_table(0, vec![]);
    let signed = order(7, run_order(|_| ()));
    let hash = signed.hash();
    assert_eq!(bench.submit_order(run_order(|_| ())), None);
    bench.revokes(Revoked::Ticket(ticket(Role::Operator).id()));
    bench.test_board.specs.put(signed).unwrap();
    let effects = bench.act(110, |f, ctx, snapshot| f.on_spec_durable(ctx, snapshot, &hash));
    assert_eq!(Fixture::reply_code(&effects).as_deref(), Some("refused"));
    assert!(bench.change().is_none());
}

#[test]
fn a_service_of_a_revoked_operator_runs_on_until_another_one_runs_its_file() {
    let mut bench = Fixture::new();
    bench.leads(60_000);
    let old = bench.runs(false);
    let row = Row { spec: old, ..row("kv", bench.one, Some(bench.two)) };
    bench.learn_table(0, vec![row]);
    let again = |bench: &mut Fixture| {
        let ticket = ticket_until(Role::Operator, BUILD_UNIX + DAY);
        let signed = order_of(&ticket, BUILD_UNIX, 9, run_order(|_| ()));
        let hash = bench.test_board.specs.put(signed.clone()).unwrap();
        bench.act(100, |f, ctx, snapshot| f.on_order(ctx, snapshot, OP, signed));
        (bench.changed_row().unwrap().spec, hash)
    };
    assert_eq!(again(&mut bench).0, old, "the same file again changes nothing");
    bench.revokes(Revoked::Ticket(ticket(Role::Operator).id()));
    let (now, new) = again(&mut bench);
    assert_eq!(now, new);
}

#[test]
fn an_operator_gives_orders_until_its_ticket_expires() {
    let code_for = |expires, unix| {
        let mut bench = Fixture::new();
        bench.learn_table(0, vec![]);
        bench.clock(unix);
        let ticket = ticket_until(Role::Operator, expires);
        bench.answer_as_master(order_of(&ticket, unix, 7, Action::Stop(name())))
    };
    let end = BUILD_UNIX + DAY;
    assert_eq!(code_for(end, end - 1), "not-found");
    assert_eq!(code_for(end, end), "refused");
    assert_eq!(code_for(0, end + 1_000 * DAY), "not-found");
}

#[test]
fn the_clock_of_the_master_decides_whether_an_order_is_in_time() {
    let now = BUILD_UNIX + 1_000 * DAY;
    let code_for = |clock, issued| {
        let mut bench = Fixture::new();
        bench.learn_table(0, vec![]);
        bench.clock(clock);
        bench.answer_as_master(stops(issued))
    };
    assert_eq!(code_for(now, now), "not-found");
    assert_eq!(code_for(now, now - 60), "refused");
    assert_eq!(code_for(now, now + CLOCKS_APART_MAX), "not-found", "a wrong time zone");
    assert_eq!(code_for(now, now + CLOCKS_APART_MAX + 1), "refused");
    assert_eq!(code_for(7, now), "not-found", "the master has no clock");
}

#[test]
fn boards_that_do_not_decide_may_have_another_time() {
    let now = BUILD_UNIX + 1_000 * DAY;
    let mut bench = Fixture::new();
    let two = bench.two;
    bench.learn_table(0, vec![row("kv", bench.me, Some(bench.one))]);
    bench.snapshot.master = Some(two);
    let mut passes = |clock, number| {
        bench.clock(clock);
        let order = order_of(&ticket(Role::Operator), now, number, Action::Checkpoint(name()));
        let pass = Pass { seq: 5, order, epoch: Epoch(3) };
        bench.failover.take_notices();
        bench.act(100, |f, ctx, snapshot| f.on_pass(ctx, snapshot, two, &pass));
        bench.failover.take_notices().len()
    };
    assert_eq!(passes(now - 100 * DAY, 1), 1);
    assert_eq!(passes(now + CLOCKS_APART_MAX, 2), 1);
    assert_eq!(passes(now + CLOCKS_APART_MAX + 60, 3), 0, "anybody could repeat it for ever");
    let effects = bench.act(100, |f, ctx, snapshot| f.on_order(ctx, snapshot, OP, stops(now)));
    assert_eq!(Fixture::reply_code(&effects), None, "it goes to the master");
}
