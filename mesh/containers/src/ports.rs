//! Forwards the service's own ports on this board to the containers. `resolve` returns these ports, and boards of
//! release 0.3.0 forward to them.

use std::io;
use std::sync::Arc;

use hedgerow_core::base::id::PublicKey;
use hedgerow_core::interface::io::{PublishedView, Target};
use hedgerow_core::interface::views::{Dial, Scope};
use hedgerow_core::service::networks::Protocol;
use hedgerow_network::publish::{self, Places, Task};
use tokio::sync::watch;

use super::container::States;
use super::supervisor_socket::AgentLink;

/// The listeners, which forward until this value is dropped.
#[derive(Debug)]
pub(super) struct Ports {
    _publisher: Task,
    sender: watch::Sender<Places>,
    /// Each port, with the name of its container.
    views: Vec<(String, PublishedView)>,
    has_siblings: bool,
}

impl Ports {
    /// Listens on each port of the service. Clients wait until [`Ports::forward`] is called.
    ///
    /// If the service has other instances, a port is open only while its container runs. A refused client goes to
    /// another instance, but an accepted client cannot.
    pub(super) fn open(agent_link: &Arc<AgentLink>) -> Self {
        let (plan, layout) = (&agent_link.group.plan(), &agent_link.router.layout);
        let mut views = Vec::new();
        for container in
            plan.containers.iter().map(|it| &it.container).filter(|it| !it.host_network)
        {
            for port in &container.ports {
                let target = Target {
                    node: PublicKey([0; 32]),
                    epoch: 0,
                    address: String::new(),
                    is_here: true,
                    hosts: Vec::new(),
                    is_unsteady: false,
                    dial: Dial::default(),
                };
                let mut scope = Scope::default();
                scope.protocol =
                    match [Protocol::Tcp, Protocol::Udp].map(|it| layout.port(&port.name, it)) {
                        [Some(_), Some(_)] => None,
                        [Some(_), None] => Some(Protocol::Tcp),
                        [None, _] => Some(Protocol::Udp),
                    };
                let view = number(&port.name).map(|number| PublishedView {
                    service: plan.service.clone(),
                    ordinal: 0,
                    name: port.name.clone(),
                    port: number,
                    target: Some(target),
                    addresses: Vec::new(),
                    scope,
                });
                views.extend(view.map(|view| (container.name.clone(), view)));
            }
        }
        let held = views.iter().filter(|_| !plan.has_siblings);
        let held = held.map(|(_, view)| PublishedView { target: None, ..view.clone() });
        let (sender, receiver) = watch::channel(Places::new(held.collect(), []));
        let agent_link = agent_link.clone();
        let publisher = publish::start_for_containers(
            receiver,
            // A partial restart keeps the numbers of these ports, so clients may know them during a trial.
            Arc::new(move |call, protocol| match agent_link.group.signs().is_judged_with_kept() {
                true => Err(io::ErrorKind::ConnectionRefused.into()),
                false => agent_link.open(call, protocol),
            }),
        );
        Self { _publisher: publisher, sender, views, has_siblings: plan.has_siblings }
    }

    /// Forwards each port to its container.
    pub(super) fn forward(&self, states: &States) {
        let is_open = |container: &str| !self.has_siblings || states[container].runs();
        let open = self.views.iter().filter(|(container, _)| is_open(container));
        self.sender.send_replace(Places::new(open.map(|(_, view)| view.clone()).collect(), []));
    }
}

/// The port of the service with this name, as the shim has passed it.
fn number(name: &str) -> Option<u16> {
    let variable = format!("PORT_{}", name.to_uppercase().replace('-', "_"));
    std::env::var(variable).ok()?.parse().ok()
}
