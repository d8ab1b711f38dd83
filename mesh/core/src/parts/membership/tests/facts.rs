//! Which gossip updates a board accepts, and to which boards it forwards them.

use std::collections::BTreeMap;

use super::*;
use crate::base::id::{Epoch, Keypair, Term};
use crate::service::order::{Instance, Serving};
use crate::state::directory::Announcement;
use crate::state::table::samples::row;
use crate::state::table::{Row, Table};
use crate::trust::ticket::{Revocation, Revoked};
use crate::wire::gossip::Entry;

fn to(updates: &[(NodeId, Fact)]) -> Vec<NodeId> {
    updates.iter().map(|(to, _)| *to).collect()
}

#[test]
fn a_new_member_is_added_remembered_and_passed_on_once() {
    let mut bench = Fixture::new(3);
    let [one, two, three] = bench.peers[..] else { panic!() };
    let new = board(7, |_| ());
    let fact = Fact::Joined(Box::new(new.joined()));
    let effects = bench.facts(2_000, one, fact.clone());
    assert_eq!(bench.standing(new.id()), Liveness::Up);
    assert!(matches!(&effects[..], [Effect::Event(Event::MemberUp { incarnation: 1, .. })]));
    assert!(matches!(&bench.membership.take_notices()[..], [Notice::Remember(_)]));
    let mut others = vec![two, three];
    others.sort_unstable();
    assert_eq!(to(&bench.flush_outbox()), others);
    assert!(bench.membership.rings_stale);
    assert_eq!(bench.facts(2_001, two, fact), [], "the member is known already");
    assert_eq!((bench.flush_outbox(), bench.membership.take_notices()), (vec![], vec![]));
    let own = board(0, |_| ()).joined();
    assert_eq!(
        bench.facts(2_002, two, Fact::Joined(Box::new(own))),
        [],
        "a board knows its own record best"
    );
    let foreign = Joined { credential: new.joined().credential, ..board(8, |_| ()).joined() };
    let effects = bench.facts(2_003, two, Fact::Joined(Box::new(foreign)));
    assert_eq!(misbehaved(&effects), Some(two), "the credential belongs to another board");
}

#[test]
fn a_record_with_a_higher_incarnation_replaces_the_known_one() {
    let mut bench = Fixture::new(3);
    let [one, two, _] = bench.peers[..] else { panic!() };
    let alive = |number, incarnation| {
        Fact::Alive(Box::new(with_incarnation(number, incarnation).signed().clone()))
    };
    bench.facts(1_900, two, Fact::Alert { subject: one, incarnation: FIRST, by: two });
    bench.flush_outbox();
    let effects = bench.facts(2_000, two, alive(1, 3));
    assert_eq!(
        effects,
        [Effect::Event(Event::Refuted { node: one })],
        "the member was up all the time"
    );
    assert_eq!(bench.test_board.members.get(&one).unwrap().incarnation(), Incarnation(3));
    assert_eq!(bench.flush_outbox().len(), 2);
    assert_eq!(bench.membership.take_notices(), [], "its addresses have not changed");
    for incarnation in [2, 3] {
        bench.facts(2_001, two, alive(1, incarnation));
        assert_eq!(bench.test_board.members.get(&one).unwrap().incarnation(), Incarnation(3));
    }
    bench.facts(2_002, two, alive(9, 2));
    assert!(
        bench.test_board.members.get(&board(9, |_| ()).id()).is_none(),
        "new members come as `Joined`"
    );
    let forged =
        Signed::seal(&with_incarnation(1, 9).record().clone(), &Keypair::from_seed(&[77; 32]))
            .unwrap();
    let effects = bench.facts(2_003, two, Fact::Alive(Box::new(forged)));
    assert_eq!(misbehaved(&effects), Some(two));
    assert_eq!(bench.flush_outbox(), []);
}

