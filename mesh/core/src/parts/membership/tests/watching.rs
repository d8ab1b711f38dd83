//! Which members a board observes, which observers it asks, and which members it declares down.

use super::*;

#[test]
fn a_probe_is_answered_with_its_number() {
    let mut bench = Fixture::new(1);
    let peer = bench.peers[0];
    let view = bench.test_board.ctx(0).view_hash();
    let sent = bench.sent(2_000, |m, ctx| m.on_probe(ctx, peer, Probe { seq: 77, view }));
    assert_eq!(sent, [(peer, Message::ProbeAck(ProbeAck { seq: 77, view }))]);
}

#[test]
fn a_lost_link_to_a_living_member_makes_this_board_ask_the_others() {
    let mut bench = Fixture::new(3);
    let [lost, others @ ..] = &bench.peers[..] else { panic!() };
    let (lost, others) = (*lost, others.to_vec());
    let asks = bench.sent(2_000, |m, ctx| m.on_link_lost(ctx, lost));
    let asked: Vec<NodeId> = asks.iter().map(|(to, _)| *to).collect();
    assert_eq!(asked.len(), 2);
    assert!(others.iter().all(|other| asked.contains(other)), "{asks:?}");
    for (to, message) in asks {
        let Message::Ask(ask) = message else { panic!("{message:?}") };
        assert_eq!((ask.subject, ask.at, &ask.route[..]), (lost, 1, &[bench.me, to][..]));
    }
    let mut bench = Fixture::new(3);
    bench.test_board.members.set_standing(&lost, Liveness::Down, at(1_500));
    assert_eq!(
        bench.sent(2_000, |m, ctx| m.on_link_lost(ctx, lost)),
        [],
        "the member is known to be down"
    );
}

#[test]
fn facts_that_wait_for_a_lost_link_are_dropped() {
    let mut bench = Fixture::new(1);
    let peer = bench.peers[0];
    let fact = Fact::Down { subject: peer, incarnation: FIRST };
    bench.membership.outbox.push(peer, fact, at(1_500));
    bench.act(2_000, |m, ctx| m.on_link_lost(ctx, peer));
    assert_eq!(bench.flush_outbox(), []);
}

fn ask(route: &[NodeId], at: u8, subject: NodeId) -> Ask {
    Ask { seq: 5, subject, fresh_ms: 0, route: List::capped(route.to_vec()), at }
}

#[test]
fn a_question_travels_only_along_its_route() {
    let mut bench = Fixture::new(3);
    let [one, two, three] = bench.peers[..] else { panic!() };
    let me = bench.me;
    let sent = bench.sent(2_000, |m, ctx| m.on_ask(ctx, one, ask(&[one, me, two], 1, three)));
    assert_eq!(sent, [(two, Message::Ask(ask(&[one, me, two], 2, three)))]);
    for (from, route, at) in [
        (one, [one, me, two], 0),
        (one, [one, two, me], 1),
        (two, [one, me, two], 1),
        (one, [me, one, two], 0),
    ] {
        let effects = bench.act(2_000, |m, ctx| m.on_ask(ctx, from, ask(&route, at, three)));
        assert_eq!(misbehaved(&effects), Some(from), "{route:?}");
    }
}

#[test]
fn an_observer_confirms_a_member_at_once_after_a_recent_ack_or_probes_first() {
    let mut bench = Fixture::new(3);
    let [one, _, three] = bench.peers[..] else { panic!() };
    let me = bench.me;
    let seq = bench.seq(three);
    bench.ack(1_100, three, seq);
    let question = Ask { fresh_ms: 150, ..ask(&[one, me], 1, three) };
    let answer = |heard_ms| {
        let route = List::capped([one, me]);
        (one, Message::Answer(Answer { seq: 5, subject: three, heard_ms, route, at: 0 }))
    };
    // The answered probe was sent at 1 s.
    let sent = bench.sent(1_150, |m, ctx| m.on_ask(ctx, one, question.clone()));
    assert_eq!(sent, [answer(150)]);
    let sent = bench.sent(1_151, |m, ctx| m.on_ask(ctx, one, question.clone()));
    let [(to, Message::Probe(probe))] = sent[..] else { panic!("{sent:?}") };
    assert_eq!(to, three);
    let view = bench.test_board.ctx(0).view_hash();
    let ack = ProbeAck { seq: probe.seq, view };
    let sent = bench.sent(1_300, |m, ctx| m.on_probe_ack(ctx, three, ack));
    assert_eq!(sent, [answer(149)]);
    assert_eq!(
        bench.sent(1_301, |m, ctx| m.on_probe_ack(ctx, three, ack)),
        [],
        "the question has its answer already"
    );
    assert_eq!(bench.sent(1_500, |m, ctx| m.on_ask(ctx, one, ask(&[one, me], 1, me))), []);
}

