//! Paths: how this board reaches each peer, across NATs if necessary. `docs/reference/nat.md` is the manual.
//!
//! ```text
//! Plan (from the driver) ──▶ reach: can others connect? (upnp)  ──▶ Seen (for status and tunnels)
//!                            relays: reservations               ──▶ PathNews (for the core)
//!                            dials: direct first, then by relay
//!                            routes: which connection is primary; silent ones are replaced
//!                            punch: from a relayed connection to a direct one
//! ```
//!
//! Events of libp2p are only
//! recorded. [`Paths::tick`] makes the decisions. A mesh that is in one network has no relay, and then nothing here
//! changes a connection.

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
use hedgerow_core::policy::paths::PathEvent;
use hedgerow_sys::tasks::SpawnTask as _;
use libp2p::swarm::{ConnectionId, SwarmEvent as Libp2pEvent};
use libp2p::{ping, relay};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use self::dials::{DialReason, Dials};
pub use self::handle::Carrier;
pub use self::plan::{Contact, Nat, NatSettings, NetworkState, Path, Plan, Route, UpnpError};
use self::reach::Reach;
use self::relays::Relays;
use self::routes::Routes;
use super::peers::Hub;
use super::task::{Behaviour, BehaviourEvent};
use super::{BulkStream, SwarmEvent};

/// The time between two ticks.
const TICK: Duration = Duration::from_millis(100);
/// The time between two ticks while a mesh without relays is idle. The needed links are also reported to the core at
/// this interval.
const TICK_SLOW: Duration = Duration::from_secs(5);
/// Ticks stay fast for this long after an event.
const BUSY_FOR: Duration = Duration::from_secs(3);

/// All state about paths.
pub(super) struct Paths {
    me: NodeId,
    hub: Arc<Hub>,
    plan: watch::Receiver<Arc<Plan>>,
    wanted: watch::Receiver<BTreeSet<NodeId>>,
    jobs: JoinSet<JobResult>,
    routes: Routes,
    dials: Dials,
    relays: Relays,
    reach: Reach,
    last_tick: Instant,
    last_report: Instant,
    busy_until: Instant,
}

/// What each component gets for one tick.
struct TickContext<'a> {
    now: Instant,
    me: NodeId,
    hub: &'a Arc<Hub>,
    plan: &'a Plan,
    swarm: &'a mut libp2p::Swarm<Behaviour>,
    jobs: &'a mut JoinSet<JobResult>,
    out: &'a mut VecDeque<SwarmEvent>,
    /// Whether the needed links must be reported again in this tick. Otherwise they expire in the core.
    is_report_due: bool,
}

/// The result of a background job.
enum JobResult {
    Nothing,
    Alive(NodeId, ConnectionId),
    Observed(NodeId, ConnectionId, query::Observation),
    /// The ports that a member found open at this address. None: the member did not answer.
    Checked(std::net::IpAddr, Option<Vec<query::Port>>),
    Mapped(Result<u16, UpnpError>),
    Resolved(NodeId, Result<Vec<libp2p::Multiaddr>, String>),
}

