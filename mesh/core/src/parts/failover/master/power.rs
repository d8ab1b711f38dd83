//! The master's decisions about power: which board sleeps, which is woken, and which is power-cycled.
//!
//! ```text
//! awake ─▶ clearing ─▶ suspending ─▶ asleep ─▶ waking ─▶ awake        down ─▶ cycling ─▶ awake
//!   ▲─────────┴────────────┘                     └─▶ lost                        └─▶ lost
//! ```
//!
//! Each step is a change of the placement table. Only the timers are not durable: a new master restarts each wait. None
//! of this affects a lease.

mod orders;
mod policies;
mod steps;

use core::cmp::Reverse;
use core::time::Duration;
use std::collections::BTreeMap;

use super::claim_decisions::NO_REQUEST;
use super::standby_choice::placer;
use crate::base::bounded::Text;
use crate::base::id::NodeId;
use crate::base::machine::Time;
use crate::parts::call_context::CallContext;
use crate::parts::failover::{AuthoritySnapshot, Failover, Notice};
use crate::policy::power::{PowerPlanner, has_unique_name};
use crate::state::change::{Change, ChangeOf};
use crate::state::members::Member;
use crate::state::power::{Cause, PowerPhase, PowerRecord, TRIES_MAX};
use crate::state::table::{Row, Table, VOTERS_MAX};
use crate::wire::WIRE_POWER;
use crate::wire::gossip::Liveness;

/// After a failure, the master does not repeat the action with that board for this long.
const FAULT_COOLDOWN: Duration = Duration::from_secs(600);
/// The first backoff for a sleeping board that has failed to wake. Its power switch may have been unreachable only
/// briefly.
const WAKE_PAUSE_MIN: Duration = Duration::from_secs(20);
/// For this long after it was woken for an instance, a board may get the instance without the usual wait.
const JUST_WOKEN: Duration = Duration::from_secs(60);
/// How long the master keeps a link to a board that it waits for.
const LINK_HOLD_TIME: Duration = Duration::from_secs(5);

/// The times that the table does not hold.
#[derive(Debug, Default)]
pub(in crate::parts::failover) struct PowerClocks {
    /// The revision of each record, and since when this board knows it.
    since: BTreeMap<NodeId, (u32, Time)>,
    /// The members that a policy wants awake, and until when.
    held: BTreeMap<NodeId, Time>,
}

/// The inputs of one round of decisions.
struct Round<'a> {
    ctx: &'a CallContext<'a>,
    table: &'a Table,
    planner: PowerPlanner<'a>,
    clocks: &'a PowerClocks,
    snapshot: &'a AuthoritySnapshot,
}

impl PowerClocks {
    /// Follows a newer table.
    pub(in crate::parts::failover) fn follow(&mut self, ctx: &CallContext<'_>) {
        let records = ctx.directory.newest().into_iter().flat_map(|it| &it.table.power);
        let since = |record: &PowerRecord| {
            let known =
                self.since.get(&record.node).filter(|(revision, _)| *revision == record.revision);
            (record.node, known.copied().unwrap_or((record.revision, ctx.now)))
        };
        self.since = records.map(since).collect();
    }

    /// Whether that board was just woken because the mesh needs it.
    pub(super) fn has_just_woken(&self, ctx: &CallContext<'_>, node: &NodeId) -> bool {
        let record = ctx.directory.newest().and_then(|it| it.table.power_of(node));
        record.is_some_and(|it| {
            it.phase == PowerPhase::Awake
                && it.tries > 0
                && !matches!(it.cause, Cause::Down(_))
                && self.age(it, ctx.now) < JUST_WOKEN
        })
    }

    fn age(&self, record: &PowerRecord, now: Time) -> Duration {
        self.since.get(&record.node).map_or(Duration::ZERO, |(_, since)| now.since(*since))
    }
}

impl Failover {
    /// As master: takes the next step with each board, and begins what is due.
    pub(super) fn govern_power(&mut self, ctx: &mut CallContext<'_>, snapshot: &AuthoritySnapshot) {
        let Some(table) = ctx.directory.newest().map(|it| &it.table) else { return };
        let is_used = || ctx.members.iter().any(|(_, it)| it.record.has_power_claims());
        if table.power.is_empty() && (!is_used() || ctx.members.below(WIRE_POWER).next().is_some())
        {
            return;
        }
        for record in table.power.iter().filter(|it| it.phase == PowerPhase::Waking) {
            // The master dials, because all boards that the waking board knows may be asleep by now.
            ctx.links.want_until(record.node, ctx.now + LINK_HOLD_TIME, ctx.now);
        }
        let changes = self.in_round(ctx, snapshot, |round| {
            let mut changes: Vec<_> =
                round.table.power.iter().filter_map(|it| round.step(it)).collect();
            if changes.is_empty() {
                let begun = round.unasked_sleeper().or_else(|| round.wake_wanted());
                changes.extend(begun.or_else(|| round.cycle_dead()).or_else(|| round.sleep_idle()));
            }
            changes
        });
        changes.into_iter().flatten().for_each(|what| self.change_power(what));
    }

