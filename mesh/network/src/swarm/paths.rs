//! Paths: how this board reaches each peer, across NATs if necessary. `docs/reference/nat.md` is the manual.
//!
//! ```text
//! Plan (from the driver) ──▶ reach: can others connect? (upnp)  ──▶ Seen (for status and tunnels)
//!                            relays: reservations               ──▶ PathNews (for the core)
//!                            dials: direct first, then by relay
//!                            routes: which connection carries; silent ones are replaced
//!                            punch: from a relayed connection to a direct one
//! ```
//!
//! Events of libp2p only record facts. [`Paths::tick`] makes the decisions. A mesh that is in one network has no relay, and then
//! nothing here changes a connection.

mod dials;
mod handle;
mod plan;
pub(super) mod punch;
mod query;
mod reach;
pub(super) mod relays;
mod routes;
mod upnp;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::policy::paths::PathNews;
use libp2p::swarm::{ConnectionId, SwarmEvent as Libp2pEvent};
use libp2p::{ping, relay};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use self::dials::{DialReason, Dials};
pub use self::handle::Carrier;
pub use self::plan::{Contact, Nat, NatSettings, Path, Plan, Route, Seen, UpnpError};
use self::reach::Reach;
use self::relays::Relays;
use self::routes::Routes;
use super::peers::Hub;
use super::task::{Behaviour, BehaviourEvent};
use super::{BulkStream, SwarmEvent};

/// The time between two decisions.
const TICK: Duration = Duration::from_millis(100);
/// The same while a mesh without relays is quiet. This is also the interval at which the needed links are reported to the core.
const TICK_SLOW: Duration = Duration::from_secs(5);
/// Ticks stay fast for this long after an event.
const BUSY_FOR: Duration = Duration::from_secs(3);

/// All state about paths.
pub(super) struct Paths {
    me: NodeId,
    hub: Arc<Hub>,
    plan: watch::Receiver<Arc<Plan>>,
    wanted: watch::Receiver<BTreeSet<NodeId>>,
    jobs: JoinSet<Done>,
    routes: Routes,
    dials: Dials,
    relays: Relays,
    reach: Reach,
    ticked: Instant,
    reminded: Instant,
    busy_until: Instant,
}

/// What each part gets for one round of decisions.
struct Turn<'a> {
    now: Instant,
    me: NodeId,
    hub: &'a Arc<Hub>,
    plan: &'a Plan,
    swarm: &'a mut libp2p::Swarm<Behaviour>,
    jobs: &'a mut JoinSet<Done>,
    out: &'a mut VecDeque<SwarmEvent>,
    /// The core forgets which links are needed, unless they are reported again in this round.
    reminds: bool,
}

/// The result of work that has waited for the network.
enum Done {
    Nothing,
    Alive(NodeId, ConnectionId),
    Observed(NodeId, ConnectionId, query::Observation),
    /// The ports that a member found open at this address. None: it did not answer.
    Checked(std::net::IpAddr, Option<Vec<query::Port>>),
    Mapped(Result<u16, UpnpError>),
    Resolved(NodeId, Result<Vec<libp2p::Multiaddr>, String>),
}

impl Turn<'_> {
    fn notify(&mut self, news: PathNews) {
        self.out.push_back(SwarmEvent::Paths(news));
    }
}

impl Paths {
    pub(super) fn new(me: NodeId, hub: Arc<Hub>) -> Self {
        let now = Instant::now();
        Self {
            me,
            plan: hub.plan.subscribe(),
            wanted: hub.wanted.subscribe(),
            hub,
            jobs: JoinSet::new(),
            routes: Routes::default(),
            dials: Dials::default(),
            relays: Relays::default(),
            reach: Reach::default(),
            ticked: now,
            reminded: now,
            busy_until: now,
        }
    }

    /// Returns when [`Paths::tick`] is due. May be cancelled at any time.
    pub(super) async fn due(&mut self) {
        loop {
            let is_busy = self.ticked < self.busy_until || self.plan.borrow().has_relays();
            let next = self.ticked + if is_busy { TICK } else { TICK_SLOW };
            tokio::select! {
                () = sleep_until(next) => return,
                _ = self.plan.changed() => {}
                _ = self.wanted.changed() => {}
                Some(done) = self.jobs.join_next() => self.on_done(done.unwrap_or(Done::Nothing)),
            }
            self.busy_until = Instant::now() + BUSY_FOR;
        }
    }

