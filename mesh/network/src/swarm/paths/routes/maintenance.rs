//! The connections of one peer: which one carries the messages, which one is silent, and which one is closed.
//!
//! A relay that loses power and a NAT that forgets a mapping close nothing, and QUIC waits longer than a lease lasts. So a silent
//! connection is probed, and then replaced. The old one stays open until the new one works, so a false alarm loses nothing.

use std::cmp::Ordering;
use std::time::Duration;

use hedgerow_core::policy::paths::PathNews;
use libp2p::swarm::ConnectionId;
use tokio::time::Instant;

use super::{Bundle, Connection};
use crate::swarm::paths::dials::DialReason;
use crate::swarm::paths::{Done, Plan, TICK_SLOW, Turn, query};
use crate::swarm::protocol::StreamKind;
use crate::swarm::{BulkError, ESTABLISHED_PER_PEER_MAX};

/// A connection is probed after this silence, if messages went out. Probes come once a second.
const QUIET: Duration = Duration::from_millis(1200);
/// The same without messages. libp2p's ping runs every five seconds.
const QUIET_IDLE: Duration = Duration::from_secs(7);
/// A probe may take this long, plus two round trips.
const PROBE_TIMEOUT: Duration = Duration::from_millis(300);
/// A connection that is silent for this long is closed, even without a replacement.
const DEAD: Duration = Duration::from_secs(10);
/// Both boards have moved to a new connection after this time.
const SETTLED: Duration = Duration::from_secs(2);
/// The time between two direct dials to a relayed peer.
const IMPROVE_INTERVAL: Duration = Duration::from_secs(120);
/// The pause after the first unanswered request for an observation; it doubles. The peer may admit this board a moment later.
const OBSERVATION_RETRY: Duration = Duration::from_millis(500);

/// Kinds of connections, the best one first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Grade {
    Near,
    Quic,
    Tcp,
    /// With the cost of the relay.
    Relayed(u8),
}

impl Bundle {
    pub(super) fn carrier(&self) -> Option<(ConnectionId, &Connection)> {
        let id = self.peer.carrier()?;
        Some((id, self.all.get(&id)?))
    }

    /// The newest connection carries at first, since older ones may lead to an earlier process or network of the peer.
    /// An older one takes over if it proves to be alive and is better.
    pub(super) fn choose(&mut self, turn: &Turn<'_>) {
        for (id, it) in &mut self.all {
            it.note_alive(self.peer.usage(*id).read_at.unwrap_or(it.since));
        }
        let Some((carrier, present)) = self.carrier() else { return };
        let read_at = |id: ConnectionId| self.peer.usage(id).read_at;
        let is_better = |id: ConnectionId, it: &Connection| {
            if present.is_silent(turn.now) {
                return Some(it.last_received) > present.asked;
            }
            match it.grade(turn.plan).cmp(&present.grade(turn.plan)) {
                Ordering::Less => {
                    it.last_received > present.since || it.since + SETTLED > present.since
                }
                // Between equal connections, the board with the higher id follows the other board.
                Ordering::Equal => {
                    let settled = Some(present.since + SETTLED / 2);
                    turn.me > self.peer.id && read_at(id) > read_at(carrier).max(settled)
                }
                Ordering::Greater => false,
            }
        };
        let mut others = self.all.iter().filter(|(id, it)| **id != carrier && it.asked.is_none());
        if let Some((id, _)) = others.rfind(|(id, it)| is_better(**id, it)) {
            self.peer.set_carrier(*id);
        }
    }

    /// Closes the connections that are dead or not needed, while the carrier works.
    pub(super) fn close_spares(&self, turn: &mut Turn<'_>) {
        let Some((carrier, present)) = self.carrier() else { return };
        if present.asked.is_some() || present.last_received == present.since {
            return;
        }
        let with_relay = [turn.me, self.peer.id].iter().any(|it| turn.plan.relays.contains(it));
        let direct = self.all.values().filter(|it| it.relay.is_none());
        let first_direct = direct.map(|it| it.since).min().unwrap_or(turn.now);
        // The gate must have capacity for the replacement of a dead carrier, from both sides.
        let has_capacity = self.all.len() + 2 <= ESTABLISHED_PER_PEER_MAX;
        for (id, it) in self.all.iter().filter(|(id, _)| **id != carrier) {
            let usage = self.peer.usage(*id);
            let is_dead =
                it.asked.map_or(it.last_received + QUIET_IDLE, |at| at + SETTLED) <= turn.now;
            let used = usage.read_at.unwrap_or(it.since).max(present.since);
            let is_needed = turn.now < used + SETTLED
                || (usage.has_sessions && has_capacity)
                || it.grade(turn.plan) < present.grade(turn.plan)
                // A stream for states never ends by itself. It starts again on the direct connection.
                || (usage.has_transfers && it.relay.is_some() == present.relay.is_some())
                // Reservations and relayed connections run on the oldest direct connection. The two boards may disagree
                // about the order of connections that opened together.
                || (with_relay && it.relay.is_none() && it.since < first_direct + SETTLED);
            // Only one board decides, so that the two do not close different connections.
            if is_dead || (!is_needed && turn.me < self.peer.id) {
                tracing::debug!(peer = %self.peer.id.short(), %id, is_dead, "closing a spare connection");
                turn.swarm.close_connection(*id);
            }
        }
    }

