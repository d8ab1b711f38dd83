//! Copies of states: how states are captured, fetched, served and deleted.
//!
//! The bytes are in the boards' stores ([`crate::store`]). This module decides when each step happens, and what is
//! reported to the node and the observers. The steps are those of the real driver. A capture is read, then written and
//! synced. To fetch a state, a board lists what it already has, and the other side packs the rest. The board receives
//! the data, then verifies and syncs it. A capture also syncs the folder, so a service that continues there after a
//! power cut finds at least the captured state.
//!
//! Between boards of the present release a state travels as a delta, frame by frame ([`delta`]). If one of the
//! boards is older, or the stores keep only names, the state is packed and received as a whole.

mod delta;

use hedgerow_core::base::bounded::List;
use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::{
    Begin, Capture, Input, NotFetched, STATES_KEPT_MAX, Transferred,
};
use hedgerow_core::service::order::Instance;
use hedgerow_core::service::spec::Commit;
use hedgerow_core::state::holdings::Held;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_replication::ManifestHash;
use hedgerow_replication::store::StoreError;
use hedgerow_replication::transfer::TransferError;

use self::delta::Flow;
use super::World;
use super::task::Task;
use crate::board::{Board, Wake};
use crate::distribution::LinkModel;
use crate::faults::Fault;
use crate::host::{Capturing, Folder};
use crate::observe::SimEvent;
use crate::queue::BoardIndex;
use crate::service::{Found, Point, ServiceEvent};
use crate::store::{Packed, Syncs};
use crate::time::{MILLI, Nanos, SECOND};

/// A state in transit between two boards.
#[derive(Debug)]
pub(super) struct Fetch {
    board: BoardIndex,
    process: u32,
    number: u64,
    instance: Instance,
    id: CheckpointId,
    from: NodeId,
    peer: BoardIndex,
    peer_process: u32,
    deadline: Nanos,
    /// When the other board tells its node next that the transfer is at work.
    report_at: Nanos,
    /// Bytes that the other board has not sent yet.
    left: u64,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    /// The request reaches the other board. It names the states that this board already has.
    Request(Vec<ManifestHash>),
    /// The state arrives in pieces, because the rate may change on the way.
    PackedData(Packed),
    /// The head or the next frame of a delta arrives, also in pieces.
    DeltaData(Box<Flow>),
    /// The disk has synced the state.
    Synced,
    /// The store already has the state.
    AlreadyStored,
}

/// The reason why there is no state.
enum Failure {
    /// The other board or the network failed.
    Refused(String),
    /// This board's store failed.
    Local(TransferError),
}

impl World {
    pub(super) fn capture(&mut self, board: BoardIndex, instance: Instance, capturing: Capturing) {
        let (now, id) = (self.now, capturing.id);
        let state = self.board(board);
        let process = state.process;
        if state.host.captures.insert(instance.clone(), capturing).is_some() {
            let text = format!("captures {instance} while another capture of it is running");
            return self.report_violation("one-capture-at-a-time", Some(board), text);
        }
        let takes = state.host.draws.between(MILLI, 15 * MILLI);
        self.later(now + takes, Task::Snapshot(board, process, instance, id));
    }

