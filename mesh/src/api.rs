//! The control socket: HTTP `/v1` over `api.sock` in the data folder.
//!
//! A client of this socket can command the board, so only the user of the board and root are served. Services may
//! ask here, too, for instance where another service is, but they cannot make the board leave. Only a process
//! that holds the lock of the folder replaces an old socket. Connections, headers, bodies and waiting times are
//! limited, so that a faulty program on the board cannot stop the node.
//!
//! The same API is served through the mesh to [clients](crate::agent::remote::clients), apart from the routes that refer to
//! this computer.
//!
//! Containers reach a second socket through their supervisors. It serves only the routes for topics, queues, maps and leaders,
//! and has connections of its own.
//!
//! This module moves requests and bytes. `routes` handles their content, and [`schema`] has the answers. The commands of
//! the `hedgerow` program are clients of this socket, so they also work beside a program that embeds a board.

mod peer;
mod problem;
mod remote;
mod routes;
pub mod schema;
mod short_path;

use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::http::StatusCode;
use hedgerow_sys::tasks::{SpawnTask as _, spawn};
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use rustix::process::geteuid;
use tokio::io::BufReader;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};

pub(crate) use self::peer::Peer;
pub(crate) use self::problem::Problem;
pub(crate) use self::routes::no_such_method;
pub use self::short_path::ShortPath;
use crate::agent::Client as NodeClient;
use crate::board::home::{CONTAINERS_SOCKET, Home};
use crate::federation::Federation;
use crate::remote::Stream;

/// The maximum number of open streams of topics, queues, maps and leaders, on all sockets together.
pub(crate) const MESSAGING_STREAMS_MAX: usize = 128;
/// The maximum number of their other requests at once.
pub(crate) const MESSAGING_REQUESTS_MAX: usize = 128;
/// The connections that those two can take. Each server has this many more, so that its other routes keep theirs.
const MESSAGING_CONNECTIONS: usize = MESSAGING_STREAMS_MAX + MESSAGING_REQUESTS_MAX;
/// The maximum number of connections of a socket at once. Further ones wait in the kernel.
const CONNECTIONS_MAX: usize = 64 + MESSAGING_CONNECTIONS;
/// The maximum number of connections of all clients at once. Further ones wait in their sessions.
const CLIENT_CONNECTIONS_MAX: usize = 256 + MESSAGING_CONNECTIONS;
/// The longest time from the connection, or from the last answer, to the end of the next request's header.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest request line with header, bytes.
const HEADER_BYTES_MAX: usize = 16 * 1024;
/// How long open answers may take when the board stops.
const DRAIN_WAIT: Duration = Duration::from_secs(2);
/// The pause after an error of `accept`, for example when no file descriptor is free.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The socket in the data folder. It has a folder of its own: a service that sees this folder also finds the socket of
/// a later agent there. `api.sock` is a link to the socket.
const SOCKET: &str = "api/sock";

/// The server of the control socket. Dropping it stops it at once.
#[derive(Debug)]
pub struct Control {
    socket: PathBuf,
    stop: watch::Sender<bool>,
    task: JoinHandle<()>,
}

impl Control {
    /// Serves `node` on the socket of the folder. The caller must hold the lock of the folder.
    ///
    /// # Errors
    /// The socket cannot be created.
    pub fn start(home: &Home, node: NodeClient) -> io::Result<Self> {
        Self::start_with(home, node, &Federation::default())
    }

    /// As [`Control::start`], for both nodes of a board that may be a gateway.
    ///
    /// # Errors
    /// The socket cannot be created.
    #[doc(hidden)]
    pub fn start_with(home: &Home, node: NodeClient, federation: &Federation) -> io::Result<Self> {
        Self::start_all(home, node, federation, Router::new())
    }

    /// As [`Control::start_with`], with the routes for topics, queues, maps and leaders. They find a [`Peer`] in each request.
    pub(crate) fn start_all(
        home: &Home,
        node: NodeClient,
        federation: &Federation,
        messaging: Router,
    ) -> io::Result<Self> {
        let socket = home.path().join(SOCKET);
        let listener = bind(home, &socket)?;
        link(&home.socket())?;
        let of_containers = bind(home, &home.path().join(CONTAINERS_SOCKET))?;

        let (stop, stopped) = watch::channel(false);
        let complete = |router, for_services| {
            routes::clusters::add(router, &node, federation, for_services).merge(messaging.clone())
        };
        let routers = Routers {
            for_services: complete(routes::router(node.clone(), stopped.clone(), true), true),
            for_others: complete(routes::router(node.clone(), stopped.clone(), false), false),
        };
        let for_clients = routes::clients::router(home.clone(), node.clone(), stopped.clone());
        let for_clients = complete(for_clients, false);
        let for_clients = routes::clusters::limit_clients(for_clients, &node, federation);
        let for_containers = messaging.fallback(async || not_for_containers());

        let clients = accept_clients(for_clients, node, stopped.clone());
        let containers = accept(of_containers, stopped.clone(), move |stream, stopped| {
            serve_container(stream, for_containers.clone(), stopped)
        });
        let others = accept(listener, stopped, move |stream, stopped| {
            let router = routers.of(&stream);
            async {
                if let Some(router) = router {
                    serve(stream, router, Peer::with_all_rights(stopped)).await;
                }
            }
        });
        let task = spawn(async {
            tokio::join!(clients, containers, others);
        });
        Ok(Self { socket, stop, task })
    }

    /// Accepts no more requests and waits for open ones.
    pub async fn stop(mut self) {
        // Best effort: the next `up` replaces a socket that is left over.
        let _ = fs::remove_file(&self.socket);
        self.stop.send_replace(true);
        if timeout(DRAIN_WAIT * 2, &mut self.task).await.is_err() {
            tracing::warn!("some clients of the control socket did not finish in time");
        }
    }
}

