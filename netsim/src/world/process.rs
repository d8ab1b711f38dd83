//! How processes start, stop and pause, and how hosts lose their power.

use std::collections::VecDeque;

use hedgerow_core::interface::config::Config;
use hedgerow_core::interface::io::Input;
use hedgerow_core::interface::journal::Durable;
use hedgerow_core::node::Node;
use hedgerow_core::trust::ticket::BOOTSTRAP_NODES_MAX;

use super::World;
use crate::board::{self, Wake};
use crate::disk::CannotOpen;
use crate::observe::{Boot, SimEvent};
use crate::queue::{BoardIndex, Due};
use crate::seed::{self, Purpose};
use crate::service::ServiceEvent;
use crate::time::{Nanos, SECOND, wall};

impl World {
    /// Gives the board power and starts its process.
    pub(super) fn switch_on(&mut self, board: BoardIndex) {
        let now = self.now;
        let state = self.board(board);
        if state.node.is_some() {
            return;
        }
        state.wanted = true;
        let was_off = !self.net.powered[usize::from(board)];
        self.net.powered[usize::from(board)] = true;
        let state = self.board(board);
        state.process += 1;
        let process = state.process;
        match state.disk.recover(state.id) {
            Ok((_, takes)) => self.queue.push(now + takes, Due::Boot(board, process)),
            Err(CannotOpen::Fails) => self.cannot_start_yet(board, process),
            Err(error) => self.journal_is_damaged(board, &error.to_string()),
        }
        if was_off {
            self.net.changed(now, &mut self.queue);
        }
    }

    /// The process cannot write its journal and ends. It is started again later.
    fn cannot_start_yet(&mut self, board: BoardIndex, process: u32) {
        self.mark_failed_disk_effect(board);
        self.queue.push(self.now + RESTART_DELAY, Due::Boot(board, process));
    }

    /// The process refuses to start. The operator reads the reason, puts in another disk, and lets the board
    /// join again.
    fn journal_is_damaged(&mut self, board: BoardIndex, why: &str) {
        if !self.boards[usize::from(board)].rotten {
            return self.report_violation("journal-survives", Some(board), why.to_owned());
        }
        self.lose_disk(board);
        self.switch_on(board);
    }

    /// The journal has been read, and the process starts to run.
    pub(super) fn boot(&mut self, board: BoardIndex, process: u32) {
        let state = self.board(board);
        if state.process != process || state.node.is_some() {
            return;
        }
        if self.journal_waits(board) {
            return self.cannot_start_yet(board, process);
        }
        let state = self.board(board);
        let durable = match state.disk.recover(state.id) {
            Ok((durable, _)) => durable,
            Err(CannotOpen::Fails) => return self.cannot_start_yet(board, process),
            Err(error) => {
                return self.report_violation("journal-survives", Some(board), error.to_string());
            }
        };
        if durable.identity != Some(state.id) {
            let text = "the journal does not name its board's key".to_owned();
            return self.report_violation("journal-survives", Some(board), text);
        }
        let Some(mut config) = self.config(board, &durable) else {
            // No running board could be named by a ticket, so the operator waits.
            return self.queue.push(self.now + TICKET_RETRY, Due::Boot(board, process));
        };
        let (seed, now) = (self.plan.seed, self.now);
        config.board.boot_id = self.boot_id(board);
        let entitled = !self.plan.strangers.contains(&board);
        let state = &mut self.boards[usize::from(board)];
        let boot = Boot { node: state.id, life: process, durable: &durable, entitled };
        self.watch.see(now, board, SimEvent::Boot(boot));
        let secret = seed::bytes(seed, Purpose::Life, u64::from(board), u64::from(process));
        let local = state.clock.local(now);
        let held = self.open_stores(board);
        self.open_mirrors(board);
        let state = &mut self.boards[usize::from(board)];
        match Node::recover(config, secret, durable, held.clone(), local) {
            Ok(node) => state.node = Some(Box::new(node)),
            Err(error) => {
                return self.report_violation("nodes-recover", Some(board), error.to_string());
            }
        }
        (state.has_left, state.is_forced_out) = (false, false);
        state.led_to = Vec::new();
        state.running_since = now;
        state.armed = None;
        if std::mem::take(&mut state.rotten) {
            let text = "it starts with a journal that was damaged".to_owned();
            return self.report_violation("damage-is-noticed", Some(board), text);
        }
        for fault in self.recovered.clone() {
            self.excuse_false_recovery(fault);
        }
        self.report_card(board);
        self.report_state_times(board, &held);
        if self.board(board).is_clone {
            self.wake(board, Wake::Input(Box::new(Input::KnownClone)));
        }
        self.find_shims(board);
        self.wake(board, Wake::Addresses);
        self.report_abilities(board);
        self.restart_subscriber(board);
        self.wall(board, process);
        self.plan_crash(board, process);
    }

