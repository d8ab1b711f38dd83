//! Tunnels: clients reach a service on another board over the link between the two boards.
//!
//! All clients from one board to another share one `/hedgerow/tunnel/1` stream, with Yamux inside. That stream is [`paced`]
//! and always read, so a client that stalls cannot use up the window of the connection that also carries the leases.
//!
//! A client's stream consists of length-prefixed frames, called [`pieces`]. The first piece names the service and its
//! port. A peer never names an address, so it can reach only the services that run on this board.

pub(super) mod fuzz;
mod inbound;
mod local_proxies;
pub mod named;
mod paced;
pub(super) mod pieces;
pub(super) mod pipe;
pub(super) mod session;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use hedgerow_core::base::bounded::Text;
use hedgerow_core::base::codec;
use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::Target;
use hedgerow_core::interface::neighbours::Neighbour;
use hedgerow_core::service::networks::Protocol;
use hedgerow_core::trust::record::Reachability;
use hedgerow_core::trust::ticket::host_in;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::timeout;

use self::session::Session;
use super::local::{Folders, Local};
use super::neighbours::Neighbours;
use super::routes::Pickers;
use super::shares::{Connections, Owner, Permit, Sessions};
use super::supervisor_socket::{Call, Client, Descriptions, NeighbourCall};
use super::traffic::Traffic;
use super::upstream::Route;
use super::{Capacity, Frontend, Places, clients_max};
use crate::swarm::{Path, Swarm};

/// The time limit for the first piece and for its answer.
const OPEN_TIMEOUT: Duration = Duration::from_secs(4);
/// The maximum number of UDP clients in the tunnels of this board. A DNS client uses a new port for each query, and never signals
/// its end.
const DATAGRAM_CLIENTS_MAX: usize = 1024;
/// The same for the tunnels to boards of wire version 3, which take fewer clients.
const OLD_DATAGRAM_CLIENTS_MAX: usize = 128;
/// The limits for TCP clients in the tunnels from and to this board. Each client that stalls holds a window of 256 KiB,
/// so the limit depends on the memory of the board.
const CONNECTIONS_MIN: usize = 512;
const CONNECTIONS_MAX: usize = 2048;
/// Those windows may use the total memory divided by this number.
const MEMORY_SHARE: u64 = 4;
/// The limit for TCP clients, divided by this number, is reserved for neighbours (services that share a network).
const RESERVE_SHARE: usize = 4;
/// The longest descriptions of the containers of one instance: their labels, and those of their images.
const DESCRIPTIONS_BYTES_MAX: usize = 256 * 1024;

/// Both ends of the tunnels of a board.
pub struct Tunnels {
    swarm: watch::Receiver<Swarm>,
    pub(super) published: watch::Receiver<Places>,
    /// Every named port of every service that runs.
    pub(super) endpoints: watch::Receiver<Places>,
    pub(super) pickers: Pickers,
    pub(super) neighbours: Neighbours,
    pub(super) is_cut_off: watch::Sender<bool>,
    pub(super) local: Local,
    pub(super) traffic: Traffic,
    sessions: Mutex<BTreeMap<NodeId, Session>>,
    listeners: named::Listeners,
    /// The loopback ports that `resolve` has given out, the most recent one last.
    local_proxies: Mutex<Vec<(u16, [Frontend; 2])>>,
    /// Permits for the clients of local proxies.
    pub(super) capacity: Capacity,
    /// Permits for the connections of containers to their neighbours.
    pub(super) calls: Arc<Connections>,
    /// Permits for the TCP clients in tunnels.
    memory: Arc<Connections>,
    /// Further permits that only neighbours get. Idle clients must not cut an application off from its database.
    reserve: Arc<Connections>,
    /// The UDP clients of tunnels and of neighbours.
    pub(super) datagram_clients: Sessions,
    /// The UDP clients that go to boards of wire version 3.
    pub(super) old_datagram_clients: Sessions,
}

/// The first piece. The answer is an empty piece, or the end of the stream.
#[derive(Default, Serialize, Deserialize)]
struct Request {
    instance: Text<128>,
    port_name: Text<128>,
    datagrams: bool,
    /// Wire version 4 added this field and the next ones.
    client: Option<Client>,
    /// For a connection between neighbours. Replaces `port_name`.
    visit: Option<NeighbourCall>,
    /// This instance wants the descriptions of the containers. They follow the answer.
    describe_for: Option<Text<128>>,
    /// For the application of the board. Wire version 5 added this field, which replaces all others.
    named: Option<named::Named>,
    /// Whether the descriptions include the usage of resources. Boards before wire version 5 ignore this.
    with_usage: bool,
}

