//! The write log: how fsyncs wait for receipts (acknowledgements of the target boards), how the log reaches the
//! targets, and how it is replayed.
//!
//! One batch at a time is in transit to a target, with all that the service has written. The batch crosses the network
//! and waits for the disk there. Then its receipt crosses the network back. Occasionally the log breaks (gets a gap),
//! as it does on a full disk.

use hedgerow_core::base::bounded::List;
use hedgerow_core::base::id::{Epoch, NodeId};
use hedgerow_core::interface::io::{FsyncNeed, Input, LogReport};
use hedgerow_core::interface::lineage::{LineageReport, Position};
use hedgerow_core::service::order::Instance;
use hedgerow_core::service::spec::Fsync;
use hedgerow_core::state::table::CheckpointId;

use super::World;
use super::task::Task;
use crate::board::Wake;
use crate::observe::SimEvent;
use crate::queue::BoardIndex;
use crate::service::{Point, ServiceEvent, WRITE_INTERVAL};
use crate::time::{MILLI, Nanos};
use crate::write_log::{Sender, Server};

/// A batch of the log in transit, and then its receipt.
#[derive(Debug)]
pub(super) struct LogBatch {
    /// The active, and the process of its agent.
    from: (BoardIndex, u32),
    /// The target, and the process of its agent.
    to: (BoardIndex, u32),
    target: NodeId,
    instance: Instance,
    epoch: Epoch,
    cuts: Vec<CheckpointId>,
    end: Point,
    stage: Stage,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    Arrives,
    /// The disk has synced the batch. The value is `Inbox::seals` at the time when the batch arrived.
    Synced(u32),
    /// The answer is back: a receipt, or a refusal.
    Answered(bool),
}

impl World {
    /// The node sets the boards that fsyncs wait for.
    pub(super) fn need_fsyncs(
        &mut self,
        board: BoardIndex,
        instance: &Instance,
        epoch: Epoch,
        need: FsyncNeed,
    ) {
        let sender = self.board(board).host.senders.entry(instance.clone()).or_default();
        if sender.epoch != epoch {
            *sender = Sender { epoch, ..Sender::default() };
        }
        sender.need = need;
        self.answer_fsyncs(board, instance);
    }

    /// The service calls fsync, and again some time later.
    pub(super) fn service_syncs(&mut self, board: BoardIndex, instance: &Instance, serial: u64) {
        if !self.admits_client(board, instance, serial, Task::Fsync) {
            return;
        }
        let (now, busy_gap) = (self.now, self.busy_gap(instance));
        let (hangs, fails) = (self.services_hang(board), self.write_error(board).is_some());
        let host = &mut self.board(board).host;
        let gap = busy_gap.unwrap_or(host.draws.between(FSYNC_GAP_MIN, FSYNC_GAP_MAX));
        let run = host.shim(instance, serial).and_then(|shim| shim.run.as_mut());
        let Some(run) = run else { return };
        let writes = run.point(now).writes;
        if let Some(log) = run.log.as_mut().filter(|log| log.waiting.len() < FSYNCS_MAX)
            && !run.frozen
            && !hangs
        {
            if fails {
                // The service gets its error at once. The file server withdraws the ticket, so nothing waits.
                log.cuts.clear();
            } else {
                log.waiting.push((writes, now));
                run.safe = run.safe.max(writes);
            }
        }
        self.later(now + gap, Task::Fsync(board, instance.clone(), serial));
        self.push_log(board, instance);
        self.answer_fsyncs(board, instance);
    }

    /// The agent sends what is new, and reports the status of the log to its node.
    pub(super) fn advance_log(&mut self, board: BoardIndex, instance: &Instance, serial: u64) {
        let host = &mut self.board(board).host;
        let breaks = host.draws.below(BREAKS_EVERY) == 0;
        if host.shim(instance, serial).is_none() {
            return;
        }
        if let Some(log) = self.server(board, instance).filter(|_| breaks) {
            log.cuts.clear();
        }
        self.later(self.now + REPORT_INTERVAL, Task::Log(board, instance.clone(), serial));
        self.push_log(board, instance);
        self.answer_fsyncs(board, instance);
        self.report_log(board, instance);
    }

    /// A capture starts a new section of the log, and so repairs a broken log.
    pub(super) fn cut_log(&mut self, board: BoardIndex, instance: &Instance, id: CheckpointId) {
        if let Some(log) = self.server(board, instance) {
            log.cuts.drain(..log.cuts.len().saturating_sub(CUTS_MAX));
            log.cuts.push(id);
        }
    }

    /// The point that a start from the state `id` reaches by replaying the log.
    pub(super) fn replay(
        &self,
        board: BoardIndex,
        of: &Instance,
        id: CheckpointId,
    ) -> Option<Point> {
        let host = &self.boards[usize::from(board)].host;
        host.shims.get(of).filter(|shim| shim.replays)?;
        host.inboxes.get(of)?.tails.get(&id).copied()
    }

