//! `netsim lab pairs --plain target/release/examples/plain-dcutr`
//!
//! libp2p's identify, relay and DCUtR with their default settings, for a comparison in the lab. The arguments are a role
//! (`relay`, `listen` or `dial`) and the address of the relay. A peer prints `relayed` or `direct` for each connection to
//! the other peer. The keys are fixed, so run it in the lab only.

use std::time::Duration;

use anyhow::{Context, Result};
use futures::StreamExt as _;
use libp2p::multiaddr::Protocol;
use libp2p::swarm::behaviour::toggle::Toggle;
use libp2p::swarm::{NetworkBehaviour, SwarmEvent};
use libp2p::{Multiaddr, SwarmBuilder, dcutr, identify, identity, noise, relay, tcp, yamux};

#[derive(NetworkBehaviour)]
struct Plain {
    identify: identify::Behaviour,
    server: Toggle<relay::Behaviour>,
    client: relay::client::Behaviour,
    dcutr: dcutr::Behaviour,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let role = std::env::args().nth(1).context("give a role: relay, listen or dial")?;
    let address: Multiaddr =
        std::env::args().nth(2).context("give the relay's address")?.parse()?;
    let [me, hub, listener] = [&role, "relay", "listen"].map(|it| keys(it).public().to_peer_id());
    let mut swarm = SwarmBuilder::with_existing_identity(keys(&role))
        .with_tokio()
        .with_tcp(tcp::Config::default(), noise::Config::new, yamux::Config::default)?
        .with_quic()
        .with_relay_client(noise::Config::new, yamux::Config::default)?
        .with_behaviour(|keys, client| Plain {
            identify: identify::Behaviour::new(identify::Config::new(
                "/plain/1".into(),
                keys.public(),
            )),
            server: (me == hub).then(|| relay::Behaviour::new(me, relay::Config::default())).into(),
            client,
            dcutr: dcutr::Behaviour::new(me),
        })?
        .with_swarm_config(|it| it.with_idle_connection_timeout(Duration::from_secs(60)))
        .build();
    swarm.listen_on("/ip4/0.0.0.0/udp/4711/quic-v1".parse()?)?;
    swarm.listen_on("/ip4/0.0.0.0/tcp/443".parse()?)?;
    // A dial uses the listening port only after the listener has reported its addresses.
    while tokio::time::timeout(Duration::from_millis(500), swarm.next()).await.is_ok() {}
    if me == hub {
        swarm.add_external_address(address.clone());
        println!("ready");
    } else {
        swarm.dial(address.clone())?;
    }
    let mut circuit = Some(address.with(Protocol::P2p(hub)).with(Protocol::P2pCircuit));
    loop {
        match swarm.select_next_some().await {
            // The observed address must be known before the relayed connection opens.
            SwarmEvent::NewExternalAddrCandidate { .. } if me != hub => match circuit.take() {
                Some(circuit) if me == listener => drop(swarm.listen_on(circuit)?),
                Some(circuit) => swarm.dial(circuit.with(Protocol::P2p(listener)))?,
                None => {}
            },
            SwarmEvent::Behaviour(PlainEvent::Client(
                relay::client::Event::ReservationReqAccepted { .. },
            )) => println!("ready"),
            SwarmEvent::ConnectionEstablished { peer_id, endpoint, .. } if peer_id != hub => {
                println!("{}", if endpoint.is_relayed() { "relayed" } else { "direct" });
            }
            _ => {}
        }
    }
}

fn keys(role: &str) -> identity::Keypair {
    let seed = *blake3::hash(role.as_bytes()).as_bytes();
    identity::Keypair::ed25519_from_bytes(seed).expect("a hash has 32 bytes")
}
