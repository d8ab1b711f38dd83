//! Maintains the connections of one peer: chooses the primary connection, which sends the messages, detects
//! unresponsive connections, and closes spare ones.
//!
//! No connection is closed when a relay loses power or a NAT forgets a mapping, and the QUIC timeout is longer than a
//! lease. So a silent connection is probed, and then replaced. The old connection stays open until the new one works,
//! so a false alarm loses nothing.

use std::cmp::Ordering;
use std::time::Duration;

use hedgerow_core::policy::paths::PathEvent;
use hedgerow_sys::tasks::SpawnTask as _;
use libp2p::swarm::ConnectionId;
use tokio::time::Instant;

use super::{Connection, PeerConnections};
use crate::swarm::paths::dials::DialReason;
use crate::swarm::paths::{JobResult, Plan, TICK_SLOW, TickContext, query};
use crate::swarm::protocol::StreamKind;
use crate::swarm::{BulkError, ESTABLISHED_PER_PEER_MAX};

/// A connection is probed after this time without input, if messages were sent. The membership protocol's own probes
/// come once a second.
const QUIET: Duration = Duration::from_millis(1200);
/// The same if no messages were sent. libp2p's ping runs every five seconds.
const QUIET_IDLE: Duration = Duration::from_secs(7);
/// A probe may take this long, plus two round trips.
const PROBE_TIMEOUT: Duration = Duration::from_millis(300);
/// A connection that is silent for this long is closed, even without a replacement.
const DEAD_AFTER: Duration = Duration::from_secs(10);
/// Both boards have moved to a new connection after this time.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// The time between two direct dials to a relayed peer.
const IMPROVE_INTERVAL: Duration = Duration::from_secs(120);
/// The pause after the first unanswered request for this board's observed address. The pause doubles with each retry.
/// The peer may admit this board a moment later.
const OBSERVATION_RETRY: Duration = Duration::from_millis(500);

/// Kinds of connections, the best one first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Grade {
    Local,
    Quic,
    Tcp,
    /// With the cost of the relay.
    Relayed(u8),
}

impl PeerConnections {
    pub(super) fn primary(&self) -> Option<(ConnectionId, &Connection)> {
        let id = self.peer.primary()?;
        Some((id, self.all.get(&id)?))
    }

    /// The newest connection is primary at first, because older ones may lead to an earlier process or network of the
    /// peer. An older connection becomes primary if it is alive and better.
    pub(super) fn choose_primary(&mut self, cx: &TickContext<'_>) {
        for (id, it) in &mut self.all {
            it.mark_alive(self.peer.usage(*id).read_at.unwrap_or(it.since));
        }
        let Some((primary, current)) = self.primary() else { return };
        let read_at = |id: ConnectionId| self.peer.usage(id).read_at;
        let is_better = |id: ConnectionId, it: &Connection| {
            if current.is_silent(cx.now) {
                return Some(it.last_received) > current.probed_at;
            }
            match it.grade(cx.plan).cmp(&current.grade(cx.plan)) {
                Ordering::Less => {
                    it.last_received > current.since || it.since + SETTLE_TIME > current.since
                }
                // Between equal connections, the board with the higher id follows the other board.
                Ordering::Equal => {
                    let settled = Some(current.since + SETTLE_TIME / 2);
                    cx.me > self.peer.id && read_at(id) > read_at(primary).max(settled)
                }
                Ordering::Greater => false,
            }
        };
        let mut others =
            self.all.iter().filter(|(id, it)| **id != primary && it.probed_at.is_none());
        if let Some((id, _)) = others.rfind(|(id, it)| is_better(**id, it)) {
            self.peer.set_primary(*id);
        }
    }