    fn server(&mut self, board: BoardIndex, instance: &Instance) -> Option<&mut Server> {
        self.board(board).host.shims.get_mut(instance)?.run.as_mut()?.log.as_mut()
    }

    /// The present end of the log, and its epoch, if the service runs and its agent runs without a pause.
    fn log_end(&self, board: BoardIndex, instance: &Instance) -> Option<(Epoch, Point)> {
        let state = &self.boards[usize::from(board)];
        let shim = state.host.shims.get(instance)?;
        let run = shim.run.as_ref().filter(|run| run.log.is_some())?;
        let is_running = state.node.is_some() && !self.net.paused[usize::from(board)];
        is_running.then(|| (shim.epoch, run.point(self.now)))
    }

    fn push_log(&mut self, board: BoardIndex, instance: &Instance) {
        let Some((epoch, end)) = self.log_end(board, instance) else { return };
        let cuts = self.server(board, instance).map(|log| log.cuts.clone()).unwrap_or_default();
        let state = self.board(board);
        let from = (board, state.process);
        let targets = state.host.serves.get(instance).cloned().unwrap_or_default();
        let sender = state.host.senders.get_mut(instance).filter(|it| it.epoch == epoch);
        let Some(sender) = sender else { return };
        sender.streams.retain(|node, _| targets.contains(node));
        let mut due = Vec::new();
        for target in targets {
            let stream = sender.streams.entry(target).or_default();
            stream.receipt = stream.receipt.filter(|it| it.run == end.run && !cuts.is_empty());
            if !stream.is_busy && !cuts.is_empty() && stream.receipt != Some(end) {
                stream.is_busy = true;
                due.push(target);
            }
        }
        if let Some(cut) = cuts.last().filter(|_| !due.is_empty()) {
            self.record_written(board, instance, Position::new(*cut, end.writes));
        }
        for target in due {
            let Some(peer) = self.directory.get(&target).copied() else { continue };
            let to = (peer, self.board(peer).process);
            let (instance, cuts, stage) = (instance.clone(), cuts.clone(), Stage::Arrives);
            let batch = LogBatch { from, to, target, instance, epoch, cuts, end, stage };
            let takes = self.transit(board, peer);
            self.later(self.now + takes, Task::LogBatch(Box::new(batch)));
        }
    }

    pub(super) fn batch_step(&mut self, batch: LogBatch) {
        let ((board, process), (peer, _)) = (batch.from, batch.to);
        let waits = match batch.stage {
            Stage::Arrives => {
                let is_off = !self.net.powered[usize::from(peer)];
                self.net.is_copy_blocked(board, peer)
                    || self.net.paused[usize::from(peer)]
                    || is_off
            }
            Stage::Synced(_) => self.net.paused[usize::from(peer)] || self.disk_stalls(peer),
            Stage::Answered(_) => {
                self.net.is_copy_blocked(peer, board) || self.net.paused[usize::from(board)]
            }
        };
        if waits && self.is_same_agent(board, process) {
            return self.later(self.now + REPORT_INTERVAL, Task::LogBatch(Box::new(batch)));
        }
        let (stage, takes) = match batch.stage {
            _ if waits => return,
            Stage::Arrives => match self.seals_if_taken(&batch) {
                Some(seals) => (Stage::Synced(seals), self.fsync_of_state(peer)),
                None => (Stage::Answered(false), self.transit(peer, board)),
            },
            Stage::Synced(seals) => {
                (Stage::Answered(self.store_batch(&batch, seals)), self.transit(peer, board))
            }
            Stage::Answered(is_kept) => return self.batch_answered(&batch, is_kept),
        };
        self.later(self.now + takes, Task::LogBatch(Box::new(LogBatch { stage, ..batch })));
    }

    /// The value of `Inbox::seals`, if the node of the target accepts this log.
    fn seals_if_taken(&mut self, batch: &LogBatch) -> Option<u32> {
        let sender = self.board(batch.from.0).id;
        let state = self.board(batch.to.0);
        let node = state.node.as_ref().filter(|node| node.id() == batch.target)?;
        let accepts = node.takes_log(&batch.instance, batch.epoch, sender);
        accepts.then(|| state.host.inboxes.entry(batch.instance.clone()).or_default().seals)
    }

