//! How a voter becomes master.

use super::*;

const NEXT: Term = Term(BEFORE.0 + 1);

#[test]
fn a_board_asks_then_gets_votes_then_is_master_with_one_other_vote() {
    let mut bench = Fixture::new();
    let (one, last) = (bench.one, bench.authority.durable);
    let pre_vote = Message::PreVote(PreVote { term: NEXT, last });
    assert_eq!(bench.sent(0, Authority::handle_timeout), [pre_vote.clone(), pre_vote]);
    assert_eq!(bench.authority.term, BEFORE, "the question changes nothing");
    let granted = PreVoteOk { term: NEXT, granted: true };
    let vote_request = Message::Vote(Vote { term: NEXT, last });
    let sent = bench.sent(1, |a, ctx| a.on_pre_vote_ok(ctx, one, granted));
    assert_eq!(sent, [vote_request.clone(), vote_request]);
    let granted = VoteOk { term: NEXT, granted: true };
    let sent = bench.sent(2, |a, ctx| a.on_vote_ok(ctx, one, granted));
    let table = bench.authority.table.clone();
    assert_eq!(
        (table.version.term, table.version.number),
        (NEXT, 8),
        "its own table is proposed again in the new term"
    );
    let has_table =
        |m: &Message| matches!(m, Message::App(app) if app.table == Some(Box::new(table.clone())));
    assert_eq!(sent.iter().filter(|message| has_table(message)).count(), 2);
    assert_eq!(bench.authority.master(), (Some(bench.me), NEXT));
    assert_eq!(bench.authority.leadership(at(2)), None, "nothing is chosen yet");
}

#[test]
fn refusals_and_answers_of_another_term_elect_nobody() {
    let mut bench = Fixture::new();
    let (one, two) = (bench.one, bench.two);
    bench.act(0, Authority::handle_timeout);
    for (term, granted) in [(NEXT, false), (Term(NEXT.0 + 1), true), (BEFORE, true)] {
        bench.act(1, |a, ctx| a.on_pre_vote_ok(ctx, one, PreVoteOk { term, granted }));
        assert!(
            matches!(bench.authority.role, Role::PreCandidate(_) | Role::Follower),
            "{term:?} {granted}"
        );
        bench.authority.role = Role::PreCandidate([bench.me].into());
        bench.authority.term = BEFORE;
    }
    bench.act(2, |a, ctx| a.on_pre_vote_ok(ctx, one, PreVoteOk { term: NEXT, granted: true }));
    for (term, granted) in [(NEXT, false), (BEFORE, true)] {
        bench.act(3, |a, ctx| a.on_vote_ok(ctx, two, VoteOk { term, granted }));
        assert!(matches!(bench.authority.role, Role::Candidate(_)));
    }
    let stranger = bench.test_board.peer(9);
    bench.act(4, |a, ctx| a.on_vote_ok(ctx, stranger, VoteOk { term: NEXT, granted: true }));
    assert!(matches!(bench.authority.role, Role::Candidate(_)), "a stranger has no vote");
    bench.act(5, |a, ctx| a.on_vote_ok(ctx, two, VoteOk { term: NEXT, granted: true }));
    assert!(bench.is_leader());
}

#[test]
fn a_board_that_hears_of_a_later_term_follows_in_it() {
    let mut bench = Fixture::new();
    let one = bench.one;
    bench.act(0, Authority::handle_timeout);
    let newer = PreVoteOk { term: Term(9), granted: false };
    bench.act(1, |a, ctx| a.on_pre_vote_ok(ctx, one, newer));
    assert_eq!(bench.authority.term, Term(9), "it must not ask for the same term for ever");
    assert!(matches!(bench.authority.role, Role::Follower));
    bench.act(1, |a, ctx| a.on_pre_vote_ok(ctx, one, PreVoteOk { term: Term(12), granted: false }));
    assert_eq!(bench.authority.term, Term(9), "it has asked nobody");
    let beyond = PreVoteOk { term: Term(10 + (1 << 32)), granted: false };
    assert!(misbehaved(&bench.act(2, |a, ctx| a.on_pre_vote_ok(ctx, one, beyond))));
}

#[test]
fn a_candidate_whose_promise_binds_is_not_elected() {
    let mut bench = Fixture::new();
    let (one, two) = (bench.one, bench.two);
    bench.act(0, Authority::handle_timeout);
    let granted = PreVoteOk { term: NEXT, granted: true };
    bench.authority.promise.hold_until(at(50));
    bench.act(10, |a, ctx| a.on_pre_vote_ok(ctx, one, granted));
    assert!(matches!(bench.authority.role, Role::PreCandidate(_)), "its promise binds");
    bench.act(50, |a, ctx| a.on_pre_vote_ok(ctx, one, granted));
    assert!(matches!(bench.authority.role, Role::Candidate(_)));
    bench.authority.promise.hold_until(at(100));
    bench.act(60, |a, ctx| a.on_vote_ok(ctx, two, VoteOk { term: NEXT, granted: true }));
    assert!(!bench.is_leader());
}

#[test]
fn a_board_without_a_durable_disk_asks_for_no_votes() {
    let requests_sent = |durable| {
        let mut test_board = TestBoard::of(|config| config.board.durable = durable);
        let (me, one) = (test_board.add_self(), test_board.peer(1));
        let table = Table { voters: List::capped([me, one]), ..Table::default() };
        let mut authority = Authority::new(Preset::LAN, VoterState::default(), Some(table), at(0));
        authority.handle_timeout(&mut test_board.ctx(START));
        test_board.sent().len()
    };
    assert_eq!((requests_sent(true), requests_sent(false)), (1, 0));
}

#[test]
fn voters_stay_linked() {
    let mut bench = Fixture::new();
    bench.authority.keep_links(&mut bench.test_board.ctx(START + 1_000));
    let wanted = |bench: &Fixture| {
        [bench.one, bench.two].map(|node| bench.test_board.links.requested_until(&node))
    };
    assert_eq!(wanted(&bench), [at(31_000); 2]);
    bench.authority.table.voters = List::capped([bench.one, bench.two]);
    bench.authority.keep_links(&mut bench.test_board.ctx(START + 2_000));
    assert_eq!(wanted(&bench), [at(31_000); 2], "it is no longer a voter");
    assert_eq!(bench.test_board.links.requested_until(&bench.me), Time::default());
}

#[test]
fn a_drained_board_lets_the_others_try_first() {
    let mut bench = Fixture::new();
    bench.authority.table.drained = vec![bench.me];
    bench.authority.schedule(&mut bench.test_board.ctx(START), at(0));
    // The board is the last of three, and also waits for one retry of the other boards.
    let next_attempt = bench.authority.next_attempt;
    assert!(next_attempt >= at(2_000) && next_attempt < at(2_100), "{next_attempt:?}");
}

#[test]
fn a_single_voter_elects_itself() {
    let mut bench = Fixture::new();
    bench.authority.table.voters = List::capped([bench.me]);
    let effects = bench.act(0, Authority::handle_timeout);
    assert!(bench.is_leader());
    let chosen = |e: &Effect| {
        matches!(e, Effect::Event(Event::TableChosen { term: 5, number: 8, voters: 1 }))
    };
    assert!(effects.iter().any(chosen));
    assert_eq!(bench.authority.leadership(at(0)), Some((NEXT, at(1_500))));
}
