//! One process: the loop around a node.
//!
//! The rules are those of the real driver: due timers fire before an input, and effects are applied in order. `gate`
//! handles the connections.

use hedgerow_core::base::bounded::List;
use hedgerow_core::base::machine::Time;
use hedgerow_core::interface::io::{Command, Effect, Event, Input, Reply};
use hedgerow_core::interface::journal::Record;
use hedgerow_core::interface::topics::TopicEffect;
use hedgerow_core::wire::hello::Refusal;
use hedgerow_core::wire::{self, Message};

use super::World;
use super::gate::HELLO_KINDS;
use super::shim::Start;
use super::sick_boards::DISK_RETRY;
use super::task::Task;
use crate::board::{self, Wake};
use crate::host::Capturing;
use crate::observe::SimEvent;
use crate::queue::{BoardIndex, Due};
use crate::time::{MILLI, Nanos, SECOND};

/// The interval at which the node learns the time of day.
const WALL_INTERVAL: Nanos = 10 * SECOND;
/// A process that has left the mesh ends after this time.
const EXIT_AFTER: Nanos = 500 * MILLI;

impl World {
    /// Queues an input for a process, which handles the input now or when it resumes.
    pub(super) fn wake(&mut self, board: BoardIndex, wake: Wake) {
        let paused = self.net.paused[usize::from(board)];
        let state = self.board(board);
        if state.node.is_none() {
            return;
        }
        state.inbox.push_back(wake);
        if state.stutters.is_some() {
            self.schedule_time_slice(board);
        } else if !paused {
            self.work(board);
        }
    }

    /// Lets a process handle all inputs in its inbox.
    pub(super) fn work(&mut self, board: BoardIndex) {
        while let Some(wake) = self.board(board).inbox.pop_front() {
            if self.watch.failed() {
                return;
            }
            match wake {
                Wake::Frame(conn, end, frame) => self.frame(board, conn, end, frame),
                Wake::Attach(conn, end) => self.attach(board, conn, end),
                Wake::Detach(conn, end, why) => self.detached(board, conn, end, why),
                Wake::DialFailed(peer, why) => {
                    self.deliver(board, Input::DialFailed { peer, why: why.to_owned() });
                }
                Wake::Persisted(op, result) => {
                    let result = result.map_err(str::to_owned);
                    self.deliver(board, Input::Persisted { op, result });
                }
                Wake::Wall => {
                    let seconds = self.boards[usize::from(board)].clock.wall(self.now);
                    self.deliver(board, Input::WallClock(seconds));
                }
                Wake::Addresses => {
                    let address = board::address(board, self.boards[usize::from(board)].roams);
                    self.deliver(board, Input::Addresses(List::capped([address])));
                }
                Wake::Command(op, command) => self.deliver(board, Input::Command { op, command }),
                Wake::Input(input) => self.deliver(board, *input),
            }
        }
    }

    /// The time of a timer has come.
    pub(super) fn timer(&mut self, board: BoardIndex) {
        let now = self.now;
        let paused = self.net.paused[usize::from(board)];
        let state = self.board(board);
        if state.armed.is_none_or(|(_, at)| at != now) {
            return;
        }
        state.armed = None;
        if state.stutters.is_some() {
            self.schedule_time_slice(board);
        } else if !paused {
            self.fire(board);
            self.work(board);
        }
    }

    /// Fires the timers that are due, as the driver does before every input, and sets the next timer.
    pub(super) fn fire(&mut self, board: BoardIndex) {
        let now = self.now;
        let state = self.board(board);
        let local = state.clock.local(now);
        let Some(node) = &mut state.node else { return };
        if node.poll_timeout().is_none_or(|timeout| timeout.at > local) {
            return self.arm(board);
        }
        let mut effects = std::mem::take(&mut state.effects);
        node.handle_timeout(local, &mut effects);
        let still_due = node.poll_timeout().filter(|timeout| timeout.at <= local);
        self.see(board, SimEvent::Fired);
        self.apply_effects(board, effects);
        if let Some(timeout) = still_due {
            let text = format!("the timer is still due after `handle_timeout`: {}", timeout.reason);
            self.report_violation("timers-move-on", Some(board), text);
        }
    }

    /// Gives the node an input that is not a message.
    pub(super) fn deliver(&mut self, board: BoardIndex, input: Input) {
        self.fire(board);
        self.see(board, SimEvent::Input(&input));
        self.call(board, input);
    }

