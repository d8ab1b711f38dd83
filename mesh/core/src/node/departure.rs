//! Leaving the mesh on purpose: no service is interrupted, and the remaining boards keep a quorum.
//!
//! ```text
//! asking ──master: go──▶ leaving ──services gone, master: go──▶ left
//!    │                      │
//!    └── refused: nothing   └── too slow: this board stays after all
//!        has moved
//! ```
//!
//! A board that is leaving counts as drained: the services that it runs or stands by for move, and another
//! board becomes voter in its place if there is one. A board that was switched off while it was leaving finds
//! itself listed as leaving after its restart. It then tells the master that it stays.

use core::time::Duration;

use super::{Node, Parts, Phase};
use crate::base::id::{NodeId, OpId};
use crate::base::machine::{Time, Timeout};
use crate::interface::effects::Effects;
use crate::interface::io::{Effect, Event, Reply};
use crate::interface::journal::Record;
use crate::interface::reason::{CommandError, Moved, StayReason};
use crate::parts::copies::Source;
use crate::parts::ops::Purpose;
use crate::service::order::Instance;
use crate::state::members::Member;
use crate::state::table::Row;
use crate::wire::authority::{Clearance, Depart, Departure as Answer, Intent};
use crate::wire::gossip::Liveness;

/// The time between two questions to the master.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// An answer to an older question may be out of date.
const ANSWER_AGE_MAX: Duration = Duration::from_secs(1);
/// How long the master must say that it needs this board. A single lost heartbeat can be the reason for one
/// such answer.
const NEEDED_FOR: Duration = Duration::from_secs(1);
/// How long no master may answer until leaving fails.
const MASTER_TIMEOUT: Duration = Duration::from_secs(8);
/// How long services may take until they can move, and then again until they have moved. Enough for two moves
/// and a pause.
const MOVE_TIMEOUT: Duration = Duration::from_secs(60);
/// A service may need minutes to stop. So leaving does not fail during a handover, or within this time after it.
const AFTER_HANDOVER: Duration = Duration::from_secs(20);
/// How long the actives have to replace this board as standby, if another board can be standby. It is longer
/// than [`ANSWER_AGE_MAX`], because an answer does not say which question it answers.
const REPLACED_WITHIN: Duration = Duration::from_secs(2);

/// The progress of leaving.
#[derive(Default, Debug)]
pub(super) struct Departure {
    in_progress: Option<Attempt>,
    ask_at: Time,
    /// Whether the operator has received the outcome of the last attempt.
    is_answered: bool,
}

/// A placement table row that names this board, and its revision.
type Role = (Instance, u64);

#[derive(Debug)]
struct Attempt {
    command: OpId,
    /// Whether the master lists this board as leaving. Nothing moves earlier.
    leaves: bool,
    /// The rows that name this board, in the newest table that lists the board as leaving, and the time of their last
    /// change.
    roles: Option<(Vec<Role>, Time)>,
    until: Time,
    /// Since when the master has not answered.
    unanswered_since: Option<Time>,
    needed_since: Option<Time>,
    /// The last answer of the master.
    answer: Option<Clearance>,
}

impl Node {
    pub(super) fn begin_to_leave(
        &mut self,
        now: Time,
        command: OpId,
        force: bool,
        out: &mut Effects,
    ) {
        if force {
            self.stay(CommandError::Forced, out);
            return self.leave(command, out);
        }
        if self.is_alone() {
            return match self.blocking_instance(now, false) {
                None => self.leave(command, out),
                Some(instance) => {
                    let reply = services_stay(&instance, Moved::Nothing).into();
                    out.push(Effect::Reply { op: command, reply });
                }
            };
        }
        if self.departure.in_progress.is_some() {
            let reply = CommandError::LeavingAlready.into();
            return out.push(Effect::Reply { op: command, reply });
        }
        self.departure.is_answered = true;
        self.departure.in_progress = Some(Attempt {
            command,
            leaves: false,
            roles: None,
            until: now + MOVE_TIMEOUT,
            unanswered_since: None,
            needed_since: None,
            answer: None,
        });
        self.run_departure(now, out);
    }

    pub(super) fn departure_timeout(&self) -> Option<Timeout> {
        let has_work = self.departure.in_progress.is_some() || self.is_listed();
        has_work.then_some(Timeout { at: self.departure.ask_at, reason: "departure" })
    }

