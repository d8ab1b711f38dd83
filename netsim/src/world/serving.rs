//! What really happened to services, and whether all of them run again after the faults.
//!
//! A service must run again if its active or its standby can start it ([`World::can_serve`]). If both have
//! lost the disk or the state, only an operator can help. Such a service is *orphaned*: it is counted, and
//! the rule does not apply.

use std::collections::BTreeMap;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::service::order::Instance;
use hedgerow_core::state::table::{CheckpointId, Row, Table};

use super::World;
use super::operator::OrderKind;
use crate::board::Board;
use crate::evidence::{Evidence, ServiceEvidence};
use crate::figures::Figures;
use crate::queue::BoardIndex;
use crate::service::{Service, ServiceEvent};

impl World {
    /// Records an event of a service.
    pub(super) fn record_service(&mut self, board: BoardIndex, event: &ServiceEvent) {
        let now = self.now;
        match event {
            ServiceEvent::Begins { instance, epoch, from, .. } => {
                let record = self.records.entry(instance.to_string()).or_default();
                record.epochs.insert(*epoch);
                let by_order = record.forgiven.remove(&(board, *from))
                    | record.forgiven.remove(&(board, None));
                record.set_back += u64::from(by_order);
                self.record_return(instance);
                self.count_heavy(board);
            }
            ServiceEvent::Works { instance, .. } => {
                self.records.entry(instance.to_string()).or_default().job_runs += 1;
            }
            ServiceEvent::Wakes { instance, .. } => {
                self.record_return(instance);
            }
            ServiceEvent::Ends { instance, .. } | ServiceEvent::Sleeps { instance, .. } => {
                if let ServiceEvent::Ends { how, .. } = event {
                    self.record_end(board, instance, how);
                }
                // A service that ends when its board wakes up may have been taken over long ago.
                let elsewhere = self.boards.iter().any(|other| {
                    let shim = other.host.shims.get(instance).filter(|_| other.asleep.is_none());
                    other.index != board && shim.is_some_and(|shim| shim.running().is_some())
                });
                if !elsewhere {
                    let record = self.records.entry(instance.to_string()).or_default();
                    record.down_since = record.down_since.or(Some(now));
                }
            }
            ServiceEvent::Acknowledged { instance, .. } | ServiceEvent::Synced { instance, .. } => {
                self.records.entry(instance.to_string()).or_default().note_commit(now);
            }
            ServiceEvent::Forgiven { instance, from } => {
                let record = self.records.entry(instance.to_string()).or_default();
                record.forgiven.insert((board, *from));
            }
            ServiceEvent::Anew { .. }
            | ServiceEvent::Isolated { .. }
            | ServiceEvent::Answered { .. }
            | ServiceEvent::Connected { .. }
            | ServiceEvent::Kept { .. }
            | ServiceEvent::Logged { .. }
            | ServiceEvent::Dropped { .. }
            | ServiceEvent::Read { .. }
            | ServiceEvent::Spoilt { .. }
            | ServiceEvent::Opened(_)
            | ServiceEvent::StateLost => {}
        }
    }

    fn record_return(&mut self, instance: &Instance) {
        let record = self.records.entry(instance.to_string()).or_default();
        let downtime = self.downtime.entry(instance.to_string()).or_default();
        if let Some(since) = record.down_since {
            downtime.add(self.now - since);
        }
        record.is_back(self.now);
    }

    pub(crate) fn figures(&self) -> Figures {
        let mut downtime = self.downtime.clone();
        downtime.retain(|name, _| self.plan.service_of(name).is_some_and(|it| it.job.is_none()));
        for (name, it) in &mut downtime {
            if let Some(since) = self.records.get(name).and_then(|it| it.down_since) {
                it.add(self.now - since);
                it.is_down = true;
            }
        }
        Figures { downtime, topics: self.topic_counts() }
    }

    fn record_end(&mut self, board: BoardIndex, instance: &Instance, how: &'static str) {
        let shims = self.boards.iter().flat_map(|board| &board.host.shims);
        let left =
            shims.filter(|(it, shim)| it.service == instance.service && shim.running().is_some());
        let left = left.count();
        let record = self.records.entry(instance.to_string()).or_default();
        record.fewest_left = Some(record.fewest_left.map_or(left, |fewest| fewest.min(left)));
        if self.net.powered[usize::from(board)] {
            record.ended_alive.get_or_insert((board, how));
        }
    }

