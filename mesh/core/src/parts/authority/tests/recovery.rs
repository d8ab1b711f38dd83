//! Forced recovery of a mesh without a majority.

use super::*;
use crate::interface::reason::NotRecovered;
use crate::service::order::samples::order;
use crate::service::order::{Action, SignedOrder};
use crate::state::directory::Announcement;
use crate::state::table::Generation;

/// A recovery order in the format of release 0.1.0.
fn recovery_order(dead: &[NodeId]) -> SignedOrder {
    let dead = List::capped(dead.iter().copied());
    order(1, Action::RecoverMesh { dead, begins: 0, alone: None })
}

fn next(dead: &[NodeId]) -> Generation {
    Generation::default().next(&recovery_order(dead).hash())
}

fn recover(bench: &mut Fixture, ms: u64, dead: &[NodeId]) -> Result<(), NotRecovered> {
    let signed = recovery_order(dead);
    let decoded = signed.order.peek().unwrap();
    bench.authority.recover_by_force(&mut bench.test_board.ctx(START + ms), &signed, &decoded)
}

#[test]
fn a_forced_recovery_is_refused_if_it_is_not_needed() {
    let mut bench = Fixture::new();
    let (me, one, two) = (bench.me, bench.one, bench.two);
    let asks = recover;
    assert_eq!(asks(&mut bench, 0, &[one]), Err(NotRecovered::EnoughLive));
    bench.authority.promise.hold_until(at(100));
    assert_eq!(asks(&mut bench, 99, &[one, two]), Err(NotRecovered::MasterKnown));
    assert_eq!(asks(&mut bench, 100, &[one, two]), Ok(()));
    assert_eq!(bench.authority.table.voters, Voters::capped([me]));
    assert_eq!(bench.authority.table.version.generation, next(&[one, two]));
    assert_eq!(
        (bench.authority.table.version.term, bench.authority.table.version.number),
        (BEFORE, 8)
    );

    let mut master = Fixture::elected(0);
    assert_eq!(asks(&mut master, 1, &[one, two]), Err(NotRecovered::MasterKnown));
    let mut knows_none = Fixture::new();
    knows_none.authority.table = Table::default();
    assert_eq!(asks(&mut knows_none, 0, &[]), Err(NotRecovered::NoTable));
    let mut volatile = Fixture::new();
    volatile.test_board = TestBoard::of(|config| config.board.durable = false);
    assert_eq!(asks(&mut volatile, 0, &[one, two]), Err(NotRecovered::Volatile));
}

#[test]
fn leases_of_a_lost_master_run_out_before_the_recovered_mesh_decides() {
    let mut bench = Fixture::new();
    let dead = [bench.one, bench.two];
    recover(&mut bench, 0, &dead).unwrap();
    bench.act(0, |_, _| ());
    assert!(bench.authority.promise.binds(at(4_999)) && !bench.authority.promise.binds(at(5_000)));
    assert!(bench.authority.next_attempt >= at(5_000));
    let mut slow = Fixture::new();
    slow.authority.preset = Preset { lease: Duration::from_secs(20), ..Preset::LAN };
    recover(&mut slow, 0, &dead).unwrap();
    assert_eq!(slow.authority.promise.until(), at(0) + promised(Duration::from_secs(20)));
}

fn announced(bench: &mut Fixture, version: Version, drained: Vec<NodeId>) -> Vec<Effect> {
    let voters = List::capped([bench.one]);
    let table = Table { version, voters, drained, ..Table::default() };
    assert!(
        bench.test_board.directory.put(Announcement { master: bench.one, table }),
        "it is newer"
    );
    bench.act(10, Authority::on_announced)
}

#[test]
fn a_follower_that_was_a_voter_stores_each_table_and_asks_for_no_other_orders() {
    let mut bench = Fixture::new();
    let (me, one) = (bench.me, bench.one);
    let rows = vec![crate::state::table::samples::row("kv", one, Some(bench.two))];
    let version = Version { term: BEFORE, number: 20, ..Version::default() };
    let mut table = Table { version, voters: List::capped([one]), rows, ..Table::default() };
    table.extensions = table.with_followers(&[(&table.rows[0], me)]).unwrap();

    assert!(bench.test_board.directory.put(Announcement { master: one, table }));
    bench.act(10, Authority::on_announced);
    assert_eq!((bench.authority.table.version, bench.authority.durable), (version, version));
    assert!(bench.sent(20, Authority::want_specs).is_empty());

    bench.authority.master_due = at(500);
    assert!(!bench.sent(30, Authority::want_specs).is_empty(), "a master wants it as a voter");
}

#[test]
fn until_it_decides_a_recovered_mesh_takes_the_newest_table_that_a_board_knows() {
    let mut bench = Fixture::new();
    let (one, me) = (bench.one, bench.me);
    let dead = [bench.one, bench.two];
    recover(&mut bench, 0, &dead).unwrap();
    let earlier = |number| Version { term: BEFORE, number, ..Version::default() };
    announced(&mut bench, earlier(7), vec![one]);
    assert_eq!(bench.authority.table.drained, [], "the recovered table continues this one already");
    announced(&mut bench, earlier(20), vec![one]);
    assert_eq!(bench.authority.table.drained, [one]);
    assert_eq!(bench.authority.table.voters, Voters::capped([me]));
    let continued = Version { generation: next(&dead), ..earlier(21) };
    assert_eq!((bench.authority.table.version, bench.authority.durable), (continued, continued));
    bench.act(6_000, Authority::handle_timeout);
    assert!(bench.is_leader());
    announced(&mut bench, earlier(30), vec![]);
    assert_eq!(bench.authority.table.drained, [one], "the new master decides already");
}

#[test]
fn a_later_generation_ends_a_leadership_and_two_recoveries_are_reported() {
    let mut bench = Fixture::elected(0);
    let newer = Version { generation: next(&[]), ..Version::default() };
    let effects = announced(&mut bench, newer, vec![]);
    assert!(matches!(&effects[..], [Effect::Event(Event::SteppedDown { .. })]), "{effects:?}");
    assert_eq!((bench.authority.table.version, bench.authority.master().0), (newer, None));
    let other = Version { generation: Generation(next(&[]).0 + 1), ..Version::default() };
    let effects = announced(&mut bench, other, vec![]);
    assert!(matches!(&effects[..], [Effect::Event(Event::RecoveredTwice { generation: 1 })]));
    let mut stranger = Fixture::new();
    stranger.authority.table = Table::default();
    announced(&mut stranger, newer, vec![]);
    assert_eq!(
        stranger.authority.table,
        Table::default(),
        "a board that was never a voter keeps no table"
    );
}

#[test]
fn a_heartbeat_of_another_generation_counts_only_with_a_later_table() {
    let is_adopted = |generation, with_table: bool| {
        let mut bench = Fixture::new();
        bench.authority.table.version.generation = Generation(5 << 16);
        let one = bench.one;
        let version = Version { generation, term: Term(5), number: 1 };
        let table = with_table.then(|| Box::new(Table { version, ..Table::default() }));
        let app = App { generation, table, ..heartbeat(5, 0) };
        let sent = bench.sent(0, |a, ctx| a.on_app(ctx, one, app));
        assert_eq!(sent, [], "a master of another generation gets no answer");
        bench.authority.table.version.number == 1
    };
    let [earlier, newer] = [4 << 16, 6 << 16].map(Generation);
    assert_eq!(
        [is_adopted(earlier, true), is_adopted(newer, false), is_adopted(newer, true)],
        [false, false, true]
    );
}
