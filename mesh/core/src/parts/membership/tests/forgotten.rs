//! Members that an operator has declared permanently gone, with `forget`, and departures in the journal.

use super::*;
use crate::base::id::Keypair;
use crate::interface::journal::{Durable, Record, scan, snapshot};
use crate::service::order::Action;
use crate::service::order::samples::{order, order_of, ticket};
use crate::trust::ticket::{Revoked, Role};

fn forget(node: NodeId, incarnation: Incarnation) -> Fact {
    Fact::Forgotten(Box::new(order(1, Action::Forget { node, incarnation })))
}

/// A board that has received, from its second peer, the order to forget its first peer.
fn after_the_order() -> (Fixture, NodeId, NodeId) {
    let mut bench = Fixture::new(3);
    let [one, two, _] = bench.peers[..] else { panic!() };
    bench.facts(2_000, two, forget(one, FIRST));
    assert!(bench.test_board.members.is_forgotten(&one));
    (bench, one, two)
}

/// Writes what the board wants to remember, compacts the journal, and reads it back.
fn write_journal(bench: &mut Fixture, durable: &mut Durable) {
    for notice in bench.membership.take_notices() {
        match notice {
            Notice::Remember(joined) => durable.apply(Record::Member(joined)),
            Notice::Forgotten(order) => durable.apply(Record::Forgotten(order)),
            _ => {}
        }
    }
    *durable = scan(&snapshot(durable).unwrap()).unwrap().durable;
}

/// The same board after a restart.
fn restart(mut bench: Fixture, durable: &mut Durable) -> Fixture {
    write_journal(&mut bench, durable);
    let mut restarted = Fixture::new(0);
    for joined in durable.members.values() {
        restarted.act(2_000, |m, ctx| m.reload(ctx, joined.clone()));
    }
    for order in durable.forgotten.values() {
        restarted.act(2_000, |m, ctx| m.reload_departure(ctx, order));
    }
    restarted
}

#[test]
fn a_forgotten_board_stays_forgotten_after_a_restart() {
    let (bench, one, _) = after_the_order();
    assert!(restart(bench, &mut Durable::default()).test_board.members.is_forgotten(&one));
}

#[test]
fn a_leave_survives_restarts_until_the_board_returns() {
    let (mut bench, mut durable) = (Fixture::new(2), Durable::default());
    let [one, two] = bench.peers[..] else { panic!() };
    let alive = |n| Fact::Alive(Box::new(with_incarnation(1, n).signed().clone()));
    let leave = Fact::Left(Box::new(with_incarnation(1, 2).leave()));
    bench.facts(2_000, two, alive(2));
    bench.facts(2_001, two, leave.clone());

    let mut bench = restart(bench, &mut durable);
    assert_eq!(bench.standing(one), Liveness::Left);
    let reported = bench.membership.facts_about(&bench.test_board.ctx(2_001), &one, true);
    assert_eq!(reported, [leave], "a member that missed the leave gets it");
    let as_order = bench.test_board.ctx(2_001).authorised(&durable.forgotten[&one]);
    assert!(as_order.is_err(), "an older release ignores the record");

    bench.facts(2_002, two, alive(3));
    assert_eq!(restart(bench, &mut durable).standing(one), Liveness::Up);
}

#[test]
fn only_an_operator_forgets_a_board_and_only_its_present_incarnation() {
    let mut bench = Fixture::new(3);
    let [one, two, _] = bench.peers[..] else { panic!() };
    let action = Action::Forget { node: one, incarnation: FIRST };
    let by_member = Fact::Forgotten(Box::new(order_of(&ticket(Role::Member), 0, 1, action)));
    for fact in [by_member, forget(one, Incarnation(2)), forget(bench.me, FIRST)] {
        bench.facts(2_000, two, fact);
        assert_eq!((bench.test_board.members.up().count(), bench.flush_outbox()), (4, vec![]));
    }
}

#[test]
fn a_forgotten_board_counts_as_left_and_old_gossip_does_not_bring_it_back() {
    let (mut bench, one, two) = after_the_order();
    assert!(bench.flush_outbox().contains(&(bench.peers[2], forget(one, FIRST))));
    bench.facts(2_001, two, forget(one, FIRST));
    bench.facts(2_002, two, Fact::Joined(Box::new(board(1, |_| ()).joined())));
    assert_eq!(bench.flush_outbox(), []);
    let members = &bench.test_board.members;
    assert!(members.has_left(&one) && members.listed().all(|(node, _)| *node != one));
    assert_eq!(members.below(u16::MAX).count(), 3, "no order waits for its update");
    let reported = bench.membership.facts_about(&bench.test_board.ctx(2_003), &one, true);
    assert_eq!(reported, [Fact::Down { subject: one, incarnation: FIRST }, forget(one, FIRST)]);
}

#[test]
fn the_journal_keeps_the_order_until_the_board_returns() {
    let (mut bench, one, two) = after_the_order();
    let mut durable = Durable::default();
    let mut is_kept = |bench: &mut Fixture| {
        write_journal(bench, &mut durable);
        durable.forgotten.contains_key(&one)
    };
    assert!(is_kept(&mut bench));
    bench.facts(2_001, two, Fact::Alive(Box::new(with_incarnation(1, 2).signed().clone())));
    bench.facts(2_002, two, forget(one, FIRST));
    assert_eq!(bench.standing(one), Liveness::Up);
    assert!(!bench.test_board.members.is_forgotten(&one) && !is_kept(&mut bench));
}

#[test]
fn the_order_ends_with_its_operator() {
    let (mut bench, one, two) = after_the_order();
    let target = Revoked::Node(Keypair::from_seed(&[2; 32]).public());
    let revocation = Revocation { mesh: bench.test_board.me.belonging.mesh, target, at: 0 };
    let signed = Signed::seal(&revocation, &Keypair::from_seed(&[1; 32])).unwrap();
    bench.facts(2_001, two, Fact::Revoked(Box::new(signed)));
    bench.facts(2_002, two, forget(one, FIRST));
    assert_eq!(bench.standing(one), Liveness::Down);
    assert!(!bench.test_board.members.is_forgotten(&one));
}
