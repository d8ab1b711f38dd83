//! The work of a master: it sends heartbeats, renews its lease, and gets placement tables chosen (committed by a
//! majority).

use core::time::Duration;
use std::collections::BTreeMap;

use super::fitness::Progress;
use super::{Authority, Role};
use crate::base::id::{Incarnation, NodeId, Signature};
use crate::base::machine::Time;
use crate::base::promises::{Preset, lease_end, millis};
use crate::interface::io::Event;
use crate::parts::call_context::CallContext;
use crate::policy::lease_times::LinkDelays;
use crate::state::directory::Announcement;
use crate::state::table::{Table, Version, Voters};
use crate::state::voters::{Confirmation, Signatures, SignedTable, can_sign};
use crate::wire::authority::{App, AppOk, Signs};

/// A table is not sent to the same board more often than this while that board has not confirmed it.
const RESEND: Duration = Duration::from_millis(500);
/// After a board did not become ready to be a voter, the master tries other boards first for this time.
const SLOW_LEARNER: Duration = Duration::from_secs(300);
/// How long the master asks for a link at a time. It asks again with every heartbeat.
const LINK_HOLD_TIME: Duration = Duration::from_secs(30);

/// A master's knowledge of its voters and learners.
#[derive(Debug)]
pub(super) struct Leadership {
    me: NodeId,
    since: Time,
    /// When the last regular heartbeat was sent, and when the next one is due.
    last: Time,
    next: Time,
    /// A new master that has no lease by this time steps down.
    deadline: Time,
    /// The latest end of any lease that this master had. It binds this board after it steps down (rule
    /// `issued-lease-binds`).
    issued: Time,
    /// The lease that heartbeats ask for.
    asked: Duration,
    /// When `asked` has changed last.
    asked_since: Option<Time>,
    /// The longest lease that an active has asked for lately. It counts until `covered_until`.
    covered: Duration,
    covered_until: Time,
    pub(super) peers: BTreeMap<NodeId, Peer>,
    own_progress: Progress,
    /// Since when this board is listed as drained or leaving.
    pub(super) drained_or_leaving_since: Option<Time>,
    /// Boards that get the table now, so that they can become voters.
    pub(super) learners: Vec<NodeId>,
    /// The second of two boards. It gets the tables like a learner.
    pub(super) partner: Option<NodeId>,
    /// When each learner became one. Boards that were slow are remembered for some time.
    learning_since: BTreeMap<NodeId, Time>,
}

#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Peer {
    /// When the master sent the newest heartbeat that the peer has answered.
    pub(super) acked: Option<Time>,
    /// How much earlier than a whole lease after `acked` the peer's promises end (rule `measured-lease`).
    shortfall: Duration,
    delays: LinkDelays,
    /// The peer's incarnation at that answer.
    pub(super) life: Option<Incarnation>,
    /// When the peer's last answer arrived.
    pub(super) answered_at: Option<Time>,
    /// The newest table that is durable on that board.
    pub(super) durable: Version,
    progress: Progress,
    table_sent: Option<(Version, Time)>,
    /// The peer's signature of the newest table that the peer has signed.
    signed: Option<Signed>,
}

#[derive(Clone, Copy, Debug)]
struct Signed {
    version: Version,
    /// See [`Confirmation::open`]. It changes when another voter is updated.
    open: bool,
    signature: Signature,
}

impl Peer {
    /// The start of a lease of the preset that ends with the peer's promises.
    fn counted_from(&self) -> Option<Time> {
        self.acked.map(|acked| acked - self.shortfall)
    }

    /// Whether the peer has stored the table `version`, and has answered after `recent`.
    pub(super) fn keeps_up(&self, version: Version, recent: Time) -> bool {
        self.durable >= version && self.answered_at > Some(recent)
    }

    /// Counts the answer to a heartbeat. A late answer shortens no promise that is counted already.
    fn confirm(&mut self, sent: Time, shortfall: Duration) {
        let from = self.counted_from().unwrap_or_default().max(sent - shortfall);
        let acked = self.acked.unwrap_or_default().max(sent);
        (self.acked, self.shortfall) = (Some(acked), acked.since(from));
    }

