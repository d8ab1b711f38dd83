//! Connections: each one waits until the service can be reached, and ends when the service has moved.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use hedgerow_core::interface::io::Target;
use hedgerow_core::interface::views::NO_EPOCH;
use rustix::net::sockopt;
use tokio::io::copy_bidirectional_with_sizes;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::tunnel::{pieces, session};
use super::{Way, addresses};

/// How long a client waits while another board takes over.
const HOLD: Duration = Duration::from_secs(10);
/// The time limit for one attempt. A dead board does not answer, and the mesh may not know yet that it is dead.
const CONNECT_MAX: Duration = Duration::from_secs(1);
/// The pause after the first failed connection to a service. Each further pause is twice as long.
const TRY_SOON: Duration = Duration::from_millis(20);
/// The longest pause: many clients may wait for a service that is starting.
const TRY_LATE: Duration = Duration::from_millis(250);
/// A client that says nothing for so long is asked whether it is still there.
const SILENT_MAX: Duration = Duration::from_secs(60);
/// The buffer of each direction, bytes.
const BUFFER: usize = 32 * 1024;

/// The connection to a service.
enum Server {
    Direct(TcpStream),
    Tunnel(session::Stream),
}

/// Forwards connections. Those for which there is no `room` wait in the kernel.
pub(super) async fn serve(listener: TcpListener, way: Way, room: Arc<Semaphore>) {
    let mut connections = JoinSet::new();
    loop {
        let Ok(permit) = room.clone().acquire_owned().await else { return };
        match listener.accept().await {
            Ok((client, _)) => {
                let way = way.clone();
                connections.spawn(async move {
                    forward(client, way).await;
                    drop(permit);
                });
            }
            // No file descriptor may be free.
            Err(_) => sleep(TRY_LATE).await,
        }
        while connections.try_join_next().is_some() {}
    }
}

async fn forward(mut client: TcpStream, mut way: Way) {
    let Ok(Some((mut server, target))) = timeout(HOLD, reach(&mut way)).await else { return };
    tune(&client);
    let copy = async {
        match &mut server {
            Server::Direct(server) => {
                copy_bidirectional_with_sizes(&mut client, server, BUFFER, BUFFER).await.is_ok()
            }
            Server::Tunnel(tunnel) => pieces::carry(&mut client, &mut tunnel.bytes).await.is_ok(),
        }
    };
    let is_whole = tokio::select! {
        is_whole = copy => is_whole,
        // A board that lost power closes nothing. The old version of a service that runs everywhere finishes its answers.
        () = way.lost(&target), if target.epoch != NO_EPOCH => false,
    };
    if !is_whole {
        // The client must not take half an answer for a whole one.
        let _ = client.set_zero_linger();
    }
}

/// Connects to the service, wherever it runs by then. None: this board ends.
async fn reach(way: &mut Way) -> Option<(Server, Target)> {
    let mut pause = TRY_SOON;
    loop {
        let target = way.found().await?;
        let mut there = way.clone();
        tokio::select! {
            connected = open(way, &target) => match connected {
                Ok(server) => return Some((server, target)),
                Err(_) => {
                    sleep(pause).await;
                    pause = (pause * 2).min(TRY_LATE);
                }
            },
            () = there.lost(&target) => pause = TRY_SOON,
        }
    }
}

async fn open(way: &Way, target: &Target) -> io::Result<Server> {
    match way.tunnels_to(target) {
        Some(tunnels) => tunnels.open(target.node, &way.service, false).await.map(Server::Tunnel),
        None => connect(addresses(target)).await.map(Server::Direct),
    }
}

fn tune(stream: &TcpStream) {
    // An error means that the connection is over.
    let _ = stream.set_nodelay(true);
    let _ = sockopt::set_tcp_keepidle(stream, SILENT_MAX);
    let _ = sockopt::set_socket_keepalive(stream, true);
}

/// Connects to the first address that answers.
pub(super) async fn connect(addresses: Vec<String>) -> io::Result<TcpStream> {
    let mut last = io::ErrorKind::NotFound.into();
    for address in addresses {
        match timeout(CONNECT_MAX, TcpStream::connect(address)).await {
            Ok(Ok(server)) => {
                tune(&server);
                return Ok(server);
            }
            Ok(Err(error)) => last = error,
            Err(late) => last = late.into(),
        }
    }
    Err(last)
}
