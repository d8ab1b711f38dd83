//! The write log: how fsyncs wait for receipts (acknowledgements of the target boards), how the log reaches the
//! targets, and how it is replayed.
//!
//! One batch at a time is in transit to a target, with all that the service has written. The batch crosses the network
//! and waits for the disk there, unless no fsync needs that. Then its receipt crosses the network back. A batch without
//! records only asks for a receipt. Occasionally the log breaks (gets a gap), as it does on a full disk, or bulk data bypasses it.

use hedgerow_core::base::id::{Epoch, NodeId};
use hedgerow_core::base::machine::Time;
use hedgerow_core::interface::io::{FsyncNeed, Input};
use hedgerow_core::interface::lineage::{LineageReport, Position};
use hedgerow_core::policy::ledger::Ledger;
use hedgerow_core::service::order::Instance;
use hedgerow_core::service::spec::Fsync;
use hedgerow_core::state::table::CheckpointId;

use super::World;
use super::task::Task;
use crate::board::Wake;
use crate::observe::SimEvent;
use crate::queue::BoardIndex;
use crate::service::{Point, ServiceEvent};
use crate::time::{MILLI, Nanos};
use crate::write_log::{Records, Sender, Server};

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
    run: u32,
    records: Option<Records>,
    /// Whether the target may delay its sync.
    may_delay_sync: bool,
    stage: Stage,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    Arrives,
    /// The disk has synced the batch, which the inbox has appended to the log after this state.
    Synced(CheckpointId),
    /// The answer to a batch that was not synced is back: the end of the inbox.
    Written(Position),
    /// The answer is back: a receipt, or a refusal.
    Answered(Option<Position>),
}

