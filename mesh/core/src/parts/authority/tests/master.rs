//! The work of a master: heartbeats, changes, departures, changes of the voters.

use super::*;
use crate::parts::authority::changes::CHANGES_MAX;
use crate::service::order::Instance;
use crate::state::change::ChangeOf;
use crate::state::table::samples::row;
use crate::state::table::{DRAINED_MAX, ORDERS_MAX};
use crate::trust::effective_time::BUILD_UNIX;
use crate::wire::authority::{Clearance, Depart, Departure, Intent};
use crate::wire::gossip::Liveness;

const TERM: u64 = BEFORE.0 + 1;

fn apps(effects: &[Effect]) -> Vec<&App> {
    let sent = effects.iter().filter_map(|effect| match effect {
        Effect::Send { message: Message::App(app), .. } => Some(app),
        _ => None,
    });
    sent.collect()
}

#[test]
fn a_master_sends_heartbeats_and_its_lease_counts_from_the_answered_one() {
    let mut bench = Fixture::elected(0);
    assert_eq!(apps(&bench.act(249, Authority::handle_timeout)).len(), 0);
    let effects = bench.act(250, Authority::handle_timeout);
    let committed = bench.authority.table.version;
    let beat = App { committed, ..heartbeat(TERM, 250) };
    assert_eq!(apps(&effects), [&beat, &beat]);
    assert_eq!(bench.test_board.links.requested_until(&bench.one), at(30_250));
    bench.answered_by(250, &[bench.two]);
    let leads_until =
        |bench: &Fixture, ms| bench.authority.leadership(at(ms)).map(|(_, until)| until);
    assert_eq!(leads_until(&bench, 1_749), Some(at(1_750)), "one other voter is enough");
    assert_eq!(leads_until(&bench, 1_750), None);
    assert!(bench.authority.is_bound(&bench.test_board.ctx(START + 1_749)));
    assert!(!bench.authority.is_bound(&bench.test_board.ctx(START + 1_750)));
}

#[test]
fn a_master_that_nobody_answers_steps_down() {
    let mut bench = Fixture::elected(0);
    bench.act(1_499, Authority::handle_timeout);
    assert!(bench.is_leader());
    bench.act(2_999, Authority::handle_timeout);
    assert!(bench.is_leader(), "it was elected a moment ago");
    let effects = bench.act(3_000, Authority::handle_timeout);
    assert!(matches!(&effects[..], [Effect::Event(Event::SteppedDown { .. })]), "{effects:?}");
}

#[test]
fn a_table_is_repeated_after_a_pause_until_it_is_confirmed() {
    let mut bench = Fixture::elected(0);
    let node = bench.one;
    let drain = change(1, ChangeOf::Drain { node, drained: true });
    let first = bench.act(100, |a, ctx| a.submit(ctx, drain));
    let with_table =
        |effects: &[Effect]| apps(effects).iter().filter(|a| a.table.is_some()).count();
    assert_eq!(with_table(&first), 2);
    bench.answered_by(100, &[bench.one]);
    assert_eq!(with_table(&bench.act(599, Authority::handle_timeout)), 0);
    assert_eq!(
        with_table(&bench.act(850, Authority::handle_timeout)),
        1,
        "only one board lacks it"
    );
    bench.answered_by(850, &[bench.two]);
    assert_eq!(with_table(&bench.act(2_000, Authority::handle_timeout)), 0);
}

#[test]
fn a_table_is_chosen_and_announced_when_a_majority_has_it() {
    let mut bench = Fixture::elected(0);
    let (node, before) = (bench.two, bench.authority.committed);
    assert!(
        bench.authority.take_announcement().is_some()
            && bench.authority.take_announcement().is_none()
    );
    bench.act(10, |a, ctx| a.submit(ctx, change(1, ChangeOf::Drain { node, drained: true })));
    let term = bench.authority.term;
    let older = AppOk { term, sent: at(10).0, durable: before };
    bench.act(11, |a, ctx| a.on_app_ok(ctx, node, older));
    assert_eq!((bench.authority.committed, bench.authority.take_verdicts()), (before, vec![]));
    let effects = bench.answered_by(12, &[node]);
    let chosen = |e: &Effect| {
        matches!(e, Effect::Event(Event::TableChosen { term: TERM, number: 9, voters: 3 }))
    };
    assert!(effects.iter().any(chosen), "{effects:?}");
    assert_eq!(bench.authority.take_verdicts(), [(1, Verdict::Chosen)]);
    let announced = bench.authority.take_announcement().unwrap().announcement;
    assert_eq!((announced.master, announced.table.drained), (bench.me, vec![node]));
    assert_eq!(bench.answered_by(13, &[bench.one]), [], "it is announced only once");
}

