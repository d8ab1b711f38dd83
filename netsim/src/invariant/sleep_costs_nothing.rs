//! Putting a board to sleep never removes an active, a standby or a voter (rule `sleep-keeps-spares`). Each new
//! placement table is compared with its parent.

use hedgerow_core::base::id::NodeId;
use hedgerow_core::state::power::PowerPhase;
use hedgerow_core::state::table::{Row, Table, VOTERS_MAX};

use super::Invariant;
use super::lineage::{Lineage, Written};
use crate::observe::{Finding, Findings, Observation, kind};
use crate::plan::Plan;

pub(super) struct SleepCostsNothing {
    lineage: Lineage,
    /// The services with `spare = 0`, which give a standby up on purpose.
    without_spare: Vec<String>,
}

impl SleepCostsNothing {
    pub(super) fn new(plan: &Plan) -> Self {
        let without_spare = plan.services.iter().filter(|it| it.placing.spare == Some(0));
        Self {
            lineage: Lineage::new(usize::from(plan.boards)),
            without_spare: without_spare.map(|it| it.name.clone()).collect(),
        }
    }

    fn check_table(&self, before: &Table, after: &Table) -> Result<(), String> {
        let phase = |table: &Table, node: &NodeId| table.power_of(node).map(|it| it.phase());
        for node in after.power.iter().map(|it| it.node()) {
            let has_role = |row: &&Row| {
                !row.retiring && [Some(row.active), row.standby, row.fill].contains(&Some(node))
            };
            let suspending = Some(PowerPhase::Suspending);
            if phase(after, &node) == suspending && phase(before, &node) != suspending {
                if let Some(row) = before.rows.iter().find(has_role) {
                    return Err(format!(
                        "suspends {}, which {} needs",
                        node.short(),
                        row.instance()
                    ));
                }
                if after.electorate().contains(&node) || after.voters.len() < VOTERS_MAX {
                    return Err(format!("suspends {} without three other voters", node.short()));
                }
            }
            let loses = |row: &&Row| {
                let is_unprotected =
                    |it: &Row| it.epoch == row.epoch && !it.retiring && it.standby.is_none();
                row.standby == Some(node)
                    && phase(before, &node) == Some(PowerPhase::Clearing)
                    && !self.without_spare.iter().any(|it| **it == *row.service)
                    && after.row(&row.instance()).is_some_and(is_unprotected)
            };
            if let Some(row) = before.rows.iter().find(loses) {
                return Err(format!("leaves {} without a standby", row.instance()));
            }
        }
        Ok(())
    }
}

impl Invariant for SleepCostsNothing {
    fn name(&self) -> &'static str {
        "sleep-costs-no-role"
    }

    fn means(&self) -> &'static str {
        "A master suspends a board only if it has no role left and three other boards vote. No service loses its standby \
         because that board goes to sleep."
    }

    fn wants(&self) -> u16 {
        kind::LIFECYCLE | kind::EFFECT
    }

    fn on(&mut self, seen: &Observation<'_>, findings: &mut Findings) {
        let Written::New(version) = self.lineage.on(seen) else { return };
        let Some(entry) = self.lineage.get(version) else { return };
        let Some(before) = entry.from.and_then(|from| self.lineage.get(from)) else { return };
        if let Err(text) = self.check_table(&before.table, &entry.table) {
            findings.push(Finding {
                at: seen.at,
                rule: self.name(),
                board: Some(seen.board),
                text,
            });
        }
    }
}
