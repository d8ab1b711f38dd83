//! A plan holds everything that decides one run. An [`Outcome`] holds the result of the run.
//!
//! A scenario file or a random seed becomes a plan, and `World` runs the plan. Nothing else influences a run.

use std::collections::{BTreeMap, BTreeSet};

use hedgerow_core::base::promises::Preset;
use hedgerow_core::interface::config::MembershipTiming;
use hedgerow_core::service::order::Instance;

use crate::distribution::LinkModel;
use crate::expect::Expect;
use crate::faults::{Fault, Timed};
use crate::hardware::Hardware;
use crate::net::IDLE_TIMEOUT;
use crate::net::datagram::Carrier;
use crate::observe::Finding;
use crate::queue::BoardIndex;
use crate::service::{self, Service};
use crate::stats::RunStats;
use crate::store::States;
use crate::tally::Tally;
use crate::time::{Nanos, PPM_MAX, SECOND};

/// Everything that decides one run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The name that people see.
    pub name: String,
    /// The seed of everything random.
    pub seed: u64,
    /// How many boards there are. Board 0 founds the mesh.
    pub boards: BoardIndex,
    /// If true, the mesh has run before: every journal holds all boards that are not late, as after a power
    /// cut of the whole mesh. Otherwise the boards join one by one, which costs two signatures for each pair
    /// of boards. This is for measurements only, because the invariants have not seen how those journals were
    /// written.
    pub acquainted: bool,
    /// Boards that are only switched on by a `join` fault.
    pub late: BTreeSet<BoardIndex>,
    /// Boards with an invalid ticket.
    pub strangers: BTreeSet<BoardIndex>,
    /// Boards that relay messages to boards behind a NAT.
    pub relays: BTreeSet<BoardIndex>,
    /// Boards that run an older release, which speaks the oldest wire version only, and copies states in the
    /// format of `hedgerow_replication::transfer`.
    pub older: BTreeSet<BoardIndex>,
    /// The boards that differ from [`Hardware::usual`].
    pub hardware: BTreeMap<BoardIndex, Hardware>,
    /// How long messages take.
    pub link: LinkModel,
    /// Percentage of segments that are lost, unless a fault sets another one.
    pub loss_percent: u8,
    /// The transport of the nodes' messages.
    pub carrier: Carrier,
    /// Datagrams are lost in bursts of this mean length. `None`: each loss is independent.
    pub bursts: Option<Nanos>,
    /// The maximum drift of clocks, parts per million.
    pub ppm_max: i32,
    /// Membership timing of the node.
    pub timing: MembershipTiming,
    /// Lease timing of the node.
    pub preset: Preset,
    /// Services that an operator wants to run.
    pub services: Vec<Service>,
    /// What the boards' stores keep of the services' states.
    pub states: States,
    /// Faults, in any order.
    pub schedule: Vec<Timed>,
    /// At this true time all faults end, and every board that is down starts again.
    pub heal_at: Option<Nanos>,
    /// All boards must have converged within this time after `heal_at`. The run ends when they have.
    pub settle_within: Option<Nanos>,
    /// The run ends at this time at the latest.
    pub horizon: Nanos,
    /// What must be true, and at what time.
    pub expects: Vec<(Nanos, Expect)>,
}

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The rules that were broken. Empty if all is well.
    pub findings: Vec<Finding>,
    /// The trace hash. Equal runs have equal hashes.
    pub trace: [u8; 32],
    /// True time at the end.
    pub ended: Nanos,
    /// True time during which nodes ran, summed over all nodes.
    pub node_time: Nanos,
    /// Number of events.
    pub steps: u64,
    /// Messages sent.
    pub messages: u64,
    /// Bytes of all messages.
    pub bytes: u64,
    /// Segments lost.
    pub lost: u64,
    /// How many faults were injected, and how many had an effect.
    pub tally: Tally,
    /// Time from `heal_at` until all boards agreed.
    pub settled_after: Option<Nanos>,
    /// Counters about masters, voters and services.
    pub deeds: RunStats,
}

impl Plan {
    /// A run without faults. Change its fields to add some.
    pub fn calm(seed: u64, boards: BoardIndex, horizon: Nanos) -> Self {
        Self {
            name: "calm".to_owned(),
            seed,
            boards,
            acquainted: false,
            late: BTreeSet::new(),
            strangers: BTreeSet::new(),
            relays: BTreeSet::new(),
            older: BTreeSet::new(),
            hardware: BTreeMap::new(),
            link: LinkModel::Wan,
            loss_percent: 0,
            carrier: Carrier::Streams,
            bursts: None,
            ppm_max: PPM_MAX,
            timing: MembershipTiming::default(),
            preset: Preset::WAN,
            services: Vec::new(),
            states: States::Bytes,
            schedule: Vec::new(),
            heal_at: None,
            settle_within: None,
            horizon,
            expects: Vec::new(),
        }
    }

    /// The hardware of a board.
    pub fn hardware_of(&self, board: BoardIndex) -> Hardware {
        self.hardware.get(&board).cloned().unwrap_or_else(|| Hardware::usual(board))
    }

