//! Queries about services.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use super::Node;
use super::jobs::with_job;
use crate::base::id::Epoch;
use crate::base::machine::Time;
use crate::interface::capacity::{DRILL_FAILED, STANDBY_REBOOTS, TOO_MANY_FAILED_DRILLS};
use crate::interface::io::InstanceView;
use crate::interface::reason::{CommitBlocker, Finding, Reason, ServiceReason, StandbyFinding};
use crate::interface::views::{ServiceState, UNKNOWN};
use crate::parts::copies::Source;
use crate::parts::failover::active::{Assignment, Run};
use crate::policy::protection::{Gap, LAST_COPY_FAILS, Protection};
use crate::service::exit::{ExitKind, PAUSED};
use crate::service::networks::Offer;
use crate::service::order::{Instance, Serving, Update};
use crate::service::spec::ServiceSpec;
use crate::state::specs::SpecHash;
use crate::state::table::{CheckpointId, Row};
use crate::trust::judge::is_revoked;
use crate::words::service::unreadable;

/// A commit that waits for longer than this is reported.
const COMMITS_WAIT_SECONDS: u64 = 1;
/// How long it is reported that older states were deleted to free disk space.
const EVICTION_SHOWN: Duration = Duration::from_secs(86_400);

impl Node {
    /// Every instance in the newest placement table. Before a master has sent one: what the journal and the store know.
    pub(super) fn instances(&self, now: Time) -> Vec<InstanceView<Reason>> {
        let rows = self.rows().into_values().map(|row| self.instance_view(now, row));
        rows.chain(self.remembered_states().map(|known| self.view_of_state(known))).collect()
    }

    /// The views of the mesh and of one instance. The simulator reads them without an input, which would change its run.
    #[doc(hidden)]
    pub fn status_of(
        &self,
        now: Time,
        instance: &Instance,
    ) -> Option<(crate::interface::views::StatusView<Reason>, InstanceView<Reason>)> {
        let row = self.directory.newest()?.table.row(instance)?;
        Some((self.status(now), self.instance_view(now, row)))
    }

    /// Before a master has sent a table: the instances of which the store has a state, and the journal no row.
    pub(super) fn remembered_states(&self) -> impl Iterator<Item = &Instance> {
        let rows = self.rows();
        let lacks_table = self.directory.newest().is_none();
        self.holdings.instances().filter(move |known| lacks_table && !rows.contains_key(*known))
    }

    /// The rows of the newest table. Before a master has sent one: those that the journal knows.
    pub(super) fn rows(&self) -> BTreeMap<Instance, &Row> {
        if let Some(newest) = self.directory.newest() {
            return newest.table.rows.iter().map(|row| (row.instance(), row)).collect();
        }
        let mut rows: BTreeMap<Instance, &Row> = BTreeMap::new();
        let mine = self.failover.assignments().map(|(_, assignment)| &assignment.row);
        for row in self.authority.table().rows.iter().chain(mine) {
            let known = rows.entry(row.instance()).or_insert(row);
            if known.age() < row.age() {
                *known = row;
            }
        }
        rows
    }

    /// An instance of which only a state is known: the standby's journal has no row.
    fn view_of_state(&self, instance: &Instance) -> InstanceView<Reason> {
        InstanceView {
            instance: instance.to_string(),
            state: UNKNOWN,
            active: String::new(),
            standby: None,
            epoch: self.holdings.own(instance).next_back().map_or(0, |id| id.epoch.0),
            endpoints: Vec::new(),
            starts: None,
            lease_ms: None,
            ready: false,
            unable: false,
            fill: None,
            copy_age_ms: None,
            spec: None,
            current: false,
            why: ServiceReason::Remembered.into(),
            about: String::new(),
            failing: false,
            published: Vec::new(),
            bound: Vec::new(),
            addresses: Vec::new(),
            address_fault: String::new(),
            drill: None,
            update: None,
            ordinal: instance.ordinal,
            job: None,
            boards: Vec::new(),
            fsync: String::new(),
            scaling: None,
        }
    }

