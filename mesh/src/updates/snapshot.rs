//! The mesh at one moment, for the thread of updates.

use std::collections::BTreeSet;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::base::machine::Time;
use hedgerow_core::node::Node;
use hedgerow_core::policy::paths::is_metered;
use hedgerow_core::trust::record::NodeRecord;
use hedgerow_core::wire::{WIRE_REMOVALS, WIRE_UPDATES};
use hedgerow_network::swarm::Swarm;
use hedgerow_sys::clock;
use hedgerow_updates::{Fleet, Id, Member};

use crate::notes::Trust;

pub(crate) struct MeshSnapshot {
    pub(super) fleet: Fleet,
    pub(super) outdated: BTreeSet<Id>,
    pub(super) trust: Trust,
    pub(super) swarm: Swarm,
    /// The record of this board. None while it starts.
    pub(super) me: Option<NodeRecord>,
    pub(super) is_drained: bool,
}

impl MeshSnapshot {
    pub(super) fn of(node: &Node, swarm: &Swarm) -> Self {
        let (members, me, seen) = (node.members(), node.id(), swarm.seen());
        let table = node.directory().newest().map(|newest| &newest.table);
        let mut fleet = Fleet {
            is_known: table.is_some() || node.linked().next().is_some(),
            carries_all: table.is_some_and(|table| table.voters.contains(&me)),
            takes_orders: table.is_some_and(|table| {
                2 * table.voters.iter().filter(|it| members.is_up(it)).count() > table.voters.len()
            }),
            ..Fleet::default()
        };
        for (id, member) in members.iter() {
            if members.has_left(id) {
                fleet.gone.insert(Id(id.0));
            } else if member.record.board.wire.1 >= WIRE_UPDATES
                && member.record.board.runs_services()
            {
                fleet.members.insert(Id(id.0), describe(&member.record, members.is_up(id)));
            }
        }
        let plan = swarm.plan();
        let cost =
            |peer: &NodeId| plan.source_cost(seen.routes.get(peer), is_metered(members, peer));
        let links = node.linked().map(|record| (Id(record.node.0), cost(&record.node)));
        // Releases and the orders of services that run everywhere are not encrypted, so a witness asks nobody for them.
        let is_witness = members.get(&me).is_some_and(|it| it.record.board.is_witness());
        fleet.links =
            links.filter(|(id, _)| !is_witness && fleet.members.contains_key(id)).collect();
        let revoked = members.revocations().map(|(target, _)| *target).collect();
        Self {
            fleet,
            outdated: members.below(WIRE_REMOVALS).map(|it| Id(it.record.node.0)).collect(),
            trust: Trust {
                root: node.root(),
                revoked,
                unix: node.ticket_time(Time(clock::now_ns())),
            },
            swarm: swarm.clone(),
            me: members
                .get(&me)
                .filter(|_| node.takes_part() && !is_witness)
                .map(|it| it.record.clone()),
            is_drained: table.is_some_and(|table| table.is_draining_or_leaving(&me)),
        }
    }
}

fn describe(record: &NodeRecord, is_up: bool) -> Member {
    Member {
        name: record.name.to_string(),
        labels: record.labels.iter().map(|(key, value)| format!("{key}={value}")).collect(),
        arch: record.board.arch.to_string(),
        class: format!("{:?}", record.board.class).to_lowercase(),
        is_up,
    }
}
