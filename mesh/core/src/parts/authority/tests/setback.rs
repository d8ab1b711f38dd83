//! A board returns from an image of the time when it was the only voter.

use super::*;
use crate::interface::journal::Durable;
use crate::state::directory::Announcement;

fn version(term: u64, number: u64) -> Version {
    Version { term: Term(term), number, ..Version::default() }
}

/// The board has elected itself with table 4/7. Its table 5/8 is not durable yet.
fn elected_alone() -> Fixture {
    let mut bench = Fixture::new();
    bench.authority.table.voters = List::capped([bench.me]);
    let ctx = &mut bench.test_board.ctx(START);
    bench.authority.handle_timeout(ctx);
    let vote = VoterState { term: Term(5), vote: Some(bench.me), lease_ms: 1_500 };
    bench.authority.on_stored(ctx, DurableVote::Term(vote));
    assert_eq!(bench.authority.table.version, version(5, 8));
    bench
}

/// The board learns that `one` has chosen this version as the only voter. Then all its writes become durable.
fn learn(bench: &mut Fixture, version: Version, is_verified: bool) {
    let table = Table { version, voters: List::capped([bench.one]), ..Table::default() };
    let announcement = Announcement { master: bench.one, table };
    let mut signed = SignedTable { announcement, open: false, by: List::default() };
    if is_verified {
        let signature = signed.what().sign(samples::board(1, |_| ()).keypair());
        signed.by = List::capped([(bench.one, signature)]);
        // This stands for the signed change of the voters.
        bench.test_board.directory.set_own_voters(&Voters::default());
        assert!(bench.test_board.directory.follow(&signed));
    }
    assert!(bench.test_board.directory.put(signed));
    bench.act(10, Authority::recall_signed_table);
}

#[test]
fn a_sole_voter_gives_up_its_table_for_a_chosen_one_that_it_lacks() {
    for chosen in [version(4, 8), version(4, 14), version(6, 15)] {
        let mut bench = elected_alone();
        learn(&mut bench, chosen, true);
        assert!(!bench.is_leader() && bench.authority.take_announcement().is_none());
        assert_eq!((bench.authority.table.version, bench.authority.durable), (chosen, chosen));
    }
}

#[test]
fn an_earlier_or_unverified_table_does_not_stop_a_sole_voter() {
    for (other, is_verified) in [(version(4, 7), true), (version(4, 14), false)] {
        let mut bench = elected_alone();
        learn(&mut bench, other, is_verified);
        assert_eq!(bench.authority.committed, version(5, 8));
    }
}

#[test]
fn a_table_that_was_given_up_is_no_floor_after_a_restart() {
    let (me, mut journal) = (Fixture::new().me, Durable::default());
    journal.apply(Record::Identity(me));
    for version in [version(4, 7), version(5, 8), version(4, 14)] {
        let table = Table { version, voters: List::capped([me]), ..Table::default() };
        journal.apply(Record::Table(Box::new(table)));
    }
    assert_eq!(journal.last_table_acted_on, version(4, 7));
}
