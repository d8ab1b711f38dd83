//! How two boards find out what a push missed.

use super::*;
use crate::state::members::bucket_of;
use crate::wire::gossip::{BUCKETS, Entry, Summary};

fn summaries(sent: &[(NodeId, Message)]) -> usize {
    sent.iter().filter(|(_, message)| matches!(message, Message::Summary(_))).count()
}

#[test]
fn boards_that_differ_for_ever_compare_ever_more_rarely_until_one_of_them_learns_something() {
    let mut bench = Fixture::new(1);
    let peer = bench.peers[0];
    let mut compared = |seconds: core::ops::Range<u64>, view| {
        let reported = |s| summaries(&bench.sent(s * 1_000, |m, ctx| m.on_view(ctx, peer, view)));
        seconds.map(reported).sum::<usize>()
    };
    assert_eq!(compared(2..3_602, 1), 60, "once in 64 s in the end");
    assert_eq!(compared(3_602..3_610, 2), 2, "at once, and after 4 s more");
}

#[test]
fn views_that_differ_for_two_seconds_are_compared_again_and_again() {
    let mut bench = Fixture::new(1);
    let peer = bench.peers[0];
    let same = bench.test_board.ctx(0).view_hash();
    let mut reported = |ms, view| summaries(&bench.sent(ms, |m, ctx| m.on_view(ctx, peer, view)));
    assert_eq!([reported(2_000, 1), reported(3_999, 2), reported(4_000, 3)], [0, 0, 1]);
    assert_eq!([reported(4_001, 4), reported(6_000, 4)], [0, 1]);
    assert_eq!(
        [reported(7_000, same), reported(8_500, 1), reported(10_499, 1), reported(10_500, 1)],
        [0, 0, 0, 1]
    );
    assert_eq!(reported(11_000, 1), 0);
    bench.act(11_000, |m, ctx| m.on_link_lost(ctx, peer));
    assert_eq!(
        summaries(&bench.sent(12_600, |m, ctx| m.on_view(ctx, peer, 1))),
        0,
        "the wait starts anew on a new link"
    );
}

fn summary(bench: &mut Fixture) -> Summary {
    let peer = bench.peers[0];
    let sent = bench.sent(2_000, |m, ctx| m.send_summary(ctx, peer));
    let [(_, Message::Summary(summary))] = &sent[..] else { panic!("{sent:?}") };
    summary.clone()
}

#[test]
fn a_summary_is_answered_with_the_lines_of_the_buckets_that_differ() {
    let mut bench = Fixture::new(5);
    let peer = bench.peers[0];
    let same = summary(&mut bench);
    assert_eq!(bench.sent(2_000, |m, ctx| m.on_summary(ctx, peer, &same)), []);
    let bucket = bucket_of(&bench.peers[2]);
    let mut differs = same.clone();
    differs.buckets = List::capped((0..BUCKETS).map(|b| same.buckets[b] ^ u64::from(b == bucket)));
    let sent = bench.sent(2_000, |m, ctx| m.on_summary(ctx, peer, &differs));
    let [(to, Message::Entries(entries))] = &sent[..] else { panic!("{sent:?}") };
    assert_eq!(
        (*to, entries.buckets, entries.rest, entries.reply),
        (peer, 1 << bucket, false, false)
    );
    let lines: Vec<Entry> = bench.test_board.members.entries(1 << bucket).collect();
    assert_eq!(entries.entries.to_vec(), lines);
    let mut short = same.clone();
    short.buckets = List::capped(same.buckets.iter().take(BUCKETS - 1).copied());
    assert_eq!(misbehaved(&bench.act(2_000, |m, ctx| m.on_summary(ctx, peer, &short))), Some(peer));
}

#[test]
fn a_board_with_another_table_or_other_revocations_gets_all_of_them() {
    for what in [0, 1] {
        let mut bench = Fixture::new(2);
        let peer = bench.peers[0];
        bench.test_board.set_table(1, vec![]);
        let mut theirs = summary(&mut bench);
        *if what == 0 { &mut theirs.directory } else { &mut theirs.revocations } ^= 1;
        let sent = bench.sent(2_000, |m, ctx| m.on_summary(ctx, peer, &theirs));
        let [(_, Message::Entries(entries))] = &sent[..] else { panic!("{sent:?}") };
        assert_eq!((entries.buckets, entries.rest), (0, true));
        assert!(matches!(&bench.flush_outbox()[..], [(to, Fact::Table(_))] if *to == peer));
    }
}

/// Entries of all buckets, as another board has them.
fn lines(entries: &[Entry]) -> Entries {
    Entries {
        buckets: u64::MAX,
        entries: List::capped(entries.to_vec()),
        rest: false,
        reply: false,
    }
}

