//! The part of the placement table that says which boards sleep, and which ones are being switched. Data without
//! behaviour.
//!
//! A record is the decision, the command for the board that executes it, and the explanation for people. So a new
//! master continues where the last master stopped, and a board runs a hook only for a table that the voters have
//! signed. See `docs/design/power.md`.

use serde::{Deserialize, Serialize};

use super::change::Verdict;
use super::table::{Row, Table};
use crate::base::bounded::Text;
use crate::base::id::{Incarnation, NodeId};
use crate::service::scaling::PolicyName;
use crate::trust::record::Name;

/// The most boards with a record.
pub const POWER_RECORDS_MAX: usize = 128;
/// The longest text of a failure, bytes.
pub const FAULT_BYTES_MAX: usize = 160;
/// The longest reason of a policy, bytes.
const REASON_BYTES_MAX: usize = 100;
/// How often a board is switched on or power-cycled before the master marks it as lost.
pub(crate) const TRIES_MAX: u8 = 3;

/// What an operator can order.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum PowerVerb {
    /// Move all roles away, and suspend the board.
    Sleep,
    /// Switch the board on.
    Wake,
    /// Switch it off and on.
    Cycle,
}

/// The step that a board has reached.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum PowerPhase {
    /// Nothing is in progress.
    Awake,
    /// The board's roles are moving to other boards.
    Clearing,
    /// The board must run its `suspend` hook.
    Suspending,
    /// The board is asleep.
    Asleep,
    /// Another board is switching this board on.
    Waking,
    /// Another board is switching this board off and on.
    Cycling,
    /// The board has not come back.
    Lost,
}

/// The reason for a power decision.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Cause {
    Ordered,
    /// The board has used at most `percent` of its CPU for `seconds`.
    Idle {
        percent: u8,
        seconds: u32,
    },
    /// Only this number of boards that could vote are awake.
    Voters(u8),
    /// This instance has no standby that could take over.
    Standby(Name),
    /// This instance shares its board with this number of other instances of its service.
    Crowded(Name, u8),
    /// No board that is awake has capacity for this service.
    Capacity(Name),
    /// This instance belongs to the board.
    Named(Name),
    /// The board has been down for this number of seconds.
    Down(u32),
    /// The board has woken or fallen asleep without a decision.
    Unasked,
    /// This policy has proposed it, for that reason.
    Policy(PolicyName, Text<REASON_BYTES_MAX>),
}

/// The last decision about one board.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PowerRecord {
    pub(crate) node: NodeId,
    /// Rises with every change of this record.
    pub(crate) revision: u32,
    pub(crate) phase: PowerPhase,
    pub(crate) cause: Cause,
    /// The incarnation of the board at the decision. Only a later one shows that it is back.
    pub(crate) life: Incarnation,
    /// The board that is to run a hook, and its incarnation. A later process of that board does not run it again.
    pub(crate) by: Option<(NodeId, Incarnation)>,
    /// How often a hook was ordered for this cause.
    pub(crate) tries: u8,
    /// What went wrong last, for people.
    pub(crate) fault: Text<FAULT_BYTES_MAX>,
}

impl PowerRecord {
    /// The board.
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// Its step.
    pub fn phase(&self) -> PowerPhase {
        self.phase
    }

    /// Whether the board may be silent on purpose. That excludes a board that the master has marked as lost before.
    pub(crate) fn is_asleep(&self) -> bool {
        matches!(self.phase, PowerPhase::Suspending | PowerPhase::Asleep) || self.is_waking()
    }

    /// Whether the board is being woken, and the mesh may count on it.
    pub(crate) fn is_waking(&self) -> bool {
        self.phase == PowerPhase::Waking && self.tries <= TRIES_MAX
    }

    /// Whether the board is going to sleep.
    pub(crate) fn is_falling_asleep(&self) -> bool {
        matches!(self.phase, PowerPhase::Clearing | PowerPhase::Suspending)
    }
}

impl Row {
    /// Whether the instance needs that board to be awake. A stopped one does not.
    pub(crate) fn needs(&self, node: &NodeId) -> bool {
        (!self.retiring || self.removing) && self.boards().any(|board| board == *node)
    }
}

impl Table {
    /// The last decision about the power of a board.
    pub fn power_of(&self, node: &NodeId) -> Option<&PowerRecord> {
        self.power.binary_search_by_key(node, |it| it.node).ok().map(|at| &self.power[at])
    }

    /// Whether a board sleeps, is going to sleep, or is being woken. It gets no role then.
    pub fn is_resting(&self, node: &NodeId) -> bool {
        self.power_of(node).is_some_and(|it| it.is_asleep() || it.is_falling_asleep())
    }

    /// Whether a board runs nothing, stands by for nothing and has no vote.
    pub(crate) fn is_clear(&self, node: &NodeId) -> bool {
        !self.electorate().contains(node) && !self.rows.iter().any(|row| row.needs(node))
    }

    /// Replaces or removes the record of a board, if it still has the revision `base_revision`.
    pub(crate) fn put_power(
        &mut self,
        (node, base_revision): (NodeId, Option<u32>),
        record: Option<PowerRecord>,
    ) -> Result<(), Verdict> {
        // Only one board falls asleep at a time, because each decision relies on all other boards that are awake (rule
        // `sleep-keeps-spares`).
        let is_second = record.as_ref().is_some_and(PowerRecord::is_falling_asleep)
            && self.power.iter().any(|it| it.node != node && it.is_falling_asleep());
        if self.power_of(&node).map(|it| it.revision) != base_revision || is_second {
            return Err(Verdict::Conflict);
        }
        self.power.retain(|it| it.node != node);
        let Some(record) = record else { return Ok(()) };
        if self.power.len() >= POWER_RECORDS_MAX {
            let past = self.power.iter().position(|it| it.phase == PowerPhase::Awake);
            self.power.remove(past.ok_or(Verdict::Full)?);
        }
        let revision = base_revision.map_or(0, |it| it.wrapping_add(1));
        let at = self.power.partition_point(|it| it.node < node);
        self.power.insert(at, PowerRecord { revision, ..record });
        Ok(())
    }
}
