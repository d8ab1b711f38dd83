//! libp2p-gossipsub, with a connection between any two nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use anyhow::{Error, Result};
use futures::StreamExt as _;
use libp2p::gossipsub::{
    Behaviour, ConfigBuilder, Event, IdentTopic, MessageAuthenticity, PublishError, ValidationMode,
};
use libp2p::identity::Keypair;
use libp2p::swarm::SwarmEvent;
use libp2p::{Multiaddr, Swarm, SwarmBuilder};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;

use crate::topics::{Counts, Nodes};

pub type Signed = Gossipsub<true>;
pub type Unsigned = Gossipsub<false>;

pub struct Gossipsub<const IS_SIGNED: bool> {
    nodes: Vec<mpsc::Sender<Command>>,
    /// Gets a permit for each connection and each subscription that the publisher sees.
    seen: Arc<Semaphore>,
}

enum Command {
    Subscribe(Arc<AtomicUsize>),
    Publish(String),
}

impl<const IS_SIGNED: bool> Nodes for Gossipsub<IS_SIGNED> {
    /// gossipsub reports full queues only if those of all peers are full. Before that, it drops messages.
    const AHEAD_MAX: usize = 1000;

    async fn start(count: usize) -> Result<Self> {
        let (mut nodes, mut addresses) = (Vec::new(), Vec::<Multiaddr>::new());
        let seen = Vec::from_iter((0..count).map(|_| Arc::new(Semaphore::new(0))));
        for seen in &seen {
            let mut swarm = swarm(IS_SIGNED)?;
            swarm.listen_on("/ip4/127.0.0.1/udp/0/quic-v1".parse()?)?;
            let address = loop {
                if let SwarmEvent::NewListenAddr { address, .. } = swarm.select_next_some().await {
                    break address;
                }
            };
            addresses.iter().try_for_each(|it| swarm.dial(it.clone()))?;
            addresses.push(address);
            let (node, commands) = mpsc::channel(256);
            tokio::spawn(drive(swarm, commands, seen.clone()));

            // If all nodes dial at once, handshakes time out, and nobody repeats them.
            seen.acquire_many(nodes.len() as u32).await?.forget();
            nodes.push(node);
        }
        for (later_nodes, seen) in seen.iter().rev().enumerate() {
            seen.acquire_many(later_nodes as u32).await?.forget();
        }
        Ok(Self { nodes, seen: seen[0].clone() })
    }

    async fn subscribe(&mut self) -> Result<Counts> {
        let counts = Counts(self.nodes[1..].iter().map(|_| Arc::default()).collect());
        for (node, count) in self.nodes[1..].iter().zip(&counts.0) {
            node.send(Command::Subscribe(count.clone())).await?;
        }
        self.seen.acquire_many(counts.0.len() as u32).await?.forget();
        Ok(counts)
    }

    async fn publish(&self, message: String) -> Result<()> {
        Ok(self.nodes[0].send(Command::Publish(message)).await?)
    }

    fn kill_last(&mut self, count: usize) {
        // Without its sender, the task of a node ends and drops the swarm.
        self.nodes.truncate(self.nodes.len() - count);
    }
}

fn swarm(is_signed: bool) -> Result<Swarm<Behaviour>> {
    let keys = Keypair::generate_ed25519();
    let (author, validation) = match is_signed {
        true => (MessageAuthenticity::Signed(keys.clone()), ValidationMode::Strict),
        false => (MessageAuthenticity::Author(keys.public().into()), ValidationMode::Permissive),
    };
    let config = ConfigBuilder::default()
        .validation_mode(validation)
        .heartbeat_initial_delay(Duration::from_millis(100))
        .build()?;
    let behaviour = Behaviour::new(author, config).map_err(Error::msg)?;
    Ok(SwarmBuilder::with_existing_identity(keys)
        .with_tokio()
        .with_quic()
        .with_behaviour(|_| behaviour)?
        .with_swarm_config(|it| it.with_idle_connection_timeout(Duration::from_secs(600)))
        .build())
}

async fn drive(
    mut swarm: Swarm<Behaviour>,
    mut commands: mpsc::Receiver<Command>,
    seen: Arc<Semaphore>,
) -> Result<()> {
    let (topic, mut heard) = (IdentTopic::new("bench"), Arc::<AtomicUsize>::default());
    loop {
        tokio::select! {
            event = swarm.select_next_some() => match event {
                SwarmEvent::Behaviour(Event::Message { .. }) => _ = heard.fetch_add(1, Relaxed),
                SwarmEvent::Behaviour(Event::Subscribed { .. })
                | SwarmEvent::ConnectionEstablished { .. } => seen.add_permits(1),
                _ => {}
            },
            command = commands.recv() => match command {
                Some(Command::Subscribe(count)) => {
                    swarm.behaviour_mut().subscribe(&topic)?;
                    heard = count;
                }
                Some(Command::Publish(message)) => publish(&mut swarm, &topic, &message).await?,
                None => return Ok(()),
            },
        }
    }
}

async fn publish(swarm: &mut Swarm<Behaviour>, topic: &IdentTopic, message: &str) -> Result<()> {
    loop {
        match swarm.behaviour_mut().publish(topic.hash(), message) {
            Ok(_) | Err(PublishError::NoPeersSubscribedToTopic) => return Ok(()),
            Err(PublishError::AllQueuesFull(_)) => {
                let _ = timeout(Duration::from_millis(1), swarm.next()).await;
            }
            Err(error) => return Err(error.into()),
        }
    }
}
