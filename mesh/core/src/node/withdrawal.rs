//! Withdrawal: a board gives its roles to other boards before it stops. It stays a member.
//!
//! ```text
//! master ──▶ active ──▶ (shutdown: stop the rest) ──▶ standby ──▶ voter ──▶ the command is answered
//!    └──── only the agent stops ────────────────────────────────────▲
//! ```
//!
//! The role of the master comes first: a service that moves must not wait for a new master. The vote comes last,
//! since every other step needs it. The only vote of two boards moves with the role of the master.
//!
//! Each step has a time limit, and is left out if no other board can take the
//! role. So a withdrawal never fails. At worst the board stops as in a crash.

use core::time::Duration;
use std::collections::BTreeSet;

use super::{Node, Parts};
use crate::base::id::{NodeId, OpId};
use crate::base::machine::{Time, Timeout};
use crate::base::promises::promised;
use crate::interface::effects::Effects;
use crate::interface::io::{Effect, Reply};
use crate::interface::reason::CommandError;
use crate::parts::copies::Source;
use crate::parts::failover::active::Run;
use crate::service::order::Instance;
use crate::state::table::Row;
use crate::wire::WIRE_HANDS_OVER;
use crate::wire::authority::{Clearance, Withdraw, Withdrawal as Answer};

/// The time between two checks of the progress, and between two questions to the master.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A board that has just started connects within this time. Until then, the other boards regard it as absent.
const CONNECTS_WITHIN: Duration = Duration::from_millis(300);
/// How long the only vote may take to move, after the silence of a restarted board: seven writes on slow disks.
const VOTE_MOVE_TIMEOUT: Duration = Duration::from_secs(8);
/// How long a master may take to find another standby, once the row of the placement table says that one is needed.
const FIND_STANDBY_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the new standby may take to get the state.
const REPLACE_TIMEOUT: Duration = Duration::from_secs(6);
/// How long a computer that shuts down waits for standbys that are not ready.
const READY_TIMEOUT: Duration = Duration::from_secs(6);
/// How long the master may take to give a released service to its standby.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(8);
/// How long the last copy of a service that could not move may take.
const LAST_COPY_TIMEOUT: Duration = Duration::from_secs(60);

/// A withdrawal in progress.
#[derive(Debug)]
pub(super) struct Withdrawal {
    command: OpId,
    /// How long the services may take to move. None: the services stay.
    move_within: Option<Duration>,
    /// Whether the services that cannot move are stopped.
    is_shutdown: bool,
    began: Time,
    /// When a service was last seen to stop or to be handed over.
    busy_at: Time,
    step: Step,
    step_began: Time,
    poll_at: Time,
    /// When this board sent the newest request to which a master has given a final answer (not `Wait`).
    cleared: Option<Time>,
    /// When this board first asked to be replaced as a standby, or last saw the replacement in progress.
    replacement_since: Option<Time>,
}

/// The role that is being given up.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    Master,
    Active,
    /// The services that have not moved get their stop signal, and their standbys the last copy.
    StopRemaining,
    Standby,
    Voter,
}

impl Node {
    pub(super) fn begin_to_withdraw(
        &mut self,
        now: Time,
        command: OpId,
        move_within: Option<Duration>,
        out: &mut Effects,
    ) {
        if self.withdrawal.is_some() {
            let reply = CommandError::LeavingAlready.into();
            return out.push(Effect::Reply { op: command, reply });
        }
        self.failover.lengthen_leases();
        self.withdrawal = Some(Withdrawal {
            command,
            move_within,
            is_shutdown: false,
            began: now,
            busy_at: now,
            step: Step::Master,
            step_began: now,
            poll_at: now,
            cleared: None,
            replacement_since: None,
        });
    }

    /// Whether this board is giving its roles away.
    pub fn withdraws(&self) -> bool {
        self.withdrawal.is_some()
    }

    /// Begins the withdrawal of a computer that shuts down.
    pub(super) fn begin_to_vacate(&mut self, now: Time, command: OpId, out: &mut Effects) {
        self.failover.close();
        self.announce_shutdown(now, out);
        self.begin_to_withdraw(now, command, Some(READY_TIMEOUT), out);
        self.withdrawal.iter_mut().for_each(|withdrawal| withdrawal.is_shutdown = true);
    }

    pub(super) fn withdrawal_timeout(&self) -> Option<Timeout> {
        self.withdrawal
            .as_ref()
            .map(|withdrawal| Timeout { at: withdrawal.poll_at, reason: "withdrawal" })
    }

    /// Advances the withdrawal as far as possible now.
    pub(super) fn run_withdrawal(&mut self, now: Time, out: &mut Effects) {
        self.ask_to_withdraw(now, out);
        let Some(mut withdrawal) = self.withdrawal.take() else { return };
        withdrawal.poll_at = now + POLL_INTERVAL;
        if withdrawal.move_within.is_some() && self.is_busy(now) {
            withdrawal.busy_at = now;
        }
        while !self.run_withdrawal_step(now, &mut withdrawal, out) {
            withdrawal.step_began = now;
            withdrawal.step = match withdrawal.step {
                Step::Master if withdrawal.move_within.is_some() => Step::Active,
                Step::Active if withdrawal.is_shutdown => Step::StopRemaining,
                Step::Active | Step::StopRemaining => Step::Standby,
                Step::Master | Step::Standby => Step::Voter,
                Step::Voter => return self.answer_withdrawal(now, &withdrawal, out),
            };
        }
        self.withdrawal = Some(withdrawal);
    }

