//! What a node knows about the services in the networks of its own services.

use std::sync::Arc;

use super::io::Target;
use crate::base::id::NodeId;
use crate::service::networks::Member;

/// An instance that has networks. All of this comes from signed orders, and from the table.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Neighbour {
    /// The instance: `web`, `web.1`, and so on.
    pub instance: String,
    /// The name of its service.
    pub service: String,
    /// Its number among the replicas or shards.
    pub ordinal: u16,
    /// The only board that may call others in its name.
    pub active: NodeId,
    /// Whether an operator has stopped it.
    pub is_stopped: bool,
    /// Where it runs. None while another board takes over.
    pub target: Option<Target>,
    /// Its containers, or its process.
    pub members: Arc<[Member]>,
    /// For a process: the numbers under which neighbours reach its ports, each with the name of the port.
    pub process_ports: Option<Vec<(u16, String)>>,
    /// For a process: the names and ports to which it connects.
    pub uses: Vec<(String, u16)>,
}
