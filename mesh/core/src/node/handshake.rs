//! Decides which peers are admitted. Everything else that a peer sends is ignored until its `hello` was accepted.

use super::{DUPLICATE_KEY_PAUSE, LastRefusal, Node, Parts, Phase, REFUSAL_BACKOFF};
use crate::base::bounded::{List, Text};
use crate::base::id::{Incarnation, NodeId};
use crate::base::machine::Time;
use crate::base::signed::Signed;
use crate::interface::effects::Effects;
use crate::interface::io::{Effect, Event};
use crate::interface::journal::Record;
use crate::parts::ops::Purpose;
use crate::trust::admission;
use crate::trust::ticket::{Address, Revocation, Ticket};
use crate::wire::gossip::{Fact, Facts};
use crate::wire::hello::{Hello, Refusal, Refused, Welcome};

impl Node {
    pub(super) fn on_connected(
        &mut self,
        now: Time,
        peer: NodeId,
        address: &Address,
        out: &mut Effects,
    ) {
        let dialled = self.links.is_dialling(&peer);
        self.links.on_connected(peer, address, now);
        if self.phase == Phase::Running && dialled {
            self.send_hello(peer, out);
        } else if self.is_clone() {
            self.report_as_clone(peer, out);
        }
    }

    pub(super) fn on_disconnected(
        &mut self,
        now: Time,
        peer: NodeId,
        why: String,
        out: &mut Effects,
    ) {
        self.admitted.remove(&peer);
        self.refused.remove(&peer);
        self.end_rivalry(peer, out);
        if self.links.on_disconnected(&peer, why, now) {
            let (Parts { membership, .. }, mut ctx) = self.ctx(now, out);
            membership.on_link_lost(&mut ctx, peer);
        }
    }

    /// Sends `hello` first, since this node has dialled (rule `strangers-prove-first`). The transport has authenticated
    /// the peer's key. If neither the member list nor a ticket has this key, the peer is untrusted. It then gets a bare
    /// `hello`, which only proves membership.
    pub(super) fn send_hello(&self, peer: NodeId, out: &mut Effects) {
        let own = self.me.belonging.credential.ticket.peek().ok();
        let offered = self.me.config().ticket.as_ref().map(Ticket::body);
        let mut named = own.into_iter().chain(offered).flat_map(|ticket| ticket.bootstrap);
        let is_known =
            self.members.get(&peer).is_some() || named.any(|contact| contact.node == peer);
        let hello = if is_known { self.me.hello(false) } else { self.me.bare_hello() };
        out.push(Effect::Send { to: peer, message: hello.into() });
    }

    pub(super) fn on_hello(&mut self, now: Time, peer: NodeId, hello: Hello, out: &mut Effects) {
        let is_bare = hello.record.peek().is_ok_and(|it| it.incarnation == Incarnation(0));
        if self.screen_hello(now, peer, &hello, out) {
            return;
        }
        if hello.wire.1 < self.wire_in_use() {
            return self.refuse(now, peer, Refusal::WireVersion, out);
        }
        let (unix, is_answer) = (self.clock.for_tickets(now), hello.answer);
        let accepted = match admission::judge(hello, &peer, &self.me, &self.members, unix) {
            Ok(accepted) => accepted,
            Err(refusal) => return self.refuse(now, peer, refusal, out),
        };
        // Every first hello is answered, also while the former connection of a restarted peer still looks alive. The
        // sender of a bare hello then knows that this node is a member, and sends its full hello.
        if !is_answer {
            out.push(Effect::Send { to: peer, message: self.me.hello(!is_bare).into() });
        }
        if !is_bare {
            self.accept(now, peer, accepted, out);
        }
    }

