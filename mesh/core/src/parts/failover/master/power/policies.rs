//! Power and scaling: sleeping boards are woken for the instances that a policy adds, and a policy may propose that a
//! board sleeps or wakes.

use core::ops::Range;
use core::time::Duration;
use std::collections::BTreeSet;

use super::Round;
use crate::base::bounded::Text;
use crate::base::id::NodeId;
use crate::interface::reason::CommandError;
use crate::parts::call_context::CallContext;
use crate::parts::failover::{AuthoritySnapshot, Failover};
use crate::service::scaling::{MANUAL, PolicyName};
use crate::service::spec::ServiceSpec;
use crate::state::change::ChangeOf;
use crate::state::power::{Cause, PowerPhase};
use crate::state::table::Row;
use crate::words::plain::clean;

/// A board stays awake for this long after a policy has asked for it.
const HELD_FOR: Duration = Duration::from_secs(10);
/// The minimum time from a board's last power change until a policy may put it to sleep. This limits wear.
const SLEEP_PAUSE: Duration = Duration::from_secs(60);

impl Failover {
    /// As master: wakes the boards that the new instances with these ordinals need. Returns the first ordinal that must
    /// wait.
    pub(in crate::parts::failover) fn wake_to_grow(
        &mut self,
        ctx: &CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        (blank, spec, ordinals): (&Row, &ServiceSpec, Range<u16>),
        without: &BTreeSet<NodeId>,
    ) -> Option<u16> {
        ctx.directory.newest().filter(|it| !it.table.power.is_empty())?;
        let (first, changes) = self.in_round(ctx, snapshot, |round| {
            let rows = ordinals.map(|ordinal| Row { ordinal, ..blank.clone() });
            let new = rows.filter(|row| round.table.row(&row.instance()).is_none());
            let (first, woken) =
                round.planner.clone().wanted_to_grow((new, spec), without, &round.sleepers());
            let wake = |node| round.wake(node, Cause::Capacity(spec.name.clone()));
            (first, woken.iter().filter_map(wake).collect::<Vec<_>>())
        })?;
        changes.into_iter().for_each(|what| self.change_power(what));
        first
    }

    /// As master: a policy wants a board awake, or asleep.
    ///
    /// # Errors
    /// Why nothing changes.
    pub(in crate::parts::failover) fn on_power_proposal(
        &mut self,
        ctx: &CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        (policy, why): (PolicyName, &str),
        (node, awake): (NodeId, bool),
    ) -> Result<(), CommandError> {
        let newest = ctx.directory.newest().filter(|_| snapshot.reign.is_some());
        let table = &newest.ok_or(CommandError::NotMaster)?.table;
        if *policy == *MANUAL || table.scales.iter().all(|it| *it.policy() != policy) {
            return Err(CommandError::Refused("no service has this policy".to_owned()));
        }
        let member = ctx.members.get(&node).filter(|it| it.record.can_sleep());
        member.ok_or_else(|| CommandError::Refused("that board never sleeps".to_owned()))?;
        if awake {
            self.power_clocks.held.retain(|_, until| ctx.now < *until);
            self.power_clocks.held.insert(node, ctx.now + HELD_FOR);
        }
        let cause = Cause::Policy(policy, Text::capped(&clean(why)));
        let change = self.in_round(ctx, snapshot, |round| match awake {
            true => round.sleepers().contains(&node).then(|| round.wake(&node, cause))?,
            false => round.sleep_proposed(node, cause),
        });
        change.flatten().into_iter().for_each(|what| self.change_power(what));
        Ok(())
    }
}

impl Round<'_> {
    /// Whether a policy asks for that board, or still waits for the instances for which it was woken.
    pub(super) fn is_held(&self, node: &NodeId) -> bool {
        let is_awaited = self.table.power_of(node).is_some_and(|it| match &it.cause {
            Cause::Capacity(service) => self.table.scale(service).is_some_and(|it| it.wanted > 0),
            _ => false,
        });
        is_awaited || self.clocks.held.get(node).is_some_and(|until| self.ctx.now < *until)
    }

    /// Applies the conditions for an idle board, except that the board need not be idle yet.
    fn sleep_proposed(&self, node: NodeId, cause: Cause) -> Option<ChangeOf> {
        let member = self.ctx.members.get(&node).filter(|_| self.ctx.members.is_up(&node))?;
        let is_allowed = member.record.power().abilities.sleep_after_s.is_some()
            && self.table.power_of(&node).is_none_or(|it| self.age(it) >= SLEEP_PAUSE)
            && self.is_calm()
            && self.is_unused(&node)
            && self.planner.clone().can_spare(node, &cause).is_ok();
        is_allowed.then(|| self.put(Self::begin(member, PowerPhase::Clearing, cause)))
    }
}