#[test]
fn a_board_that_knows_less_is_notified_and_one_that_knows_more_is_asked() {
    let mut bench = Fixture::new(4);
    let peer = bench.peers[0];
    let all: Vec<Entry> = bench.test_board.members.entries(u64::MAX).collect();
    let compare = |bench: &mut Fixture, theirs: &Entries| {
        let sent = bench.sent(2_000, |m, ctx| m.on_entries(ctx, peer, theirs));
        (bench.flush_outbox(), sent)
    };
    assert_eq!(compare(&mut bench, &lines(&all)), (vec![], vec![]));

    let subject = bench.peers[2];
    let changed = |incarnation, standing| {
        let change = |entry: &Entry| match entry.node == subject {
            true => Entry { incarnation: Incarnation(incarnation), standing, ..*entry },
            false => *entry,
        };
        lines(&all.iter().map(change).collect::<Vec<_>>())
    };
    let (reported, sent) = compare(&mut bench, &changed(0, Liveness::Up));
    assert!(matches!(&reported[..], [(to, Fact::Joined(_))] if *to == peer), "{reported:?}");
    assert_eq!(sent, []);
    for theirs in [changed(2, Liveness::Up), changed(1, Liveness::Down)] {
        let (reported, sent) = compare(&mut bench, &theirs);
        let [(_, Message::Entries(asked))] = &sent[..] else { panic!("{sent:?}") };
        assert_eq!(
            (reported, asked.reply, asked.buckets),
            (vec![], true, 1 << bucket_of(&subject))
        );
        let reply = Entries { reply: true, ..theirs };
        assert_eq!(compare(&mut bench, &reply), (vec![], vec![]), "a reply is not answered");
    }
    bench.test_board.members.set_standing(&subject, Liveness::Down, at(2_000));
    let down = Fact::Down { subject, incarnation: FIRST };
    assert_eq!(
        compare(&mut bench, &lines(&all)),
        (vec![(peer, down)], vec![]),
        "the peer has the record already"
    );

    let missing: Vec<Entry> = all.iter().filter(|e| e.node != bench.peers[3]).copied().collect();
    let (reported, _) = compare(&mut bench, &lines(&missing));
    let joined = |fact: &Fact| matches!(fact, Fact::Joined(_));
    assert_eq!(reported.iter().filter(|(_, fact)| joined(fact)).count(), 1);
    let stranger = Entry { node: board(9, |_| ()).id(), ..all[0] };
    let (_, sent) = compare(&mut bench, &lines(&[&all[..], &[stranger]].concat()));
    assert_eq!(sent.len(), 1, "the unknown member is asked for");
}

#[test]
fn entries_outside_of_their_buckets_are_reported_and_the_rest_is_sent_on_demand() {
    let mut bench = Fixture::new(2);
    let peer = bench.peers[0];
    bench.test_board.set_table(1, vec![]);
    let all: Vec<Entry> = bench.test_board.members.entries(u64::MAX).collect();
    let outside = Entries { buckets: !(1 << bucket_of(&peer)), ..lines(&all) };
    assert_eq!(
        misbehaved(&bench.act(2_000, |m, ctx| m.on_entries(ctx, peer, &outside))),
        Some(peer)
    );
    for (rest, reply, facts) in [(true, false, 1), (true, true, 0), (false, false, 0)] {
        let theirs = Entries { rest, reply, ..lines(&all) };
        bench.act(2_000, |m, ctx| m.on_entries(ctx, peer, &theirs));
        assert_eq!(bench.flush_outbox().len(), facts);
    }
}

#[test]
fn an_incarnation_that_this_board_forgot_is_refuted() {
    let mut bench = Fixture::new(1);
    let (me, peer) = (bench.me, bench.peers[0]);
    for (incarnation, refutes) in [(1, false), (2, true)] {
        let entry =
            Entry { node: me, incarnation: Incarnation(incarnation), standing: Liveness::Up };
        bench.act(2_000, |m, ctx| m.on_entries(ctx, peer, &lines(&[entry])));
        assert_eq!(bench.membership.take_notices().len() == 1, refutes);
    }
}

#[test]
fn the_facts_about_a_member_include_its_state() {
    let mut bench = Fixture::new(2);
    let [one, two] = bench.peers[..] else { panic!() };
    let about = |bench: &mut Fixture, has_record| {
        bench.membership.facts_about(&bench.test_board.ctx(2_000), &one, has_record)
    };
    assert!(matches!(&about(&mut bench, false)[..], [Fact::Joined(_)]));
    assert_eq!(about(&mut bench, true), []);
    bench.facts(2_000, two, Fact::Left(Box::new(board(1, |_| ()).leave())));
    assert!(matches!(&about(&mut bench, false)[..], [Fact::Joined(_), Fact::Left(_)]));
}

#[test]
fn now_and_then_a_board_compares_with_one_member_and_dials_a_dead_one() {
    let mut bench = Fixture::new(2);
    let [up, dead] = bench.peers[..] else { panic!() };
    bench.test_board.members.set_standing(&dead, Liveness::Down, at(1_000));
    bench.test_board.links.on_disconnected(&dead, "gone".to_owned(), at(1_000));
    let sent = bench.sent(15_000, Membership::handle_timeout);
    assert_eq!(summaries(&sent), 1);
    assert_eq!(
        [up, dead].map(|node| bench.test_board.links.requested_until(&node)),
        [at(30_000); 2]
    );
    let next = bench.membership.random_compare_at;
    assert!(next > at(67_000) && next <= at(75_000), "{next:?}");
}

#[test]
fn to_compare_with_all_a_board_wants_links_to_all_that_are_up() {
    let mut bench = Fixture::new(2);
    let (me, far) = (bench.me, bench.test_board.add_member(9));
    let sent = bench.sent(2_000, |m, ctx| m.compare_with_all(ctx));
    assert_eq!(summaries(&sent), 2);
    assert_eq!(bench.test_board.links.requested_until(&far), at(17_000));
    assert_eq!(bench.test_board.links.requested_until(&me), at(0));
}
