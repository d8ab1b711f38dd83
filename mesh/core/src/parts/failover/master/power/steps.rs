//! The next step for a board with a power record, when its present phase has succeeded, failed or timed out.

use core::time::Duration;

use super::Round;
use crate::base::bounded::Text;
use crate::base::id::NodeId;
use crate::parts::call_context::CallContext;
use crate::parts::failover::{AuthoritySnapshot, Failover};
use crate::state::change::ChangeOf;
use crate::state::members::Member;
use crate::state::power::{Cause, PowerPhase, PowerRecord, TRIES_MAX};
use crate::wire::power::HookFailed;

/// How long the roles of a board may take to move.
const CLEARING_MAX: Duration = Duration::from_secs(600);
/// How long a board may take to announce that it sleeps.
const SUSPENDING_MAX: Duration = Duration::from_secs(30);
/// How long a board that is still up, although it should sleep, has to report that its hook has failed.
const FAULT_REPORT_TIMEOUT: Duration = Duration::from_secs(3);
/// The time between two tries to wake a board. So a board has two minutes to boot.
const WAKE_RETRY: Duration = Duration::from_secs(40);
/// The time between two power cycles. A power cycle during a boot would restart that boot.
const CYCLE_RETRY: Duration = Duration::from_secs(300);
/// How long the placement table keeps the reason why a board is awake.
const KEPT_FOR: Duration = Duration::from_secs(3600);

impl Round<'_> {
    pub(super) fn step(&self, record: &PowerRecord) -> Option<ChangeOf> {
        let (node, age) = (record.node, self.age(record));
        let member = self.ctx.members.get(&node);
        if self.ctx.members.has_left(&node)
            || age >= KEPT_FOR && (record.phase == PowerPhase::Awake || member.is_none())
        {
            return Some(ChangeOf::Power { node, made_for: Some(record.revision), record: None });
        }
        let member = member?;
        let is_up = self.ctx.members.is_up(&node);
        // After a restart, this board assumes that every member in its journal is up.
        let is_back = is_up && member.incarnation() > record.life;
        let next = match record.phase {
            PowerPhase::Awake => None,
            PowerPhase::Clearing => self.clear(member, record),
            PowerPhase::Suspending if !is_up => Some(enter(member, record, PowerPhase::Asleep)),
            PowerPhase::Suspending => (age >= SUSPENDING_MAX)
                .then(|| stay_awake(member, record, "it has not begun to sleep")),
            PowerPhase::Asleep => {
                let has_reported = self.ctx.now.since(member.since) >= FAULT_REPORT_TIMEOUT;
                (is_back && has_reported)
                    .then(|| Self::begin(member, PowerPhase::Awake, Cause::Unasked))
            }
            _ if is_back => Some(PowerRecord {
                fault: Text::default(),
                ..enter(member, record, PowerPhase::Awake)
            }),
            PowerPhase::Waking if age >= WAKE_RETRY => Some(self.retry(member, record, None)),
            PowerPhase::Cycling if age >= CYCLE_RETRY => Some(self.retry(member, record, None)),
            PowerPhase::Waking | PowerPhase::Cycling | PowerPhase::Lost => None,
        };
        next.map(|next| self.put(next))
    }

    /// The next step for a board whose roles are moving away. The mesh may need the board again by now.
    fn clear(&self, member: &Member, record: &PowerRecord) -> Option<PowerRecord> {
        let node = record.node;
        if !self.ctx.members.is_up(&node) {
            return Some(stay_awake(member, record, "it has gone down before it could sleep"));
        }
        if let Err(why) = self.planner.clone().can_spare(node, &record.cause) {
            return Some(stay_awake(member, record, &why.to_string()));
        }
        let is_named = self.snapshot.pending.iter().any(|row| row.needs(&node));
        if self.table.is_clear(&node) && !is_named && self.is_stable() {
            let by = Some((node, member.incarnation()));
            return Some(PowerRecord { by, ..enter(member, record, PowerPhase::Suspending) });
        }
        let is_late = self.age(record) >= CLEARING_MAX;
        is_late.then(|| stay_awake(member, record, "its roles have not moved within ten minutes"))
    }

    /// Lets the next capable board try, or marks `member` as lost. `fault`: the hook has failed, as opposed to having
    /// had no effect.
    fn retry(&self, member: &Member, record: &PowerRecord, fault: Option<&str>) -> PowerRecord {
        let is_cycle = record.phase == PowerPhase::Cycling;
        // An operator orders one cycle.
        let is_over = is_cycle
            && if record.cause == Cause::Ordered { fault.is_none() } else { !self.is_dead(member) };
        let record = PowerRecord {
            fault: fault.map_or(record.fault.clone(), Text::capped),
            ..record.clone()
        };
        let next = self.next_try(member, record.clone()).filter(|next| {
            let repeats_failure = fault.is_some() && next.by == record.by;
            record.tries < TRIES_MAX && !is_over && !repeats_failure
        });
        next.unwrap_or_else(|| {
            let silent = format!("it has not answered after try {}", record.tries);
            let fault = Text::capped(fault.unwrap_or(&silent));
            PowerRecord { phase: PowerPhase::Lost, by: None, fault, ..record }
        })
    }

    fn after_failure(&self, from: NodeId, failed: &HookFailed) -> Option<ChangeOf> {
        let node = failed.task.node;
        let (record, member) = (self.table.power_of(&node)?, self.ctx.members.get(&node)?);
        let why = format!("on {}, {}", self.ctx.name_of(&from), failed.why);
        let is_ordered =
            record.by.is_some_and(|(by, _)| by == from) && record.revision == failed.task.revision;
        let next = match record.phase {
            // The board announces its sleep before it runs the hook, so the record may be `Asleep` already.
            PowerPhase::Asleep
                if from == node && record.revision == failed.task.revision.wrapping_add(1) =>
            {
                stay_awake(member, record, &failed.why)
            }
            PowerPhase::Suspending if is_ordered => stay_awake(member, record, &failed.why),
            PowerPhase::Waking | PowerPhase::Cycling if is_ordered => {
                self.retry(member, record, Some(&why))
            }
            _ => return None,
        };
        Some(self.put(next))
    }
}

impl Failover {
    /// As master: a board could not do what the table asks of it.
    pub(crate) fn on_hook_failed(
        &mut self,
        ctx: &CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        from: NodeId,
        failed: &HookFailed,
    ) {
        let decide = |_| self.in_round(ctx, snapshot, |round| round.after_failure(from, failed))?;
        if let Some(what) = snapshot.reign.and_then(decide) {
            self.change_power(what);
        }
    }
}

/// The record with the next phase of the same decision.
fn enter(member: &Member, record: &PowerRecord, phase: PowerPhase) -> PowerRecord {
    PowerRecord { phase, life: member.incarnation(), by: None, ..record.clone() }
}

fn stay_awake(member: &Member, record: &PowerRecord, why: &str) -> PowerRecord {
    PowerRecord { fault: Text::capped(why), ..enter(member, record, PowerPhase::Awake) }
}