    /// The signature of this statement.
    fn signature(&self, confirmation: &Confirmation) -> Option<Signature> {
        let signed = self.signed?;
        let is_same = signed.version == confirmation.version && signed.open == confirmation.open;
        is_same.then_some(signed.signature)
    }
}

impl Leadership {
    pub(super) fn new(me: NodeId, now: Time, lease: Duration) -> Self {
        Self {
            me,
            since: now,
            last: now,
            next: now,
            deadline: now + lease * 2,
            issued: now,
            asked: lease,
            asked_since: None,
            covered: Duration::ZERO,
            covered_until: now,
            peers: BTreeMap::new(),
            own_progress: Progress::default(),
            drained_or_leaving_since: None,
            learners: Vec::new(),
            partner: None,
            learning_since: BTreeMap::new(),
        }
    }

    /// Chooses the times of the next heartbeats: those of the slowest voter, or the longest if one is late.
    fn adapt(&mut self, table: &Table, preset: Preset, now: Time) -> Preset {
        // A voter is late if it has answered neither of the last two heartbeats.
        let recent = now - preset.for_lease(self.asked).heartbeat * 2;
        let voters = self.peers.iter_mut().filter(|(node, _)| table.voters.contains(node));
        let voter_times = voters.map(|(_, peer)| {
            peer.delays.record(now.since(self.next), now);
            if peer.acked < Some(recent) {
                peer.delays.restart();
            }
            peer.delays.times(preset, now)
        });

        // While the voters change, the preset applies, which has the longest times.
        let slowest = voter_times.max_by_key(|times| times.lease);
        let needed = slowest.filter(|_| table.incoming.is_none()).unwrap_or(preset);

        // A grant ends with the master's own lease (rule `nested-lease`).
        let covered = if now < self.covered_until { self.covered } else { Duration::ZERO };
        let times = preset.for_lease(needed.lease.max(covered));
        if times.lease != self.asked {
            (self.asked, self.asked_since) = (times.lease, Some(now));
        }
        times
    }

    pub(super) fn since(&self) -> Time {
        self.since
    }

    pub(super) fn next_at(&self) -> Time {
        self.next
    }

    /// Sends the next heartbeat at most this long after the last one.
    pub(super) fn advance_heartbeat(&mut self, pause: Duration) {
        self.next = self.next.min(self.last + pause);
    }

    pub(super) fn issued(&self) -> Time {
        self.issued
    }

    /// These boards get the table, so that they can become voters.
    pub(super) fn set_learners(&mut self, learners: Vec<NodeId>, now: Time, grace: Duration) {
        self.learning_since.retain(|node, since| {
            let age = now.since(*since);
            age < grace + SLOW_LEARNER && (age >= grace || learners.contains(node))
        });

        for node in &learners {
            self.learning_since.entry(*node).or_insert(now);
        }
        self.learners = learners;
    }

    /// Whether that board has not confirmed the table for so long that another board should be tried first.
    pub(super) fn learns_slowly(&self, node: &NodeId, table: Version, long_ago: Time) -> bool {
        self.peer(node).durable < table
            && self.learning_since.get(node).is_some_and(|since| *since <= long_ago)
    }

    pub(super) fn progress(&self, node: &NodeId) -> Progress {
        if *node == self.me { self.own_progress } else { self.peer(node).progress }
    }

    pub(super) fn peer(&self, node: &NodeId) -> Peer {
        self.peers.get(node).copied().unwrap_or_default()
    }

    /// The end of the lease that the voters of `table` have confirmed. While the voters change, it is the
    /// earlier end of both sides.
    pub(super) fn lease_end(&self, table: &Table, now: Time, lease: Duration) -> Option<Time> {
        let acked = |node: &NodeId| {
            if *node == self.me { Some(now) } else { self.peer(node).counted_from() }
        };
        let end_among = |voters: &Voters| {
            let mut sent: Vec<Option<Time>> = voters.iter().map(acked).collect();
            lease_end(&mut sent, lease)
        };

        let end = end_among(&table.voters)?;
        let Some(incoming) = &table.incoming else { return Some(end) };
        Some(end.min(end_among(incoming)?))
    }
}

impl Authority {
    /// An active asks for a lease. A grant ends with the master's own lease, so that one must be as long.
    pub(crate) fn cover_lease(&mut self, lease: Duration, now: Time) {
        let Role::Leader(leadership) = &mut self.role else { return };
        if lease >= leadership.covered || now >= leadership.covered_until {
            (leadership.covered, leadership.covered_until) = (lease, now + self.preset.lease);
        }
    }

