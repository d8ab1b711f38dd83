//! The supervisor's side of the [door](hedgerow_network::publish::door).

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hedgerow_core::service::networks::Protocol;
use hedgerow_network::publish::door::{ANSWER_MAX, Call, Door, Outgoing, Request, Seen, Wish};
use serde::Serialize;
use tokio::net::UnixListener;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::container::Group;
use super::description;
use super::network::{Catcher, Peer, Router};

/// How long a call waits for an agent, which may be restarting.
const AGENT_MAX: Duration = Duration::from_secs(10);
/// The time in which a new agent learns the table, and gets the orders and the descriptions of the neighbours.
const LEARNS_FOR: Duration = Duration::from_secs(10);
/// The most calls that wait for an agent. Further ones wait in the kernel.
const WAITING_MAX: usize = 256;
/// The pause when no file descriptor is free.
const ACCEPT_AGAIN: Duration = Duration::from_millis(100);

/// The other instances in the networks of the containers. None: no agent has told them yet.
pub(super) type Neighbours = watch::Receiver<Option<Vec<Seen>>>;

/// Answers the agent.
pub(super) struct Keeper {
    pub(super) group: Arc<Group>,
    pub(super) router: Arc<Router>,
    /// Whether the containers take clients.
    is_open: AtomicBool,
    neighbours: watch::Sender<Option<Vec<Seen>>>,
    /// Takes the calls for the agent that has joined last.
    agent: watch::Sender<Option<mpsc::Sender<(Outgoing, OwnedFd)>>>,
}

impl Keeper {
    /// Begins to answer, but takes no client until [`Keeper::take_clients`] is called.
    pub(super) fn start(
        group: Arc<Group>,
        router: Arc<Router>,
        listener: UnixListener,
        catcher: Catcher,
    ) -> Arc<Self> {
        let (is_open, neighbours, agent) = Default::default();
        let keeper = Arc::new(Self { group, router, is_open, neighbours, agent });
        tokio::spawn(keeper.clone().accept(listener));
        tokio::spawn(keeper.clone().hand_over(catcher));
        keeper
    }

    pub(super) fn take_clients(&self) {
        self.is_open.store(true, Ordering::Relaxed);
    }

    pub(super) fn neighbours(&self) -> Neighbours {
        self.neighbours.subscribe()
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
                    tokio::spawn(async move { this.answer(Door::new(stream)?).await });
                }
                Err(_) => sleep(ACCEPT_AGAIN).await,
            }
        }
    }

    async fn answer(&self, door: Door) -> io::Result<()> {
        let (Request { instance, wish }, _) = timeout(ANSWER_MAX, door.receive()).await??;
        if instance != self.group.plan.service {
            return Err(io::ErrorKind::NotFound.into());
        }
        match wish {
            Wish::Open(call, protocol) => match self.open(&call, protocol) {
                Ok(socket) => door.send(&Ok::<_, String>(()), Some(socket.as_fd())).await,
                Err(error) => reply::<()>(&door, Err(error)).await,
            },
            Wish::Describe(networks) => reply(&door, description::of(&self.group, &networks)).await,
            Wish::HasClients => reply(&door, self.router.has_clients()).await,
            Wish::List => reply(&door, Ok(description::views(&self.group))).await,
            Wish::Restart(name) => reply(&door, self.group.restart(&name)).await,
            Wish::Join => {
                reply(&door, Ok(description::is_wanted(&self.group.plan))).await?;
                let told = watch::Sender::new(None);
                let follow = self.follow(told.subscribe());
                tokio::try_join!(self.listen_to(&door, &told), follow, self.send_calls(&door))
                    .map(drop)
            }
        }
    }

    async fn listen_to(
        &self,
        door: &Door,
        told: &watch::Sender<Option<Vec<Seen>>>,
    ) -> io::Result<()> {
        loop {
            let (all, _) = door.receive::<Vec<Seen>>().await?;
            // A container that has continued with its memory knows stand-ins without asking.
            for (seen, member) in
                all.iter().flat_map(|seen| seen.members.iter().map(move |it| (seen, it)))
            {
                let shared = self
                    .router
                    .layout
                    .nets
                    .iter()
                    .filter(|net| member.networks.contains_key(&net.name));
                for net in shared {
                    if let Err(why) =
                        self.router.stand_in(&Peer::new(&net.name, &seen.instance, &member.name))
                    {
                        eprintln!(
                            "hedgerow: the containers do not reach {} of {}: {why}",
                            member.name, seen.instance
                        );
                    }
                }
            }
            told.send_replace(Some(all));
        }
    }

    /// Passes on what an agent tells. An agent that has just started knows little, so at first nothing is forgotten.
    async fn follow(&self, mut told: Neighbours) -> io::Result<()> {
        let (before, until) =
            (self.neighbours.borrow().clone().unwrap_or_default(), Instant::now() + LEARNS_FOR);
        loop {
            let is_learning = Instant::now() < until;
            if let Some(mut all) = told.borrow_and_update().clone() {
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
                changed = told.changed() => changed.map_err(io::Error::other)?,
                () = sleep_until(until), if is_learning => {}
            }
        }
    }

    async fn send_calls(&self, door: &Door) -> io::Result<()> {
        let (sender, mut calls) = mpsc::channel(1);
        self.agent.send_replace(Some(sender));
        while let Some((call, socket)) = calls.recv().await {
            door.send(&call, Some(socket.as_fd())).await?;
        }
        Err(io::Error::other("another agent has joined"))
    }

    /// Gives each call of a container to the agent.
    async fn hand_over(self: Arc<Self>, catcher: Catcher) {
        let room = Arc::new(Semaphore::new(WAITING_MAX));
        loop {
            for call in catcher.next(&self.router, &self.group.plan.service).await {
                let Ok(place) = room.clone().acquire_owned().await else { return };
                let mut agent = self.agent.subscribe();
                let give = async move {
                    let is_there = |it: &Option<mpsc::Sender<_>>| {
                        it.as_ref().is_some_and(|it| !it.is_closed())
                    };
                    let sender = agent.wait_for(is_there).await.ok()?.clone()?;
                    sender.send(call).await.ok().map(|()| drop(place))
                };
                tokio::spawn(timeout(AGENT_MAX, give));
            }
        }
    }
}

async fn reply<T: Serialize>(door: &Door, answer: io::Result<T>) -> io::Result<()> {
    door.send(&answer.map_err(|error| error.to_string()), None).await
}