#[test]
fn an_older_answer_counts_if_the_question_allows_it() {
    let mut bench = Fixture::new(3);
    let [one, _, three] = bench.peers[..] else { panic!() };
    let me = bench.me;
    let seq = bench.seq(three);
    bench.ack(1_100, three, seq);
    let answered = |bench: &mut Fixture, ms, fresh_ms| {
        let ask = Ask { fresh_ms, ..ask(&[one, me], 1, three) };
        let sent = bench.sent(ms, |m, ctx| m.on_ask(ctx, one, ask));
        let old = u32::try_from(ms - 1_000).unwrap();
        matches!(&sent[..], [(to, Message::Answer(it))] if *to == one && it.heard_ms == old)
    };
    assert!(answered(&mut bench, 1_700, 700));
    assert!(!answered(&mut bench, 1_700, 699));
    assert!(answered(&mut bench, 4_750, u32::MAX), "three quarters of the longest timeout");
    assert!(!answered(&mut bench, 4_751, u32::MAX));
    // An observer that has lost contact itself cannot confirm the member.
    bench.act(2_000, |m, ctx| m.on_link_lost(ctx, three));
    assert!(!answered(&mut bench, 2_000, 1_000));
}

#[test]
fn a_question_that_comes_after_a_probe_has_left_waits_for_the_next_one() {
    let mut bench = Fixture::new(3);
    let [one, _, three] = bench.peers[..] else { panic!() };
    let me = bench.me;
    // The probe of 1 s is in transit.
    bench.act(1_100, |m, ctx| m.on_ask(ctx, one, ask(&[one, me], 1, three)));
    let view = bench.test_board.ctx(0).view_hash();
    let acked = |bench: &mut Fixture, ms, seq| {
        let sent = bench.sent(ms, |m, ctx| m.on_probe_ack(ctx, three, ProbeAck { seq, view }));
        sent.into_iter().any(|(to, it)| to == one && matches!(it, Message::Answer(_)))
    };
    assert!(!acked(&mut bench, 1_150, 1), "the member may have died since then");
    let sent = bench.sent(2_000, Membership::handle_timeout);
    assert!(sent.iter().any(|(to, it)| *to == three && matches!(it, Message::Probe(_))));
    assert!(acked(&mut bench, 2_050, 2));
}

/// If just under three quarters of a mesh are dead, one board that comes and goes isolates all survivors
/// repeatedly. If each time they forgot their suspicions, the dead boards would stay in the list.
#[test]
fn a_suspicion_from_long_before_the_isolation_stays() {
    for (before, stays) in [(2_001, true), (2_000, false)] {
        let mut bench = Fixture::new(4);
        let [one, two, three, four] = bench.peers[..] else { panic!() };
        let alert = Fact::Alert { subject: one, incarnation: FIRST, by: four };
        bench.facts(4_000 - before, four, alert);
        for peer in [one, two, three] {
            bench.act(4_000, |m, ctx| m.on_link_lost(ctx, peer));
        }
        bench.act(4_000, Membership::handle_timeout);
        assert!(bench.membership.is_isolated());
        for peer in [two, three] {
            bench.ack(4_100, peer, 1);
        }
        bench.act(4_100, Membership::handle_timeout);
        assert!(!bench.membership.is_isolated());
        assert_eq!(bench.membership.suspicions.get(&one).is_some(), stays);
        let watch = &bench.membership.watches[&one].watch;
        assert_eq!(watch.is_silent(), stays, "otherwise the watch starts anew");
    }
}

