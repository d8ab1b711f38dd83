//! The active's side: follows the file server of each service, answers its fsyncs, and reports the state of the log to the
//! node.

mod alone;
mod shared;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::TcpStream;
use std::path::PathBuf;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, Weak};
use std::time::{Duration, Instant};

use hedgerow_core::base::id::{Epoch, NodeId};
use hedgerow_core::base::machine::Time;
use hedgerow_core::interface::io::{FsyncNeed, Input, LogReport, Report};
use hedgerow_core::interface::lineage::LineageReport;
use hedgerow_core::node::Node;
use hedgerow_core::policy::ledger::{self, LogEnd, Reported};
use hedgerow_core::service::order::Instance;
use hedgerow_files::direct::Key;
use hedgerow_files::wire::{self, DirectReceipt, Progress, Request, Suspect};
use hedgerow_network::swarm::Swarm;
use hedgerow_replication::CkptId;
use hedgerow_replication::log::{self, Position};
use hedgerow_sys::tasks::{SpawnTask as _, spawn_blocking};
use rustix::fs::statvfs;
use rustix::net::{SendFlags, send};
use tokio::net::UnixDatagram;
use tokio::sync::{Notify, broadcast, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;

use self::shared::Shared;
use super::deltas::Bases;
use super::direct::Link;
use super::ends::{for_log, for_node};
use super::messages::Receipt;
use super::push::Push;
use crate::layout::{LogFolder, is_absent};
use crate::locked;
use crate::progress::{self, Phase};
use crate::queue::StoreWorkers;
use crate::serve::Receivers;
use crate::site::Site;
use crate::state::{ckpt, to_checkpoint_id};

/// The shortest time between two reports to the node, unless a bypass needs a state.
const REPORT_EVERY: Duration = Duration::from_millis(100);
/// A file server that does not take a connection is tried again after this time.
const RECONNECT_DELAY: Duration = Duration::from_millis(200);
/// The memory of the log is freed in steps of at least this length.
const RELEASE_STEP_BYTES: u64 = 256 << 10;
/// Older segments are removed beyond this size, even if a board lacks them. That board then continues from a newer state.
const KEPT_BYTES_MAX: u64 = log::SEGMENT_BYTES_MAX;
/// The segments for a follower take at most this part of the free space, because a full disk would delay fsyncs.
const FOLLOWER_SPACE_DIVISOR: u64 = 8;
const STATE_REQUESTS_MAX: usize = 64;

/// The outgoing logs of the instances whose active is this board. Only the driver calls the methods, so each change
/// applies before the driver's next effect.
pub struct Feeds {
    stores: StoreWorkers,
    inputs: mpsc::Sender<Input>,
    swarm: watch::Sender<Option<Swarm>>,
    by_instance: BTreeMap<Instance, Entry>,
    /// Kept apart from `by_instance`: the node sets targets and reports starts also for instances without a log, and
    /// before it calls `need`.
    targets: BTreeMap<Instance, Receivers>,
    running: BTreeSet<Instance>,
    /// The latest chunk for which a service waits. Its file server repeats a request that was replaced.
    pub repairs: watch::Sender<Option<Repair>>,
    /// The instances whose history needs a state. A request that is lost comes again.
    pub state_requests: broadcast::Sender<Instance>,
}

/// A feed, with its tasks and its streams.
#[derive(Debug)]
struct Entry {
    feed: Arc<Feed>,
    /// Dropping a set ends its tasks.
    _tasks: JoinSet<()>,
    pushes: BTreeMap<NodeId, Push>,
}

/// What one round of [`Feed::report`] has to do.
struct Round {
    reports: Vec<LogReport>,
    segments: Option<SegmentsInUse>,
    /// All targets have synced the log up to here.
    confirmed: Option<Position>,
    /// Whether the file server has not got the last answer.
    has_unsent: bool,
    /// Whether the next report must not wait for an event.
    changes_with_time: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct SegmentsInUse {
    /// The first one that a target needs.
    oldest: Option<CkptId>,
    /// The first one that a target other than the follower needs.
    oldest_of_standbys: Option<CkptId>,
    /// The one that the file server writes.
    open: CkptId,
}

impl Feeds {
    pub(crate) fn new(stores: StoreWorkers, inputs: mpsc::Sender<Input>) -> Self {
        let (swarm, by_instance, targets, running, repairs) = Default::default();
        let state_requests = broadcast::Sender::new(STATE_REQUESTS_MAX);
        Self { stores, inputs, swarm, by_instance, targets, running, repairs, state_requests }
    }

    /// From now on the fsyncs of an instance need these boards.
    pub fn need(&mut self, instance: &Instance, epoch: Epoch, need: FsyncNeed) {
        if self.by_instance.get(instance).is_none_or(|entry| entry.feed.epoch != epoch) {
            let entry = self.start(instance, epoch);
            self.by_instance.insert(instance.clone(), entry);
            self.push_to_targets(instance);
        }
        self.by_instance[instance].feed.update(|shared| shared.ledger.need = need);
    }

    /// From now on exactly these boards get the log of an instance.
    pub(crate) fn serve(&mut self, instance: &Instance, to: &Receivers) {
        if to.all.is_empty() {
            self.targets.remove(instance);
        } else {
            self.targets.insert(instance.clone(), to.clone());
        }
        self.push_to_targets(instance);
    }

    /// Learns from the runtime when there may be a file server.
    pub fn on_report(&mut self, instance: &Instance, report: &Report) {
        match report {
            // A service with a health check runs already while it prepares.
            Report::Prepares { .. } | Report::Started { .. } | Report::Found(_) => {
                self.running.insert(instance.clone())
            }
            Report::Ended { .. } => self.running.remove(instance),
            _ => return,
        };

        self.follow_store(instance);
        let Some(Entry { feed, .. }) = self.by_instance.get(instance) else { return };
        let is_running = self.running.contains(instance);
        feed.update(|shared| shared.set_running(is_running));
        feed.started.notify_one();
    }

    /// Replaces a feed whose store was opened again, perhaps on another disk.
    fn follow_store(&mut self, instance: &Instance) {
        let Some(Entry { feed, .. }) = self.by_instance.get(instance) else { return };
        let Some(store) = self.stores.known(instance) else { return };
        if feed.site.as_ref().is_some_and(|site| Arc::ptr_eq(site, &store.site)) {
            return;
        }

        let (epoch, need) = (feed.epoch, feed.shared().ledger.need.clone());
        self.by_instance.remove(instance);
        self.need(instance, epoch, need);
    }

    /// A new state can be fetched.
    pub(crate) fn on_captured(&self, instance: &Instance, id: CkptId) {
        if let Some(Entry { feed, .. }) = self.by_instance.get(instance) {
            feed.shared().ledger.on_capture(Some(to_checkpoint_id(id)), ledger_time());
        }
    }

    /// A transfer to this board has advanced. Those of other instances may wait for it.
    pub(crate) fn on_sending(&self, to: NodeId) {
        for Entry { feed, .. } in self.by_instance.values() {
            feed.shared().ledger.on_sending(to, ledger_time());
        }
    }

    /// See [`ledger::Ledger::adjust_lags`].
    pub(crate) fn adjust_lags(&self, instance: &Instance, report: &mut LogReport, node: &Node) {
        if let Some(Entry { feed, .. }) = self.by_instance.get(instance) {
            feed.shared().ledger.adjust_lags(instance, report, node, ledger_time());
        }
    }

    /// The end of each log, and the receipts of its targets.
    pub fn positions(&self) -> Vec<LineageReport> {
        let mut all = Vec::new();
        for (of, Entry { feed, .. }) in &self.by_instance {
            let ledger = &feed.shared().ledger;
            all.extend(ledger.end().map(|end| LineageReport::Written(of.clone(), end)));
            for (by, at) in &ledger.receipts {
                all.push(LineageReport::Confirmed(of.clone(), *by, *at));
            }
        }
        all
    }

    /// New streams are opened with this swarm.
    pub fn use_swarm(&self, swarm: &Swarm) {
        self.swarm.send_replace(Some(swarm.clone()));
    }

    /// See [`Swarm::ip_of`].
    pub(crate) fn ip_of(&self, peer: NodeId) -> Option<std::net::IpAddr> {
        self.swarm.borrow().as_ref()?.ip_of(peer)
    }

    /// A peer has connected again. The streams to it may lead to an earlier process.
    pub(crate) fn on_admitted(&self, peer: &NodeId) {
        let pushes = self.by_instance.values().filter_map(|entry| entry.pushes.get(peer));
        pushes.for_each(|push| push.replace.notify_one());
    }

    /// The instance was removed.
    pub(crate) fn forget(&mut self, instance: &Instance) {
        // A service that is still ending waits for its answers.
        if !self.running.contains(instance) {
            self.by_instance.remove(instance);
        }
    }

    /// Creates the feed of `instance` under `epoch`, with the tasks that follow its file servers and report on it.
    /// It has no targets yet.
    fn start(&self, instance: &Instance, epoch: Epoch) -> Entry {
        let is_running = self.running.contains(instance);
        let feed = Arc::new(Feed {
            instance: instance.clone(),
            epoch,
            folder: self.stores.log_folder(instance),
            site: self.stores.of(instance).ok().map(|queue| queue.site),
            bases: Bases::of(&self.stores, instance),
            ends: watch::Sender::default(),
            shared: Mutex::new(Shared::new(is_running)),
            changed: Notify::new(),
            urgent: Notify::new(),
            alone: Notify::new(),
            started: Notify::new(),
            repairs: self.repairs.clone(),
        });

        let mut tasks = JoinSet::new();
        tasks.spawn_boxed(feed.clone().follow_servers());
        tasks.spawn_boxed(feed.clone().keep_lone_log(self.state_requests.clone()));
        tasks.spawn_boxed(
            feed.clone().report(self.inputs.clone(), self.stores.service_folder(instance)),
        );
        Entry { feed, _tasks: tasks, pushes: BTreeMap::new() }
    }

    fn push_to_targets(&mut self, instance: &Instance) {
        let Some(Entry { feed, pushes, .. }) = self.by_instance.get_mut(instance) else { return };
        let Receivers { all: targets, follower } =
            self.targets.get(instance).cloned().unwrap_or_default();

        pushes.retain(|board, _| targets.contains(board));
        for board in &targets {
            pushes
                .entry(*board)
                .or_insert_with(|| Push::start(feed.clone(), *board, self.swarm.subscribe()));
        }
        feed.update(|shared| (shared.targets, shared.ledger.follower) = (targets, follower));
    }
}

impl std::fmt::Debug for Feeds {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.by_instance.fmt(f)
    }
}

/// A file server asks for the repair of a chunk.
#[derive(Clone, Debug)]
pub struct Repair {
    pub instance: Instance,
    pub chunk: Suspect,
    server: Weak<UnixDatagram>,
}

impl Repair {
    /// Lets the service continue, with the repaired chunk or with an error.
    pub fn answer(&self) {
        if let Some(server) = self.server.upgrade() {
            let packet = Request::Tried(self.chunk).encode();
            let _ = send(server, &packet, SendFlags::DONTWAIT | SendFlags::NOSIGNAL);
        }
    }
}

/// What the streams have to do.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Ends {
    /// They may send up to here.
    pub(super) sendable: Option<Position>,
    /// See [`ledger::Ledger::covered_by_fsyncs`].
    pub(super) covered: Option<Position>,
}

