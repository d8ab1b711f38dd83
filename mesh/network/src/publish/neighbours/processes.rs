//! A process has no network of its own. It reaches each port that it `uses` at a local proxy on loopback.

use std::sync::Arc;

use hedgerow_core::interface::neighbours::Neighbour;
use hedgerow_core::service::networks::{Member, Protocol, entrance};

use super::upstream;
use crate::publish::supervisor_socket::NeighbourCall;
use crate::publish::upstream::Destination;
use crate::publish::{Faults, Frontend, Tunnels};

/// Keeps the local proxy open while a service in a network of the instance has this name.
pub(super) async fn serve(tunnels: Arc<Tunnels>, instance: String, (name, port): (String, u16)) {
    let address = entrance(&instance, (&name, port));
    let mut all = tunnels.neighbours.all.subscribe();
    let mut found = None;
    let mut frontends = Vec::new();
    loop {
        let current = find(&all.borrow_and_update(), &instance, (&name, port));
        if current != found {
            frontends.clear();
            found = current;
            if let Some((service, neighbour_call)) = found.clone() {
                let mut upstream = upstream(&tunnels, String::new(), Some(neighbour_call));
                upstream.to = Destination::Neighbour(service);
                let open = |protocol| {
                    let socket = (address.port(), (*address.ip()).into(), protocol);
                    Frontend::open(
                        socket,
                        None,
                        upstream.clone(),
                        Faults::default(),
                        &tunnels.capacity,
                    )
                };
                frontends.extend([Protocol::Tcp, Protocol::Udp].map(open));
            }
        }
        if all.changed().await.is_err() {
            return;
        }
    }
}

impl Tunnels {
    /// The names that a process on this board uses, and that no service in its networks has.
    pub fn unknown_names(&self, instance: &str) -> Vec<String> {
        let (all, me) = (self.neighbours.all.borrow(), self.swarm().id());
        let own =
            all.iter().filter(|it| it.instance == instance && it.active == me && !it.is_stopped);
        let unknown = own
            .flat_map(|it| &it.uses)
            .filter(|(name, port)| find(&all, instance, (name, *port)).is_none());
        unknown.map(|(name, _)| name.clone()).collect()
    }
}

/// The service that has this name in a network of the instance, and the connection request for that service.
fn find(
    all: &[Neighbour],
    instance: &str,
    (name, port): (&str, u16),
) -> Option<(String, NeighbourCall)> {
    let own = all.iter().find(|it| it.instance == instance)?.members.first()?;
    let neighbour_call = |member: &Member| {
        let network = own.shared(member).find(|network| member.is_called(network, name))?;
        Some(NeighbourCall {
            from_instance: instance.to_owned(),
            from_member: own.name.clone(),
            network: network.clone(),
            member: member.name.clone(),
            port,
        })
    };
    let found = all.iter().filter_map(|it| Some((it, it.members.iter().find_map(neighbour_call)?)));
    let (other, neighbour_call) = found.min_by_key(|(it, _)| it.is_stopped)?;
    Some((other.service.clone(), neighbour_call))
}