    /// Closes the connections that are dead or not needed, while the primary connection works.
    pub(super) fn close_spares(&self, cx: &mut TickContext<'_>) {
        let Some((primary, current)) = self.primary() else { return };
        if current.probed_at.is_some() || current.last_received == current.since {
            return;
        }
        let with_relay = [cx.me, self.peer.id].iter().any(|it| cx.plan.relays.contains(it));
        let direct = self.all.values().filter(|it| it.relay.is_none());
        let first_direct = direct.map(|it| it.since).min().unwrap_or(cx.now);
        // The connection limit must leave capacity for both sides to replace a dead primary connection.
        let has_capacity = self.all.len() + 2 <= ESTABLISHED_PER_PEER_MAX;
        for (id, it) in self.all.iter().filter(|(id, _)| **id != primary) {
            let usage = self.peer.usage(*id);
            let is_dead =
                it.probed_at.map_or(it.last_received + QUIET_IDLE, |at| at + SETTLE_TIME) <= cx.now;
            let used = usage.read_at.unwrap_or(it.since).max(current.since);
            let is_needed = cx.now < used + SETTLE_TIME
                || (usage.has_sessions && has_capacity)
                || it.grade(cx.plan) < current.grade(cx.plan)
                // A stream for state transfers never ends by itself. It restarts on the direct connection.
                || (usage.has_transfers && it.relay.is_some() == current.relay.is_some())
                // Reservations and relayed connections run on the oldest direct connection. The two boards may disagree
                // about the order of connections that opened together.
                || (with_relay && it.relay.is_none() && it.since < first_direct + SETTLE_TIME);
            // Only one board decides, so that the two do not close different connections.
            if is_dead || (!is_needed && cx.me < self.peer.id) {
                tracing::debug!(peer = %self.peer.id.short(), %id, is_dead, "closing a spare connection");
                cx.swarm.close_connection(*id);
            }
        }
    }

    /// Probes a quiet primary connection. Returns a reason to dial if the probe gets no answer.
    pub(super) fn probe(&mut self, cx: &mut TickContext<'_>) -> Option<DialReason> {
        let (id, peer) = (self.peer.primary()?, self.peer.id);
        let it = self.all.get_mut(&id)?;
        let quiet = if self.peer.sent_at() > Some(it.last_received) { QUIET } else { QUIET_IDLE };
        if it.probed_at.is_none() && cx.now >= it.last_received + quiet {
            it.probed_at = Some(cx.now);
            let hub = cx.hub.clone();
            cx.jobs.spawn_boxed(async move {
                // The peer answers when a stream opens. The refusal of an old version is an answer, too.
                match hub.open(peer, StreamKind::Paths).await {
                    Ok(stream) => JobResult::Alive(peer, stream.connection()),
                    Err(BulkError::Refused(_)) => JobResult::Alive(peer, id),
                    Err(_) => JobResult::Nothing,
                }
            });
        }
        if cx.now >= it.probed_at? + DEAD_AFTER {
            cx.swarm.close_connection(id);
            return None;
        }
        if !it.is_silent(cx.now) || self.replaced.is_some_and(|at| cx.now < at + SETTLE_TIME) {
            return None;
        }
        tracing::debug!(peer = %peer.short(), %id, "a connection is silent");
        self.replaced = Some(cx.now);
        Some(DialReason::Replace(it.relay))
    }

    /// Returns a reason to dial if a better relay is ready, for example after an election or a false alarm.
    pub(super) fn change_relay(&mut self, cx: &TickContext<'_>) -> Option<DialReason> {
        let (_, it) = self.primary().filter(|(_, it)| it.probed_at.is_none())?;
        let (relay, since) = (it.relay?, it.since);
        let cost = |relay: &_| cx.plan.cost_of_relay(relay);
        let is_better = |other: &_| cost(other) < cost(&relay) && *other != self.peer.id;
        // One board is enough to dial.
        if cx.me > self.peer.id || !cx.hub.seen.borrow().relays.iter().any(is_better) {
            self.changed_relay = None;
            return None;
        }
        let (at, pause) = self.changed_relay.unwrap_or((since, SETTLE_TIME / 2));
        if cx.now < at + pause {
            return None;
        }
        self.changed_relay = Some((cx.now, (pause * 2).min(IMPROVE_INTERVAL)));
        Some(DialReason::Avoid(relay))
    }

