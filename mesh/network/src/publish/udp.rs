//! Forwards UDP. Each client has a session with one instance. A datagram that arrives while no instance serves is
//! dropped, and the client retries, as after any other loss.
//!
//! The frontend receives the first datagram of a client. The session then gets its own socket on the same port,
//! connected to the client. The kernel delivers all further datagrams to that socket, and replies are sent from the
//! address that the client used. That matters because a board may have several addresses.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::OptionFuture;
use hedgerow_core::service::networks::Protocol;
use socket_pktinfo::PktInfoUdpSocket;
use socket2::{Domain, Socket, Type};
use tokio::io::Interest;
use tokio::net::{UdpSocket, lookup_host};
use tokio::task::{consume_budget, yield_now};
use tokio::time::sleep;

use super::supervisor_socket::Client;
use super::traffic::Counters;
use super::tunnel::pieces;
use super::upstream::{Route, Upstream};
use super::{Capacity, Picker, Task, allow_nonlocal_bind};

/// A session without datagrams ends after this time (RFC 4787, REQ-5).
const IDLE_MAX: Duration = Duration::from_secs(120);
/// A session ends this long after its instance has stopped accepting clients: replies may be in flight, and UDP has no
/// close.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(250);
/// The most bytes that follow the first datagram of a client. Its sender may be forged, and a service must not be
/// able to flood that address from this board.
const FIRST_REPLY_BYTES_MAX: u64 = 1 << 20;
/// The most bytes that follow a later datagram: two minutes of video at 17 Mbit/s.
const REPLY_BYTES_MAX: u64 = 256 << 20;
/// The headers of IPv4 and UDP. They count, so that empty replies have a limit, too.
const HEADER_BYTES: u64 = 28;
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
    /// The task owns the sockets, so they close when the session ends.
    server: Weak<Server>,
    counters: Arc<Counters>,
    task: Task,
}

/// The address of a client, and the address of this board to which the client sends.
type Pair = (SocketAddr, SocketAddr);

impl Frontend {
    pub(super) fn bind(address: SocketAddr) -> io::Result<Self> {
        let arrivals = PktInfoUdpSocket::new(Domain::for_address(address))?;
        // The same socket with another type.
        let ready = arrivals.try_clone_std()?;
        allow_nonlocal_bind(&ready, address)?;
        arrivals.bind(&address.into())?;
        arrivals.set_nonblocking(true)?;
        let ready = UdpSocket::from_std(ready)?;
        Ok(Self { port: address.port(), arrivals, ready })
    }

