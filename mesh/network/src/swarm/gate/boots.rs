//! All connections of a peer lead to one boot (rule `duplicate-key-refused`).
//!
//! Each board tells its boot on each connection, with libp2p's identify. That takes one round trip, which is less than a
//! hello needs. Until then, a further connection of a peer is *held*: it carries nothing. If it leads to another boot, it
//! moves to the peer [`rival_id`], and the core decides which of the two stays.

use std::sync::Arc;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::trust::clones::rival_id;
use libp2p::identify;
use libp2p::swarm::{ConnectionId, NotifyHandler, StreamUpgradeError, ToSwarm};

use super::{Connection, Denied, Gate};
use crate::swarm::handler::MoveTo;
use crate::swarm::{SwarmConfig, SwarmEvent};

/// Stands between the name of the agent and its boot.
const SEPARATOR: &str = " boot/";

/// The boot at the other end of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Boot {
    Awaited,
    /// The peer does not tell it, so it matches any boot.
    Any,
    Known(u128),
}

impl SwarmConfig {
    /// Tells peers the `boot_id` of this board's record, unless it is unknown.
    #[must_use]
    pub fn with_boot(mut self, boot_id: [u8; 16]) -> Self {
        if boot_id != [0; 16] {
            self.agent = format!("{}{SEPARATOR}{:x}", self.agent, u128::from_be_bytes(boot_id));
        }
        self
    }
}

impl Boot {
    fn of(agent: &str) -> Self {
        let id = agent.rsplit_once(SEPARATOR).and_then(|(_, id)| u128::from_str_radix(id, 16).ok());
        id.map_or(Self::Any, Self::Known)
    }
}

impl Gate {
    pub(in crate::swarm) fn on_identify(&mut self, event: &identify::Event) {
        let id = event.connection_id();
        let Some(known) = self.connections.get_mut(&id).filter(|it| it.boot == Boot::Awaited)
        else {
            return;
        };
        known.boot = match event {
            identify::Event::Received { info, .. } => Boot::of(&info.agent_version),
            identify::Event::Error { error, .. }
                if known.peer.is_held(id)
                    && !matches!(error, StreamUpgradeError::NegotiationFailed) =>
            {
                return self.close(id, "the peer has not told its boot".to_owned());
            }
            identify::Event::Error { .. } => Boot::Any,
            identify::Event::Sent { .. } | identify::Event::Pushed { .. } => return,
        };
        if let (Boot::Known(boot), false) = (known.boot, known.peer.is_held(id)) {
            known.peer.claim_boot(boot);
        }
        let peer = known.peer.id;
        self.sort_held(peer);
    }

    /// Releases or moves the held connections of a peer, as far as the boots are known.
    pub(super) fn sort_held(&mut self, node: NodeId) {
        let Some(peer) = self.hub.peer(&node) else { return };
        let is_open = |it: &Connection| it.peer.id == node && it.closing.is_none();
        let open = self.connections.iter().filter(|(_, it)| is_open(it));
        let (held, used): (Vec<_>, Vec<_>) =
            open.map(|(id, it)| (*id, it.boot)).partition(|(id, _)| peer.is_held(*id));
        if used.iter().any(|(_, boot)| *boot == Boot::Awaited) {
            return;
        }
        for (id, boot) in held {
            match boot {
                Boot::Awaited => {}
                Boot::Known(boot) if !peer.claim_boot(boot) => self.move_to_rival(id, node),
                Boot::Known(_) | Boot::Any => peer.release(id),
            }
        }
    }

    fn move_to_rival(&mut self, id: ConnectionId, node: NodeId) {
        let rival = rival_id(node);
        // A further rival dials again.
        if self.hub.peer(&rival).is_some() {
            return self.close(id, Denied::PerPeer.to_string());
        }
        let Some(known) = self.connections.get_mut(&id) else { return };
        let was_last = self.hub.detach(&known.peer, id).remaining.is_empty();
        known.peer = self.hub.attach(rival, id);
        let (peer_id, event) = (known.peer_id, MoveTo(Arc::clone(&known.peer), self.hello_timeout));
        if was_last {
            self.emit(SwarmEvent::Disconnected { peer: node, reason: "closed".to_owned() });
        }
        self.emit(SwarmEvent::Connected { peer: rival, address: String::new() });
        self.push(ToSwarm::NotifyHandler { peer_id, handler: NotifyHandler::One(id), event });
    }
}