#[test]
fn a_member_that_leaves_can_come_back() {
    let mut bench = Fixture::new(3);
    let [one, two, _] = bench.peers[..] else { panic!() };
    let left = |of: &OwnIdentity| Fact::Left(Box::new(of.leave()));
    bench.facts(2_000, two, left(&with_incarnation(1, 2)));
    assert_eq!(bench.standing(one), Liveness::Up, "this is another incarnation");
    let forged = Leave { node: one, incarnation: FIRST };
    let forged = Signed::seal(&forged, &Keypair::from_seed(&[77; 32])).unwrap();
    let effects = bench.facts(2_000, two, Fact::Left(Box::new(forged)));
    assert_eq!((misbehaved(&effects), bench.standing(one)), (Some(two), Liveness::Up));
    let leave = left(&board(1, |_| ()));
    let effects = bench.facts(2_001, two, leave.clone());
    assert!(matches!(effects[..], [Effect::Event(Event::MemberLeft { node, .. })] if node == one));
    assert!(bench.membership.rings_stale && bench.flush_outbox().iter().all(|(to, _)| *to != two));
    assert_eq!(bench.facts(2_002, two, leave), [], "this is known already");
    bench.facts(2_003, two, Fact::Down { subject: one, incarnation: FIRST });
    assert_eq!(bench.standing(one), Liveness::Left, "a member that left is not declared down");
    bench.facts(2_004, two, Fact::Alive(Box::new(with_incarnation(1, 2).signed().clone())));
    assert_eq!(bench.standing(one), Liveness::Up);
}

#[test]
fn a_board_that_leaves_tells_all_linked_boards_at_once() {
    let mut bench = Fixture::new(3);
    let sent = bench.sent(2_000, |m, ctx| m.leave(ctx));
    let leaves = |message| match message {
        Message::News(updates) => matches!(updates.known().facts[..], [Fact::Left(_)]),
        _ => false,
    };
    assert_eq!(sent.into_iter().filter(|(_, message)| leaves(message.clone())).count(), 3);
}

#[test]
fn a_board_of_wire_version_1_gets_gossip_in_the_form_that_it_reads() {
    let mut bench = Fixture::new(1);
    let old = bench.test_board.member(9, |config| config.board.wire = (1, 1));
    bench.test_board.links(old);
    let sent = bench.sent(2_000, |m, ctx| m.leave(ctx));
    let forms = sent.iter().map(|(to, message)| (*to == old, message.name()));
    assert_eq!(forms.collect::<BTreeMap<_, _>>(), [(false, "News"), (true, "Facts")].into());
}

#[test]
fn a_revoked_board_is_out_and_stays_out() {
    let mut bench = Fixture::new(3);
    let [one, two, _] = bench.peers[..] else { panic!() };
    let mesh = bench.test_board.ctx(0).me.belonging.mesh;
    let revocation = Revocation { mesh, target: Revoked::Node(one), at: 0 };
    let by = |seed| Signed::seal(&revocation, &Keypair::from_seed(&[seed; 32])).unwrap();
    let effects = bench.facts(2_000, two, Fact::Revoked(Box::new(by(9))));
    assert_eq!((misbehaved(&effects), bench.standing(one)), (Some(two), Liveness::Up));
    let root = 1;
    bench.facts(2_001, two, Fact::Revoked(Box::new(by(root))));
    assert_eq!(bench.standing(one), Liveness::Left);
    assert!(matches!(&bench.membership.take_notices()[..], [Notice::Revoked(..)]));
    assert!(bench.membership.rings_stale && !bench.flush_outbox().is_empty());
    bench.facts(2_002, two, Fact::Revoked(Box::new(by(root))));
    assert_eq!((bench.membership.take_notices(), bench.flush_outbox()), (vec![], vec![]));
    // The revoked board still runs, and `two` has not received the revocation.
    bench.facts(2_002, two, Fact::Alive(Box::new(with_incarnation(1, 5).signed().clone())));
    assert_eq!(bench.standing(one), Liveness::Left);
    bench.facts(2_002, two, Fact::Alert { subject: two, incarnation: FIRST, by: one });
    assert!(bench.membership.suspicions.get(&two).is_none(), "its alerts do not count");
    assert_eq!(bench.flush_outbox(), vec![]);
    bench.test_board.members.remove(&one);
    bench.facts(2_003, two, Fact::Joined(Box::new(with_incarnation(1, 5).joined())));
    assert!(bench.test_board.members.get(&one).is_none());
    let joined = board(1, |_| ()).joined();
    bench.act(2_004, |m, ctx| m.reload(ctx, joined));
    assert!(
        bench.test_board.members.get(&one).is_none(),
        "the journal does not bring it back either"
    );
    bench.membership.rings_stale = false;
    bench.act(2_005, |m, ctx| m.reload(ctx, board(8, |_| ()).joined()));
    assert!(
        bench.test_board.members.get(&board(8, |_| ()).id()).is_some()
            && bench.membership.rings_stale
    );
}