    /// Does what is due: steps down without a lease, sends heartbeats, proposes changes.
    pub(super) fn lead(&mut self, ctx: &mut CallContext<'_>) {
        self.update_peers(ctx);
        self.record_issued(ctx);

        let Role::Leader(leadership) = &mut self.role else { return };
        let end = leadership.lease_end(&self.table, ctx.now, self.preset.lease).unwrap_or_default();
        if ctx.now >= end.max(leadership.deadline) {
            return self.step_down(ctx, "a majority of the voters has not answered in time");
        }

        if ctx.now < leadership.next {
            return;
        }

        let times = leadership.adapt(&self.table, self.preset, ctx.now);
        // The answers to this heartbeat count as those before a change, so the next one follows soon.
        let has_changed = leadership.asked_since == Some(ctx.now);
        let times = if has_changed { self.preset.shortest() } else { times };
        (leadership.last, leadership.next) = (ctx.now, ctx.now + times.heartbeat);
        leadership.own_progress.observe(self.durable, self.committed, ctx.now);

        self.want_specs(ctx);
        self.govern(ctx);
        // These changes may wait because the master had no lease when the version before was chosen.
        self.propose_waiting(ctx);
        self.send_heartbeats(ctx);
    }

    /// Handles the answer to a heartbeat. It may extend the lease, and may get the newest table chosen.
    pub(crate) fn on_app_ok(&mut self, ctx: &mut CallContext<'_>, from: NodeId, ok: AppOk) {
        if !self.is_answer_to_us(ctx, from, ok.term) {
            return;
        }
        if ok.term > self.term {
            return self.enter_term(ctx, ok.term);
        }

        let Role::Leader(leadership) = &mut self.role else { return };
        if ok.term < self.term {
            return;
        }
        let Some(peer) = leadership.peers.get_mut(&from) else { return };
        if Time(ok.sent) > ctx.now || ok.durable > self.table.version {
            return ctx.misbehaved(from, "an answer to a heartbeat that was never sent");
        }

        peer.answered_at = Some(ctx.now);
        peer.durable = peer.durable.max(ok.durable);
        peer.progress.observe(peer.durable, self.committed, ctx.now);

        // An answer with `sent == 0` reports only the table, and confirms no lease.
        if ok.sent != 0 {
            // The lease counts from the request, not from this answer (rule `lease-from-request`).
            let sent = Time(ok.sent);
            // An earlier heartbeat may have asked for a shorter lease (rule `measured-lease`).
            let is_current = Some(sent) > leadership.asked_since;
            let promised = if is_current { leadership.asked } else { self.preset.shortest().lease };
            // The first answer of a term waits for the disk.
            if peer.acked.is_some() {
                peer.delays.record(ctx.now.since(sent), ctx.now);
            }
            peer.confirm(sent, self.preset.lease.saturating_sub(promised));
            peer.life = ctx.incarnation_of(&from);
        }

        self.record_issued(ctx);
        self.count_acks(ctx);
    }

    /// A voter signs the table that it has written.
    pub(crate) fn on_signs(&mut self, ctx: &mut CallContext<'_>, from: NodeId, signs: &Signs) {
        let Role::Leader(leadership) = &mut self.role else { return };
        let Some(peer) = leadership.peers.get_mut(&from) else { return };
        if signs.version != self.table.version || self.committed >= signs.version {
            return;
        }

        let confirmation = Confirmation::of(&self.table, ctx.me.id(), ctx.members);
        // A voter that does not know yet that another voter was updated signs a different confirmation. The voter signs
        // again with the next heartbeat.
        if confirmation.is_signed(&from, &signs.signature) {
            let Confirmation { version, open, .. } = confirmation;
            peer.signed = Some(Signed { version, open, signature: signs.signature });
            self.count_acks(ctx);
        }
    }

