//! Datagrams: each client has a session with one instance. A datagram that comes while nobody serves is dropped, and the
//! client repeats it, as with any other loss.
//!
//! The frontend takes the first datagram of a client. The session then has a socket of its own on the same port, which is
//! connected to the client: the kernel gives it all further datagrams, and its answers leave from the address that the client
//! knows. A board may have several.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::OptionFuture;
use hedgerow_core::service::networks::Protocol;
use socket_pktinfo::PktInfoUdpSocket;
use socket2::{Domain, Socket, Type};
use tokio::io::Interest;
use tokio::net::{UdpSocket, lookup_host};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::{consume_budget, yield_now};
use tokio::time::sleep;

use super::supervisor_socket::Client;
use super::traffic::Counters;
use super::tunnel::pieces;
use super::upstream::{Route, Upstream};
use super::{Capacity, Picker, Task, addresses, allow_absent};

/// A session without datagrams ends after this time (RFC 4787, REQ-5).
const IDLE_MAX: Duration = Duration::from_secs(120);
/// A session ends this long after its instance has withdrawn: answers may be in flight, and no client signals its end.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(250);
/// The longest datagram, bytes.
const DATAGRAM_MAX: usize = 64 * 1024;
/// The number of datagrams that are forwarded before the task yields.
const BATCH: usize = 32;

/// The socket for the first datagram of each client. It tells at which address of this board the datagram arrived.
pub(super) struct Frontend {
    port: u16,
    arrivals: PktInfoUdpSocket,
    /// The same socket, for tokio.
    ready: UdpSocket,
}

/// The session of one client with the service.
struct Session {
    server: Arc<Server>,
    counters: Arc<Counters>,
    task: Task,
    capacity: Option<OwnedSemaphorePermit>,
}

/// A client, and the address of this board to which it speaks.
type Pair = (SocketAddr, SocketAddr);

impl Frontend {
    pub(super) fn bind(address: SocketAddr) -> io::Result<Self> {
        let arrivals = PktInfoUdpSocket::new(Domain::for_address(address))?;
        // The same socket with another type.
        let ready = arrivals.try_clone_std()?;
        allow_absent(&ready, address)?;
        arrivals.bind(&address.into())?;
        arrivals.set_nonblocking(true)?;
        let ready = UdpSocket::from_std(ready)?;
        Ok(Self { port: address.port(), arrivals, ready })
    }

    /// A socket on the published port that receives only from this client.
    fn connected(&self, (client, here): Pair) -> io::Result<UdpSocket> {
        let socket = Socket::new(Domain::for_address(here), Type::DGRAM, None)?;
        socket.set_reuse_address(true)?;
        socket.set_nonblocking(true)?;
        // Only for this moment: no other program may share the port.
        self.arrivals.set_reuse_address(true)?;
        let bound = socket.bind(&here.into());
        self.arrivals.set_reuse_address(false)?;
        bound?;
        socket.connect(&client.into())?;
        UdpSocket::from_std(socket.into())
    }