    fn instance_view(&self, now: Time, row: &Row) -> InstanceView<Reason> {
        let instance = row.instance();
        // A failed copy of a stopped service is no failure of its next start.
        let serving = self.directory.serving(&instance).filter(|it| *it.why != *LAST_COPY_FAILS);
        let here = self.failover.assignments().find(|(known, _)| **known == instance);
        let here = here.map(|(_, assignment)| assignment);
        let serves = serving.is_some_and(|serving| serving.runs);
        let runs_here = here.is_some_and(|it| it.run == Run::Running);
        let has_table = self.directory.newest().is_some();
        let state = if has_table || runs_here {
            self.state_of(row, serves || runs_here || is_cancelling_trial(row, serving))
        } else {
            ServiceState::Unknown
        };
        // The endpoints of a board that is down are unreachable, so they are not shown.
        let live_report =
            serving.filter(|_| state != ServiceState::Down && state != ServiceState::Unknown);
        let endpoints = live_report.into_iter().flat_map(|serving| &serving.endpoints);
        let here = here.filter(|_| state != ServiceState::Unknown);
        let reach = self.directory.reach(&instance);
        let fault = live_report
            .filter(|serving| serving.runs)
            .map(|serving| serving.later.reach.fault.to_string());
        let current = serving.filter(|serving| serving.runs && serving.spec == row.spec);
        let containers = current.map(|serving| &serving.later.containers);
        let failing = containers.map(|it| &*it.failing);
        let failing = failing.filter(|it| state == ServiceState::Running && !it.is_empty());
        let why =
            self.with_failing(row, failing, self.instance_why(now, row, state, here, serving));
        let (job, spec) = (self.job_view(now, row), self.specs.get(&row.spec));
        InstanceView {
            instance: instance.to_string(),
            state: self.with_runs(row, state).name(),
            active: self.name_of(&row.active),
            standby: row.standby.as_ref().map(|standby| self.name_of(standby)),
            boards: row.boards().collect(),
            epoch: row.epoch.0,
            endpoints: endpoints.map(|e| format!("{}={}", e.name, e.address)).collect(),
            starts: here.map(|assignment| assignment.starts),
            lease_ms: here.map(|a| a.lease.until().since(now).as_millis() as u64),
            // A row from the journal says nothing about other boards.
            ready: has_table && state != ServiceState::Paused && self.is_protected(row),
            unable: row.able == Some(false),
            fill: row.fill.filter(|_| state != ServiceState::Down).map(|it| self.name_of(&it)),
            copy_age_ms: self.copy_age_ms(now, &instance),
            spec: spec.map(ServiceSpec::digest),
            current: containers.is_some_and(|it| !it.is_starting || job.is_some())
                && !self.awaits_version(row),
            why: with_job(row, job.as_ref(), why),
            about: spec.map(|spec| spec.later.about.to_string()).unwrap_or_default(),
            // The end of the run with the former specification is no failure of the present one.
            failing: failing.is_some()
                || job.as_ref().is_some_and(|job| job.went_wrong && !row.retiring)
                || state == ServiceState::Starting
                    && live_report
                        .is_some_and(|it| !it.runs && !it.why.is_empty() && it.spec == row.spec),
            published: reach
                .published
                .iter()
                .map(|it| format!("{}={}", it.name, it.port))
                .collect(),
            bound: self.directory.offer(&row.instance()).map(Offer::bound).unwrap_or_default(),
            addresses: reach.addresses.iter().map(ToString::to_string).collect(),
            address_fault: fault.unwrap_or_default(),
            ordinal: row.ordinal,
            update: live_report.and_then(|it| it.later.update.clone()),
            drill: live_report.and_then(|_| self.drill_view(row)).cloned(),
            job,
            fsync: self.fsync_view(row, here, serving).to_owned(),
            scaling: (row.ordinal == 0).then(|| self.scaling_view(row)).flatten(),
        }
    }

    fn state_of(&self, row: &Row, runs: bool) -> ServiceState {
        match (row.retiring, self.members.is_up(&row.active)) {
            (true, _) if row.removing => ServiceState::Removing,
            (true, true) if runs => ServiceState::Stopping,
            (true, _) => ServiceState::Stopped,
            (false, false) => ServiceState::Down,
            (false, true) if self.is_paused(row) => ServiceState::Paused,
            (false, true) if runs => ServiceState::Running,
            (false, true) => ServiceState::Starting,
        }
    }

    fn is_paused(&self, row: &Row) -> bool {
        let instance = row.instance();
        match self.failover.assignments().find(|(known, _)| **known == instance) {
            Some((_, here)) => here.is_paused(),
            None => self.protection().copy_fault(row) == Some(PAUSED),
        }
    }

    /// The active of a job reports `running` also between runs. This function derives `idle` or `starting` from the job
    /// record.
    fn with_runs(&self, row: &Row, state: ServiceState) -> ServiceState {
        match self
            .job_record(row)
            .filter(|job| state == ServiceState::Running && job.running.is_none())
        {
            Some(job) if job.next == 0 => ServiceState::Starting,
            Some(_) => ServiceState::Idle,
            None => state,
        }
    }