/// The log of one instance under one epoch.
#[derive(Debug)]
pub(super) struct Feed {
    pub(super) instance: Instance,
    pub(super) epoch: Epoch,
    pub(super) folder: LogFolder,
    /// None: the store has no thread, and so no history.
    site: Option<Arc<Site>>,
    pub(super) bases: Bases,
    pub(super) ends: watch::Sender<Ends>,
    shared: Mutex<Shared>,
    /// Notified when the report may have changed.
    changed: Notify,
    /// Notified when the next report must not wait.
    urgent: Notify,
    /// Notified when a log that no board receives may have changed.
    alone: Notify,
    /// Notified when there may be a file server to connect to.
    started: Notify,
    repairs: watch::Sender<Option<Repair>>,
}

impl Feed {
    /// A board has sent a receipt. One without positions stands for the end of its stream.
    pub(super) fn on_receipt(&self, from: NodeId, Receipt { synced, written, .. }: Receipt) {
        self.update(|Shared { ledger, .. }| {
            // A receipt on the direct link may have overtaken this one.
            let known = ledger.receipts.get(&from).copied();
            let synced = synced.and_then(|at| known.max(Some(for_node(at))));
            ledger.on_receipt(from, synced, ledger_time());
            if let Some(end) = written {
                ledger.on_written(from, for_node(end), ledger_time());
            }
        });
    }