#[test]
fn answers_to_heartbeats_that_were_never_sent_are_reported() {
    let mut bench = Fixture::elected(0);
    let (one, stranger) = (bench.one, bench.test_board.peer(9));
    let durable = bench.authority.table.version;
    let ok = |term, sent_ms| AppOk { term: Term(term), sent: at(sent_ms).0, durable };
    let mut receive = |from, ok| bench.act(500, |a, ctx| a.on_app_ok(ctx, from, ok));
    assert!(misbehaved(&receive(one, ok(TERM, 501))));
    assert!(misbehaved(&receive(
        one,
        AppOk { durable: Version { number: 99, ..durable }, ..ok(TERM, 500) }
    )));
    assert!(!misbehaved(&receive(one, ok(TERM - 1, 501))), "it belongs to an earlier term");
    assert!(!misbehaved(&receive(stranger, ok(TERM, 501))), "nobody asked it");
    let leads_until = bench.authority.leadership(at(500)).map(|(_, until)| until);
    assert_eq!(leads_until, Some(at(1_500)), "none of them extends the lease");
    bench.act(500, |a, ctx| a.on_app_ok(ctx, one, AppOk { sent: 0, ..ok(TERM, 0) }));
    assert_eq!(
        bench.authority.leadership(at(500)).map(|(_, until)| until),
        Some(at(1_500)),
        "a silent board does not extend the lease"
    );
    bench.act(500, |a, ctx| a.on_app_ok(ctx, one, ok(TERM + 1, 0)));
    assert!(!bench.is_leader(), "a later term has begun");
}

#[test]
fn while_the_voters_change_a_lease_needs_both_sides() {
    let mut bench = Fixture::elected(0);
    let new = bench.test_board.peer(3);
    bench.authority.table.incoming = Some(List::capped([bench.one, bench.two, new]));
    assert_eq!(bench.authority.leadership(at(1)).map(|(_, until)| until), Some(at(1_500)));
    bench.authority.table.incoming = Some(List::capped([bench.me, bench.one, new]));
    assert_eq!(bench.authority.leadership(at(1)).map(|(_, until)| until), Some(at(1_500)));
    bench.authority.table.incoming = Some(List::capped([new]));
    assert_eq!(bench.authority.leadership(at(1)), None);
}

fn change(id: u64, what: ChangeOf) -> Change {
    Change { id, what, order: None }
}

fn row_change(id: u64, made_for: Option<u64>, row: Option<Row>) -> Change {
    let instance = Instance { service: row_of(1).service, ordinal: 0 };
    change(id, ChangeOf::Row { instance, made_for, row })
}

fn row_of(revision: u64) -> Row {
    let node = crate::base::id::PublicKey([7; 32]);
    Row { revision, ..row("kv", node, None) }
}

/// The verdict on a change, and the number of placement table rows after it.
fn decided(bench: &mut Fixture, ms: u64, change: Change) -> (Verdict, usize) {
    bench.act(ms, |a, ctx| a.submit(ctx, change));
    bench.answered_by(ms, &[bench.one]);
    let verdicts = bench.authority.take_verdicts();
    let [(_, verdict)] = verdicts[..] else { panic!("{verdicts:?}") };
    (verdict, bench.authority.table.rows.len())
}

#[test]
fn a_row_changes_only_if_the_change_names_its_revision() {
    let mut bench = Fixture::elected(0);
    let mut submit = |made_for, row| decided(&mut bench, 1, row_change(1, made_for, row));
    assert_eq!(submit(None, None), (Verdict::Conflict, 0));
    assert_eq!(submit(Some(1), Some(row_of(0))), (Verdict::Conflict, 0), "there is no such row");
    assert_eq!(submit(None, Some(row_of(5))), (Verdict::Chosen, 1));
    assert_eq!(submit(None, Some(row_of(5))), (Verdict::Conflict, 1), "the row exists");
    assert_eq!(submit(Some(2), Some(row_of(5))), (Verdict::Conflict, 1));
    assert_eq!(submit(Some(1), Some(row_of(5))), (Verdict::Chosen, 1));
    assert_eq!(submit(Some(1), None), (Verdict::Conflict, 1), "the row has revision 2 now");
    assert_eq!(submit(Some(2), None), (Verdict::Chosen, 0));
}

