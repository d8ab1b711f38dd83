//! How a voter answers candidates and masters.

use super::*;
use crate::base::promises::LEASE_MAX;
use crate::service::order::samples::run;
use crate::state::directory::Announcement;
use crate::state::table::samples::row;

const NEXT: u64 = BEFORE.0 + 1;

fn asked(bench: &mut Fixture, ms: u64, term: u64, last: Version) -> PreVoteOk {
    let one = bench.one;
    let sent = bench.sent(ms, |a, ctx| a.on_pre_vote(ctx, one, PreVote { term: Term(term), last }));
    let [Message::PreVoteOk(ok)] = sent[..] else { panic!("{sent:?}") };
    ok
}

#[test]
fn a_voter_says_whether_it_would_vote() {
    let mut bench = Fixture::new();
    let last = bench.authority.table.version;
    let older = Version { number: 6, ..last };
    let (yes, no) = (
        |term| PreVoteOk { term: Term(term), granted: true },
        PreVoteOk { term: BEFORE, granted: false },
    );
    assert_eq!(asked(&mut bench, 0, NEXT, last), yes(NEXT));
    assert_eq!(asked(&mut bench, 0, NEXT + 3, last), yes(NEXT + 3));
    assert_eq!(asked(&mut bench, 0, BEFORE.0, last), no, "the term is over");
    assert_eq!(asked(&mut bench, 0, NEXT, older), no, "the candidate's table is older");
    bench.authority.promise.hold_until(at(100));
    assert_eq!(asked(&mut bench, 99, NEXT, last), no, "there may be a master");
    assert_eq!(asked(&mut bench, 100, NEXT, last), yes(NEXT));
}

#[test]
fn a_voter_with_a_newer_table_than_the_candidate_soon_asks_for_votes_itself() {
    let mut bench = Fixture::new();
    let last = bench.authority.table.version;
    bench.authority.next_attempt = at(9_000);
    asked(&mut bench, 100, NEXT, last);
    assert_eq!(bench.authority.next_attempt, at(9_000), "the candidate can win");
    bench.authority.promise.hold_until(at(200));
    asked(&mut bench, 150, NEXT, Version::default());
    assert_eq!(bench.authority.next_attempt, at(9_000), "there is a master");
    asked(&mut bench, 200, NEXT, Version::default());
    assert!(bench.authority.next_attempt < at(1_100), "{:?}", bench.authority.next_attempt);
    bench.authority.next_attempt = at(200);
    asked(&mut bench, 200, NEXT, Version::default());
    assert_eq!(bench.authority.next_attempt, at(200), "an earlier time stays");
}

fn voted(bench: &mut Fixture, from: NodeId, term: u64, last: Version) -> Vec<Message> {
    bench.sent(10, |a, ctx| a.on_vote(ctx, from, Vote { term: Term(term), last }))
}

#[test]
fn a_voter_votes_once_in_a_term_for_a_candidate_with_as_new_a_table() {
    let mut bench = Fixture::new();
    let (one, two, last) = (bench.one, bench.two, bench.authority.table.version);
    let answer = |term, granted| [Message::VoteOk(VoteOk { term: Term(term), granted })];
    assert_eq!(
        voted(&mut bench, one, BEFORE.0 - 1, last),
        answer(BEFORE.0, false),
        "the term is over"
    );
    assert_eq!(
        voted(&mut bench, one, NEXT, Version::default()),
        answer(NEXT, false),
        "the candidate's table is older"
    );
    assert_eq!(voted(&mut bench, one, NEXT, last), answer(NEXT, true));
    assert!(bench.authority.next_attempt >= at(1_510), "it lets the candidate try");
    assert_eq!(voted(&mut bench, two, NEXT, last), answer(NEXT, false));
    assert_eq!(
        voted(&mut bench, one, NEXT, last),
        answer(NEXT, true),
        "the answer may have been lost"
    );
    assert_eq!(voted(&mut bench, two, NEXT + 1, last), answer(NEXT + 1, true));
    bench.authority.promise.hold_until(at(11));
    assert_eq!(
        voted(&mut bench, one, NEXT + 2, last),
        answer(NEXT + 1, false),
        "there is a master"
    );
    assert_eq!(bench.authority.term, Term(NEXT + 1));
    let beyond = Vote { term: Term(NEXT + 2 + (1 << 32)), last };
    assert!(misbehaved(&bench.act(20, |a, ctx| a.on_vote(ctx, one, beyond))));
}

