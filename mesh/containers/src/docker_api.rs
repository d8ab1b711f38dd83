//! A read-only part of [Docker's API](https://docs.docker.com/reference/api/engine/version/v1.44/), on a socket that a container
//! gets in place of Docker's. A proxy such as Traefik finds the containers of the mesh there, by their labels.
//!
//! ```text
//! own containers ─────────────────────────────┐
//! neighbours ── their agents ── agent ── socket ─┴─▶ view ──▶ routes ──▶ one socket for each container that wants one
//! ```
//!
//! Each container has its own view, with only the containers that share one of its networks.

pub(crate) mod filters;
mod json;
mod routes;
mod stats;
mod view;

use std::convert::Infallible;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hedgerow_sys::beneath::{Folder, Pinned};
use hedgerow_sys::tasks::{SpawnTask as _, spawn};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::UnixListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use self::routes::Api;
use super::plan::{FOLDER, Plan};
use super::supervisor_socket::AgentLink;

/// The folder of the sockets, in the supervisor's folder. Only the owner has access.
const SOCKETS: &str = "docker-api";
/// The maximum number of connections of one container. Further ones wait in the kernel.
const CONNECTIONS_MAX: usize = 64;
/// The maximum size of the request line and headers.
const REQUEST_BYTES_MAX: usize = 32 * 1024;
/// The pause when no file descriptor is free.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The socket of each container that wants the API, with the name of that container.
pub(super) struct Sockets(Vec<(String, UnixListener)>);

impl Sockets {
    /// Binds the sockets. Call this before the mounts of the containers are prepared.
    pub(super) fn bind(service: &Path, plan: &Plan) -> io::Result<Self> {
        let mut all = Vec::new();
        for (number, planned) in plan.containers.iter().enumerate() {
            if !planned.container.options().docker_api.is_empty() {
                let (folder, name) = (folder(service)?, number.to_string());
                let listener = UnixListener::bind(folder.proc_path().join(&name))?;
                // The program of a container may run as any user.
                folder.pin(&name)?.set_mode(0o666)?;
                all.push((planned.container.name.clone(), listener));
            }
        }
        Ok(Self(all))
    }

    /// Serves the API for as long as the supervisor runs.
    pub(super) fn serve(self, agent_link: &Arc<AgentLink>) {
        for (container, listener) in self.0 {
            let plan = agent_link.group.plan();
            let mut all = plan.containers.iter();
            let planned = all.find(|it| it.container.name == container);
            let hostname = planned.map(|it| it.hostname().to_owned()).unwrap_or_default();
            let views = view::follow(agent_link.clone(), container.clone());
            let api = Api::new(agent_link.clone(), container, hostname, views);
            spawn(accept(listener, Arc::new(api), agent_link.group.is_dumping.subscribe()));
        }
    }
}

/// Opens a handle to the socket of a container, as the source of a mount.
pub(super) fn pin(service: &Path, plan: &Plan, container: &str) -> io::Result<Pinned> {
    let number = plan.containers.iter().position(|it| it.container.name == container);
    folder(service)?.pin(number.ok_or(io::ErrorKind::NotFound)?.to_string())
}

fn folder(service: &Path) -> io::Result<Folder> {
    Folder::open(service.join(FOLDER))?.make_folders(SOCKETS, 0o700)
}

/// Accepts connections. CRIU cannot save a connection whose other end is outside the container, so all connections are
/// closed during a memory dump.
async fn accept(listener: UnixListener, api: Arc<Api>, mut is_dumping: watch::Receiver<bool>) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                Ok(_) if *is_dumping.borrow() => {}
                Ok((stream, _)) => {
                    let api = api.clone();
                    let answer = service_fn(move |request| {
                        let (api, (head, _body)) = (api.clone(), request.into_parts());
                        async move { Ok::<_, Infallible>(api.answer(&head.method, &head.uri).await) }
                    });
                    let mut http = http1::Builder::new();
                    http.max_buf_size(REQUEST_BYTES_MAX);
                    connections.spawn_boxed(http.serve_connection(TokioIo::new(stream), answer));
                }
                Err(_) => sleep(ACCEPT_RETRY_DELAY).await,
            },
            Some(_) = connections.join_next() => {}
            Ok(()) = is_dumping.changed() => if *is_dumping.borrow() {
                connections.shutdown().await;
            },
        }
    }
}
