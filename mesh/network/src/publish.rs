//! Published ports: every board answers on them and forwards to the boards that run the service.
//!
//! ```text
//! places (from the node) ──▶ one front for each port ──▶ tcp: a connection waits until the service can be reached
//!                                                   └──▶ udp: a session for each client
//! ```
//!
//! A board answers on the addresses on which it listens for other boards. It forwards only to
//! the board that runs the service, at the port that this board has announced. If that board is in another
//! network, the clients go through a [`tunnel`]. Several instances of a service share its clients: see [`pick`].

mod pick;
mod tcp;
mod tunnel;
mod udp;
mod way;

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsFd;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use hedgerow_core::interface::io::{PublishedView, Target};
use rustix::io::Errno;
use rustix::net::sockopt::{set_ip_freebind, set_ipv6_freebind};
use rustix::process::{Resource, getrlimit};
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinHandle;
use tokio::time::sleep;

pub use self::pick::{Choice, Picker, Place};
pub use self::tunnel::Tunnels;
use self::way::{Destination, Way};
pub use self::way::{Places, service_of};

/// The pause after the first failed attempt to open a port. Each further pause is twice as long.
const TRY_SOON: Duration = Duration::from_millis(20);
/// The longest pause.
const TRY_LATE: Duration = Duration::from_secs(5);
/// After this time, a port that is still in use belongs to another program. A shorter wait is normal: this board may
/// still be closing its own socket.
const TAKEN_AFTER: Duration = Duration::from_millis(500);
/// The most connections that can wait to be accepted, for each socket.
const BACKLOG: u32 = 1024;
/// The most TCP connections of all ports at once, and the most UDP sessions.
const CLIENTS_MAX: usize = 4096;

/// Answers on the published ports until it is dropped.
#[derive(Debug)]
pub struct Publisher(JoinHandle<()>);

