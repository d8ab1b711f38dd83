//! A front: the socket on which this board takes the clients of one port.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::{Duration, Instant};

use hedgerow_core::service::networks::Protocol;
use rustix::io::Errno;
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};

use super::way::{Destination, Way};
use super::{Faults, Room, Socket, Task, listen, tcp, udp};

/// The pause after the first failed attempt to open a port. Each further pause is twice as long.
const TRY_SOON: Duration = Duration::from_millis(20);
/// The longest pause.
const TRY_LATE: Duration = Duration::from_secs(5);
/// After this time, a port that is still in use belongs to another program. A shorter wait is normal: this board may
/// still be closing its own socket.
const TAKEN_AFTER: Duration = Duration::from_millis(500);
/// The time between two looks at the addresses of the board, for a port that is opened on each of them.
const ADDRESSES_AGAIN: Duration = Duration::from_secs(2);

/// One port on one address, for one protocol. It is closed when this is dropped.
pub(super) struct Front {
    pub(super) to: Destination,
    socket: Socket,
    faults: Faults,
    _task: Task,
}

impl Front {
    pub(super) fn open(
        socket: Socket,
        listener: Option<TcpListener>,
        way: Way,
        faults: Faults,
        room: &Room,
    ) -> Self {
        let (to, told, room) = (way.to.clone(), faults.clone(), room.clone());
        let task = Task::spawn(async move {
            match (socket.2, listener) {
                (_, Some(listener)) => tcp::serve(listener, way, room).await,
                (Protocol::Udp, _) => match bind(socket, &way, &told, udp::Front::bind).await {
                    Some(front) => udp::serve(front, way, room).await,
                    None => each_address(socket, way, told, room).await,
                },
                _ => match bind(socket, &way, &told, listen).await {
                    Some(listener) => tcp::serve(listener, way, room).await,
                    None => each_address(socket, way, told, room).await,
                },
            }
        });
        Self { to, socket, faults, _task: task }
    }
}

impl Drop for Front {
    fn drop(&mut self) {
        self.faults.set(self.socket, None);
    }
}

/// Opens a socket. While the port is not free, tries again and says so. None: the socket is for all addresses, and another
/// program has the port on at least one of them.
async fn bind<T>(
    socket: Socket,
    way: &Way,
    faults: &Faults,
    open: fn(SocketAddr) -> io::Result<T>,
) -> Option<T> {
    let (port, mut host, protocol) = socket;
    let (begun, mut pause) = (Instant::now(), TRY_SOON);
    loop {
        let error = match open(SocketAddr::new(host, port)) {
            Ok(opened) => {
                faults.set(socket, None);
                return Some(opened);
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
                io::ErrorKind::AddrInUse if host.is_unspecified() => {
                    faults.set(socket, None);
                    return None;
                }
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

/// Answers on each address of the board that is free. So a name server has port 53 beside systemd-resolved on 127.0.0.53.
async fn each_address((port, any, protocol): Socket, mut way: Way, faults: Faults, room: Room) {
    let mut fronts = BTreeMap::new();
    loop {
        let own = if_addrs::get_if_addrs().unwrap_or_default().into_iter().map(|it| it.ip());
        let mut hosts: Vec<IpAddr> = own.collect();
        // A floating address must be answered from the moment of a takeover.
        let places = way.places.borrow_and_update().clone();
        hosts.extend(places.iter().filter(|it| way.to.includes(it)).flat_map(|it| &it.addresses));
        hosts.retain(|ip| match ip {
            IpAddr::V4(_) => true,
            IpAddr::V6(ip) => any.is_ipv6() && !ip.is_unicast_link_local(),
        });
        fronts.retain(|host, _| hosts.contains(host));
        for host in hosts {
            let open =
                || Front::open((port, host, protocol), None, way.clone(), faults.clone(), &room);
            fronts.entry(host).or_insert_with(open);
        }
        if let Ok(Err(_board_ends)) = timeout(ADDRESSES_AGAIN, way.places.changed()).await {
            return;
        }
    }
}