    /// The signatures of the newest table.
    fn signatures(&self, ctx: &CallContext<'_>, confirmation: &Confirmation) -> Signatures {
        let Role::Leader(leadership) = &self.role else { return Signatures::default() };
        let me = ctx.me.id();
        let signature = |node: &NodeId| {
            if *node == me {
                return Some(confirmation.sign(ctx.me.keypair()));
            }
            leadership.peer(node).signature(confirmation)
        };
        let voters = self.table.electorate().into_iter();
        Signatures::capped(voters.filter_map(|node| Some((node, signature(&node)?))))
    }

    /// Checks whether a majority has the newest table, so that it is chosen. If so, announces it and proposes the next.
    pub(super) fn count_acks(&mut self, ctx: &mut CallContext<'_>) {
        let version = self.table.version;
        let Role::Leader(leadership) = &self.role else { return };
        if self.committed >= version {
            return;
        }

        // A voter must have the table on its disk. It must also have signed it, if it and the master can sign.
        let me = ctx.me.id();
        let confirmation = Confirmation::of(&self.table, me, ctx.members);
        let has_confirmed = |node: &NodeId| {
            if *node == me {
                return self.durable >= version;
            }
            let peer = leadership.peer(node);
            let must_sign = can_sign(ctx.members, &me) && can_sign(ctx.members, node);
            peer.durable >= version && (!must_sign || peer.signature(&confirmation).is_some())
        };
        if !self.table.is_majority(has_confirmed) {
            return;
        }

        let has_partner = leadership.partner.is_some();
        self.committed = version;
        ctx.event(Event::TableChosen {
            term: version.term.0,
            number: version.number,
            voters: u16::try_from(self.table.voters.len()).unwrap_or(u16::MAX),
        });

        // The signed table that authorizes the next voters must be durable before the first table of these voters.
        let announced = self.signed_table(ctx, &confirmation);
        ctx.follow(&announced);
        self.announcement = Some(announced);
        self.settle_changes();

        // The partner gets a table only when it is durable here, so it has not got this one yet.
        if has_partner {
            self.send_heartbeats(ctx);
        }
        self.finish_voter_change(ctx);
        self.propose_waiting(ctx);
    }

    /// The chosen table as it is announced to all boards: with the signatures of its voters, if this master can sign.
    fn signed_table(&self, ctx: &CallContext<'_>, confirmation: &Confirmation) -> SignedTable {
        let announcement = Announcement { master: ctx.me.id(), table: self.table.clone() };
        if !can_sign(ctx.members, &announcement.master) {
            return announcement.into();
        }

        let by = self.signatures(ctx, confirmation);
        SignedTable { announcement, open: confirmation.open, by }
    }

    /// Makes a new version of the table and sends it. Only one version is in transit at a time.
    pub(super) fn propose(&mut self, ctx: &mut CallContext<'_>, change: impl FnOnce(&mut Table)) {
        debug_assert_eq!(self.committed, self.table.version, "one update in flight");
        change(&mut self.table);
        self.table.version.number += 1;
        self.persist_table(ctx);
        self.update_peers(ctx);
        self.send_heartbeats(ctx);
    }

    /// Asks each peer for the lease. A peer that lacks the newest table gets it with the heartbeat.
    fn send_heartbeats(&mut self, ctx: &mut CallContext<'_>) {
        let Role::Leader(leadership) = &mut self.role else { return };
        let lease_ms = millis(leadership.asked);
        for (node, peer) in &mut leadership.peers {
            ctx.links.want_until(*node, ctx.now + LINK_HOLD_TIME, ctx.now);

            // Only a board that has stored the last version gets the next version at once. So tables do not queue up at
            // a slow disk.
            let may_send_again = peer.table_sent.is_none_or(|(version, sent)| {
                peer.durable >= version || ctx.now.since(sent) >= RESEND
            });
            // If a power cut left the last table of a move only with the former voter, neither board could be elected.
            let is_early = leadership.partner == Some(*node) && self.durable < self.table.version;
            let sends_table = peer.durable < self.table.version && may_send_again && !is_early;
            if sends_table && ctx.links.is_usable(node) {
                peer.table_sent = Some((self.table.version, ctx.now));
            }

            let app = App {
                generation: self.table.version.generation,
                term: self.term,
                sent: ctx.now.0,
                lease_ms,
                committed: self.committed,
                table: sends_table.then(|| Box::new(self.table.clone())),
            };
            ctx.send(*node, app);
        }
    }