impl Tunnels {
    /// The counters of all published ports.
    pub fn traffic(&self) -> Vec<super::PortTraffic> {
        self.traffic.read()
    }

    /// The tunnels of a board. They follow the swarm, the published ports and the endpoints of services.
    pub fn new(
        swarm: watch::Receiver<Swarm>,
        published: watch::Receiver<Places>,
        endpoints: watch::Receiver<Places>,
        folders: Folders,
    ) -> Arc<Self> {
        Arc::new(Self {
            local: Local::new(folders, swarm.clone()),
            traffic: Traffic::of_ports(published.clone()),
            swarm,
            published,
            endpoints,
            pickers: Pickers::default(),
            neighbours: Neighbours::default(),
            is_cut_off: watch::Sender::new(false),
            sessions: Mutex::default(),
            listeners: named::Listeners::new(),
            local_proxies: Mutex::default(),
            capacity: Capacity::new(clients_max() / 4),
            calls: Connections::new(clients_max()),
            memory: Connections::new(connections_max() - connections_max() / RESERVE_SHARE),
            reserve: Connections::new(connections_max() / RESERVE_SHARE),
            datagram_clients: Sessions::new(DATAGRAM_CLIENTS_MAX.min(clients_max())),
            old_datagram_clients: Sessions::new(OLD_DATAGRAM_CLIENTS_MAX.min(clients_max())),
        })
    }

    /// The swarm of this board now.
    pub fn swarm(&self) -> Swarm {
        self.swarm.borrow().clone()
    }

    /// Updates the list of neighbours. `up` are the boards that are up.
    pub fn set_neighbours(&self, all: Vec<Neighbour>, up: impl IntoIterator<Item = NodeId>) {
        self.neighbours.set(all, up);
    }

    /// Says whether this board has lost the mesh, so that its clients should try another board.
    pub fn set_cut_off(&self, is_cut_off: bool) {
        self.is_cut_off.send_replace(is_cut_off);
    }

    /// Whether that board is in another network, and so needs a tunnel. The board's private address may belong to
    /// another computer in this network, so only a LAN link proves that the board is local.
    pub(super) fn is_needed(&self, node: &NodeId) -> bool {
        let swarm = self.swarm();
        let (plan, paths) = (swarm.plan(), swarm.seen());
        let spans_networks = plan.has_relays() || paths.reachability != Reachability::Unknown;
        let is_remote = match paths.routes.get(node) {
            Some(route) => route.path != Path::Lan,
            None => spans_networks && *node != swarm.id(),
        };
        is_remote && !plan.contacts.get(node).is_some_and(|contact| contact.is_old)
    }

    /// Whether a target on a board of an earlier release needs a tunnel, and that board has tunnels.
    pub(super) fn is_needed_for(&self, target: &Target) -> bool {
        let is_old = self.swarm().plan().contacts.get(&target.node).is_some_and(|it| it.is_old);
        let is_proven = self.proven_address(target).is_some_and(|it| it == target.address);
        self.is_needed(&target.node) || !(is_old || is_proven)
    }

    /// The address of a target at the host from which its board has proven its key.
    pub(super) fn proven_address(&self, target: &Target) -> Option<String> {
        let paths = self.swarm().seen();
        at_link_host(&target.address, paths.routes.get(&target.node).map(|it| &*it.address))
    }

    /// Opens the stream of one client to a service on another board.
    pub(super) async fn open(
        &self,
        route: &Route,
        call: Call,
        protocol: Protocol,
    ) -> io::Result<session::Stream> {
        let datagrams = protocol == Protocol::Udp;
        let owner = owner_of(&route.port.instance, &call);
        let request = match call {
            Call::Port(name, client) => {
                Request { port_name: Text::capped(&name), client, datagrams, ..Request::default() }
            }
            Call::Visit(neighbour_call) => {
                Request { visit: Some(neighbour_call), datagrams, ..Request::default() }
            }
        };
        let memory = match datagrams {
            true => None,
            false => Some(self.memory_for(owner, request.visit.is_some()).await),
        };
        let mut stream = self.request(route, request).await?;
        stream.memory = memory;
        Ok(stream)
    }