    /// Reports failing containers first, followed by the reason `other`. Containers may fail for months, and must not
    /// hide `other`.
    fn with_failing(&self, row: &Row, failing: Option<&str>, other: Reason) -> Reason {
        let Some(failing) = failing.map(str::to_owned) else { return other };
        let also = if let Reason::Service(also) = other { Some(Box::new(also)) } else { None };
        let logs = (row.instance().to_string(), self.name_of(&row.active));
        ServiceReason::ContainersFail { failing, logs, also }.into()
    }

    /// Whether the service has a new version that has not reached this instance yet.
    fn awaits_version(&self, row: &Row) -> bool {
        let first = self.directory.newest().and_then(|it| it.table.rows_of(&row.service).first());
        !row.retiring && first.is_some_and(|first| first.spec != row.spec)
    }

    pub(super) fn protection(&self) -> Protection<'_> {
        Protection { members: &self.members, specs: &self.specs, directory: &self.directory }
    }

    /// A standby that has announced a reboot counts as up for some seconds after its power is off.
    pub(super) fn is_protected(&self, row: &Row) -> bool {
        self.protection().of(row).is_ok_and(|standby| !self.is_rebooting(&standby))
    }

    /// Whether the standby tries to continue after the death of the active, even if it may lack data.
    fn takes_over(&self, row: &Row) -> bool {
        matches!(
            self.protection().of(row),
            Ok(_)
                | Err(Gap::NotCaptured(_)
                    | Gap::DrillFailed(_)
                    | Gap::OtherFormat(_)
                    | Gap::DataElsewhere)
        )
    }

    /// How many seconds commits of an instance on this board have been waiting, if that is long.
    fn commits_wait(&self, now: Time, row: &Row) -> Option<u64> {
        let since = self.copies.source(&row.instance()).and_then(Source::commits_wait_since)?;
        Some(now.since(since).as_secs()).filter(|seconds| *seconds >= COMMITS_WAIT_SECONDS)
    }

    /// Why no other board can become the standby of this row, as far as this board knows. None if a board can.
    pub(super) fn why_no_standby(&self, row: &Row) -> Option<String> {
        let spec = self.specs.get(&row.spec)?;
        let mut placer = self.placer()?;
        placer.remove(&row.instance());
        placer.standby((row, spec), &BTreeSet::new()).err().map(|full| full.reasons)
    }

    /// Whether the file of an instance says `spare = 0`.
    fn wants_no_standby(&self, row: &Row) -> bool {
        let reported = || self.directory.need(&row.instance())?.spare;
        self.specs.get(&row.spec).map_or_else(reported, |spec| spec.later.placement.spare)
            == Some(0)
    }

    /// Why no board can stand by for this instance, if there is none.
    pub fn unprotected(&self, instance: &str) -> Option<ServiceReason> {
        let row = self.rows().into_values().find(|row| row.instance().to_string() == instance)?;
        let lacks = row.standby.is_none() && !self.wants_no_standby(row);
        let reasons = lacks.then(|| self.why_no_standby(row)).flatten()?;
        Some(ServiceReason::NoRoomForStandby(reasons))
    }

    /// The standby, if it is drained or leaving and no other board can replace it, and the reason.
    fn stuck_standby(&self, row: &Row) -> Option<(String, String)> {
        let table = &self.directory.newest()?.table;
        let standby = row.standby.filter(|standby| table.is_draining_or_leaving(standby))?;
        Some((self.name_of(&standby), self.why_no_standby(row)?))
    }

    /// What commits wait for.
    fn waits_for(&self, row: &Row) -> CommitBlocker {
        let Some(standby) = row.standby else { return CommitBlocker::NoStandby };
        let name = self.name_of(&standby);
        if !self.members.is_up(&standby) {
            return CommitBlocker::StandbyAway(name);
        }
        let refuses = self.holdings.unable_since(&row.instance(), &standby);
        let why_no_standby = row.fill.is_none().then(|| self.why_no_standby(row)).flatten();
        match (refuses, why_no_standby) {
            (None, _) => CommitBlocker::NotConfirmed(name),
            (Some(_), None) => CommitBlocker::DiskFull(name),
            (Some(_), Some(reasons)) => CommitBlocker::DiskFullNoRoom { standby: name, reasons },
        }
    }

    /// The reason for a stopped instance, with what its protection lacks.
    fn stopped_reason(&self, row: &Row) -> ServiceReason {
        let only_on = match self.protection().of(row) {
            Ok(standby) => self.members.has_left(&row.active).then_some(standby),
            Err(Gap::Fetching) => None,
            Err(Gap::NoStandby | Gap::Filling | Gap::Away | Gap::Sick(_)) => Some(row.active),
            Err(gap) => {
                return self
                    .gap_reason(row, gap)
                    .unwrap_or(ServiceReason::Stopped { only_on: None });
            }
        };
        let stateful = self.specs.get(&row.spec).is_none_or(|spec| spec.state.is_some());
        ServiceReason::Stopped { only_on: only_on.filter(|_| stateful).map(|it| self.name_of(&it)) }
    }

    /// Whether a quorum of the voters is up.
    fn has_quorum(&self) -> bool {
        let voters = self.directory.newest().map(|newest| &newest.table.voters);
        voters.is_none_or(|voters| {
            voters.iter().filter(|voter| self.members.is_up(voter)).count() * 2 > voters.len()
        })
    }

    /// Whether the instance runs here although its lease is over.
    fn is_isolated(&self, now: Time, here: Option<&Assignment>) -> bool {
        here.is_some_and(|here| here.run == Run::Running && here.lease.until() <= now)
    }

    fn starts_again(&self, row: &Row, exit: String) -> ServiceReason {
        let began = ExitKind::decode(&exit) != ExitKind::NotStarted;
        let logs = began.then(|| (row.instance().to_string(), self.name_of(&row.active)));
        ServiceReason::StartsAgain { exit, logs }
    }

    fn instance_why(
        &self,
        now: Time,
        row: &Row,
        state: ServiceState,
        here: Option<&Assignment>,
        serving: Option<&Serving>,
    ) -> Reason {
        // The active reports to all members why the service does not run. A report about another
        // specification does not help.
        let reported =
            serving.filter(|serving| serving.spec == row.spec && !serving.why.is_empty());
        let ended = reported.map(|serving| serving.why.to_string());
        let active = || self.name_of(&row.active);
        let commits_wait = self.commits_wait(now, row);
        let reason = match (state, ended) {
            (ServiceState::Unknown, _) => ServiceReason::Remembered,
            (ServiceState::Removing, _) => ServiceReason::Removing(active()),
            (ServiceState::Stopping, _) => ServiceReason::Stopping,
            (ServiceState::Stopped, _) if self.protection().copy_fault(row).is_some() => {
                self.not_copied(row)
            }
            (ServiceState::Stopped, _) => self.stopped_reason(row),
            (ServiceState::Down, _) if !self.has_quorum() => ServiceReason::DownUndecided(active()),
            (ServiceState::Down, _) if self.takes_over(row) => {
                ServiceReason::DownTakenOver(active())
            }
            (ServiceState::Down, _) if row.able == Some(false) => {
                ServiceReason::DownUnable { active: active(), service: row.instance().to_string() }
            }
            (ServiceState::Down, _)
                if self.is_without_data(row, serving) && !self.is_pinned(row) =>
            {
                ServiceReason::DownWithoutData(active())
            }
            (ServiceState::Down, _) => ServiceReason::Down(active()),
            (ServiceState::Starting | ServiceState::Paused, _)
                if here.is_some_and(|it| it.lease.waits_for_master(now)) =>
            {
                ServiceReason::NeedsMaster
            }
            (ServiceState::Paused, _) => {
                ServiceReason::StartsAgain { exit: PAUSED.to_owned(), logs: None }
            }
            _ if self.failover.finishes_clients(&row.instance()) => ServiceReason::FinishesClients,
            _ if here.is_some_and(Assignment::is_moving) => ServiceReason::Moving,
            (ServiceState::Starting, Some(why)) if row.lost => {
                ServiceReason::StateMissing { active: active(), why }
            }
            _ if row.lost => ServiceReason::StateLost(active()),
            (ServiceState::Starting, Some(exit)) => self.starts_again(row, exit),
            (ServiceState::Starting, None) => ServiceReason::Starting,
            (ServiceState::Running, before)
                if self.is_unchecked(row, serving, before.as_deref()) =>
            {
                ServiceReason::Unchecked { before }
            }
            (ServiceState::Running, Some(_)) => self.not_copied(row),
            (ServiceState::Running, _) if commits_wait.is_some() => {
                let seconds = commits_wait.unwrap_or_default();
                ServiceReason::CommitWaits { seconds, blocked: self.waits_for(row) }
            }
            (ServiceState::Running, _) if self.is_isolated(now, here) => ServiceReason::Isolated,
            _ if self.awaits_version(row) => ServiceReason::AwaitsVersion,
            _ if self.is_operator_revoked(row) => ServiceReason::OperatorRevoked,
            _ => match self.standby_reason(row) {
                Some(why) => why,
                None if self.evicted_recently(now, row) => ServiceReason::OlderStatesGone,
                None => return Reason::Nothing,
            },
        };
        reason.into()
    }

    /// Whether the instance runs and has not passed its health check yet. `reported` is the reason that the active
    /// reports.
    fn is_unchecked(&self, row: &Row, serving: Option<&Serving>, reported: Option<&str>) -> bool {
        if reported.is_some() {
            return self.protection().copy_fault(row).is_none();
        }
        let spec = self.specs.get(&row.spec);
        let is_checked = spec.is_some_and(|it| it.later.health.is_given() && !it.ports.is_empty());
        is_checked && serving.is_some_and(|serving| serving.runs && serving.endpoints.is_empty())
    }

    fn is_pinned(&self, row: &Row) -> bool {
        self.specs.get(&row.spec).is_some_and(|spec| spec.later.placement.names_board())
    }

    fn is_without_data(&self, row: &Row, serving: Option<&Serving>) -> bool {
        serving.is_some_and(|it| it.later.without_data)
            || self.specs.get(&row.spec).is_some_and(|spec| spec.state.is_none())
    }

    /// Whether older states here were deleted from a disk that was nearly full.
    fn evicted_recently(&self, now: Time, row: &Row) -> bool {
        let evicted = self.copies.evicted_at(&row.instance());
        evicted.is_some_and(|at| now.since(at) < EVICTION_SHOWN)
    }

    /// Whether the operator who ordered the instance was revoked.
    pub(super) fn is_operator_revoked(&self, row: &Row) -> bool {
        self.specs.order(&row.spec).is_some_and(|order| is_revoked(&self.members, order))
    }

    /// Who ordered the instance.
    fn operator(&self, row: &Row) -> Option<Finding> {
        let signed = self.specs.order(&row.spec)?;
        let operator = signed.order.peek().ok()?.operator;
        Some(Finding::Operator(operator, signed.credential.ticket.digest()))
    }

    /// What is wrong with the protection of an instance that runs.
    fn standby_reason(&self, row: &Row) -> Option<ServiceReason> {
        if self.wants_no_standby(row) {
            return None;
        }
        if row.standby.is_some() && row.fill.is_some() {
            return Some(ServiceReason::StandbyReplaced);
        }
        if row.standby.is_some_and(|it| self.is_rebooting(&it)) {
            return Some(ServiceReason::StandbyAwayNoRoom(STANDBY_REBOOTS.to_owned()));
        }
        let gap = self.protection().of(row).err();
        if matches!(gap, None | Some(Gap::Filling))
            && let Some((standby, reasons)) = self.stuck_standby(row)
        {
            return Some(ServiceReason::StandbyStuck { standby, reasons });
        }
        if let Some(gap) = gap {
            return self.gap_reason(row, gap);
        }
        let interval = self.copies.source(&row.instance())?.stretched()?;
        Some(interval.as_secs()).filter(|seconds| *seconds > 0).map(ServiceReason::CopiedSeldom)
    }

    fn gap_reason(&self, row: &Row, gap: Gap<'_>) -> Option<ServiceReason> {
        use ServiceReason as R;
        Some(match gap {
            // The view has the drill, and the agent explains it.
            Gap::DrillFailed(_) if self.drill_view(row).is_some() => return None,
            Gap::DrillFailed(it) if self.protection().is_drill_unknown(row, &it) => {
                R::NoRoomForStandby(TOO_MANY_FAILED_DRILLS.to_owned())
            }
            Gap::DrillFailed(_) => R::NoRoomForStandby(DRILL_FAILED.to_owned()),
            Gap::NoStandby => self.why_no_standby(row).map_or(R::NoStandby, R::NoRoomForStandby),
            Gap::Unable(standby) => {
                let (standby, service) = (self.name_of(&standby), row.instance().to_string());
                R::StandbyUnable { standby, service }
            }
            // After a takeover between two boards, the dead one stays the standby.
            Gap::Filling
                if row.fill.is_none() && row.standby.is_some_and(|it| !self.members.is_up(&it)) =>
            {
                return self.gap_reason(row, Gap::Away);
            }
            Gap::Filling => R::StandbyFilling,
            Gap::Sick(standby) => {
                let sick = format!("its standby {} is sick", self.name_of(&standby));
                let others = self.why_no_standby(row).map(|why| format!("{sick}; {why}"));
                others.map_or(R::StandbyReplaced, R::NoRoomForStandby)
            }
            Gap::Away => self.why_no_standby(row).map_or(R::StandbyAway, R::StandbyAwayNoRoom),
            Gap::NotCaptured(_) | Gap::DataElsewhere => self.not_copied(row),
            Gap::OtherFormat(standby) => {
                R::NoRoomForStandby(unreadable(self.protection(), row, &standby))
            }
            Gap::Fetching => R::StandbyFetching,
        })
    }

    fn not_copied(&self, row: &Row) -> ServiceReason {
        let why = self.protection().copy_fault(row).unwrap_or_default().to_owned();
        ServiceReason::NotCopied { active: self.name_of(&row.active), why }
    }

    /// Decrypts the secrets in the specification of a `Start` or `Check`. No effect contains them in plain text. None:
    /// this node lacks the key.
    pub fn decrypt(&self, instance: &Instance, spec: &ServiceSpec) -> Option<ServiceSpec> {
        self.failover.decrypt(instance, spec)
    }

    /// If a `Check` is about a new version that no row names yet: the specification that it is to replace.
    pub fn replaced_by(&self, instance: &Instance, order: &SpecHash) -> Option<&ServiceSpec> {
        self.failover.new_version(instance).filter(|(new, _)| new == order)?;
        let row = self.directory.newest()?.table.row(instance).filter(|row| row.spec != *order)?;
        self.specs.get(&row.spec)
    }

    /// If a `Check` of this instance is about a new version: the instances here on whose present data it would start.
    pub fn updated_here(&self, instance: &Instance) -> &[Instance] {
        self.failover.updated_here(instance)
    }

    /// Whether a `Start` of this instance is the trial of an update. The trial ends when the runtime reports `Started`.
    pub fn is_on_trial(&self, instance: &Instance) -> bool {
        self.failover.is_on_trial(instance)
    }

    /// Whether a `Check` is about a new version that is to be tried in place.
    pub fn prepares_trial(&self, instance: &Instance, order: &SpecHash) -> bool {
        self.failover.prepares_trial(instance, order)
    }

    /// The instances of this board, with their epochs, in which each trial that has begun has durably passed.
    pub fn outside_trials(&self) -> impl Iterator<Item = (&Instance, Epoch)> {
        self.failover.outside_trials()
    }

    /// During a trial: the specification that continues if the trial fails.
    pub fn tried_against(&self, instance: &Instance) -> Option<&ServiceSpec> {
        self.specs.get(&self.failover.tried_against(instance)?)
    }

    /// The last state of the old version, if a `Start` of this instance is a trial.
    pub fn trial_base(&self, instance: &Instance) -> Option<CheckpointId> {
        let base = self.failover.assignment(instance)?.row.base;
        (self.is_on_trial(instance) && base != CheckpointId::default()).then_some(base)
    }

    /// Whether the instance of a `Stop` without `kill` first gets time to finish its clients. No board sends it new ones.
    pub fn finishes_clients(&self, instance: &Instance) -> bool {
        self.failover.finishes_clients(instance)
    }

    /// Whether this instance was taken over from a board that has failed. Then its newest writes may be lost in any case.
    pub fn was_taken_over(&self, instance: &Instance) -> bool {
        self.rows().get(instance).is_some_and(|row| row.is_taken_over())
    }

    /// The epoch and the older state with which an operator lets an instance begin on this node (`restore`, `recover`).
    pub fn goes_back(&self, instance: &Instance) -> Option<(Epoch, CheckpointId)> {
        let row = &self.failover.assignments().find(|(it, _)| *it == instance)?.1.row;
        let by_hand =
            row.previous == Epoch::default() && !row.is_first() && row.base.epoch != row.epoch;
        (by_hand && !self.failover.is_reverted(instance)).then_some((row.epoch, row.base))
    }

    /// The present specification of an instance without its secrets, and its epoch. The voters and the boards of the
    /// instance know both.
    pub fn ordered(&self, instance: &Instance) -> Option<(&ServiceSpec, Epoch)> {
        let row = self.directory.newest()?.table.row(instance)?;
        Some((self.specs.get(&row.spec)?, row.epoch))
    }

    /// The containers of all services that this node runs or stands by for. None if it does not know all of them.
    pub fn containers(&self) -> Option<Vec<String>> {
        let me = self.me.id();
        let has_role = |row: &&Row| self.holders(row).contains(&me);
        // The list would be incomplete before a master has sent a table. During a trial, the list would lack the old
        // version.
        let table = &self.directory.newest().filter(|_| !self.failover.may_revert())?.table;
        let rows: Vec<&Row> = self.rows().into_values().filter(has_role).collect();
        let specs = rows.iter().map(|row| self.specs.get(&row.spec));
        let specs: Vec<&ServiceSpec> = specs.collect::<Option<_>>()?;
        let fallbacks = rows.iter().filter_map(|row| self.specs.get(&table.fallback_order(row)?));
        let specs = specs.into_iter().chain(fallbacks).chain(self.failover.new_versions());
        let texts = specs.map(|spec| spec.later.containers.to_string());
        Some(texts.filter(|text| !text.is_empty()).collect())
    }

    /// The states in this board's store.
    fn states(&self, instance: &Instance) -> Option<Finding> {
        let pinned: Vec<_> = self.holdings.pinned(instance).collect();
        let held = self.holdings.own(instance).map(|id| (id, pinned.contains(&id)));
        Some(held.collect::<Vec<_>>()).filter(|held| !held.is_empty()).map(Finding::States)
    }

    /// What this node knows of an instance of which it remembers only a state.
    pub(super) fn state_findings(&self, instance: &str) -> Option<Vec<Reason>> {
        let known = self.remembered_states().find(|known| known.to_string() == instance)?;
        let why = Box::new(ServiceReason::Remembered.into());
        let findings = [Some(Finding::Service(UNKNOWN, String::new(), why)), self.states(known)];
        Some(findings.into_iter().flatten().map(Reason::from).collect())
    }

    /// What this node knows of an instance, most important first.
    pub(super) fn instance_findings(&self, now: Time, row: &Row) -> Vec<Reason> {
        let view = self.instance_view(now, row);
        let instance = row.instance();
        let standby = standby_finding(row, &view, self.protection().of(row).err());
        let mut findings =
            vec![Finding::Service(view.state, view.active.clone(), Box::new(view.why))];
        if !view.about.is_empty() {
            findings.push(Finding::About(view.about));
        }
        findings.extend(view.job.map(Box::new).map(Finding::Job));
        findings.extend(self.scaling_view(row).map(Box::new).map(Finding::Scaling));
        findings.extend(standby);
        findings.extend(self.instance_use(row).filter(|_| !row.retiring).map(Finding::InstanceUse));
        findings.extend(self.placement_rules(row));
        findings.extend(view.copy_age_ms.map(Finding::CopyAge));
        if let Some((_, here)) = self.failover.assignments().find(|(known, _)| **known == instance)
        {
            findings.push(Finding::Lease(view.lease_ms));
            if let Some(exit) = &here.last_exit {
                findings.push(Finding::Starts(here.starts, exit.to_string()));
            }
            if here.is_released() {
                findings.push(Finding::GivenUp);
            }
        }
        if let Some((to, until)) = self.failover.promise(&instance).filter(|(_, at)| *at > now) {
            let left = until.since(now).as_millis() as u64;
            findings.push(Finding::Promised(self.name_of(&to), left));
        }
        if let Some(why) = self.failover.unable(&instance) {
            findings.push(Finding::Unable(why.to_owned()));
        }
        findings.extend(self.states(&instance));
        findings.extend(self.operator(row));
        findings.push(Finding::Row(row.epoch.0, row.revision));
        // `Reason` is released, and this is its only variant for a plain sentence.
        let lease = self
            .failover
            .explain_lease(row, now)
            .map(crate::interface::reason::CommandError::Refused);
        findings.into_iter().map(Reason::from).chain(lease.map(Reason::from)).collect()
    }
}

