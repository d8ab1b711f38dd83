//! Tunnels: clients reach a service in another network over the link between the two boards.
//!
//! All clients from one board to another share one `/hedgerow/tunnel/1` stream, with Yamux inside. That stream is [`paced`]
//! and always read, so a client that stalls cannot use up the window of the connection that also carries the leases.
//!
//! A client's stream carries [`pieces`]. The first piece names the service and its port. A member never names an address,
//! so it reaches nothing but the services that run on this board.

mod paced;
pub(super) mod pieces;
pub(super) mod session;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use hedgerow_core::base::bounded::Text;
use hedgerow_core::base::codec;
use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::{ResolvedView, Target};
use hedgerow_core::trust::record::Reachability;
use hedgerow_core::trust::ticket::host_in;
use serde::{Deserialize, Serialize};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::time::timeout;

use self::session::Session;
use super::way::{Destination, Port, Way};
use super::{Faults, Front, Places, addresses, clients_max, tcp, udp};
use crate::swarm::{BulkStream, Path, Swarm};

/// The time limit for the first piece and for its answer.
const OPEN_MAX: Duration = Duration::from_secs(4);
/// The most loopback ports that `resolve` keeps open.
const ENTRANCES_MAX: usize = 128;
/// The most UDP clients in the tunnels from this board. A DNS client uses a new port for each query, and never says goodbye.
const DATAGRAM_CLIENTS_MAX: usize = 128;
/// The most clients from other boards. Each one that stalls holds a window of 256 KiB.
const GUESTS_MAX: usize = 512;

/// Both ends of the tunnels of a board.
pub struct Tunnels {
    swarm: watch::Receiver<Swarm>,
    published: watch::Receiver<Places>,
    /// Every named port of every service that runs.
    endpoints: watch::Receiver<Places>,
    sessions: Mutex<BTreeMap<NodeId, Session>>,
    /// The loopback ports that `resolve` has given out, the most recent one last.
    entrances: Mutex<Vec<(u16, Front)>>,
    /// For TCP and UDP clients of the entrances.
    room: [Arc<Semaphore>; 2],
    /// For clients that come from other boards.
    guests: Semaphore,
    /// The UDP clients, the oldest one first.
    datagram_clients: Mutex<VecDeque<oneshot::Sender<()>>>,
}

/// The first piece. The answer is an empty piece, or the end of the stream.
#[derive(Serialize, Deserialize)]
struct Request {
    instance: Text<128>,
    port_name: Text<128>,
    datagrams: bool,
}

impl Tunnels {
    /// The tunnels of a board. They follow the swarm, the published ports and the endpoints of services.
    pub fn new(
        swarm: watch::Receiver<Swarm>,
        published: watch::Receiver<Places>,
        endpoints: watch::Receiver<Places>,
    ) -> Arc<Self> {
        let room = [(); 2].map(|()| Arc::new(Semaphore::new(clients_max() / 4)));
        let guests = Semaphore::new(clients_max().min(GUESTS_MAX));
        let (sessions, entrances, datagram_clients) = Default::default();
        Arc::new(Self {
            swarm,
            published,
            endpoints,
            sessions,
            entrances,
            room,
            guests,
            datagram_clients,
        })
    }

    /// The swarm of this board now.
    pub fn swarm(&self) -> Swarm {
        self.swarm.borrow().clone()
    }

    /// Whether clients need a tunnel to that board. Its private address may belong to another computer in this network,
    /// so only a link on the LAN proves that they do not.
    pub(super) fn is_needed(&self, node: &NodeId) -> bool {
        let swarm = self.swarm();
        let (plan, seen) = (swarm.plan(), swarm.seen());
        let spans_networks = plan.has_relays() || seen.reachability != Reachability::Unknown;
        let is_far = match seen.routes.get(node) {
            Some(route) => route.path != Path::Lan,
            None => spans_networks && *node != swarm.id(),
        };
        is_far && !plan.contacts.get(node).is_some_and(|contact| contact.is_old)
    }