    /// How far a board has synced the log, by its receipts on the stream and on the direct link.
    pub(super) fn synced_by(&self, board: NodeId) -> Option<Position> {
        self.shared().ledger.receipts.get(&board).copied().map(for_log)
    }

    pub(super) fn is_follower(&self, board: NodeId) -> bool {
        self.shared().ledger.follower == Some(board)
    }

    /// Whether the file server may have a direct link to this board, and has none.
    pub(super) fn lacks_link(&self, to: NodeId) -> bool {
        let Shared { ledger, link, is_server_older, .. } = &mut *self.shared();
        link.take_if(|link| !link.is_open());
        ledger.direct_target() == Some(to) && link.is_none() && !*is_server_older
    }

    /// Gives a direct link to the file server, if it may still have one.
    pub(super) fn hand_over(&self, to: NodeId, socket: TcpStream, key: Key) -> io::Result<()> {
        let Shared { ledger, server, link, .. } = &mut *self.shared();
        let received = ledger.written_by(&to).filter(|_| ledger.direct_target() == Some(to));
        if let Some((server, received)) = server.as_ref().zip(received) {
            *link = Some(Link::hand_over(server, (to, socket, key), for_log(received))?);
        }
        Ok(())
    }

    /// The position at which the log does not continue for a board, so that it needs a newer state.
    pub(super) fn set_stuck(&self, board: NodeId, at: Option<Position>) {
        self.update(|shared| shared.ledger.set_stuck(board, at.map(for_node)));
    }