/// How long after a lost link a board raises an alert. The `living` boards answer its probes.
fn alert_delay(bench: &mut Fixture, lost: NodeId, living: &[NodeId]) -> u64 {
    for peer in living {
        bench.ack(2_000, *peer, 1);
    }
    bench.act(2_000, |m, ctx| m.on_link_lost(ctx, lost));
    let alerts = |ms: &u64| {
        for (to, message) in bench.sent(*ms, Membership::handle_timeout) {
            if let Message::Probe(probe) = message
                && living.contains(&to)
            {
                bench.ack(*ms, to, probe.seq);
            }
        }
        bench.membership.suspicions.get(&lost).is_some()
    };
    (2_000..9_000).step_by(100).find(alerts).expect("it is missed") - 2_000
}

#[test]
fn without_another_observer_the_alert_comes_early() {
    let bench = |silent: &[usize], doubt: &[usize]| {
        let mut bench = Fixture::new(4);
        let peers = bench.peers.clone();
        let (me, lost) = (bench.me, peers[0]);
        for other in silent {
            bench.act(2_000, |m, ctx| m.on_link_lost(ctx, peers[*other]));
        }
        for other in doubt {
            let by = peers[*other];
            bench.act(2_000, |m, ctx| m.on_ask(ctx, by, ask(&[by, me], 1, lost)));
        }
        let living: Vec<NodeId> =
            (1..4).filter(|other| !silent.contains(other)).map(|other| peers[other]).collect();
        alert_delay(&mut bench, lost, &living)
    };
    assert_eq!(bench(&[], &[]), 3_500);
    assert_eq!(bench(&[], &[1]), 1_200);
    assert_eq!(bench(&[], &[1, 2]), 600);
    assert_eq!(bench(&[1], &[2]), 1_200, "the fourth board may vouch");
    assert_eq!(bench(&[1, 3], &[2]), 600, "the only other observer that is left misses it too");
    assert_eq!(bench(&[1, 2], &[]), 3_500, "one other observer is left");
}

#[test]
fn strangers_do_not_count_as_observers() {
    let mut bench = Fixture::new(4);
    let (me, lost, via) = (bench.me, bench.peers[0], bench.peers[1]);
    for number in [20, 21] {
        let stranger = board(number, |_| ()).id();
        bench.act(2_000, |m, ctx| m.on_ask(ctx, via, ask(&[stranger, via, me], 2, lost)));
    }
    let living = bench.peers[1..].to_vec();
    assert_eq!(alert_delay(&mut bench, lost, &living), 3_500);
}

#[test]
fn a_question_says_how_old_an_ack_may_be() {
    let mut bench = Fixture::new(3);
    let asks =
        |bench: &mut Fixture, ms, call: fn(&mut Membership, &mut CallContext<'_>, NodeId)| {
            let one = bench.peers[0];
            let sent = bench.sent(ms, |m, ctx| call(m, ctx, one));
            let fresh = |(_, message): (NodeId, Message)| match message {
                Message::Ask(ask) if ask.subject == one => Some(ask.fresh_ms),
                _ => None,
            };
            sent.into_iter().filter_map(fresh).collect::<Vec<_>>()
        };
    // The first probe was sent within the first second, and a new link has a timeout of 3 s.
    let missed = asks(&mut bench, 4_000, |m, ctx, _| m.handle_timeout(ctx));
    assert_eq!(missed, [2_250; 2]);
    let mut bench = Fixture::new(3);
    assert_eq!(asks(&mut bench, 2_000, |m, ctx, one| m.on_link_lost(ctx, one)), [0; 2]);
}

/// A board that observes four of forty others, and these four.
fn in_rings() -> (Fixture, Vec<NodeId>) {
    let mut bench = Fixture::new(40);
    let watched = bench.membership.rings.watched_by(&bench.me).to_vec();
    assert_eq!(watched.len(), rings::RINGS);
    bench.flush_outbox();
    (bench, watched)
}