impl TickContext<'_> {
    fn notify(&mut self, event: PathEvent) {
        self.out.push_back(SwarmEvent::Paths(event));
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
            last_tick: now,
            last_report: now,
            busy_until: now,
        }
    }

    /// Returns when [`Paths::tick`] is due. May be cancelled at any time.
    pub(super) async fn due(&mut self) {
        loop {
            let is_busy = self.last_tick < self.busy_until || self.plan.borrow().has_relays();
            let next = self.last_tick + if is_busy { TICK } else { TICK_SLOW };
            tokio::select! {
                () = sleep_until(next) => return,
                _ = self.plan.changed() => {}
                _ = self.wanted.changed() => {}
                Some(done) = self.jobs.join_next() => self.on_done(done.unwrap_or(JobResult::Nothing)),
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
        let is_report_due = now >= self.last_report + TICK_SLOW;
        (self.last_tick, self.last_report) =
            (now, if is_report_due { now } else { self.last_report });
        let (me, hub, jobs) = (self.me, &self.hub, &mut self.jobs);
        let cx = &mut TickContext { now, me, hub, plan: &plan, swarm, jobs, out, is_report_due };
        hub.wanted.send_if_modified(|wanted| {
            std::mem::take(wanted).into_iter().for_each(|peer| cx.notify(PathEvent::Wanted(peer)));
            false
        });
        for (peer, dial_reason) in self.routes.tick(cx) {
            let addresses = plan.contacts.get(&peer).map(|contact| &contact.addresses[..]);
            self.dials.start(cx.swarm, peer, addresses.unwrap_or_default(), dial_reason);
        }
        let observed_addresses = self.routes.observed_addresses(&plan);
        self.reach.tick(cx, &observed_addresses);
        let candidates = self.reach.candidates(&plan, &observed_addresses);
        cx.swarm.behaviour_mut().punch.tick(now, candidates, |it| self.routes.is_relayed(it));
        let relays = self.relays.tick(cx, &self.routes);
        self.dials.tick(cx, &relays);

        let mut routes = self.routes.seen(&plan);
        for (peer, route) in &mut routes {
            route.punches = cx.swarm.behaviour().punch.rounds(peer);
        }
        let mut state =
            NetworkState { routes, relays, ..self.reach.seen(&plan, &observed_addresses) };
        // The flag stays set after the relayed links have closed. The ring topology of the mesh depends on this flag,
        // and would otherwise drop and form these links again and again.
        state.needs_relays = !plan.is_public
            && !matches!(state.nat, Nat::None | Nat::OnePort)
            && (hub.seen.borrow().needs_relays || self.routes.stays_relayed(now));
        let before = hub.seen.send_replace(Arc::new(state));
        let state = hub.seen.borrow();
        // A relayed connection keeps the hole-punch addresses that were known when it opened. So replace it when UDP
        // starts to work.
        if before.nat == Nat::NoUdp && state.nat != Nat::NoUdp {
            for peer in state.routes.keys().filter(|peer| self.routes.is_relayed(peer)) {
                self.dials.start(cx.swarm, *peer, &[], DialReason::Replace(None));
            }
        }
        if (before.reachability, before.needs_relays, &before.outside)
            != (state.reachability, state.needs_relays, &state.outside)
        {
            cx.out.push_back(SwarmEvent::Reachability);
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

    /// Answers a member's query about paths.
    pub(super) fn answer(&mut self, peer: NodeId, stream: BulkStream) {
        self.routes.on_alive(&peer, stream.connection());
        let address = self.routes.direct_address(&peer, stream.connection());
        let hub = self.hub.clone();
        self.jobs.spawn_boxed(async move {
            query::answer(&hub, peer, address, stream).await;
            JobResult::Nothing
        });
    }

    /// Records what an event of libp2p says about paths.
    pub(super) fn on_event(
        &mut self,
        swarm: &mut libp2p::Swarm<Behaviour>,
        event: &Libp2pEvent<BehaviourEvent>,
    ) {
        match event {
            Libp2pEvent::ConnectionEstablished {
                peer_id,
                connection_id,
                endpoint,
                num_established,
                ..
            } => {
                let peer = super::key::node_id(peer_id).and_then(|node| self.hub.peer(&node));
                let Some(peer) = peer else { return };
                self.dials.on_established(peer.id, *connection_id, num_established.get() == 1);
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
            // The identify protocol would tell unadmitted peers which relay this board uses.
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

    fn on_done(&mut self, done: JobResult) {
        match done {
            JobResult::Nothing => {}
            JobResult::Alive(peer, connection) => self.routes.on_alive(&peer, connection),
            JobResult::Observed(peer, connection, observation) => {
                self.routes.on_observation(&peer, connection, observation)
            }
            JobResult::Checked(ip, open) => self.reach.on_checked(ip, open),
            JobResult::Mapped(port) => self.reach.on_mapped(port),
            JobResult::Resolved(peer, found) => self.dials.on_resolved(peer, found),
        }
    }
}