    /// The length of the next datagram, its sender, and the address of this board at which it arrived.
    async fn next(&self, datagram: &mut [u8]) -> io::Result<(usize, SocketAddr, IpAddr)> {
        loop {
            self.ready.readable().await?;
            match self.ready.try_io(Interest::READABLE, || self.arrivals.recv(datagram)) {
                Ok((length, info)) => return Ok((length, info.addr_src, info.addr_dst)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
    }
}

/// Forwards datagrams. If there is no `capacity`, a new client ends the session that was silent longest.
pub(super) async fn serve(frontend: Frontend, mut upstream: Upstream, capacity: Capacity) {
    let mut sessions: HashMap<Pair, Session> = HashMap::new();
    let (mut datagram, picker) = (vec![0; DATAGRAM_MAX], upstream.picker());
    loop {
        // An error is about an earlier datagram.
        let Ok((length, client, here)) = frontend.next(&mut datagram).await else { continue };
        let mut here = SocketAddr::new(here, frontend.port);
        if let (SocketAddr::V6(here), SocketAddr::V6(client)) = (&mut here, client) {
            // An address of one link means nothing without the link.
            here.set_scope_id(client.scope_id());
        }
        let pair = (client, here);
        if sessions.get(&pair).is_none_or(|session| session.task.0.is_finished()) {
            sessions.remove(&pair);
            let route = picker.take(&mut upstream.routes());
            let counters = capacity.traffic.counters(&upstream, route.as_ref());
            let begin = async {
                let (route, place) = (route?, evict_oldest(&mut sessions, &capacity.sessions)?);
                let caller = Client { from: client, at: here };
                let (server, lasts) =
                    open(upstream.clone(), picker.clone(), route, caller).await.ok()?;
                let (near, far, its) =
                    (frontend.connected(pair).ok()?, server.clone(), counters.clone());
                let task =
                    Task::spawn(async move { exchange((&near, client), &far, lasts, &its).await });
                Some(Session { server, counters: counters.clone(), task, capacity: Some(place) })
            };
            match begin.await {
                Some(session) => {
                    counters.connections.add(1);
                    sessions.insert(pair, session);
                }
                None => counters.add_failed_client(),
            }
        }
        if let Some(session) = sessions.get(&pair) {
            session.counters.bytes_in.add(length);
            session.server.send(&datagram[..length]).await;
        }
        consume_budget().await;
    }
}

fn evict_oldest(
    sessions: &mut HashMap<Pair, Session>,
    capacity: &Arc<Semaphore>,
) -> Option<OwnedSemaphorePermit> {
    sessions.retain(|_, session| !session.task.0.is_finished());
    if let Ok(place) = capacity.clone().try_acquire_owned() {
        return Some(place);
    }
    let idle = *sessions.iter().min_by_key(|(_, session)| session.server.last_use.get())?.0;
    sessions.remove(&idle)?.capacity.take()
}

/// Forwards the datagrams of one client, whose socket is connected to it. `first` came before that socket was there.
pub(super) async fn forward(
    client: UdpSocket,
    first: &[Vec<u8>],
    mut upstream: Upstream,
) -> io::Result<()> {
    let (picker, caller) =
        (Picker::default(), Client { from: client.peer_addr()?, at: client.local_addr()? });
    let route = picker.take(&mut upstream.routes()).ok_or(io::ErrorKind::NotFound)?;
    let (server, lasts) = open(upstream, picker, route, caller).await?;
    for datagram in first {
        server.send(datagram).await;
    }
    exchange((&client, caller.from), &server, lasts, &Counters::default()).await;
    Ok(())
}

/// The socket of a new session, and a future that must be polled for as long as the session lasts.
async fn open(
    upstream: Upstream,
    picker: Picker,
    route: Route,
    client: Client,
) -> io::Result<(Arc<Server>, impl Future<Output = ()> + use<>)> {
    let (target, call, mut tunnel) = (&route.target, upstream.call(&route, Some(client)), None);
    let server = if let Some(router) = &upstream.router {
        Server::connected(router(&call, Protocol::Udp)?)?
    } else if let Some((local, arrival)) = upstream.arrival(&route, &call)? {
        local.datagrams(&arrival).await?
    } else if let Some(tunnels) = upstream.tunnels_to(target) {
        // A socket on loopback stands in for the service. It holds the datagrams while the tunnel opens.
        let [near, far] = [(); 2].map(|()| std::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)));
        let (near, far) = (near?, far?);
        near.connect(far.local_addr()?)?;
        far.connect(near.local_addr()?)?;
        tunnel = Some((tunnels, Server::connected(far.into())?));
        Server::connected(near.into())?
    } else {
        // Nobody can know whether a service listens for datagrams, so only the best address is used.
        Server::at(&addresses(target)[0], &target.hosts).await?
    };
    // The sessions of a frontend are limited by its capacity. Those of tunnels and of neighbours need a limit of their own.
    let counted =
        upstream.tunnels.as_ref().filter(|_| tunnel.is_some() || upstream.visit.is_some());
    let to_old = tunnel.is_some() && !target.dial.takes_tunnel;
    let displaced = counted.map(|tunnels| tunnels.place_for_datagrams(&server, to_old));
    let lasts = async move {
        let carry = async {
            let Some((tunnels, local_proxy)) = tunnel else { return std::future::pending().await };
            let opened = tunnels.open(&route, call, Protocol::Udp).await;
            let mut stream = opened.inspect_err(|_| picker.skip(&route))?;
            pieces::carry_datagrams(&local_proxy, &mut stream.bytes).await
        };
        let has_finished = async {
            upstream.withdrawn(&route).await;
            sleep(DRAIN_TIMEOUT).await;
        };
        tokio::select! {
            _ = carry => {}
            Some(_) = OptionFuture::from(displaced) => {}
            () = upstream.lost(&route) => {}
            () = has_finished => {}
        }
    };
    Ok((Arc::new(server), lasts))
}

/// Passes datagrams on until none comes for a long time. What does not fit into a queue is lost, as anywhere in the network.
async fn exchange(
    client: (&UdpSocket, SocketAddr),
    server: &Server,
    lasts: impl Future<Output = ()>,
    counters: &Counters,
) {
    let mut lasts = std::pin::pin!(lasts);
    loop {
        // Errors are about earlier datagrams.
        tokio::select! {
            _ = client.0.readable() => ask(client, server, counters),
            _ = server.socket.readable() => answer(client.0, server, counters),
            () = sleep(IDLE_MAX) => return,
            () = &mut lasts => return,
        }
        server.last_use.touch();
        yield_now().await;
    }
}

/// Passes on what the client has sent. The buffer is on the stack, because there may be thousands of sessions.
fn ask((client, its): (&UdpSocket, SocketAddr), server: &Server, counters: &Counters) {
    let mut datagram = [0; DATAGRAM_MAX];
    for _ in 0..BATCH {
        let Ok((length, sender)) = client.try_recv_from(&mut datagram) else { return };
        // Datagrams of others can arrive between `bind` and `connect`.
        if (sender.ip(), sender.port()) == (its.ip(), its.port()) {
            counters.bytes_in.add(length);
            let _ = server.socket.try_send_to(&datagram[..length], server.address);
        }
    }
}

fn answer(client: &UdpSocket, server: &Server, counters: &Counters) {
    let mut datagram = [0; DATAGRAM_MAX];
    for _ in 0..BATCH {
        let Ok((length, sender)) = server.socket.try_recv_from(&mut datagram) else { return };
        if server.may_be(sender) {
            counters.bytes_out.add(length);
            let _ = client.try_send(&datagram[..length]);
        }
    }
}

/// A socket for the datagrams of one client to a service.
pub(super) struct Server {
    socket: UdpSocket,
    address: SocketAddr,
    /// Its board may answer from any of its addresses.
    hosts: Vec<IpAddr>,
    pub(super) last_use: LastUse,
}

/// When a session has last passed on a datagram. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct LastUse(Arc<AtomicU64>);

impl LastUse {
    pub(super) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    fn touch(&self) {
        self.0.store(hedgerow_sys::clock::now_ns(), Ordering::Relaxed);
    }
}

impl Server {
    pub(super) fn new(socket: UdpSocket, address: SocketAddr, hosts: Vec<IpAddr>) -> Self {
        let last_use = LastUse::default();
        last_use.touch();
        Self { socket, address, hosts, last_use }
    }