    pub(super) fn run_departure(&mut self, now: Time, out: &mut Effects) {
        self.departure.ask_at = now + RETRY_INTERVAL;
        let roles = self.is_listed().then(|| self.roles());
        if let (Some(attempt), Some(roles)) = (&mut self.departure.in_progress, roles)
            && attempt.leaves
            && attempt.roles.as_ref().is_none_or(|(known, _)| *known != roles)
        {
            attempt.roles = Some((roles, now));
        }
        if let Some(attempt) = &mut self.departure.in_progress
            && self.failover.is_handing_over()
        {
            attempt.until = attempt.until.max(now + AFTER_HANDOVER);
        }
        let Some(attempt) = &self.departure.in_progress else {
            if !core::mem::replace(&mut self.departure.is_answered, true) {
                out.push(Effect::Event(Event::Stays));
            }
            return self.ask_to_leave(now, Intent::Stays, out);
        };
        if let Some(why) = self.reason_to_stay(now, attempt) {
            return self.stay(why, out);
        }
        let leaves = attempt.leaves;
        if let Some(instance) = self.blocking_stopped_instance(now, leaves) {
            // A stopped service does not move, so waiting does not help.
            return self.stay(services_stay(&instance, Moved::Nothing), out);
        }
        if !leaves && self.blocking_instance(now, false).is_some() {
            // The master is asked only when everything could move. So nothing has moved if it refuses.
            if let Some(attempt) = &mut self.departure.in_progress {
                attempt.unanswered_since = None;
            }
            return;
        }
        if leaves {
            let (Parts { failover, .. }, ctx) = self.ctx(now, out);
            failover.expedite_moves(&ctx);
        }
        self.ask_to_leave(now, if leaves { Intent::Leaves } else { Intent::Asks }, out);
    }

    /// Handles the master's answer.
    pub(super) fn on_departure(&mut self, now: Time, answer: Answer, out: &mut Effects) {
        let Some(attempt) = &mut self.departure.in_progress else { return };
        if Time(answer.sent) > now || now.since(Time(answer.sent)) > ANSWER_AGE_MAX {
            return;
        }
        attempt.answer = Some(answer.word);
        attempt.unanswered_since = None;
        attempt.needed_since = match answer.word {
            Clearance::Needed => attempt.needed_since.or(Some(now)),
            Clearance::Go | Clearance::Wait => None,
        };
        if answer.word != Clearance::Go {
            return;
        }
        let command = attempt.command;
        if !attempt.leaves {
            attempt.leaves = true;
            attempt.until = now + MOVE_TIMEOUT;
            self.departure.ask_at = now;
            return;
        }
        let known = attempt.roles.clone();
        let is_stable = known.is_some_and(|(known, since)| {
            known == self.roles() && now.since(since) >= REPLACED_WITHIN
        });
        if is_stable && self.blocking_instance(now, true).is_none() {
            self.departure.in_progress = None;
            self.leave(command, out);
        }
    }

    /// Persists that this board has left. From now on the board does not take part.
    fn leave(&mut self, command: OpId, out: &mut Effects) {
        self.phase = Phase::Leaving;
        self.ops.persist(Record::Left, Purpose::Leave(command), out);
    }

    pub(super) fn finish_leaving(&mut self, now: Time, command: OpId, out: &mut Effects) {
        let (Parts { membership, .. }, mut ctx) = self.ctx(now, out);
        membership.leave(&mut ctx);
        for peer in self.links.connected() {
            out.push(Effect::Disconnect { peer });
        }
        self.phase = Phase::Left;
        self.end_withdrawal(now, out);
        out.push(Effect::Event(Event::Left));
        out.push(Effect::Reply { op: command, reply: Reply::Done });
    }

    /// Asks every board that may be master, which can include this one.
    fn ask_to_leave(&mut self, now: Time, intent: Intent, out: &mut Effects) {
        if let Some(attempt) = &mut self.departure.in_progress {
            attempt.unanswered_since.get_or_insert(now);
        }
        let me = self.me.id();
        let masters = self.snapshot(now).masters();
        let (Parts { authority, .. }, mut ctx) = self.ctx(now, out);
        let mut own_answer = None;
        for master in masters {
            if master == me {
                own_answer = authority.judge_departure(&mut ctx, me, intent);
            } else {
                ctx.links.want_until(master, ctx.now + MASTER_TIMEOUT, ctx.now);
                ctx.send(master, Depart { sent: now.0, intent });
            }
        }
        if let Some(verdict) = own_answer {
            self.on_departure(now, Answer { sent: now.0, word: verdict }, out);
        }
    }

    /// Why this board must stay, if it must.
    fn reason_to_stay(&self, now: Time, attempt: &Attempt) -> Option<CommandError> {
        let lasts = |since: Option<Time>, max| since.is_some_and(|since| now.since(since) >= max);
        let late = now >= attempt.until;
        if lasts(attempt.unanswered_since, MASTER_TIMEOUT) {
            return Some(CommandError::Stays(StayReason::NoMaster, Moved::Nothing));
        }
        let needed = lasts(attempt.needed_since, NEEDED_FOR) && !attempt.leaves;
        if needed || (late && attempt.answer == Some(Clearance::Needed)) {
            return Some(CommandError::Stays(StayReason::Needed, Moved::Nothing));
        }
        if !late {
            return None;
        }
        Some(match self.blocking_instance(now, attempt.leaves) {
            Some(instance) if attempt.leaves => services_stay(&instance, Moved::Some),
            Some(instance) => services_stay(&instance, Moved::Nothing),
            None => CommandError::Stays(StayReason::Slow, Moved::Some),
        })
    }

