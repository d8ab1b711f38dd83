//! With the write log, no answered fsync is missing at a later start (rule `alone-only-when-unready`).
//!
//! An fsync is checked like a commit, and a stored state counts together with the write log that follows it. There is
//! one more exception: the active has lost its folder while the row of the placement table had no ready standby.

use std::collections::BTreeSet;

use hedgerow_core::base::id::Epoch;
use hedgerow_core::interface::journal::Record;
use hedgerow_core::service::order::Instance;
use hedgerow_core::state::table::Table;

use super::Invariant;
use super::commits_kept::CommitsKept;
use crate::observe::{Findings, Observation, SimEvent, kind};
use crate::plan::Plan;
use crate::service::ServiceEvent;

const NAME: &str = "answered-fsyncs-are-kept";

pub(super) struct FsyncsKept {
    has_log: bool,
    writes: CommitsKept,
    /// The revisions of rows without a ready standby.
    unready: BTreeSet<(Instance, Epoch, u64)>,
}

impl FsyncsKept {
    pub(super) fn new(plan: &Plan) -> Self {
        let has_log = plan.services.iter().any(|service| service.fsync.is_some());
        Self { has_log, writes: CommitsKept::named(NAME), unready: BTreeSet::new() }
    }

    fn on_table(&mut self, table: &Table) {
        for row in &table.rows {
            let before = (row.instance(), row.epoch, row.revision.saturating_sub(1));
            if !row.ready {
                self.unready.insert((row.instance(), row.epoch, row.revision));
            } else if row.lost && self.unready.remove(&before) {
                self.writes.allow_loss(&row.instance());
            }
        }
    }
}

impl Invariant for FsyncsKept {
    fn name(&self) -> &'static str {
        NAME
    }

    fn means(&self) -> &'static str {
        "An answered fsync is never lost: wherever a service with the write log starts next, its \
         state contains all that it had synced, unless the only disk with it is gone."
    }

    fn wants(&self) -> u16 {
        if self.has_log { self.writes.wants() | kind::EFFECT } else { 0 }
    }

    fn on(&mut self, seen: &Observation<'_>, findings: &mut Findings) {
        let event = match seen.what {
            SimEvent::Service(ServiceEvent::Acknowledged { .. }) => return,
            SimEvent::Service(ServiceEvent::Synced { instance, point }) => {
                ServiceEvent::Acknowledged { instance: instance.clone(), point: *point }
            }
            SimEvent::Service(ServiceEvent::Logged { instance, id, point }) => {
                return self.writes.extend(seen.board, instance, *id, *point);
            }
            what => {
                if let Some((_, Record::Table(table))) = what.record() {
                    self.on_table(table);
                }
                return self.writes.on(seen, findings);
            }
        };
        self.writes.on(&Observation { what: SimEvent::Service(&event), ..*seen }, findings);
    }
}
