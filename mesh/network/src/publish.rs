//! Published ports: every board listens on these ports, and forwards clients to the boards that run the service.
//!
//! ```text
//! places (from the node) ──▶ one frontend per port   ──▶ tcp: a connection waits until the service can be reached
//!                                                   ├──▶ http: each request goes to an instance of its own
//!                                                   └──▶ udp: a session for each client
//! ```
//!
//! A board opens the ports on the addresses on which it listens for other boards. Clients go through a [`tunnel`] to
//! the board that runs the service, and that board makes the [`local`] connection. The exception is a board of wire
//! version 3 on the same LAN: it is reached directly, at the address of its link. [`pick`] balances clients over
//! the instances of a service. Connections between services that share a network ([`neighbours`]) use the same path.

mod frontend;
#[cfg(feature = "services")]
mod http;
mod local;
mod neighbours;
mod pick;
mod relay;
mod routes;
mod shares;
pub mod supervisor_socket;
mod tcp;
mod traffic;
mod tunnel;
mod udp;
mod upstream;

#[doc(hidden)]
pub mod fuzz {
    #[cfg(feature = "services")]
    pub use super::http::fuzz::rewrite_request;
    pub use super::tunnel::fuzz::{paced, pipe, read_pieces};
}

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};

use hedgerow_core::interface::io::{PublishedView, Target};
use hedgerow_core::service::networks::Protocol;
use hedgerow_sys::os::allow_nonlocal_bind;
use hedgerow_sys::tasks::spawn;
use rustix::process::{Resource, getrlimit};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use self::frontend::Frontend;
pub use self::local::{Folders, Router};
pub use self::pick::{Choice, FreeCpu, Picker, Place};
pub use self::routes::{RouteTarget, RouteView};
use self::shares::{Connections, Sessions};
use self::traffic::Traffic;
pub use self::traffic::{LATENCY_BOUNDS_US, PortTraffic};
pub use self::tunnel::pipe::Pipe;
pub use self::tunnel::{Tunnels, named};
use self::upstream::{Destination, Upstream, accepts_protocol};
pub use self::upstream::{Places, service_of};

/// The maximum number of connections that can wait to be accepted, for each socket.
const BACKLOG: u32 = 1024;
/// The maximum number of concurrent TCP connections of all ports. UDP sessions have the same limit.
const CLIENTS_MAX: usize = 4096;

/// A task that ends when this is dropped.
#[derive(Debug)]
pub struct Task(JoinHandle<()>);

