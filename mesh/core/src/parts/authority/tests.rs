//! Tests of the authority part of a single board, with a disk that writes at once.

mod candidate;
mod fitness;
mod master;
mod partner;
mod recovery;
mod setback;
mod support;
mod voter;

use super::*;
use crate::interface::io::Effect;
use crate::parts::call_context::samples::{self, TestBoard};
use crate::state::table::{Row, Voters};
use crate::state::voters::Confirmation;
use crate::wire::Message;
use crate::wire::authority::{App, AppOk, PreVote, PreVoteOk, Signs, Vote, VoteOk};

/// All times here count from this one, in milliseconds. An answer with `sent` 0 does not count for a lease.
const START: u64 = 1_000;
/// The term in which the first placement table of the fixture was committed.
const BEFORE: Term = Term(4);

fn at(ms: u64) -> Time {
    samples::at(START + ms)
}

struct Fixture {
    test_board: TestBoard,
    authority: Authority,
    me: NodeId,
    /// The other two voters.
    one: NodeId,
    two: NodeId,
}

impl Fixture {
    /// One of three voters, linked to the other two. It remembers their table, and that it promised a lease.
    fn remembering(lease_ms: u32, rows: Vec<Row>) -> Self {
        let mut test_board = TestBoard::new();
        let (me, one, two) = (test_board.add_self(), test_board.peer(1), test_board.peer(2));
        let version = Version { term: BEFORE, number: 7, ..Version::default() };
        let voters = List::capped([me, one, two]);
        let table = Table { version, voters, rows, ..Table::default() };
        let stored = VoterState { term: BEFORE, vote: None, lease_ms };
        let authority = Authority::new(Preset::LAN, stored, Some(table), at(0));
        Self { test_board, authority, me, one, two }
    }

    fn new() -> Self {
        Self::remembering(0, Vec::new())
    }

    /// The master of the next term, elected at `ms`, with a committed table.
    fn elected(ms: u64) -> Self {
        Self::elected_with(ms, Vec::new())
    }

    fn elected_with(ms: u64, rows: Vec<Row>) -> Self {
        let mut bench = Self::remembering(0, rows);
        bench.act(ms, Authority::handle_timeout);
        let (one, term) = (bench.one, Term(BEFORE.0 + 1));
        bench.act(ms, |a, ctx| a.on_pre_vote_ok(ctx, one, PreVoteOk { term, granted: true }));
        bench.act(ms, |a, ctx| a.on_vote_ok(ctx, one, VoteOk { term, granted: true }));
        bench.answered_by(ms, &[one, bench.two]);
        assert_eq!(bench.authority.leadership(at(ms)), Some((term, at(ms) + Preset::LAN.lease)));
        bench
    }