    /// This board has left the mesh, so it has no roles any more.
    pub(super) fn end_withdrawal(&mut self, now: Time, out: &mut Effects) {
        if let Some(withdrawal) = self.withdrawal.take() {
            self.answer_withdrawal(now, &withdrawal, out);
        }
    }

    /// Handles the master's answer.
    pub(super) fn on_withdrawal(&mut self, now: Time, answer: Answer) {
        let sent = Time(answer.sent);
        if let Some(withdrawal) =
            self.withdrawal.as_mut().filter(|withdrawal| (withdrawal.began..=now).contains(&sent))
        {
            let is_final =
                answer.word == Clearance::Needed && sent >= withdrawal.began + CONNECTS_WITHIN;
            withdrawal.cleared = (answer.word == Clearance::Go || is_final).then_some(sent);
        }
    }

    /// Does the work of the present step. Returns whether the step is still in progress.
    fn run_withdrawal_step(
        &mut self,
        now: Time,
        withdrawal: &mut Withdrawal,
        out: &mut Effects,
    ) -> bool {
        let preset = self.me.config().preset;
        let lasted = now.since(withdrawal.step_began);
        // After this time, even a voter that had just restarted has ended its silence and has answered.
        let waits_for_voters =
            now.since(withdrawal.busy_at) < promised(preset.lease) + preset.heartbeat * 2;
        match withdrawal.step {
            Step::Master if self.move_vote(now, withdrawal, out) => true,
            Step::Master => {
                let (Parts { authority, .. }, mut ctx) = self.ctx(now, out);
                let may_get_successor =
                    authority.leadership(now).is_some() && authority.table().voters.len() > 1;
                waits_for_voters && authority.transfer_leadership(&mut ctx)
                    || may_get_successor && lasted < CONNECTS_WITHIN
            }
            Step::Active => {
                let in_time = withdrawal.move_within.is_some_and(|within| lasted < within);
                let is_released = self.failover.assignments().any(|(_, here)| here.is_released());
                // A service that has its stop signal may need minutes, and its move must not be cut off.
                in_time && self.move_services(now, out)
                    || self.failover.is_handing_over()
                    || is_released && now.since(withdrawal.busy_at) < RELEASE_TIMEOUT
            }
            Step::StopRemaining => {
                let (Parts { failover, .. }, mut ctx) = self.ctx(now, out);
                failover.stop_all(&mut ctx);
                self.is_busy(now)
                    || self.sends_last_copy() && now.since(withdrawal.busy_at) < LAST_COPY_TIMEOUT
            }
            Step::Standby => lasted < REPLACE_TIMEOUT && self.be_replaced(now, withdrawal, out),
            Step::Voter => {
                let cleared =
                    withdrawal.cleared.is_some_and(|at| now.since(at) <= preset.heartbeat * 2);
                // During the previous step, a replacement that had just restarted may still have been suspected.
                let stands_by = withdrawal.move_within.is_some() && lasted < REPLACE_TIMEOUT;
                let is_being_replaced = stands_by && self.be_replaced(now, withdrawal, out);
                is_being_replaced
                    || lasted < preset.heartbeat && self.failover.has_short_lease(now)
                    || waits_for_voters && !cleared && self.has_master_to_ask(now)
            }
        }
    }

    /// Moves the only vote of two boards to the other one. Returns whether to wait for that.
    fn move_vote(&mut self, now: Time, withdrawal: &Withdrawal, out: &mut Effects) -> bool {
        let (lasted, table) = (now.since(withdrawal.began), self.authority.table());
        // Without services, nothing depends on the master while an agent restarts.
        let is_needed = withdrawal.move_within.is_some() || !table.rows.is_empty();
        if !is_needed || lasted >= promised(self.me.config().preset.lease) + VOTE_MOVE_TIMEOUT {
            return false;
        }
        let is_absent = |node: NodeId| !self.links.is_usable(&node);
        let may_connect = lasted < CONNECTS_WITHIN
            && table.voters[..] == [self.me.id()]
            && self.members.only_other(&self.me.id()).is_some_and(is_absent);
        let (Parts { authority, .. }, mut ctx) = self.ctx(now, out);
        authority.drops_witness(&ctx) || authority.give_vote_away(&mut ctx) || may_connect
    }

    /// Whether a service of this board stops, or is being handed over.
    fn is_busy(&self, now: Time) -> bool {
        self.failover.is_handing_over() || self.failover.is_saving(now)
    }

    /// Whether the last state of a stopped service is still being sent to a standby that is up.
    fn sends_last_copy(&self) -> bool {
        self.failover.assignments().any(|(instance, here)| {
            here.row.standby.is_some_and(|standby| self.members.is_up(&standby))
                && self.copies.source(instance).is_some_and(Source::is_sending_last)
        })
    }

