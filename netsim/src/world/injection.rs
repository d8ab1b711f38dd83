//! How faults begin and end, and whether they had an effect.

use hedgerow_core::base::bounded::{Blob, Text};
use hedgerow_core::base::id::{NodeId, OpId};
use hedgerow_core::interface::io::{Command, Input};
use hedgerow_core::interface::power::PowerEvent;

use super::World;
use super::task::Task;
use crate::board::Wake;
use crate::disk::{Damage, Failure};
use crate::evidence::Suspicion;
use crate::faults::{BROADCAST_TOPIC, Extended, Fault, Sort};
use crate::observe::SimEvent;
use crate::queue::{BoardIndex, ConnIndex};
use crate::store::Syncs;
use crate::time::MILLI;

impl World {
    pub(super) fn begin(&mut self, number: u32) {
        if let Err(text) = self.resolve_roles(number) {
            return self.report_violation("roles-are-filled", None, text);
        }
        let fault = self.plan.schedule[number as usize].fault.clone();
        self.begun.insert(number);
        self.active.insert(number);
        if matches!(fault, Fault::ClonedIdentity { .. }) {
            self.watch.excuse(fault.may_break());
        }
        self.see(fault.boards().first().copied().unwrap_or(0), SimEvent::Fault(&fault, true));
        let effective = self.apply(number, &fault);
        self.excuse_hidden_clones();
        if effective {
            self.effective.insert(number);
        }
        if fault.is_moment() {
            self.active.remove(&number);
        }
    }

    /// Applies the fault. Returns true if it had an effect at once.
    fn apply(&mut self, number: u32, fault: &Fault) -> bool {
        if let Some(fault) = fault.extended() {
            return self.begin_extended(number, fault);
        }
        match fault.sort() {
            Sort::Ailment => self.set_defect(fault, true),
            Sort::Weather => self.change_network(number, fault, true),
            Sort::Cut => self.cut_directions(fault, true),
            Sort::Rogue => return self.send_bad_messages(number, fault),
            Sort::Order => return self.order_by_fault(number, fault),
            Sort::Deed => return self.apply_single(number, fault),
        }
        false
    }

    /// Returns true if the fault had an effect at once.
    fn begin_extended(&mut self, number: u32, fault: Extended) -> bool {
        match fault {
            Extended::SickDisk { node, .. } | Extended::MemoryPressure { node } => {
                self.update_condition(node)
            }
            Extended::Reboot { node, .. } => {
                self.ask(node, Command::Power(PowerEvent::Reboots));
                self.wake(
                    node,
                    Wake::Command(OpId(SHUTDOWN_OPS + u64::from(number)), Command::Vacate),
                );
                self.runs(node)
            }
            Extended::NoCarrier { node } => {
                self.wake(node, Wake::Input(Box::new(Input::Carrier(false))));
                self.runs(node)
            }
            Extended::TakeImage { node } => self.save_card(node),
            Extended::BootImage { node } => self.restore_card(node),
            Extended::Clone { node, onto } => self.clone_running_board(node, onto),
            Extended::Subscribe { nodes, topic } => {
                self.subscribe(nodes, &topic);
                true
            }
            Extended::Stream { .. } => {
                self.publish_burst(number);
                false
            }
            Extended::ThreeCopies => true,
            Extended::ByRole(_) => unreachable!("the roles are resolved"),
        }
    }

    fn end_extended(&mut self, fault: Extended) {
        match fault {
            Extended::SickDisk { node, .. } | Extended::MemoryPressure { node } => {
                self.update_condition(node);
            }
            Extended::Reboot { .. }
            | Extended::TakeImage { .. }
            | Extended::Subscribe { .. }
            | Extended::Stream { .. }
            | Extended::ThreeCopies
            | Extended::ByRole(_) => {}
            Extended::NoCarrier { node } => {
                self.wake(node, Wake::Input(Box::new(Input::Carrier(true))))
            }
            Extended::BootImage { node } => self.switch_on_if_wanted(node),
            Extended::Clone { onto, .. } => {
                self.cut_power(onto);
                self.discard_clone(onto);
            }
        }
    }

