//! A change of the placement table, which other parts ask the authority for, and its result. Data without behaviour.

use super::jobs::JobStep;
use super::power::PowerRecord;
use super::scales::ScaleRecord;
use super::table::Row;
use crate::base::id::{Epoch, NodeId};
use crate::service::order::Instance;
use crate::service::routing::Steering;
use crate::trust::record::Name;

/// A change of the table.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Change {
    /// Names the change in its verdict.
    pub id: u64,
    /// The change itself.
    pub what: ChangeOf,
    /// The operator's order behind it: the first half of its nonce, and its expiry (unix seconds).
    pub order: Option<(u64, u64)>,
}

/// The kinds of change.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(clippy::large_enum_variant, reason = "short-lived: made, chosen, dropped")]
pub enum ChangeOf {
    /// A row is added, changed or removed.
    Row {
        /// The instance.
        instance: Instance,
        /// The revision on which the change is based (compare-and-swap). `None`: there must be no such row.
        made_for: Option<u64>,
        /// The new row, whose revision is set later. `None`: remove the row.
        row: Option<Row>,
    },
    /// A board is drained, or no longer.
    Drain {
        /// The board.
        node: NodeId,
        /// True if it should run nothing and be no voter.
        drained: bool,
    },
    /// A board leaves the mesh, or stays after all.
    Leave {
        /// The board.
        node: NodeId,
        /// False if it stays.
        leaving: bool,
    },
    /// Several rows change, all or none.
    Rows(Vec<RowChange>),
    /// The record of a job changes.
    Job {
        /// The job.
        service: Name,
        /// The epoch of the active that asks for it. None: an operator does.
        epoch: Option<Epoch>,
        /// The change.
        step: JobStep,
    },
    /// The weights of a service change.
    Route {
        /// The service.
        service: Name,
        /// The change.
        steering: Steering,
    },
    /// The record of a service that scales changes, and some of its rows: all or none.
    Scale {
        /// The next revision of the record.
        record: Box<ScaleRecord>,
        /// The rows.
        rows: Vec<RowChange>,
    },
    /// A board sleeps, wakes or is power-cycled.
    Power {
        /// The board.
        node: NodeId,
        /// The revision that the change was made for. `None`: there must be no record.
        made_for: Option<u32>,
        /// The new record. `None`: remove it.
        record: Option<PowerRecord>,
    },
}

/// The change of one row, with the fields of [`ChangeOf::Row`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct RowChange {
    pub(crate) instance: Instance,
    pub(crate) made_for: Option<u64>,
    pub(crate) row: Option<Row>,
}

impl RowChange {
    /// Replaces or removes an existing row.
    pub(crate) fn of(before: &Row, row: Option<Row>) -> Self {
        Self { instance: before.instance(), made_for: Some(before.revision), row }
    }

    /// Adds a row.
    pub(crate) fn adding(row: Row) -> Self {
        Self { instance: row.instance(), made_for: None, row: Some(row) }
    }
}

impl From<Vec<RowChange>> for ChangeOf {
    fn from(changes: Vec<RowChange>) -> Self {
        match <[RowChange; 1]>::try_from(changes) {
            Ok([RowChange { instance, made_for, row }]) => Self::Row { instance, made_for, row },
            Err(changes) => Self::Rows(changes),
        }
    }
}

impl ChangeOf {
    /// Each row that changes: its instance, the revision that the change was made for, and the new row.
    pub(crate) fn rows(&self) -> Vec<(&Instance, Option<u64>, Option<&Row>)> {
        match self {
            Self::Row { instance, made_for, row } => vec![(instance, *made_for, row.as_ref())],
            Self::Rows(all) | Self::Scale { rows: all, .. } => {
                all.iter().map(|it| (&it.instance, it.made_for, it.row.as_ref())).collect()
            }
            Self::Drain { .. }
            | Self::Leave { .. }
            | Self::Job { .. }
            | Self::Route { .. }
            | Self::Power { .. } => Vec::new(),
        }
    }
}

/// The result of a change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The change is committed: a majority of the voters has stored it.
    Chosen,
    /// The row has changed since the change was made.
    Conflict,
    /// The table is full.
    Full,
    /// This node is not master. Whether the change will be committed is unknown.
    Unknown,
    /// This order was already carried out.
    Repeated,
}