#[test]
fn a_drained_board_is_listed_once_and_the_list_has_a_limit() {
    let mut bench = Fixture::elected(0);
    let node = |n: usize| crate::base::id::PublicKey([n as u8; 32]);
    for (number, drained, listed) in
        [(9, true, 1), (8, true, 2), (9, true, 2), (7, false, 2), (9, false, 1)]
    {
        decided(&mut bench, 1, change(1, ChangeOf::Drain { node: node(number), drained }));
        assert_eq!(bench.authority.table.drained.len(), listed);
    }
    assert!(bench.authority.table.is_drained(&node(8)));
    bench.authority.table.leaving = (1..=DRAINED_MAX).map(node).collect();
    let full = change(1, ChangeOf::Leave { node: node(DRAINED_MAX + 1), leaving: true });
    assert_eq!(decided(&mut bench, 1, full).0, Verdict::Full);
    let known = change(1, ChangeOf::Leave { node: node(DRAINED_MAX), leaving: true });
    assert_eq!(decided(&mut bench, 1, known).0, Verdict::Chosen);
}

#[test]
fn an_order_is_carried_out_once_until_it_expires() {
    let mut bench = Fixture::elected(0);
    let node = bench.two;
    let by =
        |order| Change { order: Some(order), ..change(1, ChangeOf::Drain { node, drained: true }) };
    let soon = BUILD_UNIX + 60;
    assert_eq!(decided(&mut bench, 1, by((77, soon))).0, Verdict::Chosen);
    assert_eq!(decided(&mut bench, 1, by((77, soon))).0, Verdict::Repeated);
    assert_eq!(decided(&mut bench, 1, by((78, soon))).0, Verdict::Chosen);
    bench.authority.table.orders = vec![(77, BUILD_UNIX), (78, BUILD_UNIX + 30)];
    assert_eq!(decided(&mut bench, 1, by((77, soon))).0, Verdict::Chosen, "it has expired");
    assert_eq!(decided(&mut bench, 1, by((78, soon))).0, Verdict::Repeated);
    bench.authority.table.orders = (0..ORDERS_MAX as u64).map(|n| (1_000 + n, soon)).collect();
    assert_eq!(decided(&mut bench, 1, by((77, soon))).0, Verdict::Full);
    let without_order = change(1, ChangeOf::Drain { node, drained: false });
    assert_eq!(
        decided(&mut bench, 1, without_order).0,
        Verdict::Chosen,
        "a change without an order takes no room"
    );
}

#[test]
fn orders_from_a_clock_that_is_ahead_never_fill_the_table() {
    let mut bench = Fixture::elected(0);
    let node = bench.two;
    let by =
        |order| Change { order: Some(order), ..change(1, ChangeOf::Drain { node, drained: true }) };
    let far = BUILD_UNIX + 80_000_000;
    bench.authority.table.orders = (0..ORDERS_MAX as u64).map(|n| (1_000 + n, far)).collect();
    bench.authority.table.orders[0] = (5, BUILD_UNIX + 60);
    assert_eq!(decided(&mut bench, 1, by((77, BUILD_UNIX + 60))).0, Verdict::Chosen);
    assert_eq!(decided(&mut bench, 1, by((5, BUILD_UNIX + 60))).0, Verdict::Repeated);
}

#[test]
fn changes_wait_for_the_version_in_flight_and_then_share_the_next_one() {
    let mut bench = Fixture::elected(0);
    let drain = |id, node| change(id, ChangeOf::Drain { node, drained: true });
    let (one, two) = (bench.one, bench.two);
    let before = bench.authority.table.version.number;
    for (id, node) in [(1, one), (2, two), (3, bench.me)] {
        bench.act(1, |a, ctx| a.submit(ctx, drain(id, node)));
    }
    assert_eq!(bench.authority.table.version.number, before + 1);
    bench.answered_by(2, &[one]);
    assert_eq!(bench.authority.take_verdicts(), [(1, Verdict::Chosen)]);
    assert_eq!(bench.authority.table.version.number, before + 2);
    bench.answered_by(3, &[one]);
    assert_eq!(bench.authority.take_verdicts(), [(2, Verdict::Chosen), (3, Verdict::Chosen)]);
}

