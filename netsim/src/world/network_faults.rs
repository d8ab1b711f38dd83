//! Faults of the network, and whether they affected a message.

use super::World;
use super::task::Task;
use crate::board::Wake;
use crate::faults::{Fault, Sort};
use crate::net::nat::{KEEP_ALIVE, Kind};
use crate::queue::{BoardIndex, Due};
use crate::time::MILLI;

impl World {
    /// Begins or ends a fault of the network.
    pub(super) fn change_network(&mut self, number: u32, fault: &Fault, on: bool) {
        match fault {
            Fault::Delay { from, to, ms } => {
                let by = if on { ms * MILLI } else { 0 };
                for from in from {
                    to.iter().for_each(|to| self.net.conditions.delay(*from, *to, by));
                }
            }
            Fault::Jitter { ms } => self.net.conditions.jitter(if on { ms * MILLI } else { 0 }),
            Fault::Clog { node } => {
                self.net.conditions.clog(*node, on);
                self.net.changed(self.now, &mut self.queue);
            }
            Fault::Bandwidth { node, kbit } => {
                self.net.conditions.uplink(*node, on.then_some(kbit * 1000 / 8));
            }
            Fault::Nat { node, mapping, filter, expires } => {
                let kind = Kind { mapping: *mapping, filter: *filter, expires: *expires };
                self.change_nat(number, *node, on.then_some(kind));
            }
            Fault::Flap { .. } => match on {
                true => self.later(self.now, Task::Flap(number, true)),
                false => self.flap_ends(number, fault),
            },
            _ => {}
        }
    }

    /// Adds or removes a NAT.
    fn change_nat(&mut self, number: u32, board: BoardIndex, kind: Option<Kind>) {
        let now = self.now;
        let Some(kind) = kind else {
            self.mark_nat_effect(number, board);
            self.net.nats.remove(board);
            return self.net.changed(now, &mut self.queue);
        };
        let ends = self.net.ends_of(board);
        let peers = ends.into_iter().map(|(conn, end)| self.net.hop(conn, end));
        let peers: Vec<BoardIndex> = peers.collect();
        if self.net.nats.put(now, board, kind, &peers) {
            self.later(now + KEEP_ALIVE, Task::KeepAlive(number));
        }
    }

    /// A process behind a NAT sends a keep-alive on each of its connections, as long as the NAT is there.
    pub(super) fn keep_alive(&mut self, number: u32) {
        let Fault::Nat { node, .. } = self.plan.schedule[number as usize].fault else { return };
        if !self.active.contains(&number) {
            return;
        }
        self.mark_nat_effect(number, node);
        if self.boards[usize::from(node)].node.is_some() && !self.net.paused[usize::from(node)] {
            self.net.keep_alive(self.now, node, &mut self.queue);
        }
        self.later(self.now + KEEP_ALIVE, Task::KeepAlive(number));
    }

    fn mark_nat_effect(&mut self, number: u32, board: BoardIndex) {
        if self.net.nats.take_had_effect(board) {
            self.effective.insert(number);
        }
    }

    /// One of several faults has ended, and the effects of the others continue.
    pub(super) fn reapply_network_faults(&mut self) {
        for number in self.active.clone() {
            let fault = self.plan.schedule[number as usize].fault.clone();
            // Clogs are counted, and flapping links change by themselves.
            let is_counted = matches!(fault, Fault::Clog { .. } | Fault::Flap { .. });
            if fault.sort() == Sort::Weather && !is_counted {
                self.change_network(number, &fault, true);
            }
        }
    }

    /// Connects or cuts a link.
    pub(super) fn flap(&mut self, number: u32, cut: bool) {
        let fault = self.plan.schedule[number as usize].fault.clone();
        let Fault::Flap { ms, .. } = fault else { return };
        if self.active.contains(&number) {
            self.cut_off(&fault, cut);
            if !self.flapped.remove(&number) {
                self.flapped.insert(number);
            }
            self.later(self.now + ms.max(1) * MILLI, Task::Flap(number, !cut));
        }
    }

    fn flap_ends(&mut self, number: u32, fault: &Fault) {
        if self.flapped.remove(&number) {
            self.cut_off(fault, false);
        }
    }

    /// Cuts one board off from all others, or connects it again.
    fn cut_off(&mut self, fault: &Fault, add: bool) {
        let Fault::Flap { node, .. } = *fault else { return };
        for other in (0..self.plan.boards).filter(|other| *other != node) {
            self.net.cut(node, other, add);
            self.net.cut(other, node, add);
        }
        self.net.changed(self.now, &mut self.queue);
    }

    /// Breaks every connection of a board at both ends. Returns true if there was one.
    pub(super) fn reset_connections(&mut self, board: BoardIndex) -> bool {
        let ends = self.net.ends_of(board);
        for (conn, end) in &ends {
            self.detach(*conn, *end, "reset");
            self.queue.push(self.now, Due::Close(*conn, 1 - end));
        }
        !ends.is_empty()
    }

    /// Makes every connection of a board dead without telling either end. Returns true if there was one.
    pub(super) fn lose_connections(&mut self, board: BoardIndex) -> bool {
        let ends = self.net.ends_of(board);
        for (conn, _) in &ends {
            self.net.lose(self.now, *conn, &mut self.queue);
        }
        !ends.is_empty()
    }

    /// Gives the board another address.
    pub(super) fn roam(&mut self, board: BoardIndex) -> bool {
        let had_any = self.lose_connections(board);
        self.board(board).roams += 1;
        self.wake(board, Wake::Addresses);
        had_any
    }

    /// A message leaves. Marks the faults that delay it as effective.
    pub(super) fn mark_delay_effect(&mut self, from: BoardIndex, to: BoardIndex) {
        if !self.has_delays {
            return;
        }
        self.mark_effect(|fault| match fault {
            Fault::Delay { from: sources, to: sinks, .. } => {
                sources.contains(&from) && sinks.contains(&to)
            }
            Fault::Jitter { .. } => true,
            Fault::Clog { node } | Fault::Flap { node, .. } => *node == from || *node == to,
            Fault::Bandwidth { node, .. } => *node == from,
            _ => false,
        });
    }
}