    pub(super) fn receive(&mut self, board: BoardIndex, input: Input, frame: &[u8]) {
        self.fire(board);
        self.see(board, SimEvent::Received(&input, frame));
        self.call(board, input);
    }

    fn call(&mut self, board: BoardIndex, input: Input) {
        let now = self.now;
        let state = self.board(board);
        let local = state.clock.local(now);
        let Some(node) = &mut state.node else { return };
        let mut effects = std::mem::take(&mut state.effects);
        node.handle_input(local, input, &mut effects);
        self.apply_effects(board, effects);
    }

    fn arm(&mut self, board: BoardIndex) {
        let now = self.now;
        let state = &mut self.boards[usize::from(board)];
        let Some(timeout) = state.node.as_ref().and_then(|node| node.poll_timeout()) else {
            return;
        };
        // Most calls end here, because an earlier event will check the timers again.
        if timeout.at == Time::NEVER || state.armed.is_some_and(|(at, _)| at <= timeout.at) {
            return;
        }
        let at = state.clock.when(timeout.at).max(now);
        state.armed = Some((timeout.at, at));
        self.queue.push(at, Due::Timer(board));
    }

    fn apply_effects(
        &mut self,
        board: BoardIndex,
        mut effects: hedgerow_core::interface::effects::Effects,
    ) {
        let count = effects.as_slice().len();
        self.note_abdication(board);
        for effect in effects.drain() {
            self.effect(board, effect);
        }
        let second = self.now / SECOND;
        let state = self.board(board);
        state.effects = effects;
        if state.load.0 != second {
            state.load = (second, 0, 0);
        }
        state.load.1 += 1;
        state.load.2 += count as u64;
        let in_this_second = state.load.1 + state.load.2;
        self.see(board, SimEvent::Called { effects: count, in_this_second });
        self.follow_lineage(board);
        self.report_master_lease(board);
        self.arm(board);
    }

    fn effect(&mut self, board: BoardIndex, effect: Effect) {
        if let Effect::Send { to, message } = &effect {
            if self.is_healed() && matches!(message, Message::Summary(_)) {
                self.compared.push((self.now, board, *to));
            }
            let (to, is_hello) = (*to, HELLO_KINDS.contains(&message.kind()));
            match wire::encode(message) {
                Ok(frame) => {
                    self.see(board, SimEvent::Sent(&effect, &frame));
                    self.send(board, &to, is_hello, frame);
                }
                Err(error) => {
                    let text = format!("{} does not fit a frame: {error}", message.name());
                    self.report_violation("frames-fit", Some(board), text);
                }
            }
            return;
        }
        self.see(board, SimEvent::Effect(&effect));
        match effect {
            Effect::Topics(TopicEffect::Delivery(it)) => self.on_delivery(board, &it),
            Effect::Send { .. } | Effect::Topics(_) => {}
            Effect::Connect { peer, addresses } => self.dial(board, peer, &addresses),
            Effect::Disconnect { peer } => self.hang_up(board, peer),
            Effect::Admit { peer } => self.admit(board, &peer),
            Effect::Persist { op, record } => {
                if let Record::Table(table) = &record {
                    self.voter_sets.written(table);
                }
                let begun = self.board(board).disk.append(op, record);
                self.disk_begun(board, begun);
            }
            Effect::Reply { reply: Reply::Status(view), .. } => {
                self.board(board).status = Some(view);
            }
            Effect::Reply { op, reply: Reply::Instances(_) } => self.shutdown_answered(board, op),
            Effect::Reply { op, reply } => self.order_answered(op, &reply),
            Effect::Event(event) => self.event(board, &event),
            Effect::Start { instance, epoch, until, kill_bound, spec, begin } => {
                self.reset_if_new_shard(&instance, begin);
                let start = Start { epoch, until, kill_bound, spec, begin };
                self.start_service(board, instance, start);
            }
            Effect::Extend { instance, epoch, until } => {
                self.extend(board, &instance, epoch, until);
            }
            Effect::Check { instance, order, .. } => self.check_service(board, instance, order),
            Effect::Stop { instance, kill } => self.stop_service(board, instance, kill),
            // The folders of services that continue without a lease are not simulated, so there is nothing to
            // keep aside.
            Effect::KeepAside { .. } => {}
            Effect::Fsyncs { instance, epoch, need } => {
                self.need_fsyncs(board, &instance, epoch, need)
            }
            Effect::Calendar { instance, question } => self.ask_calendar(board, instance, question),
            Effect::Switch(switch) => self.begin_switch(board, switch),
            Effect::Thaw { instance } => self.thaw(board, &instance),
            Effect::Commit { instance, ticket, outcome } => {
                self.commit_answered(board, instance, ticket, outcome);
            }
            Effect::Capture { instance, id, freeze, unless } => {
                self.capture(board, instance, Capturing { id, freeze, unless });
            }
            Effect::Serve { instance, to } => self.serve(board, instance, to.into_vec()),
            Effect::Fetch { instance, id, from, .. } => self.fetch(board, instance, id, from),
            Effect::Keep { instance, states } => self.keep(board, &instance, &states),
        }
    }