    /// Counts a new UDP client. The result resolves when a newer client takes its place.
    pub(super) fn place_for_datagrams(&self) -> oneshot::Receiver<()> {
        let mut all = self.datagram_clients.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|place| !place.is_closed());
        if all.len() >= DATAGRAM_CLIENTS_MAX {
            all.pop_front();
        }
        let (place, lost) = oneshot::channel();
        all.push_back(place);
        lost
    }

    /// Opens the stream of one client to a service on that board.
    pub(super) async fn open(
        &self,
        node: NodeId,
        port: &Port,
        datagrams: bool,
    ) -> io::Result<session::Stream> {
        let swarm = self.swarm();
        swarm.reach(node).await.map_err(io::Error::other)?;
        let session = {
            let mut sessions = self.sessions.lock().unwrap_or_else(PoisonError::into_inner);
            sessions.retain(|node, session| session.is_current(&swarm, node));
            sessions.entry(node).or_insert_with(|| Session::start(swarm, node)).clone()
        };
        let (instance, port_name) = (Text::capped(&port.instance), Text::capped(&port.name));
        let request = codec::encode(&Request { instance, port_name, datagrams });
        let open = async {
            let mut stream = session.open().await?;
            pieces::write(&mut stream.bytes, &request.map_err(io::Error::other)?).await?;
            pieces::read(&mut stream.bytes, &mut Vec::new()).await?;
            Ok(stream)
        };
        timeout(OPEN_MAX, open).await?
    }

    /// Serves the clients of another board, until that board ends the stream.
    pub fn accept(self: &Arc<Self>, stream: BulkStream) {
        let this = self.clone();
        tokio::spawn(session::serve(stream, move |client| this.clone().serve(client)));
    }

    async fn serve(self: Arc<Self>, mut client: yamux::Stream) -> io::Result<()> {
        let _place = self.guests.try_acquire().map_err(io::Error::other)?;
        let mut first = Vec::new();
        timeout(OPEN_MAX, pieces::read(&mut client, &mut first)).await??;
        let request: Request = codec::decode(&first).map_err(io::Error::other)?;
        let (instance, name) = (request.instance.to_string(), request.port_name.to_string());
        let addresses = self.here(&Port { instance, name }).ok_or(io::ErrorKind::NotFound)?;
        if request.datagrams {
            let (socket, address) = udp::socket_for(&addresses[0]).await?;
            socket.connect(address).await?;
            pieces::write(&mut client, &[]).await?;
            return pieces::carry_datagrams(&socket, &mut client).await;
        }
        let mut server = tcp::connect(addresses).await?;
        pieces::write(&mut client, &[]).await?;
        pieces::carry(&mut server, &mut client).await
    }

    /// The addresses of a port of a service, if the service runs on this board.
    fn here(&self, port: &Port) -> Option<Vec<String>> {
        let find = |places: &watch::Receiver<Places>| {
            places.borrow().target(port).filter(|target| target.is_here).cloned()
        };
        if let Some(target) = find(&self.published) {
            return Some(addresses(&target));
        }
        // A member gets what a computer on the LAN gets: a port on loopback stays closed unless it is published.
        let Target { address, .. } = find(&self.endpoints)?;
        let (_, port) = address.rsplit_once(':')?;
        let listening = self.swarm().listen_addresses();
        let hosts = listening.iter().filter_map(|it| host_in(it));
        let own = hosts.filter(|host| !host.starts_with("127.") && host != "[::1]");
        let mut own: Vec<String> = own.map(|host| format!("{host}:{port}")).collect();
        // The announced address may be that of a NAT, or of a network that this board has left.
        own.sort_by_key(|it| *it != address);
        Some(vec![own.into_iter().next().unwrap_or(address)])
    }

    /// Replaces the addresses that this board cannot reach by loopback ports that lead into a tunnel.
    pub async fn make_reachable(self: &Arc<Self>, view: &mut ResolvedView) {
        if !self.is_far(view.node).await {
            return;
        }
        let instance = view.instances.first().map_or(&view.service, |first| &first.service).clone();
        for (name, address) in &mut view.endpoints {
            if self.is_open(&view.node, address).await {
                continue;
            }
            match self.entrance(Port { instance: instance.clone(), name: name.clone() }) {
                Ok(port) => *address = format!("{}:{port}", Ipv4Addr::LOCALHOST),
                Err(error) => tracing::warn!(%error, "cannot open a port for a tunnel"),
            }
        }
    }

    /// Connects this program to a port of one instance, through a tunnel if that is needed.
    ///
    /// # Errors
    /// The instance lacks that port, refuses, or does not answer in time.
    pub async fn connect(self: &Arc<Self>, to: &ResolvedView, port: &str) -> io::Result<TcpStream> {
        let address = to.endpoints.get(port).ok_or(io::ErrorKind::NotFound)?;
        if !self.is_far(to.node).await || self.is_open(&to.node, address).await {
            let stream = timeout(tcp::CONNECT_MAX, TcpStream::connect(address)).await??;
            tcp::keep_alive(&stream);
            return Ok(stream);
        }
        // An entrance would accept the connection even if the instance is gone.
        let mut way = self.way_to(Port { instance: to.service.clone(), name: port.to_owned() });
        let route = way.routes().pop().filter(|route| route.target.epoch == to.epoch);
        let route = route.ok_or(io::ErrorKind::ConnectionAborted)?;
        let server = timeout(OPEN_MAX, tcp::open(&way, route.clone())).await??;
        let (stream, client) = loopback_pair().await?;
        tokio::spawn(async move { tcp::carry(client, server, &way, &route).await });
        Ok(stream)
    }

    /// Whether that board is in another network.
    async fn is_far(&self, node: NodeId) -> bool {
        if self.is_needed(&node) {
            // The board may be on this LAN. Without a link, the tunnel tries again for each client.
            let _linked_or_not = timeout(OPEN_MAX / 2, self.swarm().reach(node)).await;
        }
        self.is_needed(&node)
    }

    /// Whether this address of a board in another network can be reached without a tunnel.
    async fn is_open(&self, node: &NodeId, address: &str) -> bool {
        let swarm = self.swarm();
        let seen = swarm.seen();
        let is_public = swarm.plan().contacts.get(node).is_some_and(|it| it.is_public);
        let route = seen.routes.get(node).filter(|_| is_public);
        let open_host = route.and_then(|route| host_in(&route.address));
        // The NAT of a cloud server forwards all ports. A home router may forward only the port of the mesh.
        let connect = || timeout(OPEN_MAX / 8, tcp::connect(vec![address.to_owned()]));
        address.rsplit_once(':').map(|(host, _)| host) == open_host.as_deref()
            && (route.is_some_and(|it| !it.ends_at_nat) || matches!(connect().await, Ok(Ok(_))))
    }

    fn way_to(self: &Arc<Self>, port: Port) -> Way {
        let (places, tunnels) = (self.endpoints.clone(), Some(self.clone()));
        Way { to: Destination::Instance(port), places, tunnels }
    }

    /// Closes the ports that `resolve` has given out. Call it when the board ends.
    pub fn close(&self) {
        self.entrances.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }

    /// The loopback port that leads to a port of an instance, wherever the instance runs.
    fn entrance(self: &Arc<Self>, port: Port) -> io::Result<u16> {
        let way = self.way_to(port);
        let mut all = self.entrances.lock().unwrap_or_else(PoisonError::into_inner);
        let (port, front) = match all.iter().position(|(_, front)| front.to == way.to) {
            Some(known) => all.remove(known),
            None => {
                let host = IpAddr::from(Ipv4Addr::LOCALHOST);
                let listener = super::listen((host, 0).into())?;
                let at = (listener.local_addr()?.port(), host);
                (at.0, Front::open(at, Some(listener), way, Faults::default(), self.room.clone()))
            }
        };
        all.push((port, front));
        if all.len() > ENTRANCES_MAX {
            all.remove(0);
        }
        Ok(port)
    }
}

/// Both ends of a new connection on loopback.
async fn loopback_pair() -> io::Result<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let near = TcpStream::connect(listener.local_addr()?).await?;
    let (far, from) = listener.accept().await?;
    // Another program may have connected first.
    match from == near.local_addr()? {
        true => Ok((near, far)),
        false => Err(io::ErrorKind::AddrInUse.into()),
    }
}

impl std::fmt::Debug for Tunnels {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Tunnels(..)")
    }
}
