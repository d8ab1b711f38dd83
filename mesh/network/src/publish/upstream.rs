//! The instances behind a port of this board, and for how long a client may stay with one of them.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::ops::Deref;
use std::sync::Arc;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::{PublishedView, Target};
use hedgerow_core::service::networks::Protocol;
use hedgerow_core::service::routing::Weighing;
use tokio::sync::watch;

use super::local::{Local, LocalCall, Loopback, Router};
use super::pick::{Choice, Place};
use super::shares::Owner;
use super::supervisor_socket::{Call, Client, NeighbourCall};
use super::{Tunnels, addresses};

/// The ports of instances, each with its current target (board and address). Cheap to clone.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Places {
    ports: Arc<[PublishedView]>,
    up: Arc<BTreeSet<NodeId>>,
}

impl Places {
    /// `up` are the boards that are up.
    pub fn new(ports: Vec<PublishedView>, up: impl IntoIterator<Item = NodeId>) -> Self {
        Self { ports: ports.into(), up: Arc::new(up.into_iter().collect()) }
    }

    /// The current target of one port of one instance.
    pub(super) fn target(&self, port: &Port) -> Option<&Target> {
        self.iter().find(|place| port.is(place))?.target.as_ref()
    }
}

impl Deref for Places {
    type Target = [PublishedView];

    fn deref(&self) -> &[PublishedView] {
        &self.ports
    }
}

/// The name of the service that has this instance: `web` for `web.2`. The name of a service may contain dots, too.
pub fn service_of(instance: &str, ordinal: u16) -> &str {
    instance.rsplit_once('.').filter(|_| ordinal > 0).map_or(instance, |(service, _)| service)
}

/// Whether a port accepts this protocol.
pub(super) fn accepts_protocol(place: &PublishedView, protocol: Protocol) -> bool {
    place.scope.protocol.is_none_or(|only| only == protocol)
}

/// A port of one instance, by name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Port {
    pub(super) instance: String,
    pub(super) name: String,
}

impl Port {
    pub(super) fn is(&self, place: &PublishedView) -> bool {
        place.service == self.instance && place.name == self.name
    }
}

/// What the clients of a port want to reach.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Destination {
    /// Any instance of the service that publishes this port number. During an update, instances may have different
    /// names for the port.
    Service { name: String, number: u16, protocol: Protocol, host: Option<IpAddr> },
    /// Any instance of this service, reached through a shared network.
    Neighbour(String),
    /// One instance.
    Instance(Port),
}

impl Destination {
    pub(super) fn of(place: &PublishedView, protocol: Protocol) -> Self {
        let name = service_of(&place.service, place.ordinal).to_owned();
        Self::Service { name, number: place.port, protocol, host: place.scope.host }
    }

    pub(super) fn name(&self) -> &str {
        match self {
            Self::Service { name, .. } | Self::Neighbour(name) => name,
            Self::Instance(port) => &port.instance,
        }
    }

    pub(super) fn includes(&self, place: &PublishedView) -> bool {
        match self {
            Self::Service { name, number, protocol, host } => {
                (place.port, place.scope.host) == (*number, *host)
                    && accepts_protocol(place, *protocol)
                    && service_of(&place.service, place.ordinal) == name
            }
            Self::Neighbour(name) => service_of(&place.service, place.ordinal) == name,
            Self::Instance(port) => port.is(place),
        }
    }
}

/// An instance that accepts clients, at its current location.
#[derive(Clone, Debug)]
pub(super) struct Route {
    pub(super) port: Port,
    pub(super) target: Target,
    pub(super) ordinal: u16,
    pub(super) weighing: Weighing,
}

impl Choice for Route {
    fn place(&self) -> Place {
        (self.ordinal, self.target.node, self.target.epoch)
    }

    fn is_unsteady(&self) -> bool {
        self.target.is_unsteady
    }

    fn weighing(&self) -> Weighing {
        self.weighing
    }
}

impl Route {
    /// None while the instance does not serve.
    pub(super) fn to(place: &PublishedView) -> Option<Self> {
        let target = place.target.clone()?;
        let port = Port { instance: place.service.clone(), name: place.name.clone() };
        Some(Self { port, target, ordinal: place.ordinal, weighing: place.scope.weighing })
    }

    fn takes_clients(&self, places: &Places) -> bool {
        // A board may get further addresses while clients are connected.
        let Target { node, epoch, address, .. } = &self.target;
        let current = places.target(&self.port);
        current.is_some_and(|current| {
            (&current.node, &current.epoch, &current.address) == (node, epoch, address)
        })
    }

    fn has_sibling(&self, places: &Places) -> bool {
        let service = service_of(&self.port.instance, self.ordinal);
        places
            .iter()
            .any(|it| it.ordinal != self.ordinal && service_of(&it.service, it.ordinal) == service)
    }