    /// Puts a batch into the inbox. Returns whether the board can now replay up to the end of the batch.
    fn store_batch(&mut self, batch: &LogBatch, seals: u32) -> bool {
        let ((peer, process), instance) = (batch.to, &batch.instance);
        if self.write_error(peer).is_some() {
            return false;
        }
        let same_agent = self.is_same_agent(peer, process);
        let host = &mut self.board(peer).host;
        let held: Vec<CheckpointId> = host.store.ids(instance).collect();
        let inbox = host.inboxes.get_mut(instance).filter(|it| same_agent && it.seals == seals);
        let first = batch.cuts.iter().position(|id| held.contains(id));
        let (Some(inbox), Some(first)) = (inbox, first) else { return false };
        inbox.tails.retain(|id, _| held.first().is_some_and(|oldest| id >= oldest));
        // A batch from a previous process of the agent may arrive after a batch from the current process.
        for id in &batch.cuts[first..] {
            let tail = inbox.tails.entry(*id).or_insert(batch.end);
            *tail = batch.end.max(*tail);
        }
        if let Some(end) = inbox.end() {
            self.report_lineage(peer, LineageReport::Received(instance.clone(), end));
        }
        for id in batch.cuts.iter().filter(|id| held.contains(id)) {
            let logged =
                ServiceEvent::Logged { instance: instance.clone(), id: *id, point: batch.end };
            self.see(peer, SimEvent::Service(&logged));
        }
        true
    }

    fn batch_answered(&mut self, batch: &LogBatch, is_kept: bool) {
        let ((board, process), instance) = (batch.from, &batch.instance);
        if !self.is_same_agent(board, process) {
            return;
        }
        let sender = self.board(board).host.senders.get_mut(instance);
        let sender = sender.filter(|sender| sender.epoch == batch.epoch);
        let Some(stream) = sender.and_then(|it| it.streams.get_mut(&batch.target)) else { return };
        (stream.is_busy, stream.receipt) = (false, is_kept.then_some(batch.end));
        if let Some(cut) = batch.cuts.last().filter(|_| is_kept) {
            let at = Position::new(*cut, batch.end.writes);
            self.report_lineage(
                board,
                LineageReport::Confirmed(instance.clone(), batch.target, at),
            );
        }
        self.answer_fsyncs(board, instance);
        if is_kept && self.server(board, instance).is_some_and(|log| !log.waiting.is_empty()) {
            self.push_log(board, instance);
        }
    }

    /// Answers the fsyncs that have all receipts.
    fn answer_fsyncs(&mut self, board: BoardIndex, instance: &Instance) {
        let Some((epoch, end)) = self.log_end(board, instance) else { return };
        let host = &mut self.board(board).host;
        let Some(sender) = host.senders.get(instance).filter(|it| it.epoch == epoch) else {
            return;
        };
        let receipt = |node: &NodeId| sender.streams.get(node)?.receipt;
        let upto = match &sender.need {
            FsyncNeed::Wait => None,
            FsyncNeed::Nobody => Some(end),
            FsyncNeed::Boards(boards) => boards.iter().map(receipt).min().flatten(),
        };
        let Some(upto) = upto.filter(|upto| upto.run == end.run) else { return };
        let is_local = host.shims.get(instance).is_some_and(|it| it.fsync == Some(Fsync::Local));
        let Some(log) = self.server(board, instance) else { return };
        let answered = log.waiting.extract_if(.., |(writes, _)| *writes <= upto.writes).last();
        if let Some((writes, _)) =
            answered.filter(|_| !is_local && self.condition(board).can_write())
        {
            let point = Point { writes, ..end };
            self.see(
                board,
                SimEvent::Service(&ServiceEvent::Synced { instance: instance.clone(), point }),
            );
        }
    }

    fn report_log(&mut self, board: BoardIndex, instance: &Instance) {
        let now = self.now;
        let Some((epoch, end)) = self.log_end(board, instance) else { return };
        let Some(log) = self.server(board, instance) else { return };
        let ms = |time: Nanos| u32::try_from(time.div_ceil(MILLI)).unwrap_or(u32::MAX);
        let waits_ms = log.waiting.first().map_or(0, |(_, since)| ms(now - since));
        let wants_state = log.cuts.is_empty();
        let sender = self.board(board).host.senders.entry(instance.clone()).or_default();
        let behind = sender.streams.iter().filter_map(|(node, stream)| {
            Some((*node, ms(end.writes.saturating_sub(stream.receipt?.writes) * WRITE_INTERVAL)))
        });
        let report = LogReport { wants_state, waits_ms, behind: List::capped(behind), off: false };
        if std::mem::replace(&mut sender.last_report, report.clone()) != report || waits_ms > 0 {
            let input = Input::Log { instance: instance.clone(), epoch, report };
            self.wake(board, Wake::Input(Box::new(input)));
        }
    }
}

/// The time between two reports to the node.
const REPORT_INTERVAL: Nanos = 250 * MILLI;
/// The mean number of report intervals between two breaks of the log.
const BREAKS_EVERY: u64 = 400;
/// The number of earlier states from which the log can be replayed.
const CUTS_MAX: usize = 16;
/// The time between two fsyncs of a service.
const FSYNC_GAP_MIN: Nanos = 30 * MILLI;
const FSYNC_GAP_MAX: Nanos = 500 * MILLI;
/// The most fsyncs of one service that wait.
const FSYNCS_MAX: usize = 3;