    fn accept(
        &mut self,
        now: Time,
        peer: NodeId,
        accepted: admission::Accepted,
        out: &mut Effects,
    ) {
        let admission::Accepted { record, mut joined, first, ticket_issued } = accepted;
        // A delegate can write any date into its tickets.
        if joined.credential.delegate.is_none() {
            self.clock.saw_signed(ticket_issued, now);
        }
        self.admitted.insert(peer);
        if self.last_refusal.is_some_and(|last| last.by_me && last.node == peer) {
            self.last_refusal = None;
        }
        self.duplicate_keys.on_admitted(peer, record.board.boot(), now);
        if self.links.usable().next().is_none() && self.me.record().board.boot().is_some() {
            // The network has just come up. Rule `grantors-first` does not wait long for the other members.
            self.links.retry_now(now);
        }
        self.links.on_admitted(peer, now);
        out.push(Effect::Admit { peer });
        if let Some(first) = first {
            let admission = self.me.admit(&first);
            out.push(Effect::Send {
                to: peer,
                message: Welcome { admission: admission.clone() }.into(),
            });
            joined.admission = Some(admission);
            let name = record.name.to_string();
            out.push(Effect::Event(Event::Admitted { node: peer, name }));
        }
        let (Parts { membership, failover, copies, .. }, mut ctx) = self.ctx(now, out);
        membership.on_admitted(&mut ctx, peer, record, joined);
        failover.on_linked(peer, now);
        if !ctx.links.is_local(&peer) {
            failover.on_remote_peer(now);
        }
        copies.on_linked(&peer, now);
        self.compare_again(now, &peer, out);
    }

    pub(super) fn refuse(&mut self, now: Time, peer: NodeId, reason: Refusal, out: &mut Effects) {
        let text = Text::capped(reason.advice());
        out.push(Effect::Send { to: peer, message: Refused { reason, text }.into() });
        out.push(Effect::Disconnect { peer });
        self.refused.insert(peer);
        out.push(Effect::Event(Event::Refused { node: peer, reason }));
        if !self.was_admitted {
            self.last_refusal = Some(LastRefusal { node: peer, reason, by_me: true, at: now });
        }
        self.back_off(now, &peer, reason);
    }

    /// Stops dialling a refused peer for a while. A member with a duplicate key stays a member and is dialled
    /// again soon.
    fn back_off(&mut self, now: Time, peer: &NodeId, reason: Refusal) {
        match reason {
            Refusal::DuplicateKey => self.links.put_off(peer, now + DUPLICATE_KEY_PAUSE),
            _ => self.links.block_dials(peer, now + REFUSAL_BACKOFF),
        }
    }

    pub(super) fn on_refused(
        &mut self,
        now: Time,
        from: NodeId,
        refused: &Refused,
        out: &mut Effects,
    ) {
        if refused.reason == Refusal::DuplicateKey && self.members.get(&from).is_none() {
            let what =
                "it claims that two boards have this board's key, but it is no member".to_owned();
            self.links.block_dials(&from, now + REFUSAL_BACKOFF);
            return out.push(Effect::Event(Event::Misbehaved { node: from, what }));
        }
        let text: String = refused.text.chars().filter(|c| !c.is_control()).collect();
        let reason = refused.reason;
        self.last_refusal = Some(LastRefusal { node: from, reason, by_me: false, at: now });
        let why = format!("refused: {}", refused.reason.advice());
        self.links.on_failure(&from, why, now, &mut self.rng);
        if reason == Refusal::TicketRevoked && self.change_ticket(now, from, out) {
            return;
        }
        self.back_off(now, &from, reason);
        if !self.was_admitted {
            // This node accepted the peer, but the peer refuses this node. A node that was never admitted has no
            // members.
            self.members.remove(&from);
        }
        out.push(Effect::Event(Event::RefusedBy { node: from, reason: refused.reason, text }));
    }

    pub(super) fn on_welcome(&mut self, from: NodeId, welcome: Welcome, out: &mut Effects) {
        // A welcome is accepted only from an admitted peer.
        if !self.admitted.contains(&from) {
            let what = "a welcome before its hello had passed".to_owned();
            return out.push(Effect::Event(Event::Misbehaved { node: from, what }));
        }
        let Ok(admission) = welcome.admission.open(&from) else {
            let what = "a welcome that it did not sign".to_owned();
            return out.push(Effect::Event(Event::Misbehaved { node: from, what }));
        };
        let mine = admission.node == self.me.id()
            && admission.by == from
            && admission.ticket == self.me.belonging.credential.ticket.digest();
        if mine && self.me.admission.is_none() {
            self.was_admitted = true;
            self.me.admission = Some(welcome.admission.clone());
            self.ops.persist(Record::Admission(welcome.admission), Purpose::Memory, out);
        }
    }

