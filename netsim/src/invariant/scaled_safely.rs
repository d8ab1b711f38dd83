//! No policy can make the master break a limit, leave an instance without a standby, or drop a shard that has data (rule
//! `proposals-are-checked`, rule `growth-keeps-standbys`, rule `retire-before-removal`).

use std::collections::{BTreeMap, BTreeSet};

use hedgerow_core::base::id::Epoch;
use hedgerow_core::interface::io::{Command, Input};
use hedgerow_core::interface::scaling::Provision;
use hedgerow_core::service::order::Instance;
use hedgerow_core::state::scales::{Deed, ScaleRecord};
use hedgerow_core::state::table::Table;

use super::Invariant;
use super::lineage::{Lineage, Written};
use crate::observe::{Finding, Findings, Observation, What, kind};
use crate::plan::Plan;
use crate::service::Placing;

pub(super) struct ScaledSafely {
    lineage: Lineage,
    services: BTreeMap<String, Placing>,
    /// The commands that have succeeded: the shard, its epoch, and the attempt.
    handed_over: BTreeSet<(Instance, Epoch, u64)>,
}

impl ScaledSafely {
    pub(super) fn new(plan: &Plan) -> Self {
        let scaled = plan.services.iter().filter(|it| it.placing.scale.is_some());
        Self {
            lineage: Lineage::new(usize::from(plan.boards)),
            services: scaled.map(|it| (it.name.clone(), it.placing.clone())).collect(),
            handed_over: BTreeSet::new(),
        }
    }

    fn judge(&self, record: &ScaleRecord, before: &Table, after: &Table) -> Option<String> {
        let (name, placing) = (&record.service, self.services.get(&*record.service)?);
        let earlier = before.scale(name)?.last.as_ref();
        let last = record.last.as_ref().filter(|last| Some(*last) != earlier)?;
        let (Deed::Resizes(from, to), scale) = (&last.deed, placing.scale.as_ref()?) else {
            return None;
        };
        let instance = |ordinal| Instance { service: name.clone(), ordinal };
        if from < to {
            let is_new = |it: &Instance| before.row(it).is_none() && placing.spare != Some(0);
            let mut new = (*from..*to).map(instance).filter(is_new).filter_map(|it| after.row(&it));
            // Only a mesh of one board has no board for a standby.
            let bare = new.find(|row| row.standby.is_none() && after.voters.len() > 1);
            return (*to > scale.max)
                .then(|| format!("gives {name} {to} instances"))
                .or(bare.map(|row| format!("adds {} without a standby", row.instance())));
        }
        let gone = before.row(&instance(*to))?;
        let began = earlier.map_or(0, |it| it.number);
        let results =
            (gone.instance(), gone.epoch, began)..=(gone.instance(), gone.epoch, u64::MAX);
        if placing.is_sharded && self.handed_over.range(results).next().is_none() {
            return Some(format!(
                "removes {}, which has not handed its data over",
                gone.instance()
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
        if self.services.is_empty() { 0 } else { kind::LIFE | kind::INPUT | kind::EFFECT }
    }

    fn on(&mut self, seen: &Observation<'_>, findings: &mut Findings) {
        if let What::Input(Input::Command { command: Command::Provision(news), .. }) = seen.what
            && let Provision::Retired(it, Ok(())) = news
        {
            self.handed_over.insert((it.instance.clone(), it.epoch, it.attempt));
        }
        let Written::New(version) = self.lineage.on(seen) else { return };
        let Some(made) = self.lineage.get(version) else { return };
        let Some(before) = made.from.and_then(|from| self.lineage.get(from)) else { return };
        let wrong = |record| self.judge(record, &before.table, &made.table);
        if let Some(text) = made.table.scales.iter().find_map(wrong) {
            findings.push(Finding {
                at: seen.at,
                rule: self.name(),
                board: Some(seen.board),
                text,
            });
        }
    }
}