    fn apply_single(&mut self, number: u32, fault: &Fault) -> bool {
        match fault {
            Fault::Crash { node } => self.crash(*node, "crashed"),
            Fault::PowerCut { node } => self.cut_power(*node),
            Fault::Blackout { nodes } => {
                let on: Vec<bool> = nodes.iter().map(|node| self.cut_power(*node)).collect();
                on.contains(&true)
            }
            Fault::Wipe { node } => {
                let was_on = self.cut_power(*node);
                if self.boards[usize::from(*node)].wanted {
                    self.lose_disk(*node);
                }
                was_on
            }
            Fault::BitRot { node } => self.damage(*node, Damage::Bit),
            Fault::MisdirectedWrite { node } => self.damage(*node, Damage::Sector),
            Fault::RestoredSnapshot { node } => {
                self.take_image(number, *node);
                false
            }
            Fault::ClonedIdentity { node, onto } => self.clone_board(*node, *onto),
            Fault::StateLost { node } => {
                self.cut_power(*node);
                self.boards[usize::from(*node)].wanted && self.lose_state(*node)
            }
            Fault::Restart { node } => {
                let was_off = self.boards[usize::from(*node)].node.is_none();
                self.switch_on(*node);
                was_off
            }
            Fault::Shutdown { node, agent_only, .. } => self.shut_down(*node, number, *agent_only),
            Fault::Join { node } => self.join(*node),
            Fault::JoinStorm { nodes } => {
                let new: Vec<bool> = nodes.iter().map(|node| self.join(*node)).collect();
                new.contains(&true)
            }
            Fault::Reset { node } => self.reset_connections(*node),
            Fault::HalfOpen { node } => self.lose_connections(*node),
            Fault::Roam { node } => self.roam(*node),
            Fault::ClockJump { node, seconds } => self.jump_clock(*node, *seconds),
            Fault::ClockRate { node, ppm } => {
                self.set_rate(*node, *ppm);
                self.runs(*node)
            }
            Fault::Loss { percent } => {
                self.net.loss_percent = u64::from(*percent);
                *percent > 0
            }
            Fault::Leave { node, force } => {
                let runs = self.runs(*node);
                self.board(*node).is_forced_out |= force;
                self.wake(*node, Wake::Command(OpId(LEAVE_OP), Command::Leave { force: *force }));
                runs
            }
            Fault::ServiceCrash { node } => self.services_exit(*node),
            Fault::Publish { node } => {
                self.publish(*node, number);
                false
            }
            Fault::LowMemory { .. } => {
                self.later(self.now, Task::OomKill(number));
                false
            }
            Fault::Pause { node } | Fault::Suspend { node } | Fault::CrashLoop { node, .. } => {
                _ = self.runs(*node).then(|| self.interrupt(*node, fault));
                false
            }
            // Other groups of faults were handled above.
            _ => false,
        }
    }

    /// An application publishes the number of the fault.
    fn publish(&mut self, node: BoardIndex, number: u32) {
        let topic = Text::capped(BROADCAST_TOPIC);
        let body = number.to_le_bytes().to_vec();
        let body = Blob::try_from(body).expect("four bytes are not too many");
        let op = OpId(PUBLISH_OPS + u64::from(number));
        self.wake(node, Wake::Command(op, Command::Publish { topic, body }));
    }

    /// A process is asked to end. It does so when its node has answered.
    fn shut_down(&mut self, node: BoardIndex, number: u32, agent_only: bool) -> bool {
        let move_within = (!agent_only).then_some(MOVE_WITHIN);
        let op = OpId(SHUTDOWN_OPS + u64::from(number));
        self.wake(node, Wake::Command(op, Command::Withdraw { move_within }));
        self.runs(node)
    }

    /// Ends the process of a board, if this is the answer that its shutdown waits for.
    pub(super) fn shutdown_answered(&mut self, board: BoardIndex, op: OpId) {
        let number = op.0.checked_sub(SHUTDOWN_OPS).and_then(|it| usize::try_from(it).ok());
        let fault = number.and_then(|number| self.plan.schedule.get(number));
        let ms = match fault.map(|timed| (&timed.fault, timed.fault.extended())) {
            Some((Fault::Shutdown { ms, .. }, _)) => *ms,
            Some((_, Some(Extended::Reboot { ms, .. }))) => ms.into(),
            _ => return,
        };
        let process = self.boards[usize::from(board)].process;
        self.later(self.now, Task::Fail(board, process, "it was shut down", ms * MILLI));
    }

    /// Pauses or suspends a running process, or schedules its crash.
    fn interrupt(&mut self, node: BoardIndex, fault: &Fault) {
        match fault {
            Fault::Pause { .. } => _ = self.pause(node),
            Fault::Suspend { .. } => self.suspend(node),
            _ => self.plan_crash(node, self.boards[usize::from(node)].process),
        }
    }

    /// Switches a board on. Returns true if it was never on before.
    fn join(&mut self, board: BoardIndex) -> bool {
        let is_new = self.boards[usize::from(board)].process == 0;
        _ = is_new.then(|| self.switch_on(board));
        is_new
    }

