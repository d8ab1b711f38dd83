//! The membership of one board alone.

mod digest;
mod facts;
mod forgotten;
mod watching;

use super::*;
use crate::interface::io::Effect;
use crate::parts::call_context::samples::{TestBoard, at, board, guest};
use crate::trust::myself::OwnIdentity;
use crate::wire::Message;
use crate::wire::gossip::{Entries, Facts};

/// The incarnation of every board at the start.
const FIRST: Incarnation = Incarnation(1);

struct Fixture {
    test_board: TestBoard,
    membership: Membership,
    me: NodeId,
    /// The other boards, by their numbers from 1.
    peers: Vec<NodeId>,
}

impl Fixture {
    /// A board that observes `peers` other boards and has a link to each. The first probes are sent, and the outbox is
    /// empty.
    fn new(peers: u8) -> Self {
        let mut test_board = TestBoard::new();
        let mut membership = Membership::new(MembershipTiming::default(), at(0));
        membership.announce_self(&mut test_board.ctx(0));
        let me = test_board.ctx(0).me.id();
        let peers = (1..=peers).map(|number| test_board.peer(number)).collect();
        membership.rings_stale = true;
        let mut bench = Self { test_board, membership, me, peers };
        bench.act(0, Membership::handle_timeout);
        bench.act(1_000, Membership::handle_timeout);
        bench
    }

    fn act(
        &mut self,
        ms: u64,
        call: impl FnOnce(&mut Membership, &mut CallContext<'_>),
    ) -> Vec<Effect> {
        call(&mut self.membership, &mut self.test_board.ctx(ms));
        self.test_board.effects()
    }

    /// The messages that a call sends, and their receivers.
    fn sent(
        &mut self,
        ms: u64,
        call: impl FnOnce(&mut Membership, &mut CallContext<'_>),
    ) -> Vec<(NodeId, Message)> {
        call(&mut self.membership, &mut self.test_board.ctx(ms));
        self.test_board.sent()
    }

    /// Flushes the outbox. Returns each fact with its receiver.
    fn flush_outbox(&mut self) -> Vec<(NodeId, Fact)> {
        let messages = self.membership.outbox.flush(at(1_000_000), Duration::ZERO);
        let each = |(to, facts): (NodeId, Facts)| facts.facts.into_iter().map(move |f| (to, f));
        messages.into_iter().flat_map(each).collect()
    }

    fn facts(&mut self, ms: u64, from: NodeId, fact: Fact) -> Vec<Effect> {
        self.act(ms, |m, ctx| m.on_facts(ctx, from, Facts { facts: List::capped([fact]) }))
    }

    /// The observed board answers the probe of that number.
    fn ack(&mut self, ms: u64, from: NodeId, seq: u64) {
        let view = self.test_board.ctx(ms).view_hash();
        self.act(ms, |m, ctx| m.on_probe_ack(ctx, from, ProbeAck { seq, view }));
    }

    fn standing(&self, node: NodeId) -> Liveness {
        self.test_board.members.get(&node).expect("a member").standing
    }

    fn seq(&self, node: NodeId) -> u64 {
        // The member was probed only once.
        assert!(self.membership.watch(&node).is_some());
        1
    }
}

/// That board with a higher incarnation: after a restart or a refutation.
fn with_incarnation(number: u8, incarnation: u64) -> OwnIdentity {
    let mut board = board(number, |_| ());
    board.on_reserved(Incarnation(1_000));
    board.rise_above(Incarnation(incarnation - 1)).expect("it is reserved");
    assert_eq!(board.record().incarnation, Incarnation(incarnation));
    board
}

fn misbehaved(effects: &[Effect]) -> Option<NodeId> {
    effects.iter().find_map(|effect| match effect {
        Effect::Event(Event::Misbehaved { node, .. }) => Some(*node),
        _ => None,
    })
}

#[test]
fn a_board_that_is_down_and_comes_back_with_the_same_incarnation_is_notified() {
    let mut bench = Fixture::new(1);
    let peer = bench.peers[0];
    let admitted = |bench: &mut Fixture, identity: OwnIdentity| {
        let (record, joined) = (identity.record().clone(), identity.joined());
        bench.act(2_000, |m, ctx| m.on_admitted(ctx, peer, record, joined))
    };
    bench.test_board.members.set_standing(&peer, Liveness::Down, at(1_500));
    admitted(&mut bench, board(1, |_| ()));
    assert_eq!(bench.standing(peer), Liveness::Down, "only the board itself can refute that");
    let reported = bench.flush_outbox();
    assert!(
        reported.contains(&(peer, Fact::Down { subject: peer, incarnation: FIRST })),
        "{reported:?}"
    );
    let effects = admitted(&mut bench, with_incarnation(1, 2));
    assert_eq!(bench.standing(peer), Liveness::Up);
    let up = |e: &Effect| matches!(e, Effect::Event(Event::MemberUp { incarnation: 2, .. }));
    assert!(effects.iter().any(up));
}

#[test]
fn one_side_of_a_new_link_compares_and_both_if_one_is_a_new_member() {
    let mut bench = Fixture::new(9);
    let compares = |bench: &mut Fixture, number: u8| {
        let other = board(number, |_| ());
        let (record, joined, node) = (other.record().clone(), other.joined(), other.id());
        bench.test_board.links(node);
        let sent = bench.sent(2_000, |m, ctx| m.on_admitted(ctx, node, record, joined));
        (node, sent.iter().any(|(to, m)| *to == node && matches!(m, Message::Summary(_))))
    };
    for number in 1..=9 {
        let (node, compared) = compares(&mut bench, number);
        assert_eq!(compared, bench.me < node);
    }
    for number in 20..=29 {
        assert!(compares(&mut bench, number).1, "a stranger");
    }
}

#[test]
fn the_next_timeout_is_always_later_than_now() {
    let mut bench = Fixture::new(3);
    let mut now = at(1_000);
    while now < at(8_000) {
        let due = bench.membership.poll_timeout().expect("it probes").at;
        // A new link has the longest timeout.
        assert!(due > now && due <= now + Duration::from_secs(3), "{due:?} after {now:?}");
        now = due;
        let ms = now.since(at(0)).as_micros() as u64 / 1_000 + 1;
        now = at(ms);
        bench.act(ms, Membership::handle_timeout);
    }
    let mut alone = Fixture::new(0);
    alone.act(1_001, Membership::handle_timeout);
    let due = alone.membership.poll_timeout().expect("it wanders");
    assert_eq!((due.at, due.reason), (at(15_000), "wander"));
    alone.membership.rings_stale = true;
    assert_eq!(alone.membership.poll_timeout().expect("rings").reason, "rings");
}
