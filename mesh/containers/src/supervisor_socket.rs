//! The server side of the [supervisor socket](hedgerow_network::publish::supervisor_socket).

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hedgerow_core::service::networks::Protocol;
use hedgerow_network::publish::supervisor_socket::{
    ANSWER_MAX, Call, Descriptions, NeighbourView, Operation, Outgoing, Request, SupervisorSocket,
};
use hedgerow_sys::tasks::spawn;
use serde::Serialize;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::container::Group;
use super::network::{Interceptor, Peer, Router};
use super::partial_restart::PartialRestart;
use super::{description, stopped};

/// How long a container's outgoing connection (a call) waits for an agent, which may be restarting.
const AGENT_TIMEOUT: Duration = Duration::from_secs(10);
/// The time that a new agent needs to get the placement table, and the orders and descriptions of the neighbours.
const AGENT_WARM_UP: Duration = Duration::from_secs(10);
/// The maximum number of calls that wait for an agent. Further ones wait in the kernel.
const WAITING_MAX: usize = 256;
/// The pause when no file descriptor is free.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The other instances in the networks of the containers. None: no agent has sent them yet.
pub(super) type Neighbours = watch::Receiver<Option<Vec<NeighbourView>>>;

/// Answers the agent.
pub(super) struct AgentLink {
    pub(super) group: Arc<Group>,
    pub(super) router: Arc<Router>,
    pub(super) partial_restart: PartialRestart,
    /// Whether the containers accept clients.
    is_open: AtomicBool,
    neighbours: watch::Sender<Option<Vec<NeighbourView>>>,
    /// The queue of calls for the agent that has connected last.
    agent: watch::Sender<Option<mpsc::Sender<(Outgoing, OwnedFd)>>>,
}

impl AgentLink {
    /// Starts to serve the agent. Clients are refused until [`AgentLink::accept_clients`] is called.
    pub(super) fn start(
        group: Arc<Group>,
        router: Arc<Router>,
        listener: UnixListener,
        interceptor: Interceptor,
    ) -> Arc<Self> {
        let (partial_restart, is_open, neighbours, agent) = Default::default();
        let agent_link =
            Arc::new(Self { group, router, partial_restart, is_open, neighbours, agent });
        spawn(agent_link.clone().accept(listener));
        spawn(agent_link.clone().queue_calls(interceptor));
        agent_link
    }

    pub(super) fn accept_clients(&self) {
        self.is_open.store(true, Ordering::Relaxed);
    }

    pub(super) fn refuse_clients(&self) {
        self.is_open.store(false, Ordering::Relaxed);
    }

    pub(super) fn neighbours(&self) -> Neighbours {
        self.neighbours.subscribe()
    }

    /// The descriptions of a neighbour, with its usage at this moment. None: no answer has come.
    pub(super) async fn usage_of(&self, instance: &str) -> Option<Descriptions> {
        let agent = self.agent.borrow().clone()?;
        let ask = async {
            let (own, other) = UnixStream::pair().ok()?;
            let call = (Outgoing::usage_of(instance.to_owned()), other.into_std().ok()?.into());
            agent.send(call).await.ok()?;
            SupervisorSocket::new(own).ok()?.receive().await.ok()
        };
        timeout(AGENT_TIMEOUT, ask).await.ok()?.map(|(all, _)| all)
    }

    /// A socket to a container.
    pub(super) fn open(&self, call: &Call, protocol: Protocol) -> io::Result<OwnedFd> {
        match self.is_open.load(Ordering::Relaxed) {
            true => self.router.open(call, protocol),
            false => Err(io::ErrorKind::ConnectionRefused.into()),
        }
    }