    fn runs(&self, board: BoardIndex) -> bool {
        self.boards[usize::from(board)].node.is_some()
    }

    pub(super) fn end_fault(&mut self, number: u32) {
        if !self.active.remove(&number) {
            return;
        }
        let fault = self.plan.schedule[number as usize].fault.clone();
        self.see(fault.boards().first().copied().unwrap_or(0), SimEvent::Fault(&fault, false));
        if let Some(fault) = fault.extended() {
            return self.end_extended(fault);
        }
        match fault.sort() {
            Sort::Ailment => {
                let still = self.other(number, |other| *other == fault);
                self.set_defect(&fault, still);
            }
            Sort::Weather => {
                self.change_network(number, &fault, false);
                self.reapply_network_faults();
            }
            Sort::Cut => self.cut_directions(&fault, false),
            Sort::Rogue => {}
            Sort::Order | Sort::Deed => self.undo(number, &fault),
        }
    }

    /// Undoes a fault. Faults without a duration leave nothing to undo.
    fn undo(&mut self, number: u32, fault: &Fault) {
        match fault {
            Fault::Crash { node }
            | Fault::PowerCut { node }
            | Fault::StateLost { node }
            | Fault::BitRot { node }
            | Fault::MisdirectedWrite { node }
            | Fault::Wipe { node } => self.switch_on_if_wanted(*node),
            Fault::Revoke { node } => {
                self.cut_power(*node);
                self.lose_disk(*node);
                self.switch_on_if_wanted(*node);
            }
            Fault::RevokeOperator => self.replace_operator(number),
            Fault::RestoredSnapshot { node } => {
                if self.restore_image(number, *node) {
                    self.effective.insert(number);
                }
                self.switch_on_if_wanted(*node);
            }
            Fault::ClonedIdentity { onto, .. } => {
                self.cut_power(*onto);
                self.discard_clone(*onto);
            }
            Fault::Blackout { nodes } => {
                nodes.iter().for_each(|node| self.switch_on_if_wanted(*node));
            }
            Fault::Suspend { node } => {
                let still = self.other(number, |other| other == fault);
                if !still && self.wake_up(*node) {
                    self.effective.insert(number);
                }
            }
            Fault::Pause { node } => {
                let state = &self.boards[usize::from(*node)];
                if !state.inbox.is_empty() {
                    self.effective.insert(number);
                }
                let pauses = state.pauses;
                if !self.other(number, |other| other == fault) {
                    self.resume(*node, pauses);
                }
            }
            Fault::Loss { .. } => {
                let others = self
                    .active
                    .iter()
                    .rev()
                    .map(|other| &self.plan.schedule[*other as usize].fault);
                let mut others = others.filter_map(|other| match other {
                    Fault::Loss { percent } => Some(*percent),
                    _ => None,
                });
                let percent = others.next().unwrap_or(self.plan.loss_percent);
                self.net.loss_percent = u64::from(percent);
            }
            Fault::ClockRate { node, .. } => self.set_rate(*node, 0),
            Fault::Drain { node } => self.undrain(*node, number),
            _ => {}
        }
    }

    /// Ends every fault and starts every board.
    pub(super) fn heal(&mut self) {
        self.check_cues();
        // If nobody installs a missing program, it stays missing, and other boards must run the service.
        let lasts = |number: &u32| {
            let timed = &self.plan.schedule[*number as usize];
            timed.lasts.is_none() && matches!(timed.fault, Fault::LacksProgram { .. })
        };
        let active: Vec<u32> =
            self.active.iter().copied().filter(|number| !lasts(number)).collect();
        for number in active {
            self.end_fault(number);
        }
        self.end_all_sleep();
        self.set_clocks_right();
        self.start_all();
        self.net.loss_percent = 0;
        self.see(0, SimEvent::Healed);
        self.begin_settling();
    }

    /// An operator sets all clocks, because orders expire by them.
    fn set_clocks_right(&mut self) {
        for board in 0..self.plan.boards {
            self.board(board).clock.set_right();
            self.wake(board, Wake::Wall);
        }
    }

    fn switch_on_if_wanted(&mut self, board: BoardIndex) {
        if self.boards[usize::from(board)].wanted {
            self.switch_on(board);
        }
    }