    /// Makes a change, and answers the fsyncs that it unblocks. One lock covers both, so no answer is based on an
    /// outdated `FsyncNeed`.
    fn update(&self, change: impl FnOnce(&mut Shared)) {
        let mut shared = self.shared();
        let now = ledger_time();
        let due = shared.ledger.due_bypass(now);
        change(&mut shared);
        shared.update_link();

        let answer = shared.ledger.take_answer().or(shared.unsent.take());
        if let (Some(ticket), Some(server)) = (answer, &shared.server) {
            let packet = Request::Answer { ticket }.encode();
            let sent = send(server, &packet, SendFlags::DONTWAIT | SendFlags::NOSIGNAL);
            shared.unsent = (sent == Err(rustix::io::Errno::AGAIN)).then_some(ticket);
        }

        shared.choose_memory();
        if let Some(site) = &self.site {
            site.recorder.set_on(shared.ledger.receipts.is_empty());
        }

        if shared.ledger.due_bypass(now) != due {
            self.urgent.notify_one();
        }
        if shared.is_alone() {
            self.alone.notify_one();
        }
        drop(shared);
        self.changed.notify_one();
    }

    fn shared(&self) -> MutexGuard<'_, Shared> {
        locked(&self.shared)
    }

    /// Follows one file server after the other.
    async fn follow_servers(self: Arc<Self>) {
        loop {
            let folder = self.folder.clone();
            let was_running = self.shared().is_running;
            let connected = spawn_blocking(move || wire::follow(folder.socket())).await;
            let connected = connected.unwrap_or_else(|error| Err(error.into()));

            // The socket preserves message boundaries, like a datagram socket.
            match connected.and_then(|socket| UnixDatagram::from_std(socket.into())) {
                Ok(server) => {
                    let server = Arc::new(server);
                    self.update(|shared| {
                        shared.server = Some(server.clone());
                        shared.is_off = false;
                    });
                    let Err(error) = self.follow(&server).await;
                    tracing::debug!(instance = %self.instance, %error, "its file server has ended");

                    let end = self.shared().ledger.end().map(for_log);
                    self.update(Shared::on_server_end);
                    self.ends.send_replace(Ends::default());
                    if let Some(end) = end {
                        let feed = self.clone();
                        drop(spawn_blocking(move || feed.close_at(end)));
                    }

                    // Reconnect: the server may still run, and its fsyncs would wait forever.
                    tokio::select! {
                        () = sleep(RECONNECT_DELAY) => {}
                        () = self.started.notified() => {}
                    }
                }
                Err(error) if is_absent(&error) => {
                    self.update(|shared| shared.on_server_absent(was_running));
                    self.started.notified().await;
                }
                Err(error) => {
                    tracing::debug!(instance = %self.instance, %error, "its file server is busy");
                    sleep(RECONNECT_DELAY).await;
                }
            }
        }
    }

    /// Takes the progress and the requests for repairs of one file server, until the connection fails.
    async fn follow(&self, server: &Arc<UnixDatagram>) -> io::Result<std::convert::Infallible> {
        let mut packet = [0; wire::PACKET_BYTES_MAX];
        loop {
            let length = server.recv(&mut packet).await?;
            let progress = match Progress::decode(&packet[..length]) {
                Ok(progress) => progress,
                // An older server keeps its log on the disk, and takes no direct link.
                Err(_) if wire::is_refusal(&packet[..length]) => {
                    self.update(|shared| (shared.is_server_older, shared.link) = (true, None));
                    continue;
                }
                Err(error) => {
                    let chunk = Suspect::decode(&packet[..length]).ok_or(error)?;
                    let (instance, server) = (self.instance.clone(), Arc::downgrade(server));
                    self.repairs.send_replace(Some(Repair { instance, chunk, server }));
                    continue;
                }
            };

            let mut ends = Ends::default();
            self.update(|shared| {
                if let Some(receipt) = DirectReceipt::decode(&packet[..length]) {
                    shared.on_direct_receipt(receipt, &progress);
                }
                let ledger = &mut shared.ledger;
                ledger.on_progress(&for_ledger(&progress), ledger_time());
                ends.sendable = ledger.sendable_end().map(for_log);
                ends.covered = ledger.covered_by_fsyncs().map(for_log);
            });
            self.ends.send_if_modified(|known| std::mem::replace(known, ends) != ends);
        }
    }

    /// Reports each change to the node, and removes the segments that nobody needs.
    async fn report(self: Arc<Self>, inputs: mpsc::Sender<Input>, service: PathBuf) {
        let (mut reported, mut cleaned, mut captured_bytes) = (Reported::default(), None, None);
        let mut released = Position::default();
        loop {
            // A capture that reads on counts as progress. None is below each number, so its start counts too.
            let bytes = progress::of(&service).remove(&Phase::Capture);
            if bytes > captured_bytes {
                self.shared().ledger.on_capture(None, ledger_time());
            }
            captured_bytes = bytes;

            let Round { reports, segments, confirmed, has_unsent, changes_with_time } =
                self.next_round(&mut reported);
            for report in reports {
                let input =
                    Input::Log { instance: self.instance.clone(), epoch: self.epoch, report };
                // An error means that the driver is gone.
                let _ = inputs.send(input).await;
            }

            if let Some(in_use) = segments.filter(|_| segments != cleaned) {
                cleaned = segments;
                let feed = self.clone();
                drop(spawn_blocking(move || feed.clean_up(in_use)));
            }

            let next_release =
                Position { offset: released.offset + RELEASE_STEP_BYTES, ..released };
            if let Some(end) = confirmed.filter(|end| *end >= next_release) {
                released = end;
                let segments = self.folder.segments();
                // After an error, the memory stays full, and the log continues on the disk.
                drop(spawn_blocking(move || log::memory::release(&segments, end)));
            }

            tokio::select! {
                () = sleep(REPORT_EVERY) => {}
                () = self.urgent.notified() => {}
            }
            if has_unsent {
                // Each update sends the unsent answer again.
                self.update(|_| ());
            } else if !changes_with_time {
                self.changed.notified().await;
            }
        }
    }

    /// Reads the ledger once, under its lock.
    fn next_round(&self, reported: &mut Reported) -> Round {
        let Shared { ledger, targets, is_off, unsent, .. } = &*self.shared();
        let now = ledger_time();
        let report = LogReport { off: *is_off && !ledger.has_server(), ..ledger.report(now) };
        let due_bypass = ledger.due_bypass(now);

        let is_lagging = report.behind.iter().any(|(_, lag_ms)| *lag_ms > 0);
        let is_bypass_pending = ledger.is_bypassed() && due_bypass.is_none();
        let standbys =
            Vec::from_iter(targets.iter().copied().filter(|it| Some(*it) != ledger.follower));
        let [oldest, oldest_of_standbys] =
            [&targets[..], &standbys[..]].map(|boards| ledger.oldest_needed(boards).map(ckpt));
        Round {
            confirmed: ledger.confirmed_by(targets).map(for_log),
            changes_with_time: report.waits_ms > 0
                || is_lagging
                || is_bypass_pending
                || ledger.waits_for_age(now)
                || ledger.follower_waits_for_age(now),
            reports: reported.advance(report, due_bypass),
            segments: ledger.end().map(|end| SegmentsInUse {
                oldest,
                oldest_of_standbys,
                open: for_log(end).state,
            }),
            has_unsent: unsent.is_some(),
        }
    }

    /// Call it when the file server has ended at `end`. Blocks.
    fn close_at(&self, end: Position) {
        self.record(end);
        self.site.iter().for_each(|site| site.recorder.close());
        self.folder.close_at(end);
    }

    /// Removes the other segments, and measures the free space. Blocks.
    fn clean_up(&self, in_use: SegmentsInUse) {
        self.record(Position::of(in_use.open));
        // After an error, the cleanup for the next state removes the segments.
        let _ = remove_old(&self.folder, in_use);

        let free = free_bytes(&self.folder);
        self.update(|shared| shared.ledger.free_bytes = free);
    }
}