    /// Returns a reason to dial periodically if a better path may exist, and soon after the peer has got new addresses.
    pub(super) fn improve(&mut self, cx: &TickContext<'_>) -> Option<DialReason> {
        let (_, it) = self.primary().filter(|(_, it)| cx.now >= it.since + SETTLE_TIME)?;
        let dial_reason = match it.grade(cx.plan) {
            Grade::Relayed(_) => DialReason::Improve,
            Grade::Tcp if cx.plan.relays.contains(&self.peer.id) => DialReason::Quic,
            Grade::Local | Grade::Quic | Grade::Tcp => return None,
        };
        let addresses = &cx.plan.contacts.get(&self.peer.id)?.addresses;
        let is_recent = |(at, tried): &(Instant, Vec<String>)| {
            cx.now < *at + if tried == addresses { IMPROVE_INTERVAL } else { SETTLE_TIME }
        };
        if self.dialled.as_ref().is_some_and(is_recent) {
            return None;
        }
        self.dialled = Some((cx.now, addresses.clone()));
        Some(dial_reason)
    }

    /// Asks the peer for this board's observed address, once for each direct primary connection.
    pub(super) fn request_observation(&mut self, cx: &mut TickContext<'_>) {
        let (peer, Some(id)) = (self.peer.id, self.peer.primary()) else { return };
        let Some(it) = self.all.get_mut(&id) else { return };
        let Some(ip) = it.ip.filter(|ip| !ip.is_loopback() || cx.plan.has_relays()) else {
            return;
        };
        let is_old = cx.plan.contacts.get(&peer).is_some_and(|contact| contact.is_old);
        let (count, due) = it.observations;
        if it.observation.is_some() || is_old || cx.now < due {
            return;
        }
        it.observations = ((count + 1).min(10), cx.now + OBSERVATION_RETRY * (1 << count));
        let hub = cx.hub.clone();
        cx.jobs.spawn_boxed(async move {
            let observation = query::observation(&hub, peer, id, ip).await;
            observation.map_or(JobResult::Nothing, |observation| {
                JobResult::Observed(peer, id, observation)
            })
        });
    }

    /// Keeps the core from closing a link that only the peer wants. Across NATs, a new link takes a second or two.
    pub(super) fn report_needed_link(&self, cx: &mut TickContext<'_>) {
        for (id, it) in &self.all {
            let usage = self.peer.usage(*id);
            let is_active = usage.read_at.is_some_and(|at| cx.now < at + TICK_SLOW);
            if usage.has_sessions || (is_active && self.was_relayed) {
                cx.notify(PathEvent::InUse(self.peer.id));
            }
            if let Some(relay) = it.relay {
                cx.notify(PathEvent::InUse(relay));
            }
        }
    }
}

impl Connection {
    pub(super) fn mark_alive(&mut self, at: Instant) {
        if at > self.last_received {
            (self.last_received, self.probed_at) = (at, None);
        }
    }

    pub(super) fn is_silent(&self, now: Instant) -> bool {
        self.probed_at.is_some_and(|probed_at| now >= probed_at + PROBE_TIMEOUT + 2 * self.rtt)
    }

    pub(super) fn is_lan(&self, plan: &Plan) -> bool {
        let has_nat = self.observation.is_some_and(|it| !it.is_own || !plan.is_own(it.observed.0));
        self.relay.is_none() && self.ip.is_none_or(|ip| plan.is_local(ip)) && !has_nat
    }

    fn grade(&self, plan: &Plan) -> Grade {
        if let Some(relay) = &self.relay {
            return Grade::Relayed(plan.cost_of_relay(relay));
        }
        match self.ip {
            Some(ip) if plan.is_local(ip) => Grade::Local,
            _ if self.address.contains("/quic") => Grade::Quic,
            _ => Grade::Tcp,
        }
    }
}
