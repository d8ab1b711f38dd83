//! Power management on this board: the board announces its abilities and when it is idle, and runs the hooks that the
//! placement table assigns to it.
//!
//! ```text
//! the table says `suspending` ─▶ the record says `asleep` ─▶ the hook runs ─▶ the clock jumps ─▶ a new record, new links
//! ```
//!
//! A hook may return before the board sleeps, or after the board has woken. So only a jump of the lease clock proves a
//! sleep.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use super::{Node, Parts, Phase};
use crate::base::bounded::Text;
use crate::base::id::{Incarnation, NodeId};
use crate::base::machine::{Time, Timeout};
use crate::interface::effects::Effects;
use crate::interface::io::{Effect, Event};
use crate::interface::power::{Hook, PowerEvent, PowerView, Switch, SwitchId};
use crate::policy::placement::Placer;
use crate::policy::power::{
    Indispensable, PowerPlanner, can_cycle, can_switch_on, has_unique_name, ipv4_of,
};
use crate::state::members::Member;
use crate::state::power::{Cause, PowerPhase, PowerRecord};
use crate::trust::power::PowerClaims;
use crate::wire::gossip::Liveness;
use crate::wire::power::HookFailed;

/// The time between two polls while something is in progress.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// If no call has come for this time, the board has slept.
const CLOCK_JUMP_MIN: Duration = Duration::from_secs(2);
/// How long after the start of its hook a board must sleep.
const SUSPEND_TIMEOUT: Duration = Duration::from_secs(60);
/// The time between two magic packets. The first one may come before the board sleeps.
const PACKET_INTERVAL: Duration = Duration::from_secs(2);
/// How long links to the voters are wanted after a sleep, and to the master for a report.
const LINK_HOLD_TIME: Duration = Duration::from_secs(30);

/// This board's state for sleeping, and for switching other boards.
#[derive(Debug, Default)]
pub(super) struct Power {
    /// The revision of each record that this board has seen. None before the first table.
    seen: Option<BTreeMap<NodeId, u32>>,
    /// The hooks that the table asks of this board.
    tasks: BTreeMap<NodeId, Task>,
    /// The decision by which this board goes to sleep, and when the hook began (None: the hook has not begun).
    sleep: Option<(SwitchId, Option<Time>)>,
    /// Since when this board is idle, and the highest use of its processors since then.
    idle: Option<(Time, u8)>,
    poll_at: Option<Time>,
}

#[derive(Debug)]
struct Task {
    id: SwitchId,
    /// When to send the next magic packet.
    resend_at: Option<Time>,
    failure: Option<HookFailed>,
}

impl Node {
    pub(super) fn on_power_update(&mut self, now: Time, update: PowerEvent, out: &mut Effects) {
        match update {
            PowerEvent::Abilities(abilities) if abilities == self.me.record().power().abilities => {
            }
            PowerEvent::Abilities(abilities) => {
                self.power.idle = None;
                self.update_power_claims(now, out, |claims| {
                    (claims.abilities, claims.idle) = (abilities, None)
                });
            }
            PowerEvent::Reboots => self.announce_reboot(now, out),
            PowerEvent::Used(percent) => self.record_cpu_usage(now, percent, out),
            PowerEvent::Failed { task, why } => self.fail_switch(now, task, &why, out),
        }
    }

    /// Whether this board has announced that it sleeps.
    pub(super) fn is_asleep(&self) -> bool {
        self.power.sleep.is_some()
    }

    /// Ends the sleep of this board if the call before this one was long ago. Returns whether it has slept.
    pub(super) fn detect_resume(&mut self, now: Time, before: Time, out: &mut Effects) -> bool {
        let has_slept = self.power.sleep.is_some_and(|(_, began)| began.is_some())
            && now.since(before) >= CLOCK_JUMP_MIN;
        if has_slept {
            // The peers have closed these connections, but the transport may not notice: its timers may have been
            // suspended too.
            self.links
                .connected()
                .into_iter()
                .for_each(|peer| out.push(Effect::Disconnect { peer }));
            self.end_sleep(now, out);
        }
        has_slept
    }

    /// Announces that the computer shuts down on purpose, so that no other board power-cycles it.
    pub(super) fn announce_shutdown(&mut self, now: Time, out: &mut Effects) {
        if self.members.iter().any(|(_, it)| can_cycle(&it.record, self.me.record())) {
            self.update_power_claims(now, out, |claims| claims.is_off = true);
        }
    }

