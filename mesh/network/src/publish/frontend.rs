//! A frontend: the socket on which this board accepts the clients of one port.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::{Duration, Instant};

use hedgerow_core::service::networks::Protocol;
use rustix::io::Errno;
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};

use super::upstream::{Destination, Upstream};
use super::{Capacity, Faults, Socket, Task, listen, tcp, udp};

/// The pause after the first failed attempt to open a port. Each further pause is twice as long.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(20);
/// The longest pause.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(5);
/// After this time, a port that is still in use belongs to another program. A shorter wait is normal: this board may
/// still be closing its own socket.
const TAKEN_AFTER: Duration = Duration::from_millis(500);
/// The time between two checks of the addresses of the board, for a port that is opened on each of them.
const ADDRESS_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// One port on one address, for one protocol. It is closed when this is dropped.
pub(super) struct Frontend {
    pub(super) to: Destination,
    socket: Socket,
    faults: Faults,
    _task: Task,
}

impl Frontend {
    pub(super) fn open(
        socket: Socket,
        listener: Option<TcpListener>,
        upstream: Upstream,
        faults: Faults,
        capacity: &Capacity,
    ) -> Self {
        let (to, reported, capacity) = (upstream.to.clone(), faults.clone(), capacity.clone());
        let task = Task::spawn(async move {
            match (socket.2, listener) {
                (_, Some(listener)) => tcp::serve(listener, upstream, capacity).await,
                (Protocol::Udp, _) => {
                    match bind(socket, &upstream, &reported, udp::Frontend::bind).await {
                        Some(frontend) => udp::serve(frontend, upstream, capacity).await,
                        None => serve_each_address(socket, upstream, reported, capacity).await,
                    }
                }
                _ => match bind(socket, &upstream, &reported, listen).await {
                    Some(listener) => tcp::serve(listener, upstream, capacity).await,
                    None => serve_each_address(socket, upstream, reported, capacity).await,
                },
            }
        });
        Self { to, socket, faults, _task: task }
    }
}

impl Drop for Frontend {
    fn drop(&mut self) {
        self.faults.set(self.socket, None);
    }
}

/// Opens a socket. While the port is in use, retries and reports the fault. None: the socket is for all addresses, and
/// another program uses the port on at least one address.
async fn bind<T>(
    socket: Socket,
    upstream: &Upstream,
    faults: &Faults,
    open: fn(SocketAddr) -> io::Result<T>,
) -> Option<T> {
    let (port, mut host, protocol) = socket;
    let (begun, mut pause) = (Instant::now(), RETRY_DELAY_MIN);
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
            let service = upstream.to.name();
            let fault = format!(
                "this board does not answer on {protocol} port {port} of `{service}`: {why}"
            );
            faults.set(socket, Some(fault));
        }
        sleep(pause).await;
        pause = (pause * 2).min(RETRY_DELAY_MAX);
    }
}

/// Listens on each address of the board on which the port is free. So a name server can use port 53 although
/// systemd-resolved listens on 127.0.0.53.
async fn serve_each_address(
    (port, any, protocol): Socket,
    mut upstream: Upstream,
    faults: Faults,
    capacity: Capacity,
) {
    let mut frontends = BTreeMap::new();
    loop {
        let own = if_addrs::get_if_addrs().unwrap_or_default().into_iter().map(|it| it.ip());
        let mut hosts: Vec<IpAddr> = own.collect();
        // The socket for a floating address must be open already when a takeover happens.
        let places = upstream.places.borrow_and_update().clone();
        hosts.extend(
            places.iter().filter(|it| upstream.to.includes(it)).flat_map(|it| &it.addresses),
        );
        hosts.retain(|ip| match ip {
            IpAddr::V4(_) => true,
            IpAddr::V6(ip) => any.is_ipv6() && !ip.is_unicast_link_local(),
        });
        frontends.retain(|host, _| hosts.contains(host));
        for host in hosts {
            let open = || {
                Frontend::open(
                    (port, host, protocol),
                    None,
                    upstream.clone(),
                    faults.clone(),
                    &capacity,
                )
            };
            frontends.entry(host).or_insert_with(open);
        }
        if let Ok(Err(_board_ends)) =
            timeout(ADDRESS_POLL_INTERVAL, upstream.places.changed()).await
        {
            return;
        }
    }
}