impl Drop for Publisher {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The published ports on which this board cannot answer, and why. Cheap to clone.
#[derive(Clone, Default, Debug)]
pub struct Faults(Arc<Mutex<BTreeMap<Socket, String>>>);

/// A port on one address, for one protocol.
type Socket = (u16, IpAddr, &'static str);

impl Faults {
    /// Why this board does not answer on a port. None if it does.
    pub fn of(&self, port: u16) -> Option<String> {
        let faults = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let all: Vec<&str> =
            faults.iter().filter(|(socket, _)| socket.0 == port).map(|(_, why)| &**why).collect();
        (!all.is_empty()).then(|| all.join("; "))
    }

    fn set(&self, socket: Socket, fault: Option<String>) {
        let mut faults = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match fault {
            Some(fault) => {
                if faults.insert(socket, fault.clone()).as_ref() != Some(&fault) {
                    tracing::warn!("{fault}");
                }
            }
            None => drop(faults.remove(&socket)),
        }
    }
}

/// Begins to answer. `hosts` are the addresses on which this board listens for other boards.
pub fn start(
    hosts: Vec<IpAddr>,
    mut places: watch::Receiver<Places>,
    faults: Faults,
    tunnels: Option<Arc<Tunnels>>,
) -> Publisher {
    Publisher(tokio::spawn(async move {
        let mut fronts: BTreeMap<(u16, IpAddr), Front> = BTreeMap::new();
        // Datagrams are easy to forge: they must not keep connections out.
        let room = [(); 2].map(|()| Arc::new(Semaphore::new(clients_max())));
        loop {
            let wanted = wanted(&hosts, &places.borrow_and_update());
            fronts.retain(|at, front| wanted.get(at) == Some(&front.to));
            for (at, to) in wanted {
                fronts.entry(at).or_insert_with(|| {
                    let way = Way { to, places: places.clone(), tunnels: tunnels.clone() };
                    Front::open(at, None, way, faults.clone(), room.clone())
                });
            }
            if places.changed().await.is_err() {
                return;
            }
        }
    }))
}

/// The sockets that this board needs, and the service of each.
fn wanted(hosts: &[IpAddr], places: &[PublishedView]) -> BTreeMap<(u16, IpAddr), Destination> {
    let mut wanted = BTreeMap::new();
    for place in places {
        let to = Destination::of(place);
        let mut others = places.iter().filter(|other| other.port == place.port);
        let is_shared = others.any(|other| !to.includes(other));
        // A socket for all addresses serves the floating ones, too.
        let is_covered = |ip: &IpAddr| {
            let covers = |host: &IpAddr| host.is_ipv6() || host.is_ipv4() == ip.is_ipv4();
            !is_shared && hosts.iter().any(|host| host.is_unspecified() && covers(host))
        };
        // Services that publish the same number are reached at their own addresses only.
        let own = hosts.iter().filter(|_| !is_shared);
        for host in own.chain(place.addresses.iter().filter(|ip| !is_covered(ip))) {
            wanted.entry((place.port, *host)).or_insert_with(|| to.clone());
        }
    }
    wanted
}

/// One port on one address. It is closed when this is dropped.
struct Front {
    to: Destination,
    sockets: [Socket; 2],
    tasks: [JoinHandle<()>; 2],
    faults: Faults,
}

impl Front {
    fn open(
        (port, host): (u16, IpAddr),
        listener: Option<TcpListener>,
        way: Way,
        faults: Faults,
        [connections, sessions]: [Arc<Semaphore>; 2],
    ) -> Self {
        let sockets = [(port, host, "TCP"), (port, host, "UDP")];
        let to = way.to.clone();
        let (told, over) = (faults.clone(), way.clone());
        let tcp = tokio::spawn(async move {
            let listener = match listener {
                Some(listener) => listener,
                None => bind(sockets[0], &over, &told, async |address| listen(address)).await,
            };
            tcp::serve(listener, over, connections).await;
        });
        let told = faults.clone();
        let udp = tokio::spawn(async move {
            let socket = bind(sockets[1], &way, &told, async |at| udp::Front::bind(at)).await;
            udp::serve(socket, way, sessions).await;
        });
        Self { to, sockets, tasks: [tcp, udp], faults }
    }
}

impl Drop for Front {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
        self.sockets.iter().for_each(|socket| self.faults.set(*socket, None));
    }
}

/// Opens a socket. While the port is not free, tries again and says so.
async fn bind<T>(
    socket: Socket,
    way: &Way,
    faults: &Faults,
    open: impl AsyncFn(SocketAddr) -> io::Result<T>,
) -> T {
    let (port, mut host, protocol) = socket;
    let (begun, mut pause) = (Instant::now(), TRY_SOON);
    loop {
        let error = match open(SocketAddr::new(host, port)).await {
            Ok(opened) => {
                faults.set(socket, None);
                return opened;
            }
            Err(error) => error,
        };
        if host == Ipv6Addr::UNSPECIFIED && Errno::from_io_error(&error) == Some(Errno::AFNOSUPPORT)
        {
            // This computer has no IPv6.
            host = Ipv4Addr::UNSPECIFIED.into();
            continue;
        }
        if begun.elapsed() >= TAKEN_AFTER {
            let why = match error.kind() {
                io::ErrorKind::AddrInUse => "another program uses the port".to_owned(),
                _ => error.to_string(),
            };
            let service = way.to.name();
            let fault = format!(
                "this board does not answer on {protocol} port {port} of `{service}`: {why}"
            );
            faults.set(socket, Some(fault));
        }
        sleep(pause).await;
        pause = (pause * 2).min(TRY_LATE);
    }
}

/// The most clients of each protocol at once. Each one takes two of the files that this process may open, and services
/// need some, too.
fn clients_max() -> usize {
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    usize::try_from(files / 8).unwrap_or(CLIENTS_MAX).min(CLIENTS_MAX)
}

/// Lets a socket be opened for a floating address that this board does not have now.
fn allow_absent(socket: impl AsFd, address: SocketAddr) -> io::Result<()> {
    match address {
        SocketAddr::V4(_) => set_ip_freebind(socket, true)?,
        SocketAddr::V6(_) => set_ipv6_freebind(socket, true)?,
    }
    Ok(())
}

/// Opens a TCP listener. `SO_REUSEADDR` lets this board reopen a port that it has just closed.
fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = match address {
        SocketAddr::V4(_) => tokio::net::TcpSocket::new_v4(),
        SocketAddr::V6(_) => tokio::net::TcpSocket::new_v6(),
    }?;
    socket.set_reuseaddr(true)?;
    allow_absent(&socket, address)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// The addresses at which this board reaches the service, the best one first. A service on this computer may listen on
/// loopback only.
fn addresses(target: &Target) -> Vec<String> {
    let (host, port) = target.address.rsplit_once(':').unwrap_or_default();
    let is_near = target.is_here || host.starts_with("127.");
    let near = [format!("127.0.0.1:{port}"), format!("[{}]:{port}", Ipv6Addr::LOCALHOST)];
    let near = near.into_iter().filter(|_| is_near);
    near.chain([target.address.clone()]).collect()
}

/// The addresses to answer on, of a board that listens on these multiaddrs.
pub fn hosts_of(listen: &[String]) -> Vec<IpAddr> {
    let hosts = listen.iter().filter_map(|address| address.split('/').nth(2)?.parse().ok());
    let mut hosts: Vec<IpAddr> = hosts.collect();
    // The socket for all IPv6 addresses also takes IPv4.
    if hosts.contains(&Ipv6Addr::UNSPECIFIED.into()) {
        hosts.retain(IpAddr::is_ipv6);
    }
    let everywhere: Vec<IpAddr> = hosts.iter().copied().filter(IpAddr::is_unspecified).collect();
    for any in everywhere {
        hosts.retain(|host| *host == any || host.is_ipv4() != any.is_ipv4());
    }
    hosts.sort_unstable();
    hosts.dedup();
    hosts
}

#[cfg(test)]
mod spreading_tests;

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
            wanted(hosts, places).into_keys().map(|(_, ip)| ip.to_string()).collect::<Vec<_>>()
        };
        let (shop, mail) = (place("shop", "10.0.0.5"), place("mail", "10.0.0.6"));
        let everywhere = [ip("::")];
        assert_eq!(sockets(&everywhere, std::slice::from_ref(&shop)), ["::"]);
        assert_eq!(
            sockets(&[ip("10.0.0.2")], std::slice::from_ref(&shop)),
            ["10.0.0.2", "10.0.0.5"]
        );
        let replica = PublishedView { ordinal: 1, addresses: Vec::new(), ..place("shop.1", "::") };
        assert_eq!(sockets(&everywhere, &[shop.clone(), replica.clone()]), ["::"]);
        assert_eq!(sockets(&everywhere, &[shop, replica, mail]), ["10.0.0.5", "10.0.0.6"]);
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
