//! Three swarms on loopback. Two of them know no address of each other, so they connect through the relay.

use std::num::NonZeroU64;

use futures::StreamExt as _;
use libp2p::multiaddr::Protocol;
use libp2p::swarm::SwarmEvent as Libp2pEvent;
use libp2p::{Multiaddr, relay};
use tokio::time::{Instant, sleep};

use super::*;
use crate::swarm::paths::relays::circuit;

async fn eventually(condition: impl Fn() -> bool) {
    let wait = async {
        while !condition() {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, wait).await.expect("the condition holds in time");
}

/// A relay, and two members with a reservation there.
async fn mesh(settings: NatSettings) -> [Node; 3] {
    let mut hub = Node::new(1, QUIC).await;
    let (mut a, mut b) = (Node::new(2, QUIC).await, Node::new(3, QUIC).await);
    let plan = Plan { relays: vec![hub.id], settings, ..Plan::default() };
    hub.swarm.set_plan(&plan);
    for (member, relay_dials) in [(&mut a, false), (&mut b, true)] {
        member.swarm.set_plan(&plan);
        // libp2p describes a relayed connection in another way if the relay has dialled.
        if relay_dials {
            hub.dial(member)
        } else {
            member.dial(&hub)
        }
        admit(member, &mut hub).await;
        eventually(|| member.swarm.seen().relays == [hub.id]).await;
    }
    [hub, a, b]
}

async fn admit(a: &mut Node, b: &mut Node) {
    assert_eq!((a.connected().await, b.connected().await), (b.id, a.id));
    assert!(a.swarm.admit(b.id) && b.swarm.admit(a.id));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "exhaustive"]
async fn a_relayed_connection_is_closed_when_a_direct_one_works() {
    let [hub, mut a, mut b] = mesh(NatSettings::default()).await;
    a.swarm.dial(b.id, Vec::new());
    admit(&mut a, &mut b).await;
    let has_path = |path| a.swarm.seen().routes.get(&b.id).is_some_and(|it| it.path == path);
    eventually(|| has_path(Path::Relay(hub.id))).await;
    let mut relayed = a.swarm.open_bulk(b.id).await.unwrap();

    let contact = Contact { addresses: b.swarm.listen_addresses(), ..Contact::default() };
    a.swarm.set_plan(&Plan { contacts: [(b.id, contact)].into(), ..(*a.swarm.plan()).clone() });
    eventually(|| has_path(Path::Lan)).await;
    let end = timeout(TIMEOUT, relayed.read(&mut [0])).await.expect("the old stream ends");
    assert!(!matches!(end, Ok(1..)));
    assert!(a.swarm.send_control(b.id, b"direct".to_vec()));
    assert_eq!(b.control().await, b"direct");
}

#[tokio::test(flavor = "multi_thread")]
async fn states_through_a_relay_keep_the_operators_limit() {
    let settings = NatSettings { relay_limit: NonZeroU64::new(10_000), ..NatSettings::default() };
    let [_hub, mut a, mut b] = mesh(settings).await;
    a.swarm.dial(b.id, Vec::new());
    admit(&mut a, &mut b).await;
    let (mut sending, mut receiving) = (a.swarm.open_bulk(b.id).await.unwrap(), b.bulk().await);
    let (begun, mut bytes) = (Instant::now(), vec![0; 12_000]);
    sending.write_all(&[7; 12_000]).await.unwrap();
    // A slow computer can only make these times longer.
    assert!(begun.elapsed() >= Duration::from_secs(1), "the sender keeps the limit");
    let begun = Instant::now();
    receiving.read_exact(&mut bytes).await.unwrap();
    assert!(begun.elapsed() >= Duration::from_secs(1), "the receiver keeps the limit");
    assert_eq!(bytes, [7; 12_000]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_relay_serves_a_peer_only_after_its_admission() {
    let [mut hub, member, _] = mesh(NatSettings::default()).await;
    let keys = key::to_libp2p(&Keypair::from_seed(&[9; 32]));
    let me = keys.public().to_peer_id();
    let (relayed, client) = relay::client::new(me);
    let both = transport::with_relays(transport::build(&keys).unwrap(), relayed, &keys).unwrap();
    let config = libp2p::swarm::Config::with_tokio_executor();
    let mut peer = libp2p::Swarm::new(both, client, me, config);
    let succeeds = async |peer: &mut libp2p::Swarm<relay::client::Behaviour>| loop {
        match timeout(TIMEOUT, peer.select_next_some()).await.unwrap() {
            Libp2pEvent::ConnectionEstablished { .. } | Libp2pEvent::NewListenAddr { .. } => {
                return true;
            }
            Libp2pEvent::OutgoingConnectionError { .. } | Libp2pEvent::ListenerClosed { .. } => {
                return false;
            }
            _ => {}
        }
    };
    peer.dial(hub.swarm.listen_addresses()[0].parse::<Multiaddr>().unwrap()).unwrap();
    assert!(succeeds(&mut peer).await);
    let (id, through) = (hub.connected().await, circuit(&hub.id).unwrap());
    for is_admitted in [false, true] {
        peer.dial(through.clone().with(Protocol::P2p(key::peer_id(&member.id).unwrap()))).unwrap();
        assert_eq!(succeeds(&mut peer).await, is_admitted, "a relayed connection");
        peer.listen_on(through.clone()).unwrap();
        assert_eq!(succeeds(&mut peer).await, is_admitted, "a reservation");
        hub.swarm.admit(id);
    }
}