const DAY: u64 = 86_400;
/// When the operator has revoked the ticket of the guests.
const REVOKED: u64 = 1_800_000_000;

/// A board with three members, ten days after the revocation.
fn after_the_revocation() -> Fixture {
    let mut bench = Fixture::new(3);
    bench.test_board.time.read_clock(REVOKED + 10 * DAY, at(0));
    bench
}

fn revocation(guest: &OwnIdentity, at: u64) -> Fact {
    let target = Revoked::Ticket(guest.belonging.credential.ticket.digest());
    let revocation = Revocation { mesh: guest.belonging.mesh, target, at };
    Fact::Revoked(Box::new(Signed::seal(&revocation, &Keypair::from_seed(&[1; 32])).unwrap()))
}

#[test]
fn a_board_that_joined_after_the_revocation_cannot_admit_others() {
    let latecomer = guest(7, &board(1, |_| ()), REVOKED + 2 * DAY);
    // The dates of these admissions are false. The second admission is signed by a key that is no member.
    let second = [guest(8, &latecomer, REVOKED - DAY), guest(9, &board(30, |_| ()), REVOKED - DAY)];
    for revoked_first in [true, false] {
        let mut bench = after_the_revocation();
        let two = bench.peers[1];
        let mut updates: Vec<Fact> = [&latecomer, &second[0], &second[1]]
            .map(|board| Fact::Joined(Box::new(board.joined())))
            .into();
        updates.insert(if revoked_first { 0 } else { 3 }, revocation(&latecomer, REVOKED));
        for fact in updates {
            bench.facts(2_000, two, fact);
        }
        let came_in = |board: &OwnIdentity| bench.test_board.members.get(&board.id()).is_some();
        assert!(![&latecomer, &second[0], &second[1]].into_iter().any(came_in), "{revoked_first}");
    }
}

#[test]
fn revoking_a_ticket_drops_no_board_because_of_a_wrong_clock_and_no_voter() {
    let years = 3 * 365 * DAY;
    let came = [(7, REVOKED + 7200), (8, REVOKED + years), (9, REVOKED + 2 * DAY)];
    let [wrong_zone, years_ahead, voter] = came.map(|(n, at)| guest(n, &board(1, |_| ()), at));
    let mut bench = after_the_revocation();
    let two = bench.peers[1];
    let mut table = Table { voters: List::capped([voter.id()]), ..Table::default() };
    table.version.number = 1;
    assert!(bench.test_board.directory.put(Announcement { master: two, table }));
    for board in [&wrong_zone, &years_ahead, &voter] {
        bench.facts(2_000, two, Fact::Joined(Box::new(board.joined())));
    }
    bench.facts(2_001, two, revocation(&voter, REVOKED));
    for board in [&wrong_zone, &years_ahead, &voter] {
        assert!(bench.test_board.members.get(&board.id()).is_some(), "{}", board.record().name);
    }
}