    /// The configuration of a process, with a ticket if an operator would give it one.
    fn config(&self, board: BoardIndex, durable: &Durable) -> Option<Config> {
        let state = &self.boards[usize::from(board)];
        if durable.belonging.is_some() && !durable.left && state.led_to.is_empty() {
            return Some(state.config(self.plan.timing, self.plan.preset, None));
        }
        // The boards that an operator would name: members that are up, the founder first.
        let contacts: Vec<_> = self
            .boards
            .iter()
            .filter(|other| other.index != board && other.node.is_some() && other.is_member)
            .filter(|other| state.led_to.is_empty() || state.led_to.contains(&other.index))
            .take(BOOTSTRAP_NODES_MAX)
            .map(|other| (board::address(other.index, other.roams), other.id))
            .collect();
        let founds = state.is_founder && state.led_to.is_empty();
        let contacts = if founds { Vec::new() } else { contacts };
        if contacts.is_empty() && !state.is_founder {
            return None;
        }
        let stranger = self.plan.strangers.contains(&board);
        // The operator makes tickets on the first board, and would notice one that has expired.
        let issued = self.boards[0].clock.wall(self.now).max(wall(self.now));
        let made = (self.now, issued);
        let ticket = board::ticket(self.plan.seed, board, made, stranger, &contacts);
        Some(state.config(self.plan.timing, self.plan.preset, Some(ticket)))
    }

    /// Ends the process. The host stays up and closes its connections.
    pub(super) fn crash(&mut self, board: BoardIndex, how: &'static str) -> bool {
        if self.boards[usize::from(board)].asleep.is_some() {
            // Nothing can end on a board that sleeps.
            return false;
        }
        let connections = self.net.ends_of(board);
        if !self.end_process(board, how) {
            return false;
        }
        self.programs_die(board);
        self.board(board).disk.crash();
        self.relay_ends(board, true);
        for (conn, end) in connections {
            self.send_fin(conn, end);
            self.net.close(self.now, conn, end, &mut self.queue);
        }
        self.net.changed(self.now, &mut self.queue);
        true
    }

    /// The connections that this process relayed end too. If the host is up, it tells both sides.
    fn relay_ends(&mut self, board: BoardIndex, notifies: bool) {
        if !self.plan.relays.contains(&board) {
            return;
        }
        for conn in self.net.relayed_by(board) {
            self.net.lose(self.now, conn, &mut self.queue);
            for end in 0..2 {
                let peer = self.net.end(conn, end).board;
                if notifies && !self.net.is_cut(board, peer) {
                    let takes = self.net.round_trip(board, peer) / 2;
                    self.queue.push(self.now + takes, Due::Close(conn, end));
                }
            }
        }
    }

    /// Cuts the host's power, so no peer is notified.
    pub(super) fn cut_power(&mut self, board: BoardIndex) -> bool {
        if !self.net.powered[usize::from(board)] {
            return false;
        }
        let connections = self.net.ends_of(board);
        self.end_process(board, "no power");
        self.net.powered[usize::from(board)] = false;
        self.shims_die(board);
        self.relay_ends(board, false);
        for (conn, end) in connections {
            self.net.forget_held(conn, end);
            self.net.close(self.now, conn, end, &mut self.queue);
        }
        let (seed, now) = (self.plan.seed, self.now);
        let state = self.board(board);
        // A start that was in progress is cancelled too.
        state.process += 1;
        state.power_cuts += 1;
        state.disk.cut_power();
        state.host.store.cut_power();
        state.host.replicas.cut_power();
        state.host.segments.clear();
        state.reset_clock(seed, now);
        self.net.changed(now, &mut self.queue);
        true
    }

