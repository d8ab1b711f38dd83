//! The only vote of two boards moves.

use super::*;

/// The only voter, elected, whose partner has the table.
fn pair() -> Fixture {
    let mut test_board = TestBoard::new();
    let (me, one) = (test_board.add_self(), test_board.peer(1));
    let authority = Authority::new(Preset::LAN, VoterState::default(), None, at(0));
    let mut bench = Fixture { test_board, authority, me, one, two: one };
    bench.act(0, Authority::found);
    bench.beats(0, 500, &[one]);
    bench
}

#[test]
fn the_voter_hands_over_under_the_joint_table() {
    let mut bench = pair();
    let (me, one) = (bench.me, bench.one);
    bench.act(500, |a, ctx| assert!(a.give_vote_away(ctx)));
    bench.answered_by(510, &[one]);
    assert!(bench.authority.has_handed_over());
    assert_eq!(bench.authority.table.moving_vote(), Some([me, one]));
}

#[test]
fn the_vote_stays_while_the_partner_is_silent() {
    let mut bench = pair();
    bench.beats(750, 2_000, &[]);
    bench.act(2_000, |a, ctx| _ = a.give_vote_away(ctx));
    assert_eq!(bench.authority.table.incoming, None);
}

#[test]
fn the_partner_gets_a_table_when_it_is_durable() {
    let mut bench = pair();
    let has_table = |it: &Message| matches!(it, Message::App(app) if app.table.is_some());
    let sent = bench.sent(500, |a, ctx| a.propose(ctx, |_| ()));
    assert_eq!(sent.iter().map(has_table).collect::<Vec<_>>(), [false, true]);
}

#[test]
fn a_drained_board_gets_no_tables_or_orders() {
    let mut bench = pair();
    assert!(bench.authority.is_learner(&bench.one));
    bench.authority.table.drained = vec![bench.one];
    assert_eq!(bench.sent(750, Authority::handle_timeout), []);
    assert!(!bench.authority.is_learner(&bench.one));
}