    /// Waits until there is memory for a further TCP client.
    async fn memory_for(&self, owner: Owner, is_neighbour: bool) -> Permit {
        tokio::select! {
            biased;
            permit = self.memory.acquire(owner) => permit,
            permit = self.reserve.acquire(owner), if is_neighbour => permit,
        }
    }

    /// Asks a neighbour of the instance `own` for the descriptions of its containers.
    pub(super) async fn describe(
        &self,
        own: &str,
        route: &Route,
        with_usage: bool,
    ) -> io::Result<Descriptions> {
        if route.target.is_here {
            return self
                .descriptions(route.target.node, own, &route.port.instance, with_usage)
                .await;
        }
        let request =
            Request { describe_for: Some(Text::capped(own)), with_usage, ..Request::default() };
        let mut stream = self.request(route, request).await?;
        let json =
            timeout(OPEN_TIMEOUT, pieces::read_all(&mut stream.bytes, DESCRIPTIONS_BYTES_MAX));
        Ok(serde_json::from_slice(&json.await??)?)
    }

    async fn session(&self, node: NodeId, is_old: bool) -> io::Result<Session> {
        let swarm = self.swarm();
        let sessions = || self.sessions.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(session) = sessions().get(&node).filter(|it| it.is_current(&swarm, &node)) {
            return Ok(session.clone());
        }
        swarm.reach(node).await.map_err(io::Error::other)?;
        let mut sessions = sessions();
        sessions.retain(|node, session| session.is_current(&swarm, node));
        Ok(sessions.entry(node).or_insert_with(|| Session::start(swarm, node, is_old)).clone())
    }

    async fn request(&self, route: &Route, request: Request) -> io::Result<session::Stream> {
        let session = self.session(route.target.node, !route.target.dial.takes_tunnel).await?;
        let request =
            codec::encode(&Request { instance: Text::capped(&route.port.instance), ..request });
        let open = async {
            let mut stream = session.open().await?;
            pieces::write(&mut stream.bytes, &request.map_err(io::Error::other)?).await?;
            pieces::read(&mut stream.bytes, &mut Vec::new()).await?;
            Ok(stream)
        };
        timeout(OPEN_TIMEOUT, open).await?
    }
}

/// For whom a client of an instance counts. All instances of a service, such as `web` and `web.2`, have one share.
fn owner_of(instance: &str, call: &Call) -> Owner {
    let numbered = instance.rsplit_once('.').filter(|(_, ordinal)| ordinal.parse::<u16>().is_ok());
    let service = numbered.map_or(instance, |(service, _)| service);
    match call {
        Call::Port(name, client) => Owner::new(service, name, client.map(|it| it.from.ip())),
        Call::Visit(call) => Owner::new(&call.from_instance, (service, call.port), None),
    }
}

/// The announced port at the host of a link. A member may announce the address of any computer. The core accepts
/// loopback only if all boards are on this computer.
fn at_link_host(announced: &str, link: Option<&str>) -> Option<String> {
    if announced.parse::<SocketAddr>().is_ok_and(|it| it.ip().is_loopback()) {
        return Some(announced.to_owned());
    }
    Some(format!("{}:{}", host_in(link?)?, announced.rsplit_once(':')?.1))
}

fn connections_max() -> usize {
    let bytes = hedgerow_sys::os::memory_bytes();
    let windows = bytes / u128::from(MEMORY_SHARE) / u128::from(yamux::DEFAULT_CREDIT);
    let windows = usize::try_from(windows).unwrap_or(CONNECTIONS_MAX);
    windows.clamp(CONNECTIONS_MIN, CONNECTIONS_MAX).min(2 * clients_max())
}

impl std::fmt::Debug for Tunnels {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Tunnels(..)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_chooses_the_port_but_not_the_host() {
        let link = Some("/ip4/10.0.0.2/udp/4711/quic-v1");
        for announced in ["10.0.0.2:80", "10.0.0.1:80", "127.router.example:80"] {
            assert_eq!(at_link_host(announced, link).unwrap(), "10.0.0.2:80");
            assert_eq!(at_link_host(announced, None), None);
        }
    }
}