#[test]
fn a_former_master_does_not_know_whether_its_changes_are_chosen() {
    let mut bench = Fixture::elected(0);
    let node = bench.two;
    let drain = |id| change(id, ChangeOf::Drain { node, drained: true });
    for id in [1, 2] {
        bench.act(1, |a, ctx| a.submit(ctx, drain(id)));
    }
    bench.act(3_000, |a, ctx| a.submit(ctx, drain(3)));
    assert_eq!(bench.authority.take_verdicts(), [(3, Verdict::Unknown)], "its lease is over");
    bench.act(3_000, Authority::handle_timeout);
    assert_eq!(bench.authority.take_verdicts(), [(1, Verdict::Unknown), (2, Verdict::Unknown)]);
    let mut bench = Fixture::elected(0);
    bench.authority.waiting = (0..CHANGES_MAX as u64).map(drain).collect();
    bench.act(1, |a, ctx| a.submit(ctx, drain(5_000)));
    assert_eq!(bench.authority.take_verdicts(), [(5_000, Verdict::Unknown)], "too many wait");
}

#[test]
fn changing_rows_are_known_and_whether_their_epoch_changes() {
    let known = |changed: Option<Row>| {
        let mut bench = Fixture::elected_with(0, vec![row_of(9)]);
        bench.act(1, |a, ctx| a.submit(ctx, row_change(1, Some(9), changed.clone())));
        let in_flight: Vec<bool> = bench.authority.changing().map(|(_, moves)| moves).collect();
        bench.act(1, |a, ctx| a.submit(ctx, row_change(2, Some(10), changed)));
        (in_flight, bench.authority.changing().count())
    };
    assert_eq!(known(Some(Row { lost: true, ..row_of(9) })), (vec![false], 2));
    assert_eq!(known(Some(Row { epoch: crate::base::id::Epoch(4), ..row_of(9) })), (vec![true], 2));
    assert_eq!(known(Some(Row { retiring: true, ..row_of(9) })), (vec![true], 2));
    assert_eq!(known(None), (vec![true], 2));
}

/// The master's answer to a `Depart` request of `node`.
fn depart(bench: &mut Fixture, ms: u64, node: NodeId, intent: Intent) -> Option<Clearance> {
    let sent = bench.sent(ms, |a, ctx| a.on_depart(ctx, node, Depart { sent: 3, intent }));
    sent.into_iter().find_map(|message| match message {
        Message::Departure(Departure { sent, word: verdict }) => {
            assert_eq!(sent, 3, "the answer names the question");
            Some(verdict)
        }
        _ => None,
    })
}

#[test]
fn a_board_leaves_when_that_is_part_of_a_chosen_table() {
    let mut bench = Fixture::elected(0);
    let host = bench.test_board.peer(3);
    let (one, two) = (bench.one, bench.two);
    assert_eq!(
        depart(&mut bench, 499, host, Intent::Asks),
        Some(Clearance::Wait),
        "the master was elected a moment ago"
    );
    bench.beats(250, 500, &[one, two]);
    assert_eq!(depart(&mut bench, 500, host, Intent::Asks), Some(Clearance::Go));
    assert_eq!(bench.authority.table.leaving, [], "asking changes nothing");
    assert_eq!(depart(&mut bench, 501, host, Intent::Leaves), Some(Clearance::Wait));
    assert_eq!(bench.authority.table.leaving, [host]);
    assert_eq!(
        depart(&mut bench, 502, host, Intent::Leaves),
        Some(Clearance::Wait),
        "not chosen yet"
    );
    bench.answered_by(503, &[one, two]);
    assert_eq!(depart(&mut bench, 504, host, Intent::Leaves), Some(Clearance::Go));
    assert_eq!(depart(&mut bench, 505, host, Intent::Stays), None);
    assert_eq!(bench.authority.table.leaving, []);
    bench.answered_by(506, &[one, two]);
    let before = bench.authority.table.version;
    assert_eq!(depart(&mut bench, 507, host, Intent::Stays), None);
    assert_eq!(bench.authority.table.version, before, "the table says so already");
}