    /// A socket on the published port that receives only from this client.
    fn connected(&self, (client, local): Pair) -> io::Result<UdpSocket> {
        let socket = Socket::new(Domain::for_address(local), Type::DGRAM, None)?;
        socket.set_reuse_address(true)?;
        socket.set_nonblocking(true)?;
        // Only for this moment: no other program may share the port.
        self.arrivals.set_reuse_address(true)?;
        let bound = socket.bind(&local.into());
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

/// Forwards datagrams. If there is no `capacity`, a new client evicts a session of the busiest port.
pub(super) async fn serve(frontend: Frontend, mut upstream: Upstream, capacity: Capacity) {
    let mut sessions: HashMap<Pair, Session> = HashMap::new();
    let (mut datagram, picker) = (vec![0; DATAGRAM_MAX], upstream.picker());
    loop {
        // An error is about an earlier datagram.
        let Ok((length, client, local)) = frontend.next(&mut datagram).await else { continue };
        let mut local = SocketAddr::new(local, frontend.port);
        if let (SocketAddr::V6(local), SocketAddr::V6(client)) = (&mut local, client) {
            // A link-local address needs the scope of its interface.
            local.set_scope_id(client.scope_id());
        }
        let pair = (client, local);
        if sessions.get(&pair).is_none_or(|session| session.task.0.is_finished()) {
            sessions.retain(|_, session| !session.task.0.is_finished());
            let route = picker.take(&mut upstream.routes());
            let counters = capacity.traffic.counters(&upstream, route.as_ref());
            let begin = async {
                let caller = Client { from: client, at: local };
                let (server, lifetime) =
                    open(upstream.clone(), picker.clone(), route?, caller).await.ok()?;
                let (to_client, weak, metrics) =
                    (frontend.connected(pair).ok()?, Arc::downgrade(&server), counters.clone());
                let evicted = capacity.sessions.register(upstream.owner(None), &server.last_use);
                let task = Task::spawn(async move {
                    let client = (&to_client, client);
                    tokio::select! {
                        () = exchange(client, &server, lifetime, &metrics, FIRST_REPLY_BYTES_MAX) => {}
                        _ = evicted => {}
                    }
                });
                Some(Session { server: weak, counters: counters.clone(), task })
            };
            match begin.await {
                Some(session) => {
                    counters.connections.add(1);
                    sessions.insert(pair, session);
                }
                None => counters.add_failed_client(),
            }
        }
        if let Some(session) = sessions.get(&pair)
            && let Some(server) = session.server.upgrade()
        {
            session.counters.bytes_in.add(length);
            server.send(&datagram[..length]).await;
        }
        consume_budget().await;
    }
}

/// Forwards the datagrams of one client over a connected socket. The datagrams in `first` arrived before that socket
/// existed.
pub(super) async fn forward(
    client: UdpSocket,
    first: &[Vec<u8>],
    mut upstream: Upstream,
) -> io::Result<()> {
    let (picker, caller) =
        (Picker::default(), Client { from: client.peer_addr()?, at: client.local_addr()? });
    let route = picker.take(&mut upstream.routes()).ok_or(io::ErrorKind::NotFound)?;
    let (server, lifetime) = open(upstream, picker, route, caller).await?;
    for datagram in first {
        server.send(datagram).await;
    }
    exchange((&client, caller.from), &server, lifetime, &Counters::default(), u64::MAX).await;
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
    } else if let Some((local, request)) = upstream.local_call(&route, &call)? {
        local.datagrams(&request).await?
    } else if let Some(tunnels) = upstream.tunnels_to(target) {
        // A socket on loopback acts as the service. It buffers the datagrams while the tunnel opens.
        let [near, far] = [(); 2].map(|()| std::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)));
        let (near, far) = (near?, far?);
        near.connect(far.local_addr()?)?;
        far.connect(near.local_addr()?)?;
        tunnel = Some((tunnels, Server::connected(far.into())?));
        Server::connected(near.into())?
    } else {
        // UDP does not show whether a service listens on an address, so only the best address is used.
        Server::at(&upstream.direct_addresses(target).await?[0], &target.hosts).await?
    };
    // The sessions of a frontend are limited by its capacity. Those of tunnels and of neighbours need a limit of their own.
    let counted =
        upstream.tunnels.as_ref().filter(|_| tunnel.is_some() || upstream.visit.is_some());
    let to_old = tunnel.is_some() && !target.dial.takes_tunnel;
    let evicted = counted
        .map(|it| if to_old { &it.old_datagram_clients } else { &it.datagram_clients })
        .map(|sessions| sessions.register(upstream.owner(None), &server.last_use));
    let lifetime = async move {
        let proxy = async {
            let Some((tunnels, local_proxy)) = tunnel else { return std::future::pending().await };
            let opened = tunnels.open(&route, call, Protocol::Udp).await;
            let mut stream = opened.inspect_err(|_| picker.skip(&route))?;
            pieces::proxy_datagrams(&local_proxy, &mut stream.bytes).await
        };
        let has_finished = async {
            upstream.withdrawn(&route).await;
            sleep(DRAIN_TIMEOUT).await;
        };
        tokio::select! {
            _ = proxy => {}
            Some(_) = OptionFuture::from(evicted) => {}
            () = upstream.lost(&route) => {}
            () = has_finished => {}
        }
    };
    Ok((Arc::new(server), lifetime))
}

