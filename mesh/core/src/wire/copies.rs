//! Messages about states: which board has which. The bytes of the states go over bulk streams.

use serde::{Deserialize, Serialize};

use crate::base::bounded::{List, Text};
use crate::interface::io::STATES_KEPT_MAX;
use crate::service::order::Instance;
use crate::state::table::CheckpointId;

/// The active offers a complete state, for the receiver to fetch.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Offer {
    /// The instance.
    pub instance: Instance,
    /// The state.
    pub id: CheckpointId,
}

/// The standby or the future standby holds this state, verified and durable.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Stored {
    /// The instance.
    pub instance: Instance,
    /// The state.
    pub id: CheckpointId,
}

/// The receiver of an offer cannot store that state. It says so again for every offer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Unstorable {
    /// The instance.
    pub instance: Instance,
    /// The state.
    pub id: CheckpointId,
    /// The error of the disk, for people.
    pub why: Text<256>,
}

/// Asks which states of an instance are in the receiver's store. Boards before wire version 3 do not answer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AskStates {
    /// The instance.
    pub instance: Instance,
    /// A number that is repeated in the answer.
    pub question: u64,
}

/// The states in the sender's store.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct States {
    /// The number of the question.
    pub question: u64,
    /// The states, newest first.
    pub states: List<KeptState, STATES_KEPT_MAX>,
}

/// A state in a board's store.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeptState {
    /// Its name.
    pub id: CheckpointId,
    /// When it came there by the clock of that board, unix seconds. 0: not known.
    pub at: u64,
    /// Whether it is pinned.
    pub pinned: bool,
}
