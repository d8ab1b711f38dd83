//! Policies for scaling: how many instances each service should have.
//!
//! ```text
//! telemetry ─▶ View ─▶ Policy::decide ─▶ Proposal ─▶ the master checks it ─▶ the table
//! ```
//!
//! A policy runs on the master's board, but outside the node. It only proposes. So a policy that is wrong can waste capacity
//! within the limits of a service file, and can break no rule.

mod predictive;
mod reactive;
mod view;

use core::time::Duration;

use serde::{Deserialize, Serialize};

pub use self::predictive::Predictive;
pub use self::reactive::Reactive;
pub use self::view::{BoardLoad, Fill, History, InstanceLoad, Readiness, ServiceLoad, View};
use crate::base::id::NodeId;
use crate::base::machine::Time;
use crate::service::placement::COUNT_MAX;
use crate::service::scaling::{PREDICTIVE, REACTIVE};
use crate::state::scales::{SCALES_MAX, Why};
use crate::state::table::TABLE_NODES_MAX;
use crate::trust::record::Name;

/// The time between two calls of a policy.
pub const INTERVAL: Duration = Duration::from_secs(2);
/// The most proposals of one call that are considered.
pub const PROPOSALS_MAX: usize = 2 * SCALES_MAX;

/// Decides how many instances services should have, and which of them get clients.
///
/// One value serves all services that name the policy. It is called on the master's board only, so a new master starts
/// without the policy's internal state.
///
/// # History
/// The placement table holds no history, and voters keep none for each other. Each board keeps seven days of its own
/// metrics. The master also records the [demand](ServiceLoad::demand_millicores) of each service that scales, since the
/// boards that served the last peak may be off. A policy that [wants it](Policy::wants_history) finds that demand in
/// [`ServiceLoad::history`], merged from all former masters that are up.
pub trait Policy: Send {
    /// Called about every [`INTERVAL`]. `now` never goes back, and is no time of day: see [`View::unix`].
    ///
    /// Repeat a proposal for as long as it holds. The master may refuse it or follow it in part, and the next view shows the result.
    fn decide(&mut self, now: Time, view: &View) -> Vec<Proposal>;

    /// Whether the views shall have [`ServiceLoad::history`]. It is asked once.
    fn wants_history(&self) -> bool {
        false
    }
}

/// The policy of this name that every board has. `manual` is none: it is never asked.
pub fn built_in(name: &str) -> Option<Box<dyn Policy>> {
    match name {
        REACTIVE => Some(Box::new(Reactive::default())),
        PREDICTIVE => Some(Box::new(Predictive::default())),
        _ => None,
    }
}

/// A change that a policy wants. `why` names the metrics that caused it, for `events`, `why` and the dashboard.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Proposal {
    /// The service should have `count` instances. It grows at once, and shrinks by one instance at a time.
    #[non_exhaustive]
    Count {
        /// The service.
        service: String,
        /// The wanted number of instances. The master clamps it to `min` and `max`.
        count: u16,
        /// Boards that shall get no role in a new instance.
        avoid: Vec<NodeId>,
        /// The metrics, for people.
        why: String,
    },
    /// New clients should go to the instances by these weights. An operator's `route` comes first.
    #[non_exhaustive]
    Weights {
        /// The service.
        service: String,
        /// By ordinal. Further instances get 1. Empty: the boards compute the weights again.
        weights: Vec<u8>,
        /// The metrics, for people.
        why: String,
    },
    /// A board should be awake, or asleep. Even without this proposal, the mesh wakes boards for new instances and lets
    /// idle boards sleep.
    #[non_exhaustive]
    Power {
        /// The board.
        board: NodeId,
        /// True: the board is woken, and stays awake while the proposal is repeated. False: the board sleeps if it runs
        /// no instance and is not needed.
        awake: bool,
        /// The metrics, for people.
        why: String,
    },
}

impl Proposal {
    /// See [`Proposal::Count`].
    pub fn count(service: &ServiceLoad, count: u16, why: impl Into<String>) -> Self {
        Self::Count { service: service.name.clone(), count, avoid: Vec::new(), why: why.into() }
    }

    /// See [`Proposal::Weights`].
    pub fn weights(service: &ServiceLoad, weights: Vec<u8>, why: impl Into<String>) -> Self {
        Self::Weights { service: service.name.clone(), weights, why: why.into() }
    }

    /// See [`Proposal::Power`].
    pub fn wake(board: NodeId, why: impl Into<String>) -> Self {
        Self::Power { board, awake: true, why: why.into() }
    }

    /// See [`Proposal::Power`].
    pub fn sleep(board: NodeId, why: impl Into<String>) -> Self {
        Self::Power { board, awake: false, why: why.into() }
    }

    /// This proposal, truncated to the sizes that the master can use.
    #[must_use]
    pub fn bounded(mut self) -> Self {
        let (service, why) = match &mut self {
            Self::Count { service, avoid, why, .. } => {
                avoid.truncate(TABLE_NODES_MAX);
                (service, why)
            }
            Self::Weights { service, weights, why } => {
                weights.truncate(COUNT_MAX.into());
                (service, why)
            }
            Self::Power { why, .. } => (&mut String::new(), why),
        };
        *service = Name::try_from(&**service).unwrap_or_default().to_string();
        *why = Why::capped(why).to_string();
        self
    }

    /// The same count, with no new role for these boards.
    #[must_use]
    pub fn avoiding(mut self, boards: impl IntoIterator<Item = NodeId>) -> Self {
        if let Self::Count { avoid, .. } = &mut self {
            avoid.extend(boards);
        }
        self
    }
}
