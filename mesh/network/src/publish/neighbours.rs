//! Connections between neighbours: services that share a network.
//!
//! ```text
//! container ──▶ its supervisor ── socket ──▶ its agent ── tunnel ──▶ the other agent: [`Neighbours::admit`] ── socket ──▶ container
//! process   ──▶ a local proxy on loopback ──▶
//! ```
//!
//! The destination board checks access against the signed orders of both services. So a board cannot get into a network
//! by only claiming to belong to it.

mod containers;
mod processes;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::PublishedView;
use hedgerow_core::interface::neighbours::Neighbour;
use hedgerow_core::interface::views::Scope;
use tokio::sync::watch;

use super::supervisor_socket::NeighbourCall;
use super::upstream::{Destination, Port, Upstream};
use super::{Places, Task, Tunnels};

/// The services in the networks of this board's services.
#[derive(Default)]
pub(super) struct Neighbours {
    all: watch::Sender<Arc<[Neighbour]>>,
    /// Each instance, as a port without a name.
    places: watch::Sender<Places>,
}

impl Neighbours {
    pub(super) fn set(&self, all: Vec<Neighbour>, up: impl IntoIterator<Item = NodeId>) {
        let scope = |it: &Neighbour| {
            let mut scope = Scope::default();
            scope.weighing = it.weighing;
            scope
        };
        let place = |it: &Neighbour| PublishedView {
            service: it.instance.clone(),
            ordinal: it.ordinal,
            name: String::new(),
            port: 0,
            target: it.target.clone(),
            addresses: Vec::new(),
            scope: scope(it),
        };
        replace(&self.places, Places::new(all.iter().map(place).collect(), up));
        replace(&self.all, all.into());
    }

    /// The instance to which `peer` wants to connect. Fails unless that instance runs here, and the orders of both
    /// services put the source and the destination into the requested network.
    pub(super) fn admit(
        &self,
        peer: NodeId,
        instance: &str,
        neighbour_call: &NeighbourCall,
    ) -> io::Result<Neighbour> {
        let (from, to) = self.pair(&neighbour_call.from_instance, instance)?;
        let wanted =
            (&*neighbour_call.network, [&*neighbour_call.from_member, &*neighbour_call.member]);
        let is_open = to.open_to(peer, &from).any(|open| open == wanted);
        match is_open {
            true => Ok(to),
            false => Err(io::ErrorKind::PermissionDenied.into()),
        }
    }

    /// The networks that an instance of `peer` shares with one that runs here.
    pub(super) fn shared(
        &self,
        peer: NodeId,
        from: &str,
        instance: &str,
    ) -> io::Result<Vec<String>> {
        let (from, to) = self.pair(from, instance)?;
        let shared: BTreeSet<&str> = to.open_to(peer, &from).map(|(network, _)| network).collect();
        Ok(shared.into_iter().map(str::to_owned).collect())
    }

    fn pair(&self, from: &str, to: &str) -> io::Result<(Neighbour, Neighbour)> {
        let all = self.all.borrow();
        let find = |instance: &str| all.iter().find(|it| it.instance == instance).cloned();
        let to = find(to).filter(|it| it.target.as_ref().is_some_and(|it| it.is_here));
        find(from).zip(to).ok_or_else(|| io::ErrorKind::PermissionDenied.into())
    }
}

fn replace<T: PartialEq>(sender: &watch::Sender<T>, new: T) {
    if *sender.borrow() != new {
        sender.send_replace(new);
    }
}

/// The upstream for one connection to an instance, on whichever board the instance runs.
fn upstream(
    tunnels: &Arc<Tunnels>,
    instance: String,
    neighbour_call: Option<NeighbourCall>,
) -> Upstream {
    let to = Destination::Instance(Port { instance, name: String::new() });
    let mut upstream =
        Upstream::new(to, tunnels.neighbours.places.subscribe(), Some(tunnels.clone()));
    upstream.visit = neighbour_call;
    upstream
}

/// Forwards the outgoing connections of the instances that are active on this board, until the result is dropped.
pub(super) fn start(tunnels: Arc<Tunnels>) -> Task {
    Task::spawn(async move {
        let (mut all, me) = (tunnels.neighbours.all.subscribe(), tunnels.swarm().id());
        // An instance and, for a process, one port that it uses.
        let mut tasks: BTreeMap<(String, Option<(String, u16)>), Task> = BTreeMap::new();
        loop {
            let mut wanted = Vec::new();
            // A stopped instance needs its neighbours until it has ended.
            let is_own = |it: &&Neighbour| it.active == me;
            for own in all.borrow_and_update().iter().filter(is_own) {
                let used = own.uses.iter().map(|used| Some(used.clone()));
                let containers = own.process_ports.is_none().then_some(None);
                wanted.extend(used.chain(containers).map(|used| (own.instance.clone(), used)));
            }
            tasks.retain(|key, _| wanted.contains(key));
            for key in wanted {
                tasks.entry(key.clone()).or_insert_with(|| match key {
                    (instance, Some(used)) => {
                        Task::spawn(processes::serve(tunnels.clone(), instance, used))
                    }
                    (instance, None) => Task::spawn(containers::serve(tunnels.clone(), instance)),
                });
            }
            if all.changed().await.is_err() {
                return;
            }
        }
    })
}
