//! Services as the simulator sees them: their settings and their states.
//!
//! A simulated client writes to a running service every [`WRITE_INTERVAL`]. The state of an instance is the chain of
//! all writes so far. This chain is never stored: a [`Point`] names a run of the container and the number of writes in
//! it, and each run knows the point that it started from. So states form a tree, and [`Ancestry`] walks towards the
//! root to find out whether one state contains another.

use std::collections::BTreeMap;
use std::fmt;

use hedgerow_core::base::bounded::{List, Text};
use hedgerow_core::service::job::{Job, Schedule};
use hedgerow_core::service::order::Instance;
use hedgerow_core::service::placement::Constraint;
use hedgerow_core::service::spec::{
    Commit, Fsync, KeepStates, Later, Limits, OnIsolation, Port, Replicate, Restart, ServiceSpec,
};
use hedgerow_core::state::holdings::Held;
use hedgerow_core::state::table::CheckpointId;

use crate::load::ScalePlan;
use crate::queue::BoardIndex;
use crate::time::{MILLI, Nanos};

/// Time between two writes of a service's client.
pub const WRITE_INTERVAL: Nanos = 50 * MILLI;

/// The exit reason of a job run that has succeeded.
pub(crate) const DONE: &str = "done";

/// A service that an operator wants to run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Service {
    /// Its name.
    pub name: String,
    /// When it is ordered, true time.
    pub at: Nanos,
    /// The board that gets the order, if it is up.
    pub board: BoardIndex,
    /// Time between two checkpoints, ns.
    pub every: Nanos,
    /// When its client's commits return.
    pub commit: Commit,
    /// Whether it has a state at all.
    pub stateful: bool,
    /// What it does when its board is isolated.
    pub on_isolation: OnIsolation,
    /// Bytes of its state.
    pub bytes: u64,
    /// The older states that its boards keep.
    pub keep_states: KeepStates,
    /// Its instances, and what they need.
    pub placing: Placing,
    /// Its runs, if it is a job.
    pub job: Option<JobPlan>,
    /// What its fsyncs wait for. None: it has no write log.
    pub fsync: Option<Fsync>,
}

/// When a job runs, and for how long.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct JobPlan {
    /// Seconds between two due times. 0: it runs once.
    pub period: u64,
    /// The length of a run, ns.
    pub takes: Nanos,
}

impl JobPlan {
    fn job(self) -> Job {
        let schedule = Schedule::new(Text::capped(&self.period.to_string()), Text::default());
        let mut job = Job::default();
        job.schedule = (self.period > 0).then_some(schedule);
        job
    }
}

/// What placement knows of a service. Zero values mean "not given".
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Placing {
    /// The number of its replicas or shards.
    pub count: u16,
    /// Whether these are shards.
    pub is_sharded: bool,
    /// The memory that its file reserves for each instance, MiB.
    pub reserve_mib: u32,
    /// The memory that is measured for each instance, MiB.
    pub uses_mib: u32,
    /// Whether each instance takes a slot.
    pub is_heavy: bool,
    /// The number of board failures for which capacity is reserved.
    pub spare: Option<u8>,
    /// The service beside which it should run.
    pub near: String,
    /// Conditions on its boards.
    pub constraints: Vec<Constraint>,
    /// Its load, if it scales.
    pub scale: Option<ScalePlan>,
}

/// A version of a service. The simulated program reads it from its command line.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Release {
    /// The first one is 1.
    pub number: u32,
    /// Whether it ends by itself soon after each start.
    pub fails: bool,
}

impl Release {
    /// The version that a specification runs.
    pub fn of(spec: &ServiceSpec) -> Self {
        let word = |at: usize| spec.command.get(at).map(|word| &**word);
        let number = word(1).and_then(|word| word.parse().ok()).unwrap_or(1);
        Self { number, fails: word(2) == Some("fails") }
    }

    /// Makes a specification run this version.
    pub fn put_into(self, spec: &mut ServiceSpec) {
        let words =
            ["./serve", &self.number.to_string(), if self.fails { "fails" } else { "works" }];
        spec.command = List::capped(words.map(Text::capped));
    }
}

impl Service {
    /// The specification that the operator orders.
    pub fn spec(&self) -> ServiceSpec {
        let every_ms = u32::try_from(self.every / MILLI).unwrap_or(u32::MAX);
        let mut later =
            Later { keep_states: self.keep_states, log: self.fsync, ..Later::default() };
        later.scaling = self.placing.scale.as_ref().map(ScalePlan::scaling);
        later.job = self.job.map(JobPlan::job);
        let (placement, placing) = (&mut later.placement, &self.placing);
        (placement.count, placement.is_sharded) = (placing.count, placing.is_sharded);
        placement.reserve_bytes = u64::from(placing.reserve_mib) << 20;
        (placement.is_heavy, placement.spare) = (placing.is_heavy, placing.spare);
        placement.near = Text::capped(&placing.near);
        placement.constraints = List::capped(placing.constraints.iter().cloned());
        let mut spec = ServiceSpec {
            name: Text::capped(&self.name),
            command: List::capped([Text::capped("./serve")]),
            state: self.stateful.then(|| Text::capped("state")),
            on_isolation: self.on_isolation,
            ports: List::capped([Port { name: Text::capped("web"), port: 0 }]),
            replicate: Replicate { every_ms, commit: self.commit, commit_timeout_ms: 0 },
            classes: List::new(),
            labels: List::new(),
            restart: Restart { max: 3, within_ms: 60_000 },
            limits: Limits::default(),
            env: List::new(),
            later,
        };
        spec.allow_running_alone(None);
        spec
    }

    /// Its first instance.
    pub fn instance(&self) -> Instance {
        instance(&self.name)
    }