    /// The effects of a call. Records are durable at once and are left out.
    fn act(
        &mut self,
        ms: u64,
        call: impl FnOnce(&mut Authority, &mut CallContext<'_>),
    ) -> Vec<Effect> {
        call(&mut self.authority, &mut self.test_board.ctx(START + ms));
        let mut seen = Vec::new();
        loop {
            let effects = self.test_board.effects();
            if effects.is_empty() {
                return seen;
            }
            for effect in effects {
                let Effect::Persist { record, .. } = effect else {
                    seen.push(effect);
                    continue;
                };
                let stored = match record {
                    Record::Term { term, vote, lease_ms } => {
                        DurableVote::Term(VoterState { term, vote, lease_ms })
                    }
                    Record::Table(table) => DurableVote::Table(table.version),
                    Record::Voters(_) => continue,
                    other => panic!("{other:?} is not written here"),
                };
                self.authority.on_stored(&mut self.test_board.ctx(START + ms), stored);
            }
        }
    }

    /// The messages of a call, without signatures of tables.
    fn sent(
        &mut self,
        ms: u64,
        call: impl FnOnce(&mut Authority, &mut CallContext<'_>),
    ) -> Vec<Message> {
        let effects = self.act(ms, call).into_iter();
        let sent = effects.filter_map(|effect| match effect {
            Effect::Send { message: Message::Signs(_), .. } => None,
            Effect::Send { message, .. } => Some(message),
            _ => None,
        });
        sent.collect()
    }

    /// These boards confirm what the master has just sent.
    fn answered_by(&mut self, ms: u64, peers: &[NodeId]) -> Vec<Effect> {
        let mut seen = Vec::new();
        for node in peers {
            let (term, durable) = (self.authority.term, self.authority.table.version);
            let number = if *node == self.one { 1 } else { 2 };
            let confirmation =
                Confirmation::of(&self.authority.table, self.me, &self.test_board.members);
            let signature = confirmation.sign(samples::board(number, |_| ()).keypair());
            let signs = Signs { version: durable, signature };
            seen.extend(self.act(ms, |a, ctx| a.on_signs(ctx, *node, &signs)));
            let ok = AppOk { term, sent: at(ms).0, durable };
            seen.extend(self.act(ms, |a, ctx| a.on_app_ok(ctx, *node, ok)));
        }
        seen
    }

    /// Sends heartbeats from the time `from` to the time `to`. The boards in `peers` answer.
    fn beats(&mut self, from: u64, to: u64, peers: &[NodeId]) {
        for ms in (from..=to).step_by(250) {
            self.act(ms, Authority::handle_timeout);
            self.answered_by(ms, peers);
        }
    }

    fn is_leader(&self) -> bool {
        matches!(self.authority.role, Role::Leader(_))
    }
}

fn misbehaved(effects: &[Effect]) -> bool {
    effects.iter().any(|e| matches!(e, Effect::Event(Event::Misbehaved { .. })))
}

/// A heartbeat of the master of that term, without a table.
fn heartbeat(term: u64, sent_ms: u64) -> App {
    App {
        generation: Default::default(),
        term: Term(term),
        sent: at(sent_ms).0,
        lease_ms: 1500,
        committed: Version::default(),
        table: None,
    }
}

#[test]
fn a_candidate_with_a_slow_disk_waits_until_votes_can_be_durable() {
    let tries_again = |fsync_ms| {
        let mut authority = Authority::new(Preset::LAN, VoterState::default(), None, at(0));
        authority.slow_disk = Duration::from_millis(fsync_ms);
        authority.schedule_retry(&mut TestBoard::new().ctx(START));
        authority.next_attempt
    };
    // The rank delay and the jitter add a little time.
    for (fsync_ms, wait) in [(0, 1_500), (400, 1_600), (1_000, 4_000), (60_000, 10_000)] {
        let extra = tries_again(fsync_ms).since(at(wait));
        assert!(
            tries_again(fsync_ms) >= at(wait) && extra < RANK_DELAY * 4,
            "{fsync_ms}: {extra:?}"
        );
    }
}

#[test]
fn a_slow_disk_is_noticed_at_once_and_forgotten_slowly() {
    let mut bench = Fixture::new();
    let stored = |bench: &mut Fixture, from, to| {
        bench.authority.persist_term(&mut bench.test_board.ctx(START + from), 0);
        let stored = DurableVote::Term(bench.authority.stored);
        bench.authority.on_stored(&mut bench.test_board.ctx(START + to), stored);
        bench.authority.slow_disk.as_millis()
    };
    assert_eq!(stored(&mut bench, 0, 800), 800);
    assert_eq!(stored(&mut bench, 1_000, 1_010), 700);
    assert_eq!(stored(&mut bench, 2_000, 2_900), 900);
}

#[test]
fn two_overlapping_writes_are_measured_from_the_first_one() {
    let mut bench = Fixture::new();
    bench.authority.persist_table(&mut bench.test_board.ctx(START));
    bench.authority.persist_term(&mut bench.test_board.ctx(START + 300), 0);
    let stored = DurableVote::Table(bench.authority.table.version);
    bench.authority.on_stored(&mut bench.test_board.ctx(START + 500), stored);
    assert_eq!(bench.authority.slow_disk.as_millis(), 500);
}

#[test]
fn a_founder_is_the_only_voter_and_founds_only_once() {
    let mut test_board = TestBoard::new();
    let me = test_board.add_self();
    let mut authority = Authority::new(Preset::LAN, VoterState::default(), None, at(0));
    authority.found(&mut test_board.ctx(START));
    assert_eq!(authority.table.voters, Voters::capped([me]));
    assert_eq!(authority.table.version.number, 1);
    assert_eq!(test_board.effects().len(), 1, "the table is written to the journal");
    authority.found(&mut test_board.ctx(START + 1));
    assert_eq!(test_board.effects(), []);
}

#[test]
fn a_former_master_is_bound_by_its_leases_and_waits_before_it_asks_for_votes() {
    let mut bench = Fixture::elected(0);
    let changed = VoteOk { term: Term(BEFORE.0 + 2), granted: false };
    let one = bench.one;
    let effects = bench.act(100, |a, ctx| a.on_vote_ok(ctx, one, changed));
    assert!(matches!(&effects[..], [Effect::Event(Event::SteppedDown { term: 5, .. })]));
    assert_eq!(bench.authority.master(), (None, Term(6)));
    assert!(bench.authority.promise.binds(at(1_499)) && !bench.authority.promise.binds(at(1_500)));
    assert!(bench.authority.next_attempt >= at(1_500));
    let asked = bench.authority.next_attempt.since(at(0)).as_millis() as u64 + 1;
    assert_eq!(bench.sent(asked - 1, Authority::handle_timeout), []);
    assert_eq!(bench.sent(asked, Authority::handle_timeout).len(), 2);
}

#[test]
fn a_board_without_a_vote_checks_only_now_and_then() {
    let mut test_board = TestBoard::new();
    let (me, one) = (test_board.add_self(), test_board.peer(1));
    let table = Table { voters: List::capped([one]), ..Table::default() };
    let mut authority = Authority::new(Preset::LAN, VoterState::default(), Some(table), at(0));
    authority.handle_timeout(&mut test_board.ctx(START));
    assert_eq!(test_board.sent(), []);
    assert_eq!(authority.next_attempt, at(10_000));
    authority.table.incoming = Some(List::capped([me]));
    authority.handle_timeout(&mut test_board.ctx(START + 10_000));
    assert_eq!(test_board.sent().len(), 1, "the board is a voter now");
}

#[test]
fn after_a_restart_a_voter_is_silent_for_its_longest_promise() {
    let bench = Fixture::remembering(1_500, Vec::new());
    let free = at(0) + promised(Duration::from_millis(1_500));
    assert_eq!((bench.authority.restart_wait_until, bench.authority.next_attempt), (free, free));
    let bench = Fixture::remembering(0, Vec::new());
    assert!(bench.authority.restart_wait_until <= at(0) && bench.authority.next_attempt == at(0));
}