/// A board that has not received the revocation admits the holder of the ticket.
#[test]
fn a_board_that_came_in_with_a_revoked_ticket_is_no_member_in_whatever_order_the_facts_arrive() {
    let host = board(1, |_| ());
    let [early, late] =
        [(7, REVOKED + DAY), (8, REVOKED + DAY + 1)].map(|(n, at)| guest(n, &host, at));
    let ticket = early.belonging.credential.ticket.digest();
    assert_eq!(ticket, late.belonging.credential.ticket.digest());
    let revoked = |at| revocation(&early, at);
    let joined = |board: &OwnIdentity| Fact::Joined(Box::new(board.joined()));
    let orders = [
        [joined(&early), joined(&late), revoked(REVOKED)],
        [revoked(REVOKED), joined(&early), joined(&late)],
        [joined(&late), revoked(REVOKED), joined(&early)],
    ];
    let mut views = Vec::new();
    for (nth, updates) in orders.into_iter().enumerate() {
        let mut bench = after_the_revocation();
        let two = bench.peers[1];
        // The operator has revoked the ticket twice, and the later date arrived first.
        bench.facts(1_999, two, revoked(REVOKED + 9));
        for fact in updates {
            assert_eq!(misbehaved(&bench.facts(2_000, two, fact)), None);
        }
        let known = [&early, &late].map(|it| bench.test_board.members.get(&it.id()).is_some());
        assert_eq!(known, [true, false], "order {nth}");
        views.push(bench.test_board.members.view_hash());
        let sent_away =
            |notice: &Notice| matches!(notice, Notice::CameTooLate(node, _) if *node == late.id());
        assert_eq!(bench.membership.take_notices().iter().any(sent_away), nth != 1);
        let reported = bench.flush_outbox().contains(&(two, revoked(REVOKED)));
        assert_eq!(
            reported,
            nth == 1,
            "who vouches for the latecomer has not heard of the revocation"
        );
    }
    assert!(views.windows(2).all(|two| two[0] == two[1]));
}

#[test]
fn boards_that_came_before_and_after_a_revocation_agree() {
    let (mut before, mut after) = (Fixture::new(3), Fixture::new(3));
    let [one, two, _] = before.peers[..] else { panic!() };
    after.test_board.members.remove(&one);
    assert_ne!(before.test_board.members.view_hash(), after.test_board.members.view_hash());
    let mesh = before.test_board.ctx(0).me.belonging.mesh;
    for (bench, at) in [(&mut before, 5), (&mut after, 6)] {
        // The operator revoked the board twice, and each board receives a different revocation first.
        let revocation = Revocation { mesh, target: Revoked::Node(one), at };
        let signed = Signed::seal(&revocation, &Keypair::from_seed(&[1; 32])).unwrap();
        bench.facts(2_000, two, Fact::Revoked(Box::new(signed)));
        assert!(bench.test_board.members.has_left(&one));
        assert!(bench.test_board.members.entries(u64::MAX).all(|entry| entry.node != one));
    }
    assert!(
        before.test_board.members.get(&one).is_some()
            && after.test_board.members.get(&one).is_none()
    );
    assert_eq!(before.test_board.members.view_hash(), after.test_board.members.view_hash());
    // No board asks for the record of a revoked one.
    let entry = Entry { node: one, incarnation: Incarnation(9), standing: Liveness::Up };
    let entries = List::capped([entry]);
    let theirs = Entries { buckets: u64::MAX, entries, rest: false, reply: false };
    let sent = after.sent(2_001, |m, ctx| m.on_entries(ctx, two, &theirs));
    assert!(sent.iter().all(|(_, m)| !matches!(m, Message::Entries(_))));
}

fn chosen(master: NodeId, term: u64, number: u64, rows: Vec<Row>) -> Announcement {
    let mut table = Table { rows, ..Table::default() };
    (table.version.term, table.version.number) = (Term(term), number);
    Announcement { master, table }
}

