//! Forwards TCP connections. Each one waits until an instance can be reached, and ends when that instance is lost.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use hedgerow_core::interface::views::NO_EPOCH;
use hedgerow_core::service::networks::Protocol;
use hedgerow_sys::tasks::SpawnTask as _;
use rustix::net::sockopt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::relay::relay;
use super::supervisor_socket::Client;
use super::traffic::{Counters, Traffic};
use super::tunnel::{pieces, session};
use super::upstream::{Route, Upstream};
use super::{Capacity, Picker};

/// How long a client waits while another board takes over.
pub(super) const TAKEOVER_WAIT: Duration = Duration::from_secs(10);
/// The same on a board that has lost the mesh. It is enough to reach an instance that still runs.
const CUT_OFF_WAIT: Duration = Duration::from_secs(2);
/// The time limit for one attempt. A dead board does not answer, and the mesh may not know yet that it is dead.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause after the first failed connection to a service. Each further pause is twice as long.
pub(super) const RETRY_DELAY_MIN: Duration = Duration::from_millis(20);
/// The longest pause: many clients may wait for a service that is starting.
pub(super) const RETRY_DELAY_MAX: Duration = Duration::from_millis(250);
/// The idle time after which TCP keepalive probes start.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);

/// The connection to a service.
pub(super) enum Server {
    Direct(TcpStream),
    Tunnel(session::Stream),
}

/// Forwards connections. While the port has its full share of the `capacity`, new connections wait in the kernel's backlog.
pub(super) async fn serve(listener: TcpListener, upstream: Upstream, capacity: Capacity) {
    let (mut connections, picker) = (JoinSet::new(), upstream.picker());
    loop {
        while connections.try_join_next().is_some() {}
        let Ok((client, from)) = listener.accept().await else {
            // The process may be out of file descriptors.
            sleep(RETRY_DELAY_MAX).await;
            continue;
        };
        let owner = upstream.owner(Some(from.ip()));
        let Some(permit) = capacity.connections.acquire_in_queue(owner).await else {
            capacity.traffic.counters(&upstream, None).add_failed_client();
            continue;
        };
        #[cfg(feature = "services")]
        if super::http::is_http(&upstream) {
            capacity.balancer.take(client, &upstream, &capacity.traffic, permit).await;
            continue;
        }
        let (upstream, picker, traffic) =
            (upstream.clone(), picker.clone(), capacity.traffic.clone());
        connections.spawn_boxed(async move {
            forward(client, upstream, &picker, &traffic).await;
            drop(permit);
        });
    }
}

pub(super) async fn forward(
    client: TcpStream,
    mut upstream: Upstream,
    picker: &Picker,
    traffic: &Traffic,
) {
    let (Ok(from), Ok(at)) = (client.peer_addr(), client.local_addr()) else { return };
    let is_cut_off = upstream.tunnels.as_ref().map(|it| it.is_cut_off.subscribe());
    let reached = tokio::select! {
        reached = timeout(TAKEOVER_WAIT, connect_any(&mut upstream, picker, Client { from, at })) => reached,
        Some(()) = until_cut_off(is_cut_off) => Ok(None),
    };
    let Ok(Some((server, route))) = reached else {
        return traffic.counters(&upstream, None).add_failed_client();
    };
    let counters = traffic.counters(&upstream, Some(&route));
    counters.connections.add(1);
    proxy(client, server, &upstream, &route, counters).await;
}

/// Waits until a client should try another board, because this one would not learn of a takeover. None: never.
async fn until_cut_off(is_cut_off: Option<watch::Receiver<bool>>) -> Option<()> {
    sleep(CUT_OFF_WAIT).await;
    is_cut_off?.wait_for(|it| *it).await.ok().map(drop)
}

/// Lets the kernel deliver the last bytes after the close. Sockets from a supervisor would otherwise close with a
/// reset.
pub(super) fn set_graceful_close(stream: &TcpStream) {
    // An error means that the connection is over.
    let _ = sockopt::set_socket_linger(stream, None);
}

