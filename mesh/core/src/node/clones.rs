//! The messages about two boards with one key, and the life of a clone (rule `duplicate-key-refused`).
//!
//! ```text
//! rival ──hello──▶ member ──Asks──▶ holder
//! rival ◀──Runs─── member ◀──Runs── holder
//! clone ─IsClone─▶ member ──Sees──▶ all boards
//! ```
//!
//! The decisions are in [`duplicate_key`].

#[cfg(test)]
mod tests;

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use super::{Node, Parts, Phase};
use crate::base::bounded::List;
use crate::base::id::{Incarnation, NodeId};
use crate::base::machine::{Time, Timeout};
use crate::base::signed::Signed;
use crate::interface::effects::Effects;
use crate::interface::findings::BoardFinding;
use crate::interface::io::{Effect, Event};
use crate::parts::membership::duplicate_key::{self, REPORT_INTERVAL};
use crate::trust::clones::{Boot, Sighting, Statement, rival_id};
use crate::trust::record::NodeRecord;
use crate::wire::gossip::{Fact, Facts};
use crate::wire::hello::{Hello, Refusal};
use crate::words::{self, Terms};

/// The most members to which a clone reports.
const REPORTS_MAX: usize = 8;
/// The pause of the original before it dials a member again that still talks to the clone.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

impl Node {
    /// Whether this board is a clone of another one. It then takes no part. The driver remembers that, and gives
    /// [`Input::KnownClone`](crate::interface::io::Input::KnownClone) to later processes.
    pub fn is_clone(&self) -> bool {
        matches!(self.phase, Phase::Clone { .. })
    }

    /// Handles a `hello` that concerns two boots of one key. Returns false for an ordinary one.
    pub(super) fn screen_hello(
        &mut self,
        now: Time,
        peer: NodeId,
        hello: &Hello,
        out: &mut Effects,
    ) -> bool {
        let Ok(record) = hello.record.peek() else { return false };
        let (key, Some(boot)) = (record.node, record.board.boot()) else { return false };
        let preset = self.me.config().preset;
        match record.statement() {
            Some(Statement::Runs { rival, linked_ms })
                if rival == self.boot() && hello.record.open(&self.id()).is_ok() =>
            {
                self.on_other_runs(now, peer, (boot, Duration::from_millis(linked_ms)), out);
            }
            // The proof is for another rival, or it is forged.
            Some(Statement::Runs { .. }) => self.hang_up(peer, out),
            // The transport has proved the key of the peer, so the other cases need no signature.
            _ if peer != key && peer != rival_id(key) => return false,
            Some(Statement::IsClone(address)) => {
                self.hang_up(peer, out);
                self.on_clone_report(now, (key, address), out);
            }
            _ if peer != key && self.links.is_usable(&key) => {
                self.duplicate_keys.on_rival(key, boot, now);
                self.tell(key, &Statement::Asks { rival: boot }, out);
            }
            // The peer dials again in a moment.
            _ if peer != key || self.duplicate_keys.is_taken(&key, boot, &preset, now) => {
                self.hang_up(peer, out);
            }
            _ => return false,
        }
        true
    }

    /// Handles a statement of an admitted peer. Returns false for ordinary gossip.
    pub(super) fn screen_facts(
        &mut self,
        now: Time,
        from: NodeId,
        facts: &Facts,
        out: &mut Effects,
    ) -> bool {
        let [Fact::Alive(signed)] = &facts.facts[..] else { return false };
        match signed.peek().ok().and_then(|record| record.statement()) {
            Some(Statement::Asks { rival }) if rival != self.boot() => {
                let linked = self.links.oldest_age(now).unwrap_or_default();
                let linked_ms = u64::try_from(linked.as_millis()).unwrap_or(u64::MAX);
                self.tell(from, &Statement::Runs { rival, linked_ms }, out);
            }
            Some(Statement::Runs { rival, .. })
                if self.duplicate_keys.rival(&from) == Some(rival) =>
            {
                self.duplicate_keys.end_wait(&from);
                self.greet(rival_id(from), (**signed).clone(), out);
            }
            _ => return false,
        }
        true
    }

    /// `member` has proved that another board with the key of this one runs.
    fn on_other_runs(
        &mut self,
        now: Time,
        member: NodeId,
        other: (Boot, Duration),
        out: &mut Effects,
    ) {
        if duplicate_key::is_clone((self.boot(), self.links.oldest_age(now)), other) {
            let reason = Refusal::DuplicateKey;
            let text = reason.advice().to_owned();
            out.push(Effect::Event(Event::RefusedBy { node: member, reason, text }));
            return self.become_clone(now, out);
        }
        self.hang_up(member, out);
        self.links.put_off(&member, now + RETRY_PAUSE);
        // Some members may have the record of the clone under the present incarnation.
        self.raise_incarnation(now, Incarnation(0), out);
    }