    pub(super) fn want(&self, ctx: &mut CallContext<'_>, node: NodeId) {
        ctx.links.want_until(node, ctx.now + LINK_HOLD_TIME, ctx.now);
    }

    /// Keeps one entry for each voter and each learner, and for no other board.
    fn update_peers(&mut self, ctx: &CallContext<'_>) {
        let me = ctx.me.id();
        let partner = self.partner(ctx);
        let Role::Leader(leadership) = &mut self.role else { return };
        leadership.partner = partner;

        let mut wanted = self.table.electorate();
        wanted.extend(leadership.learners.iter().copied().chain(partner));
        wanted.remove(&me);

        leadership.peers.retain(|node, _| wanted.contains(node));
        for node in wanted {
            leadership.peers.entry(node).or_default();
        }
    }

    /// Remembers the end of the present lease, which binds this board after it steps down (rule `issued-lease-binds`).
    pub(super) fn record_issued(&mut self, ctx: &CallContext<'_>) {
        let lease = self.preset.lease;
        let Role::Leader(leadership) = &mut self.role else { return };
        if let Some(end) = leadership.lease_end(&self.table, ctx.now, lease) {
            leadership.issued = leadership.issued.max(end);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::VoterState;
    use super::*;
    use crate::base::bounded::List;
    use crate::base::promises::Preset;
    use crate::parts::call_context::samples::{TestBoard, at};

    /// The master was elected by a joint table that ended its own vote. It replaces a voter that is gone.
    #[test]
    fn a_master_without_a_vote_can_get_one() {
        let mut test_board = TestBoard::new();
        let me = test_board.add_self();
        let (one, two) = (test_board.peer(1), test_board.peer(2));
        let gone = crate::base::id::PublicKey([9; 32]);
        let mut table = Table { voters: List::capped([one, two, gone]), ..Table::default() };
        table.version.number = 5;
        let version = table.version;
        let mut authority = Authority::new(Preset::LAN, VoterState::default(), Some(table), at(0));
        authority.committed = version;
        let mut leadership = Leadership::new(me, at(0), Preset::LAN.lease);
        let answers = Peer {
            acked: Some(at(90)),
            answered_at: Some(at(100)),
            durable: version,
            ..Peer::default()
        };
        leadership.peers = BTreeMap::from([(one, answers), (two, answers)]);
        authority.role = Role::Leader(Box::new(leadership));
        authority.govern(&mut test_board.ctx(100));
        let incoming = authority.table.incoming.as_ref().expect("a change of voters");
        assert!([one, two, me].iter().all(|node| incoming.contains(node)), "{incoming:?}");
    }

    /// The answer that committed the previous version came so late that the master had no lease at that moment.
    #[test]
    fn a_waiting_change_is_proposed_as_soon_as_the_master_has_a_lease_again() {
        let mut test_board = TestBoard::new();
        let me = test_board.add_self();
        let (one, two) = (test_board.peer(1), test_board.peer(2));
        let mut table = Table { voters: List::capped([me, one, two]), ..Table::default() };
        table.version.number = 5;
        let version = table.version;
        let mut authority = Authority::new(Preset::LAN, VoterState::default(), Some(table), at(0));
        authority.committed = version;
        let lease = u64::try_from(Preset::LAN.lease.as_millis()).expect("it is short");
        let acked = |authority: &mut Authority, ms: u64| {
            let answers = Peer {
                acked: Some(at(ms)),
                answered_at: Some(at(ms)),
                durable: version,
                ..Peer::default()
            };
            let Role::Leader(leadership) = &mut authority.role else { panic!("it reigns") };
            leadership.peers = BTreeMap::from([(one, answers), (two, answers)]);
        };
        authority.role = Role::Leader(Box::new(Leadership::new(me, at(0), Preset::LAN.lease)));
        let what = crate::state::change::ChangeOf::Drain { node: two, drained: true };
        authority.waiting.push(crate::state::change::Change { id: 1, what, order: None });
        acked(&mut authority, 0);
        let late = lease + 1;
        authority.propose_waiting(&mut test_board.ctx(late));
        assert_eq!(authority.table.version, version, "a master without a lease changes nothing");
        acked(&mut authority, late + 10);
        authority.lead(&mut test_board.ctx(late + 20));
        assert!(authority.table.is_drained(&two));
    }
}
