//! The methods of the swarm handle that concern paths: how peers are reached.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use hedgerow_core::base::id::NodeId;
use libp2p::swarm::ConnectionId;
use tokio::time::{sleep, timeout};

use super::{Nat, NetworkState, Plan, TICK, query};
use crate::swarm::protocol::StreamKind;
use crate::swarm::{BulkError, BulkStream, Swarm};

/// The timeout for establishing a link, through a relay if necessary.
const LINK_TIMEOUT: Duration = Duration::from_secs(6);

/// Identifies the primary connection to a peer: the connection on which new streams open.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Carrier(ConnectionId);

impl Swarm {
    /// The id of this board.
    pub(crate) fn id(&self) -> NodeId {
        self.me
    }

    /// Passes the present layout of the mesh to the swarm.
    pub fn set_plan(&self, plan: &Plan) {
        if *self.plan() != *plan {
            self.hub.relay_limit.set(plan.settings.relay_limit);
            self.hub.plan.send_replace(Arc::new(plan.clone()));
        }
    }

    /// The plan that the driver has set last.
    pub fn plan(&self) -> Arc<Plan> {
        self.hub.plan.borrow().clone()
    }

    /// The observed network state of this board (NAT, relays, routes), as of the last tick.
    pub fn seen(&self) -> Arc<NetworkState> {
        self.hub.seen.borrow().clone()
    }

    pub(crate) fn primary(&self, peer: &NodeId) -> Option<Carrier> {
        self.hub.peer(peer)?.primary().map(Carrier)
    }

    /// Waits for a link to a member, and asks the core for one if necessary. An open stream keeps the link open.
    pub async fn reach(&self, peer: NodeId) -> Result<(), BulkError> {
        let is_linked = || {
            let peer_status = self.hub.peer(&peer).map(|peer| peer.peer_status());
            peer_status.is_some_and(|it| it.admitted && !it.leaving)
                && self.seen().routes.contains_key(&peer)
        };
        // This request also keeps an existing link open until the core learns of the stream.
        self.hub.wanted.send_if_modified(|wanted| wanted.insert(peer));
        let linked = async {
            while !is_linked() {
                sleep(TICK / 2).await;
            }
        };
        timeout(LINK_TIMEOUT, linked).await.map_err(|_| BulkError::NotConnected)
    }

    /// One round trip to an admitted peer, and what the peer knows about its NAT.
    pub async fn ping(&self, peer: NodeId) -> io::Result<(Duration, Nat)> {
        query::ping(&self.hub, peer).await
    }

    /// Opens a stream for clients of services to an admitted peer, within 10 s.
    pub(crate) async fn open_tunnel(&self, peer: NodeId) -> Result<BulkStream, BulkError> {
        self.open(peer, StreamKind::Tunnel).await
    }

    /// The peers that are admitted now, each with the cost of getting bytes from it.
    #[cfg(feature = "services")]
    pub fn sources(&self) -> Vec<(NodeId, hedgerow_updates::Cost)> {
        let (plan, state) = (self.plan(), self.seen());
        let cost = |peer: &NodeId| {
            let is_metered = plan.contacts.get(peer).is_some_and(|it| it.is_metered);
            plan.source_cost(state.routes.get(peer), is_metered)
        };
        let peers = self.hub.peers().into_iter();
        peers.filter(|peer| peer.peer_status().admitted).map(|it| (it.id, cost(&it.id))).collect()
    }
}