    /// Takes a socket that is connected.
    pub(super) fn connected(socket: OwnedFd) -> io::Result<Self> {
        let socket = std::net::UdpSocket::from(socket);
        socket.set_nonblocking(true)?;
        let address = socket.peer_addr()?;
        Ok(Self::new(UdpSocket::from_std(socket)?, address, Vec::new()))
    }

    /// A new socket that sends to `host:port`.
    pub(super) async fn at(address: &str, hosts: &[String]) -> io::Result<Self> {
        let address = lookup_host(address).await?.next().ok_or(io::ErrorKind::NotFound)?;
        let any = match address {
            SocketAddr::V4(_) => SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)),
            SocketAddr::V6(_) => SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)),
        };
        let hosts = hosts.iter().filter_map(|host| host.trim_matches(['[', ']']).parse().ok());
        Ok(Self::new(UdpSocket::bind(any).await?, address, hosts.collect()))
    }

    pub(super) async fn send(&self, datagram: &[u8]) {
        self.last_use.touch();
        // An error means that the service cannot be reached at the moment.
        let _ = self.socket.send_to(datagram, self.address).await;
    }

    /// The next answer. The buffer exists only while there is one, because there may be thousands of sessions.
    pub(super) async fn receive(&self) -> io::Result<Vec<u8>> {
        loop {
            self.socket.readable().await?;
            let mut datagram = Vec::with_capacity(DATAGRAM_MAX);
            // An error is about an earlier datagram.
            if self.socket.try_recv_buf_from(&mut datagram).is_ok_and(|(_, from)| self.may_be(from))
            {
                self.last_use.touch();
                return Ok(datagram);
            }
        }
    }

    fn may_be(&self, sender: SocketAddr) -> bool {
        let is_near = sender.ip().is_loopback() && self.address.ip().is_loopback();
        let is_host = sender.ip() == self.address.ip() || self.hosts.contains(&sender.ip());
        sender.port() == self.address.port() && (is_host || is_near)
    }
}