    /// Sets or removes a defect of one board. The defect has an effect when the board next uses the defective part.
    fn set_defect(&mut self, fault: &Fault, on: bool) {
        match fault {
            Fault::SlowFsync { node } => _ = self.update_condition(*node),
            Fault::FsyncError { node } => {
                self.board(*node).disk.set_failure(on.then_some(Failure::Fsync));
            }
            Fault::FullDisk { node } => {
                self.board(*node).disk.set_failure(on.then_some(Failure::Full));
            }
            Fault::Stutter { node, ms } => {
                self.stutter(*node, on.then_some((*ms).max(1) * MILLI));
            }
            Fault::CannotStart { node } => self.board(*node).host.barren = on,
            Fault::LacksProgram { node } => self.board(*node).host.empty = on,
            Fault::SlowStop { node } => self.board(*node).host.stubborn = on,
            Fault::FullStore { node } => self.board(*node).host.store.set_full(on),
            Fault::StoreRot { node } if on => self.rot(*node),
            Fault::StoreSyncError { node, names } => {
                let which = if *names { Syncs::Names } else { Syncs::All };
                self.fail_syncs(*node, on.then_some(which));
            }
            _ => {}
        }
    }

    fn other(&self, number: u32, is_like: impl Fn(&Fault) -> bool) -> bool {
        self.active
            .iter()
            .any(|other| *other != number && is_like(&self.plan.schedule[*other as usize].fault))
    }

    fn cut_directions(&mut self, fault: &Fault, add: bool) {
        for from in 0..self.plan.boards {
            for to in 0..self.plan.boards {
                if fault.cuts(from, to) {
                    self.net.cut(from, to, add);
                }
            }
        }
        self.net.changed(self.now, &mut self.queue);
    }

    fn set_rate(&mut self, board: BoardIndex, ppm: i32) {
        let now = self.now;
        let state = self.board(board);
        state.clock.set_ppm(now, ppm);
        state.armed = None;
        self.convert_belief(board);
        self.reschedule_shims(board);
        if !self.net.paused[usize::from(board)] {
            self.fire(board);
            self.work(board);
        }
    }

    pub(super) fn mark_effect(&mut self, is_cause: impl Fn(&Fault) -> bool) {
        let schedule = &self.plan.schedule;
        let effective =
            self.active.iter().filter(|number| is_cause(&schedule[**number as usize].fault));
        self.effective.extend(effective);
    }

    /// A message was held back. Marks the faults that cut its path as effective.
    pub(super) fn mark_cut_effect(&mut self, conn: ConnIndex, direction: u8) {
        for (from, to) in self.net.hops(conn, direction) {
            self.mark_effect(|fault| fault.cuts(from, to));
        }
    }

    pub(super) fn mark_cut_effect_between(&mut self, a: BoardIndex, b: BoardIndex) {
        self.mark_effect(|fault| fault.cuts(a, b) || fault.cuts(b, a));
    }

    pub(super) fn mark_timeout_effect(&mut self, conn: ConnIndex) {
        for (a, b) in self.net.hops(conn, 0) {
            self.mark_cut_effect_between(a, b);
            self.mark_pause_effect(a);
            self.mark_pause_effect(b);
        }
    }

    pub(super) fn mark_pause_effect(&mut self, board: BoardIndex) {
        let stops = |fault: &Fault| match fault {
            Fault::Pause { node } | Fault::Suspend { node } => *node == board,
            _ => false,
        };
        self.mark_effect(stops);
    }

    pub(super) fn mark_slow_disk_effect(&mut self, board: BoardIndex) {
        self.mark_effect(|fault| *fault == Fault::SlowFsync { node: board });
    }

    /// Records that a board was suspected or declared down. That was a false positive if the board had run for a while
    /// without a pause or a cut.
    pub(super) fn record_suspicion(&mut self, by: BoardIndex, node: &NodeId, down: bool) {
        let Some(who) = self.directory.get(node).copied() else { return };
        let state = &self.boards[usize::from(who)];
        let has_run = state.node.is_some() && self.now - state.running_since > RUN_LONG_ENOUGH;
        if state.id != *node || !has_run || self.blamed.len() >= BLAMED_MAX {
            return;
        }
        let is_reachable = !self.net.is_cut(who, by) && !self.net.is_cut(by, who);
        let falsely = is_reachable && !self.net.paused[usize::from(who)];
        self.blamed.push(Suspicion { by, who, down, falsely });
    }
}

/// No scenario needs more entries.
const BLAMED_MAX: usize = 1000;
/// A board that started less than this ago may still be shown as down because of its last process.
const RUN_LONG_ENOUGH: u64 = 15 * crate::time::SECOND;
/// The number of the leave command.
const LEAVE_OP: u64 = 1 << 47;
/// Numbers of shutdowns start here.
const SHUTDOWN_OPS: u64 = 1 << 45;
/// How long a shutdown waits for services to move, as in an application.
const MOVE_WITHIN: core::time::Duration = core::time::Duration::from_secs(10);
/// Numbers of publications start here.
const PUBLISH_OPS: u64 = 1 << 46;