    /// Stops everything but the reports.
    pub(super) fn become_clone(&mut self, now: Time, out: &mut Effects) {
        self.phase = Phase::Clone { report_at: now + RETRY_PAUSE };
        let (Parts { failover, .. }, mut ctx) = self.ctx(now, out);
        failover.close();
        failover.stop_all(&mut ctx);
        for peer in self.links.connected() {
            self.report_as_clone(peer, out);
        }
        for (member, _) in self.members.iter() {
            self.links.block_dials(member, now);
        }
    }

    /// Dials some members, so that they keep naming this clone.
    pub(super) fn dial_as_clone(&mut self, now: Time, out: &mut Effects) {
        self.phase = Phase::Clone { report_at: now + REPORT_INTERVAL };
        let members = self.members.up().map(|(node, _)| *node);
        let members: Vec<_> =
            members.filter(|it| self.takes_reports(it)).take(REPORTS_MAX).collect();
        for member in members {
            self.links.want_until(member, now + RETRY_PAUSE, now);
        }
        self.links.handle_timeout(now, &self.members, out);
    }

    /// Tells a connected peer that this board is a clone. The peer then closes the connection.
    pub(super) fn report_as_clone(&mut self, peer: NodeId, out: &mut Effects) {
        if self.takes_reports(&peer) {
            let address = self.me.record().addresses.first().cloned().unwrap_or_default();
            self.greet(peer, self.me.bare_record(Some(&Statement::IsClone(address))), out);
        }
        if !self.takes_reports(&peer) || self.admitted.contains(&peer) {
            self.hang_up(peer, out);
        }
    }

    fn takes_reports(&self, node: &NodeId) -> bool {
        let member = self.members.get(node).filter(|_| *node != self.id());
        member.is_some_and(|it| it.record.board.boot().is_some())
    }

    fn on_clone_report(&mut self, now: Time, clone: Sighting, out: &mut Effects) {
        let node = clone.0;
        if self.members.is_welcome(&node) && self.duplicate_keys.on_report(clone, now) {
            out.push(Effect::Event(Event::Refused { node, reason: Refusal::DuplicateKey }));
            self.run_clones(now, out);
        }
    }

    /// A holder or a rival is gone. A rival that has waited dials again, and then finds the key unused.
    pub(super) fn end_rivalry(&mut self, peer: NodeId, out: &mut Effects) {
        self.duplicate_keys.end_wait(&rival_id(peer));
        if self.duplicate_keys.end_wait(&peer) {
            self.hang_up(rival_id(peer), out);
        }
    }

    pub(super) fn clones_timeout(&self) -> Option<Timeout> {
        self.duplicate_keys.poll_timeout(&self.me.config().preset)
    }

    /// Disconnects the holders that have not answered, and announces the clones that report here.
    pub(super) fn run_clones(&mut self, now: Time, out: &mut Effects) {
        let preset = self.me.config().preset;
        let silent: Vec<_> =
            self.duplicate_keys.deadlines(&preset).filter(|it| it.1 <= now).collect();
        for (holder, _) in silent {
            self.hang_up(holder, out);
            self.end_rivalry(holder, out);
        }
        let seen = Statement::sees(&self.duplicate_keys.clones(now));
        if self.me.set_statement(seen.as_ref()) {
            self.raise_incarnation(now, Incarnation(0), out);
        }
    }

    /// That this board is a clone, or which members have clones.
    pub(super) fn clone_findings(&self, terms: &Terms) -> Vec<BoardFinding> {
        if self.is_clone() {
            return vec![words::clones::is_clone(self.id(), terms)];
        }
        let mut clones = BTreeMap::<_, BTreeSet<_>>::new();
        for (_, member) in self.members.up() {
            let Some(Statement::Sees(seen)) = member.record.statement() else { continue };
            for (node, address) in seen {
                clones.entry(node).or_default().insert(address.escape_default().to_string());
            }
        }
        clones.into_iter().map(|(node, at)| words::clones::has_clones(node, at, terms)).collect()
    }

    fn boot(&self) -> Boot {
        self.me.record().board.boot_id
    }

    /// Sends a statement to an admitted peer.
    fn tell(&self, to: NodeId, statement: &Statement, out: &mut Effects) {
        let facts = List::capped([Fact::Alive(Box::new(self.me.bare_record(Some(statement))))]);
        out.push(Effect::Send { to, message: Facts { facts }.into() });
    }

    /// Sends a statement to a peer that need not be admitted.
    fn greet(&self, to: NodeId, record: Signed<NodeRecord>, out: &mut Effects) {
        out.push(Effect::Send { to, message: Hello { record, ..self.me.hello(true) }.into() });
    }

    /// Disconnects a peer without a refusal, which would keep it away for a minute.
    fn hang_up(&mut self, peer: NodeId, out: &mut Effects) {
        self.refused.insert(peer);
        out.push(Effect::Disconnect { peer });
    }
}
