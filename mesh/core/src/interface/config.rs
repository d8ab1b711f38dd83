//! The configuration of a node: its key, its name and its timing.

use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::base::bounded::List;
use crate::base::id::{CellId, Keypair, MeshId, NodeId, PublicKey};
use crate::base::promises::Preset;
use crate::trust::record::{Board, LABELS_MAX, Name};
use crate::trust::ticket::{Credential, Ticket};

/// The configuration of a node. It never changes while the process runs.
#[derive(Clone, Debug)]
pub struct Config {
    /// The node's identity. It signs its record, its admissions and its leave notice.
    pub keypair: Keypair,
    /// The name that operators use.
    pub name: Name,
    /// The cell that the node belongs to.
    pub cell: CellId,
    /// Facts about the board.
    pub board: Board,
    /// Pairs of `key=value`. An operator can place services by them.
    pub labels: List<(Name, Name), LABELS_MAX>,
    /// The node's ticket. Only the first start needs it; later the journal has it.
    pub ticket: Option<Ticket>,
    /// Membership timing.
    pub membership: MembershipTiming,
    /// Lease timing.
    pub preset: Preset,
}

/// The timing of failure detection. Observers are assigned as in the Rapid protocol. A slow board extends its timeouts,
/// as in Lifeguard. Every board of a mesh should use the same values.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MembershipTiming {
    /// The time between two probes of one member; 1 s. A shorter time finds dead boards earlier and sends
    /// more.
    pub probe_interval: Duration,
    /// The shortest wait for an answer; 1 s. It should be much longer than a round trip.
    pub ack_timeout_min: Duration,
    /// The longest wait for an answer, however slow the link has been; 5 s.
    pub ack_timeout_max: Duration,
    /// The wait for an answer on a new link; 3 s.
    pub ack_timeout_new: Duration,
    /// The time between asking the other observers and raising an alert, if other observers cannot reach the member
    /// either; 0.6 s. The time should be longer than two round trips. It doubles if only one other observer cannot
    /// reach the member.
    pub ask_wait: Duration,
    /// Replaces `ask_wait` if no other observer has lost contact with the member; 3.5 s. A longer time causes fewer
    /// false alerts where links stall.
    pub ask_wait_alone: Duration,
    /// The time from the first alert to `Down`: with one, with two, and with three or more alerters.
    pub down_after: [Duration; 3],
    /// How long membership updates for one link are collected into one message; 100 ms.
    pub coalesce: Duration,
    /// The anti-entropy interval: the time between two comparisons of the member list with a random member, and between
    /// two dials of a dead member; 60 s.
    pub wander_interval: Duration,
}

impl Default for MembershipTiming {
    fn default() -> Self {
        Self {
            probe_interval: Duration::from_secs(1),
            ack_timeout_min: Duration::from_secs(1),
            ack_timeout_max: Duration::from_secs(5),
            ack_timeout_new: Duration::from_secs(3),
            ask_wait: Duration::from_millis(600),
            ask_wait_alone: Duration::from_millis(3500),
            down_after: [
                Duration::from_secs(4),
                Duration::from_millis(2500),
                Duration::from_millis(800),
            ],
            coalesce: Duration::from_millis(100),
            wander_interval: Duration::from_secs(60),
        }
    }
}

/// The mesh that this node belongs to, and the node's credential for that mesh.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Enrollment {
    /// The root public key.
    pub root: PublicKey,
    /// The BLAKE3 hash of the root key.
    pub mesh: MeshId,
    /// The chain of signatures that admits this node.
    pub credential: Credential,
}

#[doc(hidden)]
pub use self::Enrollment as Belonging;

impl Enrollment {
    /// The mesh and the credential that a ticket gives to `node`.
    pub fn by_ticket(ticket: &Ticket, node: &NodeId) -> Self {
        Self {
            root: ticket.root,
            mesh: MeshId::of_root(&ticket.root),
            credential: ticket.bind_node(node),
        }
    }
}