#[test]
fn a_voter_that_is_needed_stays_until_another_board_takes_its_place() {
    let mut bench = Fixture::elected(0);
    let (one, two, me) = (bench.one, bench.two, bench.me);
    bench.beats(250, 500, &[one, two]);
    assert_eq!(
        depart(&mut bench, 500, one, Intent::Asks),
        Some(Clearance::Go),
        "two of three are left"
    );
    let own =
        bench.authority.judge_departure(&mut bench.test_board.ctx(START + 500), me, Intent::Asks);
    assert_eq!(own, Some(Clearance::Go));
    bench.beats(750, 1_250, &[one]);
    assert_eq!(
        depart(&mut bench, 1_250, one, Intent::Asks),
        Some(Clearance::Needed),
        "the third voter is silent"
    );
    bench.test_board.members.set_standing(&two, Liveness::Left, at(1_250));
    bench.test_board.peer(3);
    assert_eq!(
        depart(&mut bench, 1_251, one, Intent::Asks),
        Some(Clearance::Wait),
        "another board will become a voter"
    );
    assert_eq!(
        Fixture::new().authority.judge_departure(
            &mut bench.test_board.ctx(START + 1),
            one,
            Intent::Asks
        ),
        None
    );
}

#[test]
fn a_master_that_leaves_steps_down_first() {
    let mut bench = Fixture::elected(0);
    let (one, two, me) = (bench.one, bench.two, bench.me);
    bench.beats(250, 500, &[one, two]);
    assert_eq!(
        depart(&mut bench, 501, me, Intent::Leaves),
        None,
        "a board sends no message to itself"
    );
    bench.answered_by(502, &[one, two]);
    let verdict =
        bench.authority.judge_departure(&mut bench.test_board.ctx(START + 503), me, Intent::Leaves);
    assert_eq!(verdict, Some(Clearance::Wait));
    bench.act(750, Authority::handle_timeout);
    assert!(!bench.is_leader(), "another board can be master");
}

#[test]
fn a_drained_master_waits_for_its_services_to_move_but_not_for_ever() {
    let steps_down = |row: fn(&Fixture) -> Row, ms| {
        let mut bench = Fixture::elected(0);
        let (one, two) = (bench.one, bench.two);
        bench.authority.table.drained = vec![bench.me];
        bench.authority.table.rows = vec![row(&bench)];
        bench.authority.table.rows.iter_mut().for_each(|row| row.spec = [5; 32]);
        bench.beats(250, ms, &[one, two]);
        !bench.is_leader()
    };
    let mine = |bench: &Fixture| row("kv", bench.me, None);
    assert!(!steps_down(mine, 20_000));
    assert!(steps_down(mine, 20_250));
    assert!(!steps_down(|bench| row("kv", bench.one, Some(bench.me)), 1_000));
    assert!(!steps_down(|b| Row { fill: Some(b.two), ..row("kv", b.one, None) }, 1_000));
    assert!(
        steps_down(|bench| row("kv", bench.one, Some(bench.two)), 1_000),
        "the master's board has no part in this service"
    );
    assert!(steps_down(|b| Row { retiring: true, ..row("kv", b.me, None) }, 1_000));
}

#[test]
fn a_silent_voter_is_replaced_when_the_new_one_has_the_table() {
    let mut bench = Fixture::elected(0);
    let (one, two) = (bench.one, bench.two);
    let new = bench.test_board.peer(3);
    bench.test_board.members.set_standing(&two, Liveness::Down, at(1_000));
    bench.beats(250, 9_750, &[one]);
    assert!(bench.authority.table.incoming.is_none());
    bench.beats(10_000, 10_000, &[one]);
    assert!(bench.authority.table.incoming.is_none(), "the new voter has not confirmed the table");
    bench.beats(10_250, 10_250, &[one, new]);
    bench.act(10_500, Authority::handle_timeout);
    let incoming = bench.authority.table.incoming.clone().expect("a change of voters");
    assert!(incoming.contains(&new) && incoming.contains(&bench.me) && !incoming.contains(&two));
    bench.answered_by(10_510, &[one, new]);
    assert_eq!(
        (bench.authority.table.voters.clone(), bench.authority.table.incoming.clone()),
        (incoming, None)
    );
}

