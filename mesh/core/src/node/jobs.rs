//! Queries about jobs.

use super::Node;
use crate::base::id::NodeId;
use crate::base::machine::Time;
use crate::interface::reason::{Reason, ServiceReason};
use crate::interface::views::JobView;
use crate::service::job::{JobRun, NEVER, Turn};
use crate::service::order::Instance;
use crate::state::jobs::JobRecord;
use crate::state::table::Row;
use crate::trust::remote::{ServiceTask, Verb};

/// A due time without a run is reported after this number of seconds. The clocks of boards may differ.
const OVERDUE_SECONDS: u64 = 120;

impl Node {
    /// The run for which a `Start` of a job is meant. None: the job is only to be prepared.
    pub fn job_turn(&self, instance: &Instance) -> Option<Turn> {
        self.failover.turn(instance)
    }

    /// Whether this board is the active of a job of this name that may read all services.
    pub fn job_reads_all(&self, service: &str) -> bool {
        self.jobs_of(self.id()).any(|job| job.reads_all && *job.service == *service)
    }

    /// Whether `from` is the active of a job that may request `task` (rule `jobs-read-by-order`).
    pub(super) fn is_reader(&self, from: NodeId, task: &ServiceTask) -> bool {
        let row = self.directory.newest().and_then(|newest| newest.table.find(&task.service));
        let names = || [&task.service].into_iter().chain(row.map(|row| &row.service));
        self.jobs_of(from).any(|job| match task.verb {
            Verb::GetState => job.reads_all || names().any(|name| job.reads(name)),
            Verb::GetRevisions | Verb::GetPart => job.reads_all,
            _ => false,
        })
    }

    /// The jobs that are not stopped, and whose active is the board `active`. A board that has the order of a job
    /// needs no master to notice the revocation of its operator.
    fn jobs_of(&self, active: NodeId) -> impl Iterator<Item = &JobRecord> {
        self.directory.newest().into_iter().flat_map(move |newest| {
            let is_there = move |row: &Row| {
                row.active == active && !row.retiring && !self.is_operator_revoked(row)
            };
            let jobs = newest.table.jobs.iter();
            jobs.filter(move |job| newest.table.rows_of(&job.service).first().is_some_and(is_there))
        })
    }

    pub(super) fn job_record(&self, row: &Row) -> Option<&JobRecord> {
        self.directory.newest()?.table.job(&row.service)
    }

    pub(super) fn job_view(&self, now: Time, row: &Row) -> Option<JobView> {
        let record = self.job_record(row)?;
        let job = self.specs.get(&row.spec).and_then(|spec| spec.later.job.as_ref());
        let schedule = job.and_then(|job| job.schedule.clone()).unwrap_or_default();
        let next = Some(record.next).filter(|next| !matches!(*next, 0 | NEVER));
        // If a due run had to wait for the previous run, the delay counts from the end of the previous run.
        let end = |run: &JobRun| run.turn.started.saturating_add((run.took_ms / 1000).into());
        let free_since = record.last.as_ref().map_or(0, end);
        let is_late = |next: u64| {
            next.max(free_since).saturating_add(OVERDUE_SECONDS) < self.clock.shown(now)
        };
        let is_overdue = next.is_some_and(is_late);
        Some(JobView {
            schedule: schedule.cron.to_string(),
            time_zone: schedule.time_zone.to_string(),
            next,
            is_asked: record.is_asked,
            running: record.running.map(|(turn, _)| turn),
            last: record.last.clone(),
            is_overdue,
            went_wrong: is_overdue || record.last.as_ref().is_some_and(JobRun::went_wrong),
        })
    }
}

/// Reports the failure of a job first, followed by the reason `other`.
pub(super) fn with_job(row: &Row, job: Option<&JobView>, other: Reason) -> Reason {
    let Some(job) = job.filter(|job| job.went_wrong && !row.retiring) else { return other };
    let also = if let Reason::Service(also) = other { Some(Box::new(also)) } else { None };
    let (name, job) = (row.service.to_string(), Box::new(job.clone()));
    ServiceReason::JobWentWrong { name, job, also }.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::bounded::{List, Text};
    use crate::base::id::Incarnation;
    use crate::node::handshake::tests::node;
    use crate::service::job::{Job, Read};
    use crate::state::directory::Announcement;
    use crate::state::jobs::Runner;
    use crate::state::table::Table;
    use crate::state::table::samples::row;

    #[test]
    fn a_run_that_hangs_makes_the_next_due_time_overdue() {
        const DUE: u64 = 1_900_000_000;
        let (mut node, peer) = node();
        let row = row("dump", peer.id(), None);
        let mut table = Table { rows: vec![row.clone()], ..Table::default() };
        table.follow_job(&row.service, None, Some(&Job::default()));
        let runner = Runner { epoch: row.epoch, life: Incarnation(1), appointed: 0 };
        let mut record = table.jobs[0].clone();
        (record.next, record.running) = (DUE, Some((Turn::default(), runner)));
        (table.jobs, table.version.number) = (vec![record], 1);
        assert!(node.directory.put(Announcement { master: peer.id(), table }));
        for (late, is_overdue) in [(OVERDUE_SECONDS, false), (OVERDUE_SECONDS + 1, true)] {
            node.clock.read_clock(DUE + late, Time(0));
            assert_eq!(node.job_view(Time(0), &row).unwrap().went_wrong, is_overdue);
        }
    }

    #[test]
    fn only_the_active_of_a_job_reads_and_only_what_its_order_names() {
        let (mut node, peer) = node();
        let [dump, backup, stopped] = [1, 2, 3].map(|n| crate::base::id::PublicKey([n; 32]));
        let rows = vec![
            row("backup", backup, Some(peer.id())),
            row("db", peer.id(), None),
            Row { ordinal: 1, ..row("db", peer.id(), None) },
            row("dump", dump, Some(peer.id())),
            Row { retiring: true, ..row("old", stopped, None) },
        ];
        let mut table = Table { rows, ..Table::default() };
        let reads = List::capped([Read { service: Text::capped("db"), ..Read::default() }]);
        let all = Job { reads_all: true, ..Job::default() };
        for (name, job) in
            [("backup", &all), ("dump", &Job { reads, ..Job::default() }), ("old", &all)]
        {
            table.follow_job(&Text::capped(name), None, Some(job));
        }
        table.version.number = 1;
        assert!(node.directory.put(Announcement { master: peer.id(), table }));
        let may = |from, name, verb| {
            node.is_reader(from, &ServiceTask::new(Text::capped(name), verb, Text::default()))
        };
        assert!(may(dump, "db", Verb::GetState) && may(dump, "db.1", Verb::GetState));
        assert!(!may(dump, "backup", Verb::GetState) && !may(dump, "db", Verb::GetRevisions));
        assert!(may(backup, "db", Verb::GetRevisions) && may(backup, "dump", Verb::GetPart));
        assert!(!may(backup, "db", Verb::Exec) && !may(backup, "db", Verb::PutState));
        assert!(!may(peer.id(), "db", Verb::GetState) && !may(stopped, "db", Verb::GetState));
    }
}