#[test]
fn a_term_that_is_too_far_ahead_is_reported() {
    let mut bench = Fixture::new();
    let (one, last) = (bench.one, bench.authority.table.version);
    for (ahead, plausible) in [(1_u64 << 32, true), ((1 << 32) + 1, false)] {
        let question = PreVote { term: Term(BEFORE.0 + ahead), last };
        let effects = bench.act(0, |a, ctx| a.on_pre_vote(ctx, one, question));
        assert_eq!(!misbehaved(&effects), plausible);
    }
}

#[test]
fn a_vote_that_is_durable_too_late_is_not_sent() {
    let mut bench = Fixture::new();
    let (one, last) = (bench.one, bench.authority.table.version);
    bench.authority.on_vote(&mut bench.test_board.ctx(START), one, Vote { term: Term(NEXT), last });
    let record = bench.test_board.effects();
    assert_eq!(record.len(), 1, "no vote leaves before it is durable: {record:?}");
    let stored = DurableVote::Term(VoterState { term: Term(NEXT), vote: Some(one), lease_ms: 0 });
    bench.authority.promise.hold_until(at(50));
    assert_eq!(bench.act(49, |a, ctx| a.on_stored(ctx, stored.clone())), []);
    assert_eq!(bench.act(50, |a, ctx| a.on_stored(ctx, stored.clone())).len(), 1);
    bench.authority.term = Term(NEXT + 1);
    assert_eq!(bench.act(50, |a, ctx| a.on_stored(ctx, stored)), [], "the term is over");
}

#[test]
fn a_heartbeat_is_answered_when_its_term_is_durable_and_binds_for_the_lease() {
    let mut bench = Fixture::new();
    let (one, durable) = (bench.one, bench.authority.durable);
    bench.authority.on_app(&mut bench.test_board.ctx(START + 100), one, heartbeat(NEXT, 90));
    let written = bench.test_board.effects();
    let keeps = |e: &Effect| {
        matches!(
            e,
            Effect::Persist { record: Record::Term { term: Term(NEXT), lease_ms: 1500, .. }, .. }
        )
    };
    assert!(matches!(&written[..], [one] if keeps(one)), "{written:?}");
    assert_eq!(bench.authority.master(), (Some(one), Term(NEXT)));
    let until = at(100) + promised(Duration::from_millis(1_500));
    assert_eq!(bench.authority.promise.until(), until);
    assert!(bench.authority.next_attempt >= until);
    let stored = DurableVote::Term(VoterState { term: Term(NEXT), vote: None, lease_ms: 1_500 });
    let answer =
        |sent_ms| [Message::AppOk(AppOk { term: Term(NEXT), sent: at(sent_ms).0, durable })];
    assert_eq!(bench.sent(110, |a, ctx| a.on_stored(ctx, stored)), answer(90));
    assert_eq!(bench.sent(350, |a, ctx| a.on_app(ctx, one, heartbeat(NEXT, 340))), answer(340));
    assert_eq!(bench.test_board.links.requested_until(&bench.two), at(30_350));
}

#[test]
fn a_longer_lease_than_any_before_is_durable_before_it_is_promised() {
    let mut bench = Fixture::remembering(1_500, Vec::new());
    let one = bench.one;
    let mut app = heartbeat(BEFORE.0, 90);
    app.lease_ms = 1_501;
    bench.authority.on_app(&mut bench.test_board.ctx(START + 100), one, app.clone());
    assert_eq!(bench.test_board.sent(), [], "the answer waits for the disk");
    app.lease_ms = 3_000;
    bench.authority.on_app(&mut bench.test_board.ctx(START + 101), one, app);
    assert_eq!(bench.test_board.effects(), [], "one write at a time");
    let stored = |lease_ms| DurableVote::Term(VoterState { term: BEFORE, vote: None, lease_ms });
    bench.authority.on_stored(&mut bench.test_board.ctx(START + 102), stored(1_501));
    let again = bench.test_board.effects();
    assert!(matches!(
        &again[..],
        [Effect::Persist { record: Record::Term { lease_ms: 3_000, .. }, .. }]
    ));
    assert_eq!(bench.sent(103, |a, ctx| a.on_stored(ctx, stored(3_000))).len(), 1);
}