    /// Ends the attempt to leave. If the table lists this board as leaving, the master learns later that the board
    /// stays.
    fn stay(&mut self, why: CommandError, out: &mut Effects) {
        if let Some(attempt) = self.departure.in_progress.take() {
            out.push(Effect::Reply { op: attempt.command, reply: why.into() });
        }
    }

    /// The first instance that needs this board. If the board is not leaving yet: one that no other board is
    /// ready to take over. If it is leaving: one that no other board has taken over.
    fn blocking_instance(&self, now: Time, leaving: bool) -> Option<Instance> {
        let needs = |row: &&Row| self.needs_me(row, now, leaving);
        let Some(newest) = self.directory.newest() else {
            // After a restart, a board without contact cannot know whether others hold the states of its
            // services and of its store.
            let mut ran = self.failover.assignments().map(|(_, assignment)| &assignment.row);
            let held = || self.holdings.instances().next().cloned();
            return ran.find(needs).map(Row::instance).or_else(held);
        };
        newest.table.rows.iter().find(needs).map(Row::instance)
    }

    /// A stopped instance whose state only this board holds. Asked only while nothing has moved.
    fn blocking_stopped_instance(&self, now: Time, leaving: bool) -> Option<Instance> {
        let me = self.me.id();
        let rows = self.directory.newest().map(|newest| &newest.table.rows);
        let other = |row: &Row| if row.active == me { row.standby } else { Some(row.active) };
        let gone = |node: NodeId| self.members.has_left(&node);
        let blocks = |row: &&Row| {
            let alone = other(row).is_none_or(gone);
            !leaving && row.retiring && alone && self.needs_me(row, now, false)
        };
        rows.into_iter().flatten().find(blocks).map(Row::instance)
    }

    fn needs_me(&self, row: &Row, now: Time, leaving: bool) -> bool {
        let me = self.me.id();
        let table = self.directory.newest().map(|newest| &newest.table);
        let stays = |node: &NodeId| {
            self.members.is_up(node)
                && table.is_some_and(|table| !table.is_draining_or_leaving(node))
        };
        let (runs, stands_by) = (row.active == me, row.standby == Some(me));
        if row.removing || !(runs || stands_by) {
            return false;
        }
        if row.retiring {
            // A stopped service does not move, so one of the two boards that hold its state must stay.
            let stateful = self.specs.get(&row.spec).is_none_or(|spec| spec.state.is_some());
            let other = if runs { row.standby } else { Some(row.active) };
            let held_here = runs || row.ready;
            let is_sending =
                self.copies.source(&row.instance()).is_some_and(Source::is_sending_last);
            let held_there = !runs || row.ready && !is_sending;
            return stateful && held_here && !(held_there && other.as_ref().is_some_and(stays));
        }
        if runs {
            let assignments = &mut self.failover.assignments();
            let here = assignments.find(|(instance, _)| **instance == row.instance());
            let ready = row.ready || here.is_some_and(|(_, assignment)| assignment.is_blank());
            let may_go = ready
                && row.fill.is_none()
                && row.able == Some(true)
                && row.standby.as_ref().is_some_and(stays);
            return leaving || !may_go;
        }
        // The active may be down, and this board may be about to take over.
        let may_take_over = self.failover.may_be_assigned(&row.instance(), now);
        let gone = !self.members.is_up(&row.active)
            || (leaving && !self.failover.has_active_contact(row, now));
        may_take_over || gone || (leaving && row.fill.is_some())
    }

    /// The rows that name this board.
    fn roles(&self) -> Vec<Role> {
        let me = self.me.id();
        let rows = self.directory.newest().map(|newest| &newest.table.rows);
        let named = |row: &&Row| row.active == me || [row.standby, row.fill].contains(&Some(me));
        let role = |row: &Row| (row.instance(), row.revision);
        rows.into_iter().flatten().filter(named).map(role).collect()
    }

    fn is_listed(&self) -> bool {
        let me = self.me.id();
        self.directory.newest().is_some_and(|newest| newest.table.is_leaving(&me))
    }

    /// Whether no other member is up, and no majority of voters needs this board. A member that was declared
    /// down may come back, and could not decide anything without the only voter.
    fn is_alone(&self) -> bool {
        let me = self.me.id();
        let electorate = self.authority.table().electorate();
        let decides_for_others = electorate.len() > 1;
        let awaited = |(node, member): (&NodeId, &Member)| {
            *node != me && member.standing != Liveness::Left && electorate.contains(&me)
        };
        !decides_for_others && self.members.up().count() <= 1 && !self.members.iter().any(awaited)
    }
}

fn services_stay(instance: &Instance, moved: Moved) -> CommandError {
    CommandError::Stays(StayReason::Service(instance.to_string()), moved)
}