impl Drop for Control {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// What a client may ask depends on who it is.
struct Routers {
    for_services: Router,
    for_others: Router,
}

impl Routers {
    /// The router for the peer of this connection. `None` if the peer's user has no access.
    fn of(&self, stream: &UnixStream) -> Option<Router> {
        let peer = stream.peer_cred().ok()?;
        if peer.pid().is_some_and(hedgerow_shim::is_of_a_service) {
            return Some(self.for_services.clone());
        }
        is_own_user(peer.uid()).then(|| self.for_others.clone())
    }
}

fn is_own_user(uid: u32) -> bool {
    [0, geteuid().as_raw()].contains(&uid)
}

fn not_for_containers() -> Problem {
    let message = "this socket serves only topics, queues, maps and leaders, and has no such path";
    Problem::new(StatusCode::FORBIDDEN, "not-allowed", message)
}

fn bind(home: &Home, socket: &Path) -> io::Result<UnixListener> {
    let folder = socket.parent().unwrap_or(socket);
    DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    // If the agent is root, a service may run as another user. A private data folder keeps all other users out.
    let is_private = fs::metadata(home.path())?.permissions().mode() & 0o077 == 0;
    let (folder_mode, socket_mode) = match geteuid().is_root() && is_private {
        true => (0o711, 0o666),
        false => (0o700, 0o600),
    };
    fs::set_permissions(folder, Permissions::from_mode(folder_mode))?;
    remove(socket)?;
    // Nobody else can connect before the permissions are set: this folder or the data folder is closed to others.
    let listener = ShortPath::of(socket).and_then(|short| UnixListener::bind(short.path()))?;
    fs::set_permissions(socket, Permissions::from_mode(socket_mode))?;
    Ok(listener)
}

/// Makes `path` a link to the control socket. In release 0.1.0, the socket itself was there.
fn link(path: &Path) -> io::Result<()> {
    if fs::read_link(path).is_ok_and(|target| target == Path::new(SOCKET)) {
        return Ok(());
    }
    remove(path)?;
    symlink(SOCKET, path)
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Runs `serve` for each connection.
async fn accept<F: Future<Output = ()> + Send + 'static>(
    listener: UnixListener,
    stopped: watch::Receiver<bool>,
    serve: impl Fn(UnixStream, watch::Receiver<bool>) -> F,
) {
    let mut stop = stopped.clone();
    let free = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let mut connections = JoinSet::new();
    let work = async {
        loop {
            let Ok(permit) = free.clone().acquire_owned().await else { return };
            match listener.accept().await {
                Ok((stream, _)) => {
                    let served = serve(stream, stopped.clone());
                    connections.spawn_boxed(async move {
                        served.await;
                        drop(permit);
                    });
                }
                Err(error) => {
                    tracing::warn!(%error, "the control socket accepts no connections; trying again");
                    sleep(ACCEPT_PAUSE).await;
                }
            }
            while connections.try_join_next().is_some() {}
        }
    };
    tokio::select! {
        () = work => {}
        () = stop_requested(&mut stop) => {}
    }
    drop(listener);
    while connections.join_next().await.is_some() {}
}

async fn accept_clients(router: Router, node: NodeClient, stopped: watch::Receiver<bool>) {
    let (control, mut streams) = mpsc::channel(1);
    node.serve_clients(control).await;
    let free = Arc::new(Semaphore::new(CLIENT_CONNECTIONS_MAX));
    let (mut connections, mut stop) = (JoinSet::new(), stopped.clone());
    let work = async {
        while let Ok(permit) = free.clone().acquire_owned().await
            && let Some(stream) = streams.recv().await
        {
            let served = serve(stream, router.clone(), Peer::with_all_rights(stopped.clone()));
            connections.spawn_boxed(async move {
                served.await;
                drop(permit);
            });
            while connections.try_join_next().is_some() {}
        }
    };
    // Clients repeat their open requests on another board.
    tokio::select! {
        () = work => {}
        () = stop_requested(&mut stop) => {}
    }
}

/// Serves a connection that a supervisor forwards. A supervisor has the user of its agent.
async fn serve_container(stream: UnixStream, router: Router, stopped: watch::Receiver<bool>) {
    if !stream.peer_cred().is_ok_and(|peer| is_own_user(peer.uid())) {
        return;
    }
    let mut stream = BufReader::new(stream);
    if let Ok(Some(peer)) = timeout(HEADER_TIMEOUT, Peer::of_container(&mut stream, stopped)).await
    {
        serve(stream, router, peer).await;
    }
}

async fn serve(stream: impl Stream, router: Router, peer: Peer) {
    let (router, stopped) = (TowerToHyperService::new(router), peer.clone().stopped());
    let service = service_fn(move |mut request: hyper::Request<hyper::body::Incoming>| {
        request.extensions_mut().insert(peer.clone());
        router.call(request)
    });

    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(HEADER_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service)
        .with_upgrades();
    let mut connection = std::pin::pin!(connection);
    let ended = tokio::select! {
        ended = connection.as_mut() => ended,
        () = stopped => {
            connection.as_mut().graceful_shutdown();
            match timeout(DRAIN_WAIT, connection).await {
                Ok(ended) => ended,
                Err(_) => return,
            }
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "a client of the control socket disconnected early");
    }
}

async fn stop_requested(stopped: &mut watch::Receiver<bool>) {
    // An error means that the `Control` was dropped, which also stops the server.
    let _ = stopped.wait_for(|stop| *stop).await;
}