#[test]
fn after_a_restart_the_answers_of_a_voter_do_not_count_for_a_lease() {
    let mut bench = Fixture::remembering(1_500, Vec::new());
    let one = bench.one;
    let free = bench.authority.restart_wait_until.since(at(0)).as_millis() as u64 + 1;
    for (ms, counts) in [(free - 2, 0), (free, at(5).0)] {
        let sent = bench.sent(ms, |a, ctx| a.on_app(ctx, one, heartbeat(BEFORE.0, 5)));
        assert!(
            matches!(sent[..], [Message::AppOk(AppOk { sent, .. })] if sent == counts),
            "{sent:?}"
        );
    }
}

#[test]
fn a_master_of_an_earlier_term_hears_of_the_present_one() {
    let mut bench = Fixture::new();
    let (one, durable) = (bench.one, bench.authority.durable);
    let sent = bench.sent(0, |a, ctx| a.on_app(ctx, one, heartbeat(BEFORE.0 - 1, 0)));
    assert_eq!(sent, [Message::AppOk(AppOk { term: BEFORE, sent: 0, durable })]);
    assert_eq!(bench.authority.master().0, None);
    assert!(!bench.authority.promise.binds(at(0)));
}

#[test]
fn heartbeats_that_contradict_the_protocol_are_reported() {
    let too_long = u32::try_from(LEASE_MAX.as_millis()).unwrap();
    let newer = Version { term: Term(NEXT + 1), ..Version::default() };
    let with = |lease_ms, table: Option<Version>| App {
        lease_ms,
        table: table.map(|version| Box::new(Table { version, ..Table::default() })),
        ..heartbeat(NEXT, 0)
    };
    let of_now = Version { term: Term(NEXT), ..Version::default() };
    for (app, wrong) in [
        (with(too_long, None), false),
        (with(too_long + 1, None), true),
        (with(1_500, Some(of_now)), false),
        (with(1_500, Some(newer)), true),
    ] {
        let mut bench = Fixture::new();
        let one = bench.one;
        let effects = bench.act(0, |a, ctx| a.on_app(ctx, one, app.clone()));
        assert_eq!(misbehaved(&effects), wrong, "{app:?}");
    }
    let mut bench = Fixture::elected(0);
    let one = bench.one;
    let effects = bench.act(1, |a, ctx| a.on_app(ctx, one, heartbeat(NEXT, 0)));
    assert!(misbehaved(&effects) && bench.is_leader(), "a second master in one term");
}

#[test]
fn a_candidate_that_hears_a_master_follows_it() {
    let mut bench = Fixture::new();
    let one = bench.one;
    bench.act(0, Authority::handle_timeout);
    bench.act(1, |a, ctx| a.on_app(ctx, one, heartbeat(NEXT, 0)));
    assert!(matches!(bench.authority.role, Role::Follower));
}

/// A placement table of the next term that names an order.
fn naming(bench: &Fixture, spec: [u8; 32], named: [NodeId; 2]) -> Box<Table> {
    let mut table = bench.authority.table.clone();
    (table.version.term, table.version.number) = (Term(NEXT), 8);
    table.rows = vec![Row { spec, ..row("kv", named[0], Some(named[1])) }];
    Box::new(table)
}

#[test]
fn a_table_is_confirmed_only_when_all_its_orders_are_here() {
    let mut bench = Fixture::new();
    let (one, before) = (bench.one, bench.authority.durable);
    let others = [8, 9].map(|number| bench.test_board.add_member(number));
    let signed = run(1);
    let table = naming(&bench, signed.hash(), others);
    let version = table.version;
    let app = App { table: Some(table), committed: before, ..heartbeat(NEXT, 0) };
    let effects = bench.act(100, |a, ctx| a.on_app(ctx, one, app));
    assert_eq!(bench.authority.durable, before);
    let wants = |e: &&Effect| matches!(e, Effect::Send { message: Message::WantSpec(_), .. });
    assert!(effects.iter().filter(wants).count() >= 2, "the voters are asked: {effects:?}");
    assert_eq!(
        others.map(|node| bench.test_board.links.requested_until(&node)),
        [at(30_100); 2],
        "and the boards that the row names"
    );
    bench.test_board.specs.put(signed).unwrap();
    let sent = bench.sent(200, |a, ctx| a.take_offered(ctx));
    assert_eq!(bench.authority.durable, version);
    assert_eq!(sent, [Message::AppOk(AppOk { term: Term(NEXT), sent: 0, durable: version })]);
}