/// For example, the board cannot verify who the voters are, or its disk is broken.
#[test]
fn a_board_that_does_not_get_ready_to_vote_is_replaced_by_another() {
    let mut bench = Fixture::elected(0);
    let (one, two) = (bench.one, bench.two);
    let new = [bench.test_board.peer(3), bench.test_board.peer(4)];
    let learns = |bench: &Fixture| new.map(|node| bench.authority.is_learner(&node));
    bench.test_board.members.set_standing(&two, Liveness::Down, at(1_000));
    bench.beats(250, 10_000, &[one]);
    let first = learns(&bench);
    assert!(first[0] != first[1], "{first:?}");
    bench.beats(10_250, 19_750, &[one]);
    assert_eq!(learns(&bench), first);
    bench.beats(20_000, 20_500, &[one]);
    let second = if first[0] { new[1] } else { new[0] };
    assert!(bench.authority.is_learner(&second));
    bench.beats(20_750, 21_000, &[one, second]);
    assert!(bench.authority.table.voters.contains(&second));
}

#[test]
fn the_table_forgets_boards_that_left_or_died_while_leaving() {
    let mut bench = Fixture::elected(0);
    let (one, two) = (bench.one, bench.two);
    let [left, dead, drained_dead] = [3, 4, 5].map(|number| bench.test_board.peer(number));
    let mut listed = vec![left, dead];
    listed.sort_unstable();
    bench.authority.table.leaving = listed;
    let mut listed = vec![left, drained_dead];
    listed.sort_unstable();
    bench.authority.table.drained = listed;
    bench.beats(250, 1_000, &[one, two]);
    assert_eq!(bench.authority.table.leaving.len(), 2);
    bench.test_board.members.set_standing(&left, Liveness::Left, at(1_000));
    for node in [dead, drained_dead] {
        bench.test_board.members.set_standing(&node, Liveness::Down, at(1_000));
    }
    bench.beats(1_250, 10_750, &[one, two]);
    assert_eq!(bench.authority.table.leaving, [dead]);
    assert_eq!(bench.authority.table.drained, [drained_dead]);
    bench.beats(11_000, 11_000, &[one, two]);
    assert_eq!(bench.authority.table.leaving, [], "it is down for longer than voters may be");
    assert_eq!(bench.authority.table.drained, [drained_dead], "a drained board may come back");
}

#[test]
fn the_next_timeout_is_a_heartbeat_or_an_election() {
    let due = |bench: &Fixture| bench.authority.poll_timeout().map(|t| (t.at, t.reason));
    assert_eq!(due(&Fixture::elected(0)), Some((at(250), "heartbeat")));
    let mut bench = Fixture::new();
    bench.authority.next_attempt = at(700);
    assert_eq!(due(&bench), Some((at(700), "election")));
}

#[test]
fn a_mesh_has_one_voter_until_three_durable_boards_are_there_to_stay() {
    let voter_count = |others: &[bool], drained: Option<usize>| {
        let mut test_board = TestBoard::new();
        let me = test_board.add_self();
        let durable = |config: &mut crate::interface::config::Config, durable| {
            config.board.durable = durable;
        };
        let peers = others.iter().zip(1..).map(|(is_durable, number)| {
            let peer = test_board.member(number, |config| durable(config, *is_durable));
            test_board.links(peer);
            peer
        });
        let peers: Vec<NodeId> = peers.collect();
        let drained = drained.map(|nth| peers[nth]).into_iter().collect();
        let table = Table { voters: List::capped([me]), drained, ..Table::default() };
        let stored = VoterState::default();
        let authority = Authority::new(Preset::LAN, stored, Some(table), at(0));
        let mut bench = Fixture { test_board, authority, me, one: me, two: me };
        bench.act(0, Authority::handle_timeout);
        bench.beats(250, 2_000, &peers);
        bench.authority.table.voters.len()
    };
    assert_eq!(voter_count(&[true], None), 1, "of two voters both would have to live");
    assert_eq!(voter_count(&[true, true], None), 3);
    assert_eq!(voter_count(&[true, false], None), 1, "one board has no durable disk");
    assert_eq!(voter_count(&[true, true], Some(0)), 1);
    assert_eq!(voter_count(&[true, true, true], Some(0)), 3);
}