    /// Whether its board is down, or the instance runs under a later epoch.
    fn is_gone(&self, places: &Places) -> bool {
        let current = places.target(&self.port);
        !places.up.contains(&self.target.node)
            || current.is_some_and(|current| current.epoch > self.target.epoch)
    }
}

/// The instances of a service, wherever they run. Cheap to clone.
#[derive(Clone)]
pub(super) struct Upstream {
    pub(super) to: Destination,
    pub(super) places: watch::Receiver<Places>,
    pub(super) tunnels: Option<Arc<Tunnels>>,
    /// In a supervisor: opens sockets to its containers.
    pub(super) router: Option<Router>,
    /// The connection request, if the client is a service in a shared network.
    pub(super) visit: Option<NeighbourCall>,
}

impl Upstream {
    pub(super) fn new(
        to: Destination,
        places: watch::Receiver<Places>,
        tunnels: Option<Arc<Tunnels>>,
    ) -> Self {
        Self { to, places, tunnels, router: None, visit: None }
    }

    /// For whom a client at this address counts. A connection to a neighbour counts for the service that opens it.
    pub(super) fn owner(&self, client: Option<IpAddr>) -> Owner {
        match (&self.visit, &self.to) {
            (Some(call), to) => Owner::new(&call.from_instance, (to.name(), call.port), None),
            (None, Destination::Service { name, number, .. }) => Owner::new(name, number, client),
            (None, to) => Owner::new(to.name(), (), client),
        }
    }

    /// The connection request of a client for the instance.
    pub(super) fn call(&self, route: &Route, client: Option<Client>) -> Call {
        self.visit.clone().map_or_else(|| Call::Port(route.port.name.clone(), client), Call::Visit)
    }

    /// How the agent reaches an instance that runs on this board. None: the instance runs on another board.
    pub(super) fn local_call(
        &self,
        route: &Route,
        call: &Call,
    ) -> io::Result<Option<(&Local, LocalCall)>> {
        let Some(tunnels) = self.tunnels.as_ref().filter(|_| route.target.is_here) else {
            return Ok(None);
        };
        let instance = route.port.instance.clone();
        let request = match call {
            Call::Visit(neighbour_call) => {
                tunnels.admit(route.target.node, instance, neighbour_call.clone())?
            }
            Call::Port(_, client) => {
                let is_local = client.is_none_or(|it| it.from.ip().to_canonical().is_loopback());
                let loopback = if is_local { Loopback::First } else { Loopback::Last };
                LocalCall { instance, target: route.target.clone(), call: call.clone(), loopback }
            }
        };
        Ok(Some((&tunnels.local, request)))
    }

    /// The tunnels, if this target needs a tunnel.
    pub(super) fn tunnels_to(&self, target: &Target) -> Option<Arc<Tunnels>> {
        // Only the port of the mesh is sure to be open on the other board, and to belong to it.
        self.tunnels
            .clone()
            .filter(|tunnels| target.dial.takes_tunnel || tunnels.is_needed_for(target))
    }

    /// Where a target without a tunnel is reached, the best address first.
    pub(super) async fn direct_addresses(&self, target: &Target) -> io::Result<Vec<String>> {
        let Some(tunnels) = &self.tunnels else { return Ok(addresses(target)) };
        if tunnels.proven_address(target).is_none() {
            tunnels.swarm().reach(target.node).await.map_err(io::Error::other)?;
        }
        let address = tunnels.proven_address(target).ok_or(io::ErrorKind::HostUnreachable)?;
        Ok(addresses(&Target { address, ..target.clone() }))
    }

    /// The instances that take clients now.
    pub(super) fn routes(&mut self) -> Vec<Route> {
        let places = self.places.borrow_and_update();
        places.iter().filter(|place| self.to.includes(place)).filter_map(Route::to).collect()
    }

    /// Waits until the instance accepts no new clients on this route.
    pub(super) async fn withdrawn(&self, route: &Route) {
        self.until(|places| !route.takes_clients(places)).await;
    }

    /// Waits until the destination has left `route`. For None, waits until the destination has any route.
    pub(super) async fn moved(&self, route: Option<&Route>) {
        match route {
            Some(route) => self.withdrawn(route).await,
            None => {
                self.until(|places| {
                    places.iter().any(|it| self.to.includes(it) && it.target.is_some())
                })
                .await
            }
        }
    }

    /// Waits until the connected clients of an instance cannot expect a response. If the service has other instances,
    /// an instance that accepts no new clients still serves the connected ones, and closes their connections itself
    /// (rule `clients-finish-first`).
    pub(super) async fn lost(&self, route: &Route) {
        self.withdrawn(route).await;
        if route.has_sibling(&self.places.borrow()) {
            self.until(|places| route.is_gone(places)).await;
        }
    }

    async fn until(&self, condition: impl FnMut(&Places) -> bool) {
        // An error means that this board is shutting down.
        let _ = self.places.clone().wait_for(condition).await;
    }
}
