//! Power management hooks: boards that sleep, Wake-on-LAN packets, and switches that turn a board on or power-cycle it.

use std::collections::{BTreeMap, BTreeSet};

use hedgerow_core::base::bounded::List;
use hedgerow_core::interface::io::Command;
use hedgerow_core::interface::power::{Hook, PowerEvent, Switch};
use hedgerow_core::trust::power::{PowerAbilities, Switched};

use super::World;
use super::task::Task;
use crate::faults::Fault;
use crate::hardware::Sleeps;
use crate::queue::BoardIndex;
use crate::time::{MILLI, Nanos, SECOND};

/// How long a hook takes.
const HOOK_DURATION: Nanos = 300 * MILLI;
/// A hook that hangs is killed after this time.
const HOOK_TIMEOUT: Nanos = 30 * SECOND;
/// A board that can switch others power-cycles a board that has been down for this time, in seconds.
const CYCLE_AFTER_S: u32 = 30;
/// The use of the processors that a board reports, percent.
const USED_PERCENT: u8 = 3;

/// What the hooks have done.
#[derive(Debug, Default)]
pub(super) struct Switches {
    /// The boards that their own hook has suspended or switched off.
    slept: BTreeSet<BoardIndex>,
    /// The boards that are being woken.
    waking: BTreeSet<BoardIndex>,
    /// How often each board was power-cycled.
    pub(super) cycles: BTreeMap<BoardIndex, u32>,
}

impl World {
    /// Whether a board sleeps because the mesh has decided so.
    pub(super) fn sleeps(&self, board: BoardIndex) -> bool {
        let at = usize::from(board);
        self.switches.slept.contains(&board)
            && (self.boards[at].asleep.is_some() || !self.net.powered[at])
    }

    /// Tells a process that has just started about its hooks.
    pub(super) fn report_abilities(&mut self, board: BoardIndex) {
        self.switches.slept.remove(&board);
        let power = self.boards[usize::from(board)].hardware.power;
        if power == Default::default() || self.is_healed() {
            return;
        }
        let mut abilities = PowerAbilities::default();
        (abilities.can_sleep, abilities.sleep_after_s) =
            (power.sleeps.is_some(), power.sleep_after);
        (abilities.idle_percent, abilities.cycle_after_s) = (25, Some(CYCLE_AFTER_S));
        let [high, low] = board.to_be_bytes();
        abilities.wake_mac =
            (power.sleeps == Some(Sleeps::Suspend)).then_some([2, 0, 0, 0, high, low]);
        let others = (0..self.plan.boards).filter(|other| power.switches && *other != board);
        abilities.switches =
            List::capped(others.map(|it| Switched::new(&format!("n{it}"), true, true)));
        self.ask(board, Command::Power(PowerEvent::Abilities(abilities)));
    }

    pub(super) fn measure_use(&mut self, board: BoardIndex) {
        if self.boards[usize::from(board)].hardware.power.sleep_after.is_some()
            && !self.sleeps(board)
        {
            self.ask(board, Command::Power(PowerEvent::Used(USED_PERCENT)));
        }
    }

    pub(super) fn begin_switch(&mut self, board: BoardIndex, switch: Switch) {
        let is_hook = !matches!(switch.how, Hook::MagicPacket { .. });
        let fault =
            self.active.iter().find_map(|it| match self.plan.schedule[*it as usize].fault {
                Fault::HooksFail { node, hangs } if node == board && is_hook => Some((*it, hangs)),
                _ => None,
            });
        self.effective.extend(fault.map(|(number, _)| number));
        let takes =
            if fault.is_some_and(|(_, hangs)| hangs) { HOOK_TIMEOUT } else { HOOK_DURATION };
        let process = self.boards[usize::from(board)].process;
        self.later(
            self.now + takes,
            Task::Switch(board, process, Box::new(switch), fault.is_none()),
        );
    }

    pub(super) fn end_switch(
        &mut self,
        (by, process): (BoardIndex, u32),
        switch: &Switch,
        works: bool,
    ) {
        let state = &self.boards[usize::from(by)];
        let Some(board) = self.directory.get(&switch.node()).copied() else { return };
        if state.process != process || state.node.is_none() {
            return;
        }
        if !works || self.is_healed() {
            let failed =
                PowerEvent::Failed { task: switch.task, why: "the hook has failed".to_owned() };
            return self.ask(by, Command::Power(failed));
        }
        match switch.how {
            Hook::Suspend => self.fall_asleep(board),
            Hook::MagicPacket { .. } if self.net.is_cut(by, board) => {}
            Hook::MagicPacket { .. } | Hook::On => {
                if self.sleeps(board) && self.switches.waking.insert(board) {
                    let takes =
                        self.boards[usize::from(board)].hardware.power.wakes_in.unwrap_or(3);
                    self.later(self.now + Nanos::from(takes) * SECOND, Task::FinishWake(board));
                }
            }
            Hook::Cycle => self.cycle(by, board),
        }
    }

    fn fall_asleep(&mut self, board: BoardIndex) {
        self.switches.slept.insert(board);
        match self.boards[usize::from(board)].hardware.power.sleeps {
            Some(Sleeps::Off) => _ = self.cut_power(board),
            _ => self.suspend(board),
        }
    }

    pub(super) fn finish_wake(&mut self, board: BoardIndex) {
        self.switches.waking.remove(&board);
        let sleeps = self.sleeps(board);
        self.switches.slept.remove(&board);
        if sleeps && self.net.powered[usize::from(board)] {
            self.wake_up(board);
        } else if sleeps {
            self.switch_on(board);
        }
    }

    fn cycle(&mut self, by: BoardIndex, board: BoardIndex) {
        *self.switches.cycles.entry(board).or_default() += 1;
        if self.sleeps(board) && self.boards[usize::from(board)].asleep.is_some() {
            return self.report_violation(
                "sleepers-are-not-cycled",
                Some(by),
                format!("cycles n{board}, which sleeps"),
            );
        }
        self.mark_pause_effect(board);
        // A switch does not fix a broken power supply.
        if self.boards[usize::from(board)].wanted && self.cut_power(board) {
            self.switch_on(board);
        }
    }

    /// After the faults, an operator takes all hooks away and wakes all boards. So each board must converge.
    pub(super) fn end_all_sleep(&mut self) {
        for board in 0..self.plan.boards {
            if self.boards[usize::from(board)].hardware.power != Default::default() {
                self.finish_wake(board);
                self.ask(board, Command::Power(PowerEvent::Abilities(PowerAbilities::default())));
            }
        }
    }
}