    /// Its instance with this number.
    pub fn instance_at(&self, ordinal: u16) -> Instance {
        Instance { ordinal, ..self.instance() }
    }
}

/// The first instance of the service with this name.
pub fn instance(name: &str) -> Instance {
    Instance { service: Text::capped(name), ordinal: 0 }
}

/// A state: the first writes of a run, after the state that the run started from.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Point {
    /// The number of the run, among all runs of a simulation.
    pub run: u32,
    /// The number of its writes.
    pub writes: u64,
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "write {} of run {}", self.writes, self.run)
    }
}

/// The result of reading a stored state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Found {
    /// The exact bytes of this state.
    State(Point),
    /// Bytes that are not a state.
    OtherBytes,
    /// The store returned this error.
    Nothing(String),
}

/// What really happens to services, at the moment when it happens. Only the simulator knows this.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ServiceEvent {
    /// The first instruction of a container runs.
    Begins {
        /// The instance.
        instance: Instance,
        /// The epoch.
        epoch: u64,
        /// The number of the run, among all runs of a simulation.
        run: u32,
        /// The state in its folder, if any.
        from: Option<Point>,
        /// Whether it has a state.
        stateful: bool,
    },
    /// The container that has just begun is a run of a job.
    Works {
        /// The job.
        instance: Instance,
        /// The due time, unix seconds.
        due: u64,
        /// The number of the run, among those of the job.
        number: u64,
    },
    /// The last instruction of a container has run.
    Ends {
        /// The instance.
        instance: Instance,
        /// The run.
        run: u32,
        /// The state that it leaves in its folder.
        left: Point,
        /// The reason.
        how: &'static str,
    },
    /// A container is paused or its board sleeps, so none of its instructions runs. It may wake up.
    Sleeps {
        /// The instance.
        instance: Instance,
        /// The run.
        run: u32,
    },
    /// A container continues after a pause, or wakes up with its board.
    Wakes {
        /// The instance.
        instance: Instance,
        /// The run.
        run: u32,
        /// The epoch.
        epoch: u64,
    },
    /// The deadline has passed, and the container continues without a lease, as `on-isolation` says.
    Isolated {
        /// The instance.
        instance: Instance,
        /// The run.
        run: u32,
    },
    /// An isolated container gets a lease again.
    Connected {
        /// The instance.
        instance: Instance,
        /// The run.
        run: u32,
        /// The epoch.
        epoch: u64,
    },
    /// A commit was acknowledged to a client: everything up to this point is kept.
    Acknowledged {
        /// The instance.
        instance: Instance,
        /// The last write that is kept.
        point: Point,
    },
    /// An fsync was answered: everything up to this point is kept.
    Synced {
        /// The instance.
        instance: Instance,
        /// The last write that is kept.
        point: Point,
    },
    /// The write log that follows a state of this board is durable up to this point.
    Logged {
        /// The instance.
        instance: Instance,
        /// The state.
        id: CheckpointId,
        /// The end of the log.
        point: Point,
    },
    /// A state is durable in the store of this board.
    Kept {
        /// The instance.
        instance: Instance,
        /// Its name.
        id: CheckpointId,
        /// Its content. `None`: it cannot be read.
        point: Option<Point>,
    },
    /// A state was deleted from the store of this board.
    Dropped {
        /// The instance.
        instance: Instance,
        /// Its name.
        id: CheckpointId,
    },
    /// A state was read back from the store of this board.
    Read {
        /// The instance.
        instance: Instance,
        /// Its name.
        id: CheckpointId,
        /// The result.
        found: Found,
    },
    /// A state in the store of this board can never be read again: bits have flipped, or the store could not
    /// be opened and was moved aside. The board does not know this yet.
    Spoilt {
        /// The instance.
        instance: Instance,
        /// Its name.
        id: CheckpointId,
    },
    /// The store of this board was opened, and these states are complete in it.
    Opened(Held),
    /// All folders and the store of this board are gone.
    StateLost,
    /// A new service has this name from now on. The operator has removed the old one.
    Anew {
        /// The instance.
        instance: Instance,
    },
    /// An operator has the answer to the last order about an instance that may lose writes.
    Answered {
        /// The instance.
        instance: Instance,
        /// The last epoch that the order applies to.
        upto: u64,
    },
    /// An operator accepts that writes are lost when an instance next starts on this board.
    Forgiven {
        /// The instance.
        instance: Instance,
        /// The state that it must start from. `None`: any state that the board has.
        from: Option<Point>,
    },
}

/// The point that each run started from, computed from events.
#[derive(Clone, Default, Debug)]
pub struct Ancestry(BTreeMap<u32, Option<Point>>);

impl Ancestry {
    /// Records the start of a run.
    pub fn begin(&mut self, run: u32, from: Option<Point>) {
        self.0.insert(run, from);
    }

    /// Whether every write up to `wanted` is part of `state`.
    pub fn contains(&self, state: Option<Point>, wanted: Point) -> bool {
        let mut at = state;
        while let Some(point) = at {
            if point.run == wanted.run {
                return point.writes >= wanted.writes;
            }
            at = self.0.get(&point.run).copied().flatten();
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_contains_its_own_branch_and_no_other() {
        let point = |run, writes| Point { run, writes };
        let mut ancestry = Ancestry::default();
        ancestry.begin(0, None);
        ancestry.begin(1, Some(point(0, 10)));
        ancestry.begin(2, Some(point(0, 7)));
        assert!(ancestry.contains(Some(point(1, 0)), point(0, 10)));
        assert!(!ancestry.contains(Some(point(1, 5)), point(0, 11)));
        assert!(!ancestry.contains(Some(point(2, 5)), point(1, 0)));
        assert!(!ancestry.contains(None, point(0, 0)));
    }
}
