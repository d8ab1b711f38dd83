//! No policy can make the master break a limit, leave an instance without a standby, or drop a shard that has data (rule
//! `proposals-are-checked`, rule `growth-keeps-standbys`, rule `retire-before-removal`).

use std::collections::{BTreeMap, BTreeSet};

use hedgerow_core::base::id::Epoch;
use hedgerow_core::interface::io::{Command, Input};
use hedgerow_core::interface::scaling::Provision;
use hedgerow_core::service::order::Instance;
use hedgerow_core::state::scales::{ScaleAction, ScaleRecord};
use hedgerow_core::state::table::{Row, Table};

use super::Invariant;
use super::lineage::{Lineage, Written};
use crate::observe::{Finding, Findings, Observation, SimEvent, kind};
use crate::plan::Plan;
use crate::service::Placing;

pub(super) struct ScaledSafely {
    lineage: Lineage,
    services: BTreeMap<String, Placing>,
    /// The `retire` commands that have succeeded: the shard, its epoch, and the attempt.
    handed_over: BTreeSet<(Instance, Epoch, u64)>,
    /// Each attempt to retire a shard, with the epochs of all shards in the placement table that began the attempt.
    attempts: BTreeSet<(Instance, u64, Vec<Epoch>)>,
}

impl ScaledSafely {
    pub(super) fn new(plan: &Plan) -> Self {
        let scaled = plan.services.iter().filter(|it| it.placing.scale.is_some());
        Self {
            lineage: Lineage::new(usize::from(plan.boards)),
            services: scaled.map(|it| (it.name.clone(), it.placing.clone())).collect(),
            handed_over: BTreeSet::new(),
            attempts: BTreeSet::new(),
        }
    }

    fn violation(&self, record: &ScaleRecord, before: &Table, after: &Table) -> Option<String> {
        let (name, placing) = (&record.service, self.services.get(&*record.service)?);
        let earlier = before.scale(name)?.last.as_ref();
        let last = record.last.as_ref().filter(|last| Some(*last) != earlier)?;
        let (ScaleAction::Resizes(from, to), scale) = (&last.deed, placing.scale.as_ref()?) else {
            return None;
        };
        let instance = |ordinal| Instance { service: name.clone(), ordinal };
        if from < to {
            let is_new = |it: &Instance| before.row(it).is_none() && placing.spare != Some(0);
            let mut new = (*from..*to).map(instance).filter(is_new).filter_map(|it| after.row(&it));
            // Only a mesh of one board has no board for a standby.
            let unprotected = new.find(|row| row.standby.is_none() && after.voters.len() > 1);
            return (*to > scale.max)
                .then(|| format!("gives {name} {to} instances"))
                .or(unprotected.map(|row| format!("adds {} without a standby", row.instance())));
        }
        let removed = before.row(&instance(*to))?;
        let has_handed_over = before.retires(&removed.instance()).is_some_and(|attempt| {
            self.handed_over.contains(&(removed.instance(), removed.epoch, attempt))
                && self.attempts.contains(&(removed.instance(), attempt, epochs(before, name)))
        });
        if placing.is_sharded && !has_handed_over {
            return Some(format!(
                "removes {}, which has not handed its data over",
                removed.instance()
            ));
        }
        (*to < scale.min.max(1)).then(|| format!("leaves {name} {to} instances"))
    }
}

impl Invariant for ScaledSafely {
    fn name(&self) -> &'static str {
        "scaling-is-safe"
    }

    fn means(&self) -> &'static str {
        "Whatever a policy proposes, a service stays within its limits, each new instance has a standby, and a shard \
         goes only after it has handed its data over."
    }

    fn wants(&self) -> u16 {
        if self.services.is_empty() { 0 } else { kind::LIFECYCLE | kind::INPUT | kind::EFFECT }
    }

    fn on(&mut self, seen: &Observation<'_>, findings: &mut Findings) {
        if let SimEvent::Input(Input::Command { command: Command::Provision(update), .. }) =
            seen.what
            && let Provision::Retired(it, Ok(())) = update
        {
            self.handed_over.insert((it.instance.clone(), it.epoch, it.attempt));
        }
        let Written::New(version) = self.lineage.on(seen) else { return };
        let Some(entry) = self.lineage.get(version) else { return };
        let Some(before) = entry.from.and_then(|from| self.lineage.get(from)) else { return };
        for instance in entry.table.rows.iter().map(Row::instance) {
            let attempt = entry.table.retires(&instance);
            if let Some(attempt) = attempt.filter(|_| attempt != before.table.retires(&instance)) {
                let epochs = epochs(&entry.table, &instance.service);
                self.attempts.insert((instance, attempt, epochs));
            }
        }
        let check = |record| self.violation(record, &before.table, &entry.table);
        if let Some(text) = entry.table.scales.iter().find_map(check) {
            findings.push(Finding {
                at: seen.at,
                rule: self.name(),
                board: Some(seen.board),
                text,
            });
        }
    }
}

fn epochs(table: &Table, service: &str) -> Vec<Epoch> {
    let live = table.rows.iter().filter(|row| *row.service == *service && !row.retiring);
    live.map(|row| row.epoch).collect()
}
