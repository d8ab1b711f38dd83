//! Datagrams: each client has a session with one instance. A datagram that comes while nobody serves is dropped, and the
//! client repeats it, as with any other loss.
//!
//! The front takes the first datagram of a client. The session then has a socket of its own on the same port, which is
//! connected to the client: the kernel gives it all further datagrams, and its answers leave from the address that the
//! client knows. A board may have several.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use socket_pktinfo::PktInfoUdpSocket;
use socket2::{Domain, Socket, Type};
use tokio::io::Interest;
use tokio::net::{UdpSocket, lookup_host};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::{JoinHandle, consume_budget, yield_now};
use tokio::time::sleep;

use super::tunnel::pieces;
use super::way::{Route, Way};
use super::{Picker, addresses, allow_absent};

/// A session without datagrams ends after this time (RFC 4787, REQ-5).
const IDLE_MAX: Duration = Duration::from_secs(120);
/// A session ends so long after its instance has withdrawn: answers may be on their way, and no client says goodbye.
const LAST_ANSWERS: Duration = Duration::from_millis(250);
/// The longest datagram, bytes.
const DATAGRAM_MAX: usize = 64 * 1024;
/// So many datagrams pass in a row; then other tasks have their turn.
const BATCH: usize = 32;

/// The socket for the first datagram of each client. It tells at which address of this board the datagram arrived.
pub(super) struct Front {
    port: u16,
    arrivals: PktInfoUdpSocket,
    /// The same socket, for tokio.
    ready: UdpSocket,
}

/// The way of one client to the service.
struct Session {
    server: Arc<UdpSocket>,
    address: SocketAddr,
    begun: Instant,
    task: JoinHandle<()>,
    room: Option<OwnedSemaphorePermit>,
}

/// A client, and the address of this board to which it speaks.
type Pair = (SocketAddr, SocketAddr);

impl Drop for Session {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Front {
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

    /// A socket on the published port that hears only this client.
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

/// Forwards datagrams. If there is no `room`, a new client ends the oldest session.
pub(super) async fn serve(front: Front, mut way: Way, room: Arc<Semaphore>) {
    let mut sessions: HashMap<Pair, Session> = HashMap::new();
    let (mut datagram, picker) = (vec![0; DATAGRAM_MAX], Picker::default());
    loop {
        // An error is about an earlier datagram.
        let Ok((length, client, here)) = front.next(&mut datagram).await else { continue };
        let mut here = SocketAddr::new(here, front.port);
        if let (SocketAddr::V6(here), SocketAddr::V6(client)) = (&mut here, client) {
            // An address of one link means nothing without the link.
            here.set_scope_id(client.scope_id());
        }
        let pair = (client, here);
        if sessions.get(&pair).is_none_or(|session| session.task.is_finished()) {
            sessions.remove(&pair);
            let Some(route) = picker.take(&mut way.routes()) else { continue };
            let Some(place) = make_room(&mut sessions, &room) else { continue };
            let session = Session::start(&front, pair, route, (way.clone(), picker.clone()), place);
            let Ok(session) = session.await else { continue };
            sessions.insert(pair, session);
        }
        if let Some(Session { server, address, .. }) = sessions.get(&pair) {
            // An error means that the service cannot be reached at the moment.
            let _ = server.send_to(&datagram[..length], address).await;
        }
        consume_budget().await;
    }
}

fn make_room(
    sessions: &mut HashMap<Pair, Session>,
    room: &Arc<Semaphore>,
) -> Option<OwnedSemaphorePermit> {
    sessions.retain(|_, session| !session.task.is_finished());
    if let Ok(place) = room.clone().try_acquire_owned() {
        return Some(place);
    }
    let oldest = *sessions.iter().min_by_key(|(_, session)| session.begun)?.0;
    sessions.remove(&oldest)?.room.take()
}

impl Session {
    async fn start(
        front: &Front,
        pair: Pair,
        route: Route,
        (way, picker): (Way, Picker),
        room: OwnedSemaphorePermit,
    ) -> io::Result<Self> {
        let target = &route.target;
        // A socket on loopback stands in for a service behind a tunnel. It holds the datagrams while the tunnel opens.
        let tunnel = match way.tunnels_to(target) {
            Some(tunnels) => Some((tunnels, UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await?)),
            None => None,
        };
        // Nobody can know whether a service listens for datagrams, so only the best address is used.
        let address = match &tunnel {
            Some((_, entrance)) => entrance.local_addr()?.to_string(),
            None => addresses(target).swap_remove(0),
        };
        let (server, address) = socket_for(&address).await?;
        if let Some((_, entrance)) = &tunnel {
            entrance.connect((Ipv4Addr::LOCALHOST, server.local_addr()?.port())).await?;
        }
        let (server, far_end) = (Arc::new(server), route.clone());
        let carry = async move {
            let Some((tunnels, entrance)) = tunnel else { return std::future::pending().await };
            let carried = async {
                let opened = tunnels.open(far_end.target.node, &far_end.port, true).await;
                let mut stream = opened.inspect_err(|_| picker.skip(&far_end))?;
                pieces::carry_datagrams(&entrance, &mut stream.bytes).await
            };
            tokio::select! {
                _ = carried => {}
                _ = tunnels.place_for_datagrams() => {}
            }
        };
        let (near, far) = (front.connected(pair)?, server.clone());
        let hosts =
            target.hosts.iter().filter_map(|host| host.trim_matches(['[', ']']).parse().ok());
        let hosts: Vec<IpAddr> = hosts.collect();
        let task = tokio::spawn(async move {
            let service = Service { address, hosts };
            let has_finished = async {
                way.withdrawn(&route).await;
                sleep(LAST_ANSWERS).await;
            };
            tokio::select! {
                () = exchange((&near, pair.0), &far, &service) => {}
                _ = carry => {}
                () = way.lost(&route) => {}
                () = has_finished => {}
            }
        });
        Ok(Self { server, address, begun: Instant::now(), task, room: Some(room) })
    }
}

/// A new socket that can send to `host:port`, and that address.
pub(super) async fn socket_for(address: &str) -> io::Result<(UdpSocket, SocketAddr)> {
    let address = lookup_host(address).await?.next().ok_or(io::ErrorKind::NotFound)?;
    let any = match address {
        SocketAddr::V4(_) => SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)),
        SocketAddr::V6(_) => SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)),
    };
    Ok((UdpSocket::bind(any).await?, address))
}

