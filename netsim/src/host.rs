//! A host: everything on a board besides its agent. It has shims with their services, the folders of
//! services, and stores of their states. All of this survives the agent's process. Shims end with the host.
//!
//! A shim is the process that kills a service when its lease ends. The simulated shim never fails by itself and always
//! keeps its deadline. The start and the duration of the kill are random, so a service may run until the last permitted
//! moment.

use std::collections::BTreeMap;
use std::time::Duration;

use hedgerow_core::base::id::{Digest16, Epoch, NodeId};
use hedgerow_core::base::machine::Time;
use hedgerow_core::interface::io::{Begin, Exit};
use hedgerow_core::interface::lineage::Position;
use hedgerow_core::service::order::Instance;
use hedgerow_core::service::spec::Fsync;
use hedgerow_core::state::table::CheckpointId;

use crate::seed::{Purpose, Stream};
use crate::service::{Point, Release, WRITE_INTERVAL};
use crate::store::{States, Stores};
use crate::time::Nanos;
use crate::write_log::{Replicas, Sender, Server};

/// A running capture, which stores the folder of a service as a new state.
#[derive(Clone, Copy, Debug)]
pub struct Capturing {
    /// The name of the new state.
    pub id: CheckpointId,
    /// Whether the service stays frozen afterwards.
    pub freeze: bool,
    /// If the state is still this one, nothing is stored.
    pub unless: Option<CheckpointId>,
}

/// The parts of a board that outlive its agent.
#[derive(Debug)]
pub struct Host {
    /// The shims, at most one for each instance.
    pub shims: BTreeMap<Instance, Shim>,
    /// The folders of services.
    pub folders: BTreeMap<Instance, Folder>,
    /// The stores of states.
    pub store: Stores,
    /// When each state was stored, by the clock of this host.
    pub dates: BTreeMap<(Instance, CheckpointId), u64>,
    /// For each instance, the nodes that may fetch its states.
    pub serves: BTreeMap<Instance, Vec<NodeId>>,
    /// Running captures.
    pub captures: BTreeMap<Instance, Capturing>,
    /// The last capture of this agent for each instance, and what it held.
    pub captured: BTreeMap<Instance, (CheckpointId, Point)>,
    /// Running fetches: the number of the newest one for each instance.
    pub fetches: BTreeMap<Instance, u64>,
    /// The newest epoch under which each instance has started on this host.
    pub began: BTreeMap<Instance, u64>,
    /// If a removed service had the same name: the newest epoch of its states on this host.
    pub former: BTreeMap<Instance, Epoch>,
    /// Fault `cannot-start`: no service can be started on this host.
    pub barren: bool,
    /// Fault `lacks-program`: the programs of the services are missing.
    pub empty: bool,
    /// Fault `slow-stop`: services ignore the request to stop.
    pub stubborn: bool,
    /// Random numbers for durations.
    pub draws: Stream,
    /// Random numbers for fsyncs of states.
    pub fsyncs: Stream,
    /// The write logs that the agent sends.
    pub(crate) senders: BTreeMap<Instance, Sender>,
    /// The write logs that this host has received, and the volumes that they are replayed on.
    pub(crate) replicas: Replicas,
    /// The ends of the write logs that were written here in this boot.
    pub(crate) segments: BTreeMap<Instance, Position>,
    /// The stored notes of the node.
    pub(crate) notes: Vec<u8>,
}

/// The folder of one instance.
#[derive(Clone, Copy, Debug)]
pub struct Folder {
    /// The epoch under which a service last started in this folder.
    pub epoch: Epoch,
    /// The content.
    pub state: Option<Point>,
    /// True if the board lost power since a service last ran in this folder.
    pub lost_power: bool,
}

/// One shim.
#[derive(Debug)]
pub struct Shim {
    /// Its number, which no other shim has.
    pub serial: u64,
    /// The epoch that it was started under.
    pub epoch: Epoch,
    /// The digest of the service's specification.
    pub spec: Digest16,
    /// The version of the service.
    pub release: Release,
    /// Which run of a job this is. None if the service is no job, or is only prepared.
    pub turn: Option<hedgerow_core::service::job::Turn>,
    /// Whether the service takes a slot.
    pub is_heavy: bool,
    /// The memory that is measured for it, MiB.
    pub uses_mib: u64,
    /// Whether the agent has received that measurement.
    pub is_measured: bool,
    /// The end of the lease. After this time nothing may run.
    pub until: Time,
    /// The shim starts to kill this long before `until`.
    pub kill_bound: Duration,
    /// Number of the agent's process that started the shim.
    pub process: u32,
    /// Whether the service has a state.
    pub stateful: bool,
    /// Whether the client of the service commits.
    pub commits: bool,
    /// What the fsyncs of the service wait for. None: it has no write log.
    pub fsync: Option<Fsync>,
    /// Whether the write log is replayed on top of the initial state.
    pub replays: bool,
    /// Whether the service continues without a lease when its deadline has passed.
    pub keeps: bool,
    /// True while the service runs without a lease.
    pub isolated: bool,
    /// The state that the service starts from.
    pub begin: Begin,
    /// The service is being killed, and ends at this time on the host's clock.
    pub dead_at: Option<Time>,
    /// The service was asked to stop.
    pub stopping: bool,
    /// The service, once it runs.
    pub run: Option<Run>,
}