    /// Applies a newer table: reports each power decision, and starts the tasks of this board.
    pub(super) fn follow_power(&mut self, now: Time, out: &mut Effects) {
        let Some(records) = self.directory.newest().map(|it| it.table.power.clone()) else {
            return;
        };
        let seen =
            self.power.seen.replace(records.iter().map(|it| (it.node, it.revision)).collect());
        // If a hook hangs, the master writes `asleep` before the hook fails.
        let is_open = |task: &Task| {
            records.iter().any(|it| {
                it.node == task.id.node
                    && (it.revision == task.id.revision || it.phase == PowerPhase::Asleep)
            })
        };
        self.power.tasks.retain(|_, task| is_open(task));
        for record in records {
            if seen.as_ref().is_some_and(|seen| seen.get(&record.node) == Some(&record.revision)) {
                continue;
            }
            if seen.is_some() {
                let power = record.view(&|node| self.name_of(node));
                let (node, name) = (record.node, self.name_of(&record.node));
                out.push(Effect::Event(Event::Power { node, name, power }));
            }
            if record.by.is_some_and(|(by, incarnation)| {
                by == self.me.id() && self.me.is_of_this_life(incarnation)
            }) {
                self.begin_switch(now, &record, out);
            }
        }
    }

    pub(super) fn power_timeout(&self) -> Option<Timeout> {
        self.power.poll_at.map(|at| Timeout { at, reason: "power" })
    }

    /// Runs the hook `suspend`, repeats magic packets, and tells the master what has failed.
    pub(super) fn run_power(&mut self, now: Time, out: &mut Effects) {
        match self.power.sleep {
            Some((task, None)) => {
                self.power.sleep = Some((task, Some(now)));
                self.switch(task, Hook::Suspend, out);
            }
            Some((task, Some(began))) if now.since(began) >= SUSPEND_TIMEOUT => {
                self.fail_switch(now, task, "the hook `suspend` has not suspended the board", out);
            }
            _ => {}
        }
        let mut tasks = core::mem::take(&mut self.power.tasks);
        for task in tasks.values_mut() {
            if let Some(failure) = &task.failure {
                self.report(now, failure, out);
            } else if task.resend_at.is_some_and(|at| now >= at) {
                task.resend_at = Some(now + PACKET_INTERVAL);
                let packet = self.members.get(&task.id.node).and_then(magic_packet);
                packet.into_iter().for_each(|hook| self.switch(task.id, hook, out));
            }
        }
        let is_busy = tasks.values().any(|it| it.failure.is_some() || it.resend_at.is_some());
        self.power.tasks = tasks;
        self.power.poll_at = (is_busy || self.is_asleep()).then_some(now + POLL_INTERVAL);
    }

    /// The last decision about the power of a member.
    pub(super) fn power_view(&self, node: &NodeId) -> Option<PowerView> {
        Some(self.directory.newest()?.table.power_of(node)?.view(&|node| self.name_of(node)))
    }

    /// Why a board that has a hook to sleep is awake now. The sentence follows the name of the board.
    pub(super) fn why_awake(&self, member: &Member) -> Option<String> {
        let (node, claims) = (member.record.node, member.record.power());
        let table = &self.directory.newest()?.table;
        let is_awake = self.members.is_up(&node) && !table.is_draining_or_leaving(&node);
        (claims.abilities.can_sleep && is_awake).then_some(())?;
        let placer = Placer::of(&self.members, &self.specs, &self.directory)?;
        let planner = PowerPlanner::new(placer, table, BTreeSet::new(), &|_| Vec::new());
        let runs = table.rows.iter().find(|row| row.active == node && row.needs(&node));
        let why = match (runs, claims.abilities.sleep_after_s) {
            (_, None) => Indispensable::OnlyByOrder,
            (Some(row), _) => Indispensable::Runs(row.instance().to_string()),
            (None, Some(seconds)) => {
                let percent = claims.abilities.idle_percent;
                let spared = planner.can_spare(node, &Cause::Idle { percent, seconds });
                spared
                    .err()
                    .or(claims.idle.is_none().then_some(Indispensable::Busy { percent, seconds }))?
            }
        };
        Some(format!("does not sleep now: {why}"))
    }

    /// Whether a member is silent on purpose.
    pub(super) fn sleeps(&self, member: &Member) -> bool {
        let record = self.directory.newest().and_then(|it| it.table.power_of(&member.record.node));
        let is_claimed = || member.record.power().is_asleep;
        member.standing == Liveness::Down
            && record
                .filter(|it| it.phase != PowerPhase::Awake)
                .map_or_else(is_claimed, PowerRecord::is_asleep)
    }

