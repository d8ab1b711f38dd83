//! All that outlives a run of the service, and the records that change it.

use std::collections::BTreeMap;

use hedgerow_core::base::id::NodeId;
use serde::{Deserialize, Serialize};

use super::table::{Change, Table};
use super::writes::Results;
use super::{Response, WriteId};

#[derive(Debug, Default)]
pub struct State {
    /// Rises with each write, also with one that is refused.
    pub(super) version: u64,
    /// How long the service has run, on all boards together. Keys expire by this clock, because boards may lack the
    /// right time (rule `never-expires-early`).
    pub(super) clock_ms: u64,
    pub(super) table: Table,
    pub(super) results: BTreeMap<NodeId, Results>,
}

/// One commit. It takes effect as a whole, or not at all.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Record {
    pub(super) version: u64,
    pub(super) clock_ms: u64,
    pub(super) changes: Vec<Change>,
    pub(super) new_results: Vec<(NodeId, WriteId, Response)>,
    /// Replaces all results.
    pub(super) all_results: Option<BTreeMap<NodeId, Results>>,
}

impl State {
    pub(super) fn apply(&mut self, record: Record) {
        (self.version, self.clock_ms) = (record.version, record.clock_ms);
        record.changes.iter().for_each(|change| self.table.apply(change));

        for (board, id, result) in record.new_results {
            self.results.entry(board).or_default().insert(id, result);
        }
        if let Some(results) = record.all_results {
            self.results = results;
        }
    }
}

impl Record {
    /// The version of the state after this record.
    pub fn version(&self) -> u64 {
        self.version
    }
}