#[test]
fn if_many_are_suspected_a_board_observes_the_members_behind_them() {
    let (mut bench, watched) = in_rings();
    let others = bench.peers.iter().copied().filter(|node| !watched.contains(node));
    let by: Vec<NodeId> = others.take(2).collect();
    let suspect_by = |bench: &mut Fixture, ms, subject, by: &[NodeId]| {
        for by in by.iter().copied() {
            bench.facts(ms, by, Fact::Alert { subject, incarnation: FIRST, by });
        }
        bench.act(ms + 100, Membership::handle_timeout);
    };
    let suspect = |bench: &mut Fixture, ms, subject| suspect_by(bench, ms, subject, &by);
    // 41 boards are up, and five are less than an eighth.
    let others = bench.peers.iter().filter(|node| !watched.contains(node) && !by.contains(node));
    let two: Vec<NodeId> = others.take(2).copied().collect();
    for (ms, subject) in (1_100..).zip([two[0], watched[0], watched[1], watched[2], watched[3]]) {
        suspect(&mut bench, ms, subject);
    }
    suspect_by(&mut bench, 1_200, two[1], &by[..1]);
    assert_eq!(
        bench.membership.watches.len(),
        rings::RINGS,
        "one board alone may have lost its own links"
    );
    suspect_by(&mut bench, 1_200, two[1], &by[1..]);
    let suspected = bench.membership.suspicions.subjects().collect();
    let covered = rings::covered_by(&bench.me, &bench.test_board.members, &suspected);
    assert!(covered.len() > rings::RINGS);
    for node in &covered {
        let watch = &bench.membership.watches[node];
        let until = if watched.contains(node) { Time::NEVER } else { at(11_300) };
        assert_eq!(watch.until, until);
        assert_eq!(
            bench.test_board.links.requested_until(node),
            at(11_300),
            "a link to it is wanted"
        );
    }
    // The board reacts to more suspicions a second later.
    let more = bench
        .peers
        .iter()
        .copied()
        .find(|node| covered.contains(node) && !suspected.contains(node));
    suspect(&mut bench, 1_400, more.expect("each ring ends with one"));
    assert_eq!(bench.membership.cover_at, Some(at(2_300)));
    bench.act(2_300, Membership::handle_timeout);
    assert!(bench.membership.cover_at.is_none());
    assert!(bench.membership.watches.len() > covered.len(), "one ring is observed further");
    bench.act(12_300, Membership::handle_timeout);
    assert_eq!(bench.membership.watches.len(), rings::RINGS, "it is over after ten seconds");
}

#[test]
fn questions_about_a_silent_member_are_limited_in_number_and_time() {
    let mut bench = Fixture::new(2);
    let [one, two] = bench.peers[..] else { panic!() };
    let me = bench.me;
    for _ in 0..9 {
        bench.act(2_000, |m, ctx| m.on_ask(ctx, one, ask(&[one, me], 1, two)));
    }
    assert_eq!(bench.membership.questions[&two].len(), QUESTIONS_MAX);
    bench.act(6_999, Membership::handle_timeout);
    assert!(bench.membership.questions.contains_key(&two));
    bench.act(7_000, Membership::handle_timeout);
    assert!(!bench.membership.questions.contains_key(&two));
}