    /// An instance is asked to stop. Returns whether its board has told the mesh to send new clients elsewhere.
    pub(super) fn record_stop(&mut self, board: BoardIndex, instance: &Instance) -> bool {
        let Board { node, host, .. } = &self.boards[usize::from(board)];
        if host.shims.get(instance).is_none_or(|shim| shim.run.is_none() || shim.stopping) {
            return false;
        }
        let serving = node.as_ref().and_then(|node| node.directory().serving(instance));
        let is_withdrawn = serving.is_some_and(|it| it.endpoints.is_empty());
        let record = self.records.entry(instance.to_string()).or_default();
        record.stops_without_clients += u64::from(is_withdrawn);
        record.stops_with_clients += u64::from(!is_withdrawn);
        is_withdrawn
    }

    pub(super) fn services(&self) -> BTreeMap<String, ServiceEvidence> {
        let of = |instance: Instance| {
            let (name, runs) = (instance.to_string(), self.runs_of(&instance));
            let keeps = |board: &&Board| board.host.store.has_any(&instance);
            let host = runs.first().map(|(board, _)| &self.boards[usize::from(*board)].host);
            let evidence = ServiceEvidence {
                service: instance.service.to_string(),
                release: host.and_then(|host| host.shims.get(&instance)).map(|shim| shim.release),
                runs,
                row: self.newest_row(&instance),
                found_on: self.found_on(&instance),
                kept_by: self.boards.iter().filter(keeps).map(|board| board.index).collect(),
                record: self.records.get(&name).cloned().unwrap_or_default(),
            };
            (name, evidence)
        };
        self.plan.services.iter().flat_map(|it| self.plan.instances_of(it)).map(of).collect()
    }

    /// Where each running board finds a service.
    fn found_on(&self, instance: &Instance) -> BTreeMap<u16, Option<NodeId>> {
        let found = |board: &Board| {
            let serving = board.node.as_ref()?.directory().serving(instance);
            Some((board.index, serving.filter(|serving| serving.runs).map(|serving| serving.node)))
        };
        self.boards.iter().filter_map(found).collect()
    }

    fn runs_of(&self, instance: &Instance) -> Vec<(u16, u64)> {
        let run = |board: &Board| {
            let shim = board.host.shims.get(instance)?;
            shim.running().map(|_| (board.index, shim.epoch.0))
        };
        self.boards.iter().filter_map(run).collect()
    }

    pub(super) fn newest_row(&self, instance: &Instance) -> Option<Row> {
        self.newest_table()?.row(instance).cloned()
    }

    pub(super) fn newest_table(&self) -> Option<&Table> {
        let tables = self.boards.iter().filter_map(|b| Some(b.node.as_ref()?.authority().table()));
        tables.max_by_key(|table| table.version)
    }

    /// Whether every service that some board can start runs exactly once, under its present epoch.
    pub(super) fn check_serving(&mut self, evidence: &Evidence) -> Result<(), String> {
        self.orphans = 0;
        let mut verdict = Ok(());
        for (name, known) in &evidence.services {
            let Some(service) = self.plan.service_of(name) else { continue };
            let ordered = |what| {
                self.wanted.iter().any(|wanted| {
                    wanted.subject == *name && wanted.what == what && wanted.outcome == Some(true)
                })
            };
            let Some(row) = &known.row else {
                if ordered(OrderKind::Run) && !ordered(OrderKind::Remove) {
                    verdict = Err(format!("{name} is in no table"));
                }
                continue;
            };
            let is_used = !known.record.epochs.is_empty();
            if service.stateful
                && is_used
                && !row.retiring
                && !self.can_serve(service, row)
                && self.has_let_holder_leave(row)
            {
                verdict = Err(format!("the mesh let a board leave that held the state of {name}"));
                continue;
            }
            if row.retiring {
                continue;
            }
            let runs = known.runs.iter().any(|(_, epoch)| *epoch == row.epoch.0);
            if runs && service.job.is_none() || self.is_job_on_schedule(row) {
                continue;
            }
            if !self.can_serve(service, row)
                || !self.could_start(evidence, row)
                || self.lacks_clock(row)
            {
                self.orphans += 1;
                continue;
            }
            let epoch = row.epoch.0;
            verdict =
                Err(format!("{name} does not run under its epoch {epoch} alone: {:?}", known.runs));
        }
        verdict
    }

    /// Whether the instances of each service have one version, if all of them run.
    pub(super) fn check_updates(&self, evidence: &Evidence) -> Result<(), String> {
        for service in &self.plan.services {
            let all = self.plan.instances_of(service);
            let all = all.filter_map(|instance| evidence.services.get(&instance.to_string()));
            let live = all.filter(|known| known.row.as_ref().is_some_and(|row| !row.retiring));
            let Some(releases) = live.map(|known| known.release).collect::<Option<Vec<_>>>() else {
                continue;
            };
            if releases.iter().any(|it| *it != releases[0]) && releases.iter().all(|it| !it.fails) {
                return Err(format!("{} runs several versions: {releases:?}", service.name));
            }
        }
        Ok(())
    }