    fn in_round<R>(
        &self,
        ctx: &CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        decide: impl FnOnce(&Round<'_>) -> R,
    ) -> Option<R> {
        let (table, placer) =
            (&ctx.directory.newest()?.table, placer(ctx, &self.pending(snapshot))?);
        let useless = |row: &Row| self.skipped_now(ctx, row);
        let planner = PowerPlanner::new(placer, table, snapshot.suspected.clone(), &useless);
        Some(decide(&Round { ctx, table, planner, clocks: &self.power_clocks, snapshot }))
    }

    fn change_power(&mut self, what: ChangeOf) {
        self.notices.push(Notice::Change(Box::new(Change { id: NO_REQUEST, what, order: None })));
    }
}

impl Round<'_> {
    fn age(&self, record: &PowerRecord) -> Duration {
        self.clocks.age(record, self.ctx.now)
    }

    /// The change that gives a board this record.
    fn put(&self, record: PowerRecord) -> ChangeOf {
        let base_revision = self.table.power_of(&record.node).map(|it| it.revision);
        ChangeOf::Power { node: record.node, made_for: base_revision, record: Some(record) }
    }

    /// The record with which a board begins a phase.
    fn begin(member: &Member, phase: PowerPhase, cause: Cause) -> PowerRecord {
        let (node, life, fault) = (member.record.node, member.incarnation(), Text::default());
        PowerRecord { node, revision: 0, phase, cause, life, by: None, tries: 0, fault }
    }

    /// The record that asks the next capable board to switch the power of `member`. None: no board can.
    fn next_try(&self, member: &Member, record: PowerRecord) -> Option<PowerRecord> {
        let able = match record.phase {
            PowerPhase::Cycling => {
                let cyclers = self.planner.cyclers(&member.record).into_iter();
                let may = |it: &&Member| {
                    record.cause == Cause::Ordered
                        || it.record.power().abilities.cycle_after_s.is_some()
                };
                cyclers.filter(may).map(|it| it.record.node).collect()
            }
            _ => self.planner.wakers(member),
        };
        let by = *able.get(usize::from(record.tries).checked_rem(able.len())?)?;
        let by = Some((by, self.ctx.incarnation_of(&by)?));
        Some(PowerRecord { by, tries: record.tries.saturating_add(1), ..record })
    }

    /// Begins to wake a board. A board in the phase `Lost` gets only one more try, and the mesh does not rely on it.
    fn wake(&self, node: &NodeId, cause: Cause) -> Option<ChangeOf> {
        let (member, known) = (self.ctx.members.get(node)?, self.table.power_of(node));
        let lost = known.filter(|it| it.phase == PowerPhase::Lost && cause != Cause::Ordered);
        let tries = lost.map_or(0, |it| it.tries.max(TRIES_MAX));
        let record = PowerRecord { tries, ..Self::begin(member, PowerPhase::Waking, cause) };
        Some(self.put(self.next_try(member, record)?))
    }

    /// The boards that could be woken: the strongest one first, and last those that have failed to wake.
    fn sleepers(&self) -> Vec<NodeId> {
        let ranked = self.table.power.iter().filter_map(|record| {
            let member = self.ctx.members.get(&record.node)?;
            let is_lost = record.phase == PowerPhase::Lost
                && member.record.power().is_asleep
                && self.age(record) >= wake_pause(record.tries);
            let can_wake = (record.phase == PowerPhase::Asleep || is_lost)
                && !self.table.is_drained(&record.node)
                && !self.planner.wakers(member).is_empty();
            can_wake.then(|| (is_lost, weakness(member), record.node))
        });
        let mut ranked: Vec<_> = ranked.collect();
        ranked.sort_unstable();
        ranked.into_iter().map(|(.., node)| node).collect()
    }

    fn wake_wanted(&self) -> Option<ChangeOf> {
        let sleepers = Some(self.sleepers()).filter(|all| !all.is_empty())?;
        let (node, cause) = self.planner.clone().wanted(&sleepers)?;
        self.wake(&node, cause)
    }

    /// Wakes a board that has fallen asleep although the master had cancelled that decision.
    fn unasked_sleeper(&self) -> Option<ChangeOf> {
        self.down().find_map(|member| {
            let known = self.table.power_of(&member.record.node);
            let should_be_awake = known
                .is_none_or(|it| it.phase == PowerPhase::Awake && it.life < member.incarnation());
            let is_unasked = should_be_awake && member.record.power().is_asleep;
            is_unasked.then(|| self.wake(&member.record.node, Cause::Unasked))?
        })
    }