    pub(super) fn snapshot(
        &mut self,
        board: BoardIndex,
        process: u32,
        instance: Instance,
        id: CheckpointId,
    ) {
        let now = self.now;
        if !self.is_same_agent(board, process) {
            return;
        }
        let state = self.board(board);
        let (freezes, unless) = match state.host.captures.get(&instance) {
            Some(capturing) if capturing.id == id => (capturing.freeze, capturing.unless),
            _ => return,
        };
        if let Some(error) = self.write_error(board) {
            self.on_store_error(board, &instance, id, &error);
            return self.capture_ends(board, instance, id, Err(error.to_string()));
        }
        if let Err(why) = self.program_checkpoints(board, &instance, id, freezes) {
            return self.capture_ends(board, instance, id, Err(why));
        }
        let service = self.plan.service_of(&instance.service);
        let syncs = service.is_some_and(|it| it.fsync.is_some() && it.commit == Commit::Async);
        let commits = service.is_some_and(|it| it.commit == Commit::Standby);
        let last_commit = self.last_commit(board, &instance, id).filter(|_| commits && freezes);
        let state = self.board(board);
        let run = state.host.shims.get_mut(&instance).and_then(|shim| shim.run.as_mut());
        // If the service does not run, its folder is captured as it is, but only if it belongs to this epoch,
        // and if the service has started since the board last lost power, or syncs its files itself.
        let is_current =
            |folder: &&Folder| folder.epoch == id.epoch && (!folder.lost_power || syncs);
        let folder = state.host.folders.get(&instance).filter(is_current);
        let on_disk = folder.and_then(|folder| folder.state).or(last_commit);
        let point = match run {
            Some(run) => {
                if freezes {
                    run.freeze(now, true);
                }
                Some(run.point(now))
            }
            None => on_disk,
        };
        let Some(point) = point else {
            let why = "there is nothing to capture".to_owned();
            return self.capture_ends(board, instance, id, Err(why));
        };
        let last = self.board(board).host.captured.get(&instance);
        if let Some(unless) = unless
            && last == Some(&(unless, point))
        {
            let same = Capture { bytes: self.bytes_of(&instance), unchanged: true, stood_ms: 0 };
            return self.capture_ends(board, instance, id, Ok(same));
        }
        self.cut_log(board, &instance, id, point);
        self.board(board).host.store.begin_capture(&instance, id, point);
        let takes = self.fsync_of_state(board);
        self.later(now + takes, Task::Captured(board, process, instance, id, point));
    }

    /// The state to which the driver returns a folder after a power cut, before it makes the last capture `id` of that folder.
    fn last_commit(&self, board: BoardIndex, of: &Instance, id: CheckpointId) -> Option<Point> {
        let Board { node, host, .. } = &self.boards[usize::from(board)];
        let begin = node.as_ref().filter(|_| host.is_torn(of, id.epoch))?.resume_from_commits(of);
        let Some(Begin::GoOn { after_power_cut: Some(newest) }) = begin else { return None };
        match host.store.read(of, newest) {
            Found::State(point) => Some(point),
            Found::OtherBytes | Found::Nothing(_) => None,
        }
    }

    fn capture_ends(
        &mut self,
        board: BoardIndex,
        instance: Instance,
        id: CheckpointId,
        result: Result<Capture, String>,
    ) {
        self.board(board).host.captures.remove(&instance);
        let input = Input::Captured { instance, id, result };
        self.wake(board, Wake::Input(Box::new(input)));
    }

    pub(super) fn captured(
        &mut self,
        board: BoardIndex,
        process: u32,
        instance: Instance,
        id: CheckpointId,
        point: Point,
    ) {
        if !self.is_same_agent(board, process) {
            return;
        }
        let (now, error) = (self.now, self.write_error(board));
        let host = &mut self.board(board).host;
        let frozen = host.captures.remove(&instance).is_some_and(|capturing| capturing.freeze);
        let captured = error.map_or_else(|| host.store.capture(&instance, id, point), Err);
        let run = host.shims.get_mut(&instance).and_then(|shim| shim.run.as_mut());
        let run = run.filter(|run| run.number == point.run);
        let result = match captured {
            Ok(()) => {
                if let Some(run) = run {
                    run.safe = run.safe.max(point.writes);
                }
                let intact = self.boards[usize::from(board)].host.store.is_sound(&instance, id);
                self.record_stored(board, &instance, id, intact.then_some(point));
                self.board(board).host.captured.insert(instance.clone(), (id, point));
                self.on_log_captured(board, &instance, id);
                Ok(Capture { bytes: self.bytes_of(&instance), ..Capture::default() })
            }
            Err(error) => {
                if let Some(run) = run.filter(|_| frozen) {
                    run.freeze(now, false);
                }
                self.on_store_error(board, &instance, id, &error);
                Err(error.to_string())
            }
        };
        let input = Input::Captured { instance, id, result };
        self.wake(board, Wake::Input(Box::new(input)));
    }

    pub(super) fn serve(&mut self, board: BoardIndex, instance: Instance, mut to: Vec<NodeId>) {
        let state = self.board(board);
        let follower = state.node.as_ref().and_then(|node| node.served_follower(&instance));
        to.extend(follower.filter(|it| !to.contains(it)));
        let host = &mut state.host;
        if to.is_empty() {
            host.store.stop_serving(&instance);
        }
        host.serves.insert(instance, to);
    }