#[test]
fn a_missing_order_is_asked_for_at_most_once_in_half_a_heartbeat() {
    let mut bench = Fixture::new();
    let (one, before) = (bench.one, bench.authority.durable);
    let table = naming(&bench, run(1).hash(), [one; 2]);
    let mut asks = |ms| {
        let app = App { table: Some(table.clone()), committed: before, ..heartbeat(NEXT, ms) };
        let effects = bench.act(ms, |a, ctx| a.on_app(ctx, one, app));
        let wants = |e: &&Effect| matches!(e, Effect::Send { message: Message::WantSpec(_), .. });
        effects.iter().filter(wants).count()
    };
    let once = asks(100);
    assert!(once >= 1);
    assert_eq!([asks(101), asks(224), asks(225), asks(226)], [0, 0, once, 0]);
}

#[test]
fn a_table_of_another_term_or_an_older_one_is_not_taken() {
    let mut bench = Fixture::new();
    let (one, two) = (bench.one, bench.two);
    let mut older = Box::new(bench.authority.table.clone());
    older.version.number -= 1;
    let app = App { table: Some(older), ..heartbeat(NEXT, 0) };
    bench.act(0, |a, ctx| a.on_app(ctx, one, app));
    assert_eq!(bench.authority.table.version.number, 7);
    let signed = run(1);
    let table = naming(&bench, signed.hash(), [one, two]);
    let app = App { table: Some(table), ..heartbeat(NEXT, 0) };
    bench.act(1, |a, ctx| a.on_app(ctx, one, app));
    bench.act(2, |a, ctx| a.on_app(ctx, two, heartbeat(NEXT + 1, 0)));
    bench.test_board.specs.put(signed).unwrap();
    bench.act(3, |a, ctx| a.take_offered(ctx));
    assert_eq!(bench.authority.table.version.number, 7, "the term of its master is over");
}

#[test]
fn a_table_whose_orders_are_missing_confirms_nothing() {
    let mut bench = Fixture::new();
    let (one, two) = (bench.one, bench.two);
    bench.authority.table.rows = vec![row("kv", one, Some(two))];
    let sent = bench.sent(0, |a, ctx| a.on_app(ctx, one, heartbeat(NEXT, 0)));
    let durable = Version::default();
    assert!(
        sent.contains(&Message::AppOk(AppOk { term: Term(NEXT), sent: at(0).0, durable })),
        "{sent:?}"
    );
}

#[test]
fn a_version_counts_as_chosen_only_if_its_table_is_here() {
    let mut bench = Fixture::new();
    let (one, here) = (bench.one, bench.authority.table.version);
    let newer = Version { number: 8, ..here };
    for (committed, known) in
        [(newer, Version::default()), (here, here), (Version::default(), here)]
    {
        bench.act(0, |a, ctx| a.on_app(ctx, one, App { committed, ..heartbeat(NEXT, 0) }));
        assert_eq!(bench.authority.committed, known);
    }
}

#[test]
fn a_voter_leaves_a_term_that_has_two_masters() {
    let mut bench = Fixture::new();
    let (one, two, table) = (bench.one, bench.two, bench.authority.table.clone());
    assert!(bench.test_board.directory.put(Announcement { master: one, table }));
    let mut answered_term = |ms, from| {
        let sent = bench.sent(ms, |a, ctx| a.on_app(ctx, from, heartbeat(BEFORE.0, ms)));
        if let [Message::AppOk(ok)] = &sent[..] { Some(ok.term) } else { None }
    };
    assert_eq!(answered_term(10, one), Some(BEFORE));
    assert_eq!(answered_term(20, two), None);
    assert_eq!(answered_term(30, two), Some(Term(NEXT)));
}