    /// Hands services over. Returns whether one is left that may still move.
    fn move_services(&mut self, now: Time, out: &mut Effects) -> bool {
        let (me, gone) = (self.me.id(), self.snapshot(now).suspected);
        let is_alone = self
            .members
            .up()
            .all(|(node, it)| *node == me || gone.contains(node) || it.record.board.is_witness());
        if is_alone || self.unmoved().next().is_none() {
            return false;
        }
        // Repeated, since a handover that is impossible now may soon be possible.
        let (Parts { failover, .. }, mut ctx) = self.ctx(now, out);
        failover.resign_all(&mut ctx);
        true
    }

    /// The instances of this board that have a standby. A standby that is not ready may still become ready, or be
    /// replaced.
    fn unmoved(&self) -> impl Iterator<Item = &Instance> {
        let has_table = self.directory.newest().is_some();
        self.failover.assignments().filter_map(move |(instance, here)| {
            let is_known = has_table || here.run == Run::Running;
            (is_known && here.row.standby.is_some() && !here.row.retiring).then_some(instance)
        })
    }

    /// Asks for other boards to replace this board as standby. Returns whether a replacement may still happen.
    fn be_replaced(&mut self, now: Time, withdrawal: &mut Withdrawal, out: &mut Effects) -> bool {
        let (me, snapshot) = (self.me.id(), self.snapshot(now));
        let gone = snapshot.suspected;
        let Some(newest) = self.directory.newest() else { return false };
        let is_mine = |row: &&Row| [row.standby, row.fill].contains(&Some(me)) && !row.retiring;
        let rows = newest.table.rows.iter().filter(is_mine);
        let rows: Vec<Row> =
            rows.filter(|row| self.can_do_without_me(row, &gone)).cloned().collect();
        let (Parts { failover, .. }, ctx) = self.ctx(now, out);
        for row in &rows {
            failover.resign_as_standby(&ctx, &row.instance());
        }
        // A new master or a slow disk can delay the change of a row.
        let is_unrecorded = |row: &Row| row.standby == Some(me) && row.able != Some(false);
        let is_in_progress = |row: &Row| {
            snapshot.master.is_some() && is_unrecorded(row)
                || row.fill.is_some_and(|next_standby| next_standby != me)
        };
        if rows.iter().any(is_in_progress) {
            withdrawal.replacement_since = Some(now);
        }
        !rows.is_empty()
            && now.since(*withdrawal.replacement_since.get_or_insert(now)) < FIND_STANDBY_TIMEOUT
    }

    /// Whether another board is the standby or the future standby of that row, or could become the standby.
    fn can_do_without_me(&self, row: &Row, gone: &BTreeSet<NodeId>) -> bool {
        let stays = |node: NodeId| {
            node != self.me.id() && self.members.is_up(&node) && !gone.contains(&node)
        };
        let (Some(spec), Some(mut placer)) = (self.specs.get(&row.spec), self.placer()) else {
            return false;
        };
        placer.remove(&row.instance());
        [row.standby, row.fill].into_iter().flatten().any(stays)
            || spec.later.placement.wants_standby() && placer.standby((row, spec), gone).is_ok()
    }

    /// Whether this board votes, and reaches a master that can say whether the vote is needed.
    fn has_master_to_ask(&self, now: Time) -> bool {
        let snapshot = self.snapshot(now);
        let answers =
            |master: &NodeId| self.links.is_usable(master) && self.supports_withdrawal(master);
        snapshot.electorate.contains(&self.me.id()) && snapshot.master.as_ref().is_some_and(answers)
    }

    fn supports_withdrawal(&self, node: &NodeId) -> bool {
        self.members.get(node).is_some_and(|it| it.record.board.wire.1 >= WIRE_HANDS_OVER)
    }

    /// Tells every board that may be master, which can include this one.
    fn ask_to_withdraw(&mut self, now: Time, out: &mut Effects) {
        let withdraw = Withdraw { sent: now.0, life: self.me.record().incarnation };
        let mut masters = self.snapshot(now).masters();
        masters.retain(|master| self.supports_withdrawal(master));
        let (Parts { authority, .. }, mut ctx) = self.ctx(now, out);
        for master in masters {
            if master == ctx.me.id() {
                authority.on_withdraw(&mut ctx, master, withdraw);
            } else {
                ctx.links.want_until(master, now + FIND_STANDBY_TIMEOUT, now);
                ctx.send(master, withdraw);
            }
        }
    }

    fn answer_withdrawal(&self, now: Time, withdrawal: &Withdrawal, out: &mut Effects) {
        let unmoved = self.unmoved().filter(|_| withdrawal.move_within.is_some());
        let unmoved: BTreeSet<String> = unmoved.map(Instance::to_string).collect();
        let mut views = self.instances(now);
        views.retain(|view| unmoved.contains(&view.instance));
        out.push(Effect::Reply { op: withdrawal.command, reply: Reply::Instances(views) });
    }
}