/// Copies bytes in both directions until both sides have closed, or the instance is lost.
pub(super) async fn proxy(
    mut client: TcpStream,
    mut server: Server,
    upstream: &Upstream,
    route: &Route,
    counters: Arc<Counters>,
) {
    set_options(&client);
    let copy = async {
        match &mut server {
            Server::Direct(server) => {
                let copied = relay(&mut client, server, &counters).await;
                copied
                    .inspect(|_| [&client, &*server].into_iter().for_each(set_graceful_close))
                    .is_ok()
            }
            Server::Tunnel(tunnel) => {
                pieces::proxy(&mut client, &mut tunnel.bytes, &counters).await.is_ok()
            }
        }
    };
    let is_complete = tokio::select! {
        is_complete = copy => is_complete,
        // A board that lost power does not close its connections. A service that runs on every board has no epoch, and
        // during an update its old version finishes its responses.
        () = upstream.lost(route), if route.target.epoch != NO_EPOCH => false,
    };
    if !is_complete {
        // The client must not mistake a truncated response for a complete one.
        let _ = client.set_zero_linger();
    }
}

/// Connects to an instance, and retries until one is reachable. None: this board is shutting down.
async fn connect_any(
    upstream: &mut Upstream,
    picker: &Picker,
    client: Client,
) -> Option<(Server, Route)> {
    let mut pause = RETRY_DELAY_MIN;
    loop {
        let routes = upstream.routes();
        let failure =
            match picker.connect(routes, |route| open(upstream, route, Some(client))).await {
                Ok(connected) => return Some(connected),
                Err(failure) => failure,
            };
        pause = tokio::select! {
            () = sleep(pause), if failure.is_some() => (pause * 2).min(RETRY_DELAY_MAX),
            changed = upstream.places.changed() => changed.ok().map(|()| RETRY_DELAY_MIN)?,
        };
    }
}

/// Connects to one instance, unless the instance stops accepting clients first.
pub(super) async fn open(
    upstream: &Upstream,
    route: Route,
    client: Option<Client>,
) -> io::Result<Server> {
    let (target, call) = (&route.target, upstream.call(&route, client));
    let connected = async {
        let server = if let Some(router) = &upstream.router {
            connected(router(&call, Protocol::Tcp)?).await
        } else if let Some((local, request)) = upstream.local_call(&route, &call)? {
            local.connect(&request).await
        } else if let Some(tunnels) = upstream.tunnels_to(target) {
            return tunnels.open(&route, call.clone(), Protocol::Tcp).await.map(Server::Tunnel);
        } else {
            connect(upstream.direct_addresses(target).await?).await
        };
        server.map(Server::Direct)
    };
    tokio::select! {
        biased;
        () = upstream.withdrawn(&route) => Err(io::ErrorKind::ConnectionAborted.into()),
        connected = connected => connected,
    }
}

pub(super) fn set_options(stream: &TcpStream) {
    // An error means that the connection is over.
    let _ = stream.set_nodelay(true);
    keep_alive(stream);
}

/// Lets the kernel notice that the other side has forgotten the connection, for example after a quick reboot.
pub(super) fn keep_alive(stream: &TcpStream) {
    // An error means that the connection is over.
    let _ = sockopt::set_tcp_keepidle(stream, KEEPALIVE_IDLE);
    let _ = sockopt::set_socket_keepalive(stream, true);
}

/// Waits until a socket that has begun to connect is connected.
pub(super) async fn connected(socket: OwnedFd) -> io::Result<TcpStream> {
    let server = TcpStream::from_std(socket.into())?;
    timeout(CONNECT_TIMEOUT, server.writable()).await??;
    if let Some(error) = server.take_error()? {
        return Err(error);
    }
    set_options(&server);
    Ok(server)
}

/// Connects to the first address that answers.
pub(super) async fn connect(addresses: Vec<String>) -> io::Result<TcpStream> {
    let mut last = io::ErrorKind::NotFound.into();
    for address in addresses {
        match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
            Ok(Ok(server)) => {
                set_options(&server);
                return Ok(server);
            }
            Ok(Err(error)) => last = error,
            Err(elapsed) => last = elapsed.into(),
        }
    }
    Err(last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_client_waits_until_its_board_is_cut_off() {
        let is_cut_off = watch::Sender::new(false);
        let mut wait = std::pin::pin!(until_cut_off(Some(is_cut_off.subscribe())));
        assert!(timeout(CUT_OFF_WAIT + RETRY_DELAY_MAX, &mut wait).await.is_err());
        is_cut_off.send_replace(true);
        assert_eq!(wait.await, Some(()));
    }
}
