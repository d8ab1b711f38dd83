//! The active tells all members where its service can be reached, and what keeps its state from being copied.

use core::time::Duration;

use super::{Assignment, Run};
use crate::base::bounded::{List, Text};
use crate::base::id::NodeId;
use crate::base::machine::Time;
use crate::base::signed::Signed;
use crate::interface::io::Event;
use crate::parts::call_context::CallContext;
use crate::parts::failover::{Failover, Notice};
use crate::policy::protection::{DATA_ELSEWHERE, LAST_COPY_FAILS};
use crate::service::drill::{Drill, DrillResult};
use crate::service::exit::{Exit, PAUSED};
use crate::service::networks::Offer;
use crate::service::order::{Condition, Endpoint, Instance, Reach, Serving, ServingLater};
use crate::service::spec::PORTS_MAX;
use crate::state::table::Row;
use crate::trust::record::Name;
use crate::trust::ticket::host_in;
use crate::wire::WIRE_DRILL_RESULTS;
use crate::wire::failover::Drilled;

/// The minimum time between two announcements that a standby can trigger.
const DRILLS_APART_MIN: Duration = Duration::from_secs(5);
/// An agent has found its own addresses this long after its start.
const ADDRESSES_KNOWN_AFTER: Duration = Duration::from_secs(1);
/// An agent has found the services that outlived its predecessor this long after its start.
const ADOPTED_AFTER: Duration = Duration::from_secs(3);
/// The fault that is announced for a stalled standby.
const STANDBY_STALLS: &str =
    "its standby makes no progress. Check the disk and the network of the standby";
/// The fault that is announced for a standby that only other boards can reach.
const STANDBY_IS_CUT_OFF: &str =
    "its standby is up, but does not answer. Check the network between the two boards";

impl Failover {
    /// Announces the fsync status of an instance, a pause and a stalled standby, if the members know something else.
    pub(in crate::parts::failover) fn announce_delays(
        &mut self,
        ctx: &CallContext<'_>,
        instance: &Instance,
    ) {
        // This report must not make another report of the same moment look outdated, whether that report comes before
        // or after.
        let is_quiet = || !self.notices.iter().any(|it| matches!(it, Notice::Serving(_)));
        let stamp = ctx.now.0.saturating_sub(1);
        let reported = ctx.directory.serving(instance).filter(|reported| reported.stamp < stamp);
        let Some((assignment, reported)) = self.assignments.get(instance).zip(reported) else {
            return;
        };
        let status = assignment.fsync_status();
        let fault = assignment.reported_fault(self.is_closed);
        let is_cut_off = assignment.is_cut_from_standby(ctx, &self.preset);
        let why = match &*reported.why {
            _ if assignment.is_paused() => PAUSED,
            PAUSED => &fault,
            // The runtime repeats `DATA_ELSEWHERE`, so that reason returns when the standby works again.
            "" | DATA_ELSEWHERE | STANDBY_STALLS | STANDBY_IS_CUT_OFF if is_cut_off => {
                STANDBY_IS_CUT_OFF
            }
            "" | DATA_ELSEWHERE | STANDBY_STALLS if assignment.has_stalled_standby(ctx) => {
                STANDBY_STALLS
            }
            STANDBY_STALLS | STANDBY_IS_CUT_OFF => "",
            other => other,
        };
        if (reported.later.fsync != status || *reported.why != *why) && is_quiet() {
            self.amend_serving(ctx, instance, |it| {
                (it.later.fsync, it.why, it.stamp) = (status, Text::capped(why), stamp);
            });
        }
    }

    /// Repeats the report about an adopted instance, if none is known. The first one is lost if it comes before this node
    /// is a member, and a board that is alone gets no earlier one back from others.
    pub(super) fn announce_adopted(&mut self, ctx: &mut CallContext<'_>, instance: &Instance) {
        let Some(it) = self.assignments.get_mut(instance) else { return };
        let is_due = ctx.now.since(it.workload.runs_since) >= ADDRESSES_KNOWN_AFTER
            && ctx.members.is_welcome(&ctx.me.id());
        if let Some(ports) = it.workload.found_ports.take_if(|_| is_due)
            && it.run == Run::Running
            && ctx.directory.serving(instance).is_none()
        {
            self.announce_serving(ctx, instance, &ports);
        }
    }