#[test]
fn a_newer_table_is_passed_on_and_a_new_master_is_reported_once() {
    let mut bench = Fixture::new(3);
    let [one, two, _] = bench.peers[..] else { panic!() };
    let mut reported = |term, number| {
        let announcement = chosen(one, term, number, vec![]);
        let effects = bench.facts(2_000, two, Fact::Chosen(Box::new(announcement)));
        let names = matches!(&effects[..], [Effect::Event(Event::MasterIs { .. })]);
        (names, bench.membership.take_notices().len(), bench.flush_outbox().len())
    };
    assert_eq!(reported(1, 1), (true, 1, 2));
    assert_eq!(reported(1, 2), (false, 1, 2));
    assert_eq!(reported(1, 2), (false, 0, 0));
    assert_eq!(reported(2, 3), (true, 1, 2));
}

#[test]
fn a_master_tells_the_boards_of_a_new_row_directly() {
    let mut bench = Fixture::new(3);
    let me = bench.me;
    let [far, unlinked, other] = [30, 31, 32].map(|number| bench.test_board.peer(number));
    bench.test_board.links.on_disconnected(&unlinked, "gone".to_owned(), at(1_000));
    let before = row("db", other, None);
    let first = chosen(me, 1, 1, vec![before.clone()]);
    bench.act(2_000, |m, ctx| m.announce(ctx, first.into(), None));
    bench.flush_outbox();
    let rows = vec![before, row("kv", far, Some(unlinked))];
    let next = chosen(me, 1, 2, rows.clone());
    bench.act(3_000, |m, ctx| m.announce(ctx, next.into(), None));
    let reported = to(&bench.flush_outbox());
    assert!(reported.contains(&far) && !reported.contains(&other), "{reported:?}");
    assert_eq!(
        [far, unlinked, other].map(|n| bench.test_board.links.requested_until(&n)),
        [at(8_000), at(8_000), at(0)]
    );
    let mut bench = Fixture::new(3);
    let sender = bench.peers[0];
    let far = bench.test_board.peer(30);
    bench.test_board.set_table(1, vec![]);
    bench.act(3_000, |m, ctx| m.announce(ctx, chosen(sender, 1, 2, rows).into(), Some(sender)));
    assert!(!to(&bench.flush_outbox()).contains(&far), "only the master tells them directly");
}

#[test]
fn a_board_with_an_older_table_gets_the_newest_one_now_and_then() {
    let mut bench = Fixture::new(1);
    let peer = bench.peers[0];
    let reported = |bench: &mut Fixture, ms| bench.sent(ms, |m, ctx| m.send_table(ctx, peer)).len();
    assert_eq!(reported(&mut bench, 2_000), 0, "there is no table");
    bench.test_board.set_table(1, vec![]);
    assert_eq!(reported(&mut bench, 2_000), 1);
    assert_eq!(reported(&mut bench, 2_999), 0);
    assert_eq!(reported(&mut bench, 3_000), 1);
    bench.test_board.set_table(2, vec![]);
    assert_eq!(reported(&mut bench, 3_001), 1, "a newer table is sent at once");
    bench.act(3_002, |m, ctx| m.on_link_lost(ctx, peer));
    assert_eq!(reported(&mut bench, 3_003), 1, "a new link starts anew");
}