    /// Probes a quiet carrier. Returns a reason to dial if it does not answer.
    pub(super) fn watch(&mut self, turn: &mut Turn<'_>) -> Option<DialReason> {
        let (id, peer) = (self.peer.carrier()?, self.peer.id);
        let it = self.all.get_mut(&id)?;
        let quiet = if self.peer.sent_at() > Some(it.last_received) { QUIET } else { QUIET_IDLE };
        if it.asked.is_none() && turn.now >= it.last_received + quiet {
            it.asked = Some(turn.now);
            let hub = turn.hub.clone();
            turn.jobs.spawn(async move {
                // The peer answers when a stream opens. The refusal of an old version is an answer, too.
                match hub.open(peer, StreamKind::Paths).await {
                    Ok(stream) => Done::Alive(peer, stream.connection()),
                    Err(BulkError::Refused(_)) => Done::Alive(peer, id),
                    Err(_) => Done::Nothing,
                }
            });
        }
        if turn.now >= it.asked? + DEAD {
            turn.swarm.close_connection(id);
            return None;
        }
        if !it.is_silent(turn.now) || self.replaced.is_some_and(|at| turn.now < at + SETTLED) {
            return None;
        }
        tracing::debug!(peer = %peer.short(), %id, "a connection is silent");
        self.replaced = Some(turn.now);
        Some(DialReason::Replace(it.relay))
    }

    /// Returns a reason to dial if a better relay is ready, for example after an election or a false alarm.
    pub(super) fn change_relay(&mut self, turn: &Turn<'_>) -> Option<DialReason> {
        let (_, it) = self.carrier().filter(|(_, it)| it.asked.is_none())?;
        let (relay, since) = (it.relay?, it.since);
        let cost = |relay: &_| turn.plan.cost_of_relay(relay);
        let is_better = |other: &_| cost(other) < cost(&relay) && *other != self.peer.id;
        // One board is enough to dial.
        if turn.me > self.peer.id || !turn.hub.seen.borrow().relays.iter().any(is_better) {
            self.changed_relay = None;
            return None;
        }
        let (at, pause) = self.changed_relay.unwrap_or((since, SETTLED / 2));
        if turn.now < at + pause {
            return None;
        }
        self.changed_relay = Some((turn.now, (pause * 2).min(IMPROVE_INTERVAL)));
        Some(DialReason::Avoid(relay))
    }

    /// Returns a reason to dial periodically if a better path may exist, and soon after the peer has got new addresses.
    pub(super) fn improve(&mut self, turn: &Turn<'_>) -> Option<DialReason> {
        let (_, it) = self.carrier().filter(|(_, it)| turn.now >= it.since + SETTLED)?;
        let dial_reason = match it.grade(turn.plan) {
            Grade::Relayed(_) => DialReason::Improve,
            Grade::Tcp if turn.plan.relays.contains(&self.peer.id) => DialReason::Quic,
            Grade::Near | Grade::Quic | Grade::Tcp => return None,
        };
        let addresses = &turn.plan.contacts.get(&self.peer.id)?.addresses;
        let is_recent = |(at, tried): &(Instant, Vec<String>)| {
            turn.now < *at + if tried == addresses { IMPROVE_INTERVAL } else { SETTLED }
        };
        if self.dialled.as_ref().is_some_and(is_recent) {
            return None;
        }
        self.dialled = Some((turn.now, addresses.clone()));
        Some(dial_reason)
    }

    /// Asks the peer where it sees this board, once for each direct carrier.
    pub(super) fn observation(&mut self, turn: &mut Turn<'_>) {
        let (peer, Some(id)) = (self.peer.id, self.peer.carrier()) else { return };
        let Some(it) = self.all.get_mut(&id) else { return };
        let Some(ip) = it.ip.filter(|ip| !ip.is_loopback() || turn.plan.has_relays()) else {
            return;
        };
        let is_old = turn.plan.contacts.get(&peer).is_some_and(|contact| contact.is_old);
        let (count, due) = it.observations;
        if it.observation.is_some() || is_old || turn.now < due {
            return;
        }
        it.observations = ((count + 1).min(10), turn.now + OBSERVATION_RETRY * (1 << count));
        let hub = turn.hub.clone();
        turn.jobs.spawn(async move {
            let observation = query::observation(&hub, peer, id, ip).await;
            observation.map_or(Done::Nothing, |observation| Done::Observed(peer, id, observation))
        });
    }

    /// Keeps the core from closing a link that only the peer wants. Across NATs, a new link takes a second or two.
    pub(super) fn report_needed_link(&self, turn: &mut Turn<'_>) {
        for (id, it) in &self.all {
            let usage = self.peer.usage(*id);
            let speaks = usage.read_at.is_some_and(|at| turn.now < at + TICK_SLOW);
            if usage.has_sessions || (speaks && self.was_relayed) {
                turn.notify(PathNews::InUse(self.peer.id));
            }
            if let Some(relay) = it.relay {
                turn.notify(PathNews::InUse(relay));
            }
        }
    }
}

impl Connection {
    pub(super) fn note_alive(&mut self, at: Instant) {
        if at > self.last_received {
            (self.last_received, self.asked) = (at, None);
        }
    }

    pub(super) fn is_silent(&self, now: Instant) -> bool {
        self.asked.is_some_and(|asked| now >= asked + PROBE_TIMEOUT + 2 * self.rtt)
    }

    pub(super) fn is_lan(&self, plan: &Plan) -> bool {
        let has_nat = self.observation.is_some_and(|it| !it.is_own || !plan.is_own(it.observed.0));
        self.relay.is_none() && self.ip.is_none_or(|ip| plan.is_near(ip)) && !has_nat
    }

    fn grade(&self, plan: &Plan) -> Grade {
        if let Some(relay) = &self.relay {
            return Grade::Relayed(plan.cost_of_relay(relay));
        }
        match self.ip {
            Some(ip) if plan.is_near(ip) => Grade::Near,
            _ if self.address.contains("/quic") => Grade::Quic,
            _ => Grade::Tcp,
        }
    }
}