/// The time for the ledgers. Unlike the lease clock it leaves out a suspend, during which no board is late.
fn ledger_time() -> Time {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    Time(0) + ORIGIN.elapsed()
}

fn for_ledger(progress: &Progress) -> ledger::Progress {
    let bypassed = progress.bypassed_end();
    let end = match bypassed.or(progress.end) {
        None => LogEnd::Broken,
        Some(end) if !end.is_sendable() => LogEnd::Unsendable(to_checkpoint_id(end.state)),
        Some(end) if bypassed.is_some() => LogEnd::Bypassed(for_node(end)),
        Some(end) => LogEnd::Sendable(for_node(end)),
    };

    let Progress { ticket, answered, changes, .. } = *progress;
    ledger::Progress { end, ticket, answered, changes }
}

fn free_bytes(folder: &LogFolder) -> u64 {
    statvfs(folder.path()).map_or(0, |disk| disk.f_bavail * disk.f_frsize)
}

/// Removes the segments that no target needs, and the oldest ones if there are too many. The open one always stays.
fn remove_old(folder: &LogFolder, in_use: SegmentsInUse) -> io::Result<()> {
    let segments = log::segments(&folder.segments())?;
    log::remove_before(&folder.segments(), first_kept(segments, in_use, free_bytes(folder)))
}