    async fn accept(self: Arc<Self>, listener: UnixListener) {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => {
                    let this = self.clone();
                    spawn(async move { this.answer(SupervisorSocket::new(stream)?).await });
                }
                Err(_) => sleep(ACCEPT_RETRY_DELAY).await,
            }
        }
    }

    async fn answer(&self, supervisor_socket: SupervisorSocket) -> io::Result<()> {
        let (Request { instance, wish: operation }, _) =
            timeout(ANSWER_MAX, supervisor_socket.receive()).await??;
        if instance != self.group.plan().service {
            return Err(io::ErrorKind::NotFound.into());
        }
        match operation {
            Operation::Open(call, protocol) => match self.open(&call, protocol) {
                Ok(socket) => {
                    supervisor_socket.send(&Ok::<_, String>(()), Some(socket.as_fd())).await
                }
                Err(error) => reply::<()>(&supervisor_socket, Err(error)).await,
            },
            Operation::Describe(networks) => {
                reply(&supervisor_socket, description::of(&self.group, &networks)).await
            }
            Operation::HasClients => reply(&supervisor_socket, self.router.has_clients()).await,
            Operation::List => reply(&supervisor_socket, Ok(description::views(&self.group))).await,
            Operation::Restart(argument) if PartialRestart::is_requested(&argument) => {
                reply(&supervisor_socket, self.partial_restart.answer(&argument).await).await
            }
            Operation::Restart(name) => {
                let stop = |name| self.group.stop_one(name);
                let restarts =
                    stopped::requested(&name).map_or_else(|| self.group.restart(&name), stop);
                reply(&supervisor_socket, restarts).await
            }
            Operation::Join => {
                reply(&supervisor_socket, Ok(description::is_wanted(&self.group.plan()))).await?;
                let updates = watch::Sender::new(None);
                let follow = self.follow(updates.subscribe());
                tokio::try_join!(
                    self.listen_to(&supervisor_socket, &updates),
                    follow,
                    self.send_calls(&supervisor_socket)
                )
                .map(drop)
            }
        }
    }

    async fn listen_to(
        &self,
        supervisor_socket: &SupervisorSocket,
        updates: &watch::Sender<Option<Vec<NeighbourView>>>,
    ) -> io::Result<()> {
        loop {
            let (all, _) = supervisor_socket.receive::<Vec<NeighbourView>>().await?;
            // Creates all virtual IPs now, because a container with restored memory uses them without a DNS query.
            for (other, member) in
                all.iter().flat_map(|other| other.members.iter().map(move |it| (other, it)))
            {
                let shared = self
                    .router
                    .layout
                    .nets
                    .iter()
                    .filter(|net| member.networks.contains_key(&net.name));
                for net in shared {
                    if let Err(why) =
                        self.router.virtual_ip(&Peer::new(&net.name, &other.instance, &member.name))
                    {
                        eprintln!(
                            "hedgerow: the containers do not reach {} of {}: {why}",
                            member.name, other.instance
                        );
                    }
                }
            }
            updates.send_replace(Some(all));
        }
    }

    /// Applies the updates from an agent. A new agent has an incomplete list, so no neighbour is removed during the
    /// warm-up.
    async fn follow(&self, mut updates: Neighbours) -> io::Result<()> {
        let (before, until) =
            (self.neighbours.borrow().clone().unwrap_or_default(), Instant::now() + AGENT_WARM_UP);
        loop {
            let is_learning = Instant::now() < until;
            if let Some(mut all) = updates.borrow_and_update().clone() {
                for old in before.iter().filter(|_| is_learning) {
                    match all.iter_mut().find(|it| it.instance == old.instance) {
                        Some(new) if new.descriptions.is_empty() => {
                            new.descriptions.clone_from(&old.descriptions)
                        }
                        Some(_) => {}
                        None => all.push(old.clone()),
                    }
                }
                self.neighbours.send_replace(Some(all));
            }
            tokio::select! {
                changed = updates.changed() => changed.map_err(io::Error::other)?,
                () = sleep_until(until), if is_learning => {}
            }
        }
    }

    async fn send_calls(&self, supervisor_socket: &SupervisorSocket) -> io::Result<()> {
        let (sender, mut calls) = mpsc::channel(1);
        self.agent.send_replace(Some(sender));
        while let Some((call, socket)) = calls.recv().await {
            supervisor_socket.send(&call, Some(socket.as_fd())).await?;
        }
        Err(io::Error::other("another agent has joined"))
    }

    /// Passes each call of a container to the agent.
    async fn queue_calls(self: Arc<Self>, interceptor: Interceptor) {
        let permits = Arc::new(Semaphore::new(WAITING_MAX));
        let instance = self.group.plan().service.clone();
        loop {
            for call in interceptor.next(&self.router, &instance).await {
                let Ok(permit) = permits.clone().acquire_owned().await else { return };
                let mut agent = self.agent.subscribe();
                let enqueue = async move {
                    let is_connected = |it: &Option<mpsc::Sender<_>>| {
                        it.as_ref().is_some_and(|it| !it.is_closed())
                    };
                    let sender = agent.wait_for(is_connected).await.ok()?.clone()?;
                    sender.send(call).await.ok().map(|()| drop(permit))
                };
                spawn(timeout(AGENT_TIMEOUT, enqueue));
            }
        }
    }
}

async fn reply<T: Serialize>(
    supervisor_socket: &SupervisorSocket,
    answer: io::Result<T>,
) -> io::Result<()> {
    supervisor_socket.send(&answer.map_err(|error| error.to_string()), None).await
}