/// What the standby of an instance could do.
fn standby_finding(
    row: &Row,
    view: &InstanceView<Reason>,
    gap: Option<Gap<'_>>,
) -> Option<Finding> {
    let standby = view.standby.as_ref().filter(|_| !row.removing)?;
    let (state, active) = (view.service_state(), view.active.clone());
    let finding = match (gap, &view.fill) {
        (Some(Gap::Unable(_) | Gap::Sick(_)), _) if !row.ready => StandbyFinding::NotFilled,
        (Some(Gap::Unable(_) | Gap::Sick(_)), _) if state == ServiceState::Down => {
            StandbyFinding::Unable
        }
        (Some(Gap::Unable(_) | Gap::Sick(_) | Gap::DrillFailed(_) | Gap::OtherFormat(_)), _) => {
            StandbyFinding::WouldBeUnable(active)
        }
        (Some(Gap::Fetching), _) => StandbyFinding::Fetching,
        (Some(Gap::Away), _) => StandbyFinding::Away,
        (Some(Gap::NoStandby | Gap::Filling | Gap::NotCaptured(_) | Gap::DataElsewhere), _) => {
            StandbyFinding::NotFilled
        }
        (None, None) if state == ServiceState::Running => StandbyFinding::CarriesOn(active),
        (None, None) => StandbyFinding::Holds,
        (None, Some(next_standby)) => StandbyFinding::Replaced(next_standby.clone()),
    };
    Some(Finding::Standby(standby.clone(), finding))
}