    pub(super) fn keep(
        &mut self,
        board: BoardIndex,
        instance: &Instance,
        states: &List<CheckpointId, STATES_KEPT_MAX>,
    ) {
        if states.is_empty() {
            self.board(board).host.replicas.remove(instance);
        }
        let store = &mut self.board(board).host.store;
        let before: Vec<CheckpointId> = store.ids(instance).collect();
        let kept = store.keep(instance, states);
        let after: Vec<CheckpointId> = store.ids(instance).collect();
        if let Err(error) = kept {
            // The store keeps the old states for now.
            self.mark_store_effect(board, &error);
        }
        for id in before.into_iter().filter(|id| !after.contains(id)) {
            let instance = instance.clone();
            self.see(board, SimEvent::Service(&ServiceEvent::Dropped { instance, id }));
        }
    }

    pub(super) fn fetch(
        &mut self,
        board: BoardIndex,
        instance: Instance,
        id: CheckpointId,
        from: NodeId,
    ) {
        self.serial += 1;
        let number = self.serial;
        let now = self.now;
        let process = self.board(board).process;
        let host = &mut self.board(board).host;
        host.fetches.insert(instance.clone(), number);
        let is_stored = host.store.ids(&instance).any(|own| own == id);
        let stage = if is_stored {
            Stage::AlreadyStored
        } else {
            Stage::Request(host.store.wants(&instance))
        };
        let Some(peer) = self.directory.get(&from).copied() else { return };
        let takes = self.transit(board, peer);
        let fetch = Fetch {
            board,
            process,
            number,
            instance,
            id,
            from,
            peer,
            peer_process: 0,
            deadline: now + FETCH_TIMEOUT,
            report_at: now + SECOND,
            left: 0,
            stage,
        };
        self.later(now + takes, Task::Fetch(Box::new(fetch)));
    }

    pub(super) fn fetch_step(&mut self, fetch: Fetch) {
        let (now, board, peer) = (self.now, fetch.board, fetch.peer);
        let newest = self.board(board).host.fetches.get(&fetch.instance) == Some(&fetch.number);
        if !self.is_same_agent(board, fetch.process) || !newest {
            return;
        }
        if self.disk_stalls(board) {
            return self.later(now + POLL_INTERVAL, Task::Fetch(Box::new(fetch)));
        }
        if !matches!(fetch.stage, Stage::AlreadyStored | Stage::Request(_))
            && let Some(error) = self.write_error(board)
        {
            return self.fetch_ends(fetch, Err(Failure::Local(error)));
        }
        match fetch.stage {
            Stage::AlreadyStored => return self.fetch_ends(fetch, Ok(())),
            Stage::Synced if self.uses_deltas(&fetch) => return self.finish_delta(fetch),
            Stage::Synced => {
                let finished = self.board(board).host.store.finish(&fetch.instance);
                return self.fetch_ends(fetch, finished.map_err(Failure::Local));
            }
            Stage::Request(_) | Stage::PackedData(_) | Stage::DeltaData(_) => {}
        }
        let cut = self.net.is_copy_blocked(board, peer);
        let paused = self.net.paused[usize::from(peer)] || self.net.paused[usize::from(board)];
        if cut || paused || !self.net.powered[usize::from(peer)] || self.disk_stalls(peer) {
            self.mark_cut_effect_between(board, peer);
            if now >= fetch.deadline {
                return self.fetch_refused(fetch, "nothing came for too long");
            }
            return self.later(now + POLL_INTERVAL, Task::Fetch(Box::new(fetch)));
        }
        let other = &self.boards[usize::from(peer)];
        if other.node.is_none() || other.id != fetch.from {
            return self.fetch_refused(fetch, "connection refused");
        }
        let process = other.process;
        let allowed = other.host.serves.get(&fetch.instance);
        let me = self.boards[usize::from(board)].id;
        if allowed.is_none_or(|to| !to.contains(&me)) {
            return self.fetch_refused(fetch, "this board may not fetch it");
        }
        let Fetch { stage, peer_process, .. } = fetch;
        let fetch = Fetch { stage: Stage::Synced, ..fetch };
        match stage {
            Stage::Request(theirs) if self.uses_deltas(&fetch) => {
                self.send_head(Fetch { peer_process: process, ..fetch }, &theirs);
            }
            Stage::Request(theirs) => self.pack(Fetch { peer_process: process, ..fetch }, &theirs),
            Stage::PackedData(_) | Stage::DeltaData(_)
                if fetch.left > 0 && process == peer_process =>
            {
                self.send_part(Fetch { stage, ..fetch }, 0);
            }
            Stage::DeltaData(flow) if process == peer_process => self.flow(fetch, flow),
            Stage::DeltaData(_) => self.fetch_refused(fetch, "the connection broke"),
            Stage::PackedData(packed) => self.unpack(fetch, &packed, process == peer_process),
            Stage::Synced | Stage::AlreadyStored => {}
        }
    }

