//! The active tells all members where its service can be reached, and what keeps its state from being copied.

use core::time::Duration;

use super::active::Run;
use super::{Failover, Notice};
use crate::base::bounded::{List, Text};
use crate::base::id::NodeId;
use crate::base::machine::Time;
use crate::base::signed::Signed;
use crate::parts::call_context::CallContext;
use crate::service::drill::Drill;
use crate::service::exit::Exit;
use crate::service::networks::Offer;
use crate::service::order::{Condition, Endpoint, Instance, Reach, Serving, ServingLater};
use crate::service::spec::PORTS_MAX;
use crate::trust::record::Name;
use crate::trust::ticket::host_in;
use crate::wire::failover::Drilled;

/// A standby can make the active tell all members something only so often.
const DRILLS_APART_MIN: Duration = Duration::from_secs(5);

impl Failover {
    /// Tells all members why the state of an instance that runs here is not copied. Empty: it is again.
    pub(crate) fn on_trouble(&mut self, ctx: &CallContext<'_>, instance: &Instance, why: &str) {
        if let Some(assignment) = self.assignments.get_mut(instance) {
            assignment.captures_fail = !why.is_empty();
        }
        self.amend_serving(ctx, instance, |serving| serving.why = Text::capped(why));
    }

    /// Tells all members why a floating address does not lead to an instance that runs here. Empty: it does again.
    pub(super) fn on_address(&mut self, ctx: &CallContext<'_>, instance: &Instance, why: String) {
        let Some(assignment) = self.assignments.get_mut(instance) else { return };
        let fault = Text::capped(&why);
        assignment.address_fault = why;
        self.amend_serving(ctx, instance, |serving| serving.later.reach.fault = fault);
    }

    /// Tells all members how the containers of an instance that runs here do.
    pub(super) fn on_containers(
        &mut self,
        ctx: &CallContext<'_>,
        instance: &Instance,
        condition: Condition,
    ) {
        let Some(assignment) = self.assignments.get_mut(instance) else { return };
        assignment.containers = condition.clone();
        if ctx.directory.serving(instance).is_some_and(|told| told.later.containers != condition) {
            self.amend_serving(ctx, instance, |serving| serving.later.containers = condition);
        }
    }

    /// As standby: tells the active about the last drill, unless all members know it. The runtime repeats its report.
    pub(super) fn on_own_drill(
        &self,
        ctx: &mut CallContext<'_>,
        instance: &Instance,
        drill: Drill,
    ) {
        let told = ctx.directory.serving(instance);
        if let Some(told) = told.filter(|told| told.later.drill.as_ref() != Some(&drill)) {
            ctx.send(told.node, Drilled { instance: instance.clone(), drill });
        }
    }

    /// As active: tells all members about the last drill of the standby.
    pub(crate) fn on_drilled(&mut self, ctx: &CallContext<'_>, from: NodeId, drilled: Drilled) {
        let Drilled { instance, drill } = drilled;
        let standby = self.assignments.get(&instance).and_then(|it| it.row.standby);
        let told = ctx.directory.serving(&instance).filter(|told| told.later.drill.is_some());
        let is_due = told.is_none_or(|told| ctx.now.since(Time(told.stamp)) >= DRILLS_APART_MIN);
        if standby == Some(from) && drill.node == from && is_due {
            self.amend_serving(ctx, &instance, |serving| serving.later.drill = Some(drill));
        }
    }

    /// Tells all members a changed report about an instance that runs here.
    pub(super) fn amend_serving(
        &mut self,
        ctx: &CallContext<'_>,
        instance: &Instance,
        amend: impl FnOnce(&mut Serving),
    ) {
        let runs = self
            .assignments
            .get(instance)
            .is_some_and(|it| it.run == Run::Running || it.is_on_duty());
        let told = ctx.directory.serving(instance);
        let Some(told) = told.filter(|told| runs && told.node == ctx.me.id()) else { return };
        let mut serving = Serving { stamp: ctx.now.0, ..told.clone() };
        amend(&mut serving);
        if let Ok(signed) = Signed::seal(&serving, ctx.me.keypair()) {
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
        assignment.job.is_announced = assignment.is_on_duty();
        let host = host_of(ctx);
        let endpoints = ports.iter().map(|(name, port)| Endpoint {
            name: name.clone(),
            address: Text::capped(&format!("{host}:{port}")),
        });
        // Boards keep the published ports open while another board takes over, or while this one asks for a new order.
        let mut reach = Reach {
            fault: Text::capped(&assignment.address_fault),
            ..match ctx.specs.get(&assignment.row.spec) {
                Some(spec) => Reach::of(spec),
                None => ctx.directory.reach(instance),
            }
        };
        if instance.ordinal > 0 {
            // One address can be on one board only.
            reach.addresses = List::new();
        }
        let serving = Serving {
            instance: instance.clone(),
            epoch: assignment.row.epoch,
            life: ctx.me.record().incarnation,
            stamp: ctx.now.0,
            node: ctx.me.id(),
            runs: assignment.run == Run::Running || assignment.is_on_duty(),
            spec: assignment.started_by,
            why: match &assignment.last_exit {
                _ if assignment.finishes_clients || assignment.is_on_duty() => Text::default(),
                Some(Exit::Stopped) if assignment.is_moving() => Text::default(),
                // An operator has stopped or restarted it. With a reason, its next start would look like a failure.
                Some(Exit::Stopped)
                    if matches!(assignment.run, Run::Idle | Run::Starting)
                        && (assignment.should_run() || assignment.row.retiring)
                        && !self.is_closed =>
                {
                    Text::default()
                }
                Some(exit) if assignment.run != Run::Running => Text::capped(&exit.to_string()),
                // It may run for a while, and be killed again.
                Some(exit @ Exit::Unhealthy { .. }) if !assignment.serves => {
                    Text::capped(&exit.to_string())
                }
                _ => Text::default(),
            },
            endpoints: List::capped(endpoints),
            later: ServingLater {
                reach,
                drill: None,
                update: assignment.trial.told(),
                without_data: assignment.without_data == Some(assignment.started_by),
                containers: assignment.containers.clone(),
                need: assignment.need(ctx),
                fsync: assignment.fsync_status(),
                retired: None,
                offer: match ctx.specs.get(&assignment.row.spec) {
                    Some(spec) => Offer::of(spec),
                    None => ctx.directory.offer(instance).cloned().unwrap_or_default(),
                },
            },
        };
        if let Ok(signed) = Signed::seal(&serving, ctx.me.keypair()) {
            self.notices.push(Notice::Serving(Box::new(signed)));
        }
    }
}

/// The host part of this board's address: of the first address that it announces, or loopback.
fn host_of(ctx: &CallContext<'_>) -> String {
    let first = ctx.me.record().addresses.first().and_then(|address| host_in(address));
    first.unwrap_or_else(|| "127.0.0.1".to_owned())
}
