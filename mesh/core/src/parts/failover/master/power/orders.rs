//! The orders of `hedgerow power`, and orders for services that wait until a board has woken.

use super::Round;
use crate::base::id::NodeId;
use crate::interface::reason::CommandError;
use crate::parts::call_context::CallContext;
use crate::parts::failover::master::order_decisions::Decided;
use crate::parts::failover::{AuthoritySnapshot, Failover};
use crate::policy::power::has_unique_name;
use crate::service::order::Action;
use crate::service::spec::ServiceSpec;
use crate::state::change::ChangeOf;
use crate::state::members::Member;
use crate::state::power::{Cause, PowerPhase, PowerVerb};
use crate::wire::gossip::Liveness;

impl Failover {
    /// As master: the change for an operator's order, or the reason why there is none.
    pub(in crate::parts::failover) fn decide_power(
        &self,
        ctx: &CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        node: NodeId,
        verb: PowerVerb,
    ) -> Decided {
        let member = ctx.members.get(&node).filter(|it| it.standing != Liveness::Left);
        let member = member.ok_or(CommandError::NoBoard(node))?;
        let decided = self.in_round(ctx, snapshot, |round| match verb {
            PowerVerb::Sleep => round.order_sleep(member),
            PowerVerb::Wake => round.order_wake(member),
            PowerVerb::Cycle => round.order_cycle(member),
        });
        decided.ok_or(CommandError::NoMaster)?
    }

    /// As master: wakes a board for an order that lacks capacity. Returns whether the order should wait for a waking
    /// board.
    pub(in crate::parts::failover) fn wakes_for_order(
        &mut self,
        ctx: &CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        action: &Action,
    ) -> bool {
        let wanted = match action {
            Action::Run(spec) => Some((&**spec, spec.later.placement.instances())),
            Action::Scale { service, count } => {
                let first = ctx.directory.newest().and_then(|it| it.table.rows_of(service).first());
                first.and_then(|row| Some((ctx.specs.get(&row.spec)?, *count)))
            }
            _ => None,
        };
        wanted.is_some_and(|(spec, count)| self.wakes_for(ctx, snapshot, spec, count))
    }

    /// As master: wakes boards until one board is waking for each instance that a service lacks. Returns whether any
    /// board is waking.
    pub(in crate::parts::failover) fn wakes_for(
        &mut self,
        ctx: &CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        spec: &ServiceSpec,
        count: u16,
    ) -> bool {
        let decided = self.in_round(ctx, snapshot, |round| {
            let mut planner = round.planner.clone();
            let waking = round.table.power.iter().filter(|it| it.is_waking());
            let waking = waking.filter(|it| planner.has_capacity(spec, it.node)).count();
            let lacking = usize::from(count).saturating_sub(round.table.rows_of(&spec.name).len());
            let asleep = round.sleepers().into_iter().filter(|it| round.table.is_resting(it));
            let next = asleep
                .filter(|_| waking < lacking.max(1))
                .find(|it| planner.has_capacity(spec, *it));
            (
                waking > 0,
                next.and_then(|node| round.wake(&node, Cause::Capacity(spec.name.clone()))),
            )
        });
        let (is_waking, change) = decided.unwrap_or_default();
        let waits = is_waking || change.is_some();
        change.into_iter().for_each(|what| self.change_power(what));
        waits
    }
}

impl Round<'_> {
    /// An empty change. The placement table only records the order.
    fn nothing() -> ChangeOf {
        ChangeOf::Rows(Vec::new())
    }

    fn phase_of(&self, member: &Member) -> PowerPhase {
        self.table.power_of(&member.record.node).map_or(PowerPhase::Awake, |it| it.phase)
    }

    fn order_sleep(&self, member: &Member) -> Decided {
        let (node, name) = (member.record.node, &member.record.name);
        match self.phase_of(member) {
            PowerPhase::Clearing | PowerPhase::Suspending | PowerPhase::Asleep => {
                return Ok(Self::nothing());
            }
            PowerPhase::Awake if member.standing == Liveness::Up => {}
            _ => return Err(CommandError::Refused(format!("{name} cannot sleep: it is not up"))),
        }
        if let Some(other) = self.table.power.iter().find(|it| it.is_falling_asleep()) {
            let other = self.ctx.name_of(&other.node);
            let why = format!("{other} is going to sleep: try again when it sleeps");
            return Err(CommandError::Told("busy", why));
        }
        let spared = self.planner.clone().can_spare(node, &Cause::Ordered);
        spared.map_err(|why| {
            CommandError::Told("still-needed", format!("{name} stays awake: {why}"))
        })?;
        Ok(self.put(Self::begin(member, PowerPhase::Clearing, Cause::Ordered)))
    }

    fn order_wake(&self, member: &Member) -> Decided {
        let (node, name) = (member.record.node, &member.record.name);
        match (self.phase_of(member), member.standing) {
            (PowerPhase::Awake, Liveness::Up) => Ok(Self::nothing()),
            (_, Liveness::Up) => Ok(self.put(Self::begin(member, PowerPhase::Awake, Cause::Ordered))),
            _ => self.wake(&node, Cause::Ordered).ok_or_else(|| {
                CommandError::Refused(format!(
                    "no board that is up can wake {name}: that needs `wake_on_lan` on {name} and a board in its \
                     network, or a board with `on` under `[power.of.{name}]`"
                ))
            }),
        }
    }

    fn order_cycle(&self, member: &Member) -> Decided {
        let name = &member.record.name;
        let why = if member.standing == Liveness::Up {
            "it is up. Only a board that is down can be power-cycled".to_owned()
        } else if self.table.is_resting(&member.record.node) {
            "it sleeps. Wake it instead".to_owned()
        } else if self.phase_of(member) == PowerPhase::Cycling {
            "it is being power-cycled, and may be booting. Try again in five minutes".to_owned()
        } else if !has_unique_name(self.ctx.members, &member.record) {
            "another board has the same name, and the hook could affect that board".to_owned()
        } else {
            let record = Self::begin(member, PowerPhase::Cycling, Cause::Ordered);
            if let Some(record) = self.next_try(member, record) {
                return Ok(self.put(record));
            }
            format!("no board that is up has `cycle` under `[power.of.{name}]`")
        };
        Err(CommandError::Refused(format!("{name} is not power-cycled: {why}")))
    }
}