    /// The other board packs what is missing and sends it.
    fn pack(&mut self, fetch: Fetch, theirs: &[ManifestHash]) {
        let (board, peer) = (fetch.board, fetch.peer);
        let packed = self.board(peer).host.store.pack(&fetch.instance, fetch.id, theirs);
        let packed = match packed {
            Ok(packed) => packed,
            Err(error) => return self.on_pack_error(fetch, &error),
        };
        let left = self.bytes_of(&fetch.instance);
        let transit = self.transit(peer, board);
        self.send_part(Fetch { stage: Stage::PackedData(packed), left, ..fetch }, transit);
    }

    /// The other board sends the next piece: as much as it can send in [`PIECE`]. The piece arrives after that time and
    /// `transit`.
    fn send_part(&mut self, mut fetch: Fetch, transit: Nanos) {
        if self.now >= fetch.report_at {
            fetch.report_at = self.now + SECOND;
            let to = self.board(fetch.board).id;
            self.on_log_sending(fetch.peer, to);
            self.wake(fetch.peer, Wake::Input(Box::new(Input::Sending(to))));
        }
        let per_second = match self.plan.link {
            LinkModel::Wan => 1_000_000,
            LinkModel::Lan => 20_000_000,
        };
        let takes = fetch.left * SECOND / per_second;
        let takes = takes.max(self.net.conditions.bulk(fetch.peer, fetch.left)).max(1);
        let piece = takes.min(PIECE);
        let sent = u128::from(fetch.left) * u128::from(piece) / u128::from(takes);
        let left = fetch.left - sent as u64;
        self.later(self.now + transit + piece, Task::Fetch(Box::new(Fetch { left, ..fetch })));
    }

    /// The other board could not pack the state. If the state cannot be read, the node of that board is notified.
    fn on_pack_error(&mut self, fetch: Fetch, error: &TransferError) {
        self.mark_store_effect(fetch.peer, error);
        if matches!(error, TransferError::Store(error) if error.is_loss()) {
            self.forget_unreadable(fetch.peer, &fetch.instance, fetch.id);
        }
        self.fetch_refused(fetch, &error.to_string());
    }

    /// Forgets a state that cannot be read, and tells the node. Otherwise the node would offer the state, or
    /// start from it, forever.
    pub(super) fn forget_unreadable(
        &mut self,
        board: BoardIndex,
        instance: &Instance,
        id: CheckpointId,
    ) {
        if let Ok(lost) = self.board(board).host.store.condemn(instance, id)
            && !lost.is_empty()
        {
            let states = List::capped(lost.into_iter().rev());
            let input = Input::Spoilt { instance: instance.clone(), states };
            self.wake(board, Wake::Input(Box::new(input)));
        }
    }

    /// The packed state has arrived, completely or in part.
    fn unpack(&mut self, fetch: Fetch, packed: &Packed, is_complete: bool) {
        let board = fetch.board;
        let all = packed.count();
        let host = &mut self.board(board).host;
        let count = if is_complete { all } else { host.draws.below(all as u64 + 1) as usize };
        match host.store.receive(&fetch.instance, packed, count) {
            Err(error) => self.fetch_ends(fetch, Err(Failure::Local(error))),
            Ok(()) if !is_complete => self.fetch_refused(fetch, "the connection broke"),
            Ok(()) => {
                let takes = self.fsync_of_state(board);
                self.later(self.now + takes, Task::Fetch(Box::new(fetch)));
            }
        }
    }

    fn fetch_refused(&mut self, fetch: Fetch, why: &str) {
        self.fetch_ends(fetch, Err(Failure::Refused(why.to_owned())));
    }