#[test]
fn only_its_own_board_can_say_where_a_service_runs() {
    let mut bench = Fixture::new(3);
    let [one, two, _] = bench.peers[..] else { panic!() };
    let serving = |node, stamp| Serving {
        instance: Instance { service: row("kv", one, None).service, ordinal: 0 },
        epoch: Epoch(3),
        life: FIRST,
        stamp,
        node,
        runs: true,
        spec: [5; 32],
        why: Default::default(),
        endpoints: List::new(),
        later: Default::default(),
    };
    let sealed = |node, stamp, by: u8| {
        Fact::Serving(Box::new(
            Signed::seal(&serving(node, stamp), &Keypair::from_seed(&[by; 32])).unwrap(),
        ))
    };
    let known = |bench: &Fixture| {
        bench.test_board.directory.serving(&serving(one, 0).instance).map(|s| s.stamp)
    };
    bench.test_board.set_table(1, vec![Row { epoch: Epoch(3), ..row("kv", one, None) }]);
    // The seed of a board's key is 10 plus its number.
    assert_eq!(misbehaved(&bench.facts(2_000, two, sealed(one, 1, 12))), Some(two));
    let stranger = board(9, |_| ()).id();
    bench.facts(2_000, two, sealed(stranger, 1, 19));
    assert_eq!((known(&bench), bench.flush_outbox()), (None, vec![]));
    bench.facts(2_000, two, sealed(one, 2, 11));
    assert_eq!((known(&bench), bench.flush_outbox().len()), (Some(2), 2));
    bench.facts(2_000, two, sealed(one, 1, 11));
    assert_eq!((known(&bench), bench.flush_outbox().len()), (Some(2), 0), "the statement is older");
}

#[test]
fn an_alert_against_the_present_incarnation_counts_and_is_passed_on_once() {
    let mut bench = Fixture::new(3);
    let [one, two, three] = bench.peers[..] else { panic!() };
    let alert = |incarnation, by| Fact::Alert { subject: one, incarnation, by };
    let stranger = board(9, |_| ()).id();
    for fact in [alert(Incarnation(0), two), alert(Incarnation(2), two), alert(FIRST, stranger)] {
        assert_eq!(bench.facts(2_000, two, fact), []);
    }
    assert_eq!(
        bench.facts(2_000, two, Fact::Alert { subject: stranger, incarnation: FIRST, by: two }),
        []
    );
    let suspected = [Effect::Event(Event::Suspected { node: one, by: two })];
    assert_eq!(bench.facts(2_000, three, alert(FIRST, two)), suspected);
    let reported = to(&bench.flush_outbox());
    assert!(reported.contains(&two) && !reported.contains(&three), "{reported:?}");
    assert_eq!(bench.facts(2_000, three, alert(FIRST, two)), []);
    bench.test_board.members.set_standing(&one, Liveness::Down, at(2_001));
    assert_eq!(bench.facts(2_001, two, alert(FIRST, three)), []);
}

#[test]
fn a_member_is_declared_down_only_at_the_named_incarnation() {
    let mut bench = Fixture::new(3);
    let [one, two, _] = bench.peers[..] else { panic!() };
    let down = |incarnation| Fact::Down { subject: one, incarnation };
    assert_eq!(bench.facts(2_000, two, down(Incarnation(2))), []);
    let effects = bench.facts(2_000, two, down(FIRST));
    assert!(
        matches!(effects[..], [Effect::Event(Event::MemberDown { alerters: 0, .. })]),
        "{effects:?}"
    );
    assert_eq!(bench.facts(2_000, two, down(FIRST)), []);
}

#[test]
fn a_suspected_board_refutes_alerts_against_its_present_incarnation() {
    let mut bench = Fixture::new(2);
    let (me, peer) = (bench.me, bench.peers[0]);
    let mut refutes = |fact| {
        let effects = bench.facts(2_000, peer, fact);
        (bench.membership.take_notices(), misbehaved(&effects).is_some())
    };
    let alert = |incarnation| Fact::Alert { subject: me, incarnation, by: peer };
    let refute = |incarnation| vec![Notice::Refute(incarnation)];
    assert_eq!(refutes(alert(Incarnation(0))), (vec![], false), "an earlier incarnation");
    assert_eq!(refutes(alert(FIRST)), (refute(FIRST), false));
    assert_eq!(refutes(Fact::Down { subject: me, incarnation: FIRST }), (refute(FIRST), false));
    let most = Incarnation(1 + (1 << 32));
    assert_eq!(refutes(alert(most)), (refute(most), false), "an incarnation that it forgot");
    assert_eq!(refutes(alert(Incarnation(most.0 + 1))), (vec![], true));
}