/// Forwards datagrams until the session is idle for too long. A datagram that does not fit into a queue is dropped, as
/// anywhere in the network. The session also ends when the replies have used up their `budget_bytes`.
async fn exchange(
    client: (&UdpSocket, SocketAddr),
    server: &Server,
    lifetime: impl Future<Output = ()>,
    counters: &Counters,
    mut budget_bytes: u64,
) {
    let mut lifetime = std::pin::pin!(lifetime);
    while budget_bytes > 0 {
        // Errors are about earlier datagrams.
        tokio::select! {
            _ = client.0.readable() => forward_requests(client, server, counters, &mut budget_bytes),
            _ = server.socket.readable() => forward_replies(client.0, server, counters, &mut budget_bytes),
            () = sleep(IDLE_MAX) => return,
            () = &mut lifetime => return,
        }
        server.last_use.touch();
        yield_now().await;
    }
}

/// Forwards what the client has sent. The buffer is on the stack, because there may be thousands of sessions.
fn forward_requests(
    (client, expected): (&UdpSocket, SocketAddr),
    server: &Server,
    counters: &Counters,
    budget_bytes: &mut u64,
) {
    let mut datagram = [0; DATAGRAM_MAX];
    for _ in 0..BATCH {
        let Ok((length, sender)) = client.try_recv_from(&mut datagram) else { return };
        // Datagrams of others can arrive between `bind` and `connect`.
        if (sender.ip(), sender.port()) == (expected.ip(), expected.port()) {
            counters.bytes_in.add(length);
            *budget_bytes = REPLY_BYTES_MAX.max(*budget_bytes);
            let _ = server.socket.try_send_to(&datagram[..length], server.address);
        }
    }
}

fn forward_replies(
    client: &UdpSocket,
    server: &Server,
    counters: &Counters,
    budget_bytes: &mut u64,
) {
    let mut datagram = [0; DATAGRAM_MAX];
    for _ in 0..BATCH {
        let Ok((length, sender)) = server.socket.try_recv_from(&mut datagram) else { return };
        if server.is_valid_sender(sender) && *budget_bytes > 0 {
            *budget_bytes = budget_bytes.saturating_sub(HEADER_BYTES + length as u64);
            counters.bytes_out.add(length);
            let _ = client.try_send(&datagram[..length]);
        }
    }
}

/// A socket for the datagrams of one client to a service.
pub(super) struct Server {
    socket: UdpSocket,
    address: SocketAddr,
    /// The service's board may reply from any of these addresses.
    hosts: Vec<IpAddr>,
    pub(super) last_use: LastUse,
}

/// When a session has last forwarded a datagram. Cheap to clone.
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

    /// Receives the next reply. The buffer is allocated only when a reply is ready, because there may be thousands of
    /// sessions.
    pub(super) async fn receive(&self) -> io::Result<Vec<u8>> {
        loop {
            self.socket.readable().await?;
            let mut datagram = Vec::with_capacity(DATAGRAM_MAX);
            // An error is about an earlier datagram.
            if self
                .socket
                .try_recv_buf_from(&mut datagram)
                .is_ok_and(|(_, from)| self.is_valid_sender(from))
            {
                self.last_use.touch();
                return Ok(datagram);
            }
        }
    }

    fn is_valid_sender(&self, sender: SocketAddr) -> bool {
        let is_local = sender.ip().is_loopback() && self.address.ip().is_loopback();
        let is_host = sender.ip() == self.address.ip() || self.hosts.contains(&sender.ip());
        sender.port() == self.address.port() && (is_host || is_local)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_silent_client_gets_only_its_budget_of_replies() {
        let bind = async || UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let (client, to_client, service) = (bind().await, bind().await, bind().await);
        let server = Server::new(bind().await, service.local_addr().unwrap(), Vec::new());
        let address = client.local_addr().unwrap();
        to_client.connect(address).await.unwrap();
        to_client.writable().await.unwrap();
        for _ in 0..10 {
            service.send_to(&[0; 100], server.socket.local_addr().unwrap()).await.unwrap();
        }
        let timeout = sleep(Duration::from_secs(30));
        exchange((&to_client, address), &server, timeout, &Counters::default(), 300).await;
        to_client.send(&[]).await.unwrap();
        for length in [100, 100, 100, 0] {
            assert_eq!(client.recv(&mut [0; 100]).await.unwrap(), length);
        }
    }
}