    /// Whether every running service has a ready standby, if another board has capacity for it.
    pub(super) fn check_protected(&self, evidence: &Evidence) -> Result<(), String> {
        for (name, known) in &evidence.services {
            let Some(service) = self.plan.service_of(name) else { continue };
            let Some(row) = known.row.as_ref().filter(|row| !row.retiring) else { continue };
            if known.runs.is_empty() && !self.is_job_on_schedule(row)
                || service.placing.spare == Some(0)
            {
                continue;
            }
            let standby = row.standby.and_then(|standby| self.running(&standby));
            let Some(standby) = standby else {
                if !self.has_capacity(evidence, row) {
                    continue;
                }
                return Err(format!("{name} has no living standby"));
            };
            let holds = !service.stateful || self.can_take(standby, service, row);
            if !row.ready || !holds || row.fill.is_some() {
                return Err(format!("the standby of {name}, n{}, is not ready", standby.index));
            }
            self.check_followed(evidence, row)?;
        }
        Ok(())
    }

    /// Whether a board has the program that the row of the placement table names, or could get the service.
    fn could_start(&self, evidence: &Evidence, row: &Row) -> bool {
        let named = [Some(row.active), row.standby].into_iter().flatten();
        let mut named = named.filter_map(|node| self.running(&node));
        named.any(|board| !board.host.empty)
            || self.with_capacity(evidence, row).any(|board| !board.host.empty)
    }

    fn has_capacity(&self, evidence: &Evidence, row: &Row) -> bool {
        self.with_capacity(evidence, row).next().is_some()
    }

    /// Boards that are up and surely have the capacity to be the standby of this row. Constraints are not evaluated, so
    /// a service with constraints gets no boards.
    pub(super) fn with_capacity<'a>(
        &'a self,
        evidence: &'a Evidence,
        row: &'a Row,
    ) -> impl Iterator<Item = &'a Board> {
        let service = self.plan.service_of(&row.service);
        let is_free = service.is_some_and(|service| service.placing.constraints.is_empty());
        let boards = evidence.members().map(|board| &self.boards[usize::from(board)]);
        boards.filter(move |board| {
            is_free && board.id != row.active && self.could_stand_by(board, row)
        })
    }

    /// Whether the mesh let a board of this row leave, although the other board of the row neither died nor
    /// lost its state.
    fn has_let_holder_leave(&self, row: &Row) -> bool {
        let of = |node: &NodeId| self.boards.iter().find(|board| board.id == *node);
        let named = || [Some(row.active), row.standby].into_iter().flatten();
        // A board that has lost states is excused until it holds a state of this service again.
        let lost_states = |b: &Board| b.has_lost && !b.host.store.has_any(&row.instance());
        let is_intact =
            |node| of(&node).is_some_and(|b| b.has_left || (b.node.is_some() && !lost_states(b)));
        !row.lost
            && named().all(is_intact)
            && named().any(|node| of(&node).is_some_and(|board| board.has_left))
    }

    /// Whether the active or the standby of the row could run the service.
    fn can_serve(&self, service: &Service, row: &Row) -> bool {
        let instance = row.instance();
        // A board whose states are all corrupted may not have noticed it yet.
        let holds_any = |board: &Board| {
            let store = &board.host.store;
            store.ids(&instance).any(|id| store.is_sound(&instance, id))
        };
        let active = self.running(&row.active).filter(|_| !row.lost).is_some_and(|board| {
            let host = &board.host;
            // If files in the folder are torn, the service needs a state from the store.
            let torn = host.is_torn(&instance, row.epoch) && service.fsync.is_none();
            let can_resume = host.folders.get(&instance).is_some_and(|f| f.epoch == row.epoch)
                && (!torn || holds_any(board));
            let is_first_start = host.began.get(&instance) != Some(&row.epoch.0);
            let newest = host.store.ids(&instance).next_back();
            let has_start = row.base == CheckpointId::default()
                || newest.is_some_and(|id| host.store.is_sound(&instance, id));
            !service.stateful || can_resume || (is_first_start && has_start)
        });
        let standby = row.standby.filter(|_| row.ready || row.lost);
        let standby = standby.and_then(|standby| self.running(&standby));
        active
            || standby.is_some_and(|board| {
                self.can_take(board, service, row) && (!service.stateful || holds_any(board))
            })
    }

    fn can_take(&self, board: &Board, service: &Service, row: &Row) -> bool {
        let fits = |id: CheckpointId| id.epoch == row.epoch || id == row.base;
        !service.stateful || board.host.store.ids(&row.instance()).any(fits)
    }

    pub(super) fn running(&self, node: &NodeId) -> Option<&Board> {
        let board = &self.boards[usize::from(*self.directory.get(node)?)];
        (board.id == *node && board.node.is_some()).then_some(board)
    }
}