/// The file server of a running service, and its agent's side of the log.
struct Feed<'a> {
    server: &'a mut Server,
    sender: &'a mut Sender,
    run: u32,
    now: Time,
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
        sender.ledger.need = need;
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
        if let Some(log) = run.log.as_mut().filter(|log| log.waiting() < FSYNCS_MAX)
            && !run.frozen
            && run.pause.is_none()
            && !hangs
        {
            if fails {
                // The service gets its error at once. The file server withdraws the ticket, so nothing waits.
                log.abandon();
            } else {
                log.on_fsync(writes);
                run.safe = run.safe.max(writes);
            }
        }
        self.later(now + gap, Task::Fsync(board, instance.clone(), serial));
        self.send_directly(board, instance);
        self.push_log(board, instance);
        self.answer_fsyncs(board, instance);
        if self.feed(board, instance).is_some_and(|it| it.sender.ledger.is_bypassed()) {
            self.report_log(board, instance);
        }
    }

    /// The newest fsync takes the direct link, if there is one. The receipt of that board then answers it, whichever boards
    /// fsyncs need by then.
    fn send_directly(&mut self, board: BoardIndex, instance: &Instance) {
        let Some(Feed { server, sender, .. }) = self.feed(board, instance) else { return };
        let end = sender.ledger.end().filter(|_| !sender.ledger.is_bypassed());
        let sent = server.newest_ticket().zip(sender.ledger.direct_target()).zip(end);
        sender.direct.extend(sent.map(|((ticket, target), end)| (ticket, target, end)));
    }

    /// The agent sends what is new, and reports the status of the log to its node.
    pub(super) fn advance_log(&mut self, board: BoardIndex, instance: &Instance, serial: u64) {
        let host = &mut self.board(board).host;
        let draw = host.draws.below(BREAKS_EVERY);
        if host.shim(instance, serial).is_none() {
            return;
        }
        match (draw, self.server(board, instance)) {
            (0, Some(log)) => log.abandon(),
            (1, Some(log)) => log.bypass(),
            _ => {}
        }
        self.later(self.now + REPORT_INTERVAL, Task::Log(board, instance.clone(), serial));
        self.push_log(board, instance);
        self.answer_fsyncs(board, instance);
        self.report_log(board, instance);
    }

    /// A capture starts a new segment of the log, and so repairs a broken log.
    pub(super) fn cut_log(
        &mut self,
        board: BoardIndex,
        of: &Instance,
        id: CheckpointId,
        at: Point,
    ) {
        if let Some(log) = self.server(board, of) {
            log.cut(id, at);
        }
        self.feed(board, of);
    }

    /// A captured state can be fetched.
    pub(super) fn on_log_captured(&mut self, board: BoardIndex, of: &Instance, id: CheckpointId) {
        if let Some(Feed { sender, now, .. }) = self.feed(board, of) {
            sender.ledger.on_capture(Some(id), now);
        }
    }

    /// The transfer of a state to a target has advanced.
    pub(super) fn on_log_sending(&mut self, board: BoardIndex, to: NodeId) {
        let state = &mut self.boards[usize::from(board)];
        let now = state.clock.local(self.now);
        state.host.senders.values_mut().for_each(|sender| sender.ledger.on_sending(to, now));
    }

    /// A state has arrived in the store of a board.
    pub(super) fn mirror_state(
        &mut self,
        board: BoardIndex,
        of: &Instance,
        id: CheckpointId,
        state: Point,
    ) {
        if self.has_log(of)
            && let Err(error) = self.board(board).host.replicas.of(of).mirror.on_state(id, state)
        {
            self.report_violation(FOLDS, Some(board), format!("folds a state of {of}: {error}"));
        }
    }

    /// A starting agent opens its volumes.
    pub(super) fn open_mirrors(&mut self, board: BoardIndex) {
        let replicas = self.board(board).host.replicas.iter();
        let failed = replicas.filter_map(|(of, it)| Some((of.clone(), it.mirror.check().err()?)));
        for (of, error) in Vec::from_iter(failed) {
            self.report_violation(FOLDS, Some(board), format!("opens the volume of {of}: {error}"));
        }
    }

    /// The content of the folder at a start from the stored state `id`. A takeover replays the log after it.
    pub(super) fn fold_to_start(
        &mut self,
        board: BoardIndex,
        of: &Instance,
        id: CheckpointId,
        state: Point,
    ) -> Point {
        if !self.has_log(of) {
            return state;
        }
        let host = &mut self.board(board).host;
        let replays = host.shims.get(of).is_some_and(|shim| shim.replays);
        host.replicas.of(of).mirror.start(id, state, replays).unwrap_or_else(|error| {
            let text = format!("prepares the folder of {of}: {error}");
            self.report_violation("answered-fsyncs-are-kept", Some(board), text);
            state
        })
    }

    fn has_log(&self, instance: &Instance) -> bool {
        self.plan.service_of(&instance.service).is_some_and(|it| it.stateful && it.fsync.is_some())
    }

    fn server(&mut self, board: BoardIndex, instance: &Instance) -> Option<&mut Server> {
        self.board(board).host.shims.get_mut(instance)?.run.as_mut()?.log.as_mut()
    }

    /// Tells the ledger the progress of the file server, if the service runs and its agent runs without a pause.
    fn feed(&mut self, board: BoardIndex, instance: &Instance) -> Option<Feed<'_>> {
        let state = &mut self.boards[usize::from(board)];
        if state.node.is_none() || self.net.paused[usize::from(board)] {
            return None;
        }
        let shim = state.host.shims.get_mut(instance)?;
        let (epoch, run) = (shim.epoch, shim.run.as_mut()?);
        let (point, now) = (run.point(self.now), state.clock.local(self.now));
        let server = run.log.as_mut()?;
        let sender = state.host.senders.entry(instance.clone()).or_default();
        if sender.epoch < epoch {
            *sender = Sender { epoch, ..Sender::default() };
        }
        if sender.run.replace(point.run) != Some(point.run) {
            sender.ledger.on_server_end();
            sender.direct.clear();
        }
        sender.ledger.on_progress(&server.flush(point), now);
        (sender.epoch == epoch).then_some(Feed { server, sender, run: point.run, now })
    }

    fn push_log(&mut self, board: BoardIndex, instance: &Instance) {
        let state = self.board(board);
        let from = (board, state.process);
        let targets = state.host.serves.get(instance).cloned().unwrap_or_default();
        let follower = state.node.as_ref().and_then(|node| node.served_follower(instance));
        let Some(Feed { server, sender, run, now }) = self.feed(board, instance) else { return };
        let Sender { epoch, ref mut ledger, ref mut busy, .. } = *sender;
        ledger.follower = follower;
        let former = ledger.receipts.keys().copied().filter(|it| !targets.contains(it));
        Vec::from_iter(former).into_iter().for_each(|it| ledger.on_receipt(it, None, now));
        busy.retain(|it| targets.contains(it));
        let Some((end, sendable)) = ledger.end().zip(ledger.sendable_end()) else { return };
        let mut due = Vec::new();
        for target in targets {
            let receipt = ledger.receipts.get(&target).copied();
            if receipt != Some(end) && busy.insert(target) {
                let lacks = ledger.written_by(&target).filter(|it| *it < sendable);
                let records = lacks.and_then(|from| server.read(from, sendable));
                ledger.set_stuck(target, lacks.filter(|_| records.is_none()));
                let may_delay_sync = records.is_some() && receipt >= ledger.covered_by_fsyncs();
                due.push((target, records, may_delay_sync));
            }
        }
        if !due.is_empty() {
            self.record_written(board, instance, end);
        }
        for (target, records, may_delay_sync) in due {
            let Some(peer) = self.directory.get(&target).copied() else { continue };
            let to = (peer, self.board(peer).process);
            let (instance, stage) = (instance.clone(), Stage::Arrives);
            let batch =
                LogBatch { from, to, target, instance, epoch, run, records, may_delay_sync, stage };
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
            Stage::Written(_) | Stage::Answered(_) => {
                self.net.is_copy_blocked(peer, board) || self.net.paused[usize::from(board)]
            }
        };
        if waits && self.is_same_agent(board, process) {
            return self.later(self.now + REPORT_INTERVAL, Task::LogBatch(Box::new(batch)));
        }
        let (stage, takes) = match batch.stage {
            _ if waits => return,
            Stage::Arrives => match self.append_batch(&batch) {
                Some(held) => match self.delay_sync(&batch) {
                    Some(end) => (Stage::Written(end), self.transit(peer, board)),
                    None => (Stage::Synced(held), self.fsync_of_state(peer)),
                },
                None => (Stage::Answered(None), self.transit(peer, board)),
            },
            Stage::Synced(held) => {
                (Stage::Answered(self.sync_batch(&batch, held)), self.transit(peer, board))
            }
            Stage::Written(end) => return self.batch_written(&batch, end),
            Stage::Answered(receipt) => return self.batch_answered(&batch, receipt),
        };
        self.later(self.now + takes, Task::LogBatch(Box::new(LogBatch { stage, ..batch })));
    }

    /// Writes a batch into the inbox, if the target accepts this log. Returns the newest state of the target.
    fn append_batch(&mut self, batch: &LogBatch) -> Option<CheckpointId> {
        let ((peer, process), instance) = (batch.to, &batch.instance);
        let (sender, same_agent) = (self.board(batch.from.0).id, self.is_same_agent(peer, process));
        let state = self.board(peer);
        let node = state.node.as_ref().filter(|node| same_agent && node.id() == batch.target)?;
        let accepts = node.takes_log(instance, batch.epoch, sender);
        // After a forced recovery, the store may also have states of a later epoch that was dropped.
        let held = state.host.store.ids(instance).rfind(|id| accepts && id.epoch == batch.epoch)?;
        if self.write_error(peer).is_some() {
            return None;
        }
        self.board(peer).host.replicas.of(instance).append(held, batch.records.as_ref());
        Some(held)
    }

    /// The end of the inbox, if the target leaves the batch without a sync.
    fn delay_sync(&mut self, batch: &LogBatch) -> Option<Position> {
        let (peer, records) = (batch.to.0, batch.records.as_ref()?);
        let may_delay = batch.may_delay_sync && !self.disk_stalls(peer);
        let replica = self.board(peer).host.replicas.of(&batch.instance);
        may_delay.then(|| replica.delay_sync(records))?
    }

    /// Makes the inbox durable, and returns the receipt.
    fn sync_batch(&mut self, batch: &LogBatch, held: CheckpointId) -> Option<Position> {
        let ((peer, process), instance) = (batch.to, &batch.instance);
        if self.write_error(peer).is_some() || !self.is_same_agent(peer, process) {
            return None;
        }
        let synced = self.board(peer).host.replicas.of(instance).sync(held)?;
        self.report_lineage(peer, LineageReport::Received(instance.clone(), synced));
        if let Some(records) = batch.records.as_ref().filter(|it| it.end == synced) {
            let point = Point { run: batch.run, writes: records.writes };
            let logged = ServiceEvent::Logged { instance: instance.clone(), id: held, point };
            self.see(peer, SimEvent::Service(&logged));
        }
        Some(synced)
    }

    /// Ends the transit of a batch. Returns the ledger that waits for its answer, and the time of its board.
    fn end_transit(&mut self, batch: &LogBatch) -> Option<(&mut Ledger, Time)> {
        let (board, process) = batch.from;
        self.is_same_agent(board, process).then_some(())?;

        let state = &mut self.boards[usize::from(board)];
        let sender = state.host.senders.get_mut(&batch.instance)?;
        let is_awaited = sender.epoch == batch.epoch && sender.busy.remove(&batch.target);
        is_awaited.then_some((&mut sender.ledger, state.clock.local(self.now)))
    }

    fn batch_written(&mut self, batch: &LogBatch, end: Position) {
        let (board, instance) = (batch.from.0, &batch.instance);
        let Some((ledger, now)) = self.end_transit(batch) else { return };
        ledger.on_written(batch.target, end, now);

        self.answer_fsyncs(board, instance);
        if self.server(board, instance).is_some_and(|log| log.waiting() > 0) {
            self.push_log(board, instance);
        }
    }

    fn batch_answered(&mut self, batch: &LogBatch, receipt: Option<Position>) {
        let (board, instance) = (batch.from.0, &batch.instance);
        let Some((ledger, now)) = self.end_transit(batch) else { return };
        let has_advanced = receipt.as_ref() > ledger.receipts.get(&batch.target);
        if receipt < ledger.written_by(&batch.target) {
            // The target has lost its unsynced records, and so its session.
            ledger.on_receipt(batch.target, None, now);
        }
        ledger.on_receipt(batch.target, receipt, now);
        if let Some(at) = receipt {
            let confirmed = LineageReport::Confirmed(instance.clone(), batch.target, at);
            self.report_lineage(board, confirmed);
        }
        self.answer_fsyncs(board, instance);
        if has_advanced && self.server(board, instance).is_some_and(|log| log.waiting() > 0) {
            self.push_log(board, instance);
        }
    }

    /// Answers the fsyncs that the ledger releases.
    fn answer_fsyncs(&mut self, board: BoardIndex, instance: &Instance) {
        let Some(Feed { server, sender, run, .. }) = self.feed(board, instance) else { return };
        let Some(writes) = sender.take_answer().and_then(|it| server.answer(it)) else { return };
        let shim = self.board(board).host.shims.get(instance);
        let is_local = shim.is_some_and(|it| it.fsync == Some(Fsync::Local));
        // A paused service tells no client. If it continues, its next fsync covers these writes.
        let is_paused = shim.is_some_and(crate::host::Shim::is_paused);
        if !is_local && !is_paused && self.condition(board).can_write() {
            let (instance, point) = (instance.clone(), Point { run, writes });
            self.see(board, SimEvent::Service(&ServiceEvent::Synced { instance, point }));
        }
    }

    fn report_log(&mut self, board: BoardIndex, instance: &Instance) {
        let Some(Feed { sender, now, .. }) = self.feed(board, instance) else { return };
        let Sender { epoch, ref ledger, ref mut reported, .. } = *sender;
        for mut report in reported.advance(ledger.report(now), ledger.due_bypass(now)) {
            let state = self.board(board);
            if let (Some(node), Some(sender)) = (&state.node, state.host.senders.get(instance)) {
                sender.ledger.adjust_lags(instance, &mut report, node, now);
            }
            let input = Input::Log { instance: instance.clone(), epoch, report };
            self.wake(board, Wake::Input(Box::new(input)));
        }
    }
}

/// The rule that a wrong byte in a volume breaks.
const FOLDS: &str = "a-store-never-gives-a-wrong-byte";
/// The time between two reports to the node.
const REPORT_INTERVAL: Nanos = 250 * MILLI;
/// The mean number of report intervals between two breaks of the log, and between two bypasses.
const BREAKS_EVERY: u64 = 400;
/// The time between two fsyncs of a service.
const FSYNC_GAP_MIN: Nanos = 30 * MILLI;
const FSYNC_GAP_MAX: Nanos = 500 * MILLI;
/// The most fsyncs of one service that wait.
const FSYNCS_MAX: usize = 3;