    /// The instance that a name means: the first one of a service, or one such as `web.2`.
    pub fn instance(&self, name: &str) -> Instance {
        let numbered = name.rsplit_once('.').and_then(|(service, digits)| {
            let ordinal = digits.parse().ok().filter(|_| !digits.starts_with(['0', '+']))?;
            Some(Instance { ordinal, ..service::instance(service) })
        });
        let numbered = numbered.filter(|_| self.services.iter().all(|it| it.name != name));
        numbered.unwrap_or_else(|| service::instance(name))
    }

    /// The service of that instance.
    pub fn service_of(&self, name: &str) -> Option<&Service> {
        let instance = self.instance(name);
        self.services.iter().find(|service| *service.name == *instance.service)
    }

    /// All instances that a service may have in this run.
    pub fn instances_of<'a>(&self, service: &'a Service) -> impl Iterator<Item = Instance> + 'a {
        let counts = self.schedule.iter().filter_map(|timed| match &timed.fault {
            Fault::Scale { service: name, count } if *name == service.name => Some(*count),
            _ => None,
        });
        let counts = counts.chain(service.placing.scale.iter().map(|it| it.max));
        let most = counts.fold(service.placing.count.max(1), u16::max);
        (0..most).map(|ordinal| service.instance_at(ordinal))
    }

    /// The time after the last fault within which all boards must have converged. It is the sum of these waits: a board
    /// may have just missed its periodic comparison of member lists with a random peer, and may lose the next one with
    /// its link; a dead link is noticed after its idle timeout; a dial ends after its timeout; a dial waits for its
    /// longest backoff; and a member that died unnoticed must be declared down.
    ///
    /// Boards dial dead members in random order. An identity that was lost with its disk stays among the dead
    /// members forever, so each one makes it slower to find a living member.
    pub fn settle_bound(&self) -> Nanos {
        let interval = self.timing.wander_interval.as_nanos() as Nanos;
        let down = self.timing.down_after[0].as_nanos() as Nanos
            + self.timing.ack_timeout_max.as_nanos() as Nanos;
        let wipes = self.schedule.iter().filter(|timed| timed.fault.loses_the_identity());
        let extra_dials = wipes.count() as Nanos * DIALS_PER_LOST_MEMBER * interval;
        2 * interval + IDLE_TIMEOUT + 2 * DIAL_TIMEOUT + 2 * down + 10 * SECOND + extra_dials
    }

    /// The shortest true time for which a voter keeps its promise to a master, ns.
    fn promise(&self) -> Nanos {
        self.preset.lease.as_nanos() as Nanos * 101 / 99
    }

    /// The time after the last fault within which there must be exactly one master. Dead links are noticed and dialled
    /// again, and restarted voters do not vote for the time of `promise`. Some elections may fail, because two boards
    /// are candidates at once or links come late. Each failure costs the longest backoff.
    pub fn master_bound(&self) -> Nanos {
        let links = IDLE_TIMEOUT + 2 * DIAL_TIMEOUT + DIAL_PAUSE_MAX;
        links + self.promise() + CANDIDACIES * CANDIDACY_PAUSE_MAX + 5 * SECOND
    }

    /// The time after the last fault within which three living boards must be voters: first a master is
    /// elected, then the master waits for the dead voter, then it writes two placement tables.
    pub fn voters_bound(&self) -> Nanos {
        self.master_bound() + self.preset.voter_grace.as_nanos() as Nanos + 10 * SECOND
    }
}

impl Plan {
    /// The time after the last fault within which every service must run again. There must be a master, and the standby
    /// must reach it. The standby waits for lease and grace, and for its promise to end. The takeover is committed and
    /// announced. A service that failed too often also waits for its next start.
    pub fn serving_bound(&self) -> Nanos {
        let timeout = (self.preset.lease + self.preset.grace).as_nanos() as Nanos;
        let links = IDLE_TIMEOUT + 2 * DIAL_TIMEOUT + DIAL_PAUSE_MAX;
        self.master_bound() + links + timeout + self.promise() + SERVICE_PAUSE_MAX + 10 * SECOND
    }

    /// The time after the last fault within which every service must have a ready standby. The service must run first.
    /// An unreachable standby is replaced after twice the sum of lease and grace, and the new standby gets its first
    /// copy. Both steps happen twice if the first replacement is unreachable too.
    pub fn protected_bound(&self) -> Nanos {
        let timeout = 2 * (self.preset.lease + self.preset.grace).as_nanos() as Nanos;
        self.serving_bound() + 2 * (timeout + FIRST_COPY)
    }
}

/// The longest pause before a service that failed too often is started again.
const SERVICE_PAUSE_MAX: Nanos = 10 * SECOND;
/// Time to copy a state to a new standby over a slow link.
const FIRST_COPY: Nanos = 15 * SECOND;
/// The longest pause between two dials of one board, with its jitter.
const DIAL_PAUSE_MAX: Nanos = 20 * SECOND;
/// The longest pause between two elections of one candidate (rule `election-timer-reset`), with rank and
/// jitter.
const CANDIDACY_PAUSE_MAX: Nanos = 11 * SECOND;
/// Number of elections that may fail.
const CANDIDACIES: Nanos = 3;
/// Number of random dials after which a given member was missed with a probability of 1 in 1,000 only.
const DIALS_PER_LOST_MEMBER: Nanos = 7;
/// A dial without an answer fails after this time.
pub const DIAL_TIMEOUT: Nanos = 10 * SECOND;