impl Task {
    fn spawn(work: impl Future<Output = ()> + Send + 'static) -> Self {
        Self(spawn(work))
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The permits for clients. Datagrams are easy to forge, so they have separate permits, and cannot starve connections.
#[derive(Clone)]
struct Capacity {
    connections: Arc<Connections>,
    sessions: Arc<Sessions>,
    traffic: Traffic,
    #[cfg(feature = "services")]
    balancer: http::Balancer,
}

impl Capacity {
    fn new(clients: usize) -> Self {
        Self {
            connections: Connections::new(clients),
            sessions: Arc::new(Sessions::new(clients)),
            traffic: Traffic::default(),
            #[cfg(feature = "services")]
            balancer: http::Balancer::default(),
        }
    }
}

/// The published ports on which this board cannot listen, and why. Cheap to clone.
#[derive(Clone, Default, Debug)]
pub struct Faults(Arc<Mutex<BTreeMap<Socket, String>>>);

/// A port on one address, for one protocol.
type Socket = (u16, IpAddr, Protocol);

impl Faults {
    /// Why this board does not listen on a port. None if there is no fault.
    pub fn of(&self, port: u16) -> Option<String> {
        let faults = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let all: BTreeSet<&str> =
            faults.iter().filter(|(socket, _)| socket.0 == port).map(|(_, why)| &**why).collect();
        (!all.is_empty()).then(|| Vec::from_iter(all).join("; "))
    }

    fn set(&self, socket: Socket, fault: Option<String>) {
        let mut faults = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match fault {
            Some(fault) => {
                if !faults.values().any(|known| *known == fault) {
                    tracing::warn!("{fault}");
                }
                faults.insert(socket, fault);
            }
            None => drop(faults.remove(&socket)),
        }
    }
}

/// Serves the published ports, and forwards connections between services that share a network, until the result is
/// dropped. `hosts` are the addresses on which this board listens for other boards.
pub fn start(
    hosts: Vec<IpAddr>,
    places: watch::Receiver<Places>,
    faults: Faults,
    tunnels: Arc<Tunnels>,
) -> Task {
    Task::spawn(async move {
        let _neighbours = neighbours::start(tunnels.clone());
        let capacity =
            Capacity { traffic: tunnels.traffic.clone(), ..Capacity::new(clients_max()) };
        serve_ports(&hosts, places, faults, capacity, |to, places| {
            Upstream::new(to, places, Some(tunnels.clone()))
        })
        .await;
    })
}

/// For a container supervisor: serves the ports of its own service until the result is dropped.
pub fn start_for_containers(places: watch::Receiver<Places>, router: Router) -> Task {
    Task::spawn(async move {
        let upstream = |to, places| Upstream {
            router: Some(router.clone()),
            ..Upstream::new(to, places, None)
        };
        let capacity = Capacity::new(clients_max());
        serve_ports(&[Ipv6Addr::UNSPECIFIED.into()], places, Faults::default(), capacity, upstream)
            .await;
    })
}

async fn serve_ports(
    hosts: &[IpAddr],
    mut places: watch::Receiver<Places>,
    faults: Faults,
    capacity: Capacity,
    upstream: impl Fn(Destination, watch::Receiver<Places>) -> Upstream,
) {
    let mut frontends = BTreeMap::<Socket, Frontend>::new();
    loop {
        let wanted = wanted(hosts, &places.borrow_and_update());
        frontends.retain(|at, frontend| wanted.get(at) == Some(&frontend.to));
        for (at, to) in wanted {
            let open = || {
                Frontend::open(at, None, upstream(to, places.clone()), faults.clone(), &capacity)
            };
            frontends.entry(at).or_insert_with(open);
        }
        if places.changed().await.is_err() {
            return;
        }
    }
}

/// The sockets that this board needs, and the service of each.
fn wanted(hosts: &[IpAddr], places: &[PublishedView]) -> BTreeMap<Socket, Destination> {
    let (mut wanted, mut by_port) = (BTreeMap::new(), BTreeMap::<u16, Vec<_>>::new());
    places.iter().for_each(|place| by_port.entry(place.port).or_default().push(place));
    let all = places.iter().flat_map(|place| [(place, Protocol::Tcp), (place, Protocol::Udp)]);
    for (place, protocol) in all.filter(|(place, protocol)| accepts_protocol(place, *protocol)) {
        let to = Destination::of(place, protocol);
        let conflicts = |other: &PublishedView| {
            other.scope.host.is_none() && accepts_protocol(other, protocol) && !to.includes(other)
        };
        let is_shared = by_port[&place.port].iter().copied().any(conflicts);
        // A wildcard socket also serves the floating addresses.
        let is_covered = |ip: &IpAddr| {
            let covers = |host: &IpAddr| host.is_ipv6() || host.is_ipv4() == ip.is_ipv4();
            !is_shared && hosts.iter().any(|host| host.is_unspecified() && covers(host))
        };
        // Services that publish the same port number are reached only at their own addresses.
        let own = hosts.iter().filter(|_| !is_shared);
        let open = own.chain(place.addresses.iter().filter(|ip| !is_covered(ip)));
        for host in open.filter(|_| place.scope.host.is_none()).chain(&place.scope.host) {
            wanted.entry((place.port, *host, protocol)).or_insert_with(|| to.clone());
        }
    }
    wanted
}

/// The maximum number of concurrent clients of each protocol. Each client needs two file descriptors of this process,
/// and services need some, too.
fn clients_max() -> usize {
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    usize::try_from(files / 8).unwrap_or(CLIENTS_MAX).min(CLIENTS_MAX)
}

/// Opens a TCP listener. `SO_REUSEADDR` lets this board reopen a port that it has just closed.
fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = match address {
        SocketAddr::V4(_) => tokio::net::TcpSocket::new_v4(),
        SocketAddr::V6(_) => tokio::net::TcpSocket::new_v6(),
    }?;
    socket.set_reuseaddr(true)?;
    allow_nonlocal_bind(&socket, address)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// The addresses at which this board reaches a service without a tunnel, the best one first. A service on this computer may
/// listen on loopback only.
fn addresses(target: &Target) -> Vec<String> {
    let (host, port) = target.address.rsplit_once(':').unwrap_or_default();
    let is_local = host.starts_with("127.");
    let loopback = [format!("127.0.0.1:{port}"), format!("[{}]:{port}", Ipv6Addr::LOCALHOST)];
    let loopback = loopback.into_iter().filter(|_| is_local);
    loopback.chain([target.address.clone()]).collect()
}

/// The IP addresses for the published ports of a board that listens on these multiaddrs.
pub fn hosts_of(listen: &[String]) -> Vec<IpAddr> {
    let hosts = listen.iter().filter_map(|address| address.split('/').nth(2)?.parse().ok());
    let mut hosts: Vec<IpAddr> = hosts.collect();
    // The socket for all IPv6 addresses also takes IPv4.
    if hosts.contains(&Ipv6Addr::UNSPECIFIED.into()) {
        hosts.retain(IpAddr::is_ipv6);
    }
    let wildcards: Vec<IpAddr> = hosts.iter().copied().filter(IpAddr::is_unspecified).collect();
    for any in wildcards {
        hosts.retain(|host| *host == any || host.is_ipv4() != any.is_ipv4());
    }
    hosts.sort_unstable();
    hosts.dedup();
    hosts
}

#[cfg(test)]
mod spreading_tests;

// An alias for compatibility with earlier releases.
#[doc(hidden)]
pub use self::supervisor_socket as door;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn services_that_publish_the_same_number_are_reached_at_their_own_addresses() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let place = |service: &str, address: &str| PublishedView {
            service: service.to_owned(),
            ordinal: 0,
            name: "http".to_owned(),
            port: 80,
            target: None,
            addresses: vec![ip(address)],
            scope: Default::default(),
        };
        let sockets = |hosts: &[IpAddr], places: &[PublishedView]| {
            let tcp = wanted(hosts, places).into_keys().filter(|it| it.2 == Protocol::Tcp);
            tcp.map(|(_, ip, _)| ip.to_string()).collect::<Vec<_>>()
        };
        let (shop, mail) = (place("shop", "10.0.0.5"), place("mail", "10.0.0.6"));
        let wildcards = [ip("::")];
        assert_eq!(sockets(&wildcards, std::slice::from_ref(&shop)), ["::"]);
        assert_eq!(
            sockets(&[ip("10.0.0.2")], std::slice::from_ref(&shop)),
            ["10.0.0.2", "10.0.0.5"]
        );
        let replica = PublishedView { ordinal: 1, addresses: Vec::new(), ..place("shop.1", "::") };
        assert_eq!(sockets(&wildcards, &[shop.clone(), replica.clone()]), ["::"]);
        assert_eq!(sockets(&wildcards, &[shop, replica, mail]), ["10.0.0.5", "10.0.0.6"]);
    }

    #[test]
    fn a_board_answers_where_it_listens() {
        let hosts = |listen: &[&str]| {
            let listen: Vec<String> = listen.iter().map(|text| (*text).to_owned()).collect();
            hosts_of(&listen).iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        let all = [
            "/ip4/0.0.0.0/udp/4711/quic-v1",
            "/ip4/0.0.0.0/tcp/4711",
            "/ip6/::/udp/4711/quic-v1",
            "/ip6/::/tcp/4711",
        ];
        assert_eq!(hosts(&all), ["::"]);
        assert_eq!(hosts(&all[..2]), ["0.0.0.0"]);
        assert_eq!(hosts(&["/ip4/10.0.0.2/tcp/1", "/ip4/10.0.0.2/udp/1/quic-v1"]), ["10.0.0.2"]);
        assert_eq!(hosts(&["/ip4/0.0.0.0/tcp/1", "/ip4/10.0.0.2/tcp/1"]), ["0.0.0.0"]);
        assert_eq!(hosts(&["/memory/7"]), [""; 0]);
    }
}