    /// Makes all decisions that are due.
    pub(super) fn tick(
        &mut self,
        swarm: &mut libp2p::Swarm<Behaviour>,
        out: &mut VecDeque<SwarmEvent>,
    ) {
        let (now, plan) = (Instant::now(), self.plan.borrow().clone());
        let reminds = now >= self.reminded + TICK_SLOW;
        (self.ticked, self.reminded) = (now, if reminds { now } else { self.reminded });
        let (me, hub, jobs) = (self.me, &self.hub, &mut self.jobs);
        let turn = &mut Turn { now, me, hub, plan: &plan, swarm, jobs, out, reminds };
        hub.wanted.send_if_modified(|wanted| {
            std::mem::take(wanted).into_iter().for_each(|peer| turn.notify(PathNews::Wanted(peer)));
            false
        });
        for (peer, dial_reason) in self.routes.tick(turn) {
            let addresses = plan.contacts.get(&peer).map(|contact| &contact.addresses[..]);
            self.dials.start(turn.swarm, peer, addresses.unwrap_or_default(), dial_reason);
        }
        let observed_addresses = self.routes.observed_addresses(&plan);
        self.reach.tick(turn, &observed_addresses);
        let candidates = self.reach.candidates(&plan, &observed_addresses);
        turn.swarm.behaviour_mut().punch.tick(now, candidates, |it| self.routes.is_relayed(it));
        let relays = self.relays.tick(turn, &self.routes);
        self.dials.tick(turn, &relays);

        let mut routes = self.routes.seen(&plan);
        for (peer, route) in &mut routes {
            route.punches = turn.swarm.behaviour().punch.rounds(peer);
        }
        let mut seen = Seen { routes, relays, ..self.reach.seen(&plan, &observed_addresses) };
        // The mark outlasts the relayed links. Otherwise the rings would drop and form these links in turns.
        seen.needs_relays = !plan.is_public
            && !matches!(seen.nat, Nat::None | Nat::OnePort)
            && (hub.seen.borrow().needs_relays || self.routes.stays_relayed(now));
        let before = hub.seen.send_replace(Arc::new(seen));
        let seen = hub.seen.borrow();
        // A relayed connection keeps the addresses for a punch that were known when it opened.
        if before.nat == Nat::NoUdp && seen.nat != Nat::NoUdp {
            for peer in seen.routes.keys().filter(|peer| self.routes.is_relayed(peer)) {
                self.dials.start(turn.swarm, *peer, &[], DialReason::Replace(None));
            }
        }
        if (before.reachability, before.needs_relays, &before.outside)
            != (seen.reachability, seen.needs_relays, &seen.outside)
        {
            turn.out.push_back(SwarmEvent::Reachability);
        }
    }

    /// Dials a peer for the core. The result is `Connected` or `DialFailed`.
    pub(super) fn dial(
        &mut self,
        swarm: &mut libp2p::Swarm<Behaviour>,
        peer: NodeId,
        addresses: &[String],
    ) {
        self.busy_until = Instant::now() + BUSY_FOR;
        if self.hub.peer(&peer).is_none() {
            self.dials.start(swarm, peer, addresses, DialReason::Link);
        }
    }

    /// For a board that stops: see [`Reach::close_ports`].
    pub(super) fn close_ports(&mut self) -> impl Future<Output = ()> + use<> {
        self.reach.close_ports()
    }

    /// Tries no further relay for this peer.
    pub(super) fn abort(&mut self, peer: &NodeId) {
        self.dials.abort(peer);
    }

    /// Answers a question of a member about paths.
    pub(super) fn answer(&mut self, peer: NodeId, stream: BulkStream) {
        self.routes.on_alive(&peer, stream.connection());
        let address = self.routes.direct_address(&peer, stream.connection());
        let hub = self.hub.clone();
        self.jobs.spawn(async move {
            query::answer(&hub, peer, address, stream).await;
            Done::Nothing
        });
    }

    /// Records what an event of libp2p says about paths.
    pub(super) fn on_event(
        &mut self,
        swarm: &mut libp2p::Swarm<Behaviour>,
        event: &Libp2pEvent<BehaviourEvent>,
    ) {
        match event {
            Libp2pEvent::ConnectionEstablished { peer_id, connection_id, endpoint, .. } => {
                let peer = super::key::node_id(peer_id).and_then(|node| self.hub.peer(&node));
                let Some(peer) = peer else { return };
                self.dials.on_established(peer.id, *connection_id);
                self.routes.on_established(peer, *connection_id, endpoint);
            }
            Libp2pEvent::ConnectionClosed { connection_id, .. } => {
                self.routes.on_closed(*connection_id);
            }
            Libp2pEvent::OutgoingConnectionError { connection_id, error, .. } => {
                if let Some((peer, why)) = self.dials.on_failure(swarm, *connection_id, error) {
                    self.routes.on_direct_failure(&peer, why);
                }
            }
            Libp2pEvent::ListenerClosed { listener_id, .. } => self.relays.on_closed(*listener_id),
            Libp2pEvent::NewListenAddr { listener_id, .. } => self.relays.on_reserved(*listener_id),
            // Identify would tell strangers which relay this board uses.
            Libp2pEvent::ExternalAddrConfirmed { address } => {
                swarm.remove_external_address(address);
            }
            Libp2pEvent::Behaviour(BehaviourEvent::Relay(
                relay::Event::ReservationReqAccepted { src_peer_id, .. },
            )) => self.relays.on_client(src_peer_id),
            Libp2pEvent::Behaviour(BehaviourEvent::Ping(ping::Event {
                connection,
                result: Ok(rtt),
                ..
            })) => return self.routes.on_pong(*connection, *rtt),
            _ => return,
        }
        self.busy_until = Instant::now() + BUSY_FOR;
    }

    fn on_done(&mut self, done: Done) {
        match done {
            Done::Nothing => {}
            Done::Alive(peer, connection) => self.routes.on_alive(&peer, connection),
            Done::Observed(peer, connection, observation) => {
                self.routes.on_observation(&peer, connection, observation)
            }
            Done::Checked(ip, open) => self.reach.on_checked(ip, open),
            Done::Mapped(port) => self.reach.on_mapped(port),
            Done::Resolved(peer, found) => self.dials.on_resolved(peer, found),
        }
    }
}