    fn event(&mut self, board: BoardIndex, event: &Event) {
        match event {
            Event::MemberDown { node, .. } => self.record_suspicion(board, node, true),
            Event::Suspected { node, .. } => self.record_suspicion(board, node, false),
            Event::RefusedBy { reason: Refusal::DuplicateKey, .. } => self.mark_clone(board),
            Event::Topic { body, .. } => {
                *self.delivered.entry(board).or_default() += 1;
                let number: Option<[u8; 4]> = (&**body).try_into().ok();
                self.effective.extend(number.map(u32::from_le_bytes));
            }
            Event::TableChosen { term, number, .. } => self.voter_sets.committed(*term, *number),
            Event::Left => {
                let state = self.board(board);
                state.has_left = !state.is_forced_out;
                let process = state.process;
                self.queue.push(self.now + EXIT_AFTER, Due::Exit(board, process));
            }
            Event::Halted { why } => {
                let state = &self.boards[usize::from(board)];
                if state.node.as_ref().is_some_and(|node| node.is_revoked())
                    && self.is_known_revoked(&state.id)
                {
                    // The process is started again each time it stops.
                    let why = "its identity was revoked";
                    return self.later(self.now, Task::Fail(board, state.process, why, SECOND));
                }
                if !state.disk.has_failed() {
                    let text = format!("the node halted: {why}");
                    return self.report_violation("nobody-halts", Some(board), text);
                }
                // The process ends, and is started again.
                self.later(self.now, Task::Fail(board, state.process, "its disk failed", SECOND));
            }
            _ => {}
        }
    }

    pub(super) fn wall(&mut self, board: BoardIndex, process: u32) {
        let state = self.board(board);
        if state.process == process && state.node.is_some() {
            self.queue.push(self.now + WALL_INTERVAL, Due::Wall(board, process));
            self.wake(board, Wake::Wall);
            self.measure_memory(board);
            self.measure_use(board);
        }
    }

    pub(super) fn disk_done(&mut self, board: BoardIndex, turn: u32) {
        if self.journal_waits(board) {
            return self.queue.push(self.now + DISK_RETRY, Due::Disk(board, turn));
        }
        match self.board(board).disk.done(turn) {
            Ok((answers, next)) => {
                for (op, result) in answers {
                    match result {
                        Ok(()) => self.see(board, SimEvent::Durable(op)),
                        Err(_) => self.mark_failed_disk_effect(board),
                    }
                    self.wake(board, Wake::Persisted(op, result));
                }
                self.disk_begun(board, Ok(next));
            }
            Err(error) => self.report_violation("journal-is-readable", Some(board), error),
        }
    }

    fn disk_begun(&mut self, board: BoardIndex, begun: Result<Option<crate::disk::Begun>, String>) {
        match begun {
            Ok(None) => {}
            Ok(Some(begun)) => {
                if begun.slowed {
                    self.mark_slow_disk_effect(board);
                }
                self.queue.push(self.now + begun.takes, Due::Disk(board, begun.turn));
            }
            Err(error) => self.report_violation("journal-frames-fit", Some(board), error),
        }
    }

    /// Asks every running board for its status, and stores the answers in the boards.
    pub(super) fn ask_all(&mut self) {
        for board in 0..self.plan.boards {
            self.board(board).status = None;
            self.ask(board, Command::Status);
        }
    }

    /// Gives a command to a board, if it runs. The watcher sees the reply.
    pub fn ask(&mut self, board: BoardIndex, command: Command) {
        let state = self.board(board);
        state.commands += 1;
        let op = hedgerow_core::base::id::OpId(COMMAND_OPS + state.commands);
        self.wake(board, Wake::Command(op, command));
    }
}

/// The simulator's commands have numbers from here on, far above those of a node's own requests.
const COMMAND_OPS: u64 = 1 << 48;
