//! What passes between a node and the code that runs the hooks for power.

use serde::{Deserialize, Serialize};

use crate::base::id::NodeId;
use crate::state::power::PowerPhase;
use crate::trust::power::PowerAbilities;

/// An update from the driver about power.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum PowerEvent {
    /// The power settings of this board. Sent at the start, if there are any.
    Abilities(PowerAbilities),
    /// The CPU usage since the previous report, percent of all processors. Sent every few seconds on a board that can
    /// sleep.
    Used(u8),
    /// A [`Switch`] has failed.
    Failed {
        /// The id of the failed `Switch`.
        task: SwitchId,
        /// Why, for people. Every member sees this text.
        why: String,
    },
    /// The computer is about to reboot.
    Reboots,
}

#[doc(hidden)]
pub use self::PowerEvent as PowerNews;

/// Names a [`Switch`]: the board that it is about, and the revision of the decision.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SwitchId {
    pub(crate) node: NodeId,
    pub(crate) revision: u32,
}

/// A hook to run, or a packet to send. Only a failure is answered.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Switch {
    /// The id under which a failure is reported.
    pub task: SwitchId,
    /// The name of the board that is switched.
    pub board: String,
    /// What to do.
    pub how: Hook,
}

impl Switch {
    /// The board that is switched.
    pub fn node(&self) -> NodeId {
        self.task.node
    }
}

/// A method to change the power state of a board.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Hook {
    /// Suspend this board.
    Suspend,
    /// Run the hook `on` of that board.
    On,
    /// Run its hook `cycle`.
    Cycle,
    /// Send a Wake-on-LAN packet into the network of that board. Repeated while the mesh waits for the board.
    MagicPacket {
        /// The MAC address of the board.
        mac: [u8; 6],
        /// The IP addresses of the board.
        addresses: Vec<core::net::Ipv4Addr>,
    },
}

/// The last decision about the power of a board.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct PowerView {
    /// The step that the board has reached.
    pub phase: PowerPhase,
    /// Rises with every step.
    pub revision: u32,
    /// Whether a step has failed.
    pub failed: bool,
    /// What happens and why, with the metrics.
    pub why: String,
}