    /// Checks a power task from the table against what this board knows, and starts the task.
    fn begin_switch(&mut self, now: Time, record: &PowerRecord, out: &mut Effects) {
        let id = SwitchId { node: record.node, revision: record.revision };
        let (me, board) = (self.me.record(), self.members.get(&id.node));
        let is_reachable = self.members.is_up(&id.node) && self.links.is_usable(&id.node);
        let hook = match (record.phase, board) {
            (PowerPhase::Suspending, _) if id.node == me.node && me.can_sleep() => {
                Ok(Hook::Suspend)
            }
            // A hook may switch a board off before it switches it on.
            (PowerPhase::Waking, _) if is_reachable => Err("it still answers"),
            (PowerPhase::Waking, Some(board))
                if can_switch_on(me, &board.record)
                    && has_unique_name(&self.members, &board.record) =>
            {
                Ok(Hook::On)
            }
            (PowerPhase::Waking, Some(board)) => {
                magic_packet(board).ok_or("there is no way to wake it")
            }
            // Rule `cycle-only-the-dead`.
            (PowerPhase::Cycling, _) if is_reachable => Err("it still answers"),
            (PowerPhase::Cycling, Some(board)) if can_cycle(me, &board.record) => Ok(Hook::Cycle),
            _ => Err("there is no such hook"),
        };
        let resend_at =
            matches!(hook, Ok(Hook::MagicPacket { .. })).then_some(now + PACKET_INTERVAL);
        self.power.tasks.insert(id.node, Task { id, resend_at, failure: None });
        self.power.poll_at = Some(now + POLL_INTERVAL);
        match hook {
            Ok(Hook::Suspend) => {
                // The hook runs at the next poll, after the record was sent.
                self.power.sleep = Some((id, None));
                self.update_power_claims(now, out, |claims| claims.is_asleep = true);
            }
            Ok(hook) => self.switch(id, hook, out),
            Err(why) => self.fail_switch(now, id, why, out),
        }
    }

    fn switch(&self, task: SwitchId, hook: Hook, out: &mut Effects) {
        out.push(Effect::Switch(Switch { task, board: self.name_of(&task.node), how: hook }));
    }

    fn fail_switch(&mut self, now: Time, id: SwitchId, why: &str, out: &mut Effects) {
        if id.node == self.me.id() {
            // A hook that returns after the sleep may seem to have taken too long.
            if self.power.sleep.is_none_or(|(task, _)| task != id) && self.me.record().can_sleep() {
                return;
            }
            self.end_sleep(now, out);
        }
        if let Some(task) = self.power.tasks.get_mut(&id.node).filter(|it| it.id == id) {
            task.failure = Some(HookFailed { task: id, why: Text::capped(why) });
            self.power.poll_at = Some(now + POLL_INTERVAL);
        }
    }

    fn report(&mut self, now: Time, failure: &HookFailed, out: &mut Effects) {
        let snapshot = self.snapshot(now);
        let (Parts { failover, .. }, mut ctx) = self.ctx(now, out);
        for master in snapshot.masters() {
            if master == ctx.me.id() {
                failover.on_hook_failed(&ctx, &snapshot, master, failure);
            } else {
                ctx.links.want_until(master, now + LINK_HOLD_TIME, now);
                ctx.send(master, failure.clone());
            }
        }
    }

    fn end_sleep(&mut self, now: Time, out: &mut Effects) {
        (self.power.sleep, self.power.idle) = (None, None);
        self.update_power_claims(now, out, |claims| {
            (claims.is_asleep, claims.idle) = (false, None)
        });
        // All neighbours of this board on the membership rings may be asleep by now.
        for voter in self.snapshot(now).masters().into_iter().filter(|it| *it != self.me.id()) {
            self.links.want_until(voter, now + LINK_HOLD_TIME, now);
        }
        self.links.retry_now(now);
    }

    fn record_cpu_usage(&mut self, now: Time, percent: u8, out: &mut Effects) {
        let PowerClaims { abilities, idle: announced, .. } = self.me.record().power();
        let Some(after) =
            abilities.sleep_after_s.filter(|_| abilities.can_sleep && !self.is_asleep())
        else {
            return;
        };
        let runs = self.failover.assignments().any(|(_, it)| !it.row.retiring);
        let (since, peak) = self.power.idle.unwrap_or((now, 0));
        self.power.idle =
            (!runs && percent <= abilities.idle_percent).then_some((since, peak.max(percent)));
        let idle_long_enough =
            self.power.idle.filter(|_| now.since(since).as_secs() >= u64::from(after));
        // Each new record goes to all members, so the value stays as it was announced.
        self.update_power_claims(now, out, |claims| {
            claims.idle = idle_long_enough.map(|(_, peak)| announced.unwrap_or(peak))
        });
    }

    /// Changes what the record of this board says about power, and announces that.
    pub(super) fn update_power_claims(
        &mut self,
        now: Time,
        out: &mut Effects,
        change: impl FnOnce(&mut PowerClaims),
    ) {
        let mut claims = self.me.record().power();
        change(&mut claims);
        if self.me.set_power(&claims) && self.phase == Phase::Running {
            self.raise_incarnation(now, Incarnation(0), out);
        }
    }
}

fn magic_packet(board: &Member) -> Option<Hook> {
    let mac = board.record.power().abilities.wake_mac?;
    Some(Hook::MagicPacket { mac, addresses: ipv4_of(&board.record) })
}
