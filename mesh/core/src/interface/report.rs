//! What the runtime reports about an instance.

use serde::{Deserialize, Serialize};

use crate::base::bounded::List;
use crate::base::id::{Digest16, Epoch};
use crate::service::drill::Drill;
use crate::service::exit::{Exit, plain};
use crate::service::job::{DueTimes, Question};
use crate::service::order::Condition;
use crate::service::spec::PORTS_MAX;
use crate::state::specs::SpecHash;
use crate::trust::record::Name;

/// A report of the runtime about an instance.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Report {
    /// The instance was already running when this node started.
    Found(Found),
    /// The instance runs.
    Started {
        /// The epoch that it runs under.
        epoch: Epoch,
        /// Its ports by name.
        ports: List<(Name, u16), PORTS_MAX>,
    },
    /// The instance has ended, or could not be started.
    Ended {
        /// The epoch that it ran under, or was meant to run under.
        epoch: Epoch,
        /// How it ended.
        #[serde(with = "plain::Exit")]
        exit: Exit,
    },
    /// The instance should continue with the state in its folder, but that state is gone.
    Lost {
        /// The epoch that it was meant to run under.
        epoch: Epoch,
    },
    /// The service commits: it asks to keep everything that it has written so far. Answered by `Commit`.
    Commit {
        /// A number that is repeated in the answer.
        ticket: u64,
    },
    /// The result of a `Check`.
    Checked {
        /// The hash from the `Check` effect.
        order: SpecHash,
        /// Whether this board could start the instance. If not, the reason, for people.
        result: Result<(), String>,
    },
    /// The instance should continue with the state in its folder, and the disk with that folder is missing. It may
    /// come back.
    Missing {
        /// The epoch that it was meant to run under.
        epoch: Epoch,
        /// What is missing, for people.
        why: String,
    },
    /// The instance runs and cannot be reached yet. `Started` follows.
    Prepares {
        /// The epoch that it runs under.
        epoch: Epoch,
    },
    /// Whether the floating addresses lead to the instance.
    Address {
        /// The epoch that it runs under.
        epoch: Epoch,
        /// Why an address does not lead to the instance, for people. Empty: all addresses work.
        why: String,
    },
    /// The last drill of an instance that this board stands by for.
    Drilled(Drill),
    /// Whether the started containers have persistent data.
    Keeps {
        /// The epoch that it runs under.
        epoch: Epoch,
        /// False if neither the compose file nor the images ask for persistent data.
        has_data: bool,
    },
    /// The health of the containers of the instance. The report may come before `Started`, and may be repeated.
    Containers {
        /// The epoch that it runs under.
        epoch: Epoch,
        /// Their condition.
        condition: Condition,
    },
    /// The memory that the instance uses now. Sent about every ten seconds.
    Memory {
        /// The epoch that it runs under.
        epoch: Epoch,
        /// Bytes, without files that the kernel could drop.
        bytes: u64,
    },
    /// The answer to a `Calendar`.
    DueTimes {
        /// The question.
        question: Question,
        /// The due times, or why this board cannot compute them, for people.
        answer: Result<DueTimes, String>,
    },
    /// The last run of a job had ended when this node started.
    Ran {
        /// The epoch that it ran under.
        epoch: Epoch,
        /// The number of the run.
        number: u64,
        /// How it ended.
        #[serde(with = "plain::Exit")]
        exit: Exit,
        /// When it ended, unix seconds.
        at: u64,
    },
    /// The folder of a starting instance now holds the state and the replayed [log](crate::node::Node::replays_log),
    /// and is durable and marked. If the start fails after this report, the folder is captured for another board.
    Replayed {
        /// The epoch that it is to run under.
        epoch: Epoch,
    },
}

/// An instance that was already running under its shim when this node started.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Found {
    /// The epoch that it was started under.
    pub epoch: Epoch,
    /// The [digest of its specification](crate::service::spec::ServiceSpec::digest). None if a version of Hedgerow started
    /// it that did not store the digest.
    pub spec: Option<Digest16>,
    /// Its ports.
    pub ports: List<(Name, u16), PORTS_MAX>,
}
