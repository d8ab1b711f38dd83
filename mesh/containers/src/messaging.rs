//! The socket on which a container uses the topics, queues, maps and leaders of its mesh.
//!
//! ```text
//! container ── /run/hedgerow.sock ──▶ supervisor ── a line with the rights, then the same bytes ──▶ agent
//! ```
//!
//! The supervisor owns the socket, so the socket outlives a restart of the agent. The supervisor reads no request: the
//! agent checks each one against the rights.

#![warn(clippy::disallowed_methods)]

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hedgerow_core::service::containers::{Container, Mount, Source};
use hedgerow_sys::beneath::{Folder, Pinned};
use hedgerow_sys::tasks::{SpawnTask as _, spawn};
use serde_json::json;
use tokio::io::{AsyncWriteExt as _, copy, sink};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::plan::{FOLDER, Plan};

/// The path of the socket in a container.
const TARGET: &str = "/run/hedgerow.sock";
/// The folder of the sockets, in the supervisor's folder. Only the owner has access.
const SOCKETS: &str = "messaging";
/// The link to the socket of the agent, in the supervisor's folder.
const AGENT_LINK: &str = "agent.sock";
/// The maximum number of connections of one container. As many again get an error, and further ones wait in the kernel.
const CONNECTIONS_MAX: usize = 64;
/// How long a connection waits for an agent, which may be restarting.
const AGENT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a refused request is read. With unread bytes, the client could lose the answer.
const LINGER_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause when no agent listens, or no file descriptor is free.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The socket of each container that has rights.
pub(super) struct Sockets(Vec<(UnixListener, Arc<Relay>)>);

/// Forwards the connections of one container.
struct Relay {
    /// None: this run must not reach the mesh.
    agent: Option<PathBuf>,
    /// The rights as JSON, with a line break.
    first_line: String,
    slots: Semaphore,
}

/// Lets the containers of a saved plan reach the agent at this socket. Without this call, each request is refused.
#[doc(hidden)]
pub fn link_to_agent(service: &Path, socket: &Path) -> io::Result<()> {
    Folder::open(service.join(FOLDER))?.symlink(socket, AGENT_LINK)
}

/// The mount of the socket, if the container has rights. Its source is [`pin`].
pub(super) fn mount(container: &Container) -> Option<Mount> {
    let (target, source) = (TARGET.to_owned(), Source::Board(TARGET.to_owned()));
    let has_rights = !container.options().messaging.is_empty();
    has_rights.then_some(Mount { target, source, read_only: false })
}

/// Opens a handle to the socket of a container.
pub(super) fn pin(service: &Path, plan: &Plan, container: &str) -> io::Result<Pinned> {
    let number = plan.containers.iter().position(|it| it.container.name == container);
    folder(service)?.pin(number.ok_or(io::ErrorKind::NotFound)?.to_string())
}

fn folder(service: &Path) -> io::Result<Folder> {
    Folder::open(service.join(FOLDER))?.make_folders(SOCKETS, 0o700)
}

impl Sockets {
    /// Binds the sockets. Call this before the mounts of the containers are prepared.
    pub(super) fn bind(service: &Path, plan: &Plan) -> io::Result<Self> {
        let agent = Folder::open(service.join(FOLDER))?.read_link(AGENT_LINK).ok();
        let mut all = Vec::new();

        for (number, planned) in plan.containers.iter().enumerate() {
            let rights = planned.container.options().messaging;
            if rights.is_empty() {
                continue;
            }

            let (folder, name) = (folder(service)?, number.to_string());
            let listener = UnixListener::bind(folder.proc_path().join(&name))?;
            // The program of a container may run as any user.
            folder.pin(&name)?.set_mode(0o666)?;

            let relay = Relay {
                agent: agent.clone(),
                first_line: format!("{}\n", json!(rights)),
                slots: Semaphore::new(CONNECTIONS_MAX),
            };
            all.push((listener, Arc::new(relay)));
        }
        Ok(Self(all))
    }

    /// Forwards connections for as long as the supervisor runs.
    pub(super) fn serve(self, is_dumping: &watch::Sender<bool>) {
        for (listener, relay) in self.0 {
            spawn(accept(listener, relay, is_dumping.subscribe()));
        }
    }
}

/// CRIU cannot save a connection whose other end is outside the container, so all connections are closed during a memory dump.
async fn accept(listener: UnixListener, relay: Arc<Relay>, mut is_dumping: watch::Receiver<bool>) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept(), if connections.len() < 2 * CONNECTIONS_MAX => match accepted {
                Ok(_) if *is_dumping.borrow() => {}
                Ok((client, _)) => drop(connections.spawn_boxed(relay.clone().serve(client))),
                Err(_) => sleep(RETRY_DELAY).await,
            },
            Some(_) = connections.join_next() => {}
            Ok(()) = is_dumping.changed() => if *is_dumping.borrow() {
                connections.shutdown().await;
            },
        }
    }
}

impl Relay {
    async fn serve(self: Arc<Self>, client: UnixStream) -> io::Result<()> {
        let Some(socket) = &self.agent else {
            let message = "this container runs in a drill, which cannot reach the mesh";
            return refuse(client, "drill", message).await;
        };
        let Ok(_slot) = self.slots.try_acquire() else {
            let message = format!("this container has {CONNECTIONS_MAX} connections: close one");
            return refuse(client, "too-many-connections", &message).await;
        };
        let Ok(mut agent) = timeout(AGENT_TIMEOUT, wait_for_agent(socket)).await else {
            let message = "the agent of this board does not answer: try again";
            return refuse(client, "no-daemon", message).await;
        };

        agent.write_all(self.first_line.as_bytes()).await?;
        forward(client, agent).await
    }
}

async fn wait_for_agent(socket: &Path) -> UnixStream {
    loop {
        match connect(socket).await {
            Ok(stream) => return stream,
            Err(_) => sleep(RETRY_DELAY).await,
        }
    }
}

/// The path may be too long for the address of a socket, so this goes through its folder.
async fn connect(socket: &Path) -> io::Result<UnixStream> {
    let (folder, name) = socket.parent().zip(socket.file_name()).ok_or(io::ErrorKind::NotFound)?;
    let folder = Folder::open(folder)?;
    UnixStream::connect(folder.proc_path().join(name)).await
}

/// Copies both directions until the agent closes the connection. It does that when the client has closed its side.
async fn forward(mut client: UnixStream, mut agent: UnixStream) -> io::Result<()> {
    let (mut from_client, mut to_client) = client.split();
    let (mut from_agent, mut to_agent) = agent.split();

    let requests = async {
        // The agent may refuse a request without reading all of it. Its answer must still arrive.
        let _ = copy(&mut from_client, &mut to_agent).await;
        let _ = to_agent.shutdown().await;
        std::future::pending().await
    };
    tokio::select! {
        () = requests => Ok(()),
        answers = copy(&mut from_agent, &mut to_client) => answers.map(drop),
    }
}

/// Answers with an error in the form of the agent's errors.
async fn refuse(mut client: UnixStream, code: &str, message: &str) -> io::Result<()> {
    let body = json!({ "code": code, "message": message }).to_string();
    let answer = format!(
        "HTTP/1.1 503 Service Unavailable\r\ncontent-type: application/problem+json\r\n\
         content-length: {}\r\nconnection: close\r\n\r\n{body}",
        body.len()
    );
    client.write_all(answer.as_bytes()).await?;
    client.shutdown().await?;
    timeout(LINGER_TIMEOUT, copy(&mut client, &mut sink())).await?.map(drop)
}
