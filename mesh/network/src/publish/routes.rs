//! The pickers (load balancers) of a board, and the table that shows their weights.
//!
//! All clients of one port share one picker, whether they come to a published port or from a program that embeds the board.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::PublishedView;
use hedgerow_core::service::networks::Protocol;
use hedgerow_core::service::routing::Weighing;
use serde::{Deserialize, Serialize};

use super::pick::{FreeCpu, Picker};
use super::upstream::{Destination, Route, Upstream, accepts_protocol};
use super::{Tunnels, service_of};

/// At this number of pickers, a board drops the pickers that no port uses.
const PICKERS_MAX: usize = 1024;

/// `GET /v1/routes`: one port of a service, and how this board spreads its clients.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct RouteView {
    /// The service.
    pub service: String,
    /// The name of its port.
    pub port: String,
    /// `tcp`, `udp` or `http`. The port of a process also takes UDP, but is listed once.
    pub protocol: String,
    /// The number on which the boards answer. None: the port is not published.
    pub published: Option<u16>,
    /// `equal`, `cpu`, `latency` or `manual`.
    pub policy: String,
    /// The instances that serve.
    pub targets: Vec<RouteTarget>,
}

/// An instance behind a port.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct RouteTarget {
    /// The instance: `web`, `web.1`, and so on.
    pub instance: String,
    /// Its number among the replicas or shards.
    pub ordinal: u16,
    /// The id of its board.
    pub node: NodeId,
    /// The name of its board.
    pub board: String,
    /// `host:port` of its own port. Empty: it is reached only through a board.
    pub address: String,
    /// The weight that an operator has set. None: a policy decides.
    pub weight: Option<u8>,
    /// The instance's share of new clients, from 0 to 1.
    pub share: f64,
}

/// A service, one of its ports, and the protocol.
type Key = (String, PortId, Protocol);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum PortId {
    /// The port number. During an update, instances may have different names for the same port.
    Published(u16),
    Named(String),
}

#[derive(Default)]
pub(super) struct Pickers {
    all: Mutex<BTreeMap<Key, Picker>>,
    cpu: Arc<FreeCpu>,
}

impl Pickers {
    fn of(&self, key: Key) -> Picker {
        let mut all = self.all.lock().unwrap_or_else(PoisonError::into_inner);
        if all.len() >= PICKERS_MAX && !all.contains_key(&key) {
            all.retain(|_, picker| picker.is_shared());
        }
        all.entry(key).or_insert_with(|| Picker::with(self.cpu.clone())).clone()
    }

    fn known(&self, key: &Key) -> Option<Picker> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner).get(key).cloned()
    }
}

impl Upstream {
    /// The picker for the clients of this upstream.
    pub(super) fn picker(&self) -> Picker {
        match (&self.tunnels, &self.to) {
            (Some(tunnels), Destination::Service { name, number, protocol, .. }) => {
                tunnels.pickers.of((name.clone(), PortId::Published(*number), *protocol))
            }
            (Some(tunnels), _) => Picker::with(tunnels.free_cpu()),
            (None, _) => Picker::default(),
        }
    }
}

impl Tunnels {
    /// The picker for connections to a port of a service. An empty name means all ports of the service.
    pub fn picker(&self, service: &str, port: &str) -> Picker {
        let is_match = |it: &&PublishedView| {
            it.name == port
                && service_of(&it.service, it.ordinal) == service
                && accepts_protocol(it, Protocol::Tcp)
        };
        let number = self.published.borrow().iter().find(is_match).map(|it| it.port);
        let port = number.map_or_else(|| PortId::Named(port.to_owned()), PortId::Published);
        self.pickers.of((service.to_owned(), port, Protocol::Tcp))
    }

    /// The metrics that the pickers of this board use.
    pub fn free_cpu(&self) -> Arc<FreeCpu> {
        self.pickers.cpu.clone()
    }

    /// Each port of each service, sorted. `name_of` gives the name of a board.
    pub fn routes(&self, name_of: impl Fn(&NodeId) -> String) -> Vec<RouteView> {
        let (published, endpoints) =
            (self.published.borrow().clone(), self.endpoints.borrow().clone());
        let name =
            |it: &PublishedView| (service_of(&it.service, it.ordinal).to_owned(), it.name.clone());
        let published_names: BTreeSet<_> = published.iter().map(name).collect();
        let unpublished = endpoints.iter().filter(|it| !published_names.contains(&name(it)));
        let mut ports = BTreeMap::<Key, Vec<&PublishedView>>::new();
        for place in published.iter().chain(unpublished) {
            let (service, name) = name(place);
            let port =
                if place.port == 0 { PortId::Named(name) } else { PortId::Published(place.port) };
            let protocol = place.scope.protocol.unwrap_or(Protocol::Tcp);
            let places = ports.entry((service, port, protocol)).or_default();
            // A port has several entries if it is published on several specific addresses.
            if places.iter().all(|known| known.ordinal != place.ordinal) {
                places.push(place);
            }
        }
        ports.iter().map(|(key, places)| self.route(key, places, &name_of)).collect()
    }

    /// `places` has one entry at least.
    fn route(
        &self,
        key: &Key,
        places: &[&PublishedView],
        name_of: &impl Fn(&NodeId) -> String,
    ) -> RouteView {
        let (first, routes) = (places[0], places.iter().filter_map(|it| Route::to(it)));
        let routes: Vec<Route> = routes.collect();
        let shares = self.pickers.known(key).unwrap_or_default().shares(&routes);
        let target = |(route, share): (Route, f64)| RouteTarget {
            ordinal: route.ordinal,
            node: route.target.node,
            board: name_of(&route.target.node),
            weight: if let Weighing::Manual(weight) = route.weighing { Some(weight) } else { None },
            instance: route.port.instance,
            address: route.target.address,
            share,
        };
        RouteView {
            service: key.0.clone(),
            port: first.name.clone(),
            protocol: match first.scope.http {
                Some(_) => "http".to_owned(),
                None => key.2.to_string().to_lowercase(),
            },
            published: Some(first.port).filter(|port| *port != 0),
            policy: match first.scope.weighing {
                Weighing::By(policy) => policy.to_string(),
                _ => "manual".to_owned(),
            },
            targets: routes.into_iter().zip(shares).map(target).collect(),
        }
    }
}