    /// Disconnects a board that was revoked, or whose ticket was. First sends it the signed revocation: an honest
    /// board then stops, or takes another ticket when it joins again. A refusal alone would not prove that the
    /// operator wants it.
    pub(super) fn expel(
        &mut self,
        now: Time,
        node: NodeId,
        signed: Box<Signed<Revocation>>,
        reason: Refusal,
        out: &mut Effects,
    ) {
        if node == self.me.id() {
            return self.halt_as_revoked(out);
        }
        if self.links.connected().contains(&node) {
            if self.admitted.remove(&node) {
                let facts = List::capped([Fact::Revoked(signed)]);
                out.push(Effect::Send { to: node, message: Facts { facts }.into() });
            }
            self.refuse(now, node, reason, out);
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::base::id::{Digest16, Incarnation, Keypair, OpId};
    use crate::interface::io::{Command, Input, Reply, ViewState};
    use crate::interface::journal::Durable;
    use crate::node::DUPLICATE_KEY_SHOWN;
    use crate::parts::call_context::samples::{at, board};
    use crate::service::order::samples::{order, spec};
    use crate::service::order::{Action, Serving};
    use crate::state::directory::Announcement;
    use crate::state::members::REVOCATIONS_MAX;
    use crate::state::table::samples::row;
    use crate::state::table::{Row, Table};
    use crate::trust::effective_time::BUILD_UNIX;
    use crate::trust::myself::OwnIdentity;
    use crate::trust::ticket::{Address, Delegate, Revoked, Role, Ticket, TicketRequest};
    use crate::wire::Message;

    /// A running node that has admitted one member.
    pub(in crate::node) fn node() -> (Node, OwnIdentity) {
        let (me, peer) = (board(0, |_| ()), board(1, |_| ()));
        let durable = Durable { belonging: Some(me.belonging.clone()), ..Durable::default() };
        let (config, seed) = (me.config().clone(), [7; 32]);
        let mut node = Node::recover(config, seed, durable, Default::default(), at(0)).unwrap();
        let mut out = Effects::default();
        node.handle_timeout(at(0), &mut out);
        let written = |effect| match effect {
            Effect::Persist { op, .. } => Some(op),
            _ => None,
        };
        for op in out.drain().filter_map(written).collect::<Vec<_>>() {
            node.handle_input(at(1), Input::Persisted { op, result: Ok(()) }, &mut out);
        }
        connect(&mut node, &peer, 2);
        receive(&mut node, 3, peer.id(), peer.hello(false).into());
        assert!(node.admitted.contains(&peer.id()));
        (node, peer)
    }

    pub(in crate::node) fn connect(node: &mut Node, peer: &OwnIdentity, ms: u64) -> Vec<Effect> {
        let (peer, address) = (peer.id(), Address::default());
        let mut out = Effects::default();
        node.handle_input(at(ms), Input::Connected { peer, address }, &mut out);
        out.drain().collect()
    }

    pub(in crate::node) fn receive(
        node: &mut Node,
        ms: u64,
        from: NodeId,
        message: Message,
    ) -> Vec<Effect> {
        let mut out = Effects::default();
        node.handle_input(at(ms), Input::Received { from, message }, &mut out);
        out.drain().collect()
    }

    fn duplicate_keys() -> Message {
        let reason = Refusal::DuplicateKey;
        Refused { reason, text: Text::capped(reason.advice()) }.into()
    }

    #[test]
    fn status_shows_a_duplicate_key_while_members_report_it() {
        let (mut node, peer) = node();
        let why = |node: &mut Node, ms| {
            node.handle_timeout(at(ms), &mut Effects::default());
            let status = node.status(at(ms));
            (status.view == ViewState::Isolated, status.view_why.to_string())
        };
        receive(&mut node, 10, peer.id(), duplicate_keys());
        let (isolated, text) = why(&mut node, 11);
        assert!(isolated && text.starts_with("n1 refused this board: two boards"), "{text}");
        let shown = 10 + DUPLICATE_KEY_SHOWN.as_millis() as u64;
        assert!(why(&mut node, shown - 1).1.contains("two boards"));
        assert!(!why(&mut node, shown).1.contains("two boards"));
    }

    #[test]
    fn after_a_start_a_member_counts_as_up_only_when_a_board_has_answered() {
        let (mut node, peer) = node();
        let seen = |node: &Node| {
            let status = node.status(at(10));
            (status.up, status.suspect, status.view)
        };
        node.was_admitted = true;
        assert_eq!(seen(&node), (2, 0, ViewState::Whole));

        // That is how the journal leaves a member: up, and without a link.
        node.links.on_disconnected(&peer.id(), String::new(), at(5));
        assert_eq!(seen(&node), (1, 1, ViewState::Isolated));
    }

    /// The incarnations in the records of the hellos that are sent, and whether each is an answer.
    fn hellos(effects: &[Effect]) -> Vec<(u64, bool)> {
        let hello = |effect: &Effect| match effect {
            Effect::Send { message: Message::Hello(hello), .. } => {
                Some((hello.record.peek().unwrap().incarnation.0, hello.answer))
            }
            _ => None,
        };
        effects.iter().filter_map(hello).collect()
    }

    /// The node dials `peer`, and the connection opens.
    fn dials(node: &mut Node, peer: &OwnIdentity, ms: u64) -> Vec<Effect> {
        node.links.want_until(peer.id(), at(ms + 1_000), at(ms));
        node.handle_timeout(at(ms), &mut Effects::default());
        connect(node, peer, ms)
    }

    #[test]
    fn whoever_connects_learns_nothing_until_it_has_shown_that_it_is_a_member() {
        let (mut node, _) = node();
        let (member, stranger) = (board(2, |_| ()), board(3, |_| ()));
        assert_eq!(connect(&mut node, &member, 10), []);
        for ms in [11, 12] {
            // The member sends hello again after a restart, since it has lost the state of the connection.
            let answer = receive(&mut node, ms, member.id(), member.hello(false).into());
            assert_eq!(hellos(&answer), [(1, true)]);
        }
        assert_eq!(hellos(&receive(&mut node, 13, member.id(), member.hello(true).into())), []);
        assert_eq!(connect(&mut node, &stranger, 20), []);
        let credential = member.hello(false).credential;
        let hello = Hello { credential, ..stranger.hello(false) };
        assert_eq!(hellos(&receive(&mut node, 21, stranger.id(), hello.into())), []);
        assert!(node.refused.contains(&stranger.id()));
    }

    #[test]
    fn a_dialler_shows_a_possible_stranger_only_that_it_is_a_member() {
        let (mut node, peer) = node();
        let gone = Input::Disconnected { peer: peer.id(), why: "closed".to_owned() };
        node.handle_input(at(10), gone, &mut Effects::default());
        assert_eq!(hellos(&dials(&mut node, &peer, 2_000)), [(1, false)], "it is a member");
        let unknown = board(2, |_| ());
        let first = dials(&mut node, &unknown, 3_000);
        let Some(Effect::Send { message: Message::Hello(hello), .. }) = first.first() else {
            panic!("{first:?}")
        };
        let record = hello.record.peek().unwrap();
        assert_eq!((record.incarnation.0, record.addresses.len()), (0, 0));
        assert_ne!(record.name, node.me.record().name);
        let rest = receive(&mut node, 3_001, unknown.id(), unknown.hello(false).into());
        assert_eq!(hellos(&rest), [(1, true)]);
        assert!(node.admitted.contains(&unknown.id()));
    }

    #[test]
    fn a_listener_admits_a_board_after_its_full_hello() {
        let (mut node, _) = node();
        let newcomer = board(2, |_| ());
        connect(&mut node, &newcomer, 10);
        let answer = receive(&mut node, 11, newcomer.id(), newcomer.bare_hello().into());
        assert_eq!((hellos(&answer), answer.len()), (vec![(1, false)], 1), "it asks for the rest");
        assert!(node.members.get(&newcomer.id()).is_none());
        let rest = receive(&mut node, 12, newcomer.id(), newcomer.hello(true).into());
        assert_eq!(hellos(&rest), []);
        assert_eq!(node.members.get(&newcomer.id()).unwrap().record, *newcomer.record());
    }

    #[test]
    fn status_names_the_boards_that_must_be_updated_before_a_protection_holds() {
        let (mut node, _) = node();
        assert_eq!(node.status(at(4)).outdated.to_string(), "");
        let old = board(2, |config| config.board.wire = (1, 1));
        connect(&mut node, &old, 5);
        receive(&mut node, 6, old.id(), old.hello(false).into());
        let shown = node.status(at(7)).outdated.to_string();
        assert!(shown.starts_with("n2 runs an older version of Hedgerow"), "{shown}");
    }

    fn revoked(node: NodeId, mesh: &OwnIdentity) -> Signed<Revocation> {
        let target = Revoked::Node(node);
        let revocation = Revocation { mesh: mesh.belonging.mesh, target, at: 0 };
        Signed::seal(&revocation, &Keypair::from_seed(&[1; 32])).unwrap()
    }

    #[test]
    fn a_board_that_cannot_read_an_order_of_the_table_is_not_let_in() {
        let refused = |about: &str| {
            let (mut node, _) = node();
            let mut spec = spec();
            spec.later.about = Text::capped(about);
            let order = order(1, Action::Run(Box::new(spec)));
            let row = Row { spec: node.specs.put(order).unwrap(), ..row("kv", node.me.id(), None) };
            let mut table = Table { rows: vec![row], ..Table::default() };
            table.version.number = 1;
            assert!(node.directory.put(Announcement { master: node.me.id(), table }));
            let old = board(2, |config| config.board.wire = (1, 1));
            let hello = Hello { wire: (1, 1), ..old.hello(false) };
            connect(&mut node, &old, 10);
            receive(&mut node, 11, old.id(), hello.into());
            node.refused.contains(&old.id())
        };
        assert!(!refused(""), "the board can read this order");
        assert!(refused("the till"));
    }

    #[test]
    fn a_service_whose_operator_was_revoked_runs_on_and_says_so() {
        let (mut node, peer) = node();
        let order = order(1, Action::Run(Box::new(spec())));
        let (ticket, active) = (order.credential.ticket.digest(), peer.id());
        let row = Row { spec: node.specs.put(order).unwrap(), ..row("kv", active, None) };
        let serving = Serving {
            instance: row.instance(),
            epoch: row.epoch,
            life: Incarnation(0),
            stamp: 1,
            node: active,
            runs: true,
            spec: row.spec,
            why: Text::default(),
            endpoints: List::new(),
            later: Default::default(),
        };
        let signed = Signed::seal(&serving, &peer.config().keypair).unwrap();
        let mut table = Table { rows: vec![row], ..Table::default() };
        table.version.number = 1;
        assert!(node.directory.put(Announcement { master: active, table }));
        assert!(node.directory.put_serving(serving, signed));
        let shown = |node: &Node| {
            let seen = &node.instances(at(10))[0];
            (seen.state, seen.why.to_string().contains("was revoked"))
        };
        assert_eq!(shown(&node), ("running", false));
        let revocation =
            Revocation { mesh: peer.belonging.mesh, target: Revoked::Ticket(ticket), at: 0 };
        let signed = Signed::seal(&revocation, &Keypair::from_seed(&[1; 32])).unwrap();
        let command = Command::Revoke(signed);
        node.handle_input(at(10), Input::Command { op: OpId(1), command }, &mut Effects::default());
        assert_eq!(shown(&node), ("running", true));
    }

    /// Whether a board may come in with a ticket that a delegate dated back to 1970. The delegate's
    /// certificate expires at `until`.
    fn lets_in_by_delegate(until: u64, revoked: bool) -> bool {
        let (mut node, _) = node();
        let (root, delegate) = (Keypair::from_seed(&[1; 32]), Keypair::from_seed(&[40; 32]));
        let mesh = node.me.belonging.mesh;
        let certificate = Delegate { mesh, key: delegate.public(), expires: until };
        let certificate = Signed::seal(&certificate, &root).unwrap();
        if revoked {
            let target = Revoked::Ticket(certificate.digest());
            let revocation = Revocation { mesh, target, at: 0 };
            node.members.revoke(target, Signed::seal(&revocation, &root).unwrap());
        }
        let request = TicketRequest {
            mesh_name: Text::capped("m"),
            role: Role::Member,
            issued: 0,
            expires: 0,
            bootstrap: List::new(),
        };
        let seed = zeroize::Zeroizing::new([41; 32]);
        let ticket =
            Ticket::issue_as_delegate(root.public(), &delegate, certificate, request, seed);
        let new = board(9, |_| ());
        let credential = ticket.unwrap().bind_node(&new.id());
        connect(&mut node, &new, 10);
        receive(&mut node, 11, new.id(), Hello { credential, ..new.hello(false) }.into());
        node.admitted.contains(&new.id())
    }

    #[test]
    fn a_delegate_cannot_date_tickets_back_when_its_certificate_has_expired_or_was_revoked() {
        assert!(lets_in_by_delegate(BUILD_UNIX + 60, false));
        assert!(!lets_in_by_delegate(BUILD_UNIX, false));
        assert!(lets_in_by_delegate(0, false));
        assert!(!lets_in_by_delegate(0, true));
    }

    #[test]
    fn a_revoked_board_gets_the_signed_revocation_before_it_is_disconnected() {
        let (mut node, peer) = node();
        let command = Command::Revoke(revoked(peer.id(), &peer));
        let mut out = Effects::default();
        node.handle_input(at(10), Input::Command { op: OpId(1), command }, &mut out);
        let to_it: Vec<&str> = out
            .as_slice()
            .iter()
            .filter_map(|effect| match effect {
                Effect::Send { message: Message::Facts(facts), .. }
                    if matches!(facts.facts[..], [Fact::Revoked(_)]) =>
                {
                    Some("revocation")
                }
                Effect::Send { message: Message::Refused(_), .. } => Some("refusal"),
                Effect::Disconnect { .. } => Some("disconnect"),
                _ => None,
            })
            .collect();
        assert_eq!(to_it, ["revocation", "refusal", "disconnect"]);
    }

    #[test]
    fn a_board_that_receives_its_own_revocation_stops_and_stays_stopped_after_a_restart() {
        let halts = |effects: &[Effect]| {
            let halted = Effect::Event(Event::Halted { why: crate::node::REVOKED.to_owned() });
            effects.contains(&halted)
        };
        let (mut node, peer) = node();
        let me = board(0, |_| ());
        let signed = revoked(me.id(), &me);
        let facts = List::capped([Fact::Revoked(Box::new(signed.clone()))]);
        let effects = receive(&mut node, 10, peer.id(), Facts { facts }.into());
        assert!(halts(&effects) && node.is_revoked());
        let kept = |effect| match effect {
            Effect::Persist { record: record @ Record::Revocation(_), .. } => Some(record),
            _ => None,
        };
        let mut durable = Durable { belonging: Some(me.belonging.clone()), ..Durable::default() };
        effects.into_iter().filter_map(kept).for_each(|record| durable.apply(record));
        let config = me.config().clone();
        let mut node = Node::recover(config, [8; 32], durable, Default::default(), at(0)).unwrap();
        let mut out = Effects::default();
        node.handle_timeout(at(0), &mut out);
        let written: Vec<OpId> = out
            .drain()
            .filter_map(|effect| match effect {
                Effect::Persist { op, .. } => Some(op),
                _ => None,
            })
            .collect();
        for op in written {
            node.handle_input(at(1), Input::Persisted { op, result: Ok(()) }, &mut out);
        }
        assert!(halts(out.as_slice()));
    }

    #[test]
    fn a_revocation_that_cannot_be_stored_is_answered_with_an_error() {
        let (mut node, peer) = node();
        let signed = revoked(peer.id(), &peer);
        for number in 0..REVOCATIONS_MAX as u128 {
            let other = Revoked::Ticket(Digest16(number.to_le_bytes()));
            assert!(node.members.revoke(other, signed.clone()));
        }
        let command = Command::Revoke(signed);
        let mut out = Effects::default();
        node.handle_input(at(10), Input::Command { op: OpId(1), command }, &mut out);
        let [Effect::Reply { reply: Reply::Error(error), .. }] = out.as_slice() else {
            panic!("{:?}", out.as_slice())
        };
        assert_eq!(&*error.code, "too-many");
    }

    #[test]
    fn a_stranger_cannot_claim_that_a_key_is_duplicate() {
        let (mut node, _) = node();
        let stranger = board(9, |_| ());
        connect(&mut node, &stranger, 10);
        let effects = receive(&mut node, 11, stranger.id(), duplicate_keys());
        let [Effect::Event(Event::Misbehaved { node: who, .. })] = &effects[..] else {
            panic!("{effects:?}")
        };
        assert_eq!(*who, stranger.id());
        assert!(node.last_refusal.is_none());
    }
}