#[test]
fn an_answer_travels_back_and_postpones_the_alert() {
    let mut bench = Fixture::new(3);
    let [one, two, three] = bench.peers[..] else { panic!() };
    let me = bench.me;
    let answer = |route: [NodeId; 3], at| {
        let route = List::capped(route);
        Answer { seq: 5, subject: three, heard_ms: 100, route, at }
    };
    let sent = bench.sent(2_000, |m, ctx| m.on_answer(ctx, two, answer([one, me, two], 1)));
    assert_eq!(sent, [(one, Message::Answer(answer([one, me, two], 0)))]);
    for (from, route, at) in
        [(one, [one, me, two], 1), (two, [one, me, two], 0), (two, [one, two, me], 2)]
    {
        let effects = bench.act(2_000, |m, ctx| m.on_answer(ctx, from, answer(route, at)));
        assert_eq!(misbehaved(&effects), Some(from), "{route:?}");
    }
    bench.act(2_000, |m, ctx| m.on_link_lost(ctx, three));
    let silent = |bench: &Fixture| bench.membership.watch(&three).unwrap().is_silent();
    assert!(silent(&bench));
    bench.act(2_050, |m, ctx| m.on_answer(ctx, one, answer([me, one, two], 0)));
    assert!(silent(&bench), "the observer heard the member before the link was lost");
    bench.act(2_100, |m, ctx| m.on_answer(ctx, one, answer([me, one, two], 0)));
    assert!(!silent(&bench));
}

#[test]
fn a_suspected_member_that_answers_hears_of_the_alert() {
    let mut bench = Fixture::new(3);
    let [one, two, _] = bench.peers[..] else { panic!() };
    let alert = Fact::Alert { subject: one, incarnation: FIRST, by: two };
    bench.facts(1_000, two, alert.clone());
    bench.flush_outbox();
    let seq = bench.seq(one);
    bench.ack(1_100, one, seq + 5);
    assert_eq!(bench.flush_outbox(), [], "this answers no probe");
    bench.ack(1_100, one, seq);
    assert_eq!(bench.flush_outbox(), [(one, alert)]);
}

#[test]
fn a_board_does_not_declare_a_member_down_that_it_hears() {
    let mut bench = Fixture::new(3);
    let [one, two, three] = bench.peers[..] else { panic!() };
    for (by, subject) in [(two, one), (one, two)] {
        bench.facts(1_050, three, Fact::Alert { subject, incarnation: FIRST, by });
    }
    let seq = bench.seq(one);
    bench.ack(1_100, one, seq);
    let downs = |bench: &mut Fixture, ms| {
        let effects = bench.act(ms, Membership::handle_timeout);
        let down = |effect| match effect {
            Effect::Event(Event::MemberDown { node, alerters: 1, .. }) => Some(node),
            _ => None,
        };
        effects.into_iter().filter_map(down).collect::<Vec<_>>()
    };
    // With one alerter, a member is declared down after 4 s.
    assert_eq!(downs(&mut bench, 5_049), []);
    assert_eq!(downs(&mut bench, 5_050), [two]);
    assert_eq!(bench.standing(one), Liveness::Up);
    assert!(bench.membership.suspicions.get(&two).is_none());
    assert!(bench.membership.watch(&two).is_none(), "the rings no longer have it");
}

#[test]
fn an_isolated_board_says_so_and_declares_nobody_down_for_a_while() {
    let mut bench = Fixture::new(4);
    let peers = bench.peers.clone();
    let lose = |bench: &mut Fixture, node: NodeId| {
        bench.test_board.links.on_disconnected(&node, "gone".to_owned(), at(1_000));
        bench.act(1_000, |m, ctx| m.on_link_lost(ctx, node));
        bench.act(1_000, Membership::handle_timeout)
    };
    lose(&mut bench, peers[0]);
    lose(&mut bench, peers[1]);
    assert!(!bench.membership.is_isolated());
    assert_eq!(bench.membership.silent(), (2, 4));
    let effects = lose(&mut bench, peers[2]);
    let isolated = |e: &Effect| {
        matches!(e, Effect::Event(Event::Isolated { silent: 3, of: 4, isolated: true }))
    };
    assert!(bench.membership.is_isolated() && effects.iter().any(isolated));
    assert!(bench.membership.withholds_verdicts(&bench.test_board.ctx(30_999)));
    assert!(
        !bench.membership.withholds_verdicts(&bench.test_board.ctx(31_000)),
        "it still hears one board"
    );
    bench.test_board.links.on_disconnected(&peers[3], "gone".to_owned(), at(1_000));
    assert!(bench.membership.withholds_verdicts(&bench.test_board.ctx(31_000)), "it hears nobody");
    let seq = bench.seq(peers[0]);
    bench.ack(1_200, peers[0], seq);
    let effects = bench.act(1_200, Membership::handle_timeout);
    let over = |e: &Effect| {
        matches!(e, Effect::Event(Event::Isolated { silent: 2, of: 4, isolated: false }))
    };
    assert!(!bench.membership.is_isolated() && effects.iter().any(over), "{effects:?}");
    let mut small = Fixture::new(2);
    for peer in peers[..2].iter() {
        lose(&mut small, *peer);
    }
    assert_eq!((small.membership.silent(), small.membership.is_isolated()), ((2, 2), false));
}