    fn down(&self) -> impl Iterator<Item = &Member> {
        self.ctx.members.iter().map(|(_, it)| it).filter(|it| it.standing == Liveness::Down)
    }

    /// Whether a board that is down may be cycled without an order (rule `cycle-only-the-dead`).
    fn is_dead(&self, member: &Member) -> bool {
        let is_intended = |it: &Member| {
            let claims = it.record.power();
            claims.is_asleep || claims.is_off || self.table.is_draining_or_leaving(&it.record.node)
        };
        // This many boards are unlikely to hang at once: their network or their power has failed.
        let are_few =
            || self.down().filter(|it| !is_intended(it)).count() < self.ctx.members.up().count();
        member.standing == Liveness::Down
            && !is_intended(member)
            && are_few()
            && has_unique_name(self.ctx.members, &member.record)
    }

    fn cycle_dead(&self) -> Option<ChangeOf> {
        self.down().find_map(|member| {
            let known = self.table.power_of(&member.record.node);
            known.is_none_or(|it| it.phase == PowerPhase::Awake).then_some(())?;
            let cyclers = self.planner.cyclers(&member.record).into_iter();
            let after = cyclers.filter_map(|it| it.record.power().abilities.cycle_after_s).min()?;
            let seconds =
                u32::try_from(self.ctx.now.since(member.since).as_secs()).unwrap_or(u32::MAX);
            (seconds >= after && self.is_dead(member)).then_some(())?;
            let record = Self::begin(member, PowerPhase::Cycling, Cause::Down(seconds));
            Some(self.put(self.next_try(member, record)?))
        })
    }

    /// Sends one idle board to sleep: first one without a vote, and of those the weakest.
    fn sleep_idle(&self) -> Option<ChangeOf> {
        if !self.is_calm() {
            return None;
        }
        let idle = self.ctx.members.up().filter_map(|(node, member)| {
            let claims = member.record.power();
            let cause =
                Cause::Idle { percent: claims.idle?, seconds: claims.abilities.sleep_after_s? };
            self.is_unused(node).then_some((member, cause))
        });
        let mut idle: Vec<_> = idle.collect();
        idle.sort_by_key(|(it, _)| {
            let node = &it.record.node;
            let roles = (*node == self.ctx.me.id(), self.table.voters.contains(node));
            (roles, !self.table.is_clear(node), Reverse(weakness(it)))
        });
        let (member, cause) = idle
            .into_iter()
            .find(|(it, cause)| self.planner.clone().can_spare(it.record.node, cause).is_ok())?;
        Some(self.put(Self::begin(member, PowerPhase::Clearing, cause)))
    }

    /// Whether a board may begin to go to sleep now.
    fn is_calm(&self) -> bool {
        let is_busy = self.table.power.iter().any(|it| it.is_falling_asleep() || it.is_waking());
        !is_busy && self.snapshot.changing.is_empty() && self.is_stable()
    }

    /// Whether a board runs no instance, nobody waits for it, and its last sleep has not failed.
    fn is_unused(&self, node: &NodeId) -> bool {
        let is_blocked = self.table.power_of(node).is_some_and(|it| {
            it.phase != PowerPhase::Awake
                || it.tries == 0 && !it.fault.is_empty() && self.age(it) < FAULT_COOLDOWN
        });
        let runs = self.table.rows.iter().any(|row| row.active == *node && row.needs(node));
        // An operator works on a board that is drained.
        !is_blocked && !runs && !self.table.is_draining_or_leaving(node) && !self.is_held(node)
    }

    /// Whether the mesh is stable: three voters are up, and no standby is being replaced or checked.
    fn is_stable(&self) -> bool {
        let is_settled = |row: &Row| {
            let is_checked = |it: NodeId| row.able.is_some() || !self.ctx.members.is_up(&it);
            row.retiring || row.fill.is_none() && row.standby.is_none_or(is_checked)
        };
        let is_reached =
            |it: &NodeId| self.ctx.members.is_up(it) && !self.snapshot.suspected.contains(it);
        self.table.incoming.is_none()
            && self.table.voters.len() == VOTERS_MAX
            && self.table.voters.iter().all(is_reached)
            && self.table.rows.iter().all(is_settled)
    }
}

/// The pause after this many tries to wake a board. It doubles with each further try.
fn wake_pause(tries: u8) -> Duration {
    let factor = 2_u32.saturating_pow(tries.saturating_sub(TRIES_MAX).into());
    WAKE_PAUSE_MIN.saturating_mul(factor).min(FAULT_COOLDOWN)
}

/// Sorts boards, the most useful one first.
fn weakness(member: &Member) -> impl Ord + use<> {
    let (record, board) = (&member.record, &member.record.board);
    (record.link_cost, Reverse((board.class, board.cores)), record.node)
}