    /// Withdraws a report from before a power cut. Otherwise all members would show the instance as running, and send
    /// clients here, until it has started again.
    pub(super) fn withdraw_outdated_report(&mut self, ctx: &CallContext<'_>, instance: &Instance) {
        let Some(assignment) = self.assignments.get(instance) else { return };
        let Some(reported) = ctx.directory.serving(instance) else { return };
        let is_from_before_restart =
            reported.node == ctx.me.id() && !ctx.me.is_of_this_life(reported.life);
        let is_down = match assignment.run {
            Run::Starting => true,
            Run::Idle => ctx.now.since(assignment.workload.runs_since) >= ADOPTED_AFTER,
            Run::Running | Run::Stopping | Run::Waiting(_) => false,
        };
        if !(reported.runs && is_from_before_restart && is_down) || assignment.is_prepared_job() {
            return;
        }

        // The other fields describe the service, and a takeover still needs them.
        let mut serving = Serving {
            life: ctx.me.record().incarnation,
            // A start that is announced in the same moment must win.
            stamp: ctx.now.0.saturating_sub(1),
            runs: false,
            why: Text::default(),
            endpoints: List::new(),
            ..reported.clone()
        };
        serving.later.fsync = assignment.fsync_status();
        self.publish_serving(ctx, &serving);
    }

    /// Announces why the state of a local instance is not copied. An empty reason clears the fault.
    pub(crate) fn on_copy_fault(&mut self, ctx: &CallContext<'_>, instance: &Instance, why: &str) {
        if let Some(assignment) = self.assignments.get_mut(instance) {
            why.clone_into(&mut assignment.data.capture_fault);
        }
        let why = Text::capped(why);
        if let Some(reported) =
            ctx.directory.serving(instance).filter(|it| it.why != why && *it.why != *PAUSED)
        {
            // A capture also fails when the service ends. The report of that end may follow in the same millisecond.
            let stamp =
                ctx.now.0.saturating_sub(1).max(reported.stamp.saturating_add(1)).min(ctx.now.0);
            self.amend_serving(ctx, instance, |it| (it.why, it.stamp) = (why, stamp));
        }
    }

    /// Announces whether a local instance has its data outside of its state folder, unless it has another fault.
    pub(crate) fn on_data_elsewhere(
        &mut self,
        ctx: &CallContext<'_>,
        instance: &Instance,
        is_elsewhere: bool,
    ) {
        let (old, new) = if is_elsewhere { ("", DATA_ELSEWHERE) } else { (DATA_ELSEWHERE, "") };
        if ctx.directory.serving(instance).is_some_and(|it| *it.why == *old) {
            self.amend_serving(ctx, instance, |serving| serving.why = Text::capped(new));
        }
    }

    /// Announces why a floating address does not lead to a local instance. An empty reason clears the fault.
    pub(super) fn on_address(&mut self, ctx: &CallContext<'_>, instance: &Instance, why: String) {
        let Some(assignment) = self.assignments.get_mut(instance) else { return };
        let fault = Text::capped(&why);
        assignment.workload.address_fault = why;
        self.amend_serving(ctx, instance, |serving| serving.later.reach.fault = fault);
    }

    /// Announces the condition of a local instance's containers.
    pub(super) fn on_containers(
        &mut self,
        ctx: &CallContext<'_>,
        instance: &Instance,
        condition: Condition,
    ) {
        let Some(assignment) = self.assignments.get_mut(instance) else { return };
        assignment.workload.containers = condition.clone();
        if ctx
            .directory
            .serving(instance)
            .is_some_and(|reported| reported.later.containers != condition)
        {
            self.amend_serving(ctx, instance, |serving| serving.later.containers = condition);
        }
    }

    /// As standby: reports the last drill to the active, unless the drill is already announced. The runtime repeats its
    /// report.
    pub(super) fn on_own_drill(
        &self,
        ctx: &mut CallContext<'_>,
        instance: &Instance,
        drill: Drill,
    ) {
        let row = ctx.directory.newest().and_then(|newest| newest.table.row(instance));
        let order = row.map(|row| row.spec);
        let active = match ctx.directory.serving(instance) {
            Some(it) => (it.later.drill.as_ref() != Some(&drill)).then_some(it.node),
            // After a restart of all boards, nothing is announced about an instance until it runs.
            None => row.filter(|_| drill.has_failed()).map(|row| row.active),
        };
        if let Some(active) = active.filter(|it| ctx.members.is_up(it)) {
            // A stopped instance has no lease that keeps this link open.
            ctx.links.want_until(active, ctx.now + DRILLS_APART_MIN, ctx.now);
            match order.filter(|_| ctx.both_speak(&active, WIRE_DRILL_RESULTS)) {
                Some(order) => ctx.send(active, DrillResult::new(instance.clone(), order, drill)),
                None => ctx.send(active, Drilled { instance: instance.clone(), drill }),
            };
        }
    }

