//! The ports of the service on this board lead to the containers.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use hedgerow_core::base::id::PublicKey;
use hedgerow_core::interface::io::{PublishedView, Target};
use hedgerow_network::publish::{self, Faults, Places, Publisher};
use tokio::sync::watch;

use super::container::States;
use super::plan::Plan;

/// Forwards until it is dropped.
#[derive(Debug)]
pub(super) struct Ports {
    _publisher: Publisher,
    sender: watch::Sender<Places>,
    /// Each port, with the name of its container.
    places: Vec<(String, PublishedView)>,
    has_siblings: bool,
}

impl Ports {
    /// Listens on each port of the service. Clients wait until [`Ports::forward`] is called.
    ///
    /// An instance with siblings listens only while the container of a port runs. A client that it refuses goes to a sibling,
    /// but one that it has accepted cannot.
    pub(super) fn open(plan: &Plan, ips: &[Ipv4Addr]) -> Self {
        let mut places = Vec::new();
        for (planned, ip) in plan.containers.iter().zip(ips) {
            for port in planned.container.ports.iter().filter(|_| !planned.container.host_network) {
                let target = Target {
                    node: PublicKey([0; 32]),
                    epoch: 0,
                    address: format!("{ip}:{}", port.number),
                    is_here: false,
                    hosts: Vec::new(),
                    is_unsteady: false,
                    dial: Default::default(),
                };
                let place = number(&port.name).map(|number| PublishedView {
                    service: plan.service.clone(),
                    ordinal: 0,
                    name: port.name.clone(),
                    port: number,
                    target: Some(target),
                    addresses: Vec::new(),
                    scope: Default::default(),
                });
                places.extend(place.map(|place| (planned.container.name.clone(), place)));
            }
        }
        let held = places.iter().filter(|_| !plan.has_siblings);
        let held = held.map(|(_, place)| PublishedView { target: None, ..place.clone() });
        let (sender, told) = watch::channel(Places::new(held.collect(), []));
        let everywhere = IpAddr::V6(Ipv6Addr::UNSPECIFIED);
        let publisher = publish::start(vec![everywhere], told, Faults::default(), None);
        Self { _publisher: publisher, sender, places, has_siblings: plan.has_siblings }
    }

    /// Leads each port to its container.
    pub(super) fn forward(&self, states: &States) {
        let is_open = |container: &str| !self.has_siblings || states[container].runs();
        let open = self.places.iter().filter(|(container, _)| is_open(container));
        self.sender.send_replace(Places::new(open.map(|(_, place)| place.clone()).collect(), []));
    }
}

/// The port of the service with this name, as the shim has told it.
fn number(name: &str) -> Option<u16> {
    let variable = format!("PORT_{}", name.to_uppercase().replace('-', "_"));
    std::env::var(variable).ok()?.parse().ok()
}