#[test]
fn the_wait_of_a_suspicion_starts_again_on_an_isolated_board() {
    let mut bench = Fixture::new(4);
    let [one, two, three, four] = bench.peers[..] else { panic!() };
    bench.facts(1_000, two, Fact::Alert { subject: one, incarnation: FIRST, by: two });
    for peer in [two, three, four] {
        bench.act(3_000, |m, ctx| m.on_link_lost(ctx, peer));
    }
    bench.act(3_000, Membership::handle_timeout);
    bench.act(6_000, Membership::handle_timeout);
    assert_eq!(bench.standing(one), Liveness::Up);
    assert_eq!(bench.membership.suspicions.get(&one).unwrap().first, at(6_000));
}

#[test]
fn slow_links_lengthen_the_wait_up_to_five_times() {
    let slowness = |rtts: &[u64]| {
        let mut bench = Fixture::new(rtts.len() as u8);
        for (peer, ms) in bench.peers.clone().into_iter().zip(rtts) {
            let sent = bench.membership.watches[&peer].watch.due(&bench.membership.timing);
            assert!(sent > at(1_000), "a probe is on its way");
            let seq = bench.seq(peer);
            bench.ack(1_000 + ms, peer, seq);
        }
        bench.membership.slowness_now()
    };
    assert_eq!(slowness(&[]), 1_000, "no other member is known");
    assert_eq!(slowness(&[0, 0, 0]), 1_000);
    let median = slowness(&[10, 1_200, 1_900]);
    assert!((3_000..5_000).contains(&median), "{median}");
    assert_eq!(slowness(&[10, 3_000, 3_000]), 5_000);
}

#[test]
fn a_former_successor_is_observed_for_ten_more_seconds() {
    let mut bench = Fixture::new(rings::FULL_MESH_MAX as u8 - 1);
    // With more members, everyone observes four.
    for number in 20..30 {
        bench.test_board.add_member(number);
    }
    bench.membership.rings_stale = true;
    bench.act(2_000, Membership::handle_timeout);
    let watched = bench.membership.rings.watched_by(&bench.me).to_vec();
    assert_eq!(watched.len(), rings::RINGS);
    let until = |bench: &Fixture, node| bench.membership.watches.get(node).map(|w| w.until);
    for node in &watched {
        assert_eq!(until(&bench, node), Some(Time::NEVER));
    }
    let former =
        *bench.peers.iter().find(|node| !watched.contains(node)).expect("eight were observed");
    for ms in [2_000, 3_000, 11_999] {
        bench.membership.rings_stale = true;
        bench.act(ms, Membership::handle_timeout);
        assert_eq!(until(&bench, &former), Some(at(12_000)));
    }
    bench.act(12_000, Membership::handle_timeout);
    assert_eq!(until(&bench, &former), None);
    let dead = watched[0];
    bench.test_board.members.set_standing(&dead, Liveness::Down, at(13_000));
    bench.membership.rings_stale = true;
    bench.act(13_000, Membership::handle_timeout);
    assert_eq!(until(&bench, &dead), None);
}

#[test]
fn the_rings_of_a_large_mesh_follow_the_list_at_most_once_a_second() {
    let mut bench = Fixture::new(rings::FULL_MESH_MAX as u8);
    let known = bench.membership.watches.len();
    for number in 20..40 {
        bench.test_board.peer(number);
    }
    bench.membership.rings_stale = true;
    bench.membership.rings_at = at(2_000);
    bench.act(1_999, Membership::handle_timeout);
    assert_eq!(bench.membership.watches.len(), known);
    bench.act(2_000, Membership::handle_timeout);
    assert!(bench.membership.watches.len() != known && !bench.membership.rings_stale);
    assert_eq!(bench.membership.rings_at, at(3_000));
}