/// A stop during a trial is complete only when the row has the old version and its state again.
fn is_cancelling_trial(row: &Row, serving: Option<&Serving>) -> bool {
    let is_on_trial = |it: &Serving| it.later.update == Some(Update::OnTrial);
    row.retiring && serving.is_some_and(|it| it.epoch == row.epoch && is_on_trial(it))
}

#[cfg(test)]
mod tests {
    use crate::base::bounded::{List, Text};
    use crate::base::id::NodeId;
    use crate::interface::io::Effect;
    use crate::node::Node;
    use crate::node::handshake::tests::{connect, node, receive};
    use crate::parts::call_context::samples::board;
    use crate::service::order::Action;
    use crate::service::order::samples::{order, run, spec};
    use crate::service::spec::ServiceSpec;
    use crate::state::directory::Announcement;
    use crate::state::table::samples::row;
    use crate::state::table::{Row, Table};
    use crate::trust::record::Name;
    use crate::wire::Message;
    use crate::wire::failover::WantSpec;

    #[test]
    fn an_order_with_its_passwords_goes_only_to_voters_and_to_the_boards_of_the_row() {
        let (mut node, voter) = node();
        let others = [2, 3, 4, 5].map(|number| board(number, |_| ()));
        for other in &others {
            connect(&mut node, other, 10);
            receive(&mut node, 11, other.id(), other.hello(false).into());
        }
        let [active, standby, next_standby, other] = others.map(|board| board.id());
        let hash = node.specs.put(run(1)).unwrap();
        let sends_spec = |node: &mut Node, to: NodeId| {
            let effects = receive(node, 20, to, WantSpec { hash }.into());
            let spec = |e: &Effect| matches!(e, Effect::Send { message: Message::Spec(_), .. });
            effects.iter().any(spec)
        };
        assert!(!sends_spec(&mut node, active), "no table names it");
        let row = Row { spec: hash, fill: Some(next_standby), ..row("kv", active, Some(standby)) };
        let voters = List::capped([voter.id()]);
        let mut table = Table { rows: vec![row], voters, ..Table::default() };
        table.version.number = 1;
        assert!(node.directory.put(Announcement { master: voter.id(), table }));
        for party in [active, standby, next_standby, voter.id()] {
            assert!(sends_spec(&mut node, party));
        }
        assert!(!sends_spec(&mut node, other));
    }