    /// Replaces the disk by an empty one.
    pub(super) fn lose_disk(&mut self, board: BoardIndex) {
        let (states, seed) = (self.plan.states, self.plan.seed);
        let state = self.board(board);
        (state.is_founder, state.is_member) = (false, false);
        state.disk.wipe();
        state.rotten = false;
        state.host.lose_state(states, seed, u64::from(board) | u64::from(state.process) << 16);
        state.new_identity(seed);
        self.register_identity(board);
        self.see(board, SimEvent::DiskLost);
    }

    /// Deletes the folders of services and the store of their states. The journal stays.
    pub(super) fn lose_state(&mut self, board: BoardIndex) -> bool {
        let (states, seed) = (self.plan.states, self.plan.seed);
        let state = self.board(board);
        let had_any = !state.host.folders.is_empty() || !state.host.store.is_empty();
        let began = std::mem::take(&mut state.host.began);
        state.host.lose_state(states, seed, u64::from(board) | u64::from(state.process) << 16);
        state.host.began = began;
        state.has_lost |= had_any;
        self.see(board, SimEvent::Service(&ServiceEvent::StateLost));
        had_any
    }

    /// Ends a process that has left the mesh.
    pub(super) fn exit(&mut self, board: BoardIndex, process: u32) {
        if self.board(board).asleep.is_some() {
            // The process ends when its board is awake.
            return self.queue.push(self.now + SECOND, Due::Exit(board, process));
        }
        if self.board(board).process == process {
            self.board(board).wanted = false;
            self.crash(board, "it has left");
        }
    }

    pub(super) fn pause(&mut self, board: BoardIndex) -> u32 {
        self.board(board).pauses += 1;
        self.net.paused[usize::from(board)] = true;
        self.net.changed(self.now, &mut self.queue);
        self.see(board, SimEvent::Paused(true));
        self.boards[usize::from(board)].pauses
    }

    /// Continues a paused process: first the due timers, then all waiting input.
    pub(super) fn resume(&mut self, board: BoardIndex, pause: u32) {
        let state = self.board(board);
        let sleeps = state.asleep.is_some();
        if state.pauses != pause || sleeps || !self.net.paused[usize::from(board)] {
            return;
        }
        self.net.paused[usize::from(board)] = false;
        self.net.changed(self.now, &mut self.queue);
        self.see(board, SimEvent::Paused(false));
        self.board(board).armed = None;
        self.fire(board);
        self.work(board);
    }

    fn end_process(&mut self, board: BoardIndex, how: &'static str) -> bool {
        let now = self.now;
        let state = self.board(board);
        if state.node.take().is_none() {
            // The process may have been starting.
            state.process += 1;
            return false;
        }
        state.ran += now - state.running_since;
        state.inbox = VecDeque::new();
        state.host.agent_gone();
        state.peers.clear();
        state.dialling.clear();
        state.armed = None;
        state.status = None;
        state.belief = None;
        state.pauses += 1;
        state.grinding = false;
        state.asleep = None;
        self.net.paused[usize::from(board)] = false;
        self.see(board, SimEvent::Gone { how });
        true
    }

    /// Starts every board that shall be on.
    pub(super) fn start_all(&mut self) {
        for board in 0..self.plan.boards {
            let state = self.board(board);
            if state.wanted && state.node.is_none() {
                self.switch_on(board);
            }
        }
    }
}

/// A process that cannot write is started again after this time.
const RESTART_DELAY: Nanos = crate::time::SECOND;
/// How often an operator checks whether a ticket can be made.
const TICKET_RETRY: Nanos = crate::time::SECOND;