#[test]
fn a_small_mesh_has_each_new_member_in_its_rings_at_once() {
    let mut bench = Fixture::new(1);
    for ms in [2_000, 2_001] {
        let new = bench.test_board.peer((ms % 100) as u8 + 2);
        bench.membership.rings_stale = true;
        bench.act(ms, Membership::handle_timeout);
        assert!(bench.membership.watch(&new).is_some());
    }
}

#[test]
fn an_observer_without_a_link_is_asked_over_others() {
    let mut bench = Fixture::new(3);
    let [lost, unlinked, via] = bench.peers[..] else { panic!() };
    bench.test_board.links.on_disconnected(&unlinked, "gone".to_owned(), at(1_500));
    let asks = bench.sent(2_000, |m, ctx| m.on_link_lost(ctx, lost));
    let routes: Vec<Vec<NodeId>> = asks
        .iter()
        .filter_map(|(to, message)| match message {
            Message::Ask(ask) if ask.route[1] == *to => Some(ask.route.to_vec()),
            _ => None,
        })
        .collect();
    // In a mesh of up to nine boards all are neighbours, so the shortest route is the link that is gone.
    assert_eq!(routes, [vec![bench.me, via]]);
}

#[test]
fn an_observer_that_can_ask_nobody_alerts_early() {
    let mut bench = Fixture::new(1);
    let lost = bench.peers[0];
    assert_eq!(bench.sent(2_000, |m, ctx| m.on_link_lost(ctx, lost)), []);
    let silent_from = |bench: &mut Fixture, ms| {
        bench.act(ms, Membership::handle_timeout);
        bench.membership.suspicions.get(&lost).is_some()
    };
    assert!(!silent_from(&mut bench, 2_599));
    assert!(silent_from(&mut bench, 2_600));
}

/// A board that all other boards refused for a while must not declare one of them down as soon as it has contact again.
/// The other boards would accept that verdict for some seconds.
#[test]
fn when_the_isolation_ends_suspicions_of_that_time_are_dropped() {
    let mut bench = Fixture::new(4);
    let [one, two, three, four] = bench.peers[..] else { panic!() };
    for peer in [one, two, three] {
        bench.act(2_000, |m, ctx| m.on_link_lost(ctx, peer));
    }
    for ms in (2_000..9_000).step_by(500) {
        bench.act(ms, Membership::handle_timeout);
    }
    assert!(bench.membership.suspicions.get(&one).is_some_and(|s| s.by.len() == 1));
    // Another board has lost contact with the member too.
    bench.facts(9_000, four, Fact::Alert { subject: two, incarnation: FIRST, by: four });
    for peer in [three, four] {
        let next = bench.membership.watches[&peer].watch.clone().probe_now(at(60_000));
        bench.ack(9_000, peer, next.expect("the last probe left long ago") - 1);
    }
    bench.act(9_000, Membership::handle_timeout);
    assert!(!bench.membership.is_isolated());
    // The other alerter may have been cut off too.
    assert_eq!(bench.membership.suspicions.subjects().count(), 0);
    assert!(!bench.membership.watches[&one].watch.is_silent(), "the watch starts anew");
}

#[test]
fn a_change_of_health_keeps_the_uptime_and_a_restart_does_not() {
    for (incarnation, has_stayed_up) in [(2, true), (100, false)] {
        let mut bench = Fixture::new(1);
        let (peer, healthy) = (bench.peers[0], with_incarnation(1, incarnation));
        bench.test_board.set_sick(peer, crate::interface::health::HealthFault::Full, false);
        bench.act(9_000, |m, ctx| assert!(m.put(ctx, healthy.record().clone(), healthy.joined())));
        assert_eq!(bench.test_board.members.get(&peer).unwrap().since < at(9_000), has_stayed_up);
    }
}