    fn fetch_ends(&mut self, fetch: Fetch, result: Result<(), Failure>) {
        let Fetch { board, instance, id, from, .. } = fetch;
        self.board(board).host.fetches.remove(&instance);
        let state_bytes = self.bytes_of(&instance);
        let result = match result {
            Ok(()) => {
                let point = self.read_state(board, &instance, id).ok();
                self.record_stored(board, &instance, id, point);
                point.into_iter().for_each(|it| self.mirror_state(board, &instance, id, it));
                Ok(Transferred { wire_bytes: state_bytes, state_bytes, full: true })
            }
            Err(Failure::Refused(why)) => Err(NotFetched { why, own_disk: false }),
            Err(Failure::Local(error)) => {
                self.on_store_error(board, &instance, id, &error);
                let why = error.to_string();
                Err(NotFetched { why, own_disk: is_own_disk(&error) })
            }
        };
        let input = Input::Fetched { instance, id, from, result };
        self.wake(board, Wake::Input(Box::new(input)));
    }

    /// Reads a state from a store, and shows the result to the observers.
    ///
    /// # Errors
    /// Says why the state cannot be read.
    pub(super) fn read_state(
        &mut self,
        board: BoardIndex,
        instance: &Instance,
        id: CheckpointId,
    ) -> Result<Point, String> {
        let found = self.board(board).host.store.read(instance, id);
        let read = ServiceEvent::Read { instance: instance.clone(), id, found: found.clone() };
        self.see(board, SimEvent::Service(&read));
        match found {
            Found::State(point) => Ok(point),
            Found::OtherBytes => Err("its bytes are no state".to_owned()),
            Found::Nothing(why) => {
                self.mark_effect(|fault| *fault == Fault::StoreRot { node: board });
                Err(why)
            }
        }
    }

    /// Opens the stores of an agent that starts.
    pub(super) fn open_stores(&mut self, board: BoardIndex) -> Held {
        let store = &mut self.board(board).host.store;
        let before = store.held();
        let (held, aside) = store.open();
        if store.is_damaged() {
            self.mark_effect(|fault| *fault == Fault::StoreRot { node: board });
        }
        if aside {
            // A store was moved aside, so the agent cannot read its states any more.
            self.board(board).has_lost = true;
            self.mark_effect(|fault| fails_syncs(fault, board));
        }
        self.see(board, SimEvent::Service(&ServiceEvent::Opened(held.clone())));
        for (instance, id) in difference(&before, &held) {
            self.see(board, SimEvent::Service(&ServiceEvent::Spoilt { instance, id }));
        }
        // The store may have states that the last process did not list: it had deleted them, or had not finished
        // writing them.
        for (instance, id) in difference(&held, &before) {
            let point = self.read_state(board, &instance, id).ok();
            self.record_stored(board, &instance, id, point);
        }
        held
    }

    /// Tells a starting agent when each of its states was stored.
    pub(super) fn report_state_times(&mut self, board: BoardIndex, held: &Held) {
        for (instance, states) in held {
            let dates = &self.boards[usize::from(board)].host.dates;
            let date = |id: &CheckpointId| Some((*id, *dates.get(&(instance.clone(), *id))?));
            let states = List::capped(states.iter().rev().filter_map(date));
            let instance = instance.clone();
            self.wake(board, Wake::Input(Box::new(Input::Dated { instance, states })));
        }
    }

    /// Flips bits in the stores of a board.
    pub(super) fn rot(&mut self, board: BoardIndex) {
        for (instance, id) in self.board(board).host.store.rot() {
            self.see(board, SimEvent::Service(&ServiceEvent::Spoilt { instance, id }));
        }
    }

    /// Makes syncs of a board's stores fail, or work again. Then the operator restarts an agent whose stores
    /// have stopped.
    pub(super) fn fail_syncs(&mut self, board: BoardIndex, fail: Option<Syncs>) {
        self.board(board).host.store.fail_syncs(fail);
        self.restart_after_failed_syncs(board);
    }

    /// Restarts the agent once its disk works. A board that sleeps must wake up first.
    pub(super) fn restart_after_failed_syncs(&mut self, board: BoardIndex) {
        let store = &self.board(board).host.store;
        let waits = store.has_stopped() && !store.syncs_fail();
        if waits && self.crash(board, "restarted by its operator") {
            self.switch_on(board);
        }
    }