fn first_kept(mut segments: Vec<(CkptId, u64)>, in_use: SegmentsInUse, free: u64) -> CkptId {
    let SegmentsInUse { oldest, oldest_of_standbys, open } = in_use;
    let (mut keep, mut bytes) = (open, 0);
    segments.sort_unstable();

    for (id, length) in segments.into_iter().rev().filter(|(id, _)| *id < open) {
        bytes += length;
        let is_obsolete = Some(id) < oldest || id.epoch != open.epoch;
        let is_only_for_follower = Some(id) < oldest_of_standbys;
        let takes_needed_space = is_only_for_follower && bytes > free / FOLLOWER_SPACE_DIVISOR;
        if bytes > KEPT_BYTES_MAX || is_obsolete || takes_needed_space {
            break;
        }
        keep = id;
    }
    keep
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_that_only_the_follower_needs_give_way_on_a_full_disk() {
        let id = |seq| CkptId { epoch: 3, seq };
        let segments = Vec::from_iter((1..=5).map(|seq| (id(seq), 100)));
        let in_use =
            SegmentsInUse { oldest: Some(id(1)), oldest_of_standbys: Some(id(4)), open: id(5) };

        let kept = [0, 1_600, 10_000].map(|free| first_kept(segments.clone(), in_use, free));
        assert_eq!(kept, [id(4), id(3), id(1)]);
    }

    #[test]
    fn the_ledger_learns_whether_the_end_of_the_log_can_be_sent() {
        let state = CkptId { epoch: 3, seq: 4 };
        let at = |state, offset| Progress {
            end: Some(Position { state, offset }),
            ..Progress::default()
        };
        let end = |progress: Progress| for_ledger(&progress).end;
        let (logged, bypassed) = (at(state, 300), at(state, 300).with_bypass());
        assert!(!bypassed.end.unwrap().is_sendable(), "an older agent sees a full segment");
        assert!(matches!(end(logged), LogEnd::Sendable(it) if Some(for_log(it)) == logged.end));
        assert!(matches!(end(bypassed), LogEnd::Bypassed(it) if Some(for_log(it)) == logged.end));
        assert!(matches!(end(at(state, log::SEGMENT_BYTES_MAX)), LogEnd::Unsendable(_)));
        assert!(matches!(end(at(crate::scans::scratch_segment(state), 0)), LogEnd::Unsendable(_)));
        assert!(matches!(end(Progress::default()), LogEnd::Broken));
    }
}