    /// As active: a late result says nothing about a new version.
    pub(crate) fn on_drill_result(
        &mut self,
        ctx: &CallContext<'_>,
        from: NodeId,
        result: DrillResult,
    ) {
        let DrillResult { instance, order, drill } = result;
        if self.assignments.get(&instance).is_some_and(|it| it.row.spec == order) {
            self.on_drilled(ctx, from, Drilled { instance, drill });
        }
    }

    /// As active: withdraws the failed drills of former standbys. Such a board gets a new copy if it returns.
    pub(in crate::parts::failover) fn forget_former_drills(&mut self, ctx: &CallContext<'_>) {
        let rows = ctx.directory.newest().into_iter().flat_map(|it| &it.table.rows);
        for row in rows.filter(|row| row.active == ctx.me.id()) {
            if let Some(reported) = ctx.directory.serving(&row.instance())
                && reported.node == row.active
                && let Some(drill) = &reported.later.drill
                && drill.has_failed()
                && row.standby != Some(drill.node)
            {
                // Any other announcement of this moment must win. The next table then repeats this step.
                let mut serving = Serving { stamp: reported.stamp + 1, ..reported.clone() };
                serving.later.drill = None;
                self.publish_serving(ctx, &serving);
            }
        }
    }

    /// As active: tells all members about the last drill of the standby.
    pub(crate) fn on_drilled(&mut self, ctx: &CallContext<'_>, from: NodeId, drilled: Drilled) {
        let Drilled { instance, drill } = drilled;
        // A late result of the former version would stay for ever if this version has no drills.
        let has_drills =
            |row: &&Row| ctx.specs.get(&row.spec).is_some_and(|it| it.drill_every().is_some());
        let row = self.assignments.get(&instance).map(|it| &it.row);
        let standby = row.filter(has_drills).and_then(|row| row.standby);
        let life = ctx.me.record().incarnation;
        let reported = ctx.directory.serving(&instance);
        let is_due = reported
            .filter(|it| it.later.drill.is_some() && it.life == life)
            .is_none_or(|it| ctx.now.since(Time(it.stamp)) >= DRILLS_APART_MIN);
        if standby != Some(from) || drill.node != from || !is_due {
            return;
        }
        match self.serving_while_not_running(ctx, &instance) {
            Some(mut serving) => {
                serving.later.drill = Some(drill);
                self.publish_serving(ctx, &Serving { life, stamp: ctx.now.0, ..serving });
            }
            None => self.amend_serving(ctx, &instance, |it| it.later.drill = Some(drill)),
        }
    }

    /// The report about a local instance that has ended, is starting, or is stopped.
    fn serving_while_not_running(
        &self,
        ctx: &CallContext<'_>,
        instance: &Instance,
    ) -> Option<Serving> {
        let it = self.assignments.get(instance).filter(|it| it.run != Run::Running)?;
        let new = || self.new_serving(ctx, instance, &List::new());
        match ctx.directory.serving(instance) {
            Some(reported) if !reported.runs && reported.node == ctx.me.id() => {
                Some(reported.clone())
            }
            _ if it.run == Run::Starting => new(),
            reported if it.row.retiring && !it.has_shim() => {
                // This agent may never have started the instance, or its trial.
                let mut serving = Serving { spec: it.row.spec, ..new()? };
                serving.later.update = reported.and_then(|it| it.later.update.clone());
                Some(serving)
            }
            _ => None,
        }
    }

    /// Changes the report about an instance that runs here, and announces the new report.
    pub(in crate::parts::failover) fn amend_serving(
        &mut self,
        ctx: &CallContext<'_>,
        instance: &Instance,
        amend: impl FnOnce(&mut Serving),
    ) {
        let runs = self
            .assignments
            .get(instance)
            .is_some_and(|it| it.run == Run::Running || it.is_prepared_job());
        let reported = ctx.directory.serving(instance);
        let Some(reported) = reported.filter(|reported| runs && reported.node == ctx.me.id())
        else {
            return;
        };
        let mut serving = Serving { stamp: ctx.now.0, ..reported.clone() };
        amend(&mut serving);
        self.publish_serving(ctx, &serving);
    }

    fn publish_serving(&mut self, ctx: &CallContext<'_>, serving: &Serving) {
        if let Ok(signed) = Signed::seal(serving, ctx.me.keypair()) {
            self.notices.push(Notice::Serving(Box::new(signed)));
        }
    }

    /// Tells all members whether an instance serves here, and at which addresses.
    pub(super) fn announce_serving(
        &mut self,
        ctx: &mut CallContext<'_>,
        instance: &Instance,
        ports: &List<(Name, u16), PORTS_MAX>,
    ) {
        let Some(assignment) = self.assignments.get_mut(instance) else { return };
        assignment.job.is_announced = assignment.is_prepared_job();
        if let Some(serving) = self.new_serving(ctx, instance, ports) {
            self.publish_serving(ctx, &serving);
        }
    }