    fn record_stored(
        &mut self,
        board: BoardIndex,
        instance: &Instance,
        id: CheckpointId,
        point: Option<Point>,
    ) {
        let instance = instance.clone();
        let now = self.now;
        let state = self.board(board);
        state.host.dates.insert((instance.clone(), id), state.clock.wall(now));
        self.see(board, SimEvent::Service(&ServiceEvent::Kept { instance, id, point }));
    }

    /// A store has refused a state.
    fn on_store_error(
        &mut self,
        board: BoardIndex,
        instance: &Instance,
        id: CheckpointId,
        error: &TransferError,
    ) {
        if matches!(error, TransferError::Store(StoreError::StateConflict { .. })) {
            let text = format!("two states of {instance} have the name {id:?}");
            self.report_violation("names-of-states-are-unique", Some(board), text);
        }
        if matches!(error, TransferError::Store(StoreError::DiskFull { .. })) {
            self.wake(board, Wake::Input(Box::new(Input::DiskNearlyFull)));
        }
        self.mark_store_effect(board, error);
    }

    /// A store of a board has failed. Marks the fault that caused it as effective.
    fn mark_store_effect(&mut self, board: BoardIndex, error: &TransferError) {
        self.mark_effect(|fault| match error {
            TransferError::Store(StoreError::DiskFull { .. }) => {
                *fault == Fault::FullStore { node: board }
            }
            TransferError::Store(StoreError::Io { .. } | StoreError::Stopped) => {
                fails_syncs(fault, board)
            }
            _ => *fault == Fault::StoreRot { node: board },
        });
    }

    pub(super) fn is_same_agent(&self, board: BoardIndex, process: u32) -> bool {
        let state = &self.boards[usize::from(board)];
        state.process == process && state.node.is_some()
    }

    /// The time that one packet takes, with its retransmissions.
    pub(super) fn transit(&mut self, from: BoardIndex, to: BoardIndex) -> Nanos {
        let draws = &mut self.board(from).host.draws;
        let (bits, nth) = (draws.bits(), draws.below(1 << 20));
        let loss = *draws;
        let losses = self.net.losses(&loss, nth);
        let retries: Nanos = (0..losses).map(|attempt| RETRANSMISSION << attempt).sum();
        retries + self.net.one_way_by_relay(from, to, bits)
    }

    pub(super) fn fsync_of_state(&mut self, board: BoardIndex) -> Nanos {
        let state = self.board(board);
        let (takes, slowed) = state.disk.latency_of(&mut state.host.fsyncs);
        if slowed {
            self.mark_slow_disk_effect(board);
        }
        takes
    }

    fn bytes_of(&self, instance: &Instance) -> u64 {
        let is_match = |service: &&crate::service::Service| *service.name == *instance.service;
        self.plan.services.iter().find(is_match).map_or(0, |service| service.bytes)
    }
}

/// States of `these` that are not in `those`.
fn difference(these: &Held, those: &Held) -> Vec<(Instance, CheckpointId)> {
    let all = these.iter().flat_map(|(i, states)| states.iter().map(move |id| (i.clone(), *id)));
    all.filter(|(i, id)| those.get(i).is_none_or(|states| !states.contains(id))).collect()
}

fn fails_syncs(fault: &Fault, board: BoardIndex) -> bool {
    matches!(fault, Fault::StoreSyncError { node, .. } if *node == board)
}

/// Whether this board's own disk is to blame, as the real driver decides it.
fn is_own_disk(error: &TransferError) -> bool {
    use StoreError as E;
    let TransferError::Store(error) = error else { return false };
    matches!(error, E::Io { .. } | E::DiskFull { .. } | E::Stopped | E::Quota { .. })
}

/// A fetch without progress ends after this time.
const FETCH_TIMEOUT: Nanos = 20 * SECOND;
/// How often a waiting fetch checks whether it can continue.
const POLL_INTERVAL: Nanos = 250 * MILLI;
/// A lost packet is repeated after this time, then after twice and four times as long.
const RETRANSMISSION: Nanos = 200 * MILLI;
/// The part of a state that is in transit at once, as sending time.
const PIECE: Nanos = SECOND;