/// A running service and its client.
#[derive(Debug)]
pub struct Run {
    /// The number of this run.
    pub number: u32,
    /// The client writes since this time.
    pub since: Nanos,
    /// Number of writes before `since`.
    pub writes: u64,
    /// Whether the service is frozen.
    pub frozen: bool,
    /// Number of writes that are part of a durable capture, or that the service has synced.
    pub safe: u64,
    /// Waiting commits, with the number of writes that each one covers.
    pub asked: BTreeMap<u64, u64>,
    /// Its write log.
    pub(crate) log: Option<Server>,
    pub(crate) pause: Option<Pause>,
}

/// A service is paused for lack of a lease.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pause {
    pub(crate) began: Nanos,
    /// When an agent last asked to keep the service.
    pub(crate) kept_at: Nanos,
}

impl Run {
    /// A service that starts.
    pub fn new(number: u32, since: Nanos) -> Self {
        Self {
            number,
            since,
            writes: 0,
            frozen: false,
            safe: 0,
            asked: BTreeMap::new(),
            log: None,
            pause: None,
        }
    }

    /// The present content of its folder.
    pub fn point(&self, now: Nanos) -> Point {
        let more = if self.is_still() { 0 } else { (now - self.since) / WRITE_INTERVAL };
        Point { run: self.number, writes: self.writes + more }
    }

    /// Whether the service is frozen or paused.
    pub(crate) fn is_still(&self) -> bool {
        self.frozen || self.pause.is_some()
    }

    pub(crate) fn set_pause(&mut self, now: Nanos, pause: Option<Pause>) {
        self.writes = self.point(now).writes;
        (self.since, self.pause) = (now, pause);
    }

    /// Freezes the service, or lets it continue.
    pub fn freeze(&mut self, now: Nanos, frozen: bool) {
        self.writes = self.point(now).writes;
        (self.since, self.frozen) = (now, frozen);
    }
}

impl Host {
    /// A host on which nothing has run.
    pub fn new(states: States, seed: u64, board: u64) -> Self {
        Self {
            shims: BTreeMap::new(),
            folders: BTreeMap::new(),
            store: Stores::new(states, seed, board),
            dates: BTreeMap::new(),
            serves: BTreeMap::new(),
            captures: BTreeMap::new(),
            captured: BTreeMap::new(),
            fetches: BTreeMap::new(),
            began: BTreeMap::new(),
            former: BTreeMap::new(),
            barren: false,
            empty: false,
            stubborn: false,
            draws: Stream::new(seed, Purpose::Shim, board, 0),
            fsyncs: Stream::new(seed, Purpose::Store, board, 0),
            senders: BTreeMap::new(),
            replicas: Replicas::new(seed, board),
            segments: BTreeMap::new(),
            notes: Vec::new(),
        }
    }

    /// Deletes the folders of services and the store of their states. Defects that keep services from
    /// starting belong to the board, and stay.
    pub fn lose_state(&mut self, states: States, seed: u64, board: u64) {
        let new = Self::new(states, seed, board);
        let Self { barren, empty, stubborn, .. } = *self;
        *self = Self { barren, empty, stubborn, ..new };
    }

    /// The agent's process has ended, and its work with it.
    pub fn agent_gone(&mut self) {
        self.store.close();
        self.serves.clear();
        self.captures.clear();
        self.captured.clear();
        self.fetches.clear();
        self.senders.clear();
        let starting =
            |of: &Instance| self.shims.get(of).filter(|it| it.replays && it.run.is_none());
        self.replicas.agent_gone(|instance| match starting(instance)?.begin {
            Begin::From(id) => Some(id),
            _ => None,
        });
        for run in self.shims.values_mut().filter_map(|shim| shim.run.as_mut()) {
            run.asked.clear();
        }
    }

    /// Whether the folder of an instance may be torn because power was lost, while the store has a state of
    /// it.
    pub fn is_torn(&self, instance: &Instance, epoch: Epoch) -> bool {
        let folder = self.folders.get(instance);
        let lost = folder.is_some_and(|folder| folder.epoch == epoch && folder.lost_power);
        let former = self.former.get(instance);
        lost && self.store.ids(instance).any(|id| former.is_none_or(|former| id.epoch > *former))
    }

    /// Records that the name of the instance belongs to a new service from now on.
    pub fn reset_instance(&mut self, instance: &Instance) {
        let newest = self.store.ids(instance).map(|id| id.epoch).max();
        self.former.extend(newest.map(|epoch| (instance.clone(), epoch)));
    }

    /// The name of [`Self::reset_instance`] in earlier releases.
    #[doc(hidden)]
    pub fn is_anew(&mut self, instance: &Instance) {
        self.reset_instance(instance);
    }

    /// The shim with this number, if it still exists.
    pub fn shim(&mut self, instance: &Instance, serial: u64) -> Option<&mut Shim> {
        self.shims.get_mut(instance).filter(|shim| shim.serial == serial)
    }
}

impl Shim {
    /// The service, if it has begun and is not paused.
    pub(crate) fn running(&self) -> Option<&Run> {
        self.run.as_ref().filter(|run| run.pause.is_none())
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.run.as_ref().is_some_and(|run| run.pause.is_some())
    }

    /// The time of the next check of this shim, on the host's clock.
    pub fn next_check(&self) -> Time {
        let kill_at = self.until.0.saturating_sub(self.kill_bound.as_nanos() as u64);
        self.dead_at.unwrap_or(Time(kill_at))
    }

    /// The name of [`Self::next_check`] in earlier releases.
    #[doc(hidden)]
    pub fn look_at(&self) -> Time {
        self.next_check()
    }

    /// How the service ended, if it was killed.
    pub fn killed_as(&self) -> Exit {
        if self.stopping && !self.is_paused() { Exit::Stopped } else { Exit::Fenced }
    }
}