    fn new_serving(
        &self,
        ctx: &CallContext<'_>,
        instance: &Instance,
        ports: &List<(Name, u16), PORTS_MAX>,
    ) -> Option<Serving> {
        let assignment = self.assignments.get(instance)?;
        let host = host_of(ctx);
        let endpoints = ports.iter().map(|(name, port)| Endpoint {
            name: name.clone(),
            address: Text::capped(&format!("{host}:{port}")),
        });
        // Boards keep the published ports open while another board takes over, or while this one asks for a new order.
        let mut reach = Reach {
            fault: Text::capped(&assignment.workload.address_fault),
            ..match ctx.specs.get(&assignment.row.spec) {
                Some(spec) => Reach::of(spec),
                None => ctx.directory.reach(instance),
            }
        };
        if instance.ordinal > 0 {
            // One address can be on one board only.
            reach.addresses = List::new();
        }
        // A stop or a restart does not change what a drill has shown.
        let run = (assignment.row.epoch, assignment.workload.started_by);
        let before = ctx.directory.serving(instance).filter(|it| (it.epoch, it.spec) == run);
        Some(Serving {
            instance: instance.clone(),
            epoch: assignment.row.epoch,
            life: ctx.me.record().incarnation,
            stamp: ctx.now.0,
            node: ctx.me.id(),
            runs: assignment.run == Run::Running || assignment.is_prepared_job(),
            spec: assignment.workload.started_by,
            why: Text::capped(&assignment.reported_fault(self.is_closed)),
            endpoints: List::capped(endpoints),
            later: ServingLater {
                reach,
                drill: before.and_then(|it| it.later.drill.clone()),
                update: assignment.trial.reported(),
                without_data: assignment.data.without_data == Some(assignment.workload.started_by),
                containers: assignment.workload.containers.clone(),
                need: assignment.need(ctx),
                fsync: assignment.fsync_status(),
                retired: None,
                offer: match ctx.specs.get(&assignment.row.spec) {
                    Some(spec) => Offer::of(spec),
                    None => ctx.directory.offer(instance).cloned().unwrap_or_default(),
                },
            },
        })
    }
}

impl Assignment {
    /// How the instance has ended, or why its state is not copied. `is_closed`: the computer shuts down.
    fn reported_fault(&self, is_closed: bool) -> String {
        match &self.last_exit {
            _ if self.is_paused() => PAUSED.to_owned(),
            _ if self.last_copy.keeps_failing() => LAST_COPY_FAILS.to_owned(),
            _ if self.workload.finishes_clients || self.is_prepared_job() => String::new(),
            Some(Exit::Stopped) if self.is_moving() => String::new(),
            // An operator has stopped or restarted the instance. If a reason were reported, the next start would
            // look like a failure.
            Some(Exit::Stopped)
                if matches!(self.run, Run::Idle | Run::Starting)
                    && (self.should_run() || self.row.retiring)
                    && !is_closed =>
            {
                String::new()
            }
            Some(exit) if self.run != Run::Running => exit.to_string(),
            // An unhealthy instance may run for a while, and be killed again.
            Some(exit @ Exit::Unhealthy { .. }) if !self.workload.serves => exit.to_string(),
            _ if self.run == Run::Running => self.data.capture_fault.clone(),
            _ => String::new(),
        }
    }

    /// Emits an event if a new row has no ready standby any more, or notes that it has another one.
    pub(super) fn follow_protection(&mut self, ctx: &mut CallContext<'_>, before: Option<&Row>) {
        let filled = |row: &Row| (row.standby.filter(|_| row.ready), row.epoch);
        self.is_protection_new |= before.map(filled) != Some(filled(&self.row));
        self.report_protection(ctx);
    }

    /// Emits the event that is due. A standby with a copy is reported only once it could continue.
    pub(in crate::parts::failover) fn report_protection(&mut self, ctx: &mut CallContext<'_>) {
        let (row, standby) = (&self.row, self.row.standby.filter(|_| self.row.ready));
        if self.is_protection_new && standby == ctx.protection().of(row).ok() {
            self.is_protection_new = false;
            let (instance, epoch) = (row.instance().to_string(), row.epoch.0);
            ctx.event(Event::Protected { instance, epoch, standby });
        }
    }
}

/// The host part of this board's address: of the first address that it announces, or loopback.
fn host_of(ctx: &CallContext<'_>) -> String {
    let first = ctx.me.record().addresses.first().and_then(|address| host_in(address));
    first.unwrap_or_else(|| "127.0.0.1".to_owned())
}