    #[test]
    fn a_standby_is_not_ready_before_it_has_the_key_for_the_secrets() {
        let (mut node, origin) = node();
        let standby = board(2, |_| ());
        connect(&mut node, &standby, 10);
        receive(&mut node, 11, standby.id(), standby.hello(false).into());
        let env = List::capped([(Text::capped("PASSWORD"), Text::capped("tulip"))]);
        let secret = ServiceSpec { env, ..spec() }.encrypt(origin.keypair()).unwrap();
        let mut is_ready = |spec: &ServiceSpec, can_run| {
            let spec = node.specs.put(order(1, Action::Run(spec.clone().into()))).unwrap();
            node.is_protected(&Row {
                spec,
                able: can_run,
                ready: true,
                ..row("kv", origin.id(), Some(standby.id()))
            })
        };
        assert!(is_ready(&spec(), None));
        assert!(!is_ready(&secret, None));
        assert!(is_ready(&secret, Some(true)));
    }

    #[test]
    fn an_order_also_goes_to_the_boards_of_services_in_its_networks() {
        let (mut node, voter) = node();
        let others = [2, 3, 4].map(|number| board(number, |_| ()));
        let mut rows = Vec::new();
        for (other, (name, network)) in
            others.iter().zip([("a", "front"), ("b", "front"), ("c", "back")])
        {
            connect(&mut node, other, 10);
            receive(&mut node, 11, other.id(), other.hello(false).into());
            let mut spec = ServiceSpec { name: Name::capped(name), ..spec() };
            spec.later.access.networks = List::capped([Name::capped(network)]);
            let hash = node.specs.put(order(1, Action::Run(Box::new(spec)))).unwrap();
            rows.push(Row { spec: hash, ..row(name, other.id(), None) });
        }
        let hash = rows[0].spec;
        let mut table = Table { rows, voters: List::capped([voter.id()]), ..Table::default() };
        table.version.number = 1;
        assert!(node.directory.put(Announcement { master: voter.id(), table }));
        let sends_spec = others.map(|to| {
            let effects = receive(&mut node, 20, to.id(), WantSpec { hash }.into());
            effects.iter().any(|e| matches!(e, Effect::Send { message: Message::Spec(_), .. }))
        });
        assert_eq!(sends_spec, [true, true, false]);
    }
}