/// Passes datagrams on until none comes for a long time. What does not fit into a queue is lost, as elsewhere on its way.
async fn exchange(client: (&UdpSocket, SocketAddr), server: &UdpSocket, service: &Service) {
    loop {
        // Errors are about earlier datagrams.
        tokio::select! {
            _ = client.0.readable() => ask(client, server, service.address),
            _ = server.readable() => answer(client.0, server, service),
            () = sleep(IDLE_MAX) => return,
        }
        yield_now().await;
    }
}

/// Passes on what the client has sent. The buffer is on the stack, because there may be thousands of sessions.
fn ask((client, its): (&UdpSocket, SocketAddr), server: &UdpSocket, address: SocketAddr) {
    let mut datagram = [0; DATAGRAM_MAX];
    for _ in 0..BATCH {
        let Ok((length, sender)) = client.try_recv_from(&mut datagram) else { return };
        // Datagrams of others can arrive between `bind` and `connect`.
        if (sender.ip(), sender.port()) == (its.ip(), its.port()) {
            let _ = server.try_send_to(&datagram[..length], address);
        }
    }
}

fn answer(client: &UdpSocket, server: &UdpSocket, service: &Service) {
    let mut datagram = [0; DATAGRAM_MAX];
    for _ in 0..BATCH {
        let Ok((length, sender)) = server.try_recv_from(&mut datagram) else { return };
        if service.may_be(sender) {
            let _ = client.try_send(&datagram[..length]);
        }
    }
}

/// The address to send datagrams to, and the hosts that may answer.
struct Service {
    address: SocketAddr,
    /// Its board may answer from any of its addresses.
    hosts: Vec<IpAddr>,
}

impl Service {
    fn may_be(&self, sender: SocketAddr) -> bool {
        let is_near = sender.ip().is_loopback() && self.address.ip().is_loopback();
        let is_host = sender.ip() == self.address.ip() || self.hosts.contains(&sender.ip());
        sender.port() == self.address.port() && (is_host || is_near)
    }
}
