//! What the node reports about services that scale: to their policies, and to people.

use std::collections::BTreeMap;

use super::Node;
use crate::base::id::NodeId;
use crate::base::machine::Time;
use crate::interface::scaling::ScalingView;
use crate::parts::failover::serves_by;
use crate::policy::scaling::{BoardLoad, InstanceLoad, Readiness, ServiceLoad, View};
use crate::service::scaling::{MANUAL, PolicyName};
use crate::state::members::Member;
use crate::state::scales::ScaleRecord;
use crate::state::table::{Row, Table};
use crate::words;

impl Node {
    /// The view for each policy that a service has, without metrics: the caller [adds them](ServiceLoad::measure). Empty unless
    /// this node is master.
    pub fn scaling_views(&self, now: Time) -> BTreeMap<PolicyName, View> {
        let mut views = BTreeMap::new();
        let Some(newest) = self.directory.newest().filter(|_| self.leadership(now).is_some())
        else {
            return views;
        };
        let empty = || {
            let board = |(node, member): (&NodeId, &Member)| BoardLoad {
                node: Some(*node),
                name: member.record.name.to_string(),
                ..BoardLoad::default()
            };
            let boards = self
                .members
                .up()
                .filter(|(_, it)| !it.record.board.is_witness())
                .map(board)
                .collect();
            let sleepers =
                self.members.iter().filter(|(_, it)| self.sleeps(it)).map(board).collect();
            let unix = self.clock.has_clock().then(|| self.clock.shown(now));
            View { unix, services: Vec::new(), boards, sleepers }
        };
        for record in newest.table.scales.iter().filter(|it| **it.policy() != *MANUAL) {
            if let Some(service) = self.service_load(&newest.table, record) {
                views.entry(record.policy().clone()).or_insert_with(empty).services.push(service);
            }
        }
        views
    }

    fn service_load(&self, table: &Table, record: &ScaleRecord) -> Option<ServiceLoad> {
        let live = table.live_rows(&record.service);
        let spec = self.specs.get(&live.first().filter(|_| gap(&live).is_none())?.spec)?;
        let instance = |row: &&Row| InstanceLoad {
            board: Some(row.active),
            readiness: match serves_by(&self.specs, &self.directory, row) {
                _ if !self.members.is_up(&row.active) => Readiness::Down,
                None => Readiness::Starts,
                Some(_) if table.retires(&row.instance()).is_some() => Readiness::Retires,
                Some(_) => Readiness::Serves,
            },
            ..InstanceLoad::default()
        };
        Some(ServiceLoad {
            name: record.service.to_string(),
            scaling: spec.later.scaling.clone()?,
            is_sharded: spec.later.placement.is_sharded,
            memory_limit: spec.limits.memory_bytes,
            instances: live.iter().map(instance).collect(),
            weights: record.weights.to_vec(),
            ..ServiceLoad::default()
        })
    }

    pub(super) fn scaling_view(&self, row: &Row) -> Option<ScalingView> {
        let table = &self.directory.newest()?.table;
        let (record, service) = (table.scale(&row.service)?, &row.service);
        let scaling = self.specs.get(&row.spec).and_then(|spec| spec.later.scaling.as_ref());
        let name = |ordinal| format!("{service}.{ordinal}");
        Some(ScalingView {
            policy: record.policy().to_string(),
            is_chosen: record.chosen.is_some(),
            min: record.of_file.1,
            max: record.of_file.2,
            wanted: Some(record.wanted).filter(|wanted| *wanted > 0),
            retiring: record.retirement.map(|it| name(it.ordinal)),
            gap: gap(&table.live_rows(service)).map(name),
            retire_below_percent: scaling
                .filter(|it| !it.retire.is_empty())
                .map(|it| it.retire_below_percent),
            decision: record.last.as_ref().map(|last| words::decision(service, last)),
            decided_at: record.last.as_ref().map(|last| last.at),
        })
    }
}

/// The first ordinal that is missing below the last row of the placement table.
fn gap(live: &[&Row]) -> Option<u16> {
    (0..).zip(live).find(|(ordinal, row)| row.ordinal != *ordinal).map(|(ordinal, _)| ordinal)
}
